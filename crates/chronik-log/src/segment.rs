//! The in-memory metadata of one log segment, and the rules for rolling and indexing it. The data is in the segment's
//! files.

use std::ops::Range;

use crate::config::LogConfig;
use crate::index::{Found, Index, OffsetEntry, TimeEntry};
use crate::txn_index::AbortedTransaction;

/// The largest segment that positions of 31 bits can index, as in Kafka.
pub(crate) const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;

/// One segment.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    /// The lowest offset that the segment may contain, which names its files.
    pub(crate) base_offset: i64,
    /// The offset after its last batch.
    pub(crate) next_offset: i64,
    /// Bytes in its `.log`.
    pub(crate) size_bytes: u64,
    /// The largest timestamp in the segment, or −1 if there is none.
    pub(crate) max_timestamp: i64,
    /// The last offset of the first batch with that timestamp.
    pub(crate) offset_of_max_timestamp: i64,
    /// The largest timestamp of the first batch, from which `segment.ms` is measured, or −1 if the segment is empty.
    pub(crate) first_timestamp: i64,
    /// The wall-clock time of the first append, or of recovery if that is unknown.
    pub(crate) created_ms: i64,
    /// The wall-clock time of the last append, or of recovery if that is unknown.
    pub(crate) last_append_ms: i64,
    /// Bytes appended since the last index entry.
    pub(crate) bytes_since_index: u64,
    pub(crate) offset_index: Index<OffsetEntry>,
    pub(crate) time_index: Index<TimeEntry>,
    /// Whether a crash has dropped unwritten entries of these two, which are not [restored](Self::restore_entries) yet.
    pub(crate) lacks_entries: bool,
    /// The aborted transactions whose markers it holds.
    pub(crate) txn_index: Index<AbortedTransaction>,
}

/// The fields of a batch that a segment needs for its metadata and indexes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchSummary {
    pub(crate) base_offset: i64,
    pub(crate) last_offset: i64,
    pub(crate) max_timestamp: i64,
    pub(crate) size_bytes: u64,
}

impl Segment {
    /// The time from which `retention.ms` counts, as in Kafka: the largest timestamp, even a future one, or the last
    /// append if there are no timestamps. With `retention.ms` of one day, a record dated tomorrow stays for two days.
    pub(crate) fn retention_ms(&self) -> i64 {
        if self.max_timestamp < 0 { self.last_append_ms } else { self.max_timestamp }
    }

    /// The time from which `local.retention.ms` counts. A future timestamp does not keep a segment on the disk.
    pub(crate) fn eviction_ms(&self, now: chronik_types::Now) -> i64 {
        if now.wall.get() < self.max_timestamp { self.last_append_ms } else { self.retention_ms() }
    }

    /// The time from which `max.compaction.lag.ms` counts: the first timestamp as in Kafka, but the first append if
    /// that timestamp is later or missing.
    pub(crate) fn dirty_since_ms(&self) -> i64 {
        if self.first_timestamp > 0 { self.first_timestamp.min(self.created_ms) } else { self.created_ms }
    }

    pub(crate) fn new(base_offset: i64, now_ms: i64) -> Self {
        Self {
            base_offset,
            next_offset: base_offset,
            size_bytes: 0,
            max_timestamp: -1,
            offset_of_max_timestamp: -1,
            first_timestamp: -1,
            created_ms: now_ms,
            last_append_ms: now_ms,
            bytes_since_index: 0,
            offset_index: Index::default(),
            time_index: Index::default(),
            lacks_entries: false,
            txn_index: Index::default(),
        }
    }

    /// Whether the segment must be rolled before `batch`, given that `pending_bytes` will be appended first.
    /// `rolled_after_ms` is `segment.ms` minus this log's jitter.
    pub(crate) fn is_full_for(
        &self,
        batch: BatchSummary,
        pending_bytes: u64,
        config: &LogConfig,
        rolled_after_ms: u64,
        now_ms: i64,
    ) -> bool {
        if !self.can_hold(batch) {
            return true;
        }
        let size_bytes = self.size_bytes.saturating_add(pending_bytes);
        if size_bytes == 0 {
            return false;
        }
        let segment_bytes = config.segment_bytes.min(SEGMENT_BYTES_MAX);
        size_bytes > segment_bytes.saturating_sub(batch.size_bytes)
            || self.is_old(batch.max_timestamp, rolled_after_ms, now_ms)
            || self.indexes_are_full(config)
    }

