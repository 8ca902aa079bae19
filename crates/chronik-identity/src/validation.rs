//! Decides whether a node accepts a connection from another node.
//!
//! Nodes that bootstrap a cluster compare their peer lists (ADR 7). Afterwards the metadata defines the members (ADR
//! 21).
//!
//! | Caller | This node | Accepted if |
//! |---|---|---|
//! | no cluster | no cluster | the lists are equal |
//! | a cluster | no cluster | this node was admitted, or the lists are equal |
//! | a member with its known disk and address | its cluster | always |
//! | a member with another disk or address | its cluster | [`verify`] finds no other process, and no outdated copy |
//! | not a member | a cluster | never: it requests admission |
//! | a cluster | another cluster | never |

use chronik_metadata::{BrokerImage, MemberImage, reported_cluster_id};
use chronik_types::{DiskId, NodeId};

use crate::peer::{format_peers, parse_peers};
use crate::{LocalNode, NodeStatus, Peer, Probe, Rejection, RejectionKind, abbreviated_identity};

/// The settings that define a peer list. The rejection for different lists begins with one of them.
const PEERS: &str = "CHRONIK_CLUSTER_PEERS";
const VOTERS: &str = "controller.quorum.voters";

/// The disk and address that a caller reports from handshake version 2 on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerInfo {
    /// The disk of its metadata log.
    pub disk_id: DiskId,
    /// The caller's id, and the addresses at which other nodes reach it.
    pub node_address: Peer,
}

/// Where this node dials a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The address that the member reported last, or else the one in the metadata.
    pub expected: Peer,
    /// The address of the open connection, if there is one.
    pub connected: Option<Peer>,
}

/// A node that has connected.
#[derive(Clone, Debug)]
pub struct Caller<'a> {
    /// Its id.
    pub id: NodeId,
    /// The node that it has dialled.
    pub to: NodeId,
    /// Its cluster, if it belongs to one.
    pub cluster_id: Option<&'a str>,
    /// Its peer list in normal form; empty if it has none.
    pub list: &'a str,
    /// Its disk and address.
    pub info: Option<&'a CallerInfo>,
    /// Whether that address can lead to it from here. A loopback address of another machine cannot.
    pub is_address_usable: bool,
    /// Where this node dials the member with its id.
    pub route: Option<Route>,
}

impl Caller<'_> {
    /// Whether it reports another address than this node expects.
    fn has_moved(&self, info: &CallerInfo) -> bool {
        self.is_address_usable
            && self.route.as_ref().is_none_or(|route| !route.expected.has_address_of(&info.node_address))
    }
}

/// The result of [`validate`] if the caller is not refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The connection is accepted.
    Accept,
    /// Probe these addresses, then call [`verify`].
    Verify {
        /// Where the member has been so far.
        member: Peer,
        /// Where the caller says that it is.
        caller: Peer,
    },
}

fn reject<T>(kind: RejectionKind, text: String) -> Result<T, Rejection> {
    Err(Rejection { kind, text })
}

/// Decides on a connection for Raft messages, a snapshot or a forwarded request.
pub fn validate(local: &LocalNode<'_>, caller: &Caller<'_>) -> Result<Verdict, Rejection> {
    let own_id = local.node_address.id;
    let verdict = match (caller.info, caller.cluster_id, local.cluster_id()) {
        (_, Some(theirs), Some(ours)) if theirs != ours => {
            let (theirs, ours) = (abbreviated_identity(theirs), abbreviated_identity(ours));
            let text = format!(
                "node {} belongs to cluster {theirs}, but node {own_id} belongs to cluster {ours}, and clusters are never \
                 merged; on the node that has the wrong data directory, set CHRONIK_DATA_DIR to the right one or to an empty one",
                caller.id
            );
            return reject(RejectionKind::Cluster, text);
        }
        (Some(info), _, Some(_)) if local.image.members().len() != 0 => validate_member(local, caller, info)?,
        // This node was admitted, and has yet to receive the metadata.
        (Some(_), Some(_), Some(_)) if local.admitted_to.is_some() => Verdict::Accept,
        _ => validate_list(local, caller).map(|()| Verdict::Accept)?,
    };
    if caller.to != own_id {
        return Err(Rejection::wrong_node(caller.to, own_id));
    }
    if caller.id == own_id {
        return Err(same_id(own_id));
    }
    Ok(verdict)
}

