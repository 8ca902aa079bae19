//! Checks where, and from which metadata format on, a dynamic config may be set.

use std::path::Path;

use chronik_metadata::{
    ConfigResource, FINALIZE_ADVICE, MetadataImage, NODES_DEMOTED_CONFIG, PARITY_FORMAT, STANDING_FORMAT,
    TABLE_TYPES_FORMAT,
};
use chronik_types::{ErrorCode, NodeId};

use super::accepted::find_if_set;
use super::topic::RECORD_BYTES_MAX;
use super::{
    BrokerConfigs, DEAD_LETTER_AUTO_CREATE, DEAD_LETTER_PREFIX, Scope, SettingDef, TopicConfigDef,
    TopicOverrides, UpdateMode, list_items, listener,
};
use crate::api_error::ApiError;
use crate::balance::{NODES_JOINING_CONFIG, joining};
use crate::ranking::LEADER_RACKS;

/// The config that enables automatic reassignments.
pub(crate) const BALANCE_ENABLED: &str = "cluster.balance.enabled";
/// The cluster-wide settings that every metadata format has. Earlier releases also stored them for single brokers.
pub(super) const BALANCE_SETTINGS: [&str; 2] = [BALANCE_ENABLED, "cluster.replace.after.ms"];
/// Kafka accepts this setting for a single broker, so it is not refused there.
const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";
const CORDONED: &str = "cordoned.log.dirs";
/// The subdirectory with Chronik's data on an imported volume. Kafka fails to start on a log directory with an unknown
/// subdirectory, but skips any partition of its metadata topic.
pub const COPY_DIR: &str = "__cluster_metadata-1";

/// Whether a single broker may have a stored value of this config that applies only while it is the controller.
pub fn is_read_by_controller(name: &str) -> bool {
    BALANCE_SETTINGS.contains(&name) || name == UNCLEAN_ELECTION
}

/// Rejects something that a node of an earlier release would store, but not enforce.
pub(super) fn check_format(image: &MetadataImage, what: &str) -> Result<(), String> {
    require_format(image, what, PARITY_FORMAT)
}

fn require_format(image: &MetadataImage, what: &str, first: u32) -> Result<(), String> {
    let format = image.format_version();
    if format < first {
        return Err(format!(
            "{what} requires metadata format {first}, but the cluster uses format {format}. {FINALIZE_ADVICE}."
        ));
    }
    Ok(())
}

/// Rejects the configs that not all nodes enforce yet. Their defaults have always been accepted.
pub(crate) fn check_config_support(image: &MetadataImage, configs: &TopicOverrides) -> Result<(), String> {
    let gated = [
        (RECORD_BYTES_MAX, PARITY_FORMAT),
        (LEADER_RACKS, STANDING_FORMAT),
        (NODES_DEMOTED_CONFIG, STANDING_FORMAT),
        ("log.iceberg.commit.interval.ms", TABLE_TYPES_FORMAT),
    ];
    for (name, first) in gated {
        let default = TopicConfigDef::find(name).map_or("", |def| def.default);
        if configs.get(name).is_some_and(|value| value != default) {
            require_format(image, name, first)?;
        }
    }
    Ok(())
}

