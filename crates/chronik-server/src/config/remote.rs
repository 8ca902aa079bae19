//! The settings of remote storage: their validation, and what the broker gets of them.

use chronik_broker::config::RemoteConfig;
use chronik_config::{SETTINGS, SettingDef};
use chronik_object_store::{Location, TRANSFERS_MIN};
use chronik_remote::restore::parse_time;

use super::load::ConfigError;
use super::options::Config;

/// The name of the setting that turns remote storage on.
pub(crate) const REMOTE_URL: &str = "remote.storage.url";
/// Kafka's setting for the same.
const SYSTEM_ENABLE: &str = "remote.log.storage.system.enable";
/// The requests in flight to the bucket, in each direction, for each whole object that uploads may hold.
const TRANSFERS_PER_OBJECT: u64 = 2;
/// The open files of one write and one read, if the bucket is a directory. A cloud bucket has four connections instead.
const FILES_PER_TRANSFER: u64 = 4;
/// These transfers take at most this fraction of the limit on open files.
const TRANSFER_FILES_DIVISOR: u64 = 16;
/// Tables take at most this fraction of `memory.bytes`.
pub(super) const TABLE_MEMORY_DIVISOR: u64 = 8;

impl Config {
    /// Validates the URL, and the settings that depend on it.
    pub(super) fn check_remote_storage(&mut self) -> Result<(), ConfigError> {
        self.check_restore_time()?;
        let Some(url) = &self.remote_storage_url else { return self.check_without_url() };
        let written = self.values.written(REMOTE_URL);
        let location: Location =
            url.expose().parse().map_err(|error| ConfigError::Contradiction(format!("{written} {error}")))?;
        let mut dirs =
            self.log_dirs().into_iter().chain([self.data_dir.clone()]).flat_map(std::path::absolute);
        if location.directory().is_some_and(|bucket| dirs.any(|dir| bucket.starts_with(dir))) {
            self.values.warn(format!(
                "{written} is inside the data directory, and would be lost with it; use another file system"
            ));
        }
        if self.values.is_set(SYSTEM_ENABLE) && !self.remote_log_storage_system_enable {
            let disabled = self.values.written(SYSTEM_ENABLE);
            self.values.warn(format!("{disabled} has no effect: {written} turns remote storage on"));
        }
        self.values.set_effective(SYSTEM_ENABLE, true.to_string());
        self.check_local_retention(
            "log.local.retention.ms",
            self.log_local_retention_ms,
            self.log_retention_ms,
        )?;
        self.check_local_retention(
            "log.local.retention.bytes",
            self.log_local_retention_bytes,
            self.log_retention_bytes,
        )
    }

    fn check_restore_time(&self) -> Result<(), ConfigError> {
        let Some(time) = &self.restore_time else { return Ok(()) };
        let written = self.values.written("restore.time");
        match parse_time(time) {
            Err(form) => {
                Err(ConfigError::Value { written, value: time.clone(), form: form.to_owned(), detail: None })
            }
            Ok(_) if self.restore.is_none() => Err(ConfigError::Contradiction(format!(
                "{written} is set, but restore (CHRONIK_RESTORE) is not; set it to the id of the cluster, or remove both"
            ))),
            Ok(_) => Ok(()),
        }
    }

    fn check_without_url(&mut self) -> Result<(), ConfigError> {
        let requiring =
            [("restore", self.restore.is_some()), (SYSTEM_ENABLE, self.remote_log_storage_system_enable)];
        if let Some((name, _)) = requiring.into_iter().find(|(_, is_on)| *is_on) {
            return Err(ConfigError::Contradiction(format!(
                "{} is set, but {REMOTE_URL} (CHRONIK_REMOTE_STORAGE_URL) is not; set it to the bucket for tiered storage \
                 and backups, such as s3://bucket/prefix",
                self.values.written(name)
            )));
        }
        for spec in SETTINGS.iter().filter(|spec| spec.needs_bucket() && spec.name != SYSTEM_ENABLE) {
            if self.values.is_set(spec.name) {
                let written = self.values.written(spec.name);
                self.values.warn(format!("{written} has no effect: it applies only with {REMOTE_URL}"));
            }
        }
        Ok(())
    }

    fn check_local_retention(&self, name: &str, local: i64, total: i64) -> Result<(), ConfigError> {
        if 0 <= total && (local == -1 || total < local) {
            return Err(ConfigError::Value {
                written: self.values.written(name),
                value: local.to_string(),
                form: format!("from 0 to the total retention, which is {total}, or -2 for the same"),
                detail: None,
            });
        }
        Ok(())
    }

    /// Whether a setting applies only to remote storage, and this node has none.
    pub(super) fn is_unused(&self, spec: &SettingDef) -> bool {
        spec.needs_bucket() && self.remote_storage_url.is_none()
    }

    /// Whether DescribeConfigs gets an entry from this setting. Topics must not appear to inherit an unused one.
    pub(super) fn is_described(&self, spec: &SettingDef) -> bool {
        !self.is_unused(spec) || (self.values.is_set(spec.name) && spec.topic.is_none())
    }

    /// The values that are derived for the broker. The store is added when the node opens.
    pub(super) fn remote(&self) -> RemoteConfig {
        let defaults = RemoteConfig::default();
        let upload_bytes = self.memory().remote_uploads;
        RemoteConfig {
            restore_time_ms: self.restore_time.as_deref().and_then(|time| parse_time(time).ok()),
            object_bytes: match upload_bytes / RemoteConfig::UPLOAD_OBJECTS_MIN {
                0 => defaults.object_bytes,
                bytes => bytes.min(defaults.object_bytes),
            },
            upload_objects_max: (upload_bytes / defaults.object_bytes).max(RemoteConfig::UPLOAD_OBJECTS_MIN),
            table_memory_bytes: self.memory().total / TABLE_MEMORY_DIVISOR,
            ..defaults
        }
    }

    /// How many requests the bucket's client may have in flight in each direction.
    pub(crate) fn bucket_transfers_max(&self, open_files_max: Option<u64>) -> usize {
        let by_files = open_files_max.unwrap_or(u64::MAX) / TRANSFER_FILES_DIVISOR / FILES_PER_TRANSFER;
        let count = (TRANSFERS_PER_OBJECT * self.remote().upload_objects_max).min(by_files);
        usize::try_from(count).unwrap_or(usize::MAX).max(TRANSFERS_MIN)
    }

    /// The open files that the bucket's client needs beyond those of a small node.
    pub(super) fn bucket_files(&self, open_files_max: u64) -> u64 {
        (self.bucket_transfers_max(Some(open_files_max)) - TRANSFERS_MIN) as u64 * FILES_PER_TRANSFER
    }
}

#[cfg(test)]
mod tests;
