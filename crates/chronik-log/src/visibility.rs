//! Decides which batches have records for applications. Consumers do this themselves; readers in the broker use this.

use chronik_protocol::records::BatchHeader;

use crate::AbortedTransaction;

/// Whether a batch has records, is no control batch, and belongs to none of the `aborted` transactions of its read.
pub fn has_visible_records(header: &BatchHeader, aborted: &[AbortedTransaction]) -> bool {
    let contains_batch = |transaction: &AbortedTransaction| {
        transaction.producer_id == header.producer_id
            && (transaction.first_offset..transaction.marker_offset).contains(&header.base_offset)
    };
    let is_aborted = header.attributes.is_transactional() && aborted.iter().any(contains_batch);
    !(is_aborted || header.attributes.is_control() || header.record_count == 0)
}
