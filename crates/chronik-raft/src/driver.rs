//! A Raft node with an inbox. One thread drives it through [`RaftDriver`], and all others reach it through
//! [`RaftHandle`].
//!
//! The server's Raft thread runs `loop { handle.wait(…); driver.poll(now) }`; a simulation calls only
//! [`RaftDriver::poll`]. All events that arrive between two polls, or during one write, share one write and one sync.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use chronik_disk::Disk;
use chronik_metadata::{
    BarrierDone, CommandBatch, Delta, LivenessListener, MetadataImage, MetadataListener, MetadataLog,
    PathDelay, PathReports, ProposalDone, ProposeError, QuorumChange, QuorumChangeDone, QuorumState,
};
use chronik_types::{DiskId, MonotonicMs, NodeId, Term, TopicId};
use parking_lot::{Condvar, Mutex};

use crate::metrics::RaftMetrics;
use crate::node::{Observer, RaftConfig, RaftError, RaftNode, StepError};
use crate::timeouts::RaftTimeouts;
use crate::transport::Transport;
use crate::writer::RaftWriter;

/// The length of a tick. By default, an election starts after ten ticks without a leader.
pub const TICK_MS: u64 = 50;

/// The maximum number of queued proposals. Further ones fail with [`ProposeError::Busy`].
const PROPOSALS_WAITING_MAX: usize = 4096;

/// The maximum number of topic deletions that are kept for the first listener. Further ones are dropped.
const MISSED_DELETIONS_MAX: usize = 1 << 20;

/// The maximum number of queued barriers. Further ones fail with [`ProposeError::Busy`].
const BARRIERS_WAITING_MAX: usize = 4096;

/// The maximum number of queued messages. Further ones are dropped, which Raft tolerates.
const MESSAGES_WAITING_MAX: usize = 4096;

/// The maximum size of the queued messages. An empty queue accepts a message of any size.
const MESSAGES_WAITING_BYTES_MAX: usize = 64 << 20;

/// The maximum number of other queued events, such as peer status updates. There are normally a few per peer.
const STATUS_EVENTS_WAITING_MAX: usize = 1024;

/// The maximum number of ticks that one poll catches up on. A thread that was paused for longer must not mistake its
/// own pause for the leader's silence.
const TICKS_PER_POLL_MAX: u64 = 2;

/// An input to the node.
enum Event {
    Propose { batch: CommandBatch, only_term: Option<Term>, done: ProposalDone },
    Barrier { done: BarrierDone },
    Message { from: NodeId, bytes: Bytes },
    PeerUnreachable { peer: NodeId },
    SnapshotFinished { peer: NodeId, arrived: bool },
    Campaign,
    TransferLeadership { to: NodeId },
    PeerGone { peer: NodeId },
    BrokerIncarnation { incarnation: u128 },
    ChangeQuorum { term: Term, change: QuorumChange, done: QuorumChangeDone },
    ReportPaths { delays: Vec<PathDelay> },
}

impl Event {
    /// Fails an event that will never be handled.
    fn fail(self, reason: &str) {
        let error = ProposeError::Stopped { reason: reason.to_owned() };
        match self {
            Self::Propose { done, .. } => done(Err(error)),
            Self::Barrier { done } => done(Err(error)),
            Self::ChangeQuorum { done, .. } => done(Err(error)),
            Self::Message { .. }
            | Self::PeerUnreachable { .. }
            | Self::SnapshotFinished { .. }
            | Self::Campaign
            | Self::TransferLeadership { .. }
            | Self::PeerGone { .. }
            | Self::BrokerIncarnation { .. }
            | Self::ReportPaths { .. } => {}
        }
    }
}

/// The state that the driver and its handles share.
struct Shared {
    node_id: NodeId,
    disk_id: OnceLock<DiskId>,
    image: ArcSwap<MetadataImage>,
    quorum: ArcSwap<QuorumState>,
    /// Locked while an image is published, so that a new listener misses no change.
    listener: Mutex<Option<MetadataListener>>,
    /// See [`RaftHandle::take_missed_deletions`].
    missed_deletions: Mutex<Vec<TopicId>>,
    liveness_listener: Mutex<Option<LivenessListener>>,
    metrics: Mutex<RaftMetrics>,
    cluster_id: Mutex<Option<Arc<str>>>,
    /// Whether this node is the whole quorum, so that its image is always up to date.
    alone: AtomicBool,
    /// See [`RaftNode::contact_until`].
    contact_until: AtomicU64,
    unheard_brokers: Mutex<BTreeSet<NodeId>>,
    path_reports: Mutex<PathReports>,
    inbox: Mutex<Inbox>,
    arrived: Condvar,
}

