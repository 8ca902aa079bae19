//! A segment's sparse offset and time indexes, in Kafka's format. The transaction index is in `txn_index.rs`.
//!
//! - A `.index` entry has 8 bytes: the last offset of a batch, relative to the segment's base offset, and the batch's
//!   position.
//! - A `.timeindex` entry has 12 bytes: the largest timestamp so far, and the last offset of the batch that contains
//!   it.
//!
//! An entry is added about every `index.interval.bytes`. New entries stay in memory until the next checkpoint or until
//! the segment is rolled. Written entries are searched on disk, so the indexes of an inactive segment use no memory,
//! however large it is.

mod search;

use std::io;

use chronik_disk::DiskFile;

use crate::bytes_io::{ByteReader, put_i64, put_u32};

pub(crate) use search::IndexSearch;

/// The size of the largest entry that any index has.
const ENTRY_BYTES_MAX: usize = 34;

/// An entry of an index.
pub(crate) trait IndexEntry: Copy {
    /// The encoded size of an entry.
    const BYTES: usize;
    fn encode(self, out: &mut Vec<u8>);
    fn decode(bytes: &[u8]) -> Option<Self>;
}

/// An entry of `.index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OffsetEntry {
    /// The last offset of the batch, relative to the segment's base offset.
    pub(crate) relative_offset: u32,
    /// Where the batch starts in the segment's file.
    pub(crate) position: u32,
}

impl IndexEntry for OffsetEntry {
    const BYTES: usize = 8;

    fn encode(self, out: &mut Vec<u8>) {
        put_u32(out, self.relative_offset);
        put_u32(out, self.position);
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes);
        Some(Self { relative_offset: reader.read_u32()?, position: reader.read_u32()? })
    }
}

/// An entry of `.timeindex`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeEntry {
    /// The largest timestamp up to and including the batch.
    pub(crate) timestamp: i64,
    /// The last offset of the batch with that timestamp, relative to the segment's base offset.
    pub(crate) relative_offset: u32,
}

impl IndexEntry for TimeEntry {
    const BYTES: usize = 12;

    fn encode(self, out: &mut Vec<u8>) {
        put_i64(out, self.timestamp);
        put_u32(out, self.relative_offset);
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes);
        Some(Self { timestamp: reader.read_i64()?, relative_offset: reader.read_u32()? })
    }
}

/// An index, consisting of the entries in its file and the unwritten entries in memory.
#[derive(Clone, Debug)]
pub(crate) struct Index<E> {
    /// Entries in the file.
    on_disk_count: u32,
    /// The unwritten entries, which follow those in the file.
    tail: Vec<E>,
    /// The last entry in the file.
    last_on_disk: Option<E>,
}

impl<E> Default for Index<E> {
    fn default() -> Self {
        Self { on_disk_count: 0, tail: Vec::new(), last_on_disk: None }
    }
}

/// The result of searching the in-memory part of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found<E> {
    /// No entry is at or below the target.
    Nothing,
    /// The last entry at or below the target.
    Entry(E),
    /// The search must continue in this many entries of the file.
    OnDisk(u32),
}

impl<E: IndexEntry> Index<E> {
    /// An index whose entries are all in its file.
    pub(crate) fn on_disk(count: u32, last_on_disk: Option<E>) -> Self {
        Self { on_disk_count: count, tail: Vec::new(), last_on_disk }
    }

    pub(crate) fn last(&self) -> Option<E> {
        self.tail.last().copied().or(self.last_on_disk)
    }

    pub(crate) fn last_on_disk(&self) -> Option<E> {
        self.last_on_disk
    }

    pub(crate) fn len(&self) -> usize {
        self.on_disk_count as usize + self.tail.len()
    }

    pub(crate) fn on_disk_count(&self) -> u32 {
        self.on_disk_count
    }

    pub(crate) fn push(&mut self, entry: E) {
        self.tail.push(entry);
    }

    /// The entries that are not in the file yet.
    pub(crate) fn unwritten(&self) -> &[E] {
        &self.tail
    }

    /// Records that the first `count` unwritten entries are now in the file.
    pub(crate) fn mark_written(&mut self, count: usize) {
        if let Some(last) = self.tail.drain(..count.min(self.tail.len())).last() {
            self.last_on_disk = Some(last);
        }
        self.tail.shrink_to(64);
        self.on_disk_count = self.on_disk_count.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
    }

    /// Finds the last entry for which `at_or_below` holds; it must hold for all entries before that one.
    pub(crate) fn find(&self, at_or_below: impl Fn(&E) -> bool) -> Found<E> {
        let in_tail = self.tail.partition_point(&at_or_below);
        if let Some(entry) = in_tail.checked_sub(1).and_then(|at| self.tail.get(at)) {
            return Found::Entry(*entry);
        }
        if self.on_disk_count == 0 { Found::Nothing } else { Found::OnDisk(self.on_disk_count) }
    }

    /// Drops the entries for which `keep` is false, which must be a suffix of the index. Truncates `file` if some of
    /// them are on disk.
    pub(crate) fn truncate(
        &mut self,
        file: Option<&dyn DiskFile>,
        keep: impl Fn(&E) -> bool,
    ) -> io::Result<()> {
        let in_tail = self.tail.partition_point(&keep);
        self.tail.truncate(in_tail);
        if in_tail > 0 {
            return Ok(());
        }
        if let (Some(file), true) = (file, self.on_disk_count > 0) {
            let count = partition_point_on_disk(file, self.on_disk_count, &keep)?;
            file.truncate(u64::from(count) * E::BYTES as u64)?;
            self.on_disk_count = count;
            self.last_on_disk = match count.checked_sub(1) {
                Some(at) => read_entry(file, at)?,
                None => None,
            };
        }
        Ok(())
    }
}

/// Reads the entry at index `at`. Returns `None` if the file is too short.
pub(crate) fn read_entry<E: IndexEntry>(file: &dyn DiskFile, at: u32) -> io::Result<Option<E>> {
    let mut bytes = [0; ENTRY_BYTES_MAX];
    let bytes = bytes.get_mut(..E::BYTES).unwrap_or_default();
    let read = file.read_at(bytes, u64::from(at) * E::BYTES as u64)?;
    Ok(if read == E::BYTES { E::decode(bytes) } else { None })
}

/// Counts the leading entries that satisfy `keep` among the first `count` of a file. Entries beyond the end of the file
/// do not satisfy it.
pub(crate) fn partition_point_on_disk<E: IndexEntry>(
    file: &dyn DiskFile,
    count: u32,
    keep: impl Fn(&E) -> bool,
) -> io::Result<u32> {
    let (mut low, mut high) = (0, count);
    while low < high {
        let middle = low + (high - low) / 2;
        match read_entry::<E>(file, middle)? {
            Some(entry) if keep(&entry) => low = middle + 1,
            Some(_) | None => high = middle,
        }
    }
    Ok(low)
}

/// Finds among the first `count` entries of a file the last for which `at_or_below` holds.
pub(crate) fn find_on_disk<E: IndexEntry>(
    file: &dyn DiskFile,
    count: u32,
    at_or_below: impl Fn(&E) -> bool,
) -> io::Result<Option<E>> {
    match partition_point_on_disk(file, count, at_or_below)?.checked_sub(1) {
        Some(at) => read_entry(file, at),
        None => Ok(None),
    }
}

/// Encodes entries in the file format.
pub(crate) fn encode_all<E: IndexEntry>(entries: &[E]) -> Vec<u8> {
    let mut out = Vec::with_capacity(entries.len() * E::BYTES);
    for entry in entries {
        entry.encode(&mut out);
    }
    out
}
