//! Topics: creation and deletion.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use chronik_types::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition, validate_topic_name};
use prost::Message;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync, VectorSync};

use super::partition::PartitionMessage;
use super::{FIRST_EPOCH_FORMAT, Record, Section, join, split};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::indexes::Indexes;
use crate::records::{ConfigMap, ConfigResource, PartitionImage};
use crate::snapshot::{SnapshotError, inconsistent};
use crate::visits::counted;

/// Adds a topic without partitions; [`super::partition::AssignPartition`] adds them, in the same batch or later.
#[derive(Clone, PartialEq, Message)]
pub struct CreateTopic {
    /// The topic's name. It must be valid by Kafka's rules and not in use.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The upper half of the topic's id.
    #[prost(fixed64, tag = "2")]
    pub topic_id_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "3")]
    pub topic_id_low: u64,
    /// The requested partition count, for a topic that is assigned later.
    #[prost(int32, tag = "4")]
    pub requested_partition_count: i32,
    /// The requested replication factor.
    #[prost(int32, tag = "5")]
    pub requested_replication_factor: i32,
    /// The configs that differ from the defaults.
    #[prost(btree_map = "string, string", tag = "6")]
    pub configs: BTreeMap<String, String>,
}

impl CreateTopic {
    /// Creates a command for a topic without config overrides.
    pub fn new(
        name: impl Into<String>,
        topic_id: TopicId,
        partition_count: i32,
        replication_factor: i32,
    ) -> Self {
        let (topic_id_high, topic_id_low) = split(topic_id.0);
        Self {
            name: name.into(),
            topic_id_high,
            topic_id_low,
            requested_partition_count: partition_count,
            requested_replication_factor: replication_factor,
            configs: BTreeMap::new(),
        }
    }
}

impl Record for CreateTopic {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        validate_topic_name(&self.name).map_err(CommandError::InvalidTopicName)?;
        if draft.topic_id_of(&self.name).is_some() {
            return Err(CommandError::TopicExists { name: self.name.clone() });
        }
        let id = self.topic_id();
        // An id cannot be reused, even if this batch has deleted its topic.
        if draft.topics.contains_key(&id) || draft.base.topic_by_id(id).is_some() {
            return Err(CommandError::TopicIdExists { topic_id: id });
        }
        if self.configs.keys().any(String::is_empty) {
            return Err(CommandError::EmptyConfigKey);
        }
        let name: Arc<str> = self.name.as_str().into();
        let topic = TopicImage {
            name: Arc::clone(&name),
            id,
            requested_partition_count: self.requested_partition_count,
            requested_replication_factor: self.requested_replication_factor,
            foreign_epochs: 0..draft.next.sections.first_epochs.take(&name),
            partitions: VectorSync::new_sync(),
        };
        draft.names.insert(Arc::clone(&name), Some(id));
        draft.topics.insert(id, Some(topic));
        draft.touched.topics.insert(id);
        if !self.configs.is_empty() {
            draft.put_configs(ConfigResource::Topic(name), self.configs.clone());
        }
        Ok(CommandOutput::Done)
    }
}

/// Removes a topic with its partitions and configs.
#[derive(Clone, PartialEq, Message)]
pub struct DeleteTopic {
    /// The upper half of the topic's id.
    #[prost(fixed64, tag = "1")]
    pub topic_id_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "2")]
    pub topic_id_low: u64,
}

impl DeleteTopic {
    /// Deletes the topic of this id.
    pub fn new(topic_id: TopicId) -> Self {
        let (topic_id_high, topic_id_low) = split(topic_id.0);
        Self { topic_id_high, topic_id_low }
    }
}

impl Record for DeleteTopic {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let topic_id = self.topic_id();
        let topic = draft.topic_mut(topic_id)?.clone();
        if FIRST_EPOCH_FORMAT <= draft.next.format_version() {
            draft.next.sections.first_epochs.record(&topic);
        }
        let name = topic.name;
        draft.names.insert(Arc::clone(&name), None);
        draft.topics.insert(topic_id, None);
        draft.touched.topics.insert(topic_id);
        draft.forget_mirror_without_link(&name);
        draft.next.sections.mirror_resets.remove_topic(topic_id);
        draft.next.sections.deletions.0.remove_mut(&topic_id);
        draft.put_configs(ConfigResource::Topic(name), ConfigMap::new());
        draft.next.sections.remote.heads.remove_mut(&topic_id);
        draft.next.sections.remote.restored_ends.remove_mut(&topic_id);
        Ok(CommandOutput::Done)
    }
}

