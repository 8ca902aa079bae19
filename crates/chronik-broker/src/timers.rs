//! The broker's timers, such as the deadlines of parked requests.
//!
//! Timers are kept in a map ordered by deadline, so arming and disarming take logarithmic time and nothing is scanned.
//! The timer task calls [`Timers::run`], and the waker notifies it of a new earliest deadline.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use chronik_types::{MonotonicMs, Now};
use parking_lot::Mutex;

/// How many times a stopping broker expires all timers. Its time does not advance, so a target that rearms itself until
/// some deadline would otherwise loop forever.
const LAST_ROUNDS_MAX: usize = 16;

/// The target of a timer.
pub(crate) trait Expire: Send + Sync {
    /// The deadline has passed. Called at most once for each arming.
    fn expire(self: Arc<Self>, now: Now);
}

/// Identifies an armed timer, for disarming.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimerKey {
    deadline: MonotonicMs,
    serial: u64,
}

type Waker = Box<dyn Fn(MonotonicMs) + Send + Sync>;

/// All armed timers. Their number is bounded by the parked requests, which are limited per connection.
#[derive(Default)]
pub(crate) struct Timers {
    armed: Mutex<Armed>,
    waker: OnceLock<Waker>,
}

#[derive(Default)]
struct Armed {
    by_deadline: BTreeMap<TimerKey, Arc<dyn Expire>>,
    next_serial: u64,
}

impl Timers {
    /// Sets the callback that any thread calls after arming a new earliest deadline. Returns false if one is already
    /// set.
    pub(crate) fn set_waker(&self, waker: Waker) -> bool {
        self.waker.set(waker).is_ok()
    }

    /// Calls `target.expire` once `deadline` has passed.
    pub(crate) fn arm(&self, deadline: MonotonicMs, target: Arc<dyn Expire>) -> TimerKey {
        let (key, is_first) = {
            let mut armed = self.armed.lock();
            let key = TimerKey { deadline, serial: armed.next_serial };
            armed.next_serial = armed.next_serial.wrapping_add(1);
            armed.by_deadline.insert(key, target);
            (key, armed.by_deadline.first_key_value().is_some_and(|(first, _)| *first == key))
        };
        if is_first && let Some(waker) = self.waker.get() {
            waker(deadline);
        }
        key
    }

    /// Cancels a timer. Does nothing if it has already expired.
    pub(crate) fn disarm(&self, key: TimerKey) {
        let removed = self.armed.lock().by_deadline.remove(&key);
        // Drop the target outside the lock, because its destructor may disarm other timers.
        drop(removed);
    }

    /// Expires everything that is due and returns the next deadline.
    pub(crate) fn run(&self, now: Now) -> Option<MonotonicMs> {
        loop {
            let due = {
                let mut armed = self.armed.lock();
                match armed.by_deadline.first_key_value() {
                    None => return None,
                    Some((key, _)) if key.deadline > now.monotonic => return Some(key.deadline),
                    Some(_) => armed.by_deadline.pop_first(),
                }
            };
            if let Some((_, target)) = due {
                target.expire(now);
            }
        }
    }

    /// Expires all deadlines, due or not, and then the deadlines that their targets have armed, for [`LAST_ROUNDS_MAX`]
    /// rounds.
    pub(crate) fn run_all(&self, now: Now) {
        for _ in 0..LAST_ROUNDS_MAX {
            let armed = std::mem::take(&mut self.armed.lock().by_deadline);
            for target in armed.into_values() {
                target.expire(now);
            }
        }
    }

    /// How many deadlines are armed.
    #[cfg(test)]
    pub(crate) fn armed_count(&self) -> usize {
        self.armed.lock().by_deadline.len()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use chronik_types::TimestampMs;

    use super::*;

    #[derive(Default)]
    struct Counter(AtomicU64);

    impl Expire for Counter {
        fn expire(self: Arc<Self>, _now: Now) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn at(ms: u64) -> Now {
        Now { monotonic: MonotonicMs(ms), wall: TimestampMs(0) }
    }

    /// Arms itself again, a thousand times at most.
    struct Again(Arc<Timers>, AtomicU64);

    impl Expire for Again {
        fn expire(self: Arc<Self>, now: Now) {
            if self.1.fetch_add(1, Ordering::Relaxed) < 1_000 {
                Arc::clone(&self.0).arm(now.monotonic.plus_ms(1), self);
            }
        }
    }

    #[test]
    fn target_that_rearms_itself_does_not_block_shutdown() {
        let again = Arc::new(Again(Arc::default(), AtomicU64::new(0)));
        again.0.arm(MonotonicMs(5), again.clone());
        again.0.run_all(at(0));
        assert_eq!(again.1.load(Ordering::Relaxed), LAST_ROUNDS_MAX as u64);
    }

    #[test]
    fn due_timers_expire_once_and_others_wait() {
        let timers = Timers::default();
        let woken = Arc::new(AtomicU64::new(0));
        let seen = Arc::clone(&woken);
        assert!(timers.set_waker(Box::new(move |deadline| seen.store(deadline.0, Ordering::Relaxed))));
        let counter = Arc::new(Counter::default());
        timers.arm(MonotonicMs(20), counter.clone());
        assert_eq!(woken.load(Ordering::Relaxed), 20);
        timers.arm(MonotonicMs(30), counter.clone());
        assert_eq!(woken.load(Ordering::Relaxed), 20, "a later deadline does not call the waker");
        let early = timers.arm(MonotonicMs(10), counter.clone());
        assert_eq!(woken.load(Ordering::Relaxed), 10);
        timers.disarm(early);
        assert_eq!(timers.run(at(15)), Some(MonotonicMs(20)));
        assert_eq!(counter.0.load(Ordering::Relaxed), 0);
        assert_eq!(timers.run(at(20)), Some(MonotonicMs(30)));
        assert_eq!(counter.0.load(Ordering::Relaxed), 1);
        assert_eq!(timers.run(at(99)), None);
        assert_eq!(counter.0.load(Ordering::Relaxed), 2);
        assert_eq!(timers.armed_count(), 0);
    }
}
