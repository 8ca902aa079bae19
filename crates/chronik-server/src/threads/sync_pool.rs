//! The threads that sync and create logs, and do the disk work that other threads must not wait for.
//!
//! They wait for the disk, so their number follows the load and not the cores. Each [`SyncClass`] has its own threads,
//! and within a class the topics take turns. One permanent thread starts the others, which end when they are idle.
//!
//! Every flushed partition takes the lock of a queue, so a node with many cores has several groups of flush threads.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::Duration;

use chronik_disk::thread_shard;
use chronik_log::{SyncClass, SyncExecutor, SyncJob};
use chronik_net::{Clock, blocking, panic_text};
use chronik_types::{MonotonicMs, Now};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::worker::{BackgroundTask, OnPanic, Waker, Worker};

/// The thread limits of the classes. A log's first flush syncs five files and directories, and one after a roll nine.
const FLUSH_THREADS_MAX: usize = 256;
const NEW_LOG_THREADS_MAX: usize = 256;
const BACKGROUND_THREADS_MAX: usize = 16;
/// For each log directory. A disk rarely queues more requests.
const REQUEST_THREADS_MAX: usize = 64;
/// Enough for two turns of each coordinator loader and of the registry, and for all other tasks.
const TASK_THREADS_MAX: usize = 16;
/// Each has up to 256 KiB in flight. Other IO queues behind that, for 34 ms on a disk of 125 MB/s.
const READ_AHEAD_THREADS_MAX: usize = 16;
/// The network threads that share one group of flush threads.
const NETWORK_THREADS_PER_GROUP: usize = 8;
/// A thread ends after this long without a job.
const IDLE_MAX: Duration = Duration::from_secs(10);
const STACK_BYTES: usize = 512 << 10;
/// Tasks decode records, and poll futures.
const TASK_STACK_BYTES: usize = 2 << 20;

/// Starts the pool. No class gets more threads than `threads_max`. Stopping the worker
/// completes the queued jobs, except for read-ahead.
pub(crate) fn start_sync_pool(
    threads_max: usize,
    network_threads: usize,
    dir_count: usize,
    clock: Clock,
    on_panic: &OnPanic,
) -> io::Result<(Arc<dyn SyncExecutor>, Worker)> {
    let with_stack = |name, count_max: usize, stack_bytes| {
        Arc::new(Threads {
            name,
            count_max: count_max.min(threads_max),
            stack_bytes,
            state: Mutex::default(),
            ended: Condvar::new(),
            on_panic: Arc::clone(on_panic),
        })
    };
    let threads = |name, count_max| with_stack(name, count_max, STACK_BYTES);
    let group_count =
        network_threads.div_ceil(NETWORK_THREADS_PER_GROUP).min(threads_max / FLUSH_THREADS_MAX);
    let pool = SyncPool {
        flush: (0..group_count.max(1)).map(|_| threads("fsync-flush", FLUSH_THREADS_MAX)).collect(),
        new_log: threads("fsync-new-log", NEW_LOG_THREADS_MAX),
        background: threads("fsync-rolled", BACKGROUND_THREADS_MAX),
        request: (0..dir_count.max(1)).map(|_| threads("disk-request", REQUEST_THREADS_MAX)).collect(),
        task: with_stack(
            "disk-task",
            TASK_THREADS_MAX.min(threads_max.div_ceil(TASK_STACK_BYTES / STACK_BYTES)),
            TASK_STACK_BYTES,
        ),
        // One for each directory. A run may recover a log.
        maintenance: with_stack("dir-maintenance", dir_count.max(1), TASK_STACK_BYTES),
        read_ahead: threads("read-ahead", READ_AHEAD_THREADS_MAX),
        starter: Waker::new(),
    };
    let worker =
        Worker::start("fsync-pool", clock, pool.starter.clone(), pool.clone(), Arc::clone(on_panic))?;
    Ok((Arc::new(pool), worker))
}

#[derive(Clone)]
struct SyncPool {
    flush: Vec<Arc<Threads>>,
    new_log: Arc<Threads>,
    background: Arc<Threads>,
    request: Vec<Arc<Threads>>,
    task: Arc<Threads>,
    maintenance: Arc<Threads>,
    read_ahead: Arc<Threads>,
    starter: Waker,
}

