//! Fault injection, and the repair of all faults at the end of a history.

use chronik_disk::{Crash, DiskState, Fault as DiskFault, FaultRule, Operation};
use chronik_log::LogError;
use chronik_types::MonotonicMs;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::budget::Scope;
use super::corruption::Target;
use super::effects::{Task, node_id};
use super::event::Event;
use super::network::{Endpoint, FOREVER_MS};
use super::node::Excuse;
use super::plan::Fault;
use super::planted_bugs::PlantedBug;
use super::watched_disk::Flip;
use super::world::World;

/// How often a starting process checks its registration, as in the server.
const READY_CHECK_MS: u64 = 20;
/// For how long after a full disk a process exit is tolerated.
const FULL_DISK_EXCUSES_MS: u64 = 1_000;
/// The percentage of `PowerLossAndFile` faults that lose the whole disk.
const NEW_DISK_PERCENT: u64 = 30;
/// The largest wall clock jump.
pub(super) const HOUR_MS: i64 = 3_600_000;

impl World {
    /// Starts injecting faults.
    pub(super) fn begin_faults(&mut self) {
        self.network.is_faulty = true;
        self.begin_outages();
        if let Some(removal) = self.plan.removal {
            self.clients.iter_mut().for_each(|client| client.remove(node_id(removal.node)));
        }
        if !self.plan.faults.is_empty() {
            let pause_ms = self.rng.below(self.plan.fault_pause_ms * 2);
            self.at(self.now_ms + pause_ms, Event::Fault);
        }
    }

    /// Injects one fault, and schedules the next.
    pub(super) fn inject_fault(&mut self) {
        if !self.network.is_faulty {
            return;
        }
        let pause_ms = 1 + self.rng.below(self.plan.fault_pause_ms * 2);
        self.at(self.now_ms + pause_ms, Event::Fault);
        let fault = self.plan.faults[self.rng.index(self.plan.faults.len())];
        let node = self.rng.index(self.plan.node_count);
        self.trace.record(format_args!("{} FAULT {fault:?} at node {}", self.now_ms, node_id(node)));
        if self.apply_fault(fault, node) {
            self.counts.faults.add(fault);
        }
    }

