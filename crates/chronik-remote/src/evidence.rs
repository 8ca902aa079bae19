//! Examines whether a bucket is the cluster's own, is in its latest state, and has no other writer (ADR 55).
//!
//! A copy of the data directories has the cluster's identity and generation. Only its history differs: each controller
//! commits a random token before its first checkpoint, and each checkpoint names that token.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_metadata::{Lineage, MetadataImage};
use futures_util::future::join_all;
use thiserror::Error;

use crate::audit::{Audit, unless_lost};
use crate::bucket::Store;
use crate::checkpoint::{self, Checkpoint, CheckpointId};
use crate::error::RemoteError;
use crate::owner::{self, Owner};

/// The maximum number of concurrent requests.
const REQUESTS_MAX: usize = 16;

/// Why a bucket cannot be trusted. The texts give the remedy.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Doubt {
    /// It lacks the cluster's owner object.
    #[error(
        "the bucket lacks this cluster's owner object; all nodes must reach the same bucket, and a file:// directory must \
         be mounted and shared; if its objects are lost, run 'chronik remote reclaim'"
    )]
    Unrecognized,
    /// It lacks the cluster's latest checkpoint.
    #[error(
        "the bucket lacks this cluster's latest checkpoint, so it may be an older copy; give all nodes the current \
         bucket; if that is lost, run 'chronik remote reclaim'"
    )]
    Outdated,
    /// The cluster with this id has claimed a later generation.
    #[error(
        "cluster {0} has taken over the bucket; stop this cluster, or give it the URL of a copy of the prefix, or stop the \
         other one and run 'chronik remote reclaim'"
    )]
    TakenOver(String),
    /// It has checkpoints that continue the cluster's history, which this node has never seen in its latest state.
    #[error(
        "the bucket has checkpoints that this cluster's metadata lacks; wait for the controller to adopt them"
    )]
    Ahead,
    /// A copy of the cluster has written to it.
    #[error(
        "two copies of this cluster have used the bucket; stop one or give it the URL of a copy of the prefix, and run \
         'chronik remote reclaim' on the other if it reports this too"
    )]
    Forked,
}

impl Doubt {
    /// Whether uploads and checkpoints continue. They replace no object, and they show each copy that the other exists.
    pub fn allows_writes(&self) -> bool {
        *self == Self::Forked
    }

    /// Whether other nodes may see another bucket.
    pub fn is_other_bucket(&self) -> bool {
        matches!(self, Self::Unrecognized | Self::Outdated)
    }
}

/// Why an examination has no result.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ExamineError {
    /// The bucket has failed.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// A doubt may be due to this node's image.
    #[error("this node's metadata is not known to be current")]
    OutdatedImage,
}

/// Examines one bucket repeatedly. It reads the header of each checkpoint once.
#[derive(Debug, Default)]
pub struct Examiner {
    generation: u64,
    /// The listed checkpoints whose writer is decided.
    examined: BTreeSet<CheckpointId>,
    /// A checkpoint of another writer.
    foreign: Option<Checkpoint>,
    /// The latest recorded checkpoint when the bucket was found to lack both it and other objects.
    incomplete_at: Option<CheckpointId>,
    has_trusted: bool,
}

