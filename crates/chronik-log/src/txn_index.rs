//! The transaction index (`.txnindex`), in Kafka's format, and `read_committed` reads. The index lists the aborted
//! transactions whose markers are in a segment.
//!
//! | Bytes | Field |
//! |---|---|
//! | 2 | version, 0 |
//! | 8 | producer id |
//! | 8 | first offset of the transaction |
//! | 8 | offset of its marker |
//! | 8 | last stable offset after the abort |
//!
//! Entries are sorted by marker offset. A segment without aborted transactions has no such file.
//!
//! An entry outlives a lost marker, because nothing else shows the transaction's outcome. It then belongs to the
//! segment before the gap.
//!
//! The file has no checksum. Recovery validates its entries, and compares their number and checksum with the
//! checkpoint's. From then on every read is verified against checksums in memory. An index that fails either check is
//! rebuilt from the batches.

use std::io;

use chronik_disk::OpenMode;
use chronik_types::{Offset, ProducerId};

use crate::bytes_io::{ByteReader, put_i16, put_i64};
use crate::file_cache::{FileKey, FileKind};
use crate::index::{Index, IndexEntry};
use crate::log::Log;
use crate::reader::ATTEMPTS_MAX;
use crate::segment::Segment;
use crate::stats::add;
use crate::{LogError, ReadRequest, ReadResult, names};

const VERSION: i16 = 0;

/// A transaction that was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The producer.
    pub producer_id: ProducerId,
    /// The offset of its first record.
    pub first_offset: Offset,
    /// The offset of its marker.
    pub marker_offset: Offset,
    /// The first offset of the earliest transaction that was still open after this one ended, or the offset after the
    /// marker.
    pub last_stable_offset: Offset,
}

impl AbortedTransaction {
    /// Whether this can be an entry of the segment at `base_offset`. Zeros never are.
    pub(crate) fn is_plausible(&self, base_offset: i64) -> bool {
        let marker_offset = self.marker_offset.get();
        0 <= self.producer_id.get()
            && base_offset <= marker_offset
            && (0..marker_offset).contains(&self.first_offset.get())
            && self.last_stable_offset.get() <= marker_offset.saturating_add(1)
    }
}

impl IndexEntry for AbortedTransaction {
    const BYTES: usize = 34;
    const HAS_CHECKSUMS: bool = true;

    fn encode(self, out: &mut Vec<u8>) {
        put_i16(out, VERSION);
        put_i64(out, self.producer_id.get());
        put_i64(out, self.first_offset.get());
        put_i64(out, self.marker_offset.get());
        put_i64(out, self.last_stable_offset.get());
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes);
        // A later version could only append fields, but none exists yet.
        (reader.read_i16()? == VERSION).then_some(())?;
        Some(Self {
            producer_id: ProducerId(reader.read_i64()?),
            first_offset: Offset(reader.read_i64()?),
            marker_offset: Offset(reader.read_i64()?),
            last_stable_offset: Offset(reader.read_i64()?),
        })
    }
}

/// Collects the aborted transactions that overlap an offset range.
struct Search {
    from: Offset,
    to: Offset,
    found: Vec<AbortedTransaction>,
}

impl Search {
    /// Adds the overlapping entries. Returns false once no later entry can overlap the range.
    fn take(&mut self, entries: &[AbortedTransaction]) -> bool {
        for entry in entries {
            if self.from <= entry.marker_offset && entry.first_offset < self.to {
                self.found.push(*entry);
            }
            if self.to <= entry.last_stable_offset {
                return false;
            }
        }
        true
    }
}

impl Log {
    /// Reads batches and the aborted transactions that overlap them: those whose marker is at or after both the
    /// requested offset and the first batch, and that start before the end of the returned data.
    pub fn read_committed(
        &self,
        request: ReadRequest,
    ) -> Result<(ReadResult, Vec<AbortedTransaction>), LogError> {
        self.read_committed_from(request, crate::ReadSource::Any)
    }

