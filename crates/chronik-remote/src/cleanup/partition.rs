//! Deletes the garbage of one partition.
//!
//! An object is garbage if it was written for the head's commit or an earlier one, and the head does not refer to it or
//! it lies wholly below the start offset. A later commit refers only to the head's objects and to newer ones, so slow
//! uploads and deposed controllers are harmless.
//!
//! A listing finds all garbage, but its cost grows with the partition. So the garbage of a large partition is taken from
//! the manifests that its head has replaced, and the leftovers of its failed uploads wait for a sweep.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{PartitionKey, RemoteHead};

use super::{Report, delete};
use crate::audit::{read_manifest, read_page, unless_lost};
use crate::bucket::Store;
use crate::error::RemoteError;
use crate::keys::{commit_of, object_key, partition_prefix};
use crate::manifest::{Manifest, ObjectEntry};

/// A partition with at most this many objects is always listed.
const SMALL_OBJECTS_MAX: usize = 32;
/// If more manifests than this were replaced, and as many for each page, a listing is cheaper than reading them.
const MANIFESTS_MAX: u64 = 256;

pub(super) fn has_same_objects(one: &RemoteHead, other: &RemoteHead) -> bool {
    (one.generation, one.version, one.start_offset) == (other.generation, other.version, other.start_offset)
}

/// Deletes the garbage by `head`. `cleaned` is an earlier head by which the partition has none.
pub(super) async fn clean(
    store: &Store,
    key: PartitionKey,
    head: &RemoteHead,
    cleaned: Option<&RemoteHead>,
) -> Result<Report, RemoteError> {
    let key = head.storage_key(key);
    let mut referenced = BTreeSet::new();
    if let Some(contents) = &head.contents {
        let manifest = read_manifest(store, key, &contents.manifest).await?;
        let is_large = !manifest.pages.is_empty() || SMALL_OBJECTS_MAX < manifest.objects.len();
        if let Some(cleaned) = cleaned.filter(|_| is_large)
            && let Some(Some(names)) =
                unless_lost(expired_since(store, key, (head, &manifest), cleaned).await)?
        {
            return delete(store, names.iter().map(|name| object_key(key, name)).collect()).await;
        }
        referenced = referenced_names(store, key, manifest, head.start_offset).await?;
        referenced.insert(contents.manifest.clone());
    }
    let prefix = partition_prefix(key);
    let is_garbage = |name: &str| {
        commit_of(name).is_some_and(|commit| commit <= (head.generation, head.version))
            && !referenced.contains(name)
    };
    let mut keys: Vec<_> = store.list(&prefix).await?.into_iter().map(|listed| listed.key).collect();
    keys.retain(|key| key.strip_prefix(&prefix).is_some_and(is_garbage));
    delete(store, keys).await
}

/// The manifests that `head` has replaced since `cleaned`, and the objects between their start offsets. `None` unless
/// each of these manifests has extended the one before it.
async fn expired_since(
    store: &Store,
    key: PartitionKey,
    (head, manifest): (&RemoteHead, &Manifest),
    cleaned: &RemoteHead,
) -> Result<Option<BTreeSet<String>>, RemoteError> {
    let Some((new, old)) = head.contents.as_ref().zip(cleaned.contents.as_ref()) else { return Ok(None) };
    if MANIFESTS_MAX * (1 + manifest.pages.len() as u64) < head.version.saturating_sub(cleaned.version) {
        return Ok(None);
    }
    let (from, until) = (cleaned.start_offset, head.start_offset);
    let expired = |objects: Vec<ObjectEntry>| {
        objects
            .into_iter()
            .filter(move |it| from < it.span.end_offset && it.span.end_offset <= until)
            .map(|it| it.name)
    };
    let (mut names, mut pages) = (BTreeSet::new(), BTreeMap::new());
    let (mut name, mut manifest) = (new.manifest.clone(), manifest.clone());
    loop {
        names.extend(expired(manifest.objects));
        pages.extend(manifest.pages.into_iter().map(|page| (page.name, page.span)));
        if name == old.manifest {
            break;
        } else if !(commit_of(&old.manifest)..commit_of(&name)).contains(&commit_of(&manifest.extended)) {
            return Ok(None);
        }
        name = manifest.extended;
        names.insert(name.clone());
        manifest = read_manifest(store, key, &name).await?;
    }
    pages.retain(|_, span| span.base_offset.max(from) < span.end_offset.min(until));
    for (name, span) in pages {
        names.extend(expired(read_page(store, key, &name).await?.objects));
        names.extend((span.end_offset <= until).then_some(name));
    }
    Ok(Some(names))
}

/// The names of a manifest's pages and objects that have records at or above an offset.
async fn referenced_names(
    store: &Store,
    key: PartitionKey,
    mut manifest: Manifest,
    start_offset: i64,
) -> Result<BTreeSet<String>, RemoteError> {
    manifest.remove_below(start_offset);
    let mut names: BTreeSet<_> = manifest.objects.into_iter().map(|object| object.name).collect();
    for entry in manifest.pages {
        let mut page = read_page(store, key, &entry.name).await?;
        page.objects.retain(|object| start_offset < object.span.end_offset);
        names.extend(page.objects.into_iter().map(|object| object.name));
        names.insert(entry.name);
    }
    Ok(names)
}