/// The internal topics that existed before format 3. Never change this list, or nodes would compute different images.
const INTERNAL_TOPICS_BEFORE_FORMAT_3: [&str; 3] = ["__meta", "__consumer_offsets", "__transaction_state"];

impl Draft<'_> {
    /// On the upgrade to format 3, lowers each topic's requested replication factor to the smallest replica count of
    /// its partitions. Older formats did not record an operator's choice: if a topic was created with three replicas
    /// and then reassigned to `[1]`, only the assignment shows that one is intended. Internal topics keep their
    /// configured factor.
    pub(super) fn lower_requested_factors(&mut self) {
        let untouched = self.base.topics().filter(|topic| !self.topics.contains_key(&topic.id));
        let topics = untouched.map(|topic| &**topic).chain(self.topics.values().flatten());
        let lowered = topics
            .filter(|topic| !INTERNAL_TOPICS_BEFORE_FORMAT_3.contains(&&*topic.name))
            .filter_map(|topic| {
                let fewest = topic.partitions().map(|(_, partition)| partition.target().len()).min()?;
                let fewest = i32::try_from(fewest).ok()?;
                (fewest < topic.requested_replication_factor).then_some((topic.id, fewest))
            });
        for (topic_id, count) in lowered.collect::<Vec<_>>() {
            if let Ok(topic) = self.topic_mut(topic_id) {
                topic.requested_replication_factor = count;
            }
        }
    }
}

/// One topic.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicImage {
    /// Its name.
    pub name: Arc<str>,
    /// Its id.
    pub id: TopicId,
    /// The partition count requested at creation.
    pub requested_partition_count: i32,
    /// The replication factor requested at creation, or the smallest replica count at the upgrade to format 3.
    pub requested_replication_factor: i32,
    /// The leader epochs that other topics of this name may have used. Those below belong to the records of an undeleted
    /// topic, and those above to this one.
    pub foreign_epochs: Range<i32>,
    pub(super) partitions: VectorSync<Arc<PartitionImage>>,
}

impl TopicImage {
    /// The epoch of each partition's first leader.
    pub fn first_leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.foreign_epochs.end)
    }

    /// The partition of this number.
    pub fn partition(&self, partition: PartitionIndex) -> Option<&Arc<PartitionImage>> {
        self.partitions.get(usize::try_from(partition.get()).ok()?)
    }

    /// All partitions, in order.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionIndex, &Arc<PartitionImage>)> {
        (0..).map(PartitionIndex).zip(counted(self.partitions.iter()))
    }

    /// The number of partitions.
    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// The number of replicas that a partition should have: the count set by an operator, or else the topic's
    /// replication factor.
    pub fn wanted_replica_count(&self, partition: &PartitionImage) -> usize {
        let given = partition.wanted.and_then(|given| usize::try_from(given).ok());
        given.unwrap_or_else(|| usize::try_from(self.requested_replication_factor).unwrap_or(0))
    }

    /// The index that the topic's next partition will get.
    pub fn next_partition(&self) -> PartitionIndex {
        PartitionIndex(i32::try_from(self.partitions.len()).unwrap_or(i32::MAX))
    }
}

/// All topics.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Topics {
    /// The same topics as in `by_id`.
    by_name: RedBlackTreeMapSync<Arc<str>, Arc<TopicImage>>,
    by_id: RedBlackTreeMapSync<TopicId, Arc<TopicImage>>,
    /// The names that contain a dot, each preceded by its [`metric_name`].
    dotted_names: RedBlackTreeSetSync<(String, Arc<str>)>,
    /// The names of the topics without partitions.
    unassigned: RedBlackTreeSetSync<Arc<str>>,
    pub(crate) indexes: Indexes,
}

impl Topics {
    /// Adds or replaces a topic. The caller updates `indexes`, because it knows which partitions have changed.
    pub(crate) fn put(&mut self, topic: TopicImage) {
        if topic.name.contains('.') && !self.by_id.contains_key(&topic.id) {
            self.dotted_names.insert_mut((metric_name(&topic.name), Arc::clone(&topic.name)));
        }
        if topic.partitions.is_empty() {
            self.unassigned.insert_mut(Arc::clone(&topic.name));
        } else {
            self.unassigned.remove_mut(&topic.name);
        }
        let topic = Arc::new(topic);
        self.by_name.insert_mut(Arc::clone(&topic.name), Arc::clone(&topic));
        self.by_id.insert_mut(topic.id, topic);
    }

    pub(crate) fn remove(&mut self, topic: &TopicImage) {
        self.by_id.remove_mut(&topic.id);
        self.by_name.remove_mut(&topic.name);
        self.dotted_names.remove_mut(&(metric_name(&topic.name), Arc::clone(&topic.name)));
        self.unassigned.remove_mut(&topic.name);
        self.indexes.update_topic(Some(topic), None);
    }
}

