//! Validates and rebuilds the transaction indexes, which list each segment's aborted transactions.

use std::collections::BTreeSet;

use chronik_disk::OpenMode;

use super::Recovery;
use super::producers::{read_marker, rebuild_producers};
use crate::index::{Index, IndexEntry};
use crate::scan::{BatchWalker, ScanError};
use crate::segment::Segment;
use crate::txn_index::AbortedTransaction;
use crate::{LogError, LogFormat, names};

impl Recovery<'_> {
    /// Loads the transaction index of a trusted segment. Entries from `end_offset` on are truncated, and the scan adds
    /// them again.
    ///
    /// `known_count` is the number of entries that the checkpoint lists. Without it, the whole file must be valid.
    pub(super) fn load_txn_index(
        &mut self,
        segment: &mut Segment,
        known_count: Option<u32>,
        end_offset: i64,
    ) -> Result<(), LogError> {
        let base_offset = segment.base_offset;
        let listed = std::mem::take(&mut segment.txn_index);
        if listed.has_listed_checksum() {
            // The next checkpoint may be written before the metadata format is known.
            self.dir.shared.format.raise(LogFormat::Guarantee);
        }
        if self.file_len(base_offset, names::TXN_INDEX).is_none() && known_count.unwrap_or(0) == 0 {
            return Ok(());
        }
        let len = self.file_len(base_offset, names::TXN_INDEX).unwrap_or(0);
        let entries = self.read_txn_index(base_offset)?;
        let (kept, later) =
            entries.split_at(entries.partition_point(|it| it.marker_offset.get() < end_offset));
        let kept_bytes = (kept.len() * AbortedTransaction::BYTES) as u64;
        if known_count.map_or(len == 0 || kept_bytes < len, |count| kept.len() != count as usize)
            || listed.differs_from(kept)
        {
            self.warn(
                base_offset,
                names::TXN_INDEX,
                "the index is missing, truncated or corrupt; rebuilding it",
            );
            self.unindexed_aborts.insert(base_offset);
            self.dropped_aborts.extend(entries);
            return Ok(());
        }
        self.dropped_aborts.extend(later);
        if kept_bytes < len {
            self.truncate_file(base_offset, names::TXN_INDEX, kept_bytes)?;
        }
        segment.txn_index = Index::of_written(kept);
        Ok(())
    }

    /// Remembers the entries of an index before it is shortened or removed, in case their markers are lost.
    pub(super) fn remember_aborts(&mut self, base_offset: i64) {
        let entries = self.read_txn_index(base_offset).unwrap_or_default();
        self.dropped_aborts.extend(entries);
    }

    /// Adds each dropped entry whose marker was in a gap to the segment before the gap.
    fn index_lost_aborts(&mut self, segments: &mut [Segment]) -> Result<(), LogError> {
        let mut extended = BTreeSet::new();
        self.dropped_aborts.sort_by_key(|entry| entry.marker_offset);
        for entry in std::mem::take(&mut self.dropped_aborts) {
            let next = segments.partition_point(|it| it.base_offset <= entry.marker_offset.get());
            if let Some(at) = next.checked_sub(1).filter(|_| next < segments.len())
                && let Some(segment) = segments.get_mut(at)
                && segment.next_offset <= entry.marker_offset.get()
                && segment.txn_index.last().is_none_or(|last| last.marker_offset < entry.marker_offset)
            {
                segment.txn_index.push(entry);
                extended.insert(segment.base_offset);
            }
        }
        for segment in segments.iter_mut().filter(|it| extended.contains(&it.base_offset)) {
            self.append_index(segment.base_offset, names::TXN_INDEX, &mut segment.txn_index)?;
        }
        Ok(())
    }

    /// Reads the leading index entries that are plausible and in order.
    fn read_txn_index(&self, base_offset: i64) -> Result<Vec<AbortedTransaction>, LogError> {
        if self.file_len(base_offset, names::TXN_INDEX).unwrap_or(0) == 0 {
            return Ok(Vec::new());
        }
        let path = self.dir.file_path(&self.partition, base_offset, names::TXN_INDEX);
        let bytes = self.dir.disk.read_file(&path).map_err(|source| LogError::io("read", &path, source))?;
        let mut previous = None;
        let entries = bytes
            .as_chunks::<{ AbortedTransaction::BYTES }>()
            .0
            .iter()
            .map_while(|it| AbortedTransaction::decode(it));
        let follows = |entry: &AbortedTransaction| {
            entry.is_plausible(base_offset)
                && previous.replace(entry.marker_offset) < Some(entry.marker_offset)
        };
        Ok(entries.take_while(follows).collect())
    }

    /// Rebuilds the transaction indexes of segments that were scanned without valid producer state. An aborted
    /// transaction may have started in an earlier segment.
    pub(super) fn index_aborts(&mut self, segments: &mut [Segment]) -> Result<(), LogError> {
        // If the segments after a gap are lost too, its offsets are assigned again.
        let has_lost_marker = |it: &&Segment| {
            it.txn_index.last().is_some_and(|last| it.next_offset <= last.marker_offset.get())
        };
        self.unindexed_aborts.extend(segments.last().filter(has_lost_marker).map(|it| it.base_offset));
        for base_offset in std::mem::take(&mut self.unindexed_aborts) {
            let Ok(at) = segments.binary_search_by_key(&base_offset, |segment| segment.base_offset) else {
                continue;
            };
            let (before, rest) = segments.split_at_mut(at);
            let Some(segment) = rest.first_mut() else { continue };
            let (mut producers, corrupt) =
                rebuild_producers(self.dir, &self.partition, before, &self.snapshots, base_offset)?;
            for offset in corrupt {
                self.snapshots.remove(&offset);
            }
            let path = self.dir.file_path(&self.partition, base_offset, names::LOG);
            let mut walk = || -> Result<Index<AbortedTransaction>, ScanError> {
                let file = self.dir.open(&path, OpenMode::Read)?;
                let mut walker =
                    BatchWalker::headers(&*file, 0, segment.size_bytes).within(segment.offsets());
                let mut index = Index::default();
                while let Some(mut found) = walker.next_header()? {
                    let marker = read_marker(&*file, &mut found)?;
                    let applied = producers.replay(&found.header, marker);
                    let ended = applied.and_then(|applied| applied.ended);
                    if let Some(aborted) = ended.and_then(|ended| ended.aborted) {
                        index.push(aborted);
                    }
                }
                Ok(index)
            };
            segment.txn_index = walk().map_err(|error| match error {
                ScanError::Io(source) => LogError::io("read", &path, source),
                ScanError::Batch { position, error } => {
                    LogError::Corrupt { path: path.clone(), position, source: error }
                }
            })?;
            if segment.txn_index.len() > 0 {
                self.append_index(base_offset, names::TXN_INDEX, &mut segment.txn_index)?;
            } else {
                self.remove_txn_index(base_offset)?;
            }
        }
        self.index_lost_aborts(segments)
    }

    pub(super) fn remove_txn_index(&mut self, base_offset: i64) -> Result<(), LogError> {
        let exists = self.file_len(base_offset, names::TXN_INDEX).is_some();
        if exists { self.remove_file(base_offset, names::TXN_INDEX) } else { Ok(()) }
    }
}
