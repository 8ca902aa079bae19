//! Counts and sets that are derived from the partitions, so that periodic work does not scan them (ADR 47).
//!
//! They are not stored. They depend only on the current partitions and hold no zero counts, so an image that was loaded
//! from a snapshot equals one that was built from the log (META-1).

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::{NodeId, PartitionIndex, TopicId};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::image::MetadataImage;
use crate::records::{PartitionImage, TopicImage, lacks_spare_replica};
use crate::visits::counted;

type Key = (TopicId, PartitionIndex);

/// A partition's topic, index and state.
pub type PartitionRef<'a> = (&'a Arc<TopicImage>, PartitionIndex, &'a Arc<PartitionImage>);

/// The numbers of partitions in which one node has each role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCounts {
    /// It is a replica.
    pub replicas: usize,
    /// It is a replica once the reassignments in progress complete.
    pub targets: usize,
    /// It is the leader.
    pub leaders: usize,
    /// It is the preferred leader.
    pub preferred: usize,
    /// It is in the ISR, and the partition has a leader.
    pub in_sync: usize,
    /// It is a replica outside the ISR, and the partition has a leader.
    pub out_of_sync: usize,
    /// It is in the ISR, and the partition has other replicas.
    pub replicated_in_sync: usize,
    /// It is in the ISR, but has not caught up since a power loss.
    pub rebooted: usize,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Indexes {
    partition_count: usize,
    nodes: Arc<BTreeMap<NodeId, NodeCounts>>,
    /// Partition counts by preferred leader and follower.
    followers: RedBlackTreeMapSync<(NodeId, NodeId), usize>,
    /// For each node and topic, the number of ISRs that hold that node and another.
    shared_isrs: RedBlackTreeMapSync<(NodeId, TopicId), usize>,
    /// The numbers of partitions with fewer replicas than they should have, by replica count.
    incomplete: RedBlackTreeMapSync<usize, usize>,
    /// The numbers of partitions that have too few replicas for a `min.insync.replicas` of 2, by topic name.
    without_spare_replica: RedBlackTreeMapSync<Arc<str>, usize>,
    moving: RedBlackTreeSetSync<Key>,
    leaderless: RedBlackTreeSetSync<Key>,
    displaced: RedBlackTreeSetSync<Key>,
}

impl Indexes {
    /// Replaces all partitions of a topic. `None` stands for a topic that does not exist.
    pub(crate) fn update_topic(&mut self, old: Option<&TopicImage>, new: Option<&TopicImage>) {
        // A topic never loses partitions.
        let Some(topic) = new.or(old) else { return };
        for (index, _) in topic.partitions() {
            self.update_partition((topic.id, index), old, new);
        }
    }

    /// Replaces a partition's state in the `old` version of its topic with that in the `new` one.
    pub(crate) fn update_partition(&mut self, key: Key, old: Option<&TopicImage>, new: Option<&TopicImage>) {
        let [before, now] = [old, new].map(|topic| topic?.partition(key.1).map(Arc::as_ref));
        for (topic, state, other, step) in [(new, now, before, 1), (old, before, now, -1)] {
            let Some((topic, state)) = topic.zip(state) else { continue };
            self.partition_count = self.partition_count.saturating_add_signed(step);
            self.count_roles(state, step);
            if state.target().len() < topic.wanted_replica_count(state) {
                add(&mut self.incomplete, state.target().len(), step);
            }
            if lacks_spare_replica(state) && !other.is_some_and(lacks_spare_replica) {
                add(&mut self.without_spare_replica, Arc::clone(&topic.name), step);
            }
            if other.is_none_or(|other| other.target() != state.target())
                && let Some((leader, followers)) = state.target().split_first()
            {
                for follower in followers {
                    add(&mut self.followers, (*leader, *follower), step);
                }
            }
            let unchanged = other.map_or_default(shared_isr);
            for node in shared_isr(state).iter().filter(|node| !unchanged.contains(node)) {
                add(&mut self.shared_isrs, (*node, key.0), step);
            }
        }
        let update = |set: &mut RedBlackTreeSetSync<Key>, belongs: fn(&PartitionImage) -> bool| {
            let (was_member, is_member) = (before.is_some_and(belongs), now.is_some_and(belongs));
            if is_member && !was_member {
                set.insert_mut(key);
            } else if was_member && !is_member {
                set.remove_mut(&key);
            }
        };
        update(&mut self.moving, |state| state.moving.is_some());
        update(&mut self.leaderless, |state| state.leader.is_none());
        update(&mut self.displaced, is_displaced);
    }

