//! Tracks the creation of a group's internal topics. The broker creates them, with a member's permissions.

use std::sync::Arc;

use chronik_protocol::messages::streams_group_topology_value::TopicInfo;
use chronik_types::{MonotonicMs, Now};

use crate::group::coordinator::GroupCoordinator;
use crate::group::response::bounded_message;

/// How long an attempt without a result prevents another.
const ATTEMPT_TIMEOUT_MS: u64 = 30_000;
/// The delay after a failed attempt.
const RETRY_MS: u64 = 1_000;

/// A repartition topic or changelog topic that does not exist yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InternalTopic {
    /// Its name.
    pub name: String,
    /// The partition count that the topology needs.
    pub partition_count: i32,
    /// −1 for the broker's default.
    pub replication_factor: i16,
    /// The names and values of its configs.
    pub configs: Vec<(String, String)>,
}

impl InternalTopic {
    pub(super) fn new(topic: &TopicInfo, partition_count: i32) -> Self {
        Self {
            name: topic.name.clone(),
            partition_count,
            replication_factor: if topic.replication_factor == 0 { -1 } else { topic.replication_factor },
            configs: topic.topic_configs.iter().map(|it| (it.key.clone(), it.value.clone())).collect(),
        }
    }
}

/// The attempts to create one group's internal topics.
#[derive(Clone, Debug, Default)]
pub(super) struct Creation {
    next_attempt_at: MonotonicMs,
    /// Why the last attempt failed.
    pub(super) error: Option<String>,
}

impl GroupCoordinator {
    /// The internal topics that a streams group lacked at its last heartbeat.
    pub fn missing_internal_topics(&self, group_id: &str) -> Arc<[InternalTopic]> {
        self.modern.streams.get(group_id).map_or_default(|group| Arc::clone(&group.layout.missing))
    }

    /// Returns whether the caller may create a group's missing topics, and must then call
    /// [`Self::end_topic_creation`]. It may not while another attempt is in flight or has just failed.
    pub fn begin_topic_creation(&mut self, now: Now, group_id: &str) -> bool {
        let Some(group) = self.modern.streams.get_mut(group_id) else { return false };
        let is_due = group.creation.next_attempt_at <= now.monotonic && !group.layout.missing.is_empty();
        if is_due {
            group.creation.next_attempt_at = now.monotonic.plus_ms(ATTEMPT_TIMEOUT_MS);
        }
        is_due
    }

    /// Records the result of an attempt. Members see an error in their status.
    pub fn end_topic_creation(&mut self, now: Now, group_id: &str, result: Result<(), String>) {
        let Some(group) = self.modern.streams.get_mut(group_id) else { return };
        let error = result.err().map(bounded_message);
        if let Some(error) = error.as_ref().filter(|_| error != group.creation.error) {
            tracing::warn!(
                group = group_id,
                error,
                "cannot create the internal topics of a streams group; will retry"
            );
        }
        let delay_ms = if error.is_some() { RETRY_MS } else { 0 };
        group.creation = Creation { next_attempt_at: now.monotonic.plus_ms(delay_ms), error };
    }
}
