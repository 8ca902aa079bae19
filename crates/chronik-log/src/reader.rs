//! Reads batches from a log.
//!
//! A read first tries the tail ring, which caches recent batches. Otherwise it returns a region of a segment file,
//! which it locates through the offset index and the few batch headers after the index entry. It never reads the
//! records themselves.

mod cursor;
mod read_ahead;
mod response_file;
mod state;

use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::BatchError;
use chronik_types::Offset;

use crate::file_cache::{FileKey, FileKind};
use crate::log::{Log, View};
use crate::scan::{BatchWalker, FoundBatch, ScanError};
use crate::segment::Segment;
use crate::stats::add;
use crate::{LogError, names};

use cursor::Cursor;
pub use read_ahead::FETCH_READ_AHEAD_BYTES_MAX;
use read_ahead::ProbedFile;
pub(crate) use read_ahead::QUEUED_BYTES_MAX;
use response_file::Origin;
use state::ReadEnd;
pub(crate) use state::ReadState;

/// The parameters of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    /// The batch that holds this offset comes first.
    pub start_offset: Offset,
    /// The maximum number of bytes to return.
    pub max_bytes: usize,
    /// Whether to return the first batch even if it is larger than `max_bytes` (KIP-74).
    pub at_least_one_batch: bool,
    /// Only batches that end below this offset are returned: the high watermark, last stable offset or log end offset.
    pub upper_bound_offset: Offset,
}

/// Selects where a read looks for batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadSource {
    /// The tail ring if it has them, otherwise a segment file.
    Any,
    /// Always a segment file, so that the result holds no record data in memory.
    File,
}

/// The data of a read, which always consists of complete batches.
#[derive(Clone, Debug, Default)]
pub enum ReadData {
    /// No batches.
    #[default]
    Empty,
    /// Batches in memory, in order.
    Memory(Vec<Bytes>),
    /// A region of a segment file.
    File(FileRegion),
}

/// A region of a segment file. The file stays readable while the region is held, even if the segment is deleted.
///
/// Its bytes change if the log is truncated and appended to. [`Log::hold_for_response`] guards against that.
#[derive(Clone)]
pub struct FileRegion {
    /// The file.
    pub file: Arc<dyn DiskFile>,
    /// Where the region starts, in bytes.
    pub position: u64,
    /// How long it is, in bytes.
    pub len_bytes: u64,
    /// Whether a read that located it has missed the page cache.
    pub is_cold: bool,
    /// Whether its batches precede this process, or a read of the log has missed the page cache at or after them.
    pub is_from_disk: bool,
    /// Set if the region comes from a log.
    origin: Option<Origin>,
}

impl FileRegion {
    /// A region of a file that the caller has opened.
    pub fn new(file: Arc<dyn DiskFile>, position: u64, len_bytes: u64) -> Self {
        Self { file, position, len_bytes, is_cold: false, is_from_disk: false, origin: None }
    }
}

impl fmt::Debug for FileRegion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileRegion({}+{})", self.position, self.len_bytes)
    }
}

/// The result of a read.
#[derive(Clone, Debug)]
pub struct ReadResult {
    /// The batches.
    pub data: ReadData,
    /// Their length in bytes.
    pub len_bytes: u64,
    /// The base offset of the first batch. It is at or below the requested offset, or above it if the log has a gap
    /// there. Without data, this is the requested offset.
    pub first_offset: Offset,
    /// The offset to read next: the one after the last returned batch, or the requested offset if there is no data.
    pub next_offset: Offset,
    /// Whether a batch exists but was not returned, because it reaches the upper bound, is too large or is misplaced.
    pub is_held_back: bool,
    /// The log start offset at the time of the read.
    pub log_start_offset: Offset,
    /// The log end offset at the time of the read.
    pub log_end_offset: Offset,
}

/// The maximum number of retries if the chosen segment is deleted or replaced during a read.
pub(crate) const ATTEMPTS_MAX: usize = 8;

/// A snapshot of the chosen segment, so that the read can continue without the view lock.
#[derive(Clone, Copy)]
struct Target {
    base_offset: i64,
    next_offset: i64,
    size_bytes: u64,
    /// Distinguishes the segment's files from earlier ones with the same name.
    file_generation: u64,
    /// The number of truncations of the log so far.
    truncation_count: u64,
}

