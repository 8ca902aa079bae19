//! The partitions that this broker serves.
//!
//! The metadata image defines which partitions exist. Each is opened on first use, so that thousands of idle partitions
//! cost only their entries in the image.

mod metadata_queue;
mod removal;
mod set_aside;
mod strays;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use chronik_log::{DirRules, Log, LogConfig, LogError, LogManager, wait_for_lock};
use chronik_metadata::{
    ConfigResource, Delta, MetadataImage, PARITY_FORMAT, PartitionChange, PartitionImage, PartitionKey,
    STANDING_FORMAT, TopicImage,
};
use chronik_replication::{FetchPosition, LeaderSettings};
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, Now, Offset, PartitionIndex, TopicId, TopicPartition};
use parking_lot::{Mutex, ReentrantMutex, ReentrantMutexGuard};
use rpds::HashTrieMapSync;

use crate::cluster::Cluster;
use crate::config::{COPY_DIR, log_format, topic_log_config};
use crate::deleted_topics::DeletedTopics;
use crate::first_batches::FirstBatches;
use crate::partition::{
    Check, IsrBatcher, LeaderContext, Partition, PartitionServices, RoleChangeError, Worklists, position_in,
    remote_bounds,
};

pub use metadata_queue::MetadataQueue;
pub(crate) use set_aside::{BucketCheck, set_aside_topic};

const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

/// A leader stops waiting for a follower that has sent no fetch for this many probe intervals, if its ISR can spare it.
const SILENT_PROBE_INTERVALS: u64 = 10;

/// The logs that the metadata has removed from this broker, and that may still exist.
#[derive(Default)]
struct Removals {
    /// Deleted topics whose logs are not removed yet.
    deleted_topics: BTreeSet<TopicId>,
    /// Whether the image has caught up with the cluster, so that a topic missing from it no longer exists.
    is_image_current: bool,
    /// The partitions that were reassigned away from this broker before the image caught up.
    reassigned: BTreeSet<(TopicId, PartitionIndex)>,
    /// The topics whose deletion was replayed at startup, or arrived while the logs were being recovered.
    missed_deletions: BTreeSet<TopicId>,
    /// The logs whose cleanup waits for their recovery.
    unrecovered: BTreeSet<TopicPartition>,
}

/// Each request looks up its partitions here. Topic ids are random, so no client can choose colliding keys.
type OpenPartitions = HashTrieMapSync<(TopicId, PartitionIndex), Arc<Partition>, foldhash::fast::FixedState>;

/// The open partitions of this broker.
pub struct Partitions {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) logs: Arc<LogManager>,
    pub(crate) deleted_topics: DeletedTopics,
    removals: Mutex<Removals>,
    removal_queue: removal::RemovalQueue,
    set_aside_jobs: set_aside::SetAsideJobs,
    /// The partitions whose role changes the apply thread has to try again.
    postponed: Mutex<BTreeSet<(TopicId, PartitionIndex)>>,
    services: Arc<PartitionServices>,
    /// Requests read this without a lock. It is replaced under `changing`.
    open: ArcSwap<OpenPartitions>,
    /// Held while a partition is opened or closed, so that no partition of a just-deleted topic is opened.
    /// Role changes do not take it. It is reentrant.
    changing: ReentrantMutex<()>,
    /// The traffic of closed partitions, so that the broker's totals never decrease.
    closed_traffic: Mutex<traffic::ClosedTraffic>,
}

