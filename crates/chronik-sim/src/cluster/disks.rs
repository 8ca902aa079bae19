//! Nodes with several disks. Logs move between them, and a disk other than the first fills up, fails or is replaced.
//!
//! Each disk is a directory tree of the node's simulated file system, with faults of its own.

use std::fmt;
use std::ops::AddAssign;
use std::path::{Path, PathBuf};

use chronik_broker::node::Task as NodeTask;
use chronik_disk::{Crash, Disk as _, Fault as DiskFault, FaultRule, Operation};

use super::budget::Scope;
use super::effects::Task;
use super::event::Event;
use super::node::{DATA_DIR, Node};
use super::plan::Plan;
use super::world::World;

/// The log directories. A node has the first one, two or three.
pub(super) const LOG_DIRS: [&str; 3] = [DATA_DIR, "/disk2", "/disk3"];

/// The chances at each periodic check, in percent.
const MOVE_PERCENT: u64 = 25;
const FAULT_PERCENT: u64 = 5;
const PROBE_PERCENT: u64 = 20;

/// A fault of one disk, which outlasts the process.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskOutage {
    dir: &'static str,
    kind: OutageKind,
    until_ms: u64,
}

impl DiskOutage {
    pub(super) fn is_full(self) -> bool {
        self.kind == OutageKind::Full
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutageKind {
    Full,
    /// Every operation fails until the disk is repaired, with its data.
    Repaired,
    /// The same, but an empty disk replaces it.
    Replaced,
}

/// What happened to the disks of nodes that have several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounts {
    /// Moves of logs that were accepted.
    pub moves: u64,
    /// Disks that filled up.
    pub filled: u64,
    /// Disks that failed.
    pub failed: u64,
    /// Failed disks that were replaced with empty ones.
    pub replaced: u64,
}

impl AddAssign for DiskCounts {
    fn add_assign(&mut self, other: Self) {
        self.moves += other.moves;
        self.filled += other.filled;
        self.failed += other.failed;
        self.replaced += other.replaced;
    }
}

impl fmt::Display for DiskCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { moves, filled, failed, replaced } = self;
        write!(f, "{moves} moves, {filled} filled, {failed} failed, {replaced} replaced")
    }
}

impl Plan {
    pub(super) fn log_dirs(&self) -> Vec<PathBuf> {
        LOG_DIRS.iter().take(self.disk_count).map(PathBuf::from).collect()
    }
}

impl Node {
    /// Makes the operations on a failed disk fail, or the writes to the logs on a full one.
    pub(super) fn apply_outage(&self) {
        let Some(DiskOutage { dir, kind, .. }) = self.outage else { return };
        if kind == OutageKind::Full {
            self.disk_faults.set_full(dir);
            // The journal and the registration file have reserved their space.
            for entry in self.disk.read_dir(Path::new(dir)).unwrap_or_default().iter().filter(|it| it.is_dir)
            {
                self.disk.inject(FaultRule::always(
                    Operation::Write,
                    format!("{dir}/{}/", entry.name),
                    DiskFault::NoSpace,
                ));
            }
            return;
        }
        let operations = [
            Operation::Open,
            Operation::CreateDir,
            Operation::ReadDir,
            Operation::Rename,
            Operation::Remove,
            Operation::SyncDir,
            Operation::Read,
            Operation::Write,
            Operation::Truncate,
            Operation::Sync,
            Operation::SyncAll,
        ];
        for operation in operations {
            self.disk.inject(FaultRule::always(operation, dir, DiskFault::Io));
        }
    }
}