impl Target {
    /// See [`choose_segment`].
    fn at(view: &View, offset: i64) -> Option<Self> {
        let Segment { base_offset, next_offset, size_bytes, .. } = *choose_segment(&view.segments, offset)?;
        let View { file_generation, truncation_count, .. } = *view;
        Some(Self { base_offset, next_offset, size_bytes, file_generation, truncation_count })
    }

    fn key(&self) -> FileKey {
        FileKey { log: self.file_generation, base_offset: self.base_offset, kind: FileKind::Log }
    }
}

/// The part of a read that is decided under the view lock.
enum Plan {
    Done(ReadResult),
    File(Target),
}

impl Log {
    /// Reads batches starting at an offset. Fails if the offset is outside the log. Returns no data if it is at or
    /// above the upper bound.
    pub fn read(&self, request: ReadRequest) -> Result<ReadResult, LogError> {
        self.read_from(request, ReadSource::Any)
    }

    /// Whether a read shows that no batch has any of these offsets. An empty read alone does not: its batch may be corrupt.
    pub fn has_no_batch_in(&self, offsets: Range<Offset>) -> bool {
        let (start_offset, upper_bound_offset) = (offsets.start, self.log_end_offset());
        let request =
            ReadRequest { start_offset, max_bytes: 1, at_least_one_batch: true, upper_bound_offset };
        self.ends_in_gap_from(start_offset)
            || self.read(request).is_ok_and(|read| offsets.end <= read.first_offset)
    }

    /// Like [`read`](Self::read), from the given source.
    pub fn read_from(&self, request: ReadRequest, source: ReadSource) -> Result<ReadResult, LogError> {
        let mut attempts_left = ATTEMPTS_MAX;
        loop {
            self.check_usable()?;
            let target = match self.plan_read(&request, source)? {
                Plan::Done(result) => return Ok(result),
                Plan::File(target) => target,
            };
            let found = self.read_file(&request, &target);
            if self.view.lock().file_generation != target.file_generation && attempts_left > 0 {
                // The segment was replaced concurrently, so the result may come from a different file than planned.
                attempts_left -= 1;
                continue;
            }
            match found {
                Ok(Some(result)) => return Ok(result),
                // The segment ends in a gap before the offset, so continue in the next one.
                Ok(None) => {
                    self.check_not_replaced(target.base_offset)?;
                    let request = ReadRequest { start_offset: Offset(target.next_offset), ..request };
                    return self.read_from(request, source);
                }
                Err(ScanError::Io(error)) if error.kind() == io::ErrorKind::NotFound && attempts_left > 0 => {
                    attempts_left -= 1;
                }
                Err(error) => {
                    if matches!(error, ScanError::Batch { .. }) {
                        self.report_suspected_corruption(request.start_offset);
                    }
                    return Err(self.read_failed(target.base_offset, error));
                }
            }
        }
    }

    /// Reports that the batches from `offset` on may be corrupt or could not be read. The [`Scrubber`](crate::Scrubber)
    /// verifies them soon.
    pub fn report_suspected_corruption(&self, offset: Offset) {
        self.dir.shared.suspect(&self.partition, offset.get());
    }

    /// Reports the corrupt batch that `error` names. Returns `None` if there is none.
    pub(crate) fn request_repair(&self, error: &LogError) -> Option<()> {
        let LogError::Corrupt { path, position, .. } = error else { return None };
        let (mut offset, _) = names::parse_file(path.file_name()?.to_str()?)?;
        let file = self.dir.open(path, OpenMode::Read).ok()?;
        let mut walker = BatchWalker::headers(&*file, 0, *position);
        while let Ok(Some(found)) = walker.next_header() {
            offset = found.last_offset().saturating_add(1);
        }
        self.report_suspected_corruption(Offset(offset));
        Some(())
    }

    pub(crate) fn read_failed(&self, base_offset: i64, error: ScanError) -> LogError {
        let path = self.file_path(base_offset, names::LOG);
        match error {
            ScanError::Io(source) => LogError::Io { attempt: "read", path, source: Arc::new(source) },
            ScanError::Batch { position, error } => LogError::Corrupt { path, position, source: error },
        }
    }

