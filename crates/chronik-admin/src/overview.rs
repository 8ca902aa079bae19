//! The cluster health summary: a verdict, the nodes and the findings.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::assessment::NodeState;
use crate::checks::{Finding, Level, check, check_without, quorum_remedy};
use crate::remote_status::RemoteStatus;
use crate::snapshot::Snapshot;
use crate::standings::NodeStanding;
use crate::text::{abbreviated_list, counted};
use crate::upgrade::{NodeBuild, Versions};

/// A summary of cluster health.
#[derive(Clone, Debug, Serialize)]
pub struct Overview {
    /// Whether no finding is an error.
    pub is_well: bool,
    /// A one-line summary.
    pub verdict: String,
    /// Whether the metadata quorum is lost. The metadata is then old.
    pub is_quorum_lost: bool,
    /// The age of that old metadata, if the nodes report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata_age_ms: Option<u64>,
    /// The cluster's id.
    pub cluster_id: Option<String>,
    /// All nodes, including offline ones.
    pub nodes: Vec<NodeSummary>,
    /// The errors and warnings, most severe first.
    pub findings: Vec<Finding>,
    /// The state of remote storage, if the cluster uses it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote_storage: Option<RemoteStatus>,
    /// The data format and the nodes' builds, if they are known.
    #[serde(flatten)]
    pub versions: Option<Versions>,
}

/// A summary of one node.
#[derive(Clone, Debug, Serialize)]
pub struct NodeSummary {
    /// The node id.
    pub node: i32,
    /// The advertised address, or `None` if the cluster no longer knows it.
    pub address: Option<String>,
    /// The node's health.
    pub state: NodeState,
    /// Whether the node is the controller.
    pub is_controller: bool,
    /// Whether the node is a controller and not a broker. Its address is then that of its Raft port.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_controller_only: bool,
    /// The number of partitions that the node leads.
    pub leader_count: usize,
    /// The number of replicas on the node.
    pub replica_count: usize,
    /// The total size of the node's logs.
    pub log_bytes: Option<u64>,
    /// The capacity of the node's disks.
    pub disk_bytes: Option<u64>,
    /// The free space on the node's disks.
    pub disk_free_bytes: Option<u64>,
    /// The node's log directories.
    pub log_dirs: Vec<crate::LogDirUsage>,
    /// The node's build, if it is known.
    #[serde(flatten)]
    pub build: Option<NodeBuild>,
    /// The node's standing, if it is known.
    #[serde(flatten)]
    pub standing: Option<NodeStanding>,
}

impl Overview {
    /// Summarizes the health of a cluster.
    pub fn new(snapshot: &Snapshot) -> Self {
        let findings = check(snapshot);
        let nodes = nodes(snapshot);
        let count = |level| findings.iter().filter(|finding| finding.level == level).count();
        let suffix = match (count(Level::Error), count(Level::Warning)) {
            (0, 0) => String::new(),
            (0, warnings) => format!(" {} found.", counted(warnings, "warning")),
            (errors, _) => format!(" {} found.", counted(errors, "error")),
        };
        let is_quorum_lost = snapshot.assessment.is_quorum_lost;
        let loss =
            is_quorum_lost.then(|| format!("The metadata quorum is lost: {}. ", quorum_remedy(snapshot)));
        let verdict = loss.unwrap_or_default() + &readiness(&nodes) + &suffix;
        Self {
            is_well: count(Level::Error) == 0,
            verdict,
            is_quorum_lost,
            metadata_age_ms: snapshot.assessment.stale_ms(),
            cluster_id: snapshot.layout.cluster_id.clone(),
            nodes,
            findings,
            versions: snapshot.versions.clone(),
            remote_storage: snapshot.remote.as_ref().map(RemoteStatus::without_partitions),
        }
    }

