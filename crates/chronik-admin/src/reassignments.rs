//! Lists, starts and cancels partition reassignments, and plans them for a change of replication factor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_client::{Client, Deadline};
use chronik_controller::configs::MIN_INSYNC_REPLICAS;
use chronik_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use chronik_protocol::messages::{AlterPartitionReassignmentsRequest, ListPartitionReassignmentsRequest};
use chronik_types::{ErrorCode, TopicPartition};
use serde::Serialize;

use crate::configs::{Resource, Source, describe_configs};
use crate::disks::{NodeDisks, disks};
use crate::error::{AdminError, to_error};
use crate::layout::{Layout, Partition};
use crate::nodes::offline_nodes;
use crate::text::{counted, name_nodes};

/// An id that no node has.
const NO_NODE: i32 = -1;

/// A partition reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Reassignment {
    /// The topic.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The target replicas.
    pub to: Vec<i32>,
    /// The replicas being added.
    pub adding: Vec<i32>,
    /// The replicas that are removed once the target replicas are in sync.
    pub removing: Vec<i32>,
    /// The bytes left to copy to all new replicas, or `None` if a node's size is unknown.
    pub bytes_left: Option<u64>,
    /// The bytes copied so far.
    pub bytes_copied: Option<u64>,
}

/// Lists the reassignments in progress, using `disks` to compute their progress.
pub fn list_reassignments(
    client: &Client,
    layout: &Layout,
    disks: &BTreeMap<i32, Result<NodeDisks, String>>,
    deadline: Deadline,
) -> Result<Vec<Reassignment>, AdminError> {
    let request = ListPartitionReassignmentsRequest { timeout_ms: 5_000, topics: None };
    let response = client.any(&request, deadline)?;
    if to_error(response.error_code).is_some() {
        let operation = "cannot list partition reassignments";
        return Err(AdminError::rejected(operation, response.error_code, response.error_message.as_deref()));
    }
    let mut reassignments = Vec::new();
    for topic in response.topics {
        let name: Arc<str> = topic.name.into();
        for partition in topic.partitions {
            let id = TopicPartition::new(Arc::clone(&name), partition.partition_index);
            let hosted = |node: i32| {
                disks.get(&node)?.as_ref().ok().map(|disks| disks.partitions.get(&id).copied().unwrap_or(0))
            };
            let leader = layout.partition(&id).and_then(|partition| partition.leader);
            let leader_bytes = leader.and_then(hosted);
            let copied: Option<u64> = partition.adding_replicas.iter().map(|node| hosted(*node)).sum();
            let left = leader_bytes.and_then(|leader_bytes| {
                partition
                    .adding_replicas
                    .iter()
                    .map(|node| Some(leader_bytes.saturating_sub(hosted(*node)?)))
                    .sum()
            });
            let removing = &partition.removing_replicas;
            reassignments.push(Reassignment {
                topic: name.to_string(),
                partition: partition.partition_index,
                to: partition.replicas.iter().filter(|node| !removing.contains(node)).copied().collect(),
                adding: partition.adding_replicas,
                removing: partition.removing_replicas,
                bytes_left: left,
                bytes_copied: copied,
            });
        }
    }
    reassignments.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
    Ok(reassignments)
}

/// Fetches the metadata and disk usage, then lists the reassignments in progress.
pub fn reassignments(client: &Client, deadline: Deadline) -> Result<Vec<Reassignment>, AdminError> {
    let layout = Layout::fetch_all(client, deadline)?;
    let disks = disks(client, &layout, None, deadline);
    list_reassignments(client, &layout, &disks, deadline)
}

/// Reassigns partitions to the given replicas. `None` cancels a partition's reassignment.
pub fn reassign(
    client: &Client,
    targets: &BTreeMap<TopicPartition, Option<Vec<i32>>>,
    deadline: Deadline,
) -> Result<(), AdminError> {
    send(client, targets, false, deadline)
}

