//! META-1 to META-3, MOVE-1 to MOVE-4 and C8: checks of the partition states in each node's metadata image.

use std::sync::Arc;

use chronik_metadata::{MetadataImage, PartitionImage};
use chronik_types::{PartitionIndex, TopicId};

use super::super::effects::{Incarnation, node_id};
use super::{Checkers, PartitionKey, Rule};

impl Checkers {
    pub(super) fn partition_image(
        &mut self,
        incarnation: Incarnation,
        image: &MetadataImage,
        (topic, index): (TopicId, PartitionIndex),
        state: &Arc<PartitionImage>,
    ) {
        let node = node_id(incarnation.node);
        let partition_epoch = state.partition_epoch.get();
        let name =
            || image.topic_by_id(topic).map_or_else(|| topic.to_string(), |topic| topic.name.to_string());
        let is_new = !self.partitions.contains_key(&(topic, index, partition_epoch));
        let known =
            self.partitions.entry((topic, index, partition_epoch)).or_insert_with(|| Arc::clone(state));
        if **known != **state {
            let text = format!(
                "{}-{index} in partition epoch {partition_epoch} is {state:?} on node {node}, but was {known:?}",
                name()
            );
            self.report(Rule::Images, text);
        }
        let key = PartitionKey { topic, partition: index.get() };
        if let Some(resets) = image.mirror_resets(key.into())
            && self.partitions.range((topic, index, partition_epoch)..=(topic, index, i32::MAX)).count() == 1
        {
            self.mirror_resets.insert(key, resets.clone());
        }
        let before =
            self.partitions.range((topic, index, i32::MIN)..(topic, index, partition_epoch)).next_back();
        let what = if !state.isr.iter().all(|member| state.replicas.contains(member)) {
            Some("an ISR member is not a replica")
        } else if state.leader.is_some_and(|leader| !state.isr.contains(&leader) && !state.isr.is_empty()) {
            Some("the leader is not in the ISR")
        } else if state.moving.as_ref().is_some_and(|moving| {
            moving.origin.iter().chain(moving.target.iter()).any(|node| !state.replicas.contains(node))
        }) {
            Some("an original or target replica of the reassignment is missing")
        } else if state.dropped.iter().any(|node| state.replicas.contains(node)) {
            Some("a node was added back in the leader epoch in which it was dropped")
        } else if before.is_some_and(|(_, before)| adds_unsynced_to_elr(before, state)) {
            Some("a replica in initial sync is in the ELR")
        } else if before.is_some_and(|(_, before)| ends_too_early(before, state, self.min_insync)) {
            Some("completing the reassignment shrank the ISR below its minimum")
        } else {
            None
        };
        let assigned = before.filter(|(_, before)| !before.replicas.is_empty());
        if let Some((leader, (_, before))) = state.leader.zip(assigned)
            && (!before.isr.contains(&leader) && !before.elr.contains(&leader)
                || before.recovery_epoch != state.recovery_epoch)
            && is_new
        {
            self.elected_uncleanly(key);
            self.survivors.unclean_epochs.entry(key).or_default().insert(state.leader_epoch);
        }
        if let Some(what) = what {
            self.report(Rule::Images, format!("{}-{index} on node {node}: {what}: {state:?}", name()));
        }
        let Some(leader) = state.leader else { return };
        let known = *self.leaders.entry((topic, index, state.leader_epoch)).or_insert(leader);
        if known != leader {
            let text = format!(
                "{}-{index} in leader epoch {} is led by {known} and by {leader}",
                name(),
                state.leader_epoch
            );
            self.report(Rule::OneLeader, text);
        }
    }
}

/// Whether a single change added a new replica to the ELR although it was not in sync (MOVE-4).
fn adds_unsynced_to_elr(before: &PartitionImage, after: &PartitionImage) -> bool {
    let is_new = |node| after.moving.as_ref().is_some_and(|moving| !moving.origin.contains(node));
    let was_counted_on = |node| before.isr.contains(node) || before.elr.contains(node);
    after.partition_epoch.get() == before.partition_epoch.get() + 1
        && after.elr.iter().any(|node| is_new(node) && !was_counted_on(node))
}

/// Whether the only change between two states completed a reassignment, and left too few replicas in sync
/// (KAFKA-15665).
fn ends_too_early(before: &PartitionImage, after: &PartitionImage, min_insync: usize) -> bool {
    let has_ended = before.moving.is_some() && after.moving.is_none() && before.target() == after.target();
    let drops_from_isr = before.isr.iter().any(|node| !after.replicas.contains(node));
    let drops_leader = before.leader.is_some_and(|leader| !after.replicas.contains(&leader));
    let command_count = 1 + i32::from(drops_from_isr) + i32::from(drops_leader);
    has_ended
        && after.partition_epoch.get() == before.partition_epoch.get() + command_count
        && after.isr.len() < min_insync.min(after.replicas.len()).min(before.isr.len())
}
