//! Describes one group, with its offsets and lag per partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use serde::Serialize;

use super::fetch::{add_details, list_groups};
use super::{Group, Member, NotReady, SHARE, Topology, no_group};
use crate::error::AdminError;
use crate::layout::Layout;
use crate::offsets::{OffsetSpec, Offsets, offsets_at};
use crate::text::counted;

/// A group's state from its coordinator, combined with offsets from the partition leaders.
#[derive(Clone, Debug, Serialize)]
pub struct GroupDetail {
    /// The group id.
    pub group: String,
    /// Kafka's name for the group state, such as `Stable`.
    pub state: String,
    /// The group type: `classic`, `consumer`, `share` or `streams`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The coordinator's node id.
    pub coordinator: i32,
    /// The name of the assignor, if the group has one.
    pub assignor: Option<String>,
    /// The group epoch. Classic groups have none.
    pub group_epoch: Option<i32>,
    /// The group epoch for which the target assignment was computed.
    pub assignment_epoch: Option<i32>,
    /// The total lag, or `None` if it is unknown for any partition.
    pub lag: Option<u64>,
    /// The group's members.
    pub members: Vec<Member>,
    /// The reason why the members are unknown, such as a missing ACL on one of their topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members_error: Option<String>,
    /// The reason why some or all start offsets of a share group are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offsets_error: Option<String>,
    /// The topology of a streams group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topology: Option<Topology>,
    /// The reason why a streams group is in the state `NotReady`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_ready: Option<NotReady>,
    /// All partitions of the topics that the group consumes.
    pub partitions: Vec<GroupPartition>,
}

/// A group's position in one partition.
#[derive(Clone, Debug, Serialize)]
pub struct GroupPartition {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition index.
    pub partition: i32,
    /// The committed offset, or the start offset in a share group, if there is one.
    pub committed: Option<i64>,
    /// The log start offset.
    pub start: Option<i64>,
    /// The log end offset.
    pub end: Option<i64>,
    /// The number of records that the group has not consumed.
    pub lag: Option<u64>,
    /// The id of the assigned member. A share group has `members` instead.
    pub member: Option<String>,
    /// The ids of the assigned members of a share group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<String>>,
    /// The id of the member whose target assignment has the partition.
    pub target_member: Option<String>,
}

/// Describes one group.
pub fn describe_group(client: &Client, id: &str, deadline: Deadline) -> Result<GroupDetail, AdminError> {
    let listed = list_groups(client, deadline);
    let Some(group) = listed.groups.into_iter().find(|group| group.id == id) else {
        // The group may exist on a coordinator that did not respond.
        return Err(match listed.missing.into_iter().next() {
            Some(missing) => {
                AdminError::Unavailable { operation: format!("cannot find group {id}"), reason: missing }
            }
            None => no_group(id),
        });
    };
    let mut groups = [group];
    add_details(client, &mut groups, deadline);
    let [group] = groups;
    let layout = Layout::fetch_all(client, deadline)?;
    let starts = offsets_at(client, &layout, partitions_of(&group, &layout), OffsetSpec::Start, deadline)?;
    let ends = offsets_at(client, &layout, partitions_of(&group, &layout), OffsetSpec::End, deadline)?;
    Ok(GroupDetail::assemble(group, &layout, &starts, &ends))
}

/// Returns all partitions of a group's topics. A topic may have been deleted after the commit.
fn partitions_of(group: &Group, layout: &Layout) -> impl Iterator<Item = TopicPartition> {
    let topics = group.topics().into_iter().filter_map(|name| layout.topics.get_key_value(name));
    topics.flat_map(|(name, topic)| {
        topic.partitions.iter().map(|it| TopicPartition::new(Arc::clone(name), it.index))
    })
}

impl GroupDetail {
    /// Combines a group with the start and end offsets of its partitions. `layout` must have all topics.
    pub fn assemble(mut group: Group, layout: &Layout, starts: &Offsets, ends: &Offsets) -> Self {
        // An input topic of a subtopology may have fewer partitions than there are tasks.
        for member in group.members.iter_mut().filter(|member| member.streams.is_some()) {
            for partitions in member.target.iter_mut().chain([&mut member.partitions]) {
                partitions.retain(|id| layout.partition(id).is_some());
            }
        }
        let lag = group.lag(layout, starts, ends);
        let mut readers: BTreeMap<&TopicPartition, Vec<String>> = BTreeMap::new();
        for member in &group.members {
            for id in &member.partitions {
                readers.entry(id).or_default().push(member.id.clone());
            }
        }
        let targets: BTreeMap<&TopicPartition, &str> = group
            .members
            .iter()
            .flat_map(|member| member.target.iter().flatten().map(|id| (id, member.id.as_str())))
            .collect();
        let partitions = partitions_of(&group, layout).map(|id| {
            let committed = group.commits.as_ref().and_then(|commits| commits.get(&id).copied());
            let start = starts.get(&id).map(|found| found.offset);
            let end = ends.get(&id).map(|found| found.offset);
            let mut readers = readers.remove(&id).unwrap_or_default();
            GroupPartition {
                committed,
                start,
                end,
                lag: group.commits.as_ref().and(start).zip(end).and_then(|(start, end)| {
                    group.partition_lag(committed, group.share_lags.get(&id), start, end)
                }),
                member: if group.is_share() { None } else { readers.pop() },
                members: group.is_share().then_some(readers),
                target_member: targets.get(&id).map(|member| (*member).to_owned()),
                partition: id.partition.0,
                topic: id.topic,
            }
        });
        let partitions = partitions.collect();
        Self {
            not_ready: group.not_ready(layout),
            group: group.id,
            state: group.state,
            kind: group.kind,
            coordinator: group.coordinator,
            assignor: group.assignor,
            group_epoch: group.group_epoch,
            assignment_epoch: group.assignment_epoch,
            lag,
            members: group.members,
            members_error: group.members_error,
            offsets_error: group.offsets_error,
            topology: group.topology,
            partitions,
        }
    }

    /// Returns whether this is a share group.
    pub fn is_share(&self) -> bool {
        self.kind == SHARE
    }

    /// Returns the topics that a reset applies to by default. They exclude the repartition topics of a streams group,
    /// whose records would be processed twice.
    pub fn reset_topics(&self) -> BTreeSet<String> {
        let internal = self.topology.as_ref().map(Topology::internal_topics).unwrap_or_default();
        let topics: BTreeSet<_> = self.partitions.iter().map(|partition| &partition.topic).collect();
        topics.difference(&internal).map(ToString::to_string).collect()
    }
}

/// Returns the error for resetting a group with active members, which would overwrite the new offsets. Returns `None`
/// if the group is empty.
pub fn active_members_error(group: &GroupDetail) -> Option<AdminError> {
    const NAMED_MAX: usize = 5;
    let operation = format!("cannot reset {}", group.group);
    if group.members.is_empty() {
        let why = group.members_error.as_ref().filter(|_| group.state != "Empty")?;
        let reason =
            format!("the group is {}; stop its consumers first; its members are unknown: {why}", group.state);
        return Some(AdminError::Rejected { operation, reason });
    }
    let names =
        group.members.iter().take(NAMED_MAX).map(|member| format!("{} at {}", member.client_id, member.host));
    let names = names.collect::<Vec<_>>().join(", ");
    let more = group.members.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let members = counted(group.members.len(), "member");
    Some(AdminError::Rejected {
        operation,
        reason: format!("the group has {members}; stop its consumers first: {names}{more}"),
    })
}
