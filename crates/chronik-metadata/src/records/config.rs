//! Config records for topics, brokers and other resources. The state machine does not validate the values.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use chronik_types::NodeId;
use prost::Message;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::remote_head::TIERING_CONFIG;
use super::schema_topic::SCHEMA_TOPIC_MARKS;
use super::{Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::indexes::add;
use crate::snapshot::{SnapshotError, inconsistent};
use crate::visits::counted;

/// Configs of one resource that differ from the defaults, by name.
pub type ConfigMap = BTreeMap<String, String>;

/// The configs in which the consoles share their sessions (ADR 67). Only the broker with this id could describe or
/// alter them, and a restore skips them.
pub const CONSOLE_STATE: ConfigResource = ConfigResource::Broker(NodeId(i32::MAX));

/// The group configs that format 5 may hold.
const GROUP_CONFIGS_OF_FORMAT_5: [&str; 3] =
    ["consumer.assignment.interval.ms", "consumer.heartbeat.interval.ms", "consumer.session.timeout.ms"];

/// The first format that may hold this group config. Nodes that support only earlier formats would ignore it.
pub fn group_config_format(name: &str) -> u32 {
    match name {
        "share.retry.backoff.ms" | "share.retry.backoff.max.ms" => 9,
        _ if GROUP_CONFIGS_OF_FORMAT_5.contains(&name) => 5,
        _ => 6,
    }
}

/// A group id counts as one more group for each this many bytes, so that long ids cannot bypass a limit on groups.
const GROUP_ID_BYTES_PER_WEIGHT: usize = 512;

/// The number of groups that a group with this id counts as.
pub fn group_weight(group_id: &str) -> usize {
    1 + group_id.len() / GROUP_ID_BYTES_PER_WEIGHT
}

/// Sets or removes one config of one resource.
#[derive(Clone, PartialEq, Message)]
pub struct SetConfig {
    /// Kafka's resource type id: 2 for a topic, 4 for a broker, 16 for client metrics, 32 for a group.
    #[prost(int32, tag = "1")]
    pub resource_type: i32,
    /// The resource's name. An empty broker name means the cluster-wide default.
    #[prost(string, tag = "2")]
    pub resource_name: String,
    /// The config's name.
    #[prost(string, tag = "3")]
    pub key: String,
    /// The value; absent to restore the default.
    #[prost(string, optional, tag = "4")]
    pub value: Option<String>,
    /// The expected current value, for a compare-and-set; absent for an unconditional change.
    #[prost(message, optional, tag = "5")]
    pub expected: Option<ExpectedConfig>,
}

/// The value that a config must have for a conditional change to apply.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct ExpectedConfig {
    /// The value; absent if the config must be unset.
    #[prost(string, optional, tag = "1")]
    pub value: Option<String>,
}

impl SetConfig {
    /// Sets a config, or removes it if `value` is `None`.
    pub fn new(resource: &ConfigResource, key: impl Into<String>, value: Option<String>) -> Self {
        let (resource_type, resource_name) = resource.to_kafka();
        Self {
            resource_type: i32::from(resource_type),
            resource_name,
            key: key.into(),
            value,
            expected: None,
        }
    }

    /// Makes the change conditional on the config's current value.
    #[must_use]
    pub fn expecting(mut self, value: Option<&String>) -> Self {
        self.expected = Some(ExpectedConfig { value: value.cloned() });
        self
    }
}

impl Record for SetConfig {
    fn format_version(&self, first: u32) -> u32 {
        if self.resource_type == i32::from(ConfigResource::GROUP) {
            group_config_format(&self.key)
        } else {
            first
        }
    }

    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        if self.key.is_empty() {
            return Err(CommandError::EmptyConfigKey);
        }
        let resource = i8::try_from(self.resource_type)
            .ok()
            .and_then(|resource_type| ConfigResource::from_kafka(resource_type, &self.resource_name))
            .ok_or_else(|| CommandError::UnknownConfigResource {
                resource_type: self.resource_type,
                resource_name: self.resource_name.clone(),
            })?;
        if let ConfigResource::Topic(name) = &resource
            && draft.topic_id_of(name).is_none()
        {
            return Err(CommandError::UnknownTopic { name: name.to_string() });
        }
        if let Some(expected) = &self.expected
            && draft.next.config(&resource, &self.key) != expected.value.as_deref()
        {
            return Err(CommandError::ConfigChanged {
                resource: resource.to_string(),
                key: self.key.clone(),
            });
        }
        draft.next.sections.configs.set(&resource, &self.key, self.value.as_ref());
        if let ConfigResource::Topic(name) = &resource
            && self.key == TIERING_CONFIG
        {
            draft.follow_tiering(name);
        }
        draft.touched.configs.insert(resource);
        Ok(CommandOutput::Done)
    }
}

impl Draft<'_> {
    /// Sets all configs of a resource at once.
    pub(super) fn put_configs(&mut self, resource: ConfigResource, configs: ConfigMap) {
        self.next.sections.configs.put(&resource, configs);
        self.touched.configs.insert(resource);
    }
}

