//! The state of a log's idempotent and transactional producers (KIP-98), and Kafka's `.snapshot` files.
//!
//! Producers give their records sequence numbers, and the log remembers the last five batches of each producer. A batch
//! that matches one of them is a retry and gets the original's result. Any other batch must follow the last one. The
//! rules are those of Kafka 4.3.1, except for the third, where Kafka returns an out-of-order error (ADR 12):
//!
//! | Batch | Producer state | Outcome |
//! |---|---|---|
//! | older epoch | any | `INVALID_PRODUCER_EPOCH` |
//! | same epoch and sequence range as one of the last five | any | duplicate, unless it belongs to the next transaction (ADR 12) |
//! | same epoch, older than those five, and known to be in the log | any | duplicate without an offset, unless its transaction has ended |
//! | newer epoch | any | sequence must be 0 |
//! | any | none | any sequence is accepted |
//! | same epoch | last sequence `s` | sequence must be `s + 1`, or 0 after 2147483647 |

mod delta;
mod foreign;
mod idle;
pub(crate) mod limits;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_protocol::records::{BatchHeader, ControlType, EndTxnMarker, TimestampType};
use chronik_types::{LeaderEpoch, Limit, Offset, ProducerEpoch, ProducerId, TimestampMs, Usage};

use crate::AppendError;
use crate::append::{AppendOrigin, TransactionNumber, VerificationGuard};
use crate::bytes_io::{ByteReader, put_i16, put_i32, put_i64, put_u32};
use crate::open_transactions::{EndedTransaction, EndedTransactions, OpenTransactions};
use crate::txn_index::AbortedTransaction;

/// The number of batches remembered per producer, which is the maximum that a client may have in flight.
pub(crate) const BATCHES_MAX: usize = 5;

/// One producer as `DescribeProducers` shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSummary {
    /// The producer.
    pub producer_id: ProducerId,
    /// Its epoch.
    pub producer_epoch: ProducerEpoch,
    /// The last appended sequence number, or −1 if there is none.
    pub last_sequence: i32,
    /// The timestamp of its last batch.
    pub last_timestamp: TimestampMs,
    /// The epoch of the coordinator that wrote the last marker, or −1 if there is none.
    pub coordinator_epoch: i32,
    /// Where its open transaction starts, if it has one.
    pub current_txn_start_offset: Option<Offset>,
}

/// A batch that a producer appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchMetadata {
    pub(crate) last_sequence: i32,
    pub(crate) last_offset: i64,
    /// The last offset minus the first offset, which equals the last sequence minus the first sequence.
    pub(crate) offset_delta: i32,
    pub(crate) timestamp: i64,
}

impl BatchMetadata {
    pub(crate) fn first_offset(&self) -> i64 {
        self.last_offset.saturating_sub(i64::from(self.offset_delta))
    }

    /// Sequence numbers wrap from 2147483647 to 0.
    fn first_sequence(&self) -> i32 {
        if self.last_sequence < 0 {
            return self.last_sequence;
        }
        let difference = i64::from(self.last_sequence) - i64::from(self.offset_delta);
        i32::try_from(difference & 0x7fff_ffff).unwrap_or(-1)
    }
}

/// The state of one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerEntry {
    pub(crate) producer_epoch: i16,
    pub(crate) coordinator_epoch: i32,
    pub(crate) last_timestamp: i64,
    pub(crate) current_txn_first_offset: Option<i64>,
    batches: [BatchMetadata; BATCHES_MAX],
    batch_count: u8,
    /// All sequence numbers of this epoch from this one to the last are known to be in the log.
    known_from: i32,
    /// The number of markers seen since this process opened the log; see [`crate::VerificationGuard`].
    marker_count: u32,
    /// The offset of the last marker, or an upper bound for it. `None` if this process has not seen a marker yet.
    marker_offset: Option<i64>,
    /// Whether the open transaction may be unknown to all coordinators; see [`crate::Log::mark_possibly_hanging`].
    is_possibly_hanging: bool,
    /// The [number](TransactionNumber::number) of the last transaction that this process has seen ended in the current
    /// coordinator epoch.
    ended_number: u64,
}

