//! Data objects: unchanged batches, followed by a [`Trailer`] that indexes them.

use std::ops::Range;

use bytes::Bytes;
use chronik_protocol::records::BatchHeader;
use prost::Message;

use crate::envelope::{Magic, open, seal};
use crate::error::RemoteError;
use crate::manifest::{ObjectEntry, Span};

const MAGIC: Magic = *b"CHKT";

/// A block ends before the batch that would make it larger than this.
pub const BLOCK_BYTES: u64 = 1 << 20;

/// Consecutive batches that are verified and cached together.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Block {
    /// The offset after its last batch.
    #[prost(int64, tag = "1")]
    pub end_offset: i64,
    /// Its position in the object.
    #[prost(uint64, tag = "2")]
    pub position: u64,
    /// Its size.
    #[prost(uint64, tag = "3")]
    pub size_bytes: u64,
    /// The largest timestamp of its batches, or −1.
    #[prost(int64, tag = "4")]
    pub max_timestamp: i64,
    /// The CRC-32C of its bytes. A batch's own checksum omits its base offset and length.
    #[prost(fixed32, tag = "5")]
    pub crc: u32,
}

impl Block {
    /// Its bytes within the object.
    pub fn range(&self) -> Range<u64> {
        self.position..self.position.saturating_add(self.size_bytes)
    }

    /// Checks bytes that were read from the object `key`.
    pub fn verify(&self, key: &str, bytes: &[u8]) -> Result<(), RemoteError> {
        let is_intact = bytes.len() as u64 == self.size_bytes && crc32c::crc32c(bytes) == self.crc;
        is_intact.then_some(()).ok_or_else(|| RemoteError::corrupt(key, "the checksum of a block is wrong"))
    }
}

/// An aborted transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Aborted {
    /// The offset of its marker.
    #[prost(int64, tag = "1")]
    pub marker_offset: i64,
    /// Its producer.
    #[prost(int64, tag = "2")]
    pub producer_id: i64,
    /// The offset of its first record.
    #[prost(int64, tag = "3")]
    pub first_offset: i64,
}

/// The end of a data object.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Trailer {
    /// The blocks, in order and without gaps between their bytes.
    #[prost(message, repeated, tag = "1")]
    pub blocks: Vec<Block>,
    /// Every aborted transaction that overlaps the object, even if its marker comes later; sorted by marker.
    #[prost(message, repeated, tag = "2")]
    pub aborted: Vec<Aborted>,
}

impl Trailer {
    /// Verifies and decodes the bytes at [`ObjectEntry::trailer_range`] of the object `key`.
    pub fn decode(key: &str, entry: &ObjectEntry, bytes: &[u8]) -> Result<Self, RemoteError> {
        let trailer: Self = open(MAGIC, key, bytes)?;
        let follows = |pair: &[Block]| matches!(pair, [one, next] if one.range().end == next.position && one.end_offset < next.end_offset);
        let last = trailer.blocks.last().map(|last| (last.range().end, last.end_offset));
        let is_own = trailer.blocks.first().is_some_and(|first| first.position == 0)
            && trailer.blocks.windows(2).all(follows)
            && last == Some((entry.span.size_bytes, entry.span.end_offset));
        is_own
            .then_some(trailer)
            .ok_or_else(|| RemoteError::corrupt(key, "its index contradicts the manifest"))
    }
}

/// Indexes the batches of a new object.
#[derive(Default)]
pub struct ObjectBuilder {
    blocks: Vec<Block>,
    base_offset: i64,
    last_epoch: i32,
}

impl ObjectBuilder {
    /// Adds the next batch, which ends before `end_offset`.
    pub fn add(&mut self, header: &BatchHeader, end_offset: i64) {
        let size_bytes = header.size_bytes as u64;
        if self.blocks.is_empty() {
            self.base_offset = header.base_offset.get();
        }
        if self.blocks.last().is_none_or(|last| BLOCK_BYTES < last.size_bytes + size_bytes) {
            let position = self.blocks.last().map_or(0, |last| last.range().end);
            self.blocks.push(Block { position, max_timestamp: -1, ..Block::default() });
        }
        if let Some(block) = self.blocks.last_mut() {
            block.end_offset = end_offset;
            block.size_bytes += size_bytes;
            block.max_timestamp = block.max_timestamp.max(header.max_timestamp.get());
        }
        self.last_epoch = header.partition_leader_epoch.get();
    }

    /// Appends the trailer to `batches`, which are the bytes of the added batches. Returns `None` if there are none.
    /// Retention counts from `now_ms` if they have no timestamps.
    pub fn finish(
        mut self,
        name: String,
        mut batches: Vec<u8>,
        mut aborted: Vec<Aborted>,
        now_ms: i64,
    ) -> Option<(ObjectEntry, Bytes)> {
        for block in &mut self.blocks {
            let Range { start, end } = block.range();
            block.crc =
                crc32c::crc32c(batches.get(usize::try_from(start).ok()?..usize::try_from(end).ok()?)?);
        }
        let max_timestamp = self.blocks.iter().map(|block| block.max_timestamp).max()?;
        let span = Span {
            base_offset: self.base_offset,
            end_offset: self.blocks.last()?.end_offset,
            size_bytes: batches.len() as u64,
            max_timestamp,
            retention_ms: if max_timestamp < 0 { now_ms } else { max_timestamp },
        };
        aborted.sort_unstable();
        aborted.dedup();
        let trailer = seal(MAGIC, &Trailer { blocks: self.blocks, aborted });
        batches.reserve_exact(trailer.len());
        batches.extend_from_slice(&trailer);
        let entry =
            ObjectEntry { name, span, trailer_bytes: trailer.len() as u64, last_epoch: self.last_epoch };
        Some((entry, batches.into()))
    }
}
