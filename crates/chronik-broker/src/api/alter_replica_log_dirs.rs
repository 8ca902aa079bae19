//! `AlterReplicaLogDirs` (key 34, versions 1–2): selects the log directory of a replica.
//!
//! Replicas never move between directories. The request succeeds only if it names the directory that holds the replica,
//! or in which the replica is certain to be created. `kafka-reassign-partitions.sh` sends such requests when it rolls
//! back with a file that it generated.

use std::path::Path;
use std::sync::Arc;

use chronik_log::LogDirDescription;
use chronik_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use chronik_protocol::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
use chronik_types::{ErrorCode, PartitionIndex, TopicPartition};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct AlterReplicaLogDirs;

impl Api for AlterReplicaLogDirs {
    type Request = AlterReplicaLogDirsRequest;
    type Response = AlterReplicaLogDirsResponse;

    const VERSIONS: (i16, i16) = (1, 2);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Alter, resource: Resource::Cluster });

    fn rejected(
        request: AlterReplicaLogDirsRequest,
        error: ErrorCode,
        _text: &str,
    ) -> Option<AlterReplicaLogDirsResponse> {
        let results = request.dirs.into_iter().flat_map(|dir| dir.topics).map(|topic| {
            let partitions = topic.partitions.into_iter().map(|partition_index| {
                AlterReplicaLogDirPartitionResult { partition_index, error_code: error.code() }
            });
            AlterReplicaLogDirTopicResult { partitions: partitions.collect(), topic_name: topic.name }
        });
        Some(AlterReplicaLogDirsResponse { results: results.collect(), ..Default::default() })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: AlterReplicaLogDirsRequest) {
        let dirs = broker.partitions.logs.describe_dirs();
        let mut results = Vec::new();
        for wanted in request.dirs {
            for topic in wanted.topics {
                let partitions = topic.partitions.into_iter().map(|partition_index| {
                    let name = TopicPartition {
                        topic: topic.name.as_str().into(),
                        partition: PartitionIndex(partition_index),
                    };
                    let code = check_dir(broker, &dirs, Path::new(&wanted.path), &name);
                    AlterReplicaLogDirPartitionResult { partition_index, error_code: code.code() }
                });
                let partitions = partitions.collect();
                results.push(AlterReplicaLogDirTopicResult { topic_name: topic.name, partitions });
            }
        }
        context.reply(&AlterReplicaLogDirsResponse { results, ..Default::default() });
    }
}

fn check_dir(broker: &Broker, dirs: &[LogDirDescription], path: &Path, name: &TopicPartition) -> ErrorCode {
    if !dirs.iter().any(|dir| dir.path == path) {
        return ErrorCode::LogDirNotFound;
    }
    let image = broker.cluster.metadata.image();
    let is_replica =
        image.partition(name).is_some_and(|state| state.replicas.contains(&broker.cluster.node_id()));
    let current_dir = dirs.iter().find(|dir| dir.partitions.iter().any(|(found, _)| found == name));
    match current_dir {
        _ if !is_replica => ErrorCode::ReplicaNotAvailable,
        Some(current_dir) if current_dir.path == path => ErrorCode::None,
        Some(_) => ErrorCode::LogDirNotFound,
        // The replica has no files yet. The client retries until it has, and then gets a definite result.
        None if dirs.len() == 1 => ErrorCode::None,
        None => ErrorCode::ReplicaNotAvailable,
    }
}
