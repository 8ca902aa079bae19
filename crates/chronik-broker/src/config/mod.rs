//! What can be configured, and what it is set to.

mod balance;
mod log;
mod security;

pub use balance::BalanceConfig;
pub(crate) use balance::{BALANCE_ENABLED, MOVE_BYTES_PER_SECOND, REPLACE_AFTER_MS};
pub use chronik_controller::configs::*;
pub use chronik_coordinator::{GroupConfig, TransactionConfig};
pub use log::{log_config, topic_log_config};
pub use security::{Authorization, SecurityConfig};

use chronik_log::ScrubberOptions;
use chronik_types::{DiskId, NodeId};

/// Where clients of one listener find this broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalEndpoint {
    /// The listener's name.
    pub listener: String,
    /// The host; without one, each client is told the address that it dialled.
    pub host: Option<String>,
    /// The port.
    pub port: u16,
}

/// A node that is known before there is any metadata, and where the others reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterNode {
    /// Its node id.
    pub id: NodeId,
    /// Its host, a name or an address.
    pub host: String,
    /// Its Kafka port.
    pub kafka_port: u16,
    /// Its port for the metadata log.
    pub raft_port: u16,
}

/// What the broker needs to know of its configuration.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct BrokerConfig {
    /// This node's id.
    pub node_id: NodeId,
    /// The disk of this node's metadata log, as far as that is known.
    pub disk_id: DiskId,
    /// This process was started to go on without a lost majority. It applies entries that may never have been committed.
    pub recovers_quorum: bool,
    /// The nodes that this one knows of when it starts, itself included, ascending; empty for a single node.
    pub cluster_nodes: Vec<ClusterNode>,
    /// `cluster.voters.max`: how many nodes vote on metadata at the most.
    pub cluster_voters_max: usize,
    /// The address that clients are told; without one, each is told the address that it dialled.
    pub advertised: Option<(String, u16)>,
    /// Where other brokers, and clients that found another broker first, reach this one when nothing is advertised.
    pub reached_at: (String, u16),
    /// Where the other nodes of the cluster fetch records from this one; without an address, where clients are told.
    pub replication_address: Option<(String, u16)>,
    /// What clients are told who come by listeners other than the first.
    pub external_endpoints: Vec<ExternalEndpoint>,
    /// This node's rack.
    pub rack: Option<String>,
    /// Partitions of a topic that is created without a number.
    pub num_partitions: i32,
    /// Replicas of a topic that is created without a number.
    pub default_replication_factor: i16,
    /// Whether a topic that a client names and that is not there is created.
    pub auto_create_topics_enable: bool,
    /// Whether topics may be deleted.
    pub delete_topic_enable: bool,
    /// The largest answer to one Fetch, in bytes.
    pub fetch_max_bytes: i32,
    /// How many incremental fetch sessions are kept.
    pub max_incremental_fetch_session_cache_slots: usize,
    /// The memory of all incremental fetch sessions, in bytes.
    pub fetch_session_bytes_max: u64,
    /// The records that unsent responses to consumers keep in memory, in bytes. Beyond it they refer to files.
    pub response_record_bytes_max: u64,
    /// How many partitions one DescribeTopicPartitions answers.
    pub max_request_partition_size_limit: i32,
    /// `auto.leader.rebalance.enable`: whether partitions go back to their preferred leaders by themselves.
    pub auto_leader_rebalance_enable: bool,
    /// `replica.lag.time.max.ms`: how long a replica may be behind before it leaves the ISR.
    pub replica_lag_time_max_ms: u64,
    /// How logs are looked through for what has rotted.
    pub scrubber: ScrubberOptions,
    /// `replica.fetch.wait.max.ms`: how long a leader may hold a follower's fetch.
    pub replica_fetch_wait_max_ms: i32,
    /// `replica.fetch.max.bytes`: what a follower takes of one partition at a time, in bytes.
    pub replica_fetch_max_bytes: i32,
    /// `replica.fetch.response.max.bytes`: what a follower takes at a time, in bytes.
    pub replica_fetch_response_max_bytes: i32,
    /// How the cluster moves partitions.
    pub balance: BalanceConfig,
    /// Limits and delays of groups.
    pub groups: GroupConfig,
    /// Partitions of `__consumer_offsets` when it is created.
    pub offsets_topic_num_partitions: i32,
    /// Replicas of each of them, as far as there are brokers.
    pub offsets_topic_replication_factor: i16,
    /// The size of its segments in bytes.
    pub offsets_topic_segment_bytes: i32,
    /// Limits of transactions.
    pub transactions: TransactionConfig,
    /// Partitions of `__transaction_state` when it is created.
    pub transaction_state_log_num_partitions: i32,
    /// Replicas of each of them, as far as there are brokers.
    pub transaction_state_log_replication_factor: i16,
    /// How many of them must be in sync for a transaction to go on.
    pub transaction_state_log_min_isr: i32,
    /// The size of its segments in bytes.
    pub transaction_state_log_segment_bytes: i32,
    /// Logging in, and rights.
    pub security: SecurityConfig,
    /// Values that the broker gives to topics, by the broker's name of the config.
    pub topic_values: BrokerValues,
    /// Every broker config, for DescribeConfigs.
    pub entries: Vec<BrokerConfigEntry>,
}

impl Default for BrokerConfig {
    fn default() -> Self {
        Self {
            node_id: NodeId(1),
            disk_id: DiskId::UNKNOWN,
            recovers_quorum: false,
            cluster_nodes: Vec::new(),
            cluster_voters_max: 5,
            advertised: None,
            reached_at: ("localhost".to_owned(), 9092),
            replication_address: None,
            external_endpoints: Vec::new(),
            rack: None,
            num_partitions: 3,
            default_replication_factor: 3,
            auto_create_topics_enable: true,
            delete_topic_enable: true,
            fetch_max_bytes: 57_671_680,
            max_incremental_fetch_session_cache_slots: 1_000,
            fetch_session_bytes_max: 50_000_000,
            response_record_bytes_max: 256 << 20,
            max_request_partition_size_limit: 2_000,
            auto_leader_rebalance_enable: true,
            replica_lag_time_max_ms: 30_000,
            scrubber: ScrubberOptions::default(),
            replica_fetch_wait_max_ms: 500,
            replica_fetch_max_bytes: 1 << 20,
            replica_fetch_response_max_bytes: 10 << 20,
            balance: BalanceConfig::default(),
            groups: GroupConfig::default(),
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
