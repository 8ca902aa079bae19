//! The timers of the group coordinator.

use std::sync::Arc;

use crate::runtime::WriteId;

/// The key of a timer. A group, member or write has at most one timer of each kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// A member's session has expired.
    Session { group: Arc<str>, member: Arc<str> },
    /// A member of a consumer group has not revoked its partitions, or joined or synced, in time.
    Rebalance { group: Arc<str>, member: Arc<str> },
    /// Retry a failed write of a consumer group.
    Rewrite { group: Arc<str> },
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
