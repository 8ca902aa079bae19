//! The two threads that watch the disk: a watchdog that never touches it, and one that probes it and may hang with it.

mod disconnect;

use std::io;
use std::sync::Arc;

use chronik_broker::Broker;
use chronik_disk::{DISK_CHECK_MS, DiskHealth, DiskHealthOptions, DiskState, RealDisk};
use chronik_net::Clock;
use chronik_raft::RaftHandle;
use chronik_types::{MonotonicMs, Now};

use super::worker::{BackgroundTask, OnPanic, Waker, Worker};
use crate::config::Config;
use crate::os::runtime_disk::RuntimeDisk;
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

/// The parts of a node that the watchdog reads and notifies.
pub(crate) struct DiskWatch {
    pub(crate) disk: Arc<DiskHealth>,
    pub(crate) broker: Arc<Broker>,
    pub(crate) raft: RaftHandle,
    /// Wakes the controller task.
    pub(crate) controller: Waker,
    /// The ports of all Kafka listeners.
    pub(crate) client_ports: Vec<u16>,
}

struct Watchdog {
    watch: DiskWatch,
    prober: Waker,
    state: DiskState,
    next_disconnect_at: MonotonicMs,
    next_transfer_at: MonotonicMs,
}

/// The machine's disk, monitored. Only a node of a cluster probes it while it is idle: no other node could take over
/// from a single one.
pub(crate) fn monitor_disk(config: &Config) -> Arc<DiskHealth> {
    let options = DiskHealthOptions {
        dir: config.data_dir.clone(),
        stall_timeout_ms: config.disk_stall_timeout_ms,
        probes_when_healthy: config.own_address.is_some(),
    };
    Arc::new(DiskHealth::new(Arc::new(RuntimeDisk(RealDisk)), options))
}

/// Starts both threads.
pub(crate) fn start_disk_watch(
    watch: DiskWatch,
    clock: Clock,
    on_panic: &OnPanic,
) -> io::Result<[Worker; 2]> {
    let (disk, prober, watchdog) = (Arc::clone(&watch.disk), Waker::new(), Waker::new());
    let checker = watchdog.clone();
    let run_probe = move |_: Now| {
        disk.probe();
        checker.wake();
        None
    };
    let never = MonotonicMs(0);
    let task = Watchdog {
        watch,
        prober: prober.clone(),
        state: DiskState::Healthy,
        next_disconnect_at: never,
        next_transfer_at: never,
    };
    Ok([
        Worker::start("disk-watchdog", clock, watchdog, task, Arc::clone(on_panic))?,
        Worker::start("disk-probe", clock, prober, run_probe, Arc::clone(on_panic))?,
    ])
}

impl BackgroundTask for Watchdog {
    fn run(&mut self, now: Now) -> Option<MonotonicMs> {
        let now = now.monotonic;
        let DiskWatch { disk, broker, raft, controller, client_ports } = &self.watch;
        let state = disk.check(now.0);
        broker.controller.follow_disk(state);
        if std::mem::replace(&mut self.state, state) != state {
            log_change(state, disk.options());
            controller.wake();
        }
        if disk.is_probe_due() {
            self.prober.wake();
        }
        if self.next_transfer_at <= now
            && let Some(successor) = broker.controller.successor_for_failed_disk()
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
            DiskState::Full if !broker.cluster.has_quorum_lease(now) => Some(FULL_DISCONNECT_MS),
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
            "Cannot write to {dir}: the disk is full, or its quota is exceeded. Other in-sync replicas, if any, take over this \
             node's partitions. Free or add disk space; the node recovers by itself"
        ),
        DiskState::Stalled => tracing::error!(
            "Cannot use {dir}: the disk has stalled, with no progress for {timeout_ms} ms (disk.stall.timeout.ms). Other in-sync \
             replicas, if any, take over this node's partitions. Check the device and its mount; the node recovers by itself"
        ),
    }
}
