//! Decides whether a node with an empty directory may bootstrap a cluster.
//!
//! An empty directory is either a first start or a lost disk, and the peer list is the same in both cases. So the node
//! looks for an existing cluster first: it probes the other nodes of its list, and listens for members that dial it.

use std::collections::BTreeMap;

use chronik_types::NodeId;

use crate::{Peer, Probe, Rejection, RejectionKind, abbreviated_identity};

/// How long a node that is alone in its list listens for members, in milliseconds. They redial a host that
/// drops packets, such as a container that is being replaced, up to 1.5 s apart.
pub const LISTEN_MS: u64 = 2_000;

/// How long a node waits for a listed node that accepts connections and does not respond, in milliseconds. The wait is
/// bounded because a majority must be able to start without it.
pub(crate) const UNRESPONSIVE_MS_MAX: u64 = 10_000;

/// The next step for a node with an empty directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// No cluster was found: the node bootstraps one with the nodes of its list.
    Proceed,
    /// This cluster exists: the node joins it, and never bootstraps another.
    Join(String),
    /// The node keeps probing and listening.
    Wait,
    /// The node waits until the given standalone node is restarted with a Raft port.
    WaitForStandalone(Peer),
}

/// The evidence of an existing cluster that a node with an empty directory has collected.
#[derive(Clone, Debug)]
pub struct Survey {
    own_id: NodeId,
    /// The other nodes of the list, with the last probe of each.
    others: BTreeMap<NodeId, (Peer, Option<Probe>)>,
    cluster_id: Option<String>,
}

impl Survey {
    /// Starts the survey of a peer list.
    pub fn new(own_id: NodeId, list: &[Peer]) -> Self {
        let mut others = BTreeMap::new();
        for peer in list.iter().filter(|peer| peer.id != own_id) {
            others.insert(peer.id, (peer.clone(), None));
        }
        Self { own_id, others, cluster_id: None }
    }

    /// Records that a member of `cluster_id` has dialled node `to` at this node's address.
    pub fn record_call(&mut self, to: NodeId, cluster_id: Option<&str>) {
        if to == self.own_id && self.cluster_id.is_none() {
            self.cluster_id = cluster_id.map(str::to_owned);
        }
    }

    /// Records the probe of a listed node.
    pub fn record_probe(&mut self, node: NodeId, probe: Probe) {
        let Some((_, last)) = self.others.get_mut(&node) else { return };
        if let Probe::Found { cluster_id, .. } = &probe {
            self.cluster_id = self.cluster_id.take().or_else(|| cluster_id.clone());
        } else if *last == Some(Probe::Standalone) {
            // It is offline for the restart that this node waits for.
            return;
        }
        *last = Some(probe);
    }

    /// Decides, `elapsed_ms` after the survey began.
    pub fn decide(&self, elapsed_ms: u64) -> Bootstrap {
        if let Some(cluster_id) = &self.cluster_id {
            return Bootstrap::Join(cluster_id.clone());
        }
        if let Some((peer, _)) = self.others.values().find(|(_, probe)| *probe == Some(Probe::Standalone)) {
            return Bootstrap::WaitForStandalone(peer.clone());
        }
        let is_open = |probe: &Option<Probe>| {
            probe.is_none() || (*probe == Some(Probe::Unresponsive) && elapsed_ms < UNRESPONSIVE_MS_MAX)
        };
        let is_listening = self.others.is_empty() && elapsed_ms < LISTEN_MS;
        if is_listening || self.others.values().any(|(_, probe)| is_open(probe)) {
            return Bootstrap::Wait;
        }
        Bootstrap::Proceed
    }
}

/// Refuses the start of an empty node that was the only voter of its cluster. No controller can be elected to send it
/// the metadata. `members` are the probes of the members that it knows.
pub fn check_rejoin(own_id: NodeId, members: &[Probe]) -> Result<(), Rejection> {
    let mut statuses = members.iter().filter_map(|probe| match probe {
        Probe::Found { cluster_id: Some(cluster_id), status, .. } => Some((cluster_id, status.as_ref()?)),
        Probe::Found { .. } | Probe::Absent | Probe::Unresponsive | Probe::Standalone => None,
    });
    let Some((cluster_id, first)) = statuses.next() else { return Ok(()) };
    if !first.is_requester_only_voter || statuses.any(|(_, status)| !status.is_requester_only_voter) {
        return Ok(());
    }
    let cluster_id = abbreviated_identity(cluster_id);
    let text = format!(
        "node {own_id} cannot rejoin cluster {cluster_id}: it was the only voter, and its data directory is empty; start it with \
         its former directory, or stop the other nodes, run 'chronik-server quorum' on each, recover as that describes, and then \
         start this node again"
    );
    Err(Rejection::new(RejectionKind::Misconfigured, text))
}
