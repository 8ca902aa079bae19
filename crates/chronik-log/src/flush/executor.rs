//! The interface to the threads that run syncs, and other work that waits for the disk. This crate starts none itself.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::dir::LogDir;
use crate::{Log, LogError};

/// A kind of job. Each has its own threads, so that it never waits for another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SyncClass {
    /// Records that a caller or `flush.ms` waits for.
    Flush,
    /// The creation of a log, its topic id, and its first flush.
    NewLog,
    /// Rolled segments and periodic syncs, which are large and which no caller waits for.
    Background,
    /// Appends and reads that would hold up the other work of their thread.
    Request {
        /// The position of the log directory. Each has its own threads, so that a disk that hangs delays no other.
        dir: usize,
    },
    /// The disk work of the timer and apply threads.
    Task,
    /// The maintenance of one of several log directories. Each has at most one such job at a time.
    Maintenance,
    /// Reads into the page cache. They are only hints, so an executor that stops may drop them.
    ReadAhead,
}

/// Work that blocks on the disk.
pub type SyncJob = Box<dyn FnOnce() + Send>;

/// Runs jobs concurrently on other threads.
pub trait SyncExecutor: Send + Sync {
    /// Queues a job for a log of `topic`. Returns false, and drops the job, if the executor has stopped.
    fn execute(&self, class: SyncClass, topic: &Arc<str>, job: SyncJob) -> bool;

    /// Whether the calling thread can afford an append that unexpectedly blocks.
    fn may_caller_append(&self) -> bool {
        true
    }
}

/// One sync of a file or directory.
pub(crate) type SyncStep = Box<dyn FnOnce() -> Result<(), LogError> + Send>;

/// A step that runs once, on the first thread that gets to it.
struct SharedStep {
    step: Option<SyncStep>,
    outcome: Result<(), LogError>,
}

impl SharedStep {
    fn run(&mut self) {
        if let Some(step) = self.step.take() {
            self.outcome = step();
        }
    }
}

impl Log {
    /// Passes a job to the executor. Returns false if there is none.
    pub(crate) fn execute(&self, class: SyncClass, job: impl FnOnce() + Send + 'static) -> bool {
        self.dir.execute(class, &self.partition.topic, Box::new(job))
    }
}

impl LogDir {
    pub(crate) fn execute(&self, class: SyncClass, topic: &Arc<str>, job: SyncJob) -> bool {
        self.shared.executor.get().is_some_and(|executor| executor.execute(class, topic, job))
    }

    /// Runs the steps, concurrently if they have a class, and returns the first error. The calling thread runs every
    /// step that no other thread has started, so it never waits for a free thread.
    pub(crate) fn run_steps(
        &self,
        class: Option<SyncClass>,
        topic: &Arc<str>,
        steps: Vec<SyncStep>,
    ) -> Result<(), LogError> {
        let Some(class) = class.filter(|_| 1 < steps.len()) else {
            return steps.into_iter().try_for_each(|step| step());
        };
        // The initial outcome is seen only if a step panics.
        let share =
            |step| Arc::new(Mutex::new(SharedStep { step: Some(step), outcome: Err(LogError::Closed) }));
        let steps: Vec<_> = steps.into_iter().map(share).collect();
        let run_if_free = |step: &Mutex<SharedStep>| {
            if let Some(mut step) = step.try_lock() {
                step.run();
            }
        };
        for step in steps.iter().skip(1).map(Arc::clone) {
            self.execute(class, topic, Box::new(move || run_if_free(&step)));
        }
        for step in &steps {
            run_if_free(step);
        }
        steps.iter().try_for_each(|step| {
            let mut step = step.lock();
            step.run();
            step.outcome.clone()
        })
    }
}
