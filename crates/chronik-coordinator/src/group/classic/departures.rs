//! Who has gone stays gone, whoever coordinates the group next.
//!
//! Kafka writes a group's metadata when a rebalance ends. A coordinator that takes over in the middle of one reads who was in
//! the last generation, and waits for those that have left since until their sessions end.
//!
//! So the log is told of departures while a rebalance lasts, in Kafka's own record: the members that are left, and one that
//! has gone, with a session of a millisecond. Whatever coordinator reads that puts the latter out as soon as it serves, which
//! begins the rebalance that is due, and waits for nobody but the others; Kafka's own and those of earlier releases do too.
//!
//! Of members 1, 2 and 3 of generation 7, 3 leaves, and the log says: generation 7, members 1 and 2 with what they have, 3
//! with a session of 1 ms. When 1 and 2 have joined again, generation 8 is written as ever, without a word of 3.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::MonotonicMs;

use super::{Group, Member, State};
use crate::group::config::{DEPARTURE_MS_PER_MEMBER, EMPTY_METADATA_RETRY_MS};
use crate::group::env::{Change, Env};
use crate::group::records::members_record;
use crate::group::timers::Timer;
use crate::runtime::WriteId;

/// The session of a member that has gone, in milliseconds: the shortest that there is.
const GONE_SESSION_MS: i32 = 1;

/// What the log does not know of departures.
#[derive(Clone, Debug, Default)]
pub(super) struct Departures {
    /// The last member that has gone since the group's members were written. One is enough to begin a rebalance.
    last: Option<Member>,
    /// The log has not been told.
    is_news: bool,
    /// When the log was last told, and by which write.
    told: Option<(MonotonicMs, WriteId)>,
}

impl Group {
    /// A member has left or was put out. New ones are in no log yet.
    pub(super) fn note_departure(&mut self, env: &mut Env<'_>, member: Member) {
        if member.is_new {
            return;
        }
        self.departures.last =
            Some(Member { instance_id: None, session_timeout_ms: GONE_SESSION_MS, ..member });
        self.departures.is_news = true;
        env.timers.schedule(self.departures_timer(), self.next_departures_at(env.now.monotonic));
    }

    /// When the log may be told again.
    fn next_departures_at(&self, now: MonotonicMs) -> MonotonicMs {
        let count = u64::try_from(self.members.len()).unwrap_or(u64::MAX);
        let pause_ms = count.saturating_mul(DEPARTURE_MS_PER_MEMBER);
        self.departures.told.map_or(now, |(at, _)| at.plus_ms(pause_ms)).max(now)
    }

    /// The group's members are in the log as they are.
    pub(super) fn forget_departures(&mut self) {
        self.departures.last = None;
    }

    /// Tells the log at once who has gone, unless it was told a moment ago: then the timer does. Gives the last write that says
    /// so, for the answer to a member that leaves. One that asks again, since its first answer was lost, waits for it too.
    pub(crate) fn hurry_departures(&mut self, env: &mut Env<'_>) -> Option<WriteId> {
        if self.next_departures_at(env.now.monotonic) <= env.now.monotonic {
            self.write_departures(env);
        }
        self.departures.told.map(|(_, write)| write)
    }

    /// Tells the log who has gone, unless it knows by now.
    pub(crate) fn write_departures(&mut self, env: &mut Env<'_>) {
        let Some(gone) = self.departures.last.as_ref().filter(|_| self.departures.is_news) else { return };
        let assignments = match self.state {
            State::PreparingRebalance => self.assignments(),
            // What members had was another generation's.
            State::CompletingRebalance if self.assignment_write.is_none() => BTreeMap::new(),
            State::CompletingRebalance => {
                // The members are on their way to the log, and may not get there.
                return self.retry_departures(env);
            }
            State::Stable | State::Empty => return,
        };
        // New members may not know their ids yet, and would be waited for in vain.
        let known = || self.members().filter(|member| !member.is_new);
        let leader =
            known().find(|member| self.is_leader(&member.id)).or_else(|| known().next()).unwrap_or(gone);
        let members = known().chain([gone]);
        let record = members_record(self, Some(&leader.id), members, &assignments);
        env.timers.cancel(&self.departures_timer());
        let write = env.write(vec![record], vec![Change::Departed { group: Arc::clone(&self.id) }]);
        self.departures.told = Some((env.now.monotonic, write));
        self.departures.is_news = false;
    }

    /// The log could not be told of departures: it is told a little later.
    pub(crate) fn retry_departures(&mut self, env: &mut Env<'_>) {
        self.departures.is_news = true;
        env.timers.schedule(self.departures_timer(), env.now.monotonic.plus_ms(EMPTY_METADATA_RETRY_MS));
    }

    pub(super) fn departures_timer(&self) -> Timer {
        Timer::Departures { group: Arc::clone(&self.id) }
    }
}
