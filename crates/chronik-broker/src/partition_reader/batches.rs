//! Visits the batches of a read, for callers that act on their contents. Batches from a file are verified first.
//!
//! A fetch sends a file region unread, unless it [is from the disk](FileRegion::is_from_disk) (ADR 15).

use std::ops::Range;
use std::sync::Arc;

use chronik_log::{AbortedTransaction, FileRegion, ReadData, has_visible_records};
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchHeader};
use chronik_types::{ErrorCode, Offset};

use super::Records;
use crate::partition::Partition;
use crate::reply::ResponsePart;

/// The size of the chunks in which small batches are read from a file.
const CHUNK_BYTES: usize = 64 << 10;

/// One intact batch.
pub(crate) struct VerifiedBatch<'a> {
    pub(crate) first: i64,
    /// The last offset, inclusive.
    pub(crate) last: i64,
    /// Whether it has records for applications at the reader's isolation level.
    pub(crate) is_visible: bool,
    pub(crate) bytes: &'a [u8],
    /// The same bytes for a response, without a copy.
    pub(crate) part: ResponsePart,
}

/// The batches of a read.
pub(crate) struct Batches<'a> {
    pub(crate) data: &'a ReadData,
    /// The offsets that the read covers.
    pub(crate) offsets: Range<Offset>,
    pub(crate) aborted: &'a [AbortedTransaction],
}

impl Records {
    pub(crate) fn batches(&self) -> Batches<'_> {
        Batches {
            data: &self.read.data,
            offsets: self.start_offset..self.read.next_offset,
            aborted: &self.aborted,
        }
    }

    /// Verifies batches from the disk, and ends the read before a corrupt one. Fails if that is the first.
    pub(crate) fn verified(mut self, partition: &Partition) -> Result<Self, ErrorCode> {
        if !matches!(&self.read.data, ReadData::File(region) if region.is_from_disk) {
            return Ok(self);
        }
        let (mut len_bytes, mut next_offset) = (0, self.start_offset);
        let visited = self.batches().visit(partition, |batch| {
            (len_bytes, next_offset) = (len_bytes + batch.bytes.len() as u64, Offset(batch.last).next());
            true
        });
        match (visited, &mut self.read.data) {
            (Err(error), _) if len_bytes == 0 => return Err(error),
            (Err(_), ReadData::File(region)) => {
                (region.len_bytes, self.read.len_bytes, self.read.next_offset) =
                    (len_bytes, len_bytes, next_offset);
            }
            _ => {}
        }
        Ok(self)
    }
}

impl Batches<'_> {
    /// Calls `visit` for each batch, until it returns false. Fails at a corrupt batch, and requests its repair.
    pub(crate) fn visit(
        &self,
        partition: &Partition,
        mut visit: impl FnMut(VerifiedBatch<'_>) -> bool,
    ) -> Result<(), ErrorCode> {
        let mut next_offset = self.offsets.start;
        let visited = self.visit_intact(|batch| {
            next_offset = Offset(batch.last).next();
            visit(batch)
        });
        visited.ok_or_else(|| {
            if matches!(self.data, ReadData::File(_)) {
                partition.log().report_suspected_corruption(next_offset);
            }
            ErrorCode::KafkaStorageError
        })
    }

    fn visit_intact(&self, mut visit: impl FnMut(VerifiedBatch<'_>) -> bool) -> Option<()> {
        let mut previous_last = None;
        // The checksum does not cover the base offset.
        let mut check_and_visit = |header: &BatchHeader, bytes: &[u8], part| {
            let (first, last) = (header.base_offset, header.last_offset()?);
            let is_in_order = (self.offsets.start.max(first)..self.offsets.end).contains(&last)
                && previous_last.replace(last) < Some(first);
            let is_visible = has_visible_records(header, self.aborted);
            is_in_order.then(|| {
                visit(VerifiedBatch { first: first.get(), last: last.get(), is_visible, bytes, part })
            })
        };
        match self.data {
            ReadData::Empty => {}
            ReadData::Memory(chunks) => {
                for chunk in chunks {
                    let mut rest = &chunk[..];
                    while !rest.is_empty() {
                        let header = BatchHeader::parse(rest).ok()?;
                        let (bytes, after) = rest.split_at_checked(header.size_bytes)?;
                        if !check_and_visit(&header, bytes, ResponsePart::Bytes(chunk.slice_ref(bytes)))? {
                            return Some(());
                        }
                        rest = after;
                    }
                }
            }
            ReadData::File(region) => {
                let mut reader = BatchReader { region, chunk: Vec::new(), chunk_position: 0 };
                let (mut position, mut next_offset) = (region.position, self.offsets.start);
                while position < region.position + region.len_bytes {
                    let (header, bytes) = reader.batch_at(position, next_offset)?;
                    let len_bytes = bytes.len() as u64;
                    let part = ResponsePart::File { file: Arc::clone(&region.file), position, len_bytes };
                    if !check_and_visit(&header, bytes, part)? {
                        break;
                    }
                    (position, next_offset) = (position + len_bytes, header.last_offset()?.next());
                }
            }
        }
        Some(())
    }
}

/// Reads and verifies the batches of a file region in ascending order, several at a time if they are small.
struct BatchReader<'a> {
    region: &'a FileRegion,
    chunk: Vec<u8>,
    chunk_position: u64,
}

impl BatchReader<'_> {
    /// The batch at a position, if it is within the region and its checksum is right. If it starts after `offset`, the
    /// next batch must not overlap it.
    fn batch_at(&mut self, position: u64, offset: Offset) -> Option<(BatchHeader, &[u8])> {
        let header = BatchHeader::parse(self.bytes_at(position, BATCH_HEADER_BYTES)?).ok()?;
        let is_last = self.region.position + self.region.len_bytes <= position + header.size_bytes as u64;
        let next_bytes = if offset < header.base_offset && !is_last { BATCH_HEADER_BYTES } else { 0 };
        let (bytes, next) =
            self.bytes_at(position, header.size_bytes + next_bytes)?.split_at_checked(header.size_bytes)?;
        header.check_crc(bytes).ok()?;
        let is_overlapped =
            BatchHeader::parse(next).is_ok_and(|next| Some(next.base_offset) <= header.last_offset());
        (!is_overlapped).then_some((header, bytes))
    }

    fn bytes_at(&mut self, position: u64, length: usize) -> Option<&[u8]> {
        if self.chunk_position + (self.chunk.len() as u64) < position + length as u64 {
            let rest = self.region.position + self.region.len_bytes - position;
            self.chunk.resize(usize::try_from(rest).ok()?.min(length.max(CHUNK_BYTES)), 0);
            self.chunk_position = position;
            let mut filled = 0;
            while filled < self.chunk.len() {
                let read =
                    self.region.file.read_at(&mut self.chunk[filled..], position + filled as u64).ok()?;
                filled += Some(read).filter(|read| 0 < *read)?;
            }
        }
        self.chunk.get(usize::try_from(position - self.chunk_position).ok()?..)?.get(..length)
    }
}