impl Partitions {
    pub(crate) fn new(cluster: Arc<Cluster>, logs: Arc<LogManager>) -> Self {
        let timers_of = Arc::downgrade(&cluster);
        let isr_batcher = Arc::new(IsrBatcher::new(
            Arc::clone(&cluster.metadata),
            Arc::clone(&cluster.clock),
            Box::new(move |deadline, target| {
                if let Some(cluster) = timers_of.upgrade() {
                    cluster.timers.arm(deadline, target);
                }
            }),
        ));
        let services = Arc::new(PartitionServices {
            fetch_window_ms: cluster.fetch_silence_ms(cluster.config.quorum_lease_ms),
            is_lease_required: cluster.config.quorum_lease_required,
            failures: crate::partition::LogFailures::default(),
            isr_batcher,
            first_batches: FirstBatches::default(),
            worklists: Worklists::default(),
            node_id: cluster.node_id(),
            metadata: Arc::clone(&cluster.metadata),
            flush_queue: Arc::clone(logs.flush_queue()),
            clock: Arc::clone(&cluster.clock),
        });
        Self {
            cluster,
            logs,
            deleted_topics: DeletedTopics::default(),
            removals: Mutex::default(),
            removal_queue: removal::RemovalQueue::default(),
            set_aside_jobs: set_aside::SetAsideJobs::default(),
            postponed: Mutex::default(),
            services,
            open: ArcSwap::default(),
            changing: ReentrantMutex::new(()),
            closed_traffic: Mutex::default(),
        }
    }

    pub(crate) fn first_batches(&self) -> &FirstBatches {
        &self.services.first_batches
    }

