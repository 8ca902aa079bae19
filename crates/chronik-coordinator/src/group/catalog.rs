//! The cluster metadata that coordinators read at any time, also from timers.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use chronik_types::TopicId;

use crate::group::modern::GroupType;
use crate::group::modern::timing::GroupOverrides;
use crate::group::streams::config::StreamsOverrides;

/// The current topics and group configs. Lookups must not block.
pub trait Catalog: Send + Sync {
    /// A number that changes whenever a topic may have changed.
    fn version(&self) -> u64;
    /// The id and partition count of a topic.
    fn topic(&self, name: &str) -> Option<(TopicId, i32)>;
    /// The name of a topic.
    fn topic_name(&self, id: TopicId) -> Option<Arc<str>>;
    /// The configs of a group that set its timing if it has this type.
    fn overrides(&self, group_type: GroupType, group_id: &str) -> GroupOverrides;
    /// The other configs of a streams group.
    fn streams_overrides(&self, _group_id: &str) -> StreamsOverrides {
        StreamsOverrides::default()
    }
    /// The lowest log end offset that the latest `restore_count` restores of the cluster gave a partition.
    fn lowest_restored_end(&self, _topic_id: TopicId, _index: i32, _restore_count: usize) -> i64 {
        i64::MAX
    }
    /// A partition's log start offset, as far as the metadata knows it.
    fn start_offset(&self, _topic_id: TopicId, _index: i32) -> i64 {
        0
    }
    /// A partition's leader epoch.
    fn leader_epoch(&self, _topic_id: TopicId, _index: i32) -> i32 {
        0
    }
}

/// The catalog that all group coordinators of a node share. The default has no topics.
#[derive(Clone)]
pub struct SharedCatalog(Arc<dyn Catalog>);

impl SharedCatalog {
    /// Shares a catalog.
    pub fn new(catalog: Arc<dyn Catalog>) -> Self {
        Self(catalog)
    }
}

impl dyn Catalog {
    /// The name and partition count of a topic.
    pub(crate) fn topic_by_id(&self, id: TopicId) -> Option<(Arc<str>, i32)> {
        let name = self.topic_name(id)?;
        let (_, partition_count) = self.topic(&name).filter(|(found, _)| *found == id)?;
        Some((name, partition_count))
    }
}

impl Deref for SharedCatalog {
    type Target = dyn Catalog;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl Default for SharedCatalog {
    fn default() -> Self {
        Self(Arc::new(Empty))
    }
}

impl fmt::Debug for SharedCatalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedCatalog")
    }
}

/// A catalog is not a setting, so it never makes two configs differ.
impl PartialEq for SharedCatalog {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Eq for SharedCatalog {}

struct Empty;

impl Catalog for Empty {
    fn version(&self) -> u64 {
        0
    }

    fn topic(&self, _name: &str) -> Option<(TopicId, i32)> {
        None
    }

    fn topic_name(&self, _id: TopicId) -> Option<Arc<str>> {
        None
    }

    fn overrides(&self, _group_type: GroupType, _group_id: &str) -> GroupOverrides {
        GroupOverrides::default()
    }
}
