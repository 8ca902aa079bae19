//! Makes a log's topic id durable before the log is used.
//!
//! As in Kafka (KIP-516), the topic id must be durable before the log's first batch, and also before its first journal
//! entry. If a power loss dropped the id, the next topic with the same name would adopt the log and its records, and
//! the journal entries would be attributed to a different log. The deletion of an earlier log with the same name must
//! be durable too, or a power loss could bring that log back.
//!
//! Both need syncs, which can take seconds. Threads that serve clients therefore delegate them to the flush thread
//! ([`FlushQueue::sync_topic_id`](crate::FlushQueue::sync_topic_id)) before they append or delete records. Any other
//! caller blocks on the syncs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_disk::OpenMode;

use crate::dir::LogDir;
use crate::log::Log;
use crate::{LogError, names};

/// With at least this many logs, the file system is synced instead of each log's files. That also waits for other
/// programs' data, possibly gigabytes, but syncing 500 logs individually takes about 3 s.
const FILE_SYSTEM_SYNC_LOGS_MIN: usize = 500;

/// The syncs that are still required before a log's first batch.
#[derive(Default)]
pub(crate) struct PendingTopicIdSync {
    /// The number of writes to `partition.metadata` that no sync has covered yet.
    write_count: AtomicU64,
    /// The directories where an earlier log of the same name may have been deleted.
    deleted_in: Arc<[Arc<LogDir>]>,
}

impl PendingTopicIdSync {
    /// The state of a newly created log.
    pub(crate) fn for_new_log(log_dirs: Arc<[Arc<LogDir>]>) -> Self {
        Self { write_count: AtomicU64::new(1), deleted_in: log_dirs }
    }

    /// The state of a log that was recovered at startup.
    pub(crate) fn for_recovered_log(is_pending: bool) -> Self {
        Self { write_count: AtomicU64::new(u64::from(is_pending)), deleted_in: Arc::default() }
    }

    fn sync_deletions(&self) -> Result<(), LogError> {
        let mut online = self.deleted_in.iter().filter(|dir| dir.check_online().is_ok());
        online.try_for_each(|dir| dir.sync_renames())
    }

    /// Marks the first `write_count` writes as durable. If there was another write in the meantime, returns false and
    /// leaves everything pending for the next sync.
    fn mark_synced(&self, write_count: u64) -> bool {
        self.write_count.compare_exchange(write_count, 0, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

impl Log {
    /// Whether the topic id is durable, so that an append does not have to sync it.
    pub fn is_topic_id_durable(&self) -> bool {
        self.pending_topic_id_sync.write_count.load(Ordering::Acquire) == 0
    }

    /// Records that `partition.metadata` was rewritten.
    pub(crate) fn mark_topic_id_unsynced(&self) {
        self.pending_topic_id_sync.write_count.fetch_add(1, Ordering::AcqRel);
    }

    /// Makes the topic id durable if it is not yet. Takes none of the log's locks, so other threads can keep using the
    /// log.
    pub(crate) fn ensure_topic_id_durable(&self) -> Result<(), LogError> {
        // This terminates, because a log without an id is assigned one only once.
        while !self.is_topic_id_durable() {
            let write_count = self.pending_topic_id_sync.write_count.load(Ordering::Acquire);
            self.pending_topic_id_sync.sync_deletions()?;
            self.sync_id()?;
            self.pending_topic_id_sync.mark_synced(write_count);
        }
        Ok(())
    }

    fn sync_id(&self) -> Result<(), LogError> {
        let path = self.path().join(names::PARTITION_METADATA);
        let file = self.dir.open(&path, OpenMode::ReadWrite);
        let synced =
            file.and_then(|file| file.sync_data()).and_then(|()| self.dir.disk.sync_dir(&self.path()));
        match synced {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.dir.sync_failed(&path, error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// Like [`Log::ensure_topic_id_durable`], for many logs with one sync per directory. Skips the logs of a directory if
/// that would not be faster, or if the sync fails.
pub(crate) fn sync_topic_ids(logs: &[Arc<Log>]) {
    let mut rest: Vec<&Arc<Log>> = logs.iter().filter(|log| !log.is_topic_id_durable()).collect();
    while let Some(first) = rest.first() {
        let dir = Arc::clone(&first.dir);
        let (here, elsewhere): (Vec<_>, Vec<_>) =
            rest.into_iter().partition(|log| Arc::ptr_eq(&log.dir, &dir));
        rest = elsewhere;
        let write_counts: Vec<u64> =
            here.iter().map(|log| log.pending_topic_id_sync.write_count.load(Ordering::Acquire)).collect();
        if !dir.can_sync_all() || here.len() < FILE_SYSTEM_SYNC_LOGS_MIN {
            continue;
        }
        let deletions = here.iter().try_for_each(|log| log.pending_topic_id_sync.sync_deletions());
        if deletions.is_ok() && dir.try_sync_all() {
            for (log, write_count) in here.into_iter().zip(write_counts) {
                log.pending_topic_id_sync.mark_synced(write_count);
            }
        }
    }
}
