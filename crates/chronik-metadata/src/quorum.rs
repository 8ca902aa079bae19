//! Changes of the quorum of the metadata log: who votes, who follows without a vote, who leads.

use chronik_types::NodeId;

use crate::log::ProposeError;

/// One step of the quorum. Each changes one node, so that any majority before it and any majority after it have a node in
/// common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumChange {
    /// The node follows without a vote: it is new, or gives up its vote.
    AddLearner(NodeId),
    /// The node, a learner until now, votes.
    AddVoter(NodeId),
    /// The node, a learner until now, is sent nothing any more.
    RemoveLearner(NodeId),
    /// The node, a voter, is to lead in place of the one that does.
    TransferLeadership(NodeId),
}

impl QuorumChange {
    /// The node that it is about.
    pub const fn node(self) -> NodeId {
        match self {
            Self::AddLearner(node)
            | Self::AddVoter(node)
            | Self::RemoveLearner(node)
            | Self::TransferLeadership(node) => node,
        }
    }
}

/// Called once: whether the change was proposed, or why not. Whether it has taken effect is what
/// [`QuorumState`](crate::QuorumState) says afterwards. It runs on the metadata log's own thread and must not block.
pub type QuorumChangeDone = Box<dyn FnOnce(Result<(), ProposeError>) + Send>;
