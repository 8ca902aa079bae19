//! Decides whether a starting node may serve clients with its bucket. A node of a cluster that has claimed a bucket does
//! not wait for it.

use chronik_metadata::{MetadataImage, Roles};
use chronik_remote::Store;
use chronik_remote::owner::{self, Owner};
use chronik_remote::restore::is_pending;
use chronik_remote::takeover::Activity;

use super::RemoteControl;

/// How long a cluster node keeps running before it reports a refusal. The other nodes need a majority to reach theirs.
const REFUSAL_DELAY_MS: u64 = 1_000;

/// The outcome of a starting node's check of its bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Admission {
    #[default]
    Pending,
    Admitted,
    /// The bucket can be restored from, and has stayed in this state.
    Restorable(Activity),
    /// The node must not start. The text gives the cause and the remedy.
    Refused(String),
}

impl RemoteControl {
    /// Whether remote storage lets this node register. The first registration assigns the cluster id, which a restore
    /// takes from its setting. A start that the bucket refuses must not assign one, because its remedy may be a restore.
    pub(crate) fn admits_registration(&self) -> bool {
        self.image().cluster_id().is_some() || self.remote.store().is_none() || self.is_admitted()
    }

    /// Whether remote storage lets this node serve clients. The image must be current.
    pub(crate) fn admits_clients(&self) -> bool {
        let image = self.image();
        let needs_check = match image.remote_state() {
            Some(_) => self.is_rollback_declared() || self.wants_restore(&image),
            None => self.remote.store().is_some(),
        };
        // A controller-only node serves no clients, and the brokers may start only once it is ready.
        (!needs_check || self.is_admitted() && self.refusal().is_none())
            && (!self.is_restoring() || self.cluster.roles() == Roles::Controller)
    }

    /// Whether a restore is due or in progress.
    pub(crate) fn is_restoring(&self) -> bool {
        let image = self.image();
        self.wants_restore(&image) || is_pending(&image)
    }

    /// Why this node must not start, if so.
    pub(crate) fn refusal(&self) -> Option<String> {
        match &*self.admission.lock() {
            Admission::Refused(text) => Some(text.clone()),
            Admission::Restorable(_) => self.preempted_restore(),
            Admission::Pending | Admission::Admitted => None,
        }
    }

    pub(super) fn is_admitted(&self) -> bool {
        matches!(*self.admission.lock(), Admission::Admitted | Admission::Restorable(_))
    }

    pub(super) async fn admit(&self) {
        self.declare_rollback().await;
        let (image, mut admission) = (self.image(), Admission::Admitted);
        let is_undecided = |now: &MetadataImage| {
            if self.wants_restore(&image) { self.wants_restore(now) } else { now.remote_state().is_none() }
        };
        if let Some(store) = self.remote.store().filter(|_| is_undecided(&image)) {
            let check = async {
                let outcome = if self.wants_restore(&image) {
                    self.survey(store).await
                } else {
                    self.check_owner(store).await
                };
                if matches!(outcome, Admission::Refused(_)) && self.cluster.is_in_cluster() {
                    self.cluster.sleep_ms(REFUSAL_DELAY_MS).await;
                }
                admission = outcome;
            };
            self.run_while(is_undecided, check).await;
            if self.wants_restore(&image) {
                admission = self.preempted_restore().map_or(admission, Admission::Refused);
            }
        }
        if self.cluster.config.restore.is_some() && admission == Admission::Admitted && !self.is_restoring() {
            tracing::info!(
                "The setting restore has no effect: this cluster has topics, or owns the bucket already. To restore \
                 again or to another time, start all nodes with empty data directories"
            );
        }
        *self.admission.lock() = admission;
        self.wake_waiters();
    }

    async fn check_owner(&self, store: &Store) -> Admission {
        match owner::newest(store).await {
            Ok(None) => Admission::Admitted,
            Ok(Some(owner)) => {
                // The owner may be this cluster, whose identity was committed a moment ago.
                let image = self.cluster.current_image().await.unwrap_or_else(|_| self.image());
                if owner.identity == Owner::of(&image).identity {
                    Admission::Admitted
                } else {
                    Admission::Refused(owned_by_another(store, &owner))
                }
            }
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
