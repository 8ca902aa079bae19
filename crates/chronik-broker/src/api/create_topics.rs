//! `CreateTopics` (key 19, versions 2–7): creates topics with their partitions and configs.
//!
//! Each topic is one atomic proposal to the metadata log. The broker responds once it has applied all proposals, so
//! that the client can use the topics at once, or when the request times out. It starts no proposal after the timeout.
//! With `validate_only` it proposes nothing. The response includes the partition count, replication factor and configs
//! from version 5 (KIP-525), and the topic id from version 7 (KIP-516).

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{
    ApiError, NewTopic, PARTITIONS_PER_REQUEST_MAX, Placer, PlannedTopic, TopicOperation, check,
};
use chronik_metadata::MetadataImage;
use chronik_protocol::messages::create_topics_request::CreatableTopic;
use chronik_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use chronik_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, Quota, RequiredAcl, Resource};
use crate::audit::Logger;
use crate::authorization::Permissions;
use crate::broker::Broker;
use crate::config::TOPIC_CONFIGS;
use crate::context::RequestContext;

use super::outcomes::{Deadline, Outcomes};

/// The first version that returns the partition count, replication factor and configs.
const DETAILS_FROM: i16 = 5;

/// The result for one topic. If it has a proposal, the result holds only once that is applied.
struct PendingResult {
    result: CreatableTopicResult,
    /// The position of the topic's proposal.
    proposal: Option<usize>,
}

/// A planned topic, and the words about its origin in the audit log.
pub(super) type Plan = Result<(PlannedTopic, String), ApiError>;
/// Validates and places a topic that the client may create.
type Planner = Box<dyn Fn(Planning<'_>, &CreatableTopic) -> Plan + Send>;
/// Sends the response.
type Reply = fn(RequestContext, Vec<CreatableTopicResult>);

/// The state against which the topics of a request are planned.
pub(super) struct Planning<'a> {
    pub(super) broker: &'a Broker,
    pub(super) permissions: &'a Permissions<'a>,
    pub(super) image: &'a MetadataImage,
    pub(super) placer: &'a mut Placer,
}

/// The handler of this API.
pub(super) struct CreateTopics;

impl Api for CreateTopics {
    type Request = CreateTopicsRequest;
    type Response = CreateTopicsResponse;

    const VERSIONS: (i16, i16) = (2, 7);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Create, resource: Resource::Topic });
    const QUOTA: Quota = Quota::Mutation { rejects_from: 6 };

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: CreateTopicsRequest) {
        run(broker, context, request, Box::new(plan_empty), reply);
    }
}

pub(super) fn plan_empty(
    Planning { broker, image, placer, .. }: Planning<'_>,
    topic: &CreatableTopic,
) -> Plan {
    Ok((broker.controller.plan_topic(image, placer, &to_new_topic(topic))?, String::new()))
}

pub(super) fn reply(context: RequestContext, topics: Vec<CreatableTopicResult>) {
    context.reply(&CreateTopicsResponse { topics, ..Default::default() });
}

/// Authorizes, plans and creates topics within the request's timeout and the client's quota.
pub(super) fn run(
    broker: &Arc<Broker>,
    context: RequestContext,
    request: CreateTopicsRequest,
    plan: Planner,
    reply: Reply,
) {
    let deadline = Deadline::of(&context, request.timeout_ms);
    if deadline.is_over(broker) {
        time_out(context, &request, reply);
        return;
    }
    if requested_partition_count(broker, &request.topics) > i64::from(PARTITIONS_PER_REQUEST_MAX) {
        let error = ApiError::new(
            ErrorCode::PolicyViolation,
            format!(
                "Excessively large number of partitions per request: at most {PARTITIONS_PER_REQUEST_MAX} are possible."
            ),
        );
        let topics = request.topics.iter().map(|topic| failed(&topic.name, error.clone())).collect();
        reply(context, topics);
        return;
    }
    create_after_deletions(broker, context, request, deadline, plan, reply);
}

