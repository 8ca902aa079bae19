//! The interfaces through which nodes affect the world. A node queues effects while it runs, and the world applies them
//! afterwards, in order.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use chronik_broker::node::Task as NodeTask;
use chronik_broker::{
    ControllerChannel, ForwardCallback, PeerCallback, PeerChannel, PeerClient, Reply, Responder,
};
use chronik_log::SyncJob;
use chronik_metadata::{
    BarrierDone, CommandBatch, MetadataImage, MetadataListener, MetadataLog, PartitionImage, PathDelay,
    PathReports, ProposalDone, QuorumChange, QuorumChangeDone, QuorumState,
};
use chronik_raft::{Dropped, PeerMessage, RaftHandle, Transport};
use chronik_types::{MonotonicMs, NodeId, PartitionIndex, Term, TopicId};
use parking_lot::Mutex;

use super::jobs::JobKind;
use super::link::SourceCall;
use super::planted_bugs::PlantedBug;
use super::registry::planted_bugs::disguise_failover;
use super::remote::Call;
use super::tables::PublishCall;

/// A background task of a process. In the server, each runs on its own thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// The metadata log.
    Raft,
    /// The metadata log's writes, if the disks are slow.
    RaftWrite,
    /// One of the tasks that `chronik_broker::node` defines.
    Node(NodeTask),
    /// Log compaction.
    Clean,
    /// Startup, from registration until the node serves clients.
    Ready,
    /// Graceful shutdown.
    Leave,
}

impl Task {
    pub(super) const COUNT: usize = 14;

    /// The task's index, below [`Self::COUNT`].
    pub(super) const fn number(self) -> usize {
        match self {
            Self::Raft => 0,
            Self::Node(NodeTask::Timers) => 1,
            Self::Node(NodeTask::Controller) => 2,
            Self::Node(NodeTask::Maintenance) => 3,
            Self::Node(NodeTask::Scrub) => 4,
            Self::Clean => 5,
            Self::Node(NodeTask::Sync) => 6,
            Self::Ready => 7,
            Self::Leave => 8,
            Self::Node(NodeTask::Apply) => 9,
            Self::Node(NodeTask::Remote) => 10,
            Self::Node(NodeTask::Link) => 11,
            Self::RaftWrite => 12,
            Self::Node(NodeTask::Tables) => 13,
        }
    }
}

/// One process of a node, from start to exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Incarnation {
    pub(super) node: usize,
    pub(super) number: u64,
}

/// The new state of a changed partition.
pub(super) type PartitionUpdate = (TopicId, PartitionIndex, Arc<PartitionImage>);

/// An action that the world performs for a node.
pub(super) enum Effect {
    /// Schedules a task. It runs immediately if the time has passed.
    Due { incarnation: Incarnation, task: Task, at_ms: u64 },
    /// Queues a job for a disk thread or a pool.
    Job { incarnation: Incarnation, kind: JobKind, job: SyncJob },
    /// Sends a Raft message.
    Raft { incarnation: Incarnation, to: NodeId, message: PeerMessage },
    /// Sends a request to another broker, such as a follower's fetch.
    Fetch {
        incarnation: Incarnation,
        to: NodeId,
        host: String,
        channel: PeerChannel,
        frame: Bytes,
        done: PeerCallback,
    },
    /// Forwards a request to the controller.
    Forward { incarnation: Incarnation, to: NodeId, frame: Bytes, done: ForwardCallback },
    /// Ends the process because a log directory went offline.
    Failed { incarnation: Incarnation },
    /// Starts an operation on the bucket.
    Bucket(Call),
    /// Sends a version of a table to another catalog.
    Publish(PublishCall),
    /// Sends a request to the source of a link.
    Source(SourceCall),
    /// Responds to a request.
    Reply { request: u64, reply: Reply },
    /// Reports the node's new metadata image.
    Image {
        incarnation: Incarnation,
        image: Arc<MetadataImage>,
        changed: Vec<PartitionUpdate>,
        deleted: Vec<TopicId>,
    },
}

/// The queue of effects, shared by all nodes.
#[derive(Clone, Default)]
pub(super) struct Effects(Arc<Mutex<Vec<Effect>>>);

impl Effects {
    pub(super) fn push(&self, effect: Effect) {
        self.0.lock().push(effect);
    }

    pub(super) fn take(&self) -> Vec<Effect> {
        std::mem::take(&mut *self.0.lock())
    }

    pub(super) fn due(&self, incarnation: Incarnation, task: Task, at_ms: u64) {
        self.push(Effect::Due { incarnation, task, at_ms });
    }

    /// Creates the responder for a request. Dropping it without responding closes the connection.
    pub(super) fn responder(&self, request: u64) -> Responder {
        let mut waiting = ResponseGuard { effects: self.clone(), request, has_responded: false };
        Box::new(move |reply| {
            waiting.has_responded = true;
            waiting.effects.push(Effect::Reply { request, reply });
        })
    }
}

struct ResponseGuard {
    effects: Effects,
    request: u64,
    has_responded: bool,
}

