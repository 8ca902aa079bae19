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
    told: Mutex<BTreeMap<String, Told>>,
}

#[derive(Clone, Copy, Debug)]
struct Told {
    at: MonotonicMs,
    more_count: u64,
}

impl Audit {
    /// Tells it, unless it was told within the last minute.
    pub(crate) fn tell(&self, now: MonotonicMs, line: &str) {
        if let Some(more_count) = self.note(now, line) {
            if more_count == 0 {
                tracing::warn!(target: "audit", "{line}");
            } else {
                tracing::warn!(target: "{line} (repeated {more_count} more times)", "{line} ({more_count} more like it since)");
            }
        }
    }

    /// How many equal lines were held back, if this one is to be told.
    fn note(&self, now: MonotonicMs, line: &str) -> Option<u64> {
        let mut told = self.told.lock();
        let is_recent = |told: &Told| now.since_ms(told.at) < REPEAT_MS;
        if let Some(known) = told.get_mut(line).filter(|known| is_recent(known)) {
            known.more_count = known.more_count.saturating_add(1);
            return None;
        }
        let more_count = told.remove(line).map_or(0, |known| known.more_count);
        if LINES_MAX <= told.len() {
            told.retain(|_, known| is_recent(known));
            if LINES_MAX <= told.len() {
                return None;
            }
        }
        told.insert(line.to_owned(), Told { at: now, more_count: 0 });
        Some(more_count)
    }
}

/// The beginning of a text that a client has sent, without control characters.
pub(crate) fn shown(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).map(|char| if char.is_control() { '?' } else { char }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_lines_within_a_minute_are_one() {
        let audit = Audit::default();
        let note = |seconds: u64, line: &str| audit.note(MonotonicMs(seconds * 1_000), line);
        assert_eq!((note(0, "a"), note(0, "b")), (Some(0), Some(0)));
        assert_eq!((note(1, "a"), note(59, "a")), (None, None));
        assert_eq!((note(60, "a"), note(61, "a")), (Some(2), None));
    }

    #[test]
    fn made_up_names_do_not_fill_the_log() {
        let audit = Audit::default();
        let told = (0..5_000).filter(|name| audit.note(MonotonicMs(0), &name.to_string()).is_some());
        assert_eq!(told.count(), LINES_MAX);
        assert_eq!(audit.note(MonotonicMs(REPEAT_MS), "later"), Some(0));
    }
}
