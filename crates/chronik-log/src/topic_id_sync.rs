//! Makes a log's topic id durable before the log is used.
//!
//! As in Kafka (KIP-516), the topic id must be durable before the log's first batch, and also before its first journal
//! entry. If a power loss dropped the id, the next topic with the same name would adopt the log and its records, and
//! the journal entries would be attributed to a different log. The deletion of an earlier log with the same name must
//! be durable too, or a power loss could bring that log back.
//!
//! Both need syncs, which can take seconds. Threads that serve clients therefore delegate them to a sync thread
//! ([`FlushQueue::sync_topic_id`](crate::FlushQueue::sync_topic_id)) before they append or delete records. Any other
//! caller blocks on the syncs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::dir::LogDir;
use crate::flush::{SyncClass, SyncStep, SyncTarget};
use crate::log::Log;
use crate::{LogError, names};

/// The syncs that are still required before a log's first batch.
#[derive(Default)]
pub(crate) struct PendingTopicIdSync {
    /// The number of writes to `partition.metadata` that no sync has covered yet.
    write_count: AtomicU64,
    /// The directories where an earlier log of the same name may have been deleted.
    deleted_in: Arc<[Arc<LogDir>]>,
    /// The error of a sync thread's attempt, such as a full disk. The next change to the log fails with it, and the
    /// one after that causes a new attempt.
    failure: Mutex<Option<Box<LogError>>>,
}

impl PendingTopicIdSync {
    /// The state of a newly created log.
    pub(crate) fn for_new_log(log_dirs: Arc<[Arc<LogDir>]>) -> Self {
        Self { write_count: AtomicU64::new(1), deleted_in: log_dirs, ..Self::default() }
    }

    /// The state of a log that was recovered at startup.
    pub(crate) fn for_recovered_log(is_pending: bool) -> Self {
        Self { write_count: AtomicU64::new(u64::from(is_pending)), ..Self::default() }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.write_count.load(Ordering::Acquire) == 0
    }

    pub(crate) fn set_failure(&self, error: Option<&LogError>) {
        *self.failure.lock() = error.cloned().map(Box::new);
    }

    fn deletion_step(&self, class: Option<SyncClass>) -> SyncStep {
        let dirs = Arc::clone(&self.deleted_in);
        Box::new(move || {
            dirs.iter().filter(|dir| dir.check_online().is_ok()).try_for_each(|dir| dir.sync_renames(class))
        })
    }

    /// Marks the first `write_count` writes as durable. If there was another write in the meantime, returns false and
    /// leaves everything pending for the next sync.
    fn mark_synced(&self, write_count: u64) -> bool {
        self.write_count.compare_exchange(write_count, 0, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

impl Log {
    /// Whether the topic id is durable, so that an append does not have to sync it. Also true if the next append fails
    /// without a sync, because the log's directory could not be created.
    pub fn is_topic_id_durable(&self) -> bool {
        self.pending_topic_id_sync.is_done() || self.pending_topic_id_sync.failure.lock().is_some()
    }

    /// Records that `partition.metadata` was rewritten.
    pub(crate) fn mark_topic_id_unsynced(&self) {
        self.pending_topic_id_sync.write_count.fetch_add(1, Ordering::AcqRel);
    }

    /// Makes the topic id durable if it is not yet. Takes none of the log's locks, so other threads can keep using the
    /// log.
    pub(crate) fn ensure_topic_id_durable(&self) -> Result<(), LogError> {
        if self.pending_topic_id_sync.is_done() {
            return Ok(());
        }
        let failure = self.pending_topic_id_sync.failure.lock().take();
        failure.map_or_else(|| self.sync_topic_id_as(None), |error| Err(*error))
    }

    pub(crate) fn sync_topic_id_as(&self, class: Option<SyncClass>) -> Result<(), LogError> {
        // This terminates, because a log without an id is assigned one only once.
        while !self.pending_topic_id_sync.is_done() {
            let write_count = self.pending_topic_id_sync.write_count.load(Ordering::Acquire);
            self.ensure_created()?;
            let mut steps = vec![
                self.pending_topic_id_sync.deletion_step(class),
                self.dir.sync_step(self.path().join(names::PARTITION_METADATA), SyncTarget::File(None)),
                self.dir.sync_step(self.path(), SyncTarget::Directory),
            ];
            if self.dir.shared.placement.needs_sync() {
                let shared = Arc::clone(&self.dir.shared);
                steps.push(Box::new(move || shared.sync_placement(None)));
            }
            match self.dir.run_steps(class, &self.partition.topic, steps) {
                // If the directory is missing, the next operation on the log fails.
                Ok(()) | Err(LogError::Closed) => self.pending_topic_id_sync.mark_synced(write_count),
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }
}
