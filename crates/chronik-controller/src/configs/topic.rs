//! Topic configs: Kafka's names, types, bounds and defaults, and their effect in Chronik.
//!
//! A single table drives CreateTopics validation, DescribeConfigs and the resolution of a topic's effective settings. A
//! value that Chronik cannot honour is rejected with an error that names the config, and is never stored.

use std::collections::BTreeMap;

use chronik_metadata::{SCHEMA_REGISTRY_MANAGED, UPLOAD_FIRST};
use chronik_protocol::records::Compression;

use super::{AllowedValues, BrokerValues, ConfigType};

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

macro_rules! def {
    ($name:expr, $synonym:expr, $default:literal, $allowed:expr, $documentation:literal) => {
        TopicConfigDef {
            name: $name,
            broker_synonym: $synonym,
            default: $default,
            allowed: $allowed,
            documentation: $documentation,
        }
    };
}

/// The topic config that allows share groups to use a topic as their dead-letter queue.
pub const DEAD_LETTER_TOPIC_ENABLE: &str = "errors.deadletterqueue.group.enable";

/// The topic config that limits a record in a compressed batch.
pub(super) const RECORD_BYTES_MAX: &str = "max.decompressed.message.bytes";

/// The minimum and the maximum that [`check_topic_constraints`] compares.
pub(super) const COMPACTION_LAGS: [&str; 2] = ["min.compaction.lag.ms", "max.compaction.lag.ms"];

