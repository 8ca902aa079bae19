//! The state of a log's idempotent and transactional producers (KIP-98).

mod delta;
mod entry;
mod expiry;
mod foreign;
mod idle;
pub(crate) mod limits;
mod retried_gaps;
mod snapshot;
mod validation;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use chronik_protocol::records::{BatchHeader, ControlType, EndTxnMarker};
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

use crate::append::VerificationGuard;
use crate::open_transactions::{EndedTransaction, EndedTransactions, OpenTransactions};
use crate::txn_index::AbortedTransaction;

pub use entry::ProducerSummary;
pub(crate) use entry::{BatchMetadata, ProducerEntry};
use limits::ProducerCounts;
pub use limits::ProducerUser;
pub(crate) use retried_gaps::RetriedGaps;
pub(crate) use snapshot::Encoding;
pub use validation::is_sequence_ahead;
pub(crate) use validation::{Gap, Prepared};

/// The state to restore if a write fails.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Undo {
    producer_id: i64,
    previous: Option<ProducerEntry>,
}

/// The result of applying a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applied {
    pub(crate) undo: Undo,
    /// The transaction that the batch ended, if any.
    pub(crate) ended: Option<EndedTransaction>,
}

/// Identifies the batches that compaction must keep, so that recovery and new replicas can rebuild a producer's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastBatches {
    /// The last offset of the oldest remembered data batch, or `None` if the producer has only a marker.
    pub(crate) first_data_offset: Option<i64>,
    pub(crate) producer_epoch: i16,
}

/// The producers of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProducerState {
    entries: BTreeMap<i64, ProducerEntry>,
    open: OpenTransactions,
    ended: EndedTransactions,
    counts: ProducerCounts,
    /// Below this offset, compaction may have removed batches before this process copied them.
    complete_from: i64,
    /// The producers that have changed since the last checkpoint, or `None` if it does not hold this state.
    changed: Option<BTreeSet<i64>>,
}

impl ProducerState {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn contains(&self, producer_id: ProducerId) -> bool {
        self.entries.contains_key(&producer_id.get())
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Builds the state from producer entries, without any ended transactions.
    fn from_entries(entries: BTreeMap<i64, ProducerEntry>) -> Self {
        let mut state = Self::default();
        for (&producer_id, entry) in &entries {
            state.open.change(producer_id, None, entry.current_txn_first_offset);
            state.counts.add(entry, 1);
        }
        Self { entries, ..state }
    }

    /// Replaces a producer's entry and returns the previous one.
    fn replace(&mut self, producer_id: i64, entry: Option<ProducerEntry>) -> Option<ProducerEntry> {
        let first_offset = |entry: &ProducerEntry| entry.current_txn_first_offset;
        let after = entry.as_ref().and_then(first_offset);
        let previous = match entry {
            Some(entry) => self.entries.insert(producer_id, entry),
            None => self.entries.remove(&producer_id),
        };
        self.open.change(producer_id, previous.as_ref().and_then(first_offset), after);
        match (&previous, &entry) {
            (None, Some(added)) => self.counts.add(added, 1),
            (Some(removed), None) => self.counts.add(removed, -1),
            (Some(_), Some(_)) | (None, None) => {}
        }
        self.mark_changed(producer_id);
        previous
    }

    /// Whether there is state for a producer in this epoch or a later one.
    pub(crate) fn knows_epoch(&self, producer_id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.entries.get(&producer_id.get()).is_some_and(|entry| epoch.get() <= entry.producer_epoch)
    }

    /// The first offset of the earliest open transaction.
    pub(crate) fn first_open_offset(&self) -> Option<i64> {
        self.open.first_offset()
    }

    /// The first offset of a producer's open transaction.
    pub(crate) fn open_since(&self, producer_id: i64) -> Option<i64> {
        self.entries.get(&producer_id)?.current_txn_first_offset
    }

    /// Corrects the open transactions after a replay across a gap, which may have had their markers. `actual` maps a
    /// producer id and a first offset to the true first offset, if one is open. Returns whether anything has changed.
    pub(crate) fn correct_open_transactions(&mut self, actual: impl Fn(i64, i64) -> Option<i64>) -> bool {
        let corrected = |producer_id| {
            let entry = self.entries.get(&producer_id)?;
            let first_offset = actual(producer_id, entry.current_txn_first_offset?);
            (first_offset != entry.current_txn_first_offset)
                .then_some((producer_id, ProducerEntry { current_txn_first_offset: first_offset, ..*entry }))
        };
        let changes: Vec<_> = self.open.producers().filter_map(corrected).collect();
        for (producer_id, entry) in &changes {
            self.replace(*producer_id, Some(*entry));
        }
        !changes.is_empty()
    }

