//! Refreshes the parts of a snapshot that producers and consumers change: partition offsets and group state.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;

use crate::error::AdminError;
use crate::groups::{Gathered, add_details, gather_groups};
use crate::offsets::{Offsets, Place, offsets_at};
use crate::snapshot::Snapshot;

/// The topics and groups to refresh.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The topics, by name.
    pub topics: BTreeSet<Arc<str>>,
    /// The groups, by id.
    pub groups: BTreeSet<String>,
}

/// An update to a snapshot's offsets and groups.
#[derive(Debug)]
pub struct Progress {
    starts: Offsets,
    ends: Offsets,
    groups: Gathered,
    is_of_all: bool,
}

impl Progress {
    /// Fetches the end offsets of all partitions, and all groups.
    pub fn of_all(client: &Client, snapshot: &Snapshot, deadline: Deadline) -> Result<Self, AdminError> {
        let groups = gather_groups(client, deadline);
        let ends = offsets_at(client, &snapshot.layout, snapshot.layout.ids(), Place::End, deadline)?;
        Ok(Self { starts: Offsets::new(), ends, groups, is_of_all: true })
    }

    /// Fetches the selected topics and groups of the snapshot.
    pub fn of(
        client: &Client,
        snapshot: &Snapshot,
        selection: &Selection,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        let mut groups: Vec<_> =
            selection.groups.iter().filter_map(|id| snapshot.groups.get(id)).cloned().collect();
        add_details(client, &mut groups, deadline);
        let find = |place| {
            let topics =
                selection.topics.iter().filter_map(|name| snapshot.layout.topics.get_key_value(name));
            let ids = topics.flat_map(|(name, topic)| {
                topic
                    .partitions
                    .iter()
                    .map(|partition| TopicPartition::new(Arc::clone(name), partition.index))
            });
            offsets_at(client, &snapshot.layout, ids, place, deadline)
        };
        let groups = Gathered { groups, missing: Vec::new() };
        Ok(Self { starts: find(Place::Start)?, ends: find(Place::End)?, groups, is_of_all: false })
    }

    /// Applies the update to the snapshot.
    pub fn apply(self, snapshot: &mut Snapshot) {
        if self.is_of_all {
            (snapshot.ends, snapshot.groups) = (self.ends, self.groups);
            return;
        }
        snapshot.starts.extend(self.starts);
        snapshot.ends.extend(self.ends);
        for group in self.groups.groups {
            let place = snapshot.groups.place(&group.id);
            if let Some(known) = place.and_then(|place| snapshot.groups.groups.get_mut(place)) {
                *known = group;
            }
        }
    }
}
