//! Verifies a batch that would open a transaction in a partition with the transaction's coordinator (KIP-890).
//!
//! The coordinator confirms that the partition belongs to the transaction, or adds it. Its response also applies to the
//! batches of the same producer epoch that have queued meanwhile. The next marker invalidates the verification or raises
//! the epoch, so a delayed batch cannot open a hanging transaction.

use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_coordinator::Producer;
use chronik_disk::DiskState;
use chronik_log::{AppendOrigin, VerificationGuard};
use chronik_protocol::records::{BatchAttributes, BatchHeader};
use chronik_types::{
    ErrorCode, LeaderEpoch, MonotonicMs, Now, Offset, ProducerEpoch, ProducerId, TopicPartition,
};

use super::{Admissions, Batch, Waiting};
use crate::partition::Partition;
use crate::transactions::VerificationRequest;

/// `add.partitions.to.txn.retry.backoff.ms`: the retry delay if the coordinator does not park the request,
/// because the producer's previous transaction has a failed marker or is overdue.
const RETRY_MS: u64 = 20;
/// How long such retries continue. A coordinator of 0.5.0 relies on them between distant nodes. Kafka's
/// `add.partitions.to.txn.retry.backoff.max.ms` is 100.
const RETRIES_MS_MAX: u64 = 750;

/// The API and version that carried a batch. They determine whether partitions are added, and which errors the client
/// understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// A `Produce` of this version.
    Produce(i16),
    /// A `TxnOffsetCommit` of this version.
    TxnOffsetCommit(i16),
}

impl RequestKind {
    /// Returns whether the client relies on the broker to add partitions to its transaction, and has its epoch bumped
    /// with each transaction (`transaction.version` 2).
    pub(crate) fn adds(self) -> bool {
        match self {
            Self::Produce(version) => 12 <= version,
            Self::TxnOffsetCommit(version) => 5 <= version,
        }
    }

    /// Translates a coordinator's error for the client.
    pub(crate) fn error(self, code: ErrorCode) -> ErrorCode {
        let knows_abortable = match self {
            Self::Produce(version) => 11 <= version,
            Self::TxnOffsetCommit(version) => 4 <= version,
        };
        match (self, code) {
            (_, ErrorCode::ProducerFenced) => ErrorCode::InvalidProducerEpoch,
            (_, ErrorCode::TransactionAbortable) if !knows_abortable => ErrorCode::InvalidTxnState,
            // The client retries this error without looking for a new leader.
            (
                Self::Produce(_),
                ErrorCode::NetworkException
                | ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::NotCoordinator,
            ) => ErrorCode::NotEnoughReplicas,
            (Self::Produce(_), ErrorCode::ConcurrentTransactions) if !self.adds() => {
                ErrorCode::NotEnoughReplicas
            }
            (Self::TxnOffsetCommit(_), ErrorCode::NetworkException) => ErrorCode::CoordinatorLoadInProgress,
            (_, code) => code,
        }
    }
}

/// Returns the header of the batch that the group coordinator writes for a transactional offset commit.
pub(crate) fn header_of_offsets(
    now: Now,
    producer_id: ProducerId,
    producer_epoch: ProducerEpoch,
) -> BatchHeader {
    BatchHeader {
        base_offset: Offset::ZERO,
        size_bytes: 0,
        partition_leader_epoch: LeaderEpoch::NONE,
        crc: 0,
        attributes: BatchAttributes(BatchAttributes::TRANSACTIONAL),
        last_offset_delta: 0,
        base_timestamp: now.wall,
        max_timestamp: now.wall,
        producer_id,
        producer_epoch,
        base_sequence: -1,
        record_count: 1,
    }
}

/// The transaction of a batch.
pub(crate) struct Transaction {
    pub(crate) id: Arc<str>,
    pub(crate) kind: RequestKind,
    pub(crate) header: BatchHeader,
}

impl Transaction {
    /// Returns the guard that the batch needs now, or `None` if it needs no verification.
    pub(super) fn needed_guard(&self, partition: &Partition) -> Option<VerificationGuard> {
        let (log, header) = (partition.log(), &self.header);
        if log.has_open_transaction(header.producer_id, header.producer_epoch) {
            return None;
        }
        let guard = log.needs_verification(header, partition.leader_epoch())?;
        Some(if self.kind.adds() { guard.require_zero_sequence() } else { guard })
    }
}

/// Heads of one producer's queues that share a verification request, each with the guard to append with.
#[derive(Default)]
pub(crate) struct Unverified(pub(super) Vec<(Waiting, VerificationGuard)>);

impl Admissions {
    /// Sends one verification request for all these batches, if there are any.
    pub(crate) fn verify(self: &Arc<Self>, now: Now, heads: Unverified) {
        if !heads.0.is_empty() {
            let retried_until = now.monotonic.plus_ms(RETRIES_MS_MAX);
            Verification {
                admissions: Arc::clone(self),
                heads,
                retried_until,
                is_last: false,
                is_current: false,
            }
            .send(now);
        }
    }
}

/// A verification request in flight.
struct Verification {
    admissions: Arc<Admissions>,
    heads: Unverified,
    /// The deadline for retries.
    retried_until: MonotonicMs,
    /// Whether to accept the response even if markers were written since the request.
    is_last: bool,
    /// Whether this node has updated its metadata since a rejection.
    is_current: bool,
}

