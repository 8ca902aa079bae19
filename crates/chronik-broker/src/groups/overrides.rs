//! The dynamic configs that the group coordinator uses: those of one group, and the broker's assignment intervals.

use chronik_coordinator::{GroupOverrides, GroupType, StreamsOverrides};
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
        let (mut given, mut config) = (cluster.config.groups.clone(), self.config());
        // Only a restore sets this one dynamically.
        let minutes = values.get(OFFSETS_RETENTION).and_then(|minutes| minutes.parse::<u32>().ok());
        let retention_ms = minutes.map_or(given.offsets_retention_ms, |minutes| i64::from(minutes) * 60_000);
        let mut has_changed =
            std::mem::replace(&mut config.offsets_retention_ms, retention_ms) != retention_ms;
        for group_type in [GroupType::Consumer, GroupType::Share, GroupType::Streams] {
            let given = given.timing_mut(group_type);
            let (min, max) = given.assignment_interval_range_ms.clone().into_inner();
            let name = timing_configs(group_type).assignment_interval.broker_synonym();
            let dynamic = name.and_then(|name| values.get(name)?.parse::<i32>().ok());
            let interval_ms = dynamic.map(|ms| ms.max(min).min(max)).or(given.assignment_interval_ms);
            let current_ms = &mut config.timing_mut(group_type).assignment_interval_ms;
            has_changed |= *current_ms != interval_ms;
            *current_ms = interval_ms;
        }
        if has_changed {
            self.set_config(cluster.clock.now(), &config);
        }
    }
}
