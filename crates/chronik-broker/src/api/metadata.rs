//! Metadata (key 3, versions 0–13): returns brokers, topics and partitions, and auto-creates topics.
//!
//! In version 0 an empty list requests all topics. In later versions null requests all, and an empty list none. Topic
//! ids are accepted from version 12. From version 4 the client chooses whether missing topics may be created; earlier
//! versions always allow it. The response waits for the creation, so that the client finds the topic at once. A
//! recently deleted topic is created too, but reported as unknown, as in Kafka: the client may be checking the deletion.

use crate::cluster::is_reachable;
use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{TopicOperation, allows, is_internal_topic, is_listed_topic};
use chronik_metadata::{MetadataImage, PartitionKey, TopicImage};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use chronik_protocol::messages::{MetadataRequest, MetadataResponse};
use chronik_security::Resource as AclResource;
use chronik_types::{ErrorCode, NodeId, TopicId, validate_topic_name};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::Permissions;
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::controller::CreationTrigger;

use super::authorized_operations::{OPERATIONS_UNKNOWN, TOPIC_OPERATIONS, cluster_operations};
use super::lost_brokers::after_fencing;
use super::referrals::reply_to_lookup;

/// The first version that accepts topic ids.
const TOPIC_IDS_FROM: i16 = 12;
/// The first version that distinguishes a leader without the client's listener from a missing leader.
const LISTENER_NOT_FOUND_FROM: i16 = 6;

/// The handler of this API.
pub(super) struct Metadata;

impl Api for Metadata {
    type Request = MetadataRequest;
    type Response = MetadataResponse;

    const VERSIONS: (i16, i16) = (0, 13);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Topic });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: MetadataRequest) {
        let Some((context, request)) = after_fencing(broker, context, request, Self::handle) else { return };
        let version = context.version();
        let wants_all = match &request.topics {
            None => true,
            Some(topics) => version == 0 && topics.is_empty(),
        };
        let topics = request.topics.as_deref().unwrap_or_default();
        let is_by_id = |topic: &MetadataRequestTopic| topic.name.is_none() || topic.topic_id != TopicId::ZERO;
        if version < TOPIC_IDS_FROM && topics.iter().any(is_by_id) {
            let response = reject_ids(topics);
            context.reply(&response);
            return;
        }
        let may_create = broker.cluster.config.auto_create_topics_enable
            && (version < 4 || request.allow_auto_topic_creation)
            && !wants_all;
        if may_create {
            let image = broker.cluster.metadata.image();
            let uses_ids = topics.iter().any(|topic| topic.topic_id != TopicId::ZERO);
            let permissions = broker.access_control.permissions(&context);
            let missing: BTreeSet<String> = topics
                .iter()
                .filter(|_| !uses_ids)
                .filter_map(|topic| topic.name.clone())
                .filter(|name| {
                    image.topic(name).is_none()
                        && validate_topic_name(name).is_ok()
                        && allows(&image, &**name, TopicOperation::AutoCreate)
                        && permissions.is_visible(Operation::Describe, AclResource::topic(name))
                        && may_create_topic(&permissions, name)
                })
                .collect();
            drop(permissions);
            if !missing.is_empty() {
                let is_deleted =
                    |name: &&String| broker.partitions.deleted_topics.includes(name, context.now.monotonic);
                let deleted: BTreeSet<String> = missing.iter().filter(is_deleted).cloned().collect();
                let broker_then = Arc::clone(broker);
                broker.controller.auto_create_topics(
                    missing,
                    CreationTrigger::Lookup,
                    Some(context.requester()),
                    Box::new(move |failures| {
                        let failure = |name: &str| {
                            failures.iter().find(|(failed, _)| failed == name).map(|(_, error)| *error)
                        };
                        respond(
                            &broker_then,
                            context,
                            &request,
                            &LookupOptions { wants_all, may_create, failure: &failure, deleted },
                        );
                    }),
                );
                return;
            }
        }
        respond(
            broker,
            context,
            &request,
            &LookupOptions { wants_all, may_create, failure: &|_| None, deleted: BTreeSet::new() },
        );
    }
}

