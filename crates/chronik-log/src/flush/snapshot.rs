//! Syncs a log so that recovery can resume within its active segment.
//!
//! The order is: the records, the indexes, a producer snapshot, and then the removal of the previous snapshot. So a power
//! loss at any step leaves a snapshot whose records and index entries are durable. No lock that an append takes is held
//! during a sync.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;

use chronik_disk::OpenMode;

use super::SyncTarget;
use crate::log::{Log, Writer};
use crate::stats::add;
use crate::{LogError, names};

/// The files that a snapshot adds to a sync: itself, two indexes and the directory.
const SNAPSHOT_FILES: u64 = 4;
/// The files that a changed directory adds: the leader epochs, the topic id and two directories.
const DIRECTORY_FILES: u64 = 4;
/// `rescan_bytes_max` applies once for this many producers, which keeps snapshots at about 5% of the appends or less.
const PRODUCERS_PER_RESCAN: usize = 64;

/// The sync that a log needs.
#[derive(Clone, Copy)]
pub(crate) struct SyncDemand {
    /// The bytes of the active segment that recovery would read.
    pub(super) bytes: u64,
    /// The approximate number of files to sync.
    pub(super) file_count: u64,
    needs_snapshot: bool,
}

/// A point within a segment that has a producer snapshot.
#[derive(Clone, Copy)]
pub(crate) struct ResumePoint {
    pub(crate) offset: i64,
    position: u64,
}

/// A snapshot that is not written yet.
struct PendingSnapshot {
    point: ResumePoint,
    base_offset: i64,
    truncation_count: u64,
    contents: Vec<u8>,
}

impl Log {
    /// Returns the background sync that the log needs, if any.
    pub(crate) fn sync_demand(&self, writer: &Writer) -> Option<SyncDemand> {
        let view = self.view.lock();
        let active = view.segments.last()?;
        let covered_bytes = match writer.resume_point {
            _ if writer.snapshots.contains(&active.next_offset) => active.size_bytes,
            Some(point) if active.base_offset < point.offset && writer.snapshots.contains(&point.offset) => {
                point.position
            }
            Some(_) | None => 0,
        };
        let bytes = active.size_bytes.saturating_sub(covered_bytes);
        let multiple = writer.producers.len().div_ceil(PRODUCERS_PER_RESCAN).max(1) as u64;
        let needs_snapshot = self.dir.shared.options.rescan_bytes_max.saturating_mul(multiple) < bytes;
        let file_count =
            1 + u64::from(needs_snapshot) * SNAPSHOT_FILES + u64::from(writer.dir_unsynced) * DIRECTORY_FILES;
        let is_unsynced = self.recovery_point() < self.log_end_offset();
        (needs_snapshot || is_unsynced).then_some(SyncDemand { bytes, file_count, needs_snapshot })
    }

    /// Syncs the records, and takes a snapshot if the active segment has grown enough since the last one.
    pub(super) fn sync_with_snapshot(&self) -> Result<(), LogError> {
        // The records are synced even if the disk is too full for the index entries.
        let pending = self.prepare_snapshot();
        self.sync()?;
        self.was_flushed.store(true, Ordering::Relaxed);
        let Some(pending) = pending? else { return Ok(()) };
        let sync_file = |offset, extension| {
            add(&self.dir.shared.counters.sync_count, 1);
            self.dir.sync_step(self.file_path(offset, extension), SyncTarget::File(None))()
        };
        for extension in [names::INDEX, names::TIME_INDEX, names::TXN_INDEX] {
            sync_file(pending.base_offset, extension)?;
        }
        if self.write_snapshot(&pending)? {
            sync_file(pending.point.offset, names::SNAPSHOT)?;
            self.dir.sync_step(self.path(), SyncTarget::Directory)()?;
            self.move_resume_point(&pending)?;
        }
        // The recovery point counts only once a checkpoint has made it durable.
        self.dir.sync_next_checkpoint();
        Ok(())
    }

    /// Writes the index entries, and captures a snapshot if one is needed.
    fn prepare_snapshot(&self) -> Result<Option<PendingSnapshot>, LogError> {
        let writer = self.writer.lock();
        self.check_usable()?;
        let needs_snapshot = self.sync_demand(&writer).is_some_and(|demand| demand.needs_snapshot);
        let view = self.view.lock();
        let Some(active) = view.segments.last().filter(|it| needs_snapshot || it.has_unwritten_entries())
        else {
            return Ok(None);
        };
        let point = ResumePoint { offset: active.next_offset, position: active.size_bytes };
        let (base_offset, truncation_count) = (active.base_offset, view.truncation_count);
        drop(view);
        self.write_indexes(base_offset)?;
        Ok(needs_snapshot.then(|| PendingSnapshot {
            point,
            base_offset,
            truncation_count,
            contents: writer.producers.to_snapshot(),
        }))
    }

    /// Whether the log still has the records that the snapshot describes. The caller holds `segments_lock`.
    fn is_described_by(&self, pending: &PendingSnapshot) -> bool {
        self.check_usable().is_ok() && self.view.lock().truncation_count == pending.truncation_count
    }

    /// Writes the snapshot's file. Returns false if it is no longer needed.
    fn write_snapshot(&self, pending: &PendingSnapshot) -> Result<bool, LogError> {
        let _segments_lock = self.segments_lock.lock();
        if !self.is_described_by(pending) {
            return Ok(false);
        }
        let offset = pending.point.offset;
        let path = self.file_path(offset, names::SNAPSHOT);
        let file = match self.dir.open(&path, OpenMode::CreateNew) {
            // A roll or a shutdown has taken the same snapshot.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(false),
            opened => opened.map_err(|source| self.dir.write_failed("create", &path, source))?,
        };
        let written = file.write_all_at(&pending.contents, 0);
        let mut writer = self.writer.lock();
        let is_new = writer.snapshots.insert(offset);
        if written.is_err() && is_new {
            self.remove_snapshots(&mut writer, &[offset].into())?;
        }
        written.map(|()| true).map_err(|source| self.dir.write_failed("write", &path, source))
    }

    /// Removes the earlier snapshots that are not at a segment's base offset.
    fn move_resume_point(&self, pending: &PendingSnapshot) -> Result<(), LogError> {
        let _segments_lock = self.segments_lock.lock();
        if !self.is_described_by(pending) {
            return Ok(());
        }
        let mut writer = self.writer.lock();
        let previous = writer.resume_point.replace(pending.point).map_or(i64::MIN, |point| point.offset);
        let replaced =
            self.snapshots_within_segments(&writer, previous.min(pending.base_offset)..pending.point.offset);
        for offset in &replaced {
            writer.snapshots.remove(offset);
        }
        drop(writer);
        // This needs no sync: a truncation below one of them also removes the new one, and syncs the directory.
        replaced.into_iter().try_for_each(|offset| {
            let path = self.file_path(offset, names::SNAPSHOT);
            let removed = self.dir.disk.remove_file_if_exists(&path);
            removed.map_err(|source| self.dir.change_failed("remove", &path, source))
        })
    }
}