    fn plan_read(&self, request: &ReadRequest, source: ReadSource) -> Result<Plan, LogError> {
        let view = self.view.lock();
        let (log_start_offset, log_end_offset) = (self.log_start_offset(), self.log_end_offset());
        let start_offset = request.start_offset;
        if start_offset < log_start_offset || log_end_offset < start_offset {
            return Err(LogError::OffsetOutOfRange {
                offset: start_offset,
                log_start_offset,
                log_end_offset,
            });
        }
        let mut result = ReadResult {
            data: ReadData::Empty,
            len_bytes: 0,
            first_offset: start_offset,
            next_offset: start_offset,
            is_held_back: false,
            log_start_offset,
            log_end_offset,
        };
        let upper_bound = request.upper_bound_offset.min(log_end_offset);
        let lag_bytes = view.ring.as_ref().and_then(|ring| ring.bytes_from(start_offset.get()));
        // A reader that waits at its upper bound is about to read the newest batches.
        if let Some(lag_bytes) = lag_bytes.or((upper_bound <= start_offset).then_some(0)) {
            self.record_lag(lag_bytes);
        }
        if upper_bound <= start_offset {
            return Ok(Plan::Done(result));
        }
        if source == ReadSource::Any && read_ring(&view, request, upper_bound, &mut result) {
            add(self.dir.shared.counters.read_from_memory_count.local(), 1);
            return Ok(Plan::Done(result));
        }
        self.check_not_in_gap(&view, start_offset)?;
        let Some(target) = Target::at(&view, start_offset.get()) else { return Ok(Plan::Done(result)) };
        let tails = view.corrupt_tails().filter(|tail| tail.location.segment == target.base_offset);
        let Some(tail) = tails.min_by_key(|tail| tail.location.position) else {
            return Ok(Plan::File(target));
        };
        drop(view);
        let (position, offset) = (tail.location.position, tail.offsets.start);
        if start_offset < offset {
            return Ok(Plan::File(Target { next_offset: offset.get(), size_bytes: position, ..target }));
        }
        self.report_suspected_corruption(offset);
        let error = BatchError::Inconsistent("it awaits its repair");
        Err(self.read_failed(target.base_offset, ScanError::Batch { position, error }))
    }

    fn record_lag(&self, lag_bytes: u64) {
        self.reads.tail.record_read(lag_bytes, self.dir.shared.options.tail_ring_bytes_max);
    }

