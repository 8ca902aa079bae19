//! The settings of streams groups, under Kafka's names and with Kafka's defaults.

use crate::group::modern::timing::Timing;

/// The `group.streams.*` broker configs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamsGroupConfig {
    /// The session timeout, heartbeat interval and assignment interval.
    pub timing: Timing,
    /// `max.size`: the maximum number of members in one group.
    pub max_size: usize,
    /// `num.standby.replicas`.
    pub standby_replicas: i32,
    /// `max.standby.replicas`, which bounds a group's override.
    pub standby_replicas_max: i32,
    /// `initial.rebalance.delay.ms`: how long an empty group waits for more members after the first.
    pub initial_rebalance_delay_ms: i32,
    /// `task.offset.interval.ms`: how often members report the offsets of their tasks.
    pub task_offset_interval_ms: i32,
    /// `min.task.offset.interval.ms`, which bounds a group's override.
    pub task_offset_interval_min_ms: i32,
    /// `acceptable.recovery.lag`, which is only passed on to members.
    pub acceptable_recovery_lag: i64,
    /// `rack.aware.assignment.tags`: the client tags that members are expected to have.
    pub rack_aware_tags: Vec<String>,
}

impl Default for StreamsGroupConfig {
    fn default() -> Self {
        Self {
            timing: Timing::default(),
            max_size: 2_147_483_647,
            standby_replicas: 0,
            standby_replicas_max: 2,
            initial_rebalance_delay_ms: 3_000,
            task_offset_interval_ms: 60_000,
            task_offset_interval_min_ms: 15_000,
            acceptable_recovery_lag: 10_000,
            rack_aware_tags: Vec::new(),
        }
    }
}

/// The `streams.*` group configs of one group, other than its timing. They are not clamped to the broker's bounds yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsOverrides {
    /// `streams.num.standby.replicas`.
    pub standby_replicas: Option<i32>,
    /// `streams.initial.rebalance.delay.ms`.
    pub initial_rebalance_delay_ms: Option<i32>,
    /// `streams.task.offset.interval.ms`.
    pub task_offset_interval_ms: Option<i32>,
    /// `streams.acceptable.recovery.lag`.
    pub acceptable_recovery_lag: Option<i64>,
    /// `streams.rack.aware.assignment.tags`.
    pub rack_aware_tags: Option<Vec<String>>,
}
