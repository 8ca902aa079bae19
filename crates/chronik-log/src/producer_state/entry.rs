//! The state of one producer: its epoch, its last batches and its transaction.

use std::ops::Range;

use chronik_protocol::records::{BatchHeader, ControlType, EndTxnMarker};
use chronik_types::{Offset, ProducerEpoch, ProducerId, TimestampMs};

use super::ProducerUser;
use super::expiry::UNKNOWN_APPEND_MS;

/// The number of batches remembered per producer, which is the maximum that a client may have in flight.
pub(crate) const BATCHES_MAX: usize = 5;

/// The timestamp of a remembered batch that the log has lost.
const LOST: i64 = i64::MIN;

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

    pub(super) fn is_lost(&self) -> bool {
        self.timestamp == LOST
    }

    /// Sequence numbers wrap from 2147483647 to 0.
    pub(super) fn first_sequence(&self) -> i32 {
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
    /// The wall-clock time from which the producer expires: when this replica appended its last batch, or the timestamp
    /// that a broker gave its last marker.
    pub(super) active_ms: i64,
    pub(crate) current_txn_first_offset: Option<i64>,
    pub(super) batches: [BatchMetadata; BATCHES_MAX],
    pub(super) batch_count: u8,
    /// One bit for each batch, from the newest: whether this process has seen its transaction commit.
    pub(super) committed_bits: u8,
    /// All sequence numbers of this epoch from this one to the last are known to be in the log.
    pub(super) known_from: i32,
    /// The number of markers that have invalidated guards since this process opened the log; see [`crate::VerificationGuard`].
    pub(super) marker_count: u32,
    /// The offset of the last marker, or an upper bound for it. `None` if this process has not seen a marker yet.
    pub(super) marker_offset: Option<i64>,
    /// Whether the open transaction may be unknown to all coordinators; see [`crate::Log::mark_possibly_hanging`].
    pub(super) is_possibly_hanging: bool,
    /// The [number](crate::append::TransactionNumber::number) of the last transaction that this process has seen ended in the current
    /// coordinator epoch.
    pub(super) ended_number: u64,
    pub(super) user: ProducerUser,
    /// Whether this process has admitted the producer beyond a limit.
    pub(super) is_in_reserve: bool,
}

impl ProducerEntry {
    /// The state of an unknown producer.
    pub(super) const UNKNOWN: Self = Self {
        producer_epoch: -1,
        coordinator_epoch: -1,
        active_ms: -1,
        current_txn_first_offset: None,
        batches: [BatchMetadata { last_sequence: 0, last_offset: 0, offset_delta: 0, timestamp: 0 }; 5],
        batch_count: 0,
        committed_bits: 0,
        known_from: -1,
        marker_count: 0,
        marker_offset: None,
        is_possibly_hanging: false,
        ended_number: 0,
        user: ProducerUser::UNKNOWN,
        is_in_reserve: false,
    };

    pub(super) fn summary(&self, producer_id: i64) -> ProducerSummary {
        ProducerSummary {
            producer_id: ProducerId(producer_id),
            producer_epoch: ProducerEpoch(self.producer_epoch),
            last_sequence: self.last_sequence(),
            last_timestamp: TimestampMs(self.last_timestamp()),
            coordinator_epoch: self.coordinator_epoch,
            current_txn_start_offset: self.current_txn_first_offset.map(Offset),
        }
    }

    /// The timestamp of the last batch or marker.
    pub(super) fn last_timestamp(&self) -> i64 {
        let ends_with_batch = self.current_txn_first_offset.is_some()
            || self.coordinator_epoch < 0
            || self.active_ms == UNKNOWN_APPEND_MS;
        let last = self.batches().last().filter(|batch| ends_with_batch && !batch.is_lost());
        last.map_or(self.active_ms, |batch| batch.timestamp)
    }

