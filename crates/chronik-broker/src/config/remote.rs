//! The settings of remote storage.

use chronik_remote::Store;
use chronik_remote::flush::{RECLAIM_CONFIG, REQUEST_CONFIG, RESULT_CONFIG};
use chronik_remote::restore::Request;

use super::{AllowedValues, BrokerConfigEntry, ConfigType};

/// The dynamic configs through which `chronik remote` talks to a cluster with a bucket.
const COMMAND_CONFIGS: [&str; 3] = [REQUEST_CONFIG, RESULT_CONFIG, RECLAIM_CONFIG];

/// The settings of remote storage.
#[derive(Clone, Debug)]
pub struct RemoteConfig {
    /// The bucket of `remote.storage.url`.
    pub store: Option<Store>,
    /// `restore`: the id of the cluster to restore from the bucket, if this cluster is empty.
    pub restore: Option<String>,
    /// `restore.time`, in milliseconds since the epoch.
    pub restore_time_ms: Option<i64>,
    /// `remote.log.manager.task.interval.ms`: the interval between checkpoints.
    pub task_interval_ms: u64,
    /// `remote.checkpoint.retention.ms`: how much older than the newest checkpoint the others may be.
    pub checkpoint_retention_ms: u64,
    /// `remote.upload.interval.ms`: the longest that a record waits for its upload to begin.
    pub upload_interval_ms: u64,
    /// `log.retention.check.interval.ms`.
    pub retention_check_interval_ms: u64,
    /// `remote.cache.bytes`: the memory for downloaded records and indexes.
    pub cache_bytes: u64,
    /// The size from which an object is complete. Uploads use at most four times this memory.
    pub object_bytes: u64,
    /// Distinguishes the data directory from copies of its files. It is 0 if unknown.
    pub directory_fingerprint: u64,
}

impl RemoteConfig {
    /// The restore that these settings ask for.
    pub(crate) fn restore_request(&self) -> Option<Request<'_>> {
        let store = self.store.as_ref().filter(|_| self.restore.is_some())?;
        Some(Request { location: store.location(), time_ms: self.restore_time_ms })
    }

    /// The configs of `chronik remote`, if this node has a bucket.
    pub(crate) fn flush_entries(&self) -> impl Iterator<Item = BrokerConfigEntry> {
        let names = self.store.iter().flat_map(|_| COMMAND_CONFIGS);
        names.map(|name| BrokerConfigEntry {
            name: name.to_owned(),
            value: Some(String::new()),
            default: Some(String::new()),
            is_static: false,
            is_sensitive: false,
            config_type: ConfigType::String,
            dynamic: Some(AllowedValues::Text),
            documentation: "Used by the command 'chronik remote'. Do not set it.".to_owned(),
        })
    }
}

/// Whether there are config names, and all belong to `chronik remote`.
pub(crate) fn are_flush_configs<'a>(names: impl Iterator<Item = &'a String>) -> bool {
    let mut names = names.peekable();
    names.peek().is_some() && names.all(|name| COMMAND_CONFIGS.contains(&name.as_str()))
}

impl Default for RemoteConfig {
    fn default() -> Self {
        Self {
            store: None,
            restore: None,
            restore_time_ms: None,
            task_interval_ms: 30_000,
            checkpoint_retention_ms: 86_400_000,
            upload_interval_ms: 600_000,
            retention_check_interval_ms: 300_000,
            cache_bytes: 128 << 20,
            object_bytes: 32 << 20,
            directory_fingerprint: 0,
        }
    }
}
