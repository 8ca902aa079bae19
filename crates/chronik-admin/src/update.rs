//! Refreshes the parts of a snapshot that producers and consumers change: partition offsets and group state.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;

use crate::counts::RecordCounts;
use crate::error::AdminError;
use crate::groups::{Group, GroupList, add_details, fetch_groups};
use crate::offsets::{OffsetSpec, Offsets, offsets_at};
use crate::snapshot::Snapshot;

/// The topics and groups to refresh.
#[derive(Clone, Debug, Default)]
pub struct UpdateScope {
    /// The topics, by name.
    pub topics: BTreeSet<Arc<str>>,
    /// The groups, by id.
    pub groups: BTreeSet<String>,
}

/// An update to a snapshot's offsets and groups.
#[derive(Debug)]
pub struct SnapshotUpdate {
    starts: Offsets,
    local_starts: Offsets,
    ends: Offsets,
    groups: GroupList,
    counts: RecordCounts,
    is_complete: bool,
}

impl SnapshotUpdate {
    /// Fetches the end offsets of all partitions, and all groups.
    pub fn fetch_all(client: &Client, snapshot: &Snapshot, deadline: Deadline) -> Result<Self, AdminError> {
        let groups = fetch_groups(client, deadline);
        let ends = offsets_at(client, &snapshot.layout, snapshot.layout.ids(), OffsetSpec::End, deadline)?;
        let boundaries = snapshot.boundaries(&groups.groups, &snapshot.starts, &ends, |_| true);
        let counts = snapshot.counts.update(client, &snapshot.layout, boundaries, deadline);
        Ok(Self {
            starts: Offsets::new(),
            local_starts: Offsets::new(),
            ends,
            groups,
            counts,
            is_complete: true,
        })
    }

    /// Fetches the selected topics and groups of the snapshot.
    pub fn fetch_selected(
        client: &Client,
        snapshot: &Snapshot,
        selection: &UpdateScope,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        let find = |topics: BTreeSet<&Arc<str>>, spec| {
            let topics = topics.into_iter().filter_map(|name| snapshot.layout.topics.get_key_value(name));
            let ids = topics.flat_map(|(name, topic)| {
                topic
                    .partitions
                    .iter()
                    .map(|partition| TopicPartition::new(Arc::clone(name), partition.index))
            });
            offsets_at(client, &snapshot.layout, ids, spec, deadline)
        };
        // `Group::out_of_range` needs this order, and new end offsets for all new commits.
        let starts = find(selection.topics.iter().collect(), OffsetSpec::Start)?;
        let mut groups: Vec<_> =
            selection.groups.iter().filter_map(|id| snapshot.groups.get(id)).cloned().collect();
        add_details(client, &mut groups, deadline);
        let topics = selection.topics.iter().chain(groups.iter().flat_map(Group::topics));
        let ends = find(topics.collect(), OffsetSpec::End)?;
        // The new counts replace those of other groups in the same partitions.
        let others = snapshot.groups.groups.iter().filter(|group| !selection.groups.contains(&group.id));
        let boundaries = snapshot.boundaries(groups.iter().chain(others), &starts, &ends, |_| true);
        let groups = GroupList { groups, missing: Vec::new() };
        Ok(Self {
            starts,
            local_starts: snapshot.fetch_local_starts(client, selection.topics.iter(), deadline),
            ends,
            counts: snapshot.counts.update(client, &snapshot.layout, boundaries, deadline),
            groups,
            is_complete: false,
        })
    }

    /// Applies the update to the snapshot.
    pub fn apply(self, snapshot: &mut Snapshot) {
        if self.is_complete {
            (snapshot.ends, snapshot.groups, snapshot.counts) = (self.ends, self.groups, self.counts);
            return;
        }
        snapshot.starts.extend(self.starts);
        snapshot.local_starts.extend(self.local_starts);
        snapshot.ends.extend(self.ends);
        snapshot.counts.extend(self.counts);
        for group in self.groups.groups {
            let index = snapshot.groups.index(&group.id);
            if let Some(known) = index.and_then(|index| snapshot.groups.groups.get_mut(index)) {
                *known = group;
            }
        }
    }
}
