//! Moves through the batch headers of one segment with the help of its offset index. The searches for the start and
//! the end of a read share their buffers, so a fetch usually reads the index once and the headers up to three times. A
//! fetch that continues another reads each once.

use std::io;
use std::ops::Range;

use chronik_disk::DiskFile;

use super::Target;
use crate::file_cache::FileKind;
use crate::index::{Found, IndexSearch, OffsetEntry};
use crate::log::Log;
use crate::names;
use crate::scan::{BatchWalker, FoundBatch, ScanError};

/// A position in a segment, which starts at its first batch and only moves forward.
pub(super) struct Cursor<'a> {
    log: &'a Log,
    target: &'a Target,
    walker: BatchWalker<'a>,
    index: Option<IndexSearch<OffsetEntry>>,
    /// The entries of the index file among which a resumed read must end.
    expected_entries: Option<Range<u32>>,
    /// The result of the last search in the index file, by this read or the one that it continues.
    pub(super) entry_number: Option<u32>,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(
        log: &'a Log,
        target: &'a Target,
        file: &'a dyn DiskFile,
        entry_number: Option<u32>,
    ) -> Self {
        let walker = BatchWalker::headers(file, 0, target.size_bytes)
            .with_index_interval(log.config().index_interval_bytes);
        Self { log, target, walker, index: None, expected_entries: None, entry_number }
    }

    /// Moves past the batch at which the previous read ended, for a read of `max_bytes`.
    pub(super) fn resume_after(&mut self, first: &FoundBatch, max_bytes: usize) {
        self.walker.seek(first.end_position());
        let count = max_bytes as u64 / self.log.config().index_interval_bytes.max(1);
        // A search also needs the entry on each side of its result.
        self.expected_entries = self
            .entry_number
            .zip(u16::try_from(count).ok())
            .map(|(number, count)| number.saturating_sub(1)..number.saturating_add(u32::from(count) + 2));
    }

    pub(super) fn position(&self) -> u64 {
        self.walker.position()
    }

    pub(super) fn next_header(&mut self) -> Result<Option<FoundBatch>, ScanError> {
        self.walker.next_header()
    }

    /// Skips to the last indexed batch that ends at or before `offset`.
    pub(super) fn skip_to_offset(&mut self, offset: i64) -> Result<(), ScanError> {
        let entry = self.find_offset(offset, self.entry_number)?;
        self.skip_to(entry)
    }

    /// Skips to the last indexed batch that starts at or before the position `limit` and ends at or before the offset
    /// `upper_bound`.
    pub(super) fn skip_to_end(&mut self, limit: u64, upper_bound: i64) -> Result<(), ScanError> {
        let [limit, size_bytes] =
            [limit, self.target.size_bytes].map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
        let mut entry = self.find(|entry| entry.position.into(), limit, size_bytes, None)?;
        if entry.is_some_and(|entry| upper_bound < self.last_offset(entry)) {
            entry = self.find_offset(upper_bound, None)?;
        }
        self.skip_to(entry)
    }

    fn last_offset(&self, entry: OffsetEntry) -> i64 {
        self.target.base_offset.saturating_add(entry.relative_offset.into())
    }

    fn find_offset(&mut self, offset: i64, guess: Option<u32>) -> io::Result<Option<OffsetEntry>> {
        let [offset, end] =
            [offset, self.target.next_offset].map(|at| at.saturating_sub(self.target.base_offset));
        self.find(|entry| entry.relative_offset.into(), offset, end, guess)
    }

    /// The last index entry whose key is at most `wanted`. `end_key` is the key of the segment's end.
    fn find(
        &mut self,
        key: fn(&OffsetEntry) -> i64,
        wanted: i64,
        end_key: i64,
        guess: Option<u32>,
    ) -> io::Result<Option<OffsetEntry>> {
        let Target { file_generation, base_offset, size_bytes, .. } = *self.target;
        let (count, last) = {
            let view = self.log.view.lock();
            let at = view.segments.binary_search_by_key(&base_offset, |segment| segment.base_offset);
            let segment = at.ok().and_then(|at| view.segments.get(at));
            let Some(segment) = segment.filter(|_| view.file_generation == file_generation) else {
                return Ok(None);
            };
            // The segment may have grown since the read was planned.
            match segment
                .offset_index
                .find(|entry| key(entry) <= wanted && u64::from(entry.position) < size_bytes)
            {
                Found::Nothing => return Ok(None),
                Found::Entry(entry) => return Ok(Some(entry)),
                Found::OnDisk(count) => (count, segment.offset_index.last_on_disk()),
            }
        };
        let index = match &mut self.index {
            Some(index) => index,
            None => match self.log.open_file(file_generation, base_offset, FileKind::Index) {
                Ok(file) => self.index.insert(IndexSearch::new(file, count)),
                // Without an index, the segment is scanned. The next startup rebuilds the index.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(error),
            },
        };
        if let Some(entries) = self.expected_entries.take() {
            index.load(entries)?;
        }
        let (number, entry) = index.find(
            key,
            wanted.min(end_key.saturating_sub(1)),
            0..last.as_ref().map_or(end_key, key),
            guess,
        )?;
        self.entry_number = Some(number);
        Ok(entry)
    }

    /// Moves to an index entry if it is ahead and points at the right batch.
    fn skip_to(&mut self, entry: Option<OffsetEntry>) -> Result<(), ScanError> {
        let before = self.position();
        let Some(entry) = entry.filter(|entry| before < entry.position.into()) else { return Ok(()) };
        self.walker.seek(entry.position.into());
        match self.walker.next_header() {
            Ok(Some(batch)) if batch.last_offset() == self.last_offset(entry) => {
                self.walker.seek(batch.position);
            }
            Err(ScanError::Io(error)) => return Err(error.into()),
            Ok(_) | Err(ScanError::Batch { .. }) => {
                // If the segment was replaced, the caller retries.
                if self.log.view.lock().file_generation == self.target.file_generation {
                    let path = self.log.file_path(self.target.base_offset, names::INDEX);
                    tracing::warn!(path = %path.display(), "the offset index is corrupt; scanning the segment from the start");
                }
                self.walker.seek(before);
            }
        }
        Ok(())
    }
}
