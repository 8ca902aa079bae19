//! Kafka's dynamic broker configs that a broker accepts even if the server lists no setting for them.
//!
//! The replication throttle rates take effect, and with a bucket so do the rates, the timeouts and
//! `follower.fetch.last.tiered.offset.enable` of remote storage. The others have no effect.
//!
//! Scripts and operators set them together with other configs, so they are validated, stored and described as in Kafka.
//! Security and address configs are not accepted this way, because they must not appear to be in effect.

use super::{AllowedValues, SETTINGS, Scope};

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
    accepted(
        "group.coordinator.cached.buffer.max.bytes",
        Some("1048588"),
        AllowedValues::Int(524_288, i32::MAX),
    ),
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
