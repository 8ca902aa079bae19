//! What the metadata leader learns about the brokers: their liveness, and their delays between each other.

use std::collections::BTreeMap;

use chronik_types::{MonotonicMs, NodeId, Term};

/// A change in a broker's liveness that the leader has detected and the image does not reflect yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LivenessChange {
    /// The broker is unfenced, and has sent no heartbeat for the session timeout.
    Silent {
        /// The broker.
        node: NodeId,
    },
    /// The broker is unfenced, and its process has exited: its connection closed and a reconnect was refused.
    Gone {
        /// The broker.
        node: NodeId,
    },
    /// The broker is fenced, sends heartbeats, and has applied every entry that was committed at its first heartbeat.
    Returned {
        /// The broker.
        node: NodeId,
    },
}

impl LivenessChange {
    /// The affected broker.
    pub const fn node(self) -> NodeId {
        match self {
            Self::Silent { node } | Self::Gone { node } | Self::Returned { node } => node,
        }
    }
}

/// Receives liveness changes on the metadata log's thread, while this node is the leader. It may propose, but must not
/// block.
pub type LivenessListener = Box<dyn Fn(Term, &[LivenessChange]) + Send + Sync>;

/// The delay of a path whose probes fail, in milliseconds.
pub const UNREACHABLE_MS: u32 = u32::MAX;

/// How long one broker waits for another: the medians of its recent measurements, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathDelay {
    /// The other broker.
    pub to: NodeId,
    /// The round trip of a probe to its replication port.
    pub probe_ms: u32,
    /// The time that it takes, as a follower, to fetch past an append.
    pub replication_ms: u32,
}

/// The latest delays from each broker, and when they arrived.
pub type PathReports = BTreeMap<NodeId, (MonotonicMs, Vec<PathDelay>)>;
