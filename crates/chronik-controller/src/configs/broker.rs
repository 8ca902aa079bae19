//! This broker's configs: their values, which of them are dynamic, and the precedence of their sources.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use chronik_metadata::{ConfigResource, Delta, MetadataImage, NODES_DEMOTED_CONFIG, NODES_LEAVING_CONFIG};
use chronik_types::NodeId;
use parking_lot::{Mutex, RwLock};

use super::accepted::{accepted_configs, find_if_set};
use super::{AllowedValues, BrokerValues, ConfigSource, ConfigType, Loggers, TOPIC_CONFIGS, TopicConfigDef};
use super::{
    MIN_INSYNC_REPLICAS, ReloadTls, SETTINGS, SettingDef, Settings, TopicOverrides, TopicPolicy, effective,
    entry_if_set, ignored,
};
use crate::balance::{MOVES_CANCELLED_CONFIG, NODES_JOINING_CONFIG};
use crate::roles::{TopicOperation, allows};

/// One broker config as DescribeConfigs shows it. The server builds these from its flags, environment and config file.
#[derive(Clone, Debug, PartialEq)]
pub struct BrokerConfigEntry {
    /// Kafka's name.
    pub name: String,
    /// The static or default value; `None` if it is unset or secret.
    pub value: Option<String>,
    /// The default value.
    pub default: Option<String>,
    /// Whether the value was set at startup.
    pub is_static: bool,
    /// Whether the value must not be shown.
    pub is_sensitive: bool,
    /// The kind of value.
    pub config_type: ConfigType,
    /// The values allowed at run time; `None` if the config is read only at startup. It can be omitted for the synonyms
    /// of topic configs, which are all dynamic.
    pub dynamic: Option<AllowedValues>,
    /// The description.
    pub documentation: String,
}

/// A config's value in one source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synonym {
    /// The config's name in that source.
    pub name: String,
    /// `None` for a secret.
    pub value: Option<String>,
    /// The source.
    pub source: ConfigSource,
}

/// A config's effective value and its sources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedConfig {
    /// The effective value; `None` for a secret.
    pub value: Option<String>,
    /// The source of that value.
    pub source: ConfigSource,
    /// Every source that has a value, in order of precedence.
    pub synonyms: Vec<Synonym>,
}

/// Configs that express one setting in different units, finest first. The finest one that is set wins.
static UNITS: LazyLock<Vec<Vec<&str>>> = LazyLock::new(|| {
    let names = |def: &SettingDef| def.units().map(|unit| unit.name).collect::<Vec<_>>();
    SETTINGS.iter().map(names).filter(|names| 1 < names.len()).collect()
});

/// Called with the effective values whenever they change.
pub type ValuesListener = Box<dyn Fn(&BrokerValues) + Send + Sync>;

/// The configs of a running broker.
pub struct BrokerConfigs {
    pub(super) node_id: NodeId,
    /// Sorted by name. Includes the broker synonym of every topic config.
    entries: Vec<BrokerConfigEntry>,
    values: RwLock<BrokerValues>,
    /// A cache of `min.insync.replicas`, which every `acks=all` produce reads; 0 if it is not set.
    min_insync_replicas: AtomicUsize,
    /// Locked while the values change, so that the listener sees changes in order.
    listener: Mutex<Option<ValuesListener>>,
    loggers: OnceLock<Box<dyn Loggers>>,
    pub(super) reload_tls: OnceLock<ReloadTls>,
    topic_policy: RwLock<Arc<TopicPolicy>>,
    /// The warnings already logged for ignored values.
    warnings: Mutex<Vec<String>>,
}

impl BrokerConfigs {
    /// Combines the static values `given` with the dynamic ones in the image.
    pub fn new(
        node_id: NodeId,
        entries: Vec<BrokerConfigEntry>,
        given: &BrokerValues,
        image: &MetadataImage,
    ) -> Self {
        let configs = Self {
            node_id,
            entries: with_compatibility_entries(with_topic_defaults(entries, given)),
            values: RwLock::default(),
            min_insync_replicas: AtomicUsize::new(0),
            listener: Mutex::new(None),
            loggers: OnceLock::new(),
            reload_tls: OnceLock::new(),
            topic_policy: RwLock::default(),
            warnings: Mutex::default(),
        };
        configs.warn_about_ignored(image);
        configs.put(given.with_image(image, node_id));
        configs
    }

