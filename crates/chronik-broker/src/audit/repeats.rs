//! Remembers recent events, and counts their repeats.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use chronik_types::MonotonicMs;

/// The maximum size of a table. Beyond it, the oldest periods end early, so no event is lost.
const TABLE_BYTES_MAX: usize = 8 << 20;
/// The size of an entry without its text.
const ENTRY_BYTES: usize = 200;
/// The commits of one connection and period that are written although they only advance. A consumer with manually assigned
/// partitions sends the same request as a tool that resets offsets, but continually.
const ADVANCES_MAX: u32 = 5;

/// The repeats of an event within one period.
#[derive(Debug)]
pub(super) struct Period {
    ends_at: MonotonicMs,
    pub(super) count: u64,
    /// The repeat that the summary shows.
    pub(super) objects: Vec<String>,
    /// For commits: the last offsets, and how many commits were written.
    offsets: Vec<i64>,
    written_count: u32,
}

/// A table of events whose periods have the same length.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    periods: BTreeMap<Arc<str>, Period>,
    oldest_first: VecDeque<Arc<str>>,
    size_bytes: usize,
}

impl Repeats {
    /// Counts a repeat if its period already has the text of one. Returns whether it has.
    pub(super) fn count_if_rendered(&mut self, key: &str) -> bool {
        let Some(period) = self.periods.get_mut(key).filter(|it| !it.objects.is_empty()) else {
            return false;
        };
        period.count = period.count.saturating_add(1);
        true
    }

    /// Counts a repeat. For a new event, it begins a period and returns false.
    pub(super) fn count(&mut self, key: &str, objects: &[String], ends_at: MonotonicMs) -> bool {
        if let Some(period) = self.periods.get_mut(key) {
            self.size_bytes = self.size_bytes + text_bytes(objects) - text_bytes(&period.objects);
            period.count = period.count.saturating_add(1);
            objects.clone_into(&mut period.objects);
            return true;
        }
        let key = Arc::<str>::from(key);
        self.size_bytes += ENTRY_BYTES + key.len();
        self.oldest_first.push_back(Arc::clone(&key));
        let period = Period { ends_at, count: 0, objects: Vec::new(), offsets: Vec::new(), written_count: 0 };
        self.periods.insert(key, period);
        false
    }

    /// Like [`Self::count`], for a commit from outside its group. A commit that may be a reset is no repeat.
    pub(super) fn count_commit(
        &mut self,
        key: &str,
        objects: &[String],
        offsets: Vec<i64>,
        ends_at: MonotonicMs,
    ) -> bool {
        let is_known = self.count(key, objects, ends_at);
        let Some(period) = self.periods.get_mut(key) else { return false };
        let rewinds = period.offsets.iter().zip(&offsets).any(|(before, after)| after < before);
        let is_reset = rewinds || period.offsets != offsets && period.written_count < ADVANCES_MAX;
        self.size_bytes = self.size_bytes + size_of_val(&offsets[..]) - size_of_val(&period.offsets[..]);
        period.offsets = offsets;
        if is_known && !is_reset {
            return true;
        }
        period.count = period.count.saturating_sub(1);
        period.written_count = period.written_count.saturating_add(1);
        false
    }

    /// Removes the oldest period, if it has ended or the table is full.
    pub(super) fn pop(&mut self, now: MonotonicMs) -> Option<Period> {
        if now < self.periods.get(self.oldest_first.front()?)?.ends_at && self.size_bytes < TABLE_BYTES_MAX {
            return None;
        }
        let (key, period) = self.periods.remove_entry(&self.oldest_first.pop_front()?)?;
        self.size_bytes -=
            ENTRY_BYTES + key.len() + text_bytes(&period.objects) + size_of_val(&period.offsets[..]);
        Some(period)
    }
}

fn text_bytes(objects: &[String]) -> usize {
    objects.iter().map(String::len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_ends_its_oldest_period_with_the_count() {
        let (mut table, end) = (Repeats::default(), MonotonicMs(9));
        assert_eq!([(); 3].map(|()| table.count("a", &[], end)), [false, true, true]);
        assert!(table.pop(MonotonicMs(0)).is_none());
        table.count(&"b".repeat(TABLE_BYTES_MAX), &[], end);
        assert_eq!([(); 3].map(|()| table.pop(MonotonicMs(0)).map(|it| it.count)), [Some(2), Some(0), None]);
        assert_eq!(table.size_bytes, 0);
    }

    #[test]
    fn only_unchanged_and_continually_advancing_commits_are_counted() {
        let (mut table, end) = (Repeats::default(), MonotonicMs(9));
        let commits = [1, 9, 1, 1, 2, 3, 4, 5, 0].into_iter();
        let written: Vec<i64> = commits.filter(|it| !table.count_commit("a", &[], vec![*it], end)).collect();
        assert_eq!(written, [1, 9, 1, 2, 3, 0]);
        assert_eq!((table.pop(end).map(|it| it.count), table.size_bytes), (Some(3), 0));
    }
}
