//! Validates config changes and turns them into commands, without proposing them.
//!
//! The allowed changes, the order of the checks and the error messages follow Kafka 4.3. Only changed values are
//! validated: a stored one may come from an imported Kafka or another release, or predate the broker's defaults.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{
    ConfigMap, ConfigResource, FINALIZE_ADVICE, MetadataImage, NODES_LEAVING_CONFIG, SetConfig,
    group_config_format,
};
use chronik_types::{ErrorCode, NodeId, validate_topic_name};

use super::client_metrics::SUBSCRIPTIONS_MAX;
use super::conditions::related_names;
use super::ignored::is_harmful;
use super::refused::refusal;
use super::remote_rules::{check_inherited_policy, check_remote_constraints};
use super::scopes::{BALANCE_ENABLED, BALANCE_SETTINGS, check_config_support, check_format};
use super::topic::COMPACTION_LAGS;
use super::{
    BrokerConfigs, BrokerRule, GroupConfigDef, LogLevel, MIN_INSYNC_REPLICAS, ROOT_LOGGER,
    SUBSCRIPTION_CONFIGS, Settings, Subscription, TopicConfigDef, TopicPolicy, check_topic_constraints,
    entry_if_set, is_kafka_broker_config, resource_type,
};
use crate::api_error::ApiError;
use crate::removal::check_leaving;

/// An `IncrementalAlterConfigs` operation (KIP-339).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Set,
    Delete,
    Append,
    Subtract,
}

impl Operation {
    /// Parses Kafka's operation code.
    pub(super) fn from_kafka(number: i8) -> Option<Self> {
        match number {
            0 => Some(Self::Set),
            1 => Some(Self::Delete),
            2 => Some(Self::Append),
            3 => Some(Self::Subtract),
            _ => None,
        }
    }
}

/// A requested change to one config.
#[derive(Clone, Debug)]
pub struct ConfigChange {
    /// Its name.
    pub name: String,
    /// Kafka's operation code.
    pub operation: i8,
    /// The new value, or the items to append or subtract.
    pub value: Option<String>,
}

/// The changes that one request makes to one resource.
#[derive(Clone, Debug)]
pub enum ConfigRequest {
    /// Replaces all configs (`AlterConfigs`).
    Replace(Vec<(String, Option<String>)>),
    /// Modifies the current configs (`IncrementalAlterConfigs`).
    Change(Vec<ConfigChange>),
}

/// The result of planning a config change.
#[derive(Debug)]
pub enum PlannedConfigs {
    /// The commands to propose in one batch; may be empty. Some are only [conditions](super::is_condition).
    Changes(Vec<SetConfig>),
    /// The log levels to set.
    LogLevels(Vec<(String, Option<LogLevel>)>),
}

/// The maximum total size of one resource's configs. Every change copies all of them, on every node.
const RESOURCE_BYTES_MAX: usize = 1 << 20;

/// The maximum length of a config name or value in bytes, as in Kafka.
const CONFIG_BYTES_MAX: usize = 32_767;
/// The maximum number of configs per resource. Brokers accept unknown names for plug-ins, and users need only a few of
/// those.
const CONFIGS_PER_RESOURCE_MAX: usize = 1_000;

/// Changes that have passed the checks that all resources share.
type Checked<'a> = Vec<(&'a str, Operation, &'a str)>;

fn invalid_request(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

fn invalid_config(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidConfig, message)
}

impl ConfigRequest {
    fn names(&self) -> Vec<&str> {
        match self {
            Self::Replace(configs) => configs.iter().map(|(name, _)| name.as_str()).collect(),
            Self::Change(changes) => changes.iter().map(|change| change.name.as_str()).collect(),
        }
    }

    /// Rejects duplicate names and missing values.
    fn check(&self) -> Result<(), ApiError> {
        let mut seen = BTreeSet::new();
        if !self.names().into_iter().all(|name| seen.insert(name)) {
            return Err(invalid_request("Error due to duplicate config keys"));
        }
        let is_null = |operation: Option<Operation>, value: &Option<String>| {
            operation != Some(Operation::Delete) && value.is_none()
        };
        let nulls: Vec<&str> = match self {
            Self::Replace(configs) => configs
                .iter()
                .filter(|(_, value)| is_null(None, value))
                .map(|(name, _)| name.as_str())
                .collect(),
            Self::Change(changes) => changes
                .iter()
                .filter(|change| is_null(Operation::from_kafka(change.operation), &change.value))
                .map(|change| change.name.as_str())
                .collect(),
        };
        if nulls.is_empty() {
            Ok(())
        } else {
            Err(invalid_request(format!("Null value not supported for : {}", nulls.join(", "))))
        }
    }

