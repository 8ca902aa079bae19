//! Iterates over the batches of a segment file, reading either their headers only or their full contents.

use std::io;
use std::ops::Range;

use chronik_disk::DiskFile;
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchError, BatchHeader, CRC_COVERS_FROM};

use crate::segment::{BatchSummary, Segment};

/// The read size for scanning whole batches.
const SCAN_BUFFER_BYTES: usize = 256 * 1024;
/// The read size for scanning headers, which is the usual distance between two index entries.
const WALK_BUFFER_BYTES: usize = 4096;

/// The size of one read in the search for a valid batch.
const SEARCH_BYTES: usize = 64 << 10;
/// A larger batch is verified in parts before it is read as a whole, because its length may be corrupt.
const UNVERIFIED_BYTES_MAX: usize = 4 << 20;
/// The position and the value of a batch's magic byte.
const MAGIC: (usize, u8) = (16, 2);

/// The number of consecutive failed reads after which data counts as corrupt. A single failure may be a bit flip during
/// the read.
pub(crate) const FAILED_READS_MIN: usize = 3;

/// The maximum number of rereads of a header that differs on each read.
const HEADER_REREADS_MAX: usize = 5;

/// One batch of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FoundBatch {
    pub(crate) header: BatchHeader,
    pub(crate) position: u64,
}

impl FoundBatch {
    pub(crate) fn end_position(&self) -> u64 {
        self.position.saturating_add(self.header.size_bytes as u64)
    }

    pub(crate) fn last_offset(&self) -> i64 {
        self.header.last_offset().map_or(i64::MAX, chronik_types::Offset::get)
    }

    pub(crate) fn summary(&self) -> BatchSummary {
        BatchSummary {
            base_offset: self.header.base_offset.get(),
            last_offset: self.last_offset(),
            max_timestamp: self.header.max_timestamp.get(),
            size_bytes: self.header.size_bytes as u64,
        }
    }
}

/// The error that ends a scan.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScanError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("corrupt batch at byte {position}: {error}")]
    Batch { position: u64, error: BatchError },
}

/// Iterates over the batches of a file from a start position. Ignores all data at or beyond `end`.
pub(crate) struct BatchWalker<'a> {
    file: &'a dyn DiskFile,
    position: u64,
    end: u64,
    buffer: Vec<u8>,
    buffer_position: u64,
    chunk_bytes: usize,
    expected: Option<Expected>,
    /// The offsets that remain for the next batches, if they are [checked](Self::within).
    unread: Option<Range<i64>>,
}

/// The base offset and epoch of the next batch if it continues the log without a gap or an epoch change.
#[derive(Clone, Copy, Debug)]
struct Expected {
    base_offset: i64,
    epoch: i32,
}

/// The position and read buffer of a paused scan.
#[derive(Debug, Default)]
pub(crate) struct SavedWalk {
    pub(crate) position: u64,
    buffer: Vec<u8>,
    buffer_position: u64,
    unread: Option<Range<i64>>,
}

impl SavedWalk {
    /// A scan [within](BatchWalker::within) a segment that starts at `position`.
    pub(crate) fn at(segment: &Segment, position: u64) -> Self {
        Self { position, unread: Some(segment.offsets()), ..Self::default() }
    }
}

impl<'a> BatchWalker<'a> {
    /// Resumes a scan of whole batches.
    pub(crate) fn resume(file: &'a dyn DiskFile, saved: SavedWalk, end: u64) -> Self {
        let SavedWalk { position, buffer, buffer_position, unread } = saved;
        Self { buffer, buffer_position, unread, ..Self::batches(file, position, end) }
    }

    /// Pauses the scan for a later [`resume`](Self::resume).
    pub(crate) fn save(self) -> SavedWalk {
        let Self { position, buffer, buffer_position, unread, .. } = self;
        SavedWalk { position, buffer, buffer_position, unread }
    }

    /// Creates a walker for reading headers.
    pub(crate) fn headers(file: &'a dyn DiskFile, position: u64, end: u64) -> Self {
        let chunk_bytes = WALK_BUFFER_BYTES;
        Self {
            file,
            position,
            end,
            buffer: Vec::new(),
            buffer_position: 0,
            chunk_bytes,
            expected: None,
            unread: None,
        }
    }

    /// Makes the walker fail at a batch that contradicts its segment's `offsets` or a neighbor. No checksum covers a base offset,
    /// so use this to act on the offsets of a segment that is already known.
    pub(crate) fn within(self, offsets: Range<i64>) -> Self {
        Self { unread: Some(offsets), ..self }
    }

