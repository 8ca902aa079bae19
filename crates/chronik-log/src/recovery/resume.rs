//! Resumes the scan of a partly synced segment near its last producer snapshot (ADR 86).
//!
//! The recovery point covers records, but not index entries. So each index is used only as far as its entries are in
//! order, and the scan starts at an offset below which all three are known to be complete.

use chronik_disk::OpenMode;

use super::Recovery;
use crate::index::{Index, IndexEntry, OffsetEntry, TimeEntry};
use crate::producer_state::ProducerState;
use crate::scan::BatchWalker;
use crate::segment::Segment;
use crate::txn_index::AbortedTransaction;
use crate::{LogError, names};

impl Recovery<'_> {
    /// Recovers a segment that is synced, and unchanged since the checkpoint, below `check_from`. Returns `None` and
    /// changes nothing if it must be scanned from the start. The caller must scan all later segments.
    pub(super) fn resume(
        &mut self,
        known: &Segment,
        len: u64,
        next_base: Option<i64>,
        check_from: i64,
    ) -> Result<Option<Segment>, LogError> {
        let base_offset = known.base_offset;
        let is_small = len <= self.dir.shared.options.rescan_bytes_max;
        if is_small || check_from <= base_offset || self.producers_invalid_from.is_some() {
            return Ok(None);
        }
        let Some((snapshot, producers)) = self.last_snapshot(base_offset, next_base) else { return Ok(None) };
        let (txn_index, indexed_below) = self.aborts_below(known, snapshot, next_base);
        let Some(prefix) = self.indexed_prefix(known, len, check_from.min(indexed_below)) else {
            return Ok(None);
        };
        let mut segment = Segment { txn_index, ..prefix };
        self.trim_index(base_offset, names::INDEX, &segment.offset_index)?;
        self.trim_index(base_offset, names::TIME_INDEX, &segment.time_index)?;
        self.remember_aborts(base_offset);
        self.trim_index(base_offset, names::TXN_INDEX, &segment.txn_index)?;
        (self.producers, self.producers_end) = (producers, Some(snapshot));
        self.aborts_indexed_below = indexed_below;
        self.scan(&mut segment, len, next_base, check_from)?;
        if segment.next_offset < snapshot {
            // The snapshot and the transaction index describe lost batches.
            self.producers_end = None;
            self.unindexed_aborts.insert(base_offset);
        }
        if next_base.is_some() {
            self.written_indexes.insert((base_offset, names::TXN_INDEX));
            self.compare_with_known(&segment, known);
        }
        Ok(Some(segment))
    }

    /// The last intact snapshot within a segment, and its offset.
    fn last_snapshot(&self, base_offset: i64, next_base: Option<i64>) -> Option<(i64, ProducerState)> {
        let earlier = self.snapshots.range(..next_base.unwrap_or(i64::MAX)).rev();
        earlier.take_while(|&&offset| base_offset < offset).find_map(|&offset| {
            let path = self.dir.file_path(&self.partition, offset, names::SNAPSHOT);
            Some((offset, ProducerState::from_snapshot(&self.dir.disk.read_file(&path).ok()?)?))
        })
    }

    /// The transaction index up to `snapshot`, and the offset below which it lacks no entry.
    fn aborts_below(
        &self,
        known: &Segment,
        snapshot: i64,
        next_base: Option<i64>,
    ) -> (Index<AbortedTransaction>, i64) {
        let follows = |before: Option<&AbortedTransaction>, entry: &AbortedTransaction| {
            entry.is_plausible(known.base_offset)
                && next_base.is_none_or(|next_base| entry.marker_offset.get() < next_base)
                && before.is_none_or(|before| {
                    before.marker_offset < entry.marker_offset
                        && before.last_stable_offset <= entry.first_offset.min(entry.last_stable_offset)
                })
        };
        let read = || self.read_ordered(known.base_offset, names::TXN_INDEX, follows);
        // A bit that flips during a read must not drop an aborted transaction.
        let entries = Some(read())
            .filter(|entries| *entries == read() && !known.txn_index.differs_from(entries))
            .unwrap_or_default();
        let mut complete_below =
            entries.last().map_or(known.base_offset, |last| last.marker_offset.get().saturating_add(1));
        if known.txn_index.len() <= entries.len() {
            let unchanged_below = known.next_offset.min(self.truncation_offset().unwrap_or(i64::MAX));
            complete_below = complete_below.max(unchanged_below);
        }
        (leading(&entries, |entry| entry.marker_offset.get() < snapshot), complete_below.min(snapshot))
    }

    /// The segment as it was after the last batch below `end_offset` that both the offset and the time index cover.
    fn indexed_prefix(&self, known: &Segment, len: u64, end_offset: i64) -> Option<Segment> {
        let base_offset = known.base_offset;
        let absolute = |relative: u32| base_offset.saturating_add(i64::from(relative));
        let times = self.read_ordered::<TimeEntry>(base_offset, names::TIME_INDEX, |before, entry| {
            before.map_or(0 < entry.timestamp, |before| {
                before.timestamp < entry.timestamp && before.relative_offset < entry.relative_offset
            })
        });
        let mut timed_up_to = times.last().map(|last| last.relative_offset);
        // The time index has no entries for batches whose timestamps do not rise.
        if known.time_index.last().is_none_or(|last| times.contains(&last)) {
            timed_up_to = timed_up_to.max(known.offset_index.last().map(|last| last.relative_offset));
        }
        let offsets = self.read_ordered::<OffsetEntry>(base_offset, names::INDEX, |before, entry| {
            before.map_or(0 < entry.position, |before| {
                before.position < entry.position && before.relative_offset < entry.relative_offset
            })
        });
        let offset_index = leading(&offsets, |entry| {
            absolute(entry.relative_offset) < end_offset && Some(entry.relative_offset) <= timed_up_to
        });
        let last = offset_index.last()?;
        let time_index = leading(&times, |entry| entry.relative_offset <= last.relative_offset);
        let (max_timestamp, offset_of_max_timestamp) =
            time_index.last().map_or((-1, -1), |entry| (entry.timestamp, absolute(entry.relative_offset)));
        let path = self.dir.file_path(&self.partition, base_offset, names::LOG);
        let file = self.dir.open(&path, OpenMode::Read).ok()?;
        let (batch, _) = BatchWalker::headers(&*file, u64::from(last.position), len).next_batch().ok()??;
        let is_indexed_batch = batch.last_offset() == absolute(last.relative_offset)
            && batch.header.max_timestamp.get() <= max_timestamp;
        is_indexed_batch.then(|| Segment {
            next_offset: batch.last_offset().saturating_add(1),
            size_bytes: batch.end_position(),
            max_timestamp,
            offset_of_max_timestamp,
            bytes_since_index: batch.header.size_bytes as u64,
            offset_index,
            time_index,
            ..known.clone()
        })
    }

    /// Reads an index for as long as each entry `follows` the one before. An unreadable file has no entries.
    fn read_ordered<E: IndexEntry>(
        &self,
        base_offset: i64,
        extension: &str,
        follows: impl Fn(Option<&E>, &E) -> bool,
    ) -> Vec<E> {
        let path = self.dir.file_path(&self.partition, base_offset, extension);
        let bytes = self.dir.disk.read_file(&path).unwrap_or_default();
        let mut before = None;
        let entries = bytes.chunks_exact(E::BYTES).map_while(E::decode);
        entries.take_while(|entry| follows(before.replace(*entry).as_ref(), entry)).collect()
    }

    /// Removes from a file the entries that `index` does not count.
    fn trim_index<E: IndexEntry>(
        &self,
        base_offset: i64,
        extension: &str,
        index: &Index<E>,
    ) -> Result<(), LogError> {
        let kept_bytes = u64::from(index.on_disk_count()) * E::BYTES as u64;
        let is_longer = self.file_len(base_offset, extension).is_some_and(|len| kept_bytes < len);
        if is_longer { self.truncate_file(base_offset, extension, kept_bytes) } else { Ok(()) }
    }
}

/// An index of the leading entries of a file for which `keep` holds.
fn leading<E: IndexEntry>(entries: &[E], keep: impl Fn(&E) -> bool) -> Index<E> {
    let (kept, _) = entries.split_at(entries.partition_point(keep));
    Index::of_written(kept)
}
