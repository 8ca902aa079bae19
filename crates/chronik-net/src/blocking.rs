//! Keeps a runtime's other connections served while some of its threads wait for the disk (ADR 84).
//!
//! A write to the page cache is faster than a handover to another thread, but now and then it blocks. With tokio, that
//! would stop more than its own task:
//!
//! | Cause | Remedy |
//! |---|---|
//! | All workers may block | Only some may be in a [`brief`] call at once. Any other first hands its tasks over |
//! | Idle workers poll no sockets while one runs a task | A watchdog wakes one |
//! | No worker can take the task that the running one has woken last | Wake-ups are collected until the poll ends, or the watchdog takes them |
//! | Nor can it take a task that has yielded on a blocked worker | The watchdog wakes such tasks again |
//!
//! Waking a second worker costs more than a small task. So a worker runs the few tasks that a small poll has woken in
//! turn: the end of each poll wakes the next (ADR 119). [`large`] and the watchdog give the rest to other workers.

use std::cell::{Cell, OnceCell};
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use chronik_disk::{SHARD_COUNT, thread_shard};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};

/// The workers beyond the requested number. With them, writes that do not block rarely reach their limit.
pub const SPARE_THREADS: usize = 2;
/// The longest time for which a blocked thread delays other connections.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The most woken tasks that one worker runs in turn. After so many, tokio wakes another worker anyway.
const IN_TURN_MAX: usize = 3;
const WATCHDOG_STACK_BYTES: usize = 128 << 10;

thread_local! {
    /// Set on the threads of [`start_runtime`].
    static SHARED: OnceCell<Arc<Shared>> = const { OnceCell::new() };
    /// Whether this thread is in [`Watched::poll`].
    static IS_POLLING: Cell<bool> = const { Cell::new(false) };
    /// Whether that poll has called [`large`] or [`long`].
    static IS_LARGE: Cell<bool> = const { Cell::new(false) };
}

/// The state of one runtime.
struct Shared {
    brief_count: AtomicUsize,
    brief_count_max: usize,
    /// Whether a poll has begun since the watchdog's last check.
    was_polled: AtomicBool,
    watchdog: OnceLock<Thread>,
    shards: [Shard; SHARD_COUNT],
}

#[derive(Default)]
#[repr(align(64))]
struct Shard {
    poll_count: AtomicUsize,
    /// The tasks that the polls in progress have woken, after those that wait for their turn. Each wake-up uses up a
    /// registration, which bounds them.
    woken: Mutex<VecDeque<Waker>>,
    /// The tasks that have yielded since the watchdog's last check.
    yielded: Mutex<Vec<Waker>>,
}

impl Shard {
    fn wake_all(&self) {
        self.woken.lock().drain(..).for_each(Waker::wake);
    }

    /// Wakes the task that this worker runs next, or all if they are many.
    fn wake_next(&self) {
        let mut woken = self.woken.lock();
        let count = if woken.len() <= IN_TURN_MAX { woken.len().min(1) } else { woken.len() };
        woken.drain(..count).for_each(Waker::wake);
    }
}

impl Shared {
    fn shard(&self) -> &Shard {
        &self.shards[thread_shard()]
    }

    #[expect(clippy::disallowed_methods, reason = "the watchdog cannot depend on the timers of its runtime")]
    fn watch(&self, runtime: &Handle) {
        loop {
            self.was_polled.store(false, Ordering::SeqCst);
            let mut is_busy = false;
            for shard in &self.shards {
                is_busy |= 0 < shard.poll_count.load(Ordering::SeqCst);
                shard.wake_all();
                shard.yielded.lock().drain(..).for_each(Waker::wake);
            }
            if is_busy {
                // The worker that runs it then takes the queued tasks of the others, and polls the sockets.
                drop(runtime.spawn(async {}));
            }
            thread::sleep(CHECK_INTERVAL);
            while !is_busy && !self.was_polled.load(Ordering::SeqCst) {
                thread::park();
                thread::sleep(CHECK_INTERVAL);
            }
        }
    }
}

