//! The difference between two images, which tells a broker what to update.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_types::{NodeId, PartitionIndex, TopicId};

use crate::image::MetadataImage;
use crate::records::{ConfigResource, PartitionImage, PartitionKey, TopicImage};

/// The changes from an image to a later one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Delta {
    /// New topics, in their current state. Their partitions are also in `partitions_changed`.
    pub topics_created: Vec<Arc<TopicImage>>,
    /// Deleted topics, in their last state. Their partitions are not in `partitions_changed`.
    pub topics_deleted: Vec<Arc<TopicImage>>,
    /// New or changed partitions, sorted by topic id and index.
    pub partitions_changed: Vec<PartitionChange>,
    /// Resources whose configs changed, except deleted topics. That includes a change of a topic's
    /// [default minimum ISR](MetadataImage::default_min_isr).
    pub configs_changed: Vec<ConfigResource>,
    /// Added, removed or changed brokers.
    pub brokers_changed: Vec<NodeId>,
    /// Added, removed or changed cluster members.
    pub members_changed: Vec<NodeId>,
    /// The partitions whose remote heads were added, changed or removed, except those of deleted topics.
    pub heads_changed: Vec<PartitionKey>,
}

/// A new or changed partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionChange {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The topic's id.
    pub topic_id: TopicId,
    /// The partition index.
    pub partition: PartitionIndex,
    /// The previous state; `None` for a new partition.
    pub old: Option<Arc<PartitionImage>>,
    /// The current state.
    pub new: Arc<PartitionImage>,
}

/// The keys that may differ between two images. Everything else is equal.
#[derive(Debug, Default)]
pub(super) struct Touched {
    pub(super) topics: BTreeSet<TopicId>,
    pub(super) partitions: BTreeSet<(TopicId, PartitionIndex)>,
    pub(super) configs: BTreeSet<ConfigResource>,
    pub(super) brokers: BTreeSet<NodeId>,
    pub(super) members: BTreeSet<NodeId>,
    pub(super) heads: BTreeSet<PartitionKey>,
}

impl Delta {
    /// Whether nothing changed.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Compares two arbitrary images, for example after a snapshot is installed.
    pub fn between(old: &MetadataImage, new: &MetadataImage) -> Self {
        let mut touched = Touched::default();
        for (one, other) in [(old, new), (new, old)] {
            for topic in one.topics() {
                let same = other.topic_by_id(topic.id).is_some_and(|found| Arc::ptr_eq(found, topic));
                if !same {
                    touched.topics.insert(topic.id);
                    touched.partitions.extend(topic.partitions().map(|(index, _)| (topic.id, index)));
                }
            }
            touched.configs.extend(one.config_resources().map(|(resource, _)| resource.clone()));
            touched.brokers.extend(one.brokers().map(|broker| broker.id));
            touched.members.extend(one.members().map(|member| member.id));
            touched.heads.extend(one.remote_heads().map(|(key, _)| key));
        }
        Self::of(old, new, &touched)
    }

    /// Compares only the touched keys.
    pub(super) fn of(old: &MetadataImage, new: &MetadataImage, touched: &Touched) -> Self {
        let mut delta = Self::default();
        for topic_id in &touched.topics {
            match (old.topic_by_id(*topic_id), new.topic_by_id(*topic_id)) {
                (None, Some(created)) => delta.topics_created.push(Arc::clone(created)),
                (Some(deleted), None) => delta.topics_deleted.push(Arc::clone(deleted)),
                (Some(_), Some(_)) | (None, None) => {}
            }
        }
        for (topic_id, partition) in &touched.partitions {
            let Some(topic) = new.topic_by_id(*topic_id) else { continue };
            let Some(now) = topic.partition(*partition) else { continue };
            let before = old.topic_by_id(*topic_id).and_then(|topic| topic.partition(*partition));
            if before.is_some_and(|before| before == now) {
                continue;
            }
            delta.partitions_changed.push(PartitionChange {
                topic: Arc::clone(&topic.name),
                topic_id: *topic_id,
                partition: *partition,
                old: before.cloned(),
                new: Arc::clone(now),
            });
        }
        for resource in &touched.configs {
            let went_with_its_topic =
                matches!(resource, ConfigResource::Topic(name) if new.topic(name).is_none());
            if !went_with_its_topic && old.configs(resource) != new.configs(resource) {
                delta.configs_changed.push(resource.clone());
            }
        }
        delta.add_default_min_isr_changes(old, new);
        let differs = |node_id: &&NodeId| old.broker(**node_id) != new.broker(**node_id);
        delta.brokers_changed.extend(touched.brokers.iter().filter(differs));
        let differs = |node_id: &&NodeId| old.member(**node_id) != new.member(**node_id);
        delta.members_changed.extend(touched.members.iter().filter(differs));
        let differs = |key: &&PartitionKey| {
            new.topic_by_id(key.topic_id).is_some() && old.remote_head(**key) != new.remote_head(**key)
        };
        delta.heads_changed.extend(touched.heads.iter().filter(differs));
        delta
    }

    /// Adds the topics whose default minimum ISR has changed to `configs_changed`, which stays sorted.
    fn add_default_min_isr_changes(&mut self, old: &MetadataImage, new: &MetadataImage) {
        let candidates: Vec<&Arc<str>> = if old.has_safe_min_isr() == new.has_safe_min_isr() {
            let by_topic = self.partitions_changed.chunk_by(|one, other| one.topic_id == other.topic_id);
            by_topic.filter_map(<[_]>::first).map(|change| &change.topic).collect()
        } else {
            new.topics().map(|topic| &topic.name).collect()
        };
        let changed = candidates.into_iter().filter(|name| {
            old.default_min_isr(name) != new.default_min_isr(name) && old.topic(name).is_some()
        });
        self.configs_changed.extend(changed.map(|name| ConfigResource::Topic(Arc::clone(name))));
        self.configs_changed.sort_unstable();
        self.configs_changed.dedup();
    }
}