/// Compares `cluster.id` between a caller and this node before either gives metadata to the other. Each has its id,
/// the identity of its cluster if it belongs to one, and its `cluster.id`.
pub fn check_configured_id(
    (caller, caller_cluster, caller_setting): (NodeId, Option<&str>, Option<&str>),
    (own_id, own_cluster, own_setting): (NodeId, Option<&str>, Option<&str>),
) -> Result<(), Rejection> {
    let theirs = caller_cluster.map(reported_cluster_id).or(caller_setting);
    let ours = own_cluster.map(reported_cluster_id).or(own_setting);
    let Some((theirs, ours)) =
        theirs.zip(ours).filter(|(theirs, ours)| !crate::is_same_cluster_id(theirs, ours))
    else {
        return Ok(());
    };
    let kind = match (caller_cluster, own_cluster) {
        // `validate` reports two clusters.
        (Some(_), Some(_)) => return Ok(()),
        (None, Some(_)) => RejectionKind::Misconfigured,
        // The setting of an empty node must not stop a member of a cluster.
        (Some(_), None) => RejectionKind::NotYet,
        (None, None) => RejectionKind::Peers,
    };
    let text = format!(
        "the cluster id is '{theirs}' on node {caller}, but '{ours}' on node {own_id}; set cluster.id (CLUSTER_ID) to the \
         same value on every node"
    );
    reject(kind, text)
}

impl Rejection {
    /// A connection for node `dialled` has reached node `reached`.
    pub fn wrong_node(dialled: NodeId, reached: NodeId) -> Self {
        let text = format!(
            "the node at the address of node {dialled} runs with CHRONIK_NODE_ID={reached}; set its id to {dialled}, or correct \
             the address in {PEERS} or {VOTERS}"
        );
        Self::new(RejectionKind::Node, text)
    }

    /// The peer lists of two nodes differ.
    pub fn different_lists(caller: NodeId, theirs: &str, own_id: NodeId, ours: &str) -> Self {
        let ((setting, ours), (_, theirs)) = (as_configured(ours), as_configured(theirs));
        let text = format!(
            "{setting} is '{theirs}' on node {caller}, and '{ours}' on node {own_id}; write the same list on every node"
        );
        Self::new(RejectionKind::Peers, text)
    }

    /// Whether the text reports different peer lists. The handshake has no rejection kind for a difference that is not
    /// fatal.
    pub fn reports_different_lists(&self) -> bool {
        [PEERS, VOTERS].iter().any(|setting| self.text.starts_with(&format!("{setting} is")))
    }
}

/// The setting that a peer list comes from, and the list in that setting's form.
fn as_configured(list: &str) -> (&'static str, String) {
    match parse_peers(list).filter(|peers| !peers.iter().any(Peer::has_kafka_port)) {
        Some(voters) => {
            let voters = voters.iter().map(|voter| format!("{}@{}", voter.id, voter.raft_address()));
            (VOTERS, voters.collect::<Vec<_>>().join(","))
        }
        None => (PEERS, list.to_owned()),
    }
}

fn same_id(id: NodeId) -> Rejection {
    let text = format!(
        "CHRONIK_NODE_ID is {id}, which another node uses or the peer list lacks; give each node its own id from the list"
    );
    Rejection::new(RejectionKind::Node, text)
}

/// Nodes that bootstrap a cluster, or whose metadata has no members yet.
fn validate_list(local: &LocalNode<'_>, caller: &Caller<'_>) -> Result<(), Rejection> {
    let (own_id, list) = (local.node_address.id, format_peers(local.list));
    let voters = &local.quorum.voters;
    let cannot_decide = caller.route.is_none()
        || local.list.is_empty()
        // A former single node lists nodes that are not its members. Accepted here, they would never request admission.
        || (!voters.is_empty() && !voters.contains(&caller.id))
        // The caller would take the response for its own admission.
        || (local.admitted_to.is_some() && local.stored_cluster_id.is_none())
        // The list of an empty node must not stop a member of a cluster.
        || (caller.cluster_id.is_some() && local.cluster_id().is_none() && caller.list != list);
    if caller.info.is_some() && caller.id != own_id && cannot_decide {
        if caller.route.is_some() && !local.list.is_empty() && !caller.list.is_empty() && caller.list != list
        {
            // The caller logs this and keeps running.
            return reject(
                RejectionKind::NotYet,
                Rejection::different_lists(caller.id, caller.list, own_id, &list).text,
            );
        }
        let text = format!(
            "node {} cannot join yet: the cluster of node {own_id} is not bootstrapped, or needs 'chronik upgrade finalize'",
            caller.id
        );
        return reject(RejectionKind::NotYet, text);
    }
    if caller.list != list && !is_same_cluster(local, caller) {
        return Err(Rejection::different_lists(caller.id, caller.list, own_id, &list));
    }
    if caller.to == own_id && caller.route.is_none() {
        return Err(same_id(caller.id));
    }
    Ok(())
}

/// Whether two nodes with different lists have the same cluster id and the same node ids in their lists (ADR 19).
fn is_same_cluster(local: &LocalNode<'_>, caller: &Caller<'_>) -> bool {
    let ids = |peers: &[Peer]| peers.iter().map(|peer| peer.id).collect::<Vec<_>>();
    let are_same_nodes = parse_peers(caller.list).is_some_and(|theirs| ids(&theirs) == ids(local.list));
    are_same_nodes && caller.cluster_id.is_some() && caller.cluster_id == local.cluster_id()
}

