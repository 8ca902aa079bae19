//! The queue between the Raft thread and the apply thread (ADR 31).
//!
//! The Raft thread publishes each image and adds its delta to this queue. The apply thread takes all queued deltas as
//! one, applies them to partitions, fetchers and coordinators, and then runs the queued callbacks of proposals and
//! barriers. So a request that is completed by a callback sees the effect of its proposal, and the Raft thread never
//! waits for a partition.
//!
//! [`MetadataLog::image`] is always the newest image, and may be many entries ahead of the partitions.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_metadata::{
    BarrierDone, CommandBatch, ConfigResource, Delta, MetadataImage, MetadataListener, MetadataLog,
    PartitionChange, PartitionKey, PathDelay, PathReports, ProposalDone, ProposeError, QuorumChange,
    QuorumChangeDone, QuorumState, TopicImage,
};
use chronik_types::{MonotonicMs, NodeId, PartitionIndex, Term, TopicId};
use parking_lot::Mutex;

/// With this many callbacks queued, new proposals and barriers fail with [`ProposeError::Busy`]. It is more than the
/// metadata log has in flight, so only an apply thread that hangs reaches it.
const CALLBACKS_QUEUED_MAX: usize = 32_768;

type Callback = Box<dyn FnOnce() + Send>;

/// The changes of one or more consecutive entries of the metadata log.
pub(crate) struct MetadataChanges {
    /// The image after the last entry.
    pub(crate) image: Arc<MetadataImage>,
    /// The merged deltas, without members. A partition's `old` state has this node as a replica if
    /// any state before the last one had.
    pub(crate) delta: Delta,
    /// Whether the effective broker configs have changed.
    pub(crate) broker_configs_changed: bool,
}

/// Merged deltas. Each partition appears once, so their size is bounded by that of the metadata.
#[derive(Default)]
struct MergedDeltas {
    /// `None` while nothing is merged.
    image: Option<Arc<MetadataImage>>,
    topics_created: BTreeMap<TopicId, Arc<TopicImage>>,
    topics_deleted: Vec<Arc<TopicImage>>,
    partitions: BTreeMap<TopicId, BTreeMap<PartitionIndex, PartitionChange>>,
    configs: BTreeSet<ConfigResource>,
    brokers: BTreeSet<NodeId>,
    heads: BTreeSet<PartitionKey>,
    broker_configs_changed: bool,
}

impl MergedDeltas {
    fn add(&mut self, node: NodeId, image: &Arc<MetadataImage>, delta: &Delta) {
        self.image = Some(Arc::clone(image));
        for topic in &delta.topics_deleted {
            self.partitions.remove(&topic.id);
            self.topics_created.remove(&topic.id);
            self.topics_deleted.push(Arc::clone(topic));
        }
        self.topics_created.extend(delta.topics_created.iter().map(|topic| (topic.id, Arc::clone(topic))));
        for change in &delta.partitions_changed {
            match self.partitions.entry(change.topic_id).or_default().entry(change.partition) {
                Entry::Vacant(entry) => drop(entry.insert(change.clone())),
                Entry::Occupied(mut entry) => {
                    let merged = entry.get_mut();
                    if !merged.old.as_ref().is_some_and(|old| old.replicas.contains(&node)) {
                        merged.old.clone_from(&change.old);
                    }
                    merged.new = Arc::clone(&change.new);
                }
            }
        }
        self.configs.extend(delta.configs_changed.iter().cloned());
        self.brokers.extend(&delta.brokers_changed);
        self.heads.extend(&delta.heads_changed);
    }

    fn finish(self) -> Option<MetadataChanges> {
        Some(MetadataChanges {
            image: self.image?,
            delta: Delta {
                topics_created: self.topics_created.into_values().collect(),
                topics_deleted: self.topics_deleted,
                partitions_changed: self.partitions.into_values().flat_map(BTreeMap::into_values).collect(),
                configs_changed: self.configs.into_iter().collect(),
                brokers_changed: self.brokers.into_iter().collect(),
                heads_changed: self.heads.into_iter().collect(),
                ..Delta::default()
            },
            broker_configs_changed: self.broker_configs_changed,
        })
    }
}

#[derive(Default)]
struct Queued {
    deltas: MergedDeltas,
    callbacks: Vec<Callback>,
    is_draining: bool,
    is_closed: bool,
}

struct Shared {
    queued: Mutex<Queued>,
    wake: Box<dyn Fn() + Send + Sync>,
}

