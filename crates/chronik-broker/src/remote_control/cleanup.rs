//! Runs the controller's cleanup of the bucket.

use chronik_remote::Store;
use chronik_remote::cleanup::Cleanup;

use super::{RemoteControl, own_claim};
use crate::remote::Failure;

impl RemoteControl {
    /// Runs a pass after each new checkpoint.
    pub(super) async fn clean_up(&self, store: &Store) {
        let mut cleanup = Cleanup::new(store.clone(), self.cluster.config.remote.checkpoint_retention_ms);
        loop {
            let seen = self.image().remote_state().map(|state| state.checkpointed_index);
            if let Err(cause) = self.run_pass(store, &mut cleanup).await {
                self.remote.report_failure("delete unused objects", cause);
            }
            self.wait_until(|image| image.remote_state().map(|state| state.checkpointed_index) != seen).await;
        }
    }

    async fn run_pass(&self, store: &Store, cleanup: &mut Cleanup) -> Result<(), Failure> {
        self.check_successor(store, &own_claim(&self.image())).await?;
        let report = cleanup.pass(self.remote.now().monotonic, &self.image(), self.barrier()).await?;
        if 0 < report.deleted_count {
            tracing::debug!("Deleted {} unused objects from {}", report.deleted_count, store.location());
        }
        if let Some(key) = report.missing {
            let cause = format!(
                "{} are missing, such as {key}; copy them from a backup of the bucket, and check its lifecycle rules; until \
                 then, remote.log.copy.disable=true stops the eviction of a tiered topic",
                report.missing_count
            );
            self.remote.report_failure("find all uploaded objects", cause);
        }
        report.failure.map_or(Ok(()), |error| Err(error.into()))
    }
}
