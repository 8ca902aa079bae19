//! A sorted list of index entries that never changes. Each block has a checksum.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use chronik_disk::DiskFile;

use crate::context::Context;

pub(super) const ENTRY_BYTES: usize = 32;
const BLOCK_ENTRIES: usize = 127;
/// A block is a page, whose last entry has the checksum.
const BLOCK_BYTES: usize = (BLOCK_ENTRIES + 1) * ENTRY_BYTES;
/// The number of blocks that sequential access reads or writes at a time.
const BUFFER_BLOCKS: usize = 16;
/// A run stays in memory if it is this much smaller than a step's memory, so small tables need no file.
const IN_MEMORY_DIVISOR: usize = 1_024;

pub(crate) type Hash = [u64; 2];

/// A row of a data file, or a position in a delete file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    /// Of the row's partition and key, or of the name of the data file that has the position.
    pub(crate) hash: Hash,
    /// The row's offset, or 0.
    pub(crate) offset: i64,
    /// The id of the file that it is in.
    pub(crate) file: u32,
    pub(crate) position: u32,
}

impl Entry {
    fn encode(self) -> [[u8; 8]; 4] {
        let place = u64::from(self.file) << 32 | u64::from(self.position);
        [self.hash[0], self.hash[1], self.offset.cast_unsigned(), place].map(u64::to_le_bytes)
    }

    #[expect(clippy::cast_possible_truncation, reason = "the last word has two halves")]
    fn decode(bytes: &[u8; ENTRY_BYTES]) -> Self {
        let word = |at: usize| u64::from_le_bytes(bytes.as_chunks().0[at]);
        let (file, position) = ((word(3) >> 32) as u32, word(3) as u32);
        Self { hash: [word(0), word(1)], offset: word(2).cast_signed(), file, position }
    }
}

/// Why the index cannot be used.
pub(super) enum Failure {
    /// Its entries are lost.
    Read(io::Error),
    /// It is intact, but cannot grow.
    Write(io::Error),
}

enum Storage {
    Memory(Vec<u8>),
    File(Arc<dyn DiskFile>),
}

pub(super) struct Run {
    storage: Storage,
    /// Makes the checksums differ from those of other runs.
    salt: u64,
    pub(super) count: usize,
    /// The number of entries of each file.
    pub(super) files: BTreeMap<u32, usize>,
}

impl Run {
    fn checksum(&self, block: usize, entries: &[u8]) -> [u8; 4] {
        chronik_types::crc32c_append(
            chronik_types::crc32c(&(self.salt ^ block as u64).to_le_bytes()),
            entries,
        )
        .to_le_bytes()
    }

    fn block_count(&self) -> usize {
        self.count.div_ceil(BLOCK_ENTRIES)
    }

    /// Replaces `entries` with those of some blocks.
    fn read(&self, blocks: Range<usize>, entries: &mut Vec<[u8; ENTRY_BYTES]>) -> Result<(), Failure> {
        let count = self.count.min(blocks.end * BLOCK_ENTRIES) - blocks.start * BLOCK_ENTRIES;
        entries.resize(count + blocks.len(), [0; ENTRY_BYTES]);
        let (bytes, start) = (entries.as_flattened_mut(), blocks.start * BLOCK_BYTES);
        let read_bytes = match &self.storage {
            Storage::Memory(all) => io::Read::read(&mut &all[start..], bytes),
            Storage::File(file) => file.read_at(bytes, start as u64),
        };
        let is_intact = read_bytes.map_err(Failure::Read)? == bytes.len()
            && bytes.chunks(BLOCK_BYTES).zip(blocks).all(|(bytes, block)| {
                let (entries, last) = bytes.split_at(bytes.len() - ENTRY_BYTES);
                last.starts_with(&self.checksum(block, entries))
            });
        if !is_intact {
            return Err(Failure::Read(io::Error::other("a block does not match its checksum")));
        }
        entries.pop();
        if BLOCK_ENTRIES < count {
            let mut index = 0;
            entries.retain(|_| {
                index += 1;
                index % (BLOCK_ENTRIES + 1) != 0
            });
        }
        Ok(())
    }

