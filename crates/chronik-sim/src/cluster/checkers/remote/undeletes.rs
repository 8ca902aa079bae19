//! Compares an undeleted topic with the deleted one, whose observations it inherits.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use chronik_metadata::MetadataImage;
use chronik_remote::undelete::missing;
use chronik_types::TopicId;

use super::Uploads;
use crate::cluster::checkers::{Checkers, PartitionKey, Rule, Value};
use crate::cluster::direct::Offsets;
use crate::cluster::remote::UNDELETED_TOPIC;
use crate::cluster::remote::contents::Record;

/// What an undeletion must return.
#[derive(Default)]
pub(super) struct Undeletion {
    /// The end of the observed records, and the group's offset, when the deletion was requested.
    before: BTreeMap<PartitionKey, (i64, i64)>,
    /// The offsets that the group may have afterwards, by partition.
    offsets: BTreeMap<i32, RangeInclusive<i64>>,
    is_seen: bool,
}

impl Checkers {
    /// Notes what a topic has before its deletion.
    pub(in crate::cluster) fn expect_undeletion(&mut self, topic: TopicId, committed: &Offsets) {
        for ((_, partition), offset) in committed {
            let key = PartitionKey { topic, partition: *partition };
            let end = self.known_end(key).unwrap_or(0);
            self.remote.undeletion.before.insert(key, (end, *offset));
        }
    }

    /// Checks the first image with the undeleted topic.
    pub(super) fn check_undeletion(&mut self, image: &MetadataImage) {
        let found = image.deleted_topics().find_map(|it| Some((it, it.undeleted_as?.get())));
        let Some((deleted, new_id)) = found.filter(|_| !self.remote.undeletion.is_seen) else { return };
        self.remote.undeletion.is_seen = true;
        let is_complete = missing(deleted).is_empty();
        for (partition, stored) in (0..).zip(&deleted.partitions) {
            let [old, new] = [deleted.topic_id.get(), new_id].map(|topic| PartitionKey { topic, partition });
            let (offsets, before) = (stored.offsets(), self.remote.undeletion.before.get(&old).copied());
            if !self.may_start_at(old, offsets.start)
                || is_complete && before.is_some_and(|(end, _)| offsets.end < end) && self.is_guaranteed(old)
            {
                self.report(Rule::Undeletes, format!("{old} is undeleted with only the offsets {offsets:?}"));
            }
            if let Some((_, commit)) = before.filter(|_| !deleted.lacks_groups) {
                self.remote
                    .undeletion
                    .offsets
                    .insert(partition, commit.min(offsets.end)..=commit.clamp(offsets.start, offsets.end));
            }
            let mut known =
                self.known.get(&old).filter(|_| self.is_guaranteed(old)).cloned().unwrap_or_default();
            known.retain(|offset, _| *offset < offsets.end);
            self.known.insert(new, known);
            let mut uploads = Uploads {
                expired_before: self.deleted_before(old).min(offsets.end),
                inherited_end: offsets.end,
                ..Uploads::default()
            };
            if let Some(former) = self.remote.uploads.get(&old) {
                (uploads.contents, uploads.records) = (former.contents.clone(), former.records.clone());
            }
            self.remote.uploads.insert(new, uploads);
        }
    }

    /// Checks a replica's final records in both tiers. Compacted ones are compared by their keys.
    pub(super) fn check_undeleted_records(
        &mut self,
        key: PartitionKey,
        start: i64,
        records: &[(i64, Record)],
    ) {
        let found: BTreeMap<_, _> =
            records.iter().filter_map(|(at, it)| Some((*at, Value::decode(it.value.as_ref()?)?))).collect();
        let mut known = self.known.get(&key).into_iter().flat_map(|known| known.range(start..));
        if let Some((offset, value)) = known.find(|(offset, value)| found.get(*offset) != Some(*value)) {
            let text = format!("{} lacks {value:?} at offset {offset}", self.name_of(key));
            self.report(Rule::Undeletes, text);
        }
    }

    /// Checks the offsets of the group that has committed before the deletion.
    pub(in crate::cluster) fn undeleted_offsets(&mut self, offsets: &Offsets) {
        for (partition, expected) in std::mem::take(&mut self.remote.undeletion.offsets) {
            let found = offsets.get(&(UNDELETED_TOPIC.to_owned(), partition));
            if !found.is_some_and(|offset| expected.contains(offset)) {
                self.report(
                    Rule::Undeletes,
                    format!("the group has {found:?} instead of {expected:?} in partition {partition}"),
                );
            }
        }
    }
}
