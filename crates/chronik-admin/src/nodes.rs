//! Lists and decommissions the nodes of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use serde::Serialize;

use crate::assessment::{Assessment, NodeState};
use crate::configs::{Resource, alter_configs, describe_configs};
use crate::disks::{NodeDisks, disks};
use crate::error::AdminError;
use crate::layout::Layout;
use crate::probe::responding_nodes;
use crate::snapshot::fenced;
use crate::standings::{NodeStanding, standings};
use crate::text::counted;
use crate::upgrade::{NodeBuild, Versions};

/// The cluster-wide config that lists the nodes being decommissioned.
const LEAVING: &str = "cluster.nodes.leaving";
/// The free space to reserve on disks that receive a node's replicas: this percentage or the byte count below,
/// whichever is less. Brokers stop copying below that reserve.
const RESERVED_PERCENT: u64 = 5;
const RESERVED_BYTES: u64 = 10_000_000_000;
/// The smallest metadata quorum that keeps its majority without one voter.
const TOLERANT_VOTERS_MIN: usize = 3;

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberNode {
    /// The node id.
    pub node: i32,
    /// The advertised address, or `None` if the cluster no longer knows it.
    pub address: Option<String>,
    /// The node's health.
    pub state: NodeState,
    /// Whether the node is active (unfenced). If the quorum is lost, it must also be known to run.
    pub is_in_service: bool,
    /// Why the other fields may be out of date.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stale_warning: Option<String>,
    /// Whether the node is being decommissioned.
    pub is_leaving: bool,
    /// Whether the node is a controller and not a broker. Its address is then that of its Raft port.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_controller_only: bool,
    /// The node's role in the metadata quorum.
    pub role: QuorumRole,
    /// The number of partitions that the node leads.
    pub leader_count: usize,
    /// The number of replicas assigned to the node, in sync or not.
    pub replica_count: usize,
    /// The node's build, if it is known.
    #[serde(flatten)]
    pub build: Option<NodeBuild>,
    /// The cluster's data format, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_format: Option<i16>,
    /// The node's standing, if it is known.
    #[serde(flatten)]
    pub standing: Option<NodeStanding>,
}

/// A node's role in the metadata quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum QuorumRole {
    /// The leader.
    #[serde(rename = "leads")]
    Leader,
    /// A voter.
    #[serde(rename = "votes")]
    Voter,
    /// A learner, which replicates the log but does not vote.
    #[serde(rename = "learns")]
    Learner,
    /// Not a member of the quorum.
    None,
}

impl QuorumRole {
    /// Returns the label for text output.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::None => "-",
        }
    }
}

/// Returns all nodes of the cluster, sorted by id.
pub fn member_nodes(client: &Client, deadline: Deadline) -> Result<Vec<MemberNode>, AdminError> {
    // Fetch this first. Otherwise a node that is unregistered between the requests would appear as a member that is not
    // leaving.
    let leaving = leaving(client, deadline)?;
    let (assessment, client) = Assessment::take(client, deadline)?;
    let client = &client;
    let layout = assessment.correct(client, Layout::fetch_all(client, deadline)?, deadline);
    let Assessment { quorum, fenced, .. } = &assessment;
    let mut addresses: BTreeMap<i32, Option<String>> =
        quorum.voters.keys().chain(quorum.learners.keys()).map(|node| (*node, None)).collect();
    let active = layout.nodes.iter().map(|node| node.id).filter(|node| assessment.responds(*node));
    let versions = Versions::fetch(client, active, deadline).ok().flatten();
    let mut standings = standings(client, deadline).unwrap_or_default();
    let controllers = quorum.dedicated_controllers(&layout, fenced);
    addresses.extend(controllers.clone());
    addresses.extend(fenced.iter().map(|(node, address)| (*node, Some(address.to_string()))));
    addresses.extend(layout.nodes.iter().map(|node| (node.id, Some(node.address.to_string()))));
    let state = |node: i32| assessment.state(node, controllers.contains_key(&node));
    let nodes = addresses.into_iter().map(|(node, address)| MemberNode {
        node,
        address,
        build: versions.as_ref().and_then(|it| it.builds.get(&node).cloned()),
        data_format: versions.as_ref().map(|it| it.data_format),
        standing: standings.remove(&node),
        state: state(node),
        // Without a quorum, a failed node is never fenced.
        is_in_service: state(node) != NodeState::Offline
            && (!assessment.is_quorum_lost || assessment.is_running(node)),
        stale_warning: assessment.stale_warning(),
        is_controller_only: controllers.contains_key(&node),
        is_leaving: leaving.contains(&node),
        role: match node {
            _ if quorum.leader == Some(node) && !assessment.is_quorum_lost => QuorumRole::Leader,
            _ if quorum.voters.contains_key(&node) => QuorumRole::Voter,
            _ if quorum.learners.contains_key(&node) => QuorumRole::Learner,
            _ => QuorumRole::None,
        },
        leader_count: layout.partitions().filter(|(_, partition)| partition.leader == Some(node)).count(),
        replica_count: layout
            .partitions()
            .filter(|(_, partition)| partition.replicas.contains(&node))
            .count(),
    });
    Ok(nodes.collect())
}

