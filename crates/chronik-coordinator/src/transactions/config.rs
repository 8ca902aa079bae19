//! The configuration and the fixed limits of the transaction coordinator.

use std::sync::Arc;

use chronik_config::{Settings, deref_to_settings};
use chronik_types::{Limit, LimitKind};

/// The settings and the shared state that a transaction coordinator gets from its broker.
#[derive(Clone, Debug)]
pub struct TransactionConfig {
    /// The broker's settings.
    pub settings: Arc<Settings>,
    /// `max.transactional.ids`, which all transaction coordinators of the node share.
    pub id_limit: Arc<Limit>,
}

deref_to_settings!(TransactionConfig);

impl Default for TransactionConfig {
    fn default() -> Self {
        Self { settings: Arc::default(), id_limit: Limit::new(LimitKind::TransactionalIds) }
    }
}

/// How long a request waits for a pending transition, in milliseconds. It blocks later responses on its connection, so
/// this must be short. The markers of the previous transaction take up to three round trips, which this covers for
/// nodes that are 200 ms apart. After this time, markers and writes are overdue.
pub(crate) const PARK_MS: u64 = 750;

/// The maximum number of requests parked for one id. A client has one in flight; the others are abandoned retries, or
/// come from other producers with the same id.
pub(crate) const PARKED_MAX: usize = 16;

/// The maximum number of uncommitted writes. A shard only reaches it if replication has stalled for seconds.
pub(crate) const PENDING_WRITES_MAX: usize = 20_000;

/// How long a response waits for its record to be committed, in milliseconds. Kafka's clients retry after 30 seconds.
pub(crate) const WRITE_TIMEOUT_MS: u64 = 5_000;

/// The delay before the coordinator retries a failed write that no client will retry: a timeout abort or a completion.
pub(crate) const RETRY_MS: u64 = 500;
