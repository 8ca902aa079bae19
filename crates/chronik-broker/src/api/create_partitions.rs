//! `CreatePartitions` (key 37, versions 0–3): adds partitions to existing topics (KIP-195).
//!
//! Each topic is one atomic proposal to the metadata log. The broker responds once it has applied all proposals or the
//! request has timed out, and starts no proposal after the timeout. With `validate_only` it proposes nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{ApiError, PARTITIONS_PER_REQUEST_MAX, Placer, TopicOperation, check};
use chronik_metadata::{Command, MetadataImage, TopicImage};
use chronik_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use chronik_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use chronik_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use chronik_security::{Resource as AclResource, ResourceType};
use chronik_types::{ErrorCode, NodeId};

use crate::api::entry::{Api, Operation, Quota, RequiredAcl, Resource};
use crate::audit::Logger;
use crate::authorization::rejection;
use crate::broker::Broker;
use crate::context::RequestContext;

use super::outcomes::{Deadline, Outcomes};

/// The result for one topic: an error, or the position of its proposal if it has one.
struct PendingResult {
    name: String,
    planned: Result<Option<usize>, ApiError>,
}

/// The handler of this API.
pub(super) struct CreatePartitions;

impl Api for CreatePartitions {
    type Request = CreatePartitionsRequest;
    type Response = CreatePartitionsResponse;

    const VERSIONS: (i16, i16) = (0, 3);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Alter, resource: Resource::Topic });
    const QUOTA: Quota = Quota::Mutation { rejects_from: 3 };

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: CreatePartitionsRequest) {
        let deadline = Deadline::of(&context, request.timeout_ms);
        if deadline.is_over(broker) {
            time_out(context, request);
            return;
        }
        let broker_then = Arc::clone(broker);
        broker.cluster.with_fresh_image(move |image| match image {
            Ok(_) if deadline.is_over(&broker_then) => time_out(context, request),
            Ok(image) => create(&broker_then, context, &request, &image),
            Err(error) => {
                let error = ApiError::from(&error);
                let results = request
                    .topics
                    .into_iter()
                    .map(|topic| CreatePartitionsTopicResult {
                        name: topic.name,
                        error_code: error.code.code(),
                        error_message: Some(error.message.clone()),
                    })
                    .collect();
                context.reply(&CreatePartitionsResponse { results, ..Default::default() });
            }
        });
    }
}

/// Responds to a request that timed out before any proposal started.
fn time_out(mut context: RequestContext, request: CreatePartitionsRequest) {
    context.audit_failure(ErrorCode::RequestTimedOut);
    let results = request
        .topics
        .into_iter()
        .map(|topic| CreatePartitionsTopicResult {
            name: topic.name,
            error_code: ErrorCode::RequestTimedOut.code(),
            error_message: None,
        })
        .collect();
    context.reply(&CreatePartitionsResponse { results, ..Default::default() });
}

