//! `OffsetCommit` (key 8, versions 2–10): stores a group's offsets. The broker responds once the offset records are
//! committed.

use std::sync::Arc;

use chronik_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use chronik_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};
use chronik_security::Resource as AclResource;
use chronik_types::{ErrorCode, TOPIC_NAME_BYTES_MAX};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::groups::AllowedTopics;

/// The handler of this API.
pub(super) struct OffsetCommit;

impl Api for OffsetCommit {
    type Request = OffsetCommitRequest;
    type Response = OffsetCommitResponse;

    const VERSIONS: (i16, i16) = (2, 10);
    const RUNS_CONCURRENTLY: bool = true;
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: OffsetCommitRequest) {
        let topics = request.topics.iter().map(|topic| (topic.name.as_str(), topic.partitions.len()));
        let Some(context) = context.within_memory(record_key_bytes(&request.group_id, topics)) else {
            return;
        };
        let permissions = broker.access_control.permissions(&context);
        if !permissions.authorize(Operation::Read, AclResource::group(&request.group_id)) {
            context.reply(&rejected(&request, ErrorCode::GroupAuthorizationFailed));
            return;
        }
        broker.groups.run(context, &request.group_id, |coordinator, now, caller| {
            // Read the image under the shard's lock. A topic that was deleted earlier has already had its offsets
            // deleted.
            let topics = broker.groups.topics();
            let topics = AllowedTopics { topics, permissions, operation: Operation::Read, are_named: true };
            coordinator.offset_commit(now, caller, &request, &topics)
        });
    }
}

/// Returns the memory needed for the keys of a commit's records, each of which repeats the group id and topic name.
/// `topics` yields each topic's name (empty if it is identified by id) and partition count.
pub(super) fn record_key_bytes<'a>(group_id: &str, topics: impl Iterator<Item = (&'a str, usize)>) -> usize {
    let topic_bytes = |(name, partition_count): (&str, usize)| {
        let name_bytes = if name.is_empty() { TOPIC_NAME_BYTES_MAX } else { name.len() };
        // Three copies exist: the record, its batch, and the validated batch.
        partition_count.saturating_mul(3 * (group_id.len() + name_bytes))
    };
    topics.map(topic_bytes).fold(0, usize::saturating_add)
}

fn rejected(request: &OffsetCommitRequest, error: ErrorCode) -> OffsetCommitResponse {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| OffsetCommitResponsePartition {
            partition_index: partition.partition_index,
            error_code: error.code(),
        });
        OffsetCommitResponseTopic {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions: partitions.collect(),
        }
    });
    OffsetCommitResponse { topics: topics.collect(), ..Default::default() }
}