    /// Enlarges the reads so that one covers all headers between two index entries.
    pub(crate) fn with_index_interval(self, interval_bytes: u64) -> Self {
        let interval_bytes = usize::try_from(interval_bytes).unwrap_or(usize::MAX);
        Self {
            chunk_bytes: interval_bytes.clamp(WALK_BUFFER_BYTES, SCAN_BUFFER_BYTES) + BATCH_HEADER_BYTES,
            ..self
        }
    }

    /// The position of the next batch.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Continues at `position`, and keeps the read buffer.
    pub(crate) fn seek(&mut self, position: u64) {
        self.position = position;
    }

    /// Creates a walker for reading whole batches.
    pub(crate) fn batches(file: &'a dyn DiskFile, position: u64, end: u64) -> Self {
        Self { chunk_bytes: SCAN_BUFFER_BYTES, ..Self::headers(file, position, end) }
    }

    /// Sets the expected base offset and epoch of the next batch. Use this if the scan leads to permanent changes. The
    /// CRC does not cover these fields and a bit can flip during a read, so any other values are accepted only once two
    /// reads agree.
    pub(crate) fn expect(&mut self, base_offset: i64, epoch: i32) {
        self.expected = Some(Expected { base_offset, epoch });
    }

    /// Returns the next batch's header, or `None` at the end. A truncated batch is an error.
    pub(crate) fn next_header(&mut self) -> Result<Option<FoundBatch>, ScanError> {
        let Some(found) = self.peek_confirmed()? else { return Ok(None) };
        self.pass(&found)?;
        Ok(Some(found))
    }

    /// Returns the next batch and its bytes, after verifying its CRC.
    pub(crate) fn next_batch(&mut self) -> Result<Option<(FoundBatch, &[u8])>, ScanError> {
        let Some(found) = self.peek_confirmed()? else { return Ok(None) };
        self.pass(&found)?;
        if UNVERIFIED_BYTES_MAX < found.header.size_bytes {
            self.check_crc_in_parts(&found)?;
        }
        let bytes = self.bytes_at(found.position, found.header.size_bytes)?;
        if bytes.len() < found.header.size_bytes {
            let error =
                BatchError::Truncated { needed_bytes: found.header.size_bytes, available_bytes: bytes.len() };
            return Err(ScanError::Batch { position: found.position, error });
        }
        found
            .header
            .check_crc(bytes)
            .map_err(|error| ScanError::Batch { position: found.position, error })?;
        Ok(Some((found, bytes)))
    }

    /// Moves past a batch, after checking its offsets. Only the next batch can show that a gap before it is false.
    fn pass(&mut self, found: &FoundBatch) -> Result<(), ScanError> {
        if let Some(Range { start, end }) = self.unread {
            let (first, last) = (found.header.base_offset.get(), found.last_offset());
            let overlaps = |next: BatchHeader| next.base_offset.get() <= last;
            let needs_next = start < first && found.end_position() < self.end;
            if first < start
                || end <= last
                || needs_next && self.header_ahead(found.end_position())?.is_some_and(overlaps)
            {
                let error = BatchError::Inconsistent("its offsets are out of order");
                return Err(ScanError::Batch { position: found.position, error });
            }
            self.unread = Some(last + 1..end);
        }
        self.position = found.end_position();
        Ok(())
    }

    /// Reads a later header, and keeps the buffer.
    fn header_ahead(&self, position: u64) -> io::Result<Option<BatchHeader>> {
        let at = position.checked_sub(self.buffer_position).and_then(|at| usize::try_from(at).ok());
        match at.and_then(|at| self.buffer.get(at..)?.get(..BATCH_HEADER_BYTES)) {
            Some(bytes) => Ok(BatchHeader::parse(bytes).ok()),
            None => self.header_at(position),
        }
    }

    fn check_crc_in_parts(&mut self, found: &FoundBatch) -> Result<(), ScanError> {
        let (size_bytes, mut computed) = (found.header.size_bytes, 0);
        for at in (CRC_COVERS_FROM..size_bytes).step_by(SCAN_BUFFER_BYTES) {
            let part = self.bytes_at(found.position + at as u64, SCAN_BUFFER_BYTES.min(size_bytes - at))?;
            computed = chronik_types::crc32c_append(computed, part);
        }
        let error = BatchError::Crc { stored: found.header.crc, computed };
        if computed == found.header.crc {
            Ok(())
        } else {
            Err(ScanError::Batch { position: found.position, error })
        }
    }

