//! Syncs logs to disk in batches, and writes index files and producer snapshots.
//!
//! A sync does not hold the writer lock during disk I/O. It plans which files to sync, lets appends continue, and then
//! advances the recovery point to the log end offset at the time of the plan. The state after a failed sync is unknown,
//! so a failure takes the directory offline and is never retried (LOG-3).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use chronik_disk::{DiskFile, OpenMode};
use chronik_types::Offset;
use parking_lot::Mutex;

use crate::dir::{LogDir, Waker};
use crate::error::is_out_of_files;
use crate::index::{IndexEntry, encode_all};
use crate::log::{Log, replace_unsynced};
use crate::stats::add;
use crate::topic_id_sync::sync_topic_ids;
use crate::txn_index::AbortedTransaction;
use crate::{LogError, names};

/// Called when a requested sync has succeeded or failed.
pub type FlushDone = Box<dyn FnOnce(Result<Offset, LogError>) + Send>;

/// Called when a log's topic id is durable, so that appends need no sync, or when syncing it has failed.
pub type TopicIdSyncDone = Box<dyn FnOnce(Result<(), LogError>) + Send>;

struct Request {
    log: Arc<Log>,
    up_to: Offset,
    done: Option<FlushDone>,
}

/// The queue of logs to sync.
///
/// Any thread may call [`request`](Self::request); one flush thread calls [`sync_batch`](Self::sync_batch). The work in
/// flight bounds the queue: an entry with a callback belongs to a client request, and an entry without one to a log.
#[derive(Default)]
pub struct FlushQueue {
    requests: Mutex<Vec<Request>>,
    /// Logs whose first batch is waiting for the topic id to be synced.
    topic_id_requests: Mutex<Vec<(Arc<Log>, TopicIdSyncDone)>>,
    waker: OnceLock<Waker>,
}

/// The result of one round of syncs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncedBatch {
    /// Logs that were synced.
    pub log_count: usize,
    /// Logs whose sync failed. Their directories are offline.
    pub failed_count: usize,
}

impl FlushQueue {
    /// Queues a sync of `log` up to `up_to`, exclusive. `done` runs on the flush thread and receives the new recovery
    /// point. If the queue was empty, wakes the flush thread and returns true.
    pub fn request(&self, log: &Arc<Log>, up_to: Offset, done: Option<FlushDone>) -> bool {
        let mut requests = self.requests.lock();
        let was_empty = requests.is_empty();
        requests.push(Request { log: Arc::clone(log), up_to, done });
        drop(requests);
        if let (true, Some(wake)) = (was_empty, self.waker.get()) {
            wake();
        }
        was_empty
    }

    /// Queues a sync of the log's topic id, which must precede its first batch. `done` runs on the flush thread. If no
    /// [waker is set](Self::set_waker), there is no flush thread, so the sync and `done` run on the calling thread.
    pub fn sync_topic_id(&self, log: &Arc<Log>, done: TopicIdSyncDone) {
        let Some(wake) = self.waker.get() else { return done(log.ensure_topic_id_durable()) };
        let was_empty = {
            let mut topic_id_requests = self.topic_id_requests.lock();
            topic_id_requests.push((Arc::clone(log), done));
            topic_id_requests.len() == 1
        };
        if was_empty {
            wake();
        }
    }

    /// Sets the callback that wakes the flush thread. Only the first call has an effect.
    pub fn set_waker(&self, wake: Box<dyn Fn() + Send + Sync>) {
        // There is only one flush thread.
        drop(self.waker.set(wake));
    }

    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.requests.lock().is_empty() && self.topic_id_requests.lock().is_empty()
    }

    /// Syncs all queued topic ids and then runs their callbacks.
    pub fn sync_queued_topic_ids(&self) {
        let topic_id_requests = std::mem::take(&mut *self.topic_id_requests.lock());
        let logs: Vec<Arc<Log>> = topic_id_requests.iter().map(|(log, _)| Arc::clone(log)).collect();
        sync_topic_ids(&logs);
        for (log, done) in topic_id_requests {
            done(log.ensure_topic_id_durable());
        }
    }

    /// Drains the queue, syncs each file once, and runs the callbacks.
    pub fn sync_batch(&self) -> SyncedBatch {
        self.sync_queued_topic_ids();
        let requests = std::mem::take(&mut *self.requests.lock());
        // Keep the request order, so that simulations do not depend on the memory addresses of the logs.
        let mut positions: BTreeMap<*const Log, usize> = BTreeMap::new();
        let mut by_log: Vec<Vec<Request>> = Vec::new();
        for request in requests {
            let position = *positions.entry(Arc::as_ptr(&request.log)).or_insert(by_log.len());
            match by_log.get_mut(position) {
                Some(others) => others.push(request),
                None => by_log.push(vec![request]),
            }
        }
        let mut synced = SyncedBatch::default();
        for requests in by_log {
            // This way the first record of a new topic waits for at most one other log, however many are in their
            // initial sync.
            self.sync_queued_topic_ids();
            let Some(first) = requests.first() else { continue };
            let up_to = requests.iter().map(|request| request.up_to).max().unwrap_or(first.up_to);
            let outcome = first.log.sync_up_to(up_to);
            match &outcome {
                Ok(_) => synced.log_count += 1,
                Err(_) => synced.failed_count += 1,
            }
            for done in requests.into_iter().filter_map(|request| request.done) {
                done(outcome.clone());
            }
        }
        synced
    }
}