    fn lock_changing(&self) -> ReentrantMutexGuard<'_, ()> {
        self.changing.try_lock().unwrap_or_else(|| wait_for_lock(|| self.changing.lock()))
    }

    pub(crate) fn get(&self, topic_id: TopicId, index: PartitionIndex) -> Option<Arc<Partition>> {
        self.open.load().get(&(topic_id, index)).cloned()
    }

    /// Returns a partition's log if this broker has one, without opening the partition.
    pub(crate) fn log_of(&self, image: &MetadataImage, key: PartitionKey) -> Option<Arc<Log>> {
        let topic = Arc::clone(&image.topic_by_id(key.topic_id)?.name);
        let log = self.logs.get(&TopicPartition { topic, partition: key.index });
        log.filter(|log| [key.topic_id, TopicId::ZERO].contains(&log.topic_id()))
    }

    /// Records which logs an entry removes from this broker. Called on the Raft thread, so it takes no lock that is
    /// held during IO.
    pub(crate) fn record_removals(&self, delta: &Delta) {
        let mut removals = self.removals.lock();
        removals.deleted_topics.extend(delta.topics_deleted.iter().map(|topic| topic.id));
        if !removals.is_image_current && !self.cluster.config.recovers_quorum {
            let reassigned = delta.partitions_changed.iter().filter(|change| self.is_reassigned_away(change));
            removals.reassigned.extend(reassigned.map(|change| (change.topic_id, change.partition)));
        }
    }

    /// Records deleted topics that no delta reports, for [`clean_up_stray_logs`](Self::clean_up_stray_logs).
    pub(crate) fn record_missed_deletions(&self, topics: Vec<TopicId>) {
        if !self.cluster.config.recovers_quorum {
            self.removals.lock().missed_deletions.extend(topics);
        }
    }

    fn is_reassigned_away(&self, change: &PartitionChange) -> bool {
        let holds = |state: &PartitionImage| state.replicas.contains(&self.cluster.node_id());
        change.old.as_deref().is_some_and(holds) && !holds(&change.new)
    }

    /// Updates the partitions in `delta` to the newest image. `all_configs` means that broker configs changed too.
    /// Returns the topic configs that it has resolved. Called on the apply thread.
    pub(crate) fn apply(&self, delta: &Delta, all_configs: bool) -> BTreeMap<TopicId, Arc<LogConfig>> {
        self.await_removal_of_returning(delta);
        // Wait for any partition that is being opened with an older image, so that it is in `open`.
        drop(self.lock_changing());
        let image = self.cluster.metadata.image();
        // Update logs too, because a recovered log may have no open partition yet.
        let configs = if all_configs {
            self.update_configs(&image, image.topics())
        } else {
            let changed = delta.configs_changed.iter().filter_map(|resource| match resource {
                ConfigResource::Topic(name) => image.topic(name),
                ConfigResource::Broker(_)
                | ConfigResource::BrokerDefault
                | ConfigResource::ClientMetrics(_)
                | ConfigResource::Group(_) => None,
            });
            self.update_configs(&image, changed)
        };
        for change in &delta.partitions_changed {
            if let Some(partition) = self.get(change.topic_id, change.partition) {
                self.update_role_or_postpone(&partition);
            }
        }
        for key in &delta.heads_changed {
            if let Some(log) = self.log_of(&image, *key) {
                log.set_remote_bounds(remote_bounds(&image, *key), image.applied_index());
            }
        }
        let is_own = delta.brokers_changed.contains(&self.cluster.node_id());
        if !delta.brokers_changed.is_empty() {
            for partition in self.open_partitions() {
                if is_own {
                    // This broker may lead once it is registered.
                    self.update_role_or_postpone(&partition);
                } else if partition.leads_followers() {
                    let image = self.cluster.metadata.image();
                    partition.membership_changed(
                        self.cluster.clock.now(),
                        &self.leader_context(&image, &partition),
                    );
                }
            }
        }
        configs
    }

    /// Whether the apply thread has role changes to try again.
    pub(crate) fn has_postponed(&self) -> bool {
        !self.postponed.lock().is_empty()
    }

    /// Tries the postponed role changes again. Called on the apply thread.
    pub(crate) fn retry_postponed(&self) {
        let postponed = std::mem::take(&mut *self.postponed.lock());
        for partition in postponed.into_iter().filter_map(|(topic_id, index)| self.get(topic_id, index)) {
            self.update_role_or_postpone(&partition);
        }
    }

    fn update_role_or_postpone(&self, partition: &Arc<Partition>) {
        if !self.refresh_role(self.cluster.clock.now(), partition) {
            self.postponed.lock().insert((partition.topic_id, partition.index));
        }
    }

    /// Returns all open partitions, in a deterministic order.
    pub(crate) fn open_partitions(&self) -> Vec<Arc<Partition>> {
        let mut found: Vec<_> = self.open.load().values().cloned().collect();
        found.sort_unstable_by_key(|partition| (partition.topic_id, partition.index));
        found
    }

    /// Returns the partitions that `check` has to visit. Each must be scheduled again if it needs another visit.
    pub(crate) fn take_scheduled(&self, check: Check) -> Vec<Arc<Partition>> {
        let keys = self.services.worklists.take(check).into_iter();
        let partitions: Vec<_> = keys.filter_map(|(topic_id, index)| self.get(topic_id, index)).collect();
        for partition in &partitions {
            partition.unschedule(check);
        }
        partitions
    }

    /// Retries failed role changes, and checks for lagging replicas. Returns the number of partitions visited. Passes the
    /// followers' delays to `record`.
    pub(crate) fn check_replicas(&self, now: Now, mut record: impl FnMut(NodeId, u64)) -> usize {
        let cluster = &self.cluster;
        let is_enabled = STANDING_FORMAT <= cluster.metadata.image().format_version()
            && cluster.demotion_settings().is_enabled;
        let silence_ms = cluster.fetch_silence_ms(SILENT_PROBE_INTERVALS * cluster.config.probe_interval_ms);
        let silence_ms_max = if is_enabled { silence_ms } else { u64::MAX };
        let partitions = self.take_scheduled(Check::Replicas);
        for partition in &partitions {
            if partition.role().has_failed {
                self.refresh_role(now, partition);
            }
            if partition.leads_followers() {
                partition.check_replicas(now, silence_ms_max, &mut record);
            }
        }
        partitions.len()
    }

    /// Runs `work` with all node-wide locks of the partitions held.
    #[cfg(test)]
    pub(crate) fn while_locked(&self, work: impl FnOnce()) {
        let _locks =
            (self.lock_changing(), self.removals.lock(), self.postponed.lock(), self.closed_traffic.lock());
        work();
    }

    /// Applies the current configs to the logs of these topics, and returns them.
    fn update_configs<'a>(
        &self,
        image: &MetadataImage,
        topics: impl Iterator<Item = &'a Arc<TopicImage>>,
    ) -> BTreeMap<TopicId, Arc<LogConfig>> {
        let (values, mut configs) = (self.cluster.configs.values(), BTreeMap::new());
        for topic in topics {
            let config = topic_log_config(image, &values, &topic.name);
            for (index, _) in topic.partitions() {
                let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
                // The log may already belong to a newer topic with the same name.
                let is_own = |log: &Arc<Log>| log.topic_id() == topic.id || log.topic_id() == TopicId::ZERO;
                if let Some(log) = self.logs.get(&name).filter(is_own) {
                    log.update_config(Arc::clone(&config));
                }
                if let Some(partition) = self.get(topic.id, index) {
                    self.update_role_or_postpone(&partition);
                }
            }
            configs.insert(topic.id, config);
        }
        configs
    }

    /// Closes a partition, and keeps its traffic in the broker's totals.
    fn close(&self, key: (TopicId, PartitionIndex)) {
        if let Some(partition) = self.get(key.0, key.1) {
            let mut closed = self.closed_traffic.lock();
            self.open.rcu(|open| open.remove(&key));
            closed.add(&self.cluster.metadata.image(), key.0, partition.traffic.read());
        }
    }

    /// Passes the cluster's id and the rules for new logs to the log manager.
    pub(crate) fn follow_dir_settings(&self, image: &MetadataImage) {
        let values = self.cluster.configs.values();
        let cordoned = values.get_or(CORDONED_LOG_DIRS, self.cluster.config.cordoned_log_dirs.clone());
        // On an imported volume, the logs are in a subdirectory of the configured path.
        let cordoned = cordoned.into_iter().flat_map(|path| [format!("{path}/{COPY_DIR}"), path]).collect();
        self.logs
            .dirs()
            .set_rules(DirRules { is_first_only: image.format_version() < PARITY_FORMAT, cordoned });
        self.logs.raise_format(log_format(image));
        if let Some(cluster_id) = image.cluster_id() {
            self.logs.dirs().set_cluster_id(cluster_id);
        }
    }

    /// Closes a partition whose log directory is offline or lost, so that its next use creates an empty log elsewhere.
    pub(crate) fn release(&self, name: &TopicPartition, topic_id: TopicId) {
        let now = self.cluster.clock.now();
        if let Some(partition) = self.get(topic_id, name.partition) {
            partition.mark_reassigned(now);
        }
        let _changing = self.lock_changing();
        self.close((topic_id, name.partition));
        self.logs.release(now, name, topic_id);
    }

    /// Whether a topic was deleted, and its logs are not removed yet.
    fn awaits_deletion(&self, topic_id: TopicId) -> bool {
        self.removals.lock().deleted_topics.contains(&topic_id)
    }

    /// Whether the log with this name belongs to this topic. It may already belong to a newer one.
    fn owns_log(&self, topic_id: TopicId, name: &TopicPartition) -> bool {
        self.logs.topic_id_of(name).is_none_or(|found| [topic_id, TopicId::ZERO].contains(&found))
            && !self.logs.get(name).is_some_and(|log| log.is_unclaimed())
    }

    fn delete_log(&self, now: Now, topic_id: TopicId, name: &TopicPartition) {
        if self.owns_log(topic_id, name)
            && let Err(error) = self.logs.delete(now, name)
        {
            let (topic, partition) = (&*name.topic, name.partition.get());
            tracing::error!(topic, partition, "cannot delete a log: {error}");
        }
    }
}

