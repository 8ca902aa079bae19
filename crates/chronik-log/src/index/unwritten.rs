//! The index entries of an active segment that are only in memory (ADR 118).
//!
//! A roll, a background sync and a shutdown write all entries. A checkpoint writes them only if they are due, so a crash
//! may drop some for batches that recovery does not read. Lookups then walk those batches, until the next write of the
//! indexes restores the entries. So the files are the same as without the crash, which [resuming](crate::recovery)
//! relies on: a power loss may leave any mix of their versions.

use std::io;
use std::sync::Arc;

use chronik_disk::DiskFile;

use super::{IndexEntry, OffsetEntry, TimeEntry};
use crate::scan::BatchWalker;
use crate::segment::Segment;

/// A checkpoint leaves at most this many bytes of a segment without written entries.
const UNINDEXED_BYTES_MAX: u64 = 512 << 10;
/// It also leaves at most this many entries in memory, which matters with a small `index.interval.bytes`.
const UNWRITTEN_ENTRIES_MAX: usize = 128;

impl Segment {
    /// Whether a checkpoint must write the indexes. It always writes aborted transactions, which recovery would not
    /// find, and a segment's first entries, whose file is evidence of the segment if that is deleted.
    pub(crate) fn are_entries_due(&self) -> bool {
        let count = self.offset_index.unwritten().len();
        let is_far = |position: u32| UNINDEXED_BYTES_MAX < self.size_bytes.saturating_sub(position.into());
        !self.txn_index.unwritten().is_empty()
            || UNWRITTEN_ENTRIES_MAX < count
            || 0 < count && self.offset_index.last_on_disk().is_none_or(|last| is_far(last.position))
    }

    /// Records whether a segment from a checkpoint had entries after its written ones.
    pub(crate) fn detect_dropped_entries(&mut self) {
        let written = self.offset_index.last_on_disk().map_or(0, |last| u64::from(last.position));
        self.lacks_entries = written < self.size_bytes.saturating_sub(self.bytes_since_index);
    }

    /// Takes the entries that a checkpoint does not list from the files, to which a later roll has written all. That
    /// saves reading their batches. Takes none unless they are in order, and reach the segment's largest timestamp.
    pub(crate) fn take_rolled_entries(&mut self, offset_file: &dyn DiskFile, time_file: &dyn DiskFile) {
        let offsets = unlisted::<OffsetEntry>(offset_file, self.offset_index.on_disk_count());
        let times = unlisted::<TimeEntry>(time_file, self.time_index.on_disk_count());
        let are_in_order = (self.offset_index.last().iter().chain(&offsets))
            .is_sorted_by(|a, b| a.relative_offset < b.relative_offset && a.position < b.position)
            && (self.time_index.last().iter().chain(&times))
                .is_sorted_by(|a, b| a.relative_offset < b.relative_offset && a.timestamp < b.timestamp);
        let is_earlier = |relative: u32| self.base_offset.saturating_add(relative.into()) < self.next_offset;
        let (offsets, _) = offsets.split_at(offsets.partition_point(|it| is_earlier(it.relative_offset)));
        let (times, later) = times.split_at(times.partition_point(|it| is_earlier(it.relative_offset)));
        let taken_max = times.last().copied().or(self.time_index.last()).map_or(-1, |it| it.timestamp);
        let is_complete = taken_max == self.max_timestamp
            || taken_max < self.max_timestamp
                && later.first().is_some_and(|it| self.max_timestamp < it.timestamp);
        if are_in_order && is_complete {
            self.offset_index.add_written(offsets);
            self.time_index.add_written(times);
        }
    }

    /// Restores the entries that a crash has dropped. If the batches cannot be read, the indexes stay sparser.
    pub(crate) fn restore_entries(
        &mut self,
        open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>,
        index_interval_bytes: u64,
    ) {
        if !std::mem::take(&mut self.lacks_entries) {
            return;
        }
        let Some(mut found) = open().ok().and_then(|file| self.replay(&*file, index_interval_bytes)) else {
            tracing::warn!(
                self.base_offset,
                "cannot read a segment to restore its index entries; lookups scan further"
            );
            return;
        };
        // A roll or a shutdown may have added the final entry.
        if self.time_index.last().is_some_and(|last| last.timestamp == self.max_timestamp) {
            found.add_time_entry();
        }
        (self.offset_index, self.time_index, self.bytes_since_index) =
            (found.offset_index, found.time_index, found.bytes_since_index);
    }

    /// Adds the batches from the last written entry on to a segment that has only the written entries.
    fn replay(&self, file: &dyn DiskFile, index_interval_bytes: u64) -> Option<Self> {
        let mut found = Self {
            size_bytes: self.offset_index.last_on_disk().map_or(0, |last| last.position.into()),
            max_timestamp: self.time_index.last_on_disk().map_or(-1, |last| last.timestamp),
            offset_index: self.offset_index.written(),
            time_index: self.time_index.written(),
            ..Self::new(self.base_offset, self.created_ms)
        };
        let mut walker = BatchWalker::batches(file, found.size_bytes, self.size_bytes);
        while found.size_bytes < self.size_bytes {
            // The CRC does not cover the base offset.
            let offsets = found.next_offset..self.next_offset;
            let batch = walker.next_valid(|header| offsets.contains(&header.base_offset.get())).ok()??;
            found.add(batch.summary(), index_interval_bytes);
        }
        (found.next_offset == self.next_offset).then_some(found)
    }
}

/// Reads the entries after the `listed` ones: as many as a checkpoint leaves in memory, and the next.
fn unlisted<E: IndexEntry>(file: &dyn DiskFile, listed: u32) -> Vec<E> {
    let mut bytes = vec![0; (UNWRITTEN_ENTRIES_MAX + 1) * E::BYTES];
    let read = file.read_at(&mut bytes, u64::from(listed) * E::BYTES as u64);
    bytes.truncate(read.unwrap_or(0));
    bytes.chunks_exact(E::BYTES).map_while(E::decode).collect()
}
