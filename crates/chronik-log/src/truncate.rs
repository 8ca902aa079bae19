//! Truncates a log: at the end when a follower has diverged from its leader, and at the start for `DeleteRecords` and
//! retention.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_disk::{DiskFile, OpenMode, is_disk_full};
use chronik_protocol::records::BatchError;
use chronik_types::{MonotonicMs, Now, Offset, invariant};

use crate::changes::Visitor;
use crate::index::{Index, IndexEntry, OffsetEntry, TimeEntry};
use crate::journal::JournalEntryKind;
use crate::log::{Log, Writer};
use crate::producer_state::ProducerState;
use crate::recovery::rebuild_producers;
use crate::scan::{BatchWalker, ScanError};
use crate::segment::Segment;
use crate::txn_index::AbortedTransaction;
use crate::{LogError, names};

/// The maximum number of rereads to get the same truncation point twice in a row.
const TRUNCATION_READS_MAX: usize = 4;

/// Where a log ends after a truncation.
struct NewEnd {
    /// The last segment that stays, and its file.
    segment: Segment,
    file: Arc<dyn DiskFile>,
    end_bytes: u64,
    end_offset: i64,
}

impl Log {
    /// Truncates the log so that it ends at or before `offset`, and drops the leader epochs that start at or after the
    /// new end. Returns false if no records had to be removed.
    pub fn truncate_to(&self, now: Now, offset: Offset) -> Result<bool, LogError> {
        if offset < self.log_end_offset() {
            // A truncation that fails halfway, at a deleted file, would take the log directory offline.
            if offset <= self.log_start_offset() {
                self.check_files(now);
            } else {
                // It also trusts the indexes that it shortens.
                self.verify_files(now, offset);
            }
        }
        let _segments_lock = self.segments_lock.lock();
        let mut writer = self.writer.lock();
        self.check_usable()?;
        if self.log_end_offset() <= offset {
            if self.log_end_offset() == offset {
                // Drop an epoch that starts here: it has no records, and the leader does not know it.
                let mut epochs = self.view.lock().epochs.clone();
                if epochs.truncate_from_end(offset.get()) {
                    self.store_epochs(&mut writer, epochs)?;
                }
            }
            // An earlier truncation may have failed to update the `hole` file.
            self.remove_holes_from(self.log_end_offset().get())?;
            return Ok(false);
        }
        // Only a removal of records waits for a sync in flight. Meanwhile the log can only grow.
        drop(writer);
        let _sync_lock = self.sync_lock.lock();
        let mut writer = self.writer.lock();
        self.check_usable()?;
        let first = self.view.lock().segments.first().map(|segment| segment.base_offset);
        let log_start_offset = self.log_start_offset();
        if offset <= log_start_offset || first.is_none_or(|first| offset.get() <= first) {
            self.clear(&mut writer, now, offset.get())?;
            // Keep earlier holes. The leader's log start offset shows whether those records are missing.
            self.remove_holes_from(offset.get())?;
            return Ok(true);
        }
        // The scrub covers only committed batches by itself.
        let suspect = |error: &LogError| {
            if self.request_repair(error).is_none() {
                self.report_suspected_corruption(Offset(offset.get() - 1));
            }
        };
        let Some(NewEnd { segment: mut last, file, end_bytes, end_offset }) =
            self.find_new_end(offset.get()).inspect_err(suspect)?
        else {
            // No batch is left.
            self.clear(&mut writer, now, log_start_offset.get())?;
            self.remove_holes_from(log_start_offset.get())?;
            return Ok(true);
        };
        // Rebuild the producer state before changing anything. A truncated log with the old state would treat retries
        // of the removed batches as duplicates.
        let producers = self.producers_at(&mut writer, end_offset).inspect_err(suspect)?;
        // This entry also covers the appends after the truncation.
        writer.journal_generation = Some(self.write_journal_entry(JournalEntryKind::Truncate, end_offset)?);
        let removed_segments = {
            let mut view = self.view.lock();
            self.record_truncation(&mut view, end_offset);
            if let Some(ring) = &mut view.ring {
                ring.truncate(end_offset);
            }
            let keep = view.segments.partition_point(|segment| segment.base_offset <= last.base_offset);
            let removed_segments = view.segments.split_off(keep);
            if !removed_segments.is_empty() {
                self.invalidate_cached_files(&mut view);
            }
            removed_segments
        };
        writer.active_file = self.dir.shared.active_files.keep(&file);
        let due = now.monotonic.plus_ms(self.config().file_delete_delay_ms);
        // The last one goes first, so that a crash leaves no gap that recovery would take for a loss.
        for segment in removed_segments.iter().rev() {
            self.retire_segment(&mut writer, segment.base_offset, names::REPLACED, due)?;
        }
        let later = writer.snapshots.iter().copied().filter(|snapshot| end_offset < *snapshot).collect();
        let removed_snapshots = self.remove_snapshots(&mut writer, &later)?;
        if !removed_segments.is_empty() || removed_snapshots {
            // Otherwise a power loss could bring back a removed segment or producer snapshot after new appends.
            self.sync_partition_dir()?;
        }
        self.truncate_segment(&mut writer, &*file, &mut last, end_bytes, end_offset)?;
        {
            let mut view = self.view.lock();
            // A read that was planned meanwhile saw the segment's old size.
            self.record_truncation(&mut view, end_offset);
            if let Some(slot) = view.segments.last_mut() {
                *slot = last;
            }
        }
        self.end_at(&mut writer, end_offset)?;
        self.reload_transactions(&producers);
        writer.producers = producers;
        self.remove_holes_from(end_offset)?;
        self.mark_changed();
        Ok(true)
    }

