//! Group statistics for metrics: members and committed offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::group::coordinator::GroupCoordinator;
use crate::group::modern::{GroupType, ModernGroup as _};

/// A snapshot of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStats {
    /// The name of its state, as in `ListGroups`.
    pub state: &'static str,
    /// The number of members.
    pub member_count: usize,
    /// The offsets that it has committed, by topic and partition.
    pub offsets: Vec<(Arc<str>, i32, i64)>,
}

/// The groups with the lowest ids, over any number of shards. The others are only counted.
#[derive(Debug)]
pub struct FirstGroups {
    count_max: usize,
    id_bytes_max: usize,
    /// The snapshots, by id.
    pub groups: BTreeMap<Arc<str>, GroupStats>,
    /// The number of all groups.
    pub total_count: usize,
}

impl FirstGroups {
    /// Keeps up to `count_max` groups whose ids have at most `id_bytes_max` bytes.
    pub fn new(count_max: usize, id_bytes_max: usize) -> Self {
        Self { count_max, id_bytes_max, groups: BTreeMap::new(), total_count: 0 }
    }
}

impl GroupCoordinator {
    /// The share groups of this shard, each with its member count.
    pub fn share_group_sizes(&self) -> Vec<(Arc<str>, usize)> {
        self.modern.share.iter().map(|(id, group)| (Arc::clone(id), group.member_count())).collect()
    }

    /// Adds the groups of this shard, including those that only commit offsets. Share groups have no offsets, and are
    /// omitted. Adds nothing while the shard is not serving.
    pub fn add_group_stats(&self, into: &mut FirstGroups) {
        if self.check_serving().is_err() {
            return;
        }
        let modern = self.modern.iter().filter(|group| group.group_type() != GroupType::Share);
        let classic = self.groups.values().filter(|group| group.is_visible());
        let with_offsets = self.offsets.group_ids();
        let mut found: Vec<(&Arc<str>, &'static str, usize)> = modern
            .map(|group| (group.id(), group.state_name(), group.member_count()))
            .chain(classic.map(|group| (&group.id, group.state().name(), group.member_count())))
            .chain(with_offsets.iter().map(|id| (id, "Empty", 0)))
            .collect();
        // A stable sort only merges the sorted runs, and keeps the first entry of each id in front.
        found.sort_by_key(|(id, ..)| *id);
        found.dedup_by_key(|(id, ..)| *id);
        into.total_count += found.len();
        for (id, state, member_count) in found {
            if into.id_bytes_max < id.len() {
                continue;
            }
            if into.count_max <= into.groups.len() {
                match into.groups.last_entry() {
                    Some(last) if id < last.key() => drop(last.remove()),
                    _ => break,
                }
            }
            let offsets = self.offsets.of_group(id).filter_map(|(topic, partition, committed, _)| {
                Some((Arc::clone(topic), partition, committed?.offset))
            });
            into.groups
                .insert(Arc::clone(id), GroupStats { state, member_count, offsets: offsets.collect() });
        }
    }
}
