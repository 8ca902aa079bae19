//! What a log remembers of its idempotent producers (KIP-98), and Kafka's `.snapshot` files.
//!
//! A producer numbers its records. The log keeps the last five batches of each producer: a batch that it finds
//! among them is a retry and is answered from memory; any other must follow the last one. Rules as in Kafka 4.3.1, but
//! for the third, which Kafka answers as out of order (ADR 12):
//!
//! | batch | known state | outcome |
//! |---|---|---|
//! | epoch below the known one | any | `INVALID_PRODUCER_EPOCH` |
//! | same epoch and same sequence range as one of the last five | any | duplicate, but for the next transaction's (ADR 12) |
//! | same epoch, older than those five, and all of it known to be in the log | any | duplicate, with no offset, unless its transaction has ended |
//! | epoch above the known one | any | sequence must be 0 |
//! | any | none | any sequence is taken |
//! | same epoch | last sequence `s` | sequence must be `s + 1`, or 0 after 2147483647 |

pub(crate) mod limits;

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_protocol::records::{BatchHeader, ControlType, EndTxnMarker, TimestampType};
use chronik_types::{LeaderEpoch, Limit, Offset, ProducerEpoch, ProducerId, TimestampMs, Usage};

use crate::AppendError;
use crate::append::{Admission, AppendOrigin, TransactionNumber};
use crate::bytes_io::{ByteReader, put_i16, put_i32, put_i64, put_u32};
use crate::open_transactions::{EndedTransaction, EndedTransactions, OpenTransactions};
use crate::txn_index::AbortedTransaction;

/// How many batches of a producer are remembered: as many as a client may have in flight.
pub(crate) const BATCHES_MAX: usize = 5;

/// One producer as `DescribeProducers` shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSummary {
    /// The producer.
    pub producer_id: ProducerId,
    /// Its epoch.
    pub producer_epoch: ProducerEpoch,
    /// The last sequence number appended, −1 where there is none.
    pub last_sequence: i32,
    /// The timestamp of its last batch.
    pub last_timestamp: TimestampMs,
    /// The epoch of the coordinator that wrote its last marker, −1 where there is none.
    pub coordinator_epoch: i32,
    /// Where its open transaction starts, if it has one.
    pub current_txn_start_offset: Option<Offset>,
}

/// A batch that a producer appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchMetadata {
    pub(crate) last_sequence: i32,
    pub(crate) last_offset: i64,
    /// Last offset less first offset, which is also last sequence less first sequence.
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

/// What is known of one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerEntry {
    pub(crate) producer_epoch: i16,
    pub(crate) coordinator_epoch: i32,
    pub(crate) last_timestamp: i64,
    pub(crate) current_txn_first_offset: Option<i64>,
    batches: [BatchMetadata; BATCHES_MAX],
    batch_count: u8,
    /// Every sequence number of this epoch from here to the last is known to be in the log.
    known_from: i32,
    /// How many markers have come while this process has the log; see [`Admission`].
    marker_count: u32,
    /// Where its last marker lies, or an offset that it lies below or at; `None` where this process has not seen it yet.
    marker_offset: Option<i64>,
    /// Whether its open transaction may be one that no coordinator knows; see [`crate::Log::doubt_transaction`].
    is_doubted: bool,
    /// The [number](TransactionNumber::number) of the last transaction that was ended by the coordinator of this epoch, as far as this
    /// process knows.
    ended_number: u64,
}

impl ProducerEntry {
    /// A producer of which nothing is known.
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
        is_doubted: false,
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

    /// Whether a batch that has the numbers of a known one is another one all the same: of the next transaction, where that of the known
    /// one has ended.
    ///
    /// A leader dies after it has stored 100 to 109 and before it has said so, and the application aborts. librdkafka takes these numbers
    /// for unused, and gives them to the first records of the next transaction. What is sent again has the timestamps that it had.
    fn is_of_ended_transaction(&self, known: &BatchMetadata, header: &BatchHeader) -> bool {
        let is_stamped = header.attributes.timestamp_type() == TimestampType::LogAppendTime;
        header.attributes.is_transactional()
            && !is_stamped
            && self.marker_offset.is_some_and(|marker| known.last_offset < marker)
            && self.current_txn_first_offset.is_none_or(|first| known.last_offset < first)
            && known.timestamp != header.max_timestamp.get()
    }