    /// Logs one warning for each stored value that is ignored.
    fn warn_about_ignored(&self, image: &MetadataImage) {
        let warnings = ignored::warnings(image, self.node_id);
        let mut logged = self.warnings.lock();
        for warning in warnings.iter().filter(|warning| !logged.contains(warning)) {
            tracing::warn!("{warning}");
        }
        *logged = warnings;
    }

    fn put(&self, values: BrokerValues) {
        let settings = values.applied_to(Settings::default());
        self.min_insync_replicas.store(values.get_or(MIN_INSYNC_REPLICAS, 0), Ordering::Relaxed);
        match TopicPolicy::parse(&settings) {
            Ok(policy) => *self.topic_policy.write() = Arc::new(policy),
            Err(error) => tracing::warn!("Ignoring the stored topic policy; set it again: {error}"),
        }
        *self.values.write() = values;
    }

    /// Applies an image change. Returns whether it touched this broker's configs.
    pub fn apply(&self, image: &MetadataImage, delta: &Delta) -> bool {
        let is_ours = |resource: &ConfigResource| match resource {
            ConfigResource::BrokerDefault => true,
            ConfigResource::Broker(node_id) => *node_id == self.node_id,
            ConfigResource::Topic(_) | ConfigResource::ClientMetrics(_) | ConfigResource::Group(_) => false,
        };
        if !delta.configs_changed.iter().any(is_ours) {
            return false;
        }
        self.warn_about_ignored(image);
        let values = self.values().with_image(image, self.node_id);
        let listener = self.listener.lock();
        self.put(values.clone());
        if let Some(listener) = &*listener {
            listener(&values);
        }
        true
    }

    /// The effective values.
    pub fn values(&self) -> BrokerValues {
        self.values.read().clone()
    }

    /// Sets the listener and calls it immediately. Only the first call has an effect.
    pub fn set_listener(&self, listener: ValuesListener) -> bool {
        let mut slot = self.listener.lock();
        if slot.is_some() {
            return false;
        }
        // A concurrent change waits for the lock, and is delivered after these values.
        listener(&self.values());
        *slot = Some(listener);
        true
    }

    /// Sets the loggers whose levels are described and altered. Only the first call has an effect.
    pub fn set_loggers(&self, loggers: Box<dyn Loggers>) -> bool {
        self.loggers.set(loggers).is_ok()
    }

    /// Sets how listeners reload their certificates. Only the first call has an effect.
    pub fn set_tls_reload(&self, reload: ReloadTls) -> bool {
        self.reload_tls.set(reload).is_ok()
    }

    /// The topic policy in effect for a topic. It is empty if the topic's role is exempt.
    pub fn topic_policy(&self, image: &MetadataImage, topic: &str) -> Arc<TopicPolicy> {
        if allows(image, topic, TopicOperation::ApplyPolicy) {
            Arc::clone(&self.topic_policy.read())
        } else {
            Arc::default()
        }
    }

    /// The process's loggers, if they have been set.
    pub fn loggers(&self) -> Option<&dyn Loggers> {
        self.loggers.get().map(|loggers| &**loggers)
    }

    /// A topic's effective `min.insync.replicas`: its own, the broker's, or else the default for its replica count.
    pub fn min_insync_replicas(&self, image: &MetadataImage, topic: &Arc<str>) -> usize {
        let own = image.config(&ConfigResource::Topic(Arc::clone(topic)), MIN_INSYNC_REPLICAS);
        own.and_then(|value| value.parse().ok()).unwrap_or_else(|| {
            match self.min_insync_replicas.load(Ordering::Relaxed) {
                0 => image.default_min_isr(topic),
                set => set,
            }
        })
    }

    /// All configs, sorted by name.
    pub fn entries(&self) -> &[BrokerConfigEntry] {
        &self.entries
    }

    /// The config of this name.
    pub fn entry(&self, name: &str) -> Option<&BrokerConfigEntry> {
        let at = self.entries.binary_search_by(|entry| entry.name.as_str().cmp(name)).ok()?;
        self.entries.get(at)
    }

