//! The configs of a topic that decide whether it accepts and keeps a record.

use chronik_client::{Client, Deadline};

use crate::configs::{Resource, describe_configs};
use crate::schemas::Part;

#[derive(Clone, Debug)]
pub(super) struct TopicRules {
    /// `retention.ms`, if time-based retention applies.
    pub(super) retention_ms: Option<i64>,
    /// Whether the broker replaces the timestamps.
    pub(super) sets_timestamps: bool,
    pub(super) is_compacted: bool,
    /// Whether only the schema registry writes to the topic.
    pub(super) is_managed: bool,
    /// `max.message.bytes`.
    pub(super) batch_bytes_max: Option<usize>,
    /// `min.insync.replicas`.
    pub(super) min_in_sync: usize,
    /// The parts that must have a schema.
    pub(super) validated: Vec<Part>,
}

impl TopicRules {
    /// The error is the reason why the configs cannot be read, which does not prevent a write.
    pub(super) fn fetch(client: &Client, topic: &str, deadline: Deadline) -> Result<Self, String> {
        let described = describe_configs(client, &[Resource::Topic(topic.to_owned())], None, deadline);
        let configs =
            described.map_err(|error| error.to_string())?.pop().ok_or("the response is empty")??;
        Ok(Self::read(|name| configs.iter().find(|config| config.name == name)?.value.clone()))
    }

    pub(super) fn read(config: impl Fn(&str) -> Option<String>) -> Self {
        let has = |name: &str, wanted: &str| {
            config(name).is_some_and(|list| list.split(',').any(|it| it.trim().eq_ignore_ascii_case(wanted)))
        };
        let retention_ms = config("retention.ms").and_then(|ms| ms.parse::<i64>().ok());
        Self {
            retention_ms: retention_ms.filter(|ms| *ms >= 0 && has("cleanup.policy", "delete")),
            sets_timestamps: has("message.timestamp.type", "LogAppendTime"),
            is_compacted: has("cleanup.policy", "compact"),
            is_managed: has("schema.registry.managed", "true"),
            batch_bytes_max: config("max.message.bytes").and_then(|bytes| bytes.parse().ok()),
            min_in_sync: config("min.insync.replicas").and_then(|count| count.parse().ok()).unwrap_or(0),
            validated: [Part::Key, Part::Value]
                .into_iter()
                .filter(|part| has(&format!("confluent.{}.schema.validation", part.name()), "true"))
                .collect(),
        }
    }
}
