//! The objects `owner/<generation>`, by which a cluster claims a bucket. The newest one names the only cluster that may
//! write to it.
//!
//! An owner object is written with a create-only PUT and never changes, so each generation has one owner.

use bytes::Bytes;
use chronik_metadata::{MetadataImage, reported_cluster_id};
use prost::Message;

use crate::audit::{read_checked, unless_lost};
use crate::bucket::{PutMode, Store};
use crate::checkpoint;
use crate::envelope::{Magic, open, seal};
use crate::error::RemoteError;
use crate::keys::parse_number;

const MAGIC: Magic = *b"CHKO";
const PREFIX: &str = "owner/";

/// A cluster's claim on a bucket.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Owner {
    /// The number of the claim, from 1.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// The cluster's identity, which differs even between clusters that report the same id.
    #[prost(string, tag = "2")]
    pub identity: String,
}

impl Owner {
    /// The object that an image expects in the bucket. Its generation is 0 if the cluster has no claim.
    pub fn of(image: &MetadataImage) -> Self {
        Self {
            generation: image.remote_generation(),
            identity: image.cluster_identity().unwrap_or_default().to_owned(),
        }
    }

    /// The id that the cluster reports.
    pub fn cluster_id(&self) -> &str {
        reported_cluster_id(&self.identity)
    }

    /// Encodes the object.
    pub fn encode(&self) -> Bytes {
        seal(MAGIC, self)
    }
}

/// The key of a generation's owner object.
pub fn key(generation: u64) -> String {
    format!("{PREFIX}{generation}")
}

/// Reads the owner of a generation, if it has one.
pub async fn read(store: &Store, generation: u64) -> Result<Option<Owner>, RemoteError> {
    let key = key(generation);
    let owner: Owner = match read_checked(store, &key, None, |key, bytes| open(MAGIC, key, bytes)).await {
        Err(error) if error.is_not_found() => return Ok(None),
        other => other?,
    };
    if owner.generation != generation {
        return Err(RemoteError::corrupt(&key, "it belongs to another generation"));
    }
    Ok(Some(owner))
}

/// Lists the generations that have an owner, in ascending order.
pub async fn generations(store: &Store) -> Result<Vec<u64>, RemoteError> {
    let listed = store.list(PREFIX).await?;
    let mut generations: Vec<u64> =
        listed.iter().filter_map(|it| parse_number(it.key.strip_prefix(PREFIX)?)).collect();
    generations.sort_unstable();
    Ok(generations)
}

/// Reads all intact owners, oldest first.
pub async fn all(store: &Store) -> Result<Vec<Owner>, RemoteError> {
    let mut owners = Vec::new();
    for generation in generations(store).await? {
        owners.extend(unless_lost(read(store, generation).await)?.flatten());
    }
    Ok(owners)
}

/// Reads the newest owner, if the bucket has one.
pub async fn newest(store: &Store) -> Result<Option<Owner>, RemoteError> {
    match generations(store).await?.last() {
        Some(&generation) => read(store, generation).await,
        None => Ok(None),
    }
}

/// Claims a generation, and returns its owner, which is another cluster if that one was first.
pub async fn create(store: &Store, generation: u64, identity: &str) -> Result<Owner, RemoteError> {
    let own = Owner { generation, identity: identity.to_owned() };
    match store.put(&key(generation), own.encode(), PutMode::Create).await {
        Ok(()) => Ok(own),
        // The object may be this cluster's: from this write, whose response was lost, or from an earlier controller.
        Err(error) => read(store, generation).await?.ok_or(error.into()),
    }
}

/// Claims a generation above `above` for a cluster, unless the bucket belongs to another one. Returns the newest owner.
pub async fn claim(store: &Store, identity: &str, above: u64) -> Result<Owner, RemoteError> {
    let mut last = above;
    if let Some(owner) = newest(store).await? {
        if owner.identity != identity || above < owner.generation && is_unused(store, &owner).await? {
            return Ok(owner);
        }
        last = last.max(owner.generation);
    }
    create(store, last.saturating_add(1), identity).await
}

/// Whether a generation has no checkpoints.
pub(crate) async fn is_unused(store: &Store, owner: &Owner) -> Result<bool, RemoteError> {
    Ok(checkpoint::list(store).await?.iter().all(|id| id.generation != owner.generation))
}

/// Finds a later owner that has replaced `own`. An unused claim of the same cluster replaces nothing: a deposed
/// controller may have left it. A used one is that of a copy of the cluster.
pub async fn successor(store: &Store, own: &Owner) -> Result<Option<Owner>, RemoteError> {
    let mut generation = own.generation;
    while let Some(next) = generation.checked_add(1)
        && let Some(owner) = read(store, next).await?
    {
        if owner.identity != own.identity || !is_unused(store, &owner).await? {
            return Ok(Some(owner));
        }
        generation = next;
    }
    Ok(None)
}
