//! What the metadata's leader hears of brokers.

use chronik_types::{NodeId, Term};

/// What the leader has heard of a broker and the image does not say yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LivenessChange {
    /// The broker is in service, and was not heard of for as long as its session lasts.
    Silent {
        /// The broker.
        node: NodeId,
    },
    /// The broker is in service, and its process has ended: its connection is closed and a probe was refused.
    Gone {
        /// The broker.
        node: NodeId,
    },
    /// The broker is fenced, is heard of, and knows all that was committed when it was first heard of.
    Returned {
        /// The broker.
        node: NodeId,
    },
}

impl LivenessChange {
    /// The broker that it is about.
    pub const fn node(self) -> NodeId {
        match self {
            Self::Silent { node } | Self::Gone { node } | Self::Returned { node } => node,
        }
    }
}

/// Told of what differs, on the metadata log's own thread and only where this node leads. It may propose, and must
/// not wait.
pub type LivenessListener = Box<dyn Fn(Term, &[LivenessChange]) + Send + Sync>;