    /// Sets the time of the last batch's append, unless it is known.
    pub(crate) fn record_append(&mut self, now: TimestampMs) {
        if self.active_ms == UNKNOWN_APPEND_MS {
            self.active_ms = now.get();
        }
    }

    /// Oldest first.
    pub(crate) fn batches(&self) -> &[BatchMetadata] {
        self.batches.get(..usize::from(self.batch_count)).unwrap_or_default()
    }

    pub(super) fn last_sequence(&self) -> i32 {
        self.batches().last().map_or(-1, |batch| batch.last_sequence)
    }

    /// Whether this process has seen the transaction of a remembered batch commit.
    pub(super) fn is_committed(&self, batch: &BatchMetadata) -> bool {
        let age = self.batches().iter().rev().position(|it| it == batch);
        age.is_some_and(|age| self.committed_bits & (1 << age) != 0)
    }

    fn set_epoch(&mut self, producer_epoch: i16) {
        if self.producer_epoch != producer_epoch {
            self.producer_epoch = producer_epoch;
            self.batch_count = 0;
        }
    }

    pub(super) fn push(&mut self, batch: BatchMetadata) {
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
    pub(super) fn remember(&mut self, older: &Self, end_offset: i64) {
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

    /// Records that the log lacks the batches in `gap`, so that their retries are not taken for duplicates. The last
    /// sequence number stays, because another replica may have them.
    pub(super) fn mark_lost(&mut self, gap: &Range<Offset>) {
        let (start, end) = (gap.start.get(), gap.end.get());
        // Any earlier batch may have been there too.
        let oldest = self.batches().first().filter(|oldest| start < oldest.first_offset());
        let mut kept_from = oldest.map(BatchMetadata::first_sequence);
        for batch in self.batches.iter_mut().take(self.batch_count.into()) {
            if start <= batch.last_offset && batch.first_offset() < end {
                batch.timestamp = LOST;
                kept_from = kept_from.max(Some(batch.last_sequence.saturating_add(1)));
            }
        }
        if let Some(kept_from) = kept_from.filter(|_| 0 <= self.known_from) {
            self.known_from = self.known_from.max(kept_from);
        }
    }

    /// Applies a data batch without validating it.
    pub(super) fn add_batch(&mut self, header: &BatchHeader, base_offset: i64) {
        self.set_epoch(header.producer_epoch.get());
        self.committed_bits <<= 1;
        self.push(BatchMetadata {
            last_sequence: header.last_sequence(),
            last_offset: base_offset.saturating_add(i64::from(header.last_offset_delta)),
            offset_delta: header.last_offset_delta,
            timestamp: header.max_timestamp.get().max(LOST + 1),
        });
        self.active_ms = UNKNOWN_APPEND_MS;
        self.is_possibly_hanging = false;
        if header.attributes.is_transactional() && self.current_txn_first_offset.is_none() {
            self.current_txn_first_offset = Some(base_offset);
        }
    }

    /// Applies the marker that ends a transaction.
    pub(super) fn end_transaction(
        &mut self,
        header: &BatchHeader,
        base_offset: i64,
        EndTxnMarker { control_type, coordinator_epoch }: EndTxnMarker,
        number: u64,
    ) {
        self.set_epoch(header.producer_epoch.get());
        if let Some(first) = self.current_txn_first_offset.filter(|_| control_type == ControlType::Commit) {
            let count = self.batches().iter().filter(|batch| first <= batch.last_offset).count();
            self.committed_bits |= (1 << count) - 1;
        }
        self.marker_count = self.marker_count.wrapping_add(1);
        self.marker_offset = Some(base_offset);
        self.ended_number =
            if coordinator_epoch == self.coordinator_epoch { self.ended_number.max(number) } else { number };
        self.coordinator_epoch = coordinator_epoch;
        self.active_ms = header.max_timestamp.get();
        self.is_possibly_hanging = false;
        self.current_txn_first_offset = None;
    }
}