    /// Whether a broker config's value must be hidden. An unknown config may be a password, so it is sensitive.
    pub fn is_sensitive(&self, name: &str) -> bool {
        self.entry(name).map_or_else(|| entry_if_set(name).is_none(), |entry| entry.is_sensitive)
    }

    /// The numeric value that a broker config would have with `values`, if it is a number.
    pub(super) fn number(&self, name: &str, values: &BrokerValues) -> Option<i64> {
        let behind = |def: &&TopicConfigDef| def.broker_synonym == Some(name);
        let text = values
            .get(name)
            .or_else(|| self.entry(name)?.value.as_deref())
            .or_else(|| TOPIC_CONFIGS.iter().find(behind).map(|def| def.default));
        text?.parse().ok()
    }

    /// The dynamic configs without an entry: those of [`entry_if_set`], and unknown ones such as a plug-in's.
    pub fn unknown_names<'a>(&self, values: &'a BrokerValues) -> BTreeSet<&'a str> {
        let dynamic = values.layers().filter(|(source, _)| *source != ConfigSource::StaticBroker);
        let names = dynamic.flat_map(|(_, layer)| layer.keys().map(String::as_str));
        names.filter(|name| self.entry(name).is_none()).collect()
    }

    /// Describes the sources of an unknown config. Its value is hidden, because it may be a password.
    pub fn describe_unknown(&self, name: &str, values: &BrokerValues) -> DescribedConfig {
        let synonyms = self.synonyms(name, values);
        DescribedConfig { value: None, source: source_of(&synonyms), synonyms }
    }

    /// A broker config's value and where it comes from.
    pub fn describe(&self, entry: &BrokerConfigEntry, values: &BrokerValues) -> DescribedConfig {
        let set = values
            .layers()
            .filter(|(source, _)| *source != ConfigSource::StaticBroker)
            .find_map(|(_, layer)| layer.get(&entry.name));
        let value = set.or(entry.value.as_ref()).filter(|_| !entry.is_sensitive);
        let synonyms = self.synonyms(&entry.name, values);
        DescribedConfig { value: value.cloned(), source: source_of(&synonyms), synonyms }
    }

    /// A topic config's value and where it comes from.
    pub fn describe_topic(
        &self,
        def: &TopicConfigDef,
        overrides: &TopicOverrides,
        values: &BrokerValues,
    ) -> DescribedConfig {
        let (value, _) = effective(def, overrides, values);
        let mut synonyms = Vec::new();
        if let Some(own) = overrides.get(def.name) {
            let value = Some(own.clone());
            synonyms.push(Synonym { name: def.name.to_owned(), value, source: ConfigSource::DynamicTopic });
        }
        if let Some(name) = def.broker_synonym {
            synonyms.extend(self.synonyms(name, values));
        }
        if let Some(default) = values.topic_default(def.name)
            && let Some(synonym) = synonyms.iter_mut().find(|it| it.source == ConfigSource::Default)
        {
            synonym.value = Some(default.to_owned());
        }
        DescribedConfig { value: Some(value.to_owned()), source: source_of(&synonyms), synonyms }
    }

    /// Lists a broker config's values by source, under its own name and its other units. As in Kafka, entries before
    /// the first one under its own name are omitted.
    pub(super) fn synonyms(&self, name: &str, values: &BrokerValues) -> Vec<Synonym> {
        let own = [name];
        let names = UNITS.iter().find(|units| units.contains(&name)).map_or(&own[..], |units| units);
        let mut found = Vec::new();
        let mut put = |name: &str, value: &str, source| {
            let is_sensitive = self.is_sensitive(name);
            let value = (!is_sensitive).then(|| value.to_owned());
            found.push(Synonym { name: name.to_owned(), value, source });
        };
        for (source, layer) in values.layers().filter(|(source, _)| *source != ConfigSource::StaticBroker) {
            for name in names {
                if let Some(value) = layer.get(*name) {
                    put(name, value, source);
                }
            }
        }
        let entries = || names.iter().filter_map(|name| self.entry(name));
        for entry in entries().filter(|entry| entry.is_static) {
            put(&entry.name, entry.value.as_deref().unwrap_or_default(), ConfigSource::StaticBroker);
        }
        for entry in entries() {
            if let Some(default) = &entry.default {
                put(&entry.name, default, ConfigSource::Default);
            }
        }
        found.into_iter().skip_while(|synonym| synonym.name != name).collect()
    }
}

