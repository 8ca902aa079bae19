//! What lies on the nodes' disks.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::DescribeLogDirsRequest;
use chronik_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use chronik_types::TopicPartition;

use crate::error::{error_of, reason};
use crate::layout::Layout;

/// What one node has on its disks.
#[derive(Clone, Debug, Default)]
pub struct NodeDisks {
    /// Bytes of all logs.
    pub log_bytes: u64,
    /// Bytes of the file systems; `None` where the node does not tell, as before Kafka 3.3.
    pub total_bytes: Option<u64>,
    /// Bytes that are free there.
    pub free_bytes: Option<u64>,
    /// Directories that the node has given up, and why.
    pub failed: Vec<String>,
    /// Bytes of each partition.
    pub partitions: BTreeMap<TopicPartition, u64>,
}

/// Asks nodes for what they store: of some topics, or of all. A node that does not answer has its reason in the result.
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
                .map(|topic| topic.partitions.iter().map(|partition| partition.index).collect())
                .unwrap_or_default(),
        });
        described.collect::<Vec<_>>()
    });
    let request = DescribeLogDirsRequest { topics: named };
    let requests = layout.nodes.iter().map(|node| (node.id, request.clone())).collect();
    let answers = client.each(requests, deadline).into_iter();
    answers
        .map(|(id, answer)| {
            let described = answer.map_err(|error| error.to_string()).and_then(|answer| {
                if error_of(answer.error_code).is_some() {
                    return Err(reason(answer.error_code, None));
                }
                Ok(read(answer.results))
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
        if error_of(directory.error_code).is_some() {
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
        for topic in directory.topics {
            let name: std::sync::Arc<str> = topic.name.into();
            for partition in topic.partitions {
                let bytes = u64::try_from(partition.partition_size).unwrap_or(0);
                disks.log_bytes = disks.log_bytes.saturating_add(bytes);
                if !partition.is_future_key {
                    let id = TopicPartition::new(std::sync::Arc::clone(&name), partition.partition_index);
                    partitions.push((id, bytes));
                }
            }
        }
    }
    NodeDisks { partitions: partitions.into_iter().collect(), ..disks }
}

/// The size of one copy of a partition: the leader's, or the largest where the leader does not tell.
pub fn copy_bytes(
    disks: &BTreeMap<i32, Result<NodeDisks, String>>,
    id: &TopicPartition,
    leader: Option<i32>,
) -> Option<u64> {
    let of = |node: &i32| disks.get(node)?.as_ref().ok()?.partitions.get(id).copied();
    leader.as_ref().and_then(of).or_else(|| disks.keys().filter_map(of).max())
}
