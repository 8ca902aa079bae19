//! Reports how fast a link copies, and estimates the remaining time.

use std::io::{self, IsTerminal as _, Write as _};

use chronik_admin::{counted, with_separators};

use crate::output::note;

/// The time before the first report, and between reports on a terminal, in milliseconds.
const REDRAW_INTERVAL_MS: u64 = 1_000;
/// The time between reports in a log, in milliseconds.
const LINE_INTERVAL_MS: u64 = 5_000;

/// What a link has done in a period.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) elapsed_ms: u64,
    pub(super) copied_records: u64,
    /// By how much `remaining_records` has decreased. It is less than `copied_records` if the source's new records count.
    pub(super) gained_records: u64,
    pub(super) remaining_records: u64,
}

impl Sample {
    pub(super) fn describe(self) -> String {
        let remaining = counted(self.remaining_records, "record");
        if self.copied_records == 0 {
            return format!("{remaining} to copy, no progress");
        }
        let rate =
            with_separators(self.copied_records.saturating_mul(1_000).div_ceil(self.elapsed_ms.max(1)));
        let left_ms = (u128::from(self.remaining_records) * u128::from(self.elapsed_ms))
            .checked_div(u128::from(self.gained_records));
        let estimate = match left_ms.map(|ms| ms.div_ceil(1_000).max(1)) {
            None => "not catching up with the source".to_owned(),
            Some(seconds @ ..120) => format!("about {seconds} s left"),
            Some(seconds @ ..7_200) => format!("about {} min left", seconds.div_ceil(60)),
            Some(seconds) => format!("about {} h left", seconds.div_ceil(3_600)),
        };
        format!("{remaining} to copy, {rate} records/s, {estimate}")
    }
}

/// Writes progress to standard error: one line that is redrawn on a terminal, and otherwise a line at intervals.
#[derive(Debug)]
pub(super) struct Reporter {
    due_ms: u64,
    is_drawn: bool,
}

impl Reporter {
    pub(super) const fn new() -> Self {
        Self { due_ms: REDRAW_INTERVAL_MS, is_drawn: false }
    }

    /// Reports `text`, which has no control characters, unless the last report is recent.
    pub(super) fn report(&mut self, elapsed_ms: u64, text: &str) {
        if elapsed_ms < self.due_ms {
            return;
        }
        if io::stderr().is_terminal() {
            // A line that wraps could not be redrawn, so wrapping is off meanwhile. A failure to write cannot be reported.
            drop(write!(io::stderr().lock(), "\r\u{1b}[K\u{1b}[?7l{text}\u{1b}[?7h"));
            (self.due_ms, self.is_drawn) = (elapsed_ms + REDRAW_INTERVAL_MS, true);
        } else {
            note(text);
            self.due_ms = elapsed_ms + LINE_INTERVAL_MS;
        }
    }

    /// Removes the line from the terminal.
    pub(super) fn clear(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            drop(write!(io::stderr().lock(), "\r\u{1b}[K"));
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_estimated_from_the_decrease_of_the_lag() {
        for (copied_records, gained_records, remaining_records, expected) in [
            (2_000, 2_000, 9_000, "9,000 records to copy, 1,000 records/s, about 9 s left"),
            (2_000, 20, 9_000, "9,000 records to copy, 1,000 records/s, about 15 min left"),
            (2, 2, 36_000, "36,000 records to copy, 1 records/s, about 10 h left"),
            (2_000, 0, 9_000, "9,000 records to copy, 1,000 records/s, not catching up with the source"),
            (0, 0, 1, "1 record to copy, no progress"),
        ] {
            let sample = Sample { elapsed_ms: 2_000, copied_records, gained_records, remaining_records };
            assert_eq!(sample.describe(), expected);
        }
    }
}
