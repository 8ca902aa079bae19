//! C1 to C3: compares acknowledged records, consumed records and the final logs.

use std::collections::BTreeMap;

use chronik_log::LogManager;
use chronik_metadata::MetadataImage;
use chronik_types::{NodeId, TopicId};

use super::{Checkers, PartitionKey, Rule, Value};

/// The longest that a fetch response can be in flight, which is the clients' request timeout.
const READ_MS_MAX: u64 = 1_500;

impl Checkers {
    /// Checks acknowledged records, starting at `offset`. The offset is -1 if the broker reported only that they are
    /// duplicates.
    pub(in crate::cluster) fn acknowledged(&mut self, key: PartitionKey, offset: i64, values: &[Value]) {
        if offset < 0 {
            self.acknowledged_somewhere.extend(values.iter().map(|value| (key, *value)));
            return;
        }
        for (offset, value) in (offset..).zip(values) {
            self.observe(key, offset, *value, "acknowledged");
            self.acknowledged.entry(key).or_default().insert(offset, *value);
        }
    }

    /// Checks a record that was read.
    pub(in crate::cluster) fn read(&mut self, key: PartitionKey, offset: i64, value: Value) {
        // LINK-1 compares a mirror with its source.
        if self.is_link_destination {
            return;
        }
        if value.topic != key.topic {
            let text = format!("{key} offset {offset} holds {value:?}, which was written to another topic");
            self.report(Rule::OneValue, text);
        }
        self.observe(key, offset, value, "read");
    }

    fn observe(&mut self, key: PartitionKey, offset: i64, value: Value, how: &str) {
        let known = *self.known.entry(key).or_default().entry(offset).or_insert(value);
        if known != value {
            let text = format!("{key} offset {offset} was {known:?}, but {value:?} is {how} there");
            self.report_unless_lost(key, Rule::OneValue, text);
        }
    }

    /// Records that a disk holds corrupt records until this time.
    pub(in crate::cluster) fn corrupt_until(&mut self, until_ms: u64) {
        self.corrupt_until_ms = self.corrupt_until_ms.max(until_ms + READ_MS_MAX);
    }

    /// Attributes a corrupt read to a bit flip, if one is unaccounted for. Each flip explains one read.
    pub(in crate::cluster) fn attribute_to_flip(&mut self) -> bool {
        let may_be = self.attributed_count < self.flip_count;
        self.attributed_count += u64::from(may_be);
        may_be
    }

    /// Attributes a checksum error to a disk fault, if there is one to explain it.
    pub(in crate::cluster) fn attribute_to_disk(&mut self, now_ms: u64) -> bool {
        now_ms < self.corrupt_until_ms || self.attribute_to_flip()
    }

    /// Checks that a disk fault explains a batch with a checksum error.
    pub(in crate::cluster) fn corrupt_read(
        &mut self,
        now_ms: u64,
        key: PartitionKey,
        position: i64,
        text: &str,
    ) {
        if !self.attribute_to_disk(now_ms) {
            self.report(Rule::Logs, format!("{key} at {position}: {text}"));
        }
    }

    /// The offset after the partition's last observed record.
    pub(in crate::cluster) fn known_end(&self, key: PartitionKey) -> Option<i64> {
        self.known.get(&key)?.last_key_value().map(|(offset, _)| offset + 1)
    }

    /// Records that the admin client requested the deletion of the records before this offset.
    pub(in crate::cluster) fn deletes_before(&mut self, topic: &str, partition: i32, offset: i64) {
        let before = self.deleted_before.entry((topic.to_owned(), partition)).or_default();
        *before = offset.max(*before);
    }

    /// If committed records may be lost, lets a partition start after the first segments that a recovery has reported as
    /// lost. An unclean election may choose that replica (ADR 61).
    pub(in crate::cluster) fn logs_recovered(&mut self, node: NodeId, logs: &LogManager) {
        self.compare_recovered(node, logs);
        for log in logs.logs() {
            let (name, start) = (log.topic_partition(), log.log_start_offset());
            let key = PartitionKey { topic: log.topic_id(), partition: name.partition.get() };
            for gap in log.gaps() {
                self.gap_recovered(key, gap);
            }
            let Some(hole) = log.hole().filter(|hole| self.is_lossy() && *hole < start) else { continue };
            self.gap_recovered(key, hole..start);
            if log.config().is_tiered {
                self.remote.first_segments_lost(key, start.get());
            } else if !self.may_start_at(key, start.get()) {
                self.lost_starts.insert((key, start.get()));
                self.deletes_before(&name.topic, name.partition.get(), start.get());
            }
        }
    }

    /// The offset before which a partition's records were deleted on request, or lost in a history that allows it.
    pub(super) fn removed_before(&self, topic: &str, partition: i32) -> i64 {
        self.deleted_before.get(&(topic.to_owned(), partition)).copied().unwrap_or(0)
    }

    pub(super) fn deleted_before(&self, key: PartitionKey) -> i64 {
        self.names
            .get(&key.topic)
            .map_or(0, |name| self.removed_before(name, key.partition))
            .max(self.remote.expired_before(key))
            .max(self.first_offset(key))
    }

