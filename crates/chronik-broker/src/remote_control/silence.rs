//! Waits until a bucket's owner has evidently stopped, before this cluster takes the bucket over.

use chronik_remote::Store;
use chronik_remote::owner::Owner;
use chronik_remote::takeover::{Activity, TakeoverError};

use super::RemoteControl;

/// How often the bucket is checked.
const CHECK_MS: u64 = 1_000;
/// This many new checkpoints show that the owner is running. One may have been in flight when it stopped.
const ARRIVALS_MAX: u32 = 2;

impl RemoteControl {
    /// Returns the bucket's state once it no longer changes. `silent` is a state that is known to have lasted.
    pub(super) async fn wait_for_silence(
        &self,
        store: &Store,
        silent: Option<&Activity>,
    ) -> Result<Activity, TakeoverError> {
        let mut current = Activity::read(store).await?;
        let store = &self.retrying(store, "check that the bucket's owner has stopped");
        let (mut known, mut arrival_count) = (silent.unwrap_or(&current).clone(), 0);
        let mut has_lasted = silent.is_some();
        let mut deadline = None;
        loop {
            let id = current.owner.cluster_id().to_owned();
            if current.is_taken_by(&Owner::of(&self.image()).identity)
                || has_lasted && !current.has_changed_since(&known)
            {
                return Ok(current);
            } else if current.owner != known.owner {
                return Err(TakeoverError::Taken(id));
            } else if current.has_changed_since(&known) {
                (known, deadline, arrival_count) = (current, None, arrival_count + 1);
                if arrival_count == ARRIVALS_MAX {
                    return Err(TakeoverError::Running(id));
                }
            }
            let until = if let Some(until) = deadline {
                until
            } else {
                let wait_ms = known.silence_ms(store, self.remote.now().wall.get()).await?;
                if 0 < wait_ms && arrival_count == 0 {
                    tracing::info!(
                        "Waiting {} s to be sure that cluster {id} no longer writes checkpoints to {}",
                        wait_ms.div_ceil(1_000),
                        store.location()
                    );
                }
                *deadline.insert(self.remote.now().monotonic.plus_ms(wait_ms))
            };
            self.cluster.sleep_ms(until.since_ms(self.remote.now().monotonic).min(CHECK_MS)).await;
            has_lasted = until <= self.remote.now().monotonic;
            current = Activity::read(store).await?;
        }
    }
}
