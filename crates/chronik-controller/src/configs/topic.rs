//! Topic configs: Kafka's names, types, bounds and defaults, and their effect in Chronik.
//!
//! A single table drives CreateTopics validation, DescribeConfigs and the resolution of a topic's effective settings. A
//! value that Chronik cannot honour is rejected with an error that names the config, and is never stored.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use chronik_metadata::{SCHEMA_REGISTRY_MANAGED, UPLOAD_FIRST};

use super::{AllowedValues, BrokerValues, CleanupPolicy, ConfigType, SETTINGS, Settings, list_items, table};

/// A topic's config overrides, by name. Other configs are inherited from the broker.
pub type TopicOverrides = BTreeMap<String, String>;

/// One topic config.
#[derive(Clone, Copy, Debug)]
pub struct TopicConfigDef {
    /// Kafka's name.
    pub name: &'static str,
    /// The broker config that supplies the default.
    pub broker_synonym: Option<&'static str>,
    /// The value if neither the topic nor the broker sets one.
    pub default: &'static str,
    /// The values that Chronik accepts.
    pub allowed: AllowedValues,
    /// The description, in a sentence or two.
    pub documentation: &'static str,
}

const fn own(
    name: &'static str,
    default: &'static str,
    allowed: AllowedValues,
    documentation: &'static str,
) -> TopicConfigDef {
    TopicConfigDef { name, broker_synonym: None, default, allowed, documentation }
}

/// The topic config that allows share groups to use a topic as their dead-letter queue.
pub const DEAD_LETTER_TOPIC_ENABLE: &str = "errors.deadletterqueue.group.enable";

/// The topic config that limits a record in a compressed batch.
pub(super) const RECORD_BYTES_MAX: &str = "max.decompressed.message.bytes";

/// The minimum and the maximum that [`check_topic_constraints`] compares.
pub(super) const COMPACTION_LAGS: [&str; 2] = ["min.compaction.lag.ms", "max.compaction.lag.ms"];

/// Every topic config, by name.
pub static TOPIC_CONFIGS: LazyLock<Vec<TopicConfigDef>> = LazyLock::new(|| {
    let inherited = SETTINGS.iter().filter_map(|setting| {
        let (name, documentation) = setting.topic?;
        let (default, allowed) = (setting.effective_default().leak(), setting.allowed_values());
        Some(TopicConfigDef { name, broker_synonym: Some(setting.name), default, allowed, documentation })
    });
    let mut all: Vec<_> = inherited.chain(OWN_CONFIGS.iter().copied()).collect();
    all.sort_unstable_by_key(|def| def.name);
    all
});

