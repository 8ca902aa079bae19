//! The settings of consumer groups, under Kafka's names and with Kafka's defaults.

use crate::group::assignor::Assignor;
use crate::group::modern::timing::Timing;

/// The `group.consumer.*` broker configs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerGroupConfig {
    /// The session timeout, heartbeat interval and assignment interval.
    pub timing: Timing,
    /// `max.size`: the maximum number of members in one group.
    pub max_size: usize,
    /// `assignors`. The first is the default.
    pub assignors: Vec<Assignor>,
    /// `migration.policy`.
    pub migration_policy: MigrationPolicy,
    /// `regex.refresh.interval.ms`: how often a regex is resolved again without a change to topics or ACLs.
    pub regex_refresh_interval_ms: u64,
}

impl Default for ConsumerGroupConfig {
    fn default() -> Self {
        Self {
            timing: Timing::default(),
            max_size: 2_147_483_647,
            assignors: vec![Assignor::Uniform, Assignor::Range],
            migration_policy: MigrationPolicy::Bidirectional,
            regex_refresh_interval_ms: 600_000,
        }
    }
}

/// The conversions that a group with members may undergo. Empty groups always convert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationPolicy {
    /// Both.
    Bidirectional,
    /// From a classic group to a consumer group.
    Upgrade,
    /// From a consumer group to a classic group.
    Downgrade,
    /// Neither.
    Disabled,
}
