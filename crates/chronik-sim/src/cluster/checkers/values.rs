//! What the checkers of disks and of the bucket need to know about records: their values, deletions and corruption.

use chronik_log::LogManager;

use super::{Checkers, PartitionKey, Rule, Value};

/// The longest that a fetch response can be in flight, which is the clients' request timeout.
const READ_MS_MAX: u64 = 1_500;

impl Checkers {
    /// Notes the values of an acknowledged batch. The offset is -1 if the broker reported only that it is a duplicate.
    pub(in crate::cluster) fn acknowledged(&mut self, key: PartitionKey, offset: i64, values: &[Value]) {
        for (offset, value) in (offset..).zip(values).filter(|_| 0 <= offset) {
            self.observe(key, offset, *value, false);
            self.acknowledged.entry(key).or_default().insert(offset, *value);
        }
    }

    /// Checks a record in the bucket, in a dead letter or in a segment.
    pub(in crate::cluster) fn read(&mut self, key: PartitionKey, offset: i64, value: Value) {
        // LINK-1 compares a mirror with its source.
        if self.is_link_destination {
            return;
        }
        if value.topic != key.topic {
            let text = format!("{key} offset {offset} holds {value:?}, which was written to another topic");
            self.report(Rule::OneValue, text);
        }
        self.observe(key, offset, value, true);
    }

    /// Notes a value, and compares it with the first one at its offset unless the history has both.
    pub(super) fn observe(&mut self, key: PartitionKey, offset: i64, value: Value, is_stored: bool) {
        let known = *self.known.entry(key).or_default().entry(offset).or_insert_with(|| {
            self.stored_first.extend(is_stored.then_some((key, offset)));
            value
        });
        if known != value && (is_stored || self.stored_first.contains(&(key, offset))) {
            let text = format!("{key} offset {offset} was {known:?}, but is {value:?} now");
            self.report_if_guaranteed(key, Rule::OneValue, text);
        }
    }

    /// Records that a disk holds corrupt records until this time.
    pub(in crate::cluster) fn corrupt_until(&mut self, until_ms: u64) {
        self.corrupt_until_ms = self.corrupt_until_ms.max(until_ms + READ_MS_MAX);
    }

    /// Whether a read has returned a flipped bit, or a disk still has one.
    pub(in crate::cluster) fn may_have_flips(&self) -> bool {
        0 < self.flip_count || self.now_ms < self.corrupt_until_ms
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

    /// Lets the logs of a partition start at this offset.
    pub(in crate::cluster) fn deletes_before(&mut self, topic: &str, partition: i32, offset: i64) {
        let before = self.deleted_before.entry((topic.to_owned(), partition)).or_default();
        *before = offset.max(*before);
    }

    /// Notes the gaps that a recovery has found. Beyond the budget, a partition may also start after lost segments.
    pub(in crate::cluster) fn logs_recovered(&mut self, logs: &LogManager) {
        for log in logs.logs() {
            let (name, start) = (log.topic_partition(), log.log_start_offset());
            let key = PartitionKey::of(&log);
            for gap in log.gaps() {
                self.gap_recovered(key, gap);
            }
            let Some(hole) = log.hole().filter(|hole| !self.is_guaranteed(key) && *hole < start) else {
                continue;
            };
            self.gap_recovered(key, hole..start);
            if log.config().is_tiered {
                self.remote.first_segments_lost(key, start.get());
            } else {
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

    /// Whether requested deletions or retention explain this log start offset.
    pub(in crate::cluster) fn may_start_at(&self, key: PartitionKey, offset: i64) -> bool {
        offset <= self.deleted_before(key)
    }
}
