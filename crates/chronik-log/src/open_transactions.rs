//! Tracks the transactions that hold back the last stable offset, and with it `read_committed` consumers.
//!
//! A transaction is unstable while it has no marker, and also while its marker is not committed, because the marker
//! could still be lost. For example, if a transaction starts at offset 100 and its marker is at 150, the last stable
//! offset stays at 100 until the high watermark reaches 151.

use std::collections::{BTreeMap, BTreeSet};

use crate::bytes_io::{ByteReader, put_i64, put_u32};
use crate::producer_state::ProducerState;
use crate::txn_index::AbortedTransaction;

/// A transaction that a marker has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EndedTransaction {
    pub(crate) first_offset: i64,
    pub(crate) marker_offset: i64,
    /// The entry for the transaction index, or `None` if the transaction was committed.
    pub(crate) aborted: Option<AbortedTransaction>,
}

/// Maps the first offset of each ended transaction to the offset of its marker. An entry with a committed marker may
/// stay while an earlier entry is unstable, which does not affect the last stable offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EndedTransactions(BTreeMap<i64, i64>);

impl EndedTransactions {
    pub(crate) fn insert(&mut self, first_offset: i64, marker_offset: i64) {
        self.0.insert(first_offset, marker_offset);
    }

    pub(crate) fn remove(&mut self, first_offset: i64) {
        self.0.remove(&first_offset);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first offset of the earliest transaction.
    fn first_offset(&self) -> Option<i64> {
        self.0.first_key_value().map(|(first_offset, _)| *first_offset)
    }

    /// Removes the leading transactions whose markers are below the high watermark.
    pub(crate) fn release(&mut self, high_watermark: i64) {
        while let Some(first) = self.0.first_entry().filter(|first| *first.get() < high_watermark) {
            first.remove();
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u32(out, u32::try_from(self.0.len()).unwrap_or(u32::MAX));
        for (&first_offset, &marker_offset) in &self.0 {
            put_i64(out, first_offset);
            put_i64(out, marker_offset);
        }
    }

    /// Decodes the output of [`encode`](Self::encode).
    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Option<Self> {
        let mut ended = BTreeMap::new();
        for _ in 0..reader.read_u32()? {
            ended.insert(reader.read_i64()?, reader.read_i64()?);
        }
        Some(Self(ended))
    }
}

/// The transactions without a marker, as pairs of first offset and producer id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OpenTransactions(BTreeSet<(i64, i64)>);

impl OpenTransactions {
    /// Updates the first offset of a producer's open transaction. `None` means that it has none.
    pub(crate) fn change(&mut self, producer_id: i64, before: Option<i64>, after: Option<i64>) {
        if before == after {
            return;
        }
        if let Some(first_offset) = before {
            self.0.remove(&(first_offset, producer_id));
        }
        if let Some(first_offset) = after {
            self.0.insert((first_offset, producer_id));
        }
    }

    /// The first offset of the earliest transaction.
    pub(crate) fn first_offset(&self) -> Option<i64> {
        self.0.first().map(|(first_offset, _)| *first_offset)
    }

    /// The producers with an open transaction.
    pub(crate) fn producers(&self) -> impl Iterator<Item = i64> {
        self.0.iter().map(|(_, producer_id)| *producer_id)
    }
}

/// A copy of the transaction state with its own lock, so that reads and high watermark updates do not wait for appends.
#[derive(Debug, Default)]
pub(crate) struct UnstableTransactions {
    first_open: Option<i64>,
    ended: EndedTransactions,
    /// The epoch of each producer with an open transaction.
    producers: BTreeMap<i64, i16>,
}

impl UnstableTransactions {
    /// Copies the current transaction state.
    pub(crate) fn new(producers: &ProducerState) -> Self {
        Self {
            first_open: producers.first_open_offset(),
            ended: producers.ended().clone(),
            producers: producers.open().collect(),
        }
    }

    /// Applies the batches that `producers` have just appended, and the transactions that those ended.
    pub(crate) fn appended(&mut self, state: &ProducerState, producers: &[i64], ended: &[EndedTransaction]) {
        self.first_open = state.first_open_offset();
        for &producer_id in producers {
            match state.open_in(producer_id) {
                Some(epoch) => self.producers.insert(producer_id, epoch),
                None => self.producers.remove(&producer_id),
            };
        }
        for transaction in ended {
            self.ended.insert(transaction.first_offset, transaction.marker_offset);
        }
    }

    /// Whether a producer has a transaction open in this epoch.
    pub(crate) fn is_open(&self, producer_id: i64, epoch: i16) -> bool {
        self.producers.get(&producer_id) == Some(&epoch)
    }

    /// The first offset of the earliest transaction that is unstable at this high watermark.
    pub(crate) fn first_offset(&mut self, high_watermark: i64) -> Option<i64> {
        self.ended.release(high_watermark);
        self.first_open.into_iter().chain(self.ended.first_offset()).min()
    }
}
