//! Syncs logs to disk, and writes index files and producer snapshots.
//!
//! A sync does not hold the writer lock during disk I/O. It plans which files to sync, lets appends continue, and then
//! advances the recovery point to the log end offset at the time of the plan. The state after a failed sync is unknown,
//! so a failure takes the directory offline and is never retried (LOG-3).

mod background;
mod executor;
mod queue;
mod snapshot;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::RangeBounds;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_disk::{DiskFile, OpenMode};
use chronik_types::Offset;

use crate::dir::LogDir;
use crate::error::is_out_of_files;
use crate::index::{IndexEntry, encode_all};
use crate::log::{Log, Writer, replace_unsynced};
use crate::producer_state::ProducerState;
use crate::segment::Segment;
use crate::stats::add;
use crate::txn_index::AbortedTransaction;
use crate::{LogError, journal, names};
pub(crate) use background::BackgroundSyncs;
pub(crate) use executor::SyncStep;
pub use executor::{SyncClass, SyncExecutor, SyncJob};
pub(crate) use queue::Requests;
pub use queue::{FlushDone, FlushQueue, SyncedBatch, TopicIdSyncDone};
pub(crate) use snapshot::ResumePoint;

/// The object of one sync.
pub(crate) enum SyncTarget {
    /// A file, with its descriptor if it is open.
    File(Option<Arc<dyn DiskFile>>),
    Directory,
}

/// The files that a sync must cover, collected under the writer lock.
struct SyncPlan {
    /// The base offsets of the segments.
    segments: BTreeSet<i64>,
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
        log.mark_changed();
    }
    Ok(())
}

impl LogDir {
    /// A step that syncs `path`. It fails with `Closed` if a directory is missing.
    pub(crate) fn sync_step(self: &Arc<Self>, path: PathBuf, target: SyncTarget) -> SyncStep {
        let dir = Arc::clone(self);
        Box::new(move || {
            dir.check_syncs()?;
            let synced = match &target {
                SyncTarget::File(Some(file)) => file.sync_data(),
                SyncTarget::File(None) => {
                    dir.open(&path, OpenMode::ReadWrite).and_then(|file| file.sync_data())
                }
                SyncTarget::Directory => dir.disk.sync_dir(&path),
            };
            match (synced, target) {
                // The kernel reports a failure once, possibly to a concurrent sync.
                (Ok(()), _) => dir.check_syncs(),
                // An index or snapshot that was never written, or a segment that was deleted concurrently.
                (Err(error), SyncTarget::File(None)) if error.kind() == ErrorKind::NotFound => Ok(()),
                (Err(error), SyncTarget::Directory) if error.kind() == ErrorKind::NotFound => {
                    Err(LogError::Closed)
                }
                // Fall back to syncing the file system, whose descriptor is always open if that is supported.
                (Err(error), SyncTarget::File(None) | SyncTarget::Directory) if is_out_of_files(&error) => {
                    dir.sync_all().and_then(|()| dir.check_syncs())
                }
                (Err(error), _) => Err(dir.sync_failed(&path, error)),
            }
        })
    }
}

impl Log {
    /// Syncs the log at least up to `up_to`, and returns the new recovery point.
    pub fn sync_up_to(&self, up_to: Offset) -> Result<Offset, LogError> {
        self.sync_as(None, up_to)
    }

