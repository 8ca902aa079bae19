//! The broker configs of Apache Kafka 4.4, to distinguish unsupported configs from unknown names.

use std::sync::LazyLock;

use super::ConfigType;

/// Where Kafka can change a broker config at run time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateMode {
    /// Nowhere.
    ReadOnly,
    /// On one broker.
    PerBroker,
    /// On one broker, or as the default of all.
    ClusterWide,
}

/// One of Kafka's broker configs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KafkaBrokerConfig {
    /// Its name.
    pub name: &'static str,
    /// Its type.
    pub config_type: ConfigType,
    /// Its default, if it has one.
    pub default: Option<&'static str>,
    /// Whether Kafka's documentation omits it.
    pub is_internal: bool,
    /// Where Kafka can change it at run time.
    pub update_mode: UpdateMode,
}

/// Every config, sorted by name.
static CONFIGS: LazyLock<Vec<KafkaBrokerConfig>> = LazyLock::new(|| {
    let parse = |line: &'static str| {
        let mut fields = line.split('\t');
        Some(KafkaBrokerConfig {
            name: fields.next()?,
            config_type: config_type(fields.next()?),
            default: Some(fields.next()?).filter(|default| *default != "null"),
            is_internal: fields.next()? == "internal",
            update_mode: match fields.next()? {
                "read-only" => UpdateMode::ReadOnly,
                "per-broker" => UpdateMode::PerBroker,
                "cluster-wide" => UpdateMode::ClusterWide,
                _ => return None,
            },
        })
    };
    include_str!("kafka_broker_configs.tsv").lines().filter_map(parse).collect()
});

fn config_type(kafka_name: &str) -> ConfigType {
    match kafka_name {
        "BOOLEAN" => ConfigType::Boolean,
        "STRING" => ConfigType::String,
        "INT" => ConfigType::Int,
        "SHORT" => ConfigType::Short,
        "LONG" => ConfigType::Long,
        "DOUBLE" => ConfigType::Double,
        "LIST" => ConfigType::List,
        "CLASS" => ConfigType::Class,
        "PASSWORD" => ConfigType::Password,
        _ => ConfigType::Unknown,
    }
}

/// Every name, sorted.
static NAMES: LazyLock<Vec<&str>> = LazyLock::new(|| CONFIGS.iter().map(|config| config.name).collect());

/// The prefix of per-listener configs; the listener's name follows it.
const LISTENER_PREFIX: &str = "listener.name.";

/// Whether Kafka has this broker config, optionally prefixed with a listener name and a SASL mechanism.
pub fn is_kafka_broker_config(name: &str) -> bool {
    let is_known = |name: &str| NAMES.binary_search(&name).is_ok();
    let Some(of_listener) = name.strip_prefix(LISTENER_PREFIX) else { return is_known(name) };
    [2, 3].into_iter().filter_map(|count| of_listener.splitn(count, '.').last()).any(is_known)
}

/// All names, sorted.
pub fn kafka_broker_configs() -> &'static [&'static str] {
    &NAMES
}

/// Kafka's definition of the config with this name.
pub fn kafka_broker_config(name: &str) -> Option<&'static KafkaBrokerConfig> {
    CONFIGS.get(NAMES.binary_search(&name).ok()?)
}

/// Kafka's default for the config with this name.
pub fn kafka_broker_default(name: &str) -> Option<&'static str> {
    kafka_broker_config(name)?.default
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafka_names_are_recognized_with_and_without_a_listener_prefix() {
        assert!(NAMES.is_sorted());
        assert_eq!(NAMES.len(), include_str!("kafka_broker_configs.tsv").lines().count() - 1);
        assert_eq!(
            (kafka_broker_default("num.io.threads"), kafka_broker_default("log.dirs")),
            (Some("8"), None)
        );
        for name in
            ["add.partitions.to.txn.retry.backoff.ms", "num.io.threads", "listener.name.x.ssl.key.password"]
        {
            assert!(is_kafka_broker_config(name), "{name}");
        }
        assert!(is_kafka_broker_config("listener.name.x.scram-sha-256.sasl.jaas.config"));
        assert!(!is_kafka_broker_config("num.io.thread"));
        assert!(!is_kafka_broker_config("listener.name.x.plug.in.setting"));
    }
}
