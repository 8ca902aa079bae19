//! Is all well? The verdict, and the nodes.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::checks::{Finding, Level, check, check_without};
use crate::snapshot::Snapshot;
use crate::text::{counted, some_of};

/// A cluster at a glance.
#[derive(Clone, Debug, Serialize)]
pub struct Overview {
    /// Whether no finding is an error.
    pub is_well: bool,
    /// How things are, in a sentence.
    pub verdict: String,
    /// The cluster's id.
    pub cluster_id: Option<String>,
    /// The nodes, also those that are away.
    pub nodes: Vec<NodeSummary>,
    /// What is wrong or worth a look, the worst first.
    pub findings: Vec<Finding>,
}

/// A node at a glance.
#[derive(Clone, Debug, Serialize)]
pub struct NodeSummary {
    /// Its id.
    pub node: i32,
    /// The listener that clients are told; `None` where the cluster knows it no more.
    pub address: Option<String>,
    /// How it is.
    pub state: NodeState,
    /// Whether it decides on changes.
    pub is_controller: bool,
    /// Partitions that it leads.
    pub leader_count: usize,
    /// Replicas on this node.
    pub replica_count: usize,
    /// Bytes of its logs.
    pub log_bytes: Option<u64>,
    /// Bytes of its disk.
    pub disk_bytes: Option<u64>,
    /// Bytes that are free there.
    pub disk_free_bytes: Option<u64>,
}

/// How a node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// In service, and it answers.
    Ready,
    /// In service, and its disk is full.
    Full,
    /// In service, and it does not answer this client.
    Silent,
    /// Out of service.
    Away,
}

impl NodeState {
    /// The word for a table.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Full => "full",
            Self::Silent => "silent",
            Self::Away => "away",
        }
    }
}

impl Overview {
    /// How the cluster is.
    pub fn of(snapshot: &Snapshot) -> Self {
        let findings = check(snapshot);
        let nodes = nodes(snapshot);
        let count = |level| findings.iter().filter(|finding| finding.level == level).count();
        let matters = match (count(Level::Error), count(Level::Warning)) {
            (0, 0) => String::new(),
            (0, 1) => " 1 thing needs a look.".to_owned(),
            (0, warnings) => format!(" {warnings} things need a look."),
            (1, _) => " 1 thing is wrong.".to_owned(),
            (errors, _) => format!(" {errors} things are wrong."),
        };
        let verdict = readiness(&nodes) + &matters;
        Self {
            is_well: count(Level::Error) == 0,
            verdict,
            cluster_id: snapshot.layout.cluster_id.clone(),
            nodes,
            findings,
        }
    }

    /// Whether a node may stop now.
    pub fn without(snapshot: &Snapshot, node: i32) -> Self {
        let findings = check_without(snapshot, node);
        let is_known = snapshot.operations.may_describe();
        let is_well = findings.is_empty() && is_known;
        let verdict = if findings.is_empty() && !is_known {
            format!("Whether node {node} may stop is told to users with DESCRIBE on the cluster.")
        } else if is_well {
            format!("Node {node} may stop now: all partitions can be read and written without it.")
        } else {
            format!("Node {node} must not stop now. Without it:")
        };
        Self {
            is_well,
            verdict,
            cluster_id: snapshot.layout.cluster_id.clone(),
            nodes: nodes(snapshot),
            findings,
        }
    }
}

fn readiness(nodes: &[NodeSummary]) -> String {
    let others: Vec<String> = nodes
        .iter()
        .filter(|node| node.state != NodeState::Ready)
        .map(|node| format!("node {} is {}", node.node, node.state.word()))
        .collect();
    let ready = nodes.len() - others.len();
    match (others.as_slice(), ready) {
        ([], 1) => "The node is ready.".to_owned(),
        ([], 2) => "Both nodes are ready.".to_owned(),
        ([], ready) => format!("All {ready} nodes are ready."),
        (others, ready) => {
            let nodes = counted(nodes.len(), "node");
            format!("{ready} of {nodes} are ready: {}.", some_of(others))
        }
    }
}

fn nodes(snapshot: &Snapshot) -> Vec<NodeSummary> {
    let mut leads: BTreeMap<i32, usize> = BTreeMap::new();
    let mut holds: BTreeMap<i32, usize> = BTreeMap::new();
    for (_, partition) in snapshot.layout.partitions() {
        for replica in &partition.replicas {
            *holds.entry(*replica).or_default() += 1;
        }
        if let Some(leader) = partition.leader {
            *leads.entry(leader).or_default() += 1;
        }
    }
    let in_service = snapshot.layout.nodes.iter().map(|node| (node.id, Some(node.address.to_string())));
    let away = snapshot.away().into_iter().map(|id| (id, snapshot.fenced.get(&id).map(ToString::to_string)));
    let controller = snapshot.quorum_leader.or(snapshot.layout.controller);
    let mut nodes: Vec<NodeSummary> = in_service
        .chain(away)
        .map(|(id, address)| {
            let disks = snapshot.disks.get(&id);
            let told =
                disks.and_then(|disks| disks.as_ref().ok()).filter(|_| snapshot.operations.may_describe());
            NodeSummary {
                node: id,
                address,
                state: match disks {
                    Some(Ok(disks)) if disks.free_bytes == Some(0) => NodeState::Full,
                    Some(Ok(_)) => NodeState::Ready,
                    Some(Err(_)) => NodeState::Silent,
                    None => NodeState::Away,
                },
                is_controller: controller == Some(id),
                leader_count: leads.get(&id).copied().unwrap_or(0),
                replica_count: holds.get(&id).copied().unwrap_or(0),
                log_bytes: told.map(|disks| disks.log_bytes),
                disk_bytes: told.and_then(|disks| disks.total_bytes),
                disk_free_bytes: told.and_then(|disks| disks.free_bytes),
            }
        })
        .collect();
    nodes.sort_by_key(|node| node.node);
    nodes
}
