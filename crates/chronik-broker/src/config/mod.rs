//! The configuration of a broker.

mod balance;
mod log;
mod remote;
mod security;

pub use balance::BalanceConfig;
pub(crate) use balance::{BALANCE_ENABLED, MOVE_BYTES_PER_SECOND, REPLACE_AFTER_MS};
pub use chronik_controller::configs::*;
pub(crate) use log::log_format;
pub use log::{log_config, topic_log_config};
pub use remote::RemoteConfig;
pub(crate) use remote::are_flush_configs;
pub use security::{Authorization, ListenerAuthentication, SecurityConfig};

use std::sync::Arc;

use chronik_coordinator::{GroupLimits, RebalanceCounts};
use chronik_metadata::{Build, FORMAT_VERSION_MAX, Roles};
use chronik_remote::restore::Request;
use chronik_types::{DiskId, Limit, LimitKind, NodeId};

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

/// The settings of a broker, and what the process derives from them or finds at startup.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a config")]
pub struct BrokerConfig {
    /// The settings at startup.
    pub settings: Arc<Settings>,
    /// The id of the disk that holds this node's metadata log, if known.
    pub disk_id: DiskId,
    /// Distinguishes the directory of the metadata log from copies of its files. It is 0 if unknown.
    pub metadata_fingerprint: u64,
    /// Whether this is a forced quorum recovery, in which the node applies entries that may never have been committed.
    pub recovers_quorum: bool,
    /// The nodes known at startup, including this one, sorted by id. Empty for a standalone node.
    pub cluster_nodes: Vec<ClusterNode>,
    /// Set if Kafka's quorum settings define the cluster.
    pub kraft: Option<KraftConfig>,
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
    /// This node's build.
    pub build: Build,
    /// The metadata format of a cluster that this node bootstraps.
    pub initial_format: u32,
    /// Whether the configuration was written for Kafka, so that a cluster that this node bootstraps has Kafka's default
    /// of `min.insync.replicas`.
    pub has_kafka_defaults: bool,
    /// The memory of all incremental fetch sessions, in bytes.
    pub fetch_session_bytes_max: u64,
    /// The memory for records in unsent consumer responses, in bytes. Beyond it, responses use file regions.
    pub response_record_bytes_max: u64,
    /// The configured name of the main listener.
    pub main_listener: String,
    /// The name of the controller listener.
    pub controller_listener: String,
    /// The memory for parsed schemas, in bytes.
    pub schema_cache_bytes_max: usize,
    /// The memory for batches that wait for their admission to a partition, in bytes.
    pub parked_batch_bytes_max: usize,
    /// Whether the bytes per partition in a follower's fetch grow with the round trip.
    pub replica_fetch_max_bytes_grows: bool,
    /// The bytes by which the responses to all of this follower's fetches may grow together. `None` fixes their limit.
    pub replica_fetch_growth_bytes_max: Option<u64>,
    /// `num.replica.fetchers`: the number of parallel fetchers per leader.
    pub replica_fetchers: u8,
    /// Whether `replica_fetchers` is only the maximum, and each leader gets as many fetchers as its load requires.
    pub replica_fetchers_follow_load: bool,
    /// The bytes that one fetcher is assumed to replicate per millisecond, at most.
    pub replica_fetcher_bytes_per_ms: u64,
    /// How long a new node must be active before it gets replicas, in milliseconds.
    pub settling_ms: u64,
    /// The interval between the probes of each other broker, in milliseconds.
    pub probe_interval_ms: u64,
    /// The unit of the times for which a node stays degraded or unstable, in milliseconds.
    pub standing_period_ms: u64,
    /// The limits that all group coordinators of the node share.
    pub group_limits: GroupLimits,
    /// Their rebalance counters.
    pub rebalances: RebalanceCounts,
    /// The limit that all transaction coordinators of the node share.
    pub transactional_id_limit: Arc<Limit>,
    /// The bucket.
    pub remote: RemoteConfig,
    /// The authentication and authorization settings.
    pub security: SecurityConfig,
    /// The broker-level defaults for topic configs, keyed by broker config name.
    pub topic_values: BrokerValues,
    /// Every broker config, for DescribeConfigs.
    pub entries: Vec<BrokerConfigEntry>,
}

chronik_config::deref_to_settings!(BrokerConfig);

impl BrokerConfig {
    /// The restore that these settings ask for.
    pub(crate) fn restore_request(&self) -> Option<Request<'_>> {
        let store = self.remote.store.as_ref().filter(|_| self.restore.is_some())?;
        Some(Request { location: store.location(), time_ms: self.remote.restore_time_ms })
    }

    /// This node's roles.
    pub fn roles(&self) -> Roles {
        self.kraft.as_ref().map_or(Roles::Combined, |kraft| kraft.roles)
    }
}

impl Default for BrokerConfig {
    fn default() -> Self {
        Self {
            settings: Arc::default(),
            disk_id: DiskId::UNKNOWN,
            metadata_fingerprint: 0,
            recovers_quorum: false,
            cluster_nodes: Vec::new(),
            kraft: None,
            advertised: None,
            localhost_clients: Vec::new(),
            default_address: ("localhost".to_owned(), 9092),
            replication_address: None,
            external_endpoints: Vec::new(),
            build: Build::default(),
            initial_format: FORMAT_VERSION_MAX,
            has_kafka_defaults: false,
            fetch_session_bytes_max: 80_000_000,
            response_record_bytes_max: 256 << 20,
            main_listener: "PLAINTEXT".to_owned(),
            controller_listener: "CONTROLLER".to_owned(),
            schema_cache_bytes_max: 16 << 20,
            parked_batch_bytes_max: 256 << 20,
            replica_fetch_max_bytes_grows: true,
            replica_fetch_growth_bytes_max: Some(64 << 20),
            replica_fetchers: 1,
            replica_fetchers_follow_load: false,
            // A GB takes the leader and the follower 2.1 s together.
            replica_fetcher_bytes_per_ms: 470_000,
            settling_ms: 60_000,
            probe_interval_ms: 1_000,
            standing_period_ms: 30_000,
            group_limits: GroupLimits::default(),
            rebalances: RebalanceCounts::default(),
            transactional_id_limit: Limit::new(LimitKind::TransactionalIds),
            remote: RemoteConfig::default(),
            security: SecurityConfig::default(),
            topic_values: BrokerValues::new(),
            entries: Vec::new(),
        }
    }
}
