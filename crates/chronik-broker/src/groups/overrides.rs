//! The dynamic configs of consumer groups: those of one group, and the broker's assignment interval.

use chronik_coordinator::{GroupOverrides, GroupType};
use chronik_metadata::MetadataImage;

use super::Groups;
use crate::config::{CONSUMER_ASSIGNMENT_INTERVAL, CONSUMER_HEARTBEAT_INTERVAL, CONSUMER_SESSION_TIMEOUT};

/// Returns a group's `consumer.*` configs as stored, not yet clamped to the broker's bounds. Costs at most one lookup
/// of the group, so every heartbeat can call it.
pub(crate) fn group_overrides(
    image: &MetadataImage,
    _group_type: GroupType,
    group_id: &str,
) -> GroupOverrides {
    let Some(configs) = image.group_configs(group_id) else { return GroupOverrides::default() };
    GroupOverrides {
        session_timeout_ms: CONSUMER_SESSION_TIMEOUT.value_in(configs),
        heartbeat_interval_ms: CONSUMER_HEARTBEAT_INTERVAL.value_in(configs),
        assignment_interval_ms: CONSUMER_ASSIGNMENT_INTERVAL.value_in(configs),
    }
}

impl Groups {
    /// Passes the effective `group.consumer.assignment.interval.ms` to the coordinators. A dynamic value is clamped,
    /// because it may have been stored under other bounds.
    pub(crate) fn follow_broker_configs(&self) {
        let cluster = &self.partitions.cluster;
        let given = &cluster.config.groups.consumer.timing;
        let (min, max) = given.assignment_interval_range_ms.clone().into_inner();
        let values = cluster.configs.values();
        let dynamic = values.get(CONSUMER_ASSIGNMENT_INTERVAL.broker_synonym);
        let dynamic = dynamic.and_then(|value| value.parse::<i32>().ok()).map(|ms| ms.max(min).min(max));
        let interval_ms = dynamic.or(given.assignment_interval_ms);
        let mut config = self.config();
        if config.consumer.timing.assignment_interval_ms != interval_ms {
            config.consumer.timing.assignment_interval_ms = interval_ms;
            self.set_config(cluster.clock.now(), &config);
        }
    }
}