#[derive(Default)]
struct Inbox {
    events: VecDeque<Event>,
    proposal_count: usize,
    barrier_count: usize,
    message_count: usize,
    message_bytes: usize,
    status_count: usize,
    /// Makes the next wait return immediately.
    woken: bool,
    /// Why the node has stopped, if it has.
    stopped: Option<String>,
}

/// Publishes images to readers and to the listener.
struct Publisher(Arc<Shared>);

impl Observer for Publisher {
    fn image_changed(&mut self, image: &Arc<MetadataImage>, delta: &Delta) {
        let listener = self.0.listener.lock();
        self.0.image.store(Arc::clone(image));
        if let Some(listener) = listener.as_ref() {
            listener(image, delta);
        } else {
            let mut missed = self.0.missed_deletions.lock();
            missed.extend(delta.topics_deleted.iter().map(|topic| topic.id));
            missed.truncate(MISSED_DELETIONS_MAX);
        }
    }
}

/// A Raft node, driven by one thread.
pub struct RaftDriver {
    node: RaftNode,
    shared: Arc<Shared>,
    last_tick: Option<MonotonicMs>,
    stopped: Option<Arc<RaftError>>,
}

impl RaftDriver {
    /// Opens a node's directory. A sole voter is the leader and has a complete image after the first
    /// [`RaftDriver::poll`].
    pub fn open(
        config: RaftConfig,
        disk: Arc<dyn Disk>,
        dir: &Path,
        transport: Box<dyn Transport>,
    ) -> Result<Self, RaftError> {
        Self::open_with_timeouts(config, RaftTimeouts::default(), disk, dir, transport)
    }

    /// Like [`RaftDriver::open`], with custom timeouts.
    pub fn open_with_timeouts(
        config: RaftConfig,
        timeouts: RaftTimeouts,
        disk: Arc<dyn Disk>,
        dir: &Path,
        transport: Box<dyn Transport>,
    ) -> Result<Self, RaftError> {
        let shared = Arc::new(Shared {
            node_id: config.node_id,
            disk_id: OnceLock::new(),
            image: ArcSwap::from_pointee(MetadataImage::default()),
            quorum: ArcSwap::from_pointee(QuorumState::default()),
            listener: Mutex::new(None),
            missed_deletions: Mutex::default(),
            liveness_listener: Mutex::new(None),
            metrics: Mutex::new(RaftMetrics::default()),
            cluster_id: Mutex::new(None),
            alone: AtomicBool::new(false),
            contact_until: AtomicU64::new(0),
            unheard_brokers: Mutex::default(),
            path_reports: Mutex::default(),
            inbox: Mutex::new(Inbox::default()),
            arrived: Condvar::new(),
        });
        let publisher = Box::new(Publisher(Arc::clone(&shared)));
        let node = RaftNode::open_with_timeouts(config, timeouts, disk, dir, transport, publisher)?;
        shared.image.store(Arc::clone(node.image()));
        shared.quorum.store(Arc::new(node.quorum()));
        *shared.cluster_id.lock() = node.cluster_id().cloned();
        shared.disk_id.get_or_init(|| node.disk_id());
        Ok(Self { node, shared, last_tick: None, stopped: None })
    }

    /// A handle for other threads.
    pub fn handle(&self) -> RaftHandle {
        RaftHandle { shared: Arc::clone(&self.shared) }
    }

    /// Moves appends and compaction out of [`RaftDriver::poll`], so that a slow disk delays neither heartbeats nor
    /// leases and barriers. `wake` is called when [`RaftWriter::run`] has work. Later calls return the same writer.
    ///
    /// A node that cannot hold a lease anyway still writes in `poll`: before it knows its cluster id, while it rejoins
    /// or recovers the quorum, to install a snapshot, and while its disk is full.
    pub fn write_in_background(&mut self, wake: Box<dyn Fn() + Send + Sync>) -> RaftWriter {
        self.node.write_in_background(wake)
    }

    /// Processes all pending work. Returns when to poll again if no event arrives earlier, or `None` to wait for an
    /// event.
    ///
    /// An error is fatal: the node has stopped participating, every pending proposal has failed, and an operator must
    /// inspect its data. Later calls do nothing and return the same error.
    pub fn poll(&mut self, now: MonotonicMs) -> Result<Option<MonotonicMs>, Arc<RaftError>> {
        if let Some(error) = &self.stopped {
            return Err(Arc::clone(error));
        }
        match self.run(now) {
            Ok(()) => Ok(self.next_wakeup(now)),
            Err(error) => Err(self.stop(error)),
        }
    }

