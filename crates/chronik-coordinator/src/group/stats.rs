//! Group statistics for metrics: members and committed offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::group::coordinator::GroupCoordinator;
use crate::group::modern::{GroupType, ModernGroup as _};

/// A snapshot of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStats {
    /// Its id.
    pub group_id: Arc<str>,
    /// The name of its state, as in `ListGroups`.
    pub state: &'static str,
    /// The number of members.
    pub member_count: usize,
    /// The offsets that it has committed, by topic and partition.
    pub offsets: Vec<(Arc<str>, i32, i64)>,
}

impl GroupCoordinator {
    /// The share groups of this shard, each with its member count.
    pub fn share_group_sizes(&self) -> Vec<(Arc<str>, usize)> {
        self.modern.share.iter().map(|(id, group)| (Arc::clone(id), group.member_count())).collect()
    }

    /// The groups of this shard, sorted by id, including those that only commit offsets. Share groups have no offsets, and are
    /// omitted. Empty while the shard is not serving.
    pub fn group_stats(&self) -> Vec<GroupStats> {
        if self.check_serving().is_err() {
            return Vec::new();
        }
        let mut found: BTreeMap<Arc<str>, (&'static str, usize)> = self
            .groups
            .values()
            .filter(|group| group.is_visible())
            .map(|group| (Arc::clone(&group.id), (group.state().name(), group.member_count())))
            .collect();
        for group in self.modern.iter().filter(|group| group.group_type() != GroupType::Share) {
            found.insert(Arc::clone(group.id()), (group.state_name(), group.member_count()));
        }
        for group_id in self.offsets.group_ids() {
            found.entry(group_id).or_insert(("Empty", 0));
        }
        found
            .into_iter()
            .map(|(group_id, (state, member_count))| {
                let offsets = self
                    .offsets
                    .of_group(&group_id)
                    .filter_map(|(topic, partition, committed, _)| {
                        Some((Arc::clone(topic), partition, committed?.offset))
                    })
                    .collect();
                GroupStats { group_id, state, member_count, offsets }
            })
            .collect()
    }
}
