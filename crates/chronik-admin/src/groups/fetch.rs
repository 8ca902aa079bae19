//! Fetches groups from their coordinators, batching the requests per coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::list_groups_response::ListedGroup;
use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use chronik_protocol::messages::{ListGroupsRequest, OffsetFetchRequest, OffsetFetchResponse};
use chronik_types::TopicPartition;

use super::share::{add_start_offsets, share_lag};
use super::topology::Subtopology;
use super::{CLASSIC, Member, ShareLag, Topology, add_members};
use crate::coordinators::ask_coordinators;
use crate::counts::{Boundaries, Count, RecordCounts};
use crate::error::{reason, to_error};
use crate::layout::Layout;
use crate::offsets::{Offsets, in_partition_order};

/// The topic whose leaders coordinate the groups.
const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The first version of `OffsetFetch` that supports multiple groups.
const MANY_GROUPS_VERSION: i16 = 8;

/// A group as reported by its coordinator.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The group id.
    pub id: String,
    /// Kafka's name for the group state.
    pub state: String,
    /// `classic`, `consumer`, `share` or `streams`.
    pub kind: String,
    /// The protocol type, such as `consumer` or `connect`, if the group was listed.
    pub protocol_type: String,
    /// The coordinator's node id.
    pub coordinator: i32,
    /// The name of the assignor, if the group has one.
    pub assignor: Option<String>,
    /// The group epoch. Classic groups have none.
    pub group_epoch: Option<i32>,
    /// The group epoch for which the target assignment was computed.
    pub assignment_epoch: Option<i32>,
    /// The group's members.
    pub members: Vec<Member>,
    /// The topics that the members of a stable classic group of consumers subscribe to.
    pub classic_topics: BTreeSet<String>,
    /// The reason why the members are unknown, such as a missing ACL on one of their topics.
    pub members_error: Option<String>,
    /// The committed offsets, or the start offsets of a share group. `None` if they could not be fetched.
    pub commits: Option<BTreeMap<TopicPartition, i64>>,
    /// The reason why some or all start offsets of a share group are unknown.
    pub offsets_error: Option<String>,
    /// The reported lag of each partition for which a share group has state.
    pub share_lags: BTreeMap<TopicPartition, ShareLag>,
    /// The topology of a streams group.
    pub topology: Option<Topology>,
}

/// The groups of all coordinators that responded.
#[derive(Clone, Debug, Default)]
pub struct GroupList {
    /// The groups, sorted by id.
    pub groups: Vec<Group>,
    /// An error message for each node that could not be queried.
    pub missing: Vec<String>,
}

impl GroupList {
    /// Returns the group with this id.
    pub fn get(&self, id: &str) -> Option<&Group> {
        self.groups.get(self.index(id)?)
    }

    /// Returns the groups that consume a topic.
    pub fn consumers_of(&self, topic: &Arc<str>) -> impl Iterator<Item = &Group> {
        self.groups.iter().filter(move |group| group.topics().contains(topic))
    }

    pub(crate) fn index(&self, id: &str) -> Option<usize> {
        self.groups.binary_search_by(|group| group.id.as_str().cmp(id)).ok()
    }
}

/// Fetches all groups with their members and committed offsets.
pub fn fetch_groups(client: &Client, deadline: Deadline) -> GroupList {
    fetch_selected_groups(client, |_| true, deadline)
}

/// Like [`fetch_groups`], for the groups that `is_selected` chooses by their id, type and state.
pub fn fetch_selected_groups(
    client: &Client,
    is_selected: impl Fn(&Group) -> bool,
    deadline: Deadline,
) -> GroupList {
    let mut list = list_groups(client, deadline);
    list.groups.retain(is_selected);
    add_details(client, &mut list.groups, deadline);
    list
}

/// Lists the groups that each node coordinates, without their members and offsets.
pub fn list_groups(client: &Client, deadline: Deadline) -> GroupList {
    let mut list = GroupList::default();
    for (node, response) in ask_coordinators(client, OFFSETS_TOPIC, &ListGroupsRequest::default(), deadline) {
        let why = match response {
            Ok(response) if to_error(response.error_code).is_none() => {
                list.groups.extend(response.groups.into_iter().map(|group| Group::listed(node, group)));
                continue;
            }
            Ok(response) => reason(response.error_code, None),
            Err(error) => error.to_string(),
        };
        list.missing.push(format!("cannot list the groups that node {node} coordinates: {why}"));
    }
    list.groups.sort_by(|one, other| one.id.cmp(&other.id));
    list
}

