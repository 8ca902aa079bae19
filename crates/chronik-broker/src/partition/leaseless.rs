//! Decides whether a leader without a quorum lease keeps serving (ADR 98).
//!
//! It serves while every assigned replica is in its ISR and still fetches. Each possible successor then has every record
//! that it commits, even the winner of an unclean election. No clock has to be right for that: the fetches only decide
//! how soon clients are sent elsewhere.

use std::sync::Arc;

use chronik_replication::Leader;
use chronik_types::{MonotonicMs, NodeId, Now};

use super::Partition;
use super::replicas::fail;

impl Partition {
    /// Calls `read` if this broker leads, with the requests of idle fetch sessions counted.
    pub(super) fn with_idle_fetches<T>(&self, read: impl FnOnce(&mut Leader) -> T) -> Option<T> {
        let mut replicas = self.replicas.lock();
        let leader = replicas.leader()?;
        for (node, fetched_at) in self.subscribers.follower_fetches() {
            leader.on_idle_fetch(fetched_at, node);
        }
        Some(read(leader))
    }

    /// Whether this broker leads, and may serve producers and consumers without a lease.
    pub(crate) fn serves_without_lease(&self, now: MonotonicMs) -> bool {
        let window_ms = self.services.fetch_window_ms;
        let is_complete = |leader: &mut Leader| {
            !leader.is_under_replicated() && leader.stopped_replicas(now, window_ms).next().is_none()
        };
        !self.services.is_lease_required && self.with_idle_fetches(is_complete) == Some(true)
    }

    /// The replicas that have stopped fetching from this leader, and so may know a later one.
    pub(crate) fn stopped_replicas(&self, now: MonotonicMs) -> Option<Vec<NodeId>> {
        self.with_idle_fetches(|leader| leader.stopped_replicas(now, self.services.fetch_window_ms).collect())
    }

    /// Whether this broker leads, and writes would stop under a successor that it cannot follow.
    pub(crate) fn needs_this_replica(&self, now: MonotonicMs) -> bool {
        self.with_idle_fetches(|it| it.has_no_spare_member(now, self.services.fetch_window_ms)) == Some(true)
    }

    /// Fails the requests that need the quorum lease, and those of producers and consumers unless they are still served.
    /// As with any deposed leader, appends in flight may still commit. Returns whether they are served without a lease.
    pub(crate) fn on_lease_lost(self: &Arc<Self>, now: Now) -> bool {
        if !self.may_be_deposed() {
            return false;
        }
        // Even if it serves now, it may have refused a batch since the last check.
        self.log.record_interruption(now);
        let is_served = self.serves_without_lease(now.monotonic);
        let (waiting, trimming) = {
            let mut replicas = self.replicas.lock();
            (if is_served { Vec::new() } else { replicas.take_all() }, replicas.take_all_trimming())
        };
        fail(now, waiting, trimming);
        if !is_served {
            self.wake_consumers(now);
        }
        is_served
    }
}
