//! Converts brokers' disk reports into planner input.

use std::collections::BTreeMap;

use chronik_metadata::MetadataImage;
use chronik_types::{NodeId, PartitionIndex, TopicId};

use super::input::NodeReports;
use super::types::Disk;

/// A broker's report on its disk usage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskReport {
    /// The disk's size and free space.
    pub disk: Disk,
    /// The sizes of its replicas.
    pub replica_bytes: BTreeMap<(TopicId, PartitionIndex), u64>,
}

impl NodeReports {
    /// Adds the brokers' disk reports. A partition's size is that of its largest replica, and the bytes that a node has
    /// yet to copy are subtracted from its free space.
    ///
    /// For example, node 4 has 100 GB free and has copied 2 GB of a 10 GB partition, so 92 GB are available. The result
    /// is the same once the copy is complete, whether or not the node has reported that yet.
    #[must_use]
    pub fn with_disks(mut self, image: &MetadataImage, disk_reports: &BTreeMap<NodeId, DiskReport>) -> Self {
        self.disks = disk_reports.iter().map(|(node, report)| (*node, report.disk)).collect();
        for topic in image.topics() {
            for (index, partition) in topic.partitions() {
                let key = (topic.id, index);
                let held = |node: &NodeId| disk_reports.get(node)?.replica_bytes.get(&key).copied();
                let Some(bytes) = partition.replicas.iter().filter_map(held).max() else { continue };
                self.bytes.insert(key, bytes);
                for node in partition.replicas.iter() {
                    if let Some(disk) = self.disks.get_mut(node) {
                        disk.free_bytes = disk.free_bytes.saturating_sub(bytes - held(node).unwrap_or(0));
                    }
                }
            }
        }
        self
    }
}