    /// Finds the file region of the requested batches. Returns `None` if the segment ends before the offset.
    fn read_file(&self, request: &ReadRequest, target: &Target) -> Result<Option<ReadResult>, ScanError> {
        let base_offset = target.base_offset;
        let file = ProbedFile::new(self.open_file(target.file_generation, base_offset, FileKind::Log)?);
        let start_offset = request.start_offset.get();
        let upper_bound = request.upper_bound_offset.get();
        let previous = self.reads.ends.take(start_offset);
        let mut cursor = Cursor::new(self, target, &file, previous.and_then(|end| end.entry_number));
        let first = match previous.and_then(|end| end.batch_in(target)) {
            Some(first) => {
                cursor.resume_after(&first, request.max_bytes);
                Some((first, start_offset))
            }
            None => self.find_first(&mut cursor, start_offset, &file, target)?,
        };
        if file.has_missed() {
            self.reads.record_load(target.next_offset);
        }
        let Some((first, previous_end)) = first else { return Ok(None) };
        let mut result = ReadResult {
            data: ReadData::Empty,
            len_bytes: 0,
            first_offset: request.start_offset,
            next_offset: request.start_offset,
            is_held_back: false,
            log_start_offset: self.log_start_offset(),
            log_end_offset: self.log_end_offset(),
        };
        let max_bytes = request.max_bytes as u64;
        let first_is_too_large = first.header.size_bytes as u64 > max_bytes;
        let is_misplaced = !(start_offset..result.log_end_offset.get()).contains(&first.last_offset())
            || follows_false_gap(&first, start_offset.min(previous_end), &file, target)
            || first.header.base_offset.get() < previous_end && !is_continued(&first, &file, target);
        if is_misplaced
            || upper_bound <= first.last_offset()
            || (first_is_too_large && !request.at_least_one_batch)
        {
            result.is_held_back = true;
            if let Some(previous) = previous {
                self.reads.ends.insert(previous);
            }
            if is_misplaced {
                self.report_suspected_corruption(request.start_offset);
            }
            return Ok(Some(result));
        }
        let limit = first.position.saturating_add(max_bytes);
        let mut end_position = first.end_position();
        let mut next_offset = first.last_offset().saturating_add(1);
        let mut next_batch = None;
        if end_position < limit {
            if target.next_offset <= upper_bound && target.size_bytes <= limit {
                // The rest of the segment fits, so its headers need not be read.
                end_position = target.size_bytes;
                next_offset = target.next_offset;
            } else {
                cursor.skip_to_end(limit, upper_bound)?;
                // The corruption may be further from the start offset than the scrubber looks.
                let report = |offset| self.report_suspected_corruption(Offset(offset));
                // The end of the read without its last batch, if that follows a gap.
                let mut before_gap = None;
                while let Some(found) = cursor.next_header().inspect_err(|_| report(next_offset))? {
                    let base_offset = found.header.base_offset.get();
                    if end_position < found.position {
                        // The index has confirmed this header, and skipped the batches before it.
                        (end_position, next_offset) = (found.position, base_offset);
                    }
                    if let Some((position, offset)) = before_gap.filter(|_| base_offset < next_offset) {
                        report(offset);
                        (end_position, next_offset) = (position, offset);
                        break;
                    }
                    if limit < found.end_position() || upper_bound <= found.last_offset() {
                        // The next read trusts this header only if the index or the previous batch confirms it.
                        next_batch = Some(found).filter(|found| {
                            base_offset == next_offset
                                && found.last_offset() < upper_bound.min(target.next_offset)
                        });
                        if !follows_false_gap(&found, next_offset, &file, target) {
                            next_offset = next_offset.max(base_offset);
                        }
                        break;
                    }
                    before_gap = (next_offset < base_offset).then_some((end_position, next_offset));
                    end_position = found.end_position();
                    next_offset = found.last_offset().saturating_add(1);
                }
            }
        }
        let len_bytes = end_position - first.position;
        let is_cold = file.has_missed();
        // A cold reader reads its first header again, so that it detects the next miss early.
        let (entry_number, batch) = (cursor.entry_number, next_batch.filter(|_| !is_cold));
        if end_position < target.size_bytes && (entry_number.is_some() || batch.is_some()) {
            self.reads.ends.insert(ReadEnd { offset: next_offset, entry_number, batch, target: *target });
        }
        if self.view.lock().segments.last().is_some_and(|active| active.base_offset == base_offset) {
            self.record_lag(target.size_bytes - first.position);
        }
        let is_committed = next_offset <= self.high_watermark().get();
        let origin =
            Some(Origin { key: target.key(), truncation_count: target.truncation_count, is_committed });
        result.data = ReadData::File(FileRegion {
            file: file.file,
            position: first.position,
            len_bytes,
            is_cold,
            is_from_disk: is_cold || self.reads.is_from_disk(start_offset),
            origin,
        });
        result.len_bytes = len_bytes;
        result.first_offset = first.header.base_offset;
        result.next_offset = Offset(next_offset);
        add(self.dir.shared.counters.read_from_file_count.local(), 1);
        Ok(Some(result))
    }

    /// Moves the cursor past the batch that contains `start_offset`, or past the first batch after it. Returns it
    /// with the offset after the previous batch, or with its own base offset if the index confirms that.
    fn find_first(
        &self,
        cursor: &mut Cursor<'_>,
        start_offset: i64,
        file: &dyn DiskFile,
        target: &Target,
    ) -> Result<Option<(FoundBatch, i64)>, ScanError> {
        cursor.skip_to_offset(start_offset)?;
        let indexed_position = Some(cursor.position()).filter(|position| 0 < *position);
        let mut previous_end = target.base_offset;
        loop {
            let found = cursor.next_header()?;
            if let Some(found) = found.filter(|found| Some(found.position) == indexed_position) {
                previous_end = found.header.base_offset.get();
            }
            match found {
                Some(found) if found.last_offset() < start_offset => {
                    let overlaps_previous = found.header.base_offset.get() < previous_end;
                    if overlaps_previous && !is_followed_by(&found, start_offset, file, target) {
                        // This is the requested batch, but its header is corrupt.
                        return Ok(Some((found, previous_end)));
                    }
                    previous_end = previous_end.max(found.last_offset().saturating_add(1));
                }
                Some(found) if self.overstates_last_offset(&found, start_offset, file, target) => {}
                found => return Ok(found.map(|found| (found, previous_end))),
            }
        }
    }

