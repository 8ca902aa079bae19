//! Whether two nodes speak with each other.
//!
//! While a cluster is founded they go by their lists of peers, which have to be the same (ADR 7). Once it has begun its metadata
//! says who belongs to it, and lists are compared with nobody's.
//!
//! | who connects | this node | |
//! |---|---|---|
//! | belongs to no cluster | neither | the lists agree |
//! | belongs to no cluster | belongs to one, as does the other by its metadata | the disk is new, and the node's last one is away |
//! | belongs to no cluster | belongs to one, to which the other does not | the other asks to be taken in |
//! | belongs to one | belongs to none | it has been taken in, or the lists agree |
//! | belongs to one | belongs to the same | the metadata has the node with this disk |
//! | belongs to one | belongs to another | never |

use std::net::IpAddr;
use std::sync::Arc;

use chronik_metadata::{MemberImage, MetadataLog as _};
use chronik_types::{DiskId, NodeId};

use super::Shared;
use super::handshake::{About, Hello, Refusal, RefusalKind, Stream};
use super::members::place_of;
use super::outgoing::probe;
use crate::config::{Peer, Peers, is_loopback};

fn refuse(kind: RefusalKind, text: String) -> Result<(), Refusal> {
    Err(Refusal { kind, text })
}

/// Whether this node speaks with the one that has said hello.
pub(super) async fn judge(shared: &Shared, hello: &Hello) -> Result<(), Refusal> {
    let own_id = shared.own_id;
    let home = shared.cluster_id();
    if hello.stream != Stream::Probe {
        match (&hello.about, &hello.cluster_id, &home) {
            (_, Some(theirs), Some(ours)) if theirs != ours => {
                return refuse(
                    RefusalKind::Cluster,
                    format!(
                        "the data directory of node {} belongs to cluster {theirs}, and that of node {own_id} to cluster \
                         {ours}; set CHRONIK_DATA_DIR on one of them to the directory of the other's cluster, or to an \
                         empty one",
                        hello.from
                    ),
                );
            }
            (Some(about), _, Some(_)) if shared.raft.image().members().len() != 0 => {
                judge_member(shared, hello, about).await?;
            }
            // It was taken in, and has yet to be sent the metadata.
            (Some(_), Some(_), Some(_)) if shared.is_taken_in() => {}
            _ => judge_list(shared, hello)?,
        }
    }
    if hello.to != own_id {
        return refuse(
            RefusalKind::Node,
            format!(
                "the address that CHRONIK_CLUSTER_PEERS gives node {} leads to a node with CHRONIK_NODE_ID={own_id}; \
                 set it to {} there, or correct the list",
                hello.to, hello.to
            ),
        );
    }
    if hello.from == own_id && hello.stream != Stream::Probe {
        return refuse(RefusalKind::Node, same_id(own_id));
    }
    Ok(())
}

fn same_id(id: NodeId) -> String {
    format!("CHRONIK_NODE_ID is {id} on two nodes, or none of the list; give each node its own id")
}

/// Nodes that found a cluster, or whose cluster has no members in its metadata yet.
fn judge_list(shared: &Shared, hello: &Hello) -> Result<(), Refusal> {
    let is_known = shared.links.get(hello.from).is_some();
    if hello.about.is_some() && hello.from != shared.own_id && (!is_known || shared.peers.is_none()) {
        // Once there is a cluster it can be taken in.
        let text = format!(
            "node {} cannot be taken in yet: the cluster of node {} has not begun, or has nodes of an older version",
            hello.from, shared.own_id
        );
        return refuse(RefusalKind::NotYet, text);
    }
    if hello.peers != shared.list() && !is_same_cluster(shared, hello) {
        return refuse(RefusalKind::Peers, different_lists(shared, hello));
    }
    if hello.to == shared.own_id && !is_known {
        return refuse(RefusalKind::Node, same_id(hello.from));
    }
    Ok(())
}

fn different_lists(shared: &Shared, hello: &Hello) -> String {
    format!(
        "CHRONIK_CLUSTER_PEERS is '{}' on node {}, and '{}' on node {}; write the same list on every node",
        hello.peers,
        hello.from,
        shared.list(),
        shared.own_id
    )
}

