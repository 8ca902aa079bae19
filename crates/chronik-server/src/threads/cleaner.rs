//! The log cleaner's threads. Each compacts one log at a time.

use std::io;

use chronik_log::CleanerWorker;
use chronik_net::Clock;
use chronik_types::{MonotonicMs, Now};

use super::worker::{BackgroundTask, OnPanic, Waker, Worker};

/// Starts a thread that drives `worker`. It works in small steps, so that it stops promptly; an interrupted compaction
/// starts over after a restart.
pub fn start_cleaner(clock: Clock, worker: CleanerWorker, on_panic: OnPanic) -> io::Result<Worker> {
    Worker::start("cleaner", clock, Waker::new(), CleanerTask(worker), on_panic)
}

struct CleanerTask(CleanerWorker);

impl BackgroundTask for CleanerTask {
    fn run(&mut self, now: Now) -> Option<MonotonicMs> {
        Some(self.0.step(now))
    }

    fn finish(&mut self, now: Now) {
        self.0.abandon(now);
    }
}
