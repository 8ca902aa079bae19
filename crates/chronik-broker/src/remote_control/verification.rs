//! Each node reports its bucket to the cluster, and writes to it only while it finds the cluster's claim there.

use chronik_metadata::{MetadataImage, REMOTE_FORMAT, SetRemoteLocation};
use chronik_remote::Store;
use chronik_remote::owner::{self, Owner};

use super::{RemoteControl, own_claim};
use crate::remote::Failure;

impl RemoteControl {
    /// Keeps this node's location in the metadata up to date.
    pub(super) async fn report_location(&self) {
        let (node, own) = (self.cluster.node_id(), self.remote.store().map(Store::location));
        loop {
            self.wait_until(|image| {
                REMOTE_FORMAT <= image.format_version() && image.remote_location_of(node) != own
            })
            .await;
            let command =
                SetRemoteLocation { node_id: node.get(), location: own.unwrap_or_default().to_owned() };
            if let Err(error) = self.remote.propose(vec![command.into()]).await {
                tracing::debug!("Cannot report this node's remote storage location; will retry: {error}");
                self.pause().await;
            }
        }
    }

    /// Allows and forbids this node's writes, as the cluster's claim changes.
    pub(super) async fn verify_ownership(&self) {
        let Some(store) = self.remote.store() else { return };
        loop {
            self.wait_until(|image| image.remote_state().is_some()).await;
            let Some(state) = self.image().remote_state().cloned() else { continue };
            let is_same = |image: &MetadataImage| {
                image
                    .remote_state()
                    .is_some_and(|now| (now.generation, &now.location) == (state.generation, &state.location))
            };
            self.run_while(is_same, self.watch_claim(store, &state.location)).await;
            self.remote.set_verified_generation(0);
        }
    }

    async fn watch_claim(&self, store: &Store, location: &str) {
        let own = own_claim(&self.image());
        while let Err(cause) = find_claim(store, location, &own).await {
            self.remote.report_failure(format_args!("write to {}", store.location()), cause);
            self.pause().await;
        }
        loop {
            match self.check_successor(store, &own).await {
                Ok(()) => {
                    if self.remote.verified_generation() != own.generation {
                        self.remote.set_verified_generation(own.generation);
                        self.wake_waiters();
                    }
                    self.remote.sleep_ms(self.interval_ms()).await;
                }
                Err(cause) => {
                    self.remote.report_failure(format_args!("write to {location}"), cause);
                    self.pause().await;
                }
            }
        }
    }

    /// Fails if the bucket may have a later owner. If it has one, this node stops writing.
    pub(super) async fn check_successor(&self, store: &Store, own: &Owner) -> Result<(), Failure> {
        let Some(successor) = owner::successor(store, own).await? else { return Ok(()) };
        let text = format!(
            "cluster {} has taken over the bucket in generation {}, so this cluster no longer uploads or deletes \
             objects; stop this cluster, or give it another remote.storage.url",
            successor.cluster_id(),
            successor.generation
        );
        if self.remote.verified_generation() == own.generation {
            self.remote.set_verified_generation(0);
            self.wake_waiters();
            tracing::error!("Remote storage has stopped: {text}");
        }
        Err(text.into())
    }
}

/// Checks that this node's bucket is the one that the cluster has claimed.
async fn find_claim(store: &Store, location: &str, own: &Owner) -> Result<(), Failure> {
    if store.location() != location {
        return Err(
            format!("the cluster uses {location}; set the same remote.storage.url on all nodes").into()
        );
    }
    let key = owner::key(own.generation);
    match owner::read_or_repair(store, own).await? {
        Some(found) if found == *own => Ok(()),
        Some(found) => {
            Err(format!("{key} names another cluster, {}; all nodes must reach the same bucket", found.cluster_id()).into())
        }
        None => Err(format!(
            "this cluster's object {key} is missing; all nodes must reach the same bucket, and a file:// directory must \
             be shared between them"
        )
        .into()),
    }
}