/// Every topic config, by name.
pub const TOPIC_CONFIGS: &[TopicConfigDef] = &[
    def!(
        "cleanup.policy",
        Some("log.cleanup.policy"),
        "delete",
        AllowedValues::ListOf(&["compact", "delete"]),
        "The retention policy: \"delete\" removes whole segments by age and size, and \"compact\" keeps the \
         latest record of each key. Both can be combined; an empty list keeps everything."
    ),
    def!(
        "compression.gzip.level",
        Some("compression.gzip.level"),
        "-1",
        AllowedValues::GzipLevel,
        "The gzip level that the broker uses when compression.type makes it recompress; -1 is gzip's own default."
    ),
    def!(
        "compression.lz4.level",
        Some("compression.lz4.level"),
        "9",
        AllowedValues::Int(1, 17),
        "The lz4 level for when compression.type makes the broker recompress. Has no effect: Chronik has a \
         single lz4 level."
    ),
    def!(
        "compression.type",
        Some("compression.type"),
        "producer",
        AllowedValues::OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        "The codec in which batches are stored: \"producer\" keeps what the producer chose, \"uncompressed\" stores \
         without compression."
    ),
    def!(
        "compression.zstd.level",
        Some("compression.zstd.level"),
        "3",
        AllowedValues::Int(-131_072, 22),
        "The zstd level that the broker uses when compression.type makes it recompress."
    ),
    def!(
        "confluent.key.schema.validation",
        None,
        "false",
        AllowedValues::Boolean,
        "Whether each produced key must have a schema id that is registered under its subject."
    ),
    def!(
        "confluent.key.subject.name.strategy",
        None,
        "io.confluent.kafka.serializers.subject.TopicNameStrategy",
        super::schemas::STRATEGIES,
        "How the subject of a key is named: after the topic, the record, or both."
    ),
    def!(
        "confluent.schema.validation.context.name",
        None,
        "default",
        AllowedValues::Text,
        "A synonym of schema.validation.context."
    ),
    def!(
        "confluent.value.schema.validation",
        None,
        "false",
        AllowedValues::Boolean,
        "Whether each produced value must have a schema id that is registered under its subject."
    ),
    def!(
        "confluent.value.subject.name.strategy",
        None,
        "io.confluent.kafka.serializers.subject.TopicNameStrategy",
        super::schemas::STRATEGIES,
        "How the subject of a value is named: after the topic, the record, or both."
    ),
    def!(
        "delete.retention.ms",
        Some("log.cleaner.delete.retention.ms"),
        "86400000",
        AllowedValues::Long(0, i64::MAX),
        "How long a compacted topic keeps tombstones, in milliseconds."
    ),
    def!(
        super::DELETION_PROTECTION,
        None,
        "false",
        AllowedValues::Boolean,
        "Whether requests to delete the topic are rejected."
    ),
    def!(
        DEAD_LETTER_TOPIC_ENABLE,
        None,
        "false",
        AllowedValues::Boolean,
        "Whether share groups may use the topic as their dead-letter queue."
    ),
    def!(
        "file.delete.delay.ms",
        Some("log.segment.delete.delay.ms"),
        "60000",
        AllowedValues::Long(0, i64::MAX),
        "How long the renamed files of a deleted segment stay on disk, in milliseconds."
    ),
    def!(
        "flush.messages",
        Some("log.flush.interval.messages"),
        "9223372036854775807",
        AllowedValues::Long(1, i64::MAX),
        "The number of records after which the log is synced to disk before they are acknowledged; 1 syncs \
         every batch."
    ),
    def!(
        "flush.ms",
        Some("log.flush.interval.ms"),
        "9223372036854775807",
        AllowedValues::Long(0, i64::MAX),
        "The longest time that a record stays unsynced, in milliseconds."
    ),
    def!(
        "follower.replication.throttled.replicas",
        None,
        "",
        AllowedValues::Replicas,
        "Replicas whose fetching counts against follower.replication.throttled.rate, as partition:broker, or * for all."
    ),
    def!(
        "index.interval.bytes",
        Some("log.index.interval.bytes"),
        "4096",
        AllowedValues::Int(0, i32::MAX),
        "The number of log bytes between two offset index entries."
    ),
    def!(
        "leader.replication.throttled.replicas",
        None,
        "",
        AllowedValues::Replicas,
        "Replicas for which the leader's responses count against leader.replication.throttled.rate, as \
         partition:broker, or * for all."
    ),
    def!(
        "local.retention.bytes",
        Some("log.local.retention.bytes"),
        "-2",
        AllowedValues::Long(-2, i64::MAX),
        "The size of a tiered partition on disk before its oldest uploaded segments are evicted, in bytes; -2 means \
         retention.bytes, and -1 no limit."
    ),
    def!(
        "local.retention.ms",
        Some("log.local.retention.ms"),
        "-2",
        AllowedValues::Long(-2, i64::MAX),
        "The age at which a tiered topic's uploaded segments are evicted from disk, in milliseconds; -2 means \
         retention.ms, and -1 no limit."
    ),
    def!(
        "max.compaction.lag.ms",
        Some("log.cleaner.max.compaction.lag.ms"),
        "9223372036854775807",
        AllowedValues::Long(1, i64::MAX),
        "The maximum time that a record of a compacted topic stays ineligible for compaction, in milliseconds."
    ),
    def!(
        RECORD_BYTES_MAX,
        Some(RECORD_BYTES_MAX),
        "2147483639",
        AllowedValues::Int(1, 2_147_483_639),
        "The largest record that a compressed batch may contain, in bytes after decompression."
    ),
    def!(
        "max.message.bytes",
        Some("message.max.bytes"),
        "1048588",
        AllowedValues::Int(0, i32::MAX),
        "The maximum size of a record batch as stored, in bytes."
    ),
    def!(
        "message.timestamp.after.max.ms",
        Some("log.message.timestamp.after.max.ms"),
        "3600000",
        AllowedValues::Long(0, i64::MAX),
        "How far a producer's timestamp may be ahead of the broker's clock, in milliseconds."
    ),
    def!(
        "message.timestamp.before.max.ms",
        Some("log.message.timestamp.before.max.ms"),
        "9223372036854775807",
        AllowedValues::Long(0, i64::MAX),
        "How far a producer's timestamp may be behind the broker's clock, in milliseconds."
    ),
    def!(
        "message.timestamp.type",
        Some("log.message.timestamp.type"),
        "CreateTime",
        AllowedValues::OneOf(&["CreateTime", "LogAppendTime"]),
        "Whether record timestamps come from the producer (CreateTime) or the broker (LogAppendTime)."
    ),
    def!(
        "min.cleanable.dirty.ratio",
        Some("log.cleaner.min.cleanable.ratio"),
        "0.5",
        AllowedValues::Double(0.0, 1.0),
        "The share of a compacted log that must be uncompacted before it is compacted again."
    ),
    def!(
        "min.compaction.lag.ms",
        Some("log.cleaner.min.compaction.lag.ms"),
        "0",
        AllowedValues::Long(0, i64::MAX),
        "The minimum time that a record of a compacted topic stays uncompacted, in milliseconds."
    ),
    def!(
        "min.insync.replicas",
        Some("min.insync.replicas"),
        "1",
        AllowedValues::Int(1, i32::MAX),
        "How many replicas must be in sync for a produce with acks=all to be accepted."
    ),
    def!(
        "preallocate",
        Some("log.preallocate"),
        "false",
        AllowedValues::Boolean,
        "Whether segment files are created at full size. Has no effect: Chronik never does this."
    ),
    def!(
        "redpanda.key.schema.id.validation",
        None,
        "false",
        AllowedValues::Boolean,
        "A synonym of confluent.key.schema.validation."
    ),
    def!(
        "redpanda.key.subject.name.strategy",
        None,
        "TopicNameStrategy",
        super::schemas::STRATEGIES,
        "A synonym of confluent.key.subject.name.strategy."
    ),
    def!(
        "redpanda.value.schema.id.validation",
        None,
        "false",
        AllowedValues::Boolean,
        "A synonym of confluent.value.schema.validation."
    ),
    def!(
        "redpanda.value.subject.name.strategy",
        None,
        "TopicNameStrategy",
        super::schemas::STRATEGIES,
        "A synonym of confluent.value.subject.name.strategy."
    ),
    def!(
        "remote.backup.enable",
        Some("log.remote.backup.enable"),
        "true",
        AllowedValues::Boolean,
        "Whether the topic is uploaded to remote storage for a restore, even if it is not tiered."
    ),
    def!(
        "remote.copy.lag.bytes",
        Some("log.remote.copy.lag.bytes"),
        "-1",
        AllowedValues::Long(-1, i64::MAX),
        "Postpones a tiered topic's uploads until this many bytes follow a segment, or remote.copy.lag.ms has passed; \
         0 means no delay, and -1 local.retention.bytes."
    ),
    def!(
        "remote.copy.lag.ms",
        Some("log.remote.copy.lag.ms"),
        "0",
        AllowedValues::Long(-1, i64::MAX),
        "Postpones a tiered topic's uploads until a segment has this age in milliseconds, or remote.copy.lag.bytes \
         follow it; 0 means no delay, and -1 local.retention.ms."
    ),
    def!(
        "remote.log.copy.disable",
        None,
        "false",
        AllowedValues::Boolean,
        "Whether a tiered topic's uploads and eviction are suspended. Its remote records stay readable, and its local \
         retention must equal its total retention."
    ),
    def!(
        "remote.log.delete.on.disable",
        None,
        "false",
        AllowedValues::Boolean,
        "Must be true to turn remote.storage.enable off, which deletes the records that are only in remote storage."
    ),
    def!(
        "remote.lost.objects.skip",
        None,
        "false",
        AllowedValues::Boolean,
        "Whether records are given up if the bucket has lost their object and the leader lacks them. Otherwise consumers \
         wait at these records until the object is put back."
    ),
    def!(
        "remote.storage.enable",
        None,
        "false",
        AllowedValues::Boolean,
        "Whether the topic is tiered: its records are uploaded to remote storage, evicted from disk by \
         local.retention.ms and local.retention.bytes, and then read from the bucket. Requires remote.storage.url."
    ),
    def!(
        UPLOAD_FIRST,
        None,
        "auto",
        AllowedValues::OneOf(&["auto", "true", "false"]),
        "Whether the topic is uploaded to remote storage at once, and later records of other topics wait for that. It \
         is meant for the topic of a schema registry; \"auto\" selects _schemas and the topic of the cluster's own registry."
    ),
    def!(
        "retention.bytes",
        Some("log.retention.bytes"),
        "-1",
        AllowedValues::Long(i64::MIN, i64::MAX),
        "The maximum size of a partition before its oldest segments are deleted, in bytes; negative means no limit."
    ),
    def!(
        "retention.ms",
        Some("log.retention.ms"),
        "604800000",
        AllowedValues::Long(-1, i64::MAX),
        "The maximum age of records before their segments are deleted, in milliseconds; -1 means no limit."
    ),
    def!(
        SCHEMA_REGISTRY_MANAGED,
        None,
        "false",
        AllowedValues::Boolean,
        "Whether this cluster's schema registry is the only writer of the topic. Only `chronik schema adopt` and \
         `chronik schema release` change it."
    ),
    def!(
        "schema.validation.context",
        None,
        ".",
        AllowedValues::Text,
        "The schema registry's context in which the ids of produced records are looked up."
    ),
    def!(
        "schema.validation.payload",
        None,
        "false",
        AllowedValues::Boolean,
        "Whether validated keys and values must also decode completely with their schemas."
    ),
    def!(
        "segment.bytes",
        Some("log.segment.bytes"),
        "1073741824",
        AllowedValues::Int(1_048_576, i32::MAX),
        "The size at which a new segment is rolled, in bytes."
    ),
    def!(
        "segment.index.bytes",
        Some("log.index.size.max.bytes"),
        "10485760",
        AllowedValues::Int(4, i32::MAX),
        "The offset index size at which a new segment is rolled, in bytes."
    ),
    def!(
        "segment.jitter.ms",
        Some("log.roll.jitter.ms"),
        "0",
        AllowedValues::Long(0, i64::MAX),
        "The maximum random jitter subtracted from segment.ms, in milliseconds."
    ),
    def!(
        "segment.ms",
        Some("log.roll.ms"),
        "604800000",
        AllowedValues::Long(1, i64::MAX),
        "The age at which a new segment is rolled, in milliseconds."
    ),
    def!(
        "unclean.leader.election.enable",
        Some("unclean.leader.election.enable"),
        "false",
        AllowedValues::Boolean,
        "Whether a replica outside the ISR may be elected leader as a last resort, which can lose records."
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
    (def.default, ConfigSource::Default)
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

/// A topic's effective configs, parsed into typed values.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "each field is the Kafka config of that name")]
pub struct TopicSettings {
    pub cleanup_policy: TopicCleanup,
    pub compression_gzip_level: i32,
    pub compression_lz4_level: i32,
    pub compression_type: TopicCompression,
    pub compression_zstd_level: i32,
    pub delete_retention_ms: i64,
    pub file_delete_delay_ms: i64,
    pub flush_messages: i64,
    pub flush_ms: i64,
    pub index_interval_bytes: i32,
    pub max_compaction_lag_ms: i64,
    pub max_decompressed_message_bytes: i32,
    pub max_message_bytes: i32,
    pub message_timestamp_after_max_ms: i64,
    pub message_timestamp_before_max_ms: i64,
    /// `message.timestamp.type`.
    pub log_append_time: bool,
    pub min_cleanable_dirty_ratio: f64,
    pub min_compaction_lag_ms: i64,
    pub min_insync_replicas: i32,
    pub retention_bytes: i64,
    pub retention_ms: i64,
    pub segment_bytes: i32,
    pub segment_index_bytes: i32,
    pub segment_jitter_ms: i64,
    pub segment_ms: i64,
    pub unclean_leader_election_enable: bool,
}

/// `cleanup.policy`. If neither flag is set, all records are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicCleanup {
    /// Segments beyond the retention limits are deleted.
    pub delete: bool,
    /// The last record of each key is kept.
    pub compact: bool,
}

/// `compression.type`: how a topic's batches are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicCompression {
    /// As the producer compressed them.
    Producer,
    /// With this codec, [`Compression::None`] for none.
    Codec(Compression),
}

