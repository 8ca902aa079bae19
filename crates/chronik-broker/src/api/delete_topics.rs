//! `DeleteTopics` (key 20, versions 1–6): deletes topics and their data.
//!
//! Requests identify topics by name, and from version 6 by name or id (KIP-516). Each topic is deleted on its own;
//! see [`crate::deletion`]. The broker responds once all are deleted or the request has timed out, and starts no
//! deletion after the timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_controller::{ApiError, TopicOperation, check};
use chronik_metadata::MetadataImage;
use chronik_protocol::messages::delete_topics_response::DeletableTopicResult;
use chronik_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse};
use chronik_security::Resource as AclResource;
use chronik_types::{ErrorCode, TopicId};

use crate::api::entry::{Api, Operation, Quota, RequiredAcl, Resource};
use crate::audit::Logger;
use crate::authorization::Permissions;
use crate::broker::Broker;
use crate::context::RequestContext;

use super::outcomes::{Deadline, Outcomes};

/// The first version that accepts topic ids.
const TOPIC_IDS_FROM: i16 = 6;
/// The first version whose clients know `TOPIC_DELETION_DISABLED`.
const DISABLED_KNOWN_FROM: i16 = 3;

type Reason = (ErrorCode, &'static str);

const DUPLICATE_NAME: Reason = (ErrorCode::InvalidRequest, "Duplicate topic name.");
const DUPLICATE_ID: Reason = (ErrorCode::InvalidRequest, "Duplicate topic id.");
const NAME_AND_ID: Reason = (ErrorCode::InvalidRequest, "You may not specify both topic name and topic id.");
const NEITHER: Reason = (ErrorCode::InvalidRequest, "Neither topic name nor id were specified.");
const SAME_TOPIC: Reason =
    (ErrorCode::InvalidRequest, "The provided topic name maps to an ID that was already supplied.");
const UNKNOWN_NAME: Reason =
    (ErrorCode::UnknownTopicOrPartition, "This server does not host this topic-partition.");
const DENIED: Reason = (ErrorCode::TopicAuthorizationFailed, "Topic authorization failed.");
const UNKNOWN_ID: Reason = (ErrorCode::UnknownTopicId, "This server does not host this topic ID.");

/// A topic as the request identifies it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RequestedTopic {
    name: Option<String>,
    topic_id: TopicId,
}

/// A topic that exists and that the client may delete.
struct Target {
    topic_id: TopicId,
    name: String,
}

/// The handler of this API.
pub(super) struct DeleteTopics;

impl Api for DeleteTopics {
    type Request = DeleteTopicsRequest;
    type Response = DeleteTopicsResponse;

    const VERSIONS: (i16, i16) = (1, 6);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Delete, resource: Resource::Topic });
    const QUOTA: Quota = Quota::Mutation { rejects_from: 5 };

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DeleteTopicsRequest) {
        let version = context.version();
        let timeout_ms = request.timeout_ms;
        let deadline = Deadline::of(&context, timeout_ms);
        let requested: Vec<RequestedTopic> = if TOPIC_IDS_FROM <= version {
            request
                .topics
                .into_iter()
                .map(|topic| RequestedTopic { name: topic.name, topic_id: topic.topic_id })
                .collect()
        } else {
            request
                .topic_names
                .into_iter()
                .map(|name| RequestedTopic { name: Some(name), topic_id: TopicId::ZERO })
                .collect()
        };
        if !broker.cluster.config.delete_topic_enable {
            let rejection = if DISABLED_KNOWN_FROM <= version {
                (
                    ErrorCode::TopicDeletionDisabled,
                    "Topic deletion is disabled: delete.topic.enable is false.",
                )
            } else {
                (ErrorCode::InvalidRequest, "Topic deletion is disabled.")
            };
            let responses =
                requested.into_iter().map(|topic| rejected(topic.name, topic.topic_id, rejection)).collect();
            context.reply(&DeleteTopicsResponse { responses, ..Default::default() });
            return;
        }
        if deadline.is_over(broker) {
            time_out(context, requested);
            return;
        }
        let broker_then = Arc::clone(broker);
        broker.cluster.with_fresh_image(move |image| match image {
            Ok(_) if deadline.is_over(&broker_then) => time_out(context, requested),
            Ok(image) => delete(&broker_then, context, &image, requested, timeout_ms),
            Err(error) => {
                let error = ApiError::from(&error);
                let responses = requested
                    .into_iter()
                    .map(|topic| DeletableTopicResult {
                        name: topic.name,
                        topic_id: topic.topic_id,
                        error_code: error.code.code(),
                        error_message: Some(error.message.clone()),
                    })
                    .collect();
                context.reply(&DeleteTopicsResponse { responses, ..Default::default() });
            }
        });
    }
}

