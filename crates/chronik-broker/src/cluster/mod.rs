//! What this broker knows of its cluster, and how it changes it: the metadata, the configs in force, who this broker is, and whether
//! it still belongs. Every other part of the broker stands on this one, and this one on none.

mod endpoints;
mod link;
mod lost_brokers;
mod proposals;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use chronik_controller::{META_TOPIC, TopicRules};
use chronik_disk::DiskState;
use chronik_log::LogConfig;
use chronik_metadata::{ConfigResource, MetadataImage, MetadataLog, PartitionImage, TopicImage};
use chronik_replication::INELIGIBLE_EPOCH;
use chronik_types::{BrokerEpoch, MonotonicMs, NodeId, Now};
use parking_lot::Mutex;

use crate::audit::Audit;
use crate::clock::SharedClock;
use crate::config::{
    BALANCE_ENABLED, BalanceConfig, BrokerConfig, BrokerConfigs, MIN_INSYNC_REPLICAS, MOVE_BYTES_PER_SECOND,
    REPLACE_AFTER_MS, topic_log_config,
};
use crate::connection::Connections;
use crate::random::Random;
use crate::timers::Timers;

pub(crate) use endpoints::is_reachable;
pub use link::{Answered, ControllerLink};
pub(crate) use lost_brokers::LostBrokers;
pub(crate) use proposals::Planned;

/// The name under which a broker registers the address that the other nodes fetch records from. No listener can have it,
/// because a listener's name has no `@`: so no client is ever told this address. Builds that do not know the name pass
/// over it.
pub(crate) const REPLICATION: &str = "@replication";
/// The config that says it, on topics and on the broker alike.
const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";

/// This broker's place in its cluster.
pub struct Cluster {
    /// The settings that the process was started with.
    pub(crate) config: BrokerConfig,
    /// The configs in force.
    pub(crate) configs: BrokerConfigs,
    pub(crate) metadata: Arc<dyn MetadataLog>,
    pub(crate) clock: SharedClock,
    pub(crate) timers: Timers,
    pub(crate) audit: Audit,
    pub(crate) random: Random,
    /// Drawn at random when this broker was made; tells it from its earlier lives.
    pub(crate) incarnation: u128,
    pub(crate) lost_brokers: LostBrokers,
    pub(crate) controller_link: OnceLock<Arc<dyn ControllerLink>>,
    connections: OnceLock<Arc<dyn Connections>>,
    next_parked_id: AtomicU64,
    is_stopping: AtomicBool,
    disk_state: Mutex<DiskState>,
}

impl Cluster {
    pub(crate) fn new(
        config: BrokerConfig,
        metadata: Arc<dyn MetadataLog>,
        clock: SharedClock,
        random: Random,
    ) -> Self {
        let entries = config.entries.clone();
        let configs = BrokerConfigs::new(config.node_id, entries, &config.topic_values, &metadata.image());
        Self {
            incarnation: random.next_u128(),
            lost_brokers: LostBrokers::default(),
            controller_link: OnceLock::new(),
            connections: OnceLock::new(),
            audit: Audit::default(),
            timers: Timers::default(),
            next_parked_id: AtomicU64::new(1),
            is_stopping: AtomicBool::new(false),
            disk_state: Mutex::default(),
            random,
            config,
            configs,
            metadata,
            clock,
        }
    }
}

impl Cluster {
    /// This broker's node id.
    pub fn node_id(&self) -> NodeId {
        self.config.node_id
    }

    /// Whether this node is one of several.
    pub(crate) fn is_in_cluster(&self) -> bool {
        !self.config.cluster_nodes.is_empty()
    }

    /// The nodes of the cluster as this image has them, or as they were known when this node started.
    pub(crate) fn nodes(&self, image: &MetadataImage) -> Vec<NodeId> {
        if image.members().len() != 0 {
            return image.members().map(|member| member.id).collect();
        }
        self.config.cluster_nodes.iter().map(|node| node.id).collect()
    }

    /// Whether the cluster has begun: its first topic is assigned. A single node has none and is ready at once.
    pub fn is_initialized(&self) -> bool {
        let image = self.metadata.image();
        !self.is_in_cluster() || image.topic(META_TOPIC).is_some_and(|topic| topic.partition_count() > 0)
    }

    /// Whether this broker is in the image under its present incarnation: registered, and whether it is fenced.
    pub fn registration(&self, image: &MetadataImage) -> Option<bool> {
        let registered = image.broker(self.node_id())?;
        (registered.incarnation == self.incarnation).then_some(registered.fenced)
    }

    /// Whether this process, and not an earlier one of this node, is registered and in service.
    pub fn is_in_service(&self) -> bool {
        let image = self.metadata.image();
        let own = image.broker(self.node_id());
        own.is_some_and(|broker| broker.incarnation == self.incarnation && !broker.fenced)
    }