impl TopicSettings {
    /// The effective settings of a topic with these overrides on a broker with these values.
    pub fn resolve(overrides: &TopicOverrides, broker: &BrokerValues) -> Self {
        let text = |name: &str| -> String { number(name, overrides, broker) };
        let timestamp_type = text("message.timestamp.type");
        let cleanup = text("cleanup.policy");
        let has_policy = |policy: &str| cleanup.split(',').any(|item| item.trim() == policy);
        let compression_type = text("compression.type");
        Self {
            cleanup_policy: TopicCleanup { delete: has_policy("delete"), compact: has_policy("compact") },
            compression_gzip_level: number("compression.gzip.level", overrides, broker),
            compression_lz4_level: number("compression.lz4.level", overrides, broker),
            compression_type: match compression_type.as_str() {
                "uncompressed" => TopicCompression::Codec(Compression::None),
                name => {
                    Compression::from_name(name).map_or(TopicCompression::Producer, TopicCompression::Codec)
                }
            },
            compression_zstd_level: number("compression.zstd.level", overrides, broker),
            delete_retention_ms: number("delete.retention.ms", overrides, broker),
            file_delete_delay_ms: number("file.delete.delay.ms", overrides, broker),
            flush_messages: number("flush.messages", overrides, broker),
            flush_ms: number("flush.ms", overrides, broker),
            index_interval_bytes: number("index.interval.bytes", overrides, broker),
            max_compaction_lag_ms: number("max.compaction.lag.ms", overrides, broker),
            max_decompressed_message_bytes: number(RECORD_BYTES_MAX, overrides, broker),
            max_message_bytes: number("max.message.bytes", overrides, broker),
            message_timestamp_after_max_ms: number("message.timestamp.after.max.ms", overrides, broker),
            message_timestamp_before_max_ms: number("message.timestamp.before.max.ms", overrides, broker),
            log_append_time: timestamp_type == "LogAppendTime",
            min_cleanable_dirty_ratio: number("min.cleanable.dirty.ratio", overrides, broker),
            min_compaction_lag_ms: number("min.compaction.lag.ms", overrides, broker),
            min_insync_replicas: number("min.insync.replicas", overrides, broker),
            retention_bytes: number("retention.bytes", overrides, broker),
            retention_ms: number("retention.ms", overrides, broker),
            segment_bytes: number("segment.bytes", overrides, broker),
            segment_index_bytes: number("segment.index.bytes", overrides, broker),
            segment_jitter_ms: number("segment.jitter.ms", overrides, broker),
            segment_ms: number("segment.ms", overrides, broker),
            unclean_leader_election_enable: number("unclean.leader.election.enable", overrides, broker),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sorted_and_its_defaults_are_valid() {
        assert!(TOPIC_CONFIGS.is_sorted_by(|a, b| a.name < b.name));
        for def in TOPIC_CONFIGS {
            assert_eq!(def.normalize(def.default).as_deref(), Ok(def.default), "{}", def.name);
            assert!(TopicConfigDef::find(def.name).is_some());
        }
    }

    #[test]
    fn a_topic_override_takes_precedence_over_the_broker_value() {
        let mut broker = BrokerValues::new();
        broker.insert("log.retention.ms".to_owned(), "5".to_owned());
        let mut topic = TopicOverrides::new();
        assert_eq!(TopicSettings::resolve(&topic, &broker).retention_ms, 5);
        topic.insert("retention.ms".to_owned(), "7".to_owned());
        assert_eq!(TopicSettings::resolve(&topic, &broker).retention_ms, 7);
        assert_eq!(TopicSettings::resolve(&topic, &broker).segment_bytes, 1_073_741_824);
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
            TopicSettings::resolve(&topic, &BrokerValues::new())
        };
        for (value, delete, compact) in [
            ("delete", true, false),
            ("compact", false, true),
            ("compact,delete", true, true),
            ("", false, false),
        ] {
            assert_eq!(with("cleanup.policy", value).cleanup_policy, TopicCleanup { delete, compact });
        }
        for (value, expected) in [
            ("producer", TopicCompression::Producer),
            ("uncompressed", TopicCompression::Codec(Compression::None)),
            ("gzip", TopicCompression::Codec(Compression::Gzip)),
            ("snappy", TopicCompression::Codec(Compression::Snappy)),
            ("lz4", TopicCompression::Codec(Compression::Lz4)),
            ("zstd", TopicCompression::Codec(Compression::Zstd)),
        ] {
            assert_eq!(with("compression.type", value).compression_type, expected);
        }
    }
}