/// Returns the nodes being decommissioned.
fn leaving(client: &Client, deadline: Deadline) -> Result<BTreeSet<i32>, AdminError> {
    let described = describe_configs(client, &[Resource::AllNodes], Some(&[LEAVING]), deadline)?;
    let configs = described.into_iter().flatten().flatten();
    let values = configs.filter(|config| config.name == LEAVING).filter_map(|config| config.value);
    let ids =
        values.flat_map(|value| value.split(',').filter_map(|id| id.trim().parse().ok()).collect::<Vec<_>>());
    Ok(ids.collect())
}

/// Starts decommissioning a node, online or offline. The cluster reassigns its partitions and then unregisters it. An
/// error lists every obstacle. With `validate_only`, nothing is changed.
pub fn remove_node(
    client: &Client,
    node: i32,
    validate_only: bool,
    deadline: Deadline,
) -> Result<(), AdminError> {
    // Detect Kafka with an invalid value: Kafka accepts any value for an unknown config, and would then do nothing.
    let invalid = (LEAVING.to_owned(), Some("no node".to_owned()));
    match alter_configs(client, &Resource::AllNodes, &[invalid], true, deadline) {
        Err(error) if error.is_refusal() => {}
        Err(error) => return Err(error),
        Ok(()) => {
            return Err(AdminError::Invalid(format!(
                "cannot remove node {node}: only Chronik decommissions nodes automatically; on Kafka, \
                 reassign its partitions with kafka-reassign-partitions.sh"
            )));
        }
    }
    let layout = Layout::fetch_all(client, deadline)?;
    let space_shortage = space_shortage(&layout, &disks(client, &layout, None, deadline), node);
    let mut leaving = leaving(client, deadline)?;
    leaving.insert(node);
    let value = leaving.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let change = (LEAVING.to_owned(), Some(value));
    let validate_only = validate_only || space_shortage.is_some();
    match (alter_configs(client, &Resource::AllNodes, &[change], validate_only, deadline), space_shortage) {
        (Ok(()), Some(shortage)) => Err(AdminError::Invalid(shortage)),
        (Err(AdminError::Rejected { reason, .. } | AdminError::NotPermitted { reason, .. }), shortage) => {
            Err(AdminError::Rejected {
                operation: format!("cannot remove node {node}"),
                reason: reason + &shortage.map_or_default(|shortage| format!("; {shortage}")),
            })
        }
        (outcome, _) => outcome,
    }
}

/// Describes the redundancy that the cluster loses with a node. This does not block the removal. Only the racks of
/// active nodes are known.
pub fn removal_consequences(client: &Client, members: &[MemberNode], node: i32) -> Vec<String> {
    let staying: Vec<i32> =
        members.iter().filter(|it| it.node != node && !it.is_leaving).map(|it| it.node).collect();
    let active = client.nodes();
    let rack_of = |id: i32| active.iter().find(|it| it.id == id)?.rack.as_deref();
    let lost_rack = rack_of(node).filter(|rack| staying.iter().all(|other| rack_of(*other) != Some(rack)));
    let of_rack = lost_rack.map(|rack| {
        format!("node {node} is the last active node in rack {rack}: replicas will span fewer racks")
    });
    let is_voter =
        |it: &MemberNode| it.node == node && matches!(it.role, QuorumRole::Leader | QuorumRole::Voter);
    let of_quorum = (staying.len() < TOLERANT_VOTERS_MIN && members.iter().any(is_voter)).then(|| {
        format!(
            "with {}, the cluster stops whenever one is down, even for a restart; to avoid that, add a node first",
            counted(staying.len(), "remaining node")
        )
    });
    of_rack.into_iter().chain(of_quorum).collect()
}

/// Returns the brokers that do not respond, so that a plan cannot show their data. It includes those that have stopped
/// too recently to be fenced.
pub fn offline_nodes(client: &Client, layout: &Layout, deadline: Deadline) -> BTreeSet<i32> {
    let replicas = layout.partitions().flat_map(|(_, partition)| partition.replicas.iter().copied());
    let known =
        layout.nodes.iter().map(|it| it.id).chain(fenced(client, deadline).into_keys()).chain(replicas);
    let responding: BTreeSet<i32> = responding_nodes(client, deadline).collect();
    known.filter(|node| !responding.contains(node)).collect()
}

