//! Kafka's state transitions for transactional ids, as one function from a state and an event to the next record.
//!
//! | From → to | Trigger |
//! |---|---|
//! | none, Empty, Complete* → Empty | `InitProducerId` |
//! | Empty, Complete* → Ongoing, Ongoing → Ongoing | a partition is added |
//! | Ongoing → Prepare* | `EndTxn` |
//! | Ongoing → `PrepareAbort` | a timeout or `InitProducerId`; both bump the epoch once, which fences the producer |
//! | Empty, Complete* → `PrepareAbort` | `EndTxn` version 5, whose client cannot know whether a partition was added |
//! | Prepare* → Complete* | all markers are written |

use chronik_types::{ErrorCode, ProducerEpoch, ProducerId, TimestampMs};

use crate::runtime::Producer;

use super::transaction::{PRODUCER_EPOCH_MAX, Partitions, Status, Transaction};

/// The first transaction version in which every `EndTxn` bumps the producer's epoch (KIP-890).
pub(crate) const BUMPS_EPOCH_FROM: i16 = 2;

/// The epoch of a new producer id.
const FIRST_EPOCH: ProducerEpoch = ProducerEpoch(0);

/// An input to the state machine of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A producer initializes. One that recovers from an error sends its current id and epoch (KIP-360).
    Init { expected: Option<Producer>, timeout_ms: i32 },
    /// A producer writes to partitions, or is about to.
    Add { producer: Producer, partitions: Partitions, client_version: i16 },
    /// A producer ends its transaction.
    End { producer: Producer, commits: bool, client_version: i16 },
    /// The transaction has exceeded its timeout.
    TimeOut,
    /// All markers are written.
    Ended,
}

impl Event {
    /// The producer, if the request cannot distinguish its transaction from the next because both have the same epoch.
    pub(crate) fn producer_without_epoch_bump(&self) -> Option<Producer> {
        match self {
            Self::Add { producer, client_version, .. } | Self::End { producer, client_version, .. } => {
                (*client_version < BUMPS_EPOCH_FROM).then_some(*producer)
            }
            Self::Init { .. } | Self::TimeOut | Self::Ended => None,
        }
    }
}

/// The outcome of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The request is rejected, and nothing changes.
    Reject(ErrorCode),
    /// The request succeeds without a write. Holds the current producer.
    Grant(Producer),
    /// The request succeeds once this state is committed. Holds the producer from then on.
    Write(Transaction, Producer),
    /// This state aborts the open transaction first; then the event is evaluated again.
    AbortFirst(Transaction),
    /// A new producer id must be allocated first.
    NeedsProducerId,
}

/// Computes the outcome of `event`. `current` is the committed state, and `is_pending` is true if another transition is
/// in flight. `fresh` is a new producer id, allocated after [`Step::NeedsProducerId`].
pub(crate) fn step(
    current: Option<&Transaction>,
    is_pending: bool,
    event: &Event,
    fresh: Option<ProducerId>,
    now: TimestampMs,
) -> Step {
    let context = EventContext { is_pending, fresh, now };
    let Some(current) = current else {
        return match event {
            _ if is_pending => Step::Reject(ErrorCode::ConcurrentTransactions),
            Event::Init { timeout_ms, .. } => context.first(*timeout_ms),
            Event::Add { .. } | Event::End { .. } | Event::TimeOut | Event::Ended => {
                Step::Reject(ErrorCode::InvalidProducerIdMapping)
            }
        };
    };
    let decided = match event {
        Event::Init { expected, timeout_ms } => context.init(current, *expected, *timeout_ms),
        Event::Add { producer, partitions, client_version } => {
            context.add(current, *producer, partitions, *client_version)
        }
        Event::End { producer, commits, client_version } if *client_version < BUMPS_EPOCH_FROM => {
            context.end(current, *producer, *commits)
        }
        Event::End { producer, commits, .. } => context.end_and_bump(current, *producer, *commits),
        Event::TimeOut if !is_pending && current.status == Status::Ongoing => {
            Ok(context.prepare_with_bump(current, false).map_or(Step::NeedsProducerId, granted))
        }
        Event::Ended if !is_pending && current.status.is_ending() => Ok(context.complete(current)),
        Event::TimeOut | Event::Ended => Err(ErrorCode::ConcurrentTransactions),
    };
    decided.unwrap_or_else(Step::Reject)
}

/// The context of an event.
struct EventContext {
    is_pending: bool,
    fresh: Option<ProducerId>,
    now: TimestampMs,
}

type Decision = Result<Step, ErrorCode>;

fn granted(next: Transaction) -> Step {
    let producer = after_end(&next);
    Step::Write(next, producer)
}