/// A resource that has configs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfigResource {
    /// A topic, by name.
    Topic(Arc<str>),
    /// One broker.
    Broker(NodeId),
    /// All brokers.
    BrokerDefault,
    /// A client metrics subscription, by name (KIP-714).
    ClientMetrics(Arc<str>),
    /// A group, by id (KIP-848).
    Group(Arc<str>),
}

impl ConfigResource {
    const TOPIC: i8 = 2;
    const BROKER: i8 = 4;
    const CLIENT_METRICS: i8 = 16;
    const GROUP: i8 = 32;

    /// Returns Kafka's resource type id and the resource name.
    pub fn to_kafka(&self) -> (i8, String) {
        match self {
            Self::Topic(name) => (Self::TOPIC, name.to_string()),
            Self::Broker(node_id) => (Self::BROKER, node_id.to_string()),
            Self::BrokerDefault => (Self::BROKER, String::new()),
            Self::ClientMetrics(name) => (Self::CLIENT_METRICS, name.to_string()),
            Self::Group(name) => (Self::GROUP, name.to_string()),
        }
    }

    /// Parses a resource type and name; `None` if Chronik stores no configs for such a resource.
    pub fn from_kafka(resource_type: i8, name: &str) -> Option<Self> {
        match resource_type {
            Self::TOPIC => Some(Self::Topic(name.into())),
            Self::BROKER if name.is_empty() => Some(Self::BrokerDefault),
            Self::BROKER => {
                let node_id = name.parse().ok().filter(|id| 0 <= *id)?;
                Some(Self::Broker(NodeId(node_id)))
            }
            Self::CLIENT_METRICS => Some(Self::ClientMetrics(name.into())),
            Self::GROUP => Some(Self::Group(name.into())),
            _ => None,
        }
    }
}

impl fmt::Display for ConfigResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic '{name}'"),
            Self::Broker(node_id) => write!(f, "broker {node_id}"),
            Self::BrokerDefault => f.write_str("all brokers"),
            Self::ClientMetrics(name) => write!(f, "client metrics '{name}'"),
            Self::Group(name) => write!(f, "group '{name}'"),
        }
    }
}

/// All configs that differ from the defaults.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Configs {
    /// Has no empty maps.
    by_resource: RedBlackTreeMapSync<ConfigResource, Arc<ConfigMap>>,
    /// For each config name, the number of resources with a non-empty value. Derived from `by_resource`.
    use_counts: RedBlackTreeMapSync<String, usize>,
    /// The sum of [`group_weight`] over the groups in `by_resource`.
    groups_weight: usize,
    /// The topics in `by_resource` that have one of the [`SCHEMA_TOPIC_MARKS`].
    pub(super) schema_topics: RedBlackTreeSetSync<Arc<str>>,
}

impl Configs {
    fn put(&mut self, resource: &ConfigResource, configs: ConfigMap) {
        for (configs, step) in [(Some(&configs), 1), (self.by_resource.get(resource).map(Arc::as_ref), -1)] {
            for (key, _) in configs.into_iter().flatten().filter(|(_, value)| !value.is_empty()) {
                add(&mut self.use_counts, key.clone(), step);
            }
        }
        self.store(resource, configs);
    }

    /// Changes one config. Only a batch's first change copies the map, which for [`CONSOLE_STATE`] has megabytes.
    fn set(&mut self, resource: &ConfigResource, key: &str, value: Option<&String>) {
        let taken = self.by_resource.get_mut(resource).map(std::mem::take);
        let mut configs = taken.map_or_default(Arc::unwrap_or_clone);
        let old = match value {
            Some(value) => configs.insert(key.to_owned(), value.clone()),
            None => configs.remove(key),
        };
        let uses = |value: Option<&String>| isize::from(value.is_some_and(|value| !value.is_empty()));
        add(&mut self.use_counts, key.to_owned(), uses(value).saturating_sub(uses(old.as_ref())));
        self.store(resource, configs);
    }

    /// Replaces a resource's configs, and updates everything but `use_counts`.
    fn store(&mut self, resource: &ConfigResource, configs: ConfigMap) {
        if let ConfigResource::Group(group_id) = resource {
            let weight = |has_configs: bool| if has_configs { group_weight(group_id) } else { 0 };
            let others = self.groups_weight.saturating_sub(weight(self.by_resource.contains_key(resource)));
            self.groups_weight = others.saturating_add(weight(!configs.is_empty()));
        }
        if let ConfigResource::Topic(name) = resource {
            if SCHEMA_TOPIC_MARKS.iter().any(|key| configs.get(*key).is_some_and(|value| value == "true")) {
                self.schema_topics.insert_mut(Arc::clone(name));
            } else {
                self.schema_topics.remove_mut(name);
            }
        }
        if configs.is_empty() {
            self.by_resource.remove_mut(resource);
        } else {
            self.by_resource.insert_mut(resource.clone(), Arc::new(configs));
        }
    }
}

