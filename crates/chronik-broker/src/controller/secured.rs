//! Records in the metadata whether the cluster is secured, so that a node later started without security settings does
//! not open its ports.

use std::sync::Arc;

use chronik_metadata::{CommandBatch, SetSecured};
use chronik_types::{MonotonicMs, Now};

use super::Controller;

/// The first metadata format with this flag.
const FORMAT: u32 = 4;
/// The retry interval after a failed proposal, in milliseconds.
const RETRY_MS: u64 = 1_000;

impl Controller {
    /// On the Raft leader, updates the flag to match this node's configuration.
    pub(super) fn persist_secured_flag(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let is_secured = self.cluster.config.security.secured_flag?;
        let (image, quorum) = (self.cluster.metadata.image(), self.cluster.metadata.quorum());
        if !quorum.is_leader || image.format_version() < FORMAT || image.is_secured() == is_secured {
            return None;
        }
        let done = Box::new(move |outcome: Result<_, _>| match outcome {
            Ok(_) if is_secured => tracing::info!("This cluster is secured from now on"),
            Ok(_) => tracing::warn!("This cluster is no longer secured: all clients have full access"),
            Err(error) => tracing::debug!("Cannot record whether the cluster is secured: {error}"),
        });
        let batch = CommandBatch::new(vec![SetSecured::new(is_secured).into()]);
        self.cluster.metadata.propose_as_leader(quorum.term, batch, done);
        Some(now.monotonic.plus_ms(RETRY_MS))
    }
}
