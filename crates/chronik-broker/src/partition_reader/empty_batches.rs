//! Hides empty batches from consumers that cannot read them (ADR 109).
//!
//! Compaction leaves batches without records: a producer's last ones, and the last one of a cleaned range. kafka-go
//! panics at two of them in a row. If a response has no other batch, kafka-go goes back to offset 1, and kafkajs repeats
//! the fetch indefinitely. A batch whose remaining records all precede the fetch offset stalls kafka-go too, so it
//! counts as empty. kafka-python with `read_committed` fails at an empty transaction marker.

use bytes::Bytes;
use chronik_log::{FileRegion, ReadData, ReadRequest};
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchError, BatchHeader, RecordIter};
use chronik_types::{ErrorCode, Offset};

use super::batches::VerifiedBatch;
use super::{PartitionReader, Records};
use crate::reply::ResponsePart;

/// The maximum size of the empty batches that one read passes, which is about 137,000 of them.
const SKIPPED_BYTES_MAX: u64 = 8 << 20;
/// The minimum size of a read that follows one with only empty batches.
const SKIP_READ_BYTES_MIN: usize = 64 << 10;
/// The maximum number of file regions that one partition puts into a response.
const REGIONS_MAX: usize = 256;
/// How far a batch is decompressed in the search for a record at the fetch offset.
const INFLATED_BYTES_MAX: usize = 16 << 20;

/// The batches of a read that go into the response.
#[derive(Default)]
pub(crate) struct Selection {
    /// If there are any, they replace the read's file region.
    pub(crate) regions: Vec<FileRegion>,
    /// Whether it is one empty batch, which only moves the consumer's position.
    pub(crate) is_empty_batch: bool,
}

impl PartitionReader<'_> {
    /// Like [`read`](Self::read), but leaves out empty batches. If no other batch follows, it returns the last one, so
    /// that the consumer can reach the end of the partition.
    pub(crate) fn read_nonempty(
        &self,
        request: ReadRequest,
        selection: &mut Selection,
    ) -> Result<Option<Records>, ErrorCode> {
        let log = self.partition.log();
        let is_compacted = log.cleaned_up_to().is_some() || log.config().cleanup_policy.compact;
        let (mut next, mut skipped_bytes) = (request, 0);
        loop {
            let Some(mut records) = self.read(next)? else { return Ok(None) };
            let len_bytes = records.read.len_bytes;
            // In other logs, an empty batch stands for lost records, and matters only if the read has no other.
            let may_have_empty = is_compacted || len_bytes.is_multiple_of(BATCH_HEADER_BYTES as u64);
            if len_bytes == 0 || !may_have_empty && skipped_bytes == 0 {
                return records.verified(self.partition).map(Some);
            }
            let selected = self.select(&mut records, &request)?;
            skipped_bytes += len_bytes;
            next.start_offset = records.read.next_offset;
            next.max_bytes = request.max_bytes.max(SKIP_READ_BYTES_MIN);
            if !selected.is_empty_batch
                || SKIPPED_BYTES_MAX <= skipped_bytes
                || request.upper_bound_offset <= next.start_offset
                || log.ends_in_gap_from(next.start_offset)
            {
                *selection = selected;
                return Ok(Some(records));
            }
        }
    }

    /// Narrows a read to the batches that have records and fit into the request, or else to one empty batch.
    fn select(&self, records: &mut Records, request: &ReadRequest) -> Result<Selection, ErrorCode> {
        let (mut kept, mut kept_bytes, mut last_empty) = (Parts::default(), 0, None);
        let (mut next_offset, mut is_cut) = (records.start_offset, false);
        let visited = records.batches().visit(self.partition, |batch| {
            let (last, len_bytes) = (batch.last, batch.bytes.len());
            if has_records_from(&batch, request.start_offset).unwrap_or(true) {
                let fits = kept_bytes + len_bytes <= request.max_bytes
                    || kept_bytes == 0 && request.at_least_one_batch;
                is_cut = !fits || !kept.push(batch.part);
                kept_bytes += if is_cut { 0 } else { len_bytes };
            } else {
                last_empty = BatchHeader::parse(batch.bytes).ok();
            }
            if !is_cut {
                next_offset = Offset(last).next();
            }
            !is_cut
        });
        if kept_bytes == 0 {
            visited?;
        }
        if let Some(empty) = last_empty.filter(|_| kept_bytes == 0 && !is_cut) {
            // Unlike the stored batch, this one is never a marker.
            *records = self.placeholder(empty.base_offset..next_offset, empty.partition_leader_epoch);
            return Ok(Selection { regions: Vec::new(), is_empty_batch: true });
        }
        let read = &mut records.read;
        (read.len_bytes, read.next_offset) = (kept_bytes as u64, next_offset);
        if kept.regions.is_empty() {
            read.data = if kept_bytes == 0 { ReadData::Empty } else { ReadData::Memory(kept.batches) };
        }
        Ok(Selection { regions: kept.regions, is_empty_batch: false })
    }
}

/// Batches from memory, or regions of one file.
#[derive(Default)]
struct Parts {
    batches: Vec<Bytes>,
    regions: Vec<FileRegion>,
}

impl Parts {
    /// Adds a batch, unless that needs too many regions.
    fn push(&mut self, part: ResponsePart) -> bool {
        match part {
            ResponsePart::Bytes(batch) => self.batches.push(batch),
            ResponsePart::File { file, position, len_bytes } => {
                let adjacent =
                    self.regions.last_mut().filter(|last| last.position + last.len_bytes == position);
                if let Some(last) = adjacent {
                    last.len_bytes += len_bytes;
                } else if self.regions.len() < REGIONS_MAX {
                    self.regions.push(FileRegion::new(file, position, len_bytes));
                } else {
                    return false;
                }
            }
        }
        true
    }
}

/// Whether a batch has a record at or after `offset`. It reads the records only if the offset is within a compacted
/// batch.
fn has_records_from(batch: &VerifiedBatch<'_>, offset: Offset) -> Result<bool, BatchError> {
    let header = BatchHeader::parse(batch.bytes)?;
    if header.record_count == 0
        || offset <= header.base_offset
        || header.last_offset_delta < header.record_count
    {
        return Ok(header.record_count != 0);
    }
    let mut records = RecordIter::new(batch.bytes, INFLATED_BYTES_MAX)?;
    while let Some(record) = records.next_record()? {
        if offset <= record.offset {
            return Ok(true);
        }
    }
    Ok(false)
}
