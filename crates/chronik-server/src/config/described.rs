//! Gives the configs that DescribeConfigs returns the form that they have in Kafka.
//!
//! Tools parse these values by Kafka's types, and do not expect null where Kafka has a default. The values are still
//! those in effect here, so some defaults differ from Kafka's.

use chronik_broker::config::{
    Authorization, BrokerConfigEntry, ConfigType, TOPIC_CONFIGS, configured_dir, kafka_broker_config,
    kafka_broker_default,
};
use chronik_config::{ClientAuth, SettingDef};
use chronik_security::Mechanism;

use super::Config;
use super::listeners::LISTENER_SETTINGS;
use super::secured::AUTHORIZERS;

const PROTOCOL_MAP: &str = "listener.security.protocol.map";

impl Config {
    /// Adds the Kafka settings that were given but have no entry, and converts all entries to Kafka's form.
    pub(super) fn in_kafkas_form(&self, mut entries: Vec<BrokerConfigEntry>) -> Vec<BrokerConfigEntry> {
        let node_id = self.node_id.to_string();
        let listeners = LISTENER_SETTINGS.iter().filter_map(|name| {
            Some((*name, self.values.kafka_listeners(name)?, "Defines this node's listeners."))
        });
        // An ignored default of a topic config is left out, because topics would appear to inherit it.
        let ignored = self
            .values
            .ignored()
            .iter()
            .filter(|(name, _)| TOPIC_CONFIGS.iter().all(|def| def.broker_synonym != Some(name.as_str())))
            .map(|(name, value)| {
                (name.as_str(), value.as_str(), "Accepted for compatibility; it has no effect.")
            });
        let protocols = self.protocol_map();
        let given = [("broker.id", node_id.as_str(), "The same as node.id.")]
            .into_iter()
            .chain(protocols.iter().map(|map| (PROTOCOL_MAP, map.as_str(), "The protocol of each listener.")))
            .chain(listeners)
            .chain(ignored);
        for (name, value, documentation) in given {
            if entries.iter().all(|entry| entry.name != name) {
                entries.push(static_entry(name, value, documentation));
            }
        }
        entries.extend(self.listener_claim_entries());
        for entry in &mut entries {
            self.convert(entry);
        }
        entries
    }

    /// The listeners' real protocols, if Chronik's own settings make them differ from what Kafka's would mean.
    fn protocol_map(&self) -> Option<String> {
        let (listeners, kafka) = (self.all_listener_settings().ok()?, self.values.listeners());
        let map: Vec<String> = listeners.iter().map(|it| format!("{}:{}", it.shown, it.protocol())).collect();
        listeners.iter().any(|it| kafka.protocol(&it.shown) != Some(it.protocol())).then(|| map.join(","))
    }

    /// The value in effect, if the node has derived or limited it after the sources were read.
    pub(super) fn actual_value(&self, spec: &SettingDef, kafka_port: u16) -> Option<String> {
        Some(match spec.name {
            "data.dir" => configured_dir(&self.data_dir).display().to_string(),
            "kafka.port" => kafka_port.to_string(),
            "raft.port" => self.own_address.as_ref().map(|_| self.raft_port)?.to_string(),
            "advertise" => self.advertise.as_ref()?.to_string(),
            "security" => self.security_mode().as_str().to_owned(),
            "num.replica.fetchers" => self.replica_fetchers().to_string(),
            "share.coordinator.state.topic.segment.bytes" => self.share_state_segment_bytes().to_string(),
            _ => return None,
        })
    }

    fn convert(&self, entry: &mut BrokerConfigEntry) {
        let Some(kafka) = kafka_broker_config(&entry.name) else { return };
        if entry.is_sensitive {
            return;
        }
        // A setting that accepts larger numbers than Kafka's keeps its wider type.
        if entry.config_type != ConfigType::Long {
            entry.config_type = kafka.config_type;
        }
        if entry.default.is_none() {
            entry.default = self.derived_default(&entry.name).or_else(|| kafka.default.map(str::to_owned));
        }
        if entry.value.is_none() {
            entry.value.clone_from(&entry.default);
        }
        if entry.config_type == ConfigType::Double {
            for text in entry.value.iter_mut().chain(&mut entry.default) {
                *text = text.replace('e', "E");
            }
        }
    }

    /// The default of a setting that depends on other settings or on the machine.
    fn derived_default(&self, name: &str) -> Option<String> {
        let text = match name {
            "authorizer.class.name" if self.security_config().authorization != Authorization::Off => {
                AUTHORIZERS[0]
            }
            // It lacks a default only if `server.properties` has emptied it.
            "errors.deadletterqueue.topic.name.prefix" => "",
            "num.network.threads" => return Some(self.network_threads().to_string()),
            "num.replica.fetchers" => return Some(self.default_replica_fetchers().to_string()),
            "sasl.enabled.mechanisms" => {
                let listeners = self.listener_settings().ok()?;
                let is_offered =
                    |it: &Mechanism| listeners.iter().any(|listener| listener.offered().contains(it));
                let names: Vec<&str> =
                    Mechanism::ALL.into_iter().filter(is_offered).map(Mechanism::name).collect();
                return Some(names.join(","));
            }
            "ssl.client.auth" => {
                let tls = self.listener_settings().ok()?.into_iter().find_map(|listener| listener.tls);
                tls.map_or(ClientAuth::None, |tls| tls.client_auth).as_str()
            }
            _ => return None,
        };
        Some(text.to_owned())
    }
}

/// An entry for one of Kafka's settings. As in Kafka, the value is hidden if it is a password or its type is unknown.
pub(super) fn static_entry(name: &str, value: &str, documentation: &str) -> BrokerConfigEntry {
    let config_type = kafka_broker_config(name).map_or(ConfigType::Unknown, |kafka| kafka.config_type);
    let is_sensitive = matches!(config_type, ConfigType::Password | ConfigType::Unknown);
    BrokerConfigEntry {
        name: name.to_owned(),
        value: (!is_sensitive).then(|| value.to_owned()),
        default: kafka_broker_default(name).map(str::to_owned),
        is_static: true,
        is_sensitive,
        config_type,
        dynamic: None,
        documentation: documentation.to_owned(),
    }
}
