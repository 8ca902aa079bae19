//! `ShareAcknowledge` (key 79, versions 1–2): accepts, releases, rejects or renews acquired records.
//!
//! `ShareFetch` carries acknowledgements too, and uses the functions of this file.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_coordinator::GroupType;
use chronik_protocol::messages::share_acknowledge_request::AcknowledgementBatch;
use chronik_protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use chronik_protocol::messages::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};
use chronik_security::{Resource as AclResource, ResourceType};
use chronik_share::{AcknowledgeType, Acknowledgement, is_valid_member_id};
use chronik_types::{ErrorCode, PartitionIndex};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::{TopicPermissions, rejection};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::share_state::messages::{TopicPartition, by_topic};
use crate::shares::{AcknowledgeResult, CLOSE_EPOCH, MemberKey, OPEN_EPOCH};

use super::leader_hints::LeaderHints;
use super::outcomes::Outcomes;

/// The longest wait for acknowledgements to be stored, in milliseconds. Clients allow 30 s by default.
const WAIT_MS_MAX: i32 = 20_000;

/// The acknowledgement batches of a request, by partition.
pub(super) type Requested = BTreeMap<TopicPartition, Vec<AcknowledgementBatch>>;
/// Their outcomes.
pub(super) type Acknowledged = BTreeMap<TopicPartition, AcknowledgeResult>;

/// The handler of this API.
pub(super) struct ShareAcknowledge;

impl Api for ShareAcknowledge {
    type Request = ShareAcknowledgeRequest;
    type Response = ShareAcknowledgeResponse;

    const VERSIONS: (i16, i16) = (1, 2);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ShareAcknowledgeRequest) {
        let epoch = request.share_session_epoch;
        let member = identify(broker, &context, request.group_id, request.member_id).and_then(|member| {
            let continued = match epoch {
                OPEN_EPOCH => Err(ErrorCode::InvalidShareSessionEpoch),
                _ => broker.shares.continue_session(context.now, &member, epoch, (&[], &[]), false),
            };
            continued.map(|_| member).map_err(session_error)
        });
        let member = match member {
            Ok(member) => member,
            Err((error, message)) => {
                let (error_code, error_message) = (error.code(), Some(message.to_owned()));
                return context.reply(&ShareAcknowledgeResponse {
                    error_code,
                    error_message,
                    ..Default::default()
                });
            }
        };
        let mut requested = Requested::new();
        for topic in request.topics {
            for partition in topic.partitions {
                let batches = requested.entry((topic.topic_id, partition.partition_index)).or_default();
                batches.extend(partition.acknowledgement_batches);
            }
        }
        let (responding, group) = (Arc::clone(broker), Arc::clone(&member.group));
        let done = move |context, acknowledged| respond(&responding, context, &group, acknowledged);
        acknowledge(broker, context, &member, (requested, request.is_renew_ack), epoch, done);
    }
}

/// Checks that share groups are enabled, and that the request names a member of a group that the client may read.
pub(super) fn identify(
    broker: &Broker,
    context: &RequestContext,
    group_id: Option<String>,
    member_id: Option<String>,
) -> Result<MemberKey, (ErrorCode, &'static str)> {
    broker.groups.check_protocol(GroupType::Share)?;
    let group_id = group_id.ok_or((ErrorCode::InvalidRequest, "GroupId must not be null."))?;
    if !broker.access_control.permissions(context).authorize(Operation::Read, AclResource::group(&group_id)) {
        return Err(rejection(ResourceType::Group));
    }
    match member_id.filter(|id| is_valid_member_id(id)) {
        _ if group_id.is_empty() => Err((ErrorCode::InvalidRequest, "GroupId must not be empty.")),
        Some(member_id) => Ok(MemberKey { group: group_id.into(), member: member_id.into() }),
        None => Err((ErrorCode::InvalidRequest, "MemberId must have 1 to 36 characters.")),
    }
}

/// Adds the message to the error of a session.
pub(super) fn session_error(error: ErrorCode) -> (ErrorCode, &'static str) {
    let message = if error == ErrorCode::ShareSessionLimitReached {
        "The broker has reached its limit on share sessions (group.share.max.share.sessions), or on their partitions."
    } else if error == ErrorCode::ShareSessionNotFound {
        "The member has no share session on this broker. Open one with epoch 0."
    } else {
        "The share session expects another epoch. Open a new one with epoch 0."
    };
    (error, message)
}

/// Checks that a topic exists and that the client may read it.
pub(super) fn check_topic(
    broker: &Broker,
    permissions: &TopicPermissions<'_>,
    (topic_id, _): TopicPartition,
) -> Result<(), ErrorCode> {
    let image = broker.cluster.metadata.image();
    let topic = image.topic_by_id(topic_id).ok_or(ErrorCode::UnknownTopicId)?;
    if permissions.authorize(topic) { Ok(()) } else { Err(ErrorCode::TopicAuthorizationFailed) }
}