/// Rejects topic ids and null names. Versions 10 and 11 have these fields but do not support them.
fn reject_ids(topics: &[MetadataRequestTopic]) -> MetadataResponse {
    let rejected = |topic: &MetadataRequestTopic| MetadataResponseTopic {
        error_code: ErrorCode::InvalidRequest.code(),
        name: Some(topic.name.clone().unwrap_or_default()),
        topic_id: topic.topic_id,
        ..Default::default()
    };
    MetadataResponse { topics: topics.iter().map(rejected).collect(), ..Default::default() }
}

/// The state of a request after auto-creation.
struct LookupOptions<'a> {
    wants_all: bool,
    /// Whether missing topics were to be created.
    may_create: bool,
    /// Returns the error for a topic whose creation failed.
    failure: &'a dyn Fn(&str) -> Option<ErrorCode>,
    /// The recently deleted topics that this request has created again.
    deleted: BTreeSet<String>,
}

/// Returns whether the client may create a topic. A denial is neither counted nor logged.
pub(super) fn may_create_topic(permissions: &Permissions<'_>, name: &str) -> bool {
    permissions.allows(Operation::Create, AclResource::CLUSTER)
        || permissions.is_visible(Operation::Create, AclResource::topic(name))
}

fn respond(broker: &Broker, context: RequestContext, request: &MetadataRequest, options: &LookupOptions<'_>) {
    let version = context.version();
    let image = broker.cluster.metadata.image();
    let requested = request.topics.as_deref().unwrap_or_default();
    let permissions = broker.access_control.permissions(&context);
    let mut topics: Vec<MetadataResponseTopic> = if options.wants_all {
        let is_shown = |topic: &&Arc<TopicImage>| {
            is_listed_topic(&topic.name)
                && permissions.is_visible(Operation::Describe, AclResource::topic(&topic.name))
        };
        let listed = image.topics().filter(is_shown);
        listed.map(|topic| describe(broker, &context, &image, topic)).collect()
    } else if requested.iter().any(|topic| topic.topic_id != TopicId::ZERO) {
        // As on Kafka, names are ignored if the request has any topic id.
        let ids: BTreeSet<TopicId> =
            requested.iter().map(|topic| topic.topic_id).filter(|id| *id != TopicId::ZERO).collect();
        ids.into_iter().map(|id| by_id(broker, &context, &image, &permissions, id)).collect()
    } else {
        let names: BTreeSet<&str> = requested.iter().filter_map(|topic| topic.name.as_deref()).collect();
        names.into_iter().map(|name| by_name(broker, &context, &image, &permissions, name, options)).collect()
    };
    if version >= 8 && request.include_topic_authorized_operations {
        let denied = ErrorCode::TopicAuthorizationFailed.code();
        for topic in topics.iter_mut().filter(|topic| topic.error_code != denied) {
            let name = topic.name.as_deref().unwrap_or_default();
            topic.topic_authorized_operations =
                permissions.operations(AclResource::topic(name), TOPIC_OPERATIONS);
        }
    }
    let wants_cluster_operations =
        (8..=10).contains(&version) && request.include_cluster_authorized_operations;
    let response = MetadataResponse {
        throttle_time_ms: 0,
        brokers: brokers(broker, &context, &image),
        cluster_id: image.cluster_id().map(str::to_owned),
        controller_id: broker.cluster.controller_id(&image, &context.connection),
        topics,
        cluster_authorized_operations: if wants_cluster_operations {
            cluster_operations(&permissions)
        } else {
            OPERATIONS_UNKNOWN
        },
        ..Default::default()
    };
    // Admin clients and health checks request only the brokers.
    if response.topics.is_empty() {
        context.reply(&response);
    } else {
        reply_to_lookup(broker, context, response);
    }
}

/// The software name of Kafka's Java client. Its share consumer (4.4) stays with a dead leader for as long as that broker
/// is listed, and it does not need the delay that librdkafka needs.
const JAVA_CLIENT: &str = "apache-kafka-java";

fn brokers(broker: &Broker, context: &RequestContext, image: &MetadataImage) -> Vec<MetadataResponseBroker> {
    let now = broker.cluster.clock.now().monotonic;
    let is_java = context.connection.client_info().is_some_and(|info| info.software == JAVA_CLIENT);
    image
        .brokers()
        .filter(|registered| !(registered.fenced && is_java))
        .filter(|registered| broker.cluster.lost_brokers.is_listed(registered, now))
        .filter_map(|registered| {
            let (host, port) = broker.cluster.endpoint_for(registered, &context.connection)?;
            Some(MetadataResponseBroker {
                node_id: registered.id.get(),
                host,
                port,
                rack: registered.rack.clone(),
            })
        })
        .collect()
}

