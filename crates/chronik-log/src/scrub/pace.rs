//! Chooses the scrubber's read rate: a gentle one, which yields to more urgent reads, unless the pass needs more to end
//! within its interval.

use chronik_types::MonotonicMs;

use super::ScrubberOptions;
use crate::throttle::as_f64;

/// The usual rate in bytes per second, unless one is configured.
const USUAL_RATE: f64 = 16.0 * 1024.0 * 1024.0;
/// The highest rate, unless one is configured. It covers 23 TB a day.
const RATE_MAX: f64 = 256.0 * 1024.0 * 1024.0;
/// The share of the usual rate that a yielding pass keeps: by default 2 MB/s.
const YIELDING_SHARE: f64 = 0.125;
/// After startup, replicas and consumers catch up from a cold cache for about this long.
const STARTUP_MS: u64 = 300_000;
/// A fetch that reads a segment file slows the pass for this long.
const AFTER_READ_MS: u64 = 2_000;
/// A pass aims to end this fraction of the interval early, because the logs grow meanwhile.
const MARGIN_DIVISOR: u64 = 10;
/// How often per interval the needed rate is calculated, which visits all remaining logs.
const PLAN_COUNT: u64 = 100;

/// The state that decides the rate.
pub(super) struct Pace {
    options: ScrubberOptions,
    /// `None` before the first step.
    startup_end: Option<MonotonicMs>,
    yields_until: MonotonicMs,
    file_read_count: u64,
    /// When the pass should end.
    deadline: MonotonicMs,
    /// The rate at which it does, and when that is calculated again.
    needed_rate: f64,
    next_plan: MonotonicMs,
}

impl Pace {
    pub(super) const fn new(options: ScrubberOptions) -> Self {
        let zero = MonotonicMs(0);
        Self {
            options,
            startup_end: None,
            yields_until: zero,
            file_read_count: 0,
            deadline: zero,
            needed_rate: 0.0,
            next_plan: zero,
        }
    }

    /// Returns when the next pass is due.
    pub(super) fn begin_pass(&mut self, now: MonotonicMs) -> MonotonicMs {
        let interval_ms = self.options.interval_ms;
        (self.deadline, self.next_plan) = (now.plus_ms(interval_ms - interval_ms / MARGIN_DIVISOR), now);
        now.plus_ms(interval_ms)
    }

    pub(super) fn end_pass(&mut self) {
        self.needed_rate = 0.0;
    }

    /// The rate for checks of suspected corruption. They take turns with the pass, so they must not be slower.
    pub(super) fn recheck_rate(&self) -> f64 {
        self.rate(1.0)
    }

    /// The rate for the pass, given the number of reads from segment files so far, and the bytes that it has left.
    pub(super) fn pass_rate(
        &mut self,
        now: MonotonicMs,
        file_read_count: u64,
        left_bytes: impl FnOnce() -> u64,
    ) -> f64 {
        let is_starting = now < *self.startup_end.get_or_insert(now.plus_ms(STARTUP_MS));
        if std::mem::replace(&mut self.file_read_count, file_read_count) != file_read_count {
            self.yields_until = now.plus_ms(AFTER_READ_MS);
        }
        if self.next_plan <= now && (!is_starting || self.deadline <= now) {
            // A late pass aims to end before the next plan.
            self.next_plan = now.plus_ms((self.options.interval_ms / PLAN_COUNT).max(1));
            let left_ms = self.deadline.max(self.next_plan).since_ms(now);
            self.needed_rate = as_f64(left_bytes()) * 1000.0 / as_f64(left_ms);
        }
        self.rate(if is_starting || now < self.yields_until { YIELDING_SHARE } else { 1.0 })
    }

    fn rate(&self, share: f64) -> f64 {
        let configured = self.options.max_bytes_per_second;
        (share * configured.unwrap_or(USUAL_RATE)).max(self.needed_rate).min(configured.unwrap_or(RATE_MAX))
    }
}

#[cfg(test)]
mod tests {
    use chronik_config::DEFAULTS;

    use super::*;
    use crate::throttle::Throttle;

    const GB: u64 = 1_000_000_000;

    /// Reads a node's logs in 100,000 steps. Returns the hours that it takes, and the rate in MB/s of the first and of
    /// the middle step.
    fn pass(max_bytes_per_second: Option<f64>, size_bytes: u64, has_fetches: bool) -> String {
        let mut pace =
            Pace::new(ScrubberOptions { max_bytes_per_second, ..ScrubberOptions::from(&*DEFAULTS) });
        let (mut now, mut throttle, step_bytes) = (MonotonicMs(0), Throttle::default(), size_bytes / 100_000);
        pace.begin_pass(now);
        let step = |left_count: u64| {
            let rate = pace.pass_rate(now, u64::from(has_fetches) * left_count, || left_count * step_bytes);
            now = throttle.spend(now, step_bytes, rate);
            rate / 1e6
        };
        let rates: Vec<f64> = (1..=100_000).rev().map(step).collect();
        format!("{:.1} h, {:.0} and {:.0} MB/s", as_f64(now.0) / 3.6e6, rates[0], rates[50_000])
    }

    /// The largest disk of the sizing page has 17 TB.
    #[test]
    fn a_pass_over_a_large_disk_ends_within_a_day() {
        for has_fetches in [false, true] {
            assert_eq!(pass(None, 17_000 * GB, has_fetches), "21.7 h, 2 and 220 MB/s");
        }
    }

    #[test]
    fn a_small_node_keeps_the_usual_rate_and_yields_to_fetches() {
        assert_eq!(pass(None, 100 * GB, false), "1.7 h, 2 and 17 MB/s");
        assert_eq!(pass(None, 100 * GB, true), "13.2 h, 2 and 2 MB/s");
    }

    #[test]
    fn no_pass_exceeds_the_maximum_rate() {
        assert_eq!(pass(None, 50_000 * GB, true), "52.0 h, 2 and 268 MB/s");
        assert_eq!(pass(Some(80e6), 17_000 * GB, true), "59.2 h, 10 and 80 MB/s");
    }
}