/// Responds to a request that timed out before any proposal started.
fn time_out(mut context: RequestContext, requested: Vec<RequestedTopic>) {
    context.audit_failure(ErrorCode::RequestTimedOut);
    let responses = requested
        .into_iter()
        .map(|topic| DeletableTopicResult {
            name: topic.name,
            topic_id: topic.topic_id,
            error_code: ErrorCode::RequestTimedOut.code(),
            error_message: None,
        })
        .collect();
    context.reply(&DeleteTopicsResponse { responses, ..Default::default() });
}

fn delete(
    broker: &Arc<Broker>,
    context: RequestContext,
    image: &MetadataImage,
    requested: Vec<RequestedTopic>,
    timeout_ms: i32,
) {
    let permissions = broker.access_control.permissions(&context);
    let deletes_all = permissions.allows(Operation::Delete, AclResource::CLUSTER);
    let (mut targets, mut responses) =
        resolve(image, requested, &DeletePermissions { permissions: &permissions, deletes_all });
    drop(permissions);
    let mutations = broker.quotas.mutations(&context);
    targets.retain(|target| {
        let count = image.topic_by_id(target.topic_id).map_or(0, |topic| topic.partition_count());
        let rejection =
            check(image, &*target.name, TopicOperation::Delete).and_then(|()| mutations.take(count)).err();
        responses.extend(rejection.iter().map(|rejection| DeletableTopicResult {
            name: Some(target.name.clone()),
            topic_id: target.topic_id,
            error_code: rejection.code.code(),
            error_message: Some(rejection.message.clone()),
        }));
        rejection.is_none()
    });
    let deletions: Vec<(TopicId, String)> =
        targets.iter().map(|target| (target.topic_id, target.name.clone())).collect();
    let client = context.requester();
    // Early enough for the response to arrive in time.
    let deadline = context.now.monotonic.plus_ms(u64::try_from(timeout_ms).unwrap_or(0) * 4 / 5);
    let outcomes = Outcomes::new(
        broker,
        context,
        targets.len(),
        Box::new(move |context, outcomes: Vec<Option<Result<(), ApiError>>>| {
            let mut responses = responses;
            responses
                .extend(targets.into_iter().zip(outcomes).map(|(target, outcome)| deleted(target, outcome)));
            context.reply(&DeleteTopicsResponse { responses, ..Default::default() });
        }),
    );
    for (position, (topic_id, name)) in deletions.into_iter().enumerate() {
        let (outcomes, client) = (outcomes.clone(), client.clone());
        broker.deletions.delete(
            image,
            topic_id,
            deadline,
            Box::new(move |outcome| {
                if outcome.is_ok() {
                    client.log(Logger::Topics, &format!("Deleted topic '{name}'"));
                }
                let outcome = outcome.map_err(|error| ApiError::from(&error));
                outcomes.set(position, outcome);
            }),
        );
    }
    outcomes.wait(timeout_ms);
}

/// The client's permissions on the requested topics.
struct DeletePermissions<'a> {
    permissions: &'a Permissions<'a>,
    deletes_all: bool,
}

impl DeletePermissions<'_> {
    /// Returns whether the client may learn that a topic exists.
    fn is_visible(&self, name: &str) -> bool {
        self.deletes_all || self.permissions.is_visible(Operation::Describe, AclResource::topic(name))
    }

    fn may_delete(&self, name: &str) -> bool {
        self.deletes_all || self.permissions.authorize(Operation::Delete, AclResource::topic(name))
    }
}

