//! Persists member departures during a rebalance, so that the next coordinator does not wait for departed members.
//!
//! Kafka writes a group's metadata only when a rebalance ends. A coordinator that takes over during a rebalance loads
//! the members of the last generation, and waits for those that have since left until their sessions expire.
//!
//! Chronik therefore records departures during the rebalance, in Kafka's own record format: the remaining members, plus
//! one departed member with a session timeout of 1 ms. Any coordinator that loads the record, including Kafka and
//! earlier releases, expires that member immediately. This starts the pending rebalance, which waits only for the
//! remaining members.
//!
//! Example: generation 7 has members 1, 2 and 3, and 3 leaves. The record has generation 7, members 1 and 2 with their
//! assignments, and member 3 with a session of 1 ms. Once 1 and 2 have rejoined, generation 8 is written as usual,
//! without 3.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_types::MonotonicMs;

use super::{Group, Member, State};
use crate::group::config::{DEPARTURE_MS_PER_MEMBER, EMPTY_METADATA_RETRY_MS};
use crate::group::env::{Change, Env};
use crate::group::rebalance::Trigger;
use crate::group::records::{group_metadata_record, members_record};
use crate::group::timers::Timer;
use crate::runtime::{Record, WriteId};

/// The session timeout recorded for a departed member, in milliseconds: the shortest possible.
const DEPARTED_SESSION_MS: i32 = 1;
/// The member id of a departure that stands for members of the consumer protocol.
const PLACEHOLDER_ID: &str = "departed-consumer-group-member";

/// The departures since the group's members were last written.
#[derive(Clone, Debug, Default)]
pub(super) struct Departures {
    /// The last member that departed. One is enough to trigger a rebalance.
    last: Option<Member>,
    /// Whether a departure has yet to be written.
    is_unwritten: bool,
    /// The time and id of the last departure write.
    last_write: Option<(MonotonicMs, WriteId)>,
}

impl Group {
    /// Records that a member left or was evicted. New members are skipped, because they are not in the log yet.
    pub(super) fn record_departure(&mut self, env: &mut Env<'_>, member: Member) {
        if member.is_new {
            return;
        }
        self.departures.last =
            Some(Member { instance_id: None, session_timeout_ms: DEPARTED_SESSION_MS, ..member });
        self.departures.is_unwritten = true;
        env.timers.schedule(self.departures_timer(), self.next_departures_at(env.now.monotonic));
    }

    /// The earliest time for the next departure write.
    fn next_departures_at(&self, now: MonotonicMs) -> MonotonicMs {
        let count = u64::try_from(self.members.len()).unwrap_or(u64::MAX);
        let pause_ms = count.saturating_mul(DEPARTURE_MS_PER_MEMBER);
        self.departures.last_write.map_or(now, |(at, _)| at.plus_ms(pause_ms)).max(now)
    }

    /// Clears the departures, because the log has the group's current members.
    pub(super) fn clear_departures(&mut self) {
        self.departures.last = None;
    }

    /// Writes the departures now, unless the last write was too recent, in which case the timer writes them. Returns
    /// the last departure write, which a `LeaveGroup` response waits for. A retry after a lost response waits for it
    /// too.
    pub(crate) fn flush_departures(&mut self, env: &mut Env<'_>) -> Option<WriteId> {
        if self.next_departures_at(env.now.monotonic) <= env.now.monotonic {
            self.write_departures(env);
        }
        self.departures.last_write.map(|(_, write)| write)
    }

    /// Writes the departures, if any are unwritten.
    pub(crate) fn write_departures(&mut self, env: &mut Env<'_>) {
        let Some(departed) = self.departures.last.as_ref().filter(|_| self.departures.is_unwritten) else {
            return;
        };
        let assignments = match self.state {
            State::PreparingRebalance => self.assignments(),
            // The members' assignments belong to an earlier generation.
            State::CompletingRebalance if self.assignment_write.is_none() => BTreeMap::new(),
            State::CompletingRebalance => {
                // The assignment write with the current members is in flight, and may fail.
                return self.retry_departures(env);
            }
            State::Stable | State::Empty => return,
        };
        let record = self.departure_record(departed, &assignments);
        env.timers.cancel(&self.departures_timer());
        let write = env.write(vec![record], vec![Change::Departed { group: Arc::clone(&self.id) }]);
        self.departures.last_write = Some((env.now.monotonic, write));
        self.departures.is_unwritten = false;
    }

    fn departure_record(&self, departed: &Member, assignments: &BTreeMap<Arc<str>, Bytes>) -> Record {
        // Omit new members: they may not know their ids yet, so the next coordinator would wait for them in vain.
        let known = || self.members().filter(|member| !member.is_new);
        let leader =
            known().find(|member| self.is_leader(&member.id)).or_else(|| known().next()).unwrap_or(departed);
        let members = known().chain([departed]);
        members_record(self, Some(&leader.id), members, assignments)
    }

    /// Starts the rebalance of a group that was a consumer group. A placeholder departs, so that the group's record makes
    /// the next coordinator rebalance too.
    pub(crate) fn prepare_stored_rebalance(&mut self, env: &mut Env<'_>, trigger: &Trigger) {
        self.departures.last = self.members.values().next().map(|member| Member {
            id: PLACEHOLDER_ID.into(),
            instance_id: None,
            session_timeout_ms: DEPARTED_SESSION_MS,
            assignment: Bytes::new(),
            ..member.clone()
        });
        self.prepare_rebalance(env, trigger);
    }

    /// The record of the group as it is now. `None` if it would overwrite the assignment of the current generation.
    pub(crate) fn current_record(&self) -> Option<Record> {
        match (self.state, &self.departures.last) {
            (State::CompletingRebalance, _) | (State::PreparingRebalance, None) => None,
            (State::PreparingRebalance, Some(departed)) => {
                Some(self.departure_record(departed, &self.assignments()))
            }
            (State::Stable | State::Empty, _) => Some(group_metadata_record(self, &self.assignments())),
        }
    }

    /// Schedules another attempt to write the departures.
    pub(crate) fn retry_departures(&mut self, env: &mut Env<'_>) {
        self.departures.is_unwritten = true;
        env.timers.schedule(self.departures_timer(), env.now.monotonic.plus_ms(EMPTY_METADATA_RETRY_MS));
    }

    pub(super) fn departures_timer(&self) -> Timer {
        Timer::Departures { group: Arc::clone(&self.id) }
    }
}
