//! Checks that a reassignment ends on its acknowledged target, and that a new replica is on disk before it joins the
//! ISR.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_metadata::{MetadataImage, MetadataLog as _, PartitionImage, TopicImage};
use chronik_types::{LeaderEpoch, NodeId, PartitionIndex, TopicId, TopicPartition};

use super::super::node::Node;
use super::replicas::stored_with_gaps;
use super::{Checkers, Rule};

/// The replicas requested for a partition. `None` cancels the reassignment.
pub(in crate::cluster) type Target = Option<Vec<NodeId>>;

/// The observations of reassignments.
#[derive(Default)]
pub(super) struct ReassignmentHistory {
    /// The last acknowledged target of each partition, and the partition epoch at the time of the response.
    acknowledged: BTreeMap<(TopicId, PartitionIndex), (Vec<NodeId>, i32)>,
    /// Requests with an unknown outcome, by topic name. Each may take effect at any later time.
    in_doubt: BTreeMap<(String, PartitionIndex), Vec<Target>>,
    /// The leader epoch and high watermark when a node was last seen with neither a replica nor a log of the partition.
    before_copy: BTreeMap<(TopicId, PartitionIndex, NodeId), (LeaderEpoch, i64)>,
}

impl Checkers {
    /// Records that a node with this image acknowledged a reassignment request.
    pub(in crate::cluster) fn reassignment_acknowledged(
        &mut self,
        image: &MetadataImage,
        (name, index): (&str, PartitionIndex),
        target: Target,
    ) {
        let Some(topic) = image.topic(name) else { return };
        let Some(epoch) = topic.partition(index).map(|state| state.partition_epoch.get()) else { return };
        let origin = || {
            let earlier = self.partitions.range((topic.id, index, i32::MIN)..=(topic.id, index, epoch));
            earlier.rev().find_map(|(_, state)| Some(state.moving.as_ref()?.origin.to_vec()))
        };
        if let Some(target) = target.or_else(origin) {
            self.reassignments.acknowledged.insert((topic.id, index), (target, epoch));
        }
    }

    /// Records a reassignment request that got no response, or an error after which it may still take effect.
    pub(in crate::cluster) fn reassignment_in_doubt(
        &mut self,
        partition: (String, PartitionIndex),
        target: Target,
    ) {
        self.reassignments.in_doubt.entry(partition).or_default().push(target);
    }

    /// Checks that each partition ends on its last acknowledged target, unless the cluster has since reassigned it
    /// automatically. If `balances_leaders` is set, the cluster may have reordered the replicas.
    pub(in crate::cluster) fn final_targets(&mut self, image: &MetadataImage, balances_leaders: bool) {
        for ((id, index), (target, epoch)) in std::mem::take(&mut self.reassignments.acknowledged) {
            let Some(topic) = image.topic_by_id(id) else { continue };
            let Some(state) = topic.partition(index) else { continue };
            let moves_from = |epoch: i32| {
                let states = self.partitions.range((id, index, epoch)..=(id, index, i32::MAX));
                states.filter_map(|(_, state)| state.moving.as_deref())
            };
            let is_on = |nodes: &[NodeId]| {
                let has_same = nodes.len() == state.replicas.len()
                    && nodes.iter().all(|node| state.replicas.contains(node));
                *state.replicas == *nodes || balances_leaders && has_same
            };
            let in_doubt = self.reassignments.in_doubt.get(&(topic.name.to_string(), index));
            let is_explained = is_on(&target)
                || moves_from(epoch).any(|moving| moving.is_automatic)
                || in_doubt.into_iter().flatten().any(|requested| match requested {
                    Some(nodes) => is_on(nodes),
                    None => moves_from(i32::MIN).any(|moving| is_on(&moving.origin)),
                });
            if !is_explained {
                let text = format!(
                    "{}-{index} has the replicas {:?}, but its last acknowledged target is {target:?}",
                    topic.name, state.replicas
                );
                self.report(Rule::Reassignments, text);
            }
        }
    }

    /// Exempts the current copies on a node, because a fault has deleted synced records there.
    pub(in crate::cluster) fn forget_new_replicas(&mut self, node: NodeId) {
        self.reassignments.before_copy.retain(|(_, _, of), _| *of != node);
    }

    /// Checks that a node that joined the ISR has synced every record committed before it became a replica.
    /// `high_watermark` is the leader's, which never decreases within its epoch.
    pub(super) fn check_new_replicas(
        &mut self,
        nodes: &[Node],
        (topic, index): (&TopicImage, PartitionIndex),
        state: &PartitionImage,
        high_watermark: i64,
    ) {
        let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
        for node in nodes {
            let key = (topic.id, index, node.id);
            let Some(process) = &node.process else {
                // A fault may destroy synced records on a node that is not running.
                self.reassignments.before_copy.remove(&key);
                continue;
            };
            let log = process.logs.get(&name).filter(|log| log.topic_id() == topic.id);
            let is_given = state.replicas.contains(&node.id);
            let knows_epoch = || {
                let image = process.handle.image();
                let own = image.topic_by_id(topic.id).and_then(|topic| topic.partition(index));
                own.is_some_and(|own| own.partition_epoch == state.partition_epoch)
            };
            if !is_given && log.is_none() && knows_epoch() {
                self.reassignments.before_copy.insert(key, (state.leader_epoch, high_watermark));
            }
            let Some(log) = log.filter(|_| state.isr.contains(&node.id)) else { continue };
            let Some((leader_epoch, committed)) = self.reassignments.before_copy.remove(&key) else {
                continue;
            };
            if leader_epoch != state.leader_epoch
                || committed <= log.log_start_offset().get()
                || node.has_flipped_batch()
            {
                continue;
            }
            let partition = super::PartitionKey { topic: topic.id, partition: index.get() };
            let may_lack = |gap| self.is_compacted || self.is_in_gap(partition, gap);
            let durable = stored_with_gaps(&node.disk.durable_copy(), &log, may_lack);
            let end =
                durable.as_ref().ok().and_then(|batches| batches.last()).map_or(0, |last| last.end_offset);
            if end < committed {
                let text = format!(
                    "{name}: node {} joined the ISR with a replica synced only up to {end}, but {committed} \
                     was already committed ({:?})",
                    node.id,
                    durable.err()
                );
                self.report(Rule::Reassignments, text);
            }
        }
    }
}
