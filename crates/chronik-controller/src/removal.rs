//! Node decommissioning: validates removal requests, and decides when a node can be unregistered.
//!
//! A removal is requested through a cluster-wide config, such as `cluster.nodes.leaving=4`. The broker that receives
//! the change reports all blockers in one error. The node's partitions are then reassigned, it loses its vote, and it
//! is unregistered, which drops it from the config.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{
    Command, ConfigResource, ForgetNode, MetadataImage, NODES_LEAVING_CONFIG, PartitionImage, Roles,
};
use chronik_types::{DiskId, ErrorCode, NodeId, PartitionIndex};

use crate::RequestedReassignments;
use crate::api_error::ApiError;
use crate::configs::BALANCE_ENABLED;
use crate::topics::{INTERNAL_TOPICS, is_internal_topic};

/// The maximum number of topics listed in one blocker message.
const LISTED_TOPICS_MAX: usize = 5;
/// The runbook for a node that will not return.
const RUNBOOK: &str = "docs/replace-node.md";

/// Validates a new list of nodes to decommission. The error lists every blocker. `is_balancing` is this broker's value
/// of `cluster.balance.enabled`, which may come from its own configuration.
pub(crate) fn check_leaving(image: &MetadataImage, value: &str, is_balancing: bool) -> Result<(), ApiError> {
    let wanted: BTreeSet<NodeId> = ids(value).collect();
    if wanted.is_subset(&image.leaving()) {
        return Ok(());
    }
    let mut reasons = removal_blockers(image, &wanted);
    let is_stored = image.config(&ConfigResource::BrokerDefault, BALANCE_ENABLED).is_some();
    if !is_balancing && !is_stored && wanted.iter().any(|node| holds_replicas(image, *node)) {
        reasons.push(balancing_is_disabled());
    }
    if reasons.is_empty() {
        return Ok(());
    }
    let message = format!("{NODES_LEAVING_CONFIG} cannot be '{value}': {}", reasons.join("; "));
    Err(ApiError::new(ErrorCode::InvalidConfig, message))
}

fn balancing_is_disabled() -> String {
    format!(
        "{BALANCE_ENABLED} is false, so replicas would not be reassigned: first run \
         'chronik config set {BALANCE_ENABLED}=true'"
    )
}

fn ids(value: &str) -> impl Iterator<Item = NodeId> {
    value.split(',').filter_map(|id| id.trim().parse().ok()).map(NodeId)
}

/// Whether a node was admitted but has never registered. It may never start, so removals do not rely on it. A node of
/// the initial peer list is different: it votes from the beginning, and has no known disk until it starts.
fn has_never_started(image: &MetadataImage, node: NodeId) -> bool {
    image.registration(node).is_none()
        && image.member(node).is_some_and(|member| member.disk_id != DiskId::UNKNOWN)
}

/// The members that can take over replicas from the leaving ones.
fn staying(image: &MetadataImage, leaving: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let members = image.members().map(|member| member.id).filter(|node| !image.is_controller_only(*node));
    members.filter(|node| !leaving.contains(node) && !has_never_started(image, *node)).collect()
}

/// Lists every reason why these nodes cannot be removed together.
pub fn removal_blockers(image: &MetadataImage, leaving: &BTreeSet<NodeId>) -> Vec<String> {
    if image.members().len() == 0 {
        if image.brokers().count() < 2 {
            return vec!["this is a single node, not a cluster".to_owned()];
        }
        return vec![
            "this cluster's data format does not support node removal: upgrade all nodes and run \
             'chronik upgrade finalize'"
                .to_owned(),
        ];
    }
    let mut reasons = Vec::new();
    for node in leaving.iter().filter(|node| image.member(**node).is_none()) {
        reasons.push(format!("node {node} does not belong to the cluster"));
    }
    let staying = staying(image, leaving);
    if staying.is_empty() {
        let has_controllers = image.members().any(|member| image.is_controller_only(member.id));
        reasons.push(format!("no {} would remain", if has_controllers { "broker" } else { "node" }));
        return reasons;
    }
    let mut remaining = image.registrations().filter(|node| !leaving.contains(&node.id)).peekable();
    if remaining.peek().is_some() && remaining.all(|node| node.roles() == Roles::Broker) {
        reasons.push("no controller would remain".to_owned());
    }
    if image.config(&ConfigResource::BrokerDefault, BALANCE_ENABLED) == Some("false") {
        reasons.push(balancing_is_disabled());
    }
    let is_active = |node: &NodeId| image.broker(*node).is_some_and(|broker| broker.is_active());
    let active_count = staying.iter().filter(|node| is_active(node)).count();
    if active_count <= staying.len() / 2 {
        reasons.push(format!(
            "only {active_count} of the {} remaining brokers are active, which is not a majority: start the others first",
            staying.len()
        ));
    }
    let (mut too_wide, mut only_replica) = (PartitionList::default(), PartitionList::default());
    for topic in image.topics() {
        for (index, partition) in topic.partitions() {
            let target = partition.target();
            if !partition.replicas.iter().any(|node| leaving.contains(node)) {
                continue;
            }
            if staying.len() < target.len() && !is_internal_topic(&topic.name) {
                too_wide.add(&topic.name, index);
            }
            // An offline node cannot be the source of a new replica.
            let holders = || partition.isr.iter().chain(partition.elr.iter());
            if !partition.is_new() && holders().all(|node| leaving.contains(node) && !is_active(node)) {
                only_replica.add(&topic.name, index);
            }
        }
    }
    if !too_wide.is_empty() {
        let count = staying.len();
        // A lower factor would outlast the replacement, and leave the topics without a spare replica.
        let remedy = if leaving.iter().any(|node| !is_active(node) && holds_replicas(image, *node)) {
            format!("add a replacement for the offline node first, as {RUNBOOK} describes")
        } else {
            format!(
                "add a node first, or, only if the cluster is to stay this small, run \
                 'chronik topic alter TOPIC replicas={count}'"
            )
        };
        reasons.push(format!(
            "{count} nodes would remain, fewer than the replication factor of {too_wide}: {remedy}"
        ));
    }
    if !only_replica.is_empty() {
        reasons.push(format!(
            "the node is offline and has the only complete replica of {only_replica}: start it, or see {RUNBOOK} if its \
             data is lost"
        ));
    }
    reasons
}

