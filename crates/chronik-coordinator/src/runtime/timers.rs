//! The timers of a coordinator, ordered by deadline.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::MonotonicMs;

/// Deadlines, indexed by time and by key.
#[derive(Clone, Debug)]
pub(crate) struct Timers<K> {
    by_deadline: BTreeSet<(MonotonicMs, K)>,
    deadlines: BTreeMap<K, MonotonicMs>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { by_deadline: BTreeSet::new(), deadlines: BTreeMap::new() }
    }
}

impl<K: Clone + Ord> Timers<K> {
    /// Sets the timer of `key` to fire at `deadline`, replacing any earlier setting.
    pub(crate) fn schedule(&mut self, key: K, deadline: MonotonicMs) {
        if let Some(previous) = self.deadlines.insert(key.clone(), deadline) {
            self.by_deadline.remove(&(previous, key.clone()));
        }
        self.by_deadline.insert((deadline, key));
    }

    /// Cancels the timer of `key`.
    pub(crate) fn cancel(&mut self, key: &K) {
        if let Some(deadline) = self.deadlines.remove(key) {
            self.by_deadline.remove(&(deadline, key.clone()));
        }
    }

    /// The deadline of `key`, if it has a timer.
    pub(crate) fn deadline(&self, key: &K) -> Option<MonotonicMs> {
        self.deadlines.get(key).copied()
    }

    /// The earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<MonotonicMs> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// Removes and returns the earliest timer, if it is due.
    pub(crate) fn pop_due(&mut self, now: MonotonicMs) -> Option<K> {
        if self.next_deadline()? > now {
            return None;
        }
        let (_, key) = self.by_deadline.pop_first()?;
        self.deadlines.remove(&key);
        Some(key)
    }

    /// Cancels all timers.
    pub(crate) fn clear(&mut self) {
        self.by_deadline.clear();
        self.deadlines.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rescheduled_timer_fires_once_at_its_new_deadline() {
        let mut timers = Timers::default();
        timers.schedule("join", MonotonicMs(10));
        timers.schedule("expiry", MonotonicMs(20));
        timers.schedule("join", MonotonicMs(30));
        assert_eq!(timers.next_deadline(), Some(MonotonicMs(20)));
        assert_eq!(timers.pop_due(MonotonicMs(19)), None);
        assert_eq!(timers.pop_due(MonotonicMs(30)), Some("expiry"));
        assert_eq!(timers.pop_due(MonotonicMs(30)), Some("join"));
        assert_eq!(timers.pop_due(MonotonicMs(99)), None);
        timers.schedule("join", MonotonicMs(40));
        timers.cancel(&"join");
        assert_eq!(timers.next_deadline(), None);
    }
}
