//! The settings of share partitions and of the share coordinator, with Kafka's defaults.

use std::ops::RangeInclusive;

use chronik_coordinator::ShareCoordinatorConfig;

/// A broker config that a group config may override within a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overridable {
    /// The value for groups without an override.
    pub default: i32,
    /// The range of overrides.
    pub range: RangeInclusive<i32>,
}

impl Overridable {
    /// The effective value. A stored override may lie outside a range that was changed later.
    pub(crate) fn with(&self, own: Option<i32>) -> i32 {
        own.map_or(self.default, |value| value.min(*self.range.end()).max(*self.range.start()))
    }
}

/// The settings. Each field's comment names its broker config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareConfig {
    /// `group.share.record.lock.duration.ms`.
    pub record_lock_duration_ms: Overridable,
    /// `group.share.delivery.count.limit`.
    pub delivery_count_limit: Overridable,
    /// `group.share.partition.max.record.locks`.
    pub record_locks_max: Overridable,
    /// `group.share.max.share.sessions`.
    pub sessions_max: usize,
    /// `errors.deadletterqueue.auto.create.topics.enable`.
    pub creates_dead_letter_topics: bool,
    /// `errors.deadletterqueue.topic.name.prefix`.
    pub dead_letter_topic_prefix: String,
    /// The other `share.coordinator.*` configs.
    pub coordinator: ShareCoordinatorConfig,
    /// `share.coordinator.state.topic.num.partitions`.
    pub state_topic_num_partitions: i32,
    /// `share.coordinator.state.topic.replication.factor`.
    pub state_topic_replication_factor: i16,
    /// `share.coordinator.state.topic.min.isr`.
    pub state_topic_min_isr: i32,
    /// `share.coordinator.state.topic.segment.bytes`.
    pub state_topic_segment_bytes: i32,
}

impl Default for ShareConfig {
    fn default() -> Self {
        Self {
            record_lock_duration_ms: Overridable { default: 30_000, range: 15_000..=60_000 },
            delivery_count_limit: Overridable { default: 5, range: 2..=10 },
            record_locks_max: Overridable { default: 2_000, range: 100..=4_000 },
            sessions_max: 2_000,
            creates_dead_letter_topics: false,
            dead_letter_topic_prefix: "dlq.".to_owned(),
            coordinator: ShareCoordinatorConfig::default(),
            state_topic_num_partitions: 50,
            state_topic_replication_factor: 3,
            state_topic_min_isr: 2,
            state_topic_segment_bytes: 104_857_600,
        }
    }
}
