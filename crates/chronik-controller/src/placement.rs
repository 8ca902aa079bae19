//! Replica placement for new partitions. [`chronik_assignment`] has the algorithm; this module supplies the brokers and
//! builds the commands and client errors.
//!
//! Replicas are placed on all registered brokers, including offline ones. A broker that is offline or shutting down
//! stays out of the ISR until it has caught up, and the first active replica leads. With node 2 of three offline, a
//! partition may be `replicas=[2, 3, 1], leader=3, ISR=[3, 1]`, and needs no reassignment when node 2 returns.
//!
//! A demoted, unstable or degraded broker is placed like an offline one: only if the others are too few, or span too few
//! racks.

use std::collections::{BTreeMap, BTreeSet};

use chronik_assignment::cluster::{Broker, FollowerCounts, PlacementError, Start, assign_spread};
use chronik_assignment::{clamp_replication_factor, validate_manual};
use chronik_metadata::{AssignPartition, Command, MetadataImage, SetPartitionLeader, TopicImage, UpdateIsr};
use chronik_types::{ErrorCode, NodeId, PartitionIndex, TopicId};

use crate::api_error::ApiError;
use crate::ranking::low_standings;
use crate::topics::PARTITIONS_PER_REQUEST_MAX;

/// Places the partitions of one request, or of one controller initialization, on the brokers of one image.
pub struct Placer {
    brokers: Vec<Broker>,
    active: BTreeSet<NodeId>,
    /// The brokers with a low standing.
    avoided: BTreeSet<NodeId>,
    /// The brokers that were left out because they are cordoned.
    cordoned: BTreeSet<NodeId>,
    /// Each node's number of preferred leaderships, including those planned by this placer.
    preferred_counts: BTreeMap<NodeId, usize>,
    /// Also includes the partitions planned by this placer.
    follower_counts: FollowerCounts,
}

/// The replica lists of a topic's new partitions, in index order.
pub type Replicas = Vec<Vec<NodeId>>;

impl Placer {
    /// Creates a placer for the brokers of this image, except those whose log directories are all cordoned.
    pub fn new(image: &MetadataImage) -> Self {
        let cordoned: BTreeSet<NodeId> =
            image.brokers().filter(|broker| broker.directories.is_cordoned).map(|broker| broker.id).collect();
        let placer = Self::including_cordoned(image).only_on(|node| !cordoned.contains(&node));
        Self { cordoned, ..placer }
    }

    /// Creates a placer for the partitions without which a cluster cannot start.
    pub fn including_cordoned(image: &MetadataImage) -> Self {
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
        let avoided = low_standings(image).into_keys().collect();
        let active = image.active_brokers().map(|broker| broker.id).collect();
        let preferred_counts =
            brokers.iter().map(|broker| (broker.node, image.preferred_count(broker.node))).collect();
        Self {
            brokers,
            active,
            avoided,
            cordoned: BTreeSet::new(),
            preferred_counts,
            follower_counts: image.follower_counts().collect(),
        }
    }

    /// Places only on the brokers that satisfy a condition.
    #[must_use]
    pub fn only_on(mut self, is_eligible: impl Fn(NodeId) -> bool) -> Self {
        self.brokers.retain(|broker| is_eligible(broker.node));
        self.preferred_counts.retain(|node, _| is_eligible(*node));
        self
    }

    /// The number of registered brokers that are not being decommissioned, which is the maximum replication factor.
    pub fn broker_count(&self) -> usize {
        self.brokers.len()
    }

    /// Limits a default replication factor to the number of brokers.
    pub fn clamp_factor(&self, replication_factor: i32) -> usize {
        let factor = clamp_replication_factor(replication_factor, self.brokers.len());
        usize::try_from(factor).unwrap_or(1)
    }

    /// How many replicas each partition of the topic has.
    fn replicas_of(&self, topic: &TopicImage) -> usize {
        match topic.partitions().next() {
            Some((_, partition)) => partition.target().len(),
            None => self.clamp_factor(topic.requested_replication_factor),
        }
    }

    /// The brokers, with those of a low standing marked as inactive if enough others are active.
    fn candidates(&self, replication_factor: usize) -> Vec<Broker> {
        let is_sound = |broker: &Broker| broker.is_active && !self.avoided.contains(&broker.node);
        if self.brokers.iter().filter(|broker| is_sound(broker)).count() < replication_factor {
            return self.brokers.clone();
        }
        self.brokers.iter().map(|broker| Broker { is_active: is_sound(broker), ..broker.clone() }).collect()
    }

