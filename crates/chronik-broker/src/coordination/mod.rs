//! The coordinator runtime: one [`Shard`] for each partition of an internal topic that this broker leads.
//!
//! [`Shards`] holds the shards of one topic, such as `__consumer_offsets`. A [`Coordinator`] implements the state
//! machine, and this module connects it to the log, timers and client connections.
//!
//! A shard belongs to one leader epoch. It is created when the metadata makes this broker the partition's leader, and
//! loaded from the log in the background. It is retired when the topic is deleted or the leader epoch changes. For
//! example, if this broker leads in epoch 3 and is elected again in epoch 5, the first shard fails its pending requests
//! with `NOT_COORDINATOR`, and a new shard reloads the log.

mod load;
mod loader;
mod outcomes;
mod shard;
mod topic_deletions;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use chronik_controller::OFFSETS_TOPIC;
use chronik_coordinator::{Coordinator, RequestContext as CoordinatorContext, RequestId, partition_for};
use chronik_metadata::{Delta, MetadataImage, PartitionImage};
use chronik_types::{ErrorCode, NodeId, Now, PartitionIndex, TopicId};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::context::RequestContext;
use crate::partition::Partition;
use crate::partitions::Partitions;

use loader::Loader;
use shard::ShardId;
pub(crate) use shard::{ResponseCallback, Shard};

/// Runs the actions of a coordinator other than writes to its log.
pub(crate) trait ActionRunner<C: Coordinator>: Send + Sync {
    /// Starts an action of `shard`, and later reports the outcome to its coordinator. Called with no lock held.
    fn run(&self, now: Now, shard: &Arc<Shard<C>>, action: C::ExternalAction);
}

/// Shards by partition, in a deterministic order.
type ByPartition<C> = BTreeMap<(TopicId, PartitionIndex), Arc<Shard<C>>>;

/// The shards of one internal topic.
pub(crate) struct Shards<C: Coordinator> {
    by_partition: ArcSwap<ByPartition<C>>,
    /// Held while shards are created and retired.
    changing: Mutex<()>,
    loader: Arc<Loader<C>>,
}

impl<C: Coordinator> Shards<C> {
    /// Creates an empty set of shards.
    pub(crate) fn new(
        partitions: Weak<Partitions>,
        config: C::Config,
        actions: Arc<dyn ActionRunner<C>>,
    ) -> Self {
        Self {
            by_partition: ArcSwap::default(),
            changing: Mutex::new(()),
            loader: Arc::new(Loader::new(partitions, config, actions)),
        }
    }

    /// Returns the current settings.
    pub(crate) fn config(&self) -> C::Config {
        self.loader.config()
    }

    /// Applies new settings to all current and future coordinators.
    pub(crate) fn set_config(&self, now: Now, config: &C::Config) {
        self.loader.set_config(config);
        for shard in self.all() {
            shard.set_config(now, config);
        }
    }

    /// Returns the broker that coordinates `key`, as far as this broker knows.
    pub(crate) fn leader(partitions: &Partitions, key: &str) -> Option<NodeId> {
        let image = partitions.cluster.metadata.image();
        let (topic_id, index) = partition_of_key::<C>(&image, key)?;
        partitions.cluster.known_leader(image.topic_by_id(topic_id)?.partition(index)?)
    }

    /// Returns the open partition that `key` hashes to.
    pub(crate) fn partition_of(partitions: &Partitions, key: &str) -> Option<Arc<Partition>> {
        let (topic_id, index) = partition_of_key::<C>(&partitions.cluster.metadata.image(), key)?;
        partitions.get(topic_id, index)
    }

    /// The shard of a partition, if there is one.
    pub(crate) fn get(&self, topic_id: TopicId, index: PartitionIndex) -> Option<Arc<Shard<C>>> {
        self.by_partition.load().get(&(topic_id, index)).cloned()
    }

    /// Returns all existing shards, in partition order.
    pub(crate) fn all(&self) -> Vec<Arc<Shard<C>>> {
        self.by_partition.load().values().cloned().collect()
    }

    fn remove(&self, key: (TopicId, PartitionIndex)) -> Option<Arc<Shard<C>>> {
        let shard = self.get(key.0, key.1)?;
        self.update(|shards| drop(shards.remove(&key)));
        Some(shard)
    }

    /// Replaces the map of shards, which requests read without a lock. Call it with `changing` held.
    fn update(&self, change: impl FnOnce(&mut ByPartition<C>)) {
        let mut shards = ByPartition::clone(&self.by_partition.load());
        change(&mut shards);
        self.by_partition.store(Arc::new(shards));
    }

    /// Returns the shard for `key`, a group id or transactional id. If this broker is not the coordinator, returns a
    /// placeholder that fails every request with `NOT_COORDINATOR` in that request's response format.
    pub(crate) fn coordinating(&self, partitions: &Partitions, now: Now, key: &str) -> Arc<Shard<C>> {
        self.find(partitions, now, key).unwrap_or_else(|error| {
            tracing::debug!(topic = C::TOPIC, key, %error, "this broker is not the coordinator for the key");
            self.placeholder(partitions)
        })
    }

