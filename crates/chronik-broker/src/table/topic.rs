//! Finds a table's topic and configs in the metadata.

use std::sync::Arc;

use chronik_metadata::{
    ConfigMap, ConfigResource, MetadataImage, PartitionImage, PartitionKey, TABLE_FORMAT, TopicImage,
};
use chronik_table::{Config, Layout, Mode, Partitioning, Topic};
use chronik_types::{PartitionIndex, TopicId};

use crate::config::{BrokerValues, TableSettings, table_conflicts};

const MODES: [(&str, Mode); 3] = [("bytes", Mode::Bytes), ("text", Mode::Text), ("schema", Mode::Schema)];
const PARTITIONINGS: [(&str, Partitioning); 3] =
    [("none", Partitioning::None), ("day", Partitioning::Day), ("hour", Partitioning::Hour)];

/// The values of `iceberg.mode` and `iceberg.partition.by`.
pub(crate) fn layout_names(layout: Layout) -> [&'static str; 2] {
    [
        MODES.iter().find(|it| it.1 == layout.mode).map_or("", |it| it.0),
        PARTITIONINGS.iter().find(|it| it.1 == layout.partitioning).map_or("", |it| it.0),
    ]
}

/// A table in one image. It need not exist.
#[derive(Clone, Copy)]
pub(crate) struct Located<'a> {
    image: &'a MetadataImage,
    pub(crate) id: TopicId,
    pub(crate) topic: Option<&'a Arc<TopicImage>>,
}

impl<'a> Located<'a> {
    pub(crate) fn by_id(image: &'a MetadataImage, id: TopicId) -> Self {
        let found = Self::by_topic(image, image.table(id).map_or(id, |table| table.topic_id));
        Self { image, id, topic: found.topic.filter(|_| found.id == id) }
    }

    pub(crate) fn by_topic(image: &'a MetadataImage, topic_id: TopicId) -> Self {
        let id = image.table_of(topic_id).map_or(topic_id, |table| table.id);
        Self { image, id, topic: image.topic_by_id(topic_id) }
    }

    /// The current or last name of its topic, if the metadata has it.
    pub(crate) fn name(self) -> Option<&'a Arc<str>> {
        self.topic.map(|topic| &topic.name).or_else(|| Some(&self.image.table(self.id)?.topic_name))
    }

    /// The partition whose leader writes the table.
    pub(crate) fn partition(self) -> Option<&'a Arc<PartitionImage>> {
        self.topic?.partition(PartitionIndex(0))
    }

    pub(super) fn overrides(self) -> Option<&'a Arc<ConfigMap>> {
        self.image.configs(&ConfigResource::Topic(Arc::clone(&self.topic?.name)))
    }

    /// Its configs, unless it is off or its topic is deleted.
    pub(crate) fn config(self, values: &BrokerValues) -> Option<Config> {
        let settings = TableSettings::resolve(self.overrides()?, values)?;
        (TABLE_FORMAT <= self.image.format_version()).then_some(Config {
            layout: Layout {
                mode: MODES.iter().find(|it| it.0 == settings.mode)?.1,
                is_upsert: settings.is_upsert,
                partitioning: PARTITIONINGS.iter().find(|it| it.0 == settings.partition_by)?.1,
            },
            commit_interval_ms: settings.commit_interval_ms,
            retention_ms: settings.retention_ms,
            snapshot_retention_ms: settings.snapshot_retention_ms,
            tombstone_retention_ms: settings.tombstone_retention_ms,
        })
    }

    /// A conflict that validation could not prevent, as with a node's own settings.
    pub(super) fn conflict(self, values: &BrokerValues) -> Option<String> {
        table_conflicts(self.overrides()?, values).into_iter().next()
    }

    /// The input of its writer, if it has [configs](Self::config).
    pub(super) fn source(self, values: &BrokerValues) -> Option<Topic> {
        let (topic, config) = (self.topic?, self.config(values)?);
        let head = |index| self.image.remote_head(PartitionKey { topic_id: topic.id, index });
        let heads = topic.partitions().map(|(index, _)| head(index).cloned().unwrap_or_default()).collect();
        let (generation, data_format) = (self.image.remote_generation(), self.image.format_version());
        Some(Topic { id: topic.id, name: Arc::clone(&topic.name), generation, data_format, config, heads })
    }
}