/// The producer after the transaction has ended.
pub(super) fn after_end(transaction: &Transaction) -> Producer {
    if transaction.next_producer_id == ProducerId::NONE {
        transaction.producer
    } else {
        Producer { id: transaction.next_producer_id, epoch: FIRST_EPOCH }
    }
}

impl EventContext {
    fn check_settled(&self, current: &Transaction) -> Result<(), ErrorCode> {
        if self.is_pending || current.status.is_ending() {
            Err(ErrorCode::ConcurrentTransactions)
        } else {
            Ok(())
        }
    }

    /// The record that follows `current`, with all other fields carried over.
    fn next(&self, current: &Transaction, status: Status) -> Transaction {
        Transaction {
            status,
            previous_producer_id: current.producer.id,
            updated: self.now,
            ..current.clone()
        }
    }

    fn first(&self, timeout_ms: i32) -> Step {
        let Some(id) = self.fresh else { return Step::NeedsProducerId };
        granted(Transaction {
            producer: Producer { id, epoch: FIRST_EPOCH },
            previous_producer_id: ProducerId::NONE,
            next_producer_id: ProducerId::NONE,
            last_epoch: ProducerEpoch::NONE,
            timeout_ms,
            status: Status::Empty,
            partitions: Partitions::default(),
            updated: self.now,
            started: TimestampMs::NONE,
            client_version: 0,
        })
    }