fn create(
    broker: &Arc<Broker>,
    context: RequestContext,
    request: &CreatePartitionsRequest,
    image: &MetadataImage,
) {
    let (mut names, mut duplicates) = (BTreeSet::new(), BTreeSet::new());
    for topic in &request.topics {
        if !names.insert(topic.name.as_str()) {
            duplicates.insert(topic.name.as_str());
        }
    }
    let mut pending: Vec<PendingResult> = duplicates
        .iter()
        .map(|name| PendingResult {
            name: (*name).to_owned(),
            planned: Err(ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name.")),
        })
        .collect();
    let permissions = broker.access_control.permissions(&context);
    let mutations = broker.quotas.mutations(&context);
    let mut batches = Vec::new();
    let mut placer = Placer::new(image);
    let mut remaining_count = PARTITIONS_PER_REQUEST_MAX;
    for topic in request.topics.iter().filter(|topic| !duplicates.contains(topic.name.as_str())) {
        let may_alter = || permissions.authorize(Operation::Alter, AclResource::topic(&topic.name));
        let planned = if may_alter() {
            plan(image, &mut placer, topic, &mut remaining_count).and_then(|batch| {
                let count = usize::try_from(topic.count).unwrap_or_default();
                let policy = broker.cluster.configs.topic_policy(image, &topic.name);
                policy.check_partitions(&topic.name, count).map(|()| batch)
            })
        } else {
            let (error, text) = rejection(ResourceType::Topic);
            Err(ApiError::new(error, text))
        };
        let planned = planned.and_then(|batch| {
            let current_count = image.topic(&topic.name).map_or(0, |topic| topic.next_partition().get());
            let count = usize::try_from(topic.count.saturating_sub(current_count)).unwrap_or_default();
            if request.validate_only { Ok(batch) } else { mutations.take(count).map(|()| batch) }
        });
        let planned = planned.map(|batch| {
            (!request.validate_only).then(|| {
                let grown = format!("Extended topic '{}' to {} partitions", topic.name, topic.count);
                batches.push((batch, grown));
                batches.len() - 1
            })
        });
        pending.push(PendingResult { name: topic.name.clone(), planned });
    }
    let requester = context.requester();
    let outcomes = Outcomes::new(
        broker,
        context,
        batches.len(),
        Box::new(move |context, outcomes: Vec<Option<Result<(), ApiError>>>| {
            respond(context, pending, outcomes);
        }),
    );
    for (position, (batch, grown)) in batches.into_iter().enumerate() {
        let (outcomes, requester) = (outcomes.clone(), requester.clone());
        broker.controller.propose_new_partitions(
            batch,
            Box::new(move |outcome| {
                if outcome.is_ok() {
                    requester.log(Logger::Topics, &grown);
                }
                let outcome = outcome.map(|_| ()).map_err(|error| ApiError::from(&error));
                outcomes.set(position, outcome);
            }),
        );
    }
    outcomes.wait(request.timeout_ms);
}

/// Places the new partitions of one topic. `remaining_count` is how many partitions the request may still add.
fn plan(
    image: &MetadataImage,
    placer: &mut Placer,
    wanted: &CreatePartitionsTopic,
    remaining_count: &mut i32,
) -> Result<Vec<Command>, ApiError> {
    let Some(topic) = image.topic(&wanted.name) else {
        return Err(ApiError::new(
            ErrorCode::UnknownTopicOrPartition,
            "This server does not host this topic-partition.",
        ));
    };
    check(image, topic, TopicOperation::AddPartitions)?;
    let current_count = topic.next_partition().get();
    if wanted.count == current_count {
        return Err(ApiError::new(
            ErrorCode::InvalidPartitions,
            format!("Topic already has {current_count} partition(s)."),
        ));
    }
    if wanted.count < current_count {
        return Err(ApiError::new(
            ErrorCode::InvalidPartitions,
            format!(
                "The topic {} currently has {current_count} partition(s); {} would not be an increase.",
                wanted.name, wanted.count
            ),
        ));
    }
    let additional_count = wanted.count.saturating_sub(current_count);
    let assigned = wanted
        .assignments
        .as_deref()
        .map(|assignments| check_assignments(placer, topic, assignments, additional_count))
        .transpose()?;
    if *remaining_count < additional_count {
        return Err(ApiError::new(
            ErrorCode::PolicyViolation,
            format!(
                "Excessively large number of partitions per request: at most {PARTITIONS_PER_REQUEST_MAX} are possible."
            ),
        ));
    }
    let replicas = match assigned {
        Some(replicas) => replicas,
        None => placer.place_additional(topic, additional_count)?,
    };
    *remaining_count = remaining_count.saturating_sub(additional_count);
    // New partitions inherit the first partition's current and desired replica counts.
    let wanted = topic.partitions().next().and_then(|(_, first)| first.wanted);
    Ok(placer.assignment_commands(topic.id, current_count, &replicas, wanted))
}

fn check_assignments(
    placer: &mut Placer,
    topic: &TopicImage,
    assignments: &[CreatePartitionsAssignment],
    additional_count: i32,
) -> Result<Vec<Vec<NodeId>>, ApiError> {
    if i32::try_from(assignments.len()) != Ok(additional_count) {
        return Err(ApiError::new(
            ErrorCode::InvalidReplicaAssignment,
            format!(
                "Attempted to add {additional_count} additional partition(s), but only {} assignment(s) were \
                 specified.",
                assignments.len()
            ),
        ));
    }
    let first = topic.next_partition().get();
    let lists: Vec<(i32, Vec<i32>)> =
        (first..).zip(assignments.iter().map(|assignment| assignment.broker_ids.clone())).collect();
    placer.check_manual(Some(topic), &lists)
}

fn respond(
    context: RequestContext,
    pending: Vec<PendingResult>,
    mut outcomes: Vec<Option<Result<(), ApiError>>>,
) {
    let results = pending
        .into_iter()
        .map(|PendingResult { name, planned }| {
            let outcome = planned.and_then(|proposal| match proposal {
                None => Ok(ErrorCode::None),
                Some(position) => match outcomes.get_mut(position).and_then(Option::take) {
                    None => Ok(ErrorCode::RequestTimedOut),
                    Some(outcome) => outcome.map(|()| ErrorCode::None),
                },
            });
            let (code, error_message) = match outcome {
                Ok(code) => (code, None),
                Err(error) => (error.code, Some(error.message)),
            };
            CreatePartitionsTopicResult { name, error_code: code.code(), error_message }
        })
        .collect();
    context.reply(&CreatePartitionsResponse { results, ..Default::default() });
}