impl World {
    /// Acts as the server's disk probes and as an operator. Called at each periodic check.
    pub(super) fn advance_disks(&mut self) {
        if self.plan.disk_count == 1 {
            return;
        }
        for node in 0..self.plan.node_count {
            self.follow_outage(node);
        }
        if !self.network.is_faulty {
            return;
        }
        let node = self.rng.index(self.plan.node_count);
        // A move would copy a misread offset.
        if self.rng.chance(MOVE_PERCENT) && !self.plan.faults.iter().any(|fault| fault.changes_bits()) {
            self.move_a_log(node);
        }
        let is_quiet = self.plan.remote.as_ref().is_some_and(|remote| remote.is_quiet);
        if self.rng.chance(FAULT_PERCENT)
            && !is_quiet
            && self.nodes[node].outage.is_none()
            && self.nodes[node].serving().is_some()
        {
            self.begin_disk_outage(node);
        }
    }

    fn move_a_log(&mut self, node: usize) {
        let Some(process) = self.nodes[node].serving() else { return };
        let (logs, dir) = (process.logs.logs(), LOG_DIRS[self.rng.index(self.plan.disk_count)]);
        let Some(log) = logs.get(self.rng.index(logs.len().max(1))) else { return };
        let (name, is_there) = (log.topic_partition(), log.log_dir() == Path::new(dir));
        let outcome = process.logs.request_move(name, Path::new(dir));
        self.counts.disks.moves += u64::from(outcome.is_ok() && !is_there);
        self.trace.record(format_args!(
            "{} node {} moves {name} to {dir}: {outcome:?}",
            self.now_ms, self.nodes[node].id
        ));
    }

    fn begin_disk_outage(&mut self, position: usize) {
        let kinds = [OutageKind::Full, OutageKind::Repaired, OutageKind::Replaced];
        let kind_count = if self.admits(position, Scope::Node) { kinds.len() } else { 1 };
        let outage = DiskOutage {
            dir: LOG_DIRS[1 + self.rng.index(self.plan.disk_count - 1)],
            kind: kinds[self.rng.index(kind_count)],
            until_ms: self.now_ms + 100 + self.rng.below(2_500),
        };
        if outage.is_full() && !self.admits_full_disk(position) {
            return;
        }
        let node = &mut self.nodes[position];
        self.trace.record(format_args!("{} FAULT {outage:?} at node {}", self.now_ms, node.id));
        node.outage = Some(outage);
        let is_full = outage.is_full();
        if is_full {
            node.apply_outage();
        } else {
            self.damage(position, Scope::Node, |world| world.nodes[position].apply_outage());
        }
        self.counts.disks.filled += u64::from(is_full);
        self.counts.disks.failed += u64::from(!is_full);
    }

    fn follow_outage(&mut self, position: usize) {
        let Some(outage) = self.nodes[position].outage else { return };
        if outage.until_ms <= self.now_ms {
            return self.end_disk_outage(position);
        }
        let Some(process) = self.nodes[position].process.as_ref().filter(|_| self.rng.chance(PROBE_PERCENT))
        else {
            return;
        };
        process.logs.dirs().check(Path::new(outage.dir), None);
        process.logs.dirs().set_full(Path::new(outage.dir), outage.kind == OutageKind::Full);
        self.effects.due(process.incarnation, Task::Node(NodeTask::Controller), 0);
    }

    /// Frees space on a node's full disk, or restarts the node with its failed disk repaired or replaced.
    pub(super) fn end_disk_outage(&mut self, position: usize) {
        let node = &mut self.nodes[position];
        let Some(DiskOutage { dir, kind, .. }) = node.outage.take() else { return };
        self.trace.record(format_args!("{} {dir} of node {} works again: {kind:?}", self.now_ms, node.id));
        node.clear_faults();
        if kind == OutageKind::Full {
            if let Some(process) = &node.process {
                process.logs.dirs().set_full(Path::new(dir), false);
                self.effects.due(process.incarnation, Task::Node(NodeTask::Controller), 0);
            }
            return;
        }
        let was_running = node.process.is_some();
        self.end(position, Crash::Process);
        if kind == OutageKind::Replaced
            && super::corruption::empty(&self.nodes[position].disk, Path::new(dir)).is_ok()
        {
            self.counts.disks.replaced += 1;
        }
        if was_running {
            let down_ms = self.rng.below(500);
            self.at(self.now_ms + down_ms, Event::Start { node: position });
        }
    }
}
