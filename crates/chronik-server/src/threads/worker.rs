//! A thread that runs one background task when it is woken or its deadline arrives.
//!
//! All work outside of requests has this form. Timers, log maintenance, batched flushes and the metadata log differ
//! only in what they do and in when they run next.

use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use chronik_net::{Clock, panic_text};
use chronik_types::{MonotonicMs, Now};
use parking_lot::{Condvar, Mutex};

/// The work of a background thread.
pub trait BackgroundTask: Send + 'static {
    /// Does the work that is due, and returns when to run next unless woken earlier. `None` waits for a wakeup.
    fn run(&mut self, now: Now) -> Option<MonotonicMs>;

    /// Runs once, last, when the thread is stopped.
    fn finish(&mut self, _now: Now) {}
}

impl<F: FnMut(Now) -> Option<MonotonicMs> + Send + 'static> BackgroundTask for F {
    fn run(&mut self, now: Now) -> Option<MonotonicMs> {
        self(now)
    }
}

/// Called with the thread's name and the message when a task panics. Every task is essential: without timers, parked
/// requests never complete, and without the metadata log, nothing commits.
pub type OnPanic = Arc<dyn Fn(&'static str, &str) + Send + Sync>;

/// Starts a graceful shutdown because the node can no longer do its work.
pub type OnFailure = Arc<dyn Fn() + Send + Sync>;

/// Wakes a [`Worker`]; cheap to clone and to call from any thread.
#[derive(Clone, Debug, Default)]
pub struct Waker(Arc<Signal>);

#[derive(Debug, Default)]
struct Signal {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    woken: bool,
    stopped: bool,
    /// When to run next.
    deadline: Option<MonotonicMs>,
}

impl Waker {
    /// Creates a waker for a worker that starts later, so that the task's own components can hold it.
    pub fn new() -> Self {
        Self::default()
    }

    /// Runs the task now, or once more if it is running.
    pub fn wake(&self) {
        let mut state = self.0.state.lock();
        if !state.woken {
            state.woken = true;
            drop(state);
            self.0.changed.notify_one();
        }
    }

    /// Runs the task at `deadline` at the latest.
    pub fn wake_at(&self, deadline: MonotonicMs) {
        let mut state = self.0.state.lock();
        if state.deadline.is_none_or(|current| deadline < current) {
            state.deadline = Some(deadline);
            drop(state);
            self.0.changed.notify_one();
        }
    }

    fn stop(&self) {
        self.0.state.lock().stopped = true;
        self.0.changed.notify_one();
    }

    /// Waits until it is time to run; false when the worker has been stopped.
    fn wait(&self, clock: &Clock) -> bool {
        let mut state = self.0.state.lock();
        loop {
            if state.stopped {
                return false;
            }
            let is_due = state.deadline.is_some_and(|deadline| deadline <= clock.monotonic());
            if state.woken || is_due {
                state.woken = false;
                // The task's return value, or a `wake_at` during its run, sets it again.
                state.deadline = None;
                return true;
            }
            match state.deadline.and_then(|deadline| clock.instant_of(deadline)) {
                Some(instant) => {
                    self.0.changed.wait_until(&mut state, instant);
                }
                None => self.0.changed.wait(&mut state),
            }
        }
    }
}

/// A running background thread. Dropping it stops and joins the thread.
pub struct Worker {
    waker: Waker,
    stop: Box<dyn Fn() + Send>,
    thread: Option<JoinHandle<()>>,
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("thread", &self.thread).finish_non_exhaustive()
    }
}

impl Worker {
    /// Starts a thread, which runs its task at once.
    pub fn start(
        name: &'static str,
        clock: Clock,
        waker: Waker,
        task: impl BackgroundTask,
        on_panic: OnPanic,
    ) -> io::Result<Self> {
        Self::start_on(Builder::new(), name, clock, waker, task, on_panic)
    }

    /// Like [`Self::start`], with the options of `thread`.
    pub(super) fn start_on(
        thread: Builder,
        name: &'static str,
        clock: Clock,
        waker: Waker,
        mut task: impl BackgroundTask,
        on_panic: OnPanic,
    ) -> io::Result<Self> {
        waker.wake();
        let own = waker.clone();
        let stopping = waker.clone();
        let body = move || {
            while own.wait(&clock) {
                if let Some(deadline) = task.run(clock.now()) {
                    own.wake_at(deadline);
                }
            }
            task.finish(clock.now());
            Ok(())
        };
        let mut worker = Self::run_on(thread, name, body, move || stopping.stop(), on_panic)?;
        worker.waker = waker;
        Ok(worker)
    }

