//! Sends a request to all coordinators of groups or of transactions.

use std::collections::{BTreeMap, BTreeSet};

use chronik_client::{Ask, Client, ClientError, Deadline};
use chronik_types::ErrorCode;

use crate::error::to_error;
use crate::layout::request_metadata;

/// Sends a request to every node. Omits unreachable nodes if other nodes lead all partitions of the coordinators'
/// `topic`, because Metadata responses list a node for some seconds after its partitions have moved.
pub(crate) fn ask_coordinators<Q: Ask>(
    client: &Client,
    topic: &str,
    request: &Q,
    deadline: Deadline,
) -> BTreeMap<i32, Result<Q::Answer, ClientError>> {
    let ask = |nodes: BTreeSet<i32>| {
        client.each(nodes.into_iter().map(|node| (node, request.clone())).collect(), deadline)
    };
    let responses = ask(client.nodes().into_iter().map(|node| node.id).collect());
    if responses.values().all(Result::is_ok) {
        return responses;
    }
    let has_responded = |node: &i32| responses.get(node).is_some_and(Result::is_ok);
    let coordinators = leaders(client, topic, deadline).filter(|nodes| nodes.iter().all(has_responded));
    // Ask again, because a node may have become a coordinator after its first response.
    coordinators.map_or(responses, ask)
}

/// Returns the leaders of a topic, or `None` if a partition is offline or the topic cannot be described.
fn leaders(client: &Client, topic: &str, deadline: Deadline) -> Option<BTreeSet<i32>> {
    let topic = request_metadata(client, [topic], deadline).ok()?.topics.pop()?;
    match to_error(topic.error_code) {
        None => topic.partitions.iter().map(|it| (it.leader_id >= 0).then_some(it.leader_id)).collect(),
        // The first group or transaction creates it.
        Some(ErrorCode::UnknownTopicOrPartition) => Some(BTreeSet::new()),
        Some(_) => None,
    }
}
