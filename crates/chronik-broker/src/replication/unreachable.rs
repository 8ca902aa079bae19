//! Leaders that this broker cannot fetch from. One that restarts is away for a moment, and nobody is told; one that stays
//! out of reach is told in the log, again now and then, and in a metric. Without that a cluster looks healthy on every
//! node while only one copy of its records is left.
//!
//! | state of a leader | what happens | next |
//! |---|---|---|
//! | reached | a fetch fails | failing, not told |
//! | failing, not told | [`WARN_AFTER_MS`] have passed | failing, told by a warning |
//! | failing, told | [`WARN_AGAIN_MS`] have passed | the same, told by another warning |
//! | failing | a fetch is answered | reached; said where the failure was told |
//! | failing | nothing is fetched from that leader any more | reached |

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::{MonotonicMs, NodeId};
use parking_lot::Mutex;

/// How long fetches from a leader fail before that is told: longer than an election or a quick restart takes.
pub(crate) const WARN_AFTER_MS: u64 = 5_000;
/// After how long it is told again.
pub(crate) const WARN_AGAIN_MS: u64 = 300_000;

struct Failing {
    since: MonotonicMs,
    logged_at: Option<MonotonicMs>,
    /// What went wrong last.
    reason: String,
}

/// The leaders from which fetches fail, each with its reason; at most as many as there are brokers.
#[derive(Default)]
pub(crate) struct UnreachableLeaders(Mutex<BTreeMap<NodeId, Failing>>);

/// A leader that is to be told as unreached now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UnreachableLeader {
    pub(crate) leader: NodeId,
    pub(crate) lasted_ms: u64,
    pub(crate) reason: String,
}

impl UnreachableLeaders {
    /// A fetch has failed.
    pub(crate) fn failed(&self, now: MonotonicMs, leader: NodeId, reason: String) {
        let mut leaders = self.0.lock();
        let failing =
            leaders.entry(leader).or_insert(Failing { since: now, logged_at: None, reason: String::new() });
        failing.reason = reason;
    }

    /// A fetch was answered. Gives for how long that leader was out of reach, where that was told.
    pub(crate) fn succeeded(&self, now: MonotonicMs, leader: NodeId) -> Option<u64> {
        let failing = self.0.lock().remove(&leader)?;
        failing.logged_at.map(|_| now.since_ms(failing.since))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Forgets all leaders but these, and gives those that are to be told now.
    pub(crate) fn due(&self, now: MonotonicMs, followed: &BTreeSet<NodeId>) -> Vec<UnreachableLeader> {
        let mut leaders = self.0.lock();
        leaders.retain(|leader, _| followed.contains(leader));
        let mut due = Vec::new();
        for (leader, failing) in leaders.iter_mut() {
            let next = match failing.logged_at {
                None => failing.since.plus_ms(WARN_AFTER_MS),
                Some(logged_at) => logged_at.plus_ms(WARN_AGAIN_MS),
            };
            if next <= now {
                failing.logged_at = Some(now);
                let lasted_ms = now.since_ms(failing.since);
                due.push(UnreachableLeader { leader: *leader, lasted_ms, reason: failing.reason.clone() });
            }
        }
        due
    }

    /// How many leaders have been told as unreached, and still are.
    pub(crate) fn warned_count(&self) -> usize {
        self.0.lock().values().filter(|failing| failing.logged_at.is_some()).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: NodeId = NodeId(2);

    #[test]
    fn a_leader_out_of_reach_is_told_once_and_then_now_and_then() {
        let unreachable = UnreachableLeaders::default();
        let followed = BTreeSet::from([LEADER]);
        let fail = |at_ms| unreachable.failed(MonotonicMs(at_ms), LEADER, format!("at {at_ms}"));
        let warned = |at_ms| {
            let due = unreachable.due(MonotonicMs(at_ms), &followed);
            due.into_iter().map(|warned| (warned.lasted_ms, warned.reason)).collect::<Vec<_>>()
        };
        fail(1_000);
        assert!(warned(1_000 + WARN_AFTER_MS - 1).is_empty(), "it may restart");
        assert_eq!(unreachable.succeeded(MonotonicMs(5_000), LEADER), None, "nobody was told");
        fail(6_000);
        fail(7_000);
        let first_ms = 6_000 + WARN_AFTER_MS;
        assert_eq!(unreachable.warned_count(), 0);
        assert_eq!(warned(first_ms), [(WARN_AFTER_MS, "at 7000".to_owned())]);
        assert_eq!(unreachable.warned_count(), 1);
        fail(first_ms + 1);
        assert!(warned(first_ms + WARN_AGAIN_MS - 1).is_empty());
        assert_eq!(warned(first_ms + WARN_AGAIN_MS).len(), 1);
        assert_eq!(unreachable.succeeded(MonotonicMs(506_000), LEADER), Some(500_000));
        assert!(unreachable.is_empty() && unreachable.warned_count() == 0);
    }

    #[test]
    fn a_leader_that_is_followed_no_more_is_forgotten() {
        let unreachable = UnreachableLeaders::default();
        unreachable.failed(MonotonicMs(0), LEADER, String::new());
        assert!(unreachable.due(MonotonicMs(WARN_AFTER_MS), &BTreeSet::new()).is_empty());
        assert!(unreachable.is_empty());
    }
}
