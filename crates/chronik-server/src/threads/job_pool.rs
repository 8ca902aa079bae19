//! Threads for the jobs of schemas, links, tables and remote storage. They start on first use, so an unused pool has none.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The stack of each thread. Parsers of schemas are recursive.
const STACK_BYTES: usize = 8 << 20;

type Job = Box<dyn FnOnce() + Send>;

/// A pool of threads that run jobs in order. Its callers bound the queued jobs.
pub(crate) struct JobPool {
    name: &'static str,
    threads_max: usize,
    setup: fn(),
    state: Mutex<State>,
    queued: Condvar,
    ended: Condvar,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    thread_count: usize,
    running_count: usize,
    is_stopped: bool,
}

impl JobPool {
    pub(crate) fn new(name: &'static str, threads_max: usize) -> Arc<Self> {
        Self::with_setup(name, threads_max, || ())
    }

    /// A pool whose threads first call `setup`.
    pub(crate) fn with_setup(name: &'static str, threads_max: usize, setup: fn()) -> Arc<Self> {
        Arc::new(Self {
            name,
            threads_max,
            setup,
            state: Mutex::default(),
            queued: Condvar::new(),
            ended: Condvar::new(),
        })
    }

    /// The function that submits a job.
    pub(crate) fn submitter(self: &Arc<Self>) -> chronik_broker::Pool {
        let pool = Arc::clone(self);
        Box::new(move |job| pool.submit(job))
    }

    /// Returns false if the job will not run.
    fn submit(self: &Arc<Self>, job: Job) -> bool {
        let mut state = self.state.lock();
        if state.is_stopped {
            return false;
        }
        if state.thread_count <= state.running_count + state.jobs.len()
            && state.thread_count < self.threads_max
        {
            let pool = Arc::clone(self);
            let thread = std::thread::Builder::new().name(self.name.to_owned()).stack_size(STACK_BYTES);
            match thread.spawn(move || pool.run()) {
                Ok(_) => state.thread_count += 1,
                Err(error) if state.thread_count == 0 => {
                    tracing::error!(
                        "Cannot start the thread '{}': {error}; check the limits on threads and memory",
                        self.name
                    );
                    return false;
                }
                // The existing threads run the job.
                Err(_) => {}
            }
        }
        state.jobs.push_back(job);
        self.queued.notify_one();
        true
    }

    fn run(&self) {
        (self.setup)();
        let mut state = self.state.lock();
        while !state.is_stopped {
            let Some(job) = state.jobs.pop_front() else {
                self.queued.wait(&mut state);
                continue;
            };
            state.running_count += 1;
            // The panic hook logs a panic, which fails only this job.
            MutexGuard::unlocked(&mut state, || drop(catch_unwind(AssertUnwindSafe(job))));
            state.running_count -= 1;
        }
        state.thread_count -= 1;
        self.ended.notify_all();
    }

    /// Drops the queued jobs, and waits for the running ones.
    pub(crate) fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        self.queued.notify_all();
        self.ended.wait_while(&mut state, |state| state.thread_count != 0);
        let jobs = std::mem::take(&mut state.jobs);
        // Dropping a job may submit another.
        drop(state);
        drop(jobs);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};
    use std::time::Duration;

    use super::*;

    const TIMEOUT: Duration = Duration::from_mins(1);

    #[test]
    fn threads_start_on_demand_up_to_the_limit_and_end_with_the_pool() {
        let pool = JobPool::new("test", 2);
        let (submit, barrier) = (pool.submitter(), Arc::new(Barrier::new(2)));
        assert_eq!(pool.state.lock().thread_count, 0);
        let (sender, done) = mpsc::channel();
        for _ in 0..6 {
            let (barrier, sender) = (Arc::clone(&barrier), sender.clone());
            assert!(submit(Box::new(move || sender.send(barrier.wait()).unwrap())));
        }
        for _ in 0..6 {
            done.recv_timeout(TIMEOUT).expect("two jobs run at once");
        }
        assert_eq!(pool.state.lock().thread_count, 2);
        pool.stop();
        assert!(!submit(Box::new(|| ())));
        assert_eq!(pool.state.lock().thread_count, 0);
    }

    #[test]
    fn a_panic_fails_only_its_job_and_the_next_has_a_large_stack() {
        fn descend(depth: usize) -> usize {
            let frame = std::hint::black_box([1_u8; 16 << 10]);
            if depth == 0 { 0 } else { descend(depth - 1) + usize::from(std::hint::black_box(&frame)[depth]) }
        }
        let pool = JobPool::new("test", 1);
        let (submit, (sender, done)) = (pool.submitter(), mpsc::channel());
        assert!(submit(Box::new(|| panic!("a parser has a bug"))));
        assert!(submit(Box::new(move || sender.send(descend(160)).unwrap())));
        assert_eq!(done.recv_timeout(TIMEOUT), Ok(160));
        pool.stop();
    }
}
