//! `DescribeShareGroupOffsets` (key 90, versions 0–1): the start offset and lag of a share group's partitions.
//!
//! The group coordinator knows the partitions, the share coordinators their state, and the leaders their end offsets.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_coordinator::{StateResult, Topics as _};
use chronik_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as RequestedGroup;
use chronik_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as DescribedGroup,
    DescribeShareGroupOffsetsResponsePartition as DescribedPartition,
    DescribeShareGroupOffsetsResponseTopic as DescribedTopic,
};
use chronik_protocol::messages::{DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse};
use chronik_security::Resource as AclResource;
use chronik_share::{NO_START_OFFSET, SharePartitionId, StateRequest};
use chronik_types::{ErrorCode, Now, TopicId};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::Permissions;
use crate::broker::Broker;
use crate::context::RequestContext;

use super::outcomes::Outcomes;
use super::share_group_describe::check_group;

/// The longest wait for other brokers, in milliseconds.
const WAIT_MS_MAX: i32 = 20_000;
/// The memory that the lookup of one partition takes, besides the group id.
const PARTITION_BYTES: usize = 300;

/// The handler of this API.
pub(super) struct DescribeShareGroupOffsets;

impl Api for DescribeShareGroupOffsets {
    type Request = DescribeShareGroupOffsetsRequest;
    type Response = DescribeShareGroupOffsetsResponse;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeShareGroupOffsetsRequest) {
        let (now, permissions) = (context.now, broker.access_control.permissions(&context));
        let mut named = BTreeSet::new();
        let requested = request.groups.iter().filter(|group| named.insert(&group.group_id));
        let groups: Vec<_> = requested
            .map(|group| {
                list(broker, now, &permissions, group)
                    .unwrap_or_else(|(error, message)| failed(&group.group_id, error, message))
            })
            .collect();
        let named = request.groups.iter().flat_map(|group| group.topics.iter().flatten());
        let named_count: usize = named.map(|topic| topic.partitions.len()).sum();
        let Some(context) = context.within_memory(named_count.saturating_mul(PARTITION_BYTES)) else {
            return;
        };
        let group_ids: Vec<_> = groups.iter().map(|(group, _)| group.group_id.clone()).collect();
        let respond = move |context: RequestContext, groups: Vec<Option<DescribedGroup>>| {
            let timed_out = |id| {
                failed(id, ErrorCode::CoordinatorNotAvailable, "Other brokers have not responded in time.").0
            };
            let groups =
                groups.into_iter().zip(&group_ids).map(|(group, id)| group.unwrap_or_else(|| timed_out(id)));
            context
                .reply(&DescribeShareGroupOffsetsResponse { groups: groups.collect(), ..Default::default() });
        };
        let outcomes = Outcomes::new(broker, context, groups.len(), Box::new(respond));
        for (position, (group, slots)) in groups.into_iter().enumerate() {
            let outcomes = outcomes.clone();
            look_up(broker, now, group, slots, move |group| outcomes.set(position, group));
        }
        outcomes.wait(WAIT_MS_MAX);
    }
}

/// The positions of a topic and of a partition in a group's description.
type Slot = (usize, usize);

fn failed(group_id: &str, error: ErrorCode, message: &str) -> (DescribedGroup, Vec<Slot>) {
    let (error_code, error_message) = (error.code(), Some(message.to_owned()));
    (
        DescribedGroup { group_id: group_id.to_owned(), topics: Vec::new(), error_code, error_message },
        Vec::new(),
    )
}

/// Describes a group without offsets, and lists the partitions to look up.
fn list(
    broker: &Broker,
    now: Now,
    permissions: &Permissions<'_>,
    requested: &RequestedGroup,
) -> Result<(DescribedGroup, Vec<Slot>), (ErrorCode, &'static str)> {
    check_group(broker, permissions, Operation::Describe, &requested.group_id)?;
    let known = broker.groups.topics();
    let topics: Vec<(String, Vec<i32>, bool)> = if let Some(named) = &requested.topics {
        let is_allowed = |name: &str| permissions.authorize(Operation::Describe, AclResource::topic(name));
        named
            .iter()
            .map(|topic| (topic.topic_name.clone(), topic.partitions.clone(), is_allowed(&topic.topic_name)))
            .collect()
    } else {
        let shard = broker.groups.leased_shard_of(now, &requested.group_id);
        let all = shard.read(now, |coordinator| coordinator.share_group_partitions(&requested.group_id));
        let all = all.map_err(|error| (error, error.name()))?.into_iter();
        all.filter_map(|(topic_id, indexes)| Some((known.name_of(topic_id)?.to_string(), indexes, true)))
            .filter(|(name, ..)| permissions.is_visible(Operation::Describe, AclResource::topic(name)))
            .collect()
    };
    let mut group = DescribedGroup { group_id: requested.group_id.clone(), ..Default::default() };
    let mut slots = Vec::new();
    for (topic_name, indexes, is_allowed) in topics {
        let partition_count = if is_allowed { known.partition_count(&topic_name) } else { 0 };
        let existing = indexes.iter().enumerate().filter(|(_, index)| (0..partition_count).contains(*index));
        slots.extend(existing.map(|(at, _)| (group.topics.len(), at)));
        let error = if is_allowed { ErrorCode::None } else { ErrorCode::TopicAuthorizationFailed };
        let partition = |partition_index| DescribedPartition {
            partition_index,
            start_offset: NO_START_OFFSET,
            error_code: error.code(),
            ..Default::default()
        };
        let topic_id = known.id_of(&topic_name).filter(|_| is_allowed).unwrap_or(TopicId::ZERO);
        group.topics.push(DescribedTopic {
            topic_name,
            topic_id,
            partitions: indexes.into_iter().map(partition).collect(),
        });
    }
    Ok((group, slots))
}

/// Adds the offsets and the lag.
fn look_up(
    broker: &Broker,
    now: Now,
    mut group: DescribedGroup,
    slots: Vec<Slot>,
    done: impl FnOnce(DescribedGroup) + Send + 'static,
) {
    let partition_at = |&(topic, at): &Slot| {
        (group.topics[topic].topic_id, group.topics[topic].partitions[at].partition_index)
    };
    let partitions: Vec<_> = slots.iter().map(partition_at).collect();
    let group_id: Arc<str> = group.group_id.as_str().into();
    let request = |&(topic_id, index)| {
        (SharePartitionId { group: Arc::clone(&group_id), topic_id, index }, StateRequest::Summarize)
    };
    let shares = Arc::clone(&broker.shares);
    broker.share_states.call_all(
        now,
        partitions.iter().map(request).collect(),
        move |_, states: Vec<StateResult>| {
            let has_start =
                |state: &StateResult| state.as_ref().is_ok_and(|state| state.start_offset != NO_START_OFFSET);
            let started: Vec<_> = partitions
                .iter()
                .zip(&states)
                .filter(|(_, state)| has_start(state))
                .map(|(it, _)| *it)
                .collect();
            shares.end_offsets(started.into_iter(), move |ends| {
                for (((topic, at), partition), state) in slots.into_iter().zip(partitions).zip(states) {
                    let described = &mut group.topics[topic].partitions[at];
                    match state {
                        Ok(state) => {
                            (described.start_offset, described.leader_epoch) =
                                (state.start_offset, state.leader_epoch);
                            described.lag =
                                ends.get(&partition).and_then(|end| state.lag(*end)).unwrap_or(-1);
                        }
                        Err(error) => {
                            (described.error_code, described.error_message) =
                                (error.code(), Some(error.to_string()));
                        }
                    }
                }
                done(group);
            });
        },
    );
}
