//! Cleans up the files of interrupted operations: temporary files, deleted segments, unfinished segment swaps and
//! orphaned indexes.

use std::collections::BTreeSet;

use chronik_disk::{DirEntry, OpenMode};

use super::Recovery;
use crate::journal::JournalEntryKind;
use crate::scan::BatchWalker;
use crate::segment::Segment;
use crate::{LogError, names};

impl Recovery<'_> {
    /// Completes the operations that the restart interrupted: removes deleted and temporary files, and finishes segment
    /// swaps.
    ///
    /// A swap is committed once the cleaned data file is named `.log.swap`. Before that, all cleaned files are removed.
    /// After that, the cleaned segment replaces however many of the old segments remain.
    pub(super) fn finish_interrupted(&mut self, entries: Vec<DirEntry>) -> Result<Vec<DirEntry>, LogError> {
        let mut changed = false;
        let mut swapped = Vec::new();
        let data_swap = format!("{}{}", names::LOG, names::SWAP);
        let index_swaps = [names::INDEX, names::TIME_INDEX, names::TXN_INDEX]
            .map(|extension| format!("{extension}{}", names::SWAP));
        let mut swapped_indexes = Vec::new();
        let still_expected = self.segments_still_expected();
        for entry in &entries {
            let name = &entry.name;
            if let Some((base_offset, names::LOG)) =
                name.strip_suffix(names::DELETED).and_then(names::parse_file)
                && still_expected.contains(&base_offset)
            {
                self.empty_deleted(base_offset, entry)?;
                continue;
            }
            if [names::DELETED, names::CLEANED, names::TMP].iter().any(|suffix| name.ends_with(suffix)) {
                self.remove(name)?;
                changed = true;
                continue;
            }
            match names::parse_file(name) {
                Some((base_offset, extension)) if extension == data_swap => swapped.push(base_offset),
                Some((base_offset, extension)) if index_swaps.iter().any(|swap| swap == extension) => {
                    swapped_indexes.push((base_offset, name.clone()));
                }
                _ if name.ends_with(names::SWAP) => {
                    self.remove(name)?;
                    changed = true;
                }
                _ => {}
            }
        }
        for &base_offset in &swapped {
            self.remove_replaced(base_offset)?;
        }
        for (base_offset, name) in &swapped_indexes {
            match name.strip_suffix(names::SWAP) {
                Some(target) if swapped.contains(base_offset) => self.rename(name, target)?,
                // An index without a `.log.swap` file: the swap either was not committed or is already complete.
                _ => self.remove(name)?,
            }
            changed = true;
        }
        for &base_offset in &swapped {
            let target = names::file(base_offset, names::LOG);
            self.rename(&format!("{target}{}", names::SWAP), &target)?;
            self.swapped_in.insert(base_offset);
            changed = true;
        }
        if !changed {
            return Ok(entries);
        }
        if !swapped.is_empty() {
            // Sync now, because the next checkpoint deletes the journal entry that says which segments were replaced.
            self.sync_partition_dir()?;
        }
        self.dir.disk.read_dir(&self.path).map_err(|source| LogError::io("list", &self.path, source))
    }

    /// The segments that the checkpoint and journal expect. If one of them has a `.deleted` file, that file is the only
    /// evidence of the deletion, because a full disk may have prevented the journal entry.
    fn segments_still_expected(&self) -> BTreeSet<i64> {
        let start = self.known_start();
        let expected = self.expected_segments().into_iter();
        expected.filter(|(_, segment)| start < segment.end).map(|(base_offset, _)| base_offset).collect()
    }

    /// Frees the space of a deleted segment but keeps the empty file until the deletion is recorded elsewhere. This
    /// recovery may fail, or the process may exit before its first checkpoint.
    fn empty_deleted(&mut self, base_offset: i64, entry: &DirEntry) -> Result<(), LogError> {
        if self.deleted.is_empty() {
            // Otherwise a power loss could undo the rename and leave an empty live segment.
            self.sync_partition_dir()?;
        }
        self.deleted.insert(base_offset);
        if entry.len_bytes > 0 && !self.dir.shared.set_aside.may_link_to(entry.len_bytes) {
            let path = self.path.join(&entry.name);
            let emptied = self.dir.open(&path, OpenMode::ReadWrite).and_then(|file| file.truncate(0));
            emptied.map_err(|source| self.dir.write_failed("truncate", &path, source))?;
        }
        Ok(())
    }

    /// Journals the deletions that only `.deleted` files show, and removes those files. If the disk is too full for the
    /// entry, the files stay for `file.delete.delay.ms`.
    pub(super) fn finish_deletions(&mut self, log_start: i64) -> Result<(), LogError> {
        if self.deleted.is_empty() {
            return Ok(());
        }
        let journaled = self.dir.write_journal_entry(
            &self.partition,
            self.topic_id,
            JournalEntryKind::LogStart,
            log_start,
        );
        let is_journaled = match journaled.and_then(|_| self.dir.sync_journal_and_next_checkpoint()) {
            Ok(()) => true,
            Err(LogError::DiskFull { .. }) => false,
            Err(error) => return Err(error),
        };
        for base_offset in std::mem::take(&mut self.deleted) {
            let name = format!("{}{}", names::file(base_offset, names::LOG), names::DELETED);
            if is_journaled {
                self.remove(&name)?;
            } else {
                let due = self.now.monotonic.plus_ms(self.config.file_delete_delay_ms);
                self.dir.removals.push_file(due, self.path.join(name));
            }
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), LogError> {
        let path = self.path.join(name);
        // The file may be gone: restoring the topic id after the listing renames a temporary file with the same name.
        self.dir.disk.remove_file_if_exists(&path).map_err(|e| self.dir.write_failed("remove", &path, e))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), LogError> {
        let (from, to) = (self.path.join(from), self.path.join(to));
        self.dir.disk.rename(&from, &to).map_err(|e| self.dir.write_failed("rename", &from, e))
    }

    /// Removes the segments that a cleaned segment replaces. The journal gives the end of the range. In a directory
    /// that Kafka wrote, the cleaned segment's last offset does.
    fn remove_replaced(&self, base_offset: i64) -> Result<(), LogError> {
        let journaled =
            self.prior.journal_entries.iter().rev().find(|entry| entry.kind == JournalEntryKind::Clean);
        let end_offset = match journaled.filter(|entry| base_offset < entry.offset) {
            Some(entry) => entry.offset,
            None => self.end_of_swapped(base_offset)?,
        };
        let entries = self.dir.disk.read_dir(&self.path);
        for entry in entries.map_err(|source| LogError::io("list", &self.path, source))? {
            let Some((offset, extension)) = names::parse_file(&entry.name) else { continue };
            let replaced = [names::LOG, names::INDEX, names::TIME_INDEX, names::TXN_INDEX];
            if base_offset <= offset && offset < end_offset && replaced.contains(&extension) {
                self.remove(&entry.name)?;
            }
        }
        Ok(())
    }

    /// The offset after the last batch of a `.swap` segment.
    fn end_of_swapped(&self, base_offset: i64) -> Result<i64, LogError> {
        let path = self.path.join(format!("{}{}", names::file(base_offset, names::LOG), names::SWAP));
        let io_failed = |source| LogError::io("read", &path, source);
        let file = self.dir.open(&path, OpenMode::Read).map_err(io_failed)?;
        let mut walker = BatchWalker::headers(&*file, 0, file.len_bytes().map_err(io_failed)?);
        let mut end_offset = base_offset.saturating_add(1);
        while let Ok(Some(found)) = walker.next_header() {
            end_offset = end_offset.max(found.last_offset().saturating_add(1));
        }
        Ok(end_offset)
    }

    /// Removes segments, given in ascending order, starting with the last. If the power fails in between, the remaining
    /// log has no hole and keeps its start offset.
    pub(super) fn remove_segments(&mut self, base_offsets: &[i64]) -> Result<(), LogError> {
        for &base_offset in base_offsets.iter().rev() {
            self.remove_segment_files(base_offset)?;
        }
        if base_offsets.is_empty() { Ok(()) } else { self.sync_partition_dir() }
    }

    /// Syncs the partition directory, so that a power loss cannot bring removed files back after new appends.
    pub(super) fn sync_partition_dir(&self) -> Result<(), LogError> {
        let synced = self.dir.disk.sync_dir(&self.path);
        synced.map_err(|source| self.dir.sync_failed(&self.path, source))
    }

    fn remove_segment_files(&mut self, base_offset: i64) -> Result<(), LogError> {
        for extension in [names::INDEX, names::TIME_INDEX, names::TXN_INDEX, names::LOG] {
            self.remove_file(base_offset, extension)?;
        }
        Ok(())
    }

    pub(super) fn remove_file(&mut self, offset: i64, extension: &str) -> Result<(), LogError> {
        let path = self.dir.file_path(&self.partition, offset, extension);
        self.files.remove(&(offset, extension.to_owned()));
        let removed = self.dir.disk.remove_file_if_exists(&path);
        removed.map_err(|source| self.dir.write_failed("remove", &path, source))
    }

    /// Removes index files whose segment is missing.
    pub(super) fn remove_orphans(&mut self, segments: &[Segment]) -> Result<(), LogError> {
        let orphans: Vec<(i64, String)> = self
            .files
            .keys()
            .filter(|(offset, _)| segments.binary_search_by_key(offset, |s| s.base_offset).is_err())
            .filter(|(_, extension)| {
                [names::INDEX, names::TIME_INDEX, names::TXN_INDEX].contains(&&**extension)
            })
            .cloned()
            .collect();
        for (offset, extension) in orphans {
            self.warn(offset, &extension, "removing an index file that has no segment");
            if extension == names::TXN_INDEX {
                self.remember_aborts(offset);
            }
            self.remove_file(offset, &extension)?;
        }
        Ok(())
    }
}
