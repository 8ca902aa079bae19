//! Parses the commit and abort markers that end transactions.

use chronik_protocol::records::{BatchHeader, EndTxnMarker, RecordIter};

/// The maximum size of a marker. A control batch has one small record.
const MARKER_BYTES_MAX: usize = 4096;

/// Returns the marker in a control batch. Returns `None` for a data batch or a control batch without a marker.
pub(crate) fn marker_of(header: &BatchHeader, batch: &[u8]) -> Option<EndTxnMarker> {
    if !header.attributes.is_control() {
        return None;
    }
    let mut records = RecordIter::new(batch, MARKER_BYTES_MAX).ok()?;
    let record = records.next_record().ok()??;
    EndTxnMarker::from_record(&record).ok()?
}
