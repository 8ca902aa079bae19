//! The transactions that keep readers back who want decided records only.
//!
//! Two kinds do: those without a marker, and those whose marker is not committed yet, as it may still be lost. Say that a
//! transaction begins at offset 100 and its marker lies at 150: such readers stop at 100 until the high watermark is 151.

use std::collections::{BTreeMap, BTreeSet};

use crate::bytes_io::{ByteReader, put_i64, put_u32};
use crate::producer_state::ProducerState;
use crate::txn_index::AbortedTransaction;

/// A transaction that a marker has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EndedTransaction {
    pub(crate) first_offset: i64,
    pub(crate) marker_offset: i64,
    /// What the index is to have of it; nothing where it was committed.
    pub(crate) aborted: Option<AbortedTransaction>,
}

/// The transactions that have ended, by their first offsets, with the offsets of their markers. Those whose markers are known to be
/// committed may stay for as long as an earlier one is not: they keep nobody back.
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

    /// Where the first one begins.
    fn first_offset(&self) -> Option<i64> {
        self.0.first_key_value().map(|(first_offset, _)| *first_offset)
    }

    /// Forgets those that keep nobody back any more.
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

    /// Reads what [`encode`](Self::encode) wrote.
    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Option<Self> {
        let mut ended = BTreeMap::new();
        for _ in 0..reader.read_u32()? {
            ended.insert(reader.read_i64()?, reader.read_i64()?);
        }
        Some(Self(ended))
    }
}

/// The transactions without a marker, by their first offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OpenTransactions(BTreeSet<(i64, i64)>);

impl OpenTransactions {
    /// Takes in that a producer's open transaction begins elsewhere than it did, or that it has none any more.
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

    /// Where the first one begins.
    pub(crate) fn first_offset(&self) -> Option<i64> {
        self.0.first().map(|(first_offset, _)| *first_offset)
    }

    /// Whose they are.
    pub(crate) fn producers(&self) -> impl Iterator<Item = i64> {
        self.0.iter().map(|(_, producer_id)| *producer_id)
    }
}

/// What keeps such readers back, as those see it who read and who move the high watermark: they do not wait for an append.
#[derive(Debug, Default)]
pub(crate) struct Undecided {
    first_open: Option<i64>,
    ended: EndedTransactions,
    /// The producers that have a transaction open, with the epochs in which they have.
    producers: BTreeMap<i64, i16>,
}

impl Undecided {
    /// As the log has them now.
    pub(crate) fn new(producers: &ProducerState) -> Self {
        Self {
            first_open: producers.first_open_offset(),
            ended: producers.ended().clone(),
            producers: producers.open().collect(),
        }
    }

    /// Takes in what these producers have appended, and which transactions were ended with it.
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

    /// Where the first one begins that is undecided at this high watermark.
    pub(crate) fn first_offset(&mut self, high_watermark: i64) -> Option<i64> {
        self.ended.release(high_watermark);
        self.first_open.into_iter().chain(self.ended.first_offset()).min()
    }
}
