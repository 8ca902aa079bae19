//! The settings of the group coordinator, under Kafka's names and with Kafka's defaults.

use crate::group::catalog::SharedCatalog;
use crate::group::consumer::config::ConsumerGroupConfig;
use crate::group::limits::GroupLimits;
use crate::group::rebalance::RebalanceCounts;
use crate::group::share::ShareGroupConfig;
use crate::group::streams::config::StreamsGroupConfig;

/// Limits and delays of the group coordinator. Each field's comment names its broker config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// `group.min.session.timeout.ms`: a `JoinGroup` below it is rejected with `INVALID_SESSION_TIMEOUT`.
    pub group_min_session_timeout_ms: i32,
    /// `group.max.session.timeout.ms`: a `JoinGroup` above it is rejected with `INVALID_SESSION_TIMEOUT`.
    pub group_max_session_timeout_ms: i32,
    /// `group.initial.rebalance.delay.ms`: how long an empty group waits for more members after the first.
    pub group_initial_rebalance_delay_ms: u64,
    /// `group.disconnected.member.timeout.ms`: how long a dynamic member may be without a connection.
    pub disconnected_member_timeout_ms: Option<u64>,
    /// `group.max.size`: the maximum number of members in one group.
    pub group_max_size: usize,
    /// `offsets.commit.timeout.ms`: how long a reply waits for its records to be committed.
    pub offsets_commit_timeout_ms: u64,
    /// `offset.metadata.max.bytes`: the longest metadata of a committed offset. Kafka counts UTF-16 units.
    pub offset_metadata_bytes_max: usize,
    /// `offsets.retention.minutes`, in milliseconds (KIP-211).
    pub offsets_retention_ms: i64,
    /// `offsets.retention.check.interval.ms`: how often to check for expired offsets and empty groups.
    pub offsets_retention_check_interval_ms: u64,
    /// How long a new member may wait in its first rebalance before it is evicted. Kafka fixes this at five minutes, so
    /// that a client that gave up during a long rebalance does not stay in the group forever.
    pub new_member_join_timeout_ms: u64,
    /// The settings of groups of the consumer protocol.
    pub consumer: ConsumerGroupConfig,
    /// The settings of share groups.
    pub share: ShareGroupConfig,
    /// The settings of streams groups.
    pub streams: StreamsGroupConfig,
    /// The cluster's topics and group configs.
    pub catalog: SharedCatalog,
    /// The limits that all group coordinators of the node share.
    pub limits: GroupLimits,
    /// The rebalance counters that all group coordinators of the node share.
    pub rebalances: RebalanceCounts,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            group_min_session_timeout_ms: 6_000,
            group_max_session_timeout_ms: 1_800_000,
            group_initial_rebalance_delay_ms: 3_000,
            disconnected_member_timeout_ms: None,
            group_max_size: 2_147_483_647,
            offsets_commit_timeout_ms: 5_000,
            offset_metadata_bytes_max: 4_096,
            offsets_retention_ms: 10_080 * 60_000,
            offsets_retention_check_interval_ms: 600_000,
            new_member_join_timeout_ms: 300_000,
            consumer: ConsumerGroupConfig::default(),
            share: ShareGroupConfig::default(),
            streams: StreamsGroupConfig::default(),
            catalog: SharedCatalog::default(),
            limits: GroupLimits::default(),
            rebalances: RebalanceCounts::default(),
        }
    }
}

/// The maximum number of pending member ids (KIP-394) per group. Any client can request one, and each costs a timer and
/// a string. 10,000 is far beyond any real group.
pub(crate) const PENDING_MEMBERS_MAX: usize = 10_000;

/// The maximum number of uncommitted writes. A shard only reaches it if replication has stalled for seconds; clients
/// then get a retriable error instead of queueing without bound.
pub(crate) const PENDING_WRITES_MAX: usize = 20_000;

/// The delay before retrying a failed write of an emptied group's metadata or of departures.
pub(crate) const EMPTY_METADATA_RETRY_MS: u64 = 5_000;

/// The minimum time between two departure writes, in milliseconds per remaining member, because the record grows with
/// the group. If a thousand members leave one by one within three seconds, it is written about five times instead of a
/// thousand. A group of three waits 3 ms.
pub(crate) const DEPARTURE_MS_PER_MEMBER: u64 = 1;

/// How long after a rebalance a group counts as safe to move, in milliseconds. Its members first fetch their committed
/// offsets. A librdkafka (2.16) consumer whose coordinator moves at that moment may stop fetching and heartbeating.
pub(crate) const QUIESCENT_AFTER_MS: u64 = 2_000;

/// The maximum length of a logged client reason. KIP-800 has clients truncate it to the same length.
pub(crate) const REASON_CHARS_MAX: usize = 255;
