//! Lines of the log about who was let in, who was refused, and who changed what. They have the target `audit`.
//!
//! Equal lines within a minute become one: of a client that tries a wrong password 50 times a second there is one line at 0:00, and one
//! at 1:00 that says "2999 more like it since".

use std::collections::BTreeMap;

use chronik_types::MonotonicMs;
use parking_lot::Mutex;

/// How long an equal line is held back, in milliseconds.
const REPEAT_MS: u64 = 60_000;
/// How many different lines are told within that time. Whoever makes up names to fill the log gets no further.
const LINES_MAX: usize = 1_000;

/// What has been told lately.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    recent: Mutex<BTreeMap<String, RecentLine>>,
}

#[derive(Clone, Copy, Debug)]
struct RecentLine {
    at: MonotonicMs,
    suppressed_count: u64,
}

impl Audit {
    /// Tells it, unless it was told within the last minute.
    pub(crate) fn log(&self, now: MonotonicMs, line: &str) {
        if let Some(suppressed_count) = self.admit(now, line) {
            if suppressed_count == 0 {
                tracing::warn!(target: "audit", "{line}");
            } else {
                tracing::warn!(target: "{line} (repeated {suppressed_count} more times)", "{line} ({suppressed_count} more like it since)");
            }
        }
    }

    /// How many equal lines were held back, if this one is to be told.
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

/// The beginning of a text that a client has sent, without control characters.
pub(crate) fn sanitize(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).map(|char| if char.is_control() { '?' } else { char }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_lines_within_a_minute_are_one() {
        let audit = Audit::default();
        let admit = |seconds: u64, line: &str| audit.admit(MonotonicMs(seconds * 1_000), line);
        assert_eq!((admit(0, "a"), admit(0, "b")), (Some(0), Some(0)));
        assert_eq!((admit(1, "a"), admit(59, "a")), (None, None));
        assert_eq!((admit(60, "a"), admit(61, "a")), (Some(2), None));
    }

    #[test]
    fn made_up_names_do_not_fill_the_log() {
        let audit = Audit::default();
        let recent = (0..5_000).filter(|name| audit.admit(MonotonicMs(0), &name.to_string()).is_some());
        assert_eq!(recent.count(), LINES_MAX);
        assert_eq!(audit.admit(MonotonicMs(REPEAT_MS), "later"), Some(0));
    }
}
