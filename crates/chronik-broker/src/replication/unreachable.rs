//! Reports leaders that this broker cannot fetch from, in the log and in a metric. Otherwise a cluster could look
//! healthy on every node while only one replica of its records is current. A brief outage, such as a restart, is not
//! reported.
//!
//! | state | event | next state |
//! |---|---|---|
//! | reachable | a fetch fails | failing |
//! | failing | [`WARN_AFTER_MS`] pass | warned; a warning is logged |
//! | warned | [`WARN_AGAIN_MS`] pass | warned; the warning is repeated |
//! | failing or warned | a fetch succeeds | reachable; logged if it was warned |
//! | failing or warned | no partition is fetched from that leader any more | reachable |

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::{MonotonicMs, NodeId};
use parking_lot::Mutex;

/// How long fetches must fail before the first warning: longer than an election or a quick restart.
pub(crate) const WARN_AFTER_MS: u64 = 5_000;
/// The interval between repeated warnings.
pub(crate) const WARN_AGAIN_MS: u64 = 300_000;

struct Failing {
    since: MonotonicMs,
    logged_at: Option<MonotonicMs>,
    /// The last error.
    reason: String,
}

/// The leaders whose fetches fail. Bounded by the number of brokers.
#[derive(Default)]
pub(crate) struct UnreachableLeaders(Mutex<BTreeMap<NodeId, Failing>>);

/// A leader for which a warning is due.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UnreachableLeader {
    pub(crate) leader: NodeId,
    pub(crate) lasted_ms: u64,
    pub(crate) reason: String,
}

impl UnreachableLeaders {
    /// Records a failed fetch.
    pub(crate) fn failed(&self, now: MonotonicMs, leader: NodeId, reason: String) {
        let mut leaders = self.0.lock();
        let failing =
            leaders.entry(leader).or_insert(Failing { since: now, logged_at: None, reason: String::new() });
        failing.reason = reason;
    }

    /// Records a successful fetch. Returns the outage's duration in milliseconds, if a warning was logged.
    pub(crate) fn succeeded(&self, now: MonotonicMs, leader: NodeId) -> Option<u64> {
        let failing = self.0.lock().remove(&leader)?;
        failing.logged_at.map(|_| now.since_ms(failing.since))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Drops the leaders that are not in `followed`, and returns those for which a warning is due.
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

    /// Returns the number of leaders that were reported and are still unreachable.
    pub(crate) fn warned_count(&self) -> usize {
        self.0.lock().values().filter(|failing| failing.logged_at.is_some()).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: NodeId = NodeId(2);

    #[test]
    fn unreachable_leader_is_reported_after_a_delay_and_then_periodically() {
        let unreachable = UnreachableLeaders::default();
        let followed = BTreeSet::from([LEADER]);
        let fail = |at_ms| unreachable.failed(MonotonicMs(at_ms), LEADER, format!("at {at_ms}"));
        let warned = |at_ms| {
            let due = unreachable.due(MonotonicMs(at_ms), &followed);
            due.into_iter().map(|warned| (warned.lasted_ms, warned.reason)).collect::<Vec<_>>()
        };
        fail(1_000);
        assert!(warned(1_000 + WARN_AFTER_MS - 1).is_empty(), "it may be restarting");
        assert_eq!(unreachable.succeeded(MonotonicMs(5_000), LEADER), None, "no warning was logged");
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
    fn leader_that_is_no_longer_followed_is_dropped() {
        let unreachable = UnreachableLeaders::default();
        unreachable.failed(MonotonicMs(0), LEADER, String::new());
        assert!(unreachable.due(MonotonicMs(WARN_AFTER_MS), &BTreeSet::new()).is_empty());
        assert!(unreachable.is_empty());
    }
}
