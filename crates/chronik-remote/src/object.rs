//! Data objects: unchanged batches, followed by a [`Trailer`] that indexes them.

use std::ops::Range;

use bytes::Bytes;
use chronik_metadata::RemoteContents;
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchAttributes, BatchHeader, BatchIter, empty_batch};
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};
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
        let is_intact = bytes.len() as u64 == self.size_bytes && chronik_types::crc32c(bytes) == self.crc;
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

impl ObjectEntry {
    /// Checks all bytes of the object `key`.
    pub fn verify(&self, key: &str, bytes: &[u8]) -> Result<(), RemoteError> {
        let part = |range: Range<u64>| {
            bytes.get(usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?)
        };
        let trailer = Trailer::decode(key, self, part(self.trailer_range()).unwrap_or_default())?;
        trailer.blocks.iter().try_for_each(|block| block.verify(key, part(block.range()).unwrap_or_default()))
    }

    /// Derives the entry of the object `key` from its bytes, and checks them.
    pub(crate) fn describe(key: &str, name: &str, bytes: &[u8], now_ms: i64) -> Result<Self, RemoteError> {
        let mut builder = ObjectBuilder::default();
        // The trailer's magic number is no possible base offset.
        for batch in
            BatchIter::new(bytes).map_while(Result::ok).take_while(|it| !it.bytes.starts_with(&MAGIC))
        {
            let end_offset = batch.header.last_offset().and_then(|last| last.get().checked_add(1));
            builder.add(
                &batch.header,
                end_offset.ok_or_else(|| RemoteError::corrupt(key, "a batch is invalid"))?,
            );
        }
        let span = builder.span(now_ms).ok_or_else(|| RemoteError::corrupt(key, "it has no batch"))?;
        let trailer_bytes = (bytes.len() as u64).saturating_sub(span.size_bytes);
        let entry = Self { name: name.to_owned(), span, trailer_bytes, last_epoch: builder.last_epoch };
        entry.verify(key, bytes).map(|()| entry)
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
    /// Covers uploaded offsets with empty batches, such as compaction leaves, and returns their bytes too. They have their
    /// leader epochs in `contents`, or `earlier_epoch` if these are forgotten.
    pub fn without_records(
        offsets: Range<i64>,
        contents: &RemoteContents,
        earlier_epoch: LeaderEpoch,
    ) -> (Self, Vec<u8>) {
        let (mut builder, mut batches, mut next) = (Self::default(), Vec::new(), offsets.start);
        while next < offsets.end {
            let epoch_end = contents.epochs.iter().map(|it| it.start_offset).find(|start| next < *start);
            let count =
                i32::try_from(epoch_end.unwrap_or(i64::MAX).min(offsets.end) - next).unwrap_or(i32::MAX);
            let header = BatchHeader {
                base_offset: Offset(next),
                size_bytes: BATCH_HEADER_BYTES,
                partition_leader_epoch: contents.epoch_at(next).unwrap_or(earlier_epoch),
                crc: 0,
                attributes: BatchAttributes(0),
                last_offset_delta: count - 1,
                base_timestamp: TimestampMs::NONE,
                max_timestamp: TimestampMs::NONE,
                producer_id: ProducerId::NONE,
                producer_epoch: ProducerEpoch::NONE,
                base_sequence: -1,
                record_count: 0,
            };
            next += i64::from(count);
            builder.add(&header, next);
            batches.extend_from_slice(&empty_batch(&header));
        }
        (builder, batches)
    }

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
                chronik_types::crc32c(batches.get(usize::try_from(start).ok()?..usize::try_from(end).ok()?)?);
        }
        let span = self.span(now_ms)?;
        aborted.sort_unstable();
        aborted.dedup();
        let trailer = seal(MAGIC, &Trailer { blocks: self.blocks, aborted });
        batches.reserve_exact(trailer.len());
        batches.extend_from_slice(&trailer);
        let entry =
            ObjectEntry { name, span, trailer_bytes: trailer.len() as u64, last_epoch: self.last_epoch };
        Some((entry, batches.into()))
    }

    fn span(&self, now_ms: i64) -> Option<Span> {
        let (last, max_timestamp) =
            (self.blocks.last()?, self.blocks.iter().map(|block| block.max_timestamp).max()?);
        Some(Span {
            base_offset: self.base_offset,
            end_offset: last.end_offset,
            size_bytes: last.range().end,
            max_timestamp,
            retention_ms: if max_timestamp < 0 { now_ms } else { max_timestamp },
        })
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::records::{BatchBuilder, BatchOptions};
    use chronik_types::{LeaderEpoch, Offset, TimestampMs};

    use super::*;
    use crate::envelope::tests::{assert_damage_is_detected, hex};

    const ABORTED: Aborted = Aborted { marker_offset: 20, producer_id: 7, first_offset: 11 };

    /// An object of batches with the given contents and timestamps. Each has two offsets, from 10 on.
    fn build(batches: &[(&[u8], i64)], aborted: Vec<Aborted>) -> (ObjectEntry, Bytes) {
        let mut template = BatchBuilder::new(BatchOptions::default());
        template.append(TimestampMs(0), None, None, &[]).unwrap();
        let template = BatchHeader::parse(&template.finish().unwrap()).unwrap();
        let (mut builder, mut all) = (ObjectBuilder::default(), Vec::new());
        for (index, &(bytes, timestamp)) in (0..).zip(batches) {
            let offset = 10 + 2 * i64::from(index);
            let header = BatchHeader {
                base_offset: Offset(offset),
                size_bytes: bytes.len(),
                max_timestamp: TimestampMs(timestamp),
                partition_leader_epoch: LeaderEpoch(index),
                ..template
            };
            builder.add(&header, offset + 2);
            all.extend_from_slice(bytes);
        }
        builder.finish("name".to_owned(), all, aborted, 777).unwrap()
    }

    fn part(bytes: &[u8], range: Range<u64>) -> &[u8] {
        &bytes[usize::try_from(range.start).unwrap()..usize::try_from(range.end).unwrap()]
    }

    #[test]
    fn object_has_stable_bytes_and_detects_damage() {
        let (entry, bytes) = build(&[(b"abcd", -1)], vec![ABORTED]);
        let (batches, trailer) = bytes.split_at(4);
        assert_eq!((batches, trailer), (&b"abcd"[..], part(&bytes, entry.trailer_range())));
        assert_eq!(
            hex(trailer),
            "43484b5400000001f1e7e29d0a14080c180420ffffffffffffffffff012d310ac892120608141007180b"
        );
        assert_damage_is_detected(trailer, |bytes| Trailer::decode("key", &entry, bytes));
        let block = Trailer::decode("key", &entry, trailer).unwrap().blocks[0];
        assert_damage_is_detected(batches, |bytes| block.verify("key", bytes));
    }

    #[test]
    fn blocks_end_between_batches_and_a_large_batch_has_its_own() {
        let (half, large) = (vec![1; 1 << 19], vec![2; 3 << 19]);
        let earlier = Aborted { marker_offset: 13, ..ABORTED };
        let batches: [(&[u8], i64); 5] = [(&half, 9), (&half, 4), (b"x", 3), (&large, 30), (b"y", 8)];
        let (entry, bytes) = build(&batches, vec![ABORTED, earlier, ABORTED]);
        let size_bytes = (5 << 19) + 2;
        assert_eq!(
            entry.span,
            Span { base_offset: 10, end_offset: 20, size_bytes, max_timestamp: 30, retention_ms: 30 }
        );
        assert_eq!(entry.last_epoch, 4);
        let trailer = Trailer::decode("key", &entry, part(&bytes, entry.trailer_range())).unwrap();
        let blocks: Vec<_> =
            trailer.blocks.iter().map(|it| (it.end_offset, it.size_bytes, it.max_timestamp)).collect();
        assert_eq!(blocks, [(14, BLOCK_BYTES, 9), (16, 1, 3), (18, 3 << 19, 30), (20, 1, 8)]);
        assert_eq!(trailer.aborted, [earlier, ABORTED]);
        for block in trailer.blocks {
            block.verify("key", part(&bytes, block.range())).unwrap();
        }
    }

    #[test]
    fn retention_counts_from_the_upload_if_there_is_no_timestamp() {
        let span = build(&[(b"abcd", -1)], Vec::new()).0.span;
        assert_eq!((span.max_timestamp, span.retention_ms), (-1, 777));
    }

    #[test]
    fn no_object_is_built_without_batches() {
        assert_eq!(ObjectBuilder::default().finish("name".to_owned(), Vec::new(), Vec::new(), 0), None);
    }

    #[test]
    fn trailer_that_contradicts_its_entry_is_rejected() {
        let entry = build(&[(b"abcd", 1)], Vec::new()).0;
        let block =
            |position, size_bytes, end_offset| Block { end_offset, position, size_bytes, ..Block::default() };
        let decode =
            |blocks| Trailer::decode("key", &entry, &seal(MAGIC, &Trailer { blocks, aborted: Vec::new() }));
        assert!(decode(vec![block(0, 1, 11), block(1, 3, 12)]).is_ok());
        for blocks in [
            vec![],
            vec![block(1, 3, 12)],
            vec![block(0, 5, 12)],
            vec![block(0, 4, 13)],
            vec![block(0, 1, 11), block(2, 2, 12)],
            vec![block(0, 1, 12), block(1, 3, 12)],
        ] {
            assert!(decode(blocks.clone()).is_err(), "{blocks:?}");
        }
    }
}