    fn count_roles(&mut self, state: &PartitionImage, step: isize) {
        let nodes = Arc::make_mut(&mut self.nodes);
        for node in state.replicas.iter() {
            let (counts, is_in_sync) = (nodes.entry(*node).or_default(), state.isr.contains(node));
            for (count, has_role) in [
                (&mut counts.replicas, true),
                (&mut counts.targets, state.target().contains(node)),
                (&mut counts.leaders, state.leader == Some(*node)),
                (&mut counts.preferred, state.replicas.first() == Some(node)),
                (&mut counts.in_sync, is_in_sync && state.leader.is_some()),
                (&mut counts.out_of_sync, !is_in_sync && state.leader.is_some()),
                (&mut counts.rebooted, is_in_sync && state.rebooted.contains(node)),
                (&mut counts.replicated_in_sync, is_in_sync && 1 < state.replicas.len()),
            ] {
                if has_role {
                    *count = count.saturating_add_signed(step);
                }
            }
            if counts.replicas == 0 {
                nodes.remove(node);
            }
        }
    }
}

/// Changes a count, and removes it if it reaches zero.
pub(crate) fn add<K: Ord>(counts: &mut RedBlackTreeMapSync<K, usize>, key: K, step: isize) {
    let count = counts.get(&key).copied().unwrap_or(0).saturating_add_signed(step);
    if count == 0 {
        counts.remove_mut(&key);
    } else {
        counts.insert_mut(key, count);
    }
}

fn shared_isr(state: &PartitionImage) -> &[NodeId] {
    if 1 < state.isr.len() { &state.isr } else { &[] }
}

fn is_displaced(state: &PartitionImage) -> bool {
    let Some((leader, preferred)) = state.leader.zip(state.replicas.first()) else { return false };
    leader != *preferred && state.isr.contains(preferred) && state.moving.is_none()
}

impl MetadataImage {
    fn indexes(&self) -> &Indexes {
        &self.sections.topics.indexes
    }

    fn resolve<'a>(&'a self, keys: impl Iterator<Item = &'a Key>) -> impl Iterator<Item = PartitionRef<'a>> {
        counted(keys).filter_map(|(topic_id, index)| {
            let topic = self.topic_by_id(*topic_id)?;
            Some((topic, *index, topic.partition(*index)?))
        })
    }

    /// The number of partitions of all topics.
    pub fn partition_count(&self) -> usize {
        self.indexes().partition_count
    }

    /// The partition counts of one node.
    pub fn node_counts(&self, node: NodeId) -> NodeCounts {
        self.indexes().nodes.get(&node).copied().unwrap_or_default()
    }

    /// The nodes that hold replicas, with their partition counts.
    pub fn replica_holders(&self) -> impl Iterator<Item = (NodeId, NodeCounts)> {
        self.indexes().nodes.iter().map(|(node, counts)| (*node, *counts))
    }

    /// The number of partitions whose preferred leader (first replica) is this node.
    pub fn preferred_count(&self, node_id: NodeId) -> usize {
        self.node_counts(node_id).preferred
    }

    /// The number of partitions for each pair of preferred leader and follower, once reassignments complete.
    pub fn follower_counts(&self) -> impl Iterator<Item = ((NodeId, NodeId), usize)> {
        self.indexes().followers.iter().map(|(pair, count)| (*pair, *count))
    }

    /// The topics with an ISR that holds both `node` and another node, by id.
    pub fn topics_sharing_isr(&self, node: NodeId) -> impl Iterator<Item = &Arc<TopicImage>> {
        let entries = self.indexes().shared_isrs.range((node, TopicId(0))..=(node, TopicId(u128::MAX)));
        counted(entries).filter_map(|((_, topic_id), _)| self.topic_by_id(*topic_id))
    }

    /// The smallest replica count among the partitions with fewer than [`TopicImage::wanted_replica_count`].
    pub fn smallest_incomplete_replica_count(&self) -> Option<usize> {
        self.indexes().incomplete.first().map(|(replica_count, _)| *replica_count)
    }

    pub(crate) fn has_partition_without_spare_replica(&self, topic: &str) -> bool {
        self.indexes().without_spare_replica.contains_key(topic)
    }

    /// The partitions that are being reassigned.
    pub fn moving(&self) -> impl Iterator<Item = PartitionRef<'_>> {
        self.resolve(self.indexes().moving.iter())
    }

    /// The number of partitions that are being reassigned.
    pub fn moving_count(&self) -> usize {
        self.indexes().moving.size()
    }

    /// The partitions without a leader.
    pub fn leaderless(&self) -> impl Iterator<Item = PartitionRef<'_>> {
        self.resolve(self.indexes().leaderless.iter())
    }

    /// The partitions whose preferred leader is an in-sync follower, except those that are being reassigned.
    pub fn displaced(&self) -> impl Iterator<Item = PartitionRef<'_>> {
        self.resolve(self.indexes().displaced.iter())
    }

    /// The [`displaced`](Self::displaced) partitions of one topic.
    pub fn displaced_in(&self, topic_id: TopicId) -> impl Iterator<Item = PartitionRef<'_>> {
        let keys = (topic_id, PartitionIndex(0))..=(topic_id, PartitionIndex(i32::MAX));
        self.resolve(self.indexes().displaced.range(keys))
    }
}