    /// Records that the log lacks the batches in `gaps`. Returns whether anything has changed.
    pub(crate) fn mark_lost(&mut self, gaps: &[Range<Offset>]) -> bool {
        let marked = |(producer_id, entry): (&i64, &ProducerEntry)| {
            let mut marked = *entry;
            for gap in gaps {
                marked.mark_lost(gap);
            }
            (marked != *entry).then_some((*producer_id, marked))
        };
        let changes: Vec<_> = self.entries.iter().filter_map(marked).collect();
        for (producer_id, entry) in &changes {
            self.replace(*producer_id, Some(*entry));
        }
        !changes.is_empty()
    }

    /// The last offset of a producer's last batch.
    pub(crate) fn last_batch_offset(&self, producer_id: ProducerId) -> Option<Offset> {
        Some(Offset(self.entries.get(&producer_id.get())?.batches().last()?.last_offset))
    }

    /// The id and epoch of each producer with an open transaction.
    pub(crate) fn open(&self) -> impl Iterator<Item = (i64, i16)> {
        self.open.producers().filter_map(|producer_id| Some((producer_id, self.open_in(producer_id)?)))
    }

    /// The transactions whose markers may not be committed yet.
    pub(crate) fn ended(&self) -> &EndedTransactions {
        &self.ended
    }

    pub(crate) fn set_ended(&mut self, ended: EndedTransactions) {
        self.ended = ended;
    }

    /// Removes the transactions whose markers are below the high watermark.
    pub(crate) fn release_ended(&mut self, high_watermark: i64) {
        self.ended.release(high_watermark);
    }

    /// Creates the guard that a batch needs to open a transaction.
    pub(crate) fn admission(&self, producer_id: ProducerId, leader_epoch: LeaderEpoch) -> VerificationGuard {
        let marker_count = self.entries.get(&producer_id.get()).map_or(0, |entry| entry.marker_count);
        VerificationGuard { leader_epoch, marker_count, begins_at_zero: false }
    }

    /// Invalidates a producer's guards, because a transaction without records in this log has ended. Its late batches
    /// must not open it.
    pub(crate) fn invalidate_guards(&mut self, producer_id: ProducerId, number: u64) {
        if let Some(entry) = self.entries.get_mut(&producer_id.get()) {
            entry.marker_count = entry.marker_count.wrapping_add(1);
            entry.ended_number = entry.ended_number.max(number);
        }
    }

    /// The offset that must be committed for a producer's last marker to be committed. If the marker's offset is
    /// unknown, uses `last_offset` and remembers it, so that a retry does not wait for later appends.
    pub(crate) fn marker_offset(&mut self, producer_id: ProducerId, last_offset: i64) -> i64 {
        let entry = self.entries.get_mut(&producer_id.get());
        entry.map_or(last_offset, |entry| *entry.marker_offset.get_or_insert(last_offset))
    }

    /// The epoch of a producer's open transaction, unless it is marked as possibly hanging.
    pub(crate) fn open_in(&self, producer_id: i64) -> Option<i16> {
        let entry = self.entries.get(&producer_id).filter(|entry| !entry.is_possibly_hanging)?;
        entry.current_txn_first_offset.map(|_| entry.producer_epoch)
    }

    /// Marks a transaction as possibly hanging. Returns false if it is no longer open.
    pub(crate) fn mark_possibly_hanging(&mut self, producer_id: ProducerId, first_offset: Offset) -> bool {
        let entry = self.entries.get_mut(&producer_id.get());
        let entry = entry.filter(|entry| entry.current_txn_first_offset == Some(first_offset.get()));
        entry.is_some_and(|entry| {
            entry.is_possibly_hanging = true;
            true
        })
    }

    /// Stores the producer state that results from a batch at `base_offset`.
    pub(crate) fn apply(
        &mut self,
        producer_id: ProducerId,
        entry: ProducerEntry,
        base_offset: i64,
        marker: Option<EndTxnMarker>,
    ) -> Applied {
        let previous = self.replace(producer_id.get(), Some(entry));
        let first_offset = previous.and_then(|previous| previous.current_txn_first_offset);
        let ended = first_offset.zip(marker).map(|(first_offset, marker)| {
            let is_aborted = marker.control_type == ControlType::Abort;
            let aborted = is_aborted.then(|| AbortedTransaction {
                producer_id,
                first_offset: Offset(first_offset),
                marker_offset: Offset(base_offset),
                last_stable_offset: Offset(self.first_open_offset().unwrap_or(base_offset.saturating_add(1))),
            });
            self.ended.insert(first_offset, base_offset);
            EndedTransaction { first_offset, marker_offset: base_offset, aborted }
        });
        Applied { undo: Undo { producer_id: producer_id.get(), previous }, ended }
    }

