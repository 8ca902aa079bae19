//! Rate-limits background I/O without reading a clock or sleeping. Each piece of work postpones the earliest start of
//! the next one.

use chronik_types::MonotonicMs;

/// Tracks when the next piece of work may start.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// Fractional milliseconds, so that small amounts of work count too.
    free_at_ms: f64,
}

impl Throttle {
    /// Like [`spend`](Self::spend), for a whole number of bytes per second.
    pub(crate) fn spend_at(&mut self, now: MonotonicMs, bytes: u64, bytes_per_second: u64) -> MonotonicMs {
        self.spend(now, bytes, as_f64(bytes_per_second))
    }

    /// Accounts for `bytes` of I/O, and returns the earliest time for more.
    pub(crate) fn spend(&mut self, now: MonotonicMs, bytes: u64, bytes_per_second: f64) -> MonotonicMs {
        let now_ms = as_f64(now.0);
        if bytes_per_second <= 0.0 || !bytes_per_second.is_finite() {
            return now;
        }
        self.free_at_ms = self.free_at_ms.max(now_ms) + as_f64(bytes) * 1000.0 / bytes_per_second;
        let wait_ms = (self.free_at_ms - now_ms).floor();
        now.plus_ms(as_u64(wait_ms))
    }
}

#[expect(clippy::cast_precision_loss, reason = "the rate does not need full precision")]
pub(crate) fn as_f64(value: u64) -> f64 {
    value as f64
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "never negative; a cast saturates"
)]
fn as_u64(value: f64) -> u64 {
    value as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_spread_over_time() {
        let mut throttle = Throttle::default();
        let mut now = MonotonicMs(5_000);
        for _ in 0..1_000 {
            now = throttle.spend(now, 700, 100_000.0);
        }
        assert_eq!(now, MonotonicMs(12_000));
        // Idle time is not saved up.
        assert_eq!(throttle.spend(MonotonicMs(50_000), 100_000, 100_000.0), MonotonicMs(51_000));
    }

    #[test]
    fn without_a_limit_nothing_waits() {
        let mut throttle = Throttle::default();
        for limit in [f64::MAX, f64::INFINITY] {
            assert_eq!(throttle.spend(MonotonicMs(7), u64::MAX, limit), MonotonicMs(7));
        }
    }
}
