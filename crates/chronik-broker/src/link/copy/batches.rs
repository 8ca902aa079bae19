//! Compares and inspects the batches of a mirror and of its source.
//!
//! A mirror is known to be a prefix of its source if its last batch is there too. A truncation at the source replaces
//! that batch with another, or removes it.

use bytes::BytesMut;
use chronik_log::{Log, ReadData, ReadRequest};
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchAttributes, BatchHeader, BatchIter, empty_batch};
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

/// The header of the local batch that contains an offset. `None` if that is deleted or compacted away.
pub(super) fn local_header(log: &Log, offset: Offset) -> Result<Option<BatchHeader>, String> {
    if offset < log.log_start_offset() {
        return Ok(None);
    }
    let unreadable =
        |cause: &dyn std::fmt::Display| format!("cannot read offset {offset} of the mirror: {cause}");
    let upper_bound_offset = log.log_end_offset();
    let request =
        ReadRequest { start_offset: offset, max_bytes: 1, at_least_one_batch: true, upper_bound_offset };
    let header = match log.read(request).map_err(|error| unreadable(&error))?.data {
        ReadData::Empty => return Ok(None),
        ReadData::Memory(batches) => BatchHeader::parse(batches.first().map_or(&[], |first| first)),
        ReadData::File(region) => {
            let mut bytes = [0; BATCH_HEADER_BYTES];
            let count =
                region.file.read_at(&mut bytes, region.position).map_err(|error| unreadable(&error))?;
            BatchHeader::parse(bytes.get(..count).unwrap_or_default())
        }
    };
    Ok(Some(header.map_err(|error| unreadable(&error))?).filter(|header| header.base_offset <= offset))
}

/// Whether compaction has removed records from a batch, or has rewritten it.
fn is_cleaned(header: &BatchHeader) -> bool {
    header.record_count <= header.last_offset_delta || header.attributes.has_delete_horizon()
}

/// Whether two headers belong to the same batch, of which either may be compacted.
pub(super) fn is_same(ours: &BatchHeader, theirs: &BatchHeader) -> bool {
    let identity =
        |it: &BatchHeader| (it.base_offset, it.last_offset_delta, it.producer_id, it.base_sequence);
    identity(ours) == identity(theirs) && (ours.crc == theirs.crc || is_cleaned(ours) || is_cleaned(theirs))
}

/// What the whole batches of a response show about the source's log.
#[derive(Default)]
pub(super) struct Inspection {
    /// Whether an offset before or between them has no batch.
    pub(super) has_gap: bool,
    /// Whether compaction has changed one of them.
    pub(super) has_cleaned_batch: bool,
    /// The offset after them.
    pub(super) end: Offset,
}

/// Inspects the batches that follow a log's end.
pub(super) fn inspect(batches: &[u8], mut end: Offset) -> Inspection {
    let mut found = Inspection::default();
    for batch in BatchIter::new(batches).map_while(Result::ok) {
        found.has_gap |= end < batch.header.base_offset;
        found.has_cleaned_batch |= is_cleaned(&batch.header);
        end = batch.header.last_offset().map_or(end, Offset::next);
    }
    Inspection { end, ..found }
}

/// A batch without records at an offset, which takes a log past the gap that the source ends with.
pub(super) fn filler(offset: Offset) -> BytesMut {
    empty_batch(&BatchHeader {
        base_offset: offset,
        size_bytes: BATCH_HEADER_BYTES,
        partition_leader_epoch: LeaderEpoch(0),
        crc: 0,
        attributes: BatchAttributes(0),
        last_offset_delta: 0,
        base_timestamp: TimestampMs::NONE,
        max_timestamp: TimestampMs::NONE,
        producer_id: ProducerId(-1),
        producer_epoch: ProducerEpoch(-1),
        base_sequence: -1,
        record_count: 0,
    })
}
