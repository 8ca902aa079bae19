//! Compares and inspects the batches of a mirror and of its source.
//!
//! A mirror is known to be a prefix of its source if its last batch is there too. A truncation at the source replaces
//! that batch with another, or removes it.

use bytes::BytesMut;
use chronik_protocol::records::{
    BATCH_HEADER_BYTES, BatchAttributes, BatchError, BatchHeader, BatchIter, Compression, empty_batch,
};
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

use crate::LinkError;

/// The header of the first batch of a converted response, if there is a whole one.
pub fn first_header(batches: &[u8]) -> Result<Option<BatchHeader>, LinkError> {
    match BatchHeader::parse(batches) {
        Ok(header) => Ok(Some(header).filter(|header| header.size_bytes <= batches.len())),
        Err(BatchError::Truncated { .. }) => Ok(None),
        Err(error) => Err(LinkError::InvalidBatch(error)),
    }
}

/// Whether compaction has removed records from a batch, or has rewritten it.
fn is_cleaned(header: &BatchHeader) -> bool {
    header.record_count <= header.last_offset_delta || header.attributes.has_delete_horizon()
}

/// Whether two headers belong to the same batch, of which either may be compacted.
pub(crate) fn is_same(ours: &BatchHeader, theirs: &BatchHeader, is_compacted: bool) -> bool {
    let identity = |it: &BatchHeader| (it.last_offset(), it.producer_id, it.base_sequence);
    if identity(ours) != identity(theirs) {
        return false;
    }
    // Formats 0 and 1 have no epoch. They have no base offset either, so compaction raises it.
    let is_converted = theirs.partition_leader_epoch == LeaderEpoch::NONE;
    if ours.base_offset != theirs.base_offset {
        return is_converted && is_compacted && ours.base_offset < theirs.base_offset;
    }
    // The source's cleaner may have converted it too, with another compressor.
    let is_recompressed = is_converted
        && is_compacted
        && theirs.attributes.compression() != Some(Compression::None)
        && ours.max_timestamp == theirs.max_timestamp;
    ours.crc == theirs.crc || is_cleaned(ours) || is_cleaned(theirs) || is_recompressed
}

/// What the whole batches of a response show about the source's log.
#[derive(Default)]
pub(crate) struct Inspection {
    /// Whether an offset before or between them has no batch.
    pub(crate) has_gap: bool,
    /// Whether compaction has changed one of them.
    pub(crate) has_cleaned_batch: bool,
    /// The offset after them.
    pub(crate) end: Offset,
}

/// Inspects the batches that follow a log's end.
pub(crate) fn inspect(batches: &[u8], mut end: Offset) -> Inspection {
    let mut found = Inspection::default();
    for batch in BatchIter::new(batches).map_while(Result::ok) {
        found.has_gap |= end < batch.header.base_offset;
        found.has_cleaned_batch |= is_cleaned(&batch.header);
        end = batch.header.last_offset().map_or(end, Offset::next);
    }
    Inspection { end, ..found }
}

/// A batch without records at an offset, which takes a log past the gap that the source ends with.
pub fn filler(offset: Offset) -> BytesMut {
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
