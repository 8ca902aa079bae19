//! Tells from the metadata whether a partition may have lost committed records.

use chronik_metadata::{MetadataImage, PartitionKey, RECOVERY_FORMAT};
use chronik_types::LeaderEpoch;

use super::Cluster;

impl Cluster {
    /// The latest leader epoch that may have begun without some committed records.
    pub(crate) fn loss_epoch(&self, image: &MetadataImage, key: PartitionKey) -> Option<LeaderEpoch> {
        let topic = image.topic_by_id(key.topic_id)?;
        let state = topic.partition(key.index)?;
        // A single node keeps its leader epochs unless it may have lost records. Earlier formats only count recoveries.
        if !self.is_in_cluster() || image.format_version() < RECOVERY_FORMAT && 0 < state.recovery_count {
            Some(state.leader_epoch).filter(|epoch| topic.first_leader_epoch() < *epoch)
        } else {
            state.recovery_epoch
        }
    }
}
