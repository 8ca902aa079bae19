//! A running node.

use std::sync::Arc;
use std::time::Duration;

use chronik_log::{LogError, LogManager, SyncExecutor};
use chronik_metadata::{MetadataImage, MetadataLog};
use chronik_types::{LogIndex, MonotonicMs, Now, Term};
use thiserror::Error;

use crate::assembly::Recovered;
use crate::broker::{Broker, BrokerParts, Pools};
use crate::clock::SharedClock;
use crate::config::BrokerConfig;
use crate::partitions::MetadataQueue;
use crate::peer::PeerClient;
use crate::registration_file::RegistrationFile;

use super::metadata::Quorum;
use super::task::{Task, Wake};

/// The inputs of [`Node::start`].
pub struct NodeParts {
    /// The broker's settings.
    pub config: BrokerConfig,
    /// The recovered logs.
    pub recovered: Recovered,
    /// The metadata log, for the node's own use.
    pub raft: Arc<dyn Quorum>,
    /// The same log, as the broker sees it.
    pub metadata: Arc<dyn MetadataLog>,
    /// The index and term of the metadata log's last entry at startup.
    pub replayed_to: (LogIndex, Term),
    /// Sends requests to other brokers.
    pub peers: Arc<dyn PeerClient>,
    /// The clock.
    pub clock: SharedClock,
    /// Seeds every random choice.
    pub seed: [u8; 32],
    /// Schedules background tasks.
    pub wake: Wake,
    /// Runs syncs, and other jobs that wait for the disk (ADR 84).
    pub disk_threads: Arc<dyn SyncExecutor>,
    /// Runs the other long jobs.
    pub pools: Pools,
    /// How long the apply thread waits for a disk thread to delete logs. This is real time, not that of `clock`.
    pub removal_wait: Duration,
}

/// A node: a broker with its logs and its replica of the metadata log.
pub struct Node {
    /// The broker, which handles requests.
    pub broker: Arc<Broker>,
    /// Its logs.
    pub logs: Arc<LogManager>,
    pub(super) raft: Arc<dyn Quorum>,
    pub(super) metadata: Arc<MetadataQueue>,
    pub(super) clock: SharedClock,
    registration_file: RegistrationFile,
}

/// Why a graceful shutdown was not recorded. No data is lost: the next process treats this one as killed.
#[derive(Debug, Error)]
pub enum ShutDownError {
    /// The logs cannot be closed.
    #[error(transparent)]
    Logs(#[from] LogError),
    /// The registration file cannot be written.
    #[error("cannot record the graceful shutdown in the registration file")]
    Record(#[from] std::io::Error),
}

impl Drop for Node {
    fn drop(&mut self) {
        self.broker.links.close();
        self.broker.registry.close();
        self.metadata.close();
        self.broker.remote.executor.cancel_all();
        self.broker.tables.executor.cancel_all();
    }
}

impl Node {
    /// The metadata, as far as this node has applied it.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.metadata.image()
    }

    /// Assembles a node. The caller must run its background tasks from now on.
    pub fn start(parts: NodeParts) -> Self {
        let NodeParts {
            config,
            recovered,
            raft,
            metadata,
            replayed_to,
            peers,
            clock,
            seed,
            wake,
            disk_threads,
            pools,
            removal_wait,
        } = parts;
        let (logs, registration_file) = (Arc::clone(&recovered.logs), recovered.registration_file.clone());
        let waker = |task: Task| {
            let wake = Arc::clone(&wake);
            move || wake(task, MonotonicMs(0))
        };
        let metadata = Arc::new(MetadataQueue::new(metadata, Box::new(waker(Task::Apply))));
        logs.set_sync_executor(disk_threads);
        logs.flush_queue().set_waker(Box::new(waker(Task::Sync)));
        // A topic's retention may have been raised while this node was offline.
        logs.pause_deletions();
        let parts = BrokerParts {
            config,
            metadata: Arc::clone(&metadata),
            peers,
            clock: Arc::clone(&clock),
            seed,
            pools,
            removal_wait,
        };
        let broker = recovered.into_broker(parts, replayed_to, waker(Task::Controller));
        broker.partitions.record_missed_deletions(raft.take_missed_deletions());
        let fencing = Arc::downgrade(&broker);
        raft.set_liveness_listener(Box::new(move |term, changes| {
            if let Some(broker) = fencing.upgrade() {
                broker.controller.liveness_changed(term, changes);
            }
        }));
        broker.links.executor.set_waker(Box::new(waker(Task::Link)));
        broker.links.wake_if_in_use(&metadata.image());
        let timers = Arc::clone(&wake);
        broker.cluster.timers.set_waker(Box::new(move |deadline| timers(Task::Timers, deadline)));
        broker.start_replica_checks(clock.now());
        logs.set_maintenance_waker(Box::new(waker(Task::Maintenance)));
        logs.set_scrub_waker(Box::new(waker(Task::Scrub)));
        logs.dirs().set_waker(Box::new(waker(Task::Controller)));
        broker.controller.set_waker(Box::new(waker(Task::Controller)));
        broker.remote.executor.set_waker(Box::new(waker(Task::Remote)));
        broker.remote.wake_if_in_use(&metadata.image());
        broker.tables.executor.set_waker(Box::new(waker(Task::Tables)));
        broker.tables.start();
        Self { broker, logs, raft, metadata, clock, registration_file }
    }

    /// Syncs, checkpoints and closes the logs, and records the graceful shutdown. Call it last, when no request is
    /// left.
    pub fn shut_down(&self, now: Now) -> Result<(), ShutDownError> {
        // Apply the queued deletions, which the next process would not know about.
        self.broker.apply_metadata();
        // If a sync fails, the directory goes offline, and its listener invalidates the registration file.
        self.logs.shutdown(now)?;
        Ok(self.registration_file.end(self.broker.cluster.registered_epoch())?)
    }
}