    /// Deletes all data and restarts the log at `offset`.
    pub fn truncate_fully_and_start_at(&self, now: Now, offset: Offset) -> Result<(), LogError> {
        self.check_files(now);
        let _segments_lock = self.segments_lock.lock();
        let _sync_lock = self.sync_lock.lock();
        let mut writer = self.writer.lock();
        self.check_usable()?;
        // It may be a batch's base offset, which no checksum covers.
        if offset < Offset::ZERO {
            let (log_start_offset, log_end_offset) = (self.log_start_offset(), self.log_end_offset());
            return Err(LogError::OffsetOutOfRange { offset, log_start_offset, log_end_offset });
        }
        self.clear(&mut writer, now, offset.get())?;
        self.remove_holes_from(i64::MIN)
    }

    fn clear(&self, writer: &mut Writer, now: Now, offset: i64) -> Result<(), LogError> {
        writer.journal_generation = Some(self.write_journal_entry(JournalEntryKind::TruncateFully, offset)?);
        let removed_segments = {
            let mut view = self.view.lock();
            view.ring = None;
            view.truncation_count += 1;
            view.committed_truncated_at = view.truncation_count;
            self.set_cleaned_up_to(None);
            self.invalidate_cached_files(&mut view);
            self.log_start_offset.store(offset, Ordering::Release);
            self.log_end_offset.store(offset, Ordering::Release);
            self.high_watermark.store(offset, Ordering::Release);
            std::mem::take(&mut view.segments)
        };
        self.notify_change();
        writer.active_file = None;
        self.size_bytes.store(0, Ordering::Relaxed);
        self.recovery_point.store(offset, Ordering::Release);
        for segment in &removed_segments {
            self.retire_segment(writer, segment.base_offset, names::REPLACED, now.monotonic)?;
        }
        let snapshots = writer.snapshots.clone();
        if self.remove_snapshots(writer, &snapshots)? || !removed_segments.is_empty() {
            // Otherwise a power loss could bring back a removed file, and the log would start with it.
            self.sync_partition_dir()?;
        }
        writer.unsynced.clear();
        writer.producers.clear();
        self.reload_transactions(&writer.producers);
        let mut epochs = self.view.lock().epochs.clone();
        epochs.clear();
        self.store_or_defer_epochs(writer, epochs)
    }

    /// Advances the log start offset to `offset` (KIP-107), which must not exceed the high watermark, and returns the
    /// new log start offset. The next maintenance run deletes the segments below it.
    pub fn delete_records(&self, offset: Offset) -> Result<Offset, LogError> {
        let mut writer = self.writer.lock();
        self.check_usable()?;
        let (log_start_offset, log_end_offset) = (self.log_start_offset(), self.log_end_offset());
        if self.high_watermark() < offset {
            return Err(LogError::OffsetOutOfRange { offset, log_start_offset, log_end_offset });
        }
        if offset <= log_start_offset {
            return Ok(log_start_offset);
        }
        // Journal the offset before responding, unless the disk is full, so that deleted records do not reappear.
        self.journal_log_start(offset.get())?;
        self.move_start(&mut writer, offset.get())?;
        self.mark_for(&[Visitor::MovedStart]);
        self.dir.mark_start_moved();
        Ok(offset)
    }

