//! Admits initial syncs by their missing bytes (ADR 85).
//!
//! Small and large syncs have separate queues and limits, so neither kind waits for the other. Every sync begins as a
//! small one, and is queued again if its responses show that it does not fit.

use std::collections::{BTreeMap, BTreeSet};

use super::Key;

/// A sync that lacks more than this is large: its bytes take longer than its round trips and disk syncs.
pub(crate) const SMALL_SYNC_BYTES_MAX: u64 = 16 << 20;
/// The number of concurrent large syncs: enough to keep a disk busy, and few enough that the first finish soon.
pub(crate) const LARGE_SYNCS_MAX: usize = 4;
/// The number of concurrent small syncs, if none lacks more than [`SYNC_BYTES_MIN`].
pub(crate) const SMALL_SYNCS_MAX: usize = 256;
/// A sync counts as at least this many bytes, also while its size is unknown.
const SYNC_BYTES_MIN: u64 = 1 << 20;
/// The bytes that the running small syncs may lack together.
const SMALL_BUDGET_BYTES: u64 = SMALL_SYNCS_MAX as u64 * SYNC_BYTES_MIN;

#[derive(Clone, Copy, Debug)]
struct Entry {
    isr_count: usize,
    missing_bytes: u64,
}

impl Entry {
    fn is_large(self) -> bool {
        SMALL_SYNC_BYTES_MAX < self.missing_bytes
    }

    /// Returns the part of its class's capacity that the sync takes: a slot, or its bytes.
    fn cost(self) -> u64 {
        if self.is_large() { 1 } else { self.missing_bytes.max(SYNC_BYTES_MIN) }
    }
}

/// The small syncs, or the large ones.
#[derive(Debug)]
struct Class {
    free_capacity: u64,
    /// Ordered by ISR size.
    queued: BTreeSet<(usize, Key)>,
}

/// The running and queued syncs.
#[derive(Debug)]
pub(super) struct SyncQueue {
    entries: BTreeMap<Key, Entry>,
    small: Class,
    large: Class,
}

impl Default for SyncQueue {
    fn default() -> Self {
        let [small, large] = [SMALL_BUDGET_BYTES, LARGE_SYNCS_MAX as u64]
            .map(|free_capacity| Class { free_capacity, queued: BTreeSet::new() });
        Self { entries: BTreeMap::new(), small, large }
    }
}

impl SyncQueue {
    /// Queues a sync of unknown size.
    pub(super) fn push(&mut self, key: Key, isr_count: usize) {
        self.replace(key, Entry { isr_count, missing_bytes: 0 });
    }

    /// Removes a running or queued sync.
    pub(super) fn remove(&mut self, key: &Key) {
        let Some(entry) = self.entries.remove(key) else { return };
        let class = self.class_of(entry);
        if !class.queued.remove(&(entry.isr_count, *key)) {
            class.free_capacity += entry.cost();
        }
    }

    /// Starts and returns the first sync of either queue, if it fits.
    pub(super) fn start_next(&mut self) -> Option<Key> {
        let firsts = [&self.large, &self.small].map(|class| class.queued.first().map(|(_, key)| *key));
        firsts.into_iter().flatten().find(|key| self.try_start(*key))
    }

    /// Updates the size of a running sync. Returns false if it no longer fits, and is queued again. A large sync keeps
    /// its slot until it completes.
    pub(super) fn resize(&mut self, key: Key, missing_bytes: u64) -> bool {
        let Some(&entry) = self.entries.get(&key).filter(|entry| !entry.is_large()) else { return true };
        self.replace(key, Entry { missing_bytes, ..entry });
        self.try_start(key)
    }

    /// Returns whether a response has shown that a sync lacks records.
    pub(super) fn is_behind(&self, key: &Key) -> bool {
        self.entries.get(key).is_some_and(|entry| 0 < entry.missing_bytes)
    }

    fn replace(&mut self, key: Key, entry: Entry) {
        self.remove(&key);
        self.entries.insert(key, entry);
        self.class_of(entry).queued.insert((entry.isr_count, key));
    }

    fn try_start(&mut self, key: Key) -> bool {
        let Some(&entry) = self.entries.get(&key) else { return false };
        let class = self.class_of(entry);
        let Some(rest) = class.free_capacity.checked_sub(entry.cost()) else { return false };
        class.free_capacity = rest;
        class.queued.remove(&(entry.isr_count, key))
    }

    fn class_of(&mut self, entry: Entry) -> &mut Class {
        if entry.is_large() { &mut self.large } else { &mut self.small }
    }
}

#[cfg(test)]
mod tests {
    use chronik_types::{PartitionIndex, TopicId};

    use super::*;

    fn key(index: i32) -> Key {
        (TopicId(1), PartitionIndex(index))
    }

    fn start_all(queue: &mut SyncQueue) -> Vec<i32> {
        std::iter::from_fn(|| queue.start_next()).map(|key| key.1.get()).collect()
    }

    fn with_syncs(count: i32) -> SyncQueue {
        let mut queue = SyncQueue::default();
        (0..count).for_each(|index| queue.push(key(index), 3));
        assert_eq!(start_all(&mut queue), (0..count.min(256)).collect::<Vec<_>>());
        queue
    }

    #[test]
    fn small_syncs_share_a_budget_and_the_smallest_isr_goes_first() {
        let mut queue = with_syncs(17);
        assert!((0..15).all(|index| queue.resize(key(index), 16 << 20)));
        assert!(!queue.resize(key(15), 16 << 20), "partition 16 has a part of the budget");
        queue.push(key(17), 3);
        queue.push(key(18), 1);
        assert_eq!(start_all(&mut queue), [18], "partition 17 does not overtake a larger one");
        assert!(queue.resize(key(0), 0));
        assert_eq!(start_all(&mut queue), [15, 17]);
    }

    #[test]
    fn small_and_large_syncs_do_not_wait_for_each_other() {
        let mut queue = with_syncs(1_000);
        let continues = [0, 1, 2, 3, 4, 5].map(|index| queue.resize(key(index), u64::MAX));
        assert_eq!(continues, [true, true, true, true, false, false]);
        assert_eq!(start_all(&mut queue), (256..262).collect::<Vec<_>>());
        assert!(queue.resize(key(0), 1), "it keeps its slot");
        queue.remove(&key(4));
        assert_eq!(queue.start_next(), None);
        queue.remove(&key(0));
        assert_eq!(start_all(&mut queue), [5]);
    }
}
