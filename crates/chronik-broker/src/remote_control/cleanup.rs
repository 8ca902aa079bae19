//! Runs the controller's cleanup of the bucket.

use chronik_remote::Store;
use chronik_remote::cleanup::Cleanup;
use chronik_remote::restore::retention::checkpoint_retention_ms;

use super::RemoteControl;
use crate::remote::Failure;

impl RemoteControl {
    /// Runs a pass after each new checkpoint.
    pub(super) async fn clean_up(&self, store: &Store) {
        let own_ms = self.cluster.config.remote_checkpoint_retention_ms;
        let mut cleanup = Cleanup::new(store.clone(), own_ms);
        let mut last = self.image().remote_state().map(|state| state.checkpointed_index);
        loop {
            self.wait_until(|image| image.remote_state().map(|state| state.checkpointed_index) != last).await;
            last = self.image().remote_state().map(|state| state.checkpointed_index);
            cleanup.set_retention_ms(checkpoint_retention_ms(&self.image(), own_ms));
            if let Err(cause) = self.run_pass(store, &mut cleanup).await {
                self.remote.report_failure("delete unused objects", cause);
            }
        }
    }

    async fn run_pass(&self, store: &Store, cleanup: &mut Cleanup) -> Result<(), Failure> {
        // Each deletion checks this again.
        if self.remote.proof.hold().is_some() {
            return Ok(());
        }
        let barrier = async { self.cluster.current_image().await.ok() };
        let report = cleanup.pass(self.remote.now().monotonic, &self.image(), barrier).await?;
        if 0 < report.deleted_count {
            tracing::debug!("Deleted {} unused objects from {}", report.deleted_count, store.location());
        }
        report.failure.map_or(Ok(()), |error| Err(error.into()))
    }
}
