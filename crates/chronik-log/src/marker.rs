//! Parses the commit and abort markers that end transactions.

use chronik_protocol::records::{BatchHeader, CRC_COVERS_FROM, EndTxnMarker, RecordIter};

/// The maximum size of a marker. A control batch has one small record.
const MARKER_BYTES_MAX: usize = 4096;
/// The size of the batch in which Chronik and Kafka store a marker.
pub(crate) const MARKER_BYTES: usize = 78;

/// Flips the one bit with which a small batch matches its checksum, and returns the header. CRC-32C identifies that bit.
pub(crate) fn correct_flipped_bit(batch: &mut [u8]) -> Option<BatchHeader> {
    for bit in CRC_COVERS_FROM * 8..batch.len() * 8 {
        *batch.get_mut(bit / 8)? ^= 1 << (bit % 8);
        if let Ok(header) = BatchHeader::parse(batch)
            && header.check_crc(batch).is_ok()
        {
            return Some(header);
        }
        *batch.get_mut(bit / 8)? ^= 1 << (bit % 8);
    }
    None
}

/// Returns the marker in a control batch. Returns `None` for a data batch or a control batch without a marker.
pub(crate) fn marker_of(header: &BatchHeader, batch: &[u8]) -> Option<EndTxnMarker> {
    if !header.attributes.is_control() {
        return None;
    }
    let mut records = RecordIter::new(batch, MARKER_BYTES_MAX).ok()?;
    let record = records.next_record().ok()??;
    EndTxnMarker::from_record(&record).ok()?
}
