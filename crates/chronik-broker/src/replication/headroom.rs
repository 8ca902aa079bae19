//! Slows initial syncs while this node's CPU is busy, so that they do not delay producers (ADR 29).
//!
//! Only the net gain of a sync is limited. On a busy CPU a sync gains 10 MB/s instead of up to 50, so a partition that
//! receives 20 MB/s is replicated at 30 MB/s. Every sync that would finish on an idle CPU therefore still finishes.

use std::sync::OnceLock;

use chronik_types::MonotonicMs;
use parking_lot::Mutex;

/// Returns this node's CPU idle percentage over about the last half second, or `None` if it is unknown.
pub type IdleGauge = Box<dyn Fn(MonotonicMs) -> Option<u64> + Send + Sync>;

/// Syncs run at their full rate from this idle percentage.
const IDLE_PERCENT_ENOUGH: u64 = 35;
/// Below this idle percentage, the p99 latency of producers is several times higher than usual.
const IDLE_PERCENT_NONE: u64 = 15;
/// The largest slowdown factor, so that a node that is always busy still completes its reassignments.
const SLOWDOWN_MAX: u64 = 5;
/// The lowest rate that a slowdown can cause, in bytes per second. It costs a few percent of one core.
const RATE_MIN: u64 = 10_000_000;
/// How often a slowdown is logged, in milliseconds.
const LOG_INTERVAL_MS: u64 = 600_000;

/// Measures the CPU time available for initial syncs.
#[derive(Default)]
pub(super) struct Headroom {
    gauge: OnceLock<IdleGauge>,
    logged_at: Mutex<Option<MonotonicMs>>,
}

impl Headroom {
    /// Sets the gauge. Returns false if one is already set.
    pub(super) fn set_gauge(&self, gauge: IdleGauge) -> bool {
        self.gauge.set(gauge).is_ok()
    }

    /// Returns the bytes to charge at `rate` for `gained_bytes`: the same on an idle CPU, and up to five times as many
    /// on a busy one. Returns 0 if the idle time is unknown.
    pub(super) fn charged_bytes(&self, now: MonotonicMs, rate: u64, gained_bytes: u64) -> u64 {
        let Some(idle_percent) = self.gauge.get().and_then(|gauge| gauge(now)) else { return 0 };
        let allowed = allowed_rate(rate, idle_percent);
        if allowed <= rate / 2 && self.is_time_to_log(now) {
            tracing::info!(
                "Slowing reassignments to this node to about {} of {} MB/s to protect client traffic: its \
                 CPU is {idle_percent} % idle. A throttle set with kafka-reassign-partitions.sh applies \
                 regardless of load",
                allowed / 1_000_000,
                rate / 1_000_000
            );
        }
        let charged = u128::from(gained_bytes) * u128::from(rate) / u128::from(allowed.max(1));
        u64::try_from(charged).unwrap_or(u64::MAX)
    }

    fn is_time_to_log(&self, now: MonotonicMs) -> bool {
        let mut logged_at = self.logged_at.lock();
        let is_time = logged_at.is_none_or(|at| LOG_INTERVAL_MS <= now.since_ms(at));
        if is_time {
            *logged_at = Some(now);
        }
        is_time
    }
}

/// Returns the allowed part of `rate`. Of 50 MB/s, that is all at 35 % idle, half at 25 %, and a fifth at 19 % or less.
fn allowed_rate(rate: u64, idle_percent: u64) -> u64 {
    let band = IDLE_PERCENT_ENOUGH - IDLE_PERCENT_NONE;
    let lacking = IDLE_PERCENT_ENOUGH.saturating_sub(idle_percent).min(band);
    (rate - rate / band * lacking).max(rate / SLOWDOWN_MAX).max(RATE_MIN).min(rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_falls_with_idle_time_to_a_fifth_but_not_below_the_minimum() {
        let megabytes =
            |rate: u64| [100, 35, 30, 25, 19, 0].map(|idle| allowed_rate(rate * 1_000_000, idle) / 1_000_000);
        assert_eq!(megabytes(50), [50, 50, 37, 25, 10, 10]);
        assert_eq!(megabytes(1_000), [1_000, 1_000, 750, 500, 200, 200]);
        assert_eq!(megabytes(20), [20, 20, 15, 10, 10, 10]);
        assert_eq!(megabytes(3), [3; 6]);
        assert_eq!([0, 1, u64::MAX].map(|rate| allowed_rate(rate, 0)), [0, 1, u64::MAX / 5]);
    }

    #[test]
    fn slowdown_is_logged_every_ten_minutes() {
        let headroom = Headroom::default();
        let logged =
            [0, 1, 9, 10, 19, 25].map(|minutes| headroom.is_time_to_log(MonotonicMs(minutes * 60_000)));
        assert_eq!(logged, [true, false, false, true, false, true]);
    }
}
