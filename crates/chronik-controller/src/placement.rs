//! Where partitions go: the rules are those of [`chronik_assignment`], the words for the client are here.
//!
//! Replicas go to registered brokers, those that are away included. A broker that is away, or about to stop, is left out
//! of the ISR until it has caught up, and the first of the others leads. So with node 2 of three away a partition may be
//! `replicas=[2, 3, 1], leader=3, ISR=[3, 1]`, and is what it would have been once node 2 is back.

use std::collections::{BTreeMap, BTreeSet};

use chronik_assignment::cluster::{Broker, PlacementError, Start, assign};
use chronik_assignment::{clamp_replication_factor, validate_manual};
use chronik_metadata::{AssignPartition, Command, MetadataImage, SetPartitionLeader, TopicImage, UpdateIsr};
use chronik_types::{ErrorCode, NodeId, PartitionIndex, TopicId};

use crate::refusal::Refusal;
use crate::topics::PARTITIONS_PER_REQUEST_MAX;

/// Places the partitions of one request, or of one start of the controller, on the brokers of one image.
pub struct Placer {
    brokers: Vec<Broker>,
    active: BTreeSet<NodeId>,
    /// Of how many partitions each node is the preferred leader, with what was planned here.
    preferred_counts: BTreeMap<NodeId, usize>,
}

/// Where new partitions of a topic are to be, in the order of their numbers.
pub type Replicas = Vec<Vec<NodeId>>;

impl Placer {
    /// Places on the brokers of this image.
    pub fn new(image: &MetadataImage) -> Self {
        let leaving = image.leaving();
        let brokers: Vec<Broker> = image
            .brokers()
            .filter(|broker| !leaving.contains(&broker.id))
            .map(|broker| Broker {
                node: broker.id,
                rack: broker.rack.clone(),
                is_active: broker.is_active(),
            })
            .collect();
        let active = image.active_brokers().map(|broker| broker.id).collect();
        let preferred_counts =
            brokers.iter().map(|broker| (broker.node, image.preferred_count(broker.node))).collect();
        Self { brokers, active, preferred_counts }
    }

    /// The number of registered brokers that are to stay, which is the most replicas that a partition can have.
    pub fn broker_count(&self) -> usize {
        self.brokers.len()
    }

    /// A number of replicas that nobody asked for in particular, as far as there are brokers.
    pub fn reachable(&self, replication_factor: i32) -> usize {
        let factor = clamp_replication_factor(replication_factor, self.brokers.len());
        usize::try_from(factor).unwrap_or(1)
    }

    /// How many replicas each partition of the topic has.
    fn replicas_of(&self, topic: &TopicImage) -> usize {
        match topic.partitions().next() {
            Some((_, partition)) => partition.target().len(),
            None => self.reachable(topic.requested_replication_factor),
        }
    }

    /// The partitions of a new topic.
    pub fn place_topic(
        &mut self,
        partition_count: i32,
        replication_factor: usize,
    ) -> Result<Replicas, Refusal> {
        check_count(partition_count)?;
        let start = Start::NewTopic(&self.preferred_counts);
        let replicas = assign(&self.brokers, partition_count, factor(replication_factor), start);
        self.planned(replicas)
    }

    /// More partitions of a topic that exists, with as many replicas as the others.
    pub fn place_more(&mut self, topic: &TopicImage, additional_count: i32) -> Result<Replicas, Refusal> {
        check_count(additional_count)?;
        let last = PartitionIndex(topic.next_partition().get().saturating_sub(1));
        let last = topic.partition(last).and_then(|last| last.replicas.first());
        let start = last.map_or(Start::NewTopic(&self.preferred_counts), |last| Start::After(*last));
        let replicas = assign(&self.brokers, additional_count, factor(self.replicas_of(topic)), start);
        self.planned(replicas)
    }

    /// Checks replicas that a client chose for partitions from number 0 on, or for those that a topic gets in addition.
    pub fn check_manual(
        &mut self,
        topic: Option<&TopicImage>,
        lists: &[(i32, Vec<i32>)],
    ) -> Result<Replicas, Refusal> {
        check_count(i32::try_from(lists.len()).unwrap_or(i32::MAX))?;
        let first = topic.map_or(0, |topic| topic.next_partition().get());
        let known: BTreeSet<NodeId> = self.brokers.iter().map(|broker| broker.node).collect();
        let lists: Vec<(i32, Vec<NodeId>)> = lists
            .iter()
            .map(|(index, nodes)| (*index, nodes.iter().copied().map(NodeId).collect()))
            .collect();
        let factor = topic.map(|topic| self.replicas_of(topic));
        self.planned(
            validate_manual(&known, &self.active, first, factor, &lists).map_err(PlacementError::from),
        )
    }

    fn planned(&mut self, replicas: Result<Replicas, PlacementError>) -> Result<Replicas, Refusal> {
        let replicas = replicas.map_err(|error| Refusal::new(error.error_code(), error.to_string()))?;
        for preferred in replicas.iter().filter_map(|nodes| nodes.first()) {
            let count = self.preferred_counts.entry(*preferred).or_default();
            *count = count.saturating_add(1);
        }
        Ok(replicas)
    }

    /// Who of the replicas is in sync when the partition begins; the first of them leads it.
    pub fn in_service(&self, replicas: &[NodeId]) -> Vec<NodeId> {
        replicas.iter().copied().filter(|node| self.active.contains(node)).collect()
    }

    /// The three commands of each partition, from number `first` on: where it is, who leads it, who is in sync (M2). `wanted` is how
    /// many replicas an operator has given the topic's partitions, if one has.
    pub fn assignment_commands(
        &self,
        topic_id: TopicId,
        first: i32,
        replicas: &[Vec<NodeId>],
        wanted: Option<u32>,
    ) -> Vec<Command> {
        let mut commands = Vec::with_capacity(replicas.len().saturating_mul(3));
        for (index, nodes) in (first..).map(PartitionIndex).zip(replicas) {
            let isr = self.in_service(nodes);
            commands.push(AssignPartition::new(topic_id, index, nodes).with_wanted(wanted).into());
            commands.push(SetPartitionLeader::new(topic_id, index, isr.first().copied()).into());
            commands.push(UpdateIsr::new(topic_id, index, &isr, None).into());
        }
        commands
    }
}

fn factor(replication_factor: usize) -> i32 {
    i32::try_from(replication_factor).unwrap_or(i32::MAX)
}

fn check_count(count: i32) -> Result<(), Refusal> {
    if count <= PARTITIONS_PER_REQUEST_MAX {
        return Ok(());
    }
    Err(Refusal::new(
        ErrorCode::PolicyViolation,
        format!("{count} partitions are more than one request may add ({PARTITIONS_PER_REQUEST_MAX})"),
    ))
}
