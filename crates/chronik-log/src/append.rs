//! What an append takes and gives.

use bytes::BytesMut;
use chronik_types::{LeaderEpoch, Offset, TimestampMs};

/// Who appends, which says what is checked and what is stamped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOrigin {
    /// A producer: everything is checked; offsets, leader epoch and (if so configured) time are stamped.
    Client,
    /// The same, and the batch may open a transaction.
    Admitted(Admission),
    /// A coordinator of this broker: stamped like a client's, with no sequence and no size limit.
    Coordinator,
    /// The same for a producer's transaction (`TxnOffsetCommit`), which the batch may open where it is admitted.
    InTransaction(Option<Admission>),
    /// The coordinator of a producer's transactions, which ends one with a marker. Where none is open the marker is written only if
    /// it tells of a later coordinator than the log knows.
    EndOfTransaction(TransactionNumber),
    /// The leader itself, which ends a transaction that no coordinator knows. Nothing is written unless the log has
    /// [doubts](crate::Log::doubt_transaction) about it still.
    EndOfDoubted,
}

impl AppendOrigin {
    /// What a coordinator of this broker appends with that writes for a producer, where the producer itself would append with this.
    #[must_use]
    pub fn for_producer(self) -> Self {
        match self {
            Self::Admitted(admission) => Self::InTransaction(Some(admission)),
            Self::Client => Self::InTransaction(None),
            Self::Coordinator | Self::InTransaction(_) | Self::EndOfTransaction(_) | Self::EndOfDoubted => {
                self
            }
        }
    }

    pub(crate) fn is_client(self) -> bool {
        matches!(self, Self::Client | Self::Admitted(_))
    }

    /// The transaction that a marker ends, where its sender counts on one to be open.
    pub(crate) fn ends(self) -> Option<TransactionNumber> {
        if let Self::EndOfTransaction(ended) = self { Some(ended) } else { None }
    }

    /// Whether a batch may open its producer's transaction where the producer has had so many markers.
    pub(crate) fn may_open_transaction(self, leader_epoch: LeaderEpoch, marker_count: u32) -> bool {
        match self {
            Self::Admitted(admission) | Self::InTransaction(Some(admission)) => {
                admission.leader_epoch == leader_epoch && admission.marker_count == marker_count
            }
            Self::Client | Self::InTransaction(None) => false,
            Self::Coordinator | Self::EndOfTransaction(_) | Self::EndOfDoubted => true,
        }
    }
}

/// Says that a batch may open its producer's transaction in a log (KIP-890). The transaction's coordinator knows of the partition, and
/// was asked after this was [given](crate::Log::needs_admission). The next marker of the producer voids it, so that no batch opens a
/// transaction that has ended, and that nobody would end again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Admission {
    /// A leader that has followed another meanwhile may have missed a marker.
    pub(crate) leader_epoch: LeaderEpoch,
    /// How many markers of the producer the log had seen.
    pub(crate) marker_count: u32,
    /// See [`Admission::beginning_at_zero`].
    pub(crate) begins_at_zero: bool,
}

impl Admission {
    /// For a producer whose epoch rises with each transaction: its sequence begins with 0 where the log knows nothing of it.
    #[must_use]
    pub fn beginning_at_zero(self) -> Self {
        Self { begins_at_zero: true, ..self }
    }
}

/// Which transaction a marker ends, as far as its sender tells.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionNumber {
    /// Counts the transactions of one coordinator epoch, from 1 on; 0 where nobody counts. A marker that comes twice, the second time
    /// when its producer has the next transaction open, ends one all the same.
    pub number: u64,
    /// Whether the producer's epoch rises with each transaction (`transaction.version` 2): a marker that does not raise it is late.
    pub raises_epoch: bool,
}

/// One batch to append, with what is to be done for it.
#[derive(Debug)]
pub struct PendingBatch {
    /// Exactly one v2 batch, whole. Stamped where it lies.
    pub batch: BytesMut,
    /// Who appends it.
    pub origin: AppendOrigin,
}

/// Where a batch starts that is in the log, and of which nobody remembers where (ADR 12).
pub const UNKNOWN_OFFSET: Offset = Offset(-1);

/// A batch that is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The offset of the batch's first record. For a duplicate, of the batch that was appended before;
    /// [`UNKNOWN_OFFSET`] if so much has followed that nobody remembers where that was.
    pub first_offset: Offset,
    /// The offset of its last record, or where that is not known the last at which it may be.
    pub last_offset: Offset,
    /// What Produce answers as log append time: the broker's time with `LogAppendTime`, the earlier batch's
    /// timestamp for a duplicate, −1 otherwise.
    pub log_append_time: TimestampMs,
    /// The log's first offset at that moment.
    pub log_start_offset: Offset,
    /// Whether the log held the batch already (KIP-98); nothing was written then.
    pub is_duplicate: bool,
    /// Where `flush.messages` asks for a sync: hand the log and this offset to the flush queue, and acknowledge
    /// when the queue says that it is done.
    pub sync_up_to: Option<Offset>,
}

/// What a replica's append changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaAppended {
    /// Base offset of the first batch appended, or the log's end where there was none.
    pub first_offset: Offset,
    /// The log's end after it.
    pub log_end_offset: Offset,
    /// The newest leader epoch in the log, −1 where there is none.
    pub leader_epoch: LeaderEpoch,
    /// As in [`Appended::sync_up_to`].
    pub sync_up_to: Option<Offset>,
}
