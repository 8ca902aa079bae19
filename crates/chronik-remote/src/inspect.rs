//! Describes what a restore would return, from the bucket alone.

use chronik_metadata::{ConfigResource, TopicImage};
use chronik_types::TopicId;

use crate::bucket::Store;
use crate::checkpoint::{self, CheckpointId};
use crate::error::RemoteError;
use crate::restore::{Source, is_internal_topic, is_restored_config, is_restored_topic};

/// The records that a partition would have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionBackup {
    /// The partition index.
    pub index: i32,
    /// The log start offset.
    pub start_offset: i64,
    /// The log end offset.
    pub end_offset: i64,
    /// The size of the batches. It may include some below the start offset.
    pub size_bytes: u64,
}

/// A topic that would be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicBackup {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: TopicId,
    /// Whether it belongs to the brokers.
    pub is_internal: bool,
    /// Whether its records would stay in the bucket.
    pub is_tiered: bool,
    /// Whether a dynamic config turns its backup off, so that it would be empty.
    pub is_excluded: bool,
    /// Its partitions.
    pub partitions: Vec<PartitionBackup>,
}

/// The number of settings of each kind that would be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SettingCounts {
    /// The cluster-wide dynamic configs.
    pub cluster_configs: usize,
    /// The groups with configs.
    pub configured_groups: usize,
    /// The ACLs.
    pub acls: usize,
    /// The SCRAM users.
    pub users: usize,
    /// The entities with quotas.
    pub quotas: usize,
}

/// The topics that would be restored, by name.
pub fn topics(source: &Source) -> Vec<TopicBackup> {
    let restored = source.newest.image.topics().filter(|topic| is_restored_topic(&topic.name));
    restored.map(|topic| describe_topic(source, topic)).collect()
}

fn describe_topic(source: &Source, topic: &TopicImage) -> TopicBackup {
    let (image, resource) = (&source.newest.image, ConfigResource::Topic(topic.name.clone()));
    let is_tiered = image.config(&resource, "remote.storage.enable") == Some("true");
    let inherited = || image.config(&ConfigResource::BrokerDefault, "log.remote.backup.enable");
    let partitions = topic.partitions().map(|(index, _)| {
        let head = source.head(topic, index).cloned().unwrap_or_default();
        PartitionBackup {
            index: index.get(),
            start_offset: head.start_offset,
            end_offset: head.end_offset(),
            size_bytes: head.contents.as_ref().map_or(0, |contents| contents.size.bytes),
        }
    });
    TopicBackup {
        name: topic.name.to_string(),
        id: topic.id,
        is_internal: is_internal_topic(&topic.name),
        is_tiered,
        is_excluded: !is_tiered
            && image.config(&resource, "remote.backup.enable").or_else(inherited) == Some("false"),
        partitions: partitions.collect(),
    }
}

/// When the oldest and the newest checkpoint were taken, in milliseconds since the epoch.
pub async fn times_ms(store: &Store) -> Result<Option<(i64, i64)>, RemoteError> {
    let ids = checkpoint::list(store).await?;
    Ok(first_time_ms(store, ids.iter()).await?.zip(first_time_ms(store, ids.iter().rev()).await?))
}

async fn first_time_ms(
    store: &Store,
    ids: impl Iterator<Item = &CheckpointId>,
) -> Result<Option<i64>, RemoteError> {
    for &id in ids {
        match checkpoint::read_info(store, id).await {
            Err(error) if error.is_unusable() => {}
            result => return Ok(Some(result?.taken_at_ms)),
        }
    }
    Ok(None)
}

/// Counts the settings that would be restored.
pub fn setting_counts(source: &Source) -> SettingCounts {
    let image = &source.newest.image;
    let defaults =
        image.configs(&ConfigResource::BrokerDefault).into_iter().flat_map(|configs| configs.keys());
    let mut users: Vec<&str> = image.scram_credentials().map(|(user, ..)| user).collect();
    users.dedup();
    SettingCounts {
        cluster_configs: defaults.filter(|name| is_restored_config(name)).count(),
        configured_groups: image
            .config_resources()
            .filter(|(it, _)| matches!(it, ConfigResource::Group(_)))
            .count(),
        acls: image.acls().iter().count(),
        users: users.len(),
        quotas: image.all_client_quotas().count(),
    }
}
