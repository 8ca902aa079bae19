//! The records of a partition that clients have allowed a broker to remove.

use crate::{Call, Operation, Outcome, TopicConfig};

/// The requests that concern one partition, each with its start.
#[derive(Default)]
pub(crate) struct Retention {
    deletions: Vec<(u64, i64)>,
    configs: Vec<(u64, TopicConfig)>,
}

impl Retention {
    pub(crate) fn new(calls: &[Call], topic: Option<&str>, partition: i32) -> Self {
        let mut retention = Self::default();
        for call in calls.iter().filter(|call| call.outcome != Outcome::Refusal) {
            if let Operation::DeleteRecords { name, index, before } = &call.operation
                && (Some(name.as_str()), *index) == (topic, partition)
            {
                retention.deletions.push((call.start_ms, *before));
            } else if let Operation::Configure(name, config) = &call.operation
                && Some(name.as_str()) == topic
            {
                retention.configs.push((call.start_ms, *config));
            }
        }
        retention
    }

    /// The offset before which clients have requested deletions by this time.
    pub(crate) fn deleted_before(&self, at_ms: u64) -> i64 {
        let requested = self.deletions.iter().filter(|(start_ms, _)| *start_ms <= at_ms);
        requested.map(|(_, before)| *before).max().unwrap_or(0)
    }

    /// The configs that remove the most, of all that clients have requested by this time.
    pub(crate) fn config(&self, at_ms: u64) -> TopicConfig {
        let least = |one: Option<u64>, other| one.into_iter().chain(other).min();
        let requested = self.configs.iter().filter(|(start_ms, _)| *start_ms <= at_ms);
        requested.fold(TopicConfig::default(), |all, (_, it)| TopicConfig {
            is_compacted: all.is_compacted || it.is_compacted,
            is_tiered: all.is_tiered || it.is_tiered,
            retention_ms: least(all.retention_ms, it.retention_ms),
            retention_bytes: least(all.retention_bytes, it.retention_bytes),
        })
    }

    /// Whether records may expire by this time.
    pub(crate) fn has_limit(&self, at_ms: u64) -> bool {
        let config = self.config(at_ms);
        config.retention_ms.or(config.retention_bytes).is_some()
    }
}