/// The metadata log as the broker uses it: callbacks run on the apply thread, after the changes that precede them. The
/// listener still runs on the Raft thread.
pub struct MetadataQueue {
    log: Arc<dyn MetadataLog>,
    shared: Arc<Shared>,
}

impl MetadataQueue {
    /// Wraps `log`. `wake` is called, from any thread, when the apply thread has work.
    pub fn new(log: Arc<dyn MetadataLog>, wake: Box<dyn Fn() + Send + Sync>) -> Self {
        Self { log, shared: Arc::new(Shared { queued: Mutex::default(), wake }) }
    }

    /// Drops the queued callbacks and all later ones. They refer to the broker, which refers to this queue.
    pub fn close(&self) {
        let callbacks = {
            let mut queued = self.shared.queued.lock();
            queued.is_closed = true;
            std::mem::take(&mut queued.callbacks)
        };
        drop(callbacks);
    }

    /// Queues the delta of one entry. `node` is this node.
    pub(crate) fn push(
        &self,
        node: NodeId,
        image: &Arc<MetadataImage>,
        delta: &Delta,
        broker_configs_changed: bool,
    ) {
        if delta.is_empty() && !broker_configs_changed {
            return;
        }
        {
            let mut queued = self.shared.queued.lock();
            queued.deltas.add(node, image, delta);
            queued.deltas.broker_configs_changed |= broker_configs_changed;
        }
        (self.shared.wake)();
    }

    /// Applies the queued changes and runs the queued callbacks until none are left, unless another call does so
    /// already.
    pub(crate) fn drain(&self, apply: impl Fn(&MetadataChanges)) {
        let mut queued = self.shared.queued.lock();
        if std::mem::replace(&mut queued.is_draining, true) {
            return;
        }
        while queued.deltas.image.is_some() || !queued.callbacks.is_empty() {
            let (deltas, callbacks) =
                (std::mem::take(&mut queued.deltas), std::mem::take(&mut queued.callbacks));
            drop(queued);
            if let Some(changes) = deltas.finish() {
                apply(&changes);
            }
            for callback in callbacks {
                callback();
            }
            queued = self.shared.queued.lock();
        }
        queued.is_draining = false;
    }

    /// Passes `submit` a callback that queues `done`, or fails `done` if the queue is full.
    fn submit<T: Send + 'static>(&self, done: Done<T>, submit: impl FnOnce(Done<T>)) {
        if CALLBACKS_QUEUED_MAX <= self.shared.queued.lock().callbacks.len() {
            return done(Err(ProposeError::Busy));
        }
        let shared = Arc::clone(&self.shared);
        submit(Box::new(move |outcome| {
            let mut queued = shared.queued.lock();
            if queued.is_closed {
                drop(queued);
                return;
            }
            queued.callbacks.push(Box::new(move || done(outcome)));
            drop(queued);
            (shared.wake)();
        }));
    }
}

type Done<T> = Box<dyn FnOnce(Result<T, ProposeError>) + Send>;

impl MetadataLog for MetadataQueue {
    fn propose(&self, batch: CommandBatch, done: ProposalDone) {
        self.submit(done, |done| self.log.propose(batch, done));
    }

    fn propose_as_leader(&self, term: Term, batch: CommandBatch, done: ProposalDone) {
        self.submit(done, |done| self.log.propose_as_leader(term, batch, done));
    }

    fn barrier(&self, done: BarrierDone) {
        self.submit(done, |done| self.log.barrier(done));
    }

    fn set_broker_incarnation(&self, incarnation: u128) {
        self.log.set_broker_incarnation(incarnation);
    }

    fn unheard_brokers(&self) -> BTreeSet<NodeId> {
        self.log.unheard_brokers()
    }

    fn report_paths(&self, delays: Vec<PathDelay>) {
        self.log.report_paths(delays);
    }

    fn path_reports(&self) -> PathReports {
        self.log.path_reports()
    }

    fn contact_until(&self) -> MonotonicMs {
        self.log.contact_until()
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.log.image()
    }

    fn subscribe(&self, listener: MetadataListener) {
        self.log.subscribe(listener);
    }

    fn quorum(&self) -> QuorumState {
        self.log.quorum()
    }

    // A change of the quorum concerns no partition, so its callback is not queued.
    fn change_quorum(&self, term: Term, change: QuorumChange, done: QuorumChangeDone) {
        self.log.change_quorum(term, change, done);
    }
}
