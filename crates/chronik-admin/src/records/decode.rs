//! Decodes fetched batches as a consumer would, skipping markers and the aborted transactions that the broker lists.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use chronik_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use chronik_protocol::records::{
    Batch, BatchError, BatchIter, ControlType, RECORDS_INFLATED_BYTES_MAX, Record as StoredRecord, RecordIter,
};
use chronik_types::{Offset, TopicPartition};

use super::Record;

/// Returns the fetched records in `next..until`, and the offset for the next fetch.
pub(super) fn records(
    id: &TopicPartition,
    data: &PartitionData,
    next: i64,
    until: i64,
) -> Result<(VecDeque<Record>, i64), BatchError> {
    let bytes = data.records.as_deref().unwrap_or_default();
    let mut aborted = Aborted::new(data.aborted_transactions.as_deref().unwrap_or_default());
    let mut records = VecDeque::new();
    let mut position = next;
    for batch in BatchIter::new(bytes) {
        let batch = batch?;
        let last_offset = batch.header.last_offset().map_or(i64::MAX, Offset::get);
        if !aborted.hides(&batch, last_offset)? && next <= last_offset {
            let mut stored = RecordIter::new(batch.bytes, RECORDS_INFLATED_BYTES_MAX)?;
            while let Some(record) = stored.next_record()? {
                if next <= record.offset.get() && record.offset.get() < until {
                    records.push_back(copy(id, &record));
                }
            }
        }
        position = position.max(last_offset.saturating_add(1));
    }
    Ok((records, position))
}

pub(crate) fn copy(id: &TopicPartition, record: &StoredRecord<'_>) -> Record {
    let headers = record.headers.iter();
    Record {
        topic: id.topic.clone(),
        partition: id.partition.0,
        offset: record.offset.get(),
        timestamp: record.timestamp,
        key: record.key.map(Bytes::copy_from_slice),
        value: record.value.map(Bytes::copy_from_slice),
        headers: headers
            .map(|header| (Bytes::copy_from_slice(header.key), header.value.map(Bytes::copy_from_slice)))
            .collect(),
    }
}

/// Tracks the producers whose current transaction is aborted. The broker lists each aborted transaction with its first
/// offset; the abort marker ends it.
pub(crate) struct Aborted<'a> {
    /// The transactions not reached yet, sorted by descending first offset.
    upcoming: Vec<&'a AbortedTransaction>,
    producers: BTreeSet<i64>,
}

impl<'a> Aborted<'a> {
    pub(crate) fn new(transactions: &'a [AbortedTransaction]) -> Self {
        let mut upcoming: Vec<_> = transactions.iter().collect();
        upcoming.sort_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
        Self { upcoming, producers: BTreeSet::new() }
    }

    /// Returns whether a batch is a control batch or belongs to an aborted transaction.
    pub(crate) fn hides(&mut self, batch: &Batch<'_>, last_offset: i64) -> Result<bool, BatchError> {
        while let Some(begun) = self.upcoming.pop_if(|transaction| transaction.first_offset <= last_offset) {
            self.producers.insert(begun.producer_id);
        }
        let producer_id = batch.header.producer_id.get();
        if batch.header.attributes.is_control() {
            let mut markers = RecordIter::new(batch.bytes, RECORDS_INFLATED_BYTES_MAX)?;
            if let Some(marker) = markers.next_record()?
                && ControlType::from_key(marker.key.unwrap_or_default())? == ControlType::Abort
            {
                self.producers.remove(&producer_id);
            }
            return Ok(true);
        }
        Ok(batch.header.attributes.is_transactional() && self.producers.contains(&producer_id))
    }
}
