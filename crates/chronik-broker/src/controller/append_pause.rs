//! Partitions that take no records until others lead them: those that are in sync get what they lack still.
//!
//! A record that was acknowledged before they had it (`acks=1`) would be gone with the change of the leader. Producers that come
//! meanwhile wait, and are told the new leader.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use chronik_types::{MonotonicMs, Now};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::partition::Partition;
use crate::timers::Expire;

/// How long the others may take to get what they lack, in milliseconds. It takes them a fetch; one that is in sync and stands
/// still keeps nobody longer.
const CATCH_UP_MS: u64 = 50;
/// A fetch takes longer with more partitions, so they get one more millisecond for this many,
const PARTITIONS_PER_MS: u64 = 10;
/// up to this time in all: a third of the default time limit of a handover.
const CATCH_UP_MS_MAX: u64 = 500;
/// How often that is looked at, in milliseconds.
const CATCH_UP_CHECK_MS: u64 = 1;

/// Partitions of which this broker writes nothing, until they are released or this is dropped.
pub(super) struct PausedAppends {
    pub(super) partitions: Vec<Arc<Partition>>,
    cluster: Arc<Cluster>,
    is_released: AtomicBool,
}

impl PausedAppends {
    /// What has waited is written, or refused where another leads.
    pub(super) fn release(&self) {
        if self.is_released.swap(true, Ordering::AcqRel) {
            return;
        }
        let now = self.cluster.clock.now();
        for partition in &self.partitions {
            partition.release_appends(now);
        }
    }

    /// Releases them in so many milliseconds, whatever becomes of the proposal that they are held for.
    pub(super) fn release_in(self: &Arc<Self>, ms: u64) {
        if !self.partitions.is_empty() {
            let at = self.cluster.clock.now().monotonic.plus_ms(ms);
            self.cluster.timers.arm(at, Arc::clone(self) as Arc<dyn Expire>);
        }
    }
}

impl Expire for PausedAppends {
    fn expire(self: Arc<Self>, _now: Now) {
        self.release();
    }
}

impl Drop for PausedAppends {
    fn drop(&mut self) {
        self.release();
    }
}

/// Goes on with what is held.
type Ready = Box<dyn FnOnce(PausedAppends) + Send>;

/// Holds `partitions`, and calls `ready` once all replicas in sync have everything, or have had the time for it.
pub(super) fn pause(cluster: &Arc<Cluster>, partitions: Vec<Arc<Partition>>, ready: Ready) {
    for partition in &partitions {
        partition.hold_appends();
    }
    let now = cluster.clock.now();
    let catch_up_ms = CATCH_UP_MS.saturating_add(partitions.len() as u64 / PARTITIONS_PER_MS);
    let until = now.monotonic.plus_ms(catch_up_ms.min(CATCH_UP_MS_MAX));
    let paused =
        PausedAppends { partitions, cluster: Arc::clone(cluster), is_released: AtomicBool::new(false) };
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