    /// The node itself, for tests and metrics.
    pub fn node(&self) -> &RaftNode {
        &self.node
    }

    fn run(&mut self, now: MonotonicMs) -> Result<(), RaftError> {
        self.run_ticks(now);
        let events = {
            let mut inbox = self.shared.inbox.lock();
            inbox.proposal_count = 0;
            inbox.barrier_count = 0;
            inbox.message_count = 0;
            inbox.message_bytes = 0;
            inbox.status_count = 0;
            std::mem::take(&mut inbox.events)
        };
        let mut events = events.into_iter();
        while let Some(event) = events.next() {
            match event {
                Event::Propose { batch, only_term, done } => self.node.propose(now, batch, only_term, done),
                Event::Barrier { done } => self.node.barrier(done),
                Event::Message { from, bytes } => match self.node.step(now, from, bytes) {
                    Ok(()) => {}
                    Err(StepError::Fatal(error)) => {
                        // The callers of the remaining events are waiting for a result too.
                        events.for_each(|event| event.fail(&chain(&error)));
                        return Err(error);
                    }
                    Err(error @ (StepError::Wire { .. } | StepError::Misdirected { .. })) => {
                        let reason = chain(&error);
                        tracing::warn!(%from, %reason, "dropped a message from another node");
                    }
                },
                Event::PeerUnreachable { peer } => self.node.peer_unreachable(peer),
                Event::SnapshotFinished { peer, arrived } => self.node.snapshot_finished(peer, arrived),
                Event::Campaign => self.node.campaign(),
                Event::TransferLeadership { to } => self.node.transfer_leadership(to),
                Event::PeerGone { peer } => self.node.peer_gone(peer),
                Event::BrokerIncarnation { incarnation } => self.node.set_broker_incarnation(incarnation),
                Event::ChangeQuorum { term, change, done } => self.node.change_quorum(term, change, done),
                Event::ReportPaths { delays } => self.node.report_paths(now, delays),
            }
        }
        self.node.advance(now)?;
        *self.shared.unheard_brokers.lock() = self.node.unheard_brokers();
        let reports = self.node.take_path_reports();
        if !reports.is_empty() {
            self.shared.path_reports.lock().extend(reports);
        }
        self.report_liveness(now);
        let quorum = self.node.quorum();
        if **self.shared.quorum.load() != quorum {
            self.shared.quorum.store(Arc::new(quorum));
        }
        self.shared.alone.store(self.is_alone(), Ordering::Release);
        self.shared.contact_until.store(self.node.contact_until().0, Ordering::Release);
        *self.shared.metrics.lock() = self.node.metrics();
        *self.shared.cluster_id.lock() = self.node.cluster_id().cloned();
        Ok(())
    }

    /// Whether no other node can have acknowledged a proposal that this node has not applied.
    fn is_alone(&self) -> bool {
        self.node.is_only_voter()
            && self.node.is_leader()
            && !self.node.is_stalled()
            && self.node.image().applied_term() == self.node.term()
    }

    fn report_liveness(&mut self, now: MonotonicMs) {
        let listener = self.shared.liveness_listener.lock();
        let Some(listener) = listener.as_ref() else { return };
        let changes = self.node.liveness_changes(now);
        if !changes.is_empty() {
            listener(Term(self.node.quorum().term.get()), &changes);
        }
    }

    fn run_ticks(&mut self, now: MonotonicMs) {
        let last = *self.last_tick.get_or_insert(now);
        let due_count = now.since_ms(last).checked_div(TICK_MS).unwrap_or_default();
        for _ in 0..due_count.min(TICKS_PER_POLL_MAX) {
            self.node.tick();
        }
        // Ticks beyond the limit are discarded, not deferred.
        self.last_tick = Some(last.plus_ms(due_count.saturating_mul(TICK_MS)));
    }

    fn next_wakeup(&self, now: MonotonicMs) -> Option<MonotonicMs> {
        // A listener may have proposed.
        if !self.shared.inbox.lock().events.is_empty() {
            return Some(now);
        }
        let tick = self.last_tick.unwrap_or(now).plus_ms(TICK_MS);
        if self.node.is_only_voter() && !self.node.is_stalled() {
            return self.node.next_deadline();
        }
        Some(self.node.next_deadline().map_or(tick, |deadline| deadline.min(tick)))
    }