/// The disk usage of each active node.
type Disks = BTreeMap<i32, Result<NodeDisks, String>>;

/// Returns an error message if the other nodes lack the disk space for this node's logs. Disks of unknown size are
/// assumed to be large enough.
fn space_shortage(layout: &Layout, disks: &Disks, node: i32) -> Option<String> {
    let stored_bytes = match disks.get(&node) {
        Some(Ok(own)) => own.log_bytes,
        Some(Err(_)) | None => bytes_by_other_replicas(layout, disks, node),
    };
    let others = disks.iter().filter(|(other, _)| **other != node);
    let free = others.map(|(_, other)| {
        let other = other.as_ref().ok()?;
        let reserved = RESERVED_BYTES.min(other.total_bytes? / 100 * RESERVED_PERCENT);
        Some(other.free_bytes?.saturating_sub(reserved))
    });
    let free = free.sum::<Option<u64>>().filter(|free| *free < stored_bytes)?;
    Some(format!(
        "node {node} stores {stored_bytes} bytes, but the other nodes have only {free} available: free disk \
         space on them, or add a node first"
    ))
}

/// Estimates an unreachable node's log size from the largest other replica of each of its partitions.
fn bytes_by_other_replicas(layout: &Layout, disks: &Disks, node: i32) -> u64 {
    let mut stored_bytes = 0_u64;
    for (name, topic) in &layout.topics {
        for partition in topic.partitions.iter().filter(|partition| partition.replicas.contains(&node)) {
            let id = TopicPartition::new(Arc::clone(name), partition.index);
            let sizes = disks.values().flatten().filter_map(|other| other.partitions.get(&id));
            stored_bytes = stored_bytes.saturating_add(sizes.copied().max().unwrap_or(0));
        }
    }
    stored_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{Partition, Topic};

    const GB: u64 = 1_000_000_000;

    fn disk(total_bytes: u64, free_bytes: u64) -> NodeDisks {
        NodeDisks { total_bytes: Some(total_bytes), free_bytes: Some(free_bytes), ..NodeDisks::default() }
    }

    /// Checks the removal of node 1, which stores `log_bytes` and has plenty of free space itself.
    fn shortage(log_bytes: u64, others: &[Result<NodeDisks, String>]) -> Option<String> {
        let own = Ok(NodeDisks { log_bytes, ..disk(1_000 * GB, 900 * GB) });
        space_shortage(
            &Layout::default(),
            &(1..).zip([own].into_iter().chain(others.iter().cloned())).collect(),
            1,
        )
    }

    #[test]
    fn reserved_space_is_not_available() {
        // The reserves are 5 GB, 10 GB and all the remaining space.
        let others = [disk(100 * GB, 8 * GB), disk(1_000 * GB, 14 * GB), disk(100 * GB, GB)].map(Ok);
        assert_eq!(shortage(7 * GB, &others), None);
        assert_eq!(
            shortage(7 * GB + 1, &others).unwrap(),
            "node 1 stores 7000000001 bytes, but the other nodes have only 7000000000 available: free disk \
             space on them, or add a node first"
        );
    }

    #[test]
    fn disk_of_unknown_size_does_not_block_removal() {
        let (full, unreachable) = (Ok(disk(100 * GB, 0)), Err("no response".to_owned()));
        assert!(shortage(GB, &[full.clone(), full.clone()]).is_some());
        assert_eq!(shortage(GB, &[full.clone(), Ok(NodeDisks::default())]), None);
        assert_eq!(shortage(GB, &[full.clone(), unreachable.clone()]), None);
        assert_eq!(space_shortage(&Layout::default(), &[(1, unreachable), (2, full)].into(), 1), None);
    }

    /// Node 1 hosts partition 0 but not partition 1. Nodes 2 and 3 have 3 GB available each.
    #[test]
    fn offline_node_size_is_estimated_from_other_replicas() {
        let partitions = [(0, vec![1, 2, 3]), (1, vec![2, 3])].map(|(index, replicas)| Partition {
            index,
            replicas,
            ..Partition::default()
        });
        let topic = Topic { is_internal: false, partitions: partitions.into() };
        let layout = Layout { topics: [("logs".into(), topic)].into(), ..Layout::default() };
        let holding = |bytes| {
            let sizes =
                [(0, bytes), (1, 50 * GB)].map(|(index, bytes)| (TopicPartition::new("logs", index), bytes));
            Ok(NodeDisks { partitions: sizes.into(), ..disk(100 * GB, 8 * GB) })
        };
        let shortage = |bytes| space_shortage(&layout, &[(2, holding(GB)), (3, holding(bytes))].into(), 1);
        assert_eq!(shortage(6 * GB), None);
        assert!(shortage(7 * GB).unwrap().starts_with("node 1 stores 7000000000 bytes"));
    }
}