    /// Reports whether a node is safe to stop now.
    pub fn without_node(snapshot: &Snapshot, node: i32) -> Self {
        let findings = check_without(snapshot, node);
        let is_known = snapshot.operations.may_describe();
        let is_well = findings.is_empty() && is_known;
        let is_quorum_lost = snapshot.assessment.is_quorum_lost;
        let verdict = if is_quorum_lost {
            format!("Node {node} is not safe to stop now: the metadata quorum is lost.")
        } else if findings.is_empty() && !is_known {
            format!("Checking whether node {node} is safe to stop requires DESCRIBE on the cluster.")
        } else if is_well {
            format!("Node {node} is safe to stop now: all partitions stay readable and writable without it.")
        } else {
            format!("Node {node} is not safe to stop now. Without it:")
        };
        Self {
            is_well,
            verdict,
            is_quorum_lost,
            metadata_age_ms: snapshot.assessment.stale_ms(),
            cluster_id: snapshot.layout.cluster_id.clone(),
            nodes: nodes(snapshot),
            findings,
            versions: None,
            remote_storage: None,
        }
    }
}

fn readiness(nodes: &[NodeSummary]) -> String {
    let others: Vec<String> = nodes
        .iter()
        .filter(|node| node.state != NodeState::Ready)
        .map(|node| {
            let subject = if node.state == NodeState::Unknown { "the state of node" } else { "node" };
            format!("{subject} {} is {}", node.node, node.state.label())
        })
        .collect();
    let ready = nodes.len() - others.len();
    match (others.as_slice(), ready) {
        ([], 1) => "The node is ready.".to_owned(),
        ([], 2) => "Both nodes are ready.".to_owned(),
        ([], ready) => format!("All {ready} nodes are ready."),
        (others, ready) => {
            let nodes = counted(nodes.len(), "node");
            format!("{ready} of {nodes} are ready: {}.", abbreviated_list(others))
        }
    }
}

fn nodes(snapshot: &Snapshot) -> Vec<NodeSummary> {
    let mut leader_counts: BTreeMap<i32, usize> = BTreeMap::new();
    let mut replica_counts: BTreeMap<i32, usize> = BTreeMap::new();
    for (_, partition) in snapshot.layout.partitions() {
        for replica in &partition.replicas {
            *replica_counts.entry(*replica).or_default() += 1;
        }
        if let Some(leader) = partition.leader {
            *leader_counts.entry(leader).or_default() += 1;
        }
    }
    let active = snapshot.layout.nodes.iter().map(|node| (node.id, Some(node.address.to_string())));
    let offline = snapshot
        .offline_nodes()
        .into_iter()
        .map(|id| (id, snapshot.assessment.fenced.get(&id).map(ToString::to_string)));
    let controller = snapshot.assessment.controller(&snapshot.layout);
    let mut nodes: Vec<NodeSummary> = active
        .chain(offline)
        .chain(snapshot.dedicated_controllers.clone())
        .map(|(id, address)| {
            let disks = snapshot.disks.get(&id);
            let is_controller_only = snapshot.dedicated_controllers.contains_key(&id);
            let usage =
                disks.and_then(|disks| disks.as_ref().ok()).filter(|_| snapshot.operations.may_describe());
            NodeSummary {
                node: id,
                build: snapshot.versions.as_ref().and_then(|it| it.builds.get(&id).cloned()),
                standing: snapshot.ranking.nodes.get(&id).cloned(),
                address,
                state: match (snapshot.assessment.state(id, is_controller_only), disks) {
                    (NodeState::Ready, Some(Ok(disks))) if disks.free_bytes == Some(0) => NodeState::Full,
                    (NodeState::Ready, Some(Ok(disks)))
                        if !disks.failed.is_empty() && disks.dirs.iter().all(|dir| dir.is_offline) =>
                    {
                        NodeState::Faulty
                    }
                    (NodeState::Ready, Some(Err(_))) => NodeState::Unreachable,
                    (state, _) => state,
                },
                is_controller: controller == Some(id),
                is_controller_only,
                leader_count: leader_counts.get(&id).copied().unwrap_or(0),
                replica_count: replica_counts.get(&id).copied().unwrap_or(0),
                log_bytes: usage.map(|disks| disks.log_bytes),
                disk_bytes: usage.and_then(|disks| disks.total_bytes),
                disk_free_bytes: usage.and_then(|disks| disks.free_bytes),
                log_dirs: usage.map_or_default(|disks| disks.dirs.clone()),
            }
        })
        .collect();
    nodes.sort_by_key(|node| node.node);
    nodes
}
