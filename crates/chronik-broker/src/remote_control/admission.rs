//! Decides whether a starting node may serve clients with its bucket. A node of a cluster that has claimed a bucket does
//! not wait for it.

use chronik_remote::Store;
use chronik_remote::owner::{self, Owner};

use super::{RemoteControl, own_claim};

/// How long a cluster node keeps running before it reports a refusal. The other nodes need a majority to reach theirs.
const REFUSAL_DELAY_MS: u64 = 1_000;

/// The outcome of a starting node's check of its bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Admission {
    #[default]
    Pending,
    Admitted,
    /// The node must not start. The text gives the cause and the remedy.
    Refused(String),
}

impl RemoteControl {
    /// Whether remote storage lets this node serve clients. The image must be current.
    pub(crate) fn admits_clients(&self) -> bool {
        self.remote.store().is_none()
            || self.image().remote_state().is_some()
            || *self.admission.lock() == Admission::Admitted
    }

    /// Why this node must not start, if so.
    pub(crate) fn refusal(&self) -> Option<String> {
        if let Admission::Refused(text) = &*self.admission.lock() { Some(text.clone()) } else { None }
    }

    pub(super) async fn admit(&self) {
        let admission = match self.remote.store() {
            Some(store) if self.image().remote_state().is_none() => self.check_owner(store).await,
            Some(_) | None => Admission::Admitted,
        };
        if matches!(admission, Admission::Refused(_)) && self.cluster.is_in_cluster() {
            self.remote.sleep_ms(REFUSAL_DELAY_MS).await;
        }
        *self.admission.lock() = admission;
    }

    async fn check_owner(&self, store: &Store) -> Admission {
        match owner::newest(store).await {
            Ok(Some(owner)) if owner.identity != own_claim(&self.image()).identity => {
                Admission::Refused(owned_by_another(store, &owner))
            }
            Ok(_) => Admission::Admitted,
            Err(error) => {
                // The controller checks the owner again before it claims the bucket.
                self.remote.report_failure("read the bucket's owner", error);
                Admission::Admitted
            }
        }
    }
}

pub(super) fn owned_by_another(store: &Store, owner: &Owner) -> String {
    let (location, id) = (store.location(), owner.cluster_id());
    format!(
        "{location} belongs to another cluster, {id}; set remote.storage.url (CHRONIK_REMOTE_STORAGE_URL) to an unused \
         prefix, or start empty nodes with CHRONIK_RESTORE={id} to restore that cluster"
    )
}