    /// Returns whether the fault took effect immediately. Disk faults that take effect later are counted then.
    fn apply_fault(&mut self, fault: Fault, node: usize) -> bool {
        match fault {
            Fault::Crash | Fault::CrashInWrite | Fault::DiskFull if self.must_not_crash(node) => {
                return false;
            }
            Fault::Crash => return self.kill(node),
            Fault::CrashAll => {
                let killed_count = (0..self.plan.node_count)
                    .filter(|node| !self.must_not_crash(*node) && self.kill(*node))
                    .count();
                return killed_count > 0;
            }
            Fault::CrashInWrite => {
                let Some(process) = &self.nodes[node].process else { return false };
                let incarnation = process.incarnation;
                let count = self.rng.below(8);
                self.nodes[node].disk.stop_after(count);
                self.nodes[node].is_stopping = true;
                self.nodes[node].excuse_incarnation();
                // Kill the process even if it writes nothing.
                let at_ms = self.now_ms + 1 + self.rng.below(40);
                self.at(at_ms, Event::Kill { incarnation });
            }
            Fault::PowerLoss if self.admits(node, Scope::Unsynced) => self.lose_power(node),
            Fault::PowerLossAndFile if self.admits(node, Scope::Node) => {
                let any = Target::ALL[self.rng.index(Target::ALL.len())];
                let target = if self.rng.chance(NEW_DISK_PERCENT) { Target::Disk } else { any };
                return self.damage_under_load(node, target, |world| world.lose_power(node));
            }
            Fault::PowerLossAll if self.admits_power_losses() => {
                (0..self.plan.node_count).for_each(|node| self.lose_power(node));
            }
            Fault::PowerLoss | Fault::PowerLossAndFile | Fault::PowerLossAll => return false,
            Fault::Shutdown => return self.request_shutdown(node),
            Fault::Pause => {
                if self.nodes[node].process.is_none() {
                    return false;
                }
                let pause_ms = 50 + self.rng.below(3_500);
                let until_ms = &mut self.nodes[node].paused_until_ms;
                *until_ms = (self.now_ms + pause_ms).max(*until_ms);
                self.at(self.now_ms + pause_ms, Event::Resume { node });
            }
            Fault::CutPair
            | Fault::CutOneWay
            | Fault::CutNode
            | Fault::Bridge
            | Fault::Split
            | Fault::Ring
            | Fault::CutOneDirection
            | Fault::CutClient => self.partition_network(fault, node),
            Fault::Reset => {
                let mut streams: Vec<u64> = self.network.streams.keys().copied().collect();
                streams.retain(|_| self.rng.chance(50));
                for stream in &streams {
                    self.close(*stream);
                }
                return !streams.is_empty();
            }
            Fault::SyncError => {
                if self.nodes[node].process.is_none() || !self.admits(node, Scope::Unsynced) {
                    return false;
                }
                // Segments are rarely synced unless `flush.messages=1`, but the metadata log is synced often.
                let path = if self.rng.chance(50) { ".log" } else { "wal-" };
                self.nodes[node].disk.inject(FaultRule::once(Operation::Sync, path, DiskFault::Io));
                self.nodes[node].sync_failed = true;
                self.nodes[node].excuse_incarnation();
                self.damage(node, Scope::Unsynced, |_| {});
                return false;
            }
            Fault::DiskFull if !self.admits_full_disk(node) => return false,
            Fault::DiskFull => {
                let free = self.rng.below(3_000);
                let until_ms = self.now_ms + 100 + self.rng.below(1_500);
                self.nodes[node].fill_disk(free, until_ms);
                // The server's watchdog reports a full disk or a stalled one, or the fault is too short to be noticed.
                let noticed = match free % 4 {
                    0 => DiskState::Healthy,
                    1 => DiskState::Stalled,
                    _ => DiskState::Full,
                };
                self.nodes[node].report_disk(noticed);
                self.schedule(node, Task::Node(chronik_broker::node::Task::Controller), self.now_ms);
                let excuse = &mut self.nodes[node].excuse;
                excuse.until_ms = excuse.until_ms.max(until_ms + FULL_DISK_EXCUSES_MS);
                self.at(until_ms, Event::DiskEmptied { node });
                return false;
            }
            Fault::FlipRead => {
                if !self.admits(node, Scope::Node) {
                    return false;
                }
                // During recovery, a process discards data that it reads incorrectly often enough.
                if self.nodes[node].process.is_none() {
                    self.damage(node, Scope::Node, |_| {});
                }
                let bit = u8::try_from(self.rng.below(8)).unwrap_or(0);
                let flip = Flip { position_bytes: self.rng.index(4_096), bit };
                self.nodes[node].disk_faults.arm(flip);
                return false;
            }
            Fault::CorruptOnDisk => return self.damage_under_load(node, Target::RecordBit, |_| {}),
            Fault::ClockJump => {
                let off_by_ms = i64::try_from(self.rng.below(7_200_000)).unwrap_or(0) - HOUR_MS;
                self.nodes[node].clock.off_by_ms.store(off_by_ms, Ordering::Relaxed);
            }
            Fault::Campaign => {
                let Some(process) = &self.nodes[node].process else { return false };
                process.handle.leader_gone();
                self.schedule(node, Task::Raft, 0);
            }
        }
        true
    }

    fn schedule(&mut self, node: usize, task: Task, at_ms: u64) {
        let Some(incarnation) = self.nodes[node].process.as_ref().map(|process| process.incarnation) else {
            return;
        };
        self.schedule_task(incarnation, task, at_ms);
    }

    fn down_ms(&mut self) -> u64 {
        // Some nodes stay offline long enough to be fenced for missing heartbeats.
        if self.rng.chance(25) { 2_500 } else { 50 + self.rng.below(1_200) }
    }

    /// Kills the node's process, if it is running, and schedules a restart.
    pub(super) fn kill(&mut self, node: usize) -> bool {
        if self.nodes[node].process.is_none() || self.is_witness(node) {
            return false;
        }
        self.end(node, Crash::Process);
        let down_ms = self.down_ms();
        self.at(self.now_ms + down_ms, Event::Start { node });
        true
    }

    /// Cuts a machine's power, and schedules a restart.
    fn lose_power(&mut self, node: usize) {
        if self.nodes[node].membership.is_gone() || self.is_witness(node) {
            return;
        }
        let seed = self.rng.next_u64();
        let had_process = self.nodes[node].process.is_some();
        self.damage(node, Scope::Unsynced, |world| world.end(node, Crash::PowerLoss { seed }));
        self.nodes[node].boot += 1;
        // Unsynced data is now lost from memory too, not only from the disk.
        self.nodes[node].sync_failed = false;
        self.nodes[node].is_off = true;
        // A node that was already down has a restart scheduled.
        if had_process {
            let down_ms = self.down_ms();
            self.at(self.now_ms + down_ms, Event::Start { node });
        }
    }

