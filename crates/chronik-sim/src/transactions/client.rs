//! A transactional producer. It repeatedly starts a transaction, writes to some partitions, and commits or aborts.

use chronik_coordinator::RequestId;
use chronik_types::{ErrorCode, MonotonicMs};

/// A producer id with its epoch.
pub(super) type Producer = (i64, i16);

/// A client's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The client requests a producer id.
    Uninitialized,
    /// The client writes to the remaining partitions, and then ends the transaction.
    Open,
}

/// One producer.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Client {
    pub(super) id: String,
    /// Whether each `EndTxn` bumps the epoch (KIP-890).
    pub(super) bumps_epoch: bool,
    pub(super) stage: Stage,
    /// The current producer id and epoch, or the last ones before an error.
    pub(super) producer: Option<Producer>,
    /// Whether `InitProducerId` includes the previous id and epoch (KIP-360).
    pub(super) resumes: bool,
    /// The number of times the process has restarted.
    pub(super) incarnation: u64,
    pub(super) connection: u64,
    pub(super) awaited_request: Option<RequestId>,
    pub(super) paused_until: MonotonicMs,
    /// Whether the client has stopped permanently.
    pub(super) is_retired: bool,
    /// The unique number of the current transaction.
    pub(super) transaction: u64,
    /// The partitions still to write to, in reverse order.
    pub(super) remaining: Vec<i32>,
    /// Whether the next partition has been added to the transaction, for clients that add partitions explicitly.
    pub(super) is_added: bool,
    pub(super) commits: bool,
    /// The number of acknowledged commits.
    pub(super) committed_count: u64,
}

impl Client {
    pub(super) fn new(id: String, bumps_epoch: bool) -> Self {
        Self {
            id,
            bumps_epoch,
            stage: Stage::Uninitialized,
            producer: None,
            resumes: false,
            incarnation: 0,
            connection: 0,
            awaited_request: None,
            paused_until: MonotonicMs(0),
            is_retired: false,
            transaction: 0,
            remaining: Vec::new(),
            is_added: false,
            commits: true,
            committed_count: 0,
        }
    }

    /// Restarts the process, which loses its producer id.
    pub(super) fn crash(&mut self) {
        self.incarnation += 1;
        self.reinitialize(false);
        self.producer = None;
    }

    /// Abandons the transaction, and requests a new epoch.
    pub(super) fn reinitialize(&mut self, resumes: bool) {
        self.stage = Stage::Uninitialized;
        self.resumes = resumes;
        self.awaited_request = None;
    }
}

/// Whether a client retries automatically after this error.
pub(super) fn is_retriable(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::ConcurrentTransactions
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::NotCoordinator
    )
}