impl ProducerEntry {
    /// The state of an unknown producer.
    const UNKNOWN: Self = Self {
        producer_epoch: -1,
        coordinator_epoch: -1,
        last_timestamp: -1,
        current_txn_first_offset: None,
        batches: [BatchMetadata { last_sequence: 0, last_offset: 0, offset_delta: 0, timestamp: 0 }; 5],
        batch_count: 0,
        known_from: -1,
        marker_count: 0,
        marker_offset: None,
        is_possibly_hanging: false,
        ended_number: 0,
    };

    fn summary(&self, producer_id: i64) -> ProducerSummary {
        ProducerSummary {
            producer_id: ProducerId(producer_id),
            producer_epoch: ProducerEpoch(self.producer_epoch),
            last_sequence: self.last_sequence(),
            last_timestamp: TimestampMs(self.last_timestamp),
            coordinator_epoch: self.coordinator_epoch,
            current_txn_start_offset: self.current_txn_first_offset.map(Offset),
        }
    }

    /// Oldest first.
    pub(crate) fn batches(&self) -> &[BatchMetadata] {
        self.batches.get(..usize::from(self.batch_count)).unwrap_or_default()
    }

    fn last_sequence(&self) -> i32 {
        self.batches().last().map_or(-1, |batch| batch.last_sequence)
    }

    fn set_epoch(&mut self, producer_epoch: i16) {
        if self.producer_epoch != producer_epoch {
            self.producer_epoch = producer_epoch;
            self.batch_count = 0;
        }
    }

    /// Whether a batch with the same sequence numbers as `known` is not a retry, but belongs to the next transaction.
    ///
    /// For example, a leader stores sequences 100 to 109 and crashes before it responds, and the application aborts.
    /// librdkafka considers these numbers unused and reuses them in the next transaction. A real retry can be
    /// recognized because it has the original timestamps.
    fn is_of_ended_transaction(&self, known: &BatchMetadata, header: &BatchHeader) -> bool {
        let is_stamped = header.attributes.timestamp_type() == TimestampType::LogAppendTime;
        header.attributes.is_transactional()
            && !is_stamped
            && self.marker_offset.is_some_and(|marker| known.last_offset < marker)
            && self.current_txn_first_offset.is_none_or(|first| known.last_offset < first)
            && known.timestamp != header.max_timestamp.get()
    }

    /// Whether the open transaction has batches before `batch`. Producers do not retry batches of an ended transaction,
    /// and a producer that reuses their sequence numbers must not get a success response.
    fn has_open_transaction_before(&self, batch: &BatchMetadata) -> bool {
        self.current_txn_first_offset.is_some_and(|first| first < batch.first_offset())
    }

    /// Whether these sequence numbers are in the log, in batches older than the remembered ones.
    fn holds_older(&self, first_sequence: i32, last_sequence: i32) -> bool {
        let oldest = self.batches().first().map_or(-1, BatchMetadata::first_sequence);
        0 <= self.known_from
            && self.known_from <= first_sequence
            && first_sequence <= last_sequence
            && last_sequence < oldest
            // If the numbers wrap within the remembered batches, or are about to, a lower number is not necessarily
            // older.
            && oldest <= self.last_sequence()
            && !is_ahead(first_sequence, oldest)
    }

    fn push(&mut self, batch: BatchMetadata) {
        let (first_sequence, last_sequence) = (batch.first_sequence(), batch.last_sequence);
        if last_sequence < first_sequence {
            // The numbers wrapped to 0, so the earlier range no longer applies.
            self.known_from = 0;
        } else if self.batch_count == 0
            || i64::from(first_sequence) != i64::from(self.last_sequence()).saturating_add(1)
        {
            self.known_from = first_sequence;
        }
        if usize::from(self.batch_count) == BATCHES_MAX {
            self.batches.rotate_left(1);
            self.batch_count -= 1;
        }
        if let Some(slot) = self.batches.get_mut(usize::from(self.batch_count)) {
            *slot = batch;
            self.batch_count += 1;
        }
    }