    /// Advances the log start offset to `offset`.
    pub(crate) fn move_start(&self, writer: &mut Writer, offset: i64) -> Result<(), LogError> {
        let end = self.log_end_offset().get();
        invariant!("LOG-6", offset <= end, "{} ends at {end}, and would start at {offset}", self.partition);
        self.log_start_offset.fetch_max(offset, Ordering::AcqRel);
        self.high_watermark.fetch_max(offset, Ordering::AcqRel);
        self.recovery_point.fetch_max(offset, Ordering::AcqRel);
        self.pass_holes();
        self.notify_change();
        let mut epochs = self.view.lock().epochs.clone();
        let epoch_count = epochs.entries().len();
        epochs.truncate_from_start(offset);
        if epochs.entries().len() < epoch_count {
            self.store_or_defer_epochs(writer, epochs)?;
        } else {
            // Skip rewriting the file, which could block appends on the disk. It may say that epoch 3 starts at 0 while
            // the log starts at 500, because every recovery truncates the epochs to the log start offset.
            self.view.lock().epochs = epochs;
        }
        self.mark_changed();
        Ok(())
    }

    /// Appends a suffix to the names of a segment's files, and schedules their removal.
    pub(crate) fn retire_segment(
        &self,
        writer: &mut Writer,
        base_offset: i64,
        suffix: &str,
        due: MonotonicMs,
    ) -> Result<(), LogError> {
        writer.unsynced.remove(&base_offset);
        writer.dir_unsynced = true;
        writer.snapshots.remove(&base_offset);
        // Rename the data file last: as long as it exists, recovery can rebuild the other files.
        let extensions = [names::SNAPSHOT, names::TXN_INDEX, names::TIME_INDEX, names::INDEX, names::LOG];
        for extension in extensions {
            let path = self.file_path(base_offset, extension);
            let retired = self.file_path(base_offset, &format!("{extension}{suffix}"));
            match self.dir.disk.rename(&path, &retired) {
                Ok(()) => self.dir.removals.push_file(due, retired),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                // Even a rename can need disk space. If there is none, remove the file immediately.
                Err(error) if is_disk_full(&error) => {
                    let removed = self.dir.disk.remove_file(&path);
                    removed.map_err(|source| self.dir.change_failed("remove", &path, source))?;
                }
                Err(error) => return Err(self.dir.change_failed("rename", &path, error)),
            }
        }
        Ok(())
    }

    /// Finds the end of the last batch below `offset`. `None` if no batch at or above the log start offset is left.
    ///
    /// The log must not end in a gap that compaction has left: a fetch from within that gap would be below the log end
    /// offset and still return nothing. So a segment that is left empty only stays if the batch before it ends at its
    /// base offset.
    fn find_new_end(&self, offset: i64) -> Result<Option<NewEnd>, LogError> {
        let mut emptied: Option<NewEnd> = None;
        let mut below = offset;
        let end = loop {
            let previous = {
                let view = self.view.lock();
                let count = view.segments.partition_point(|segment| segment.base_offset < below);
                count.checked_sub(1).and_then(|last| view.segments.get(last).cloned())
            };
            let Some(segment) = previous else {
                break emptied.filter(|emptied| emptied.end_offset <= self.log_start_offset().get());
            };
            let path = self.file_path(segment.base_offset, names::LOG);
            let opened = self.dir.open(&path, OpenMode::ReadWrite);
            let file = opened.map_err(|source| LogError::io("open", &path, source))?;
            let (end_bytes, end_offset) = self.find_truncation_point(&*file, &segment, below)?;
            below = segment.base_offset;
            let found = NewEnd { segment, file, end_bytes, end_offset };
            if 0 < end_bytes {
                break emptied.filter(|emptied| emptied.end_offset == end_offset).or(Some(found));
            }
            emptied.get_or_insert(found);
        };
        Ok(end.filter(|end| self.log_start_offset().get() <= end.end_offset))
    }