    /// Whether the open transaction has batches before this one. No producer waits for those of an ended transaction, and one that uses
    /// their numbers again must not hear of a success.
    fn has_open_transaction_before(&self, batch: &BatchMetadata) -> bool {
        self.current_txn_first_offset.is_some_and(|first| first < batch.first_offset())
    }

    /// Whether these sequence numbers are in the log, in batches before those that are remembered.
    fn holds_older(&self, first_sequence: i32, last_sequence: i32) -> bool {
        let oldest = self.batches().first().map_or(-1, BatchMetadata::first_sequence);
        0 <= self.known_from
            && self.known_from <= first_sequence
            && first_sequence <= last_sequence
            && last_sequence < oldest
            // Where numbers wrap among those that are remembered, or are about to, a lower one is not an older one.
            && oldest <= self.last_sequence()
            && !is_ahead(first_sequence, oldest)
    }

    fn push(&mut self, batch: BatchMetadata) {
        let (first_sequence, last_sequence) = (batch.first_sequence(), batch.last_sequence);
        if last_sequence < first_sequence {
            // Numbers begin anew at 0, and those before them mean nothing any more.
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

    /// Adds the batches of `older`, an earlier state of this producer, that lie before those known here and below
    /// `end_offset`, if nothing is missing between them.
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
        // Where numbers are missing among those that are known here, it stays behind them. What is known of numbers that have
        // begun anew since says nothing of those before.
        let has_wrapped = before.last().is_some_and(|last| older.last_sequence() < last.last_sequence);
        if self.known_from != first.first_sequence() {
            merged.known_from = self.known_from;
        } else if !has_wrapped {
            merged.known_from = older.known_from;
        }
        *self = merged;
    }

    /// Takes over a data batch without checking it.
    fn add_batch(&mut self, header: &BatchHeader, base_offset: i64) {
        self.set_epoch(header.producer_epoch.get());
        self.push(BatchMetadata {
            last_sequence: header.last_sequence(),
            last_offset: base_offset.saturating_add(i64::from(header.last_offset_delta)),
            offset_delta: header.last_offset_delta,
            timestamp: header.max_timestamp.get(),
        });
        self.last_timestamp = header.max_timestamp.get();
        self.is_doubted = false;
        if header.attributes.is_transactional() && self.current_txn_first_offset.is_none() {
            self.current_txn_first_offset = Some(base_offset);
        }
    }

    /// Takes over the marker that ends a transaction.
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
        self.is_doubted = false;
        self.current_txn_first_offset = None;
    }

    fn is_expired(&self, now: TimestampMs, expiration_ms: u64) -> bool {
        self.current_txn_first_offset.is_none()
            && i128::from(now.get()) - i128::from(self.last_timestamp) >= i128::from(expiration_ms)
    }
}

/// What a batch would do to the state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Prepared {
    /// The batch has no producer.
    Stateless,
    /// The batch was appended before.
    Duplicate(BatchMetadata),
    /// The batch was appended before, somewhere before this offset.
    OldDuplicate {
        /// Where the oldest batch that is remembered starts.
        before: i64,
    },
    /// The producer's state once the batch is appended.
    Update(Box<ProducerEntry>),
    /// A marker of a transaction that has ended before, or of which the log has nothing.
    Ended {
        /// Whether the marker is here for the second time, and may be about an earlier transaction than the last one.
        is_repeated: bool,
    },
}

/// What is to be undone when a write fails.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Undo {
    producer_id: i64,
    previous: Option<ProducerEntry>,
}