/// Rejects a new entry in a list of nodes, if the cluster does not have that node.
fn check_listed_nodes(image: &MetadataImage, name: &str, list: &str) -> Result<(), String> {
    let mut nodes = list_items(list).filter_map(|id| id.parse().ok()).map(NodeId);
    let (verb, unknown) = match name {
        NODES_DEMOTED_CONFIG => {
            let demoted = image.demoted();
            ("demote", nodes.find(|node| image.registration(*node).is_none() && !demoted.contains(node)))
        }
        NODES_JOINING_CONFIG => {
            let listed = joining(image);
            let is_known = |node| {
                image.member(node).is_some() || image.registration(node).is_some() || listed.contains(&node)
            };
            ("give replicas to", nodes.find(|node| !is_known(*node)))
        }
        _ => return Ok(()),
    };
    unknown.map_or(Ok(()), |node| Err(format!("Cannot {verb} node {node}: the cluster has no such node.")))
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
        let store = listener::split(name).filter(|(_, setting)| setting.ends_with("store.location"));
        let accepted = find_if_set(name).map(|(kafka, _)| kafka.update_mode);
        let own_scope = SettingDef::find(name).map(|it| it.scope);
        let is_per_broker = store.is_some() || accepted == Some(UpdateMode::PerBroker);
        let scope = if is_per_broker { Some(Scope::PerBroker) } else { own_scope };
        if scope == Some(Scope::PerBroker) && is_for_all {
            return Err(invalid(format!(
                "Cannot update these configs at default cluster level, broker id must be specified: [{name}]"
            )));
        }
        if scope == Some(Scope::ClusterWide) && !is_for_all {
            return Err(invalid(format!("{name} can only be set cluster-wide, not for a single broker.")));
        }
        // Earlier formats have no other settings with these scopes.
        if matches!(own_scope, Some(Scope::PerBroker | Scope::ClusterWide))
            && !value.is_empty()
            && !BALANCE_SETTINGS.contains(&name)
        {
            check_format(image, name).map_err(unsupported)?;
        }
        // The releases before this format read these only at startup, and refuse to change them.
        if accepted.is_some() || [DEAD_LETTER_AUTO_CREATE, DEAD_LETTER_PREFIX].contains(&name) {
            require_format(image, name, STANDING_FORMAT).map_err(unsupported)?;
        }
        check_config_support(image, &[(name.to_owned(), value.to_owned())].into()).map_err(unsupported)?;
        check_listed_nodes(image, name, value).map_err(invalid)?;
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

#[cfg(test)]
mod tests {
    use chronik_metadata::{CommandBatch, InMemoryMetadata, MetadataLog, SetConfig};

    use super::*;
    use crate::configs::{
        AllowedValues, BrokerConfigEntry, BrokerValues, ConfigChange, ConfigRequest, ConfigType, ignored,
        resource_type,
    };

    #[test]
    fn balance_setting_that_an_earlier_release_stored_for_one_broker_loads_and_can_be_kept_or_removed() {
        let (node, name) = (NodeId(1), BALANCE_ENABLED.to_owned());
        let log = InMemoryMetadata::new(node);
        let stored = SetConfig::new(&ConfigResource::Broker(node), BALANCE_ENABLED, Some("false".to_owned()));
        log.propose(CommandBatch::new(vec![stored.into()]), Box::new(|outcome| assert!(outcome.is_ok())));
        let image = log.image();
        assert!(image.format_version() < PARITY_FORMAT);
        let entry = BrokerConfigEntry {
            name: name.clone(),
            value: None,
            default: None,
            is_static: false,
            is_sensitive: false,
            config_type: ConfigType::Boolean,
            dynamic: Some(AllowedValues::Boolean),
            documentation: String::new(),
        };
        let configs = BrokerConfigs::new(node, vec![entry], &BrokerValues::new(), &image);
        assert_eq!(configs.values().get(BALANCE_ENABLED), Some("false"));
        assert!(ignored::warnings(&image, node).concat().ends_with("--node 1'"));

        let replace = |value: &str| ConfigRequest::Replace(vec![(name.clone(), Some(value.to_owned()))]);
        let change = |operation| {
            ConfigRequest::Change(vec![ConfigChange {
                name: name.clone(),
                operation,
                value: Some("false".to_owned()),
            }])
        };
        for (broker, request, is_accepted) in [
            ("1", replace("false"), true),
            ("1", replace("true"), false),
            ("1", change(0), false),
            ("1", change(1), true),
            ("", change(0), true),
        ] {
            let planned = configs.plan(&image, resource_type::BROKER, broker, &request);
            assert_eq!(planned.is_ok(), is_accepted, "{broker} {request:?}: {planned:?}");
        }
    }
}
