//! One group, partition by partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use serde::Serialize;

use super::gather::{add_details, lag_of, list_groups};
use super::{GatheredGroup, Member, no_group};
use crate::error::AdminError;
use crate::layout::Layout;
use crate::offsets::{Offsets, Place, offsets_at};
use crate::text::counted;

/// A group with everything that its coordinator and the leaders of its partitions tell.
#[derive(Clone, Debug, Serialize)]
pub struct GroupDetail {
    /// Its id.
    pub group: String,
    /// Its state by Kafka's name, such as `Stable`.
    pub state: String,
    /// `classic` or `consumer`, by the protocol of its members.
    #[serde(rename = "type")]
    pub kind: String,
    /// The node that coordinates it.
    pub coordinator: i32,
    /// Records that it has not read; `None` where that is not known of some partition.
    pub lag: Option<u64>,
    /// Its members.
    pub members: Vec<Member>,
    /// All partitions of the topics that it reads.
    pub partitions: Vec<GroupPartition>,
}

/// How a group stands in a partition.
#[derive(Clone, Debug, Serialize)]
pub struct GroupPartition {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition's number.
    pub partition: i32,
    /// The offset at which the group goes on; `None` without a commit.
    pub committed: Option<i64>,
    /// The first offset that is still there.
    pub start: Option<i64>,
    /// The next offset that a producer gets.
    pub end: Option<i64>,
    /// Records that the group has not read.
    pub lag: Option<u64>,
    /// The id of the member that reads it.
    pub member: Option<String>,
}

/// Describes one group.
pub fn describe_group(client: &Client, id: &str, deadline: Deadline) -> Result<GroupDetail, AdminError> {
    let listed = list_groups(client, deadline);
    let Some(group) = listed.groups.into_iter().find(|group| group.id == id) else {
        // Whether it exists may be known only by a node that is silent.
        return Err(match listed.missing.into_iter().next() {
            Some(missing) => AdminError::Away { attempt: format!("cannot find group {id}"), reason: missing },
            None => no_group(id),
        });
    };
    let mut groups = [group];
    add_details(client, &mut groups, deadline);
    let [group] = groups;
    let topics: Vec<String> = group.topics().into_iter().map(ToString::to_string).collect();
    // A topic may have been deleted after the commit.
    let mut layout = Layout::of_all(client, deadline)?;
    layout.topics.retain(|name, _| topics.iter().any(|topic| **topic == **name));
    let starts = offsets_at(client, &layout, layout.ids(), Place::Start, deadline)?;
    let ends = offsets_at(client, &layout, layout.ids(), Place::End, deadline)?;
    Ok(GroupDetail::assemble(group, &layout, &starts, &ends))
}

impl GroupDetail {
    /// Puts together what the coordinator and the leaders have said.
    pub fn assemble(group: GatheredGroup, layout: &Layout, starts: &Offsets, ends: &Offsets) -> Self {
        let lag = group.lag(layout, starts, ends);
        let readers: BTreeMap<&TopicPartition, &str> = group
            .members
            .iter()
            .flat_map(|member| member.partitions.iter().map(|id| (id, member.id.as_str())))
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
            lag,
            members: group.members,
            partitions,
        }
    }
}

/// Why a group cannot be reset whose members read on: they would commit over it. `None` where it has none.
pub fn members_refusal(group: &GroupDetail) -> Option<AdminError> {
    const NAMED_MAX: usize = 5;
    if group.members.is_empty() {
        return None;
    }
    let names =
        group.members.iter().take(NAMED_MAX).map(|member| format!("{} at {}", member.client_id, member.host));
    let names = names.collect::<Vec<_>>().join(", ");
    let more = group.members.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let members = counted(group.members.len(), "member");
    Some(AdminError::Refused {
        attempt: format!("cannot reset {}", group.group),
        reason: format!("it has {members}, which must stop first: {names}{more}"),
    })
}
