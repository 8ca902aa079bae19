//! The checkers of remote storage. They see every change of the bucket and of the remote heads when it happens, and
//! decode each object once.

mod checkpoints;
mod losses;
mod offsets;
mod proof;
mod reads;
mod restores;
mod schemas;
#[cfg(test)]
mod tests;
mod undeletes;
mod uploads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_log::Log;
use chronik_metadata::MetadataImage;
use chronik_remote::checkpoint::CheckpointId;
use chronik_types::PartitionIndex;

use super::super::node::{Node, Process};
use super::super::remote::RemotePlan;
use super::super::remote::contents::{Catalog, Contents, Record};
use super::{Checkers, PartitionKey};

pub(in crate::cluster) use checkpoints::is_checkpoint;
pub(super) use reads::decided_records;

/// The tiered logs of all nodes that serve.
fn tiered_logs(nodes: &[Node]) -> impl Iterator<Item = (&Node, &Process, PartitionKey, Arc<Log>)> {
    nodes.iter().filter_map(|node| Some((node, node.serving()?))).flat_map(|(node, process)| {
        process.logs.logs().into_iter().filter(|log| log.config().is_tiered).map(move |log| {
            let key =
                PartitionKey { topic: log.topic_id(), partition: log.topic_partition().partition.get() };
            (node, process, key, log)
        })
    })
}

/// What was uploaded of one partition.
#[derive(Default)]
struct Uploads {
    /// The contents of the current head.
    contents: Arc<Contents>,
    /// Every record that a head has referred to since the partition last had no objects.
    records: BTreeMap<i64, Record>,
    /// The objects that these records are from.
    objects: BTreeSet<String>,
    /// The start offset that retention, or the end of tiering, explains.
    expired_before: i64,
    /// The highest log end offset that a replica has had.
    log_end_offset: i64,
    /// The end offset with which the partition was undeleted.
    inherited_end: i64,
    /// The end offset in a clone's checkpoint.
    cloned_end: i64,
    /// The highest offset before which a power loss has destroyed a replica's records, if committed ones may be lost.
    lost_before: i64,
    /// The number of schemas that were committed before an offset was written.
    schemas_before: BTreeMap<i64, i64>,
}

/// The observations of remote storage.
#[derive(Default)]
pub(in crate::cluster) struct RemoteHistory {
    pub(in crate::cluster) plan: Option<RemotePlan>,
    /// How far a wall clock may be ahead.
    pub(in crate::cluster) skew_ms: i64,
    /// The offsets that the groups of a restored cluster may have.
    restorable_offsets: BTreeMap<offsets::OffsetKey, offsets::Restorable>,
    catalog: Catalog,
    /// The lost objects whose records the operator has given up.
    given_up: BTreeSet<String>,
    proofs: proof::Proofs,
    undeletion: undeletes::Undeletion,
    /// The newest image that any node has applied.
    image: Option<Arc<MetadataImage>>,
    uploads: BTreeMap<PartitionKey, Uploads>,
    /// The retained checkpoints.
    checkpoints: BTreeMap<CheckpointId, Arc<MetadataImage>>,
    /// The checkpoint that this cluster was restored from, until it is compared with the cluster.
    restored_from: Option<Arc<MetadataImage>>,
}

impl RemoteHistory {
    /// Records that a tiered replica starts at an offset because it has lost the earlier segments, not by eviction.
    pub(super) fn first_segments_lost(&mut self, key: PartitionKey, start: i64) {
        let uploads = self.uploads.entry(key).or_default();
        uploads.lost_before = uploads.lost_before.max(start);
    }

    pub(super) fn expired_before(&self, key: PartitionKey) -> i64 {
        self.uploads.get(&key).map_or(0, |uploads| uploads.expired_before)
    }
}

impl Checkers {
    /// The newest image that any node has applied, in a history with remote storage.
    pub(in crate::cluster) fn newest_image(&self) -> Option<Arc<MetadataImage>> {
        self.remote.image.clone()
    }

    fn name_of(&self, key: PartitionKey) -> String {
        format!("{}-{}", self.topic_name(key), key.partition)
    }
}

impl From<chronik_metadata::PartitionKey> for PartitionKey {
    fn from(key: chronik_metadata::PartitionKey) -> Self {
        Self { topic: key.topic_id, partition: key.index.get() }
    }
}

impl From<PartitionKey> for chronik_metadata::PartitionKey {
    fn from(key: PartitionKey) -> Self {
        Self { topic_id: key.topic, index: PartitionIndex(key.partition) }
    }
}