/// Waits while a name belongs to a topic whose deletion has succeeded, but still uploads records.
fn create_after_deletions(
    broker: &Arc<Broker>,
    context: RequestContext,
    request: CreateTopicsRequest,
    deadline: Deadline,
    plan: Planner,
    reply: Reply,
) {
    const POLL_MS: u64 = 100;
    let is_deleting = |image: &MetadataImage, name: &str| {
        image.topic(name).is_some_and(|topic| image.pending_deletion(topic.id).is_some())
    };
    let broker_then = Arc::clone(broker);
    broker.cluster.with_fresh_image(move |image| match image {
        Ok(_) if deadline.is_over(&broker_then) => time_out(context, &request, reply),
        Ok(image) if request.topics.iter().any(|topic| is_deleting(&image, &topic.name)) => {
            let (cluster, weak) = (&broker_then.cluster, Arc::downgrade(&broker_then));
            cluster.timers.run_at(cluster.clock.now().monotonic.plus_ms(POLL_MS), move |_| {
                if let Some(broker) = weak.upgrade() {
                    create_after_deletions(&broker, context, request, deadline, plan, reply);
                }
            });
        }
        Ok(image) => create(&broker_then, context, &request, &image, &plan, reply),
        Err(error) => {
            let error = ApiError::from(&error);
            let topics = request.topics.iter().map(|topic| failed(&topic.name, error.clone())).collect();
            reply(context, topics);
        }
    });
}

/// Validates all topics against the same image, then proposes the valid ones.
fn create(
    broker: &Arc<Broker>,
    context: RequestContext,
    request: &CreateTopicsRequest,
    image: &MetadataImage,
    plan: &Planner,
    reply: Reply,
) {
    let has_details = DETAILS_FROM <= context.version();
    let (mut names, mut duplicates) = (BTreeSet::new(), BTreeSet::new());
    for topic in &request.topics {
        if !names.insert(topic.name.as_str()) {
            duplicates.insert(topic.name.as_str());
        }
    }
    let mut pending = Vec::with_capacity(request.topics.len());
    let mut batches = Vec::new();
    let mut placer = Placer::new(image);
    let permissions = broker.access_control.permissions(&context);
    let mutations = broker.quotas.mutations(&context);
    let may_create_all = permissions.allows(Operation::Create, AclResource::CLUSTER);
    for topic in request.topics.iter().filter(|topic| !duplicates.contains(topic.name.as_str())) {
        let resource = AclResource::topic(&topic.name);
        let planned = if let Err(error) = check(image, &*topic.name, TopicOperation::Create) {
            Err(error)
        } else if !may_create_all && !permissions.authorize(Operation::Create, resource) {
            Err(ApiError::new(ErrorCode::TopicAuthorizationFailed, "Authorization failed."))
        } else {
            plan(Planning { broker, permissions: &permissions, image, placer: &mut placer }, topic)
        };
        let planned = planned.and_then(|(planned, origin)| {
            let is_affordable =
                if request.validate_only { Ok(()) } else { mutations.take(planned.replicas.len()) };
            is_affordable.map(|()| (planned, origin))
        });
        pending.push(match planned {
            Err(error) => PendingResult { result: failed(&topic.name, error), proposal: None },
            Ok((planned, origin)) => {
                let result = if !has_details || permissions.is_visible(Operation::DescribeConfigs, resource) {
                    created(broker, &topic.name, &planned, has_details)
                } else {
                    // The details require `DESCRIBE_CONFIGS`.
                    let error = ErrorCode::TopicAuthorizationFailed.code();
                    CreatableTopicResult {
                        topic_config_error_code: error,
                        ..created(broker, &topic.name, &planned, false)
                    }
                };
                let proposal = (!request.validate_only).then(|| {
                    let created = format!(
                        "Created topic '{}' with {} partitions and replication factor {}{origin}",
                        topic.name,
                        planned.replicas.len(),
                        planned.replication_factor(),
                    );
                    batches.push((planned.commands, created));
                    batches.len() - 1
                });
                PendingResult { result, proposal }
            }
        });
    }
    pending.extend(duplicates.into_iter().map(|name| {
        let error = ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name.");
        PendingResult { result: failed(name, error), proposal: None }
    }));
    drop(permissions);
    let requester = context.requester();
    let outcomes = Outcomes::new(
        broker,
        context,
        batches.len(),
        Box::new(move |context, outcomes: Vec<Option<Result<(), ApiError>>>| {
            respond(context, pending, outcomes, reply);
        }),
    );
    for (position, (batch, created)) in batches.into_iter().enumerate() {
        let (outcomes, requester) = (outcomes.clone(), requester.clone());
        broker.controller.propose_new_partitions(
            batch,
            Box::new(move |outcome| {
                if outcome.is_ok() {
                    requester.log(Logger::Topics, &created);
                }
                let outcome = outcome.map(|_| ()).map_err(|error| ApiError::from(&error));
                outcomes.set(position, outcome);
            }),
        );
    }
    outcomes.wait(request.timeout_ms);
}

