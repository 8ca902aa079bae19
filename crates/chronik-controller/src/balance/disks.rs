//! What brokers say of their disks, as a plan needs it.

use std::collections::BTreeMap;

use chronik_metadata::MetadataImage;
use chronik_types::{NodeId, PartitionIndex, TopicId};

use super::observed::Reports;
use super::types::Disk;

/// What a broker says of its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskReport {
    /// How much it holds.
    pub disk: Disk,
    /// The sizes of its replicas.
    pub held: BTreeMap<(TopicId, PartitionIndex), u64>,
}

impl Reports {
    /// Adds what brokers say of their disks. A partition is as large as its largest replica, and what a node still lacks of that is taken
    /// off what it has free: it is on its way. So node 4, with 100 GB free and 2 GB of a partition of 10 GB that moves there, has 92 GB
    /// for others, and the same half an hour later when all has come, whether it has said so by then or not.
    #[must_use]
    pub fn with_disks(mut self, image: &MetadataImage, told: &BTreeMap<NodeId, DiskReport>) -> Self {
        self.disks = told.iter().map(|(node, report)| (*node, report.disk)).collect();
        for topic in image.topics() {
            for (index, partition) in topic.partitions() {
                let key = (topic.id, index);
                let held = |node: &NodeId| told.get(node)?.held.get(&key).copied();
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
