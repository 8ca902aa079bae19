//! Chooses the checkpoints of a restore.
//!
//! Partitions are uploaded at different times. A group's latest offsets may therefore be ahead of the uploaded part of
//! what its members have produced. Offsets that are two upload intervals older are not, and neither are those of a
//! complete checkpoint.

use std::sync::Arc;

use chronik_metadata::{MetadataImage, PartitionKey, RemoteHead, RestoreSource, TopicImage};
use chronik_types::PartitionIndex;
use thiserror::Error;

use super::{POSITION_TOPICS, format_time};
use crate::bucket::Store;
use crate::checkpoint::{self, Checkpoint, CheckpointId, CheckpointInfo};
use crate::error::RemoteError;
use crate::keys::object_key;
use crate::owner;

/// Why a bucket has nothing to restore.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SourceError {
    /// The bucket has failed, or a newer build has written it.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// It has no checkpoint.
    #[error("it has no checkpoint; check the bucket and the prefix in the URL")]
    Empty,
    /// All checkpoints are corrupt. Holds the error of the newest.
    #[error("it has no intact checkpoint: {0}")]
    Corrupt(RemoteError),
    /// It belongs to the cluster with this id.
    #[error("it belongs to cluster {0}; set restore (CHRONIK_RESTORE) to that id, or check the URL")]
    OtherCluster(String),
    /// All checkpoints are later than the requested time.
    #[error(
        "it has no checkpoint at or before {}; the oldest is from {}, so name that time or a later one",
        format_time(*.time_ms),
        format_time(*.oldest_ms)
    )]
    TooEarly {
        /// The requested time.
        time_ms: i64,
        /// The time of the oldest checkpoint.
        oldest_ms: i64,
    },
}

/// Checks that a cluster has owned the bucket. Each later owner was restored from the one before it.
pub async fn check_cluster_id(store: &Store, cluster_id: &str) -> Result<(), SourceError> {
    let mut newest = None;
    for generation in owner::generations(store).await?.into_iter().rev() {
        match owner::read(store, generation).await? {
            Some(owner) if owner.cluster_id() == cluster_id => return Ok(()),
            owner => newest = newest.or(owner),
        }
    }
    Err(newest.map_or(SourceError::Empty, |owner| SourceError::OtherCluster(owner.cluster_id().to_owned())))
}

/// The checkpoints that a restore imports.
#[derive(Clone, Debug)]
pub struct Source {
    /// The newest intact checkpoint, at or before the requested time if there is one.
    pub newest: Checkpoint,
    /// The checkpoint with the groups' offsets, of the same generation.
    pub offsets: Checkpoint,
    /// Why newer checkpoints were skipped.
    pub skipped: Vec<RemoteError>,
}

impl Source {
    /// Chooses and downloads the checkpoints.
    pub async fn choose(store: &Store) -> Result<Self, SourceError> {
        Self::choose_at(store, None).await
    }

    /// Like [`choose`](Self::choose), without the checkpoints after a time in milliseconds since the epoch.
    pub async fn choose_at(store: &Store, time_ms: Option<i64>) -> Result<Self, SourceError> {
        let mut ids = checkpoint::list(store).await?;
        let (newest, skipped) = newest_until(store, &ids, time_ms.unwrap_or(i64::MAX)).await?;
        ids.retain(|id| id.generation == newest.id().generation && *id < newest.id());
        let offsets = older_offsets(store, &ids, &newest).await?.unwrap_or_else(|| newest.clone());
        Ok(Self { newest, offsets, skipped })
    }

    /// Downloads the checkpoints of a restore in progress.
    pub async fn read(store: &Store, source: RestoreSource) -> Result<Self, RemoteError> {
        let id = |index| CheckpointId { generation: source.generation, index };
        let newest = checkpoint::read(store, id(source.index)).await?;
        let offsets = checkpoint::read(store, id(source.offsets_index)).await?;
        Ok(Self { newest, offsets, skipped: Vec::new() })
    }

    /// Identifies the checkpoints in the metadata.
    pub fn ids(&self) -> RestoreSource {
        let CheckpointId { generation, index } = self.newest.id();
        RestoreSource { generation, index, offsets_index: self.offsets.id().index }
    }

