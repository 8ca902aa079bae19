//! The errors of a node.

use chronik_metadata::{ApplyError, SnapshotError};
use chronik_types::NodeId;
use thiserror::Error;

use crate::membership::MembershipError;
use crate::store::StoreError;
use crate::wire::WireError;

/// Why a node has stopped participating. All of these errors are fatal.
#[derive(Debug, Error)]
pub enum RaftError {
    /// The directory cannot be used, or a write to it failed.
    #[error("the metadata log failed")]
    Store(#[from] StoreError),
    /// An entry cannot be applied.
    #[error("the metadata log cannot be applied")]
    Apply(#[from] ApplyError),
    /// A snapshot from the leader cannot be used.
    #[error("the leader's metadata snapshot cannot be used")]
    Snapshot(#[from] SnapshotError),
    /// A configuration change cannot be applied.
    #[error("a change of the metadata quorum cannot be applied")]
    Membership(#[from] MembershipError),
    /// The leader's metadata belongs to a different cluster.
    #[error(
        "the data directory of node {node} belongs to cluster '{own}', but the leader is in cluster \
         '{found}'; check the peer list, or use a different data directory"
    )]
    OtherCluster {
        /// This node.
        node: NodeId,
        /// The cluster id in its directory.
        own: String,
        /// The cluster id in the leader's metadata.
        found: String,
    },
    /// The requested quorum recovery is not possible.
    #[error("cannot apply quorum.recover: {reason}; correct or remove the setting")]
    NotRecovered {
        /// The cause.
        reason: String,
    },
    /// Another node has performed a quorum recovery, so this node's metadata is obsolete.
    #[error(
        "another node recovered the quorum after a majority was lost, so this node's metadata is obsolete; \
         start this node again to receive the cluster's metadata"
    )]
    Superseded,
    /// The `raft` crate returned an error.
    #[error("raft failed")]
    Raft(#[from] raft::Error),
}

/// Why a peer's message was not processed. Only [`StepError::Fatal`] stops the node.
#[derive(Debug, Error)]
pub enum StepError {
    /// It cannot be decoded.
    #[error("cannot decode a message from node {from}")]
    Wire {
        /// The peer.
        from: NodeId,
        /// The cause.
        #[source]
        source: WireError,
    },
    /// It names the wrong sender or receiver.
    #[error("node {from} sent a message from raft id {claimed_from} to raft id {claimed_to}")]
    Misdirected {
        /// The peer.
        from: NodeId,
        /// The sender that the message names.
        claimed_from: u64,
        /// The receiver that the message names.
        claimed_to: u64,
    },
    /// The node must stop.
    #[error(transparent)]
    Fatal(#[from] RaftError),
}
