//! A segment's sparse offset and time indexes, in Kafka's format. The transaction index is in `txn_index.rs`.
//!
//! - A `.index` entry has 8 bytes: the last offset of a batch, relative to the segment's base offset, and the batch's
//!   position.
//! - A `.timeindex` entry has 12 bytes: the largest timestamp so far, and the last offset of the batch that contains
//!   it.
//!
//! An entry is added about every `index.interval.bytes`. New entries stay in memory [for a while](unwritten). Written
//! entries are searched on disk, so the indexes of an inactive segment use no memory, however large it is.

mod search;
mod unwritten;

use std::io;

use chronik_disk::DiskFile;

use crate::bytes_io::{ByteReader, put_i64, put_u32};
use crate::scan::FAILED_READS_MIN;

pub(crate) use search::IndexSearch;

/// The size of the largest entry that any index has.
const ENTRY_BYTES_MAX: usize = 34;

/// The number of entries that one checksum covers.
const BLOCK_ENTRIES: usize = 1024;

/// An entry of an index.
pub(crate) trait IndexEntry: Copy {
    /// The encoded size of an entry.
    const BYTES: usize;
    /// Whether the index keeps checksums of its file in memory, because readers cannot verify an entry by its batch.
    const HAS_CHECKSUMS: bool = false;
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
    /// Describes the entries in the file, if the index [has checksums](IndexEntry::HAS_CHECKSUMS).
    blocks: Vec<Block<E>>,
    /// The [checksum](Self::checksum) that a checkpoint has for the file.
    listed_checksum: Option<u32>,
}

/// Up to [`BLOCK_ENTRIES`] consecutive entries of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Block<E> {
    crc: u32,
    pub(crate) last: E,
}

impl<E> Default for Index<E> {
    fn default() -> Self {
        Self {
            on_disk_count: 0,
            tail: Vec::new(),
            last_on_disk: None,
            blocks: Vec::new(),
            listed_checksum: None,
        }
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
    /// An index whose entries are all in its file. It lacks checksums, so no [block](Self::read_block) can be read.
    pub(crate) fn on_disk(count: u32, last_on_disk: Option<E>) -> Self {
        Self { on_disk_count: count, last_on_disk, ..Self::default() }
    }

    /// An index as a checkpoint lists it.
    pub(crate) fn listed(count: u32, checksum: Option<u32>) -> Self {
        Self { on_disk_count: count, listed_checksum: checksum, ..Self::default() }
    }

    /// An index whose file has these entries.
    pub(crate) fn of_written(entries: &[E]) -> Self {
        let mut index = Self::default();
        index.add_written(entries);
        index
    }

    /// An index whose entries are not in its file yet.
    pub(crate) fn of_unwritten(tail: Vec<E>) -> Self {
        Self { tail, ..Self::default() }
    }

    /// The same index without its unwritten entries.
    fn written(&self) -> Self {
        Self { tail: Vec::new(), ..self.clone() }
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
        let mut tail = std::mem::take(&mut self.tail);
        self.add_written(tail.drain(..count.min(tail.len())).as_slice());
        tail.shrink_to(64);
        self.tail = tail;
    }

    fn add_written(&mut self, entries: &[E]) {
        let mut rest = if E::HAS_CHECKSUMS { entries } else { &[] };
        let mut filled = self.on_disk_count as usize % BLOCK_ENTRIES;
        while let (part @ [.., last], later) = rest.split_at(rest.len().min(BLOCK_ENTRIES - filled)) {
            let crc = self.blocks.pop_if(|_| 0 < filled).map_or(0, |block| block.crc);
            self.blocks
                .push(Block { crc: chronik_types::crc32c_append(crc, &encode_all(part)), last: *last });
            (rest, filled) = (later, 0);
        }
        self.last_on_disk = entries.last().copied().or(self.last_on_disk);
        self.on_disk_count =
            self.on_disk_count.saturating_add(u32::try_from(entries.len()).unwrap_or(u32::MAX));
    }

    pub(crate) fn blocks(&self) -> &[Block<E>] {
        &self.blocks
    }

    /// One checksum of all blocks, or the one that a checkpoint lists.
    pub(crate) fn checksum(&self) -> u32 {
        let crcs = self.blocks.iter().map(|block| block.crc.to_be_bytes());
        self.listed_checksum
            .unwrap_or_else(|| crcs.fold(0, |crc, next| chronik_types::crc32c_append(crc, &next)))
    }

    pub(crate) fn has_listed_checksum(&self) -> bool {
        self.listed_checksum.is_some()
    }

    /// Whether a file with these entries begins with as many as are listed, but with other ones.
    pub(crate) fn differs_from(&self, entries: &[E]) -> bool {
        let listed = self.listed_checksum.zip(entries.get(..self.on_disk_count as usize));
        listed.is_some_and(|(checksum, entries)| Self::of_written(entries).checksum() != checksum)
    }

    /// Reads the entries of a block. Returns `None` if they are not the ones that were written.
    pub(crate) fn read_block(&self, file: &dyn DiskFile, number: usize) -> io::Result<Option<Vec<E>>> {
        let Some(block) = self.blocks.get(number) else { return Ok(None) };
        let first = number * BLOCK_ENTRIES;
        let mut bytes =
            vec![0; (self.on_disk_count as usize).saturating_sub(first).min(BLOCK_ENTRIES) * E::BYTES];
        for _ in 0..FAILED_READS_MIN {
            let read = file.read_at(&mut bytes, (first * E::BYTES) as u64)?;
            if read == bytes.len() && chronik_types::crc32c(&bytes) == block.crc {
                return Ok(bytes.chunks_exact(E::BYTES).map(E::decode).collect());
            }
        }
        Ok(None)
    }

    /// Whether `file` has the written entries, as far as the checksums, or else the last entry, can show.
    pub(crate) fn is_stored_in(&self, file: &dyn DiskFile) -> io::Result<bool>
    where
        E: PartialEq,
    {
        for number in 0..self.blocks.len() {
            if self.read_block(file, number)?.is_none() {
                return Ok(false);
            }
        }
        let Some(last) = self.on_disk_count.checked_sub(1) else { return Ok(true) };
        for _ in 0..FAILED_READS_MIN {
            if read_entry(file, last)? == self.last_on_disk {
                return Ok(true);
            }
        }
        Ok(false)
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
            let (number, kept) = (count as usize / BLOCK_ENTRIES, count as usize % BLOCK_ENTRIES);
            let entries = self.read_block(file, number)?;
            file.truncate(u64::from(count) * E::BYTES as u64)?;
            self.blocks.truncate((count as usize).div_ceil(BLOCK_ENTRIES));
            // A damaged block keeps its checksum, and so stays damaged.
            if let Some(part @ [.., last]) = entries.as_ref().and_then(|entries| entries.get(..kept))
                && let Some(block) = self.blocks.last_mut()
            {
                *block = Block { crc: chronik_types::crc32c(&encode_all(part)), last: *last };
            }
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