    fn stop(&mut self, error: RaftError) -> Arc<RaftError> {
        let reason = chain(&error);
        tracing::error!(node_id = %self.shared.node_id, %reason, "the metadata log has stopped");
        let error = Arc::new(error);
        self.stopped = Some(Arc::clone(&error));
        let events = {
            let mut inbox = self.shared.inbox.lock();
            inbox.stopped = Some(reason.clone());
            std::mem::take(&mut inbox.events)
        };
        let quorum =
            QuorumState { is_leader: false, leader: None, ..QuorumState::clone(&self.shared.quorum.load()) };
        self.shared.quorum.store(Arc::new(quorum));
        self.shared.alone.store(false, Ordering::Release);
        self.node.fail_pending(&reason);
        for event in events {
            event.fail(&reason);
        }
        error
    }
}

impl Drop for RaftDriver {
    /// Fails all pending requests, so that every `done` callback is called.
    fn drop(&mut self) {
        if self.stopped.is_none() {
            let reason = "this node is shutting down".to_owned();
            let events = {
                let mut inbox = self.shared.inbox.lock();
                inbox.stopped = Some(reason.clone());
                std::mem::take(&mut inbox.events)
            };
            self.shared.alone.store(false, Ordering::Release);
            self.node.fail_pending(&reason);
            for event in events {
                event.fail(&reason);
            }
        }
    }
}

/// A thread-safe handle to a [`RaftDriver`].
#[derive(Clone)]
pub struct RaftHandle {
    shared: Arc<Shared>,
}

impl RaftHandle {
    /// Blocks until an event arrives for the driver or the timeout expires. It is meant for the Raft thread, and is the
    /// only call in this crate that waits for events.
    pub fn wait(&self, at_most: Option<Duration>) {
        let mut inbox = self.shared.inbox.lock();
        if inbox.events.is_empty() && !inbox.woken {
            match at_most {
                Some(at_most) => {
                    self.shared.arrived.wait_for(&mut inbox, at_most);
                }
                None => self.shared.arrived.wait(&mut inbox),
            }
        }
        inbox.woken = false;
    }

    /// Ends the current wait, or the next one if there is none, for example at shutdown.
    pub fn wake(&self) {
        self.shared.inbox.lock().woken = true;
        self.shared.arrived.notify_one();
    }

    /// Queues an encoded message from a peer. It is dropped if the queue is full.
    pub fn receive(&self, from: NodeId, bytes: Bytes) {
        {
            let mut inbox = self.shared.inbox.lock();
            if inbox.stopped.is_some() {
                return;
            }
            let total_bytes = inbox.message_bytes.saturating_add(bytes.len());
            if inbox.message_count == MESSAGES_WAITING_MAX
                || inbox.message_bytes != 0 && MESSAGES_WAITING_BYTES_MAX < total_bytes
            {
                tracing::debug!(%from, "dropped a message from another node: the queue is full");
                return;
            }
            inbox.message_count += 1;
            inbox.message_bytes = total_bytes;
            inbox.events.push_back(Event::Message { from, bytes });
        }
        self.shared.arrived.notify_one();
    }

    /// Reports that a peer is unreachable or that its connection was lost.
    pub fn peer_unreachable(&self, peer: NodeId) {
        self.put(Event::PeerUnreachable { peer });
    }

    /// Reports that a snapshot transfer to a peer has completed or failed.
    pub fn snapshot_finished(&self, peer: NodeId, arrived: bool) {
        self.put(Event::SnapshotFinished { peer, arrived });
    }

    /// Reports that the leader's process has exited: its connection closed and a reconnect was refused.
    pub fn leader_gone(&self) {
        self.put(Event::Campaign);
    }

    /// Transfers leadership to another node.
    pub fn transfer_leadership(&self, to: NodeId) {
        self.put(Event::TransferLeadership { to });
    }

    /// Reports that a peer's process has exited: its connection closed and a reconnect was refused. It can be called on
    /// any node, but only the leader notifies its liveness listener.
    pub fn peer_gone(&self, peer: NodeId) {
        self.put(Event::PeerGone { peer });
    }

    /// Takes the topics whose deletion this process applied before it had a listener, including replayed deletions.
    pub fn take_missed_deletions(&self) -> Vec<TopicId> {
        std::mem::take(&mut *self.shared.missed_deletions.lock())
    }

    /// Sets the listener that receives broker liveness changes while this node is the leader.
    pub fn set_liveness_listener(&self, listener: LivenessListener) {
        *self.shared.liveness_listener.lock() = Some(listener);
        self.wake();
    }

