//! The settings that a seed chooses for its history.

use chronik_config::{AssignmentInterval, DEFAULTS, MigrationPolicy, Settings};
use chronik_coordinator::{GroupConfig, SharedCatalog};

use crate::rng::Rng;

/// The id of the only group.
pub(super) const GROUP: &str = "g";
/// The session timeout of both protocols, in milliseconds.
pub(super) const SESSION_TIMEOUT_MS: u16 = 10_000;
/// Every member's rebalance timeout, in milliseconds. It must not be below the session timeout.
pub(super) const REBALANCE_TIMEOUT_MS: u16 = 15_000;

/// The protocols that the clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocols {
    /// Only the consumer protocol.
    Consumer,
    /// Each process chooses at random.
    Mixed,
    /// Rolling restarts move all clients from the classic protocol to the consumer protocol, and back.
    Rolling,
}

/// The clients and faults of one history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) protocols: Protocols,
    pub(super) client_count: usize,
    pub(super) static_percent: u64,
    /// The share of messages that are delayed. A third as many are lost.
    pub(super) delay_percent: u64,
    /// Whether a membership request can arrive twice, or after a later one of the same client.
    pub(super) reorders: bool,
    /// The share of writes that fail as they are appended.
    pub(super) early_failure_percent: u64,
    /// The share of writes that fail after the coordinator has handled other requests.
    pub(super) late_failure_percent: u64,
    pub(super) migration_policy: MigrationPolicy,
    assignment_interval_ms: Option<i32>,
    initial_rebalance_delay_ms: u64,
}

impl Plan {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self {
            protocols: [Protocols::Consumer, Protocols::Mixed, Protocols::Rolling][rng.index(3)],
            client_count: 2 + rng.index(4),
            static_percent: [0, 30, 80][rng.index(3)],
            delay_percent: [3, 10, 25][rng.index(3)],
            reorders: rng.chance(30),
            early_failure_percent: [0, 0, 4, 20][rng.index(4)],
            late_failure_percent: [0, 0, 0, 8][rng.index(4)],
            migration_policy: if rng.chance(10) {
                MigrationPolicy::Upgrade
            } else {
                MigrationPolicy::Bidirectional
            },
            assignment_interval_ms: [None, Some(0), Some(1_000), Some(3_000)][rng.index(4)],
            initial_rebalance_delay_ms: [0, 500][rng.index(2)],
        }
    }

    pub(super) fn config(&self, catalog: SharedCatalog) -> GroupConfig {
        let session_timeout_ms = i32::from(SESSION_TIMEOUT_MS);
        GroupConfig {
            settings: Settings {
                group_initial_rebalance_delay_ms: self.initial_rebalance_delay_ms,
                group_consumer_session_timeout_ms: session_timeout_ms,
                group_consumer_min_session_timeout_ms: session_timeout_ms,
                group_consumer_max_session_timeout_ms: session_timeout_ms,
                group_consumer_assignment_interval_ms: self
                    .assignment_interval_ms
                    .map_or(DEFAULTS.group_consumer_assignment_interval_ms, AssignmentInterval::Set),
                group_consumer_migration_policy: self.migration_policy,
                ..Settings::default()
            }
            .into(),
            catalog,
            ..GroupConfig::default()
        }
    }
}
