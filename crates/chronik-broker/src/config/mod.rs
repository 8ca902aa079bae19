//! Broker settings and their defaults.

mod balance;
mod log;
mod remote;
mod security;
mod shares;

pub use balance::BalanceConfig;
pub(crate) use balance::{BALANCE_ENABLED, MOVE_BYTES_PER_SECOND, REPLACE_AFTER_MS};
pub use chronik_controller::configs::*;
pub use chronik_coordinator::{
    Assignor, ConsumerGroupConfig, GroupConfig, MigrationPolicy, ShareCoordinatorConfig, ShareGroupConfig,
    StreamsGroupConfig, Timing, TransactionConfig,
};
pub use log::{log_config, topic_log_config};
pub use remote::RemoteConfig;
pub(crate) use remote::are_flush_configs;
pub use security::{Authorization, ListenerAuthentication, SecurityConfig};
pub use shares::{Overridable, ShareConfig};

use chronik_log::ScrubberOptions;
use chronik_metadata::{Build, FORMAT_VERSION_MAX, Roles};
use chronik_types::{DiskId, NodeId};

/// This broker's advertised address for one listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalEndpoint {
    /// The listener's name.
    pub listener: String,
    /// The host. If `None`, each client gets the address that it connected to.
    pub host: Option<String>,
    /// The port.
    pub port: u16,
}

/// A node that is known before any metadata exists, and its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterNode {
    /// Its node id.
    pub id: NodeId,
    /// Its host, a name or an address.
    pub host: String,
    /// Its Kafka port.
    pub kafka_port: u16,
    /// Its Raft port.
    pub raft_port: u16,
}

/// The settings of a node whose cluster is defined by Kafka's quorum settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KraftConfig {
    /// `process.roles`.
    pub roles: Roles,
    /// The name of the main listener, by which other brokers' endpoints are looked up for its clients.
    pub main_listener: String,
    /// Kafka's id of the inter-broker listener's security protocol, if nodes log in with that listener's credentials;
    /// otherwise 0.
    pub replication_protocol: i32,
    /// Whether the node behaves as a standalone node until another node joins it.
    pub starts_alone: bool,
}