    /// Whether a corrupt header claims that its batch reaches `start_offset`, although the next batch starts at or
    /// before that offset. This is checked only for batches that extend beyond the log end offset, and for those below
    /// the log start offset, which no other replica can repair.
    fn overstates_last_offset(
        &self,
        found: &FoundBatch,
        start_offset: i64,
        file: &dyn DiskFile,
        target: &Target,
    ) -> bool {
        let is_suspicious = self.log_end_offset().get() <= found.last_offset()
            || found.header.base_offset < self.log_start_offset();
        is_suspicious && is_followed_by(found, start_offset, file, target)
    }

    /// The position of a batch at or before the one that contains `offset`.
    pub(crate) fn position_before(
        &self,
        file_generation: u64,
        base_offset: i64,
        size_bytes: u64,
        offset: i64,
    ) -> Result<u64, ScanError> {
        let target =
            Target { base_offset, next_offset: i64::MAX, size_bytes, file_generation, truncation_count: 0 };
        let file = self.open_file(file_generation, base_offset, FileKind::Log)?;
        let mut cursor = Cursor::new(self, &target, &*file, None);
        cursor.skip_to_offset(offset)?;
        Ok(cursor.position())
    }
}

/// Whether `found` starts after `offset`, and what follows it contradicts that. No checksum covers a base offset.
fn follows_false_gap(found: &FoundBatch, offset: i64, file: &dyn DiskFile, target: &Target) -> bool {
    offset < found.header.base_offset.get()
        && (target.next_offset <= found.last_offset()
            || is_followed_by(found, found.last_offset(), file, target))
}

/// Whether the next batch, or the end of the segment, follows `found` without a gap or an overlap.
fn is_continued(found: &FoundBatch, file: &dyn DiskFile, target: &Target) -> bool {
    let next = BatchWalker::headers(file, found.end_position(), target.size_bytes).next_header();
    let next_offset = next.map(|next| next.map_or(target.next_offset, |next| next.header.base_offset.get()));
    next_offset.is_ok_and(|offset| offset == found.last_offset().saturating_add(1))
}

/// Whether the batch after `found` starts at or before `offset`.
fn is_followed_by(found: &FoundBatch, offset: i64, file: &dyn DiskFile, target: &Target) -> bool {
    let next = BatchWalker::headers(file, found.end_position(), target.size_bytes).next_header();
    matches!(next, Ok(Some(next)) if next.header.base_offset.get() <= offset)
}

/// The segment that contains `offset`, or the next non-empty one if the log has a gap there.
pub(crate) fn choose_segment(segments: &[Segment], offset: i64) -> Option<&Segment> {
    let after = segments.partition_point(|segment| segment.next_offset <= offset);
    segments.get(after..)?.iter().find(|segment| segment.size_bytes > 0)
}

/// Reads from the tail ring. Returns false if the ring does not reach back to the offset.
fn read_ring(view: &View, request: &ReadRequest, upper_bound: Offset, result: &mut ReadResult) -> bool {
    let Some(batches) = view.ring.as_ref().and_then(|ring| ring.batches_from(request.start_offset.get()))
    else {
        return false;
    };
    let mut slices = Vec::new();
    let max_bytes = request.max_bytes as u64;
    for batch in batches {
        let len = batch.bytes.len() as u64;
        let fits = result.len_bytes.saturating_add(len) <= max_bytes
            || (slices.is_empty() && request.at_least_one_batch);
        if !fits || upper_bound.get() <= batch.last_offset {
            result.is_held_back = slices.is_empty();
            break;
        }
        if slices.is_empty() {
            result.first_offset = Offset(batch.base_offset);
        }
        result.next_offset = Offset(batch.last_offset.saturating_add(1));
        result.len_bytes += len;
        slices.push(batch.bytes.clone());
    }
    if !slices.is_empty() {
        result.data = ReadData::Memory(slices);
    }
    true
}
