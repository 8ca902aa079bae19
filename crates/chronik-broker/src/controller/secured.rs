//! Records in the metadata whether the cluster is secured, so that a node later started without security settings does
//! not open its ports, and stores the initial users of a new cluster.

use std::sync::Arc;

use chronik_metadata::{
    Command, CommandBatch, ProposalDone, SetFormatVersion, SetScramCredential, SetSecured,
};
use chronik_security::base36_string;
use chronik_types::{MonotonicMs, Now};

use super::Controller;

/// The first metadata format with this flag and with SCRAM credentials.
const FORMAT: u32 = 4;
/// The retry interval after a failed proposal, in milliseconds.
const RETRY_MS: u64 = 1_000;

impl Controller {
    /// Returns whether this node bootstraps the cluster with initial users that the metadata format cannot hold yet.
    pub(super) fn needs_format_for_initial_users(&self) -> bool {
        let image = self.cluster.metadata.image();
        !self.cluster.config.security.initial_users.is_empty()
            && image.cluster_id().is_none()
            && image.format_version() < FORMAT
    }

    /// Raises the format, and then registers. A new cluster has no registered node that could lack the format.
    pub(super) fn register_with_format(self: &Arc<Self>, done: ProposalDone) {
        let controller = Arc::clone(self);
        let raised: ProposalDone = Box::new(move |outcome| {
            if outcome.is_err() && controller.needs_format_for_initial_users() {
                done(outcome);
            } else {
                controller.register(done);
            }
        });
        self.cluster.metadata.propose(CommandBatch::new(vec![SetFormatVersion::new(FORMAT).into()]), raised);
    }

    /// Returns the commands that store the initial users. They are in the batch that sets the cluster id, and so are
    /// applied exactly once.
    pub(super) fn initial_user_commands(&self) -> impl Iterator<Item = Command> {
        self.cluster.config.security.initial_users.iter().map(|user| {
            let random = [(); 2].map(|()| self.cluster.random.next_u128().to_be_bytes()).concat();
            let credential = user.credential(base36_string(&random).as_bytes());
            SetScramCredential::new(&user.name, user.mechanism, &credential).into()
        })
    }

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
