//! The effective settings of a streams group.

use std::collections::BTreeMap;

use crate::group::config::GroupConfig;
use crate::group::modern::GroupType;
use crate::group::modern::timing::GroupTiming;

/// The maximum length of a string in a record.
const STRING_BYTES_MAX: usize = i16::MAX as usize;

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
        let own = config.catalog.streams_overrides(group_id);
        let standby_replicas = own.standby_replicas.map_or(config.group_streams_num_standby_replicas, |it| {
            it.min(config.group_streams_max_standby_replicas)
        });
        let delay_ms =
            own.initial_rebalance_delay_ms.unwrap_or(config.group_streams_initial_rebalance_delay_ms);
        Self {
            timing: config.timing_of(GroupType::Streams, group_id),
            standby_replicas: usize::try_from(standby_replicas).unwrap_or(0),
            initial_rebalance_delay_ms: u64::try_from(delay_ms).unwrap_or(0),
            task_offset_interval_ms: (own.task_offset_interval_ms)
                .map_or(config.group_streams_task_offset_interval_ms, |it| {
                    it.max(config.group_streams_min_task_offset_interval_ms)
                }),
            acceptable_recovery_lag: own
                .acceptable_recovery_lag
                .unwrap_or(config.group_streams_acceptable_recovery_lag),
            rack_aware_tags: own
                .rack_aware_tags
                .unwrap_or_else(|| config.group_streams_rack_aware_assignment_tags.0.clone()),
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
