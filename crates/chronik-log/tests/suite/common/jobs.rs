//! An executor whose jobs the test runs.

use std::sync::Arc;

use chronik_log::{SyncClass, SyncExecutor, SyncJob};
use parking_lot::Mutex;

/// Keeps jobs until the test runs them.
#[derive(Default)]
pub(crate) struct Manual(pub(crate) Mutex<Vec<(SyncClass, SyncJob)>>);

impl SyncExecutor for Manual {
    fn execute(&self, class: SyncClass, _topic: &Arc<str>, job: SyncJob) -> bool {
        self.0.lock().push((class, job));
        true
    }
}

impl Manual {
    /// Removes the queued jobs of a class.
    pub(crate) fn take(&self, class: SyncClass) -> Vec<SyncJob> {
        self.0.lock().extract_if(.., |(of, _)| *of == class).map(|(_, job)| job).collect()
    }

    /// Runs the jobs of a class that are queued now, and returns their number.
    pub(crate) fn run(&self, class: SyncClass) -> usize {
        let jobs = self.take(class);
        let count = jobs.len();
        for job in jobs {
            job();
        }
        count
    }
}
