//! The settings of consumer groups, under Kafka's names and with Kafka's defaults.

use std::ops::RangeInclusive;

use crate::group::assignor::Assignor;

/// The `group.consumer.*` broker configs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerGroupConfig {
    /// `session.timeout.ms`.
    pub session_timeout_ms: i32,
    /// `min.session.timeout.ms` and `max.session.timeout.ms`, which bound a group's override.
    pub session_timeout_range_ms: RangeInclusive<i32>,
    /// `heartbeat.interval.ms`, if an operator has set it. Otherwise the interval adapts to the member's state.
    pub heartbeat_interval_ms: Option<i32>,
    /// `min.heartbeat.interval.ms` and `max.heartbeat.interval.ms`, which bound a group's override.
    pub heartbeat_interval_range_ms: RangeInclusive<i32>,
    /// `assignment.interval.ms`, if an operator has set it. Otherwise only large groups wait between assignments.
    pub assignment_interval_ms: Option<i32>,
    /// `min.assignment.interval.ms` and `max.assignment.interval.ms`, which bound a group's override.
    pub assignment_interval_range_ms: RangeInclusive<i32>,
    /// `max.size`: the maximum number of members in one group.
    pub max_size: usize,
    /// `assignors`. The first is the default.
    pub assignors: Vec<Assignor>,
    /// `migration.policy`.
    pub migration_policy: MigrationPolicy,
    /// `regex.refresh.interval.ms`: how often a regex is resolved again without a change to topics or ACLs.
    pub regex_refresh_interval_ms: u64,
}

impl Default for ConsumerGroupConfig {
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            session_timeout_range_ms: 45_000..=60_000,
            heartbeat_interval_ms: None,
            heartbeat_interval_range_ms: 5_000..=15_000,
            assignment_interval_ms: None,
            assignment_interval_range_ms: 0..=15_000,
            max_size: 2_147_483_647,
            assignors: vec![Assignor::Uniform, Assignor::Range],
            migration_policy: MigrationPolicy::Bidirectional,
            regex_refresh_interval_ms: 600_000,
        }
    }
}

/// The conversions that a group with members may undergo. Empty groups always convert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationPolicy {
    /// Both.
    Bidirectional,
    /// From a classic group to a consumer group.
    Upgrade,
    /// From a consumer group to a classic group.
    Downgrade,
    /// Neither.
    Disabled,
}

/// The `consumer.*` group configs of one group. They are clamped to the broker's ranges when they are used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupOverrides {
    /// `consumer.session.timeout.ms`.
    pub session_timeout_ms: Option<i32>,
    /// `consumer.heartbeat.interval.ms`.
    pub heartbeat_interval_ms: Option<i32>,
    /// `consumer.assignment.interval.ms`.
    pub assignment_interval_ms: Option<i32>,
}
