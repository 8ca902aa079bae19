//! The session timeout, heartbeat interval and assignment interval of a group.

use chronik_config::{AssignmentInterval, clamped};
use chronik_types::MonotonicMs;

use super::GroupType;
use crate::group::config::GroupConfig;

/// By default, groups of up to this size get a new target at once.
const SMALL_GROUP_MAX: usize = 20;

/// The group configs with which one group overrides the broker's timing. They are clamped to its bounds when used.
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
pub(crate) struct GroupTiming {
    pub(crate) session_timeout_ms: u64,
    /// librdkafka also uses it as the timeout of a heartbeat, so it is never shortened (ADR 60).
    pub(crate) heartbeat_interval_ms: i32,
    assignment_interval: AssignmentInterval,
}

impl GroupConfig {
    /// The broker's assignment interval for a type of group, and the bounds of its overrides.
    pub fn assignment_interval(&self, group_type: GroupType) -> (AssignmentInterval, [i32; 2]) {
        match group_type {
            GroupType::Consumer => (
                self.group_consumer_assignment_interval_ms,
                [
                    self.group_consumer_min_assignment_interval_ms,
                    self.group_consumer_max_assignment_interval_ms,
                ],
            ),
            GroupType::Share => (
                self.group_share_assignment_interval_ms,
                [self.group_share_min_assignment_interval_ms, self.group_share_max_assignment_interval_ms],
            ),
            GroupType::Streams => (
                self.group_streams_assignment_interval_ms,
                [
                    self.group_streams_min_assignment_interval_ms,
                    self.group_streams_max_assignment_interval_ms,
                ],
            ),
        }
    }

    pub(crate) fn timing_of(&self, group_type: GroupType, group_id: &str) -> GroupTiming {
        let ([session_ms, heartbeat_ms], session_bounds, heartbeat_bounds) = match group_type {
            GroupType::Consumer => (
                [self.group_consumer_session_timeout_ms, self.group_consumer_heartbeat_interval_ms],
                [self.group_consumer_min_session_timeout_ms, self.group_consumer_max_session_timeout_ms],
                [
                    self.group_consumer_min_heartbeat_interval_ms,
                    self.group_consumer_max_heartbeat_interval_ms,
                ],
            ),
            GroupType::Share => (
                [self.group_share_session_timeout_ms, self.group_share_heartbeat_interval_ms],
                [self.group_share_min_session_timeout_ms, self.group_share_max_session_timeout_ms],
                [self.group_share_min_heartbeat_interval_ms, self.group_share_max_heartbeat_interval_ms],
            ),
            GroupType::Streams => (
                [self.group_streams_session_timeout_ms, self.group_streams_heartbeat_interval_ms],
                [self.group_streams_min_session_timeout_ms, self.group_streams_max_session_timeout_ms],
                [self.group_streams_min_heartbeat_interval_ms, self.group_streams_max_heartbeat_interval_ms],
            ),
        };
        let (interval, bounds) = self.assignment_interval(group_type);
        let own = self.catalog.overrides(group_type, group_id);
        let session_ms = clamped(own.session_timeout_ms, session_bounds).unwrap_or(session_ms);
        GroupTiming {
            session_timeout_ms: u64::try_from(session_ms).unwrap_or(0),
            heartbeat_interval_ms: clamped(own.heartbeat_interval_ms, heartbeat_bounds)
                .unwrap_or(heartbeat_ms),
            assignment_interval: clamped(own.assignment_interval_ms, bounds)
                .map_or(interval, AssignmentInterval::Set),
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
        let interval_ms = match self.assignment_interval {
            AssignmentInterval::Default(_) if member_count <= SMALL_GROUP_MAX => 0,
            AssignmentInterval::Default(ms) | AssignmentInterval::Set(ms) => u64::try_from(ms).unwrap_or(0),
        };
        assigned_at.is_none_or(|at| at.plus_ms(interval_ms) <= now)
    }
}
