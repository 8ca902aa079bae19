//! The settings of remote storage.

use chronik_remote::Store;
use chronik_remote::flush::{RECLAIM_CONFIG, REQUEST_CONFIG, RESULT_CONFIG};

use super::{AllowedValues, BrokerConfigEntry, ConfigType};

/// The dynamic configs through which `chronik remote` talks to a cluster with a bucket.
const COMMAND_CONFIGS: [&str; 3] = [REQUEST_CONFIG, RESULT_CONFIG, RECLAIM_CONFIG];

/// The bucket, and what the process derives from the settings of remote storage.
#[derive(Clone, Debug)]
pub struct RemoteConfig {
    /// The bucket of `remote.storage.url`.
    pub store: Option<Store>,
    /// `restore.time`, in milliseconds since the epoch.
    pub restore_time_ms: Option<i64>,
    /// The size from which an object is complete.
    pub object_bytes: u64,
    /// Uploads use at most the memory of this many whole objects.
    pub upload_objects_max: u64,
    /// Distinguishes the data directory from copies of its files. It is 0 if unknown.
    pub directory_fingerprint: u64,
    /// The bucket's URL for the readers of tables. The default is the store's location.
    pub reader_url: Option<String>,
    /// The memory for the steps and the read cache of all tables.
    pub table_memory_bytes: u64,
    /// A table's commit uses another thread for each backlog of this size.
    pub table_thread_backlog_bytes: u64,
}

impl RemoteConfig {
    /// Uploads may always use the memory of this many whole objects, however small the node or slow the bucket is.
    pub const UPLOAD_OBJECTS_MIN: u64 = 4;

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
            restore_time_ms: None,
            object_bytes: 32 << 20,
            upload_objects_max: Self::UPLOAD_OBJECTS_MIN,
            directory_fingerprint: 0,
            reader_url: None,
            table_memory_bytes: 256 << 20,
            table_thread_backlog_bytes: 4 << 20,
        }
    }
}
