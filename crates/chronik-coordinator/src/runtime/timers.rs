//! Everything that a coordinator does only because time passes, in one ordered set.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::MonotonicMs;

/// Deadlines, by time and by key. A key says what its timer is about.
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
    /// Sets the timer of `key` to go off at `deadline`, and no longer at any time that it was set to before.
    pub(crate) fn schedule(&mut self, key: K, deadline: MonotonicMs) {
        if let Some(previous) = self.deadlines.insert(key.clone(), deadline) {
            self.by_deadline.remove(&(previous, key.clone()));
        }
        self.by_deadline.insert((deadline, key));
    }

    /// Forgets the timer of `key`.
    pub(crate) fn cancel(&mut self, key: &K) {
        if let Some(deadline) = self.deadlines.remove(key) {
            self.by_deadline.remove(&(deadline, key.clone()));
        }
    }

    /// When the timer of `key` goes off, if there is one.
    pub(crate) fn deadline(&self, key: &K) -> Option<MonotonicMs> {
        self.deadlines.get(key).copied()
    }

    /// The earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<MonotonicMs> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// Takes out the earliest timer, if its time has come.
    pub(crate) fn pop_due(&mut self, now: MonotonicMs) -> Option<K> {
        if self.next_deadline()? > now {
            return None;
        }
        let (_, key) = self.by_deadline.pop_first()?;
        self.deadlines.remove(&key);
        Some(key)
    }

    /// Forgets every timer.
    pub(crate) fn clear(&mut self) {
        self.by_deadline.clear();
        self.deadlines.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_goes_off_once_at_its_latest_set_time() {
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
