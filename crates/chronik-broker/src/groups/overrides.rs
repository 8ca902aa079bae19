//! The dynamic configs that the group coordinator uses: those of one group, and the broker's assignment intervals.

use std::sync::Arc;

use chronik_config::clamped;
use chronik_coordinator::{GroupConfig, GroupOverrides, GroupType, StreamsOverrides};
use chronik_metadata::MetadataImage;
use chronik_remote::restore::retention::OFFSETS_RETENTION;

use super::Groups;
use crate::config::group_configs::{
    CONSUMER_TIMING, SHARE_TIMING, STREAMS_INITIAL_DELAY, STREAMS_RACK_AWARE_TAGS, STREAMS_RECOVERY_LAG,
    STREAMS_STANDBY_REPLICAS, STREAMS_TASK_OFFSET_INTERVAL, STREAMS_TIMING, TimingConfigs,
};

fn timing_configs(group_type: GroupType) -> &'static TimingConfigs {
    match group_type {
        GroupType::Consumer => &CONSUMER_TIMING,
        GroupType::Share => &SHARE_TIMING,
        GroupType::Streams => &STREAMS_TIMING,
    }
}

/// Returns a group's timing configs as stored, not yet clamped to the broker's bounds. Costs at most one lookup of the
/// group, so every heartbeat can call it.
pub(crate) fn group_overrides(
    image: &MetadataImage,
    group_type: GroupType,
    group_id: &str,
) -> GroupOverrides {
    let Some(configs) = image.group_configs(group_id) else { return GroupOverrides::default() };
    let defs = timing_configs(group_type);
    GroupOverrides {
        session_timeout_ms: defs.session_timeout.value_in(configs),
        heartbeat_interval_ms: defs.heartbeat_interval.value_in(configs),
        assignment_interval_ms: defs.assignment_interval.value_in(configs),
    }
}

/// Returns a group's other `streams.*` configs as stored.
pub(crate) fn streams_overrides(image: &MetadataImage, group_id: &str) -> StreamsOverrides {
    let Some(configs) = image.group_configs(group_id) else { return StreamsOverrides::default() };
    StreamsOverrides {
        standby_replicas: STREAMS_STANDBY_REPLICAS.value_in(configs),
        initial_rebalance_delay_ms: STREAMS_INITIAL_DELAY.value_in(configs),
        task_offset_interval_ms: STREAMS_TASK_OFFSET_INTERVAL.value_in(configs),
        acceptable_recovery_lag: STREAMS_RECOVERY_LAG.value_in(configs),
        rack_aware_tags: configs
            .get(STREAMS_RACK_AWARE_TAGS.name)
            .map(|tags| tags.split_terminator(',').map(str::to_owned).collect()),
    }
}

impl Groups {
    /// Passes the effective `group.*.assignment.interval.ms` to the coordinators. A dynamic value is clamped, because it
    /// may have been stored under other bounds.
    pub(crate) fn follow_broker_configs(&self) {
        let cluster = &self.partitions.cluster;
        let values = cluster.configs.values();
        let current = self.config();
        let mut next = GroupConfig { settings: Arc::clone(&cluster.config.settings), ..current.clone() };
        // Only a restore sets this one dynamically.
        if let Some(minutes) = values.get(OFFSETS_RETENTION).and_then(|minutes| minutes.parse::<u32>().ok()) {
            next.offsets_retention_minutes = i32::try_from(minutes).unwrap_or(i32::MAX);
        }
        let mut has_changed = next.offsets_retention_minutes != current.offsets_retention_minutes;
        for group_type in [GroupType::Consumer, GroupType::Share, GroupType::Streams] {
            let Some(name) = timing_configs(group_type).assignment_interval.broker_synonym() else {
                continue;
            };
            let (_, bounds) = next.assignment_interval(group_type);
            if let Some(interval_ms) = clamped(values.get_or(name, None), bounds) {
                next.set(name, &interval_ms.to_string()).expect("an interval is any integer");
            }
            has_changed |= next.assignment_interval(group_type) != current.assignment_interval(group_type);
        }
        if has_changed {
            self.set_config(cluster.clock.now(), &next);
        }
    }
}
