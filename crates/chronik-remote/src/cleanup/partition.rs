//! Deletes the garbage of one partition.
//!
//! An object is garbage if it was written for the head's commit or an earlier one, and the head does not refer to it or
//! it lies wholly below the start offset. A later commit refers only to the head's objects and to newer ones, so slow
//! uploads and deposed controllers are harmless.

use std::collections::BTreeSet;

use chronik_metadata::{PartitionKey, RemoteHead};

use super::{Report, delete};
use crate::bucket::Store;
use crate::error::RemoteError;
use crate::keys::{commit_of, object_key, partition_prefix};
use crate::manifest::{Manifest, Page};

pub(super) fn has_same_objects(one: &RemoteHead, other: &RemoteHead) -> bool {
    (one.generation, one.version, one.start_offset) == (other.generation, other.version, other.start_offset)
}

/// Whether `head` has only added objects to `earlier`.
fn extends(head: &RemoteHead, earlier: &RemoteHead) -> bool {
    let origin = |head: &RemoteHead| {
        head.contents
            .as_ref()
            .map(|contents| (head.start_offset, head.cleared_version, contents.full_upload_ms))
    };
    origin(head).is_some() && origin(head) == origin(earlier)
}

/// Deletes the garbage by `head`. `cleaned` is an earlier head by which the partition has none.
pub(super) async fn clean(
    store: &Store,
    key: PartitionKey,
    head: &RemoteHead,
    cleaned: Option<&RemoteHead>,
) -> Result<Report, RemoteError> {
    // The objects of this commit and of earlier ones stay, so their pages need not be read.
    let settled = cleaned.filter(|cleaned| extends(head, cleaned)).map(|it| (it.generation, it.version));
    let mut referenced = referenced_names(store, key, head, settled).await?;
    let replaced_manifest = cleaned.and_then(|it| it.contents.as_ref()).map(|it| it.manifest.as_str());
    let (prefix, mut garbage) = (partition_prefix(key), Vec::new());
    for listed in store.list(&prefix).await? {
        let Some(name) = listed.key.strip_prefix(&prefix) else { continue };
        let commit = commit_of(name);
        let is_decided = commit.is_some_and(|commit| commit <= (head.generation, head.version));
        if !referenced.remove(name) && is_decided && (settled < commit || replaced_manifest == Some(name)) {
            garbage.push(listed.key);
        }
    }
    let missing = referenced.first().map(|name| object_key(key, name));
    Ok(Report { missing_count: referenced.len(), missing, ..delete(store, garbage).await? })
}

/// The names of a head's objects, without those in pages of the commit `settled` or of earlier ones.
async fn referenced_names(
    store: &Store,
    key: PartitionKey,
    head: &RemoteHead,
    settled: Option<(u64, u64)>,
) -> Result<BTreeSet<String>, RemoteError> {
    let Some(contents) = &head.contents else { return Ok(BTreeSet::new()) };
    let manifest_key = object_key(key, &contents.manifest);
    let mut manifest = Manifest::decode(&manifest_key, &store.get(&manifest_key, None).await?)?;
    manifest.remove_below(head.start_offset);
    let mut names = BTreeSet::from([contents.manifest.clone()]);
    names.extend(manifest.objects.into_iter().map(|object| object.name));
    for entry in manifest.pages {
        if settled < commit_of(&entry.name) {
            let page_key = object_key(key, &entry.name);
            let mut page = Page::decode(&page_key, &store.get(&page_key, None).await?)?;
            page.objects.retain(|object| head.start_offset < object.span.end_offset);
            names.extend(page.objects.into_iter().map(|object| object.name));
        }
        names.insert(entry.name);
    }
    Ok(names)
}