impl Drop for ResponseGuard {
    fn drop(&mut self) {
        if !self.has_responded {
            let reply = Reply::Close("the request was dropped".to_owned());
            self.effects.push(Effect::Reply { request: self.request, reply });
        }
    }
}

/// Which Raft connections are currently up. All nodes share this table.
#[derive(Clone)]
pub(super) struct PeersUp(Arc<Mutex<Vec<Vec<bool>>>>);

impl PeersUp {
    pub(super) fn new(node_count: usize) -> Self {
        Self(Arc::new(Mutex::new(vec![vec![true; node_count]; node_count])))
    }

    pub(super) fn set(&self, from: usize, to: usize, is_up: bool) {
        self.0.lock()[from][to] = is_up;
    }

    pub(super) fn is_up(&self, from: usize, to: usize) -> bool {
        self.0.lock()[from].get(to).copied().unwrap_or(false)
    }
}

/// The index of a node in the world's node list.
pub(super) fn position(node: NodeId) -> usize {
    usize::try_from(node.get()).unwrap_or(1).saturating_sub(1)
}

/// The id of the node at an index.
pub(super) fn node_id(position: usize) -> NodeId {
    NodeId(i32::try_from(position).unwrap_or(0).saturating_add(1))
}

/// A node's Raft transport.
pub(super) struct Outbox {
    pub(super) incarnation: Incarnation,
    pub(super) up: PeersUp,
    pub(super) effects: Effects,
}

impl Transport for Outbox {
    fn send(&mut self, to: NodeId, message: PeerMessage) -> Result<(), Dropped> {
        if !self.up.is_up(self.incarnation.node, position(to)) {
            return Err(Dropped);
        }
        self.effects.push(Effect::Raft { incarnation: self.incarnation, to, message });
        Ok(())
    }
}

/// A node's connections to other brokers and to the controller.
pub(super) struct Channels {
    pub(super) incarnation: Incarnation,
    pub(super) effects: Effects,
}

impl PeerClient for Channels {
    fn call(
        &self,
        to: NodeId,
        channel: PeerChannel,
        (host, _port): (String, u16),
        frame: Bytes,
        done: PeerCallback,
    ) {
        self.effects.push(Effect::Fetch { incarnation: self.incarnation, to, host, channel, frame, done });
    }
}

impl ControllerChannel for Channels {
    fn forward(&self, to: NodeId, frame: Bytes, done: ForwardCallback) {
        self.effects.push(Effect::Forward { incarnation: self.incarnation, to, frame, done });
    }
}

/// The metadata log given to a broker. Each request to it schedules the Raft task.
pub(super) struct Metadata {
    pub(super) handle: RaftHandle,
    pub(super) bug: Option<PlantedBug>,
    pub(super) incarnation: Incarnation,
    pub(super) effects: Effects,
}

impl Metadata {
    fn wake(&self) {
        self.effects.due(self.incarnation, Task::Raft, 0);
    }
}

impl MetadataLog for Metadata {
    fn propose(&self, mut batch: CommandBatch, done: ProposalDone) {
        if self.bug == Some(PlantedBug::ReuseIdsAfterFailover) {
            disguise_failover(&mut batch);
        }
        self.handle.propose(batch, done);
        self.wake();
    }

    fn propose_as_leader(&self, term: Term, batch: CommandBatch, done: ProposalDone) {
        self.handle.propose_as_leader(term, batch, done);
        self.wake();
    }

    fn barrier(&self, done: BarrierDone) {
        self.handle.barrier(done);
        self.wake();
    }

    fn set_broker_incarnation(&self, incarnation: u128) {
        self.handle.set_broker_incarnation(incarnation);
        self.wake();
    }

    // With the trait's default, an isolated broker would consider itself the leader forever (ADR 13).
    fn contact_until(&self) -> MonotonicMs {
        self.handle.contact_until()
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.handle.image()
    }

    /// Reports each image to the world before the broker receives it.
    fn subscribe(&self, listener: MetadataListener) {
        let (incarnation, effects) = (self.incarnation, self.effects.clone());
        self.handle.subscribe(Box::new(move |image, delta| {
            let changed = delta.partitions_changed.iter();
            let changed =
                changed.map(|change| (change.topic_id, change.partition, Arc::clone(&change.new))).collect();
            let deleted = delta.topics_deleted.iter().map(|topic| topic.id).collect();
            effects.push(Effect::Image { incarnation, image: Arc::clone(image), changed, deleted });
            listener(image, delta);
        }));
    }

    fn unheard_brokers(&self) -> BTreeSet<NodeId> {
        self.handle.unheard_brokers()
    }

    fn report_paths(&self, delays: Vec<PathDelay>) {
        self.handle.report_paths(delays);
        self.wake();
    }

    fn path_reports(&self) -> PathReports {
        self.handle.path_reports()
    }

    fn quorum(&self) -> QuorumState {
        self.handle.quorum()
    }

    fn change_quorum(&self, term: Term, change: QuorumChange, done: QuorumChangeDone) {
        self.handle.change_quorum(term, change, done);
        self.wake();
    }
}
