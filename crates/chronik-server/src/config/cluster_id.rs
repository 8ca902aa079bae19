//! Compares `cluster.id` with the cluster that a node finds.

use chronik_identity::is_same_cluster_id;
use chronik_metadata::reported_cluster_id;

use super::load::Origin;
use super::options::Config;

/// What `cluster.id` requires of this node's cluster.
#[derive(Clone, Debug)]
pub struct ExpectedClusterId {
    id: Option<String>,
    /// Whether a cluster that has generated its own id is accepted too.
    accepts_generated: bool,
}

impl Config {
    /// The id of a cluster that this node bootstraps. A restored cluster keeps the spelling of its id.
    pub(super) fn new_cluster_id(&self) -> Option<String> {
        let is_restored = |id: &String| self.restore.as_ref().is_some_and(|it| is_same_cluster_id(it, id));
        self.cluster_id.clone().filter(|id| !is_restored(id)).or_else(|| self.restore.clone())
    }

    /// Earlier releases formed clusters from `cluster.peers` and ignored a `cluster.id` in Kafka's sources. New and
    /// emptied nodes must still join those clusters with the same settings.
    pub fn expected_cluster_id(&self) -> ExpectedClusterId {
        let origin = self.values.written("cluster.id").origin;
        let was_ignored = matches!(origin, Origin::File(_) | Origin::Derived(_));
        ExpectedClusterId {
            id: self.cluster_id.clone(),
            accepts_generated: self.is_clustered() && was_ignored,
        }
    }
}

impl ExpectedClusterId {
    /// Rejects the cluster with this identity if it contradicts the setting.
    pub fn check(&self, identity: &str) -> Result<(), String> {
        let found = reported_cluster_id(identity);
        // A configured id always gets a suffix.
        let is_accepted = self.accepts_generated && found == identity;
        match &self.id {
            Some(id) if !is_same_cluster_id(id, found) && !is_accepted => Err(format!(
                "cluster.id (CLUSTER_ID) is '{id}', but the other nodes belong to cluster {found}; set it to '{found}', \
                 or correct the addresses of the other nodes"
            )),
            Some(_) | None => Ok(()),
        }
    }
}