/// Applies a request's acknowledgements, and closes the session if its `epoch` says so. Calls `done` once they are
/// stored or have failed.
pub(super) fn acknowledge(
    broker: &Arc<Broker>,
    context: RequestContext,
    member: &MemberKey,
    (requested, may_renew): (Requested, bool),
    epoch: i32,
    done: impl FnOnce(RequestContext, Acknowledged) + Send + 'static,
) {
    let (now, settings) = (context.now, broker.shares.settings(&member.group));
    let permissions = broker.access_control.topics(&context, Operation::Read);
    let partitions: Vec<_> = requested.keys().copied().collect();
    let finish = move |context, outcomes: Vec<Option<AcknowledgeResult>>| {
        let outcomes =
            outcomes.into_iter().map(|outcome| outcome.unwrap_or(Err((ErrorCode::RequestTimedOut, None))));
        done(context, partitions.into_iter().zip(outcomes).collect());
    };
    // The last outcome is set below, so that the response follows the end of the session.
    let count = requested.len();
    let outcomes = Outcomes::new(broker, context, count + 1, Box::new(finish));
    for (position, (partition, batches)) in requested.into_iter().enumerate() {
        let invalid = |error, message: &str| (error, Some(message.to_owned()));
        let checked = (parse(&batches, may_renew)
            .map_err(|problem| invalid(ErrorCode::InvalidRequest, problem)))
        .and_then(|all| {
            check_topic(broker, &permissions, partition).map_err(|error| (error, None))?;
            let leader =
                broker.shares.loaded(now, &member.partition(partition)).map_err(|error| (error, None))?;
            match leader {
                _ if all.is_empty() => Ok(None),
                None => Err(invalid(
                    ErrorCode::InvalidRecordState,
                    "The member holds no records of this partition.",
                )),
                Some(_)
                    if !settings.allows_renewal && all.iter().any(|it| it.kind == AcknowledgeType::Renew) =>
                {
                    Err(invalid(
                        ErrorCode::InvalidRecordState,
                        "The group has share.renew.acknowledge.enable=false.",
                    ))
                }
                Some(leader) => Ok(Some((leader, all))),
            }
        });
        match checked {
            Ok(Some((leader, all))) => {
                let outcomes = outcomes.clone();
                let done = Box::new(move |result| outcomes.set(position, result));
                leader.acknowledge(now, &member.member, &all, &settings.partition, done);
            }
            other => outcomes.set(position, other.map(drop)),
        }
    }
    drop(permissions);
    if epoch == CLOSE_EPOCH {
        broker.shares.close_session(now, member);
    }
    outcomes.set(count, Ok(()));
    outcomes.wait(WAIT_MS_MAX);
}

/// Converts one partition's batches to runs of one type, or describes why they are invalid.
fn parse(batches: &[AcknowledgementBatch], may_renew: bool) -> Result<Vec<Acknowledgement>, &'static str> {
    let mut all: Vec<Acknowledgement> = Vec::new();
    for AcknowledgementBatch { first_offset, last_offset, acknowledge_types } in batches {
        let (mut first, type_count) = (*first_offset, acknowledge_types.len());
        if first <= all.last().map_or(-1, |before| before.last) || !(first..i64::MAX).contains(last_offset) {
            return Err("Acknowledgement batches must have ascending offsets, and must not overlap.");
        } else if type_count != 1 && usize::try_from(last_offset - first + 1) != Ok(type_count) {
            return Err("An acknowledgement batch must have one type, or one for each offset.");
        }
        for run in acknowledge_types.chunk_by(PartialEq::eq) {
            let kind = AcknowledgeType::from_code(run[0]).ok_or("An acknowledgement type is unknown.")?;
            if kind == AcknowledgeType::Renew && !may_renew {
                return Err("A renewal needs IsRenewAck.");
            }
            let last =
                if type_count == 1 { *last_offset } else { first + (run.len() as u64).cast_signed() - 1 };
            all.push(Acknowledgement { first, last, kind });
            first = last + 1;
        }
    }
    Ok(all)
}

/// The id and epoch of a partition's leader if `error` means that the client has the wrong one, and otherwise −1.
pub(super) fn leader_hint(
    broker: &Broker,
    context: &RequestContext,
    hints: &mut LeaderHints,
    (topic_id, index): TopicPartition,
    error: ErrorCode,
) -> (i32, i32) {
    let image = broker.cluster.metadata.image();
    let partition = (image.topic_by_id(topic_id).map(AsRef::as_ref), PartitionIndex(index));
    let hint = hints.hint(broker, &context.connection, &image, partition, error);
    hint.map_or((-1, -1), |leader| (leader.leader_id.get(), leader.leader_epoch.get()))
}

fn respond(broker: &Broker, context: RequestContext, group_id: &str, acknowledged: Acknowledged) {
    let mut hints = LeaderHints::default();
    let partitions = acknowledged.into_iter().map(|(partition, result)| {
        let (error, error_message) = result.err().unwrap_or((ErrorCode::None, None));
        let (leader_id, leader_epoch) = leader_hint(broker, &context, &mut hints, partition, error);
        let current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
        (
            partition.0,
            PartitionData {
                partition_index: partition.1,
                error_code: error.code(),
                error_message,
                current_leader,
            },
        )
    });
    let topics = by_topic(partitions).into_iter();
    let endpoints = hints.endpoints().into_iter();
    let lock_duration_ms = broker.shares.settings(group_id).partition.lock_duration_ms;
    context.reply(&ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: i32::try_from(lock_duration_ms).unwrap_or(i32::MAX),
        responses: topics
            .map(|(topic_id, partitions)| ShareAcknowledgeTopicResponse { topic_id, partitions })
            .collect(),
        node_endpoints: endpoints
            .map(|it| NodeEndpoint { node_id: it.node_id.get(), host: it.host, port: it.port, rack: it.rack })
            .collect(),
        ..Default::default()
    });
}
