//! `DescribeLogDirs` (key 35, versions 1–5): returns this broker's log directories and the sizes of their partitions.
//!
//! From version 4 the response includes file system sizes (KIP-827), and from version 5 the cordons (KIP-1066). A
//! partition that has not been opened has no files yet, and is reported as empty. With several directories it is opened,
//! so that it has one. A directory that has left `log.dirs` with replicas is listed with `LOG_DIR_NOT_FOUND`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use chronik_controller::is_listed_topic;
use chronik_disk::DiskState;
use chronik_log::{Log, LogDirDescription};
use chronik_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use chronik_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use chronik_types::{ErrorCode, PartitionIndex, TopicPartition};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::config::configured_dir;
use crate::context::RequestContext;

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
        let (logs, mut without_files) = (&broker.partitions.logs, Vec::new());
        // The controller polls for disk space with an empty list.
        let dirs = if wanted.as_ref().is_some_and(BTreeMap::is_empty) {
            logs.dirs().describe(&[])
        } else {
            without_files = partitions_without_logs(broker, &is_wanted);
            for name in without_files.extract_if(.., |_| logs.dirs().are_several()) {
                // A replica that cannot be opened is offline, and is left out as in Kafka.
                drop(broker.partitions.partition_by_name(&name.topic, name.partition.get()));
            }
            logs.describe_dirs()
        };
        // A current log lags behind the high watermark only by the records that it has lost and waits for.
        let missing_count = |log: Arc<Log>| {
            (log.topic_partition().clone(), i64::try_from(log.missing_offset_count()).unwrap_or(i64::MAX))
        };
        let missing: BTreeMap<_, _> = logs.logs_with_losses().into_iter().map(missing_count).collect();
        let describe = |dir: LogDirDescription| {
            if dir.offline_reason.is_some() {
                return failed(&dir.path, ErrorCode::KafkaStorageError);
            }
            let mut by_topic =
                BTreeMap::<Arc<str>, BTreeMap<PartitionIndex, DescribeLogDirsPartition>>::new();
            let empty = std::mem::take(&mut without_files).into_iter().map(|name| (name, 0));
            let current = empty.chain(dir.partitions).map(|(name, size_bytes)| (name, size_bytes, None));
            let futures =
                dir.futures.into_iter().map(|it| (it.partition, it.size_bytes, Some(it.offset_lag)));
            for (name, size_bytes, lag) in
                current.chain(futures).filter(|(it, _, _)| is_wanted(&it.topic, it.partition))
            {
                let described = DescribeLogDirsPartition {
                    partition_index: name.partition.get(),
                    partition_size: i64::try_from(size_bytes).unwrap_or(i64::MAX),
                    offset_lag: lag.or_else(|| missing.get(&name).copied()).unwrap_or(0),
                    is_future_key: lag.is_some(),
                };
                by_topic.entry(name.topic).or_default().insert(name.partition, described);
            }
            let topics = by_topic.into_iter().map(|(name, partitions)| DescribeLogDirsTopic {
                name: name.to_string(),
                partitions: partitions.into_values().collect(),
            });
            // The file system's free space does not reflect a disk quota.
            let is_full = dir.is_full || broker.cluster.disk_state() == DiskState::Full;
            DescribeLogDirsResult {
                error_code: ErrorCode::None.code(),
                log_dir: configured_dir(&dir.path).to_string_lossy().into_owned(),
                topics: topics.collect(),
                total_bytes: dir.total_bytes,
                usable_bytes: if is_full { 0 } else { dir.usable_bytes },
                is_cordoned: dir.is_cordoned,
            }
        };
        let removed = logs.dirs().removed().into_iter().map(|path| failed(&path, ErrorCode::LogDirNotFound));
        let results = dirs.into_iter().map(describe).chain(removed).collect();
        context.reply(&DescribeLogDirsResponse { results, ..Default::default() });
    }
}

fn failed(path: &Path, error: ErrorCode) -> DescribeLogDirsResult {
    DescribeLogDirsResult {
        error_code: error.code(),
        log_dir: configured_dir(path).to_string_lossy().into_owned(),
        total_bytes: -1,
        usable_bytes: -1,
        ..Default::default()
    }
}

/// Returns the partitions that are assigned to this broker but not opened yet. Offline replicas are left out, as in Kafka.
fn partitions_without_logs(
    broker: &Broker,
    is_wanted: &dyn Fn(&str, PartitionIndex) -> bool,
) -> Vec<TopicPartition> {
    let image = broker.cluster.metadata.image();
    let mut missing = Vec::new();
    for topic in image.topics() {
        for (index, partition) in topic.partitions() {
            if partition.replicas.contains(&broker.cluster.node_id()) && is_wanted(&topic.name, index) {
                missing.push(TopicPartition { topic: Arc::clone(&topic.name), partition: index });
            }
        }
    }
    missing
        .retain(|name| broker.partitions.logs.get(name).is_none() && !broker.partitions.logs.is_failed(name));
    missing
}
