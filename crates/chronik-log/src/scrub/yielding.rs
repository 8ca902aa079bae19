//! Slows the scrubber's regular pass while the disk has more urgent reads.

use chronik_types::MonotonicMs;

/// The share of its rate that a yielding pass keeps: by default 2 MB/s.
const YIELDING_SHARE: f64 = 0.125;
/// After startup, replicas and consumers catch up from a cold cache for about this long.
const STARTUP_MS: u64 = 300_000;
/// A fetch that reads a segment file slows the pass for this long.
const AFTER_READ_MS: u64 = 2_000;

/// Decides when a pass yields.
#[derive(Default)]
pub(super) struct Yielding {
    /// `None` before the first step.
    until: Option<MonotonicMs>,
    file_read_count: u64,
    /// A pass that has taken a whole interval stops yielding, so that constant reads delay it by at most that.
    overdue_at: MonotonicMs,
}

impl Yielding {
    pub(super) fn begin_pass(&mut self, now: MonotonicMs, interval_ms: u64) {
        self.overdue_at = now.plus_ms(interval_ms);
    }

    /// The share of the maximum rate that the pass may use, given the number of reads from segment files so far.
    pub(super) fn share(&mut self, now: MonotonicMs, file_read_count: u64) -> f64 {
        let until = self.until.get_or_insert(now.plus_ms(STARTUP_MS));
        if std::mem::replace(&mut self.file_read_count, file_read_count) != file_read_count {
            *until = now.plus_ms(AFTER_READ_MS).max(*until);
        }
        if now < self.overdue_at.min(*until) { YIELDING_SHARE } else { 1.0 }
    }
}
