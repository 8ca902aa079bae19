//! Maintains the cluster membership, which the metadata stores from format 3.
//!
//! An older or new cluster has no members in its metadata. Its first controller with format 3 admits all nodes of the
//! quorum, at the addresses that it knows. After that each node updates its own address and disk id when they change,
//! and the controller unregisters decommissioned nodes.
//!
//! The config `cluster.nodes.leaving` lists the nodes to remove. Such a node is unregistered once it holds no replica
//! and does not vote. `ForgetNode` is the last entry that it receives.

use std::sync::Arc;

use chronik_controller::next_removal;
use chronik_metadata::{
    AdmitNode, Command, CommandBatch, Delta, MEMBERS_FORMAT, MemberImage, MetadataImage, ProposeError,
};
use chronik_types::{DiskId, MonotonicMs, NodeId, Now, Term};
use parking_lot::Mutex;

use super::Controller;

/// The retry interval for proposals, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// When this node last made each kind of proposal.
#[derive(Debug, Default)]
pub(super) struct Membership {
    initial_members: Mutex<Option<(Term, MonotonicMs)>>,
    own: Mutex<Option<MonotonicMs>>,
    removal: Mutex<Option<MonotonicMs>>,
}

impl Controller {
    /// Proposes any membership changes. Returns when to run again.
    pub(super) fn maintain_membership(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        [self.admit_initial_members(now), self.update_own_member(now), self.end_removals(now)]
            .into_iter()
            .flatten()
            .min()
    }

    /// On the controller, proposes the next step of each decommission.
    fn end_removals(&self, now: Now) -> Option<MonotonicMs> {
        let (quorum, image) = (self.cluster.metadata.quorum(), self.cluster.metadata.image());
        if !quorum.is_leader || image.applied_term() < quorum.term || image.leaving().is_empty() {
            return None;
        }
        // Poll, because the loss of a node's vote does not change the image.
        let again = Some(now.monotonic.plus_ms(RETRY_MS));
        let mut proposed = self.membership.removal.lock();
        if proposed.is_some_and(|at| now.monotonic < at.plus_ms(RETRY_MS)) {
            return again;
        }
        let min_insync_of = |topic: &str| self.cluster.min_insync_replicas(&image, &topic.into());
        let commands = next_removal(&image, &quorum.voters, &min_insync_of);
        if !commands.is_empty() {
            *proposed = Some(now.monotonic);
            let batch = CommandBatch::new(commands);
            self.cluster.metadata.propose_as_leader(quorum.term, batch, Box::new(log_failure));
        }
        again
    }

    /// Admits all voters and learners, if the metadata has no members yet.
    fn admit_initial_members(&self, now: Now) -> Option<MonotonicMs> {
        let (quorum, image) = (self.cluster.metadata.quorum(), self.cluster.metadata.image());
        if !quorum.is_leader || image.format_version() < MEMBERS_FORMAT || image.members().len() != 0 {
            return None;
        }
        let mut proposed = self.membership.initial_members.lock();
        if let Some((term, at)) = *proposed
            && term == quorum.term
            && now.monotonic < at.plus_ms(RETRY_MS)
        {
            return Some(at.plus_ms(RETRY_MS));
        }
        let voters = quorum.voters.iter().chain(&quorum.learners);
        // Admit all or none, because an omitted node could no longer register.
        let commands: Option<Vec<Command>> =
            voters.map(|voter| Some(AdmitNode::new(&self.known_from_start(*voter)?).into())).collect();
        let commands = commands?;
        *proposed = Some((quorum.term, now.monotonic));
        drop(proposed);
        self.cluster.metadata.propose_as_leader(
            quorum.term,
            CommandBatch::new(commands),
            Box::new(log_failure),
        );
        Some(now.monotonic.plus_ms(RETRY_MS))
    }

    /// Returns a node as it was known at startup. The node fills in its disk id later.
    fn known_from_start(&self, node: NodeId) -> Option<MemberImage> {
        let known = self.cluster.config.cluster_nodes.iter().find(|known| known.id == node)?;
        Some(MemberImage {
            id: node,
            disk_id: DiskId::UNKNOWN,
            host: known.host.clone(),
            kafka_port: known.kafka_port,
            raft_port: known.raft_port,
        })
    }

    /// Updates this node's address and disk id in the metadata, if they differ.
    fn update_own_member(&self, now: Now) -> Option<MonotonicMs> {
        let config = &self.cluster.config;
        let image = self.cluster.metadata.image();
        let known = image.member(config.node_id)?;
        let mut own = self.known_from_start(config.node_id)?;
        own.disk_id = if config.disk_id == DiskId::UNKNOWN { known.disk_id } else { config.disk_id };
        if config.replication_address.is_none() {
            // Other nodes cannot reach this node's own host name.
            own.host.clone_from(&known.host);
        }
        if own == **known {
            return None;
        }
        let mut proposed = self.membership.own.lock();
        if let Some(again) = proposed.map(|at| at.plus_ms(RETRY_MS))
            && now.monotonic < again
        {
            return Some(again);
        }
        *proposed = Some(now.monotonic);
        drop(proposed);
        let command = AdmitNode::new(&own).replacing(known.disk_id);
        self.cluster.metadata.propose(CommandBatch::new(vec![command.into()]), Box::new(log_failure));
        Some(now.monotonic.plus_ms(RETRY_MS))
    }
}

fn log_failure<T>(outcome: Result<T, ProposeError>) {
    if let Err(error) = outcome {
        tracing::debug!("Cannot update the cluster membership; will retry: {error}");
    }
}

/// Logs the nodes that have left the cluster.
pub(super) fn log_removed_members(image: &MetadataImage, delta: &Delta) {
    for node in delta.members_changed.iter().filter(|node| image.member(**node).is_none()) {
        tracing::info!("Node {node} has left the cluster");
    }
}