    /// Whether the batch's offsets are at or above the base offset and fit into relative offsets.
    fn can_hold(&self, batch: BatchSummary) -> bool {
        self.base_offset <= batch.base_offset
            && batch
                .last_offset
                .checked_sub(self.base_offset)
                .is_some_and(|relative| (0..=i64::from(i32::MAX)).contains(&relative))
    }

    /// As in Kafka, `segment.ms` is measured from the first batch's timestamp to the new batch's if both have one, so
    /// that replayed data rolls as it originally did. Otherwise it is measured from the first append.
    fn is_old(&self, batch_timestamp: i64, rolled_after_ms: u64, now_ms: i64) -> bool {
        let waited = if self.first_timestamp >= 0 && batch_timestamp >= 0 {
            batch_timestamp.saturating_sub(self.first_timestamp)
        } else {
            now_ms.saturating_sub(self.created_ms)
        };
        waited > i64::try_from(rolled_after_ms).unwrap_or(i64::MAX)
    }

    fn indexes_are_full(&self, config: &LogConfig) -> bool {
        let limit = usize::try_from(config.segment_index_bytes).unwrap_or(usize::MAX);
        self.offset_index.len() >= limit / 8 || self.time_index.len().saturating_add(1) >= limit / 12
    }

    /// Accounts for a batch that was written to the file, and adds index entries if they are due.
    pub(crate) fn add(&mut self, batch: BatchSummary, index_interval_bytes: u64) {
        if self.size_bytes == 0 {
            self.first_timestamp = batch.max_timestamp;
        }
        if batch.max_timestamp > self.max_timestamp {
            self.max_timestamp = batch.max_timestamp;
            self.offset_of_max_timestamp = batch.last_offset;
        }
        if self.bytes_since_index > index_interval_bytes {
            if let (Some(relative_offset), Ok(position)) =
                (self.relative(batch.last_offset), u32::try_from(self.size_bytes))
            {
                self.offset_index.push(OffsetEntry { relative_offset, position });
            }
            self.add_time_entry();
            self.bytes_since_index = 0;
        }
        self.bytes_since_index += batch.size_bytes;
        self.size_bytes += batch.size_bytes;
        self.next_offset = batch.last_offset.saturating_add(1);
    }

    /// Indexes the largest timestamp so far, unless it is already indexed. Also called when the segment is rolled.
    pub(crate) fn add_time_entry(&mut self) {
        let indexed = self.time_index.last().map_or(-1, |entry| entry.timestamp);
        if let (true, Some(relative_offset)) =
            (self.max_timestamp > indexed, self.relative(self.offset_of_max_timestamp))
        {
            self.time_index.push(TimeEntry { timestamp: self.max_timestamp, relative_offset });
        }
    }

    /// Whether an index has entries that are not in its file.
    pub(crate) fn has_unwritten_entries(&self) -> bool {
        self.lacks_entries
            || !self.offset_index.unwritten().is_empty()
            || !self.time_index.unwritten().is_empty()
            || !self.txn_index.unwritten().is_empty()
    }

    pub(crate) fn offsets(&self) -> Range<i64> {
        self.base_offset..self.next_offset
    }

    pub(crate) fn relative(&self, offset: i64) -> Option<u32> {
        u32::try_from(offset.checked_sub(self.base_offset)?).ok()
    }

    /// The last entry of the time index at or before `timestamp`.
    pub(crate) fn find_time(&self, timestamp: i64) -> Found<TimeEntry> {
        self.time_index.find(|entry| entry.timestamp <= timestamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_rolls_before_a_position_overflows_whatever_its_configured_size() {
        let config = LogConfig { segment_bytes: u64::MAX, ..LogConfig::default() };
        let batch = |offset, size_bytes| BatchSummary {
            base_offset: offset,
            last_offset: offset,
            max_timestamp: 0,
            size_bytes,
        };
        let mut segment = Segment::new(0, 0);
        segment.add(batch(0, SEGMENT_BYTES_MAX - 200), 1);
        let is_full = |pending_bytes| segment.is_full_for(batch(2, 100), pending_bytes, &config, u64::MAX, 0);
        assert_eq!([100, 101].map(is_full), [false, true]);
        segment.add(batch(1, 100), 1);
        let position = segment.offset_index.last().map(|entry| u64::from(entry.position));
        assert_eq!(position, Some(SEGMENT_BYTES_MAX - 200));
    }
}
