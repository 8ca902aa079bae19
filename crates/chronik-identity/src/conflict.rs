//! Decides which of two clusters stops when their nodes connect to each other.
//!
//! A node whose disk was emptied while the other members were offline bootstraps a second cluster. The first cluster
//! has the node as a member that has registered, and the second has never seen the nodes of the first. Both sides
//! evaluate the same two statuses, so at most one of them stops.

use crate::{LocalNode, Membership, NodeStatus, Peer, Probe, abbreviated_identity};

/// The file below the data directory that keeps a second cluster stopped across restarts.
pub const CONFLICT_FILE: &str = "raft/conflict";

/// A node's reaction to a node of another cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// This node's cluster is the second one. The node stops, and stays stopped at this address until an operator
    /// decides.
    StopPermanently(String),
    /// The nodes that this single node lists have bootstrapped a cluster without it. It stops.
    Stop(String),
    /// The other node stops, and this one continues.
    Continue,
    /// Neither cluster has precedence: the directory or the address is simply wrong.
    Undecided,
    /// The probe has found no node of another cluster.
    NoConflict,
}

/// Decides from a probe of `other`. `has_dialled` is whether that node has dialled this one as a member of its cluster.
pub fn resolve_conflict(local: &LocalNode<'_>, other: &Peer, probe: &Probe, has_dialled: bool) -> Resolution {
    let (Some(ours), Probe::Found { cluster_id: Some(theirs), status, .. }) =
        (local.stored_cluster_id, probe)
    else {
        return Resolution::NoConflict;
    };
    if ours == theirs {
        return Resolution::NoConflict;
    }
    let own = local.status_for(status.as_ref().map_or(other, |status| &status.node_address));
    let (has_split_from, is_left_out) = match status {
        Some(status) if has_split_from(status, &own) || is_left_out(status, &own) => {
            return Resolution::Continue;
        }
        Some(status) => (has_split_from(&own, status), is_left_out(&own, status)),
        // An older version reports no status, and dials only its members.
        None if has_dialled && own.member_count <= 1 => (!own.lists_requester, own.lists_requester),
        None => (false, false),
    };
    let (own_id, other_id, address) = (local.node_address.id, other.id, other.raft_address());
    let (ours, theirs) = (abbreviated_identity(ours), abbreviated_identity(theirs));
    if has_split_from {
        let rejoin = if status.as_ref().is_some_and(|status| status.is_requester_only_voter) {
            "its former directory, or recover the quorum with 'chronik-server quorum' and use an empty directory"
        } else {
            "an empty directory, and list the other controllers in controller.quorum.bootstrap.servers if that is set"
        };
        return Resolution::StopPermanently(format!(
            "node {own_id} has stopped: its data directory belongs to a second cluster, {ours}, but node {other_id} at \
             {address} lists it as a member of cluster {theirs}. To rejoin that cluster, set CHRONIK_DATA_DIR to {rejoin}; \
             records written to the second cluster stay in the current directory. To keep the second cluster, stop the first \
             one or remove node {own_id} from it, and delete {CONFLICT_FILE} in the data directory"
        ));
    }
    if is_left_out {
        return Resolution::Stop(format!(
            "node {own_id} must not serve: its data directory belongs to cluster {ours}, but node {other_id} at {address} has \
             bootstrapped cluster {theirs} without it; to keep the data of node {own_id}, stop the other nodes, empty their data \
             directories, and start node {own_id} before them; to join {theirs} instead, set CHRONIK_DATA_DIR to an empty directory"
        ));
    }
    Resolution::Undecided
}

/// Whether `node` has left the cluster of `other` by bootstrapping its own. An unregistered node of a dismantled
/// cluster looks the same, so a cluster whose members have all registered yields only to one that has a controller.
fn has_split_from(node: &NodeStatus, other: &NodeStatus) -> bool {
    other.membership == Membership::Registered
        && node.membership != Membership::Registered
        && (node.member_count <= 1 || node.membership == Membership::NeverRegistered || other.has_leader)
}

/// Whether `node` is a former single node whose listed peers have bootstrapped a cluster without it.
fn is_left_out(node: &NodeStatus, other: &NodeStatus) -> bool {
    other.membership == Membership::NeverRegistered
        && node.membership == Membership::None
        && node.member_count <= 1
        && node.lists_requester
}