fn validate_member(
    local: &LocalNode<'_>,
    caller: &Caller<'_>,
    info: &CallerInfo,
) -> Result<Verdict, Rejection> {
    if local.image.is_removed(info.disk_id) {
        return Err(Rejection::removed(caller.id));
    }
    let Some(member) = local.image.member(caller.id) else {
        return reject(
            RejectionKind::NotMember,
            format!("node {} is not a member of the cluster", caller.id),
        );
    };
    // A node of the first list that starts late.
    if member.disk_id == DiskId::UNKNOWN && caller.cluster_id.is_none() {
        let list = format_peers(local.list);
        if caller.list != list {
            return Err(Rejection::different_lists(caller.id, caller.list, local.node_address.id, &list));
        }
    }
    if [DiskId::UNKNOWN, info.disk_id].contains(&member.disk_id) && !caller.has_moved(info) {
        return Ok(Verdict::Accept);
    }
    Ok(Verdict::Verify { member: member_address(caller, member), caller: info.node_address.clone() })
}

fn member_address(caller: &Caller<'_>, member: &MemberImage) -> Peer {
    match &caller.route {
        Some(route) => route.connected.as_ref().unwrap_or(&route.expected).clone(),
        None => Peer::of(member),
    }
}

/// Whether a probe has found the member running on another disk than `disk_id`.
pub(crate) fn runs_on_other_disk(member: &MemberImage, disk_id: DiskId, probe: &Probe) -> bool {
    matches!(probe, Probe::Found { disk_id: found, .. } if *found != disk_id && [DiskId::UNKNOWN, *found].contains(&member.disk_id))
}

/// Decides on a member with another disk or address, from the probes that [`Verdict::Verify`] asked for.
pub fn verify(
    local: &LocalNode<'_>,
    caller: &Caller<'_>,
    at_member: &Probe,
    at_caller: &Probe,
) -> Result<(), Rejection> {
    let (Some(info), Some(member)) = (caller.info, local.image.member(caller.id)) else {
        return reject(
            RejectionKind::NotYet,
            format!("the membership of node {} has just changed", caller.id),
        );
    };
    let address = member_address(caller, member);
    if runs_on_other_disk(member, info.disk_id, at_member) {
        return Err(Rejection::id_in_use(local.image, &address));
    }
    if !caller.has_moved(info) {
        return Ok(());
    }
    let broker = local.image.registration(caller.id);
    match at_member {
        Probe::Found { cluster_id, status, .. } if cluster_id.as_deref() == local.cluster_id() => {
            // The two addresses may be two names of one host.
            let is_caller = match status {
                Some(status) => status.node_address.has_address_of(&info.node_address),
                None => address.raft_port == info.node_address.raft_port,
            };
            return if is_caller { Ok(()) } else { Err(Rejection::duplicate(&address)) };
        }
        Probe::Unresponsive if broker.is_some_and(|broker| !broker.fenced) => {
            let text = format!("node {} is still active at {}", caller.id, address.raft_address());
            return reject(RejectionKind::NotYet, text);
        }
        Probe::Found { .. } | Probe::Unresponsive | Probe::Absent | Probe::Standalone => {}
    }
    // A new disk has no history that could be outdated.
    let Some(broker) = broker.filter(|_| member.disk_id == info.disk_id) else { return Ok(()) };
    match at_caller {
        Probe::Found { status: Some(status), .. } if is_outdated(status, broker) => {
            Err(Rejection::outdated_copy(&info.node_address, &address))
        }
        Probe::Found { .. } => Ok(()),
        Probe::Absent | Probe::Unresponsive | Probe::Standalone => {
            let text = format!(
                "node {} cannot connect to node {} at its new address {}",
                local.node_address.id,
                caller.id,
                info.node_address.raft_address()
            );
            reject(RejectionKind::NotYet, text)
        }
    }
}

/// Whether the broker's current registration was made from another copy of the directory.
fn is_outdated(status: &NodeStatus, broker: &BrokerImage) -> bool {
    // The caller may not have applied its own registration yet.
    let is_at_new_address = broker.endpoints.iter().any(|endpoint| {
        endpoint.host == status.node_address.host
            && endpoint.port == u32::from(status.node_address.kafka_port)
    });
    status.registration < Some(broker.epoch)
        && !status.incarnations.contains(&broker.incarnation)
        && !is_at_new_address
}

/// Refuses the start if a probe of this node's own id at `address` has found another process of the same cluster.
pub fn check_duplicate(local: &LocalNode<'_>, address: &Peer, probe: &Probe) -> Result<(), Rejection> {
    let Probe::Found { cluster_id: Some(cluster_id), status, .. } = probe else { return Ok(()) };
    let is_own_process = status.as_ref().is_some_and(|status| status.process_id == local.process.id);
    if is_own_process || local.stored_cluster_id != Some(cluster_id.as_str()) {
        return Ok(());
    }
    Err(Rejection::duplicate(address))
}