impl Verification {
    /// Sends the request, initially or as a retry.
    fn send(self, now: Now) {
        let batches = self.heads.0.iter().map(|(head, _)| &head.batch);
        let Some(Transaction { id, kind, header }) = batches.clone().find_map(|it| it.transaction.as_ref())
        else {
            return;
        };
        let name = |it: &Batch| TopicPartition {
            topic: Arc::clone(&it.partition.topic),
            partition: it.partition.index,
        };
        let (epoch, adds) = (header.producer_epoch, kind.adds());
        let request = VerificationRequest {
            transactional_id: Arc::clone(id),
            producer: Producer { id: header.producer_id, epoch },
            partitions: batches.map(name).collect(),
            adds,
        };
        let coordinators = self.admissions.coordinators.load_full();
        coordinators.verify(
            now,
            request,
            Box::new(move |now, codes| self.on_response(now, epoch, adds, &codes)),
        );
    }

    fn on_response(mut self, now: Now, epoch: ProducerEpoch, adds: bool, codes: &[ErrorCode]) {
        let cluster = Arc::clone(&self.admissions.partitions.cluster);
        if adds && codes.contains(&ErrorCode::ConcurrentTransactions) && now.monotonic < self.retried_until {
            // Retrying here is faster than a client retry. Its response may wait for an append, which the timer thread
            // must not.
            let logs = Arc::clone(&self.admissions.partitions.logs);
            let retry = move |now| logs.offload(move || self.send(now));
            return cluster.timers.run_at(now.monotonic.plus_ms(RETRY_MS), retry);
        }
        // A node that has not learned that it was deposed may have queried its own stale shard. If it cannot write its
        // metadata log, it will not learn that.
        let is_about_state =
            |code: &ErrorCode| matches!(code, ErrorCode::TransactionAbortable | ErrorCode::InvalidTxnState);
        if !self.is_current && codes.iter().any(is_about_state) && cluster.disk_state() == DiskState::Healthy
        {
            let (logs, clock) = (Arc::clone(&self.admissions.partitions.logs), Arc::clone(&cluster.clock));
            return cluster.with_fresh_image(move |image| {
                logs.offload(move || match image {
                    Ok(_) => Self { is_current: true, ..self }.send(clock.now()),
                    Err(_) => self.on_response(clock.now(), epoch, adds, &[]),
                });
            });
        }
        let is_current = self.is_current;
        let codes = codes.iter().map(|code| {
            if !is_current && is_about_state(code) { ErrorCode::CoordinatorNotAvailable } else { *code }
        });
        let codes = codes.chain(std::iter::repeat(ErrorCode::NetworkException));
        for ((mut head, guard), code) in std::mem::take(&mut self.heads.0).into_iter().zip(codes) {
            // A busy coordinator agrees only after the previous transaction's marker. Unless that marker has raised the
            // log's epoch, it has invalidated the guard: it may be this transaction's own. So verify again.
            if code.is_none()
                && !self.is_last
                && let Some(transaction) = &head.batch.transaction
                && let Some(needed) =
                    transaction.needed_guard(&head.batch.partition).filter(|it| *it != guard)
            {
                self.heads.0.push((head, needed));
                continue;
            }
            decide(&mut head.batch, epoch, guard, code);
            let key = head.batch.key();
            self.admissions.queues.update_while(&key, |behind| decide(&mut behind.batch, epoch, guard, code));
            self.admissions.advance(now, Some(head));
        }
        Self { is_last: true, ..self }.send(now);
    }
}

/// Applies the coordinator's response to a batch. Returns false if it has another epoch, and needs its own verification.
fn decide(batch: &mut Batch, epoch: ProducerEpoch, guard: VerificationGuard, code: ErrorCode) -> bool {
    let Some(transaction) = batch.transaction.take_if(|it| it.header.producer_epoch == epoch) else {
        return false;
    };
    batch.origin = if code.is_none() {
        Ok(AppendOrigin::Verified(guard))
    } else {
        let message = format!(
            "cannot verify that this partition belongs to the transaction: the coordinator returned {code}"
        );
        Err(ApiError::new(transaction.kind.error(code), message))
    };
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The broker's tests cover the translation for `Produce`.
    #[test]
    fn txn_offset_commit_errors_are_translated_for_the_client_version() {
        let cases = [
            (3, ErrorCode::TransactionAbortable, ErrorCode::InvalidTxnState),
            (4, ErrorCode::TransactionAbortable, ErrorCode::TransactionAbortable),
            (4, ErrorCode::NetworkException, ErrorCode::CoordinatorLoadInProgress),
            (5, ErrorCode::ProducerFenced, ErrorCode::InvalidProducerEpoch),
            (5, ErrorCode::NotCoordinator, ErrorCode::NotCoordinator),
        ];
        for (version, code, expected) in cases {
            assert_eq!(RequestKind::TxnOffsetCommit(version).error(code), expected, "{code} in {version}");
        }
        assert!(!RequestKind::TxnOffsetCommit(4).adds() && RequestKind::TxnOffsetCommit(5).adds());
    }
}
