//! The share coordinator, for the partitions of `__share_group_state` that this broker leads, and the client through
//! which partition leaders and group coordinators reach all share coordinators.

mod client;
pub(crate) mod messages;

use std::sync::{Arc, OnceLock};

use chronik_coordinator::{
    Prune, RequestId, ShareCoordinator, ShareCoordinatorConfig, SharedCatalog, StateResult,
};
use chronik_metadata::{Delta, MetadataImage};
use chronik_share::{SharePartitionId, ShareState, StateRequest};
use chronik_types::{Now, PartitionIndex};

use crate::coordination::{ActionRunner, Shard, Shards};
use crate::partitions::Partitions;
use crate::peer::SHARE_STATE_CHANNELS;
use crate::peer::requests::{Peers, Queues};

use client::Call;

/// The state of share partitions.
pub struct ShareStates {
    partitions: Arc<Partitions>,
    shards: Shards<ShareCoordinator>,
    peers: Arc<Peers>,
    /// The calls for other brokers. Each share partition and group has at most one, and each has a deadline.
    queues: Queues<Call, SHARE_STATE_CHANNELS>,
    /// Creates `__share_group_state`.
    create_topic: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// Deletes the records that a coordinator no longer needs.
struct Pruner;

impl ActionRunner<ShareCoordinator> for Pruner {
    fn run(&self, now: Now, shard: &Arc<Shard<ShareCoordinator>>, Prune(before): Prune) {
        // The next prune repeats a failed one.
        if let Some(partition) = shard.partition(now).filter(|it| it.log().log_start_offset() < before) {
            partition.trim(before, "the share coordinator".into(), Box::new(|_| ()));
        }
    }
}

impl ShareStates {
    /// Creates the component, with no shards yet.
    pub(crate) fn new(partitions: &Arc<Partitions>, peers: Arc<Peers>, catalog: SharedCatalog) -> Arc<Self> {
        let config =
            ShareCoordinatorConfig { settings: Arc::clone(&partitions.cluster.config.settings), catalog };
        Arc::new(Self {
            partitions: Arc::clone(partitions),
            shards: Shards::new(Arc::downgrade(partitions), config, Arc::new(Pruner)),
            peers,
            queues: Queues::default(),
            create_topic: OnceLock::new(),
        })
    }

    /// Sets the function that starts the creation of the topic. Only the first call has an effect.
    pub(crate) fn set_topic_creator(&self, create_topic: Box<dyn Fn() + Send + Sync>) {
        self.create_topic.get_or_init(|| create_topic);
    }

    /// Records the topics that an entry deletes, so that their state is deleted. Called on the Raft thread.
    pub(crate) fn record_topic_changes(&self, image: &MetadataImage, delta: &Delta) {
        self.shards.record_deletions(&self.partitions.cluster, image, delta);
    }

    /// Applies a metadata change.
    pub(crate) fn apply(&self, delta: &Delta) {
        self.shards.apply(&self.partitions, delta);
    }

    /// Unloads the shards that may have a new coordinator now that the quorum lease has expired.
    pub(crate) fn on_lease_lost(&self, now: Now) {
        self.shards.on_lease_lost(now, &self.partitions);
    }

    /// Starts loading all shards that this broker leads, so that they are pruned without waiting for a request.
    pub(crate) fn load(&self, now: Now) {
        self.shards.all_led(&self.partitions, now);
    }

    /// The stored states, without their batches, of the share partitions that this broker coordinates. The most recently
    /// updated come first.
    pub fn summaries(&self) -> Vec<(SharePartitionId, ShareState)> {
        let now = self.partitions.cluster.clock.now();
        let mut summaries: Vec<_> =
            self.shards.all().iter().flat_map(|shard| shard.read(now, ShareCoordinator::summaries)).collect();
        summaries.sort_by_key(|(.., updated_at)| std::cmp::Reverse(*updated_at));
        summaries.into_iter().map(|(id, state, _)| (id, state)).collect()
    }

    /// The shard of a partition of `__share_group_state`, if this broker leads it.
    pub(crate) fn shard_at(&self, now: Now, index: PartitionIndex) -> Option<Arc<Shard<ShareCoordinator>>> {
        self.shards.of_partition(&self.partitions, now, index).ok()
    }

    /// Passes a request to this broker's coordinator. `done` gets `NOT_COORDINATOR` if that is on another broker.
    pub(crate) fn handle(
        &self,
        now: Now,
        id: &SharePartitionId,
        request: &StateRequest,
        done: impl FnOnce(StateResult) + Send + 'static,
    ) {
        let request_id = RequestId(self.partitions.cluster.next_parked_id());
        let shard = self.shards.coordinating(&self.partitions, now, &id.to_string());
        shard.submit(request_id, None, Box::new(done), |coordinator, now| {
            coordinator.handle(now, request_id, id, request)
        });
    }
}