    /// Like [`Self::read_committed`], from the given source.
    pub fn read_committed_from(
        &self,
        request: ReadRequest,
        source: crate::ReadSource,
    ) -> Result<(ReadResult, Vec<AbortedTransaction>), LogError> {
        let mut attempts_left = ATTEMPTS_MAX;
        loop {
            let file_generation = self.view.lock().file_generation;
            let result = self.read_from(request, source)?;
            if result.len_bytes == 0 {
                return Ok((result, Vec::new()));
            }
            // A consumer that missed a lost marker would skip the producer's later transactions too.
            let from = request.start_offset.max(result.first_offset);
            let found = self.aborted_between(file_generation, from, result.next_offset);
            self.check_no_gap_after(request.start_offset)?;
            // Concurrent compaction may have removed index entries for records that were just read.
            let is_current = self.view.lock().file_generation == file_generation;
            match found {
                Ok(aborted) if is_current => return Ok((result, aborted)),
                Err(error) if is_current && error.kind() != io::ErrorKind::NotFound || attempts_left == 0 => {
                    return Err(LogError::io("read the aborted transactions of", &self.path(), error));
                }
                Ok(_) if attempts_left == 0 => {
                    let error = io::Error::other("the segments were replaced during every attempt");
                    return Err(LogError::io("read the aborted transactions of", &self.path(), error));
                }
                Ok(_) | Err(_) => attempts_left -= 1,
            }
        }
    }

    pub(crate) fn aborted_between(
        &self,
        file_generation: u64,
        from: Offset,
        to: Offset,
    ) -> io::Result<Vec<AbortedTransaction>> {
        let mut search = Search { from, to, found: Vec::new() };
        let mut searched = None;
        while let Some((base_offset, index)) = self.next_index(from, searched)? {
            searched = Some(base_offset);
            let first = index.blocks().partition_point(|block| block.last.marker_offset < from);
            for number in first..index.blocks().len() {
                let file = self.open_file(file_generation, base_offset, FileKind::TxnIndex)?;
                let Some(entries) = index.read_block(&*file, number)? else {
                    // The open file may have been replaced with an intact one.
                    let key = FileKey { log: file_generation, base_offset, kind: FileKind::TxnIndex };
                    self.dir.shared.files.remove(key);
                    self.report_missing_file();
                    return Err(io::Error::other("the transaction index is truncated or corrupt"));
                };
                if !search.take(&entries) {
                    return Ok(search.found);
                }
            }
            if !search.take(index.unwritten()) {
                break;
            }
        }
        Ok(search.found)
    }

    /// All entries of a segment's index, or `None` if its file is missing or damaged.
    pub(crate) fn read_aborts(&self, segment: &Segment) -> Result<Option<Vec<AbortedTransaction>>, LogError> {
        let (index, path) = (&segment.txn_index, self.file_path(segment.base_offset, names::TXN_INDEX));
        let read = || -> io::Result<_> {
            let mut entries = Vec::new();
            if 0 < index.on_disk_count() {
                let file = self.dir.open(&path, OpenMode::Read)?;
                for number in 0..index.blocks().len() {
                    let Some(block) = index.read_block(&*file, number)? else { return Ok(None) };
                    entries.extend(block);
                }
            }
            entries.extend(index.unwritten());
            Ok(Some(entries))
        };
        match read() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map_err(|source| LogError::io("read", &path, source)),
        }
    }

    /// The first non-empty index after the segment that was `searched` last, or else from the segment that contains
    /// `from`. Usually there is none. Fails if that segment is gone, because the next ones may have been deleted too.
    fn next_index(
        &self,
        from: Offset,
        searched: Option<i64>,
    ) -> io::Result<Option<(i64, Index<AbortedTransaction>)>> {
        let view = self.view.lock();
        let first = match searched {
            None => view.segments.partition_point(|segment| segment.next_offset <= from.get()),
            Some(base_offset) => {
                let at = view.segments.binary_search_by_key(&base_offset, |segment| segment.base_offset);
                at.map_err(|_| io::ErrorKind::NotFound)? + 1
            }
        };
        let mut segments = view.segments.get(first..).unwrap_or_default().iter();
        Ok(segments.find(|segment| segment.txn_index.len() > 0).map(|segment| {
            add(&self.dir.shared.counters.examined_file_count, 1);
            (segment.base_offset, segment.txn_index.clone())
        }))
    }
}