/// Fetches the members and committed offsets of listed groups.
pub(crate) fn add_details(client: &Client, groups: &mut [Group], deadline: Deadline) {
    add_members(client, groups, deadline);
    add_commits(client, groups, deadline);
    add_start_offsets(client, groups, deadline);
}

fn add_commits(client: &Client, groups: &mut [Group], deadline: Deadline) {
    let mut commits = BTreeMap::new();
    let ids = Group::ids_by_coordinator(groups, |group| !group.is_share());
    let about = |id: &String| OffsetFetchRequestGroup {
        group_id: id.clone(),
        member_epoch: -1,
        topics: None,
        ..OffsetFetchRequestGroup::default()
    };
    let mut requests = BTreeMap::new();
    for (node, ids) in ids {
        let version = client.version_at::<OffsetFetchRequest>(node, deadline);
        if version.is_ok_and(|version| version.is_some_and(|version| version < MANY_GROUPS_VERSION)) {
            for id in ids {
                let request =
                    OffsetFetchRequest { groups: vec![about(&id)], ..OffsetFetchRequest::default() };
                if let Ok(response) = client.node(node, &request, deadline) {
                    read_commits(response, Some(id), &mut commits);
                }
            }
        } else {
            let groups = ids.iter().map(about).collect();
            requests.insert(node, OffsetFetchRequest { groups, ..OffsetFetchRequest::default() });
        }
    }
    if !requests.is_empty() {
        for response in client.each(requests, deadline).into_values().flatten() {
            read_commits(response, None, &mut commits);
        }
    }
    for group in groups {
        group.commits = commits.remove(&group.id);
    }
}

/// Extracts committed offsets from a multi-group response, or from an older single-group response for the group `only`.
fn read_commits(
    response: OffsetFetchResponse,
    only: Option<String>,
    commits: &mut BTreeMap<String, BTreeMap<TopicPartition, i64>>,
) {
    if let Some(id) = only {
        if to_error(response.error_code).is_none() {
            let topics = response.topics.into_iter().flat_map(|topic| {
                let partitions = topic.partitions.into_iter();
                of_topic(topic.name, partitions.map(|it| (it.partition_index, it.committed_offset)))
            });
            commits.insert(id, topics.collect());
        }
        return;
    }
    for group in response.groups.into_iter().filter(|group| to_error(group.error_code).is_none()) {
        let topics = group.topics.into_iter().flat_map(|topic| {
            let partitions = topic.partitions.into_iter();
            of_topic(topic.name, partitions.map(|it| (it.partition_index, it.committed_offset)))
        });
        commits.insert(group.group_id, topics.collect());
    }
}

/// Returns the committed offsets of one topic, skipping -1, which means no commit.
fn of_topic(
    name: String,
    partitions: impl Iterator<Item = (i32, i64)>,
) -> impl Iterator<Item = (TopicPartition, i64)> {
    let name: Arc<str> = name.into();
    let committed = partitions.filter(|(_, offset)| *offset >= 0);
    committed.map(move |(index, offset)| (TopicPartition::new(Arc::clone(&name), index), offset))
}

impl Group {
    fn listed(coordinator: i32, group: ListedGroup) -> Self {
        let kind = Some(group.group_type.to_lowercase()).filter(|kind| !kind.is_empty());
        Self {
            id: group.group_id,
            state: group.group_state,
            protocol_type: group.protocol_type,
            kind: kind.unwrap_or_else(|| CLASSIC.to_owned()),
            coordinator,
            ..Self::default()
        }
    }

    pub(super) fn ids_by_coordinator(
        groups: &[Self],
        is_selected: impl Fn(&Self) -> bool,
    ) -> BTreeMap<i32, Vec<String>> {
        let mut ids: BTreeMap<i32, Vec<String>> = BTreeMap::new();
        for group in groups.iter().filter(|group| is_selected(group)) {
            ids.entry(group.coordinator).or_default().push(group.id.clone());
        }
        ids
    }

    /// Returns whether the group has members. If they are unknown, its state decides.
    pub fn is_active(&self) -> bool {
        !self.members.is_empty() || (self.members_error.is_some() && self.state != "Empty")
    }

