//! The state that the consoles of all nodes share through the metadata log (ADR 67).
//!
//! A change applies on this node at once, and is proposed until it is committed. So a node without a quorum, or with a
//! full disk, still lets an operator log in.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_metadata::{CONSOLE_STATE, CommandBatch, ConfigMap, MetadataImage, MetadataLog as _, SetConfig};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use crate::health::Phase;
use crate::metrics::Telemetry;
use crate::node_sources::NodeSources;

/// How long a request waits for its change to be committed.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a request waits for the changes of other nodes.
const CATCH_UP_WAIT_MAX: Duration = Duration::from_secs(2);
/// The pause between attempts to commit.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// New values by name; `None` removes an entry.
pub(super) type Changes = BTreeMap<String, Option<String>>;

/// A small map of strings.
#[derive(Debug)]
pub(super) struct SharedState {
    pub(super) telemetry: Arc<Telemetry>,
    /// The uncommitted changes: at most one for each entry, besides those made during the current attempt.
    pending: Mutex<Changes>,
    /// The entries that last only until this node can commit again.
    provisional: Mutex<BTreeSet<String>>,
    changed: Notify,
    committed: Notify,
}

impl SharedState {
    pub(super) fn new(telemetry: &Arc<Telemetry>) -> Arc<Self> {
        Arc::new(Self {
            telemetry: Arc::clone(telemetry),
            pending: Mutex::default(),
            provisional: Mutex::default(),
            changed: Notify::new(),
            committed: Notify::new(),
        })
    }

    /// The node, if it serves clients. The metadata of a starting node may be stale.
    pub(super) fn serving_node(&self) -> Option<&NodeSources> {
        self.telemetry.node().filter(|_| self.telemetry.health.phase() == Phase::Serving)
    }

    pub(super) fn image(&self) -> Arc<MetadataImage> {
        self.telemetry.node().map_or_default(|node| node.metadata.image())
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        let pending = self.pending.lock().get(name).cloned();
        pending.unwrap_or_else(|| self.image().config(&CONSOLE_STATE, name).map(str::to_owned))
    }

    pub(super) fn entries(&self) -> ConfigMap {
        let pending = self.pending.lock().clone();
        let mut entries = self.image().configs(&CONSOLE_STATE).map_or_default(|it| ConfigMap::clone(it));
        entries.retain(|name, _| !pending.contains_key(name));
        entries.extend(pending.into_iter().filter_map(|(name, value)| Some((name, value?))));
        entries
    }

    /// Waits until this node has every change that any node has confirmed, if there is a quorum.
    pub(super) async fn catch_up(&self) {
        let Some(node) = self.serving_node().filter(|node| node.metadata.quorum().leader.is_some()) else {
            return;
        };
        let (sender, done) = oneshot::channel();
        node.metadata.barrier(Box::new(move |outcome| drop(sender.send(outcome))));
        // After a failure, this node's image is the best there is.
        drop(timeout(CATCH_UP_WAIT_MAX, done).await);
    }

    /// Makes changes without waiting for their commit.
    pub(super) fn stage(&self, changes: Changes) {
        self.pending.lock().extend(changes);
        self.changed.notify_one();
    }

    /// Makes changes, and returns whether they were committed in time.
    pub(super) async fn change(&self, changes: Changes) -> bool {
        let names: Vec<String> = changes.keys().cloned().collect();
        self.stage(changes);
        let commit = async {
            loop {
                let committed = self.committed.notified();
                if !names.iter().any(|name| self.pending.lock().contains_key(name)) {
                    break;
                }
                committed.await;
            }
        };
        timeout(COMMIT_WAIT_MAX, commit).await.is_ok()
    }

    /// Removes an entry as soon as this node can commit again.
    pub(super) fn remove_on_recovery(&self, name: String) {
        self.provisional.lock().retain(|it| self.get(it).is_some());
        self.provisional.lock().insert(name);
        self.changed.notify_one();
    }

    /// Tries once to replace a value. It never restores an entry that another node has removed.
    pub(super) fn replace(&self, name: &str, old: &str, new: String) {
        if let Some(node) = self.serving_node() {
            let command = SetConfig::new(&CONSOLE_STATE, name, Some(new)).expecting(Some(&old.to_owned()));
            node.metadata.propose(CommandBatch::new(vec![command.into()]), Box::new(|_| ()));
        }
    }

    /// Proposes the changes, one batch at a time so that they keep their order. Never returns.
    pub(super) async fn publish(self: Arc<Self>) {
        loop {
            self.changed.notified().await;
            while !self.propose_pending().await {
                sleep(RETRY_BACKOFF).await;
            }
            let ended = std::mem::take(&mut *self.provisional.lock());
            if !ended.is_empty() {
                self.stage(ended.into_iter().map(|name| (name, None)).collect());
            }
            self.committed.notify_waiters();
        }
    }

    async fn propose_pending(&self) -> bool {
        let Some(node) = self.serving_node() else { return false };
        let image = node.metadata.image();
        self.pending.lock().retain(|name, value| image.config(&CONSOLE_STATE, name) != value.as_deref());
        let changes = self.pending.lock().clone();
        if changes.is_empty() {
            return true;
        }
        let commands = changes
            .iter()
            .map(|(name, value)| SetConfig::new(&CONSOLE_STATE, name, value.clone()).into())
            .collect();
        let (sender, done) = oneshot::channel();
        node.metadata
            .propose(CommandBatch::new(commands), Box::new(move |outcome| drop(sender.send(outcome))));
        let is_committed = matches!(done.await, Ok(Ok(_)));
        if is_committed {
            self.pending.lock().retain(|name, value| changes.get(name) != Some(&*value));
        }
        is_committed
    }
}
