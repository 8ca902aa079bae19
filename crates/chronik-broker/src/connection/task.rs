//! Moves work to the network task of the connection that it is for.

use std::sync::Arc;

use super::Connection;

/// Work that completes one request.
pub type DeferredJob = Box<dyn FnOnce() + Send>;

/// The network task of a connection.
pub trait ConnectionTask: Send + Sync {
    /// Queues a job and wakes the task. Never blocks, and drops the job if the connection is closed.
    fn defer(&self, job: DeferredJob);
}

impl Connection {
    /// Sets the task that runs deferred jobs. Only the first call has an effect.
    pub fn set_task(&self, task: Arc<dyn ConnectionTask>) {
        self.task.get_or_init(|| task);
    }

    /// Runs `job` on this connection's task, so that only this client waits if it reads from the disk. Runs it at once
    /// if the connection has no task. Call it at most once per request.
    pub fn defer(&self, job: impl FnOnce() + Send + 'static) {
        match self.task.get() {
            Some(task) => task.defer(Box::new(job)),
            None => job(),
        }
    }
}