/// The topic configs that override no setting. The others are defined in the rows of their settings.
const OWN_CONFIGS: &[TopicConfigDef] = &[
    own(
        "confluent.key.schema.validation",
        "false",
        AllowedValues::Boolean,
        "Whether each produced key must have a schema id that is registered under its subject.",
    ),
    own(
        "confluent.key.subject.name.strategy",
        "io.confluent.kafka.serializers.subject.TopicNameStrategy",
        super::schemas::STRATEGIES,
        "How the subject of a key is named: after the topic, the record, or both.",
    ),
    own(
        "confluent.schema.validation.context.name",
        "default",
        AllowedValues::Text,
        "A synonym of schema.validation.context.",
    ),
    own(
        "confluent.value.schema.validation",
        "false",
        AllowedValues::Boolean,
        "Whether each produced value must have a schema id that is registered under its subject.",
    ),
    own(
        "confluent.value.subject.name.strategy",
        "io.confluent.kafka.serializers.subject.TopicNameStrategy",
        super::schemas::STRATEGIES,
        "How the subject of a value is named: after the topic, the record, or both.",
    ),
    own(
        super::DELETION_PROTECTION,
        "false",
        AllowedValues::Boolean,
        "Whether requests to delete the topic are rejected.",
    ),
    own(
        DEAD_LETTER_TOPIC_ENABLE,
        "false",
        AllowedValues::Boolean,
        "Whether share groups may use the topic as their dead-letter queue.",
    ),
    own(
        "follower.replication.throttled.replicas",
        "",
        AllowedValues::Replicas,
        "Replicas whose fetching counts against follower.replication.throttled.rate, as partition:broker, or * for all.",
    ),
    own(
        table::TABLE_MODE,
        "off",
        AllowedValues::OneOf(&["off", "bytes", "text", "schema"]),
        "Whether the topic is also an Iceberg table, and how its values become columns. Requires remote.storage.url.",
    ),
    own(
        table::PARTITION_BY,
        "day",
        AllowedValues::OneOf(&["day", "hour", "none"]),
        "How the table is partitioned by the records' timestamps. With upserts, it is not partitioned.",
    ),
    own(
        table::RETENTION,
        "-1",
        AllowedValues::Long(-1, i64::MAX),
        "The age of its newest row at which a file is removed from the table, in milliseconds; -1 keeps all rows.",
    ),
    own(
        table::SNAPSHOT_RETENTION,
        "21600000",
        AllowedValues::Long(0, i64::MAX),
        "How long a superseded snapshot stays readable, in milliseconds. It limits time travel and the duration of queries.",
    ),
    own(
        table::UPSERT,
        "false",
        AllowedValues::Boolean,
        "Whether the table has only the latest record of each key. The default is true for a compacted topic.",
    ),
    own(
        "leader.replication.throttled.replicas",
        "",
        AllowedValues::Replicas,
        "Replicas for which the leader's responses count against leader.replication.throttled.rate, as \
         partition:broker, or * for all.",
    ),
    TopicConfigDef {
        broker_synonym: Some("log.preallocate"),
        ..own(
            "preallocate",
            "false",
            AllowedValues::Boolean,
            "Whether segment files are created at full size. Has no effect: Chronik never does this.",
        )
    },
    own(
        "redpanda.key.schema.id.validation",
        "false",
        AllowedValues::Boolean,
        "A synonym of confluent.key.schema.validation.",
    ),
    own(
        "redpanda.key.subject.name.strategy",
        "TopicNameStrategy",
        super::schemas::STRATEGIES,
        "A synonym of confluent.key.subject.name.strategy.",
    ),
    own(
        "redpanda.value.schema.id.validation",
        "false",
        AllowedValues::Boolean,
        "A synonym of confluent.value.schema.validation.",
    ),
    own(
        "redpanda.value.subject.name.strategy",
        "TopicNameStrategy",
        super::schemas::STRATEGIES,
        "A synonym of confluent.value.subject.name.strategy.",
    ),
    own(
        "remote.log.copy.disable",
        "false",
        AllowedValues::Boolean,
        "Whether a tiered topic's uploads and eviction are suspended. Its remote records stay readable, and its local \
         retention must equal its total retention.",
    ),
    own(
        "remote.log.delete.on.disable",
        "false",
        AllowedValues::Boolean,
        "Must be true to turn remote.storage.enable off, which deletes the records that are only in remote storage.",
    ),
    own(
        "remote.lost.objects.skip",
        "false",
        AllowedValues::Boolean,
        "Whether records are given up if the bucket has lost their object and the leader lacks them. Otherwise consumers \
         wait at these records until the object is put back.",
    ),
    own(
        "remote.storage.enable",
        "false",
        AllowedValues::Boolean,
        "Whether the topic is tiered: its records are uploaded to remote storage, evicted from disk by \
         local.retention.ms and local.retention.bytes, and then read from the bucket. Requires remote.storage.url.",
    ),
    own(
        UPLOAD_FIRST,
        "auto",
        AllowedValues::OneOf(&["auto", "true", "false"]),
        "Whether the topic is uploaded to remote storage at once, and later records of other topics wait for that. It \
         is meant for the topic of a schema registry; \"auto\" selects _schemas and the topic of the cluster's own registry.",
    ),
    own(
        SCHEMA_REGISTRY_MANAGED,
        "false",
        AllowedValues::Boolean,
        "Whether this cluster's schema registry is the only writer of the topic. Only `chronik schema adopt` and \
         `chronik schema release` change it.",
    ),
    own(
        "schema.validation.context",
        ".",
        AllowedValues::Text,
        "The schema registry's context in which the ids of produced records are looked up.",
    ),
    own(
        "schema.validation.payload",
        "false",
        AllowedValues::Boolean,
        "Whether validated keys and values must also decode completely with their schemas.",
    ),
];

impl TopicConfigDef {
    /// The config of this name.
    pub fn find(name: &str) -> Option<&'static Self> {
        TOPIC_CONFIGS.binary_search_by(|def| def.name.cmp(name)).ok().and_then(|at| TOPIC_CONFIGS.get(at))
    }

    /// Its type, for DescribeConfigs.
    pub const fn config_type(&self) -> ConfigType {
        self.allowed.config_type()
    }

    /// Validates a value and returns its canonical form, or an error message for the client.
    pub fn normalize(&self, value: &str) -> Result<String, String> {
        self.allowed.normalize(self.name, value)
    }
}

