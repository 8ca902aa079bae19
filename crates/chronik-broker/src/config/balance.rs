//! The settings of automatic balancing. The configs named here are dynamic.

/// The config that limits each node's reassignment traffic, in each direction.
pub(crate) const MOVE_BYTES_PER_SECOND: &str = "cluster.move.bytes.per.second";
/// The config that enables automatic reassignments.
pub(crate) const BALANCE_ENABLED: &str = "cluster.balance.enabled";
/// The config for how long a node may be offline before its replicas are re-replicated.
pub(crate) const REPLACE_AFTER_MS: &str = "cluster.replace.after.ms";

/// The effective settings of automatic balancing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BalanceConfig {
    /// `cluster.balance.enabled`: whether the controller starts reassignments automatically.
    pub is_enabled: bool,
    /// `cluster.replace.after.ms`: how long a node may be offline before its replicas are re-replicated.
    pub replace_after_ms: u64,
    /// How long a new node must be active before it gets replicas. Capped by `replace_after_ms`.
    pub settling_ms: u64,
    /// `cluster.move.bytes.per.second`: the limit on a node's reassignment traffic, in each direction.
    pub move_bytes_per_second: u64,
}
