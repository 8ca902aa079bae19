//! Why a group rebalances, and the node-wide count of rebalances by cause.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_types::log_event::{REBALANCE_STARTED, RebalanceCause};

use crate::group::config::REASON_CHARS_MAX;
use crate::group::env::Env;

/// The trigger of one rebalance.
#[derive(Debug)]
pub(crate) struct Trigger {
    pub(crate) cause: RebalanceCause,
    /// The coordinator's description, for the log. It contains ids that clients choose, so never parse it.
    pub(crate) reason: String,
    /// The reason in the `JoinGroup` request, if any (KIP-800).
    pub(crate) client_reason: Option<String>,
}

impl Trigger {
    pub(crate) fn new(cause: RebalanceCause, reason: impl Into<String>) -> Self {
        Self { cause, reason: reason.into(), client_reason: None }
    }

    /// Counts and logs the start of a rebalance.
    pub(crate) fn announce(&self, env: &Env<'_>, group: &str, state: &str, generation: i32, members: usize) {
        env.config.rebalances.increment(self.cause);
        // Keep this message: `chronik doctor` of releases without typed events matches on it.
        tracing::info!(
            name: REBALANCE_STARTED,
            group = %group, state = %state, generation, members,
            cause = self.cause.label(), reason = self.reason,
            client_reason = self.client_reason.as_deref(),
            "preparing to rebalance"
        );
    }
}

/// Truncates a request's reason for the log. An empty reason counts as absent.
pub(crate) fn client_reason(reason: Option<&str>) -> Option<String> {
    reason.filter(|reason| !reason.is_empty()).map(|reason| reason.chars().take(REASON_CHARS_MAX).collect())
}

/// Rebalances started, by cause.
///
/// Clones share the counters, so the counts cover all shards of a node, survive the unloading of a shard, and can be
/// read without a shard's lock.
#[derive(Clone, Debug, Default)]
pub struct RebalanceCounts(Arc<[AtomicU64; RebalanceCause::ALL.len()]>);

impl RebalanceCounts {
    /// The number of rebalances with this cause.
    pub fn get(&self, cause: RebalanceCause) -> u64 {
        self.0.get(cause as usize).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    pub(crate) fn increment(&self, cause: RebalanceCause) {
        if let Some(count) = self.0.get(cause as usize) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Counters are not settings, so they never make two configs differ.
impl PartialEq for RebalanceCounts {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Eq for RebalanceCounts {}
