//! The session timeout, heartbeat interval and assignment interval of a group.

use std::ops::RangeInclusive;

use chronik_types::MonotonicMs;

use super::GroupType;
use crate::group::config::GroupConfig;

/// By default, groups of up to this size get a new target at once.
const SMALL_GROUP_MAX: usize = 20;
/// By default, larger groups get a new target at most this often, as in Kafka.
const ASSIGNMENT_INTERVAL_MS: i32 = 1_000;

/// The broker configs that `group.consumer.`, `group.share.` and `group.streams.` have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timing {
    /// `session.timeout.ms`.
    pub session_timeout_ms: i32,
    /// `min.session.timeout.ms` and `max.session.timeout.ms`, which bound a group's override.
    pub session_timeout_range_ms: RangeInclusive<i32>,
    /// `heartbeat.interval.ms`. librdkafka also uses it as the timeout of a heartbeat, so it is never shortened (ADR 60).
    pub heartbeat_interval_ms: i32,
    /// `min.heartbeat.interval.ms` and `max.heartbeat.interval.ms`, which bound a group's override.
    pub heartbeat_interval_range_ms: RangeInclusive<i32>,
    /// `assignment.interval.ms`, if an operator has set it. Otherwise only large groups wait between assignments.
    pub assignment_interval_ms: Option<i32>,
    /// `min.assignment.interval.ms` and `max.assignment.interval.ms`, which bound a group's override.
    pub assignment_interval_range_ms: RangeInclusive<i32>,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            session_timeout_range_ms: 45_000..=60_000,
            heartbeat_interval_ms: 5_000,
            heartbeat_interval_range_ms: 5_000..=15_000,
            assignment_interval_ms: None,
            assignment_interval_range_ms: 0..=15_000,
        }
    }
}

/// The group configs with which one group overrides [`Timing`]. They are clamped to its ranges when they are used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupOverrides {
    /// `session.timeout.ms`.
    pub session_timeout_ms: Option<i32>,
    /// `heartbeat.interval.ms`.
    pub heartbeat_interval_ms: Option<i32>,
    /// `assignment.interval.ms`.
    pub assignment_interval_ms: Option<i32>,
}

/// The effective timing of one group.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_field_names, reason = "the names end in their unit")]
pub(crate) struct GroupTiming {
    pub(crate) session_timeout_ms: u64,
    pub(crate) heartbeat_interval_ms: i32,
    assignment_interval_ms: Option<i32>,
}

impl GroupConfig {
    /// The broker's timing for a type of group.
    pub fn timing_mut(&mut self, group_type: GroupType) -> &mut Timing {
        match group_type {
            GroupType::Consumer => &mut self.consumer.timing,
            GroupType::Share => &mut self.share.timing,
            GroupType::Streams => &mut self.streams.timing,
        }
    }

    pub(crate) fn timing_of(&self, group_type: GroupType, group_id: &str) -> GroupTiming {
        let broker = match group_type {
            GroupType::Consumer => &self.consumer.timing,
            GroupType::Share => &self.share.timing,
            GroupType::Streams => &self.streams.timing,
        };
        let own = self.catalog.overrides(group_type, group_id);
        let session_timeout_ms = clamp(own.session_timeout_ms, &broker.session_timeout_range_ms)
            .unwrap_or(broker.session_timeout_ms);
        GroupTiming {
            session_timeout_ms: u64::try_from(session_timeout_ms).unwrap_or(0),
            heartbeat_interval_ms: clamp(own.heartbeat_interval_ms, &broker.heartbeat_interval_range_ms)
                .unwrap_or(broker.heartbeat_interval_ms),
            assignment_interval_ms: clamp(own.assignment_interval_ms, &broker.assignment_interval_range_ms)
                .or(broker.assignment_interval_ms),
        }
    }
}

impl GroupTiming {
    /// Whether a group may get a new target, if this coordinator computed the last one at `assigned_at`.
    pub(crate) fn may_assign(
        &self,
        now: MonotonicMs,
        assigned_at: Option<MonotonicMs>,
        member_count: usize,
    ) -> bool {
        let default_ms = if member_count <= SMALL_GROUP_MAX { 0 } else { ASSIGNMENT_INTERVAL_MS };
        let interval_ms = u64::try_from(self.assignment_interval_ms.unwrap_or(default_ms)).unwrap_or(0);
        assigned_at.is_none_or(|at| at.plus_ms(interval_ms) <= now)
    }
}

/// A group's stored value may lie outside bounds that were changed later.
fn clamp(value: Option<i32>, range: &RangeInclusive<i32>) -> Option<i32> {
    value.map(|value| value.min(*range.end()).max(*range.start()))
}
