//! This broker's view of its cluster: the metadata, the effective configs, its own identity and its quorum lease. It
//! also proposes metadata changes. All other components depend on this one.

mod auditing;
mod channel;
mod endpoints;
mod futures;
mod losses;
mod lost_brokers;
mod proposals;
mod unissued_ids;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use chronik_controller::{DemotionSettings, META_TOPIC, TopicRules};
use chronik_disk::DiskState;
use chronik_log::LogConfig;
use chronik_metadata::{ConfigResource, MetadataImage, MetadataLog, PartitionImage, Roles, TopicImage};
use chronik_replication::INELIGIBLE_EPOCH;
use chronik_security::Authorizer;
use chronik_types::{BrokerEpoch, MonotonicMs, NodeId, Now};
use parking_lot::Mutex;

use crate::audit::Audit;
use crate::clock::SharedClock;
use crate::config::{
    BALANCE_ENABLED, BalanceConfig, BrokerConfig, BrokerConfigs, DEAD_LETTER_AUTO_CREATE, DEAD_LETTER_PREFIX,
    MOVE_BYTES_PER_SECOND, REPLACE_AFTER_MS, topic_log_config,
};
use crate::connection::Connections;
use crate::random::Random;
use crate::timers::Timers;

pub use channel::{ControllerChannel, ForwardCallback};
pub(crate) use endpoints::is_reachable;
pub(crate) use futures::callback;
pub(crate) use lost_brokers::LostBrokers;
pub(crate) use proposals::{Done, Plan, Planned};
pub(crate) use unissued_ids::{UnissuedIds, UsedId};

/// The listener name under which a broker registers its replication address. Real listener names cannot contain `@`, so
/// clients never get this address. Older builds ignore it.
pub(crate) const REPLICATION: &str = "@replication";
/// The name of this config, which is the same for topics and brokers.
const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";

/// This broker's identity and its view of the cluster.
pub struct Cluster {
    /// The static settings from startup.
    pub(crate) config: BrokerConfig,
    /// The effective configs, including dynamic ones.
    pub(crate) configs: BrokerConfigs,
    pub(crate) metadata: Arc<dyn MetadataLog>,
    pub(crate) clock: SharedClock,
    pub(crate) timers: Timers,
    pub(crate) audit: Audit,
    pub(crate) authorizer: Authorizer,
    pub(crate) random: Random,
    /// A random id that distinguishes this process from the node's earlier incarnations.
    pub(crate) incarnation: u128,
    pub(crate) lost_brokers: LostBrokers,
    pub(crate) unissued_ids: UnissuedIds,
    /// Whether this broker could fetch from each other one, as far as its probes show.
    pub(crate) usable_paths: Mutex<BTreeMap<(NodeId, BrokerEpoch), bool>>,
    pub(crate) controller_channel: OnceLock<Arc<dyn ControllerChannel>>,
    connections: OnceLock<Arc<dyn Connections>>,
    next_parked_id: AtomicU64,
    is_stopping: AtomicBool,
    disk_state: ArcSwap<DiskState>,
}