/// Fails if [`reassign`] would, and starts nothing. The first replica of each target must be a current one.
pub fn validate_reassignments(
    client: &Client,
    targets: &BTreeMap<TopicPartition, Option<Vec<i32>>>,
    deadline: Deadline,
) -> Result<(), AdminError> {
    // The API cannot validate. A broker checks the permission, the topic policy and then each node in order, so the
    // probes end with a node that does not exist.
    let probes = targets.iter().map(|(id, nodes)| {
        (id.clone(), Some(nodes.iter().flatten().skip(1).copied().chain([NO_NODE]).collect()))
    });
    send(client, &probes.collect(), true, deadline)
}

/// Fails if these reassignments cannot be cancelled, and cancels none.
pub fn validate_cancellations(
    client: &Client,
    moves: &[Reassignment],
    deadline: Deadline,
) -> Result<(), AdminError> {
    // An empty request needs the same permission.
    reassign(client, &BTreeMap::new(), deadline)?;
    let layout = Layout::fetch_all(client, deadline)?;
    for it in moves {
        let id = TopicPartition::new(it.topic.as_str(), it.partition);
        let in_sync = layout.partition(&id).map_or_default(|partition| partition.in_sync.as_slice());
        if !in_sync.is_empty() && in_sync.iter().all(|node| it.adding.contains(node)) {
            return Err(AdminError::Rejected {
                operation: format!("cannot cancel the reassignment of {id}"),
                reason: "only added replicas are in sync; wait until an original replica is".to_owned(),
            });
        }
    }
    Ok(())
}

/// With `is_probe`, the rejection of [`NO_NODE`] counts as a success.
fn send(
    client: &Client,
    targets: &BTreeMap<TopicPartition, Option<Vec<i32>>>,
    is_probe: bool,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let mut topics: Vec<ReassignableTopic> = Vec::new();
    for (id, replicas) in targets {
        if topics.last().is_none_or(|topic| *topic.name != *id.topic) {
            topics.push(ReassignableTopic { name: id.topic.to_string(), ..ReassignableTopic::default() });
        }
        if let Some(topic) = topics.last_mut() {
            let partition_index = id.partition.0;
            topic.partitions.push(ReassignablePartition { partition_index, replicas: replicas.clone() });
        }
    }
    let request = AlterPartitionReassignmentsRequest {
        timeout_ms: crate::changes::timeout_ms(deadline),
        topics,
        ..AlterPartitionReassignmentsRequest::default()
    };
    let response = crate::changes::send_to_controller(client, &request, deadline)?;
    if to_error(response.error_code).is_some() {
        let operation = "cannot reassign partitions";
        return Err(AdminError::rejected(operation, response.error_code, response.error_message.as_deref()));
    }
    for topic in &response.responses {
        let failed = topic.partitions.iter().find(|partition| {
            let error = to_error(partition.error_code);
            let is_expected = is_probe
                && error == Some(ErrorCode::InvalidReplicaAssignment)
                && partition.error_message.as_ref().is_none_or(|text| text.contains(&NO_NODE.to_string()));
            error.is_some() && !is_expected
        });
        if let Some(partition) = failed {
            let operation = format!("cannot reassign {}-{}", topic.name, partition.partition_index);
            return Err(AdminError::rejected(
                operation,
                partition.error_code,
                partition.error_message.as_deref(),
            ));
        }
    }
    Ok(())
}

/// Plans the reassignments that give a topic the replication factor `count`.
///
/// Existing replicas are kept as far as possible, preferring the leader and then the in-sync replicas. New replicas go
/// to racks without one first, then to the nodes with the fewest replicas.
pub fn plan_replication_factor(
    layout: &Layout,
    topic: &str,
    count: usize,
) -> Result<BTreeMap<TopicPartition, Vec<i32>>, AdminError> {
    if count == 0 || layout.nodes.len() < count {
        let nodes = counted(layout.nodes.len(), "node");
        return Err(AdminError::Invalid(format!(
            "{topic} cannot have {}: each replica needs its own node, and the cluster has {nodes} online",
            counted(count, "replica")
        )));
    }
    let (name, described) = layout.topics.get_key_value(topic).ok_or_else(|| AdminError::no_topic(topic))?;
    let mut hosted: BTreeMap<i32, usize> = layout.nodes.iter().map(|node| (node.id, 0)).collect();
    for (_, partition) in layout.partitions() {
        for replica in &partition.replicas {
            hosted.entry(*replica).and_modify(|hosted| *hosted += 1);
        }
    }
    let mut targets = BTreeMap::new();
    for partition in &described.partitions {
        let replicas = plan_partition(layout, partition, count, &mut hosted);
        if replicas != partition.replicas {
            targets.insert(TopicPartition::new(Arc::clone(name), partition.index), replicas);
        }
    }
    Ok(targets)
}

