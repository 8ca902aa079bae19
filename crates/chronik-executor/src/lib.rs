//! Polls futures on the thread that calls [`Executor::run`], in the order in which they were woken.
//!
//! They hand work that takes CPU time or waits for a disk to [`Executor::offload`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock, Weak};

use async_task::{Builder, Runnable, Task};
use parking_lot::Mutex;

/// Submits a job to other threads. Returns false if it will not run.
pub type Pool = Box<dyn Fn(Box<dyn FnOnce() + Send>) -> bool + Send + Sync>;

/// Runs futures. The queue holds each at most once, so the callers' limits on their tasks bound it.
#[derive(Default)]
pub struct Executor {
    woken: Mutex<VecDeque<Runnable>>,
    /// The unfinished tasks by their serial number, and the next number. Dropping a task cancels it.
    tasks: Mutex<(BTreeMap<u64, Task<()>>, u64)>,
    waker: OnceLock<Box<dyn Fn() + Send + Sync>>,
    pool: Option<Pool>,
}

impl Executor {
    /// Creates an executor with a pool for [`offload`](Self::offload). Stop the pool after the last run.
    pub fn with_pool(pool: Pool) -> Arc<Self> {
        Arc::new(Self { pool: Some(pool), ..Self::default() })
    }

    /// Sets the callback that any thread calls when [`run`](Self::run) has work. Only the first call has an effect.
    pub fn set_waker(&self, waker: Box<dyn Fn() + Send + Sync>) {
        self.waker.get_or_init(|| waker);
    }

    /// Calls the waker, if one is set.
    pub fn wake(&self) {
        if let Some(waker) = self.waker.get() {
            waker();
        }
    }

    /// Starts a job in the pool, or runs it at once if no pool accepts it. A panic continues in the task that awaits the
    /// result. Dropping the result cancels a job that has not started.
    pub fn offload<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Task<T> {
        // The future completes in its first poll, so it is never scheduled.
        let (runnable, result) =
            Builder::new().propagate_panic(true).spawn(|()| async { job() }, drop::<Runnable>);
        let slot = Arc::new(Mutex::new(Some(runnable)));
        let run = move || _ = slot.lock().take().map(Runnable::run);
        if !self.pool.as_ref().is_some_and(|pool| pool(Box::new(run.clone()))) {
            run();
        }
        result
    }

    /// Starts a task. It is first polled by the next run.
    pub fn spawn(self: &Arc<Self>, future: impl Future<Output = ()> + Send + 'static) {
        let (owner, scheduler) = (Arc::downgrade(self), Arc::downgrade(self));
        let mut tasks = self.tasks.lock();
        let serial = tasks.1;
        let whole = async move {
            future.await;
            let task = owner.upgrade().and_then(|executor| executor.tasks.lock().0.remove(&serial));
            task.into_iter().for_each(Task::detach);
        };
        let (runnable, task) = async_task::spawn(whole, move |runnable| schedule(&scheduler, runnable));
        tasks.0.insert(serial, task);
        tasks.1 += 1;
        drop(tasks);
        runnable.schedule();
    }

    /// Polls the tasks that were woken before this call. Returns whether more have been woken since.
    pub fn run(&self) -> bool {
        let woken = std::mem::take(&mut *self.woken.lock());
        for runnable in woken {
            runnable.run();
        }
        !self.woken.lock().is_empty()
    }

    /// Drops all tasks, which releases everything that they hold.
    pub fn cancel_all(&self) {
        let tasks = std::mem::take(&mut self.tasks.lock().0);
        drop(tasks);
        while self.run() {}
    }
}

fn schedule(executor: &Weak<Executor>, runnable: Runnable) {
    if let Some(executor) = executor.upgrade() {
        executor.woken.lock().push_back(runnable);
        executor.wake();
    }
}

#[cfg(test)]
mod tests {
    use futures_channel::oneshot;

    use super::*;

    #[test]
    fn task_runs_when_it_is_woken_and_is_then_forgotten() {
        let (executor, seen) = (Arc::<Executor>::default(), Arc::new(Mutex::new(None)));
        let (sender, receiver) = oneshot::channel();
        let slot = Arc::clone(&seen);
        executor.spawn(async move { *slot.lock() = receiver.await.ok() });
        assert!(!executor.run());
        sender.send(7).unwrap();
        executor.run();
        assert_eq!(*seen.lock(), Some(7));
        assert!(executor.tasks.lock().0.is_empty());
    }

    #[test]
    fn job_runs_at_once_if_no_pool_accepts_it() {
        let executor = Executor::default();
        assert!(executor.offload(|| ()).is_finished());
        let executor = Executor::with_pool(Box::new(|_| false));
        assert!(executor.offload(|| ()).is_finished());
    }

    #[test]
    #[should_panic(expected = "the job has a bug")]
    fn panic_in_the_pool_continues_in_the_executor() {
        let executor = Executor::with_pool(Box::new(|job| {
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(job)).is_ok()
        }));
        executor.spawn(executor.offload(|| panic!("the job has a bug")));
        executor.run();
    }

    #[test]
    fn cancelling_releases_what_a_waiting_task_holds() {
        let (executor, held) = (Arc::<Executor>::default(), Arc::new(()));
        let copy = Arc::clone(&held);
        executor.spawn(async move {
            std::future::pending::<()>().await;
            drop(copy);
        });
        executor.run();
        executor.cancel_all();
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
