//! The markers that end transactions.

use chronik_protocol::records::{BatchHeader, EndTxnMarker, RecordIter};

/// Control batches hold one small record; more than this is no marker.
const MARKER_BYTES_MAX: usize = 4096;

/// The marker in a control batch. `None` for a batch of data, and for a control batch without a marker.
pub(crate) fn marker_of(header: &BatchHeader, batch: &[u8]) -> Option<EndTxnMarker> {
    if !header.attributes.is_control() {
        return None;
    }
    let mut records = RecordIter::new(batch, MARKER_BYTES_MAX).ok()?;
    let record = records.next_record().ok()??;
    EndTxnMarker::from_record(&record).ok()?
}