    /// Whether the offsets are as old as they should be. Otherwise no such checkpoint was usable.
    pub(crate) fn has_safe_offsets(&self) -> bool {
        is_safe(self.offsets.info, self.newest.info)
    }

    /// The head with the records that a partition of the newest checkpoint gets.
    pub fn head(&self, topic: &TopicImage, index: PartitionIndex) -> Option<&Arc<RemoteHead>> {
        let checkpoint = if POSITION_TOPICS.contains(&&*topic.name) { &self.offsets } else { &self.newest };
        checkpoint.image.remote_head(PartitionKey { topic_id: topic.id, index })
    }
}

/// The newest intact checkpoint that is not after a time, and why others that may be closer to it were skipped. The
/// controllers' clocks differ, so the times need not be in order.
async fn newest_until(
    store: &Store,
    ids: &[CheckpointId],
    time_ms: i64,
) -> Result<(Checkpoint, Vec<RemoteError>), SourceError> {
    let (mut skipped, mut oldest_later_ms) = (Vec::new(), None);
    for &id in ids.iter().rev() {
        // An unreadable header decides nothing: the download of the whole checkpoint has several attempts.
        let header = if time_ms < i64::MAX { checkpoint::read_info(store, id).await.ok() } else { None };
        let later = match header.filter(|info| time_ms < info.taken_at_ms) {
            Some(info) => info,
            None => match checkpoint::read(store, id).await {
                Ok(found) if found.info.taken_at_ms <= time_ms => return Ok((found, skipped)),
                Ok(found) => found.info,
                Err(error) if error.is_unusable() => {
                    skipped.push(error);
                    continue;
                }
                Err(error) => return Err(error.into()),
            },
        };
        oldest_later_ms = Some(later.taken_at_ms);
        skipped.clear();
    }
    Err(match oldest_later_ms {
        Some(oldest_ms) => SourceError::TooEarly { time_ms, oldest_ms },
        None => skipped.into_iter().next().map_or(SourceError::Empty, SourceError::Corrupt),
    })
}

fn is_safe(offsets: CheckpointInfo, newest: CheckpointInfo) -> bool {
    let safe_ms = newest.taken_at_ms.saturating_sub_unsigned(newest.upload_interval_ms.saturating_mul(2));
    offsets.is_complete || offsets.taken_at_ms <= safe_ms
}

/// The older checkpoint to take the offsets from, if there is one.
async fn older_offsets(
    store: &Store,
    ids: &[CheckpointId],
    newest: &Checkpoint,
) -> Result<Option<Checkpoint>, RemoteError> {
    if newest.info.is_complete || offset_manifests(&newest.image, &newest.image).is_empty() {
        return Ok(None);
    }
    let mut first = 0;
    for (position, &id) in ids.iter().enumerate().rev() {
        match checkpoint::read_info(store, id).await {
            Ok(info) if is_safe(info, newest.info) => {
                first = position;
                break;
            }
            Err(error) if !error.is_unusable() => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    // Without offsets, many consumers would skip to the end. So newer offsets are better than none.
    for &id in ids.iter().skip(first) {
        match read_if_it_has_offsets(store, id, &newest.image).await {
            Ok(None) => {}
            Err(error) if error.is_unusable() => {}
            result => return result,
        }
    }
    Ok(None)
}

async fn read_if_it_has_offsets(
    store: &Store,
    id: CheckpointId,
    newest: &MetadataImage,
) -> Result<Option<Checkpoint>, RemoteError> {
    let checkpoint = checkpoint::read(store, id).await?;
    let manifests = offset_manifests(&checkpoint.image, newest);
    // A checkpoint that has landed after its expiry refers to deleted manifests.
    for key in &manifests {
        store.get(key, Some(0..1)).await?;
    }
    Ok((!manifests.is_empty()).then_some(checkpoint))
}

/// The keys of the manifests that an image has for the position topics of the `newest` one.
fn offset_manifests(image: &MetadataImage, newest: &MetadataImage) -> Vec<String> {
    let topics = POSITION_TOPICS.iter().filter_map(|name| newest.topic(name));
    let keys = topics
        .flat_map(|topic| topic.partitions().map(|(index, _)| PartitionKey { topic_id: topic.id, index }));
    keys.filter_map(|key| Some(object_key(key, &image.remote_head(key)?.contents.as_ref()?.manifest)))
        .collect()
}
