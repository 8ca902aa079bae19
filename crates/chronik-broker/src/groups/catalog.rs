//! Gives the group coordinators access to the current metadata image.

use std::sync::{Arc, Weak};

use chronik_coordinator::{Catalog, GroupOverrides, GroupType, StreamsOverrides};
use chronik_metadata::{MetadataImage, PartitionKey};
use chronik_types::{PartitionIndex, TopicId};

use super::overrides::{group_overrides, streams_overrides};
use crate::cluster::Cluster;

/// The reference is weak because the cluster's timers hold the shards.
pub(super) struct ImageCatalog(pub(super) Weak<Cluster>);

impl ImageCatalog {
    fn image(&self) -> Option<Arc<MetadataImage>> {
        Some(self.0.upgrade()?.metadata.image())
    }
}

impl Catalog for ImageCatalog {
    fn version(&self) -> u64 {
        self.image().map_or(0, |image| image.applied_index().get())
    }

    fn topic(&self, name: &str) -> Option<(TopicId, i32)> {
        let image = self.image()?;
        image.topic(name).map(|topic| (topic.id, i32::try_from(topic.partition_count()).unwrap_or(i32::MAX)))
    }

    fn topic_name(&self, id: TopicId) -> Option<Arc<str>> {
        self.image()?.topic_by_id(id).map(|topic| Arc::clone(&topic.name))
    }

    fn lowest_restored_end(&self, topic_id: TopicId, index: i32, restore_count: usize) -> i64 {
        let key = PartitionKey { topic_id, index: PartitionIndex(index) };
        self.image().map_or(i64::MAX, |image| image.lowest_restored_end(key, restore_count))
    }

    fn start_offset(&self, topic_id: TopicId, index: i32) -> i64 {
        let key = PartitionKey { topic_id, index: PartitionIndex(index) };
        self.image().and_then(|image| Some(image.remote_head(key)?.start_offset)).unwrap_or(0)
    }

    fn leader_epoch(&self, topic_id: TopicId, index: i32) -> i32 {
        let epoch = self.image().and_then(|image| {
            Some(image.topic_by_id(topic_id)?.partition(PartitionIndex(index))?.leader_epoch.get())
        });
        epoch.unwrap_or(0)
    }

    fn overrides(&self, group_type: GroupType, group_id: &str) -> GroupOverrides {
        self.image().map_or_default(|image| group_overrides(&image, group_type, group_id))
    }

    fn streams_overrides(&self, group_id: &str) -> StreamsOverrides {
        self.image().map_or_default(|image| streams_overrides(&image, group_id))
    }
}