impl MetadataImage {
    /// The configs of a resource that differ from the defaults; `None` if there are none.
    pub fn configs(&self, resource: &ConfigResource) -> Option<&Arc<ConfigMap>> {
        self.sections.configs.by_resource.get(resource)
    }

    /// One config of a resource, if it is set.
    pub fn config(&self, resource: &ConfigResource, key: &str) -> Option<&str> {
        self.sections.configs.by_resource.get(resource)?.get(key).map(String::as_str)
    }

    /// The configs of a group; `None` if there are none. Does no lookup while no group has configs.
    pub fn group_configs(&self, group_id: &str) -> Option<&Arc<ConfigMap>> {
        if self.configured_groups_weight() == 0 {
            return None;
        }
        self.configs(&ConfigResource::Group(group_id.into()))
    }

    /// The number of groups that have configs, each counted with its [`group_weight`].
    pub fn configured_groups_weight(&self) -> usize {
        self.sections.configs.groups_weight
    }

    /// Whether any resource has a non-empty value for this config.
    pub fn is_config_in_use(&self, key: &str) -> bool {
        self.sections.configs.use_counts.contains_key(key)
    }

    /// All resources with configs, in order.
    pub fn config_resources(&self) -> impl Iterator<Item = (&ConfigResource, &Arc<ConfigMap>)> {
        counted(self.sections.configs.by_resource.iter())
    }
}

#[derive(Clone, PartialEq, Message)]
struct ConfigMessage {
    #[prost(int32, tag = "1")]
    resource_type: i32,
    #[prost(string, tag = "2")]
    resource_name: String,
    #[prost(btree_map = "string, string", tag = "3")]
    configs: ConfigMap,
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConfigsMessage {
    #[prost(message, repeated, tag = "8")]
    configs: Vec<ConfigMessage>,
}

impl Section for Configs {
    type Message = ConfigsMessage;

    fn to_message(&self) -> ConfigsMessage {
        let configs = self.by_resource.iter().map(|(resource, configs)| {
            let (resource_type, resource_name) = resource.to_kafka();
            let configs = ConfigMap::clone(configs);
            ConfigMessage { resource_type: i32::from(resource_type), resource_name, configs }
        });
        ConfigsMessage { configs: configs.collect() }
    }

    fn from_message(message: ConfigsMessage) -> Result<Self, SnapshotError> {
        let mut configs = Self::default();
        for config in message.configs {
            let resource = i8::try_from(config.resource_type)
                .ok()
                .and_then(|resource_type| ConfigResource::from_kafka(resource_type, &config.resource_name));
            let resource = resource.ok_or_else(|| {
                inconsistent(format!("unknown config resource type {}", config.resource_type))
            })?;
            configs.put(&resource, config.configs);
        }
        Ok(configs)
    }
}

impl MetadataImage {
    /// The configs of all client metrics subscriptions.
    pub fn client_metrics_subscriptions(&self) -> impl Iterator<Item = &Arc<ConfigMap>> {
        let from_first = self.sections.configs.by_resource.range(ConfigResource::ClientMetrics("".into())..);
        from_first.map_while(|(resource, configs)| {
            matches!(resource, ConfigResource::ClientMetrics(_)).then_some(configs)
        })
    }
}

#[cfg(test)]
mod tests {
    use chronik_types::{LogIndex, Term};

    use super::*;
    use crate::{Command, CommandBatch};

    fn set(image: &MetadataImage, group_id: &str, key: &str, value: Option<&str>) -> MetadataImage {
        let command = SetConfig::new(&ConfigResource::Group(group_id.into()), key, value.map(str::to_owned));
        let index = LogIndex(image.applied_index().get() + 1);
        image.apply(index, Term(1), &CommandBatch::new(vec![command.into()])).unwrap().image
    }

    #[test]
    fn only_group_configs_require_a_later_format() {
        let format = |resource, key| Command::from(SetConfig::new(&resource, key, None)).format_version();
        assert_eq!(format(ConfigResource::Group("g".into()), "consumer.session.timeout.ms"), 5);
        assert_eq!(format(ConfigResource::Group("g".into()), "share.session.timeout.ms"), 6);
        assert_eq!(format(ConfigResource::Topic("g".into()), "a"), 1);
    }

    #[test]
    fn groups_with_configs_are_counted_by_the_length_of_their_ids() {
        let long = "x".repeat(2 * GROUP_ID_BYTES_PER_WEIGHT);
        let mut image = MetadataImage::default();
        for (group_id, key, value, weight) in [
            ("g", "a", None, 0),
            ("g", "a", Some("1"), 1),
            ("g", "b", Some("2"), 1),
            (&long, "a", Some("1"), 4),
            ("g", "a", None, 4),
            ("g", "b", None, 3),
        ] {
            image = set(&image, group_id, key, value);
            assert_eq!(image.configured_groups_weight(), weight);
            assert_eq!(MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap(), image);
        }
        assert_eq!(image.group_configs("g"), None);
        assert_eq!(image.group_configs(&long).unwrap()["a"], "1");
    }
}