    /// The id of this node's cluster, which peers compare. It is stored in the directory, so it is available before the
    /// log has been replayed. It is `None` only until the entry that sets it is applied.
    pub fn cluster_id(&self) -> Option<Arc<str>> {
        self.shared.cluster_id.lock().clone()
    }

    /// The id of this node's directory, which changes if the disk is replaced; [`DiskId::UNKNOWN`] on a standalone
    /// node.
    pub fn disk_id(&self) -> DiskId {
        self.shared.disk_id.get().copied().unwrap_or_default()
    }

    /// The node's metrics.
    pub fn metrics(&self) -> RaftMetrics {
        *self.shared.metrics.lock()
    }

    fn put(&self, event: Event) {
        if self.try_put(event).is_err() {
            tracing::warn!("the Raft thread is overloaded; dropped a status update");
        }
    }

    /// Queues an event, or returns it if the queue is full. If the log has stopped, the event fails.
    fn try_put(&self, event: Event) -> Result<(), Event> {
        let stopped = {
            let mut inbox = self.shared.inbox.lock();
            if inbox.stopped.is_none() {
                if inbox.status_count == STATUS_EVENTS_WAITING_MAX {
                    return Err(event);
                }
                inbox.status_count += 1;
                inbox.events.push_back(event);
                self.shared.arrived.notify_one();
                return Ok(());
            }
            inbox.stopped.clone()
        };
        event.fail(&stopped.unwrap_or_default());
        Ok(())
    }

    fn put_proposal(&self, batch: CommandBatch, only_term: Option<Term>, done: ProposalDone) {
        let refused = {
            let mut inbox = self.shared.inbox.lock();
            if let Some(reason) = &inbox.stopped {
                Some((done, ProposeError::Stopped { reason: reason.clone() }))
            } else if inbox.proposal_count == PROPOSALS_WAITING_MAX {
                Some((done, ProposeError::Busy))
            } else {
                inbox.proposal_count += 1;
                inbox.events.push_back(Event::Propose { batch, only_term, done });
                None
            }
        };
        match refused {
            Some((done, error)) => done(Err(error)),
            None => {
                self.shared.arrived.notify_one();
            }
        }
    }
}

impl MetadataLog for RaftHandle {
    fn propose(&self, batch: CommandBatch, done: ProposalDone) {
        self.put_proposal(batch, None, done);
    }

    fn propose_as_leader(&self, term: Term, batch: CommandBatch, done: ProposalDone) {
        self.put_proposal(batch, Some(term), done);
    }

    fn set_broker_incarnation(&self, incarnation: u128) {
        self.put(Event::BrokerIncarnation { incarnation });
    }

    fn barrier(&self, done: BarrierDone) {
        // On a standalone node, the image already includes every acknowledged proposal.
        if self.shared.alone.load(Ordering::Acquire) {
            return done(Ok(self.image()));
        }
        let refused = {
            let mut inbox = self.shared.inbox.lock();
            if let Some(reason) = &inbox.stopped {
                Some((done, ProposeError::Stopped { reason: reason.clone() }))
            } else if inbox.barrier_count == BARRIERS_WAITING_MAX {
                Some((done, ProposeError::Busy))
            } else {
                inbox.barrier_count += 1;
                inbox.events.push_back(Event::Barrier { done });
                None
            }
        };
        match refused {
            Some((done, error)) => done(Err(error)),
            None => {
                self.shared.arrived.notify_one();
            }
        }
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.shared.image.load_full()
    }

    fn unheard_brokers(&self) -> BTreeSet<NodeId> {
        self.shared.unheard_brokers.lock().clone()
    }

    fn report_paths(&self, delays: Vec<PathDelay>) {
        self.put(Event::ReportPaths { delays });
    }

    fn path_reports(&self) -> PathReports {
        self.shared.path_reports.lock().clone()
    }

    fn contact_until(&self) -> MonotonicMs {
        MonotonicMs(self.shared.contact_until.load(Ordering::Acquire))
    }

    fn subscribe(&self, listener: MetadataListener) {
        let mut slot = self.shared.listener.lock();
        let image = self.shared.image.load_full();
        listener(&image, &Delta::between(&MetadataImage::default(), &image));
        *slot = Some(listener);
    }

    fn quorum(&self) -> QuorumState {
        QuorumState::clone(&self.shared.quorum.load())
    }

    fn change_quorum(&self, term: Term, change: QuorumChange, done: QuorumChangeDone) {
        if let Err(Event::ChangeQuorum { done, .. }) =
            self.try_put(Event::ChangeQuorum { term, change, done })
        {
            done(Err(ProposeError::Busy));
        }
    }
}

/// Formats an error and its sources on one line.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests;
