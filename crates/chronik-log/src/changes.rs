//! Tracks which logs have changed, so that periodic tasks visit only those.
//!
//! Each log has one flag per task. Only the change that sets a flag takes the directory's lock, so a busy log takes it
//! once per run of a task, and not once per append.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_types::TopicPartition;
use parking_lot::Mutex;

use crate::dir::LogDir;
use crate::{Log, LogManager};

/// A task that visits changed logs. The value is its flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Visitor {
    Checkpoint = 1,
    /// Timed flushes, and freeing the memory of idle logs.
    Activity = 2,
    /// Retention and producer expiry.
    Retention = 4,
    Cleaner = 8,
    /// Deletes segments after `DeleteRecords`.
    MovedStart = 16,
    CleanerCheckpoint = 32,
}

/// The changed partitions of one directory. Locked after all other locks.
#[derive(Default)]
pub(crate) struct Changes {
    /// A task has no entry before its first run, in which it visits all logs.
    partitions: Mutex<BTreeMap<Visitor, BTreeSet<TopicPartition>>>,
    visit_count: AtomicU64,
}

impl Changes {
    /// Reports a created or deleted partition to all tasks.
    pub(crate) fn add(&self, partition: &TopicPartition) {
        for (_, changed) in
            self.partitions.lock().iter_mut().filter(|(visitor, _)| **visitor != Visitor::MovedStart)
        {
            changed.insert(partition.clone());
        }
    }

    /// Makes the task visit all logs in its next run.
    pub(crate) fn reset(&self, visitor: Visitor) {
        self.partitions.lock().remove(&visitor);
    }

    pub(crate) fn count(&self, visitor: Visitor) -> usize {
        self.partitions.lock().get(&visitor).map_or(0, BTreeSet::len)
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
        let mut partitions = self.dir.changes.partitions.lock();
        let added = flags & !self.change_flags.fetch_or(flags, Ordering::AcqRel);
        for (_, changed) in partitions.iter_mut().filter(|(visitor, _)| added & **visitor as u8 != 0) {
            changed.insert(self.partition.clone());
        }
        if added & Visitor::Checkpoint as u8 != 0 {
            self.dir.mark_changed();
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
        let changed = dir.changes.partitions.lock().insert(visitor, BTreeSet::new());
        let mut changed = changed.unwrap_or_else(|| {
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
        self.dirs.iter().map(|managed_dir| managed_dir.dir.changes.visit_count.load(Ordering::Relaxed)).sum()
    }
}