/// Starts a runtime whose tasks may use the disk. At most `blocking_threads` of them can be in a [`long`] call without
/// delaying the others. Its watchdog runs until the process ends.
pub fn start_runtime(name: &str, threads: usize, blocking_threads: usize) -> io::Result<Runtime> {
    let (runtime, shared) = start_workers(name, threads, blocking_threads)?;
    let (watched, handle) = (Arc::clone(&shared), runtime.handle().clone());
    let watchdog = thread::Builder::new()
        .name(format!("watch-{name}"))
        .stack_size(WATCHDOG_STACK_BYTES)
        .spawn(move || watched.watch(&handle))?;
    shared.watchdog.get_or_init(|| watchdog.thread().clone());
    Ok(runtime)
}

fn start_workers(name: &str, threads: usize, blocking_threads: usize) -> io::Result<(Runtime, Arc<Shared>)> {
    let shared = Arc::new(Shared {
        brief_count: AtomicUsize::new(0),
        // Half of the requested threads keep serving if a disk hangs.
        brief_count_max: threads / 2 + SPARE_THREADS,
        was_polled: AtomicBool::new(false),
        watchdog: OnceLock::new(),
        shards: std::array::from_fn(|_| Shard::default()),
    });
    let of_threads = Arc::clone(&shared);
    let runtime = Builder::new_multi_thread()
        .worker_threads(threads + SPARE_THREADS)
        .max_blocking_threads(blocking_threads)
        .thread_name(name)
        .on_thread_start(move || drop(SHARED.with(|own| own.set(Arc::clone(&of_threads)))))
        // The task whose turn it was may have ended, or may run on another worker.
        .on_thread_park(|| {
            with_shared(|shared| shared.shard().wake_all());
        })
        .enable_all()
        .build()?;
    Ok((runtime, shared))
}

/// Calls `work` with the state of this thread's runtime, if that is from [`start_runtime`].
fn with_shared<T>(work: impl FnOnce(&Shared) -> T) -> Option<T> {
    SHARED.with(|shared| shared.get().map(|shared| work(shared)))
}

/// Runs on drop, also after a panic.
struct Finally(fn(&Shared));

impl Drop for Finally {
    fn drop(&mut self) {
        with_shared(self.0);
    }
}

/// Whether a [`brief`] call would now run without a handover.
pub fn has_brief_capacity() -> bool {
    let has_capacity = |shared: &Shared| shared.brief_count.load(Ordering::Relaxed) < shared.brief_count_max;
    IS_POLLING.get() && with_shared(has_capacity) == Some(true)
}

/// Makes a call that seldom blocks.
pub fn brief<T>(call: impl FnOnce() -> T) -> T {
    let begin = |shared: &Shared| {
        let add = |count: usize| (count < shared.brief_count_max).then_some(count + 1);
        shared.brief_count.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    };
    if !IS_POLLING.get() || with_shared(begin) != Some(true) {
        return long(call);
    }
    let _end = Finally(|shared| {
        shared.brief_count.fetch_sub(1, Ordering::Relaxed);
    });
    call()
}

/// Makes a call that probably blocks. A worker first hands its other tasks to another thread.
pub fn long<T>(call: impl FnOnce() -> T) -> T {
    IS_LARGE.set(true);
    match with_shared(|shared| shared.shard().wake_all()) {
        Some(()) => tokio::task::block_in_place(call),
        None => call(),
    }
}

/// Declares that the current poll takes longer than waking another worker, so that no task waits for its turn after it.
pub(crate) fn large() {
    if !IS_POLLING.get() || IS_LARGE.replace(true) {
        return;
    }
    with_shared(|shared| {
        if !shared.shard().woken.lock().is_empty() {
            shared.shard().wake_all();
            // No other worker can take the task that was woken last, so let that be an empty one.
            drop(tokio::spawn(async {}));
        }
    });
}

