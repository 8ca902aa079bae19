//! Tracks which logs have changed, so that periodic tasks visit only those.
//!
//! Each log has one flag per task. Only the change that sets a flag takes the lock of the log's shard, so a busy log
//! takes it once per run of a task, and not once per append.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_disk::SHARD_COUNT;
use chronik_types::TopicPartition;
use parking_lot::Mutex;

use crate::dir::LogDir;
use crate::{Log, LogManager};

/// A task that visits changed logs. The value is its flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Visitor {
    Checkpoint = 1,
    /// Timed flushes, background syncs, and freeing the memory of idle logs.
    Activity = 2,
    /// Retention and producer expiry.
    Retention = 4,
    Cleaner = 8,
    /// Deletes segments after `DeleteRecords`.
    MovedStart = 16,
    CleanerCheckpoint = 32,
}

/// A task has no entry before its first run, in which it visits all logs. Locked after all other locks.
type Shard = Mutex<BTreeMap<Visitor, BTreeSet<TopicPartition>>>;

/// The changed partitions of one directory.
pub(crate) struct Changes {
    shards: [Shard; SHARD_COUNT],
    visit_count: AtomicU64,
}

impl Default for Changes {
    fn default() -> Self {
        Self { shards: std::array::from_fn(|_| Shard::default()), visit_count: AtomicU64::new(0) }
    }
}

impl Changes {
    fn shard(&self, partition: &TopicPartition) -> &Shard {
        let first = chronik_types::crc32c(partition.topic.as_bytes());
        &self.shards[first.wrapping_add_signed(partition.partition.get()) as usize % SHARD_COUNT]
    }

    /// Reports a created or deleted partition to all tasks.
    pub(crate) fn add(&self, partition: &TopicPartition) {
        for (_, changed) in
            self.shard(partition).lock().iter_mut().filter(|(visitor, _)| **visitor != Visitor::MovedStart)
        {
            changed.insert(partition.clone());
        }
    }

    /// Makes the task visit all logs in its next run.
    pub(crate) fn reset(&self, visitor: Visitor) {
        for shard in &self.shards {
            shard.lock().remove(&visitor);
        }
    }

    pub(crate) fn count(&self, visitor: Visitor) -> usize {
        self.shards.iter().map(|shard| shard.lock().get(&visitor).map_or(0, BTreeSet::len)).sum()
    }

    /// Begins a run of the task, and returns its changed partitions, or `None` if it must visit all logs.
    fn take(&self, visitor: Visitor) -> Option<BTreeSet<TopicPartition>> {
        let taken = self.shards.each_ref().map(|shard| shard.lock().insert(visitor, BTreeSet::new()));
        taken.iter().all(Option::is_some).then(|| taken.into_iter().flatten().flatten().collect())
    }
}

impl Log {
    /// Records a change to the log's offsets, segments, epochs or producers. Call this after the change.
    pub(crate) fn mark_changed(&self) {
        self.mark_for(&[Visitor::Checkpoint, Visitor::Activity, Visitor::Retention, Visitor::Cleaner]);
    }

    /// Makes these tasks visit the log in their next run.
    pub(crate) fn mark_for(&self, visitors: &[Visitor]) {
        let flags = visitors.iter().fold(0, |flags, visitor| flags | *visitor as u8);
        // Unlike a load, this makes the change visible to the task that clears a flag next.
        if self.change_flags.fetch_or(0, Ordering::AcqRel) & flags == flags {
            return;
        }
        // Set the flags under the lock, so that a thread that sees them can rely on the log being listed.
        let dir: &Arc<LogDir> = &self.dir;
        let mut partitions = dir.changes.shard(&self.partition).lock();
        if !Arc::ptr_eq(dir, &self.dir) {
            drop(partitions);
            return self.mark_for(visitors);
        }
        let added = flags & !self.change_flags.fetch_or(flags, Ordering::AcqRel);
        for (_, changed) in partitions.iter_mut().filter(|(visitor, _)| added & **visitor as u8 != 0) {
            changed.insert(self.partition.clone());
        }
        if added & Visitor::Checkpoint as u8 != 0 {
            dir.mark_changed();
        }
    }

    /// Assigns the log to another directory, and reports that to the tasks of both.
    pub(crate) fn switch_dir(&self, all: &Arc<[Arc<LogDir>]>, index: usize) {
        let old = Arc::clone(&self.dir);
        {
            let _partitions = old.changes.shard(&self.partition).lock();
            self.dir.set(all, index);
            self.change_flags.store(0, Ordering::Release);
        }
        self.mark_for(&[Visitor::MovedStart]);
        self.dir.mark_start_moved();
        for dir in [&old, &self.dir] {
            dir.changes.add(&self.partition);
            dir.mark_cleaner_offsets_changed();
        }
    }
}

impl LogManager {
    /// Returns the partitions that have changed since the task's last call, and those in `due`, sorted. A deleted
    /// partition has no log.
    pub(crate) fn take_changed(
        &self,
        dir: &Arc<LogDir>,
        visitor: Visitor,
        due: Vec<TopicPartition>,
    ) -> Vec<(TopicPartition, Option<Arc<Log>>)> {
        let is_here = |log: &Arc<Log>| Arc::ptr_eq(&log.dir, dir);
        let mut changed = dir.changes.take(visitor).unwrap_or_else(|| {
            self.logs().into_iter().filter(is_here).map(|log| log.partition.clone()).collect()
        });
        changed.extend(due);
        dir.changes.visit_count.fetch_add(changed.len() as u64, Ordering::Relaxed);
        let visit = |partition| {
            let log = self.get(&partition).filter(is_here);
            if let Some(log) = &log {
                log.change_flags.fetch_and(!(visitor as u8), Ordering::AcqRel);
            }
            (partition, log)
        };
        changed.into_iter().map(visit).collect()
    }

    /// How many visits maintenance and the cleaner have made to logs.
    pub fn visit_count(&self) -> u64 {
        self.dirs.open.iter().map(|dir| dir.changes.visit_count.load(Ordering::Relaxed)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_of_one_topic_and_of_many_topics_take_different_locks() {
        let changes = Changes::default();
        let lock_count = |partition: fn(i32) -> TopicPartition| {
            (0..1_000).filter_map(|at| changes.shard(&partition(at)).try_lock()).collect::<Vec<_>>().len()
        };
        assert_eq!(lock_count(|index| TopicPartition::new("orders", index)), SHARD_COUNT);
        assert_eq!(lock_count(|number| TopicPartition::new(format!("topic-{number}"), 0)), SHARD_COUNT);
    }
}
