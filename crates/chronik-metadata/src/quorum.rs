//! Changes to the metadata quorum's voters, learners and leader.

use chronik_types::NodeId;

use crate::log::ProposeError;

/// A single-node quorum change. Changing one node at a time guarantees that the old and new majorities overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumChange {
    /// Adds a node as a learner, or demotes a voter.
    AddLearner(NodeId),
    /// Promotes a learner to voter.
    AddVoter(NodeId),
    /// Removes a learner, which then receives no more entries.
    RemoveLearner(NodeId),
    /// Transfers leadership to a voter.
    TransferLeadership(NodeId),
}

impl QuorumChange {
    /// The affected node.
    pub const fn node(self) -> NodeId {
        match self {
            Self::AddLearner(node)
            | Self::AddVoter(node)
            | Self::RemoveLearner(node)
            | Self::TransferLeadership(node) => node,
        }
    }
}

/// Called once, when the change has been proposed or rejected. [`QuorumState`](crate::QuorumState) later shows whether
/// it took effect. It runs on the metadata log's thread and must not block.
pub type QuorumChangeDone = Box<dyn FnOnce(Result<(), ProposeError>) + Send>;