    /// Prepends batches from `older`, an earlier state of this producer. Takes only those below `end_offset` and before
    /// the first known batch, and only if they leave no sequence gap.
    fn remember(&mut self, older: &Self, end_offset: i64) {
        let Some(first) = self.batches().first().copied() else { return };
        let below = first.first_offset().min(end_offset);
        let count = older.batches().partition_point(|batch| batch.last_offset < below);
        let before = older.batches().get(..count).unwrap_or_default();
        let follows = before
            .last()
            .is_some_and(|last| i64::from(last.last_sequence) + 1 == i64::from(first.first_sequence()));
        if older.producer_epoch != self.producer_epoch || !follows {
            return;
        }
        let mut merged = Self { batch_count: 0, ..*self };
        for batch in before.iter().chain(self.batches()) {
            merged.push(*batch);
        }
        // If the batches known here have a sequence gap, `known_from` stays after it. If the numbers have wrapped
        // since, the `known_from` of `older` says nothing about the numbers before the wrap.
        let has_wrapped = before.last().is_some_and(|last| older.last_sequence() < last.last_sequence);
        if self.known_from != first.first_sequence() {
            merged.known_from = self.known_from;
        } else if !has_wrapped {
            merged.known_from = older.known_from;
        }
        *self = merged;
    }

    /// Applies a data batch without validating it.
    fn add_batch(&mut self, header: &BatchHeader, base_offset: i64) {
        self.set_epoch(header.producer_epoch.get());
        self.push(BatchMetadata {
            last_sequence: header.last_sequence(),
            last_offset: base_offset.saturating_add(i64::from(header.last_offset_delta)),
            offset_delta: header.last_offset_delta,
            timestamp: header.max_timestamp.get(),
        });
        self.last_timestamp = header.max_timestamp.get();
        self.is_possibly_hanging = false;
        if header.attributes.is_transactional() && self.current_txn_first_offset.is_none() {
            self.current_txn_first_offset = Some(base_offset);
        }
    }

    /// Applies the marker that ends a transaction.
    fn end_transaction(
        &mut self,
        header: &BatchHeader,
        base_offset: i64,
        coordinator_epoch: i32,
        number: u64,
    ) {
        self.set_epoch(header.producer_epoch.get());
        self.marker_count = self.marker_count.wrapping_add(1);
        self.marker_offset = Some(base_offset);
        self.ended_number =
            if coordinator_epoch == self.coordinator_epoch { self.ended_number.max(number) } else { number };
        self.coordinator_epoch = coordinator_epoch;
        self.last_timestamp = header.max_timestamp.get();
        self.is_possibly_hanging = false;
        self.current_txn_first_offset = None;
    }

    fn is_expired(&self, now: TimestampMs, expiration_ms: u64) -> bool {
        self.current_txn_first_offset.is_none()
            && i128::from(now.get()) - i128::from(self.last_timestamp) >= i128::from(expiration_ms)
    }
}

/// The effect that appending a batch would have on the producer state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Prepared {
    /// The batch has no producer.
    Stateless,
    /// The batch is a retry of a remembered batch.
    Duplicate(BatchMetadata),
    /// The batch is a retry of a batch that is older than the remembered ones.
    OldDuplicate {
        /// The first offset of the oldest remembered batch.
        before: i64,
    },
    /// The producer's state once the batch is appended.
    Update(Box<ProducerEntry>),
    /// A marker for a transaction that has already ended, or that has no records in this log.
    Ended {
        /// Whether the marker is a duplicate, which may belong to an earlier transaction than the last.
        is_repeated: bool,
    },
}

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