/// The files that a sync must cover, collected under the writer lock.
struct SyncPlan {
    files: Vec<(PathBuf, Option<Arc<dyn DiskFile>>)>,
    dir: bool,
    end_offset: Offset,
}

/// Makes several logs of one directory durable with a single file system sync.
pub(crate) fn sync_together(dir: &LogDir, logs: &[&Arc<Log>]) -> Result<(), LogError> {
    let _sync_lock: Vec<_> = logs.iter().map(|log| log.sync_lock.lock()).collect();
    let plans: Vec<SyncPlan> = logs.iter().map(|log| log.plan_sync()).collect();
    dir.sync_all()?;
    for (log, plan) in logs.iter().zip(plans) {
        log.recovery_point.fetch_max(plan.end_offset.get(), Ordering::AcqRel);
    }
    dir.mark_changed();
    Ok(())
}

impl Log {
    /// Syncs the log at least up to `up_to`, and returns the new recovery point.
    pub fn sync_up_to(&self, up_to: Offset) -> Result<Offset, LogError> {
        let _sync_lock = self.sync_lock.lock();
        self.check_usable()?;
        if up_to <= self.recovery_point() {
            return Ok(self.recovery_point());
        }
        let plan = self.plan_sync();
        for (path, file) in &plan.files {
            let synced = match file {
                Some(file) => file.sync_data(),
                None => match self.dir.open(path, OpenMode::ReadWrite) {
                    Ok(file) => file.sync_data(),
                    // An index or snapshot that was never written, or a segment that was deleted concurrently.
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                    // Fall back to syncing the file system, whose descriptor is always open if that is supported.
                    Err(error) if is_out_of_files(&error) => {
                        self.dir.sync_all()?;
                        self.recovery_point.fetch_max(plan.end_offset.get(), Ordering::AcqRel);
                        self.dir.mark_changed();
                        return Ok(plan.end_offset);
                    }
                    Err(error) => Err(error),
                },
            };
            add(&self.dir.shared.counters.sync_count, 1);
            synced.map_err(|source| self.dir.sync_failed(path, source))?;
        }
        if plan.dir {
            for path in [self.path(), self.dir.path.clone()] {
                self.dir.disk.sync_dir(&path).or_else(|source| {
                    if source.kind() == std::io::ErrorKind::NotFound {
                        // The log may have been deleted: a deletion closes the log first and does not wait for syncs.
                        self.check_usable()?;
                    }
                    Err(self.dir.sync_failed(&path, source))
                })?;
            }
        }
        self.recovery_point.fetch_max(plan.end_offset.get(), Ordering::AcqRel);
        self.dir.mark_changed();
        Ok(plan.end_offset)
    }

    /// Syncs the whole log.
    pub fn sync(&self) -> Result<Offset, LogError> {
        // Deleted records are below the recovery point even if they were never synced. A clean shutdown marks their
        // bytes as trusted too, so sync them.
        let end = self.log_end_offset();
        let has_unsynced_deleted = end <= self.recovery_point() && !self.writer.lock().unsynced.is_empty();
        self.sync_up_to(if has_unsynced_deleted { Offset(i64::MAX) } else { end })
    }