    /// Starts a thread with its own wait loop. `stop` makes `body` return. An error from `body` is reported like a
    /// panic.
    pub fn run(
        name: &'static str,
        body: impl FnOnce() -> Result<(), String> + Send + 'static,
        stop: impl Fn() + Send + 'static,
        on_panic: OnPanic,
    ) -> io::Result<Self> {
        Self::run_on(Builder::new(), name, body, stop, on_panic)
    }

    fn run_on(
        thread: Builder,
        name: &'static str,
        body: impl FnOnce() -> Result<(), String> + Send + 'static,
        stop: impl Fn() + Send + 'static,
        on_panic: OnPanic,
    ) -> io::Result<Self> {
        let thread =
            thread.name(name.to_owned()).spawn(move || match catch_unwind(AssertUnwindSafe(body)) {
                Ok(Ok(())) => {}
                Ok(Err(text)) => on_panic(name, &text),
                Err(panic) => on_panic(name, &panic_text(panic.as_ref())),
            })?;
        Ok(Self { waker: Waker::new(), stop: Box::new(stop), thread: Some(thread) })
    }

    /// The thread's waker.
    pub fn waker(&self) -> &Waker {
        &self.waker
    }

    /// Stops the task and joins the thread.
    pub fn stop(mut self) {
        self.end();
    }

    fn end(&mut self) {
        (self.stop)();
        if let Some(thread) = self.thread.take() {
            // A panic in it has been reported by `on_panic` already.
            drop(thread.join());
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn no_panic() -> OnPanic {
        Arc::new(|name, text| panic!("{name}: {text}"))
    }

    #[test]
    fn runs_at_start_on_wakeup_and_at_its_deadline() {
        let clock = Clock::start();
        let (sender, runs) = mpsc::channel();
        let mut count = 0;
        let task = move |now: Now| {
            count += 1;
            sender.send((count, now.monotonic)).expect("the test listens");
            // The second run schedules a third.
            (count == 2).then(|| now.monotonic.plus_ms(5))
        };
        let worker = Worker::start("test", clock, Waker::new(), task, no_panic()).expect("started");
        assert_eq!(runs.recv_timeout(TIMEOUT).expect("at once").0, 1);
        assert!(runs.recv_timeout(Duration::from_millis(30)).is_err(), "nothing is due");
        worker.waker().wake();
        let (_, second) = runs.recv_timeout(TIMEOUT).expect("woken");
        let (_, third) = runs.recv_timeout(TIMEOUT).expect("in time");
        assert!(second.plus_ms(5) <= third, "{second:?} {third:?}");
        worker.waker().wake_at(clock.monotonic().plus_ms(60_000));
        worker.waker().wake_at(clock.monotonic().plus_ms(1));
        assert_eq!(runs.recv_timeout(TIMEOUT).expect("the earlier of two").0, 4);
    }

    #[test]
    fn no_wake_up_is_lost() {
        let (sender, runs) = mpsc::channel();
        let queue = Arc::new(Mutex::new(0_u64));
        let counter = Arc::clone(&queue);
        let task = move |_now: Now| {
            let taken = std::mem::take(&mut *counter.lock());
            if taken > 0 {
                sender.send(taken).expect("the test listens");
            }
            None
        };
        let worker = Worker::start("test", Clock::start(), Waker::new(), task, no_panic()).expect("started");
        let mut seen = 0;
        for _ in 0..5_000 {
            *queue.lock() += 1;
            worker.waker().wake();
            if seen % 7 == 0 {
                seen += runs.recv_timeout(TIMEOUT).expect("woken");
            }
        }
        while seen < 5_000 {
            seen += runs.recv_timeout(TIMEOUT).expect("all of them");
        }
        assert_eq!(seen, 5_000);
    }

    #[test]
    fn finishes_when_stopped() {
        struct Finish(mpsc::Sender<&'static str>);
        impl BackgroundTask for Finish {
            fn run(&mut self, _now: Now) -> Option<MonotonicMs> {
                None
            }
            fn finish(&mut self, _now: Now) {
                self.0.send("finished").expect("the test listens");
            }
        }
        let (sender, reports) = mpsc::channel();
        let worker =
            Worker::start("test", Clock::start(), Waker::new(), Finish(sender), no_panic()).expect("started");
        worker.stop();
        assert_eq!(reports.try_recv(), Ok("finished"));
    }

    #[test]
    fn a_panic_is_reported_with_the_name_of_the_thread() {
        let (sender, reports) = mpsc::channel();
        let sender = Mutex::new(sender);
        let on_panic: OnPanic = Arc::new(move |name, text| {
            sender.lock().send(format!("{name}: {text}")).expect("the test listens");
        });
        let task = |_now: Now| -> Option<MonotonicMs> { panic!("cannot go on") };
        let _worker = Worker::start("doomed", Clock::start(), Waker::new(), task, on_panic).expect("started");
        assert_eq!(reports.recv_timeout(TIMEOUT).as_deref(), Ok("doomed: cannot go on"));
    }
}
