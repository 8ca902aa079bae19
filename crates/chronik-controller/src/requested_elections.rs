//! Leader elections requested through `ElectLeaders` (KIP-183, KIP-460).

use std::collections::BTreeSet;

use chronik_metadata::{MetadataImage, PartitionKey, PartitionRef, ReplicaFault, SetPartitionLeader};
use chronik_types::{ErrorCode, NodeId, PartitionIndex, TopicId};
use thiserror::Error;

use crate::elections::{any_replica, online_among};
use crate::log_comparison::{Awaited, Comparison, compares_logs};
use crate::ranking::{Preferences, Ranking};
use crate::successors::Failover;

/// The type of a requested election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionType {
    /// The in-sync replica that ranks highest, if it ranks above the leader. Usually that is the first one.
    Preferred,
    /// For a leaderless partition, an in-sync replica, or else the active one with the best log.
    Unclean,
}

impl ElectionType {
    /// Parses Kafka's election type code.
    pub fn from_kafka(number: i8) -> Option<Self> {
        match number {
            0 => Some(Self::Preferred),
            1 => Some(Self::Unclean),
            _ => None,
        }
    }
}

/// Why a partition gets no new leader.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ElectionError {
    /// There is no such topic.
    #[error("No such topic as {topic}")]
    UnknownTopic {
        /// Its name.
        topic: String,
    },
    /// There is no such partition.
    #[error("No such partition as {topic}-{partition}")]
    UnknownPartition {
        /// The topic's name.
        topic: String,
        /// The partition index.
        partition: PartitionIndex,
    },
    /// The partition already has a suitable leader.
    #[error("Leader election not needed for topic partition.")]
    NotNeeded,
    /// The preferred replica is inactive or not in sync.
    #[error("The preferred leader was not available.")]
    PreferredLeaderNotAvailable,
    /// No replica is active.
    #[error("Eligible topic partition leaders are not available.")]
    EligibleLeadersNotAvailable,
}

impl ElectionError {
    /// The error code for clients.
    pub fn error_code(&self) -> ErrorCode {
        match self {
            Self::UnknownTopic { .. } | Self::UnknownPartition { .. } => ErrorCode::UnknownTopicOrPartition,
            Self::NotNeeded => ErrorCode::ElectionNotNeeded,
            Self::PreferredLeaderNotAvailable => ErrorCode::PreferredLeaderNotAvailable,
            Self::EligibleLeadersNotAvailable => ErrorCode::EligibleLeadersNotAvailable,
        }
    }
}

/// The elections of one request, planned against one image.
pub struct RequestedElections<'a> {
    image: &'a MetadataImage,
    ranking: Ranking<'a>,
    election: ElectionType,
    active: BTreeSet<NodeId>,
    /// A partition that is listed twice gets one election, and both entries succeed.
    planned: BTreeSet<(TopicId, PartitionIndex)>,
    failover: Failover,
    awaits_reports: bool,
}

impl<'a> RequestedElections<'a> {
    /// Creates an empty plan.
    pub fn new(image: &'a MetadataImage, preferences: &'a Preferences, election: ElectionType) -> Self {
        let active = image.active_brokers().map(|broker| broker.id).collect();
        Self {
            image,
            ranking: Ranking::new(image, preferences),
            election,
            failover: Failover::new(image, &active),
            active,
            planned: BTreeSet::new(),
            awaits_reports: false,
        }
    }

    /// Plans the election of one partition.
    pub fn elect(&mut self, topic: &str, index: PartitionIndex) -> Result<(), ElectionError> {
        let found = self.image.topic(topic);
        let found = found.ok_or_else(|| ElectionError::UnknownTopic { topic: topic.to_owned() })?;
        let state = found
            .partition(index)
            .ok_or_else(|| ElectionError::UnknownPartition { topic: topic.to_owned(), partition: index })?;
        let (leaders, is_unclean) = self.leaders_of((found, index, state))?;
        if self.planned.insert((found.id, index)) {
            let mut command = SetPartitionLeader::new(found.id, index, leaders.first().copied());
            command.partition_epoch = Some(state.partition_epoch.get());
            command.unclean = is_unclean;
            self.failover.push_election(command.into(), &leaders);
        }
        Ok(())
    }

