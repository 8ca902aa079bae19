//! Decides whether a leader may append a producer's batch.
//!
//! Producers give their records sequence numbers, and the log remembers the last five batches of each producer. A batch
//! that matches one of them is a retry and gets the original's result. Any other batch must follow the last one. The
//! rules are those of Kafka 4.3.1, except for the third, where Kafka returns an out-of-order error (ADR 12):
//!
//! | Batch | Producer state | Outcome |
//! |---|---|---|
//! | older epoch | any | `INVALID_PRODUCER_EPOCH` |
//! | same epoch and sequence range as one of the last five | any | duplicate, unless it belongs to the next transaction (ADR 12) or is lost (ADR 75) |
//! | same epoch, older than those five, and known to be in the log | any | duplicate without an offset, unless its transaction has ended |
//! | newer epoch | any | sequence must be 0 |
//! | any | none | any sequence is accepted |
//! | same epoch | last sequence `s` | sequence must be `s + 1`, or 0 after 2147483647 |

use chronik_protocol::records::{BatchHeader, EndTxnMarker, TimestampType};
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch};

use super::{BatchMetadata, ProducerEntry, ProducerState};
use crate::AppendError;
use crate::append::{AppendOrigin, VerificationGuard};

/// Half of all sequence numbers.
const SEQUENCES_AHEAD_MAX: i64 = 1 << 30;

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
    Update(ProducerEntry),
    /// A marker for a transaction that has already ended, possibly an earlier one than the last.
    Repeated,
    /// A marker for a transaction that has no records in this log.
    WithoutRecords {
        /// The offset of the producer's previous marker.
        previous: Option<i64>,
        /// The producer's state if the marker is appended anyway.
        updated: ProducerEntry,
    },
}

/// The producer state before a batch that leaves a sequence gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    /// The producer's last sequence number, and the offset of its last batch or marker, if that is known.
    After { last_sequence: i32, last_offset: Option<Offset> },
    /// The producer is unknown: its batches were deleted or have not arrived yet.
    Unknown,
}

impl ProducerState {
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
            if let Some(batch) = known.filter(|known| !has_used_numbers && !known.is_lost()) {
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
        if let Some(marker @ EndTxnMarker { coordinator_epoch, .. }) = marker {
            let ended = origin.ends();
            let is_open = current.current_txn_first_offset.is_some();
            // The maximum epoch cannot be bumped.
            let raises_epoch = ended.is_some_and(|ended| ended.raises_epoch) && epoch < i16::MAX;
            if raises_epoch && epoch == current.producer_epoch && is_open {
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
                return Ok(Prepared::Repeated);
            }
            let is_known = ended.is_some() && coordinator_epoch == current.coordinator_epoch;
            let number = ended.map_or(0, |ended| ended.number);
            if is_known && 0 < number && number <= current.ended_number {
                return Ok(Prepared::Repeated);
            }
            updated.end_transaction(header, base_offset, marker, number);
            if raises_epoch {
                // The epoch rejects the late batches of the ended transaction, so the next one keeps its guards.
                updated.marker_count = current.marker_count;
            }
            if is_known && !is_open {
                return Ok(Prepared::WithoutRecords { previous: current.marker_offset, updated });
            }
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
        Ok(Prepared::Update(updated))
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
            is_sequence_ahead(sequence, last_sequence.wrapping_add(1) & i32::MAX)
        } else {
            current.producer_epoch < header.producer_epoch.get() && sequence != 0
        };
        let last_offset = current.batches().last().map(|last| last.last_offset).max(current.marker_offset);
        has_gap.then_some(Gap::After { last_sequence, last_offset: last_offset.map(Offset) })
    }
}

impl ProducerEntry {
    /// Whether a batch with the same sequence numbers as `known` is not a retry, but belongs to the next transaction.
    ///
    /// For example, a leader stores sequences 100 to 109 and crashes before it responds, and the application aborts.
    /// librdkafka considers these numbers unused and reuses them in the next transaction. Most retries can be
    /// recognized by their original timestamps, but some clients stamp each attempt. A commit leaves no unused numbers.
    fn is_of_ended_transaction(&self, known: &BatchMetadata, header: &BatchHeader) -> bool {
        let is_stamped = header.attributes.timestamp_type() == TimestampType::LogAppendTime;
        header.attributes.is_transactional()
            && !is_stamped
            && !self.is_committed(known)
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
            && !is_sequence_ahead(first_sequence, oldest)
    }
}

/// Whether `sequence` comes after `of`. Sequence numbers wrap, so the shorter distance decides.
pub fn is_sequence_ahead(sequence: i32, of: i32) -> bool {
    let distance = (i64::from(sequence) - i64::from(of)) & i64::from(i32::MAX);
    (1..SEQUENCES_AHEAD_MAX).contains(&distance)
}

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
