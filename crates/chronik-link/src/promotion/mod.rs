//! Decides, from repeated polls of both clusters, when mirrors can be promoted without loss (LINK-2).

mod blocker;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use chronik_protocol::messages::describe_links_response::MirrorPartition;
use chronik_types::MonotonicMs;

use crate::SourcePartition;

use blocker::check;
pub use blocker::{Blocker, Cause};

/// How long the source's end offsets must stay the same.
const QUIET_MS: u64 = 3_000;
/// The mirrors keep up if they have the records that the source had this long ago, or at the previous poll.
const LAG_MS_MAX: u64 = 1_000;

/// An offset of each partition.
pub type Offsets = BTreeMap<SourcePartition, i64>;
/// The reports of the leaders that have responded, by topic and partition.
pub type Leaders = BTreeMap<String, BTreeMap<i32, MirrorPartition>>;

/// One poll of both clusters.
#[derive(Debug, Default)]
pub struct Poll {
    /// The source's end offsets.
    pub ends: Offsets,
    /// The source's last stable offsets.
    pub last_stable: Offsets,
    /// The state of the mirrors.
    pub leaders: Leaders,
}

impl Poll {
    /// What a promotion would wait for, as far as one poll shows.
    pub fn blockers(&self) -> impl Iterator<Item = Blocker> {
        [check(self.transactions(&self.ends)), check(behind(&self.ends, &self.leaders))]
            .into_iter()
            .filter_map(Result::err)
    }

    /// The two lookups differ while records arrive, so only an offset below an earlier end shows a transaction.
    fn transactions<'a>(
        &'a self,
        earlier: &'a Offsets,
    ) -> impl Iterator<Item = (&'a SourcePartition, Cause)> {
        self.last_stable.iter().filter_map(move |(partition, first)| {
            let end = self.ends.get(partition)?;
            (first < end.min(earlier.get(partition).unwrap_or(end)))
                .then_some((partition, Cause::Transaction(*first)))
        })
    }
}

/// The partitions that have not committed the records below these end offsets.
fn behind<'a>(ends: &'a Offsets, leaders: &'a Leaders) -> impl Iterator<Item = (&'a SourcePartition, Cause)> {
    ends.iter().filter_map(move |(partition @ (topic, index), end)| {
        let cause = match leaders.get(&**topic).and_then(|all| all.get(index)) {
            None => Cause::NoLeader,
            Some(found) if found.is_verified && *end <= found.high_watermark => return None,
            Some(MirrorPartition { problem: Some(problem), .. }) => Cause::Failing(problem.clone()),
            Some(found) if found.high_watermark < *end => {
                Cause::Lag(end.saturating_sub(found.high_watermark))
            }
            Some(_) => Cause::Unverified,
        };
        Some((partition, cause))
    })
}

/// What the driver of a promotion does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Make the mirrors `promoting`, and deny writes if that is requested.
    Begin,
    /// Copy the configs and offsets, poll again, and call [`Promotion::confirm`].
    Finish,
}

/// A promotion in progress.
#[derive(Debug, Default)]
pub struct Promotion {
    has_begun: bool,
    /// Before it has begun, the end offsets that the mirrors have to reach. Afterwards, the last ones.
    ends: Offsets,
    /// When those offsets were first seen, unless a poll has failed since.
    since: Option<MonotonicMs>,
    /// When each partition's end has last changed, if that was within the quiet period.
    written_at: BTreeMap<SourcePartition, MonotonicMs>,
}

impl Promotion {
    /// Takes the next poll.
    pub fn on_poll(&mut self, now: MonotonicMs, poll: &Poll) -> Result<Step, Blocker> {
        if self.has_begun {
            return self.check_quiet(now, poll).map(|()| Step::Finish);
        }
        let has_reached_goal = self.since.is_some() && behind(&self.ends, &poll.leaders).next().is_none();
        if self.since.is_none_or(|since| LAG_MS_MAX <= now.since_ms(since)) {
            self.ends.clone_from(&poll.ends);
            self.since = Some(now);
        }
        if !has_reached_goal {
            check(behind(&poll.ends, &poll.leaders))?;
        }
        *self = Self { has_begun: true, ..Self::default() };
        Ok(Step::Begin)
    }

    /// Restarts the quiet period, because producers cannot write to an unavailable source either.
    pub const fn on_failed_poll(&mut self) {
        self.since = None;
    }

    /// Checks that the source is unchanged after the last copy of the offsets. `copied` has the reports from that copy:
    /// a leader that was replaced meanwhile may have capped the offsets at an older high watermark.
    pub fn confirm(&mut self, now: MonotonicMs, copied: &Leaders, poll: &Poll) -> Result<(), Blocker> {
        self.check_quiet(now, poll)?;
        check(behind(&poll.ends, copied))
    }

    fn check_quiet(&mut self, now: MonotonicMs, poll: &Poll) -> Result<(), Blocker> {
        let earlier = std::mem::replace(&mut self.ends, poll.ends.clone());
        let since = self.since.filter(|_| earlier == poll.ends).unwrap_or(now);
        self.since = Some(since);
        self.written_at.retain(|_, at| now.since_ms(*at) < QUIET_MS);
        let moved =
            poll.ends.iter().filter(|(it, end)| earlier.get(*it).is_some_and(|before| before != *end));
        self.written_at.extend(moved.map(|(partition, _)| (partition.clone(), now)));
        let written = self.written_at.keys().map(|partition| (partition, Cause::Written));
        check(poll.transactions(&earlier).chain(written).chain(behind(&poll.ends, &poll.leaders)))?;
        if now.since_ms(since) < QUIET_MS { Err(Blocker::NotQuiet) } else { Ok(()) }
    }
}