impl Examiner {
    /// Examines the bucket for the cluster of `image`. `barrier` gives an image with everything that was committed before
    /// it is first polled. The controller accepts a bucket that lacks only checkpoints, because it writes the next one.
    pub async fn examine(
        &mut self,
        store: &Store,
        image: &MetadataImage,
        is_controller: bool,
        barrier: impl Future<Output = Option<Arc<MetadataImage>>>,
    ) -> Result<Option<Doubt>, ExamineError> {
        let (own, noted) = (Owner::of(image), CheckpointId::last_noted(image));
        if self.generation != own.generation {
            *self = Self { generation: own.generation, ..Self::default() };
        }
        let mut ids = checkpoint::list(store).await?;
        ids.retain(|id| own.generation <= id.generation);
        let mut doubt = match owner::successor(store, &own).await? {
            Some(successor) => Some(Doubt::TakenOver(successor.cluster_id().to_owned())),
            None if has_owner(store, &own, noted).await? => None,
            None => Some(Doubt::Unrecognized),
        };
        let mut suspects = Vec::new();
        if doubt.is_none() {
            suspects = self.examine_checkpoints(store, image, &ids).await?;
            let mut is_latest = noted <= ids.last().copied();
            if !is_latest && is_controller && self.incomplete_at != noted {
                is_latest = has_all_objects(store, image).await?;
                self.incomplete_at = noted.filter(|_| !is_latest);
            }
            doubt = (!is_latest).then_some(Doubt::Outdated);
        }
        if doubt.is_some() || !suspects.is_empty() {
            let current = barrier.await.filter(|current| Owner::of(current) == own);
            let current = current.ok_or(ExamineError::OutdatedImage)?;
            if let Some(&(id, _)) = suspects.iter().rfind(|(id, lineage)| !is_own(&current, *id, *lineage)) {
                self.foreign = Some(checkpoint::read(store, id).await?);
            }
            self.examined.extend(suspects.iter().map(|(id, _)| *id));
        }
        doubt = doubt.or_else(|| {
            let is_ahead = !self.has_trusted && self.foreign.as_ref()?.image.continues(image);
            self.foreign.as_ref().map(|_| if is_ahead { Doubt::Ahead } else { Doubt::Forked })
        });
        self.has_trusted |= doubt.is_none();
        Ok(doubt)
    }

    /// Returns the new checkpoints that `image` does not recognize.
    async fn examine_checkpoints(
        &mut self,
        store: &Store,
        image: &MetadataImage,
        ids: &[CheckpointId],
    ) -> Result<Vec<(CheckpointId, Lineage)>, RemoteError> {
        self.examined.retain(|id| ids.binary_search(id).is_ok());
        let new: Vec<_> = ids.iter().copied().filter(|id| !self.examined.contains(id)).collect();
        let mut suspects = Vec::new();
        for chunk in new.chunks(REQUESTS_MAX) {
            let reads: Vec<_> = chunk.iter().map(|id| checkpoint::read_lineage(store, *id)).collect();
            let mut outcome = Ok(());
            for (result, &id) in join_all(reads).await.into_iter().zip(chunk) {
                match unless_lost(result) {
                    Ok(Some((_, lineage))) if !is_own(image, id, lineage) => suspects.push((id, lineage)),
                    Ok(Some(_)) => drop(self.examined.insert(id)),
                    Ok(None) => {}
                    Err(error) => outcome = Err(error),
                }
            }
            outcome?;
        }
        Ok(suspects)
    }
}

fn is_own(image: &MetadataImage, id: CheckpointId, lineage: Lineage) -> bool {
    id.generation == image.remote_generation() && image.has_had(id.index, lineage)
}

/// Whether the bucket has the cluster's owner object. A lifecycle rule expires that one first, so it is written again if
/// the bucket has the checkpoint `noted`. No other checkpoint will do: it may have gone to an empty mount point.
async fn has_owner(store: &Store, own: &Owner, noted: Option<CheckpointId>) -> Result<bool, RemoteError> {
    match unless_lost(owner::read(store, own.generation).await)? {
        Some(None) => {}
        found => return Ok(found.flatten().as_ref() == Some(own)),
    }
    let Some(id) = noted else { return Ok(false) };
    let latest = unless_lost(checkpoint::read(store, id).await)?;
    Ok(latest.is_some_and(|latest| Owner::of(&latest.image) == *own)
        && owner::create(store, own.generation, &own.identity).await? == *own)
}

/// Whether the bucket has all objects of every partition.
async fn has_all_objects(store: &Store, image: &MetadataImage) -> Result<bool, RemoteError> {
    let heads: Vec<_> = image.remote_heads().collect();
    for chunk in heads.chunks(REQUESTS_MAX) {
        let audits: Vec<_> = chunk.iter().map(|(key, head)| Audit::run(store, *key, head)).collect();
        for audit in join_all(audits).await {
            if !audit?.lost.is_empty() {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