    /// Returns the next batch if it is valid and `belongs` to the file. Otherwise stays at its position.
    pub(crate) fn next_valid(
        &mut self,
        belongs: impl Fn(&BatchHeader) -> bool,
    ) -> io::Result<Option<FoundBatch>> {
        let position = self.position;
        for _ in 0..FAILED_READS_MIN {
            match self.next_batch() {
                Ok(Some((found, _))) if belongs(&found.header) => return Ok(Some(found)),
                Err(ScanError::Io(error)) => return Err(error),
                Ok(_) | Err(ScanError::Batch { .. }) => {
                    self.position = position;
                    self.buffer.clear();
                }
            }
        }
        Ok(None)
    }

    /// Finds the first valid batch after the byte at `position` that `belongs` to the file. It tries every byte, and
    /// does not move the walker.
    pub(crate) fn search_after(
        &self,
        position: u64,
        belongs: impl Fn(&BatchHeader) -> bool,
    ) -> io::Result<Option<FoundBatch>> {
        let mut buffer = vec![0; SEARCH_BYTES + BATCH_HEADER_BYTES];
        for start in (position.saturating_add(1)..self.end).step_by(SEARCH_BYTES) {
            let len = self.file.read_at(&mut buffer, start)?;
            let bytes = buffer.get(..len).filter(|bytes| bytes.contains(&MAGIC.1)).unwrap_or_default();
            for (at, header) in (start..).zip(bytes.windows(BATCH_HEADER_BYTES)) {
                if header.get(MAGIC.0) == Some(&MAGIC.1)
                    && BatchHeader::parse(header).is_ok_and(|it| belongs(&it))
                    && let Some(found) = Self::headers(self.file, at, self.end).next_valid(&belongs)?
                {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }

    /// Peeks at the next header, and rereads it if it is not as [expected](Self::expect).
    fn peek_confirmed(&mut self) -> Result<Option<FoundBatch>, ScanError> {
        let mut found = self.peek()?;
        let Some(expected) = self.expected.take() else { return Ok(found) };
        for _ in 0..HEADER_REREADS_MAX {
            let Some(batch) = &found else { break };
            let is_expected = batch.header.base_offset.get() == expected.base_offset
                && batch.header.partition_leader_epoch.get() == expected.epoch;
            // A log can have many gaps, so reread only the header and keep the buffer.
            if is_expected || self.header_at(batch.position)? == Some(batch.header) {
                break;
            }
            self.buffer.clear();
            found = self.peek()?;
        }
        Ok(found)
    }

    /// Reads the header at `position` from the file, bypassing the buffer.
    fn header_at(&self, position: u64) -> io::Result<Option<BatchHeader>> {
        let mut bytes = [0; BATCH_HEADER_BYTES];
        let read = self.file.read_at(&mut bytes, position)?;
        Ok(BatchHeader::parse(bytes.get(..read).unwrap_or_default()).ok())
    }

    fn peek(&mut self) -> Result<Option<FoundBatch>, ScanError> {
        let (position, end) = (self.position, self.end);
        if position >= end {
            return Ok(None);
        }
        let bytes = self.bytes_at(position, BATCH_HEADER_BYTES)?;
        let header = BatchHeader::parse(bytes).and_then(|header| {
            let available = usize::try_from(end - position).unwrap_or(usize::MAX);
            if header.size_bytes > available {
                Err(BatchError::Truncated { needed_bytes: header.size_bytes, available_bytes: available })
            } else if header.last_offset_delta < 0 || header.last_offset().is_none() {
                Err(BatchError::Inconsistent("the last offset is out of range"))
            } else {
                Ok(header)
            }
        });
        match header {
            Ok(header) => Ok(Some(FoundBatch { header, position })),
            Err(error) => Err(ScanError::Batch { position, error }),
        }
    }

    /// Up to `len` bytes at `position`, fewer at the end.
    fn bytes_at(&mut self, position: u64, len: usize) -> io::Result<&[u8]> {
        let wanted = usize::try_from(self.end.saturating_sub(position)).unwrap_or(usize::MAX).min(len);
        let offset = position.checked_sub(self.buffer_position).and_then(|at| usize::try_from(at).ok());
        let held =
            offset.is_some_and(|at| at.checked_add(wanted).is_some_and(|end| end <= self.buffer.len()));
        if !held {
            let until_end = usize::try_from(self.end.saturating_sub(position)).unwrap_or(usize::MAX);
            let chunk = self.chunk_bytes.max(wanted).min(until_end);
            self.buffer.resize(chunk, 0);
            let read = self.file.read_at(&mut self.buffer, position)?;
            self.buffer.truncate(read);
            self.buffer_position = position;
        }
        let at = usize::try_from(position - self.buffer_position).unwrap_or(usize::MAX);
        let rest = self.buffer.get(at..).unwrap_or_default();
        Ok(rest.get(..wanted).unwrap_or(rest))
    }
}