    /// Returns a shard that fails every request with `NOT_COORDINATOR`.
    pub(crate) fn placeholder(&self, partitions: &Partitions) -> Arc<Shard<C>> {
        Arc::new(Shard::not_coordinator(partitions, &self.loader))
    }

    fn find(&self, partitions: &Partitions, now: Now, key: &str) -> Result<Arc<Shard<C>>, ErrorCode> {
        let image = partitions.cluster.metadata.image();
        let (topic_id, index) = partition_of_key::<C>(&image, key).ok_or(ErrorCode::NotCoordinator)?;
        let topic = image.topic_by_id(topic_id).ok_or(ErrorCode::NotCoordinator)?;
        let partition = topic.partition(index).ok_or(ErrorCode::NotCoordinator)?;
        self.led(partitions, now, topic_id, index, partition)
    }

    /// The shard of a partition that this broker leads.
    pub(crate) fn of_partition(
        &self,
        partitions: &Partitions,
        now: Now,
        index: PartitionIndex,
    ) -> Result<Arc<Shard<C>>, ErrorCode> {
        let image = partitions.cluster.metadata.image();
        let topic = image.topic(C::TOPIC).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        self.led(partitions, now, topic.id, index, partition)
    }

    /// The shards of all partitions that this broker leads, loaded or not.
    pub(crate) fn all_led(&self, partitions: &Partitions, now: Now) -> Vec<Arc<Shard<C>>> {
        let image = partitions.cluster.metadata.image();
        let Some(topic) = image.topic(C::TOPIC) else { return Vec::new() };
        topic
            .partitions()
            .filter_map(|(index, partition)| self.led(partitions, now, topic.id, index, partition).ok())
            .collect()
    }

    /// Returns whether this broker leads a partition of the topic according to its image, but may have been deposed
    /// because its quorum lease has expired.
    pub(crate) fn may_be_deposed(partitions: &Partitions) -> bool {
        let image = partitions.cluster.metadata.image();
        let all = image.topic(C::TOPIC).into_iter().flat_map(|topic| topic.partitions());
        let mut led = all.filter(|(_, partition)| partition.leader == Some(partitions.cluster.node_id()));
        led.any(|(_, partition)| partitions.cluster.known_leader(partition).is_none())
    }

    /// Returns the shard of a partition that this broker leads, and prioritizes its load if it is still loading.
    fn led(
        &self,
        partitions: &Partitions,
        now: Now,
        topic_id: TopicId,
        index: PartitionIndex,
        partition: &PartitionImage,
    ) -> Result<Arc<Shard<C>>, ErrorCode> {
        let has_lease = partitions.cluster.known_leader(partition) == Some(partitions.cluster.node_id());
        if !has_lease && !serves_without_lease::<C>(partitions, now, (topic_id, index)) {
            return Err(ErrorCode::NotCoordinator);
        }
        let shard = match self.get(topic_id, index) {
            Some(shard) if partition.leader_epoch <= shard.leader_epoch() => shard,
            // The image is newer than the last change that `apply` has seen.
            Some(_) | None => {
                self.follow_image(partitions, now, topic_id, index).ok_or(ErrorCode::NotCoordinator)?
            }
        };
        if shard.is_loading(now) {
            self.loader.prioritize(partitions, &shard);
        }
        Ok(shard)
    }

    /// Applies a metadata change: creates and retires shards as leaders change, and passes topic deletions to the
    /// coordinators.
    pub(crate) fn apply(&self, partitions: &Partitions, delta: &Delta) {
        let now = partitions.cluster.clock.now();
        for topic in delta.topics_deleted.iter().filter(|topic| &*topic.name == C::TOPIC) {
            self.retire_where(now, |(topic_id, _)| topic_id == topic.id);
        }
        for change in delta.partitions_changed.iter().filter(|change| &*change.topic == C::TOPIC) {
            self.follow_image(partitions, now, change.topic_id, change.partition);
        }
        for shard_id in self.loader.deletions.shard_ids() {
            let shard = self.follow_image(partitions, now, shard_id.topic_id, shard_id.index);
            match shard.filter(|shard| shard.leader_epoch() == shard_id.leader_epoch) {
                Some(shard) => shard.flush_deletions(),
                // Another coordinator may have stored offsets for a new topic of the same name since.
                None => drop(self.loader.deletions.take(shard_id)),
            }
        }
    }

