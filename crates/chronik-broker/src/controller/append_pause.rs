//! Pauses appends before a leadership handover, so that the in-sync replicas can catch up.
//!
//! Otherwise the leader change would lose records that were acknowledged with `acks=1` but not replicated yet.
//! Producers wait during the pause, and are then redirected to the new leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_metadata::{MetadataImage, ProposeError};
use chronik_types::{MonotonicMs, Now};
use parking_lot::Mutex;

use crate::cluster::{Cluster, Done, Plan, Planned};
use crate::partition::Partition;
use crate::timers::Expire;

/// How long followers get to catch up, in milliseconds. They need one fetch, and a stalled follower delays the handover
/// no longer than this.
const CATCH_UP_MS: u64 = 50;
/// Fetches take longer with more partitions, so one millisecond is added for this many partitions.
const PARTITIONS_PER_MS: u64 = 10;
/// The upper limit of the catch-up time, unless the broker is stopping.
pub(super) const CATCH_UP_MS_MAX: u64 = 500;
/// How long a follower may make no progress before a leader that must stop leaves it behind, in milliseconds. One fetch
/// can take this long on a slow disk.
const STALL_MS: u64 = 250;
/// The longest pause during a proposal, in milliseconds. A controller failover delays the proposal for longer.
const PROPOSAL_MS_MAX: u64 = 500;
/// The polling interval, in milliseconds.
const CATCH_UP_CHECK_MS: u64 = 1;

/// Partitions whose appends are paused until this is released or dropped.
pub(super) struct PausedAppends {
    pub(super) partitions: Vec<Arc<Partition>>,
    cluster: Arc<Cluster>,
    is_resumed: AtomicBool,
    handovers: Mutex<Option<Handovers>>,
}

/// Partitions that acknowledge only committed records until this is dropped.
pub(super) struct Handovers(Vec<Arc<Partition>>);

impl Handovers {
    pub(super) fn begin(partitions: Vec<Arc<Partition>>) -> Self {
        for partition in &partitions {
            partition.begin_handover();
        }
        Self(partitions)
    }
}

impl Drop for Handovers {
    fn drop(&mut self) {
        for partition in &self.0 {
            partition.end_handover();
        }
    }
}

impl PausedAppends {
    fn begin(cluster: &Arc<Cluster>, partitions: Vec<Arc<Partition>>) -> Self {
        for partition in &partitions {
            partition.hold_appends();
        }
        let handovers = Mutex::new(Some(Handovers::begin(partitions.clone())));
        Self { partitions, cluster: Arc::clone(cluster), is_resumed: AtomicBool::new(false), handovers }
    }

    fn is_all_committed(&self) -> bool {
        self.partitions.iter().all(|partition| partition.is_all_committed())
    }

    /// Ends the handover, and resumes appends.
    fn release(&self) {
        let handovers = self.handovers.lock().take();
        drop(handovers);
        self.resume();
    }

