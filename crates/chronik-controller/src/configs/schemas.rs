//! The topic configs of the schema registry.

use std::sync::Arc;

use chronik_metadata::{
    ConfigMap, MetadataImage, SCHEMA_REGISTRY_FORMAT, SCHEMA_REGISTRY_MANAGED, TABLE_TYPES_FORMAT,
};

use super::remote_rules::check_format;
use super::{AllowedValues, TopicOverrides};

/// The configs that enable validation: Confluent's and Redpanda's for keys, and then for values.
pub const VALIDATION_SWITCHES: [&str; 4] = [
    "confluent.key.schema.validation",
    "redpanda.key.schema.id.validation",
    "confluent.value.schema.validation",
    "redpanda.value.schema.id.validation",
];
/// The configs with the subject name strategies, in the same order.
const STRATEGY_CONFIGS: [&str; 4] = [
    "confluent.key.subject.name.strategy",
    "redpanda.key.subject.name.strategy",
    "confluent.value.subject.name.strategy",
    "redpanda.value.subject.name.strategy",
];
const CONTEXT_CONFIGS: [&str; 2] = ["schema.validation.context", "confluent.schema.validation.context.name"];
const PAYLOAD: &str = "schema.validation.payload";

pub(super) const STRATEGIES: AllowedValues = AllowedValues::OneOf(&[
    "TopicNameStrategy",
    "RecordNameStrategy",
    "TopicRecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicNameStrategy",
    "io.confluent.kafka.serializers.subject.RecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
]);

/// Whether a topic config is about validation on produce.
pub(super) fn is_validation_config(name: &str) -> bool {
    VALIDATION_SWITCHES
        .iter()
        .chain(&STRATEGY_CONFIGS)
        .chain(&CONTEXT_CONFIGS)
        .chain(&[PAYLOAD])
        .any(|it| *it == name)
}

/// Whether a config makes its topic require schemas.
pub fn enables_validation(name: &str, value: &str) -> bool {
    VALIDATION_SWITCHES.contains(&name) && value.trim().eq_ignore_ascii_case("true")
}

/// Whether a config may only be set in a cluster with a registry. Turning validation off is always possible. From
/// [`TABLE_TYPES_FORMAT`] on, a table can use the schemas that records embed.
pub fn needs_registry(image: &MetadataImage, name: &str, value: &str) -> bool {
    is_validation_config(name) && value != "false"
        || (name, value) == (super::TABLE_MODE, "schema") && image.format_version() < TABLE_TYPES_FORMAT
}

/// Rejects the registry's configs while a node may ignore them.
pub(crate) fn check_schema_support(image: &MetadataImage, next: &TopicOverrides) -> Result<(), String> {
    next.keys()
        .filter(|name| *name == SCHEMA_REGISTRY_MANAGED || is_validation_config(name))
        .try_for_each(|name| check_format(image, name, SCHEMA_REGISTRY_FORMAT))
}

/// How the subject of a key or value is named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubjectStrategy {
    /// `TOPIC-key` or `TOPIC-value`.
    Topic,
    /// The record's full name.
    Record,
    /// `TOPIC-RECORD`.
    TopicRecord,
}

/// The schemas that a topic requires.
#[derive(Debug)]
pub struct SchemaRules {
    /// The configs that these rules were read from.
    pub configs: Arc<ConfigMap>,
    /// For keys and for values: the strategy, if they are validated.
    pub strategies: [Option<SubjectStrategy>; 2],
    /// For keys and for values: the subject of [`SubjectStrategy::Topic`].
    pub topic_subjects: [String; 2],
    /// The context of the subjects, with its leading dot.
    pub context: String,
    /// Whether payloads must match their schemas.
    pub checks_payloads: bool,
}

impl SchemaRules {
    /// Reads a topic's configs. Either synonym enables validation; otherwise the first that is set applies.
    pub fn read(topic: &str, configs: &Arc<ConfigMap>) -> Self {
        let first =
            |names: &[&str]| names.iter().find_map(|name| configs.get(*name)).map_or("", |it| it.trim());
        let is_set = |name: &&str| configs.get(*name).is_some_and(|value| value == "true");
        let strategies = [0..2, 2..4].map(|names| {
            let strategy = match first(&STRATEGY_CONFIGS[names.clone()]).rsplit('.').next() {
                Some("RecordNameStrategy") => SubjectStrategy::Record,
                Some("TopicRecordNameStrategy") => SubjectStrategy::TopicRecord,
                Some(_) | None => SubjectStrategy::Topic,
            };
            VALIDATION_SWITCHES[names].iter().any(is_set).then_some(strategy)
        });
        let context = match first(&CONTEXT_CONFIGS).trim_matches(':') {
            "default" => "",
            name => name.strip_prefix('.').unwrap_or(name),
        };
        Self {
            configs: Arc::clone(configs),
            strategies,
            topic_subjects: ["key", "value"].map(|part| format!("{topic}-{part}")),
            context: format!(".{context}"),
            checks_payloads: is_set(&PAYLOAD),
        }
    }
}