    fn changes(&self) -> Result<Option<Checked<'_>>, ApiError> {
        let Self::Change(changes) = self else { return Ok(None) };
        let checked = changes.iter().map(|change| {
            let operation = Operation::from_kafka(change.operation)
                .ok_or_else(|| invalid_request(format!("Unknown operations type {}", change.operation)))?;
            Ok((change.name.as_str(), operation, change.value.as_deref().unwrap_or_default()))
        });
        checked.collect::<Result<_, _>>().map(Some)
    }

    /// Returns the configs after the change. `default_of` returns the default of a list config, and `None` for other
    /// configs. `not_a_list` builds the error for appending to or subtracting from those.
    fn apply_to(
        &self,
        current: &ConfigMap,
        default_of: impl Fn(&str) -> Option<String>,
        not_a_list: impl Fn(Operation, &str) -> String,
    ) -> Result<ConfigMap, ApiError> {
        let next = self.changed(current, default_of, not_a_list)?;
        self.check_lengths(&next)?;
        Ok(next)
    }

    fn changed(
        &self,
        current: &ConfigMap,
        default_of: impl Fn(&str) -> Option<String>,
        not_a_list: impl Fn(Operation, &str) -> String,
    ) -> Result<ConfigMap, ApiError> {
        let Some(changes) = self.changes()? else {
            let Self::Replace(configs) = self else { return Ok(current.clone()) };
            let given = configs.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
            return Ok(given.collect());
        };
        let mut next = current.clone();
        for (name, operation, value) in changes {
            let value = match operation {
                Operation::Set => value.to_owned(),
                Operation::Delete => {
                    next.remove(name);
                    continue;
                }
                Operation::Append | Operation::Subtract => {
                    let default =
                        default_of(name).ok_or_else(|| invalid_config(not_a_list(operation, name)))?;
                    let present = next.get(name).unwrap_or(&default);
                    change_list(operation, present, value)
                }
            };
            next.insert(name.to_owned(), value);
        }
        Ok(next)
    }

    /// Enforces the limits on the size and number of configs.
    fn check_lengths(&self, next: &ConfigMap) -> Result<(), ApiError> {
        for name in self.names() {
            let longest = next.get(name).map_or(0, String::len).max(name.len());
            if CONFIG_BYTES_MAX < longest {
                return Err(invalid_config(format!(
                    "The configuration value cannot be added because it exceeds the maximum value size of \
                     {CONFIG_BYTES_MAX} bytes."
                )));
            }
        }
        let bytes: usize = next.iter().map(|(name, value)| name.len().saturating_add(value.len())).sum();
        if RESOURCE_BYTES_MAX < bytes {
            return Err(invalid_config(format!(
                "The configs of a resource cannot exceed {RESOURCE_BYTES_MAX} bytes in total."
            )));
        }
        if CONFIGS_PER_RESOURCE_MAX < next.len() {
            return Err(invalid_config(format!(
                "A resource can have {CONFIGS_PER_RESOURCE_MAX} configs at most."
            )));
        }
        Ok(())
    }
}

/// Appends items to a list or subtracts them from it.
fn change_list(operation: Operation, present: &str, change: &str) -> String {
    let split = |text: &str| -> Vec<String> {
        text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
    };
    let mut items = split(present);
    for item in split(change) {
        let at = items.iter().position(|present| *present == item);
        match (operation, at) {
            (Operation::Append, None) => items.push(item),
            (Operation::Subtract, Some(at)) => {
                items.remove(at);
            }
            _ => {}
        }
    }
    items.join(",")
}

/// The error for appending to or subtracting from a topic or group config that is not a list.
fn not_a_list_message(operation: Operation, key: &str) -> String {
    let verb = if operation == Operation::Append { "APPEND" } else { "SUBTRACT" };
    format!("Can't {verb} to key {key} because its type is not LIST.")
}

/// Splits `next` into the configs that have their `current` values, and the others.
fn split_unchanged(current: &ConfigMap, next: ConfigMap) -> (ConfigMap, ConfigMap) {
    next.into_iter().partition(|(name, value)| current.get(name) == Some(value))
}

