//! A producer with a transactional id: it begins, writes to some partitions, and ends, again and again.

use chronik_coordinator::RequestId;
use chronik_types::{ErrorCode, MonotonicMs};

/// A producer id with its epoch.
pub(super) type Producer = (i64, i16);

/// What a client does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// It asks for a producer id.
    Out,
    /// It writes to the partitions that are left, and then ends.
    Open,
}

/// One producer.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each says something of its own")]
pub(super) struct Client {
    pub(super) id: String,
    /// Whether it takes another epoch from each end (KIP-890).
    pub(super) raises_epoch: bool,
    pub(super) stage: Stage,
    /// Who it writes as, or has written as before an error.
    pub(super) producer: Option<Producer>,
    /// Whether it names that when it asks for an epoch (KIP-360).
    pub(super) goes_on: bool,
    /// Counts its processes.
    pub(super) life: u64,
    pub(super) connection: u64,
    pub(super) awaits: Option<RequestId>,
    pub(super) away_until: MonotonicMs,
    /// Whether it has ended for good.
    pub(super) is_retired: bool,
    /// Its transaction; each has a number of its own.
    pub(super) transaction: u64,
    /// The partitions that it has not written to yet; the last is the next.
    pub(super) left: Vec<i32>,
    /// Whether the next one is in the transaction by now, for clients that add partitions themselves.
    pub(super) is_added: bool,
    pub(super) commits: bool,
    /// Transactions that it knows to be committed.
    pub(super) committed_count: u64,
}

impl Client {
    pub(super) fn new(id: String, raises_epoch: bool) -> Self {
        Self {
            id,
            raises_epoch,
            stage: Stage::Out,
            producer: None,
            goes_on: false,
            life: 0,
            connection: 0,
            awaits: None,
            away_until: MonotonicMs(0),
            is_retired: false,
            transaction: 0,
            left: Vec::new(),
            is_added: false,
            commits: true,
            committed_count: 0,
        }
    }

    /// Its process ends, and another begins that knows nothing.
    pub(super) fn crash(&mut self) {
        self.life += 1;
        self.begin_anew(false);
        self.producer = None;
    }

    /// It gives its transaction up, and asks for an epoch.
    pub(super) fn begin_anew(&mut self, goes_on: bool) {
        self.stage = Stage::Out;
        self.goes_on = goes_on;
        self.awaits = None;
    }
}

/// Whether a client asks the same again, by itself.
pub(super) fn is_passing(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::ConcurrentTransactions
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::NotCoordinator
    )
}
