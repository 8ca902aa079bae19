//! A pool whose jobs run when a test says so.

use std::sync::Arc;

use chronik_executor::Pool;
use parking_lot::Mutex;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(super) struct ManualPool(Arc<Mutex<Vec<Job>>>);

impl ManualPool {
    pub(super) fn submitter(&self) -> Pool {
        let jobs = Arc::clone(&self.0);
        Box::new(move |job| {
            jobs.lock().push(job);
            true
        })
    }

    /// Takes the jobs that were submitted since the last call.
    pub(super) fn take(&self) -> Vec<Job> {
        std::mem::take(&mut self.0.lock())
    }

    pub(super) fn run_all(&self) {
        for job in self.take() {
            job();
        }
    }
}