    /// Returns the size and end offset that a segment has after removing all batches that reach `offset`.
    ///
    /// This reads headers without a CRC check. A bit that flips during a read must not determine the truncation point,
    /// so two consecutive reads must agree.
    pub(crate) fn find_truncation_point(
        &self,
        file: &dyn DiskFile,
        segment: &Segment,
        offset: i64,
    ) -> Result<(u64, i64), LogError> {
        let base_offset = segment.base_offset;
        let failed = |error| self.read_failed(base_offset, error);
        let file_generation = self.view.lock().file_generation;
        let find = || {
            // Include the batch before the first removed one, because its end becomes the log end offset.
            let from = self.position_before(
                file_generation,
                base_offset,
                segment.size_bytes,
                offset.saturating_sub(1),
            )?;
            find_end(file, from, segment, offset)
        };
        let mut found = find().map_err(failed)?;
        for _ in 0..TRUNCATION_READS_MAX {
            let before = std::mem::replace(&mut found, find().map_err(failed)?);
            if before == found {
                return Ok(found);
            }
        }
        let source = BatchError::Inconsistent("repeated reads of the batch headers return different data");
        Err(LogError::Corrupt { path: self.file_path(base_offset, names::LOG), position: found.0, source })
    }

    /// Truncates the segment that becomes the active one, and its indexes.
    fn truncate_segment(
        &self,
        writer: &mut Writer,
        file: &dyn DiskFile,
        segment: &mut Segment,
        end_bytes: u64,
        end_offset: i64,
    ) -> Result<(), LogError> {
        let base_offset = segment.base_offset;
        let path = self.file_path(base_offset, names::LOG);
        // Afterwards, a checkpoint would not show that entries are missing.
        self.restore_entries(segment);
        if end_bytes < segment.size_bytes {
            file.truncate(end_bytes).map_err(|source| self.dir.change_failed("truncate", &path, source))?;
            // Sync, so that a power loss cannot bring back truncated batches after or between new ones.
            file.sync_data().map_err(|source| self.dir.sync_failed(&path, source))?;
        }
        let relative = segment.relative(end_offset).unwrap_or(0);
        self.truncate_indexes(segment, relative)?;
        segment.size_bytes = end_bytes;
        segment.next_offset = end_offset;
        refresh_max_timestamp(segment, file).map_err(|error| {
            let error = self.read_failed(base_offset, error);
            // The file is already shorter than the in-memory state says.
            self.dir.take_offline(&error);
            error
        })?;
        writer.unsynced.insert(base_offset);
        Ok(())
    }

    fn truncate_indexes(&self, segment: &mut Segment, relative_end: u32) -> Result<(), LogError> {
        let base_offset = segment.base_offset;
        let end_offset = base_offset.saturating_add(i64::from(relative_end));
        let is_kept = |entry: &OffsetEntry| entry.relative_offset < relative_end;
        self.truncate_index(base_offset, names::INDEX, &mut segment.offset_index, is_kept)?;
        let is_kept = |entry: &TimeEntry| entry.relative_offset < relative_end;
        self.truncate_index(base_offset, names::TIME_INDEX, &mut segment.time_index, is_kept)?;
        let is_kept = |entry: &AbortedTransaction| entry.marker_offset.get() < end_offset;
        self.truncate_index(base_offset, names::TXN_INDEX, &mut segment.txn_index, is_kept)
    }

    fn truncate_index<E: IndexEntry>(
        &self,
        base_offset: i64,
        extension: &str,
        index: &mut Index<E>,
        is_kept: impl Fn(&E) -> bool,
    ) -> Result<(), LogError> {
        let (path, count) = (self.file_path(base_offset, extension), index.on_disk_count());
        let file = self.open_index(&path, count)?;
        let truncated = index.truncate(file.as_deref(), is_kept);
        truncated.map_err(|source| self.dir.change_failed("truncate", &path, source))?;
        // A recovery that resumes within the segment would trust entries that a power loss has brought back.
        let shortened = file.filter(|_| index.on_disk_count() < count);
        shortened
            .map_or(Ok(()), |file| file.sync_data().map_err(|source| self.dir.sync_failed(&path, source)))
    }

