//! Kafka's dynamic broker configs that a broker accepts even if the server lists no setting for them.
//!
//! The replication throttle rates take effect, and with a bucket so do the rates, the timeouts and
//! `follower.fetch.last.tiered.offset.enable` of remote storage. The others have no effect.
//!
//! Scripts and operators set them together with other configs, so they are validated, stored and described as in Kafka.
//! A security or address config that has an effect at startup is [refused](super::refused) instead, because it must not
//! appear to be in effect.

use super::listener::{self, listener_entry};
use super::{
    AllowedValues, BrokerConfigEntry, KafkaBrokerConfig, SETTINGS, Scope, UpdateMode, kafka_broker_config,
};

/// A config that is accepted for compatibility.
#[derive(Clone, Copy, Debug)]
pub(super) struct AcceptedConfig {
    /// Kafka's name.
    pub(super) name: &'static str,
    /// Kafka's default; `None` if Kafka shows none.
    pub(super) default: Option<&'static str>,
    /// The values that Kafka accepts.
    pub(super) allowed: AllowedValues,
}

const fn accepted(
    name: &'static str,
    default: Option<&'static str>,
    allowed: AllowedValues,
) -> AcceptedConfig {
    AcceptedConfig { name, default, allowed }
}

const COUNT: AllowedValues = AllowedValues::Int(1, i32::MAX);
const BYTES_PER_SECOND: AllowedValues = AllowedValues::Long(1, i64::MAX);
/// A replication throttle rate. As in Kafka, no default is shown.
const THROTTLE: AllowedValues = AllowedValues::Long(0, i64::MAX);
/// A coordinator's buffer, in bytes.
const BUFFER: AllowedValues = AllowedValues::Int(524_288, i32::MAX);
const SHORT: AllowedValues = AllowedValues::Int(i16::MIN as i32, i16::MAX as i32);
const DOUBLE: AllowedValues = AllowedValues::Double(f64::MIN, f64::MAX);
/// A list of Java classes, which must be empty in Chronik.
const NO_CLASSES: AllowedValues = AllowedValues::ListOf(&[]);

/// The accepted configs. They include the dynamic settings of remote storage, which a server without a bucket omits.
pub(super) fn accepted_configs() -> impl Iterator<Item = AcceptedConfig> {
    SETTINGS
        .iter()
        .filter(|def| def.needs_bucket() && def.scope == Scope::Dynamic && def.topic.is_none())
        .map(|def| accepted(def.name, Some(def.default), def.allowed_values()))
        .chain(WITHOUT_SETTING.iter().copied())
}

/// The accepted configs that are no settings, sorted by name.
const WITHOUT_SETTING: &[AcceptedConfig] = &[
    accepted("background.threads", Some("10"), COUNT),
    accepted("config.providers", Some(""), NO_CLASSES),
    accepted("follower.replication.throttled.rate", None, THROTTLE),
    accepted("group.coordinator.cached.buffer.max.bytes", Some("1048588"), BUFFER),
    accepted("leader.replication.throttled.rate", None, THROTTLE),
    accepted(
        "metric.reporters",
        Some(""),
        AllowedValues::ListOf(&["org.apache.kafka.common.metrics.JmxReporter"]),
    ),
    accepted("num.io.threads", Some("8"), COUNT),
    accepted("remote.log.index.file.cache.total.size.bytes", Some("1073741824"), BYTES_PER_SECOND),
    accepted("remote.log.manager.copier.thread.pool.size", Some("10"), COUNT),
    accepted("remote.log.manager.expiration.thread.pool.size", Some("10"), COUNT),
    accepted("remote.log.manager.follower.thread.pool.size", Some("2"), COUNT),
    accepted("remote.log.reader.threads", Some("10"), COUNT),
    accepted("replica.alter.log.dirs.io.max.bytes.per.second", None, THROTTLE),
    accepted("transaction.partition.verification.enable", Some("true"), AllowedValues::Boolean),
];

/// The configs without effect that DescribeConfigs lists only while they are set, sorted by name.
const IF_SET: &[(&str, AllowedValues)] = &[
    ("group.consumer.assignor.offload.enable", AllowedValues::Boolean),
    ("group.share.assignor.offload.enable", AllowedValues::Boolean),
    ("group.streams.assignor.offload.enable", AllowedValues::Boolean),
    ("sasl.kerberos.kinit.cmd", AllowedValues::Text),
    ("sasl.kerberos.min.time.before.relogin", AllowedValues::Long(i64::MIN, i64::MAX)),
    ("sasl.kerberos.service.name", AllowedValues::Text),
    ("sasl.kerberos.ticket.renew.jitter", DOUBLE),
    ("sasl.kerberos.ticket.renew.window.factor", DOUBLE),
    ("sasl.login.refresh.buffer.seconds", SHORT),
    ("sasl.login.refresh.min.period.seconds", SHORT),
    ("sasl.login.refresh.window.factor", DOUBLE),
    ("sasl.login.refresh.window.jitter", DOUBLE),
    ("share.coordinator.cached.buffer.max.bytes", BUFFER),
    ("ssl.protocol", AllowedValues::Text),
    ("ssl.secure.random.implementation", AllowedValues::Text),
];

/// Finds a config in [`IF_SET`]. Those that Kafka changes only per broker may have a listener's prefix.
pub(super) fn find_if_set(name: &str) -> Option<(&'static KafkaBrokerConfig, AllowedValues)> {
    let setting = listener::split(name).map_or(name, |(_, setting)| setting);
    let (_, allowed) = IF_SET.iter().find(|(known, _)| *known == setting)?;
    let kafka = kafka_broker_config(setting)?;
    (setting == name || kafka.update_mode == UpdateMode::PerBroker).then_some((kafka, *allowed))
}

/// Whether a dynamic config has no effect, and is listed only while it is set.
pub fn is_accepted_if_set(name: &str) -> bool {
    find_if_set(name).is_some()
}

/// The definition of a dynamic config that DescribeConfigs lists only while it is set: that of a listener, or one
/// without effect.
pub fn entry_if_set(name: &str) -> Option<BrokerConfigEntry> {
    let Some((kafka, allowed)) = find_if_set(name) else { return listener_entry(name) };
    Some(BrokerConfigEntry {
        name: name.to_owned(),
        value: None,
        default: kafka.default.map(str::to_owned),
        is_static: false,
        is_sensitive: false,
        config_type: kafka.config_type,
        dynamic: Some(allowed),
        documentation: "Accepted for compatibility; it has no effect.".to_owned(),
    })
}
