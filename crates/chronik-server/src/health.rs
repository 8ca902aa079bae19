//! Liveness and readiness.
//!
//! A node is live while its metadata thread makes progress. No other thread can stop unnoticed, because a panic ends
//! the process. A node is ready once it has recovered its logs, is registered and unfenced, and has applied the
//! committed metadata.

mod in_sync;

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};

use chronik_disk::DiskState;
use chronik_metadata::MetadataLog as _;
use chronik_types::{MonotonicMs, NodeId};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::node_sources::NodeSources;
use crate::os::signals::Stop;
use in_sync::ReplicaCountsCache;

/// A node that has this many committed metadata entries left to apply is not ready. An idle node has none; a follower
/// of a busy controller has a few dozen.
pub const ENTRIES_BEHIND_MAX: u64 = 1_000;

/// The readiness reason of a node that cannot reach a majority.
const NO_CONTROLLER: &str = "no_controller";

/// The lifecycle phase of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The metadata log is being read.
    OpeningMetadata,
    /// The partition logs are being recovered.
    RecoveringLogs,
    /// The node is waiting to reach its cluster and register.
    Registering,
    /// The node serves clients.
    Serving,
    /// The process is shutting down.
    Stopping,
}

/// The node's lifecycle state, updated by the code that starts and stops it.
#[derive(Default)]
pub struct Health {
    step: AtomicU8,
    recovered_count: AtomicUsize,
    to_recover_count: AtomicUsize,
    /// The monotonic time of the metadata thread's last iteration, in milliseconds, plus one so that 0 means never.
    last_iteration_ms: AtomicU64,
    wake_metadata: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// Instructions for the operator, if the node was removed from its cluster.
    removal: OnceLock<String>,
    /// What the start is waiting for.
    wait_reason: Mutex<Option<String>>,
    /// The nodes to which a starting node has no connection.
    unconnected: Mutex<Vec<NodeId>>,
    replica_counts: ReplicaCountsCache,
}

impl fmt::Debug for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Health").field("step", &self.phase()).finish_non_exhaustive()
    }
}

impl Health {
    /// Advances to a later phase. The phase never moves backwards.
    pub fn enter(&self, step: Phase) {
        self.step.fetch_max(step as u8, Ordering::Relaxed);
    }

    /// The current phase.
    pub fn phase(&self) -> Phase {
        match self.step.load(Ordering::Relaxed) {
            0 => Phase::OpeningMetadata,
            1 => Phase::RecoveringLogs,
            2 => Phase::Registering,
            3 => Phase::Serving,
            _ => Phase::Stopping,
        }
    }

    /// Sets what the start is waiting for, which readiness reports until the node serves.
    pub fn set_wait_reason(&self, reason: Option<String>) {
        *self.wait_reason.lock() = reason;
    }

    /// Sets the nodes to which a starting node has no connection.
    pub fn set_unconnected(&self, nodes: Vec<NodeId>) {
        *self.unconnected.lock() = nodes;
    }

    /// Tells a client why the node does not serve yet. Without `has_details`, the text has no addresses or paths.
    pub fn explain_startup(&self, own: NodeId, node: Option<&NodeSources>, has_details: bool) -> String {
        let body = self.readiness(node).body;
        let field = |name: &str| body.get(name).and_then(Value::as_str).unwrap_or("starting");
        let unconnected: Vec<String> =
            self.unconnected.lock().iter().map(|id| format!("node {id}")).collect();
        if field("reason") == NO_CONTROLLER && !unconnected.is_empty() {
            let details = self.wait_reason.lock().clone().filter(|_| has_details);
            format!(
                "node {own} waits for a majority of the cluster's nodes; start or reconnect {}{}",
                unconnected.join(" and "),
                details.map_or_default(|text| format!(". {text}"))
            )
        } else if has_details {
            format!("node {own} is not ready: {}", field("message"))
        } else {
            format!("node {own} is not ready ({}); its log has the details", field("reason"))
        }
    }

    /// Sets the number of partitions to recover.
    pub fn recovering(&self, partition_count: usize) {
        self.to_recover_count.store(partition_count, Ordering::Relaxed);
        self.enter(Phase::RecoveringLogs);
    }