/// The commands that turn `current` into `next`, followed by the conditions on related configs.
fn changes(resource: &ConfigResource, current: &ConfigMap, next: &ConfigMap) -> Vec<SetConfig> {
    // Each command is conditional, so a concurrent change is not overwritten: the request is planned again.
    let set_to = |name: &str, value: Option<&String>| {
        SetConfig::new(resource, name, value.cloned()).expecting(current.get(name))
    };
    let removed = current.keys().filter(|name| !next.contains_key(*name)).map(|name| set_to(name, None));
    let set = next.iter().filter(|(name, value)| current.get(*name) != Some(value));
    let set = set.map(|(name, value)| set_to(name, Some(value)));
    let related = related_names(resource, |name| current.get(name) != next.get(name));
    removed.chain(set).chain(related.into_iter().map(|name| set_to(name, current.get(name)))).collect()
}

/// Plans a change to a client metrics subscription, which exists while it has a config.
fn plan_subscription(
    image: &MetadataImage,
    name: &str,
    wanted: &ConfigRequest,
) -> Result<PlannedConfigs, ApiError> {
    let resource = ConfigResource::ClientMetrics(name.into());
    let none = ConfigMap::new();
    let current = image.configs(&resource).map_or(&none, |configs| configs);
    let default_of = |key: &str| {
        SUBSCRIPTION_CONFIGS
            .iter()
            .any(|(name, _, allowed, _)| *name == key && allowed.is_list())
            .then(String::new)
    };
    let next = wanted.apply_to(current, default_of, not_a_list_message)?;
    Subscription::parse(&split_unchanged(current, next.clone()).1)?;
    if current.is_empty() && !next.is_empty() {
        check_format(image, "A client metrics subscription")
            .map_err(|message| ApiError::new(ErrorCode::UnsupportedVersion, message))?;
        if SUBSCRIPTIONS_MAX <= image.client_metrics_subscriptions().count() {
            let message =
                format!("A cluster can have {SUBSCRIPTIONS_MAX} subscriptions at most. Delete unused ones.");
            return Err(ApiError::new(ErrorCode::PolicyViolation, message));
        }
    }
    Ok(PlannedConfigs::Changes(changes(&resource, current, &next)))
}

impl BrokerConfigs {
    /// Validates and plans a change to one resource's configs.
    pub fn plan(
        &self,
        image: &MetadataImage,
        kind: i8,
        name: &str,
        wanted: &ConfigRequest,
    ) -> Result<PlannedConfigs, ApiError> {
        wanted.check()?;
        match kind {
            resource_type::TOPIC => self.plan_topic_configs(image, name, wanted),
            resource_type::BROKER => self.plan_broker_configs(image, name, wanted),
            resource_type::BROKER_LOGGER if matches!(wanted, ConfigRequest::Change(_)) => {
                self.plan_log_levels(name, wanted)
            }
            resource_type::CLIENT_METRICS if name.is_empty() => {
                Err(invalid_request("Subscription name can't be empty"))
            }
            resource_type::CLIENT_METRICS => plan_subscription(image, name, wanted),
            resource_type::GROUP => self.plan_group_configs(image, name, wanted),
            _ => Err(invalid_request(format!("Unknown resource type {kind}"))),
        }
    }

