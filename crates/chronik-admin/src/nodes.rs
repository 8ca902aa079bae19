//! The nodes that belong to a cluster, and how one leaves it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use serde::Serialize;

use crate::configs::{Resource, alter_configs, describe_configs};
use crate::disks::{NodeDisks, disks};
use crate::error::AdminError;
use crate::layout::Layout;
use crate::snapshot::{fenced, quorum};

/// The config of all brokers that names those that are to leave.
const LEAVING: &str = "cluster.nodes.leaving";
/// What stays free on the disks that take over a node's logs, in percent or in bytes, whichever is less. Below that, brokers stop copying.
const KEPT_FREE_PERCENT: u64 = 5;
const KEPT_FREE_BYTES: u64 = 10_000_000_000;

/// A node that belongs to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberNode {
    /// Its id.
    pub node: i32,
    /// The listener that clients are told; `None` where the cluster knows it no more.
    pub address: Option<String>,
    /// Whether it is in service.
    pub is_in_service: bool,
    /// Whether it is about to leave the cluster.
    pub is_leaving: bool,
    /// What it does for the metadata log.
    pub role: QuorumRole,
    /// Partitions that it leads.
    pub leader_count: usize,
    /// Partitions that name this node as a replica, copied or not.
    pub replica_count: usize,
}

/// What a node does for the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum QuorumRole {
    /// It leads it.
    Leads,
    /// It votes.
    Votes,
    /// It follows without a vote.
    Learns,
    /// The quorum does not name this node.
    None,
}

impl QuorumRole {
    /// The word for a table.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Leads => "leads",
            Self::Votes => "votes",
            Self::Learns => "learns",
            Self::None => "-",
        }
    }
}

