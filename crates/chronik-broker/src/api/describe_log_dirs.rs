//! `DescribeLogDirs` (key 35, versions 1–5): returns this broker's log directories and the sizes of their partitions.
//!
//! From version 4 the response includes file system sizes (KIP-827). No log directory is ever cordoned (version 5,
//! KIP-1066). A partition that has not been opened has no files yet, and is reported as empty in the first online
//! directory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_controller::is_listed_topic;
use chronik_disk::DiskState;
use chronik_log::LogDirDescription;
use chronik_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use chronik_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use chronik_types::{ErrorCode, PartitionIndex, TopicPartition};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The size in bytes of each partition of one topic.
type Sizes = BTreeMap<PartitionIndex, u64>;

/// The handler of this API.
pub(super) struct DescribeLogDirs;

impl Api for DescribeLogDirs {
    type Request = DescribeLogDirsRequest;
    type Response = DescribeLogDirsResponse;

    const VERSIONS: (i16, i16) = (1, 5);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Cluster });

    fn rejected(
        _request: DescribeLogDirsRequest,
        error: ErrorCode,
        _text: &str,
    ) -> Option<DescribeLogDirsResponse> {
        Some(DescribeLogDirsResponse { error_code: error.code(), ..Default::default() })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeLogDirsRequest) {
        let wanted: Option<BTreeMap<String, BTreeSet<i32>>> = request.topics.map(|topics| {
            let mut wanted = BTreeMap::<String, BTreeSet<i32>>::new();
            for topic in topics {
                wanted.entry(topic.topic).or_default().extend(topic.partitions);
            }
            wanted
        });
        let is_wanted = |topic: &str, index: PartitionIndex| match &wanted {
            None => is_listed_topic(topic),
            Some(wanted) => wanted.get(topic).is_some_and(|partitions| partitions.contains(&index.get())),
        };
        // The controller polls for disk space with an empty list.
        let (dirs, mut without_files) = if wanted.as_ref().is_some_and(BTreeMap::is_empty) {
            (broker.partitions.logs.describe_dirs_with(&[]), Vec::new())
        } else {
            let dirs = broker.partitions.logs.describe_dirs();
            let without_files = partitions_without_files(broker, &dirs, &is_wanted);
            (dirs, without_files)
        };
        // The file system's free space does not reflect a disk quota.
        let is_full = broker.cluster.disk_state() == DiskState::Full;
        let mut results = Vec::with_capacity(dirs.len());
        for dir in dirs {
            let mut by_topic = BTreeMap::<Arc<str>, Sizes>::new();
            let is_online = dir.offline_reason.is_none();
            let usable_bytes = if is_full { 0 } else { dir.usable_bytes };
            if is_online {
                for (partition, size_bytes) in
                    std::mem::take(&mut without_files).into_iter().chain(dir.partitions)
                {
                    if is_wanted(&partition.topic, partition.partition) {
                        by_topic.entry(partition.topic).or_default().insert(partition.partition, size_bytes);
                    }
                }
            }
            results.push(DescribeLogDirsResult {
                error_code: if is_online { ErrorCode::None } else { ErrorCode::KafkaStorageError }.code(),
                log_dir: dir.path.to_string_lossy().into_owned(),
                topics: by_topic.into_iter().map(|(name, sizes)| topic(&name, sizes)).collect(),
                total_bytes: if is_online { dir.total_bytes } else { -1 },
                usable_bytes: if is_online { usable_bytes } else { -1 },
                ..Default::default()
            });
        }
        context.reply(&DescribeLogDirsResponse { results, ..Default::default() });
    }
}

/// Returns the partitions that are assigned to this broker but not opened yet.
fn partitions_without_files(
    broker: &Broker,
    dirs: &[LogDirDescription],
    is_wanted: &dyn Fn(&str, PartitionIndex) -> bool,
) -> Vec<(TopicPartition, u64)> {
    let present: BTreeSet<&TopicPartition> =
        dirs.iter().flat_map(|dir| &dir.partitions).map(|(partition, _)| partition).collect();
    let image = broker.cluster.metadata.image();
    let mut missing = Vec::new();
    for topic in image.topics() {
        for (index, partition) in topic.partitions() {
            if partition.replicas.contains(&broker.cluster.node_id()) && is_wanted(&topic.name, index) {
                let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
                if !present.contains(&name) {
                    missing.push((name, 0));
                }
            }
        }
    }
    missing
}

fn topic(name: &str, sizes: Sizes) -> DescribeLogDirsTopic {
    let partitions = sizes
        .into_iter()
        .map(|(index, size_bytes)| DescribeLogDirsPartition {
            partition_index: index.get(),
            partition_size: i64::try_from(size_bytes).unwrap_or(i64::MAX),
            // How far the log lags behind the high watermark, which is always 0 on a leader.
            offset_lag: 0,
            is_future_key: false,
        })
        .collect();
    DescribeLogDirsTopic { name: name.to_owned(), partitions }
}
