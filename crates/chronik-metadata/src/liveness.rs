//! Broker liveness changes, as detected by the metadata leader.

use chronik_types::{NodeId, Term};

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