/// Whether two nodes with different lists belong together all the same: both know that they are of one cluster, and their
/// lists have the same nodes, of which some are at other addresses (ADR 19).
fn is_same_cluster(shared: &Shared, hello: &Hello) -> bool {
    let ids = |peers: &Peers| peers.as_slice().iter().map(|peer| peer.id).collect::<Vec<_>>();
    let theirs = hello.peers.parse::<Peers>().ok();
    let are_same_nodes =
        theirs.zip(shared.peers.as_ref()).is_some_and(|(theirs, ours)| ids(&theirs) == ids(ours));
    are_same_nodes && hello.cluster_id.is_some() && hello.cluster_id == shared.cluster_id()
}

/// A node that this node's metadata has, or has not.
async fn judge_member(shared: &Shared, hello: &Hello, about: &About) -> Result<(), Refusal> {
    let image = shared.raft.image();
    if image.is_removed(about.disk_id) {
        return refuse(RefusalKind::Removed, removed(hello.from));
    }
    let Some(member) = image.member(hello.from).cloned() else {
        let text = format!("node {} is no member of the cluster", hello.from);
        return refuse(RefusalKind::Stranger, text);
    };
    // One of the founders that comes late.
    if member.disk_id == DiskId::UNKNOWN && hello.cluster_id.is_none() && hello.peers != shared.list() {
        return refuse(RefusalKind::Peers, different_lists(shared, hello));
    }
    if ![DiskId::UNKNOWN, about.disk_id].contains(&member.disk_id)
        && let Some(place) = is_elsewhere(shared, &member, about.disk_id).await
    {
        return refuse(RefusalKind::Unfit, taken(shared, hello.from, &place));
    }
    Ok(())
}

/// What a node is told whose disk was removed.
pub(super) fn removed(node: NodeId) -> String {
    format!(
        "node {node} was removed from its cluster with this disk; empty its data directory to have it join again as a new node"
    )
}

/// What a node is told whose id another has.
pub(super) fn taken(shared: &Shared, node: NodeId, place: &Peer) -> String {
    let image = shared.raft.image();
    let free = (1..).map(NodeId).filter(|id| image.member(*id).is_none() && image.broker(*id).is_none());
    let free = free.take(3).map(|id| id.to_string()).collect::<Vec<_>>().join(", ");
    format!(
        "CHRONIK_NODE_ID is '{node}' here, but the cluster's node {node} lives at {}:{}; set it to a number that is free, \
         such as {free}",
        place.host, place.raft_port
    )
}

/// Where a member lives with another disk than this one, if it does.
pub(super) async fn is_elsewhere(shared: &Shared, member: &MemberImage, disk_id: DiskId) -> Option<Peer> {
    // The links follow the metadata a moment later: a member that has just been admitted has none yet.
    let place = shared.links.get(member.id).map_or_else(|| place_of(member), |link| link.place());
    let found = probe(shared, &place).await.ok()?;
    (found != disk_id && [DiskId::UNKNOWN, found].contains(&member.disk_id)).then_some(place)
}

/// Notes where a peer says that it is. `from` is where its connection comes from.
pub(super) fn mind_address(shared: &Arc<Shared>, hello: &Hello, from: IpAddr) {
    let Some(link) = shared.links.get(hello.from) else { return };
    // On another machine, its loopback address leads elsewhere.
    let leads_there = |place: &Peer| !is_loopback(&place.host) || from.to_canonical().is_loopback();
    if let Some(about) = &hello.about {
        if leads_there(&about.place) {
            link.is_at(&about.place);
        }
        return;
    }
    if hello.peers == shared.list() {
        link.is_at(&link.peer());
        return;
    }
    let text = different_lists(shared, hello);
    if shared.is_new(hello.from, &text) {
        tracing::warn!("Nodes {} and {} speak, but {text}", shared.own_id, hello.from);
    }
    let theirs = hello.peers.parse::<Peers>().ok();
    if let Some(told) =
        theirs.as_ref().and_then(|theirs| theirs.get(hello.from)).filter(|told| leads_there(told))
    {
        link.is_at(told);
    }
}
