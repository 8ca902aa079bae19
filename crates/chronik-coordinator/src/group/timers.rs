//! What happens to groups only because time passes.

use std::sync::Arc;

use crate::runtime::WriteId;

/// What a timer is about. A group, a member or a write has one timer of each kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// A member has not been heard of for its session timeout.
    Session { group: Arc<str>, member: Arc<str> },
    /// The join phase has lasted for its delay or its timeout.
    Join { group: Arc<str> },
    /// The sync phase has lasted for its timeout.
    Sync { group: Arc<str> },
    /// The metadata of an emptied group is to be written again.
    EmptyMetadata { group: Arc<str> },
    /// The log is to be told that members have gone.
    Departures { group: Arc<str> },
    /// The commit of a write takes too long for the replies that wait for it.
    Write(WriteId),
    /// Expired offsets are to be looked for.
    Expiry,
}

impl From<WriteId> for Timer {
    fn from(write: WriteId) -> Self {
        Self::Write(write)
    }
}
