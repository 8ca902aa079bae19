//! Describes groups, with their offsets and lag per partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use serde::Serialize;

use super::describe::find_group;
use super::fetch::{add_details, list_groups};
use super::{Group, Member, NotReady, OutOfRange, Outside, SHARE, Topology, no_group};
use crate::counts::{Boundaries, RecordCounts};
use crate::error::AdminError;
use crate::layout::Layout;
use crate::offsets::{OffsetSpec, Offsets, offsets_at};
use crate::permissions::require_visible_group;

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
    /// Whether `lag` is only an upper bound, because it may include markers and other offsets without a record.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_lag_bound: bool,
    /// The reason why the consumers cannot continue at the group's offsets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub out_of_range: Option<OutOfRange>,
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
    /// Whether `lag` is only an upper bound, because it may include markers and other offsets without a record.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_lag_bound: bool,
    /// Where `committed` is, if it is outside the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outside: Option<Outside>,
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
    describe_groups(client, &[id.to_owned()], None, deadline)?.pop().ok_or_else(|| no_group(id))
}

/// Describes the named groups and those whose id `is_match` selects, sorted by id. Fails if a named group does not exist,
/// or if a match may be missing.
pub fn describe_groups(
    client: &Client,
    ids: &[String],
    is_match: Option<&dyn Fn(&str) -> bool>,
    deadline: Deadline,
) -> Result<Vec<GroupDetail>, AdminError> {
    let listed = list_groups(client, deadline);
    let unavailable = |object: &str, reason: &str| AdminError::Unavailable {
        operation: format!("cannot find {object}"),
        reason: format!("{reason}; 'chronik status' shows whether nodes or the quorum are down"),
    };
    if let Some(reason) = listed.missing.first().filter(|_| is_match.is_some()) {
        return Err(unavailable("all matching groups", reason));
    }
    let mut groups = Vec::new();
    for id in ids.iter().filter(|id| listed.get(id).is_none()) {
        require_visible_group(client, id, deadline)?;
        // A coordinator that cannot list its groups, as without a quorum, may still describe one.
        let found = if listed.missing.is_empty() { Ok(None) } else { find_group(client, id, deadline) };
        groups.push(
            found
                .map_err(|reason| unavailable(&format!("group {id}"), &reason))?
                .ok_or_else(|| no_group(id))?,
        );
    }
    groups.extend(listed.groups);
    groups.sort_by(|one, other| one.id.cmp(&other.id));
    groups.retain(|group| ids.contains(&group.id) || is_match.is_some_and(|is_match| is_match(&group.id)));
    // Two nodes may list a group while its coordinator changes.
    groups.dedup_by(|one, other| one.id == other.id);
    add_details(client, &mut groups, deadline);
    let layout = Layout::fetch_all(client, deadline)?;
    let partitions: BTreeSet<TopicPartition> = groups.iter().flat_map(|it| it.partitions(&layout)).collect();
    let starts = offsets_at(client, &layout, partitions.iter().cloned(), OffsetSpec::Start, deadline)?;
    // Kafka Streams deletes repartitioned records as soon as it has committed them, which it may have done meanwhile.
    let (mut outdated, mut groups): (Vec<_>, Vec<_>) = groups
        .into_iter()
        .partition(|group| group.is_active() && group.out_of_range(&starts, &Offsets::new()).is_some());
    if !outdated.is_empty() {
        add_details(client, &mut outdated, deadline);
        groups.append(&mut outdated);
        groups.sort_by(|one, other| one.id.cmp(&other.id));
    }
    let ends = offsets_at(client, &layout, partitions, OffsetSpec::End, deadline)?;
    let boundaries = Boundaries::of_lag(&groups, &layout, &starts, &ends);
    let counts = RecordCounts::default().update(client, &layout, boundaries, deadline);
    Ok(groups
        .into_iter()
        .map(|group| GroupDetail::assemble(group, &layout, &starts, &ends, &counts))
        .collect())
}

impl GroupDetail {
    /// Combines a group with the start and end offsets of its partitions. `layout` must have all topics.
    pub fn assemble(
        mut group: Group,
        layout: &Layout,
        starts: &Offsets,
        ends: &Offsets,
        counts: &RecordCounts,
    ) -> Self {
        // An input topic of a subtopology may have fewer partitions than there are tasks.
        for member in group.members.iter_mut().filter(|member| member.streams.is_some()) {
            for partitions in member.target.iter_mut().chain([&mut member.partitions]) {
                partitions.retain(|id| layout.partition(id).is_some());
            }
        }
        let lag = group.lag(layout, starts, ends, counts);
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
        let partitions = group.partitions(layout).map(|id| {
            let committed = group.commits.as_ref().and_then(|commits| commits.get(&id).copied());
            let start = starts.get(&id).map(|found| found.offset);
            let end = ends.get(&id).map(|found| found.offset);
            let mut readers = readers.remove(&id).unwrap_or_default();
            let lag = start.zip(end).and_then(|(start, end)| group.partition_lag(&id, start, end, counts));
            GroupPartition {
                committed,
                start,
                end,
                lag: lag.map(|it| it.records),
                is_lag_bound: lag.is_some_and(|it| it.is_bound),
                outside: committed.and_then(|offset| Outside::of(offset, start, end)),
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
            out_of_range: group.out_of_range(starts, ends),
            group: group.id,
            state: group.state,
            kind: group.kind,
            coordinator: group.coordinator,
            assignor: group.assignor,
            group_epoch: group.group_epoch,
            assignment_epoch: group.assignment_epoch,
            lag: lag.map(|it| it.records),
            is_lag_bound: lag.is_some_and(|it| it.is_bound),
            members: group.members,
            members_error: group.members_error,
            offsets_error: group.offsets_error,
            topology: group.topology,
            partitions,
        }
    }

    /// Returns the lag including the unread offsets that were deleted, so that only consumption lowers it. It is unknown
    /// if an offset is beyond the log end.
    pub fn unconsumed(&self) -> Option<u64> {
        match &self.out_of_range {
            None => self.lag,
            Some(found) if found.beyond_end_count > 0 => None,
            Some(found) => Some(self.lag?.saturating_add(found.deleted_offset_count)),
        }
    }

    /// Returns whether this is a share group.
    pub fn is_share(&self) -> bool {
        self.kind == SHARE
    }

    /// Returns the topics that a reset applies to by default. They exclude the repartition topics of a streams group,
    /// whose records would be processed twice.
    pub fn reset_topics(&self) -> BTreeSet<String> {
        let internal = self.topology.as_ref().map_or_default(Topology::internal_topics);
        let topics: BTreeSet<_> = self.partitions.iter().map(|partition| &partition.topic).collect();
        topics.difference(&internal).map(ToString::to_string).collect()
    }
}
