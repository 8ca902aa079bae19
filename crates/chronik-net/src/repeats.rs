//! Keeps a client that reconnects with the same fault from filling the log.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use chronik_types::MonotonicMs;
use parking_lot::Mutex;

/// The lines that are logged for one fault in a period.
const LINES_MAX: u64 = 3;
/// The length of a period.
const PERIOD_MS: u64 = 60_000;
/// The maximum number of faults that are counted. Beyond it, the one with the oldest period is forgotten.
const FAULTS_MAX: usize = 256;

/// The start of the current period and the occurrences in it, by the hash of a fault.
#[derive(Debug, Default)]
pub(crate) struct Repeats(Mutex<BTreeMap<u64, (MonotonicMs, u64)>>);

impl Repeats {
    /// Counts a fault. Returns the end of its log line, or `None` if the line is to be omitted.
    pub(crate) fn count(&self, now: MonotonicMs, fault: &impl Hash) -> Option<String> {
        let mut hasher = DefaultHasher::new();
        fault.hash(&mut hasher);
        let (key, mut faults) = (hasher.finish(), self.0.lock());
        if faults.len() == FAULTS_MAX && !faults.contains_key(&key) {
            let oldest = faults.iter().min_by_key(|(_, (start, _))| *start).map(|(key, _)| *key);
            faults.retain(|key, _| Some(*key) != oldest);
        }
        let (start, count) = faults.entry(key).or_insert((now, 0));
        let mut omitted = 0;
        if PERIOD_MS <= now.since_ms(*start) {
            omitted = count.saturating_sub(LINES_MAX);
            (*start, *count) = (now, 0);
        }
        *count += 1;
        match *count {
            1 if omitted > 0 => Some(format!(" (after {omitted} omitted lines like this)")),
            LINES_MAX => Some(" (further lines like this are omitted for a minute)".to_owned()),
            count => (count < LINES_MAX).then(String::new),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_fault_is_logged_three_times_a_minute_and_hides_no_other() {
        let repeats = Repeats::default();
        let logged = (0..100).filter_map(|ms| repeats.count(MonotonicMs(ms), &"old"));
        assert_eq!(logged.count(), 3);
        assert_eq!(repeats.count(MonotonicMs(100), &"other").as_deref(), Some(""));
        assert!(repeats.count(MonotonicMs(PERIOD_MS), &"old").unwrap().contains("97 omitted"));
        for fault in 0..2 * FAULTS_MAX {
            assert!(repeats.count(MonotonicMs(PERIOD_MS), &fault).is_some());
        }
        assert_eq!(repeats.0.lock().len(), FAULTS_MAX);
    }
}