/// Puts one task's polls under the watchdog.
#[derive(Debug, Default)]
pub struct Watched(Option<Waker>);

impl Watched {
    /// Calls `poll`. `cx` must always belong to the same task, which may yield if the result is ready.
    pub fn poll<T>(&mut self, cx: &Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        let waker = self.0.get_or_insert_with(|| Arc::new(Collected(cx.waker().clone())).into());
        with_shared(|shared| {
            IS_POLLING.set(true);
            IS_LARGE.set(false);
            shared.shard().poll_count.fetch_add(1, Ordering::SeqCst);
            if !shared.was_polled.load(Ordering::SeqCst)
                && let Some(watchdog) = shared.watchdog.get()
            {
                shared.was_polled.store(true, Ordering::SeqCst);
                watchdog.unpark();
            }
        });
        let _end = Finally(|shared| {
            IS_POLLING.set(false);
            shared.shard().poll_count.fetch_sub(1, Ordering::SeqCst);
            if IS_LARGE.get() { shared.shard().wake_all() } else { shared.shard().wake_next() }
        });
        let polled = poll(&mut Context::from_waker(waker));
        if polled.is_ready() || !tokio::task::coop::has_budget_remaining() {
            with_shared(|shared| shared.shard().yielded.lock().push(cx.waker().clone()));
        }
        polled
    }
}

/// A task's waker, whose calls from another watched task are collected.
struct Collected(Waker);

impl Wake for Collected {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if IS_POLLING.get() {
            with_shared(|shared| shared.shard().woken.lock().push_back(self.0.clone()));
        } else {
            self.0.wake_by_ref();
        }
    }
}

