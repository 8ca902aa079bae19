//! Replica set changes, for manual and automatic reassignments (KIP-455).
//!
//! | step | `replicas` | reassignment | leader, ISR |
//! |---|---|---|---|
//! | start `[1,2,3]` → `[4,2,3]` | `[4,2,3,1]` | from `[1,2,3]` to `[4,2,3]` | unchanged |
//! | 4 joins the ISR | unchanged | unchanged | ISR with 4 |
//! | complete | `[4,2,3]` | none | without 1 |
//!
//! The partition leader completes the reassignment, because it knows which replicas are in sync. These invariants are
//! asserted together with the partition's:
//!
//! - MOVE-1: the ISR, the ELR and the leader are among the replicas, and only registered brokers are added.
//! - MOVE-2: during a reassignment, both the original and the target replicas are among the replicas, so it can be
//!   cancelled.
//! - MOVE-3: adding a node in the leader epoch in which it was removed bumps that epoch. Otherwise a delayed fetch for
//!   its old log would count for the new one.

use std::sync::Arc;

use chronik_types::{LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex, TopicId};
use prost::Message;

use super::partition::has_no_duplicates;
use super::{Record, split};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;

/// A partition reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    /// The original replicas, in order. Cancelling restores them.
    pub origin: Arc<[NodeId]>,
    /// The target replicas, preferred leader first.
    pub target: Arc<[NodeId]>,
    /// Whether the balancer started it, and may therefore cancel it.
    pub is_automatic: bool,
}

/// The first format that records whether a reassignment is automatic, and the replica count set by an operator.
pub(super) const REPLICA_COUNT_FORMAT: u32 = 3;

/// Sets a partition's replicas and reassignment. The leader and the ISR are unchanged, and must be among the new
/// replicas.
#[derive(Clone, PartialEq, Message)]
pub struct SetReplicas {
    /// The upper half of the topic's id.
    #[prost(fixed64, tag = "1")]
    pub topic_id_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "2")]
    pub topic_id_low: u64,
    /// The partition index.
    #[prost(int32, tag = "3")]
    pub partition: i32,
    /// The expected partition epoch.
    #[prost(int32, tag = "4")]
    pub partition_epoch: i32,
    /// The new replicas, without duplicates.
    #[prost(int32, repeated, tag = "5")]
    pub replicas: Vec<i32>,
    /// The original replicas; empty if there is no reassignment.
    #[prost(int32, repeated, tag = "6")]
    pub origin: Vec<i32>,
    /// The target replicas; empty if there is no reassignment.
    #[prost(int32, repeated, tag = "7")]
    pub target: Vec<i32>,
    /// The replica count set by an operator; absent to use the topic's replication factor.
    #[prost(uint32, optional, tag = "8")]
    pub wanted: Option<u32>,
    /// Whether the balancer started the reassignment.
    #[prost(bool, tag = "9")]
    pub is_automatic: bool,
}

impl SetReplicas {
    /// Creates a command that sets these replicas and this reassignment.
    pub fn new(
        topic_id: TopicId,
        partition: PartitionIndex,
        partition_epoch: PartitionEpoch,
        replicas: &[NodeId],
        moving: Option<&Reassignment>,
    ) -> Self {
        let (topic_id_high, topic_id_low) = split(topic_id.0);
        let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.get()).collect();
        Self {
            topic_id_high,
            topic_id_low,
            partition: partition.get(),
            partition_epoch: partition_epoch.get(),
            replicas: numbers(replicas),
            origin: moving.map_or_else(Vec::new, |moving| numbers(&moving.origin)),
            target: moving.map_or_else(Vec::new, |moving| numbers(&moving.target)),
            wanted: None,
            is_automatic: moving.is_some_and(|moving| moving.is_automatic),
        }
    }

    /// Sets the replica count chosen by an operator.
    #[must_use]
    pub fn with_wanted(mut self, wanted: Option<u32>) -> Self {
        self.wanted = wanted;
        self
    }
}

impl Record for SetReplicas {
    fn format_version(&self, first: u32) -> u32 {
        if self.wanted.is_some() || self.is_automatic { REPLICA_COUNT_FORMAT } else { first }
    }

    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let nodes = |ids: &[i32]| -> Arc<[NodeId]> { ids.iter().copied().map(NodeId).collect() };
        let (replicas, origin, target) = (nodes(&self.replicas), nodes(&self.origin), nodes(&self.target));
        let (topic_id, index) = (self.topic_id(), PartitionIndex(self.partition));
        let invalid = || CommandError::InvalidReplicas { replicas: self.replicas.clone() };
        let is_list = |nodes: &[NodeId]| has_no_duplicates(nodes) && nodes.iter().all(|node| 0 <= node.get());
        if replicas.is_empty() || ![&replicas, &origin, &target].into_iter().all(|nodes| is_list(nodes)) {
            return Err(invalid());
        }
        // MOVE-2.
        if origin.is_empty() != target.is_empty()
            || origin.iter().chain(target.iter()).any(|node| !replicas.contains(node))
        {
            return Err(invalid());
        }
        let before = draft.topic_mut(topic_id)?.partition(index).cloned();
        let held = |node: &NodeId| before.as_ref().is_some_and(|before| before.replicas.contains(node));
        if let Some(node) =
            replicas.iter().find(|node| !held(node) && draft.next.broker(**node).is_none()).copied()
        {
            return Err(CommandError::UnknownBroker { node });
        }
        let is_automatic = self.is_automatic;
        let moving = (!target.is_empty()).then(|| Arc::new(Reassignment { origin, target, is_automatic }));
        draft.change_partition(topic_id, index, Some(self.partition_epoch), |topic, partition| {
            let in_use = partition.isr.iter().chain(partition.elr.iter()).chain(&partition.leader);
            if let Some(node) = in_use.into_iter().find(|node| !replicas.contains(node)).copied() {
                let topic = topic.to_owned();
                return Err(CommandError::NotReplica { topic, partition: index, node });
            }
            if partition.replicas == replicas && partition.moving == moving && partition.wanted == self.wanted
            {
                return Ok(false);
            }
            let is_back = |node: &NodeId| replicas.contains(node) && partition.dropped.contains(node);
            if partition.dropped.iter().any(is_back) {
                let next = partition.leader_epoch.get().checked_add(1);
                partition.leader_epoch = LeaderEpoch(next.ok_or_else(|| CommandError::EpochExhausted {
                    topic: topic.to_owned(),
                    partition: index,
                })?);
                partition.dropped = Arc::new([]);
            }
            let dropped = partition.replicas.iter().filter(|node| !replicas.contains(node));
            partition.dropped = partition.dropped.iter().chain(dropped).copied().collect();
            partition.replicas = Arc::clone(&replicas);
            partition.moving = moving;
            partition.wanted = self.wanted;
            Ok(true)
        })
    }
}