    fn plan_topic_configs(
        &self,
        image: &MetadataImage,
        name: &str,
        wanted: &ConfigRequest,
    ) -> Result<PlannedConfigs, ApiError> {
        if name.is_empty() {
            return Err(invalid_request("Default topic resources are not allowed."));
        }
        validate_topic_name(name).map_err(|error| {
            ApiError::new(ErrorCode::InvalidTopicException, format!("Topic name is invalid: {error}"))
        })?;
        let resource = ConfigResource::Topic(name.into());
        let none = ConfigMap::new();
        let current = image.configs(&resource).map_or(&none, |configs| configs);
        let changed = wanted.apply_to(
            current,
            |key| {
                TopicConfigDef::find(key)
                    .filter(|def| def.allowed.is_list())
                    .map(|def| def.default.to_owned())
            },
            not_a_list_message,
        )?;
        let (mut next, mut changed) = split_unchanged(current, changed);
        for (key, value) in &mut changed {
            let def = TopicConfigDef::find(key)
                .ok_or_else(|| invalid_config(format!("Unknown topic config name: {key}")))?;
            *value = def.normalize(value).map_err(invalid_config)?;
        }
        next.extend(changed.clone());
        let values = self.values().for_topic(image, name);
        if COMPACTION_LAGS.iter().any(|name| current.get(*name) != next.get(*name)) {
            check_topic_constraints(&next, &values).map_err(invalid_config)?;
        }
        super::check_protection_support(image, &changed).map_err(invalid_config)?;
        super::check_schema_support(image, &changed).map_err(invalid_config)?;
        check_config_support(image, &changed).map_err(invalid_config)?;
        super::check_table_constraints(image, name, &next, &values).map_err(invalid_config)?;
        check_remote_constraints(image, name, &next, &values).map_err(invalid_config)?;
        if image.topic(name).is_none() {
            let message = format!("The topic '{name}' does not exist.");
            return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, message));
        }
        self.topic_policy(image, name).check_configs(name, Some(current), &next, &values)?;
        Ok(PlannedConfigs::Changes(changes(&resource, current, &next)))
    }

    /// The group need not exist.
    fn plan_group_configs(
        &self,
        image: &MetadataImage,
        name: &str,
        wanted: &ConfigRequest,
    ) -> Result<PlannedConfigs, ApiError> {
        if name.is_empty() {
            return Err(invalid_request("Default group resources are not allowed."));
        }
        let resource = ConfigResource::Group(name.into());
        let none = ConfigMap::new();
        let current = image.configs(&resource).map_or(&none, |configs| configs);
        // As in Kafka, a list that the group has not set counts as empty, whatever the broker sets.
        let default_of = |name: &str| {
            GroupConfigDef::find(name).filter(|def| def.allowed.is_list()).map(|_| String::new())
        };
        let changed = wanted.apply_to(current, default_of, not_a_list_message)?;
        let next = self.normalize_group_configs(current, changed).map_err(invalid_config)?;
        let (commands, format) = (changes(&resource, current, &next), image.format_version());
        if let Some(SetConfig { key, .. }) =
            commands.iter().find(|set| format < group_config_format(&set.key))
        {
            let message = format!(
                "The group config {key} requires metadata format {}, but the cluster uses format {format}. \
                 {FINALIZE_ADVICE}.",
                group_config_format(key)
            );
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
        }
        Ok(PlannedConfigs::Changes(commands))
    }

    fn plan_broker_configs(
        &self,
        image: &MetadataImage,
        name: &str,
        wanted: &ConfigRequest,
    ) -> Result<PlannedConfigs, ApiError> {
        let resource = if name.is_empty() {
            ConfigResource::BrokerDefault
        } else {
            // Only a controller listener passes on changes for other nodes.
            let other = name.parse().map(NodeId).ok().filter(|node| image.registration(*node).is_some());
            ConfigResource::Broker(other.map_or_else(|| self.check_own_id(name).map(|()| self.node_id), Ok)?)
        };
        let none = ConfigMap::new();
        let current = image.configs(&resource).map_or(&none, |configs| configs);
        let changed = wanted.apply_to(
            current,
            |key| {
                let entry = self.entry(key)?;
                entry
                    .dynamic
                    .is_some_and(super::AllowedValues::is_list)
                    .then(|| entry.default.clone().unwrap_or_default())
            },
            |operation, key| {
                let verb = if operation == Operation::Append { "append" } else { "subtract" };
                format!("Config value {verb} is not allowed for config key: {key}")
            },
        )?;
        let mut next = ConfigMap::new();
        let mut fixed = Vec::new();
        let requested: BTreeSet<&str> = wanted.names().into_iter().collect();
        for (key, value) in changed {
            let dynamic = self.entry(&key).map(|entry| entry.dynamic);
            let dynamic = entry_if_set(&key).map(|entry| entry.dynamic).or(dynamic);
            // Repeating a valid value has effects, such as the reload of a key store. A harmful one would stay ignored.
            let is_obsolete = current.get(&key) == Some(&value)
                && !is_harmful(&key, &value)
                && dynamic.flatten().is_none_or(|allowed| allowed.normalize(&key, &value).is_err());
            // `AlterConfigs` must repeat the values that it keeps, also those that an earlier release has accepted.
            let is_kept = matches!(wanted, ConfigRequest::Replace(_))
                && BALANCE_SETTINGS.contains(&key.as_str())
                && current.get(&key) == Some(&value);
            if is_obsolete || is_kept || !requested.contains(key.as_str()) {
                next.insert(key, value);
                continue;
            }
            match dynamic {
                Some(Some(allowed)) => {
                    let value = allowed.normalize(&key, &value).map_err(invalid_request)?;
                    self.check_scope(image, &resource, &key, &value)?;
                    let is_cluster_wide = super::broker::NODE_LISTS.iter().any(|(name, _)| *name == key);
                    if is_cluster_wide && resource != ConfigResource::BrokerDefault {
                        return Err(invalid_config(format!(
                            "{key} can only be set cluster-wide, not for a single broker."
                        )));
                    }
                    if key == NODES_LEAVING_CONFIG {
                        check_leaving(image, &value, self.values().get_or(BALANCE_ENABLED, true))?;
                    }
                    next.insert(key, value);
                }
                Some(None) => fixed.push(key),
                None if is_kafka_broker_config(&key) => fixed.push(key),
                // Kafka treats an unknown name as a plug-in's setting.
                None => {
                    next.insert(key, value);
                }
            }
        }
        if !fixed.is_empty() {
            return Err(invalid_request(refusal(&fixed)));
        }
        let values = self.values().with(&resource, next.clone());
        if requested.iter().any(|name| name.starts_with("topic.policy.")) {
            TopicPolicy::parse(&values.applied_to(Settings::default())).map_err(invalid_request)?;
        }
        let mut broken = BrokerRule::violated(|name| self.number(name, &values));
        if let Some(rule) =
            broken.find(|rule| rule.names.iter().any(|name| current.get(*name) != next.get(*name)))
        {
            return Err(invalid_request(rule.requirement));
        }
        if values.get("log.cleanup.policy") != self.values().get("log.cleanup.policy") {
            check_inherited_policy(image, &values).map_err(invalid_request)?;
        }
        super::table::check_inherited(image, &self.values(), &values).map_err(invalid_config)?;
        // Every leader must enforce the minimum that the controller assumes for the ELR.
        let wanted_min = next.get(MIN_INSYNC_REPLICAS);
        let is_changed = wanted_min.is_some() && wanted_min != current.get(MIN_INSYNC_REPLICAS);
        if resource == ConfigResource::BrokerDefault
            && wanted_min.is_none()
            && current.contains_key(MIN_INSYNC_REPLICAS)
        {
            return Err(invalid_config(format!(
                "Cluster-level {MIN_INSYNC_REPLICAS} cannot be removed while ELR is enabled."
            )));
        }
        if is_changed && resource != ConfigResource::BrokerDefault {
            return Err(invalid_config(format!(
                "Broker-level {MIN_INSYNC_REPLICAS} cannot be altered while ELR is enabled."
            )));
        }
        Ok(PlannedConfigs::Changes(changes(&resource, current, &next)))
    }

    fn plan_log_levels(&self, name: &str, wanted: &ConfigRequest) -> Result<PlannedConfigs, ApiError> {
        self.check_own_id(name)?;
        let mut levels = BTreeMap::new();
        for (logger, operation, value) in wanted.changes()?.unwrap_or_default() {
            let unknown = || Err(invalid_config(format!("Logger {logger} does not exist!")));
            let exists = self.loggers().is_some_and(|loggers| loggers.exists(logger));
            let level = match operation {
                Operation::Append | Operation::Subtract => {
                    let verb = if operation == Operation::Append { "APPEND" } else { "SUBTRACT" };
                    return Err(invalid_request(format!(
                        "{verb} operation is not allowed for the BROKER_LOGGER resource"
                    )));
                }
                Operation::Delete if logger == ROOT_LOGGER => {
                    return Err(invalid_request("Removing the log level of the root logger is not allowed"));
                }
                _ if !exists => return unknown(),
                Operation::Delete => None,
                Operation::Set => Some(LogLevel::from_name(value).ok_or_else(|| {
                    let names: Vec<&str> = LogLevel::ALL.iter().rev().map(|level| level.name()).collect();
                    invalid_config(format!(
                        "Cannot set the log level of {logger} to {value} as it is not a supported log level. Valid \
                         log levels are {}",
                        names.join(", ")
                    ))
                })?),
            };
            levels.insert(logger.to_owned(), level);
        }
        Ok(PlannedConfigs::LogLevels(levels.into_iter().collect()))
    }

    /// Rejects the name of another node. A broker alters only its own configs.
    pub fn check_own_id(&self, name: &str) -> Result<(), ApiError> {
        let id: i32 = name
            .parse()
            .map_err(|_| invalid_request(format!("Node id must be an integer, but it is: {name}")))?;
        let own_id = self.node_id;
        if id == own_id.get() {
            Ok(())
        } else {
            Err(invalid_request(format!("Unexpected broker id, expected {own_id}, but received {name}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_and_subtract_modify_lists() {
        for (operation, present, change, expected) in [
            (Operation::Append, "delete", "compact", "delete,compact"),
            (Operation::Append, "delete", "delete", "delete"),
            (Operation::Append, "", "a, b,,a", "a,b"),
            (Operation::Subtract, "delete,compact", "compact", "delete"),
            (Operation::Subtract, "a,b,c", "c,a,x", "b"),
            (Operation::Subtract, "a", "a", ""),
            (Operation::Subtract, "", "a", ""),
        ] {
            assert_eq!(change_list(operation, present, change), expected, "{operation:?} {present} {change}");
        }
    }
}
