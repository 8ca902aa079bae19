//! `/cluster`: the cluster's members, its reassignments and the state of automatic rebalancing.

use chronik_metadata::{MetadataImage, MetadataLog as _, PartitionImage, TopicImage};
use chronik_types::{NodeId, PartitionIndex};
use serde_json::{Value, json};

use crate::node_sources::NodeSources;

/// The maximum number of reassignments in a response; `moving_partitions` counts all.
const MOVES_MAX: usize = 1_000;

/// Describes the cluster as this node sees it.
pub(super) fn describe(node: &NodeSources) -> Value {
    let (image, quorum) = (node.metadata.image(), node.metadata.quorum());
    let leaving = image.leaving();
    let nodes = image.brokers().map(|broker| {
        let counts = image.node_counts(broker.id);
        json!({
            "id": broker.id.get(),
            "address": broker.endpoints.first().map(|endpoint| format!("{}:{}", endpoint.host, endpoint.port)),
            "rack": broker.rack,
            "in_service": broker.is_active(),
            "votes": quorum.voters.contains(&broker.id),
            "leaves": leaving.contains(&broker.id),
            "replicas": counts.replicas,
            "leads": counts.leaders,
        })
    });
    let nodes: Vec<Value> = nodes.collect();
    let left = node.broker.bytes_to_copy();
    let moves = image.moving().take(MOVES_MAX).map(|(topic, index, state)| {
        describe_move(topic, index, state, left.get(&(topic.id, index)).copied())
    });
    let moves: Vec<Value> = moves.collect();
    json!({
        "cluster_id": image.cluster_id(),
        "controller": quorum.leader.map(NodeId::get),
        "metadata_age_ms": node.broker.metadata_age_ms(),
        "nodes": nodes,
        "moving_partitions": image.moving_count(),
        "moves": moves,
        "balance": describe_balance(node, &image),
    })
}

fn describe_move(
    topic: &TopicImage,
    index: PartitionIndex,
    state: &PartitionImage,
    left: Option<u64>,
) -> Value {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.get()).collect::<Vec<_>>();
    let copying: Vec<i32> =
        state.replicas.iter().filter(|node| state.is_copying(**node)).map(|node| node.get()).collect();
    let moving = state.moving.as_ref();
    json!({
        "topic": &*topic.name,
        "partition": index.get(),
        "from": moving.map(|moving| ids(&moving.origin)),
        "to": moving.map(|moving| ids(&moving.target)),
        "copying_to": copying,
        "is_automatic": moving.is_some_and(|moving| moving.is_automatic),
        // Only the partition's leader knows this.
        "bytes_left": left,
    })
}

/// The controller's rebalancing status; `null` on other nodes.
fn describe_balance(node: &NodeSources, image: &MetadataImage) -> Value {
    if !node.metadata.quorum().is_leader {
        return Value::Null;
    }
    let status = node.broker.balance_status();
    let is_known = |count: usize| (count > 0).then_some(count);
    json!({
        "enabled": status.is_enabled,
        "because": status.cause.map(|cause| cause.to_string()),
        "moves_to_begin": is_known(status.waiting_count),
        "moves_begun": is_known(image.moving_count()),
        "waits_because": status.obstacle,
    })
}