    /// The epoch of this process's registration, while it stands.
    pub fn registered_epoch(&self) -> Option<BrokerEpoch> {
        self.epoch_in(&self.metadata.image())
    }

    /// The epoch of this process's registration, if it stands in this image.
    pub fn epoch_in(&self, image: &MetadataImage) -> Option<BrokerEpoch> {
        let own = image.broker(self.node_id()).filter(|own| own.incarnation == self.incarnation);
        own.map(|own| own.epoch)
    }

    /// This broker is about to end: all timers run now, and `is_stopping` holds from now on.
    pub fn stop_waiting(&self, now: Now) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.timers.run_all(now);
    }

    /// Whether this broker is about to end.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// The state of this broker's disk at its last check.
    pub fn disk_state(&self) -> DiskState {
        *self.disk_state.lock()
    }

    pub(crate) fn set_disk_state(&self, state: DiskState) {
        *self.disk_state.lock() = state;
    }

    /// The broker epoch for the fetches of a broker that is registered under `epoch`.
    pub fn fetch_epoch(&self, epoch: BrokerEpoch) -> BrokerEpoch {
        if self.disk_state() == DiskState::Full { INELIGIBLE_EPOCH } else { epoch }
    }

    pub(crate) fn next_parked_id(&self) -> u64 {
        self.next_parked_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether what this node knows of the cluster is the truth at this time.
    pub fn is_in_contact(&self, now: MonotonicMs) -> bool {
        now <= self.metadata.contact_until()
    }

    /// The leader of a partition as clients are to know it: nobody, where it was this broker and may not be any more.
    pub(crate) fn known_leader(&self, partition: &PartitionImage) -> Option<NodeId> {
        partition.leader.filter(|leader| {
            *leader != self.node_id()
                || partition.replicas.len() < 2
                || self.is_in_contact(self.clock.now().monotonic)
        })
    }

    /// Whether a broker may be gone without anybody's having said so: there is no majority that could, and no connection to it.
    pub(crate) fn is_unreachable_without_quorum(&self, node: NodeId) -> bool {
        let is_disconnected = || self.controller_link.get().is_some_and(|link| !link.is_connected(node));
        node != self.node_id() && !self.is_in_contact(self.clock.now().monotonic) && is_disconnected()
    }
}

impl Cluster {
    /// How the cluster moves partitions.
    pub(crate) fn balance_config(&self) -> BalanceConfig {
        let (values, given) = (self.configs.values(), self.config.balance);
        let number = |name: &str| values.get(name).and_then(|value| value.parse().ok());
        let replace_after_ms = number(REPLACE_AFTER_MS).unwrap_or(given.replace_after_ms);
        BalanceConfig {
            is_enabled: values.get(BALANCE_ENABLED).map_or(given.is_enabled, |value| value == "true"),
            replace_after_ms,
            // Where nodes are given up soon, those that come are counted on as soon.
            settling_ms: given.settling_ms.min(replace_after_ms),
            move_bytes_per_second: number(MOVE_BYTES_PER_SECOND).unwrap_or(given.move_bytes_per_second),
        }
    }

    /// The settings of a topic's logs.
    pub(crate) fn log_config_of(&self, image: &MetadataImage, topic: &Arc<str>) -> Arc<LogConfig> {
        topic_log_config(image, &self.configs.values(), topic)
    }

    /// How many replicas must be in sync for a produce with `acks=all` to a topic. Every such produce asks.
    pub(crate) fn min_insync_replicas(&self, image: &MetadataImage, topic: &Arc<str>) -> usize {
        let own = image.config(&ConfigResource::Topic(Arc::clone(topic)), MIN_INSYNC_REPLICAS);
        own.and_then(|value| value.parse().ok()).unwrap_or_else(|| self.configs.min_insync_replicas())
    }

    /// How many replicas of a topic's partitions must be in sync for `acks=all`.
    pub fn min_insync_replicas_of(&self, image: &MetadataImage, topic: &TopicImage) -> usize {
        self.min_insync_replicas(image, &topic.name)
    }

    /// What the configs of a topic say about its leaders.
    pub(crate) fn topic_rules(&self, image: &MetadataImage, topic: &Arc<str>) -> TopicRules {
        TopicRules {
            is_unclean_allowed: self.may_elect_unclean(image, topic),
            min_insync: self.min_insync_replicas(image, topic),
        }
    }

    /// Whether a topic may be led by a replica that is not in sync.
    fn may_elect_unclean(&self, image: &MetadataImage, topic: &Arc<str>) -> bool {
        let own = image.config(&ConfigResource::Topic(Arc::clone(topic)), UNCLEAN_ELECTION);
        own.map_or_else(
            || self.configs.values().get(UNCLEAN_ELECTION).is_some_and(|value| value == "true"),
            |value| value == "true",
        )
    }
}