    /// Reverts [`apply`](Self::apply). Revert several changes in reverse order.
    pub(crate) fn undo(&mut self, undo: Undo) {
        self.replace(undo.producer_id, undo.previous);
        if let Some(open_again) = undo.previous.and_then(|entry| entry.current_txn_first_offset) {
            self.ended.remove(open_again);
        }
    }

    /// Adds the batches below `end_offset` from an earlier state. The log must be unchanged below that offset. This is
    /// needed because Kafka's snapshots have only each producer's last batch, although earlier ones may be retried too.
    pub(crate) fn remember(&mut self, older: &Self, end_offset: i64) {
        self.changed = None;
        for (producer_id, entry) in &mut self.entries {
            if let Some(older) = older.entries.get(producer_id) {
                entry.remember(older, end_offset);
            }
        }
    }

    /// Applies a stored batch, without validation.
    pub(crate) fn replay(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>) -> Option<Applied> {
        self.replay_at(None, header, marker)
    }

    /// Like [`replay`](Self::replay), with the time of the append if it is known.
    pub(crate) fn replay_at(
        &mut self,
        appended_at: Option<TimestampMs>,
        header: &BatchHeader,
        marker: Option<EndTxnMarker>,
    ) -> Option<Applied> {
        let producer_id = header.producer_id.get();
        if producer_id < 0 {
            return None;
        }
        let mut entry = self.entries.get(&producer_id).copied().unwrap_or(ProducerEntry::UNKNOWN);
        match marker {
            Some(marker) => {
                entry.end_transaction(header, header.base_offset.get(), marker, 0);
            }
            // A control batch without a marker is the empty batch that compaction leaves of one.
            None if header.attributes.is_control() => return None,
            None => entry.add_batch(header, header.base_offset.get()),
        }
        if let Some(now) = appended_at {
            entry.record_append(now);
        }
        Some(self.apply(header.producer_id, entry, header.base_offset.get(), marker))
    }

    /// The last batches of each producer, which compaction keeps. Kafka keeps only one, but a replica that copied only
    /// that batch would reject retries of the earlier ones.
    pub(crate) fn last_batches(&self) -> BTreeMap<i64, LastBatches> {
        let last = |entry: &ProducerEntry| LastBatches {
            first_data_offset: entry.batches().first().map(|batch| batch.last_offset),
            producer_epoch: entry.producer_epoch,
        };
        self.entries.iter().map(|(&producer_id, entry)| (producer_id, last(entry))).collect()
    }

    pub(crate) fn summaries(&self) -> Vec<ProducerSummary> {
        self.entries.iter().map(|(&producer_id, entry)| entry.summary(producer_id)).collect()
    }