fn by_name(
    broker: &Broker,
    context: &RequestContext,
    image: &MetadataImage,
    permissions: &Permissions<'_>,
    name: &str,
    options: &LookupOptions<'_>,
) -> MetadataResponseTopic {
    let denied = |is_internal| MetadataResponseTopic {
        error_code: ErrorCode::TopicAuthorizationFailed.code(),
        name: Some(name.to_owned()),
        is_internal,
        ..Default::default()
    };
    if !permissions.authorize(Operation::Describe, AclResource::topic(name)) {
        return denied(false);
    }
    if let Some(topic) = image.topic(name).filter(|_| !options.deleted.contains(name)) {
        return describe(broker, context, image, topic);
    }
    if options.may_create
        && !permissions.allows(Operation::Create, AclResource::CLUSTER)
        && !permissions.authorize(Operation::Create, AclResource::topic(name))
    {
        return denied(is_internal_topic(name));
    }
    let error = match validate_topic_name(name) {
        Ok(()) => (options.failure)(name).unwrap_or(ErrorCode::UnknownTopicOrPartition),
        Err(_) => ErrorCode::InvalidTopicException,
    };
    MetadataResponseTopic {
        error_code: error.code(),
        name: Some(name.to_owned()),
        is_internal: is_internal_topic(name),
        ..Default::default()
    }
}

fn by_id(
    broker: &Broker,
    context: &RequestContext,
    image: &MetadataImage,
    permissions: &Permissions<'_>,
    topic_id: TopicId,
) -> MetadataResponseTopic {
    match image.topic_by_id(topic_id) {
        Some(topic) if !permissions.authorize(Operation::Describe, AclResource::topic(&topic.name)) => {
            MetadataResponseTopic {
                error_code: ErrorCode::TopicAuthorizationFailed.code(),
                name: None,
                topic_id,
                ..Default::default()
            }
        }
        Some(topic) => describe(broker, context, image, topic),
        None => MetadataResponseTopic {
            error_code: ErrorCode::UnknownTopicId.code(),
            name: None,
            topic_id,
            ..Default::default()
        },
    }
}

/// Describes a topic. Like Kafka, treats a broker without the client's listener as offline, whether it is leader or
/// follower.
fn describe(
    broker: &Broker,
    context: &RequestContext,
    image: &MetadataImage,
    topic: &TopicImage,
) -> MetadataResponseTopic {
    let live = |node: NodeId| image.broker(node).filter(|found| !found.fenced);
    let is_usable = |node: NodeId| live(node).is_some_and(|found| is_reachable(found, &context.connection));
    let partitions = topic
        .partitions()
        .map(|(index, partition)| {
            let leader =
                broker.partitions.leader_for_clients(PartitionKey { topic_id: topic.id, index }, partition);
            let leader = leader.filter(|leader| live(*leader).is_some());
            let reachable_leader = leader.filter(|leader| is_usable(*leader));
            let error = match (leader, reachable_leader) {
                (_, Some(_)) => ErrorCode::None,
                (Some(_), None) if LISTENER_NOT_FOUND_FROM <= context.version() => {
                    ErrorCode::ListenerNotFound
                }
                (_, None) => ErrorCode::LeaderNotAvailable,
            };
            MetadataResponsePartition {
                error_code: error.code(),
                partition_index: index.get(),
                leader_id: reachable_leader.map_or(-1, NodeId::get),
                leader_epoch: partition.leader_epoch.get(),
                replica_nodes: partition.replicas.iter().map(|node| node.get()).collect(),
                isr_nodes: partition.isr.iter().map(|node| node.get()).collect(),
                offline_replicas: partition
                    .replicas
                    .iter()
                    .filter(|node| !is_usable(**node) || image.is_replica_offline(**node, topic.id, index))
                    .map(|node| node.get())
                    .collect(),
            }
        })
        .collect();
    MetadataResponseTopic {
        error_code: ErrorCode::None.code(),
        name: Some(topic.name.to_string()),
        topic_id: topic.id,
        is_internal: is_internal_topic(&topic.name),
        partitions,
        ..Default::default()
    }
}
