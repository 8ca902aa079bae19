//! Who holds a partition: an operator's reassignment, and whatever else moves replicas (KIP-455).
//!
//! | step | `replicas` | `moving` | leader, ISR |
//! |---|---|---|---|
//! | begin `[1,2,3]` → `[4,2,3]` | `[4,2,3,1]` | from `[1,2,3]` to `[4,2,3]` | stay |
//! | 4 is in the ISR | the same | the same | ISR with 4 |
//! | finish | `[4,2,3]` | none | without 1 |
//!
//! The partition's leader finishes, since it knows who is in sync. The laws, asserted with those of the partition:
//!
//! - MOVE-1: ISR, ELR and leader are among the replicas, and only nodes are added that are registered then.
//! - MOVE-2: while a partition moves, those from whom and those to whom are among its replicas, so that the way back is open.
//! - MOVE-3: a node that is added again in the leader epoch in which it was dropped raises that epoch: a late fetch of its old
//!   log would count for the new one.

use std::sync::Arc;

use chronik_types::{LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex, TopicId};
use prost::Message;

use super::partition::no_node_twice;
use super::{Record, split};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;

/// A partition on its way from some nodes to others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    /// Who held it when it began to move, in order: where a cancel leads back to.
    pub origin: Arc<[NodeId]>,
    /// Who is to hold it, the preferred leader first.
    pub target: Arc<[NodeId]>,
    /// Whether the cluster has begun this by itself, and may take it back.
    pub is_automatic: bool,
}

/// The first format in which it is written down who has begun a move, and how many replicas an operator wants.
pub(super) const WISHES_FORMAT: u32 = 3;

/// Sets who holds a partition, and where it is going. Leader and ISR stay, and must be among the new replicas.
#[derive(Clone, PartialEq, Message)]
pub struct SetReplicas {
    /// The upper half of the topic's id.
    #[prost(fixed64, tag = "1")]
    pub topic_id_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "2")]
    pub topic_id_low: u64,
    /// The partition's number.
    #[prost(int32, tag = "3")]
    pub partition: i32,
    /// Only at this partition epoch.
    #[prost(int32, tag = "4")]
    pub partition_epoch: i32,
    /// The nodes that hold it from now on, each once.
    #[prost(int32, repeated, tag = "5")]
    pub replicas: Vec<i32>,
    /// Who held it when it began to move; empty where it does not move.
    #[prost(int32, repeated, tag = "6")]
    pub origin: Vec<i32>,
    /// Who is to hold it; empty where it does not move.
    #[prost(int32, repeated, tag = "7")]
    pub target: Vec<i32>,
    /// How many replicas an operator wants; absent where none has said it, and the topic's number counts.
    #[prost(uint32, optional, tag = "8")]
    pub wanted: Option<u32>,
    /// Whether the cluster moves it by itself.
    #[prost(bool, tag = "9")]
    pub is_automatic: bool,
}

impl SetReplicas {
    /// These replicas, on the way that `moving` says.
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

    /// The same, where an operator wants so many replicas.
    #[must_use]
    pub fn with_wanted(mut self, wanted: Option<u32>) -> Self {
        self.wanted = wanted;
        self
    }
}

impl Record for SetReplicas {
    fn format_version(&self, first: u32) -> u32 {
        if self.wanted.is_some() || self.is_automatic { WISHES_FORMAT } else { first }
    }

    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let nodes = |ids: &[i32]| -> Arc<[NodeId]> { ids.iter().copied().map(NodeId).collect() };
        let (replicas, origin, target) = (nodes(&self.replicas), nodes(&self.origin), nodes(&self.target));
        let (topic_id, index) = (self.topic_id(), PartitionIndex(self.partition));
        let invalid = || CommandError::InvalidReplicas { replicas: self.replicas.clone() };
        let is_list = |nodes: &[NodeId]| no_node_twice(nodes) && nodes.iter().all(|node| 0 <= node.get());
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
        })?;
        let after = draft.topic_mut(topic_id)?.partition(index).cloned();
        draft.next.sections.topics.note(topic_id, index, before.as_deref(), after.as_deref());
        Ok(CommandOutput::Done)
    }
}