/// The topic to which a log belongs. A log whose topic id was lost belongs to the current topic of its name.
pub(crate) fn topic_of_log<'a>(
    image: &'a MetadataImage,
    name: &TopicPartition,
    topic_id: TopicId,
) -> Option<&'a Arc<TopicImage>> {
    image.topic(&name.topic).filter(|topic| [topic.id, TopicId::ZERO].contains(&topic_id))
}

impl Partitions {
    /// Updates a partition's role to the newest image. Returns false if that is postponed because another thread holds
    /// the partition. A disk failure is logged, and retried at the next replica check.
    pub(crate) fn refresh_role(&self, now: Now, partition: &Arc<Partition>) -> bool {
        match partition.update_role(now, |image| self.leader_context(image, partition)) {
            Ok(()) | Err(RoleChangeError::Log(LogError::Offline { .. })) => true,
            Err(RoleChangeError::Postponed) => false,
            Err(RoleChangeError::Log(error)) => {
                if let Some(unlogged) =
                    self.services.failures.role_change.admit(self.services.clock.now().monotonic)
                {
                    tracing::error!(
                        topic = &*partition.topic,
                        partition = partition.index.get(),
                        "cannot change the replica's role: {error}{unlogged}"
                    );
                }
                true
            }
        }
    }

    /// Returns a partition by its topic's name, if it is open.
    pub(crate) fn open_partition(&self, topic: &str, index: i32) -> Option<Arc<Partition>> {
        self.get(self.cluster.metadata.image().topic(topic)?.id, PartitionIndex(index))
    }