    /// Proposes the change of leaders. The handover and `done` wait for as long as the proposal may still take effect.
    pub(super) fn propose<T: Send + 'static>(self: Arc<Self>, mut plan: Plan<T>, done: Done<T>) {
        let (cluster, last) = (Arc::clone(&self.cluster), Arc::new(Mutex::new(None)));
        let planned = Arc::clone(&last);
        let record = move |image: &MetadataImage, is_last| {
            let Planned { commands, outcome } = plan(image, is_last);
            *planned.lock() = Some((commands.clone(), outcome));
            Planned { commands, outcome: () }
        };
        let proposed = move |result: Result<(), ProposeError>| {
            let Some((commands, outcome)) = last.lock().take() else { return };
            let is_unknown =
                matches!(result, Err(ProposeError::TimedOut { .. })) && !self.partitions.is_empty();
            let paused = Arc::clone(&self);
            let finish = move |is_applied: bool| {
                paused.release();
                done(if is_applied { Ok(outcome) } else { result.map(|()| outcome) });
            };
            if is_unknown {
                self.resume();
                self.cluster.settle_proposal(commands, Box::new(finish));
            } else {
                finish(false);
            }
        };
        cluster.propose_planned(None, &cluster.metadata.image(), Box::new(record), Box::new(proposed));
    }

    /// Resumes appends. Queued batches are written, or rejected if another broker now leads.
    fn resume(&self) {
        if self.is_resumed.swap(true, Ordering::AcqRel) {
            return;
        }
        for partition in &self.partitions {
            partition.release_appends();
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

/// The time that healthy followers of this many partitions need to catch up, in milliseconds.
pub(super) fn catch_up_ms(partition_count: usize) -> u64 {
    CATCH_UP_MS.saturating_add(partition_count as u64 / PARTITIONS_PER_MS).min(CATCH_UP_MS_MAX)
}

/// Pauses appends to `partitions`, and calls `ready` once `is_over` holds, or after `catch_up_ms`.
pub(super) fn pause_until(
    cluster: &Arc<Cluster>,
    partitions: Vec<Arc<Partition>>,
    catch_up_ms: u64,
    is_over: impl FnMut(&PausedAppends, MonotonicMs) -> bool + Send + 'static,
    ready: Ready,
) {
    wait_until(cluster, catch_up_ms, PausedAppends::begin(cluster, partitions), is_over, ready);
}

/// Like [`pause_until`], until all in-sync replicas have caught up.
pub(super) fn pause(cluster: &Arc<Cluster>, partitions: Vec<Arc<Partition>>, catch_up_ms: u64, ready: Ready) {
    pause_until(cluster, partitions, catch_up_ms, |paused, _| paused.is_all_committed(), ready);
}

/// Like [`pause`], but gives up early if no partition that is behind makes progress.
pub(super) fn pause_while_progressing(
    cluster: &Arc<Cluster>,
    partitions: Vec<Arc<Partition>>,
    catch_up_ms: u64,
    ready: Ready,
) {
    let stall_ms = STALL_MS.saturating_add(partitions.len() as u64 / PARTITIONS_PER_MS);
    let mut check_at = cluster.clock.now().monotonic.plus_ms(stall_ms);
    let mut high_watermarks: Vec<_> = partitions.iter().map(|it| it.high_watermark()).collect();
    let is_over = move |paused: &PausedAppends, now: MonotonicMs| {
        if now < check_at {
            return paused.is_all_committed();
        }
        check_at = now.plus_ms(stall_ms);
        let mut has_progress = false;
        for (partition, checked) in paused.partitions.iter().zip(&mut high_watermarks) {
            let before = std::mem::replace(checked, partition.high_watermark());
            has_progress |= before < *checked && !partition.is_all_committed();
        }
        !has_progress
    };
    pause_until(cluster, partitions, catch_up_ms, is_over, ready);
}

/// Polls `is_over` for at most `wait_ms`, and then passes `subject` to `then`.
pub(super) fn wait_until<T: Send + 'static>(
    cluster: &Arc<Cluster>,
    wait_ms: u64,
    subject: T,
    is_over: impl FnMut(&T, MonotonicMs) -> bool + Send + 'static,
    then: Box<dyn FnOnce(T) + Send>,
) {
    let now = cluster.clock.now().monotonic;
    poll(cluster, now, now.plus_ms(wait_ms), subject, is_over, then);
}

fn poll<T: Send + 'static>(
    cluster: &Arc<Cluster>,
    now: MonotonicMs,
    until: MonotonicMs,
    subject: T,
    mut is_over: impl FnMut(&T, MonotonicMs) -> bool + Send + 'static,
    then: Box<dyn FnOnce(T) + Send>,
) {
    if until <= now || cluster.is_stopping() || is_over(&subject, now) {
        return then(subject);
    }
    let weak = Arc::downgrade(cluster);
    cluster.timers.run_at(now.plus_ms(CATCH_UP_CHECK_MS), move |now| {
        if let Some(cluster) = weak.upgrade() {
            poll(&cluster, now.monotonic, until, subject, is_over, then);
        }
    });
}
