//! Limits the repeats of text lines, such as those about failed authentications and denied requests.
//!
//! Identical lines are logged at most once a minute. A client that sends a wrong password 50 times a second causes one
//! line at 0:00, and another at 1:00 that ends with "(repeated 2999 more times)".

use std::collections::BTreeMap;

use chronik_types::MonotonicMs;
use parking_lot::Mutex;

use super::REPEAT_MS;

/// The maximum number of distinct lines in a minute, so that a client cannot flood the log with invented names.
const LINES_MAX: usize = 1_000;

/// Lets identical log lines pass once a minute.
#[derive(Debug, Default)]
pub struct RecentLines {
    recent: Mutex<BTreeMap<String, RecentLine>>,
}

#[derive(Clone, Copy, Debug)]
struct RecentLine {
    at: MonotonicMs,
    suppressed_count: u64,
}

impl RecentLines {
    /// Logs a line under the `audit` logger, unless it was logged within the last minute.
    pub(crate) fn warn(&self, now: MonotonicMs, line: &str) {
        if let Some(suffix) = self.suffix(now, line) {
            tracing::warn!(target: "audit", "{line}{suffix}");
        }
    }

    /// Counts a line. Returns the text to log after it, or `None` if it is suppressed.
    pub fn suffix(&self, now: MonotonicMs, line: &str) -> Option<String> {
        let count = self.admit(now, line)?;
        Some(if count == 0 { String::new() } else { format!(" (repeated {count} more times)") })
    }

    /// Returns the number of suppressed identical lines, or `None` if this line is suppressed too.
    fn admit(&self, now: MonotonicMs, line: &str) -> Option<u64> {
        let mut recent = self.recent.lock();
        let is_recent = |known: &RecentLine| now.since_ms(known.at) < REPEAT_MS;
        if let Some(known) = recent.get_mut(line).filter(|known| is_recent(known)) {
            known.suppressed_count = known.suppressed_count.saturating_add(1);
            return None;
        }
        let suppressed_count = recent.remove(line).map_or(0, |known| known.suppressed_count);
        if LINES_MAX <= recent.len() {
            recent.retain(|_, known| is_recent(known));
            if LINES_MAX <= recent.len() {
                return None;
            }
        }
        recent.insert(line.to_owned(), RecentLine { at: now, suppressed_count: 0 });
        Some(suppressed_count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identical_lines_are_logged_once_a_minute() {
        let audit = RecentLines::default();
        let admit = |seconds: u64, line: &str| audit.admit(MonotonicMs(seconds * 1_000), line);
        assert_eq!((admit(0, "a"), admit(0, "b")), (Some(0), Some(0)));
        assert_eq!((admit(1, "a"), admit(59, "a")), (None, None));
        assert_eq!((admit(60, "a"), admit(61, "a")), (Some(2), None));
    }

    #[test]
    fn distinct_lines_are_limited() {
        let audit = RecentLines::default();
        let recent = (0..5_000).filter(|name| audit.admit(MonotonicMs(0), &name.to_string()).is_some());
        assert_eq!(recent.count(), LINES_MAX);
        assert_eq!(audit.admit(MonotonicMs(REPEAT_MS), "later"), Some(0));
    }
}
