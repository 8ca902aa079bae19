//! The background tasks of a node.

use std::sync::Arc;

use chronik_types::{MonotonicMs, Now};

use super::running::Node;

/// The longest time between two runs of log maintenance.
const MAINTENANCE_INTERVAL_MS: u64 = 1_000;
/// The shortest time between two runs unless the task is woken, so that overdue maintenance cannot occupy a core.
const MAINTENANCE_PAUSE_MS: u64 = 5;

/// A background task of a node. The server runs each on its own thread. The Raft driver and the log cleaners are run
/// separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Expires timers: parked fetches, delayed joins and all other deadlines.
    Timers,
    /// Runs the controller's work, such as elections and balancing.
    Controller,
    /// Copies records and group offsets from the sources of links.
    Link,
    /// Checkpoints, retention, removal of deleted files.
    Maintenance,
    /// Scans the logs for corruption, and moves logs between directories.
    Scrub,
    /// Writes Iceberg tables.
    Tables,
    /// Uploads to remote storage, and the other work that waits for a bucket.
    Remote,
    /// Syncs the logs with pending flush requests, each file once per run, after the disk threads have stopped.
    Sync,
    /// Applies metadata changes to the partitions, and completes the requests that waited for the metadata log.
    Apply,
}

impl Task {
    /// All tasks, in the order in which the server stops them.
    pub const ALL: [Self; 9] = [
        Self::Timers,
        Self::Controller,
        Self::Link,
        Self::Maintenance,
        Self::Scrub,
        Self::Tables,
        Self::Remote,
        Self::Sync,
        Self::Apply,
    ];

    /// Returns the name of the task's thread.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Timers => "timers",
            Self::Controller => "controller",
            Self::Link => "links",
            Self::Maintenance => "maintenance",
            Self::Scrub => "scrubber",
            Self::Tables => "tables",
            Self::Remote => "remote-storage",
            Self::Sync => "fsync",
            Self::Apply => "metadata-apply",
        }
    }
}

/// Schedules a task to run at a given time, from any thread. A time in the past, such as 0, means immediately.
pub type Wake = Arc<dyn Fn(Task, MonotonicMs) + Send + Sync>;

impl Node {
    /// Runs a task's due work. Returns when to run it again unless it is woken first.
    pub fn run(&self, task: Task, now: Now) -> Option<MonotonicMs> {
        match task {
            Task::Timers => self.broker.run_timers(now),
            Task::Controller => {
                let tokens = &self.broker.authenticator.delegation_tokens;
                [self.broker.controller.run(now), tokens.remove_expired(now)].into_iter().flatten().min()
            }
            Task::Maintenance => {
                let wanted = self.logs.maintain(now);
                self.broker.partitions.clean_up_recovered_logs(now);
                // Measure from the end of the run, so that slow maintenance still pauses between runs.
                let ended = self.clock.now().monotonic;
                Some(
                    wanted.clamp(ended.plus_ms(MAINTENANCE_PAUSE_MS), ended.plus_ms(MAINTENANCE_INTERVAL_MS)),
                )
            }
            Task::Link => self.broker.links.run(now),
            Task::Tables => self.broker.tables.run(now),
            Task::Apply => self.broker.apply_metadata(),
            Task::Scrub => Some(self.broker.fetchers.scrub(now)),
            Task::Remote => [self.broker.deletions.run(now), self.broker.remote_control.run(now)]
                .into_iter()
                .flatten()
                .min(),
            Task::Sync => {
                self.logs.flush_queue().sync_batch();
                None
            }
        }
    }
}
