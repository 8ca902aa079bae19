//! `AlterPartitionReassignments` (key 45, versions 0–1): starts or cancels partition reassignments (KIP-455).
//!
//! All reassignments of a request start with one proposal to the metadata log. An invalid partition does not affect the
//! others. The broker responds once it has applied the proposal, and the reassignments continue in the background.

use std::sync::Arc;

use chronik_controller::{ApiError, REASSIGNMENTS_PER_REQUEST_MAX, RequestedReassignments};
use chronik_metadata::{MetadataImage, ProposeError};
use chronik_protocol::messages::alter_partition_reassignments_request::ReassignableTopic;
use chronik_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use chronik_protocol::messages::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse};
use chronik_types::{ErrorCode, PartitionIndex};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::cluster::{Cluster, Planned};
use crate::context::RequestContext;

use super::outcomes::{Deadline, Outcomes};

/// The per-topic results, or the error that failed the whole request.
type Outcome = Result<Vec<ReassignableTopicResponse>, ApiError>;

/// The handler of this API.
pub(super) struct AlterPartitionReassignments;

impl Api for AlterPartitionReassignments {
    type Request = AlterPartitionReassignmentsRequest;
    type Response = AlterPartitionReassignmentsResponse;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Alter, resource: Resource::Cluster });

    fn rejected(
        request: AlterPartitionReassignmentsRequest,
        error: ErrorCode,
        text: &str,
    ) -> Option<AlterPartitionReassignmentsResponse> {
        let responses = request.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| ReassignablePartitionResponse {
                partition_index: partition.partition_index,
                error_code: error.code(),
                error_message: Some(text.to_owned()),
            });
            ReassignableTopicResponse { partitions: partitions.collect(), name: topic.name }
        });
        Some(AlterPartitionReassignmentsResponse {
            error_code: error.code(),
            error_message: Some(text.to_owned()),
            responses: responses.collect(),
            ..Default::default()
        })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: AlterPartitionReassignmentsRequest) {
        let AlterPartitionReassignmentsRequest {
            timeout_ms, allow_replication_factor_change, topics, ..
        } = request;
        let deadline = Deadline::of(&context, timeout_ms);
        let respond = move |context: RequestContext, outcomes: Vec<Option<Outcome>>| {
            let outcome = outcomes.into_iter().next().flatten().unwrap_or_else(|| Err(timed_out()));
            reply(context, allow_replication_factor_change, outcome);
        };
        let outcomes = Outcomes::new(broker, context, 1, Box::new(respond));
        let pending = outcomes.clone();
        let broker_then = Arc::clone(broker);
        broker.cluster.with_fresh_image(move |image| match image {
            Ok(_) if deadline.is_over(&broker_then) => pending.set(0, Err(timed_out())),
            Ok(image) => {
                let cluster = Arc::clone(&broker_then.cluster);
                let plan = move |image: &MetadataImage, _is_last| {
                    plan(&cluster, image, &topics, allow_replication_factor_change)
                };
                let begun = move |outcome: Result<Outcome, ProposeError>| {
                    pending.set(0, outcome.unwrap_or_else(|error| Err(ApiError::from(&error))));
                };
                broker_then.cluster.propose_planned(None, &image, Box::new(plan), Box::new(begun));
            }
            Err(error) => pending.set(0, Err(ApiError::from(&error))),
        });
        outcomes.wait(timeout_ms);
    }
}

fn timed_out() -> ApiError {
    let message = "The partition reassignments timed out, but may still be applied.";
    ApiError::new(ErrorCode::RequestTimedOut, message)
}

fn plan(
    cluster: &Cluster,
    image: &MetadataImage,
    topics: &[ReassignableTopic],
    is_factor_free: bool,
) -> Planned<Outcome> {
    let count: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
    if REASSIGNMENTS_PER_REQUEST_MAX < count {
        let message = format!(
            "The request has {count} partitions, more than the limit of {REASSIGNMENTS_PER_REQUEST_MAX}. Split it."
        );
        let outcome = Err(ApiError::new(ErrorCode::PolicyViolation, message));
        return Planned { commands: Vec::new(), outcome };
    }
    let min_insync_of = |topic: &str| cluster.min_insync_replicas(image, &topic.into());
    let mut requested = RequestedReassignments::new(image, is_factor_free, &min_insync_of);
    let responses = topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            let index = PartitionIndex(partition.partition_index);
            let target = partition.replicas.as_deref();
            let outcome = check_policy(cluster, image, &topic.name, index, target)
                .and_then(|()| requested.reassign(&topic.name, index, target));
            let (error_code, error_message) = match outcome {
                Ok(()) => (ErrorCode::None, None),
                Err(ApiError { code, message }) => (code, Some(message)),
            };
            ReassignablePartitionResponse {
                partition_index: partition.partition_index,
                error_code: error_code.code(),
                error_message,
            }
        });
        ReassignableTopicResponse { partitions: partitions.collect(), name: topic.name.clone() }
    });
    let responses = responses.collect();
    Planned { commands: requested.into_commands(), outcome: Ok(responses) }
}

/// Applies the topic policy to a reassignment that changes the number of replicas.
fn check_policy(
    cluster: &Cluster,
    image: &MetadataImage,
    topic: &str,
    index: PartitionIndex,
    target: Option<&[i32]>,
) -> Result<(), ApiError> {
    let Some((target, state)) = target.zip(image.topic(topic).and_then(|found| found.partition(index)))
    else {
        return Ok(());
    };
    // During a reassignment, the replicas include both the original and the target brokers.
    let count = state.moving.as_ref().map_or(state.replicas.len(), |moving| moving.target.len());
    if count == target.len() {
        Ok(())
    } else {
        cluster.configs.topic_policy(image, topic).check_replicas(topic, target.len())
    }
}

fn reply(context: RequestContext, allow_replication_factor_change: bool, outcome: Outcome) {
    let (error_code, error_message, responses) = match outcome {
        Ok(responses) => (ErrorCode::None, None, responses),
        Err(ApiError { code, message }) => (code, Some(message), Vec::new()),
    };
    context.reply(&AlterPartitionReassignmentsResponse {
        allow_replication_factor_change,
        error_code: error_code.code(),
        error_message,
        responses,
        ..Default::default()
    });
}