    /// The offset of a partition's first record.
    pub(in crate::cluster) fn first_offset(&self, key: PartitionKey) -> i64 {
        self.first_offsets.get(&key).copied().unwrap_or(0)
    }

    /// Whether a value is known to have been deleted. A log that was reset to a later start offset has no state for it.
    /// If its producer never got a response and retries, the broker rejects it as out of order, as Kafka does.
    pub(in crate::cluster) fn is_deleted_value(&self, key: PartitionKey, value: Value) -> bool {
        let known = self.known.get(&key).into_iter().flatten();
        let deleted_before = self.deleted_before(key);
        known.take_while(|(offset, _)| **offset < deleted_before).any(|(_, known)| *known == value)
    }

    /// Whether requested deletions or retention explain this log start offset.
    pub(in crate::cluster) fn may_start_at(&self, key: PartitionKey, offset: i64) -> bool {
        offset <= self.deleted_before(key)
    }

    /// Checks that a topic disappeared only if its deletion was requested. A request names its topic, and deletes at
    /// most one topic with that name.
    pub(super) fn final_topics(&mut self, image: &MetadataImage) {
        let mut gone: BTreeMap<&String, Vec<TopicId>> = BTreeMap::new();
        for (id, name) in self.names.iter().filter(|(id, _)| image.topic_by_id(**id).is_none()) {
            gone.entry(name).or_default().push(*id);
        }
        let requested = |name: &String| self.deletion_requests.get(name).copied().unwrap_or(0);
        let lost = gone.into_iter().find(|(name, ids)| requested(name) < ids.len());
        let text = lost.map(|(name, ids)| {
            format!("{} deletions of {name} were requested, but {ids:?} are gone", requested(name))
        });
        if let Some(text) = text {
            self.report(Rule::Acknowledged, text);
        }
    }

    /// Checks the final records of a partition.
    pub(super) fn final_values(
        &mut self,
        key: PartitionKey,
        log_start_offset: i64,
        found: &BTreeMap<i64, Value>,
    ) {
        if !self.may_start_at(key, log_start_offset) {
            let text = format!("{key} starts at {log_start_offset}, beyond any requested deletion");
            self.report_unless_lost(key, Rule::Acknowledged, text);
        }
        let acknowledged = self.acknowledged.get(&key).cloned().unwrap_or_default();
        let newest = self.newest(found);
        for (offset, value) in acknowledged.range(log_start_offset..) {
            match found.get(offset) {
                Some(other) if other == value => {}
                None if newest.is_superseded(*offset, *value) => {}
                other => {
                    let text = format!(
                        "{key} offset {offset}: {value:?} was acknowledged, but the log has {other:?}"
                    );
                    self.report_unless_lost(key, Rule::Acknowledged, text);
                    break;
                }
            }
        }
        self.final_gaps(key, log_start_offset, &newest);
        self.final_rejections(key, found);
        self.final_shares(key, found, &newest);
        let mut last: BTreeMap<u32, (u64, i64)> = BTreeMap::new();
        let mut offsets: BTreeMap<Value, i64> = BTreeMap::new();
        for (offset, value) in found {
            self.read(key, *offset, *value);
            // An `acks=1` producer sends each record once, and its records may arrive in any order.
            if self.strict_producer_count <= value.producer {
                if let Some(at) = offsets.insert(*value, *offset) {
                    let text = format!("{key}: {value:?} is at offset {at} and again at {offset}");
                    self.report(Rule::Order, text);
                    break;
                }
                continue;
            }
            let earlier = last.insert(value.producer, (value.number, *offset));
            if let Some((number, at)) = earlier.filter(|(number, _)| value.number <= *number) {
                let text = format!(
                    "{key}: record {} of producer {} at offset {offset} comes after its record {number} at {at}",
                    value.number, value.producer
                );
                self.report_unless_lost(key, Rule::Order, text);
                break;
            }
        }
        let somewhere = self.acknowledged_somewhere.iter().filter(|(of, _)| *of == key);
        let missing = somewhere.map(|(_, value)| *value).find(|value| {
            let is_there = found.values().any(|found| found == value);
            !is_there && !self.may_be_gone(key, log_start_offset, *value, found)
        });
        if let Some(value) = missing {
            self.report_unless_lost(
                key,
                Rule::Acknowledged,
                format!("{key}: {value:?} was acknowledged, but is missing"),
            );
        }
    }

    /// Whether a value acknowledged without an offset may have been compacted away or deleted. It was deleted if it was
    /// read below the deletion offset. It may have been if it was never read, and only later records of its producer
    /// remain.
    fn may_be_gone(
        &self,
        key: PartitionKey,
        log_start_offset: i64,
        value: Value,
        found: &BTreeMap<i64, Value>,
    ) -> bool {
        let is_before = |other: &Value| other.producer == value.producer && other.number < value.number;
        if self.is_compacted && found.values().any(|other| other.key() == value.key() && !is_before(other)) {
            return true;
        }
        let is_known = self.known.get(&key).into_iter().flatten().any(|(_, known)| *known == value);
        let is_later =
            self.first_offset(key) < log_start_offset && !is_known && !found.values().any(is_before);
        is_later || self.is_deleted_value(key, value)
    }
}
