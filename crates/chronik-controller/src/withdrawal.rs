//! Moves leaderships away from a broker with a full disk, which stays unfenced (ADR 33).
//!
//! | the broker | outcome |
//! |---|---|
//! | is a follower | it leaves the ISR |
//! | leads, and no other active broker is in the ISR | it keeps leading: the partition stays readable |
//! | leads, and the ISR has shrunk so far that it would fall below `min.insync.replicas` | the same: a successor could commit nothing |
//! | leads, and has records that a follower in the ISR lacks | the same, until that follower has them or leaves the ISR |
//! | leads otherwise | another replica of the ISR is elected, and the broker leaves the ISR |
//!
//! A replica that lacks records withdraws too (ADR 75). Any other member of the ISR is then a better leader, so it does
//! not wait. It also leaves the ELR, and begins a new leader epoch, in which none of its earlier fetches count.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_metadata::{
    Command, MetadataImage, PartitionKey, PartitionRef, ReplicaFault, SetPartitionLeader, UpdateIsr,
};
use chronik_types::{NodeId, PartitionEpoch, PartitionIndex, TopicId};

use crate::elections::PARTITIONS_PER_PROPOSAL_MAX;
use crate::ranking::{Preferences, Ranking};
use crate::successors::Failover;

/// A broker that cannot write, or lacks records.
pub struct Withdrawal<'a> {
    /// The broker.
    pub node: NodeId,
    /// Whether it cannot write to any partition. Otherwise it leaves only those that it has reported as full.
    pub is_total: bool,
    /// The partitions whose logs lack records.
    pub incomplete: &'a BTreeSet<(TopicId, PartitionIndex)>,
    /// The partitions that it leads and whose records are not all committed.
    pub uncommitted: &'a BTreeSet<(TopicId, PartitionIndex)>,
    /// The inputs of the ranking.
    pub preferences: &'a Preferences,
    /// `min.insync.replicas` of a topic.
    pub min_insync: &'a dyn Fn(&Arc<str>) -> usize,
}

impl Withdrawal<'_> {
    /// The commands that move the broker's leaderships and remove it from ISRs.
    pub fn commands(&self, image: &MetadataImage) -> Vec<Command> {
        let others: BTreeSet<NodeId> =
            image.active_brokers().map(|broker| broker.id).filter(|node| *node != self.node).collect();
        let (mut failover, mut changed_count) = (Failover::new(image, &others), 0);
        let (own, ranking) = (image.broker(self.node), Ranking::new(image, self.preferences));
        for &(topic_id, index) in self.incomplete {
            let Some(topic) = image.topic_by_id(topic_id) else { continue };
            let Some(state) = topic.partition(index) else { continue };
            let min_insync = (self.min_insync)(&topic.name);
            changed_count +=
                usize::from(self.leave(&ranking, (topic, index, state), &others, min_insync, &mut failover));
            if changed_count == PARTITIONS_PER_PROPOSAL_MAX {
                return failover.into_commands();
            }
        }
        for topic in image.topics_sharing_isr(self.node) {
            let min_insync = (self.min_insync)(&topic.name);
            let is_full = |index| {
                let fault = own.and_then(|own| own.fault(PartitionKey { topic_id: topic.id, index }));
                (self.is_total || fault == Some(ReplicaFault::Full))
                    && !self.incomplete.contains(&(topic.id, index))
            };
            for (index, state) in
                topic.partitions().filter(|(index, state)| state.isr.contains(&self.node) && is_full(*index))
            {
                changed_count += usize::from(self.leave(
                    &ranking,
                    (topic, index, state),
                    &others,
                    min_insync,
                    &mut failover,
                ));
                if changed_count == PARTITIONS_PER_PROPOSAL_MAX {
                    return failover.into_commands();
                }
            }
        }
        failover.into_commands()
    }

    /// Adds the commands for one partition. Returns false if the broker has to stay in its ISR.
    fn leave(
        &self,
        ranking: &Ranking<'_>,
        (topic, index, state): PartitionRef<'_>,
        others: &BTreeSet<NodeId>,
        min_insync: usize,
        failover: &mut Failover,
    ) -> bool {
        let topic_id = topic.id;
        let remains = |node: &NodeId| {
            state.isr.contains(node) && others.contains(node) && !state.rebooted.contains(node)
        };
        let isr: Vec<NodeId> = state.replicas.iter().copied().filter(remains).collect();
        let (mut epoch, is_incomplete) =
            (state.partition_epoch, self.incomplete.contains(&(topic_id, index)));
        if state.leader == Some(self.node) {
            let has_shrunk = isr.len().saturating_add(1) < state.settled_count();
            let must_stay =
                has_shrunk && isr.len() < min_insync || self.uncommitted.contains(&(topic_id, index));
            if must_stay && !is_incomplete {
                return false;
            }
            let successors = ranking.shortlist(&topic.name, state, isr.iter().copied());
            let Some(successor) = successors.first() else { return false };
            let mut election = SetPartitionLeader::new(topic_id, index, Some(*successor));
            election.partition_epoch = Some(epoch.get());
            failover.push_election(election.into(), &successors);
            epoch = PartitionEpoch(epoch.get().saturating_add(1));
        } else if state.leader.is_none_or(|leader| !isr.contains(&leader)) {
            // The controller's election comes first.
            return false;
        } else if is_incomplete {
            let mut renewal = SetPartitionLeader::new(topic_id, index, state.leader);
            (renewal.partition_epoch, renewal.always_new_epoch) = (Some(epoch.get()), true);
            failover.push(renewal.into());
            epoch = PartitionEpoch(epoch.get().saturating_add(1));
        }
        let mut elr = state.elr_after(&isr, min_insync);
        elr.retain(|node| !is_incomplete || *node != self.node);
        let update = UpdateIsr::new(topic_id, index, &isr, Some(epoch)).with_elr(&elr);
        failover.push(update.with_broker_epochs(isr.iter().map(|_| None)).into());
        true
    }
}

