//! The disk syncs that a follower's next fetch of a partition waits for.
//!
//! A fetch acknowledges all records below its offset. If `flush.messages` requires it, they must be on disk by then, or
//! all replicas could lose acknowledged records together. The flush queue runs the syncs, and the fetcher holds the
//! partition back until they finish.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_log::LogError;
use chronik_types::{Now, Offset};
use parking_lot::Mutex;

use super::{LeaderResponse, Partition};

/// The syncs in flight for a follower.
#[derive(Default)]
pub(super) struct FollowerSyncs {
    /// The syncs that `flush.messages` requires. One that fails stays counted (LOG-3).
    record_sync_count: AtomicUsize,
    /// The syncs of the topic id and the reads of a cold log, which precede an append.
    preparation_count: AtomicUsize,
    on_synced: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl FollowerSyncs {
    /// Counts a sync of appended records. Call it under the append lock, and then [`Partition::sync_fetched`].
    pub(super) fn begin_record_sync(&self) {
        self.record_sync_count.fetch_add(1, Ordering::AcqRel);
    }
}

impl Partition {
    /// Queues the sync that [`FollowerSyncs::begin_record_sync`] has counted.
    pub(super) fn sync_fetched(self: &Arc<Self>, up_to: Offset) {
        let partition = Arc::clone(self);
        let done = move |outcome: Result<Offset, LogError>| {
            if outcome.is_ok() {
                partition.follower_syncs.record_sync_count.fetch_sub(1, Ordering::AcqRel);
                partition.sync_finished();
            }
        };
        self.services.flush_queue.request(&self.log, up_to, Some(Box::new(done)));
    }

    /// Queues a sync of the topic id if `response` would make the first change to the log. Returns whether that sync is
    /// in flight. The caller then applies the response after the sync, or fetches it again.
    pub(crate) fn sync_topic_id_for(self: &Arc<Self>, response: &LeaderResponse) -> bool {
        // The leader repeats records, diverging epochs and errors, but sends a new log start offset only once.
        let changes_log = || {
            !response.records.is_empty()
                || response.diverging.is_some()
                || !response.is_served() && self.log.log_start_offset() < response.log_start_offset
        };
        if !self.needs_identity_sync() || !changes_log() {
            return false;
        }
        self.follower_syncs.preparation_count.fetch_add(1, Ordering::AcqRel);
        let partition = Arc::clone(self);
        self.after_identity_sync(move |_| partition.preparation_finished());
        self.needs_identity_sync()
    }

    /// Has a disk thread prepare the log if appending `response` would wait, so that the fetcher's other partitions do
    /// not. Returns whether it does. The caller then proceeds as for [`Self::sync_topic_id_for`].
    pub(crate) fn warm_up_for(self: &Arc<Self>, now: Now, response: &LeaderResponse) -> bool {
        if response.records.is_empty() || !self.log.would_append_wait(now) {
            return false;
        }
        self.follower_syncs.preparation_count.fetch_add(1, Ordering::AcqRel);
        let partition = Arc::clone(self);
        let is_offloaded = self.log.offload(move || {
            partition.log.warm_up();
            partition.preparation_finished();
        });
        if !is_offloaded {
            self.preparation_finished();
        }
        is_offloaded
    }

    fn preparation_finished(&self) {
        self.follower_syncs.preparation_count.fetch_sub(1, Ordering::AcqRel);
        self.sync_finished();
    }

    /// Returns whether fetched records are being synced. A leader counts its whole log toward the high watermark, so
    /// this replica must not lead yet.
    pub(super) fn is_syncing_fetched(&self) -> bool {
        0 < self.follower_syncs.record_sync_count.load(Ordering::Acquire) && self.log.check_usable().is_ok()
    }

    /// Returns whether the next fetch must wait for a sync.
    pub(crate) fn is_syncing(&self) -> bool {
        0 < self.follower_syncs.record_sync_count.load(Ordering::Acquire)
            || 0 < self.follower_syncs.preparation_count.load(Ordering::Acquire)
            || self.is_flushing_initial_sync()
    }

    /// Returns whether the next fetch must wait for a sync. If so, `resume` replaces any earlier callback, and runs on
    /// a sync thread once the wait is over.
    pub(crate) fn wait_for_syncs(&self, resume: impl FnOnce() + Send + 'static) -> bool {
        let mut on_synced = self.follower_syncs.on_synced.lock();
        let is_syncing = self.is_syncing();
        if is_syncing {
            *on_synced = Some(Box::new(resume));
        }
        is_syncing
    }

    /// Resumes the fetcher, unless it waits for another sync.
    pub(super) fn sync_finished(&self) {
        let resume = self.follower_syncs.on_synced.lock().take_if(|_| !self.is_syncing());
        if let Some(resume) = resume {
            resume();
        }
    }
}
