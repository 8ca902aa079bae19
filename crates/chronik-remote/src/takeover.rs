//! Takes a bucket over from a cluster that has stopped writing to it, for a restore or after a rollback.

use thiserror::Error;

use crate::bucket::{BucketError, BucketErrorKind, Store};
use crate::checkpoint::{self, CheckpointId};
use crate::error::RemoteError;
use crate::owner::{self, Owner};

/// The range of the time that a checkpoint may be overdue while its cluster runs: half an interval, within these bounds.
const GRACE_MS: (u64, u64) = (2_000, 10_000);
/// How far the writer's clock may be behind this one.
const CLOCK_SKEW_MS_MAX: u64 = 30_000;
/// The interval that is assumed if no checkpoint gives one.
const DEFAULT_INTERVAL_MS: u64 = 30_000;

/// Why a bucket cannot be taken over.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TakeoverError {
    /// The attempt may be repeated.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// The owner is running.
    #[error("checkpoints are still arriving, so cluster {0} is running; stop all its nodes first")]
    Running(String),
    /// Another cluster has taken the bucket first.
    #[error("another cluster, {0}, has just taken over the bucket; stop one of the two clusters")]
    Taken(String),
}

/// What a bucket's writers change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Activity {
    /// The newest owner.
    pub owner: Owner,
    /// The checkpoints, oldest first. If two copies of a cluster write, a new one need not be the last.
    checkpoints: Vec<CheckpointId>,
}

impl Activity {
    /// Reads the current state.
    pub async fn read(store: &Store) -> Result<Self, RemoteError> {
        let checkpoints = checkpoint::list(store).await?;
        let none =
            || BucketError::new(BucketErrorKind::NotFound, "the bucket has no owner object; check the URL");
        Ok(Self { owner: owner::newest(store).await?.ok_or_else(none)?, checkpoints })
    }

    /// Whether a claim or a checkpoint has been written since an earlier state.
    pub fn has_changed_since(&self, earlier: &Self) -> bool {
        self.owner != earlier.owner
            || self.checkpoints.iter().any(|id| earlier.checkpoints.binary_search(id).is_err())
    }

    /// Whether the newest claim is that of this cluster and has no checkpoint, so that the takeover has happened.
    pub fn is_taken_by(&self, identity: &str) -> bool {
        self.owner.identity == identity
            && self.checkpoints.last().is_none_or(|id| id.generation < self.owner.generation)
    }

    /// How long no checkpoint must arrive from now on to show that the owner has stopped.
    pub async fn silence_ms(&self, store: &Store, now_ms: i64) -> Result<u64, RemoteError> {
        let mut found = None;
        for id in checkpoint::list(store).await?.into_iter().rev() {
            match checkpoint::read_info(store, id).await {
                Err(error) if error.is_unusable() => continue,
                result => found = Some((id, result?)),
            }
            break;
        }
        let interval_ms = found.map_or(DEFAULT_INTERVAL_MS, |(_, info)| info.interval_ms);
        let whole_ms = interval_ms.saturating_add((interval_ms / 2).clamp(GRACE_MS.0, GRACE_MS.1));
        let latest = found
            .filter(|(id, _)| Some(id) == self.checkpoints.last() && id.generation == self.owner.generation);
        let age_ms =
            latest.map_or(0, |(_, info)| now_ms.saturating_sub(info.taken_at_ms).max(0).cast_unsigned());
        Ok(whole_ms.saturating_sub(age_ms.saturating_sub(CLOCK_SKEW_MS_MAX)))
    }

    /// Claims the generation after this owner's, unless that has happened. Returns the generation.
    pub async fn take_over(&self, store: &Store, identity: &str, above: u64) -> Result<u64, TakeoverError> {
        if self.is_taken_by(identity) && above < self.owner.generation {
            return Ok(self.owner.generation);
        }
        let owner =
            owner::create(store, self.owner.generation.max(above).saturating_add(1), identity).await?;
        if owner.identity == identity {
            Ok(owner.generation)
        } else {
            Err(TakeoverError::Taken(owner.cluster_id().to_owned()))
        }
    }
}
