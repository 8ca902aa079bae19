//! Names that classify log events, so that no code has to match on a message or a module path.
//!
//! Pass one as the `name:` argument of a `tracing` macro. The name is not part of the log line.

/// One step of a longer operation, or a line about the process itself. It is logged, but left out of the
/// node's event list, which reports outcomes for the cluster.
pub const PROGRESS: &str = "progress";

/// A consumer group has started to rebalance. The event has the fields `group`, `cause` (the label of a
/// [`RebalanceCause`]) and `reason`, and `client_reason` if the client gave one (KIP-800).
pub const REBALANCE_STARTED: &str = "rebalance_started";

/// Why a consumer group started to rebalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RebalanceCause {
    /// A new member joined, or a static member returned and needs a new assignment.
    Joined,
    /// Members sent `LeaveGroup`.
    Left,
    /// Anything else, such as a failed write to `__consumer_offsets`.
    Other,
    /// The group leader sent `JoinGroup` again.
    Rejoined,
    /// A member changed its protocol metadata, which holds a consumer's subscription.
    Subscription,
    /// A member's session expired, or it did not send `SyncGroup` in time.
    Timeout,
}

impl RebalanceCause {
    /// Every cause, in declaration order.
    pub const ALL: [Self; 6] =
        [Self::Joined, Self::Left, Self::Other, Self::Rejoined, Self::Subscription, Self::Timeout];

    /// The stable name used in metrics, logs and JSON.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Joined => "joined",
            Self::Left => "left",
            Self::Other => "other",
            Self::Rejoined => "rejoined",
            Self::Subscription => "subscription",
            Self::Timeout => "timeout",
        }
    }

    /// The inverse of [`label`](Self::label). An unknown label, as a newer node may send, is [`Self::Other`].
    pub fn from_label(label: &str) -> Self {
        Self::ALL.into_iter().find(|cause| cause.label() == label).unwrap_or(Self::Other)
    }
}