/// All nodes of the cluster, ascending.
pub fn member_nodes(client: &Client, deadline: Deadline) -> Result<Vec<MemberNode>, AdminError> {
    // First: a node that is forgotten between the answers must not appear as a member that stays.
    let leaving = leaving(client, deadline)?;
    let layout = Layout::of_all(client, deadline)?;
    let quorum = quorum(client, deadline).unwrap_or_default();
    let mut addresses: BTreeMap<i32, Option<String>> =
        quorum.voters.keys().chain(&quorum.learners).map(|node| (*node, None)).collect();
    addresses.extend(
        fenced(client, deadline).into_iter().map(|(node, address)| (node, Some(address.to_string()))),
    );
    addresses.extend(layout.nodes.iter().map(|node| (node.id, Some(node.address.to_string()))));
    let nodes = addresses.into_iter().map(|(node, address)| MemberNode {
        node,
        address,
        is_in_service: layout.has_node(node),
        is_leaving: leaving.contains(&node),
        role: match node {
            _ if quorum.leader == Some(node) => QuorumRole::Leads,
            _ if quorum.voters.contains_key(&node) => QuorumRole::Votes,
            _ if quorum.learners.contains(&node) => QuorumRole::Learns,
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

/// The nodes that are about to leave.
fn leaving(client: &Client, deadline: Deadline) -> Result<BTreeSet<i32>, AdminError> {
    let described = describe_configs(client, &[Resource::AllNodes], Some(&[LEAVING]), deadline)?;
    let configs = described.into_iter().flatten().flatten();
    let values = configs.filter(|config| config.name == LEAVING).filter_map(|config| config.value);
    let ids =
        values.flat_map(|value| value.split(',').filter_map(|id| id.trim().parse().ok()).collect::<Vec<_>>());
    Ok(ids.collect())
}

/// Has a node leave the cluster, living or dead: its partitions move to the others, and then it is forgotten. Where it cannot, all
/// reasons are in the error. With `is_rehearsal` the cluster only says whether it would.
pub fn remove_node(
    client: &Client,
    node: i32,
    is_rehearsal: bool,
    deadline: Deadline,
) -> Result<(), AdminError> {
    // Kafka stores a setting that it does not know, whatever its value, and nothing would come of it.
    let nonsense = (LEAVING.to_owned(), Some("no node".to_owned()));
    match alter_configs(client, &Resource::AllNodes, &[nonsense], true, deadline) {
        Err(AdminError::Refused { .. }) => {}
        Err(error) => return Err(error),
        Ok(()) => {
            return Err(AdminError::Wrong(format!(
                "cannot remove node {node}: only Chronik hands a node's partitions over by itself; move them with \
                 kafka-reassign-partitions.sh"
            )));
        }
    }
    let layout = Layout::of_all(client, deadline)?;
    let missing_room = missing_room(&layout, &disks(client, &layout, None, deadline), node);
    let mut leaving = leaving(client, deadline)?;
    leaving.insert(node);
    let value = leaving.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let change = (LEAVING.to_owned(), Some(value));
    let is_rehearsal = is_rehearsal || missing_room.is_some();
    match (alter_configs(client, &Resource::AllNodes, &[change], is_rehearsal, deadline), missing_room) {
        (Ok(()), Some(room)) => Err(AdminError::Wrong(room)),
        (Err(AdminError::Refused { reason, .. }), room) => Err(AdminError::Refused {
            attempt: format!("cannot remove node {node}"),
            reason: reason + &room.map(|room| format!("; {room}")).unwrap_or_default(),
        }),
        (outcome, _) => outcome,
    }
}

/// The rack of a node, where no node that stays is in it. That is no reason to keep the node. Racks are known of nodes in service only.
pub fn lost_rack(client: &Client, node: i32, deadline: Deadline) -> Result<Option<String>, AdminError> {
    let leaving = leaving(client, deadline)?;
    let layout = Layout::of(client, Vec::<String>::new(), deadline)?;
    let rack = layout.nodes.iter().find(|own| own.id == node).and_then(|own| own.rack.clone());
    let mut staying = layout.nodes.iter().filter(|other| other.id != node && !leaving.contains(&other.id));
    Ok(rack.filter(|rack| staying.all(|other| other.rack.as_ref() != Some(rack))))
}

/// What each node in service says of its disks.
type Disks = BTreeMap<i32, Result<NodeDisks, String>>;

/// Why the disks of the others cannot take what the node holds, if so. Disks that do not tell are taken for large enough.
fn missing_room(layout: &Layout, disks: &Disks, node: i32) -> Option<String> {
    let held_bytes = match disks.get(&node) {
        Some(Ok(own)) => own.log_bytes,
        Some(Err(_)) | None => bytes_by_other_replicas(layout, disks, node),
    };
    let others = disks.iter().filter(|(other, _)| **other != node);
    let free = others.map(|(_, other)| {
        let other = other.as_ref().ok()?;
        let kept = KEPT_FREE_BYTES.min(other.total_bytes? / 100 * KEPT_FREE_PERCENT);
        Some(other.free_bytes?.saturating_sub(kept))
    });
    let free = free.sum::<Option<u64>>().filter(|free| *free < held_bytes)?;
    Some(format!(
        "node {node} holds {held_bytes} bytes, and the other nodes have room for {free}: free space there, or add a node first"
    ))
}

/// What a silent node holds, by the largest other replica of each of its partitions.
fn bytes_by_other_replicas(layout: &Layout, disks: &Disks, node: i32) -> u64 {
    let mut held_bytes = 0_u64;
    for (name, topic) in &layout.topics {
        for partition in topic.partitions.iter().filter(|partition| partition.replicas.contains(&node)) {
            let id = TopicPartition::new(Arc::clone(name), partition.index);
            let sizes = disks.values().flatten().filter_map(|other| other.partitions.get(&id));
            held_bytes = held_bytes.saturating_add(sizes.copied().max().unwrap_or(0));
        }
    }
    held_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{Partition, Topic};

    const GB: u64 = 1_000_000_000;

    fn disk(total_bytes: u64, free_bytes: u64) -> NodeDisks {
        NodeDisks { total_bytes: Some(total_bytes), free_bytes: Some(free_bytes), ..NodeDisks::default() }
    }

    /// Node 1 is to leave with so many bytes, and has room to spare itself.
    fn missing(log_bytes: u64, others: &[Result<NodeDisks, String>]) -> Option<String> {
        let own = Ok(NodeDisks { log_bytes, ..disk(1_000 * GB, 900 * GB) });
        missing_room(
            &Layout::default(),
            &(1..).zip([own].into_iter().chain(others.iter().cloned())).collect(),
            1,
        )
    }

    #[test]
    fn the_others_need_room_beside_what_stays_free() {
        // They keep 5 GB, 10 GB and all that is left.
        let others = [disk(100 * GB, 8 * GB), disk(1_000 * GB, 14 * GB), disk(100 * GB, GB)].map(Ok);
        assert_eq!(missing(7 * GB, &others), None);
        assert_eq!(
            missing(7 * GB + 1, &others).unwrap(),
            "node 1 holds 7000000001 bytes, and the other nodes have room for 7000000000: free space there, or add a node first"
        );
    }

    #[test]
    fn a_disk_that_does_not_tell_keeps_no_node() {
        let (full, silent) = (Ok(disk(100 * GB, 0)), Err("no answer".to_owned()));
        assert!(missing(GB, &[full.clone(), full.clone()]).is_some());
        assert_eq!(missing(GB, &[full.clone(), Ok(NodeDisks::default())]), None);
        assert_eq!(missing(GB, &[full.clone(), silent.clone()]), None);
        assert_eq!(missing_room(&Layout::default(), &[(1, silent), (2, full)].into(), 1), None);
    }

    /// Node 1 has partition 0, and not partition 1. Nodes 2 and 3 have room for 3 GB each.
    #[test]
    fn a_dead_node_needs_the_room_that_its_partitions_take_on_other_nodes() {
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
        let missing = |bytes| missing_room(&layout, &[(2, holding(GB)), (3, holding(bytes))].into(), 1);
        assert_eq!(missing(6 * GB), None);
        assert!(missing(7 * GB).unwrap().starts_with("node 1 holds 7000000000 bytes"));
    }
}