pub(super) fn source_of(synonyms: &[Synonym]) -> ConfigSource {
    synonyms.first().map_or(ConfigSource::Default, |synonym| synonym.source)
}

/// Adds an entry for each topic config's broker synonym that the server does not list.
fn with_topic_defaults(mut entries: Vec<BrokerConfigEntry>, given: &BrokerValues) -> Vec<BrokerConfigEntry> {
    for def in &*TOPIC_CONFIGS {
        let Some(name) = def.broker_synonym else { continue };
        let allowed = allowed_for_brokers(def, name);
        if let Some(entry) = entries.iter_mut().find(|entry| entry.name == name) {
            entry.dynamic = Some(allowed);
            continue;
        }
        let has_default = SettingDef::find(name).is_none_or(|setting| !setting.default.is_empty());
        let default = has_default.then(|| def.default.to_owned());
        let value = given.get(name);
        entries.push(BrokerConfigEntry {
            name: name.to_owned(),
            is_static: value.is_some(),
            value: value.map(str::to_owned).or_else(|| default.clone()),
            default,
            is_sensitive: false,
            config_type: def.config_type(),
            dynamic: Some(allowed),
            documentation: def.documentation.to_owned(),
        });
    }
    entries
}

/// The allowed values of a topic config's broker synonym.
fn allowed_for_brokers(def: &TopicConfigDef, broker_synonym: &str) -> AllowedValues {
    if broker_synonym == "log.retention.ms" { AllowedValues::BrokerRetentionMs } else { def.allowed }
}

/// The cluster-wide configs that list nodes, with their descriptions.
pub(super) const NODE_LISTS: [(&str, &str); 3] = [
    (
        NODES_DEMOTED_CONFIG,
        "The nodes that lead only if no other in-sync replica can (cluster-wide only). They keep their replicas.",
    ),
    (
        NODES_LEAVING_CONFIG,
        "The nodes to decommission (cluster-wide only). Their partitions are reassigned to other nodes, and \
         then they are removed.",
    ),
    (
        NODES_JOINING_CONFIG,
        "The nodes that have yet to receive their share of replicas (cluster-wide only). The cluster lists \
         new nodes, and nodes that return after being considered lost, until they have it.",
    ),
];

/// Adds the configs accepted for compatibility and the node lists, and sorts by name.
fn with_compatibility_entries(mut entries: Vec<BrokerConfigEntry>) -> Vec<BrokerConfigEntry> {
    for entry in &mut entries {
        entry.dynamic = entry.dynamic.or_else(|| Some(find_if_set(&entry.name)?.1));
    }
    for accepted in accepted_configs() {
        if let Some(entry) = entries.iter_mut().find(|entry| entry.name == accepted.name) {
            entry.dynamic = Some(accepted.allowed);
            continue;
        }
        entries.push(BrokerConfigEntry {
            name: accepted.name.to_owned(),
            value: accepted.default.map(str::to_owned),
            default: accepted.default.map(str::to_owned),
            is_static: false,
            is_sensitive: false,
            config_type: accepted.allowed.config_type(),
            dynamic: Some(accepted.allowed),
            documentation: "Accepted for compatibility with Kafka. Of these configs, only the replication throttle rates have an effect.".to_owned(),
        });
    }
    let cancelled = (MOVES_CANCELLED_CONFIG, "The partitions whose automatic reassignments were cancelled.");
    for (name, documentation) in NODE_LISTS.into_iter().chain([cancelled]) {
        entries.push(BrokerConfigEntry {
            name: name.to_owned(),
            value: Some(String::new()),
            default: Some(String::new()),
            is_static: false,
            is_sensitive: false,
            config_type: ConfigType::List,
            dynamic: (name != MOVES_CANCELLED_CONFIG).then_some(AllowedValues::Nodes),
            documentation: documentation.to_owned(),
        });
    }
    entries.sort_by(|one, other| one.name.cmp(&other.name));
    entries
}
