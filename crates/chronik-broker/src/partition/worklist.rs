//! The partitions that a periodic check has to visit, so that idle partitions cost it nothing.

use std::sync::atomic::{AtomicBool, Ordering};

use chronik_types::{PartitionIndex, TopicId};

use crate::sharded::{Sharded, thread_key};

use super::Partition;

/// A periodic check of partitions.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Check {
    /// Lagging replicas, ISR proposals to repeat, and failed role changes.
    Replicas,
    /// Hanging transactions.
    Transactions,
    /// Uploads to remote storage, and everything else that follows from the partition's remote head.
    Remote,
}

/// One value for each [`Check`].
#[derive(Default)]
pub(crate) struct PerCheck<T> {
    replicas: T,
    transactions: T,
    remote: T,
}

impl<T> PerCheck<T> {
    fn of(&self, check: Check) -> &T {
        match check {
            Check::Replicas => &self.replicas,
            Check::Transactions => &self.transactions,
            Check::Remote => &self.remote,
        }
    }
}

/// Whether a partition is on each worklist.
pub(super) type Scheduled = PerCheck<AtomicBool>;

/// The worklists of a broker. A partition adds itself only once between two runs of a check.
pub(crate) type Worklists = PerCheck<Sharded<Vec<(TopicId, PartitionIndex)>>>;

impl Worklists {
    /// Empties a worklist, and returns it in a deterministic order.
    pub(crate) fn take(&self, check: Check) -> Vec<(TopicId, PartitionIndex)> {
        let shards = self.of(check).all();
        let mut keys: Vec<_> = shards.flat_map(|shard| std::mem::take(&mut *shard.lock())).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

impl Partition {
    /// Includes this partition in the next run of `check`. Only the first call between two runs takes a lock.
    pub(crate) fn schedule(&self, check: Check) {
        if !self.scheduled.of(check).swap(true, Ordering::AcqRel) {
            self.services.worklists.of(check).lock(thread_key()).push((self.topic_id, self.index));
        }
    }

    /// Records that this partition is no longer on the worklist. Call it before the check reads the partition.
    pub(crate) fn unschedule(&self, check: Check) {
        // Reading the flag makes the changes of all threads that found it set visible to the check.
        self.scheduled.of(check).swap(false, Ordering::AcqRel);
    }
}