/// The threads of one class.
struct Threads {
    name: &'static str,
    count_max: usize,
    stack_bytes: usize,
    state: Mutex<State>,
    ended: Condvar,
    on_panic: OnPanic,
}

#[derive(Default)]
struct State {
    /// The queued jobs by topic. A log queues about one per unsynced file, which bounds them.
    jobs: BTreeMap<Arc<str>, VecDeque<SyncJob>>,
    /// The keys of `jobs`, in the order of their turns.
    turns: VecDeque<Arc<str>>,
    job_count: usize,
    thread_count: usize,
    busy_count: usize,
    /// The parked threads. The last is woken first, so that the surplus stays idle and ends.
    idle: Vec<Thread>,
    is_stopped: bool,
}

impl State {
    fn push(&mut self, topic: &Arc<str>, job: SyncJob) {
        let jobs = self.jobs.entry(Arc::clone(topic)).or_default();
        if jobs.is_empty() {
            self.turns.push_back(Arc::clone(topic));
        }
        jobs.push_back(job);
        self.job_count += 1;
    }

    fn pop(&mut self) -> Option<SyncJob> {
        let topic = self.turns.pop_front()?;
        let jobs = self.jobs.get_mut(&topic)?;
        let job = jobs.pop_front()?;
        if jobs.is_empty() {
            self.jobs.remove(&topic);
        } else {
            self.turns.push_back(topic);
        }
        self.job_count -= 1;
        Some(job)
    }
}

impl SyncExecutor for SyncPool {
    fn execute(&self, class: SyncClass, topic: &Arc<str>, job: SyncJob) -> bool {
        let threads = match class {
            SyncClass::Flush => &self.flush[thread_shard() % self.flush.len()],
            SyncClass::NewLog => &self.new_log,
            SyncClass::Background => &self.background,
            SyncClass::Request { dir } => &self.request[dir % self.request.len()],
            SyncClass::Task => &self.task,
            SyncClass::Maintenance => &self.maintenance,
            SyncClass::ReadAhead if cfg!(target_os = "linux") => &self.read_ahead,
            SyncClass::ReadAhead => return false,
        };
        let mut state = threads.state.lock();
        if state.is_stopped {
            return false;
        }
        state.push(topic, job);
        let (idle, needs_thread) = (state.idle.pop(), threads.needs_thread(&state));
        drop(state);
        if let Some(idle) = idle {
            idle.unpark();
        }
        if needs_thread {
            self.starter.wake();
        }
        true
    }

    fn may_caller_append(&self) -> bool {
        blocking::has_brief_capacity()
    }
}

impl SyncPool {
    /// All groups of threads, in the order in which they stop: the jobs of each queue jobs for the later ones.
    fn groups(&self) -> impl Iterator<Item = &Arc<Threads>> {
        [&self.read_ahead, &self.maintenance, &self.task, &self.new_log]
            .into_iter()
            .chain(&self.request)
            .chain(&self.flush)
            .chain([&self.background])
    }
}

impl BackgroundTask for SyncPool {
    fn run(&mut self, now: Now) -> Option<MonotonicMs> {
        let grown_count = self.groups().filter(|threads| threads.grow()).count();
        (0 < grown_count).then_some(now.monotonic)
    }

    fn finish(&mut self, _now: Now) {
        // No reader is left for these jobs.
        while self.read_ahead.state.lock().pop().is_some() {}
        for threads in self.groups() {
            threads.stop();
        }
    }
}

impl Threads {
    fn needs_thread(&self, state: &State) -> bool {
        state.thread_count < (state.busy_count + state.job_count).min(self.count_max)
    }

    /// Starts a thread if one is needed, and returns whether it was. If the system refuses, runs one job instead.
    fn grow(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        if !self.needs_thread(&state) {
            return false;
        }
        state.thread_count += 1;
        drop(state);
        let own = Arc::clone(self);
        let builder = thread::Builder::new().name(self.name.to_owned()).stack_size(self.stack_bytes);
        if let Err(error) = builder.spawn(move || own.serve()) {
            tracing::debug!(%error, "cannot start another sync thread; raise the limit on threads for faster syncs");
            let mut state = self.state.lock();
            self.run_next(&mut state);
            state.thread_count -= 1;
        }
        true
    }

