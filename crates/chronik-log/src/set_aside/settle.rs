//! Compares a pending file with the log, after the replica has fetched its offsets again.

use std::ops::Range;

use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::BatchHeader;
use chronik_types::{LeaderEpoch, Offset};

use super::SetAsideFile;
use crate::file_cache::FileKind;
use crate::reader::choose_segment;
use crate::scan::{BatchWalker, FoundBatch, ScanError};
use crate::{Log, LogError, LogManager};

impl LogManager {
    /// Deletes a pending file if `log` has its records again. Otherwise keeps those that it lacks, and returns their
    /// offsets. Does nothing while the log ends before them, unless it `is_caught_up` with its leader.
    pub fn settle_set_aside(
        &self,
        file: &SetAsideFile,
        log: Option<&Log>,
        is_caught_up: impl FnOnce() -> bool,
    ) -> Result<Option<Range<Offset>>, LogError> {
        let truncation_count = || log.map(|log| log.view.lock().truncation_count);
        let changing = self.shared.set_aside.changing.lock();
        let count_before = truncation_count();
        drop(changing);
        if log.is_some_and(|log| log.log_end_offset() < file.offsets.end) && !is_caught_up() {
            return Ok(None);
        }
        let missing = match (self.disk.open(&file.path(), OpenMode::Read), log) {
            (Err(error), _) if error.kind() == std::io::ErrorKind::NotFound => None,
            (Err(error), _) => return Err(LogError::io("open", &file.path(), error)),
            (Ok(_), None) => Some(file.offsets.clone()),
            (Ok(contents), Some(log)) => {
                let missing = log.missing_of(file, &*contents)?;
                if missing.as_ref() != Some(&file.offsets) {
                    log.sync_up_to(log.log_end_offset())?;
                }
                missing
            }
        };
        let _changing = self.shared.set_aside.changing.lock();
        if truncation_count() != count_before {
            return Ok(None);
        }
        let kept = missing.clone().map(|offsets| SetAsideFile { offsets, is_pending: false, ..file.clone() });
        self.replace_set_aside(file, kept)?;
        Ok(missing)
    }
}

impl Log {
    /// The offsets from the first to the last batch of a file that this log lacks, and has neither deleted nor evicted.
    fn missing_of(
        &self,
        file: &SetAsideFile,
        contents: &dyn DiskFile,
    ) -> Result<Option<Range<Offset>>, LogError> {
        let failed = |source| LogError::io("read", &file.path(), source);
        let mut walker = BatchWalker::batches(contents, 0, file.size_bytes);
        let mut cursor = HeaderCursor { log: self, current: None };
        let is_compacted = self.config().cleanup_policy.compact;
        let (mut missing, mut next): (Option<Range<Offset>>, _) = (None, file.offsets.start);
        loop {
            let found = match walker.next_header() {
                Ok(Some(found)) => found,
                Ok(None) => return Ok(missing),
                Err(ScanError::Io(source)) => return Err(failed(source)),
                Err(ScanError::Batch { .. }) => {
                    let end = file.offsets.end;
                    let has_rest = end <= next || self.has_rest_of(file, next, &mut cursor)?;
                    return Ok(if has_rest {
                        missing
                    } else {
                        Some(missing.map_or(next, |it| it.start)..end)
                    });
                }
            };
            let batch = found.header;
            if !file.covers(&batch) || batch.record_count == 0 {
                continue;
            }
            let start = batch.base_offset.max(file.offsets.start);
            next = next.max(Offset(found.last_offset().saturating_add(1)).min(file.offsets.end));
            // Compaction keeps a batch's last offset. An absent batch may have been lost, here or on a leader.
            let is_same = |own: BatchHeader| {
                (own.partition_leader_epoch, own.last_offset())
                    == (batch.partition_leader_epoch, batch.last_offset())
                    && (is_compacted || (own.base_offset, own.crc) == (batch.base_offset, batch.crc))
            };
            if !cursor.seek(start.get())?.is_some_and(is_same)
                && !self.has_removed(next, batch.partition_leader_epoch)
                && !self.has_removed(next, file.leader_epoch)
            {
                missing = Some(missing.map_or(start, |it| it.start)..next);
            }
        }
    }

    /// Whether this log has a file's records from `start` on, which cannot be compared. Logs that agree on an offset's
    /// epoch agree before it, apart from their gaps.
    fn has_rest_of(
        &self,
        file: &SetAsideFile,
        start: Offset,
        cursor: &mut HeaderCursor<'_>,
    ) -> Result<bool, LogError> {
        let end = file.offsets.end;
        let mut offset = self.log_start_offset().clamp(start, end);
        if start < offset && !self.has_removed(offset, file.leader_epoch)
            || offset < end && self.epoch_before(end) != Some(file.leader_epoch)
        {
            return Ok(false);
        }
        while offset < end {
            let own = cursor.seek(offset.get())?.filter(|own| own.base_offset <= offset);
            let Some(last_offset) = own.and_then(|own| own.last_offset()) else { return Ok(false) };
            offset = Offset(last_offset.get().saturating_add(1));
        }
        Ok(true)
    }

    /// Whether the records below `end` are deleted, or are in the bucket and lead up to a record of `epoch`.
    fn has_removed(&self, end: Offset, epoch: LeaderEpoch) -> bool {
        if end <= self.retained_start_offset() {
            // The start also passes an accepted gap.
            return self.lost_offset_count() == 0;
        }
        // The log continues the bucket's history, and an epoch has only one history.
        let start = self.log_start_offset();
        end <= start
            && Some(end) <= self.remote_bounds().uploaded_end
            && self.view.lock().epochs.epoch_for_offset(start.get()) == Some(epoch.get())
    }
}

/// Reads a log's batch headers at increasing offsets.
struct HeaderCursor<'a> {
    log: &'a Log,
    /// The last batch, with its file generation and the base offset of its segment.
    current: Option<((u64, i64), FoundBatch)>,
}

impl HeaderCursor<'_> {
    /// The first batch that ends at or after `offset`.
    fn seek(&mut self, offset: i64) -> Result<Option<BatchHeader>, LogError> {
        let (log, view) = (self.log, self.log.view.lock());
        let Some(segment) = choose_segment(&view.segments, offset) else { return Ok(None) };
        let (generation, base_offset, size_bytes) =
            (view.file_generation, segment.base_offset, segment.size_bytes);
        drop(view);
        let find = || -> Result<Option<FoundBatch>, ScanError> {
            let position = match self.current.filter(|(key, _)| *key == (generation, base_offset)) {
                Some((_, current)) => current.position,
                None => log.position_before(generation, base_offset, size_bytes, offset.max(base_offset))?,
            };
            let file = log.open_file(generation, base_offset, FileKind::Log)?;
            let mut walker = BatchWalker::headers(&*file, position, size_bytes);
            while let Some(found) = walker.next_header()? {
                if offset <= found.last_offset() {
                    return Ok(Some(found));
                }
            }
            Ok(None)
        };
        let found = find().map_err(|error| log.read_failed(base_offset, error))?;
        self.current = found.map(|found| ((generation, base_offset), found));
        Ok(found.map(|found| found.header))
    }
}