    fn plan_sync(&self) -> SyncPlan {
        let mut writer = self.writer.lock();
        let active = self.view.lock().segments.last().map(|segment| segment.base_offset);
        let mut files = Vec::new();
        for base_offset in std::mem::take(&mut writer.unsynced) {
            let path = |extension| self.file_path(base_offset, extension);
            if writer.snapshots.contains(&base_offset) {
                // Once earlier segments are deleted, the snapshot is the only record of their producers and open
                // transactions.
                files.push((path(names::SNAPSHOT), None));
            }
            if Some(base_offset) == active {
                files.push((
                    path(names::LOG),
                    writer.active_file.as_ref().map(|active| Arc::clone(&active.file)),
                ));
            } else {
                // After a reboot, recovery trusts a closed segment together with its indexes, so sync those too.
                files.push((path(names::LOG), None));
                files.push((path(names::INDEX), None));
                files.push((path(names::TIME_INDEX), None));
                files.push((path(names::TXN_INDEX), None));
            }
        }
        if writer.dir_unsynced {
            files.push((self.path().join(names::LEADER_EPOCH_CHECKPOINT), None));
            // Without its topic id, the log would have no owner after a power loss.
            files.push((self.path().join(names::PARTITION_METADATA), None));
            if let Some(&snapshot) = writer.snapshots.last() {
                files.push((self.file_path(snapshot, names::SNAPSHOT), None));
            }
        }
        writer.unsynced_record_count = 0;
        writer.unsynced_since = None;
        SyncPlan { files, dir: std::mem::take(&mut writer.dir_unsynced), end_offset: self.log_end_offset() }
    }

    /// Writes a segment's pending index entries, creating the files if needed. The transaction index is created only
    /// with its first entry. The caller holds the writer lock.
    pub(crate) fn write_indexes(&self, base_offset: i64) -> Result<(), LogError> {
        let (offsets, times, aborts) = {
            let view = self.view.lock();
            let Some(segment) = view.segments.iter().rev().find(|s| s.base_offset == base_offset) else {
                return Ok(());
            };
            let offsets = segment.offset_index.unwritten();
            let times = segment.time_index.unwritten();
            let aborts = segment.txn_index.unwritten();
            let aborts_at = u64::from(segment.txn_index.on_disk_count()) * AbortedTransaction::BYTES as u64;
            (
                (u64::from(segment.offset_index.on_disk_count()) * 8, offsets.len(), encode_all(offsets)),
                (u64::from(segment.time_index.on_disk_count()) * 12, times.len(), encode_all(times)),
                (aborts_at, aborts.len(), encode_all(aborts)),
            )
        };
        self.write_index(base_offset, names::INDEX, offsets.0, &offsets.2)?;
        self.write_index(base_offset, names::TIME_INDEX, times.0, &times.2)?;
        if aborts.1 > 0 {
            self.write_index(base_offset, names::TXN_INDEX, aborts.0, &aborts.2)?;
        }
        let mut view = self.view.lock();
        if let Some(segment) = view.segments.iter_mut().rev().find(|s| s.base_offset == base_offset) {
            segment.offset_index.mark_written(offsets.1);
            segment.time_index.mark_written(times.1);
            segment.txn_index.mark_written(aborts.1);
        }
        Ok(())
    }

    fn write_index(
        &self,
        base_offset: i64,
        extension: &str,
        position: u64,
        bytes: &[u8],
    ) -> Result<(), LogError> {
        let path = self.file_path(base_offset, extension);
        let write = || {
            let file = self.dir.open(&path, OpenMode::Create)?;
            if bytes.is_empty() { Ok(()) } else { file.write_all_at(bytes, position) }
        };
        write().map_err(|source| self.dir.write_failed("write", &path, source))
    }

    /// Writes a producer snapshot at `offset`, which must be the log end offset.
    pub(crate) fn take_snapshot(&self, writer: &mut crate::log::Writer, offset: i64) -> Result<(), LogError> {
        if !writer.snapshots.contains(&offset) {
            let path = self.file_path(offset, names::SNAPSHOT);
            replace_unsynced(&self.dir, &path, &writer.producers.to_snapshot())?;
            writer.dir_unsynced = true;
            // As in Kafka, keep the snapshot at each segment's base offset. The new snapshot replaces all others.
            let bases: Vec<i64> = self.view.lock().segments.iter().map(|s| s.base_offset).collect();
            self.remove_snapshots(writer, |snapshot| bases.binary_search(&snapshot).is_err())?;
            writer.snapshots.insert(offset);
        }
        Ok(())
    }
}
