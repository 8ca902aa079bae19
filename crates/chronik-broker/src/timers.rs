//! The broker's timers, such as the deadlines of parked requests.
//!
//! Timers are kept in a map ordered by deadline, so arming and disarming take logarithmic time and nothing is scanned.
//! The timer task calls [`Timers::run`], and the waker notifies it of a new earliest deadline. Each thread arms
//! its timers in its own shard.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use chronik_types::{MonotonicMs, Now};

use crate::sharded::{Sharded, thread_key};

/// How many times a stopping broker expires all timers. Its time does not advance, so a target that rearms itself until
/// some deadline would otherwise loop forever.
const LAST_ROUNDS_MAX: usize = 16;

/// The target of a timer.
pub(crate) trait Expire: Send + Sync {
    /// The deadline has passed. Called at most once for each arming.
    fn expire(self: Arc<Self>, now: Now);
}

struct Job<F>(parking_lot::Mutex<Option<F>>);

impl<F: FnOnce(Now) + Send> Expire for Job<F> {
    fn expire(self: Arc<Self>, now: Now) {
        let job = self.0.lock().take();
        if let Some(job) = job {
            job(now);
        }
    }
}

/// The deadline of a request that applies only to some of its waits.
pub(crate) struct Timeout {
    pub(crate) request: Arc<dyn Timed>,
    pub(crate) deadline: MonotonicMs,
}

impl Timeout {
    pub(crate) fn start(self) {
        self.request.start(self.deadline);
    }
}

/// A request whose timer is not armed yet.
pub(crate) trait Timed: Send + Sync {
    fn start(self: Arc<Self>, deadline: MonotonicMs);
}

/// Identifies an armed timer, for disarming.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimerKey {
    deadline: MonotonicMs,
    serial: u64,
    shard: u64,
}

type Waker = Box<dyn Fn(MonotonicMs) + Send + Sync>;

/// All armed timers. Their number is bounded by the parked requests, which are limited per connection.
#[derive(Default)]
pub(crate) struct Timers {
    armed: Sharded<Armed>,
    waker: OnceLock<Waker>,
}

#[derive(Default)]
struct Armed {
    by_deadline: BTreeMap<TimerKey, Arc<dyn Expire>>,
    next_serial: u64,
    /// The timer task runs at this time at the latest. Disarming leaves it unchanged, so that a request that replaces
    /// its predecessor's timer does not call the waker.
    next_run: Option<MonotonicMs>,
}

impl Timers {
    /// Sets the callback that any thread calls after arming a new earliest deadline. Later calls are ignored.
    pub(crate) fn set_waker(&self, waker: Waker) {
        self.waker.get_or_init(|| waker);
    }

    /// Calls `job` once `deadline` has passed.
    pub(crate) fn run_at(&self, deadline: MonotonicMs, job: impl FnOnce(Now) + Send + 'static) {
        self.arm(deadline, Arc::new(Job(parking_lot::Mutex::new(Some(job)))));
    }

    /// Calls `target.expire` once `deadline` has passed.
    pub(crate) fn arm(&self, deadline: MonotonicMs, target: Arc<dyn Expire>) -> TimerKey {
        let (key, is_first) = {
            let shard = thread_key();
            let mut armed = self.armed.lock(shard);
            let key = TimerKey { deadline, serial: armed.next_serial, shard };
            armed.next_serial = armed.next_serial.wrapping_add(1);
            armed.by_deadline.insert(key, target);
            let is_first = armed.next_run.is_none_or(|next_run| deadline < next_run);
            if is_first {
                armed.next_run = Some(deadline);
            }
            (key, is_first)
        };
        if is_first && let Some(waker) = self.waker.get() {
            waker(deadline);
        }
        key
    }

    /// Cancels a timer. Does nothing if it has already expired.
    pub(crate) fn disarm(&self, key: TimerKey) {
        let removed = self.armed.lock(key.shard).by_deadline.remove(&key);
        // Drop the target outside the lock, because its destructor may disarm other timers.
        drop(removed);
    }

