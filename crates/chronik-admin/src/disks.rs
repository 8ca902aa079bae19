//! Disk usage and partition sizes, from `DescribeLogDirs`.

use std::collections::{BTreeMap, BTreeSet};

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::DescribeLogDirsRequest;
use chronik_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use chronik_types::{ErrorCode, TopicPartition};
use serde::Serialize;

use crate::error::{node_failure_message, not_responding, reason, to_error};
use crate::layout::Layout;

/// The disk usage of one node.
#[derive(Clone, Debug, Default)]
pub struct NodeDisks {
    /// The total size of all logs.
    pub log_bytes: u64,
    /// The capacity of the file systems, or `None` if the broker does not report it, as before Kafka 3.3.
    pub total_bytes: Option<u64>,
    /// The free space on those file systems.
    pub free_bytes: Option<u64>,
    /// The failed log directories, each with its error.
    pub failed: Vec<String>,
    /// The size of each partition.
    pub partitions: BTreeMap<TopicPartition, u64>,
    /// The number of committed offsets that a partition's log lacks, if there are any.
    pub missing_offsets: BTreeMap<TopicPartition, u64>,
    /// Each log directory, sorted by path.
    pub dirs: Vec<LogDirUsage>,
}

/// One log directory of a node.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LogDirUsage {
    /// Its path.
    pub path: String,
    /// Whether it has failed. Its sizes are then unknown.
    pub is_offline: bool,
    /// Whether it is offline because it was removed from `log.dirs` while it had replicas.
    pub is_removed: bool,
    /// Whether it receives no new replicas.
    pub is_cordoned: bool,
    /// The number of replicas in it.
    pub replica_count: usize,
    /// The number of replicas that are being moved to it.
    pub incoming_count: usize,
    /// The total size of its logs.
    pub log_bytes: u64,
    /// The capacity of its file system.
    pub disk_bytes: Option<u64>,
    /// The free space on that file system.
    pub disk_free_bytes: Option<u64>,
    /// The partitions of its replicas.
    #[serde(skip)]
    pub partitions: BTreeSet<TopicPartition>,
}

impl LogDirUsage {
    /// Says how to bring its replicas back, if it was removed.
    pub fn remedy(&self) -> Option<String> {
        self.is_removed
            .then(|| format!("add {} to log.dirs and restart the node, which loses nothing", self.path))
    }
}

/// Fetches each node's disk usage for the given topics, or for all. A node that fails maps to its error message.
pub fn disks(
    client: &Client,
    layout: &Layout,
    topics: Option<&[String]>,
    deadline: Deadline,
) -> BTreeMap<i32, Result<NodeDisks, String>> {
    let named = topics.map(|topics| {
        let described = topics.iter().map(|name| DescribableLogDirTopic {
            topic: name.clone(),
            partitions: layout
                .topics
                .get(name.as_str())
                .map_or_default(|topic| topic.partitions.iter().map(|partition| partition.index).collect()),
        });
        described.collect::<Vec<_>>()
    });
    let request = DescribeLogDirsRequest { topics: named };
    let requests = layout.nodes.iter().map(|node| (node.id, request.clone())).collect();
    let responses = client.each(requests, deadline).into_iter();
    responses
        .map(|(id, response)| {
            let described = response.map_err(|error| node_failure_message(id, &error)).and_then(|response| {
                if to_error(response.error_code).is_some() {
                    return Err(not_responding(id, reason(response.error_code, None)));
                }
                Ok(read(response.results))
            });
            (id, described)
        })
        .collect()
}

fn read(
    directories: Vec<chronik_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult>,
) -> NodeDisks {
    let mut disks = NodeDisks::default();
    let mut partitions = Vec::new();
    for directory in directories {
        let mut dir = LogDirUsage {
            path: directory.log_dir.clone(),
            is_cordoned: directory.is_cordoned,
            ..LogDirUsage::default()
        };
        if to_error(directory.error_code) == Some(ErrorCode::LogDirNotFound) {
            disks.dirs.push(LogDirUsage { is_offline: true, is_removed: true, ..dir });
            continue;
        }
        if to_error(directory.error_code).is_some() {
            disks.dirs.push(LogDirUsage { is_offline: true, ..dir });
            disks.failed.push(format!("{}: {}", directory.log_dir, reason(directory.error_code, None)));
            continue;
        }
        let add = |sum: &mut Option<u64>, bytes: i64| {
            if let Ok(bytes) = u64::try_from(bytes) {
                *sum = Some(sum.unwrap_or(0).saturating_add(bytes));
            }
        };
        add(&mut disks.total_bytes, directory.total_bytes);
        add(&mut disks.free_bytes, directory.usable_bytes);
        add(&mut dir.disk_bytes, directory.total_bytes);
        add(&mut dir.disk_free_bytes, directory.usable_bytes);
        for topic in directory.topics {
            let name: std::sync::Arc<str> = topic.name.into();
            for partition in topic.partitions {
                let bytes = u64::try_from(partition.partition_size).unwrap_or(0);
                disks.log_bytes = disks.log_bytes.saturating_add(bytes);
                dir.log_bytes = dir.log_bytes.saturating_add(bytes);
                dir.incoming_count += usize::from(partition.is_future_key);
                if !partition.is_future_key {
                    let id = TopicPartition::new(std::sync::Arc::clone(&name), partition.partition_index);
                    dir.partitions.insert(id.clone());
                    if let Ok(count @ 1..) = u64::try_from(partition.offset_lag) {
                        disks.missing_offsets.insert(id.clone(), count);
                    }
                    partitions.push((id, bytes));
                }
            }
        }
        disks.dirs.push(LogDirUsage { replica_count: dir.partitions.len(), ..dir });
    }
    disks.dirs.sort_by(|one, other| one.path.cmp(&other.path));
    NodeDisks { partitions: partitions.into_iter().collect(), ..disks }
}

/// Returns the size of the leader's replica, or of the largest replica if the leader's size is unknown.
pub fn replica_bytes(
    disks: &BTreeMap<i32, Result<NodeDisks, String>>,
    id: &TopicPartition,
    leader: Option<i32>,
) -> Option<u64> {
    let of = |node: &i32| disks.get(node)?.as_ref().ok()?.partitions.get(id).copied();
    leader.as_ref().and_then(of).or_else(|| disks.keys().filter_map(of).max())
}
