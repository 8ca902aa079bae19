//! The topic deletions that coordinators have not applied yet.
//!
//! The Raft thread records a deletion before it publishes the next image, and a shard applies it before its next
//! request. So the offsets of a topic that is created again are neither deleted with the old topic's nor confused with
//! them, however far the apply thread lags.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use super::shard::ShardId;

/// The names of deleted topics, for each shard that this broker led at the deletion. The apply thread empties it.
#[derive(Default)]
pub(super) struct TopicDeletions(Mutex<BTreeMap<ShardId, BTreeSet<String>>>);

impl TopicDeletions {
    pub(super) fn add(&self, shard_id: ShardId, names: &BTreeSet<String>) {
        self.0.lock().entry(shard_id).or_default().extend(names.iter().cloned());
    }

    pub(super) fn contains(&self, shard_id: ShardId) -> bool {
        self.0.lock().contains_key(&shard_id)
    }

    pub(super) fn take(&self, shard_id: ShardId) -> Option<BTreeSet<String>> {
        self.0.lock().remove(&shard_id)
    }

    /// The shards that have deletions to apply.
    pub(super) fn shard_ids(&self) -> Vec<ShardId> {
        self.0.lock().keys().copied().collect()
    }
}
