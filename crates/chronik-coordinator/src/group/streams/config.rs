//! The settings of streams groups, under Kafka's names and with Kafka's defaults.

use std::collections::BTreeMap;

use crate::group::config::GroupConfig;
use crate::group::modern::GroupType;
use crate::group::modern::timing::{GroupTiming, Timing};

/// The maximum length of a string in a record.
const STRING_BYTES_MAX: usize = i16::MAX as usize;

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

/// The effective settings of one group.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) timing: GroupTiming,
    pub(super) standby_replicas: usize,
    pub(super) initial_rebalance_delay_ms: u64,
    pub(super) task_offset_interval_ms: i32,
    pub(super) acceptable_recovery_lag: i64,
    pub(super) rack_aware_tags: Vec<String>,
}

impl Settings {
    pub(super) fn of(config: &GroupConfig, group_id: &str) -> Self {
        let (broker, own) = (&config.streams, config.catalog.streams_overrides(group_id));
        let standby_replicas =
            own.standby_replicas.map_or(broker.standby_replicas, |it| it.min(broker.standby_replicas_max));
        let delay_ms = own.initial_rebalance_delay_ms.unwrap_or(broker.initial_rebalance_delay_ms);
        Self {
            timing: config.timing_of(GroupType::Streams, group_id),
            standby_replicas: usize::try_from(standby_replicas).unwrap_or(0),
            initial_rebalance_delay_ms: u64::try_from(delay_ms).unwrap_or(0),
            task_offset_interval_ms: (own.task_offset_interval_ms)
                .map_or(broker.task_offset_interval_ms, |it| it.max(broker.task_offset_interval_min_ms)),
            acceptable_recovery_lag: own.acceptable_recovery_lag.unwrap_or(broker.acceptable_recovery_lag),
            rack_aware_tags: own.rack_aware_tags.unwrap_or_else(|| broker.rack_aware_tags.clone()),
        }
    }

    /// The settings whose change raises the group epoch, as Kafka stores them.
    pub(super) fn assignment_configs(&self) -> BTreeMap<String, String> {
        let mut configs =
            BTreeMap::from([("num.standby.replicas".to_owned(), self.standby_replicas.to_string())]);
        if !self.rack_aware_tags.is_empty() {
            let mut tags = self.rack_aware_tags.join(",");
            tags.truncate(tags.floor_char_boundary(STRING_BYTES_MAX));
            configs.insert("rack.aware.assignment.tags".to_owned(), tags);
        }
        configs
    }
}