    /// Whether an active replica has not reported its log yet, so that a later plan may find a better leader.
    pub fn awaits_reports(&self) -> bool {
        self.awaits_reports
    }

    /// The elections to propose.
    pub fn into_elections(self) -> Vec<SetPartitionLeader> {
        self.failover.into_elections()
    }

    /// Returns the equally suitable new leaders, at least one, and whether the election is unclean.
    fn leaders_of(
        &mut self,
        (topic, index, state): PartitionRef<'_>,
    ) -> Result<(Vec<NodeId>, bool), ElectionError> {
        let (topic_id, state, ranking) = (topic.id, &**state, &self.ranking);
        let online = online_among(self.image, &self.active, (topic_id, index), state);
        let is_trusted =
            |node: &NodeId| online.contains(node) && (state.is_recovering || !state.rebooted.contains(node));
        let in_sync = |node: &NodeId| is_trusted(node) && state.isr.contains(node);
        let eligible = |node: &NodeId| is_trusted(node) && state.elr.contains(node);
        let replicas = || state.replicas.iter().copied();
        let clean = || {
            let best = |is_clean: &dyn Fn(&NodeId) -> bool| {
                ranking.shortlist(&topic.name, state, replicas().filter(is_clean)).first().copied()
            };
            best(&in_sync).or_else(|| best(&eligible))
        };
        let must_compare = compares_logs(self.image, state)
            && state.leader.is_none()
            && (state.is_recovering || clean().is_none());
        match self.election {
            ElectionType::Preferred if must_compare => Err(ElectionError::PreferredLeaderNotAvailable),
            // A leaderless partition accepts any clean candidate.
            ElectionType::Preferred if state.leader.is_none() => {
                clean().map(|leader| (vec![leader], false)).ok_or(ElectionError::PreferredLeaderNotAvailable)
            }
            ElectionType::Preferred => {
                match ranking.above_leader(&topic.name, state, replicas().filter(in_sync)) {
                    leaders if !leaders.is_empty() => Ok((leaders, false)),
                    _ if ranking.above_leader(&topic.name, state, replicas()).is_empty() => {
                        Err(ElectionError::NotNeeded)
                    }
                    _ => Err(ElectionError::PreferredLeaderNotAvailable),
                }
            }
            ElectionType::Unclean => {
                if state.leader.is_some() {
                    return Err(ElectionError::NotNeeded);
                }
                if must_compare {
                    let key = PartitionKey { topic_id, index };
                    let comparison = Comparison { image: self.image, key, state, online: &online };
                    self.awaits_reports |= !comparison.is_complete(Awaited::Active);
                    let member = clean()
                        .map_or_else(|| comparison.rebooted_winner(1), |base| comparison.winner(Some(base)));
                    if let Some(winner) = member.or_else(|| comparison.winner(None)) {
                        return Ok((vec![winner], Some(winner) != clean()));
                    }
                }
                // A lost replica starts with an empty log, so it is the last resort.
                let is_lost = |node: &NodeId| {
                    let broker = self.image.broker(*node).filter(|broker| broker.is_active());
                    broker.and_then(|it| it.fault(PartitionKey { topic_id, index }))
                        == Some(ReplicaFault::Lost)
                };
                let lost = || state.replicas.iter().copied().find(is_lost);
                let any = || any_replica(self.image, state, &online).or_else(lost);
                clean()
                    .map(|leader| (vec![leader], false))
                    .or_else(|| any().map(|leader| (vec![leader], true)))
                    .ok_or(ElectionError::EligibleLeadersNotAvailable)
            }
        }
    }
}
