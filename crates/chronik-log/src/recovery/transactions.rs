//! Validates and rebuilds the transaction indexes, which list each segment's aborted transactions.

use chronik_disk::OpenMode;

use super::Recovery;
use super::producers::{read_marker, rebuild_producers};
use crate::index::{Index, IndexEntry};
use crate::scan::{BatchWalker, ScanError};
use crate::segment::Segment;
use crate::txn_index::{AbortedTransaction, read_entries};
use crate::{LogError, names};

impl Recovery<'_> {
    /// Loads the transaction index of a trusted segment. Entries beyond the trusted part are truncated, and the scan
    /// adds them again.
    ///
    /// `known_count` is the number of entries that the checkpoint lists. It is also 0 in checkpoints of earlier
    /// versions, which did not use this index and left Kafka's files unchanged.
    pub(super) fn load_txn_index(
        &mut self,
        segment: &mut Segment,
        known_count: Option<u32>,
    ) -> Result<(), LogError> {
        let base_offset = segment.base_offset;
        let len = self.file_len(base_offset, names::TXN_INDEX).unwrap_or(0);
        let known_count = known_count.unwrap_or(0);
        segment.txn_index = Index::default();
        if len == 0 && known_count == 0 {
            return Ok(());
        }
        let entries = self.read_txn_index(segment, len)?;
        let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        if count < known_count {
            self.warn(base_offset, names::TXN_INDEX, "the index is missing or truncated; rebuilding it");
            self.unindexed_aborts.insert(base_offset);
            return Ok(());
        }
        let len_bytes = u64::from(count) * AbortedTransaction::BYTES as u64;
        if len_bytes < len {
            self.truncate_file(base_offset, names::TXN_INDEX, len_bytes)?;
        }
        segment.txn_index = Index::on_disk(count, entries.last().copied());
        Ok(())
    }

    /// Reads the leading index entries that are in order and within the segment's offset range.
    fn read_txn_index(&self, segment: &Segment, len: u64) -> Result<Vec<AbortedTransaction>, LogError> {
        if len == 0 {
            return Ok(Vec::new());
        }
        let path = self.dir.file_path(&self.partition, segment.base_offset, names::TXN_INDEX);
        let count = u32::try_from(len / AbortedTransaction::BYTES as u64).unwrap_or(u32::MAX);
        let mut entries = self
            .dir
            .open(&path, OpenMode::Read)
            .and_then(|file| read_entries(&*file, 0..count))
            .map_err(|source| LogError::io("read", &path, source))?;
        let mut previous_end = segment.base_offset;
        let is_in_order = |entry: &AbortedTransaction| {
            let marker_offset = entry.marker_offset.get();
            let follows = previous_end <= marker_offset && marker_offset < segment.next_offset;
            previous_end = marker_offset.saturating_add(1);
            follows
        };
        let count = entries.iter().map(is_in_order).take_while(|follows| *follows).count();
        entries.truncate(count);
        Ok(entries)
    }

    /// Rebuilds the transaction indexes of segments that were scanned without valid producer state. An aborted
    /// transaction may have started in an earlier segment.
    pub(super) fn index_aborts(&mut self, segments: &mut [Segment]) -> Result<(), LogError> {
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
                let mut walker = BatchWalker::headers(&*file, 0, segment.size_bytes);
                let mut index = Index::default();
                while let Some(found) = walker.next_header()? {
                    let marker = read_marker(&*file, &found)?;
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
        Ok(())
    }

    pub(super) fn remove_txn_index(&mut self, base_offset: i64) -> Result<(), LogError> {
        let exists = self.file_len(base_offset, names::TXN_INDEX).is_some();
        if exists { self.remove_file(base_offset, names::TXN_INDEX) } else { Ok(()) }
    }
}
