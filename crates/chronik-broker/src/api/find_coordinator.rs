//! `FindCoordinator` (key 10, versions 0–6): returns the coordinator of a group, transactional id or share partition.
//!
//! The coordinator is the leader of the key's partition of `__consumer_offsets`, `__transaction_state` or
//! `__share_group_state`. These topics are created on first use, and the response waits for that.

use std::sync::Arc;

use chronik_controller::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use chronik_coordinator::{GroupType, partition_for};
use chronik_metadata::PartitionKey;
use chronik_protocol::messages::find_coordinator_response::Coordinator;
use chronik_protocol::messages::{FindCoordinatorRequest, FindCoordinatorResponse};
use chronik_security::Resource as AclResource;
use chronik_share::SharePartitionId;
use chronik_types::{ErrorCode, PartitionIndex};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::rejection;
use crate::broker::Broker;
use crate::context::RequestContext;

use super::lost_brokers::after_fencing;
use super::referrals::reply_to_lookup;

/// The key type for group ids.
const GROUP: i8 = 0;
/// The key type for transactional ids.
const TRANSACTION: i8 = 1;
/// The key type for share partitions, and its first version.
const SHARE: i8 = 2;
const SHARE_FROM: i16 = 6;
/// The first version that batches keys (KIP-699).
const BATCHES_FROM: i16 = 4;

/// The handler of this API.
pub(super) struct FindCoordinator;

impl Api for FindCoordinator {
    type Request = FindCoordinatorRequest;
    type Response = FindCoordinatorResponse;

    const VERSIONS: (i16, i16) = (0, 6);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: FindCoordinatorRequest) {
        let Some((context, request)) = after_fencing(broker, context, request, Self::handle) else { return };
        // An unauthorized request must not create the internal topic.
        let permissions = broker.access_control.permissions(&context);
        let has = |key: &str| {
            secured(request.key_type, key)
                .is_none_or(|(operation, key)| permissions.is_visible(operation, key))
        };
        let has_keys = if context.version() < BATCHES_FROM {
            has(&request.key)
        } else {
            request.coordinator_keys.iter().any(|key| has(key))
        };
        drop(permissions);
        match topic_of(broker, &context, request.key_type).filter(|_| has_keys) {
            Some(topic) => {
                let broker_then = Arc::clone(broker);
                broker.controller.with_internal_topic(topic, move || respond(&broker_then, context, request));
            }
            None => respond(broker, context, request),
        }
    }
}

/// Returns the internal topic for a key type.
fn topic_of(broker: &Broker, context: &RequestContext, key_type: i8) -> Option<&'static str> {
    match key_type {
        GROUP => Some(OFFSETS_TOPIC),
        TRANSACTION => Some(TRANSACTIONS_TOPIC),
        SHARE
            if SHARE_FROM <= context.version() && broker.groups.check_protocol(GroupType::Share).is_ok() =>
        {
            Some(SHARE_STATE_TOPIC)
        }
        _ => None,
    }
}

/// Returns the operation and resource of the ACL that a key needs.
fn secured(key_type: i8, key: &str) -> Option<(Operation, AclResource<'_>)> {
    match key_type {
        GROUP => Some((Operation::Describe, AclResource::group(key))),
        TRANSACTION => Some((Operation::Describe, AclResource::transactional_id(key))),
        SHARE => Some((Operation::ClusterAction, AclResource::CLUSTER)),
        _ => None,
    }
}

fn respond(broker: &Broker, context: RequestContext, request: FindCoordinatorRequest) {
    let response = if context.version() >= BATCHES_FROM {
        let find = |key| find(broker, &context, request.key_type, key);
        let coordinators = request.coordinator_keys.into_iter().map(find).collect();
        FindCoordinatorResponse { coordinators, ..Default::default() }
    } else {
        let found = find(broker, &context, request.key_type, request.key);
        FindCoordinatorResponse {
            error_code: found.error_code,
            error_message: found.error_message,
            node_id: found.node_id,
            host: found.host,
            port: found.port,
            ..Default::default()
        }
    };
    reply_to_lookup(broker, context, response);
}

fn find(broker: &Broker, context: &RequestContext, key_type: i8, key: String) -> Coordinator {
    let nowhere = |key, error: ErrorCode, reason: &str| Coordinator {
        key,
        node_id: -1,
        port: -1,
        error_code: error.code(),
        error_message: Some(reason.to_owned()),
        ..Default::default()
    };
    let permissions = broker.access_control.permissions(context);
    if let Some((_, resource)) =
        secured(key_type, &key).filter(|(operation, key)| !permissions.authorize(*operation, *key))
    {
        let (error, text) = rejection(resource.resource_type);
        return nowhere(key, error, text);
    }
    let Some(topic) = topic_of(broker, context, key_type) else {
        return nowhere(key, ErrorCode::InvalidRequest, "Unsupported coordinator key type.");
    };
    if key_type == SHARE && SharePartitionId::parse(&key).is_none() {
        return nowhere(
            key,
            ErrorCode::InvalidRequest,
            "The key of a share partition is group:topicId:partition.",
        );
    }
    let Some((node_id, host, port)) = coordinator(broker, context, topic, &key) else {
        return nowhere(key, ErrorCode::CoordinatorNotAvailable, "The coordinator is not available.");
    };
    Coordinator { key, node_id, host, port, error_code: ErrorCode::None.code(), ..Default::default() }
}

fn coordinator(
    broker: &Broker,
    context: &RequestContext,
    topic: &str,
    key: &str,
) -> Option<(i32, String, i32)> {
    let image = broker.cluster.metadata.image();
    let topic = image.topic(topic)?;
    let partition_count = i32::try_from(topic.partition_count()).ok()?;
    let index = PartitionIndex(partition_for(key, partition_count)?);
    let state = topic.partition(index)?;
    // Only group coordinators serve without the quorum lease.
    let leader = if &*topic.name == OFFSETS_TOPIC {
        broker.partitions.leader_for_clients(PartitionKey { topic_id: topic.id, index }, state)?
    } else {
        broker.cluster.known_leader(state)?
    };
    let leader = image.broker(leader).filter(|leader| !leader.fenced)?;
    let (host, port) = broker.cluster.endpoint_for(leader, &context.connection)?;
    Some((leader.id.get(), host, port))
}
