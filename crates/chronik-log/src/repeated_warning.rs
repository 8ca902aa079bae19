//! Summarizes a failure that recurs for each partition and at each retry.

use std::fmt;

use chronik_types::MonotonicMs;
use parking_lot::Mutex;

/// The minimum time between two lines, in milliseconds.
const INTERVAL_MS: u64 = 10_000;

/// Lets one line pass per interval, and counts the others.
#[derive(Debug, Default)]
pub struct RepeatedWarning(Mutex<(Option<MonotonicMs>, u64)>);

/// The end of a line, which gives the number of failures since the previous one.
#[derive(Clone, Copy, Debug)]
pub struct Unlogged(u64);

impl RepeatedWarning {
    /// Counts a failure. Returns the end of its line if it is to be logged.
    pub fn admit(&self, now: MonotonicMs) -> Option<Unlogged> {
        let (logged_at, count) = &mut *self.0.lock();
        if logged_at.is_some_and(|at| now.since_ms(at) < INTERVAL_MS) {
            *count += 1;
            return None;
        }
        *logged_at = Some(now);
        Some(Unlogged(std::mem::take(count)))
    }
}

impl fmt::Display for Unlogged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => Ok(()),
            count => write!(f, " ({count} other failures were not logged)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_per_interval_counts_the_others() {
        let warning = RepeatedWarning::default();
        let lines = (0..25).filter_map(|second| warning.admit(MonotonicMs(second * 1_000)));
        let nine = " (9 other failures were not logged)";
        assert_eq!(lines.map(|it| it.to_string()).collect::<Vec<_>>(), ["", nine, nine]);
    }
}
