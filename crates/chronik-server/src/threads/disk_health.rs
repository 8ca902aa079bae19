//! The threads that watch the disks: a watchdog that never touches one, and for each disk a thread that probes it and
//! may hang with it.

mod disconnect;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use chronik_broker::Broker;
use chronik_broker::node::METADATA_DIR;
use chronik_disk::{DISK_CHECK_MS, Disk, DiskHealth, DiskHealthOptions, DiskState, RealDisk, RoutedDisk};
use chronik_log::LogManager;
use chronik_net::Clock;
use chronik_raft::RaftHandle;
use chronik_types::{MonotonicMs, Now};

use super::worker::{BackgroundTask, OnPanic, Waker, Worker};
use crate::config::Config;
use crate::os::runtime_disk::RuntimeDisk;
use crate::os::system::small_thread;
use disconnect::disconnect_clients;

/// The pause between two rounds of disconnecting clients from a node whose disk has stalled, in milliseconds.
const STALLED_DISCONNECT_MS: u64 = 500;
/// The same for a node whose disk is full and that has lost its quorum lease. Its metadata log cannot be written, so
/// its metadata is stale, and clients that keep asking it never find the new leaders. It still serves reads in between:
/// all nodes may be in that state.
const FULL_DISCONNECT_MS: u64 = 3_000;
/// The pause between two attempts to transfer the controller role, in milliseconds. An attempt blocks proposals for up
/// to an election timeout.
const TRANSFER_INTERVAL_MS: u64 = 3_000;
/// How often each of several log directories is checked for having disappeared, in milliseconds.
const IDENTITY_CHECK_MS: u64 = 500;

/// The parts of a node that the watchdog reads and notifies.
pub(crate) struct DiskWatch {
    pub(crate) disks: Disks,
    pub(crate) logs: Arc<LogManager>,
    pub(crate) broker: Arc<Broker>,
    pub(crate) raft: RaftHandle,
    /// Wakes the controller task.
    pub(crate) controller: Waker,
    /// The ports of all Kafka listeners.
    pub(crate) client_ports: Vec<u16>,
}

struct Watchdog {
    watch: DiskWatch,
    /// The prober and the last state of each disk.
    probers: Vec<(Waker, DiskState)>,
    next_disconnect_at: MonotonicMs,
    next_transfer_at: MonotonicMs,
}

/// The monitored disks.
pub(crate) struct Disks {
    /// That of the data directory, those of the other log directories, and then the metadata volume.
    all: Vec<Arc<DiskHealth>>,
    /// The position of the metadata volume, if the metadata log is not on the data directory's. Its monitor reports only
    /// stalls, which syncs on the data directory's disk would hide. That disk's monitor also sees its operations.
    metadata_volume: Option<usize>,
}

impl Disks {
    /// The disk through which all I/O must go.
    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        let mounts: Vec<_> = self.all.iter().map(|it| (it.options().dir.clone(), it.disk())).collect();
        match mounts.as_slice() {
            [(_, only)] => Arc::clone(only),
            _ => Arc::new(RoutedDisk::new(Arc::new(RuntimeDisk(RealDisk)), mounts)),
        }
    }
}

/// Monitors the node's disks. An idle one is probed only if another node or disk can take over from it.
pub(crate) fn monitor_disk(config: &Config) -> Disks {
    let mut dirs = config.log_dirs();
    dirs.retain(|dir| *dir != config.data_dir);
    dirs.insert(0, config.data_dir.clone());
    let probes_when_healthy = config.own_address.is_some() || 1 < dirs.len();
    let monitor = |dir| {
        let options =
            DiskHealthOptions { dir, stall_timeout_ms: config.disk_stall_timeout_ms, probes_when_healthy };
        Arc::new(DiskHealth::new(Arc::new(RuntimeDisk(RealDisk)), options))
    };
    let mut all: Vec<_> = dirs.into_iter().map(monitor).collect();
    let dir = config.data_dir.join(METADATA_DIR);
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    let is_separate = dir.is_symlink() || device(&dir).is_some_and(|it| Some(it) != device(&config.data_dir));
    let metadata_volume = is_separate.then_some(all.len());
    if is_separate {
        let options = DiskHealthOptions { dir, probes_when_healthy: false, ..*all[0].options() };
        all.push(Arc::new(DiskHealth::new(all[0].disk(), options)));
    }
    Disks { all, metadata_volume }
}

