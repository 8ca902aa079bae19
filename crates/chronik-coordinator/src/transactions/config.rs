//! The settings of the transaction coordinator, under Kafka's names and with Kafka's defaults.

use std::sync::Arc;

use chronik_types::{Limit, LimitKind};

/// Limits of the transaction coordinator. Each field names the broker config that it carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionConfig {
    /// `transaction.max.timeout.ms`: an `InitProducerId` above it is refused with `INVALID_TRANSACTION_TIMEOUT`.
    pub transaction_max_timeout_ms: i32,
    /// `transactional.id.expiration.ms`: an id that has done nothing for so long is forgotten.
    pub transactional_id_expiration_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`: how often such ids are looked for.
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

/// How long a request waits for a transition that is under way, in milliseconds. Its answer holds up those behind it on the
/// connection, so it must be short; a transition takes two writes and the way to the partitions' leaders in between.
pub(crate) const PARK_MS: u64 = 100;

/// The most requests that wait for one id. A client has one under way; the others belong to twins and to its own past.
pub(crate) const PARKED_MAX: usize = 16;

/// The most writes that may wait for their commit. A shard that reaches it has lost its replicas for seconds.
pub(crate) const PENDING_WRITES_MAX: usize = 20_000;

/// How long an answer waits for its record to be committed, in milliseconds. Kafka's clients ask again after 30 seconds.
pub(crate) const WRITE_TIMEOUT_MS: u64 = 5_000;

/// How long after a failed write the coordinator tries again what no client asks for: to end a transaction.
pub(crate) const RETRY_MS: u64 = 500;