    /// The producers with an open transaction.
    pub(crate) fn open_summaries(&self) -> Vec<ProducerSummary> {
        let entries = self.open.producers().filter_map(|id| Some((id, self.entries.get(&id)?)));
        entries.map(|(producer_id, entry)| entry.summary(producer_id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::records::{BatchAttributes, BatchBuilder, BatchOptions};

    use super::*;
    use crate::AppendError;
    use crate::append::AppendOrigin;
    use crate::bytes_io::ByteReader;

    /// The header of a batch with these sequence numbers.
    fn numbers(first: i32, last: i32) -> BatchHeader {
        let options = BatchOptions {
            producer_id: ProducerId(1),
            producer_epoch: ProducerEpoch(0),
            base_sequence: first,
            ..BatchOptions::default()
        };
        let mut builder = BatchBuilder::new(options);
        builder.append(TimestampMs(1), None, Some(b"v"), &[]).expect("the record fits");
        let batch = builder.finish().expect("there is a record");
        let header = BatchHeader::parse(&batch).expect("it was just built");
        BatchHeader { last_offset_delta: last - first, ..header }
    }

    /// ADR 12: once all sequence numbers have been used, 0 is the next one and not the oldest.
    #[test]
    fn a_sequence_after_the_wrap_is_not_an_old_duplicate() {
        let max = i32::MAX;
        let mut state = ProducerState::default();
        state.replay(&numbers(0, max - 50), None);
        for first in [max - 49, max - 39, max - 29, max - 19, max - 9] {
            let next = numbers(first, first + 9);
            assert!(
                matches!(
                    state.prepare(&next, 0, None, AppendOrigin::Client, LeaderEpoch(0)),
                    Ok(Prepared::Update(_))
                ),
                "{first}"
            );
            state.replay(&next, None);
        }
        assert!(matches!(
            state.prepare(&numbers(5, 6), 0, None, AppendOrigin::Client, LeaderEpoch(0)),
            Err(AppendError::OutOfOrderSequence { .. })
        ));
        for lap in 0..8 {
            let next = numbers(lap * 10, lap * 10 + 9);
            assert!(
                matches!(
                    state.prepare(&next, 0, None, AppendOrigin::Client, LeaderEpoch(0)),
                    Ok(Prepared::Update(_))
                ),
                "{lap}"
            );
            state.replay(&next, None);
        }
        let old = state.prepare(&numbers(0, 9), 0, None, AppendOrigin::Client, LeaderEpoch(0));
        assert!(matches!(old, Ok(Prepared::OldDuplicate { .. })), "{old:?}");
    }

    #[test]
    fn the_next_transaction_may_reuse_the_sequences_of_an_aborted_one() {
        let batch = |offset: i64, timestamp: i64| {
            let options = BatchOptions {
                producer_id: ProducerId(1),
                producer_epoch: ProducerEpoch(0),
                base_sequence: 5,
                is_transactional: true,
                ..BatchOptions::default()
            };
            let mut builder = BatchBuilder::new(options);
            builder.append(TimestampMs(timestamp), None, Some(b"v"), &[]).expect("the record fits");
            let batch = builder.finish().expect("there is a record");
            let header = BatchHeader::parse(&batch).expect("it was just built");
            BatchHeader { base_offset: Offset(offset), ..header }
        };
        let mut state = ProducerState::default();
        state.replay(&batch(0, 100), None);
        let prepare = |state: &ProducerState, header: &BatchHeader| {
            let admission = state.admission(ProducerId(1), LeaderEpoch(0));
            let offset = header.base_offset.get();
            state.prepare(header, offset, None, AppendOrigin::Verified(admission), LeaderEpoch(0))
        };
        let is_duplicate = |outcome| matches!(outcome, Ok(Prepared::Duplicate(_)));
        assert!(is_duplicate(prepare(&state, &batch(1, 200))), "within its transaction");
        let marker = EndTxnMarker { control_type: ControlType::Abort, coordinator_epoch: 0 };
        state.replay(&batch(1, 150), Some(marker));
        assert!(is_duplicate(prepare(&state, &batch(2, 100))), "a late retry of the aborted batch");
        let next = batch(2, 200);
        assert!(matches!(prepare(&state, &next), Ok(Prepared::Update(_))), "{:?}", prepare(&state, &next));
        state.replay(&next, None);
        assert!(is_duplicate(prepare(&state, &batch(3, 200))), "a retry of the new batch");
    }

    const ABORT: EndTxnMarker = EndTxnMarker { control_type: ControlType::Abort, coordinator_epoch: 0 };

    /// One record of a transaction.
    fn transactional(sequence: i32, offset: i64) -> BatchHeader {
        let attributes = BatchAttributes(BatchAttributes::TRANSACTIONAL);
        BatchHeader { attributes, base_offset: Offset(offset), ..numbers(sequence, sequence) }
    }

    #[test]
    fn delayed_batch_with_another_timestamp_is_a_duplicate_only_if_its_transaction_committed() {
        let commit = EndTxnMarker { control_type: ControlType::Commit, ..ABORT };
        let mut state = ProducerState::default();
        // The second transaction reuses the first of two aborted numbers.
        for (header, marker) in [
            (transactional(0, 0), None),
            (transactional(1, 1), None),
            (transactional(-1, 2), Some(ABORT)),
            (transactional(0, 3), None),
            (transactional(-1, 4), Some(commit)),
        ] {
            state.replay(&header, marker);
        }
        let is_duplicate = |state: &ProducerState, sequence| {
            let header = BatchHeader { max_timestamp: TimestampMs(77), ..transactional(sequence, 6) };
            let origin = AppendOrigin::Verified(state.admission(ProducerId(1), LeaderEpoch(0)));
            matches!(state.prepare(&header, 6, None, origin, LeaderEpoch(0)), Ok(Prepared::Duplicate(_)))
        };
        assert_eq!([0, 1].map(|sequence| is_duplicate(&state, sequence)), [true, false]);
        state.replay(&transactional(1, 5), None);
        assert!(is_duplicate(&state, 0), "during the next transaction");
    }

    /// Otherwise a producer that reuses such sequence numbers would get a success for records that are not stored.
    #[test]
    fn old_batches_of_an_ended_transaction_are_not_duplicates() {
        let mut state = ProducerState::default();
        for sequence in 0..7 {
            state.replay(&transactional(sequence, sequence.into()), None);
        }
        let again = |state: &ProducerState| {
            state.prepare(&transactional(1, 9), 9, None, AppendOrigin::Client, LeaderEpoch(0))
        };
        assert!(matches!(again(&state), Ok(Prepared::OldDuplicate { .. })), "its transaction is open");
        for (header, marker) in [(transactional(-1, 7), Some(ABORT)), (transactional(7, 8), None)] {
            state.replay(&header, marker);
            assert!(
                matches!(again(&state), Err(AppendError::OutOfOrderSequence { .. })),
                "{:?}",
                again(&state)
            );
        }
    }

    #[test]
    fn a_producer_expires_after_its_marker_and_never_within_a_transaction() {
        let mut state = ProducerState::default();
        state.replay(&transactional(0, 0), None);
        assert!(!state.expire(TimestampMs(5_000), 1_000, false));
        state.replay(&BatchHeader { max_timestamp: TimestampMs(5_000), ..transactional(-1, 1) }, Some(ABORT));
        assert_eq!([5_999, 6_000].map(|now| state.expire(TimestampMs(now), 1_000, false)), [false, true]);
    }

    /// Checkpoints of earlier versions have four fewer bytes per producer.
    #[test]
    fn the_earlier_encoding_detects_duplicates_of_its_five_batches_only() {
        let mut state = ProducerState::default();
        for first in 0..7 {
            state.replay(&numbers(first, first), None);
        }
        // This sets the time of the last append.
        state.expire(TimestampMs(2), 1_000, false);
        let mut bytes = Vec::new();
        state.encode(&mut bytes);
        let decode =
            |bytes: &[u8], encoding| ProducerState::decode(&mut ByteReader::new(bytes), encoding).unwrap();
        assert_eq!(decode(&bytes, Encoding::Full), state);
        bytes.drain(34..38);
        let decoded = decode(&bytes, Encoding::BatchesOnly);
        let outcome =
            |first| decoded.prepare(&numbers(first, first), 0, None, AppendOrigin::Client, LeaderEpoch(0));
        assert!(matches!(outcome(2), Ok(Prepared::Duplicate(_))), "{:?}", outcome(2));
        assert!(matches!(outcome(1), Err(AppendError::OutOfOrderSequence { .. })), "{:?}", outcome(1));
        assert!(matches!(outcome(7), Ok(Prepared::Update(_))), "{:?}", outcome(7));
    }

    /// The truncation removes the batch with which the sequence numbers wrapped to 0.
    #[test]
    fn truncating_before_the_wrap_does_not_turn_unseen_batches_into_duplicates() {
        let max = i32::MAX;
        let at = |first: i32, last: i32, offset: i64| BatchHeader {
            base_offset: Offset(offset),
            ..numbers(first, last)
        };
        let mut state = ProducerState::default();
        // This is the first batch that the log receives. Earlier ones never arrive.
        state.replay(&at(max - 29, max - 20, 0), None);
        state.replay(&at(max - 19, max - 10, 10), None);
        state.replay(&at(max - 9, max, 20), None);
        state.replay(&at(0, 9, 30), None);
        // The log is truncated to 30. Kafka's snapshot at 20 has only the last batch.
        let mut truncated = ProducerState::default();
        truncated.replay(&at(max - 19, max - 10, 10), None);
        truncated.replay(&at(max - 9, max, 20), None);
        truncated.remember(&state, 30);
        let never_came =
            truncated.prepare(&at(max - 39, max - 30, 30), 30, None, AppendOrigin::Client, LeaderEpoch(0));
        assert!(matches!(never_came, Err(AppendError::OutOfOrderSequence { .. })), "{never_came:?}");
    }

    #[test]
    fn a_guard_in_flight_is_invalid_after_the_marker_count_wraps() {
        let (mut state, producer, epoch) = (ProducerState::default(), ProducerId(1), LeaderEpoch(0));
        state.replace(1, Some(ProducerEntry { marker_count: u32::MAX, ..ProducerEntry::UNKNOWN }));
        let before = state.admission(producer, epoch);
        state.invalidate_guards(producer, 1);
        let after = state.admission(producer, epoch);
        let may_open = |guard| AppendOrigin::Verified(guard).may_open_transaction(epoch, 0);
        assert_eq!([before, after].map(may_open), [false, true]);
    }
}