/// Checks the constraints between a topic's effective configs.
pub fn check_topic_constraints(overrides: &TopicOverrides, broker: &BrokerValues) -> Result<(), String> {
    let [min, max] = COMPACTION_LAGS.map(|name| number::<i64>(name, overrides, broker));
    if max < min {
        return Err(format!(
            "conflict topic config setting min.compaction.lag.ms ({min}) > max.compaction.lag.ms ({max})"
        ));
    }
    Ok(())
}

/// The source of an effective value, with DescribeConfigs' numeric codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigSource {
    /// Set on the topic.
    DynamicTopic = 1,
    /// Set on this broker at run time.
    DynamicBroker = 2,
    /// Set for all brokers at run time.
    DynamicDefaultBroker = 3,
    /// Set at broker startup.
    StaticBroker = 4,
    /// Built in.
    Default = 5,
    /// The level of a logger.
    DynamicBrokerLogger = 6,
    /// Set on a client metrics subscription.
    DynamicClientMetrics = 7,
    /// Set on the group.
    DynamicGroup = 8,
}

/// The effective value of `def` for a topic, and where it comes from.
pub fn effective<'a>(
    def: &TopicConfigDef,
    overrides: &'a TopicOverrides,
    broker: &'a BrokerValues,
) -> (&'a str, ConfigSource)
where
    'static: 'a,
{
    if let Some(value) = overrides.get(def.name) {
        return (value, ConfigSource::DynamicTopic);
    }
    if let Some(found) = def.broker_synonym.and_then(|synonym| broker.find(synonym)) {
        return found;
    }
    let derived =
        broker.topic_default(def.name).or_else(|| table::derived_default(def.name, overrides, broker));
    (derived.unwrap_or(def.default), ConfigSource::Default)
}

/// Parses a config's effective value. Falls back to the default if a value stored by another version does not parse.
pub(super) fn number<T: std::str::FromStr>(
    name: &str,
    overrides: &TopicOverrides,
    broker: &BrokerValues,
) -> T {
    let def = TopicConfigDef::find(name).expect("the name is in the table");
    let (value, _) = effective(def, overrides, broker);
    value
        .trim()
        .parse()
        .or_else(|_| def.default.parse())
        .unwrap_or_else(|_| panic!("the default of {name} does not parse"))
}

/// The settings that topic configs override, with their effective values for a topic. All others have their defaults.
pub fn topic_settings(overrides: &TopicOverrides, broker: &BrokerValues) -> Settings {
    let values = TOPIC_CONFIGS.iter().filter_map(|def| {
        let (name, (value, source)) = (def.broker_synonym?, effective(def, overrides, broker));
        (source != ConfigSource::Default).then(|| (name, value.trim()))
    });
    let mut settings = Settings::default().with(values);
    // An unknown policy must not select the default, which deletes records.
    let policies: String = number("cleanup.policy", overrides, broker);
    let has = |policy: &str| list_items(&policies).any(|item| item == policy);
    settings.log_cleanup_policy = CleanupPolicy { delete: has("delete"), compact: has("compact") };
    settings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configs::CompressionType;

    #[test]
    fn the_table_is_sorted_and_its_defaults_are_valid() {
        assert!(TOPIC_CONFIGS.is_sorted_by(|a, b| a.name < b.name));
        for def in &*TOPIC_CONFIGS {
            assert_eq!(def.normalize(def.default).as_deref(), Ok(def.default), "{}", def.name);
            assert!(TopicConfigDef::find(def.name).is_some());
        }
    }

    #[test]
    fn a_topic_override_takes_precedence_over_the_broker_value() {
        let mut broker = BrokerValues::new();
        broker.insert("log.retention.ms".to_owned(), "5".to_owned());
        let mut topic = TopicOverrides::new();
        assert_eq!(topic_settings(&topic, &broker).log_retention_ms, 5);
        topic.insert("retention.ms".to_owned(), "7".to_owned());
        assert_eq!(topic_settings(&topic, &broker).log_retention_ms, 7);
        assert_eq!(topic_settings(&topic, &broker).log_segment_bytes, 1_073_741_824);
    }

    #[test]
    fn values_are_stored_as_kafka_shows_them() {
        for (name, value, stored) in [
            ("retention.ms", " +55 ", "55"),
            ("unclean.leader.election.enable", "TRUE", "true"),
            ("preallocate", " TRUE", "true"),
            ("local.retention.ms", "-1", "-1"),
            ("local.retention.bytes", "5", "5"),
            ("errors.deadletterqueue.group.enable", "True", "true"),
            ("max.decompressed.message.bytes", " 2147483639", "2147483639"),
            ("remote.copy.lag.ms", "-1", "-1"),
            ("remote.log.copy.disable", "true", "true"),
            ("remote.log.delete.on.disable", "true", "true"),
            ("remote.storage.enable", "false", "false"),
            ("cleanup.policy", " compact , delete,compact", "compact,delete"),
            ("cleanup.policy", "", ""),
            ("compression.type", " gzip", "gzip"),
            ("compression.gzip.level", "-1", "-1"),
            ("min.cleanable.dirty.ratio", "1e-1", "0.1"),
            ("min.cleanable.dirty.ratio", "1", "1.0"),
            ("leader.replication.throttled.replicas", "0:1, 1:2", "0:1,1:2"),
            ("follower.replication.throttled.replicas", "*", "*"),
        ] {
            let normalized = TopicConfigDef::find(name).unwrap().normalize(value);
            assert_eq!(normalized.as_deref(), Ok(stored), "{name}");
        }
    }

    #[test]
    fn invalid_values_are_rejected_with_the_config_name() {
        for (name, value, why) in [
            ("retention.ms", "soon", "Not a number of type LONG"),
            ("retention.ms", "", "Not a number of type LONG"),
            ("retention.ms", "-2", "Value must be at least -1"),
            ("segment.bytes", "1024", "Value must be at least 1048576"),
            ("segment.bytes", "99999999999", "Not a number of type INT"),
            ("cleanup.policy", "shred", "String must be one of: compact, delete"),
            ("cleanup.policy", "Compact", "String must be one of: compact, delete"),
            ("compression.type", "GZIP", "String must be one of: uncompressed, "),
            ("compression.gzip.level", "0", "Value must be between 1 and 9 or equal to -1"),
            ("compression.lz4.level", "18", "Value must be no more than 17"),
            ("message.timestamp.type", "Whenever", "String must be one of: CreateTime, LogAppendTime"),
            ("max.decompressed.message.bytes", "0", "Value must be at least 1"),
            ("remote.copy.lag.bytes", "-2", "Value must be at least -1"),
            ("local.retention.ms", "-3", "Value must be at least -2"),
            ("min.cleanable.dirty.ratio", "1.5", "Value must be no more than 1"),
            ("min.cleanable.dirty.ratio", "NaN", "Not a number of type DOUBLE"),
            ("unclean.leader.election.enable", "maybe", "either true or false"),
            ("leader.replication.throttled.replicas", "none", "partition:broker"),
            ("leader.replication.throttled.replicas", "0:1,*", "partition:broker"),
        ] {
            let error = TopicConfigDef::find(name).unwrap().normalize(value).unwrap_err();
            assert!(error.contains(name) && error.contains(value) && error.contains(why), "{error}");
        }
        for value in ["compact,", ","] {
            let error = TopicConfigDef::find("cleanup.policy").unwrap().normalize(value).unwrap_err();
            assert!(error.contains("cleanup.policy"), "{error}");
        }
    }

    #[test]
    fn the_minimum_compaction_lag_cannot_exceed_the_maximum() {
        let mut broker = BrokerValues::new();
        let mut topic = TopicOverrides::from([("min.compaction.lag.ms".to_owned(), "10".to_owned())]);
        assert_eq!(check_topic_constraints(&topic, &broker), Ok(()));
        topic.insert("max.compaction.lag.ms".to_owned(), "9".to_owned());
        let error = check_topic_constraints(&topic, &broker).unwrap_err();
        assert!(error.contains("min.compaction.lag.ms (10) > max.compaction.lag.ms (9)"), "{error}");
        // The broker's value applies if the topic sets none.
        topic.remove("max.compaction.lag.ms");
        broker.insert("log.cleaner.max.compaction.lag.ms".to_owned(), "5".to_owned());
        assert!(check_topic_constraints(&topic, &broker).is_err());
    }

    #[test]
    fn string_values_resolve_to_typed_settings() {
        let with = |name: &str, value: &str| {
            let topic = TopicOverrides::from([(name.to_owned(), value.to_owned())]);
            topic_settings(&topic, &BrokerValues::new())
        };
        for (value, delete, compact) in [
            ("delete", true, false),
            ("compact", false, true),
            ("compact,delete", true, true),
            ("", false, false),
        ] {
            assert_eq!(with("cleanup.policy", value).log_cleanup_policy, CleanupPolicy { delete, compact });
        }
        for (value, expected) in [
            ("producer", CompressionType::Producer),
            ("uncompressed", CompressionType::Uncompressed),
            ("gzip", CompressionType::Gzip),
            ("snappy", CompressionType::Snappy),
            ("lz4", CompressionType::Lz4),
            ("zstd", CompressionType::Zstd),
        ] {
            assert_eq!(with("compression.type", value).compression_type, expected);
        }
    }
}
