//! Slows down password guessing. Failures are counted per user and address, so that an attacker at another address
//! cannot lock a user out.

use std::collections::BTreeMap;

use chronik_client::Visitor;
use chronik_types::MonotonicMs;

/// The number of failures at which the backoff starts.
const FREE_COUNT: u32 = 5;
/// The first pause; each further failure doubles it.
const PAUSE_MS_MIN: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 60_000;
/// How long failures are remembered.
const KEPT_MS: u64 = 900_000;
/// The maximum number of user and address pairs. The pair with the fewest failures is evicted.
const PAIRS_MAX: usize = 1_024;

/// The failure count and the time of the last failure, per user and address.
#[derive(Debug, Default)]
pub(super) struct Failures(BTreeMap<Visitor, (u32, MonotonicMs)>);

impl Failures {
    /// How long the next attempt has to wait, if at all.
    pub(super) fn wait_ms(&self, claimed: &Visitor, now: MonotonicMs) -> Option<u64> {
        let (count, last_at) = self.0.get(claimed)?;
        let pause_ms = PAUSE_MS_MIN.saturating_mul(2_u64.saturating_pow(count.checked_sub(FREE_COUNT)?));
        Some(pause_ms.min(PAUSE_MS_MAX).saturating_sub(now.since_ms(*last_at))).filter(|left| *left > 0)
    }

    /// Records the result of an attempt.
    pub(super) fn record(&mut self, claimed: Visitor, is_correct: bool, now: MonotonicMs) {
        self.0.retain(|_, (_, last_at)| now.since_ms(*last_at) < KEPT_MS);
        let count = self.0.remove(&claimed).map_or(0, |(count, _)| count);
        if is_correct {
            return;
        }
        if PAIRS_MAX <= self.0.len()
            && let Some(least) =
                self.0.iter().min_by_key(|(_, failed)| **failed).map(|(pair, _)| pair.clone())
        {
            self.0.remove(&least);
        }
        self.0.insert(claimed, (count.saturating_add(1), now));
    }
}

#[cfg(test)]
mod tests {
    use chronik_security::Principal;

    use super::*;

    #[test]
    fn the_backoff_doubles_and_survives_failures_of_other_users() {
        let pair = |name: &str| Visitor { principal: Principal::user(name), address: [127, 0, 0, 1].into() };
        let (mut failures, now) = (Failures::default(), MonotonicMs(0));
        let fail = |_| {
            failures.record(pair("alice"), false, now);
            failures.wait_ms(&pair("alice"), now).unwrap_or(0) / 1_000
        };
        assert_eq!((0..12).map(fail).collect::<Vec<_>>(), [0, 0, 0, 0, 1, 2, 4, 8, 16, 32, 60, 60]);
        for number in 0..PAIRS_MAX + 10 {
            failures.record(pair(&number.to_string()), false, now);
        }
        assert_eq!(
            (failures.0.len(), failures.wait_ms(&pair("alice"), now)),
            (PAIRS_MAX, Some(PAUSE_MS_MAX))
        );
        assert_eq!(failures.wait_ms(&pair("alice"), MonotonicMs(PAUSE_MS_MAX)), None);
        failures.record(pair("alice"), true, now);
        assert_eq!(failures.wait_ms(&pair("alice"), now), None);
    }
}