    /// Starts a graceful shutdown, if the process is serving. The process restarts later.
    pub(super) fn request_shutdown(&mut self, node: usize) -> bool {
        if self.is_witness(node) {
            return false;
        }
        let now = chronik_broker::Clock::now(&self.nodes[node].clock);
        let Some(process) = self.nodes[node].process.as_mut() else { return false };
        if process.shutdown.is_some() || !process.startup.is_serving() {
            return false;
        }
        process.shutdown = Some(process.node.begin_shutdown(now));
        self.schedule(node, Task::Leave, self.now_ms);
        true
    }

    /// Ends a process that has completed its graceful shutdown.
    pub(super) fn shut_down(&mut self, position: usize) {
        let now = chronik_broker::Clock::now(&self.nodes[position].clock);
        let Some(process) = self.nodes[position].process.as_ref() else { return };
        let broker = Arc::clone(&process.broker);
        broker.stop_waiting(now);
        // Respond to pending requests before the connections close.
        self.settle();
        let Some(mut process) = self.nodes[position].process.take() else { return };
        process.jobs.stop();
        process.cleaner.abandon(now);
        let (incarnation, node) = (process.incarnation, Arc::clone(&process.node));
        drop(process);
        self.counts.exits += 1;
        self.trace.record(format_args!(
            "{} node {} has shut down gracefully",
            self.now_ms,
            node_id(position)
        ));
        // If this fails, the next process treats the shutdown as unclean.
        if let Err(error) = node.shut_down(now) {
            self.trace.record(format_args!("{} the clean shutdown was not persisted: {error}", self.now_ms));
        }
        drop((broker, node));
        self.settle();
        // Faults armed for this process must not hit the next one.
        self.nodes[position].clear_faults();
        self.nodes[position].disk.crash(Crash::Process);
        self.close_connections(incarnation, false);
        let down_ms = self.down_ms();
        self.at(self.now_ms + down_ms, Event::Start { node: position });
    }

    /// Advances the startup of a process. Returns when to check again.
    pub(super) fn enter_service(&mut self, position: usize) -> Option<MonotonicMs> {
        let node = &mut self.nodes[position];
        let now = chronik_broker::Clock::now(&node.clock);
        let process = node.process.as_mut()?;
        match process.node.advance_startup(&mut process.startup, now) {
            Ok(false) => Some(MonotonicMs(self.now_ms + READY_CHECK_MS)),
            Ok(true) => {
                self.trace.record(format_args!("{} node {} is serving", self.now_ms, node.id));
                None
            }
            Err(error) => {
                let text = format!("node {} failed to become ready: {error}", node.id);
                self.process_failed(position, &text);
                None
            }
        }
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.network.heal();
        (self.is_healed, self.healed_at_ms) = (true, self.now_ms);
        if self.bug == Some(PlantedBug::NeverHeal) {
            self.cut(Endpoint::Node(0), Endpoint::Node(1), FOREVER_MS);
        }
        self.trace.record(format_args!("{} HEAL", self.now_ms));
        for position in 0..self.plan.node_count {
            self.end_disk_outage(position);
            let node = &mut self.nodes[position];
            if node.membership.is_gone() {
                continue;
            }
            node.clear_faults();
            node.excuse = Excuse::default();
            if node.empty_disk() {
                self.counts.faults.add(Fault::DiskFull);
            }
            node.clock.off_by_ms.store(0, Ordering::Relaxed);
            if node.paused_until_ms > self.now_ms {
                node.paused_until_ms = self.now_ms;
                self.at(self.now_ms, Event::Resume { node: position });
            }
            let node = &self.nodes[position];
            // Restart the process, as an operator would, if a log directory is offline or a log returned inconsistent
            // reads. A log that is waiting for disk space recovers by itself.
            let needs_process = |error: &LogError| !matches!(error, LogError::DiskFull { .. });
            let is_offline = node.process.as_ref().is_some_and(|process| {
                !process.logs.dirs().offline().is_empty()
                    || process.logs.failed().iter().any(|(_, error)| needs_process(error))
            });
            if is_offline || node.is_stopping {
                self.end(position, Crash::Process);
            }
            if self.nodes[position].process.is_none() {
                self.at(self.now_ms + 1, Event::Start { node: position });
            }
        }
        self.settle();
    }
}
