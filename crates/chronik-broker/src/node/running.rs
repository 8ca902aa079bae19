//! A node that runs.

use std::sync::Arc;

use chronik_log::{LogError, LogManager};
use chronik_metadata::{MetadataImage, MetadataLog};
use chronik_types::{LogIndex, MonotonicMs, Now, Term};
use thiserror::Error;

use crate::assembly::{BrokerDeps, Recovered};
use crate::broker::Broker;
use crate::clock::SharedClock;
use crate::config::BrokerConfig;
use crate::partitions::MetadataQueue;
use crate::peer::PeerClient;
use crate::registration_file::LastLife;

use super::metadata::Quorum;
use super::task::{Duty, Wake};

/// What a node is made of.
pub struct NodeParts {
    /// The settings of its broker.
    pub config: BrokerConfig,
    /// Its logs.
    pub recovered: Recovered,
    /// Its metadata log,
    pub raft: Arc<dyn Quorum>,
    /// as the broker is to see it,
    pub metadata: Arc<dyn MetadataLog>,
    /// and the last entry that it had when the process started.
    pub replayed_to: (LogIndex, Term),
    /// The way to other brokers.
    pub peers: Arc<dyn PeerClient>,
    /// The clock.
    pub clock: SharedClock,
    /// Seeds every random choice.
    pub seed: [u8; 32],
    /// Told when a duty is due.
    pub wake: Wake,
}

/// A node: a broker with its logs and its part of the metadata log.
pub struct Node {
    /// Its broker, which answers requests.
    pub broker: Arc<Broker>,
    /// Its logs.
    pub logs: Arc<LogManager>,
    pub(super) raft: Arc<dyn Quorum>,
    pub(super) metadata: Arc<MetadataQueue>,
    pub(super) clock: SharedClock,
    registration_file: LastLife,
}

/// Why the end of a node was not noted: the next process takes this one for killed, and nothing is lost by that.
#[derive(Debug, Error)]
pub enum ShutDownError {
    /// The logs cannot be closed in good order.
    #[error(transparent)]
    Logs(#[from] LogError),
    /// The record of the registration cannot be written.
    #[error("cannot record the graceful shutdown in the registration file")]
    Record(#[from] std::io::Error),
}

impl Drop for Node {
    fn drop(&mut self) {
        self.metadata.close();
    }
}

impl Node {
    /// The metadata, as far as this node has applied it.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.metadata.image()
    }

    /// Puts a node together. Its duties are called from now on when they are due.
    pub fn start(parts: NodeParts) -> Self {
        let NodeParts { config, recovered, raft, metadata, replayed_to, peers, clock, seed, wake } = parts;
        let (logs, registration_file) = (Arc::clone(&recovered.logs), recovered.registration_file.clone());
        let waker = |task: Duty| {
            let wake = Arc::clone(&wake);
            move || wake(task, MonotonicMs(0))
        };
        let metadata = Arc::new(MetadataQueue::new(metadata, Box::new(waker(Duty::Apply))));
        logs.flush_queue().set_waker(Box::new(waker(Duty::Sync)));
        // A topic may keep more by now than it did when this node last heard of it.
        logs.hold_deletions();
        let broker = recovered.into_broker(
            config,
            BrokerDeps {
                metadata: Arc::clone(&metadata),
                replayed_to,
                image_changed: Box::new(waker(Duty::Controller)),
                peers,
                clock: Arc::clone(&clock),
                seed,
            },
        );
        let fencing = Arc::downgrade(&broker);
        raft.set_liveness_listener(Box::new(move |term, changes| {
            if let Some(broker) = fencing.upgrade() {
                broker.controller.liveness_changed(term, changes);
            }
        }));
        let timers = Arc::clone(&wake);
        broker.set_timer_waker(Box::new(move |deadline| timers(Duty::Timers, deadline)));
        broker.start_replica_checks(clock.now());
        logs.set_maintenance_waker(Box::new(waker(Duty::Maintenance)));
        logs.set_scrub_waker(Box::new(waker(Duty::Scrub)));
        Self { broker, logs, raft, metadata, clock, registration_file }
    }

    /// The last thing that a node does, once no request is left: syncs, writes the checkpoint, closes what is open.
    pub fn shut_down(&self, now: Now) -> Result<(), ShutDownError> {
        // The next process would not know of the deletions that are still queued.
        self.broker.apply_metadata();
        // Where a sync has failed, the directory is offline, and whoever listens to that has given up the record.
        self.logs.shutdown(now)?;
        Ok(self.registration_file.end(self.broker.cluster.registered_epoch())?)
    }
}
