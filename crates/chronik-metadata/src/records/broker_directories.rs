//! The replicas that a broker cannot use because of the state of their log directories (ADR 69).

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::{BrokerEpoch, NodeId, PartitionIndex, TopicId};
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{BrokerImage, PartitionKey, Record, join, split};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;

/// Why a replica on an active broker cannot join the ISR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicaFault {
    /// Its directory has failed. It cannot lead.
    Offline,
    /// Its directory is empty or no longer configured. Only an unclean election makes it leader, with an empty log.
    Lost,
    /// Its disk is full. It may stay in the ISR, and lead.
    Full,
}

/// What a broker has reported about its log directories since it registered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerDirectories {
    /// The affected replicas.
    pub faults: RedBlackTreeMapSync<PartitionKey, ReplicaFault>,
    /// Whether all directories are cordoned, so that the broker gets no new replicas (KIP-1066).
    pub is_cordoned: bool,
}

/// The partitions of one topic, by fault.
#[derive(Clone, PartialEq, Message)]
struct TopicFaults {
    #[prost(fixed64, tag = "1")]
    topic_id_high: u64,
    #[prost(fixed64, tag = "2")]
    topic_id_low: u64,
    #[prost(int32, repeated, tag = "3")]
    offline: Vec<i32>,
    #[prost(int32, repeated, tag = "4")]
    lost: Vec<i32>,
    #[prost(int32, repeated, tag = "5")]
    full: Vec<i32>,
}

/// The stored form of [`BrokerDirectories`].
#[derive(Clone, PartialEq, Message)]
pub(super) struct DirectoriesMessage {
    #[prost(message, repeated, tag = "1")]
    topics: Vec<TopicFaults>,
    #[prost(bool, tag = "2")]
    is_cordoned: bool,
}

impl BrokerDirectories {
    /// Returns `None` if there is nothing to report.
    pub(super) fn to_message(&self) -> Option<DirectoriesMessage> {
        let mut topics = BTreeMap::<TopicId, TopicFaults>::new();
        for (key, fault) in &self.faults {
            let topic = topics.entry(key.topic_id).or_default();
            (topic.topic_id_high, topic.topic_id_low) = split(key.topic_id.0);
            let indexes = match fault {
                ReplicaFault::Offline => &mut topic.offline,
                ReplicaFault::Lost => &mut topic.lost,
                ReplicaFault::Full => &mut topic.full,
            };
            indexes.push(key.index.get());
        }
        (*self != Self::default()).then(|| DirectoriesMessage {
            topics: topics.into_values().collect(),
            is_cordoned: self.is_cordoned,
        })
    }

    pub(super) fn from_message(message: Option<&DirectoriesMessage>) -> Arc<Self> {
        let mut faults = Vec::new();
        for topic in message.iter().flat_map(|message| &message.topics) {
            let topic_id = TopicId(join(topic.topic_id_high, topic.topic_id_low));
            let lists = [
                (&topic.offline, ReplicaFault::Offline),
                (&topic.lost, ReplicaFault::Lost),
                (&topic.full, ReplicaFault::Full),
            ];
            for (indexes, fault) in lists {
                faults.extend(
                    indexes
                        .iter()
                        .map(|index| (PartitionKey { topic_id, index: PartitionIndex(*index) }, fault)),
                );
            }
        }
        Arc::new(Self {
            faults: faults.into_iter().collect(),
            is_cordoned: message.is_some_and(|message| message.is_cordoned),
        })
    }
}

/// Replaces a broker's report. A replica that becomes offline or lost is treated like one that may have lost records:
/// it stops leading, and leaves the ELR, and the ISR unless it is the last member.
#[derive(Clone, PartialEq, Message)]
pub struct SetBrokerDirectories {
    #[prost(int32, tag = "1")]
    broker_id: i32,
    /// The expected broker epoch; absent in the batch of the registration.
    #[prost(int64, optional, tag = "2")]
    broker_epoch: Option<i64>,
    #[prost(message, optional, tag = "3")]
    directories: Option<DirectoriesMessage>,
}

impl SetBrokerDirectories {
    /// Creates the report of a broker, optionally only for the given epoch.
    pub fn new(
        broker_id: NodeId,
        broker_epoch: Option<BrokerEpoch>,
        directories: &BrokerDirectories,
    ) -> Self {
        Self {
            broker_id: broker_id.get(),
            broker_epoch: broker_epoch.map(BrokerEpoch::get),
            directories: directories.to_message(),
        }
    }
}

impl Record for SetBrokerDirectories {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let node = NodeId(self.broker_id);
        let broker = Arc::clone(draft.broker(node, self.broker_epoch)?);
        let directories = BrokerDirectories::from_message(self.directories.as_ref());
        for (key, fault) in &directories.faults {
            if *fault != ReplicaFault::Full && !broker.is_offline(*key) {
                draft.handle_offline_replica(node, *key)?;
            }
        }
        // Its replicas may be incomplete from now on, so an unclean election prefers others.
        let has_lost = directories.faults.values().any(|fault| *fault == ReplicaFault::Lost);
        let emptied_at = if has_lost { Some(broker.epoch) } else { broker.emptied_at };
        draft.put_broker(BrokerImage { emptied_at, directories, ..BrokerImage::clone(&broker) });
        Ok(CommandOutput::Done)
    }
}

impl Draft<'_> {
    /// Fails if a replica that is to lead is offline. A lost one may lead after an unclean election, and is then no
    /// longer lost. Returns whether that is the case.
    pub(super) fn admit_leader(
        &mut self,
        node: NodeId,
        key: PartitionKey,
        is_unclean: bool,
    ) -> Result<bool, CommandError> {
        let Some(broker) = self.next.registration(node).filter(|broker| broker.is_offline(key)) else {
            return Ok(false);
        };
        if !is_unclean || broker.fault(key) != Some(ReplicaFault::Lost) {
            let topic = self.base.topic_by_id(key.topic_id).map_or_default(|topic| topic.name.to_string());
            return Err(CommandError::IneligibleReplica { topic, partition: key.index, node });
        }
        let mut changed = BrokerImage::clone(broker);
        Arc::make_mut(&mut changed.directories).faults.remove_mut(&key);
        self.put_broker(changed);
        Ok(true)
    }
}

impl BrokerImage {
    /// Why its replica of a partition cannot join the ISR, if it has reported a cause.
    pub fn fault(&self, key: PartitionKey) -> Option<ReplicaFault> {
        self.directories.faults.get(&key).copied()
    }

    /// Whether its replica of a partition is offline or lost.
    pub fn is_offline(&self, key: PartitionKey) -> bool {
        self.fault(key).is_some_and(|fault| fault != ReplicaFault::Full)
    }
}

impl MetadataImage {
    /// Whether a replica is offline or lost, regardless of the state of its broker.
    pub fn is_replica_offline(&self, node: NodeId, topic_id: TopicId, index: PartitionIndex) -> bool {
        self.registration(node).is_some_and(|broker| broker.is_offline(PartitionKey { topic_id, index }))
    }
}
