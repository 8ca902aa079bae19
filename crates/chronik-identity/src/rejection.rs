//! The reasons for which a node rejects another node's connection or join request.

use chronik_metadata::MetadataImage;
use chronik_types::NodeId;

use crate::Peer;

/// Why a node rejects another. The text gives the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// How the rejected node reacts.
    pub kind: RejectionKind,
    /// The message that both nodes log.
    pub text: String,
}

/// The kinds of rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionKind {
    /// The peer lists differ.
    Peers,
    /// The cluster ids differ.
    Cluster,
    /// The connection has reached another node than the one that was dialled.
    Node,
    /// There is no decision yet: retry soon.
    NotYet,
    /// The node is not a member, and may request admission.
    NotMember,
    /// Another node decides: the text is its address.
    Redirect,
    /// The node's disk was removed from the cluster.
    Removed,
    /// The node cannot be a member with its present settings or directory.
    Misconfigured,
    /// The other node has another secret. This is detected locally and never sent.
    Secret,
}

impl Rejection {
    /// A rejection of this kind.
    pub fn new(kind: RejectionKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }

    /// The node's disk was removed from the cluster.
    pub fn removed(node: NodeId) -> Self {
        let text = format!(
            "node {node} was removed from its cluster; to add it again as a new node, empty its data directory and restart it"
        );
        Self::new(RejectionKind::Removed, text)
    }

    /// A running member with another disk has the node's id.
    pub fn id_in_use(image: &MetadataImage, member: &Peer) -> Self {
        let free = (1..).map(NodeId).filter(|id| {
            *id != member.id && image.member(*id).is_none() && image.registration(*id).is_none()
        });
        let free = free.take(3).map(|id| id.to_string()).collect::<Vec<_>>().join(", ");
        let text = format!(
            "CHRONIK_NODE_ID is '{id}' here, but node {id} is already running at {}; use an unused id, such as {free}",
            member.raft_address(),
            id = member.id,
        );
        Self::new(RejectionKind::Misconfigured, text)
    }

    /// The node runs on a copy of the directory of a running member.
    pub(crate) fn duplicate(member: &Peer) -> Self {
        let text = format!(
            "node {} cannot start: another process runs as this node at {}, so one of the data directories is a copy; \
             {COPY_REMEDY}",
            member.id,
            member.raft_address(),
        );
        Self::new(RejectionKind::Misconfigured, text)
    }

    /// The node runs on a copy of a directory that the member has used since.
    pub(crate) fn outdated_copy(caller: &Peer, member: &Peer) -> Self {
        let text = format!(
            "node {} cannot start at {}: its data directory is an outdated copy, and the node has since run at {}; {COPY_REMEDY}",
            caller.id,
            caller.raft_address(),
            member.raft_address(),
        );
        Self::new(RejectionKind::Misconfigured, text)
    }
}

const COPY_REMEDY: &str = "to replace the node, stop it and start this one with an empty data directory; to run copies as a \
                           separate cluster, give each a CHRONIK_CLUSTER_PEERS that lists all nodes at new addresses";
