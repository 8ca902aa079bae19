//! Deletes the files that no retained snapshot needs.
//!
//! History is linear, and a file is added only by the version in its name. So if a snapshot lacks a file of its own or
//! an earlier version, all later snapshots lack it too, and only the oldest snapshot has to be read.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::try_join;

use super::commit::{Table, confirm, may_write, vanished};
use super::snapshot::{REQUESTS_MAX, read_files, read_list};
use crate::context::Context;
use crate::error::TableError;
use crate::format::{Metadata, Snapshot, metadata_name, name_of, unreadable, version_of};
use crate::versions;

/// The number of files that are deleted after one check for a hold.
const DELETIONS_MAX: usize = 100;

impl Table {
    /// Expires snapshots, and deletes all files that are proven to be garbage.
    pub(super) async fn clean_up(&mut self) -> Result<(), TableError> {
        let (mut names, highest) = list_files(&self.context).await?;
        self.listed = confirm(&self.context, self.version()).await?;
        if highest > self.version() + 1 {
            return Err(vanished(highest - 1));
        }
        // The files of a failed attempt can become live until another attempt commits their version.
        if highest > self.version() || self.expiry.expired_count(&self.metadata, self.wall_ms()) > 0 {
            self.commit_empty().await?;
        }
        let metadata = Arc::clone(&self.metadata);
        let needed = names_in(&self.context, self.metadata.snapshots.first()).await?;
        let current = names_in(&self.context, self.metadata.snapshots.iter().skip(1).next_back()).await?;
        let select = move || {
            names.sort_unstable();
            let live = if current.is_empty() { &needed } else { &current };
            // The files that it has replaced may be the only copy of its rows.
            if let Some(lost) = live.iter().find(|name| names.binary_search(name).is_err()) {
                return Err(unreadable(lost, "it does not exist"));
            }
            let needed = BTreeSet::from_iter(needed);
            names.retain(|name| !needed.contains(name) && !may_be_added_later(&metadata, name));
            Ok(names)
        };
        let garbage = self.context.executor.offload(select).await?;
        self.delete_versions(1).await?;
        delete(&self.context, &garbage).await
    }

    /// Deletes the listed metadata files that are neither logged nor pinned, if there are enough of them.
    pub(super) async fn delete_versions(&mut self, count_min: usize) -> Result<(), TableError> {
        self.update_hint().await?;
        let first = self.version().saturating_sub(self.metadata.log.len() as u64);
        let is_stale =
            |number: &u64| *number < first && self.metadata.state.pins.iter().all(|it| it.version != *number);
        let stale: Vec<_> = self.listed.drain(..).filter(is_stale).map(metadata_name).collect();
        if stale.len() < count_min { Ok(()) } else { delete(&self.context, &stale).await }
    }
}

/// Whether a snapshot after the oldest one may have added a file, or may yet add it. None adds those of a failed attempt.
fn may_be_added_later(metadata: &Metadata, name: &str) -> bool {
    let Some(version) = version_of(name).filter(|it| *it <= metadata.state.version) else { return true };
    let snapshots = &metadata.snapshots;
    let index = snapshots.partition_point(|it| it.sequence_number < version);
    let Some((former, next)) = snapshots[..index].last().zip(snapshots.get(index)) else { return false };
    if next.sequence_number == version {
        let [nonce, committed] = [name, name_of(&next.manifest_list)].map(|it| it.split('-').nth(1));
        nonce == committed
    } else {
        // The version has no snapshot, unless that was thinned out.
        next.parent_snapshot_id != Some(former.snapshot_id)
    }
}

/// The names of the Parquet and Avro files, and their highest version.
pub(super) async fn list_files(context: &Context) -> Result<(Vec<String>, u64), TableError> {
    let list = |directory| versions::list(&context.place, directory);
    let (mut names, data) = try_join(list("manifests/"), list("data/")).await?;
    let inspect = move || {
        names.extend(data);
        let highest = names.iter().filter_map(|it| version_of(it)).max();
        (names, highest.unwrap_or(0))
    };
    Ok(context.executor.offload(inspect).await)
}

/// The names of all files that a snapshot needs.
pub(super) async fn names_in(
    context: &Context,
    snapshot: Option<&Snapshot>,
) -> Result<Vec<String>, TableError> {
    let mut names = Vec::from_iter(snapshot.map(|it| name_of(&it.manifest_list).to_owned()));
    for manifests in read_list(context, snapshot).await?.chunks(REQUESTS_MAX) {
        names.extend(read_files(context, manifests).await?.into_iter().flatten().map(|it| it.name));
        names.extend(manifests.iter().map(|it| it.name.clone()));
    }
    Ok(names)
}

pub(super) async fn delete(context: &Context, names: &[String]) -> Result<(), TableError> {
    for names in names.chunks(DELETIONS_MAX) {
        may_write(context)?;
        context.place.store.delete(names.iter().map(|it| context.place.key(it)).collect()).await?;
    }
    Ok(())
}
