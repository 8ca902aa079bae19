//! Names that classify log events, so that no code has to match on a message or a module path.
//!
//! Pass one as the `name:` argument of a `tracing` macro. The name is not part of the log line.

/// One step of a longer operation, or a line about the process itself. It is logged, but left out of the
/// node's event list, which reports outcomes for the cluster.
pub const PROGRESS: &str = "progress";

/// A consumer group has started to rebalance. The event has the fields `group`, `cause` and `reason`.
pub const REBALANCE_STARTED: &str = "rebalance_started";