/// Resolves the requested topics, and returns those to delete and the error results. Each name and id may appear only
/// once, and a name and an id may not refer to the same topic.
fn resolve(
    image: &MetadataImage,
    requested: Vec<RequestedTopic>,
    permit: &DeletePermissions<'_>,
) -> (Vec<Target>, Vec<DeletableTopicResult>) {
    let mut responses = Vec::new();
    let (mut names, mut ids) = (Occurrences::default(), Occurrences::default());
    for topic in requested {
        match (topic.name, topic.topic_id) {
            (None, TopicId::ZERO) => responses.push(rejected(None, TopicId::ZERO, NEITHER)),
            (None, topic_id) => ids.add(topic_id),
            (Some(name), TopicId::ZERO) => names.add(name),
            (name, topic_id) => responses.push(rejected(name, topic_id, NAME_AND_ID)),
        }
    }
    let mut known = BTreeMap::new();
    for name in names.once {
        match image.topic(&name) {
            // Do not reveal whether a topic exists to a client that may not describe it.
            _ if !permit.is_visible(&name) => {
                // Either call logs the denial.
                if permit.may_delete(&name) {
                    permit.permissions.deny(Operation::Describe, AclResource::topic(&name));
                }
                responses.push(rejected(Some(name), TopicId::ZERO, DENIED));
            }
            Some(_) if !permit.may_delete(&name) => {
                responses.push(rejected(Some(name), TopicId::ZERO, DENIED));
            }
            Some(topic) => {
                known.insert(topic.id, name);
            }
            None => responses.push(rejected(Some(name), TopicId::ZERO, UNKNOWN_NAME)),
        }
    }
    let mut targets = Vec::new();
    for topic_id in ids.once {
        match image.topic_by_id(topic_id) {
            Some(topic) if !permit.may_delete(&topic.name) => {
                let name = permit.is_visible(&topic.name).then(|| topic.name.to_string());
                responses.push(rejected(name, topic_id, DENIED));
            }
            // The request has both the name and the id of this topic. It is ambiguous, so neither entry is deleted.
            Some(_) if known.contains_key(&topic_id) => {
                responses.push(rejected(known.remove(&topic_id), topic_id, SAME_TOPIC));
            }
            Some(topic) => targets.push(Target { topic_id, name: topic.name.to_string() }),
            None => responses.push(rejected(None, topic_id, UNKNOWN_ID)),
        }
    }
    responses.extend(ids.repeated.iter().map(|topic_id| rejected(None, *topic_id, DUPLICATE_ID)));
    for (topic_id, name) in known {
        if ids.repeated.contains(&topic_id) {
            responses.push(rejected(Some(name), topic_id, SAME_TOPIC));
        } else {
            targets.push(Target { topic_id, name });
        }
    }
    responses
        .extend(names.repeated.into_iter().map(|name| rejected(Some(name), TopicId::ZERO, DUPLICATE_NAME)));
    (targets, responses)
}

/// Separates values that occur once from repeated ones.
struct Occurrences<T> {
    once: BTreeSet<T>,
    repeated: BTreeSet<T>,
}

impl<T> Default for Occurrences<T> {
    fn default() -> Self {
        Self { once: BTreeSet::new(), repeated: BTreeSet::new() }
    }
}

impl<T: Ord> Occurrences<T> {
    fn add(&mut self, value: T) {
        if self.repeated.contains(&value) {
            return;
        }
        if self.once.remove(&value) {
            self.repeated.insert(value);
        } else {
            self.once.insert(value);
        }
    }
}

fn rejected(name: Option<String>, topic_id: TopicId, (code, message): Reason) -> DeletableTopicResult {
    DeletableTopicResult { name, topic_id, error_code: code.code(), error_message: Some(message.to_owned()) }
}

fn deleted(target: Target, outcome: Option<Result<(), ApiError>>) -> DeletableTopicResult {
    let (code, error_message) = match outcome {
        Some(Ok(())) => (ErrorCode::None, None),
        Some(Err(error)) => (error.code, Some(error.message)),
        None => (ErrorCode::RequestTimedOut, None),
    };
    DeletableTopicResult {
        name: Some(target.name),
        topic_id: target.topic_id,
        error_code: code.code(),
        error_message,
    }
}