/// Partitions grouped by topic, displayed as an abbreviated list.
#[derive(Default)]
struct PartitionList(BTreeMap<String, BTreeSet<PartitionIndex>>);

impl PartitionList {
    fn add(&mut self, topic: &str, index: PartitionIndex) {
        self.0.entry(topic.to_owned()).or_default().insert(index);
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl std::fmt::Display for PartitionList {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let named =
            self.0.iter().take(LISTED_TOPICS_MAX).map(|(topic, partitions)| match partitions.first() {
                Some(only) if partitions.len() == 1 => format!("{topic}-{only}"),
                _ => format!("{} partitions of {topic}", partitions.len()),
            });
        f.write_str(&named.collect::<Vec<_>>().join(", "))?;
        match self.0.len().saturating_sub(LISTED_TOPICS_MAX) {
            0 => Ok(()),
            more => write!(f, " and {more} more topics"),
        }
    }
}

/// Whether some partition has a replica on this node.
pub fn holds_replicas(image: &MetadataImage, node: NodeId) -> bool {
    0 < image.node_counts(node).replicas
}

/// Returns the next commands for decommissioning; the balancer moves the replicas themselves.
///
/// Nodes without replicas or a vote are unregistered one at a time. Internal topics with more replicas than remaining
/// nodes are shrunk. A manual reassignment that is blocked by an offline leaving node is handed to the balancer, which
/// picks another node.
pub fn next_removal(
    image: &MetadataImage,
    voters: &[NodeId],
    min_insync_of: &dyn Fn(&str) -> usize,
) -> Vec<Command> {
    let leaving = image.leaving();
    let has_left = |node: &&NodeId| !voters.contains(node) && !holds_replicas(image, **node);
    let left = leaving.iter().find(has_left).and_then(|node| image.member(*node));
    if let Some(member) = left.filter(|_| 1 < image.members().len()) {
        return vec![ForgetNode::new(member.id, member.disk_id).into()];
    }
    let staying = staying(image, &leaving).len();
    let mut requested = RequestedReassignments::new(image, true, min_insync_of);
    for (topic, index, state) in
        image.moving().filter(|(_, _, state)| is_blocked_by_leaving_node(image, &leaving, state))
    {
        // Do not cancel: the added replicas may be the most complete by now, and reverting may need the node too.
        requested.balance(topic, index, state.target());
    }
    for topic in INTERNAL_TOPICS.iter().filter_map(|name| image.topic(name)) {
        for (index, partition) in topic.partitions() {
            let target = partition.target();
            let kept: Vec<NodeId> = target.iter().copied().filter(|node| !leaving.contains(node)).collect();
            let is_shrunk = staying < target.len() && kept.len() < target.len() && !kept.is_empty();
            if partition.moving.is_none() && is_shrunk {
                requested.balance(topic, index, &kept);
            }
        }
    }
    requested.into_commands()
}

/// Whether a manual reassignment cannot complete without a node that is offline and leaving. If that is node 4, a
/// reassignment from `[1,2,3]` to `[1,2,4]` never completes, but one from `[1,2,4]` to `[1,3,4]` can once node 3 has
/// caught up. The balancer corrects its own reassignments.
fn is_blocked_by_leaving_node(
    image: &MetadataImage,
    leaving: &BTreeSet<NodeId>,
    state: &PartitionImage,
) -> bool {
    let Some(moving) = state.moving.as_ref().filter(|moving| !moving.is_automatic) else { return false };
    let is_offline = |node: NodeId| image.broker(node).is_none_or(|broker| !broker.is_active());
    let (lost, coming): (Vec<NodeId>, Vec<NodeId>) = (moving.target.iter())
        .filter(|node| !state.isr.contains(node))
        .partition(|node| leaving.contains(node) && is_offline(**node));
    lost.iter().any(|node| coming.is_empty() || !moving.origin.contains(node))
}

#[cfg(test)]
mod tests;
