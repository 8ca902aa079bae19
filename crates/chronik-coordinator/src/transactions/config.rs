//! The settings of the transaction coordinator, under Kafka's names and with Kafka's defaults.

use std::sync::Arc;

use chronik_types::{Limit, LimitKind};

/// Limits of the transaction coordinator. Each field's comment names its broker config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionConfig {
    /// `transaction.max.timeout.ms`: an `InitProducerId` above it is rejected with `INVALID_TRANSACTION_TIMEOUT`.
    pub transaction_max_timeout_ms: i32,
    /// `transactional.id.expiration.ms`: an id that is unused for this long expires.
    pub transactional_id_expiration_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`: how often to check for expired ids.
    pub expiration_check_interval_ms: u64,
    /// `max.transactional.ids`, which all transaction coordinators of the node share.
    pub id_limit: Arc<Limit>,
}

impl Default for TransactionConfig {
    fn default() -> Self {
        Self {
            transaction_max_timeout_ms: 900_000,
            transactional_id_expiration_ms: 604_800_000,
            expiration_check_interval_ms: 3_600_000,
            id_limit: Limit::new(LimitKind::TransactionalIds),
        }
    }
}

/// How long a request waits for a pending transition, in milliseconds. It blocks later responses on its connection, so
/// this must be short. A transition takes two writes, with a round trip to the partition leaders in between: up to
/// six round trips, which this covers for nodes that are 100 ms apart.
pub(crate) const PARK_MS: u64 = 750;

/// The same for a partition leader, whose request also carries those of other producers. The leader repeats it.
pub(crate) const LEADER_PARK_MS: u64 = 100;

/// The maximum number of requests parked for one id. A client has one in flight; the others are abandoned retries, or
/// come from other producers with the same id.
pub(crate) const PARKED_MAX: usize = 16;

/// The maximum number of uncommitted writes. A shard only reaches it if replication has stalled for seconds.
pub(crate) const PENDING_WRITES_MAX: usize = 20_000;

/// How long a response waits for its record to be committed, in milliseconds. Kafka's clients retry after 30 seconds.
pub(crate) const WRITE_TIMEOUT_MS: u64 = 5_000;

/// The delay before the coordinator retries a failed write that no client will retry: a timeout abort or a completion.
pub(crate) const RETRY_MS: u64 = 500;
