//! Describes one consumer group, with its offsets and lag per partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use serde::Serialize;

use super::fetch::{add_details, lag_of, list_groups};
use super::{Group, Member, no_group};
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
    /// The group protocol: `classic` or `consumer`.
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
    /// The committed offset, if any.
    pub committed: Option<i64>,
    /// The log start offset.
    pub start: Option<i64>,
    /// The log end offset.
    pub end: Option<i64>,
    /// The number of records that the group has not consumed.
    pub lag: Option<u64>,
    /// The id of the assigned member.
    pub member: Option<String>,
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
    let topics: Vec<String> = group.topics().into_iter().map(ToString::to_string).collect();
    // A topic may have been deleted after the commit.
    let mut layout = Layout::fetch_all(client, deadline)?;
    layout.topics.retain(|name, _| topics.iter().any(|topic| **topic == **name));
    let starts = offsets_at(client, &layout, layout.ids(), OffsetSpec::Start, deadline)?;
    let ends = offsets_at(client, &layout, layout.ids(), OffsetSpec::End, deadline)?;
    Ok(GroupDetail::assemble(group, &layout, &starts, &ends))
}

impl GroupDetail {
    /// Combines a group with the start and end offsets of its partitions.
    pub fn assemble(group: Group, layout: &Layout, starts: &Offsets, ends: &Offsets) -> Self {
        let lag = group.lag(layout, starts, ends);
        let readers: BTreeMap<&TopicPartition, &str> = group
            .members
            .iter()
            .flat_map(|member| member.partitions.iter().map(|id| (id, member.id.as_str())))
            .collect();
        let targets: BTreeMap<&TopicPartition, &str> = group
            .members
            .iter()
            .flat_map(|member| member.target.iter().flatten().map(|id| (id, member.id.as_str())))
            .collect();
        let partitions = layout.ids().map(|id| {
            let committed = group.commits.as_ref().and_then(|commits| commits.get(&id).copied());
            let start = starts.get(&id).map(|found| found.offset);
            let end = ends.get(&id).map(|found| found.offset);
            GroupPartition {
                committed,
                start,
                end,
                lag: group
                    .commits
                    .as_ref()
                    .and(start)
                    .zip(end)
                    .map(|(start, end)| lag_of(committed, start, end)),
                member: readers.get(&id).map(|member| (*member).to_owned()),
                target_member: targets.get(&id).map(|member| (*member).to_owned()),
                partition: id.partition.0,
                topic: id.topic,
            }
        });
        let partitions = partitions.collect();
        Self {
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
            partitions,
        }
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