/// Describes what the targets of [`plan_replication_factor`] delete, and the failures that their topics then no longer
/// survive. `new_min_in_sync` is the `min.insync.replicas` that the same change sets.
pub fn replica_consequences(
    client: &Client,
    layout: &Layout,
    targets: &BTreeMap<TopicPartition, Option<Vec<i32>>>,
    new_min_in_sync: Option<usize>,
    deadline: Deadline,
) -> Vec<String> {
    let offline = offline_nodes(client, layout, deadline);
    let targets: Vec<_> =
        targets.iter().filter_map(|(id, it)| Some((id, layout.partition(id)?, it.as_ref()?))).collect();
    let mut found = Vec::new();
    for targets in targets.chunk_by(|one, other| one.0.topic == other.0.topic) {
        let Some(&(TopicPartition { topic, .. }, _, first)) = targets.first() else { continue };
        let waiting = targets.iter().filter(|(_, current, target)| {
            current.leader.is_none() || target.iter().any(|node| offline.contains(node))
        });
        if let count @ 1.. = waiting.count() {
            let partitions = counted(count, "partition");
            found.push(format!("the reassignment of {partitions} of {topic} may wait for offline replicas"));
        }
        let dropped = targets
            .iter()
            .flat_map(|(_, current, target)| current.replicas.iter().filter(|it| !target.contains(it)));
        let dropped: Vec<i32> = dropped.copied().collect();
        if !dropped.is_empty() {
            let nodes: BTreeSet<i32> = dropped.iter().copied().collect();
            let (replicas, place) = (counted(dropped.len(), "replica"), name_nodes(nodes.iter().copied()));
            let mut text = format!("this deletes {replicas} of {topic}, on {place}");
            if !nodes.is_disjoint(&offline) {
                text.push_str(
                    ". The topic does not get them back when an offline node returns or is replaced",
                );
            }
            found.push(text);
        }
        let min_in_sync = new_min_in_sync.unwrap_or_else(|| {
            let resources = [Resource::Topic(topic.to_string())];
            let described = describe_configs(client, &resources, Some(&[MIN_INSYNC_REPLICAS]), deadline);
            // The default falls with the replication factor.
            let set =
                described.into_iter().flatten().flatten().flatten().filter(|it| it.source != Source::Default);
            set.filter_map(|it| it.value?.parse().ok()).max().unwrap_or(1)
        });
        found.extend(lack_of_spare_replica(topic, first.len(), min_in_sync));
    }
    found
}

/// Describes the effect of one stopped node, if a topic with these counts does not tolerate it.
pub(crate) fn lack_of_spare_replica(topic: &str, replica_count: usize, min_in_sync: usize) -> Option<String> {
    if replica_count == 1 {
        return Some(format!(
            "with 1 replica, {topic} is unavailable while a node restarts, and loses records with a disk"
        ));
    }
    (replica_count <= min_in_sync).then(|| {
        format!(
            "with {replica_count} replicas and {MIN_INSYNC_REPLICAS}={min_in_sync}, the restart of one node stops writes \
             with acks=all to {topic}"
        )
    })
}