/// Starts the threads.
pub(crate) fn start_disk_watch(
    watch: DiskWatch,
    clock: Clock,
    on_panic: &OnPanic,
) -> io::Result<Vec<Worker>> {
    let (watchdog, mut probers, mut workers) = (Waker::new(), Vec::new(), Vec::new());
    for disk in watch.disks.all.iter().map(Arc::clone) {
        let (prober, checker, logs) = (Waker::new(), watchdog.clone(), Arc::clone(&watch.logs));
        let run_probe = move |now: Now| {
            let (dir, is_due) = (&disk.options().dir, disk.is_probe_due());
            let needs_checks = logs.dirs().check(dir, disk.probe());
            if is_due {
                checker.wake();
            }
            needs_checks.then(|| now.monotonic.plus_ms(IDENTITY_CHECK_MS))
        };
        workers.push(Worker::start_on(
            small_thread(),
            "disk-probe",
            clock,
            prober.clone(),
            run_probe,
            Arc::clone(on_panic),
        )?);
        probers.push((prober, DiskState::Healthy));
    }
    let task =
        Watchdog { watch, probers, next_disconnect_at: MonotonicMs(0), next_transfer_at: MonotonicMs(0) };
    workers.insert(
        0,
        Worker::start_on(small_thread(), "disk-watchdog", clock, watchdog, task, Arc::clone(on_panic))?,
    );
    Ok(workers)
}

impl Watchdog {
    /// Checks each disk. Returns the state of the node, that of its metadata log's disk, and whether any has changed.
    fn check_disks(&mut self, now: MonotonicMs) -> (DiskState, DiskState, bool) {
        let (logs, mut has_changed, mut is_stalled) = (&self.watch.logs, false, false);
        for (at, (disk, (prober, last))) in self.watch.disks.all.iter().zip(&mut self.probers).enumerate() {
            let dir = &disk.options().dir;
            let is_metadata_volume = self.watch.disks.metadata_volume == Some(at);
            if 0 < at && !is_metadata_volume && !logs.dirs().is_online(dir) {
                continue;
            }
            let state = Some(disk.check(now.0))
                .filter(|it| !is_metadata_volume || *it == DiskState::Stalled)
                .unwrap_or_default();
            if std::mem::replace(last, state) != state {
                log_change(state, disk.options());
                logs.dirs().set_full(dir, state == DiskState::Full);
                has_changed = true;
            }
            if disk.is_probe_due() {
                prober.wake();
            }
            // Network threads serve every disk, so one that hangs stops them all.
            is_stalled |= state == DiskState::Stalled;
        }
        let first = self.probers.first().map_or_default(|(_, state)| *state);
        let state = match (is_stalled, logs.dirs().is_full()) {
            (true, _) => DiskState::Stalled,
            (false, true) => DiskState::Full,
            (false, false) => DiskState::Healthy,
        };
        (state, first, has_changed)
    }
}

impl BackgroundTask for Watchdog {
    fn run(&mut self, now: Now) -> Option<MonotonicMs> {
        let now = now.monotonic;
        let (state, metadata_disk, has_changed) = self.check_disks(now);
        let DiskWatch { broker, raft, controller, client_ports, .. } = &self.watch;
        let has_changed = has_changed || broker.cluster.disk_state() != state;
        broker.controller.follow_disk(state);
        if has_changed {
            controller.wake();
        }
        if self.next_transfer_at <= now
            && let Some(successor) = broker.controller.successor_for_failed_disk(metadata_disk)
        {
            tracing::info!(
                "Transferring the controller role to node {successor}: this node cannot write to its disk"
            );
            raft.transfer_leadership(successor);
            self.next_transfer_at = now.plus_ms(TRANSFER_INTERVAL_MS);
        }
        let disconnect_ms = match state {
            DiskState::Stalled if broker.controller.is_withdrawn_for_stalled_disk() => {
                Some(STALLED_DISCONNECT_MS)
            }
            _ if [state, metadata_disk].contains(&DiskState::Full)
                && !broker.cluster.has_quorum_lease(now) =>
            {
                Some(FULL_DISCONNECT_MS)
            }
            DiskState::Healthy | DiskState::Full | DiskState::Stalled => None,
        };
        if let Some(pause_ms) = disconnect_ms.filter(|_| self.next_disconnect_at <= now) {
            disconnect_clients(client_ports);
            self.next_disconnect_at = now.plus_ms(pause_ms);
        }
        Some(now.plus_ms(DISK_CHECK_MS))
    }
}

fn log_change(state: DiskState, options: &DiskHealthOptions) {
    let (dir, timeout_ms) = (options.dir.display(), options.stall_timeout_ms);
    match state {
        DiskState::Healthy => tracing::info!("The disk of {dir} accepts writes again"),
        DiskState::Full => tracing::error!(
            "Cannot write to {dir}: the disk is full, or its quota is exceeded. Other in-sync replicas, if any, take over its \
             partitions. Free or add disk space; the node recovers by itself"
        ),
        DiskState::Stalled => tracing::error!(
            "Cannot use {dir}: the disk has stalled, with no progress for {timeout_ms} ms (disk.stall.timeout.ms). Other in-sync \
             replicas, if any, take over this node's partitions. Check the device and its mount; the node recovers by itself"
        ),
    }
}
