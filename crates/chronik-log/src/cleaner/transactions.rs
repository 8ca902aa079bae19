//! Transactions, as far as compaction must know how they ended.
//!
//! A record of an aborted transaction must not replace an older one. A pass only covers offsets below the last stable offset, so
//! every transaction in it has ended, and the transaction index lists those that were aborted. All other records go straight into
//! the key map, however large their transaction is and wherever its marker lies.

use std::collections::{BTreeMap, BTreeSet};

use chronik_protocol::records::{BatchError, BatchHeader, ControlType, RecordIter};

use super::filter::INFLATED_BYTES_MAX;
use crate::txn_index::AbortedTransaction;

/// How a transaction ended, or that a control batch says nothing about it.
pub(super) fn control_type(batch: &[u8]) -> Result<Option<ControlType>, BatchError> {
    let mut records = RecordIter::new(batch, INFLATED_BYTES_MAX)?;
    match records.next_record()? {
        Some(record) => ControlType::from_key(record.key.unwrap_or_default()).map(Some),
        // What compaction leaves of a marker.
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

    /// Whether a data batch belongs to one of them.
    pub(super) fn contains(&self, header: &BatchHeader) -> bool {
        let producer_id = header.producer_id.get();
        let mut later = self.0.range((producer_id, header.base_offset.get())..=(producer_id, i64::MAX));
        header.attributes.is_transactional()
            && later.next().is_some_and(|(_, entry)| entry.first_offset <= header.base_offset)
    }

    /// The one that a marker ends.
    pub(super) fn ended_by(&self, marker: &BatchHeader) -> Option<AbortedTransaction> {
        self.0.get(&(marker.producer_id.get(), marker.base_offset.get())).copied()
    }
}

/// Verifies the transaction index against the markers in the dirty part. The index has no checksum, and a wrong entry would make
/// compaction delete committed records.
#[derive(Debug, Default)]
pub(super) struct ExpectedMarkers {
    /// By producer id, whether the index lists its current transaction as aborted.
    is_aborted: BTreeMap<i64, bool>,
}

impl ExpectedMarkers {
    /// Notes a data batch.
    pub(super) fn data(&mut self, header: &BatchHeader, is_aborted: bool) {
        if header.attributes.is_transactional() && header.record_count > 0 {
            self.is_aborted.insert(header.producer_id.get(), is_aborted);
        }
    }

    /// Notes a control batch. False if it contradicts the index.
    pub(super) fn control(&mut self, header: &BatchHeader, control_type: Option<ControlType>) -> bool {
        let is_aborted = self.is_aborted.remove(&header.producer_id.get());
        match control_type {
            Some(ControlType::Abort) => is_aborted != Some(false),
            Some(ControlType::Commit) => is_aborted != Some(true),
            Some(ControlType::Other(_)) | None => true,
        }
    }
}

/// The transactions of which data was met while a log is rewritten from its beginning.
#[derive(Debug, Default)]
pub(super) struct MetTransactions {
    producers: BTreeSet<i64>,
}

impl MetTransactions {
    /// Notes a data batch, kept or not.
    pub(super) fn data(&mut self, header: &BatchHeader) {
        if header.attributes.is_transactional() {
            self.producers.insert(header.producer_id.get());
        }
    }

    /// Notes a control batch, and says whether it may go: nothing of its transaction is left before it.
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
