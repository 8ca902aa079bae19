//! Chunks: consecutive blocks that one GET has fetched. They share a buffer, so they are cached and evicted together.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::records::BatchHeader;

use crate::error::RemoteError;
use crate::manifest::ObjectEntry;
use crate::object::{Aborted, Block, Trailer};

/// The minimum distance between the batches that a chunk indexes. A read parses the headers between two of them.
const MARK_INTERVAL_BYTES: usize = 4096;

/// The blocks of a chunk, with all that a read needs from their trailer.
pub(super) struct Plan {
    pub(super) object: Arc<str>,
    /// Within an object, these start where those of the previous block end.
    pub(super) offsets: Range<i64>,
    pub(super) aborted: Box<[Aborted]>,
    pub(super) size_bytes: u64,
    blocks: Box<[Block]>,
}

impl Plan {
    /// Takes the first block that ends after the start of `offsets`, and the following ones that start within `offsets`
    /// and fit into `max_bytes`.
    pub(super) fn new(
        object: &ObjectEntry,
        trailer: &Trailer,
        offsets: Range<i64>,
        max_bytes: u64,
    ) -> Option<Self> {
        let skipped_count = trailer.blocks.partition_point(|it| it.end_offset <= offsets.start);
        let (before, rest) = trailer.blocks.split_at(skipped_count);
        let position = rest.first()?.position;
        let takes_next = |pair: &&[Block]| matches!(pair, [one, next] if one.end_offset < offsets.end && next.range().end - position <= max_bytes);
        let blocks = rest.get(..=rest.windows(2).take_while(takes_next).count())?;
        let last = blocks.last()?;
        let offsets = before.last().map_or(object.span.base_offset, |it| it.end_offset)..last.end_offset;
        Some(Self {
            object: object.name.as_str().into(),
            aborted: overlapping(&trailer.aborted, offsets.clone()).collect(),
            offsets,
            size_bytes: last.range().end - position,
            blocks: blocks.into(),
        })
    }

    /// Its bytes within the object.
    pub(super) fn range(&self) -> Range<u64> {
        let position = self.blocks.first().map_or(0, |first| first.position);
        position..position + self.size_bytes
    }

    /// The memory of the downloaded chunk.
    pub(super) fn memory_bytes(&self) -> u64 {
        let mark_bytes = (self.size_bytes / MARK_INTERVAL_BYTES as u64 + 1) * size_of::<Mark>() as u64;
        let list_bytes = size_of_val(&*self.aborted) + size_of_val(&*self.blocks);
        self.size_bytes.saturating_add(mark_bytes + list_bytes as u64)
    }
}

/// The transactions of a list that overlap some offsets.
pub(super) fn overlapping(aborted: &[Aborted], offsets: Range<i64>) -> impl Iterator<Item = Aborted> {
    aborted
        .iter()
        .copied()
        .filter(move |it| it.first_offset < offsets.end && offsets.start <= it.marker_offset)
}

/// A batch within a buffer.
pub(super) struct Located {
    pub(super) header: BatchHeader,
    pub(super) range: Range<usize>,
    pub(super) end_offset: i64,
}

/// The whole batches of a buffer, from a position on.
pub(super) fn batches(bytes: &[u8], mut position: usize) -> impl Iterator<Item = Located> {
    std::iter::from_fn(move || {
        let header = BatchHeader::parse(bytes.get(position..)?).ok()?;
        let range = position..position.checked_add(header.size_bytes).filter(|&end| end <= bytes.len())?;
        position = range.end;
        Some(Located { end_offset: header.last_offset()?.get().checked_add(1)?, header, range })
    })
}

/// The start of a batch.
struct Mark {
    base_offset: i64,
    position: usize,
}

/// Verified blocks.
pub(super) struct Chunk {
    pub(super) plan: Arc<Plan>,
    bytes: Bytes,
    marks: Box<[Mark]>,
}

impl Chunk {
    /// Checks bytes that were read from the object `key`, and indexes their batches.
    pub(super) fn verify(key: &str, plan: Arc<Plan>, bytes: Bytes) -> Result<Self, RemoteError> {
        let wrong_size = || RemoteError::corrupt(key, "a read returned the wrong number of bytes");
        let mut rest = &bytes[..];
        for block in &plan.blocks {
            let size_bytes = usize::try_from(block.size_bytes).map_err(|_| wrong_size())?;
            block.verify(key, rest.split_off(..size_bytes).ok_or_else(wrong_size)?)?;
        }
        if !rest.is_empty() {
            return Err(wrong_size());
        }
        let (mut marks, mut end) = (Vec::<Mark>::new(), (0, plan.offsets.start));
        for Located { header, range, end_offset } in batches(&bytes, 0) {
            let base_offset = header.base_offset.get();
            if base_offset < end.1 || end_offset <= base_offset {
                break;
            }
            if marks.last().is_none_or(|last| last.position + MARK_INTERVAL_BYTES <= range.start) {
                marks.push(Mark { base_offset, position: range.start });
            }
            end = (range.end, end_offset);
        }
        if end != (bytes.len(), plan.offsets.end) {
            return Err(RemoteError::corrupt(key, "its batches contradict its index"));
        }
        Ok(Self { plan, bytes, marks: marks.into() })
    }

    /// The whole batches that fit into `max_bytes`, from the first that ends after `offset`, and their offsets.
    pub(super) fn slice(
        &self,
        offset: i64,
        max_bytes: usize,
        at_least_one_batch: bool,
    ) -> Option<(Bytes, Range<i64>)> {
        let from = self.last_mark(|mark| mark.base_offset <= offset);
        let first = batches(&self.bytes, from).find(|batch| offset < batch.end_offset)?;
        let (start, base_offset) = (first.range.start, first.header.base_offset.get());
        let limit = start.saturating_add(max_bytes);
        let from = self.last_mark(|mark| mark.position <= limit);
        // The batch at a mark may be too large, in which case the read ends with the batch before that mark.
        let from = self.last_mark(|mark| mark.position < from).max(start);
        let last = batches(&self.bytes, from).take_while(|batch| batch.range.end <= limit).last();
        let last = last.or(at_least_one_batch.then_some(first))?;
        Some((self.bytes.slice(start..last.range.end), base_offset..last.end_offset))
    }

    /// The position of the last mark that satisfies a condition, or 0.
    fn last_mark(&self, is_before: impl Fn(&Mark) -> bool) -> usize {
        let (before, _) = self.marks.split_at(self.marks.partition_point(is_before));
        before.last().map_or(0, |mark| mark.position)
    }
}
