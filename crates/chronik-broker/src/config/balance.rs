//! How the cluster moves partitions by itself. It can be changed while it runs.

/// The config that bounds what a node sends and takes in for moves.
pub(crate) const MOVE_BYTES_PER_SECOND: &str = "cluster.move.bytes.per.second";
/// The config that says whether the cluster begins moves by itself.
pub(crate) const BALANCE_ENABLED: &str = "cluster.balance.enabled";
/// The config that says for how long a node may be away until others get its replicas.
pub(crate) const REPLACE_AFTER_MS: &str = "cluster.replace.after.ms";

/// How the cluster moves partitions, as the process was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BalanceConfig {
    /// `cluster.balance.enabled`: whether the cluster begins moves by itself.
    pub is_enabled: bool,
    /// `cluster.replace.after.ms`: for how long a node may be away until others get its replicas.
    pub replace_after_ms: u64,
    /// For how long a node that has joined is in service until it gets its share; `replace_after_ms` where that is less.
    pub settling_ms: u64,
    /// `cluster.move.bytes.per.second`: what a node sends, and what it takes in, of partitions that move.
    pub move_bytes_per_second: u64,
}

impl Default for BalanceConfig {
    fn default() -> Self {
        Self {
            is_enabled: true,
            replace_after_ms: 900_000,
            settling_ms: 60_000,
            move_bytes_per_second: 50_000_000,
        }
    }
}