#[cfg(test)]
mod tests {
    use chronik_metadata::{
        AssignPartition, CommandBatch, CreateTopic, Endpoint, FenceBroker, InMemoryMetadata,
        MetadataLog as _, PartitionImage, RegisterBroker, UnfenceBroker,
    };

    use super::*;

    const TOPIC: TopicId = TopicId(7);
    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    struct World(InMemoryMetadata);

    impl World {
        /// Three brokers, and one partition for each list of replicas, all in sync and led by the first.
        fn new(assignment: &[&[i32]]) -> Self {
            let world = Self(InMemoryMetadata::new(NodeId(1)));
            for id in VOTERS {
                let endpoint = Endpoint { host: "h".to_owned(), port: 1, ..Endpoint::default() };
                world.apply(vec![
                    RegisterBroker::new(id, 1, vec![endpoint]).into(),
                    UnfenceBroker::new(id, None).into(),
                ]);
            }
            let mut commands =
                vec![CreateTopic::new("t", TOPIC, assignment.len().try_into().unwrap(), 3).into()];
            for (index, replicas) in (0..).map(PartitionIndex).zip(assignment) {
                let replicas: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
                commands.push(AssignPartition::new(TOPIC, index, &replicas).into());
                commands.push(SetPartitionLeader::new(TOPIC, index, Some(replicas[0])).into());
                commands.push(UpdateIsr::new(TOPIC, index, &replicas, None).into());
            }
            world.apply(commands);
            world
        }

        fn apply(&self, commands: Vec<Command>) {
            if !commands.is_empty() {
                self.0.propose(CommandBatch::new(commands), Box::new(|outcome| drop(outcome.unwrap())));
            }
        }

        /// The ISR of each partition afterwards, with the leader first.
        fn withdraw(&self, node: i32, min_insync: usize, uncommitted: &[i32]) -> Vec<Vec<i32>> {
            let withdrawal = Withdrawal {
                is_total: true,
                incomplete: &BTreeSet::new(),
                node: NodeId(node),
                uncommitted: &uncommitted.iter().map(|index| (TOPIC, PartitionIndex(*index))).collect(),
                preferences: &Preferences::default(),
                min_insync: &|_| min_insync,
            };
            self.apply(withdrawal.commands(&self.0.image()));
            let image = self.0.image();
            assert!(withdrawal.commands(&image).is_empty());
            let isr = |state: &PartitionImage| {
                let followers = state.isr.iter().copied().filter(|node| Some(*node) != state.leader);
                state.leader.into_iter().chain(followers).map(NodeId::get).collect()
            };
            image.topic_by_id(TOPIC).unwrap().partitions().map(|(_, state)| isr(state)).collect()
        }

        fn successor_of(&self, node: i32) -> Option<i32> {
            let (image, preferences) = (self.0.image(), Preferences::default());
            Ranking::new(&image, &preferences)
                .controller_successor(NodeId(node), true, &VOTERS)
                .map(NodeId::get)
        }
    }

    #[test]
    fn a_full_broker_leaves_every_partition_that_has_another_in_sync_replica() {
        let world = World::new(&[&[1, 2, 3], &[2, 3, 1], &[1, 3], &[1]]);
        assert_eq!(world.withdraw(1, 2, &[]), [vec![2, 3], vec![2, 3], vec![3], vec![1]]);
        assert_eq!((world.successor_of(1), world.successor_of(3)), (Some(2), None));
    }

    #[test]
    fn a_leader_keeps_a_partition_whose_records_are_not_all_committed() {
        let world = World::new(&[&[1, 2, 3], &[1, 2, 3]]);
        assert_eq!(world.withdraw(1, 1, &[0]), [vec![1, 2, 3], vec![2, 3]]);
    }

    #[test]
    fn every_partition_keeps_a_leader_if_all_disks_are_full() {
        for (min_insync, expected) in [(1, [[3], [3], [3]]), (2, [[2], [2], [3]])] {
            let world = World::new(&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]]);
            world.withdraw(1, min_insync, &[]);
            world.withdraw(2, min_insync, &[]);
            assert_eq!(world.withdraw(3, min_insync, &[]), expected);
            assert_eq!(world.successor_of(expected[0][0]), None, "the controller role stops moving");
        }
    }

    #[test]
    fn a_fenced_broker_gets_no_leadership() {
        let world = World::new(&[&[1, 2], &[2, 1]]);
        world.apply(vec![FenceBroker::new(NodeId(2), None).into()]);
        assert_eq!(world.withdraw(1, 1, &[]), [[1, 2], [2, 1]]);
        assert_eq!(world.successor_of(1), None);
    }
}