/// Runs a task under the watchdog. Each of its polls counts as large.
pub fn watched<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let (mut watched, mut future) = (Watched::default(), Box::pin(future));
    std::future::poll_fn(move |cx| {
        watched.poll(cx, |cx| {
            large();
            future.as_mut().poll(cx)
        })
    })
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io::Write as _;
    use std::os::unix::net::UnixStream;
    use std::sync::mpsc::{Sender, channel};

    use tokio::io::AsyncReadExt as _;
    use tokio::sync::{Notify, oneshot};
    use tokio::time::sleep;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);
    /// Long enough for all workers to fall asleep.
    const REST: Duration = Duration::from_millis(50);

    /// Runs a task as a connection does: its polls are small unless it says otherwise.
    fn spawn_small(runtime: &Runtime, future: impl Future<Output = ()> + Send + 'static) {
        let (mut watched, mut future) = (Watched::default(), Box::pin(future));
        runtime.spawn(poll_fn(move |cx| watched.poll(cx, |cx| future.as_mut().poll(cx))));
    }

    /// Starts a task that calls `work` after each notification, and waits until it is idle.
    fn spawn_notified(runtime: &Runtime, mut work: impl FnMut() + Send + 'static) -> Arc<Notify> {
        let (notify, (started, has_started)) = (Arc::new(Notify::new()), channel());
        let notified = Arc::clone(&notify);
        spawn_small(runtime, async move {
            started.send(()).unwrap();
            loop {
                notified.notified().await;
                work();
            }
        });
        has_started.recv_timeout(TIMEOUT).unwrap();
        count_sleeps(runtime);
        notify
    }

    fn spawn_reporting(runtime: &Runtime, ran: &Sender<()>) -> Arc<Notify> {
        let ran = ran.clone();
        spawn_notified(runtime, move || ran.send(()).unwrap())
    }

    /// Waits until all workers sleep, and returns how often they have fallen asleep.
    #[expect(clippy::disallowed_methods, reason = "polls another thread's state")]
    fn count_sleeps(runtime: &Runtime) -> u64 {
        let metrics = runtime.metrics();
        let changes = || (0..metrics.num_workers()).map(|worker| metrics.worker_park_unpark_count(worker));
        loop {
            thread::sleep(Duration::from_millis(1));
            if changes().all(|count| count % 2 == 1) {
                return changes().map(|count| count.div_ceil(2)).sum();
            }
        }
    }

    /// Returns the median of the workers that wake up for a request that calls `work` and wakes `task_count` tasks.
    fn workers_per_request(task_count: usize, work: fn()) -> u64 {
        let (runtime, (ran, has_run)) = (start_workers("test", 2, 1).unwrap().0, channel());
        let tasks: Vec<_> = (0..task_count).map(|_| spawn_reporting(&runtime, &ran)).collect();
        let (mut client, socket) = UnixStream::pair().unwrap();
        socket.set_nonblocking(true).unwrap();
        spawn_small(&runtime, async move {
            let mut socket = tokio::net::UnixStream::from_std(socket).unwrap();
            while socket.read_u8().await.is_ok() {
                work();
                for task in &tasks {
                    task.notify_one();
                }
            }
        });
        let mut counts = [(); 41].map(|()| {
            let before = count_sleeps(&runtime);
            client.write_all(&[0]).unwrap();
            for _ in 0..task_count {
                has_run.recv_timeout(TIMEOUT).unwrap();
            }
            count_sleeps(&runtime) - before
        });
        counts.sort_unstable();
        counts[counts.len() / 2]
    }

    #[test]
    fn a_small_request_and_the_few_tasks_that_it_wakes_take_one_worker() {
        assert_eq!([1, 2, IN_TURN_MAX].map(|task_count| workers_per_request(task_count, || ())), [1; 3]);
    }

    #[test]
    fn many_tasks_and_those_of_a_large_request_are_shared_with_other_workers() {
        let (runtime, shared) = start_workers("test", 2, 1).unwrap();
        for (task_count, work) in [(IN_TURN_MAX + 1, (|| ()) as fn()), (2, large), (2, || long(|| ()))] {
            // Each task continues only if another runs at the same time.
            let (met, has_met) = channel();
            let running = Arc::new((Mutex::new(0), parking_lot::Condvar::new()));
            let spawn = |_| {
                let (met, running) = (met.clone(), Arc::clone(&running));
                spawn_notified(&runtime, move || {
                    let mut count = running.0.lock();
                    *count += 1;
                    running.1.notify_all();
                    let wait = running.1.wait_while_for(&mut count, |count| *count < 2, TIMEOUT);
                    met.send(!wait.timed_out()).unwrap();
                })
            };
            let tasks: Vec<_> = (0..task_count).map(spawn).collect();
            spawn_small(&runtime, async move {
                work();
                for task in tasks {
                    task.notify_one();
                }
            });
            assert!(has_met.iter().take(task_count).all(|has_met| has_met), "{task_count} tasks");
            assert!(shared.shards.iter().all(|shard| shard.woken.lock().is_empty()));
        }
    }

    /// Wakes a task that calls `wait` with a wait for a second task, and then that task.
    fn second_task_runs_during(runtime: &Runtime, wait: fn(&dyn Fn() -> bool) -> bool) -> bool {
        let ((ran, has_run), (ended, has_ended)) = (channel(), channel());
        let first = move || ended.send(wait(&|| has_run.recv_timeout(TIMEOUT).is_ok())).unwrap();
        let tasks = [spawn_notified(runtime, first), spawn_reporting(runtime, &ran)];
        spawn_small(runtime, async move {
            for task in tasks {
                task.notify_one();
            }
        });
        has_ended.recv().unwrap()
    }

    #[test]
    fn a_task_does_not_wait_for_its_turn_after_a_blocked_write() {
        assert!(second_task_runs_during(&start_runtime("test", 1, 1).unwrap(), |wait| brief(wait)));
    }

    #[test]
    fn a_task_does_not_wait_for_its_turn_after_a_large_one() {
        assert!(second_task_runs_during(&start_workers("test", 1, 1).unwrap().0, |wait| {
            large();
            wait()
        }));
    }

    #[test]
    fn a_task_gets_its_turn_although_the_one_before_it_has_ended() {
        let (runtime, (ran, has_run)) = (start_workers("test", 1, 1).unwrap().0, channel());
        let second = spawn_reporting(&runtime, &ran);
        spawn_small(&runtime, async move {
            Arc::new(Collected(Waker::noop().clone())).wake();
            second.notify_one();
        });
        assert_eq!(has_run.recv_timeout(TIMEOUT), Ok(()));
    }

    #[test]
    fn eighteen_workers_of_a_node_with_32_cores_write_at_once() {
        let (runtime, (report, reports)) = (start_runtime("test", 32, 1).unwrap(), channel());
        let write = |_| {
            let (report, (release, released)) = (report.clone(), channel::<()>());
            runtime.spawn(watched(async move {
                brief(move || report.send(has_brief_capacity()).map(|()| released.recv().is_err()))
            }));
            (reports.recv_timeout(TIMEOUT).unwrap(), release)
        };
        let writes: Vec<_> = (0..18).map(write).collect();
        assert_eq!(writes.iter().position(|(has_capacity, _)| !has_capacity), Some(17));
    }

    #[test]
    fn timers_fire_while_the_only_awake_worker_blocks() {
        let (runtime, (fired, has_fired)) = (start_runtime("test", 1, 1).unwrap(), channel());
        runtime.spawn(async move {
            sleep(4 * REST).await;
            fired.send(())
        });
        let blocking = runtime.spawn(watched(async move {
            sleep(REST).await;
            brief(move || has_fired.recv_timeout(TIMEOUT))
        }));
        assert_eq!(runtime.block_on(blocking).unwrap(), Ok(()));
    }

    #[test]
    fn a_task_runs_although_the_one_that_has_woken_it_blocks() {
        let runtime = start_runtime("test", 1, 1).unwrap();
        let ((wake, woken), (ran, has_run)) = (oneshot::channel(), channel());
        runtime.spawn(watched(async move { ran.send(woken.await) }));
        let blocking = runtime.spawn(watched(async move {
            sleep(REST).await;
            wake.send(7).unwrap();
            brief(move || has_run.recv_timeout(TIMEOUT))
        }));
        assert_eq!(runtime.block_on(blocking).unwrap(), Ok(Ok(7)));
    }

    #[test]
    fn a_task_that_has_yielded_runs_although_its_worker_blocks() {
        let (runtime, (ran, has_run)) = (start_runtime("test", 1, 1).unwrap(), channel());
        let yielding = runtime.spawn(async move {
            let next = tokio::spawn(watched(async move { brief(move || has_run.recv_timeout(TIMEOUT)) }));
            watched(async {}).await;
            tokio::task::yield_now().await;
            ran.send(()).unwrap();
            next.await.unwrap()
        });
        assert_eq!(runtime.block_on(yielding).unwrap(), Ok(()));
    }

    #[test]
    fn more_tasks_than_workers_can_block_and_their_capacity_returns() {
        let (runtime, (report, reports)) = (start_runtime("test", 1, 64).unwrap(), channel());
        let has_capacity =
            || runtime.block_on(runtime.spawn(watched(async { has_brief_capacity() }))).unwrap();
        let tasks = [(); 50].map(|()| {
            let (report, (release, released)) = (report.clone(), channel::<()>());
            runtime.spawn(watched(async move {
                brief(move || report.send(release).map(|()| released.recv().is_err()).unwrap())
            }))
        });
        let blocked = [(); 50].map(|()| reports.recv_timeout(TIMEOUT).unwrap());
        assert!(!has_capacity());
        drop(blocked);
        assert!(tasks.into_iter().all(|task| runtime.block_on(task).unwrap()));
        assert!(has_capacity());
        assert!(!has_brief_capacity(), "other threads have none");
    }
}