fn respond(
    context: RequestContext,
    pending: Vec<PendingResult>,
    mut outcomes: Vec<Option<Result<(), ApiError>>>,
    reply: Reply,
) {
    let topics = pending
        .into_iter()
        .map(|PendingResult { result, proposal }| {
            let Some(position) = proposal else { return result };
            match outcomes.get_mut(position).and_then(Option::take) {
                Some(Ok(())) => result,
                Some(Err(error)) => failed(&result.name, error),
                None => timed_out(&result.name),
            }
        })
        .collect();
    reply(context, topics);
}

/// Counts the requested partitions, including those of duplicate and invalid topics.
fn requested_partition_count(broker: &Broker, topics: &[CreatableTopic]) -> i64 {
    topics
        .iter()
        .map(|topic| match (topic.assignments.len(), topic.num_partitions) {
            (0, -1) => i64::from(broker.cluster.config.num_partitions),
            (0, count) => i64::from(count.max(0)),
            (count, _) => i64::try_from(count).unwrap_or(i64::MAX),
        })
        .fold(0, i64::saturating_add)
}

fn to_new_topic(topic: &CreatableTopic) -> NewTopic {
    NewTopic {
        name: topic.name.clone(),
        partition_count: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: topic
            .assignments
            .iter()
            .map(|assignment| (assignment.partition_index, assignment.broker_ids.clone()))
            .collect(),
        configs: topic.configs.iter().map(|config| (config.name.clone(), config.value.clone())).collect(),
        ..NewTopic::default()
    }
}

/// Responds to a request that timed out before any proposal started.
fn time_out(mut context: RequestContext, request: &CreateTopicsRequest, reply: Reply) {
    context.audit_failure(ErrorCode::RequestTimedOut);
    let topics = request.topics.iter().map(|topic| timed_out(&topic.name)).collect();
    reply(context, topics);
}

fn timed_out(name: &str) -> CreatableTopicResult {
    CreatableTopicResult {
        name: name.to_owned(),
        error_code: ErrorCode::RequestTimedOut.code(),
        error_message: None,
        ..Default::default()
    }
}

fn failed(name: &str, error: ApiError) -> CreatableTopicResult {
    CreatableTopicResult {
        name: name.to_owned(),
        error_code: error.code.code(),
        error_message: Some(error.message),
        ..Default::default()
    }
}

/// Builds the result for a created topic. `has_details` adds the partition count, replication factor and configs.
fn created(broker: &Broker, name: &str, planned: &PlannedTopic, has_details: bool) -> CreatableTopicResult {
    let result = CreatableTopicResult {
        name: name.to_owned(),
        topic_id: planned.topic_id,
        error_message: None,
        ..Default::default()
    };
    if !has_details {
        return result;
    }
    CreatableTopicResult {
        num_partitions: i32::try_from(planned.replicas.len()).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(planned.replication_factor()).unwrap_or(i16::MAX),
        configs: Some(effective_configs(broker, planned)),
        ..result
    }
}

fn effective_configs(broker: &Broker, planned: &PlannedTopic) -> Vec<CreatableTopicConfigs> {
    let (image, overrides) = (broker.cluster.metadata.image(), &planned.configs);
    let values = broker.cluster.configs.values().for_new_topic(&image, planned.replication_factor());
    TOPIC_CONFIGS
        .iter()
        .filter(|def| values.lists_for_topic(def.name, overrides))
        .map(|def| {
            let described = broker.cluster.configs.describe_topic(def, overrides, &values);
            CreatableTopicConfigs {
                name: def.name.to_owned(),
                value: described.value,
                read_only: false,
                config_source: described.source as i8,
                is_sensitive: false,
            }
        })
        .collect()
}
