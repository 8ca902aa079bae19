//! Tracks the outcome of transactions during compaction.
//!
//! A record of an aborted transaction must not replace an older record. A pass covers only offsets below the last
//! stable offset, so all its transactions have ended, and the transaction index lists the aborted ones. All other
//! records go straight into the key map, regardless of the size of their transaction or the position of its marker.

use std::collections::{BTreeMap, BTreeSet};

use chronik_protocol::records::{BatchError, BatchHeader, ControlType, RecordIter};

use super::filter::INFLATED_BYTES_MAX;
use crate::txn_index::AbortedTransaction;

/// The type of a control batch, or `None` if the batch is empty.
pub(super) fn control_type(batch: &[u8]) -> Result<Option<ControlType>, BatchError> {
    let mut records = RecordIter::new(batch, INFLATED_BYTES_MAX)?;
    match records.next_record()? {
        Some(record) => ControlType::from_key(record.key.unwrap_or_default()).map(Some),
        // Compaction has removed the marker and left an empty batch.
        None => Ok(None),
    }
}

/// The aborted transactions that overlap one segment, by producer id and marker offset.
#[derive(Debug)]
pub(super) struct AbortedTransactions(BTreeMap<(i64, i64), AbortedTransaction>);

impl AbortedTransactions {
    pub(super) fn new(entries: Vec<AbortedTransaction>) -> Self {
        let keyed = |entry: AbortedTransaction| ((entry.producer_id.get(), entry.marker_offset.get()), entry);
        Self(entries.into_iter().map(keyed).collect())
    }

    /// Whether a data batch belongs to an aborted transaction.
    pub(super) fn contains(&self, header: &BatchHeader) -> bool {
        let producer_id = header.producer_id.get();
        let mut later = self.0.range((producer_id, header.base_offset.get())..=(producer_id, i64::MAX));
        header.attributes.is_transactional()
            && later.next().is_some_and(|(_, entry)| entry.first_offset <= header.base_offset)
    }

    /// The aborted transaction that a marker ends, if any.
    pub(super) fn ended_by(&self, marker: &BatchHeader) -> Option<AbortedTransaction> {
        self.0.get(&(marker.producer_id.get(), marker.base_offset.get())).copied()
    }
}

/// Verifies the transaction index against the markers in the dirty part. The index has no checksum, and a wrong entry
/// would make compaction delete committed records.
#[derive(Debug, Default)]
pub(super) struct ExpectedMarkers {
    /// By producer id, whether the index lists its current transaction as aborted.
    is_aborted: BTreeMap<i64, bool>,
}

impl ExpectedMarkers {
    /// Records a data batch.
    pub(super) fn data(&mut self, header: &BatchHeader, is_aborted: bool) {
        if header.attributes.is_transactional() && header.record_count > 0 {
            self.is_aborted.insert(header.producer_id.get(), is_aborted);
        }
    }

    /// Records a control batch. Returns false if it contradicts the index.
    pub(super) fn control(&mut self, header: &BatchHeader, control_type: Option<ControlType>) -> bool {
        let is_aborted = self.is_aborted.remove(&header.producer_id.get());
        match control_type {
            Some(ControlType::Abort) => is_aborted != Some(false),
            Some(ControlType::Commit) => is_aborted != Some(true),
            Some(ControlType::Other(_)) | None => true,
        }
    }
}

/// The transactions whose data has been seen while rewriting a log from its start.
#[derive(Debug, Default)]
pub(super) struct SeenTransactions {
    producers: BTreeSet<i64>,
}

impl SeenTransactions {
    /// Records a data batch, whether or not it is retained.
    pub(super) fn data(&mut self, header: &BatchHeader) {
        if header.attributes.is_transactional() {
            self.producers.insert(header.producer_id.get());
        }
    }

    /// Records a control batch. Returns whether it is discardable, because no data of its transaction precedes it.
    pub(super) fn control(&mut self, header: &BatchHeader, control_type: Option<ControlType>) -> bool {
        match control_type {
            Some(ControlType::Abort | ControlType::Commit) => {
                !self.producers.remove(&header.producer_id.get())
            }
            Some(ControlType::Other(_)) => false,
            None => true,
        }
    }
}