    /// Like [`sync_up_to`](Self::sync_up_to). With a class, the log's files are synced concurrently.
    fn sync_as(&self, class: Option<SyncClass>, up_to: Offset) -> Result<Offset, LogError> {
        let _sync_lock = self.sync_lock.lock();
        self.check_usable()?;
        // A failed sync has taken its files off the list, and its directory may not be offline yet.
        self.dir.check_syncs()?;
        if up_to <= self.recovery_point() {
            return Ok(self.recovery_point());
        }
        let plan = self.plan_sync();
        add(&self.dir.shared.counters.sync_count, plan.files.len() as u64);
        let mut steps: Vec<SyncStep> = plan
            .files
            .into_iter()
            .map(|(path, file)| self.dir.sync_step(path, SyncTarget::File(file)))
            .collect();
        if plan.dir {
            steps.extend(
                [self.path(), self.dir.path.clone()]
                    .map(|path| self.dir.sync_step(path, SyncTarget::Directory)),
            );
        }
        match self.dir.run_steps(class, &self.partition.topic, steps) {
            Err(LogError::Closed) => {
                // The log may have been deleted: a deletion closes the log first and does not wait for syncs.
                self.check_usable()?;
                let (path, error) = (self.path(), ErrorKind::NotFound.into());
                if !self.dir.report_deletion(&path, &error) {
                    return Err(self.dir.sync_failed(&path, error));
                }
                // No sync has failed. The next one covers the restored files.
                let mut writer = self.writer.lock();
                writer.unsynced.extend(plan.segments);
                writer.dir_unsynced = true;
                return Err(LogError::FileDeleted(path));
            }
            synced => synced?,
        }
        self.recovery_point.fetch_max(plan.end_offset.get(), Ordering::AcqRel);
        self.mark_changed();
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
        let (segments, mut files) = (std::mem::take(&mut writer.unsynced), Vec::new());
        for &base_offset in &segments {
            let path = |extension| self.file_path(base_offset, extension);
            // A new snapshot also changes the directory.
            if writer.dir_unsynced && writer.snapshots.contains(&base_offset) {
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
            let snapshot = writer.snapshots.last().map(|&offset| self.file_path(offset, names::SNAPSHOT));
            if let Some(snapshot) = snapshot.filter(|path| files.iter().all(|(planned, _)| planned != path)) {
                files.push((snapshot, None));
            }
        }
        writer.unsynced_record_count = 0;
        writer.unsynced_since = None;
        let journal = writer.unsynced_journal.take();
        files.extend(journal.map(|generation| (journal::path(&self.dir.path, generation), None)));
        let dir = std::mem::take(&mut writer.dir_unsynced) || journal.is_some();
        SyncPlan { segments, files, dir, end_offset: self.log_end_offset() }
    }

    /// Writes a segment's pending index entries, creating the files if needed. The transaction index is created only
    /// with its first entry. The caller holds the writer lock.
    pub(crate) fn write_indexes(&self, base_offset: i64) -> Result<(), LogError> {
        let incomplete = self.view.lock().segments.last().filter(|active| active.lacks_entries).cloned();
        if let Some(mut segment) = incomplete {
            self.restore_entries(&mut segment);
            if let Some(active) = self.view.lock().segments.last_mut() {
                *active = segment;
            }
        }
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

    /// Restores the index entries that a crash has dropped from a copy of the active segment.
    pub(crate) fn restore_entries(&self, segment: &mut Segment) {
        let path = self.file_path(segment.base_offset, names::LOG);
        segment.restore_entries(|| self.dir.open(&path, OpenMode::Read), self.config().index_interval_bytes);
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
            // Zeros in the place of the earlier entries would pass for a complete index.
            if 0 < position && file.len_bytes()? < position {
                return Err(ErrorKind::NotFound.into());
            }
            if bytes.is_empty() { Ok(()) } else { file.write_all_at(bytes, position) }
        };
        write().map_err(|source| self.dir.write_failed("write", &path, source))
    }

    /// The snapshots in a range of offsets that are not at a segment's base offset.
    fn snapshots_within_segments(&self, writer: &Writer, range: impl RangeBounds<i64>) -> BTreeSet<i64> {
        let view = self.view.lock();
        let is_within = |snapshot: &i64| {
            add(&self.dir.shared.counters.examined_file_count, 1);
            view.segments.binary_search_by_key(snapshot, |segment| segment.base_offset).is_err()
        };
        writer.snapshots.range(range).copied().filter(is_within).collect()
    }

    /// Writes a producer snapshot at `offset`, which must be the log end offset.
    pub(crate) fn take_snapshot(&self, writer: &mut Writer, offset: i64) -> Result<(), LogError> {
        let path = self.file_path(offset, names::SNAPSHOT);
        // A crash may have interrupted a background sync's snapshot.
        let is_intact =
            || self.dir.disk.read_file(&path).is_ok_and(|it| ProducerState::from_snapshot(&it).is_some());
        if !writer.snapshots.contains(&offset) || !is_intact() {
            replace_unsynced(&self.dir, &path, &writer.producers.to_snapshot())?;
            writer.dir_unsynced = true;
            // As in Kafka, keep the snapshot at each segment's base offset. Recovery also needs the resume point until
            // the checkpoint shows that its segment is synced. The new snapshot replaces all others.
            let mut replaced =
                self.snapshots_within_segments(writer, writer.last_snapshot.unwrap_or(i64::MIN)..);
            replaced.retain(|&snapshot| writer.resume_point.is_none_or(|point| point.offset != snapshot));
            replaced.remove(&offset);
            self.remove_snapshots(writer, &replaced)?;
            writer.snapshots.insert(offset);
            writer.last_snapshot = Some(offset);
        }
        Ok(())
    }
}