/// The producer state before a batch that leaves a sequence gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    /// The producer's last sequence number.
    After(i32),
    /// The producer is unknown: its batches were deleted or have not arrived yet.
    Unknown,
}

/// The producers of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProducerState {
    entries: BTreeMap<i64, ProducerEntry>,
    open: OpenTransactions,
    ended: EndedTransactions,
    /// The number of `entries`.
    usage: Usage,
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

    /// Counts the producers toward `limit` for as long as this state exists.
    pub(crate) fn count_toward(&mut self, limit: &Arc<Limit>) {
        self.usage.attach(limit);
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Builds the state from producer entries, without any ended transactions.
    fn from_entries(entries: BTreeMap<i64, ProducerEntry>) -> Self {
        let mut open = OpenTransactions::default();
        for (&producer_id, entry) in &entries {
            open.change(producer_id, None, entry.current_txn_first_offset);
        }
        let mut usage = Usage::default();
        usage.set(entries.len() as u64);
        Self { entries, open, ended: EndedTransactions::default(), usage, changed: None }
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
        self.usage.set(self.entries.len() as u64);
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

    /// Validates a batch that the leader of `leader_epoch` is about to append at `base_offset`. `marker` is set for a
    /// control batch.
    pub(crate) fn prepare(
        &self,
        header: &BatchHeader,
        base_offset: i64,
        marker: Option<EndTxnMarker>,
        origin: AppendOrigin,
        leader_epoch: LeaderEpoch,
    ) -> Result<Prepared, AppendError> {
        let check_sequence = origin.is_client();
        let producer_id = header.producer_id.get();
        if producer_id < 0 {
            return Ok(Prepared::Stateless);
        }
        let current = self.entries.get(&producer_id).unwrap_or(&ProducerEntry::UNKNOWN);
        let epoch = header.producer_epoch.get();
        let mut has_used_numbers = false;
        if check_sequence && epoch == current.producer_epoch {
            let range = (header.base_sequence, header.last_sequence());
            let is_same = |batch: &&BatchMetadata| (batch.first_sequence(), batch.last_sequence) == range;
            let known = current.batches().iter().rfind(is_same);
            has_used_numbers = known.is_some_and(|known| current.is_of_ended_transaction(known, header));
            if let Some(batch) = known.filter(|_| !has_used_numbers) {
                return Ok(Prepared::Duplicate(*batch));
            }
            if !has_used_numbers
                && let Some(oldest) = current.batches().first()
                && current.holds_older(range.0, range.1)
                && (!header.attributes.is_transactional() || current.has_open_transaction_before(oldest))
            {
                return Ok(Prepared::OldDuplicate { before: oldest.first_offset() });
            }
        }
        if epoch < current.producer_epoch {
            return Err(AppendError::InvalidProducerEpoch {
                producer_id: header.producer_id,
                epoch: header.producer_epoch,
                current_epoch: ProducerEpoch(current.producer_epoch),
            });
        }
        let mut updated = *current;
        if let Some(EndTxnMarker { coordinator_epoch, .. }) = marker {
            let ended = origin.ends();
            let is_open = current.current_txn_first_offset.is_some();
            // The maximum epoch cannot be bumped.
            if ended.is_some_and(|ended| ended.raises_epoch)
                && epoch == current.producer_epoch
                && is_open
                && epoch < i16::MAX
            {
                return Err(AppendError::InvalidProducerEpoch {
                    producer_id: header.producer_id,
                    epoch: header.producer_epoch,
                    current_epoch: ProducerEpoch(current.producer_epoch),
                });
            }
            if current.coordinator_epoch > coordinator_epoch {
                return Err(AppendError::TransactionCoordinatorFenced {
                    producer_id: header.producer_id,
                    epoch: coordinator_epoch,
                    current_epoch: current.coordinator_epoch,
                });
            }
            if origin == AppendOrigin::HangingTransactionAbort && !current.is_possibly_hanging {
                return Ok(Prepared::Ended { is_repeated: true });
            }
            if let Some(TransactionNumber { number, .. }) = ended {
                let is_known = coordinator_epoch == current.coordinator_epoch;
                let is_repeated = is_known && 0 < number && number <= current.ended_number;
                if is_repeated || (is_known && !is_open) {
                    return Ok(Prepared::Ended { is_repeated });
                }
            }
            let number = ended.map_or(0, |ended| ended.number);
            updated.end_transaction(header, base_offset, coordinator_epoch, number);
        } else {
            if check_sequence && !has_used_numbers {
                check_follows(current, header, origin)?;
            }
            let is_open = current.current_txn_first_offset.is_some()
                && !current.is_possibly_hanging
                && epoch == current.producer_epoch;
            if header.attributes.is_transactional()
                && !is_open
                && !origin.may_open_transaction(leader_epoch, current.marker_count)
            {
                return Err(AppendError::NotVerified { producer_id: header.producer_id });
            }
            if current.current_txn_first_offset.is_some() && !header.attributes.is_transactional() {
                return Err(AppendError::InvalidTxnState { producer_id: header.producer_id });
            }
            updated.add_batch(header, base_offset);
        }
        Ok(Prepared::Update(Box::new(updated)))
    }

    /// Creates the guard that a batch needs to open a transaction. The producer's next marker invalidates it.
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

    /// Returns the gap if earlier batches of the producer are missing before this one.
    pub(crate) fn gap_before(&self, header: &BatchHeader) -> Option<Gap> {
        let sequence = header.base_sequence;
        if header.producer_id.get() < 0 || sequence < 0 {
            return None;
        }
        let Some(current) = self.entries.get(&header.producer_id.get()) else {
            return (sequence != 0).then_some(Gap::Unknown);
        };
        let last_sequence = current.last_sequence();
        let has_gap = if header.producer_epoch.get() == current.producer_epoch {
            is_ahead(sequence, last_sequence.wrapping_add(1) & i32::MAX)
        } else {
            current.producer_epoch < header.producer_epoch.get() && sequence != 0
        };
        has_gap.then_some(Gap::After(last_sequence))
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

    /// Applies a batch from the leader or from recovery, without validation.
    pub(crate) fn replay(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>) -> Option<Applied> {
        let producer_id = header.producer_id.get();
        if producer_id < 0 {
            return None;
        }
        let mut entry = self.entries.get(&producer_id).copied().unwrap_or(ProducerEntry::UNKNOWN);
        match marker {
            Some(marker) => {
                entry.end_transaction(header, header.base_offset.get(), marker.coordinator_epoch, 0);
            }
            // A control batch without a marker is the empty batch that compaction leaves of one.
            None if header.attributes.is_control() => return None,
            None => entry.add_batch(header, header.base_offset.get()),
        }
        Some(self.apply(header.producer_id, entry, header.base_offset.get(), marker))
    }

    /// Removes the producers that have been idle for `expiration_ms` and have no open transaction. Returns their
    /// number.
    pub(crate) fn expire(&mut self, now: TimestampMs, expiration_ms: u64) -> usize {
        let expired = self.entries.iter().filter(|(_, entry)| entry.is_expired(now, expiration_ms));
        let expired: Vec<i64> = expired.map(|(producer_id, _)| *producer_id).collect();
        for &producer_id in &expired {
            self.replace(producer_id, None);
        }
        expired.len()
    }

    /// The wall-clock time at which the next producer expires.
    pub(crate) fn next_expiry(&self, expiration_ms: u64) -> Option<i64> {
        let expiring = self.entries.values().filter(|entry| entry.current_txn_first_offset.is_none());
        expiring.map(|entry| entry.last_timestamp.saturating_add_unsigned(expiration_ms)).min()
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

    /// Encodes Kafka's snapshot file, version 1: the version, a CRC-32C of the rest, and each producer with its last
    /// batch.
    ///
    /// The [full state](Self::encode) follows as an extension, because a producer may also retry earlier batches. Kafka
    /// includes the extension in the checksum and otherwise ignores it.
    pub(crate) fn to_snapshot(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(4 + self.entries.len() * SNAPSHOT_ENTRY_BYTES);
        put_u32(&mut body, u32::try_from(self.entries.len()).unwrap_or(u32::MAX));
        for (&producer_id, entry) in &self.entries {
            let last = entry.batches().last();
            put_i64(&mut body, producer_id);
            put_i16(&mut body, entry.producer_epoch);
            put_i32(&mut body, entry.last_sequence());
            put_i64(&mut body, last.map_or(-1, |batch| batch.last_offset));
            put_i32(&mut body, last.map_or(0, |batch| batch.offset_delta));
            put_i64(&mut body, entry.last_timestamp);
            put_i32(&mut body, entry.coordinator_epoch);
            put_i64(&mut body, entry.current_txn_first_offset.unwrap_or(-1));
        }
        body.extend_from_slice(SNAPSHOT_EXTENSION_MAGIC);
        self.encode(&mut body);
        self.ended.encode(&mut body);
        let mut file = Vec::with_capacity(6 + body.len());
        put_i16(&mut file, SNAPSHOT_VERSION);
        put_u32(&mut file, crc32c::crc32c(&body));
        file.extend_from_slice(&body);
        file
    }

    /// Decodes a snapshot file. Returns `None` if it is incomplete or corrupt.
    pub(crate) fn from_snapshot(file: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(file);
        if reader.read_i16()? != SNAPSHOT_VERSION {
            return None;
        }
        let crc = reader.read_u32()?;
        if crc != crc32c::crc32c(reader.rest()) {
            return None;
        }
        let count = reader.read_u32()?;
        let mut entries = BTreeMap::new();
        for _ in 0..count {
            let producer_id = reader.read_i64()?;
            let mut entry = ProducerEntry { producer_epoch: reader.read_i16()?, ..ProducerEntry::UNKNOWN };
            let last_sequence = reader.read_i32()?;
            let last_offset = reader.read_i64()?;
            let offset_delta = reader.read_i32()?;
            entry.last_timestamp = reader.read_i64()?;
            entry.coordinator_epoch = reader.read_i32()?;
            entry.current_txn_first_offset = Some(reader.read_i64()?).filter(|&offset| offset >= 0);
            if last_offset >= 0 {
                let timestamp = entry.last_timestamp;
                entry.push(BatchMetadata { last_sequence, last_offset, offset_delta, timestamp });
            }
            entries.insert(producer_id, entry);
        }
        match reader.rest().strip_prefix(SNAPSHOT_EXTENSION_MAGIC) {
            Some(rest) => {
                let mut reader = ByteReader::new(rest);
                let mut state = Self::decode(&mut reader, Encoding::Full)?;
                // Earlier versions did not write ended transactions.
                state.ended = EndedTransactions::decode(&mut reader).unwrap_or_default();
                Some(state)
            }
            None => Some(Self::from_entries(entries)),
        }
    }

    /// Encodes the full state. Unlike Kafka's part of a snapshot, it includes all five batches and the range of older
    /// sequence numbers.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u32(out, u32::try_from(self.entries.len()).unwrap_or(u32::MAX));
        for (&producer_id, entry) in &self.entries {
            put_i64(out, producer_id);
            put_i16(out, entry.producer_epoch);
            put_i32(out, entry.coordinator_epoch);
            put_i64(out, entry.last_timestamp);
            put_i64(out, entry.current_txn_first_offset.unwrap_or(-1));
            put_i32(out, entry.known_from);
            out.push(entry.batch_count);
            for batch in entry.batches() {
                put_i32(out, batch.last_sequence);
                put_i64(out, batch.last_offset);
                put_i32(out, batch.offset_delta);
                put_i64(out, batch.timestamp);
            }
        }
    }

    /// Decodes the output of [`encode`](Self::encode).
    pub(crate) fn decode(reader: &mut ByteReader<'_>, encoding: Encoding) -> Option<Self> {
        let count = reader.read_u32()?;
        let mut entries = BTreeMap::new();
        for _ in 0..count {
            let producer_id = reader.read_i64()?;
            let mut entry = ProducerEntry {
                producer_epoch: reader.read_i16()?,
                coordinator_epoch: reader.read_i32()?,
                last_timestamp: reader.read_i64()?,
                current_txn_first_offset: Some(reader.read_i64()?).filter(|&offset| offset >= 0),
                ..ProducerEntry::UNKNOWN
            };
            let known_from = match encoding {
                Encoding::Full => Some(reader.read_i32()?),
                Encoding::BatchesOnly => None,
            };
            let batch_count = reader.read_bytes(1)?.first().copied()?;
            for _ in 0..batch_count {
                entry.push(BatchMetadata {
                    last_sequence: reader.read_i32()?,
                    last_offset: reader.read_i64()?,
                    offset_delta: reader.read_i32()?,
                    timestamp: reader.read_i64()?,
                });
            }
            entry.known_from = known_from.unwrap_or(entry.known_from);
            entries.insert(producer_id, entry);
        }
        Some(Self::from_entries(entries))
    }
}

const SNAPSHOT_VERSION: i16 = 1;
const SNAPSHOT_ENTRY_BYTES: usize = 46;
/// The magic that starts Chronik's extension of a snapshot.
const SNAPSHOT_EXTENSION_MAGIC: &[u8] = b"CHRNKPS1";

/// The format versions of [`ProducerState::encode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// The earlier format: only the last five batches of each producer.
    BatchesOnly,
    /// The current format, which adds the range of older sequence numbers.
    Full,
}

/// Whether `sequence` comes after `of`. Sequence numbers wrap, so the shorter distance decides.
fn is_ahead(sequence: i32, of: i32) -> bool {
    let distance = (i64::from(sequence) - i64::from(of)) & i64::from(i32::MAX);
    (1..SEQUENCES_AHEAD_MAX).contains(&distance)
}

/// Half of all sequence numbers.
const SEQUENCES_AHEAD_MAX: i64 = 1 << 30;

/// Checks that a client's data batch has the producer's next sequence number.
fn check_follows(
    current: &ProducerEntry,
    header: &BatchHeader,
    origin: AppendOrigin,
) -> Result<(), AppendError> {
    let sequence = header.base_sequence;
    let last_sequence = current.last_sequence();
    let follows = if current.producer_epoch == -1 {
        // The producer is unknown, possibly because its records were deleted. Accept any sequence, unless the producer
        // restarts at 0 with each transaction.
        sequence == 0
            || !matches!(origin, AppendOrigin::Verified(VerificationGuard { begins_at_zero: true, .. }))
    } else if header.producer_epoch.get() != current.producer_epoch {
        sequence == 0
    } else {
        i64::from(sequence) == i64::from(last_sequence) + 1 || (sequence == 0 && last_sequence == i32::MAX)
    };
    if follows {
        Ok(())
    } else {
        Err(AppendError::OutOfOrderSequence { producer_id: header.producer_id, sequence, last_sequence })
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::records::{BatchAttributes, BatchBuilder, BatchOptions};

    use super::*;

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
        assert_eq!(state.expire(TimestampMs(5_000), 1_000), 0);
        state.replay(&BatchHeader { max_timestamp: TimestampMs(5_000), ..transactional(-1, 1) }, Some(ABORT));
        assert_eq!([5_999, 6_000].map(|now| state.expire(TimestampMs(now), 1_000)), [0, 1]);
    }

    /// Checkpoints of earlier versions have four fewer bytes per producer.
    #[test]
    fn the_earlier_encoding_detects_duplicates_of_its_five_batches_only() {
        let mut state = ProducerState::default();
        for first in 0..7 {
            state.replay(&numbers(first, first), None);
        }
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