fn plan_partition(
    layout: &Layout,
    partition: &Partition,
    count: usize,
    hosted: &mut BTreeMap<i32, usize>,
) -> Vec<i32> {
    let rack =
        |node: i32| layout.nodes.iter().find(|other| other.id == node).and_then(|node| node.rack.as_deref());
    let mut kept = partition.replicas.clone();
    while kept.len() > count {
        // Drop the last of the least useful replicas. The others keep their order, and with it the preferred leader.
        let priority = |node: i32| {
            (partition.leader == Some(node), partition.in_sync.contains(&node), layout.has_node(node))
        };
        let least = (0..kept.len()).rev().min_by_key(|index| kept.get(*index).map(|node| priority(*node)));
        if let Some(least) = least {
            let removed = kept.remove(least);
            hosted.entry(removed).and_modify(|hosted| *hosted = hosted.saturating_sub(1));
        }
    }
    while kept.len() < count {
        let free = hosted.iter().filter(|(node, _)| !kept.contains(node));
        let best = free.min_by_key(|(node, hosted)| {
            let shares_rack = rack(**node).is_some() && kept.iter().any(|other| rack(*other) == rack(**node));
            (shares_rack, **hosted, **node)
        });
        let Some(best) = best.map(|(node, _)| *node) else { break };
        hosted.entry(best).and_modify(|hosted| *hosted += 1);
        kept.push(best);
    }
    kept
}

#[cfg(test)]
mod tests {
    use chronik_client::{Address, Node};

    use super::*;
    use crate::layout::Topic;

    fn layout(racks: &[Option<&str>], partitions: &[&[i32]]) -> Layout {
        let nodes = (1..).zip(racks).map(|(id, rack)| Node {
            id,
            address: Address { host: "h".to_owned(), port: 1 },
            rack: rack.map(ToOwned::to_owned),
        });
        let partitions = (0..).zip(partitions).map(|(index, replicas)| Partition {
            index,
            leader: replicas.first().copied(),
            replicas: replicas.to_vec(),
            in_sync: replicas.to_vec(),
            offline: Vec::new(),
        });
        let topic = Topic { is_internal: false, partitions: partitions.collect() };
        Layout { nodes: nodes.collect(), topics: [("t".into(), topic)].into(), ..Layout::default() }
    }

    fn check(layout: &Layout, count: usize, wanted: &[(i32, &[i32])]) {
        let plan = plan_replication_factor(layout, "t", count).unwrap();
        let plan: Vec<(i32, Vec<i32>)> =
            plan.into_iter().map(|(id, nodes)| (id.partition.0, nodes)).collect();
        let wanted: Vec<(i32, Vec<i32>)> = wanted.iter().map(|(id, nodes)| (*id, nodes.to_vec())).collect();
        assert_eq!(plan, wanted);
    }

    #[test]
    fn existing_replicas_stay_and_new_ones_go_to_the_least_loaded_nodes() {
        let flat = layout(&[None; 3], &[&[1], &[2], &[1, 3]]);
        check(&flat, 1, &[(2, &[1])]);
        check(&flat, 2, &[(0, &[1, 2]), (1, &[2, 3])]);
        check(&flat, 3, &[(0, &[1, 2, 3]), (1, &[2, 1, 3]), (2, &[1, 3, 2])]);
        assert!(
            plan_replication_factor(&flat, "t", 4).is_err()
                && plan_replication_factor(&flat, "t", 0).is_err()
                && plan_replication_factor(&flat, "x", 1).is_err()
        );
    }

    #[test]
    fn racks_without_a_replica_are_preferred() {
        let racks = layout(&[Some("a"), Some("a"), Some("b")], &[&[1], &[3], &[3]]);
        check(&racks, 2, &[(0, &[1, 3]), (1, &[3, 2]), (2, &[3, 1])]);
    }

    #[test]
    fn out_of_sync_replica_is_dropped_first() {
        let mut behind = layout(&[None; 3], &[&[2, 1, 3]]);
        let topic = behind.topics.get_mut("t").unwrap();
        topic.partitions[0].in_sync = vec![2, 3];
        check(&behind, 2, &[(0, &[2, 3])]);
        check(&behind, 1, &[(0, &[2])]);
    }
}
