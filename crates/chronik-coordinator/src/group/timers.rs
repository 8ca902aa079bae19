//! The timers of the group coordinator.

use std::sync::Arc;

use crate::runtime::{RequestId, WriteId};

/// The key of a timer. A group, member or write has at most one timer of each kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// A member's session has expired.
    Session { group: Arc<str>, member: Arc<str> },
    /// A connection of a member closed a while ago.
    Disconnected { group: Arc<str>, member: Arc<str> },
    /// A member of a consumer group or streams group has not revoked its assignment, or joined or synced, in time.
    Rebalance { group: Arc<str>, member: Arc<str> },
    /// Retry a failed write of a group that is not a classic group.
    Rewrite { group: Arc<str> },
    /// Retry a failed change to the state of a share group's partitions.
    ShareState { group: Arc<str> },
    /// An admin request has waited too long for such a change.
    Parked(RequestId),
    /// The join phase has reached its initial delay or its timeout.
    Join { group: Arc<str> },
    /// The sync phase has timed out.
    Sync { group: Arc<str> },
    /// Retry writing the metadata of an emptied group.
    EmptyMetadata { group: Arc<str> },
    /// Write the group's departures.
    Departures { group: Arc<str> },
    /// A write was not committed in time for the responses that wait for it.
    Write(WriteId),
    /// Check for expired offsets.
    Expiry,
}

impl From<WriteId> for Timer {
    fn from(write: WriteId) -> Self {
        Self::Write(write)
    }
}
