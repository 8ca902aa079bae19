//! Copies slow down while the cores of this node are busy, since producers would wait behind them for a core (ADR 29).
//!
//! Only the ground that copies gain is slowed down: on busy cores they gain 10 MB/s instead of up to 50, so a partition that is written
//! at 20 MB/s is copied at 30 MB/s. Every copy that would end on idle cores still ends.

use std::sync::OnceLock;

use chronik_types::MonotonicMs;
use parking_lot::Mutex;

/// Tells how idle the cores of this node have been in the last half second or so, in percent; `None` where that is not known.
pub type IdleGauge = Box<dyn Fn(MonotonicMs) -> Option<u64> + Send + Sync>;

/// Copies have their whole rate while so much of the cores is idle, in percent.
const IDLE_PERCENT_ENOUGH: u64 = 35;
/// With less idle time the p99 of producers is several times the usual one.
const IDLE_PERCENT_NONE: u64 = 15;
/// The rate is divided by no more than this: a partition may lack a replica until its copy ends.
const SLOWDOWN_MAX: u64 = 5;
/// No copy is slowed down below this rate, in bytes per second. It takes a few percent of one core.
const RATE_MIN: u64 = 10_000_000;
/// How often the log says that copies are slowed down, in milliseconds.
const LOG_INTERVAL_MS: u64 = 600_000;

/// What the cores of this node have to spare for copies.
#[derive(Default)]
pub(super) struct Headroom {
    gauge: OnceLock<IdleGauge>,
    logged_at: Mutex<Option<MonotonicMs>>,
}

impl Headroom {
    /// False where a gauge is set already.
    pub(super) fn set_gauge(&self, gauge: IdleGauge) -> bool {
        self.gauge.set(gauge).is_ok()
    }

    /// How many bytes `gained_bytes` count for at `rate`: as many on idle cores, and up to five times as many on busy ones.
    /// None count where the idle time is not known.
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

/// The part of a rate that copies may have: all of 50 MB/s at 35 % idle, half at 25 %, and a fifth from 19 % down.
fn allowed_rate(rate: u64, idle_percent: u64) -> u64 {
    let band = IDLE_PERCENT_ENOUGH - IDLE_PERCENT_NONE;
    let lacking = IDLE_PERCENT_ENOUGH.saturating_sub(idle_percent).min(band);
    (rate - rate / band * lacking).max(rate / SLOWDOWN_MAX).max(RATE_MIN).min(rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_falls_with_the_idle_time_to_a_fifth_and_a_low_one_stays() {
        let megabytes =
            |rate: u64| [100, 35, 30, 25, 19, 0].map(|idle| allowed_rate(rate * 1_000_000, idle) / 1_000_000);
        assert_eq!(megabytes(50), [50, 50, 37, 25, 10, 10]);
        assert_eq!(megabytes(1_000), [1_000, 1_000, 750, 500, 200, 200]);
        assert_eq!(megabytes(20), [20, 20, 15, 10, 10, 10]);
        assert_eq!(megabytes(3), [3; 6]);
        assert_eq!([0, 1, u64::MAX].map(|rate| allowed_rate(rate, 0)), [0, 1, u64::MAX / 5]);
    }

    #[test]
    fn the_log_tells_of_it_every_ten_minutes() {
        let headroom = Headroom::default();
        let logged =
            [0, 1, 9, 10, 19, 25].map(|minutes| headroom.is_time_to_log(MonotonicMs(minutes * 60_000)));
        assert_eq!(logged, [true, false, false, true, false, true]);
    }
}
