//! Finds the data objects that a lost manifest or page has listed.
//!
//! The search goes back through the partition's commits, and downloads their objects until it reaches an intact manifest.
//! An object may be from a failed attempt, which the cleanup deletes. So it is copied before anything refers to it.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_metadata::{PartitionKey, RemoteHead};

use crate::audit::{Audit, Lost, read_checked, read_manifest, unless_lost};
use crate::bucket::Store;
use crate::error::RemoteError;
use crate::keys::{Kind, commit_of, kind_of, object_key};
use crate::manifest::ObjectEntry;

/// The objects that were written for one commit.
#[derive(Default)]
struct Attempts {
    data: Vec<String>,
    manifests: Vec<String>,
}

impl Audit {
    /// Replaces a lost manifest or page in [`lost`](Self::lost) by the offsets for which no object is found, and returns
    /// the objects to copy. Retention counts from `now_ms` for those without timestamps.
    pub async fn salvage(
        &mut self,
        store: &Store,
        key: PartitionKey,
        head: &RemoteHead,
        index: Lost,
        now_ms: i64,
    ) -> Result<Vec<ObjectEntry>, RemoteError> {
        let key = head.storage_key(key);
        self.lost.retain(|it| *it != index);
        let (start, mut end, mut salvaged) = (index.offsets.start, index.offsets.end, Vec::new());
        let gap = |offsets: Range<i64>| (!offsets.is_empty()).then(|| Lost { offsets, ..index.clone() });
        for (commit, attempts) in self.attempts_before(head, &index).into_iter().rev() {
            if end <= start {
                break;
            }
            if let [name] = &attempts.manifests[..]
                && kind_of(&index.name) == Some(Kind::Manifest)
                && Some(commit) < commit_of(&index.name)
                && let Some(manifest) = unless_lost(read_manifest(store, key, name).await)?
            {
                let reached = manifest.objects.last().map_or(start, |last| last.span.end_offset.max(start));
                // If it overlaps the later objects, these have replaced it.
                if reached <= end {
                    self.add_manifest(store, key, &manifest, start).await?;
                    self.lost.extend(gap(reached..end));
                    end = start;
                }
                break;
            }
            let mut entries = Vec::new();
            for name in &attempts.data {
                let describe = |key: &str, bytes: &[u8]| ObjectEntry::describe(key, name, bytes, now_ms);
                entries
                    .extend(unless_lost(read_checked(store, &object_key(key, name), None, describe).await)?);
            }
            // A deposed leader may have uploaded other records at the same offsets.
            entries.retain(|entry| {
                let epoch = head.contents.as_ref().and_then(|it| it.epoch_at(entry.span.end_offset - 1));
                epoch.is_none_or(|epoch| epoch.get() == entry.last_epoch)
                    && (start <= entry.span.base_offset || start == head.start_offset)
            });
            entries.sort_by_key(|it| (std::cmp::Reverse(it.span.end_offset), it.span.base_offset));
            for entry in entries {
                if start < entry.span.end_offset && entry.span.end_offset <= end {
                    self.lost.extend(gap(entry.span.end_offset..end));
                    end = entry.span.base_offset;
                    salvaged.push(entry);
                }
            }
        }
        self.lost.extend(gap(start..end));
        self.lost.sort_by_key(|it| it.offsets.start);
        self.found.sort_by_key(|it| it.span.base_offset);
        Ok(salvaged)
    }

    /// The listed objects that a manifest or page can have referred to, by their commit.
    fn attempts_before(&self, head: &RemoteHead, index: &Lost) -> BTreeMap<(u64, u64), Attempts> {
        let mut commits = BTreeMap::<_, Attempts>::new();
        for name in self.listed.keys() {
            let commit = commit_of(name)
                .filter(|commit| head.cleared_version < commit.1 && Some(*commit) <= commit_of(&index.name));
            match commit.zip(kind_of(name)) {
                Some((commit, Kind::Data)) => commits.entry(commit).or_default().data.push(name.clone()),
                Some((commit, Kind::Manifest)) => {
                    commits.entry(commit).or_default().manifests.push(name.clone())
                }
                Some((_, Kind::Page)) | None => {}
            }
        }
        commits
    }
}
