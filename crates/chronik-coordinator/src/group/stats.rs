//! Group statistics for metrics: members and committed offsets.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::TimestampMs;

use crate::group::classic::Group;
use crate::group::coordinator::GroupCoordinator;
use crate::group::modern::{GroupType, ModernGroup as _};
use crate::group::offsets::Subscription;

/// A snapshot of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStats {
    /// The name of its state, as in `ListGroups`.
    pub state: &'static str,
    /// The number of members.
    pub member_count: usize,
    /// The topics that it consumes or has offsets for, each with the offsets that `OffsetFetch` returns, by partition.
    pub topics: BTreeMap<Arc<str>, BTreeMap<i32, i64>>,
}

/// The most recently used groups, over any number of shards. The others are only counted.
#[derive(Debug)]
pub struct FirstGroups {
    count_max: usize,
    id_bytes_max: usize,
    /// The snapshots, by time of last use and id. Groups with members come first.
    pub groups: BTreeMap<(Reverse<TimestampMs>, Arc<str>), GroupStats>,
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
            let last_use = if member_count == 0 { self.last_use(id) } else { TimestampMs(i64::MAX) };
            let rank = (Reverse(last_use), Arc::clone(id));
            if into.count_max <= into.groups.len() {
                match into.groups.last_entry() {
                    Some(last) if rank < *last.key() => drop(last.remove()),
                    _ => continue,
                }
            }
            into.groups.insert(rank, GroupStats { state, member_count, topics: self.topic_stats(id) });
        }
    }

    /// When a group without members last committed an offset, or ended a subscription.
    fn last_use(&self, id: &str) -> TimestampMs {
        let uses = self.offsets.of_group(id).filter_map(|(topic, _, committed, _)| {
            Some(match self.offsets.subscription(id, topic)? {
                Subscription::Ended(ended_at) => ended_at.max(committed?.commit_timestamp),
                Subscription::Possible => committed?.commit_timestamp,
            })
        });
        uses.max().unwrap_or(TimestampMs::NONE)
    }

    fn topic_stats(&self, id: &str) -> BTreeMap<Arc<str>, BTreeMap<i32, i64>> {
        let catalog = &self.config.catalog;
        let subscribed =
            self.groups.get(id).map(Group::topics).or_else(|| Some(self.modern.get(id)?.topics()));
        let existing = subscribed.into_iter().flatten().filter(|name| catalog.topic(name).is_some());
        let mut topics: BTreeMap<Arc<str>, BTreeMap<i32, i64>> =
            existing.map(|name| (name.into(), BTreeMap::new())).collect();
        for (topic, index, committed, _) in self.offsets.of_group(id) {
            if let Some(offset) = committed.and_then(|committed| self.position(id, topic, index, committed)) {
                topics.entry(Arc::clone(topic)).or_default().insert(index, offset);
            }
        }
        topics
    }
}
