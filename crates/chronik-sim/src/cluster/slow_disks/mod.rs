//! Slow and stalling disks. A metadata write or a disk thread's job takes effect when it runs, so a delay leaves
//! it pending while the node continues, or crashes.

#[cfg(test)]
mod tests;

use chronik_broker::node::Task as NodeTask;

use super::effects::{Task, node_id};
use super::world::{CHECK_INTERVAL_MS, World};
use crate::rng::Rng;

/// The percentage of periodic checks at which a stall begins: one every 2.5 s.
const STALL_PERCENT: u64 = 2;
/// The longest stall. It is below `disk.stall.timeout.ms`, and longer than a broker's session.
const STALL_MS_MAX: u64 = 4_000;

/// The latency and the stalls of all nodes' disks.
pub(super) struct SlowDisks {
    rng: Rng,
    latency_ms_max: u64,
    /// Each node's latest stall.
    stalls: Vec<Stall>,
}

#[derive(Clone, Copy, Default)]
struct Stall {
    until_ms: u64,
    /// A task that stalls together with the metadata writes. The sync task stands for all disk threads.
    other_task: Option<Task>,
}

impl SlowDisks {
    pub(super) fn new(seed: u64, node_count: usize) -> Self {
        let mut rng = Rng::new(seed ^ 0x510e_d15c);
        let latency_ms_max = [2, 10, 40][rng.index(3)];
        Self { rng, latency_ms_max, stalls: vec![Stall::default(); node_count] }
    }
}

impl World {
    /// Draws how long a task waits for a slow disk.
    pub(super) fn disk_latency_ms(&mut self, task: Task) -> u64 {
        // A plan in which only the bucket fails must not overload the followers with slow syncs.
        let is_quiet = self.plan.remote.as_ref().is_some_and(|remote| remote.is_quiet);
        let is_slow = task == Task::RaftWrite || task == Task::Node(NodeTask::Sync) && !is_quiet;
        let SlowDisks { rng, latency_ms_max, .. } = &mut self.slow_disks;
        let waits = self.plan.has_slow_disks && is_slow;
        if waits { rng.below(*latency_ms_max + 1) } else { 0 }
    }

    /// When to try a task again, if its disk has stalled.
    pub(super) fn stall_retry_ms(&self, node: usize, task: Task) -> Option<u64> {
        let Stall { until_ms, other_task } = self.slow_disks.stalls[node];
        let is_affected = task == Task::RaftWrite || other_task == Some(task);
        (is_affected && self.now_ms < until_ms && !self.is_healed)
            .then_some(until_ms.min(self.now_ms + CHECK_INTERVAL_MS))
    }

    /// Sometimes stalls the disks of one node, of two, or of all.
    pub(super) fn draw_disk_stall(&mut self) {
        let SlowDisks { rng, stalls, .. } = &mut self.slow_disks;
        if !self.plan.has_slow_disks || !self.network.is_faulty || !rng.chance(STALL_PERCENT) {
            return;
        }
        let until_ms = self.now_ms + rng.below(STALL_MS_MAX);
        // If only the bucket fails, every write must be acknowledged in time, also with `flush.messages`.
        let is_quiet = self.plan.remote.as_ref().is_some_and(|remote| remote.is_quiet);
        let other_task = (rng.chance(50) && !is_quiet).then_some(Task::Node(NodeTask::Sync));
        let (first, count) = (rng.index(stalls.len()), [1, 1, 2, stalls.len()][rng.index(4)]);
        for node in (0..stalls.len()).cycle().skip(first).take(count) {
            stalls[node] = Stall { until_ms, other_task };
            self.trace.record(format_args!(
                "{} FAULT the disk of node {} stalls until {until_ms}, also for {other_task:?}",
                self.now_ms,
                node_id(node)
            ));
        }
    }
}