    /// Returns the topics for which the group has offsets, or current or target assignments, or that its topology reads.
    pub fn topics(&self) -> BTreeSet<&Arc<str>> {
        let committed = self.commits.iter().flat_map(BTreeMap::keys).chain(self.share_lags.keys());
        let assigned = self.members.iter().flat_map(|member| &member.partitions);
        let targets = self.members.iter().flat_map(|member| member.target.iter().flatten());
        let mut topics: Vec<_> = committed.chain(assigned).chain(targets).map(|id| &id.topic).collect();
        topics.dedup_by(|one, other| Arc::ptr_eq(one, other));
        let subtopologies = self.topology.iter().flat_map(|topology| &topology.subtopologies);
        topics.into_iter().chain(subtopologies.flat_map(Subtopology::input_topics)).collect()
    }

    /// Returns the total lag over all partitions of the group's topics, including partitions without a committed
    /// offset.
    pub fn lag(
        &self,
        layout: &Layout,
        starts: &Offsets,
        ends: &Offsets,
        counts: &RecordCounts,
    ) -> Option<Count> {
        self.commits.as_ref()?;
        self.topics().into_iter().map(|topic| self.lag_in(topic, layout, starts, ends, counts)).sum()
    }

    /// Returns the group's lag in one topic.
    pub fn lag_in(
        &self,
        topic: &Arc<str>,
        layout: &Layout,
        starts: &Offsets,
        ends: &Offsets,
        counts: &RecordCounts,
    ) -> Option<Count> {
        self.commits.as_ref()?;
        let (mut starts, mut ends) = (in_partition_order(starts, topic), in_partition_order(ends, topic));
        let partitions = layout.topics.get(topic).into_iter().flat_map(|topic| &topic.partitions);
        let lags = partitions.map(|partition| {
            let (start, end) = (starts(partition.index)?.offset, ends(partition.index)?.offset);
            self.partition_lag(&TopicPartition::new(Arc::clone(topic), partition.index), start, end, counts)
        });
        lags.sum()
    }

    /// Returns the lag in a partition whose log spans `start..end`.
    pub(super) fn partition_lag(
        &self,
        id: &TopicPartition,
        start: i64,
        end: i64,
        counts: &RecordCounts,
    ) -> Option<Count> {
        self.commits.as_ref()?;
        let remaining = self.next_offset(id, start).map_or_default(|next| counts.between(id, next, end));
        if self.is_share() { share_lag(self.share_lags.get(id), remaining) } else { Some(remaining) }
    }

    /// Returns the offset from which the lag counts. It is `start` if there is no commit, or if retention has deleted the
    /// committed offset. A share group without a start offset has none, because it starts at the end by default.
    pub(super) fn next_offset(&self, id: &TopicPartition, start: i64) -> Option<i64> {
        let committed = self.commits.as_ref()?.get(id).copied();
        committed.or((!self.is_share()).then_some(start)).map(|offset| offset.max(start))
    }

    /// Returns all partitions of the group's topics. A topic may have been deleted after the commit.
    pub(super) fn partitions(&self, layout: &Layout) -> impl Iterator<Item = TopicPartition> {
        let topics = self.topics().into_iter().filter_map(|name| layout.topics.get_key_value(name));
        topics.flat_map(|(name, topic)| {
            topic.partitions.iter().map(|it| TopicPartition::new(Arc::clone(name), it.index))
        })
    }
}

impl Boundaries {
    /// Returns the ranges that make up the lag of groups, in the partitions that have a start and an end offset.
    pub fn of_lag<'a>(
        groups: impl IntoIterator<Item = &'a Group>,
        layout: &Layout,
        starts: &Offsets,
        ends: &Offsets,
    ) -> Self {
        let mut boundaries = Self::default();
        for group in groups {
            for id in group.partitions(layout) {
                if let Some((start, end)) = starts.get(&id).zip(ends.get(&id))
                    && let Some(next) = group.next_offset(&id, start.offset)
                {
                    boundaries.add(&id, next, end.offset, end.offset);
                }
            }
        }
        boundaries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_excludes_deleted_records_and_includes_uncommitted_partitions() {
        let id = TopicPartition::new("orders", 0);
        for (committed, start, end, wanted) in [
            (Some(10), 0, 30, 20),
            (None, 5, 30, 25),
            (Some(2), 5, 30, 25),
            (Some(30), 0, 30, 0),
            (Some(40), 0, 30, 0),
            (None, 0, 0, 0),
        ] {
            let commits = committed.into_iter().map(|offset| (id.clone(), offset)).collect();
            let group = Group { commits: Some(commits), ..Group::default() };
            let lag = group.partition_lag(&id, start, end, &RecordCounts::default());
            assert_eq!(lag.map(|it| it.records), Some(wanted), "{committed:?} in {start}..{end}");
        }
    }
}
