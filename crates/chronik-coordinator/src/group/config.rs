//! The configuration and the fixed limits of the group coordinator.

use std::sync::Arc;

use chronik_config::{Settings, deref_to_settings};

use crate::group::catalog::SharedCatalog;
use crate::group::limits::GroupLimits;
use crate::group::rebalance::RebalanceCounts;

/// The settings and the shared state that a group coordinator gets from its broker.
#[derive(Clone, Debug, Default)]
pub struct GroupConfig {
    /// The broker's settings.
    pub settings: Arc<Settings>,
    /// The cluster's topics and group configs.
    pub catalog: SharedCatalog,
    /// The limits that all group coordinators of the node share.
    pub limits: GroupLimits,
    /// The rebalance counters that all group coordinators of the node share.
    pub rebalances: RebalanceCounts,
}

deref_to_settings!(GroupConfig);

/// How long a new member may wait in its first rebalance before it is evicted. Kafka fixes this at five minutes, so
/// that a client that gave up during a long rebalance does not stay in the group forever.
pub(crate) const NEW_MEMBER_JOIN_TIMEOUT_MS: u64 = 300_000;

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

/// How long the members of a classic group may take to notice a new partition, before the coordinator starts a rebalance. It
/// exceeds the clients' default `metadata.max.age.ms`, because Java's leader assigns from its cached metadata.
pub(crate) const UNASSIGNED_GRACE_MS: u64 = 360_000;

/// The maximum length of a logged client reason. KIP-800 has clients truncate it to the same length.
pub(crate) const REASON_CHARS_MAX: usize = 255;
