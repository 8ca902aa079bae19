//! Removes the keys, values and headers from the response to a fetch that only counts records. Its client then reads
//! nothing, so the fetch needs no audit event.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_log::ReadData;
use chronik_protocol::fetch::FetchResponse;
use chronik_protocol::records::{
    BATCH_HEADER_BYTES, BatchBuilder, BatchHeader, BatchOptions, CRC_COVERS_FROM, Compression,
    LOG_OVERHEAD_BYTES, RECORDS_INFLATED_BYTES_MAX, RecordIter,
};
use chronik_types::{ErrorCode, Offset};

use super::read::Outcome;
use super::respond::RecordData;
use crate::fetch_session::Target;
use crate::partition::Partition;
use crate::partition_reader::Batches;
use crate::reply::RecordLease;

/// The size after which a response gets no further outline.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// The batches that one partition of the response has.
pub(super) struct Original {
    partition: Arc<Partition>,
    data: ReadData,
    offsets: Range<Offset>,
    _lease: Option<RecordLease>,
}

impl Original {
    /// Takes the batches out of a read.
    pub(super) fn take(target: &Target, outcome: &mut Outcome) -> Option<Self> {
        Some(Self {
            partition: target.partition.clone().ok()?,
            data: std::mem::replace(&mut outcome.data, ReadData::Empty),
            offsets: outcome.offsets.clone(),
            _lease: outcome.lease.take(),
        })
    }
}

/// Adds the outlines of each partition's batches. It reads files, so it must not run on a network thread.
pub(super) fn add(response: &mut FetchResponse<RecordData>, originals: Vec<Option<Original>>) {
    let mut left_bytes = RESPONSE_BYTES_MAX;
    let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    for (partition, original) in partitions.zip(originals) {
        let Some(original) = original.filter(|_| 0 < left_bytes) else { continue };
        let (mut outlines, mut is_readable) = (BytesMut::new(), true);
        let batches = Batches { data: &original.data, offsets: original.offsets, aborted: &[] };
        let visited = batches.visit(&original.partition, |batch| {
            let bytes = BatchHeader::parse(batch.bytes).ok().and_then(|header| outline(&header, batch.bytes));
            is_readable = bytes.is_some();
            outlines.extend_from_slice(&bytes.unwrap_or_default());
            is_readable && outlines.len() < left_bytes
        });
        left_bytes = left_bytes.saturating_sub(outlines.len());
        if visited.is_ok() && is_readable {
            partition.records.push(RecordData::Memory(outlines.freeze()));
        } else {
            partition.error_code = ErrorCode::KafkaStorageError;
        }
    }
}

/// A marker stays as it is. Of other batches only the header remains, and after a compaction each record's offset.
fn outline(header: &BatchHeader, batch: &[u8]) -> Option<Bytes> {
    if header.attributes.is_control() {
        return Some(Bytes::copy_from_slice(batch));
    }
    if header.record_count <= 0 || header.last_offset_delta < header.record_count {
        let mut bytes = BytesMut::from(batch.get(..BATCH_HEADER_BYTES)?);
        let length = u32::try_from(BATCH_HEADER_BYTES - LOG_OVERHEAD_BYTES).ok()?;
        bytes[LOG_OVERHEAD_BYTES - 4..LOG_OVERHEAD_BYTES].copy_from_slice(&length.to_be_bytes());
        // The checksum would reveal a short record.
        bytes[CRC_COVERS_FROM - 4..CRC_COVERS_FROM].fill(0);
        return Some(bytes.freeze());
    }
    let mut records = RecordIter::new(batch, RECORDS_INFLATED_BYTES_MAX).ok()?;
    let mut builder =
        BatchBuilder::new(BatchOptions { compression: Compression::None, ..BatchOptions::like(header) });
    while let Some(record) = records.next_record().ok()? {
        builder.append_at(record.offset, record.timestamp, None, None, &[]).ok()?;
    }
    Some(builder.finish_at(header.last_offset()?).ok()?.freeze())
}

#[cfg(test)]
mod tests {
    use chronik_types::TimestampMs;

    use super::*;

    #[test]
    fn outline_keeps_the_offsets_and_nothing_of_the_records() {
        for offsets in [&[0, 1, 2][..], &[0, 2]] {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            for offset in offsets {
                builder
                    .append_at(Offset(*offset), TimestampMs(1), Some(b"secret"), Some(b"secret"), &[])
                    .unwrap();
            }
            let batch = builder.finish().unwrap();
            let header = BatchHeader::parse(&batch).unwrap();
            let bytes = outline(&header, &batch).unwrap();
            let kept = BatchHeader::parse(&bytes).unwrap();
            assert_eq!((kept.record_count, kept.last_offset_delta), (header.record_count, 2));
            assert!(kept.size_bytes == bytes.len() && kept.crc != header.crc);
            assert!(!bytes.windows(6).any(|it| it == b"secret"));
        }
    }
}