    fn init(&self, current: &Transaction, expected: Option<Producer>, timeout_ms: i32) -> Decision {
        // Check this first, so that a client whose new id is still being written is not fenced by its old state.
        if self.is_pending {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if let Some(expected) = expected {
            check_not_early(current, expected)?;
            if !is_known(current, expected) {
                return Err(ErrorCode::ProducerFenced);
            }
        }
        self.check_settled(current)?;
        if current.status == Status::Ongoing {
            // Only the holder of the current epoch can have begun the transaction. Kafka 4.3.1 also aborts it for a
            // producer with an earlier epoch, which fences both.
            if expected.is_some_and(|expected| expected != current.producer) {
                return Err(ErrorCode::ProducerFenced);
            }
            // Abort with an epoch that no producer holds, which fences the previous producer.
            return Ok(self
                .prepare_with_bump(current, false)
                .map_or(Step::NeedsProducerId, Step::AbortFirst));
        }
        let mut next = Transaction {
            timeout_ms,
            partitions: Partitions::default(),
            started: TimestampMs::NONE,
            ..self.next(current, Status::Empty)
        };
        let epoch = current.producer.epoch;
        let expected = expected.map(|expected| expected.epoch);
        if expected.is_none_or(|expected| expected == epoch) {
            next.last_epoch = expected.unwrap_or(ProducerEpoch::NONE);
            if current.is_exhausted() {
                let Some(id) = self.fresh else { return Ok(Step::NeedsProducerId) };
                next.producer = Producer { id, epoch: FIRST_EPOCH };
            } else {
                next.producer.epoch = bumped(epoch);
            }
        } else if expected == Some(current.last_epoch) {
            // A retry after a lost response gets the same result, and so must the next one.
            next.previous_producer_id = current.previous_producer_id;
        } else {
            return Err(ErrorCode::ProducerFenced);
        }
        Ok(granted(next))
    }

    fn add(
        &self,
        current: &Transaction,
        producer: Producer,
        partitions: &Partitions,
        client_version: i16,
    ) -> Decision {
        if self.is_pending {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        check_producer(current, producer)?;
        self.check_settled(current)?;
        let is_open = current.status == Status::Ongoing;
        if is_open && current.partitions.includes(partitions) {
            return Ok(Step::Grant(producer));
        }
        let mut next = self.next(current, Status::Ongoing);
        if !is_open {
            next.started = self.now;
            next.client_version = client_version;
        }
        next.partitions.extend(partitions);
        Ok(granted(next))
    }

    /// `EndTxn` of a client that keeps its epoch.
    fn end(&self, current: &Transaction, producer: Producer, commits: bool) -> Decision {
        check_producer(current, producer)?;
        if self.is_pending {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        match (current.status, commits) {
            (Status::Ongoing, _) => {
                let next = self.next(current, prepared(commits));
                Ok(granted(Transaction { client_version: 0, ..next }))
            }
            (Status::PrepareCommit, true) | (Status::PrepareAbort, false) => {
                Err(ErrorCode::ConcurrentTransactions)
            }
            (Status::CompleteCommit, true) | (Status::CompleteAbort, false) => Ok(Step::Grant(producer)),
            (
                Status::Empty
                | Status::PrepareCommit
                | Status::PrepareAbort
                | Status::CompleteCommit
                | Status::CompleteAbort,
                _,
            ) => Err(ErrorCode::InvalidTxnState),
        }
    }

    /// `EndTxn` of a client that receives a bumped epoch in the response. A request with the previous epoch is a retry.
    fn end_and_bump(&self, current: &Transaction, producer: Producer, commits: bool) -> Decision {
        // Check this first: the client may already have an id that is still being written.
        if self.is_pending {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        check_not_early(current, producer)?;
        if producer.id != current.producer.id && producer.id != current.previous_producer_id {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        // Compare with the epoch that was bumped for this producer, not with the current epoch minus one: the current
        // epoch may belong to another producer that has since fenced this one.
        let is_retry = producer.epoch != ProducerEpoch::NONE && producer.epoch == current.last_epoch;
        let is_current = producer == current.producer;
        match (current.status, commits) {
            (Status::Ongoing, _) if is_current => {
                Ok(self.prepare_with_bump(current, commits).map_or(Step::NeedsProducerId, granted))
            }
            // No partition was added, or all were rejected. There is nothing to abort, but the epoch is still bumped.
            (Status::Empty | Status::CompleteCommit | Status::CompleteAbort, false) if is_current => {
                let next = self.prepare_with_bump(current, false);
                let next = next.map(|next| Transaction { started: self.now, ..next });
                Ok(next.map_or(Step::NeedsProducerId, granted))
            }
            (Status::Empty | Status::CompleteCommit | Status::CompleteAbort, true) if is_current => {
                Err(ErrorCode::InvalidTxnState)
            }
            (Status::PrepareCommit, true) | (Status::PrepareAbort, false) if is_retry => {
                Err(ErrorCode::ConcurrentTransactions)
            }
            (Status::CompleteCommit, true) | (Status::CompleteAbort, false) if is_retry => {
                Ok(Step::Grant(current.producer))
            }
            (Status::PrepareCommit | Status::CompleteCommit, false) if is_retry => {
                Err(ErrorCode::InvalidTxnState)
            }
            // This includes a commit after a timeout abort, which has fenced the producer. Kafka 4.3.1 returns
            // `INVALID_TXN_STATE` in that case.
            _ => Err(ErrorCode::ProducerFenced),
        }
    }

    /// The prepared state with a bumped epoch, which the markers also carry. `None` if a new producer id is needed
    /// first.
    fn prepare_with_bump(&self, current: &Transaction, commits: bool) -> Option<Transaction> {
        let mut next = self.next(current, prepared(commits));
        if current.is_exhausted() {
            next.next_producer_id = self.fresh?;
        }
        next.last_epoch = current.producer.epoch;
        next.producer.epoch = bumped(current.producer.epoch);
        next.client_version = BUMPS_EPOCH_FROM;
        Some(next)
    }

    fn complete(&self, current: &Transaction) -> Step {
        let status = if current.status == Status::PrepareCommit {
            Status::CompleteCommit
        } else {
            Status::CompleteAbort
        };
        granted(Transaction {
            producer: after_end(current),
            next_producer_id: ProducerId::NONE,
            partitions: Partitions::default(),
            ..self.next(current, status)
        })
    }
}

/// Checks that a request comes from the current producer.
pub(crate) fn check_producer(current: &Transaction, producer: Producer) -> Result<(), ErrorCode> {
    check_not_early(current, producer)?;
    if producer == current.producer {
        Ok(())
    } else if is_known(current, producer) {
        Err(ErrorCode::ProducerFenced)
    } else {
        Err(ErrorCode::InvalidProducerIdMapping)
    }
}

/// Makes a request wait if it belongs to the transaction after the one whose markers are in flight. `EndTxn` has
/// already returned that epoch, and perhaps a new producer id, which the state adopts only after the markers.
fn check_not_early(current: &Transaction, producer: Producer) -> Result<(), ErrorCode> {
    let is_bumping = current.status.is_ending() && BUMPS_EPOCH_FROM <= current.client_version;
    if is_bumping && producer == after_end(current) { Err(ErrorCode::ConcurrentTransactions) } else { Ok(()) }
}

/// Whether a producer has the current id, or the last epoch of the id that was just exhausted.
fn is_known(current: &Transaction, producer: Producer) -> bool {
    producer.id == current.producer.id
        || (producer.id == current.previous_producer_id && PRODUCER_EPOCH_MAX <= producer.epoch)
}

fn prepared(commits: bool) -> Status {
    if commits { Status::PrepareCommit } else { Status::PrepareAbort }
}

/// The next epoch. It saturates at the maximum, because Kafka 4.0 could leave an id there with a transaction that must
/// still be ended.
fn bumped(epoch: ProducerEpoch) -> ProducerEpoch {
    ProducerEpoch(epoch.get().saturating_add(1))
}
