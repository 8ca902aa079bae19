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
use crate::manifest::{ObjectEntry, Span};

/// The objects that were written for one commit.
#[derive(Default)]
struct Attempts {
    data: Vec<String>,
    manifests: Vec<String>,
}

/// The offsets for which no object is found yet. A repair adds objects anywhere, so there may be several ranges.
struct Gaps {
    ranges: Vec<Range<i64>>,
    start_offset: i64,
}

impl Gaps {
    /// The gap that has all retained offsets of a span, and these offsets.
    fn find(&self, span: Span) -> Option<(usize, Range<i64>)> {
        let (start, end) = (span.base_offset.max(self.start_offset), span.end_offset);
        let position = self.ranges.iter().position(|gap| gap.start <= start && start < end && end <= gap.end);
        position.map(|position| (position, start..end))
    }

    /// Takes the retained ones of some offsets out of a gap, if it has them all.
    fn fill(&mut self, span: Span) -> bool {
        let Some((position, Range { start, end })) = self.find(span) else { return false };
        let gap = self.ranges.swap_remove(position);
        self.ranges.extend([gap.start..start, end..gap.end].into_iter().filter(|rest| !rest.is_empty()));
        true
    }

    /// Chooses the objects that fill the most offsets without overlapping. The attempts at one commit may divide their
    /// records differently, and a failed one may lack any of its objects. It may also have more offsets, which compaction
    /// has removed since, so an object that ends a gap comes first.
    fn choose(&self, entries: Vec<ObjectEntry>) -> Vec<ObjectEntry> {
        let mut fitting: Vec<_> =
            entries.into_iter().filter_map(|entry| Some((self.find(entry.span)?.1, entry))).collect();
        fitting.sort_by_key(|(offsets, _)| (offsets.end, offsets.start));
        // For each length of a prefix: how many gaps it can end and offsets it can fill, and the prefix before its last
        // object if that is chosen.
        let mut best = vec![((0, 0), None)];
        for (count, (offsets, _)) in fitting.iter().enumerate() {
            let before = fitting.partition_point(|(earlier, _)| earlier.end <= offsets.start);
            let ends_gap = self.ranges.iter().any(|gap| gap.end == offsets.end);
            let ((end_count, offset_count), without) = (best[before].0, best[count].0);
            let with = (end_count + usize::from(ends_gap), offset_count + (offsets.end - offsets.start));
            best.push(if without < with { (with, Some(before)) } else { (without, None) });
        }
        let mut chosen = Vec::new();
        while let Some((_, entry)) = fitting.pop() {
            if let (_, Some(before)) = best[fitting.len() + 1] {
                fitting.truncate(before);
                chosen.push(entry);
            }
        }
        chosen
    }
}

/// Whether an object ends in the leader epoch that the head has there. A deposed leader may have uploaded other records
/// at the same offsets, and a manifest that lists them.
fn has_committed_epoch(head: &RemoteHead, entry: &ObjectEntry) -> bool {
    let epoch = head.contents.as_ref().and_then(|it| it.epoch_at(entry.span.end_offset - 1));
    epoch.is_none_or(|epoch| epoch.get() == entry.last_epoch)
}

impl Audit {
    /// Replaces a lost manifest or page in [`lost`](Self::lost) by the offsets for which no object is found, and returns
    /// the objects to copy. Retention counts from `now_ms` for those without timestamps.
    pub async fn salvage(
        &mut self,
        store: &Store,
        (key, head): (PartitionKey, &RemoteHead),
        index: Lost,
        is_compacted: bool,
        now_ms: i64,
    ) -> Result<Vec<ObjectEntry>, RemoteError> {
        let key = head.storage_key(key);
        self.lost.retain(|it| *it != index);
        let mut gaps = Gaps { ranges: vec![index.offsets.clone()], start_offset: head.start_offset };
        let mut salvaged: Vec<ObjectEntry> = Vec::new();
        for (commit, attempts) in self.attempts_before(head, &index).into_iter().rev() {
            if gaps.ranges.is_empty() {
                break;
            }
            if let [name] = &attempts.manifests[..]
                && kind_of(&index.name) == Some(Kind::Manifest)
                && Some(commit) < commit_of(&index.name)
                && let Some(manifest) = unless_lost(read_manifest(store, key, name).await)?
            {
                let reached = manifest.objects.last().map_or(0, |last| last.span.end_offset);
                // A backup that the later objects have replaced has the values of deleted keys.
                if !is_compacted || salvaged.iter().all(|later| reached <= later.span.base_offset) {
                    self.add_manifest(store, key, &manifest, head.start_offset).await?;
                    self.found.retain(|entry| has_committed_epoch(head, entry) && gaps.fill(entry.span));
                    // This manifest may be a failed attempt's too, if the committed one is lost.
                    salvaged
                        .extend(self.found.extract_if(.., |entry| commit_of(&entry.name) == Some(commit)));
                    self.lost.retain(|lost| {
                        lost.entry
                            .as_ref()
                            .is_some_and(|entry| has_committed_epoch(head, entry) && gaps.fill(entry.span))
                    });
                }
                break;
            }
            let mut entries = Vec::new();
            for name in &attempts.data {
                let describe = |key: &str, bytes: &[u8]| ObjectEntry::describe(key, name, bytes, now_ms);
                entries
                    .extend(unless_lost(read_checked(store, &object_key(key, name), None, describe).await)?);
            }
            entries.retain(|entry| has_committed_epoch(head, entry));
            salvaged.extend(gaps.choose(entries).into_iter().filter(|entry| gaps.fill(entry.span)));
        }
        self.lost.extend(gaps.ranges.into_iter().map(|offsets| Lost { offsets, ..index.clone() }));
        self.lost.sort_by_key(|it| it.offsets.start);
        Ok(salvaged)
    }

    /// Forgets the offsets that the salvages have not found, if the objects add up to the size in the head without them.
    /// Compaction had then removed their records before the upload.
    pub fn forget_empty_gaps(&mut self, head: &RemoteHead, salvaged: &[ObjectEntry]) {
        let lost = self.lost.iter().filter_map(|it| it.entry.as_ref());
        let size_bytes: u64 =
            self.found.iter().chain(salvaged).chain(lost).map(|it| it.span.size_bytes).sum();
        if head.contents.as_ref().is_some_and(|contents| contents.size.bytes == size_bytes) {
            self.lost.retain(|it| it.entry.is_some());
        }
    }

    /// A digest of the objects that a salvage depends on, or `None` if no manifest or page is lost.
    pub fn salvage_digest(&self) -> Option<u32> {
        let last = self.lost.iter().filter(|it| it.entry.is_none()).map(|it| commit_of(&it.name)).max()?;
        let names = self
            .listed
            .keys()
            .filter(|name| commit_of(name) <= last)
            .chain(self.lost.iter().map(|it| &it.name));
        Some(names.fold(0, |crc, name| chronik_types::crc32c_append(crc, name.as_bytes())))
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
                    commits.entry(commit).or_default().manifests.push(name.clone());
                }
                Some((_, Kind::Page)) | None => {}
            }
        }
        commits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_object_that_ends_a_gap_is_chosen_over_a_longer_one_from_before_a_compaction() {
        let entry = |(base_offset, end_offset)| ObjectEntry {
            span: Span { base_offset, end_offset, ..Span::default() },
            ..ObjectEntry::default()
        };
        let gaps = Gaps { ranges: std::iter::once(0..110).collect(), start_offset: 0 };
        assert_eq!(gaps.choose([(0, 100), (60, 110)].map(entry).into()), [entry((60, 110))]);
    }
}
