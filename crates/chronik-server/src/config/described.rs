//! Gives the configs that DescribeConfigs returns the form that they have in Kafka.
//!
//! Tools parse these values by Kafka's types, and do not expect null where Kafka has a default. The values are still
//! those in effect here, so some defaults differ from Kafka's.

use chronik_broker::config::{
    Authorization, BrokerConfigEntry, ConfigType, TOPIC_CONFIGS, kafka_broker_config, kafka_broker_default,
};
use chronik_config::SecurityMode;

use super::Config;
use super::listeners::LISTENER_SETTINGS;
use super::secured::AUTHORIZERS;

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
        let given = [("broker.id", node_id.as_str(), "The same as node.id.")]
            .into_iter()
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
            "sasl.enabled.mechanisms" if self.security_mode() == SecurityMode::Off => "",
            "sasl.enabled.mechanisms" => "SCRAM-SHA-512,SCRAM-SHA-256",
            "ssl.client.auth" if self.tls_client_ca.is_some() => "required",
            "ssl.client.auth" => "none",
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
