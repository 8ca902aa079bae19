//! What a node does besides answering requests.

use std::sync::Arc;

use chronik_types::{MonotonicMs, Now};

use super::running::Node;

/// How long the upkeep of logs waits for its next turn at the most.
const MAINTENANCE_INTERVAL_MS: u64 = 1_000;
/// How long it waits at the least, unless it is woken: upkeep that is late must not take a core for itself.
const MAINTENANCE_PAUSE_MS: u64 = 5;

/// One of the duties of a node. On a server each has a thread. The metadata log and the cleaners of logs are driven by
/// themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Ends waits: parked fetches, delayed joins, whatever has a deadline.
    Timers,
    /// What the leader of the metadata log has to see to.
    Controller,
    /// Checkpoints, retention, removal of deleted files.
    Maintenance,
    /// Looks through the logs for what has rotted on the disk.
    Scrub,
    /// Syncs logs to disk: all that have asked since its last turn, each file once.
    Sync,
    /// Applies metadata changes to the partitions, and completes the requests that waited for the metadata log.
    Apply,
}

impl Duty {
    /// All duties, in the order in which a server stops them.
    pub const ALL: [Self; 6] =
        [Self::Timers, Self::Controller, Self::Maintenance, Self::Scrub, Self::Sync, Self::Apply];

    /// The name of the duty's thread.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Timers => "timers",
            Self::Controller => "controller",
            Self::Maintenance => "maintenance",
            Self::Scrub => "scrubber",
            Self::Sync => "fsync",
            Self::Apply => "metadata-apply",
        }
    }
}

/// Called, from any thread, when a duty is due at a time: at once where that has passed, as 0 always has.
pub type Wake = Arc<dyn Fn(Duty, MonotonicMs) + Send + Sync>;

impl Node {
    /// Does what is due of a duty, and says when it wants to run again unless it is woken before.
    pub fn run(&self, task: Duty, now: Now) -> Option<MonotonicMs> {
        match task {
            Duty::Timers => self.broker.run_timers(now),
            Duty::Controller => self.broker.controller.run(now),
            Duty::Maintenance => {
                let wanted = self.logs.maintain(now);
                // From when it ends, so that slow upkeep does not follow itself without a pause.
                let ended = self.clock.now().monotonic;
                Some(
                    wanted.clamp(ended.plus_ms(MAINTENANCE_PAUSE_MS), ended.plus_ms(MAINTENANCE_INTERVAL_MS)),
                )
            }
            Duty::Apply => self.broker.apply_metadata(),
            Duty::Scrub => Some(self.broker.followers.scrub(now)),
            Duty::Sync => {
                self.logs.flush_queue().sync_batch();
                None
            }
        }
    }
}