    /// Places the partitions of a new topic.
    pub fn place_topic(
        &mut self,
        partition_count: i32,
        replication_factor: usize,
    ) -> Result<Replicas, ApiError> {
        check_count(partition_count)?;
        // The leaders of a larger topic follow each other, and fit best after the previous topic's.
        let order = (partition_count == 1).then(|| self.start_order());
        let start = Start::NewTopic(order.as_ref().unwrap_or(&self.preferred_counts));
        let replicas = assign_spread(
            &self.candidates(replication_factor),
            partition_count,
            factor(replication_factor),
            start,
            &self.follower_counts,
        );
        self.planned(replicas)
    }

    /// Orders the brokers as the leader of a new topic with one partition: by their preferred leaderships, and then in a rotation that changes
    /// with each round of topics. Otherwise, if each service creates three topics on three brokers, the main topics
    /// would all get the same leader.
    fn start_order(&self) -> BTreeMap<NodeId, usize> {
        let count = self.preferred_counts.len().max(2);
        let active = self.brokers.iter().filter(|broker| broker.is_active);
        let round =
            active.filter_map(|broker| self.preferred_counts.get(&broker.node).copied()).min().unwrap_or(0);
        // Unlike the number of the round, the sum of its digits has no period.
        let digits = std::iter::successors(Some(round), |rest| Some(rest / count));
        let rotation = digits.take_while(|rest| 0 < *rest).map(|rest| rest % count).sum::<usize>() % count;
        let positions = self.preferred_counts.iter().enumerate();
        positions.map(|(at, (node, led))| (*node, led * count + (at + count - rotation) % count)).collect()
    }

    /// Places additional partitions of an existing topic, with the same replication factor.
    pub fn place_additional(
        &mut self,
        topic: &TopicImage,
        additional_count: i32,
    ) -> Result<Replicas, ApiError> {
        check_count(additional_count)?;
        let last = PartitionIndex(topic.next_partition().get().saturating_sub(1));
        let last = topic.partition(last).and_then(|last| last.replicas.first());
        let start = last.map_or(Start::NewTopic(&self.preferred_counts), |last| Start::After(*last));
        let replicas = assign_spread(
            &self.candidates(self.replicas_of(topic)),
            additional_count,
            factor(self.replicas_of(topic)),
            start,
            &self.follower_counts,
        );
        self.planned(replicas)
    }

    /// Validates a client's manual assignment for a new topic, or for the additional partitions of `topic`.
    pub fn check_manual(
        &mut self,
        topic: Option<&TopicImage>,
        lists: &[(i32, Vec<i32>)],
    ) -> Result<Replicas, ApiError> {
        check_count(i32::try_from(lists.len()).unwrap_or(i32::MAX))?;
        if let Some(node) =
            lists.iter().flat_map(|(_, nodes)| nodes).find(|node| self.cordoned.contains(&NodeId(**node)))
        {
            let text = format!(
                "The manual partition assignment includes broker {node}, but all its log directories are cordoned."
            );
            return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, text));
        }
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

    fn planned(&mut self, replicas: Result<Replicas, PlacementError>) -> Result<Replicas, ApiError> {
        let replicas = replicas.map_err(|error| match (error.error_code(), self.cordoned.len()) {
            (code @ ErrorCode::InvalidReplicationFactor, count @ 1..) => ApiError::new(
                code,
                format!("{error}, not counting {count} whose log directories are all in cordoned.log.dirs"),
            ),
            (code, _) => ApiError::new(code, error.to_string()),
        })?;
        for (preferred, followers) in replicas.iter().filter_map(|nodes| nodes.split_first()) {
            for follower in followers {
                *self.follower_counts.entry((*preferred, *follower)).or_default() += 1;
            }
            let count = self.preferred_counts.entry(*preferred).or_default();
            *count = count.saturating_add(1);
        }
        Ok(replicas)
    }

    /// The active replicas, which form a new partition's ISR. The first is its leader.
    pub fn active_replicas(&self, replicas: &[NodeId]) -> Vec<NodeId> {
        replicas.iter().copied().filter(|node| self.active.contains(node)).collect()
    }

    /// Returns three commands per partition, from index `first` on: assignment, leader and ISR. `wanted` is the replica
    /// count that an operator has set for the topic's partitions, if any.
    pub fn assignment_commands(
        &self,
        topic_id: TopicId,
        first: i32,
        replicas: &[Vec<NodeId>],
        wanted: Option<u32>,
    ) -> Vec<Command> {
        let mut commands = Vec::with_capacity(replicas.len().saturating_mul(3));
        for (index, nodes) in (first..).map(PartitionIndex).zip(replicas) {
            let isr = self.active_replicas(nodes);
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

fn check_count(count: i32) -> Result<(), ApiError> {
    if count <= PARTITIONS_PER_REQUEST_MAX {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::PolicyViolation,
        format!("Cannot add {count} partitions in one request: the maximum is {PARTITIONS_PER_REQUEST_MAX}"),
    ))
}