/// A topic's name in Kafka's metrics.
fn metric_name(name: &str) -> String {
    name.replace('.', "_")
}

impl MetadataImage {
    /// The topic of this name.
    pub fn topic(&self, name: &str) -> Option<&Arc<TopicImage>> {
        self.sections.topics.by_name.get(name)
    }

    /// The topic of this id.
    pub fn topic_by_id(&self, topic_id: TopicId) -> Option<&Arc<TopicImage>> {
        self.sections.topics.by_id.get(&topic_id)
    }

    /// All topics, by name.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        counted(self.sections.topics.by_name.values())
    }

    /// The names of the topics that sort after `name`, in order.
    pub fn topic_names_after(&self, name: Arc<str>) -> impl Iterator<Item = &Arc<str>> {
        self.sections.topics.by_name.range((Bound::Excluded(name), Bound::Unbounded)).map(|(name, _)| name)
    }

    /// The number of topics.
    pub fn topic_count(&self) -> usize {
        self.sections.topics.by_name.size()
    }

    /// One partition, by topic name.
    pub fn partition(&self, topic_partition: &TopicPartition) -> Option<&Arc<PartitionImage>> {
        self.topic(&topic_partition.topic)?.partition(topic_partition.partition)
    }

    /// The topics that have no partitions yet, by name.
    pub fn unassigned_topics(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        counted(self.sections.topics.unassigned.iter()).filter_map(|name| self.topic(name))
    }

    /// A topic whose name equals `name` if dots count as underscores.
    pub fn colliding_topic(&self, name: &str) -> Option<&Arc<TopicImage>> {
        let wanted = metric_name(name);
        match self.sections.topics.dotted_names.range((wanted.clone(), Arc::<str>::default())..).next() {
            Some((found, dotted)) if *found == wanted => self.topic(dotted),
            Some(_) | None => self.topic(&wanted),
        }
    }
}

#[derive(Clone, PartialEq, Message)]
struct TopicMessage {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(fixed64, tag = "2")]
    id_high: u64,
    #[prost(fixed64, tag = "3")]
    id_low: u64,
    #[prost(int32, tag = "4")]
    requested_partition_count: i32,
    #[prost(int32, tag = "5")]
    requested_replication_factor: i32,
    #[prost(message, repeated, tag = "6")]
    partitions: Vec<PartitionMessage>,
    #[prost(int32, tag = "7")]
    first_foreign_epoch: i32,
    #[prost(int32, tag = "8")]
    first_leader_epoch: i32,
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TopicsMessage {
    #[prost(message, repeated, tag = "7")]
    topics: Vec<TopicMessage>,
}

impl Section for Topics {
    type Message = TopicsMessage;

    fn to_message(&self) -> TopicsMessage {
        TopicsMessage { topics: self.by_name.values().map(|topic| topic_message(topic)).collect() }
    }

    fn from_message(message: TopicsMessage) -> Result<Self, SnapshotError> {
        let mut topics = Self::default();
        for topic in message.topics {
            let topic = topic_from(topic)?;
            if topics.by_name.contains_key(&topic.name) || topics.by_id.contains_key(&topic.id) {
                return Err(inconsistent(format!("duplicate topic '{}'", topic.name)));
            }
            topics.indexes.update_topic(None, Some(&topic));
            topics.put(topic);
        }
        Ok(topics)
    }
}

fn topic_message(topic: &TopicImage) -> TopicMessage {
    let (id_high, id_low) = split(topic.id.0);
    TopicMessage {
        name: topic.name.to_string(),
        id_high,
        id_low,
        requested_partition_count: topic.requested_partition_count,
        requested_replication_factor: topic.requested_replication_factor,
        partitions: topic.partitions.iter().map(|partition| partition.to_message()).collect(),
        first_foreign_epoch: topic.foreign_epochs.start,
        first_leader_epoch: topic.foreign_epochs.end,
    }
}

fn topic_from(message: TopicMessage) -> Result<TopicImage, SnapshotError> {
    let mut partitions = VectorSync::new_sync();
    for partition in &message.partitions {
        partitions.push_back_mut(Arc::new(PartitionImage::from_message(partition, &message.name)?));
    }
    Ok(TopicImage {
        name: message.name.into(),
        id: TopicId(join(message.id_high, message.id_low)),
        requested_partition_count: message.requested_partition_count,
        requested_replication_factor: message.requested_replication_factor,
        foreign_epochs: message.first_foreign_epoch..message.first_leader_epoch,
        partitions,
    })
}
