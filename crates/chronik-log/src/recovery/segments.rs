//! Recovers one segment: decides how much of it to trust, scans the rest, and truncates it at the first invalid batch.

use std::io;
use std::path::Path;

use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::{BatchError, ControlType, EndTxnMarker};

use super::producers::read_marker;
use super::{LastWriter, Recovery};
use crate::journal::JournalEntryKind;
use crate::marker::marker_of;
use crate::scan::{BatchWalker, FoundBatch, ScanError};
use crate::segment::Segment;
use crate::{LogError, names};

/// The maximum number of scans to get the same first invalid batch twice in a row.
const SCANS_MAX: usize = 5;

impl Recovery<'_> {
    pub(super) fn recover_segment(
        &mut self,
        base_offset: i64,
        len: u64,
        next_base: Option<i64>,
    ) -> Result<Segment, LogError> {
        let truncation_offset = self.truncation_offset().unwrap_or(i64::MAX);
        let (is_last_known, recovery_point) = match &self.prior.checkpoint {
            None => (false, 0),
            Some(checkpoint) => {
                let last = checkpoint.segments.last().map(|s| s.base_offset);
                (last == Some(base_offset), checkpoint.recovery_point)
            }
        };
        if self.distrusted.contains(&base_offset) {
            let known =
                self.known_segment(base_offset).filter(|_| self.cleaned_end() <= base_offset).cloned();
            return match known {
                Some(known) => self.rescan_known(&known, len, next_base, base_offset),
                None => self.rescan(base_offset, len, next_base, base_offset),
            };
        }
        if base_offset < self.cleaned_end() || self.swapped_in.contains(&base_offset) {
            return self.recover_cleaned(base_offset, len, next_base);
        }
        let Some(mut segment) = self.known_segment(base_offset).cloned() else {
            if self.prior.checkpoint.is_none()
                && self.prior.last_writer == LastWriter::KafkaClean
                && let Some(next_base) = next_base
                && let Some(mut segment) = self.recover_from_tail(base_offset, len, next_base)?
            {
                self.load_txn_index(&mut segment, None, next_base)?;
                return Ok(segment);
            }
            return self.rescan(base_offset, len, next_base, base_offset);
        };
        let truncated = truncation_offset < segment.next_offset;
        // After a reboot, only synced data is trusted. The last segment's indexes are complete only after a clean
        // shutdown.
        let undisturbed = self.prior.clean && self.prior.journal_entries.is_empty();
        let is_closed = next_base.is_some() && !is_last_known;
        // A deletion advances the recovery point without a sync.
        let is_deleted =
            self.prior.checkpoint.as_ref().is_some_and(|it| segment.next_offset <= it.log_start_offset);
        let synced = segment.next_offset <= recovery_point && (undisturbed || (is_closed && !is_deleted));
        // Data below the recovery point may have been deleted without ever being synced. So after a failed sync,
        // validate all of it.
        let check_from =
            if self.prior.has_failed_sync { base_offset } else { recovery_point.min(truncation_offset) };
        if truncated || ((self.prior.rebooted || self.prior.has_failed_sync) && !synced) {
            if !is_deleted && let Some(resumed) = self.resume(&segment, len, next_base, check_from)? {
                return Ok(resumed);
            }
            return self.rescan_known(&segment, len, next_base, check_from);
        }
        let checked_bytes = segment.size_bytes;
        if len < checked_bytes || (is_closed && len != checked_bytes) {
            let what = format!(
                "the segment has {len} bytes, but the checkpoint records {checked_bytes}; rescanning it"
            );
            self.warn(base_offset, names::LOG, &what);
            if len < checked_bytes {
                self.dir.shared.report_data_loss();
            }
            return self.rescan_known(&segment, len, next_base, base_offset);
        }
        if is_last_known && next_base.is_some() {
            let open = |extension| {
                self.dir.open(&self.dir.file_path(&self.partition, base_offset, extension), OpenMode::Read)
            };
            if let (Ok(offsets), Ok(times)) = (open(names::INDEX), open(names::TIME_INDEX)) {
                segment.take_rolled_entries(&*offsets, &*times);
            }
        }
        if !self.indexes_are_complete(&segment)? {
            self.rebuild_indexes(&mut segment)?;
        } else if is_last_known {
            segment.detect_dropped_entries();
        }
        let known_count = segment.txn_index.on_disk_count();
        let end_offset = next_base.filter(|_| is_closed).unwrap_or(segment.next_offset);
        self.load_txn_index(&mut segment, Some(known_count), end_offset)?;
        if checked_bytes < len {
            if !self.has_journal_entry(JournalEntryKind::Append) && !self.prior.rebooted {
                self.warn(
                    base_offset,
                    names::LOG,
                    "the segment has grown, but the journal records no append",
                );
            }
            self.scan(&mut segment, len, next_base, base_offset)?;
        } else if next_base.is_some() && is_last_known {
            // The checkpoint does not list the entries that the roll has written.
            segment.add_time_entry();
            self.write_closed_indexes(&mut segment)?;
        }
        Ok(segment)
    }

    /// Recovers a segment that was cleaned since the checkpoint, which still describes the replaced file. A truncation
    /// can make it the active segment. For example, offsets 0 to 16 are cleaned, the log is truncated to 17, and 17 to
    /// 19 are appended to the cleaned file without a sync.
    fn recover_cleaned(
        &mut self,
        base_offset: i64,
        len: u64,
        next_base: Option<i64>,
    ) -> Result<Segment, LogError> {
        let cleaned_end = self.cleaned_end();
        // A replay would miss the markers that compaction has removed, and leave their transactions open.
        self.producers_end.take_if(|end| *end < next_base.unwrap_or(i64::MAX));
        let Some(next_base) = next_base else { return self.rescan(base_offset, len, None, cleaned_end) };
        let is_all_synced = next_base <= cleaned_end || self.swapped_in.contains(&base_offset);
        if is_all_synced && let Some(mut segment) = self.recover_from_tail(base_offset, len, next_base)? {
            self.load_txn_index(&mut segment, None, next_base)?;
            return Ok(segment);
        }
        self.reread(base_offset, len, Some(next_base), cleaned_end)
    }

    /// Like [`rescan`](Self::rescan), for a segment in the checkpoint. Also records any data that the segment has lost.
    fn rescan_known(
        &mut self,
        known: &Segment,
        len: u64,
        next_base: Option<i64>,
        check_from: i64,
    ) -> Result<Segment, LogError> {
        let found = self.rescan(known.base_offset, len, next_base, check_from)?;
        if next_base.is_some() {
            self.compare_with_known(&found, known);
        }
        Ok(found)
    }

    /// Scans a segment from the start. Skips the CRC check for batches that end below `check_from`.
    pub(super) fn rescan(
        &mut self,
        base_offset: i64,
        len: u64,
        next_base: Option<i64>,
        check_from: i64,
    ) -> Result<Segment, LogError> {
        // Do not replay batches that the producer state already includes.
        if self.producers_end.is_some_and(|end| base_offset < end) {
            self.producers_end = None;
        }
        self.reread(base_offset, len, next_base, check_from)
    }

    /// Scans a segment from the start, without invalidating the producer state.
    fn reread(
        &mut self,
        base_offset: i64,
        len: u64,
        next_base: Option<i64>,
        check_from: i64,
    ) -> Result<Segment, LogError> {
        let mut segment = Segment::new(base_offset, self.now.wall.get());
        for extension in [names::INDEX, names::TIME_INDEX] {
            if self.file_len(base_offset, extension).is_some_and(|len| len > 0) {
                self.truncate_file(base_offset, extension, 0)?;
            }
        }
        self.remember_aborts(base_offset);
        self.remove_txn_index(base_offset)?;
        self.scan(&mut segment, len, next_base, check_from)?;
        Ok(segment)
    }

    /// Scans the data beyond `segment.size_bytes`, and truncates the file at the first invalid batch.
    pub(super) fn scan(
        &mut self,
        segment: &mut Segment,
        len: u64,
        next_base: Option<i64>,
        check_from: i64,
    ) -> Result<(), LogError> {
        let base_offset = segment.base_offset;
        let path = self.dir.file_path(&self.partition, base_offset, names::LOG);
        let file = self
            .dir
            .open(&path, OpenMode::ReadWrite)
            .map_err(|source| LogError::io("open", &path, source))?;
        if let Some((position, error)) =
            self.find_bad_batch(&*file, &path, segment, len, next_base, check_from)?
        {
            self.reject_old_format(&*file, base_offset, position, len)?;
            let lost_bytes = len.saturating_sub(segment.size_bytes);
            // A crash during an append leaves a partial batch at the end of the log, which is not data loss.
            let was_being_appended =
                matches!(error, BatchError::Truncated { .. }) && next_base.is_none() && !self.prior.clean;
            if !was_being_appended {
                self.dir.shared.report_data_loss();
                self.found_corruption |= !self.was_shortened(base_offset, len);
                if let Some(next_base) = next_base {
                    self.record_hole(segment.next_offset, next_base);
                }
            }
            if let Some(key) = self.set_aside_key() {
                self.dir.set_rest_aside((&path, &*file), segment, len, key)?;
            }
            tracing::warn!(path = %path.display(), position, lost_bytes, reason = %error, "truncating the segment at its first incomplete or corrupt batch");
        }
        if segment.size_bytes < len {
            if next_base.is_some() {
                self.persist_holes()?;
            }
            file.truncate(segment.size_bytes).map_err(|e| self.dir.write_failed("truncate", &path, e))?;
        }
        if next_base.is_some() {
            // A closed segment must have all its index entries on disk.
            segment.add_time_entry();
            self.write_closed_indexes(segment)?;
        }
        self.dir.mark_changed();
        Ok(())
    }

    /// Scans a file and returns its first invalid batch, if any, once two consecutive scans agree on it. A bit that
    /// flips during a read must not cause a truncation: the last in-sync replica would then lead without records that
    /// other replicas have.
    fn find_bad_batch(
        &mut self,
        file: &dyn DiskFile,
        path: &Path,
        segment: &mut Segment,
        len: u64,
        next_base: Option<i64>,
        check_from: i64,
    ) -> Result<Option<(u64, BatchError)>, LogError> {
        let before = (segment.clone(), self.epochs.clone(), self.producers.clone());
        let (epochs_changed, producers_end) = (self.epochs_changed, self.producers_end);
        let mut last = None;
        for _ in 0..SCANS_MAX {
            let bad = match self.scan_file(file, segment, len, next_base, check_from) {
                Ok(()) => return Ok(None),
                Err(ScanError::Io(source)) => return Err(LogError::io("read", path, source)),
                Err(ScanError::Batch { position, error }) => (position, error),
            };
            if last.replace(bad) == Some(bad) {
                return Ok(Some(bad));
            }
            // Rescan the earlier batches too, because the CRC does not cover a header's length, offset and epoch.
            (*segment, self.epochs, self.producers) = before.clone();
            (self.epochs_changed, self.producers_end) = (epochs_changed, producers_end);
            self.epoch_file.take();
        }
        let position = last.map_or(segment.size_bytes, |(position, _)| position);
        let source = BatchError::Inconsistent("repeated reads of the segment return different data");
        Err(LogError::Corrupt { path: path.to_owned(), position, source })
    }

    pub(super) fn scan_file(
        &mut self,
        file: &dyn DiskFile,
        segment: &mut Segment,
        len: u64,
        next_base: Option<i64>,
        check_from: i64,
    ) -> Result<(), ScanError> {
        let mut headers = BatchWalker::headers(file, segment.size_bytes, len);
        let mut next_unchecked = segment.size_bytes;
        // Read only the headers of the synced data.
        while segment.next_offset < check_from {
            headers.expect(segment.next_offset, self.epoch_at(segment.next_offset));
            let Some(mut found) = headers.next_header()? else { return Ok(()) };
            if check_from <= found.last_offset() {
                break;
            }
            let marker = read_marker(file, &mut found)?;
            self.confirm_header(file, len, segment, &found, next_base)?;
            self.apply_batch(segment, &found, marker, next_base)?;
            next_unchecked = found.end_position();
        }
        let mut batches = BatchWalker::batches(file, next_unchecked, len);
        loop {
            batches.expect(segment.next_offset, self.epoch_at(segment.next_offset));
            let Some((found, bytes)) = batches.next_batch()? else { return Ok(()) };
            let marker = marker_of(&found.header, bytes);
            self.confirm_header(file, len, segment, &found, next_base)?;
            self.apply_batch(segment, &found, marker, next_base)?;
            if self.prior.has_failed_sync {
                file.write_all_at(bytes, found.position).map_err(|source| {
                    let path = self.dir.file_path(&self.partition, segment.base_offset, names::LOG);
                    io::Error::other(self.dir.write_failed("rewrite", &path, source))
                })?;
            }
        }
    }

    /// Whether compaction may have left a gap before this offset.
    pub(super) fn may_have_cleaned(&self, offset: i64) -> bool {
        self.may_be_compacted()
            || self.cleaned_up_to().is_some()
            || offset < self.cleaned_end()
            || self.prior.last_writer != LastWriter::Chronik
    }

    pub(super) fn epoch_at(&self, offset: i64) -> i32 {
        self.epochs.epoch_for_offset(offset).unwrap_or(-1)
    }

    /// Adds a batch to the segment if its offsets and epoch are consistent with the earlier batches.
    fn apply_batch(
        &mut self,
        segment: &mut Segment,
        found: &FoundBatch,
        marker: Option<EndTxnMarker>,
        next_base: Option<i64>,
    ) -> Result<(), ScanError> {
        let header = &found.header;
        let bad =
            |reason| ScanError::Batch { position: found.position, error: BatchError::Inconsistent(reason) };
        let base_offset = header.base_offset.get();
        let last_offset = found.last_offset();
        // The CRC does not cover the base offset and epoch. `confirm_header` has checked any gap.
        if base_offset < segment.next_offset {
            return Err(bad("the base offset does not follow the previous batch"));
        }
        if next_base.is_some_and(|next| next <= last_offset) {
            return Err(bad("the offsets overlap the next segment"));
        }
        if segment.relative(last_offset).is_none_or(|relative| i32::try_from(relative).is_err()) {
            return Err(bad("the offsets are too far from the segment's base offset"));
        }
        let epoch = header.partition_leader_epoch.get();
        // A corrupt epoch file may start an epoch inside the batch. The truncation must then remove that start too.
        if epoch < self.epoch_at(last_offset) {
            return Err(bad("the leader epoch is older than that of an earlier batch"));
        }
        if self.epochs.latest().is_none_or(|entry| entry.epoch < epoch) && epoch >= 0 {
            self.add_epoch(epoch, segment.next_offset, base_offset);
        }
        if self.producers_end.is_some_and(|end| end <= base_offset) {
            let applied = self.producers.replay(header, marker);
            let ended = applied.and_then(|applied| applied.ended);
            if let Some(aborted) = ended.and_then(|ended| ended.aborted) {
                segment.txn_index.push(aborted);
            }
            self.producers_end = Some(last_offset.saturating_add(1));
        } else if self.aborts_indexed_below <= base_offset
            && marker.is_some_and(|marker| marker.control_type == ControlType::Abort)
        {
            // The transaction's first offset is not known yet.
            self.unindexed_aborts.insert(segment.base_offset);
        }
        let earlier_ms = if 0 < segment.size_bytes { segment.last_append_ms } else { 0 };
        segment.add(found.summary(), self.config.index_interval_bytes);
        // The time of the append is unknown. The largest timestamp is the best estimate, unless it precedes an earlier append.
        let now_ms = self.now.wall.get();
        segment.last_append_ms = if segment.max_timestamp < 0 {
            now_ms
        } else {
            segment.max_timestamp.max(earlier_ms).min(now_ms)
        };
        Ok(())
    }
}
