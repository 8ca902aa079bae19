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

use std::cell::{Cell, OnceCell};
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
const WATCHDOG_STACK_BYTES: usize = 128 << 10;

thread_local! {
    /// Set on the threads of [`start_runtime`].
    static SHARED: OnceCell<Arc<Shared>> = const { OnceCell::new() };
    /// Whether this thread is in [`Watched::poll`].
    static IS_POLLING: Cell<bool> = const { Cell::new(false) };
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
    /// The tasks that the polls in progress have woken. Each wake-up uses up a registration, which bounds them.
    woken: Mutex<Vec<Waker>>,
    /// The tasks that have yielded since the watchdog's last check.
    yielded: Mutex<Vec<Waker>>,
}

impl Shard {
    fn wake_all(&self) {
        self.woken.lock().drain(..).for_each(Waker::wake);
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
            for shard in self.shards.iter().filter(|shard| 0 < shard.poll_count.load(Ordering::SeqCst)) {
                shard.wake_all();
                is_busy = true;
            }
            for shard in &self.shards {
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
        .enable_all()
        .build()?;
    let (watched, handle) = (Arc::clone(&shared), runtime.handle().clone());
    let watchdog = thread::Builder::new()
        .name(format!("watch-{name}"))
        .stack_size(WATCHDOG_STACK_BYTES)
        .spawn(move || watched.watch(&handle))?;
    shared.watchdog.get_or_init(|| watchdog.thread().clone());
    Ok(runtime)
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
    match with_shared(|shared| shared.shard().wake_all()) {
        Some(()) => tokio::task::block_in_place(call),
        None => call(),
    }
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
            shared.shard().wake_all();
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
            with_shared(|shared| shared.shard().woken.lock().push(self.0.clone()));
        } else {
            self.0.wake_by_ref();
        }
    }
}

/// Runs a task under the watchdog.
pub fn watched<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let (mut watched, mut future) = (Watched::default(), Box::pin(future));
    std::future::poll_fn(move |cx| watched.poll(cx, |cx| future.as_mut().poll(cx)))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use tokio::sync::oneshot;
    use tokio::time::sleep;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);
    /// Long enough for all workers to fall asleep.
    const REST: Duration = Duration::from_millis(50);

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
