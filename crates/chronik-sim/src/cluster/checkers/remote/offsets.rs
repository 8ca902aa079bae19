//! Compares the group offsets of a restored cluster with the commits that the lost one has uploaded.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Buf as _;
use chronik_metadata::MetadataImage;
use chronik_remote::MemoryBucket;
use chronik_remote::checkpoint::Checkpoint;

use super::is_checkpoint;
use crate::cluster::checkers::{Checkers, PartitionKey, Rule};
use crate::cluster::direct::Offsets;

/// A group, a topic and a partition.
pub(super) type OffsetKey = (String, (String, i32));

/// What a restore may return for one group and partition.
pub(super) struct Restorable {
    key: PartitionKey,
    /// The last commit that every checkpoint has, and all later ones. `None` is the state without an offset.
    commits: BTreeSet<Option<i64>>,
    /// The start and end offsets of the restored log.
    log: RangeInclusive<i64>,
}

/// Decodes the key of a record in `__consumer_offsets`, if it is a commit.
fn offset_key(mut bytes: &[u8]) -> Option<OffsetKey> {
    bytes.try_get_i16().ok().filter(|kind| *kind <= 1)?;
    let mut string = || {
        let length = bytes.try_get_u16().ok()?;
        String::from_utf8(bytes.split_off(..usize::from(length))?.to_vec()).ok()
    };
    Some((string()?, (string()?, bytes.try_get_i32().ok()?)))
}

/// The offset of `__consumer_offsets` up to which every checkpoint with the state of any group has the commits.
fn end_in_every_checkpoint(store: &MemoryBucket, offsets: PartitionKey) -> i64 {
    let has_groups = |image: &MetadataImage| {
        image.remote_heads().any(|(key, head)| {
            head.contents.is_some()
                && image.topic_by_id(key.topic_id).is_some_and(|it| it.name.starts_with("__"))
        })
    };
    let objects = store.objects();
    let images = objects
        .iter()
        .filter(|(key, _)| is_checkpoint(key))
        .filter_map(|(key, bytes)| Some(Checkpoint::decode(key, bytes).ok()?.image));
    images
        .filter(has_groups)
        .map(|image| image.remote_head(offsets.into()).map_or(0, |head| head.end_offset()))
        .min()
        .unwrap_or(0)
}

impl Checkers {
    /// Determines the offsets that a restore of this checkpoint may return.
    pub(super) fn expect_offsets(&mut self, lost: &Self, checkpoint: &MetadataImage, store: &MemoryBucket) {
        let Some(topic) = checkpoint.topic("__consumer_offsets") else { return };
        let offsets = PartitionKey { topic: topic.id, partition: 0 };
        // A restore to a time may choose a checkpoint that precedes the first upload of any group's state.
        let uploaded_end = checkpoint.remote_head(offsets.into()).map_or(0, |head| head.end_offset());
        let certain_end = end_in_every_checkpoint(store, offsets).min(uploaded_end);
        let records = lost.remote.uploads.get(&offsets).into_iter().flat_map(|uploads| &uploads.records);
        for (at, record) in records.filter(|(_, it)| !it.is_control && !it.is_aborted) {
            let Some((group, (name, partition))) = record.key.as_deref().and_then(offset_key) else {
                continue;
            };
            let Some(topic) = checkpoint.topic(&name) else { continue };
            let key = PartitionKey { topic: topic.id, partition };
            let log = checkpoint
                .remote_head(key.into())
                .map_or(0..=0, |head| head.start_offset..=head.end_offset());
            // The commit may belong to an earlier topic with this name.
            let is_certain = *at < certain_end && !lost.deletion_requests.contains_key(&name);
            let entry = self.remote.restorable_offsets.entry((group, (name, partition)));
            let commits =
                &mut entry.or_insert_with(|| Restorable { key, commits: [None].into(), log }).commits;
            if is_certain {
                commits.clear();
            }
            commits.insert(record.value.as_deref().and_then(|value| value.get(2..)?.try_get_i64().ok()));
        }
    }

    /// The groups that the lost cluster has uploaded a commit of.
    pub(in crate::cluster) fn restorable_groups(&self) -> BTreeSet<String> {
        self.remote.restorable_offsets.keys().map(|(group, _)| group.clone()).collect()
    }

    /// Checks all offsets of a restored group.
    pub(in crate::cluster) fn restored_offsets(&mut self, group: &str, offsets: &Offsets) {
        let mut expected = self
            .remote
            .restorable_offsets
            .iter()
            .filter(|((of, _), it)| of == group && !self.is_deleted(it.key.topic));
        let wrong = expected.find_map(|((_, partition), Restorable { key, commits, log })| {
            let found = offsets.get(partition).copied();
            // Deletions since the restore may have moved the start past the restored end.
            let is_clamped = |offset| {
                commits.iter().flatten().any(|commit| {
                    if *commit.min(log.end()) < offset {
                        self.may_start_at(*key, offset)
                    } else {
                        offset == *log.end()
                    }
                })
            };
            let is_inside =
                |offset| *log.start() <= offset && (offset <= *log.end() || self.may_start_at(*key, offset));
            let problem = match found {
                // Only the offsets of the `t` topics are positions in their logs.
                Some(offset) if partition.0.starts_with('t') && !is_inside(offset) => "outside the log",
                _ if commits.contains(&found) || found.is_some_and(is_clamped) => return None,
                Some(_) => "at an offset that it has not committed",
                None => "without its offset",
            };
            let details = format!("{found:?} in {partition:?} with {log:?}, after {commits:?}");
            Some(format!("group {group} is restored {problem}: {details}"))
        });
        if let Some(text) = wrong {
            self.report(Rule::RestoredOffsets, text);
        }
    }
}
