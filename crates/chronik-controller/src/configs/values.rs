//! The broker config values that topics inherit, by source.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_metadata::{ConfigMap, ConfigResource, MetadataImage, SCHEMA_REGISTRY_MANAGED};
use chronik_types::NodeId;

use super::remote_rules::{BACKUP_ENABLE, BROKER_BACKUP_ENABLE, SKIP_LOST};
use super::{ConfigSource, MIN_INSYNC_REPLICAS, Settings, TopicOverrides, UPLOAD_FIRST, Value, ignored};
use crate::ranking::LEADER_RACKS;

/// Broker config values in three layers, in order of precedence: dynamic per-broker, dynamic cluster-wide, and static.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerValues {
    dynamic: Arc<ConfigMap>,
    dynamic_default: Arc<ConfigMap>,
    given: Arc<ConfigMap>,
    has_remote_storage: bool,
    /// The default `min.insync.replicas` of the topic that these values are resolved for.
    default_min_isr: Option<Arc<str>>,
}

impl BrokerValues {
    /// No values.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a static value.
    pub fn insert(&mut self, name: String, value: String) {
        Arc::make_mut(&mut self.given).insert(name, value);
    }

    /// Sets whether this broker has a bucket.
    #[must_use]
    pub fn with_remote_storage(self, has_remote_storage: bool) -> Self {
        Self { has_remote_storage, ..self }
    }

    /// Resolves the defaults of an existing topic.
    #[must_use]
    pub fn for_topic(self, image: &MetadataImage, topic: &str) -> Self {
        self.with_default_min_isr(image.default_min_isr(topic))
    }

    /// Resolves the defaults of a topic that is to be created with this many replicas.
    #[must_use]
    pub fn for_new_topic(self, image: &MetadataImage, replica_count: usize) -> Self {
        self.with_default_min_isr(image.default_min_isr_of_new_topic(replica_count))
    }

    fn with_default_min_isr(self, min_isr: usize) -> Self {
        Self { default_min_isr: Some(min_isr.to_string().into()), ..self }
    }

    /// The default of a topic config, if it depends on the topic that these values are resolved for.
    pub(super) fn topic_default(&self, name: &str) -> Option<&str> {
        self.default_min_isr.as_deref().filter(|_| name == MIN_INSYNC_REPLICAS)
    }

    /// Whether this broker has a bucket, so that topics can be tiered.
    pub fn has_remote_storage(&self) -> bool {
        self.has_remote_storage
    }

    /// Whether DescribeConfigs lists a topic or broker config. Without a bucket, those that Kafka does not have are
    /// listed only if they are set, because tools copy the listed configs to other clusters.
    pub fn lists(&self, name: &str, overrides: &TopicOverrides) -> bool {
        if super::table::is_table_config(name) {
            return overrides.contains_key(name) || overrides.contains_key(super::TABLE_MODE);
        }
        if [super::DELETION_PROTECTION, UPLOAD_FIRST, SKIP_LOST, SCHEMA_REGISTRY_MANAGED].contains(&name)
            || super::schemas::is_validation_config(name)
        {
            // Also with a bucket: a cluster in an earlier format would reject the configs that it has listed.
            return overrides.contains_key(name);
        }
        self.has_remote_storage
            || ![BACKUP_ENABLE, BROKER_BACKUP_ENABLE].contains(&name)
            || overrides.contains_key(name)
            || self.get(BROKER_BACKUP_ENABLE).is_some()
    }

    /// Like [`Self::lists`], for a topic. Brokers always list their `leader.racks`, and topics only if it is set.
    pub fn lists_for_topic(&self, name: &str, overrides: &TopicOverrides) -> bool {
        self.lists(name, overrides)
            && (name != LEADER_RACKS || overrides.contains_key(name) || self.get(name).is_some())
    }

    /// Combines the static values with the image's dynamic ones, ignoring harmful values.
    #[must_use]
    pub fn with_image(&self, image: &MetadataImage, node_id: NodeId) -> Self {
        let set_on = |resource| ignored::without_harmful(image, &resource);
        Self {
            dynamic: set_on(ConfigResource::Broker(node_id)),
            dynamic_default: set_on(ConfigResource::BrokerDefault),
            ..self.clone()
        }
    }

    /// Replaces the dynamic layer that belongs to `resource`.
    #[must_use]
    pub(super) fn with(mut self, resource: &ConfigResource, configs: ConfigMap) -> Self {
        if *resource == ConfigResource::BrokerDefault {
            self.dynamic_default = Arc::new(configs);
        } else {
            self.dynamic = Arc::new(configs);
        }
        self
    }

    /// The effective value and its source.
    pub fn find(&self, name: &str) -> Option<(&str, ConfigSource)> {
        self.layers().find_map(|(source, layer)| layer.get(name).map(|value| (value.as_str(), source)))
    }

    /// The effective value.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.find(name).map(|(value, _)| value)
    }

    /// The effective value, or `at_start` if there is no valid one.
    pub fn get_or<T: Value>(&self, name: &str, at_start: T) -> T {
        self.get(name).and_then(|text| T::parse(text).ok()).unwrap_or(at_start)
    }

    /// Overrides settings with the effective values.
    pub fn applied_to(&self, settings: Settings) -> Settings {
        let names = self.layers().flat_map(|(_, layer)| layer.keys());
        settings.with(names.filter_map(|name| Some((name.as_str(), self.get(name)?))))
    }

    /// The layers, in order of precedence.
    pub fn layers(&self) -> impl Iterator<Item = (ConfigSource, &BTreeMap<String, String>)> {
        [
            (ConfigSource::DynamicBroker, &*self.dynamic),
            (ConfigSource::DynamicDefaultBroker, &*self.dynamic_default),
            (ConfigSource::StaticBroker, &*self.given),
        ]
        .into_iter()
    }
}

impl FromIterator<(String, String)> for BrokerValues {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(given: I) -> Self {
        Self { given: Arc::new(given.into_iter().collect()), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_lists_leader_racks_only_if_it_is_set_or_inherited() {
        let racks = [(LEADER_RACKS.to_owned(), "a".to_owned())];
        let (none, plain) = (TopicOverrides::new(), BrokerValues::new());
        assert!(plain.lists(LEADER_RACKS, &none), "a broker lists it");
        assert!(!plain.lists_for_topic(LEADER_RACKS, &none));
        assert!(plain.lists_for_topic(LEADER_RACKS, &racks.clone().into()));
        assert!(BrokerValues::from_iter(racks).lists_for_topic(LEADER_RACKS, &none));
    }
}