    /// Visits the entries that have one of the sorted hashes, each with that hash's number. It reads no block twice.
    pub(super) fn find(
        &self,
        wanted: &[(Hash, i64)],
        visit: &mut impl FnMut(i64, Entry),
    ) -> Result<(), Failure> {
        let (mut pending, mut entries) = (vec![(0..self.block_count(), wanted)], Vec::new());
        while let Some((blocks, wanted)) = pending.pop() {
            if blocks.is_empty() || wanted.is_empty() {
                continue;
            }
            let middle = blocks.start.midpoint(blocks.end);
            self.read(middle..middle + 1, &mut entries)?;
            let [first, last] = [0, entries.len() - 1].map(|at| Entry::decode(&entries[at]).hash);
            let below = |hash| wanted.partition_point(|it| it.0 < hash);
            let through = |hash| wanted.partition_point(|it| it.0 <= hash);
            for &(hash, number) in &wanted[below(first)..through(last)] {
                let start = entries.partition_point(|it| Entry::decode(it).hash < hash);
                let found = entries[start..].iter().map(Entry::decode).take_while(|it| it.hash == hash);
                found.for_each(|entry| visit(number, entry));
            }
            // The entries of one hash can span blocks.
            pending.push((middle + 1..blocks.end, &wanted[below(last)..]));
            pending.push((blocks.start..middle, &wanted[..through(first)]));
        }
        Ok(())
    }
}

/// Reads a run in order.
pub(super) struct Cursor {
    run: Arc<Run>,
    next_block: usize,
    entries: Vec<[u8; ENTRY_BYTES]>,
    next_entry: usize,
}

impl Cursor {
    pub(super) fn new(run: Arc<Run>) -> Self {
        Self { run, next_block: 0, entries: Vec::new(), next_entry: 0 }
    }

    pub(super) fn next(&mut self) -> Result<Option<Entry>, Failure> {
        let blocks = self.next_block..self.run.block_count().min(self.next_block + BUFFER_BLOCKS);
        if self.next_entry == self.entries.len() && !blocks.is_empty() {
            (self.next_block, self.next_entry) = (blocks.end, 0);
            self.run.read(blocks, &mut self.entries)?;
        }
        Ok(self.entries.get(self.next_entry).map(Entry::decode).inspect(|_| self.next_entry += 1))
    }
}

/// Builds a run from sorted entries.
pub(super) struct RunWriter {
    run: Run,
    buffer: Vec<u8>,
    written_bytes: usize,
}

impl RunWriter {
    /// Begins a run of `count` entries. It can wait for the disk.
    pub(super) fn new(context: &Context, salt: u64, count: usize) -> Result<Self, Failure> {
        let size_bytes = (count + count.div_ceil(BLOCK_ENTRIES)) * ENTRY_BYTES;
        let storage = if size_bytes <= context.memory_bytes / IN_MEMORY_DIVISOR {
            Storage::Memory(Vec::with_capacity(size_bytes))
        } else {
            Storage::File(context.host.temporary_file(size_bytes as u64).map_err(Failure::Write)?)
        };
        let run = Run { storage, salt, count: 0, files: BTreeMap::new() };
        Ok(Self { run, buffer: Vec::new(), written_bytes: 0 })
    }

    pub(super) fn push(&mut self, entry: Entry) -> Result<(), Failure> {
        self.buffer.extend_from_slice(entry.encode().as_flattened());
        self.run.count += 1;
        *self.run.files.entry(entry.file).or_default() += 1;
        if self.run.count.is_multiple_of(BLOCK_ENTRIES) {
            self.end_block();
        }
        if self.buffer.len() == BUFFER_BLOCKS * BLOCK_BYTES { self.flush() } else { Ok(()) }
    }

    fn end_block(&mut self) {
        let start = self.buffer.len() / BLOCK_BYTES * BLOCK_BYTES;
        let checksum = self.run.checksum(self.run.block_count() - 1, &self.buffer[start..]);
        self.buffer.extend(checksum.into_iter().chain([0; ENTRY_BYTES - 4]));
    }

    fn flush(&mut self) -> Result<(), Failure> {
        match &mut self.run.storage {
            Storage::Memory(all) => all.extend_from_slice(&self.buffer),
            Storage::File(file) => {
                file.write_all_at(&self.buffer, self.written_bytes as u64).map_err(Failure::Write)?;
            }
        }
        self.written_bytes += self.buffer.len();
        self.buffer.clear();
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Arc<Run>, Failure> {
        if !self.run.count.is_multiple_of(BLOCK_ENTRIES) {
            self.end_block();
        }
        self.flush().map(|()| Arc::new(self.run))
    }
}
