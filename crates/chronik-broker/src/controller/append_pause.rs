//! Pauses appends before a leadership handover, so that the in-sync replicas can catch up.
//!
//! Otherwise the leader change would lose records that were acknowledged with `acks=1` but not replicated yet.
//! Producers wait during the pause, and are then redirected to the new leader.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use chronik_types::{MonotonicMs, Now};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::partition::Partition;
use crate::timers::Expire;

/// How long followers get to catch up, in milliseconds. They need one fetch, and a stalled follower delays the handover
/// no longer than this.
const CATCH_UP_MS: u64 = 50;
/// Fetches take longer with more partitions, so one millisecond is added for this many partitions.
const PARTITIONS_PER_MS: u64 = 10;
/// The upper limit of the catch-up time: a third of the default handover timeout.
pub(super) const CATCH_UP_MS_MAX: u64 = 500;
/// The longest pause during a proposal, in milliseconds. A controller failover delays the proposal for longer.
const PROPOSAL_MS_MAX: u64 = 500;
/// The polling interval, in milliseconds.
const CATCH_UP_CHECK_MS: u64 = 1;

/// Partitions whose appends are paused until this is released or dropped.
pub(super) struct PausedAppends {
    pub(super) partitions: Vec<Arc<Partition>>,
    cluster: Arc<Cluster>,
    is_resumed: AtomicBool,
    is_released: AtomicBool,
}

impl PausedAppends {
    /// Ends the handover, and resumes appends.
    pub(super) fn release(&self) {
        if !self.is_released.swap(true, Ordering::AcqRel) {
            for partition in &self.partitions {
                partition.end_handover();
            }
        }
        self.resume();
    }

    /// Resumes appends. Queued batches are written, or rejected if another broker now leads.
    fn resume(&self) {
        if self.is_resumed.swap(true, Ordering::AcqRel) {
            return;
        }
        let now = self.cluster.clock.now();
        for partition in &self.partitions {
            partition.release_appends(now);
        }
    }

    /// Resumes appends soon, even if the proposal is still pending. Until the release, they wait for their commit.
    pub(super) fn limit(self: &Arc<Self>) {
        if !self.partitions.is_empty() {
            let at = self.cluster.clock.now().monotonic.plus_ms(PROPOSAL_MS_MAX);
            self.cluster.timers.arm(at, Arc::clone(self) as Arc<dyn Expire>);
        }
    }
}

impl Expire for PausedAppends {
    fn expire(self: Arc<Self>, _now: Now) {
        self.resume();
    }
}

impl Drop for PausedAppends {
    fn drop(&mut self) {
        self.release();
    }
}

/// Continues the handover with the paused partitions.
type Ready = Box<dyn FnOnce(PausedAppends) + Send>;

/// Pauses appends to `partitions`, and calls `ready` once all in-sync replicas have caught up or the time limit has
/// passed.
pub(super) fn pause(cluster: &Arc<Cluster>, partitions: Vec<Arc<Partition>>, ready: Ready) {
    let catch_up_ms = CATCH_UP_MS.saturating_add(partitions.len() as u64 / PARTITIONS_PER_MS);
    pause_for(cluster, partitions, catch_up_ms.min(CATCH_UP_MS_MAX), ready);
}

/// Like [`pause`], with the given time limit.
pub(super) fn pause_for(
    cluster: &Arc<Cluster>,
    partitions: Vec<Arc<Partition>>,
    catch_up_ms: u64,
    ready: Ready,
) {
    for partition in &partitions {
        partition.hold_appends();
        partition.begin_handover();
    }
    let now = cluster.clock.now();
    let until = now.monotonic.plus_ms(catch_up_ms);
    let paused = PausedAppends {
        partitions,
        cluster: Arc::clone(cluster),
        is_resumed: AtomicBool::new(false),
        is_released: AtomicBool::new(false),
    };
    let waiting = Mutex::new(Some((paused, ready)));
    Arc::new(CatchingUp { cluster: Arc::downgrade(cluster), until, waiting }).expire(now);
}

struct CatchingUp {
    cluster: Weak<Cluster>,
    until: MonotonicMs,
    waiting: Mutex<Option<(PausedAppends, Ready)>>,
}

impl Expire for CatchingUp {
    fn expire(self: Arc<Self>, now: Now) {
        let Some(cluster) = self.cluster.upgrade() else { return };
        let mut waiting = self.waiting.lock();
        let is_behind =
            |paused: &PausedAppends| !paused.partitions.iter().all(|partition| partition.is_all_committed());
        let has_time = now.monotonic < self.until && !cluster.is_stopping();
        if has_time && waiting.as_ref().is_some_and(|(paused, _)| is_behind(paused)) {
            drop(waiting);
            cluster.timers.arm(now.monotonic.plus_ms(CATCH_UP_CHECK_MS), self);
            return;
        }
        let taken = waiting.take();
        drop(waiting);
        if let Some((paused, ready)) = taken {
            ready(paused);
        }
    }
}
