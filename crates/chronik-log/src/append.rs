//! The argument and result types of appends. The logic is in `appender`.

use bytes::BytesMut;
use chronik_types::{LeaderEpoch, Offset, TimestampMs};
use smallvec::SmallVec;

use crate::{AppendError, ProducerUser};

/// The source of an append, which determines how the batch is validated and which fields the broker sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOrigin {
    /// A producer. The batch is fully validated, and the broker sets its offsets, its leader epoch and, if configured,
    /// its timestamp.
    Client,
    /// Like `Client`, but the batch may also open a transaction.
    Verified(VerificationGuard),
    /// A coordinator on this broker. Fields are set as for `Client`, but there is no sequence check and no size limit.
    Coordinator,
    /// Like `Coordinator`, within a producer's transaction (`TxnOffsetCommit`). With a guard, the batch may open the
    /// transaction.
    InTransaction(Option<VerificationGuard>),
    /// A transaction coordinator that writes a marker. If no transaction is open, the marker is written only if it has
    /// a later coordinator epoch than the log knows.
    EndOfTransaction(TransactionNumber),
    /// The leader, aborting a hanging transaction that no coordinator knows. The marker is written only if the
    /// transaction is still [marked as possibly hanging](crate::Log::mark_possibly_hanging).
    HangingTransactionAbort,
}

impl AppendOrigin {
    /// Converts a producer's origin into that of a coordinator on this broker that writes on the producer's behalf.
    #[must_use]
    pub fn for_producer(self) -> Self {
        match self {
            Self::Verified(admission) => Self::InTransaction(Some(admission)),
            Self::Client => Self::InTransaction(None),
            Self::Coordinator
            | Self::InTransaction(_)
            | Self::EndOfTransaction(_)
            | Self::HangingTransactionAbort => self,
        }
    }

    pub(crate) fn is_client(self) -> bool {
        matches!(self, Self::Client | Self::Verified(_))
    }

    /// The transaction that a marker is meant to end, if the marker comes from a transaction coordinator.
    pub(crate) fn ends(self) -> Option<TransactionNumber> {
        if let Self::EndOfTransaction(ended) = self { Some(ended) } else { None }
    }

    /// Whether a batch may open its producer's transaction, given the number of markers that the log has seen for the
    /// producer.
    pub(crate) fn may_open_transaction(self, leader_epoch: LeaderEpoch, marker_count: u32) -> bool {
        match self {
            Self::Verified(admission) | Self::InTransaction(Some(admission)) => {
                admission.leader_epoch == leader_epoch && admission.marker_count == marker_count
            }
            Self::Client | Self::InTransaction(None) => false,
            Self::Coordinator | Self::EndOfTransaction(_) | Self::HangingTransactionAbort => true,
        }
    }
}

/// Permits a batch to open its producer's transaction in a log (KIP-890).
///
/// The broker [obtains the guard](crate::Log::needs_verification) and then verifies with the transaction coordinator
/// that the partition is part of the transaction. The producer's next marker invalidates the guard, unless it raises
/// the producer's epoch in the log. Either keeps a late batch from reopening a completed transaction, which would hang.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationGuard {
    /// A broker that was a follower in between may have missed a marker.
    pub(crate) leader_epoch: LeaderEpoch,
    /// How many markers of the producer the log had seen.
    pub(crate) marker_count: u32,
    /// See [`VerificationGuard::require_zero_sequence`].
    pub(crate) begins_at_zero: bool,
}

impl VerificationGuard {
    /// Requires sequence number 0 if the log has no state for the producer. Use this for producers whose epoch is
    /// bumped with each transaction.
    #[must_use]
    pub fn require_zero_sequence(self) -> Self {
        Self { begins_at_zero: true, ..self }
    }
}

/// Identifies the transaction that a marker ends, if the sender provides that information.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionNumber {
    /// Numbers the transactions within one coordinator epoch from 1; 0 if the sender does not number them. This keeps a
    /// duplicate marker from also ending the producer's next transaction.
    pub number: u64,
    /// Whether the producer's epoch is bumped with each transaction (`transaction.version` 2). If so, a marker that
    /// does not bump it is stale.
    pub raises_epoch: bool,
}

/// A batch to append, with its origin.
#[derive(Debug)]
pub struct PendingBatch {
    /// Exactly one complete v2 batch. The append modifies its header in place.
    pub batch: BytesMut,
    /// The source of the batch.
    pub origin: AppendOrigin,
    /// Whether the batch is less than half of its buffer. The tail ring then keeps a copy, so that it never retains
    /// more than twice its accounted size.
    pub shares_buffer: bool,
    /// The user whose share of the limits a new producer counts toward.
    pub user: ProducerUser,
}

impl PendingBatch {
    /// A batch that has its own buffer.
    pub fn new(batch: BytesMut, origin: AppendOrigin) -> Self {
        Self { batch, origin, shares_buffer: false, user: ProducerUser::default() }
    }
}

/// The first offset reported for a duplicate batch whose original offset is no longer known (ADR 12).
pub const UNKNOWN_OFFSET: Offset = Offset(-1);

/// One result for each batch of an append, which usually has only one.
pub type AppendResults = SmallVec<Result<Appended, AppendError>, 1>;

/// The result of a successful append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The offset of the batch's first record. For a duplicate, this is the offset of the original batch, or
    /// [`UNKNOWN_OFFSET`] if the original is too old to be remembered.
    pub first_offset: Offset,
    /// The offset of the last record, or an upper bound if that is unknown.
    pub last_offset: Offset,
    /// The log append time for the Produce response: the broker's time with `LogAppendTime`, the original batch's
    /// timestamp for a duplicate, and −1 otherwise.
    pub log_append_time: TimestampMs,
    /// The log start offset at the time of the append.
    pub log_start_offset: Offset,
    /// Whether the log already had the batch (KIP-98), in which case nothing was written.
    pub is_duplicate: bool,
    /// Set if `flush.messages` requires a sync. The caller passes the log and this offset to the flush queue, and
    /// acknowledges the batch once the sync completes.
    pub sync_up_to: Option<Offset>,
}

/// The result of a follower's append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaAppended {
    /// The base offset of the first appended batch, or the log end offset if there was none.
    pub first_offset: Offset,
    /// The log end offset after the append.
    pub log_end_offset: Offset,
    /// The latest leader epoch in the log, or −1 if there is none.
    pub leader_epoch: LeaderEpoch,
    /// As in [`Appended::sync_up_to`].
    pub sync_up_to: Option<Offset>,
}