    /// Runs a job without the lock. Returns false if there is none.
    fn run_next(&self, state: &mut MutexGuard<'_, State>) -> bool {
        let Some(job) = state.pop() else { return false };
        state.busy_count += 1;
        MutexGuard::unlocked(state, || {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(job)) {
                (self.on_panic)(self.name, &panic_text(panic.as_ref()));
            }
        });
        state.busy_count -= 1;
        true
    }

    fn serve(&self) {
        let own = thread::current();
        let mut state = self.state.lock();
        let mut is_needed = true;
        loop {
            while self.run_next(&mut state) {
                is_needed = true;
            }
            if state.is_stopped || !is_needed {
                break;
            }
            state.idle.push(own.clone());
            MutexGuard::unlocked(&mut state, || thread::park_timeout(IDLE_MAX));
            if let Some(at) = state.idle.iter().position(|idle| idle.id() == own.id()) {
                state.idle.remove(at);
                is_needed = false;
            }
        }
        state.thread_count -= 1;
        self.ended.notify_all();
    }

    /// Rejects new jobs, and waits for the others.
    fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        for idle in state.idle.drain(..) {
            idle.unpark();
        }
        while self.run_next(&mut state) {}
        self.ended.wait_while(&mut state, |state| 0 < state.thread_count);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use parking_lot::RwLock;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn start(threads_max: usize, network_threads: usize) -> (Arc<dyn SyncExecutor>, Worker) {
        let on_panic: OnPanic = Arc::new(|name, text| panic!("{name}: {text}"));
        start_sync_pool(threads_max, network_threads, 2, Clock::start(), &on_panic).unwrap()
    }

    #[test]
    fn each_class_runs_up_to_its_limit_while_the_others_are_blocked() {
        let (pool, worker) = start(usize::MAX, 2);
        let (gate, (sender, started)) = (Arc::new(RwLock::new(())), channel());
        let closed = gate.write();
        for (class, count) in [
            (SyncClass::Background, 16),
            (SyncClass::NewLog, 256),
            (SyncClass::Flush, 256),
            (SyncClass::Request { dir: 0 }, 64),
            (SyncClass::Request { dir: 1 }, 64),
            (SyncClass::Task, 16),
            (SyncClass::Maintenance, 2),
        ] {
            for _ in 0..count + 10 {
                let (gate, sender) = (Arc::clone(&gate), sender.clone());
                let job = move || {
                    sender.send(class).unwrap();
                    drop(gate.read());
                };
                assert!(pool.execute(class, &"orders".into(), Box::new(job)));
            }
            assert!((0..count).all(|_| started.recv_timeout(TIMEOUT) == Ok(class)));
        }
        drop(closed);
        worker.stop();
        assert_eq!(started.try_iter().count(), 70, "stopping completes the queued jobs");
        assert!(!pool.execute(SyncClass::Flush, &"orders".into(), Box::new(|| ())));
    }

    #[test]
    fn sixty_four_network_threads_do_not_share_one_flush_queue() {
        let (pool, _worker) = start(usize::MAX, 64);
        let (gate, (sender, started)) = (Arc::new(RwLock::new(())), channel());
        let _closed = gate.write();
        // More jobs than one group runs at once.
        let request_five = || {
            for _ in 0..5 {
                let (gate, sender) = (Arc::clone(&gate), sender.clone());
                let job = move || {
                    sender.send(()).unwrap();
                    drop(gate.read());
                };
                assert!(pool.execute(SyncClass::Flush, &"orders".into(), Box::new(job)));
            }
        };
        thread::scope(|scope| (0..64).for_each(|_| drop(scope.spawn(request_five))));
        assert!((0..320).all(|_| started.recv_timeout(TIMEOUT).is_ok()));
    }

    #[test]
    fn topics_take_turns() {
        let (pool, _worker) = start(1, 64);
        let ((release, blocked), (sender, order)) = (channel(), channel());
        pool.execute(SyncClass::Flush, &"first".into(), Box::new(move || blocked.recv().unwrap()));
        for topic in ["a", "a", "a", "b"] {
            let sender = sender.clone();
            pool.execute(SyncClass::Flush, &topic.into(), Box::new(move || sender.send(topic).unwrap()));
        }
        release.send(()).unwrap();
        assert_eq!([(); 4].map(|()| order.recv_timeout(TIMEOUT).unwrap()), ["a", "b", "a", "a"]);
    }
}
