//! Whether this node is in the ISR of each of its partitions: the condition that a rolling restart waits for.
//!
//! A positive result requires a metadata image that is confirmed to be current. A node that has just restarted, was
//! paused or is partitioned from the cluster can hold a stale image that lists it in ISRs that it has left.

use std::sync::Arc;
use std::time::Duration;

use chronik_metadata::{MetadataImage, MetadataLog as _, PartitionImage};
use chronik_types::{LogIndex, NodeId};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::oneshot;

use super::{Health, Readiness};
use crate::node_sources::NodeSources;

/// How long a probe waits for the controller to confirm the metadata, in milliseconds. It takes one round trip.
const CONFIRMATION_MS_MAX: u64 = 2_000;

/// The replicas of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ReplicaCounts {
    total: usize,
    out_of_sync: usize,
}

impl ReplicaCounts {
    fn of(image: &MetadataImage, node: NodeId) -> Self {
        // A pending election counts as a leader: a replaced disk leaves its partitions leaderless briefly.
        let is_missed = |topic_id, index, state: &PartitionImage| {
            let can_lead = |other: &NodeId| {
                image.broker(*other).is_some_and(|broker| broker.is_active())
                    && !image.is_replica_offline(*other, topic_id, index)
            };
            state.replicas.contains(&node)
                && !state.isr.contains(&node)
                && state.isr.iter().chain(state.elr.iter()).any(can_lead)
        };
        let pending_count =
            image.leaderless().filter(|(topic, index, state)| is_missed(topic.id, *index, state)).count();
        let counts = image.node_counts(node);
        Self { total: counts.replicas, out_of_sync: counts.out_of_sync + pending_count }
    }
}

/// The counts of the last image that was probed, so that repeated probes do not visit the leaderless partitions.
#[derive(Default)]
pub(super) struct ReplicaCountsCache(Mutex<Option<(LogIndex, ReplicaCounts)>>);

impl ReplicaCountsCache {
    fn get(&self, image: &MetadataImage, node: NodeId) -> ReplicaCounts {
        let mut cached = self.0.lock();
        let current = cached.filter(|(index, _)| *index == image.applied_index());
        let counts = current.map_or_else(|| ReplicaCounts::of(image, node), |(_, counts)| counts);
        *cached = Some((image.applied_index(), counts));
        counts
    }
}

impl Health {
    /// Whether the node is ready and in the ISR of each of its partitions that has a leader.
    pub async fn in_sync(&self, node: Option<&NodeSources>) -> Readiness {
        let local = self.in_sync_locally(node);
        let Some(sources) = node.filter(|_| local.is_ready) else { return local };
        if confirm_metadata(sources).await.is_some() {
            return self.in_sync_locally(node);
        }
        let message =
            format!("the controller has not confirmed this node's metadata within {CONFIRMATION_MS_MAX} ms");
        out_of_sync(local, "no_controller", &message)
    }

    /// The same check against this node's image, which may be stale.
    fn in_sync_locally(&self, node: Option<&NodeSources>) -> Readiness {
        let mut result = self.readiness(node);
        let counts =
            node.map(|node| self.replica_counts.get(&node.metadata.image(), node.broker.cluster.node_id()));
        if let Some(fields) = result.body.as_object_mut() {
            fields
                .insert("status".to_owned(), json!(if result.is_ready { "in sync" } else { "not in sync" }));
            fields.insert("partitions".to_owned(), json!(counts.map(|counts| counts.total)));
            fields
                .insert("partitions_out_of_sync".to_owned(), json!(counts.map(|counts| counts.out_of_sync)));
        }
        match counts {
            Some(ReplicaCounts { total, out_of_sync: missing @ 1.. }) if result.is_ready => {
                let message = format!("this node is not in the ISR of {missing} of its {total} partitions");
                out_of_sync(result, "out_of_sync", &message)
            }
            Some(_) | None => result,
        }
    }
}

fn out_of_sync(mut result: Readiness, reason: &str, message: &str) -> Readiness {
    if let Some(fields) = result.body.as_object_mut() {
        for (name, value) in [("status", "not in sync"), ("reason", reason), ("message", message)] {
            fields.insert(name.to_owned(), json!(value));
        }
    }
    Readiness { is_ready: false, ..result }
}

/// Waits until this node has applied every metadata change that the cluster has acknowledged.
async fn confirm_metadata(node: &NodeSources) -> Option<Arc<MetadataImage>> {
    let (sender, confirmed) = oneshot::channel();
    // The receiver is gone if the probe has timed out.
    node.metadata.barrier(Box::new(move |outcome| drop(sender.send(outcome))));
    tokio::time::timeout(Duration::from_millis(CONFIRMATION_MS_MAX), confirmed).await.ok()?.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use chronik_metadata::{
        AssignPartition, Command, CommandBatch, CreateTopic, Endpoint, FenceBroker, InMemoryMetadata,
        RegisterBroker, SetPartitionLeader, UnfenceBroker, UpdateIsr,
    };
    use chronik_types::{PartitionIndex, TopicId};

    use super::*;

    const TOPIC: TopicId = TopicId(7);
    const PARTITION: PartitionIndex = PartitionIndex(0);

    #[test]
    fn replica_outside_the_isr_counts_if_a_leader_exists_or_can_be_elected() {
        let log = InMemoryMetadata::new(NodeId(1));
        let cache = ReplicaCountsCache::default();
        let apply = |commands: Vec<Command>| {
            log.propose(CommandBatch::new(commands), Box::new(|outcome| drop(outcome.unwrap())));
            let counts = cache.get(&log.image(), NodeId(2));
            (counts.total, counts.out_of_sync)
        };
        for id in [1, 2].map(NodeId) {
            let endpoint = Endpoint { host: "h".to_owned(), port: 1, ..Endpoint::default() };
            apply(vec![
                RegisterBroker::new(id, 1, vec![endpoint]).into(),
                UnfenceBroker::new(id, None).into(),
            ]);
        }
        let both = [NodeId(1), NodeId(2)];
        let leader = |leader| Command::from(SetPartitionLeader::new(TOPIC, PARTITION, leader));
        let created = apply(vec![
            CreateTopic::new("orders", TOPIC, 2, 2).into(),
            AssignPartition::new(TOPIC, PARTITION, &both).into(),
            AssignPartition::new(TOPIC, PartitionIndex(1), &both[..1]).into(),
            leader(Some(NodeId(1))),
        ]);
        assert_eq!(created, (1, 1));
        let before = chronik_metadata::visited_count();
        ReplicaCounts::of(&log.image(), NodeId(2));
        assert_eq!(chronik_metadata::visited_count() - before, 1, "only the leaderless partition is visited");
        assert_eq!(apply(vec![leader(None)]), (1, 1), "broker 1 is about to be elected");
        assert_eq!(apply(vec![FenceBroker::new(NodeId(1), None).into()]), (1, 0), "the partition is offline");
        assert_eq!(apply(vec![UnfenceBroker::new(NodeId(1), None).into(), leader(Some(NodeId(1)))]), (1, 1));
        assert_eq!(apply(vec![UpdateIsr::new(TOPIC, PARTITION, &both, None).into()]), (1, 0));
    }
}