/// The static settings of a broker.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct BrokerConfig {
    /// This node's id.
    pub node_id: NodeId,
    /// The id of the disk that holds this node's metadata log, if known.
    pub disk_id: DiskId,
    /// Distinguishes the directory of the metadata log from copies of its files. It is 0 if unknown.
    pub metadata_fingerprint: u64,
    /// Whether this is a forced quorum recovery, in which the node applies entries that may never have been committed.
    pub recovers_quorum: bool,
    /// `vote.after.loss`: whether the cluster may have lost committed metadata with this node's disk.
    pub votes_after_loss: bool,
    /// The nodes known at startup, including this one, sorted by id. Empty for a standalone node.
    pub cluster_nodes: Vec<ClusterNode>,
    /// `cluster.id`: the id that the cluster reports if this node bootstraps it.
    pub cluster_id: Option<String>,
    /// Set if Kafka's quorum settings define the cluster.
    pub kraft: Option<KraftConfig>,
    /// `cluster.voters.max`: the maximum number of voters in the metadata quorum.
    pub cluster_voters_max: usize,
    /// The advertised address. If `None`, each client gets the address that it connected to.
    pub advertised: Option<(String, u16)>,
    /// The clients that get `localhost` if `advertised` is `None`, because they use a container's published port.
    pub localhost_clients: Vec<std::net::IpAddr>,
    /// The address to register if `advertised` is `None`. Other brokers use it, and return it to their clients.
    pub default_address: (String, u16),
    /// The address from which other nodes replicate. If `None`, they use the client address.
    pub replication_address: Option<(String, u16)>,
    /// The advertised addresses of the additional listeners.
    pub external_endpoints: Vec<ExternalEndpoint>,
    /// This node's rack.
    pub rack: Option<String>,
    /// This node's build.
    pub build: Build,
    /// The metadata format of a cluster that this node bootstraps.
    pub initial_format: u32,
    /// The default partition count of new topics.
    pub num_partitions: i32,
    /// The default replication factor of new topics.
    pub default_replication_factor: i16,
    /// Whether topics are created automatically on first use.
    pub auto_create_topics_enable: bool,
    /// Whether topics may be deleted.
    pub delete_topic_enable: bool,
    /// The maximum size of a Fetch response, in bytes.
    pub fetch_max_bytes: i32,
    /// How many incremental fetch sessions are kept.
    pub max_incremental_fetch_session_cache_slots: usize,
    /// The memory of all incremental fetch sessions, in bytes.
    pub fetch_session_bytes_max: u64,
    /// The memory for records in unsent consumer responses, in bytes. Beyond it, responses use file regions.
    pub response_record_bytes_max: u64,
    /// The maximum number of partitions in a `DescribeTopicPartitions` response.
    pub max_request_partition_size_limit: i32,
    /// `auto.leader.rebalance.enable`: whether preferred leaders are elected automatically.
    pub auto_leader_rebalance_enable: bool,
    /// `leader.imbalance.check.interval.seconds`, in milliseconds. If unset, leaders return as soon as that is safe.
    pub leader_imbalance_check_interval_ms: Option<u64>,
    /// `replica.selector.class`: whether a consumer is sent to a follower in its rack.
    pub selects_replica_by_rack: bool,
    /// The name of the controller listener.
    pub controller_listener: String,
    /// The key and the lifetimes of delegation tokens.
    pub delegation_tokens: DelegationTokenSettings,
    /// The settings of client telemetry.
    pub telemetry: TelemetrySettings,
    /// The settings of the schema registry.
    pub schema_registry: SchemaRegistrySettings,
    /// The memory for parsed schemas, in bytes.
    pub schema_cache_bytes_max: usize,
    /// The memory for batches that wait for their admission to a partition, in bytes.
    pub parked_batch_bytes_max: usize,
    /// How the node treats its log directories.
    pub log_dirs: LogDirSettings,
    /// The burst allowances of quotas.
    pub quota_windows: QuotaWindows,
    /// `replica.lag.time.max.ms`: how long a replica may be behind before it leaves the ISR.
    pub replica_lag_time_max_ms: u64,
    /// The settings of the scrubber, which scans logs for corruption.
    pub scrubber: ScrubberOptions,
    /// `replica.fetch.wait.max.ms`: how long a leader may hold a follower's fetch.
    pub replica_fetch_wait_max_ms: i32,
    /// `replica.fetch.max.bytes`: the bytes per partition in a follower's fetch.
    pub replica_fetch_max_bytes: i32,
    /// `replica.fetch.response.max.bytes`: the total bytes in a follower's fetch.
    pub replica_fetch_response_max_bytes: i32,
    /// Whether the bytes per partition in a follower's fetch grow with the round trip.
    pub replica_fetch_max_bytes_grows: bool,
    /// The bytes by which the responses to all of this follower's fetches may grow together. `None` fixes their limit.
    pub replica_fetch_growth_bytes_max: Option<u64>,
    /// `num.replica.fetchers`: the number of parallel fetchers per leader.
    pub num_replica_fetchers: u8,
    /// The settings of automatic balancing.
    pub balance: BalanceConfig,
    /// The settings of the group coordinator.
    pub groups: GroupConfig,
    /// Whether `group.coordinator.rebalance.protocols` includes `consumer`. The protocol also needs `group.version` 1.
    pub consumer_protocol_enabled: bool,
    /// Whether `group.coordinator.rebalance.protocols` includes `streams`. The protocol also needs `streams.version` 1.
    pub streams_protocol_enabled: bool,
    /// The settings of share partitions and of the share coordinator.
    pub shares: ShareConfig,
    /// The settings of remote storage.
    pub remote: RemoteConfig,
    /// Partitions of `__consumer_offsets` when it is created.
    pub offsets_topic_num_partitions: i32,
    /// Its replication factor, capped by the number of brokers.
    pub offsets_topic_replication_factor: i16,
    /// The size of its segments in bytes.
    pub offsets_topic_segment_bytes: i32,
    /// The settings of the transaction coordinator.
    pub transactions: TransactionConfig,
    /// Partitions of `__transaction_state` when it is created.
    pub transaction_state_log_num_partitions: i32,
    /// Its replication factor, capped by the number of brokers.
    pub transaction_state_log_replication_factor: i16,
    /// Its `min.insync.replicas`.
    pub transaction_state_log_min_isr: i32,
    /// The size of its segments in bytes.
    pub transaction_state_log_segment_bytes: i32,
    /// The authentication and authorization settings.
    pub security: SecurityConfig,
    /// The broker-level defaults for topic configs, keyed by broker config name.
    pub topic_values: BrokerValues,
    /// Every broker config, for DescribeConfigs.
    pub entries: Vec<BrokerConfigEntry>,
}

