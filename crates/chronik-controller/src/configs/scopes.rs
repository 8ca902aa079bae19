//! Checks where, and from which metadata format on, a dynamic config may be set.

use std::path::Path;

use chronik_metadata::{ConfigResource, FINALIZE_ADVICE, MetadataImage, PARITY_FORMAT};
use chronik_types::ErrorCode;

use super::topic::RECORD_BYTES_MAX;
use super::{BrokerConfigs, Scope, SettingDef, TopicConfigDef, TopicOverrides, list_items, listener};
use crate::api_error::ApiError;

const CORDONED: &str = "cordoned.log.dirs";
/// The subdirectory with Chronik's data on an imported volume. Kafka fails to start on a log directory with an unknown
/// subdirectory, but skips any partition of its metadata topic.
pub const COPY_DIR: &str = "__cluster_metadata-1";

/// Rejects something that a node of an earlier release would store, but not enforce.
pub(super) fn check_format(image: &MetadataImage, what: &str) -> Result<(), String> {
    let format = image.format_version();
    if format < PARITY_FORMAT {
        return Err(format!(
            "{what} requires metadata format {PARITY_FORMAT}, but the cluster uses format {format}. {FINALIZE_ADVICE}."
        ));
    }
    Ok(())
}

/// Rejects a limit on the size of records until all nodes enforce it. Its default has always been accepted.
pub(crate) fn check_record_limit_support(
    image: &MetadataImage,
    configs: &TopicOverrides,
) -> Result<(), String> {
    let default = TopicConfigDef::find(RECORD_BYTES_MAX).map(|def| def.default);
    match configs.get(RECORD_BYTES_MAX) {
        Some(value) if Some(value.as_str()) != default => check_format(image, RECORD_BYTES_MAX),
        Some(_) | None => Ok(()),
    }
}

/// The path by which `log.dirs` names a log directory. On an imported volume, that is the parent of [`COPY_DIR`].
pub fn configured_dir(dir: &Path) -> &Path {
    dir.parent().filter(|_| dir.ends_with(COPY_DIR)).unwrap_or(dir)
}

/// Applies Kafka's rules for `cordoned.log.dirs`, given the list of log directories.
pub fn check_cordoned(cordoned: &str, log_dirs: &str) -> Result<(), String> {
    let cordoned: Vec<&str> = list_items(cordoned).collect();
    if cordoned.contains(&"*") {
        let rule = format!("When {CORDONED} is set to *, it must not contain other values");
        return if cordoned.len() == 1 { Ok(()) } else { Err(rule) };
    }
    let is_known =
        |path: &&str| list_items(log_dirs).any(|it| Path::new(it) == configured_dir(Path::new(path)));
    let missing: Vec<&str> = cordoned.into_iter().filter(|path| !is_known(path)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(format!(
        "All entries in {CORDONED} must be present in log.dirs or log.dir. Missing entries : {}",
        missing.join(", ")
    ))
}

impl BrokerConfigs {
    /// Checks a valid value of a dynamic broker config against the resource that it is set on.
    pub(super) fn check_scope(
        &self,
        image: &MetadataImage,
        resource: &ConfigResource,
        name: &str,
        value: &str,
    ) -> Result<(), ApiError> {
        let invalid = |message: String| ApiError::new(ErrorCode::InvalidRequest, message);
        let unsupported = |message| ApiError::new(ErrorCode::UnsupportedVersion, message);
        let is_for_all = *resource == ConfigResource::BrokerDefault;
        let is_own = *resource == ConfigResource::Broker(self.node_id);
        let store = listener::split(name).filter(|(_, setting)| setting.starts_with("ssl."));
        let own_scope = SettingDef::find(name).map(|it| it.scope);
        let scope = store.map(|_| Scope::PerBroker).or(own_scope);
        if scope == Some(Scope::PerBroker) && is_for_all {
            return Err(invalid(format!(
                "Cannot update these configs at default cluster level, broker id must be specified: [{name}]"
            )));
        }
        if scope == Some(Scope::ClusterWide) && !is_for_all {
            return Err(invalid(format!("{name} can only be set cluster-wide, not for a single broker.")));
        }
        // Earlier formats have no settings with these scopes.
        if matches!(own_scope, Some(Scope::PerBroker | Scope::ClusterWide)) && !value.is_empty() {
            check_format(image, name).map_err(unsupported)?;
        }
        check_record_limit_support(image, &[(name.to_owned(), value.to_owned())].into())
            .map_err(unsupported)?;
        if name == CORDONED
            && let Some(log_dirs) =
                self.entry("log.dirs").and_then(|entry| entry.value.as_deref()).filter(|_| is_own)
        {
            check_cordoned(value, log_dirs).map_err(invalid)?;
        }
        if let Some((listener, setting)) = store {
            let Some(reload) = self.reload_tls.get().filter(|_| is_own) else {
                return Err(invalid(format!(
                    "Only the broker itself can reload {name}; connect to it directly."
                )));
            };
            reload(listener, setting, value)
                .map_err(|cause| invalid(format!("Cannot reload {name}: {cause}")))?;
        }
        Ok(())
    }
}