    /// Records the topics that an entry deletes for the shards that this broker leads in `image`. Called on the Raft
    /// thread, so it takes no lock that is held during IO.
    pub(crate) fn record_deletions(&self, cluster: &Cluster, image: &MetadataImage, delta: &Delta) {
        // A snapshot may delete a topic and create another with the same name. The coordinators' state under that name
        // then belongs to the new topic.
        let gone = delta.topics_deleted.iter().filter(|topic| image.topic(&topic.name).is_none());
        let names: BTreeSet<String> = gone.map(|topic| topic.name.to_string()).collect();
        // Entries from before this incarnation's registration applied to an earlier incarnation's coordinators.
        if names.is_empty() || cluster.epoch_in(image).is_none() {
            return;
        }
        let Some(topic) = image.topic(C::TOPIC) else { return };
        for (index, state) in topic.partitions().filter(|(_, state)| state.leader == Some(cluster.node_id()))
        {
            let shard_id = ShardId { topic_id: topic.id, index, leader_epoch: state.leader_epoch };
            self.loader.deletions.add(shard_id, &names);
        }
    }

    /// Retires the shards of replicated partitions, which may have a new leader now that the quorum lease has expired.
    pub(crate) fn on_lease_lost(&self, now: Now, partitions: &Partitions) {
        let image = partitions.cluster.metadata.image();
        self.retire_where(now, |(topic_id, index)| {
            let partition = image.topic_by_id(topic_id).and_then(|topic| topic.partition(index));
            partition.is_some_and(|partition| partition.replicas.len() > 1)
                && !serves_without_lease::<C>(partitions, now, (topic_id, index))
        });
    }

    fn retire_where(&self, now: Now, is_over: impl Fn((TopicId, PartitionIndex)) -> bool) {
        let changing = self.changing.lock();
        let keys: Vec<_> = self.by_partition.load().keys().copied().filter(|key| is_over(*key)).collect();
        let rejections: Vec<_> =
            keys.into_iter().filter_map(|key| self.remove(key)).map(Shard::retire).collect();
        drop(changing);
        for refuse in rejections {
            refuse(now);
        }
    }

    /// Creates or retires one partition's shard to match the current image. Returns the shard if this broker leads.
    fn follow_image(
        &self,
        partitions: &Partitions,
        now: Now,
        topic_id: TopicId,
        index: PartitionIndex,
    ) -> Option<Arc<Shard<C>>> {
        // Read the image under the lock, so that the later of two threads acts on the later image.
        let changing = self.changing.lock();
        let image = partitions.cluster.metadata.image();
        let key = (topic_id, index);
        let led = image
            .topic_by_id(topic_id)
            .and_then(|topic| topic.partition(index))
            .filter(|partition| partition.leader == Some(partitions.cluster.node_id()));
        let current = self.get(topic_id, index);
        if let (Some(partition), Some(shard)) = (led, &current)
            && partition.leader_epoch <= shard.leader_epoch()
        {
            return current;
        }
        let refuse = current.map(Shard::retire);
        let next = led.map(|partition| {
            let shard_id = ShardId { topic_id, index, leader_epoch: partition.leader_epoch };
            Arc::new(Shard::new(partitions, &self.loader, shard_id))
        });
        if let Some(shard) = &next {
            self.update(|shards| drop(shards.insert(key, Arc::clone(shard))));
            self.loader.load(partitions, now, Arc::clone(shard));
        } else {
            self.remove(key);
        }
        drop(changing);
        if let Some(refuse) = refuse {
            refuse(now);
        }
        next
    }

    /// Prioritizes the unstarted load of a key's shard, as a request does, and calls `interleaved` in the middle of
    /// that.
    #[cfg(test)]
    pub(crate) fn prioritize_around(&self, partitions: &Partitions, key: &str, interleaved: impl FnOnce()) {
        let (topic_id, index) =
            partition_of_key::<C>(&partitions.cluster.metadata.image(), key).expect("the topic exists");
        let shard = self.get(topic_id, index).expect("this broker leads the partition");
        self.loader.prioritize_around(partitions, &shard, interleaved);
    }
}

/// Whether a shard continues without the quorum lease. Only those of groups do (ADR 98).
fn serves_without_lease<C: Coordinator>(
    partitions: &Partitions,
    now: Now,
    (topic_id, index): (TopicId, PartitionIndex),
) -> bool {
    C::TOPIC == OFFSETS_TOPIC
        && partitions.get(topic_id, index).is_some_and(|it| it.serves_without_lease(now.monotonic))
}

/// Builds the request context that a coordinator needs.
pub(crate) fn coordinator_context(cluster: &Cluster, context: &RequestContext) -> CoordinatorContext {
    CoordinatorContext {
        request_id: RequestId(cluster.next_parked_id()),
        api_version: context.version(),
        client_id: context.header.client_id.as_deref().unwrap_or_default().to_owned(),
        client_host: format!("/{}", context.connection.peer.ip().to_canonical()),
        connection: context.connection.id.0,
    }
}

/// Returns the partition that `key` hashes to.
fn partition_of_key<C: Coordinator>(image: &MetadataImage, key: &str) -> Option<(TopicId, PartitionIndex)> {
    let topic = image.topic(C::TOPIC)?;
    let partition_count = i32::try_from(topic.partition_count()).unwrap_or(i32::MAX);
    partition_for(key, partition_count).map(|index| (topic.id, PartitionIndex(index)))
}