impl Cluster {
    pub(crate) fn new(
        config: BrokerConfig,
        metadata: Arc<dyn MetadataLog>,
        clock: SharedClock,
        random: Random,
    ) -> Self {
        let entries = config.entries.iter().cloned().chain(config.remote.flush_entries()).collect();
        let given = config.topic_values.clone().with_remote_storage(config.remote.store.is_some());
        let configs = BrokerConfigs::new(config.node_id, entries, &given, &metadata.image());
        Self {
            incarnation: random.next_u128(),
            lost_brokers: LostBrokers::default(),
            unissued_ids: UnissuedIds::default(),
            usable_paths: Mutex::default(),
            controller_channel: OnceLock::new(),
            connections: OnceLock::new(),
            audit: Audit::default(),
            authorizer: Authorizer::new(
                config.security.super_users.iter().cloned(),
                config.allow_everyone_if_no_acl_found,
            ),
            timers: Timers::default(),
            next_parked_id: AtomicU64::new(1),
            is_stopping: AtomicBool::new(false),
            disk_state: ArcSwap::default(),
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

    /// Returns whether this node belongs to a cluster rather than running standalone.
    pub fn is_in_cluster(&self) -> bool {
        let starts_alone = self.config.kraft.as_ref().is_some_and(|kraft| kraft.starts_alone);
        !self.config.cluster_nodes.is_empty() && (!starts_alone || self.metadata.image().members().len() != 0)
    }

    /// This node's roles.
    pub fn roles(&self) -> Roles {
        self.config.roles()
    }

    /// Returns the cluster members in `image`, or the nodes known at startup if the image has none. Omits
    /// controller-only nodes.
    pub(crate) fn nodes(&self, image: &MetadataImage) -> Vec<NodeId> {
        let may_be_broker = |node: &NodeId| !image.is_controller_only(*node);
        if image.members().len() != 0 {
            return image.members().map(|member| member.id).filter(may_be_broker).collect();
        }
        self.config.cluster_nodes.iter().map(|node| node.id).filter(may_be_broker).collect()
    }

    /// Returns whether the cluster is bootstrapped, meaning that `__meta` is assigned. Always true for a standalone
    /// node, and for a controller-only node, which must be ready before any broker is.
    pub fn is_initialized(&self) -> bool {
        let image = self.metadata.image();
        !self.is_in_cluster()
            || self.roles() == Roles::Controller
            || image.topic(META_TOPIC).is_some_and(|topic| topic.partition_count() > 0)
    }

    /// Returns whether this incarnation is fenced in `image`, or `None` if it is not registered.
    pub fn registration(&self, image: &MetadataImage) -> Option<bool> {
        let registered = image.registration(self.node_id())?;
        (registered.incarnation == self.incarnation).then_some(registered.fenced)
    }

    /// Returns whether this incarnation is registered and unfenced.
    pub fn is_unfenced(&self) -> bool {
        let image = self.metadata.image();
        let own = image.registration(self.node_id());
        own.is_some_and(|broker| broker.incarnation == self.incarnation && !broker.fenced)
    }

    /// Returns this incarnation's broker epoch, if it is registered.
    pub fn registered_epoch(&self) -> Option<BrokerEpoch> {
        self.epoch_in(&self.metadata.image())
    }

    /// Returns this incarnation's broker epoch, if it is registered in `image`.
    pub fn epoch_in(&self, image: &MetadataImage) -> Option<BrokerEpoch> {
        let own = image.registration(self.node_id()).filter(|own| own.incarnation == self.incarnation);
        own.map(|own| own.epoch)
    }

    /// Prepares for shutdown: marks the broker as stopping, and expires all timers.
    pub fn stop_waiting(&self, now: Now) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.timers.run_all(now);
    }

    /// Returns whether this broker is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// The state of this broker's disk at its last check.
    pub fn disk_state(&self) -> DiskState {
        **self.disk_state.load()
    }

    pub(crate) fn set_disk_state(&self, state: DiskState) {
        if self.disk_state() != state {
            self.disk_state.store(Arc::new(state));
        }
    }

    /// Returns the broker epoch to send in replica fetches: `epoch`, or an ISR-ineligible one while the disk is full.
    pub fn fetch_epoch(&self, epoch: BrokerEpoch) -> BrokerEpoch {
        if self.disk_state() == DiskState::Full { INELIGIBLE_EPOCH } else { epoch }
    }

    pub(crate) fn next_parked_id(&self) -> u64 {
        self.next_parked_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns whether this node holds a quorum lease, so that its view of the cluster is current.
    pub fn has_quorum_lease(&self, now: MonotonicMs) -> bool {
        now <= self.metadata.contact_until()
    }

    /// Returns the leader to report to clients. Returns `None` if this broker is the leader but may have been deposed.
    pub(crate) fn known_leader(&self, partition: &PartitionImage) -> Option<NodeId> {
        partition.leader.filter(|leader| {
            *leader != self.node_id()
                || partition.replicas.len() < 2
                || self.has_quorum_lease(self.clock.now().monotonic)
        })
    }

    /// Returns whether a broker may be down without being fenced: this node cannot reach it, and has no quorum that
    /// could fence it.
    pub(crate) fn is_unreachable_without_quorum(&self, node: NodeId) -> bool {
        let is_disconnected =
            || self.controller_channel.get().is_some_and(|channel| !channel.is_connected(node));
        node != self.node_id() && !self.has_quorum_lease(self.clock.now().monotonic) && is_disconnected()
    }
}

impl Cluster {
    /// Returns the effective balancing config.
    pub(crate) fn balance_config(&self) -> BalanceConfig {
        let (values, config) = (self.configs.values(), &self.config);
        let replace_after_ms = values.get_or(REPLACE_AFTER_MS, config.cluster_replace_after_ms);
        BalanceConfig {
            is_enabled: values.get(BALANCE_ENABLED).map_or(config.cluster_balance_enabled, |it| it == "true"),
            replace_after_ms,
            // If offline nodes are replaced quickly, new nodes must settle as quickly.
            settling_ms: config.settling_ms.min(replace_after_ms),
            move_bytes_per_second: values.get_or(MOVE_BYTES_PER_SECOND, config.cluster_move_bytes_per_second),
        }
    }

    /// Returns the effective prefix that the name of a dead-letter queue must have. An empty one allows any name.
    pub(crate) fn dead_letter_prefix(&self) -> String {
        let at_start = self.config.errors_deadletterqueue_topic_name_prefix.clone();
        self.configs.values().get_or(DEAD_LETTER_PREFIX, at_start).unwrap_or_default()
    }

    /// Returns whether a missing dead-letter queue is created, by the effective config.
    pub(crate) fn creates_dead_letter_queues(&self) -> bool {
        self.configs
            .values()
            .get_or(DEAD_LETTER_AUTO_CREATE, self.config.errors_deadletterqueue_auto_create_topics_enable)
    }

    /// Returns the effective settings of automatic demotion.
    pub(crate) fn demotion_settings(&self) -> DemotionSettings {
        let (values, config) = (self.configs.values(), &self.config);
        DemotionSettings {
            is_enabled: values.get_or("cluster.demote.enabled", config.cluster_demote_enabled),
            latency_ms: values.get_or("cluster.demote.latency.ms", config.cluster_demote_latency_ms),
            period_ms: config.standing_period_ms,
        }
    }

    /// How long a follower that works may send no fetch, given a limit that ignores `replica.fetch.wait.max.ms`.
    pub(crate) fn fetch_silence_ms(&self, limit_ms: u64) -> u64 {
        limit_ms.max(2 * u64::from(self.config.replica_fetch_wait_max_ms.unsigned_abs()))
    }

    /// Returns a topic's log config.
    pub(crate) fn log_config_of(&self, image: &MetadataImage, topic: &Arc<str>) -> Arc<LogConfig> {
        topic_log_config(image, &self.configs.values(), topic)
    }

    /// Returns a topic's effective `min.insync.replicas`. Called for every produce with `acks=all`.
    pub(crate) fn min_insync_replicas(&self, image: &MetadataImage, topic: &Arc<str>) -> usize {
        self.configs.min_insync_replicas(image, topic)
    }

    /// Returns a topic's effective `min.insync.replicas`.
    pub fn min_insync_replicas_of(&self, image: &MetadataImage, topic: &TopicImage) -> usize {
        self.min_insync_replicas(image, &topic.name)
    }

    /// Returns the topic configs that govern leader elections.
    pub(crate) fn topic_rules(&self, image: &MetadataImage, topic: &Arc<str>) -> TopicRules {
        TopicRules {
            is_unclean_allowed: self.may_elect_unclean(image, topic),
            min_insync: self.min_insync_replicas(image, topic),
        }
    }

    /// Returns whether a topic allows unclean leader elections.
    fn may_elect_unclean(&self, image: &MetadataImage, topic: &Arc<str>) -> bool {
        let own = image.config(&ConfigResource::Topic(Arc::clone(topic)), UNCLEAN_ELECTION);
        own.map_or_else(
            || self.configs.values().get(UNCLEAN_ELECTION).is_some_and(|value| value == "true"),
            |value| value == "true",
        )
    }
}