impl BrokerConfig {
    /// This node's roles.
    pub fn roles(&self) -> Roles {
        self.kraft.as_ref().map_or(Roles::Combined, |kraft| kraft.roles)
    }
}

impl Default for BrokerConfig {
    fn default() -> Self {
        Self {
            node_id: NodeId(1),
            disk_id: DiskId::UNKNOWN,
            metadata_fingerprint: 0,
            recovers_quorum: false,
            votes_after_loss: false,
            cluster_nodes: Vec::new(),
            cluster_id: None,
            kraft: None,
            cluster_voters_max: 5,
            advertised: None,
            localhost_clients: Vec::new(),
            default_address: ("localhost".to_owned(), 9092),
            replication_address: None,
            external_endpoints: Vec::new(),
            rack: None,
            build: Build::default(),
            initial_format: FORMAT_VERSION_MAX,
            num_partitions: 3,
            default_replication_factor: 3,
            auto_create_topics_enable: true,
            delete_topic_enable: true,
            fetch_max_bytes: 57_671_680,
            max_incremental_fetch_session_cache_slots: 1_000,
            fetch_session_bytes_max: 80_000_000,
            response_record_bytes_max: 256 << 20,
            max_request_partition_size_limit: 2_000,
            auto_leader_rebalance_enable: true,
            leader_imbalance_check_interval_ms: None,
            selects_replica_by_rack: true,
            controller_listener: "CONTROLLER".to_owned(),
            delegation_tokens: DelegationTokenSettings::default(),
            telemetry: TelemetrySettings::default(),
            schema_registry: SchemaRegistrySettings::default(),
            schema_cache_bytes_max: 16 << 20,
            parked_batch_bytes_max: 256 << 20,
            log_dirs: LogDirSettings::default(),
            quota_windows: QuotaWindows::default(),
            replica_lag_time_max_ms: 30_000,
            scrubber: ScrubberOptions::default(),
            replica_fetch_wait_max_ms: 500,
            replica_fetch_max_bytes: 1 << 20,
            replica_fetch_response_max_bytes: 10 << 20,
            replica_fetch_max_bytes_grows: true,
            replica_fetch_growth_bytes_max: Some(64 << 20),
            num_replica_fetchers: 1,
            balance: BalanceConfig::default(),
            groups: GroupConfig::default(),
            consumer_protocol_enabled: true,
            streams_protocol_enabled: true,
            shares: ShareConfig::default(),
            remote: RemoteConfig::default(),
            offsets_topic_num_partitions: 50,
            offsets_topic_replication_factor: 3,
            offsets_topic_segment_bytes: 104_857_600,
            transactions: TransactionConfig::default(),
            transaction_state_log_num_partitions: 50,
            transaction_state_log_replication_factor: 3,
            transaction_state_log_min_isr: 2,
            transaction_state_log_segment_bytes: 104_857_600,
            security: SecurityConfig::default(),
            topic_values: BrokerValues::new(),
            entries: Vec::new(),
        }
    }
}