    /// Expires everything that is due and returns the next deadline.
    ///
    /// Timers expire in deadline order. After a pause of the process, the quorum lease must expire before the sessions
    /// of group members do.
    pub(crate) fn run(&self, now: Now) -> Option<MonotonicMs> {
        loop {
            let (mut due, mut next) = (Vec::<TimerKey>::new(), None);
            for shard in self.armed.all() {
                let mut armed = shard.lock();
                armed.next_run = armed.by_deadline.first_key_value().map(|(key, _)| key.deadline);
                next = next.into_iter().chain(armed.next_run).min();
                due.extend(armed.by_deadline.keys().take_while(|key| key.deadline <= now.monotonic));
            }
            if due.is_empty() {
                return next;
            }
            due.sort_unstable();
            for key in due {
                let target = self.armed.lock(key.shard).by_deadline.remove(&key);
                if let Some(target) = target {
                    target.expire(now);
                }
            }
        }
    }

    /// Expires all deadlines, due or not, and then the deadlines that their targets have armed, for [`LAST_ROUNDS_MAX`]
    /// rounds.
    pub(crate) fn run_all(&self, now: Now) {
        for _ in 0..LAST_ROUNDS_MAX {
            let armed: BTreeMap<_, _> =
                self.armed.all().flat_map(|shard| std::mem::take(&mut shard.lock().by_deadline)).collect();
            for target in armed.into_values() {
                target.expire(now);
            }
        }
    }

    /// How many deadlines are armed.
    #[cfg(test)]
    pub(crate) fn armed_count(&self) -> usize {
        self.armed.all().map(|shard| shard.lock().by_deadline.len()).sum()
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
    fn threads_arm_timers_in_different_shards() {
        let (timers, counter) = (Timers::default(), Arc::new(Counter::default()));
        let arm = |ms| {
            std::thread::scope(|scope| scope.spawn(|| timers.arm(MonotonicMs(ms), counter.clone())).join())
        };
        let keys: Vec<_> = (1..=16).map(|ms| arm(ms).unwrap()).collect();
        assert!(timers.armed.all().filter(|shard| !shard.lock().by_deadline.is_empty()).count() >= 8);
        timers.disarm(keys[10]);
        assert_eq!(timers.run(at(10)), Some(MonotonicMs(12)));
        assert_eq!(counter.0.load(Ordering::Relaxed), 10);
    }

    /// Expects that this many timers have expired before it.
    struct InTurn(Arc<Counter>, u64);

    impl Expire for InTurn {
        fn expire(self: Arc<Self>, _now: Now) {
            assert_eq!(self.0.0.fetch_add(1, Ordering::Relaxed), self.1);
        }
    }

    #[test]
    fn overdue_timers_of_different_threads_expire_in_deadline_order() {
        let (timers, counter) = (Timers::default(), Arc::new(Counter::default()));
        for ms in (0..8).rev() {
            let arm = || timers.arm(MonotonicMs(ms), Arc::new(InTurn(Arc::clone(&counter), ms)));
            std::thread::scope(|scope| scope.spawn(arm).join().unwrap());
        }
        assert_eq!(timers.run(at(10)), None);
        assert_eq!(counter.0.load(Ordering::Relaxed), 8);
    }

    #[test]
    fn successive_requests_call_the_waker_once() {
        let (timers, woken) = (Timers::default(), Arc::new(Counter::default()));
        let counter = Arc::clone(&woken);
        timers.set_waker(Box::new(move |_| Arc::clone(&counter).expire(at(0))));
        for ms in 500..600 {
            timers.disarm(timers.arm(MonotonicMs(ms), Arc::new(Counter::default())));
        }
        assert_eq!(woken.0.load(Ordering::Relaxed), 1);
        assert_eq!(timers.run(at(500)), None);
        timers.arm(MonotonicMs(900), Arc::new(Counter::default()));
        assert_eq!(woken.0.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn due_timers_expire_once_and_others_wait() {
        let timers = Timers::default();
        let woken = Arc::new(AtomicU64::new(0));
        let seen = Arc::clone(&woken);
        timers.set_waker(Box::new(move |deadline| seen.store(deadline.0, Ordering::Relaxed)));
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
