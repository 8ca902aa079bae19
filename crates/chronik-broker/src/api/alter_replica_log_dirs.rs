//! `AlterReplicaLogDirs` (key 34, versions 1–2): moves a replica to another log directory of this broker (KIP-113).
//!
//! The response only accepts the move; `DescribeLogDirs` shows its progress. For a replica that this broker does not
//! have yet, the directory is remembered.

use std::path::Path;
use std::sync::Arc;

use chronik_log::MoveError;
use chronik_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use chronik_protocol::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
use chronik_types::{ErrorCode, PartitionIndex, TopicPartition, validate_topic_name};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::config::COPY_DIR;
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
        let mut results = Vec::new();
        for wanted in request.dirs {
            for topic in wanted.topics {
                let partitions = topic.partitions.into_iter().map(|partition_index| {
                    let name = TopicPartition {
                        topic: topic.name.as_str().into(),
                        partition: PartitionIndex(partition_index),
                    };
                    let code = request_move(broker, Path::new(&wanted.path), &name);
                    AlterReplicaLogDirPartitionResult { partition_index, error_code: code.code() }
                });
                let partitions = partitions.collect();
                results.push(AlterReplicaLogDirTopicResult { topic_name: topic.name, partitions });
            }
        }
        broker.partitions.logs.dirs().sync_move_requests();
        context.reply(&AlterReplicaLogDirsResponse { results, ..Default::default() });
    }
}

fn request_move(broker: &Broker, path: &Path, name: &TopicPartition) -> ErrorCode {
    if validate_topic_name(&name.topic).is_err() {
        return ErrorCode::InvalidTopicException;
    }
    let (partitions, image) = (&broker.partitions, broker.cluster.metadata.image());
    let is_replica =
        image.partition(name).is_some_and(|state| state.replicas.contains(&broker.cluster.node_id()));
    let mut outcome = partitions.logs.request_move(name, path);
    if outcome == Err(MoveError::NoLog) && is_replica {
        // This creates the log, in the requested directory if that has space.
        if let Err(code) = partitions.partition_by_name(&name.topic, name.partition.get()) {
            return if code == ErrorCode::KafkaStorageError { code } else { ErrorCode::ReplicaNotAvailable };
        }
        outcome = partitions.logs.request_move(name, path);
    }
    let (code, cause) = match outcome {
        Ok(()) if is_replica => return ErrorCode::None,
        Ok(()) | Err(MoveError::NoLog) if image.partition(name).is_none() => {
            return ErrorCode::UnknownTopicOrPartition;
        }
        Ok(()) | Err(MoveError::NoLog) => return ErrorCode::ReplicaNotAvailable,
        // On an imported volume, the logs are in a subdirectory of the configured path.
        Err(MoveError::UnknownDir) if !path.ends_with(COPY_DIR) => {
            return request_move(broker, &path.join(COPY_DIR), name);
        }
        Err(MoveError::UnknownDir) => return ErrorCode::LogDirNotFound,
        Err(cause @ (MoveError::Offline | MoveError::NoSpace)) => (ErrorCode::KafkaStorageError, cause),
        Err(cause @ MoveError::Cordoned) => (ErrorCode::InvalidReplicaAssignment, cause),
        Err(cause @ MoveError::NotFinalized) => (ErrorCode::UnsupportedVersion, cause),
    };
    // The response has no room for the cause.
    tracing::warn!("Cannot move {name} to {}: {cause}", path.display());
    code
}