/// What a batch has changed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applied {
    pub(crate) undo: Undo,
    /// The transaction that it has ended.
    pub(crate) ended: Option<EndedTransaction>,
}

/// What of a producer must stay in the log for its state to be found there again, by a replica that copies it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastBatches {
    /// The last offset of the first of its data batches that is remembered; `None` where its last trace is a marker.
    pub(crate) first_data_offset: Option<i64>,
    pub(crate) producer_epoch: i16,
}

/// What is known before a batch that is further on than its producer was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    /// The producer's last sequence number.
    After(i32),
    /// Nothing: its batches may have been deleted, or none has come yet.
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

    /// The same, with nothing known of transactions that have ended.
    fn of(entries: BTreeMap<i64, ProducerEntry>) -> Self {
        let mut open = OpenTransactions::default();
        for (&producer_id, entry) in &entries {
            open.change(producer_id, None, entry.current_txn_first_offset);
        }
        let mut usage = Usage::default();
        usage.set(entries.len() as u64);
        Self { entries, open, ended: EndedTransactions::default(), usage }
    }

    /// Replaces what is known of a producer, and gives what was known before.
    fn replace(&mut self, producer_id: i64, entry: Option<ProducerEntry>) -> Option<ProducerEntry> {
        let first_offset = |entry: &ProducerEntry| entry.current_txn_first_offset;
        let after = entry.as_ref().and_then(first_offset);
        let previous = match entry {
            Some(entry) => self.entries.insert(producer_id, entry),
            None => self.entries.remove(&producer_id),
        };
        self.open.change(producer_id, previous.as_ref().and_then(first_offset), after);
        self.usage.set(self.entries.len() as u64);
        previous
    }

    /// Whether anything is remembered of a producer in this epoch or a later one.
    pub(crate) fn knows_epoch(&self, producer_id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.entries.get(&producer_id.get()).is_some_and(|entry| epoch.get() <= entry.producer_epoch)
    }

    /// Where the first transaction begins that has no marker.
    pub(crate) fn first_open_offset(&self) -> Option<i64> {
        self.open.first_offset()
    }

    /// The producers that have a transaction open, with the epochs in which they have.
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

    /// Forgets transactions that were ended below the high watermark.
    pub(crate) fn release_ended(&mut self, high_watermark: i64) {
        self.ended.release(high_watermark);
    }

    /// Checks a batch that is to be appended at `base_offset` by the leader of an epoch. `marker` is the one in a control batch.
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
            // An epoch that is exhausted cannot be raised.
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
            if origin == AppendOrigin::EndOfDoubted && !current.is_doubted {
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
                && !current.is_doubted
                && epoch == current.producer_epoch;
            if header.attributes.is_transactional()
                && !is_open
                && !origin.may_open_transaction(leader_epoch, current.marker_count)
            {
                return Err(AppendError::NotAdmitted { producer_id: header.producer_id });
            }
            if current.current_txn_first_offset.is_some() && !header.attributes.is_transactional() {
                return Err(AppendError::InvalidTxnState { producer_id: header.producer_id });
            }
            updated.add_batch(header, base_offset);
        }
        Ok(Prepared::Update(Box::new(updated)))
    }

    /// What a batch of this producer needs to open a transaction, which the next marker voids.
    pub(crate) fn admission(&self, producer_id: ProducerId, leader_epoch: LeaderEpoch) -> Admission {
        let marker_count = self.entries.get(&producer_id.get()).map_or(0, |entry| entry.marker_count);
        Admission { leader_epoch, marker_count, begins_at_zero: false }
    }

    /// A transaction has ended of which the log has nothing: its batches are not to open it any more.
    pub(crate) fn void_admissions(&mut self, producer_id: ProducerId, number: u64) {
        if let Some(entry) = self.entries.get_mut(&producer_id.get()) {
            entry.marker_count = entry.marker_count.wrapping_add(1);
            entry.ended_number = entry.ended_number.max(number);
        }
    }

    /// Up to where the log must be committed for a producer's last marker to be. Where nobody knows where that lies it is the log's last
    /// offset, and the same from then on: whoever asks again must not wait for what others have written since.
    pub(crate) fn marker_offset(&mut self, producer_id: ProducerId, last_offset: i64) -> i64 {
        let entry = self.entries.get_mut(&producer_id.get());
        entry.map_or(last_offset, |entry| *entry.marker_offset.get_or_insert(last_offset))
    }

    /// The epoch in which a producer has a transaction open, of which nobody has doubts.
    pub(crate) fn open_in(&self, producer_id: i64) -> Option<i16> {
        let entry = self.entries.get(&producer_id).filter(|entry| !entry.is_doubted)?;
        entry.current_txn_first_offset.map(|_| entry.producer_epoch)
    }

    /// Has doubts about a transaction, if it is open still.
    pub(crate) fn doubt(&mut self, producer_id: ProducerId, first_offset: Offset) -> bool {
        let entry = self.entries.get_mut(&producer_id.get());
        let entry = entry.filter(|entry| entry.current_txn_first_offset == Some(first_offset.get()));
        entry.is_some_and(|entry| {
            entry.is_doubted = true;
            true
        })
    }

    /// Whether earlier batches of a client's producer are missing before this one, and the last sequence number that is
    /// there.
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

    /// Puts a producer's new state in place, as a batch at `base_offset` makes it.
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

    /// Takes back [`apply`](Self::apply); several are taken back last first.
    pub(crate) fn undo(&mut self, undo: Undo) {
        self.replace(undo.producer_id, undo.previous);
        if let Some(open_again) = undo.previous.and_then(|entry| entry.current_txn_first_offset) {
            self.ended.remove(open_again);
        }
    }

    /// Adds what an earlier state knows of batches below `end_offset`, up to which the log is what it was then. A snapshot
    /// of Kafka's holds the last batch of each producer only, and those before it may be sent again.
    pub(crate) fn remember(&mut self, older: &Self, end_offset: i64) {
        for (producer_id, entry) in &mut self.entries {
            if let Some(older) = older.entries.get(producer_id) {
                entry.remember(older, end_offset);
            }
        }
    }

    /// Takes over a batch that is in the log already, from the leader or in recovery: nothing is refused.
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
            // A control batch without a marker is what compaction leaves of one.
            None if header.attributes.is_control() => return None,
            None => entry.add_batch(header, header.base_offset.get()),
        }
        Some(self.apply(header.producer_id, entry, header.base_offset.get(), marker))
    }

    /// Forgets the producers that were silent for `expiration_ms` and have no transaction open.
    pub(crate) fn expire(&mut self, now: TimestampMs, expiration_ms: u64) -> usize {
        let before = self.entries.len();
        self.entries.retain(|_, entry| !entry.is_expired(now, expiration_ms));
        self.usage.set(self.entries.len() as u64);
        before - self.entries.len()
    }

    /// The last batches of each producer, which compaction keeps. Kafka keeps one; whoever has copied no more than that refuses
    /// those before it, which a producer without an answer sends again.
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

    /// Those that have a transaction open.
    pub(crate) fn open_summaries(&self) -> Vec<ProducerSummary> {
        let entries = self.open.producers().filter_map(|id| Some((id, self.entries.get(&id)?)));
        entries.map(|(producer_id, entry)| entry.summary(producer_id)).collect()
    }

    /// Kafka's snapshot file, version 1: the version, a CRC-32C over what follows it, the producers with the last
    /// batch of each. Behind them stands [all that is known](Self::encode), as a producer may send the batches before the last
    /// one again; Kafka holds it against the checksum and reads no further than its own part.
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
        body.extend_from_slice(SNAPSHOT_REST);
        self.encode(&mut body);
        self.ended.encode(&mut body);
        let mut file = Vec::with_capacity(6 + body.len());
        put_i16(&mut file, SNAPSHOT_VERSION);
        put_u32(&mut file, crc32c::crc32c(&body));
        file.extend_from_slice(&body);
        file
    }

    /// Reads a snapshot file; `None` when it is not whole or does not check.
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
        match reader.rest().strip_prefix(SNAPSHOT_REST) {
            Some(rest) => {
                let mut reader = ByteReader::new(rest);
                let mut state = Self::decode(&mut reader, Encoding::Whole)?;
                // Earlier versions knew of none.
                state.ended = EndedTransactions::decode(&mut reader).unwrap_or_default();
                Some(state)
            }
            None => Some(Self::of(entries)),
        }
    }

    /// All that is known of producers: unlike Kafka's part of a snapshot, all five batches, and what is known of those before them.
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

    /// Reads what [`encode`](Self::encode) wrote.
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
                Encoding::Whole => Some(reader.read_i32()?),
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
        Some(Self::of(entries))
    }
}

