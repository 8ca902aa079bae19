//! The session timeout, heartbeat interval and assignment interval of a group.

use std::ops::RangeInclusive;

use chronik_types::MonotonicMs;

use super::GroupType;
use crate::group::config::GroupConfig;
use crate::group::env::Env;

/// Unless an operator has set it, the heartbeat interval is this much per member on the node, within the range below. A
/// node then receives at most 500 heartbeats per second from up to 2,500 stable members.
const INTERVAL_MS_PER_MEMBER: u64 = 2;
const INTERVAL_MS_MIN: u64 = 500;
const INTERVAL_MS_MAX: u64 = 5_000;
/// A member that waits for partitions uses this percentage of the interval.
const WAITING_PERCENT: u64 = 40;
/// It does so for this many intervals after the group epoch was raised, by when responsive owners have released them.
const WAITING_INTERVALS: u64 = 4;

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
    /// `heartbeat.interval.ms`, if an operator has set it. Otherwise the interval adapts to the member's state.
    pub heartbeat_interval_ms: Option<i32>,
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
            heartbeat_interval_ms: None,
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
    /// The interval that an operator has set.
    pub(crate) fixed_heartbeat_interval_ms: Option<i32>,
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
            fixed_heartbeat_interval_ms: clamp(
                own.heartbeat_interval_ms,
                &broker.heartbeat_interval_range_ms,
            )
            .or(broker.heartbeat_interval_ms),
            assignment_interval_ms: clamp(own.assignment_interval_ms, &broker.assignment_interval_range_ms)
                .or(broker.assignment_interval_ms),
        }
    }
}

impl GroupTiming {
    /// The interval for a response. `waiting_since` is set if the member does not have its target yet.
    pub(crate) fn heartbeat_interval_ms(&self, env: &Env<'_>, waiting_since: Option<MonotonicMs>) -> i32 {
        self.fixed_heartbeat_interval_ms.unwrap_or_else(|| {
            let by_load = env.config.limits.consumer_members.used().saturating_mul(INTERVAL_MS_PER_MEMBER);
            let interval_ms =
                by_load.clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX).min(self.session_timeout_ms / 3);
            let is_waiting = waiting_since
                .is_some_and(|since| env.now.monotonic.since_ms(since) < WAITING_INTERVALS * interval_ms);
            let percent = if is_waiting { WAITING_PERCENT } else { 100 };
            i32::try_from(interval_ms * percent / 100).unwrap_or(i32::MAX).max(1)
        })
    }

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
