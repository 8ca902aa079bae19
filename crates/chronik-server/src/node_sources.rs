//! The parts of a running node that health checks, metrics and HTTP routes read.

use std::fmt;
use std::sync::Arc;

use chronik_broker::Broker;
use chronik_log::LogManager;
use chronik_raft::RaftHandle;

/// Handles to the parts of a running node.
#[derive(Clone)]
pub struct NodeSources {
    /// The broker.
    pub broker: Arc<Broker>,
    /// The partition logs.
    pub logs: Arc<LogManager>,
    /// The metadata log.
    pub metadata: RaftHandle,
}

impl fmt::Debug for NodeSources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeSources").finish_non_exhaustive()
    }
}
