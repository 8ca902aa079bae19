//! A progress line on standard error for long operations.

use std::io::{self, IsTerminal as _, Write as _};

use chronik_admin::{counted, with_separators};
use chronik_types::TimestampMs;

use crate::clock::now;

/// The interval between updates, in milliseconds. Shorter operations show no progress line.
const REDRAW_INTERVAL_MS: i64 = 1_000;

/// The progress of an operation, counted in records.
#[derive(Debug)]
pub(crate) struct Progress {
    total: Option<u64>,
    done: u64,
    began: TimestampMs,
    last_drawn: TimestampMs,
    is_shown: bool,
}

impl Progress {
    /// Starts tracking. The line is drawn only if `is_shown` is set and standard error is a terminal. Pass false if
    /// other output uses the terminal.
    pub(crate) fn new(total: Option<u64>, is_shown: bool) -> Self {
        let began = now();
        Self { total, done: 0, began, last_drawn: began, is_shown: is_shown && io::stderr().is_terminal() }
    }

    /// Adds `count` processed records.
    pub(crate) fn advance(&mut self, count: usize) {
        self.done = self.done.saturating_add(u64::try_from(count).unwrap_or(0));
        if !self.is_shown {
            return;
        }
        let now = now();
        if now.0 - self.last_drawn.0 >= REDRAW_INTERVAL_MS {
            self.last_drawn = now;
            // A failure to write to standard error cannot be reported.
            drop(write!(
                io::stderr().lock(),
                "\r\u{1b}[K{}",
                line(self.done, self.total, now.0 - self.began.0)
            ));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.last_drawn != self.began {
            drop(write!(io::stderr().lock(), "\r\u{1b}[K"));
        }
    }
}

fn line(done: u64, total: Option<u64>, elapsed_ms: i64) -> String {
    let elapsed_ms = u64::try_from(elapsed_ms).unwrap_or(0).max(1);
    let rate = done.saturating_mul(1000) / elapsed_ms;
    let Some(total) = total else {
        return format!("{}, {}/s", counted(done, "record"), with_separators(rate));
    };
    let left = total.saturating_sub(done) / rate.max(1);
    format!(
        "{} of {}, {}/s, {left} s left",
        with_separators(done),
        counted(total, "record"),
        with_separators(rate)
    )
}

#[cfg(test)]
mod tests {
    use super::line;

    #[test]
    fn line_shows_rate_and_remaining_time() {
        assert_eq!(line(12_000, None, 2_000), "12,000 records, 6,000/s");
        assert_eq!(line(12_000, Some(30_000), 2_000), "12,000 of 30,000 records, 6,000/s, 3 s left");
        assert_eq!(line(0, Some(5), 0), "0 of 5 records, 0/s, 5 s left");
    }
}