const SNAPSHOT_VERSION: i16 = 1;
const SNAPSHOT_ENTRY_BYTES: usize = 46;
/// What follows Kafka's part of a snapshot begins with this.
const SNAPSHOT_REST: &[u8] = b"CHRNKPS1";

/// What [`ProducerState::encode`] wrote, now or earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// The last five batches of each producer, and nothing of those before them.
    BatchesOnly,
    /// All that is known.
    Whole,
}

/// Whether one sequence number comes after another: numbers wrap, and of two the nearer way round counts.
fn is_ahead(sequence: i32, of: i32) -> bool {
    let distance = (i64::from(sequence) - i64::from(of)) & i64::from(i32::MAX);
    (1..SEQUENCES_AHEAD_MAX).contains(&distance)
}

/// Half of all sequence numbers.
const SEQUENCES_AHEAD_MAX: i64 = 1 << 30;

/// Whether a client's data batch follows what its producer appended last.
fn check_follows(
    current: &ProducerEntry,
    header: &BatchHeader,
    origin: AppendOrigin,
) -> Result<(), AppendError> {
    let sequence = header.base_sequence;
    let last_sequence = current.last_sequence();
    let follows = if current.producer_epoch == -1 {
        // Nothing is known: the producer's records may have been deleted. Any sequence is taken, but of those who begin anew with
        // each transaction.
        sequence == 0 || !matches!(origin, AppendOrigin::Admitted(Admission { begins_at_zero: true, .. }))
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

    /// A batch of these numbers, as it is in a log.
    fn numbers(first: i32, last: i32) -> BatchHeader {
        let options = BatchOptions {
            producer_id: ProducerId(1),
            producer_epoch: ProducerEpoch(0),
            base_sequence: first,
            ..BatchOptions::default()
        };
        let mut builder = BatchBuilder::new(options);
        builder.append(TimestampMs(1), None, Some(b"v"), &[]).expect("there is room");
        let batch = builder.finish().expect("there is a record");
        let header = BatchHeader::parse(&batch).expect("it was just built");
        BatchHeader { last_offset_delta: last - first, ..header }
    }

    /// ADR 12: after all numbers were used once, 0 is the next one and not the oldest.
    #[test]
    fn what_comes_after_the_last_number_is_no_old_duplicate() {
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
    fn the_next_transaction_may_have_the_numbers_of_one_that_was_aborted() {
        let batch = |offset: i64, timestamp: i64| {
            let options = BatchOptions {
                producer_id: ProducerId(1),
                producer_epoch: ProducerEpoch(0),
                base_sequence: 5,
                is_transactional: true,
                ..BatchOptions::default()
            };
            let mut builder = BatchBuilder::new(options);
            builder.append(TimestampMs(timestamp), None, Some(b"v"), &[]).expect("there is room");
            let batch = builder.finish().expect("there is a record");
            let header = BatchHeader::parse(&batch).expect("it was just built");
            BatchHeader { base_offset: Offset(offset), ..header }
        };
        let mut state = ProducerState::default();
        state.replay(&batch(0, 100), None);
        let prepare = |state: &ProducerState, header: &BatchHeader| {
            let admission = state.admission(ProducerId(1), LeaderEpoch(0));
            let offset = header.base_offset.get();
            state.prepare(header, offset, None, AppendOrigin::Admitted(admission), LeaderEpoch(0))
        };
        let is_duplicate = |outcome| matches!(outcome, Ok(Prepared::Duplicate(_)));
        assert!(is_duplicate(prepare(&state, &batch(1, 200))), "within its transaction");
        let marker = EndTxnMarker { control_type: ControlType::Abort, coordinator_epoch: 0 };
        state.replay(&batch(1, 150), Some(marker));
        assert!(is_duplicate(prepare(&state, &batch(2, 100))), "the same one, late");
        let next = batch(2, 200);
        assert!(matches!(prepare(&state, &next), Ok(Prepared::Update(_))), "{:?}", prepare(&state, &next));
        state.replay(&next, None);
        assert!(is_duplicate(prepare(&state, &batch(3, 200))), "and that one is known now");
    }

    const ABORT: EndTxnMarker = EndTxnMarker { control_type: ControlType::Abort, coordinator_epoch: 0 };

    /// One record of a transaction.
    fn transactional(sequence: i32, offset: i64) -> BatchHeader {
        let attributes = BatchAttributes(BatchAttributes::TRANSACTIONAL);
        BatchHeader { attributes, base_offset: Offset(offset), ..numbers(sequence, sequence) }
    }

    /// A producer that uses such numbers again would be told of a success for records that are not stored.
    #[test]
    fn forgotten_batches_of_an_ended_transaction_make_no_duplicates() {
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

    /// Checkpoints of earlier versions have four bytes less for each producer.
    #[test]
    fn what_earlier_versions_wrote_is_known_from_its_batches_on() {
        let mut state = ProducerState::default();
        for first in 0..7 {
            state.replay(&numbers(first, first), None);
        }
        let mut bytes = Vec::new();
        state.encode(&mut bytes);
        let decode =
            |bytes: &[u8], encoding| ProducerState::decode(&mut ByteReader::new(bytes), encoding).unwrap();
        assert_eq!(decode(&bytes, Encoding::Whole), state);
        bytes.drain(34..38);
        let decoded = decode(&bytes, Encoding::BatchesOnly);
        let outcome =
            |first| decoded.prepare(&numbers(first, first), 0, None, AppendOrigin::Client, LeaderEpoch(0));
        assert!(matches!(outcome(2), Ok(Prepared::Duplicate(_))), "{:?}", outcome(2));
        assert!(matches!(outcome(1), Err(AppendError::OutOfOrderSequence { .. })), "{:?}", outcome(1));
        assert!(matches!(outcome(7), Ok(Prepared::Update(_))), "{:?}", outcome(7));
    }

    /// A cut takes back the batch with which numbers began anew at 0.
    #[test]
    fn a_cut_before_the_wrap_does_not_vouch_for_what_never_came() {
        let max = i32::MAX;
        let at = |first: i32, last: i32, offset: i64| BatchHeader {
            base_offset: Offset(offset),
            ..numbers(first, last)
        };
        let mut state = ProducerState::default();
        // The first batch that came here; those before it never did.
        state.replay(&at(max - 29, max - 20, 0), None);
        state.replay(&at(max - 19, max - 10, 10), None);
        state.replay(&at(max - 9, max, 20), None);
        state.replay(&at(0, 9, 30), None);
        // The log is cut at 30. A snapshot of Kafka's at 20 has the last batch only.
        let mut cut = ProducerState::default();
        cut.replay(&at(max - 19, max - 10, 10), None);
        cut.replay(&at(max - 9, max, 20), None);
        cut.remember(&state, 30);
        let never_came =
            cut.prepare(&at(max - 39, max - 30, 30), 30, None, AppendOrigin::Client, LeaderEpoch(0));
        assert!(matches!(never_came, Err(AppendError::OutOfOrderSequence { .. })), "{never_came:?}");
    }
}