    /// Counts one recovered partition.
    pub fn recovered_one(&self) {
        self.recovered_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that the cluster has removed this node. The process keeps running to report what to do.
    pub fn removed(&self, text: String) -> Stop {
        tracing::warn!("This node has stopped serving: {text}");
        // Only the first removal message is kept.
        drop(self.removal.set(text));
        self.enter(Phase::Stopping);
        Stop::Removed
    }

    /// The number of recovered partitions, and the total.
    pub fn recovery(&self) -> (usize, usize) {
        (self.recovered_count.load(Ordering::Relaxed), self.to_recover_count.load(Ordering::Relaxed))
    }

    /// Records an iteration of the metadata thread.
    pub fn record_metadata_iteration(&self, now: MonotonicMs) {
        self.last_iteration_ms.fetch_max(now.0.saturating_add(1), Ordering::Relaxed);
    }

    /// Sets the callback that wakes the metadata thread. Later calls are ignored.
    pub fn set_metadata_waker(&self, wake: Box<dyn Fn() + Send + Sync>) {
        // There is one metadata thread.
        drop(self.wake_metadata.set(wake));
    }

    /// Wakes the metadata thread. Returns false if it has not started.
    pub fn wake_metadata_thread(&self) -> bool {
        let wake = self.wake_metadata.get();
        if let Some(wake) = wake {
            wake();
        }
        wake.is_some()
    }

    /// Whether the metadata thread has run an iteration at `moment` or later.
    pub fn has_metadata_run_since(&self, moment: MonotonicMs) -> bool {
        moment.0 < self.last_iteration_ms.load(Ordering::Relaxed)
    }

    /// Why the node is not ready, if it is not: a machine-readable reason and a message. The health routes, the metrics
    /// and `DescribeHealth` all report this.
    pub fn unready_reason(&self, node: Option<&NodeSources>) -> Option<(&'static str, String)> {
        let (recovered, to_recover) = self.recovery();
        let wait_reason = self.wait_reason.lock().clone();
        match (self.phase(), node) {
            (Phase::OpeningMetadata, _) => {
                Some(("starting", wait_reason.unwrap_or_else(|| "the metadata log is being read".to_owned())))
            }
            (Phase::RecoveringLogs, _) => {
                Some(("recovering", format!("{recovered} of {to_recover} partitions have been recovered")))
            }
            (Phase::Stopping, _) => Some(match self.removal.get() {
                Some(text) => ("removed", text.clone()),
                None => ("stopping", "the process is shutting down".to_owned()),
            }),
            (Phase::Registering | Phase::Serving, None) => {
                Some(("starting", "the broker is starting".to_owned()))
            }
            (Phase::Registering, Some(node)) => {
                let (reason, mut message) = unready_reason(node).unwrap_or((
                    "registering",
                    "the broker is registered and is waiting for the cluster to be initialized".to_owned(),
                ));
                message.extend(wait_reason.map(|text| format!(". {text}")));
                Some((reason, message))
            }
            (Phase::Serving, Some(node)) => unready_reason(node),
        }
    }

    /// Whether the node is ready for clients.
    pub fn readiness(&self, node: Option<&NodeSources>) -> Readiness {
        let (recovered, to_recover) = self.recovery();
        let recovery = json!({ "partitions_recovered": recovered, "partitions": to_recover });
        let rejection = self.unready_reason(node);
        let mut body = json!({ "recovery": recovery });
        if let Some(fields) = body.as_object_mut() {
            if let Some(node) = node {
                let quorum = node.metadata.quorum();
                fields.insert("node_id".to_owned(), json!(node.broker.cluster.node_id().get()));
                fields.insert("cluster_id".to_owned(), json!(node.metadata.image().cluster_id()));
                fields.insert(
                    "metadata".to_owned(),
                    json!({
                        "controller_id": quorum.leader.map(NodeId::get),
                        "term": quorum.term.get(),
                        "commit_index": quorum.commit_index.get(),
                        "applied_index": quorum.applied_index.get(),
                    }),
                );
            }
            match &rejection {
                None => {
                    fields.insert("status".to_owned(), json!("ready"));
                }
                Some((reason, message)) => {
                    fields.insert("status".to_owned(), json!("not ready"));
                    fields.insert("reason".to_owned(), json!(reason));
                    fields.insert("message".to_owned(), json!(message));
                }
            }
        }
        Readiness { is_ready: rejection.is_none(), body }
    }
}

/// The result of a readiness check.
#[derive(Clone, Debug, PartialEq)]
pub struct Readiness {
    /// Whether the node is ready.
    pub is_ready: bool,
    /// The response body, with the reason if the node is not ready.
    pub body: Value,
}

/// Why a running node is not ready, if it is not: a machine-readable reason and a message.
fn unready_reason(node: &NodeSources) -> Option<(&'static str, String)> {
    let image = node.metadata.image();
    match node.broker.cluster.disk_state() {
        DiskState::Stalled => {
            let message = "the disk makes no progress; check the device and its mount";
            return Some(("disk_stalled", message.to_owned()));
        }
        // A single node stays ready: clients have no other node to read from, or to delete data through.
        DiskState::Full if 1 < image.brokers().count() => {
            let message = "the disk is full, or its quota is exceeded; free or add disk space";
            return Some(("disk_full", message.to_owned()));
        }
        DiskState::Full | DiskState::Healthy => {}
    }
    let quorum = node.metadata.quorum();
    // A learner never forgets its leader, so only the lease shows that it is cut off.
    let is_cut_off = quorum.leader.is_none() || node.metadata.contact_until() != MonotonicMs(0);
    if is_cut_off && !node.broker.serves_partitions() {
        let message = "no controller is known: a majority of the voters is unreachable";
        return Some((NO_CONTROLLER, message.to_owned()));
    }
    match node.broker.cluster.registration(&image) {
        None => {
            return Some(("not_registered", "the broker is not registered in its cluster yet".to_owned()));
        }
        Some(true) => {
            return Some(("fenced", "the controller has fenced the broker".to_owned()));
        }
        Some(false) => {}
    }
    let behind = quorum.commit_index.get().saturating_sub(quorum.applied_index.get());
    if behind > ENTRIES_BEHIND_MAX {
        return Some(("catching_up", format!("{behind} metadata entries are still to be applied")));
    }
    let offline = node.logs.dirs().offline();
    // A node serves the partitions of its other directories.
    if let Some((path, reason)) = offline.first().filter(|_| node.logs.dirs().has_failed()) {
        return Some(("log_dir_offline", format!("{} is offline: {reason}", path.display())));
    }
    None
}