    fn open_index(
        &self,
        path: &std::path::Path,
        on_disk_count: u32,
    ) -> Result<Option<Arc<dyn DiskFile>>, LogError> {
        if on_disk_count == 0 {
            return Ok(None);
        }
        match self.dir.open(path, OpenMode::ReadWrite) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(self.dir.change_failed("open", path, source)),
        }
    }

    /// Sets the log end offset after a truncation, and caps the high watermark, the recovery point and the leader
    /// epochs at it.
    fn end_at(&self, writer: &mut Writer, end_offset: i64) -> Result<(), LogError> {
        let mut epochs = {
            let view = self.view.lock();
            self.log_end_offset.store(end_offset, Ordering::Release);
            let size_bytes = view.segments.iter().map(|segment| segment.size_bytes).sum();
            self.size_bytes.store(size_bytes, Ordering::Relaxed);
            view.epochs.clone()
        };
        self.high_watermark.fetch_min(end_offset, Ordering::AcqRel);
        self.recovery_point.fetch_min(end_offset, Ordering::AcqRel);
        if epochs.truncate_from_end(end_offset) {
            self.store_or_defer_epochs(writer, epochs)?;
        }
        Ok(())
    }

    /// The producers' state as it was when the log ended at `end_offset`.
    fn producers_at(&self, writer: &mut Writer, end_offset: i64) -> Result<ProducerState, LogError> {
        let mut segments = self.view.lock().segments.clone();
        segments.retain(|segment| segment.base_offset < end_offset);
        let (mut producers, corrupt) =
            rebuild_producers(&self.dir, &self.partition, &segments, &writer.snapshots, end_offset)?;
        producers.remember(&writer.producers, end_offset);
        for snapshot in corrupt {
            writer.snapshots.remove(&snapshot);
        }
        Ok(producers)
    }

    /// Removes the snapshots at these offsets, and returns whether there were any.
    pub(crate) fn remove_snapshots(
        &self,
        writer: &mut Writer,
        remove: &BTreeSet<i64>,
    ) -> Result<bool, LogError> {
        for snapshot in remove {
            writer.snapshots.remove(snapshot);
        }
        // Recovery would trust snapshots that a power loss brought back.
        writer.dir_unsynced |= !remove.is_empty();
        for &snapshot in remove {
            let path = self.file_path(snapshot, names::SNAPSHOT);
            let removed = self.dir.disk.remove_file_if_exists(&path);
            removed.map_err(|source| self.dir.change_failed("remove", &path, source))?;
        }
        Ok(!remove.is_empty())
    }
}

/// See [`Log::find_truncation_point`]. `from` is the position of a batch. The new end offset never extends into an
/// offset gap, so the follower refetches that range from the leader.
fn find_end(file: &dyn DiskFile, from: u64, segment: &Segment, offset: i64) -> Result<(u64, i64), ScanError> {
    let mut walker = BatchWalker::headers(file, from, segment.size_bytes).within(segment.offsets());
    let mut previous_end = (from == 0).then_some(segment.base_offset);
    while let Some(found) = walker.next_header()? {
        if offset <= found.last_offset() {
            return Ok((found.position, previous_end.unwrap_or(offset).min(found.header.base_offset.get())));
        }
        previous_end = Some(found.last_offset().saturating_add(1));
    }
    Ok((segment.size_bytes, previous_end.unwrap_or(offset)))
}

/// Recomputes the largest timestamp of a truncated segment from the last time index entry and the batches after it.
fn refresh_max_timestamp(segment: &mut Segment, file: &dyn DiskFile) -> Result<(), ScanError> {
    let indexed = segment.time_index.last();
    segment.max_timestamp = indexed.map_or(-1, |entry| entry.timestamp);
    segment.offset_of_max_timestamp =
        indexed.map_or(-1, |entry| segment.base_offset.saturating_add(i64::from(entry.relative_offset)));
    let from = segment.offset_index.last().map_or(0, |entry| u64::from(entry.position));
    segment.bytes_since_index = segment.size_bytes.saturating_sub(from);
    let latest_from = |position| -> Result<(i64, i64), ScanError> {
        let mut latest = (segment.max_timestamp, segment.offset_of_max_timestamp);
        let mut walker = BatchWalker::headers(file, position, segment.size_bytes);
        while let Some(found) = walker.next_header()? {
            if latest.0 < found.header.max_timestamp.get() {
                latest = (found.header.max_timestamp.get(), found.last_offset());
            }
        }
        Ok(latest)
    };
    // The index has no checksum.
    (segment.max_timestamp, segment.offset_of_max_timestamp) =
        latest_from(from).or_else(|_| latest_from(0))?;
    if segment.size_bytes == 0 {
        segment.first_timestamp = -1;
    }
    Ok(())
}