    /// Returns the leader to name to a client: that of the leader epoch, or none (REPL-4). A leader without a quorum lease
    /// names itself only while it serves.
    pub(crate) fn leader_for_clients(&self, key: PartitionKey, state: &PartitionImage) -> Option<NodeId> {
        let is_served = |_: &NodeId| {
            let now = self.cluster.clock.now().monotonic;
            self.get(key.topic_id, key.index).is_some_and(|it| it.serves_without_lease(now))
        };
        self.cluster.known_leader(state).or_else(|| state.leader.filter(is_served))
    }

    /// Returns the broker states and settings that the partition's leader needs.
    pub(crate) fn leader_context<'a>(
        &self,
        image: &'a MetadataImage,
        partition: &Partition,
    ) -> LeaderContext<'a> {
        let settings = LeaderSettings {
            min_insync: self.cluster.min_insync_replicas(image, &partition.topic),
            lag_ms_max: self.cluster.config.replica_lag_time_max_ms,
        };
        let own = image.broker(self.cluster.node_id());
        let is_registered = own.is_some_and(|own| own.incarnation == self.cluster.incarnation);
        let key = PartitionKey { topic_id: partition.topic_id, index: partition.index };
        LeaderContext { image, key, is_registered, settings }
    }

    /// Returns the position from which this broker would fetch a partition, without opening it.
    pub(crate) fn fetch_position(
        &self,
        topic: &TopicImage,
        index: PartitionIndex,
        leader_epoch: LeaderEpoch,
    ) -> FetchPosition {
        let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
        let log = self.logs.get(&name).filter(|log| log.topic_id() == topic.id);
        log.map_or(
            FetchPosition {
                fetch_offset: Offset::ZERO,
                log_start_offset: Offset::ZERO,
                current_leader_epoch: leader_epoch,
                last_fetched_epoch: LeaderEpoch::NONE,
            },
            |log| position_in(&log, leader_epoch),
        )
    }

    /// Returns a partition's largest replica lag in records, if this broker leads it and it is open.
    pub fn replica_lag_max(&self, topic: &TopicImage, index: PartitionIndex) -> Option<u64> {
        self.get(topic.id, index)?.replica_lag_max()
    }

    /// Returns whether a followed partition is closed, has no log, and was fetched from offset 0.
    pub(crate) fn is_untouched(
        &self,
        topic: &TopicImage,
        index: PartitionIndex,
        position: FetchPosition,
    ) -> bool {
        let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
        position.fetch_offset == Offset::ZERO
            && self.get(topic.id, index).is_none()
            && self.logs.get(&name).is_none()
    }

    /// Returns a partition by topic name, opening it if necessary.
    pub(crate) fn partition_by_name(&self, topic: &str, partition: i32) -> Result<Arc<Partition>, ErrorCode> {
        let image = self.cluster.metadata.image();
        let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        self.partition_of(topic, PartitionIndex(partition))
    }

    /// Returns a partition by topic id, opening it if necessary.
    pub(crate) fn partition_by_id(
        &self,
        topic_id: TopicId,
        partition: i32,
    ) -> Result<Arc<Partition>, ErrorCode> {
        let image = self.cluster.metadata.image();
        let topic = image.topic_by_id(topic_id).ok_or(ErrorCode::UnknownTopicId)?;
        self.partition_of(topic, PartitionIndex(partition))
    }

    /// Returns a partition of a topic in the image, opening it if necessary.
    pub(crate) fn partition_of(
        &self,
        topic: &TopicImage,
        index: PartitionIndex,
    ) -> Result<Arc<Partition>, ErrorCode> {
        if let Some(partition) = self.get(topic.id, index) {
            let has_newer_epoch =
                topic.partition(index).is_some_and(|state| partition.leader_epoch() < state.leader_epoch);
            // The image is ahead of the apply thread. A new leader must serve at once, and a deposed one must not
            // acknowledge.
            if has_newer_epoch && !partition.role().has_failed {
                self.refresh_role(self.cluster.clock.now(), &partition);
            }
            return Ok(partition);
        }
        let state = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        if !state.replicas.contains(&self.cluster.node_id()) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let _changing = self.lock_changing();
        if let Some(partition) = self.get(topic.id, index) {
            return Ok(partition);
        }
        // The caller's image may be stale. Open the partition only if it exists in the current one.
        let image = self.cluster.metadata.image();
        let topic = image.topic_by_id(topic.id).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let state = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        if !state.replicas.contains(&self.cluster.node_id()) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
        if self.removal_queue.is_deleting(&name) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let config = self.cluster.log_config_of(&image, &topic.name);
        let open = || self.logs.get_or_create(&name, topic.id, Arc::clone(&config));
        let mut opened = open();
        // The topic was deleted and created again, and its removal is behind. That closes the old partition later.
        if let Err(LogError::InconsistentTopicId { found, .. }) = &opened
            && self.awaits_deletion(*found)
        {
            if self.removal_queue.is_running() {
                return Err(ErrorCode::NotLeaderOrFollower);
            }
            self.delete_log(self.cluster.clock.now(), *found, &name);
            opened = open();
        }
        // The log belongs to no known topic, and was left in place while no topic had its name.
        if let Err(LogError::InconsistentTopicId { found, .. }) = &opened
            && self.removals.lock().is_image_current
            && image.topic_by_id(*found).is_none()
        {
            tracing::warn!(
                topic = &*topic.name,
                partition = index.get(),
                "set aside the log of a partition that no longer exists"
            );
            opened = self.logs.retire_stray(self.cluster.clock.now(), &name).and_then(|_| open());
        }
        let opened = opened.and_then(|log| {
            let services = Arc::clone(&self.services);
            let name = Arc::clone(&topic.name);
            let partition = Arc::new(Partition::new(name, topic.id, index, log, services));
            match partition
                .update_role(self.cluster.clock.now(), |image| self.leader_context(image, &partition))
            {
                // No other thread knows the partition yet, so nothing is postponed.
                Ok(()) | Err(RoleChangeError::Postponed) => Ok(partition),
                Err(RoleChangeError::Log(error)) => Err(error),
            }
        });
        match opened {
            Ok(partition) => {
                self.open.rcu(|open| open.insert((topic.id, index), Arc::clone(&partition)));
                for check in [Check::Replicas, Check::Transactions, Check::Remote] {
                    // A check that ran before the partition was in `open` has dropped it from its worklist.
                    partition.unschedule(check);
                    partition.schedule(check);
                }
                if config.flush_messages.is_some()
                    && partition.leads_followers()
                    && !partition.log().is_topic_id_durable()
                {
                    // The first records already wait for two syncs on each follower.
                    self.services.flush_queue.sync_topic_id(partition.log(), Box::new(drop));
                }
                Ok(partition)
            }
            // The directory's state was logged once, and clients retry.
            Err(error @ (LogError::Offline { .. } | LogError::Directory(_))) => Err(error.error_code()),
            Err(error) => {
                if let Some(unlogged) =
                    self.services.failures.opening.admit(self.services.clock.now().monotonic)
                {
                    tracing::error!(
                        topic = &*topic.name,
                        partition = index.get(),
                        "cannot open a log: {error}{unlogged}"
                    );
                }
                Err(error.error_code())
            }
        }
    }
}
