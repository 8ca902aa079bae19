//! Topic, group and broker configs: definitions, effective values and validation of changes.
//!
//! Dynamic configs are stored in the metadata log, except for log levels. The precedence is: topic, this broker, all
//! brokers, startup setting, default.

mod accepted;
mod broker;
mod broker_rules;
mod change;
mod client_metrics;
mod conditions;
mod group;
pub mod group_configs;
mod ignored;
mod kafka_names;
mod listener;
mod loggers;
mod managed;
pub mod mirrored;
mod protection;
mod refused;
mod remote;
mod remote_rules;
mod schemas;
mod scopes;
mod table;
mod topic;
mod topic_policy;
mod values;

pub use accepted::{entry_if_set, is_accepted_if_set};
pub use broker::{BrokerConfigEntry, BrokerConfigs, DescribedConfig, Synonym, ValuesListener};
pub use broker_rules::BrokerRule;
pub use change::{ConfigChange, ConfigRequest, PlannedConfigs};
pub use chronik_config::*;
pub use chronik_metadata::{DELETION_PROTECTION, UPLOAD_FIRST};
pub use client_metrics::{PUSH_INTERVAL_MS, SUBSCRIPTION_CONFIGS, Subscription};
pub use conditions::is_condition;
pub use group::{CONFIGURED_GROUPS_MAX, GroupCapacity, GroupConfigDef};
pub use group_configs::GROUP_CONFIGS;
pub use kafka_names::{
    KafkaBrokerConfig, UpdateMode, is_kafka_broker_config, kafka_broker_config, kafka_broker_configs,
    kafka_broker_default,
};
pub use listener::ReloadTls;
pub use loggers::{LogLevel, Loggers, ROOT_LOGGER};
pub use managed::check_unmanaged;
pub(crate) use managed::is_safe_change;
pub(crate) use protection::check_protection_support;
pub use remote::{RemoteSettings, TimeAndSize};
pub(crate) use remote_rules::check_remote_constraints;
pub use remote_rules::is_tiered_and_compacted;
pub(crate) use schemas::check_schema_support;
pub use schemas::{SchemaRules, SubjectStrategy, VALIDATION_SWITCHES, enables_validation, needs_registry};
pub(crate) use scopes::{BALANCE_ENABLED, check_config_support};
pub use scopes::{COPY_DIR, check_cordoned, configured_dir, is_read_by_controller};
pub(crate) use table::check_table_constraints;
pub use table::{TABLE_MODE, TableSettings, table_conflicts};
pub use topic::{
    ConfigSource, DEAD_LETTER_TOPIC_ENABLE, TOPIC_CONFIGS, TopicConfigDef, TopicOverrides,
    check_topic_constraints, effective, topic_settings,
};
pub use topic_policy::TopicPolicy;
pub use values::BrokerValues;

/// The minimum ISR size for `acks=all`. The topic config and its broker default share this name.
pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// The broker config that lets a share group create its dead-letter queue.
pub const DEAD_LETTER_AUTO_CREATE: &str = "errors.deadletterqueue.auto.create.topics.enable";
/// The broker config with the prefix that the name of a dead-letter queue must have.
pub const DEAD_LETTER_PREFIX: &str = "errors.deadletterqueue.topic.name.prefix";

/// Kafka's config resource type ids.
#[expect(missing_docs, reason = "the names are Kafka's own")]
pub mod resource_type {
    pub const TOPIC: i8 = 2;
    pub const BROKER: i8 = 4;
    pub const BROKER_LOGGER: i8 = 8;
    pub const CLIENT_METRICS: i8 = 16;
    pub const GROUP: i8 = 32;
    /// All resource types.
    pub const ALL: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];
}
