//! Replaces a group of segments with their cleaned segment. A crash at any step leaves either the old segments or the
//! new one.
//!
//! | Step | Recovery after a crash at this step |
//! |---|---|
//! | 1. Write and sync the `.cleaned` files | removes them |
//! | 2. Journal the end offsets of the old segments and the new one | removes them |
//! | 3. Rename the indexes, then the data file, to `.swap` | removes them, or completes the swap if the data file was renamed |
//! | 4. Switch readers to the `.swap` files | completes the swap |
//! | 5. Rename the old files for deletion | completes the swap |
//! | 6. Give the indexes, then the data file, their final names | uses the new segment |
//! | 7. Journal the base offset of the new segment | expects the new segment |
//!
//! The directory is synced after each rename that a later one depends on. Only `segments_lock` is held during disk I/O,
//! so appends and reads do not wait.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::Ordering;

use chronik_types::Now;

use super::output::{EXTENSIONS, cleaned_path};
use crate::journal::JournalEntryKind;
use crate::log::{Log, View};
use crate::segment::Segment;
use crate::{LogError, names};

impl Log {
    /// Replaces `replaced` with `cleaned`, whose `.cleaned` files already exist. `end_offset` is the base offset of the
    /// next segment, and all data below it must be synced. Returns false and does nothing if the log was truncated
    /// since `truncation_count` was read, or no longer has these segments.
    pub(super) fn replace_segments(
        &self,
        now: Now,
        truncation_count: u64,
        replaced: &[Segment],
        cleaned: Segment,
        end_offset: i64,
    ) -> Result<bool, LogError> {
        let _segments_lock = self.segments_lock.lock();
        self.check_usable()?;
        if find(&self.view.lock(), truncation_count, replaced).is_none() {
            return Ok(false);
        }
        let base_offset = cleaned.base_offset;
        let announcement: Vec<_> =
            self.dir.swap_announcement(&(base_offset..cleaned.next_offset), end_offset).collect();
        self.write_journal_entries(&announcement)?;
        self.rename_to_swap(base_offset)?;
        // The swap is now committed: after a crash, recovery completes it.
        {
            let mut view = self.view.lock();
            let Some(at) = find(&view, truncation_count, replaced) else { return Err(LogError::Closed) };
            let before: u64 = replaced.iter().map(|segment| segment.size_bytes).sum();
            let after = cleaned.size_bytes;
            view.segments.splice(at..at + replaced.len(), [cleaned]);
            view.swapping = Some(base_offset);
            // Otherwise readers would keep seeing removed records in the tail ring until new batches displace them.
            if let Some(ring) = &mut view.ring {
                ring.evict_below(end_offset);
            }
            self.invalidate_cached_files(&mut view);
            self.size_bytes.fetch_sub(before, Ordering::Relaxed);
            self.size_bytes.fetch_add(after, Ordering::Relaxed);
        }
        self.retire_replaced(now, replaced)?;
        self.sync_partition_dir()?;
        self.rename_to_final(base_offset)?;
        self.view.lock().swapping = None;
        self.sync_partition_dir()?;
        let mut writer = self.writer.lock();
        for segment in replaced {
            writer.unsynced.remove(&segment.base_offset);
            if segment.base_offset != base_offset {
                writer.snapshots.remove(&segment.base_offset);
            }
        }
        drop(writer);
        self.mark_changed();
        match self.dir.write_journal_entry(
            &self.partition,
            self.topic_id(),
            JournalEntryKind::Cleaned,
            base_offset,
        ) {
            // Without this entry, recovery merely cannot detect a lost segment until the next checkpoint.
            Ok(_) | Err(LogError::DiskFull { .. }) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Journals a segment that its first cleaning has left unchanged, unless the checkpoint lists all of it.
    /// Recovery would otherwise take its loss for a gap that compaction has left.
    pub(super) fn journal_unchanged(&self, truncation_count: u64, segment: &Segment) -> Result<(), LogError> {
        let _segments_lock = self.segments_lock.lock();
        self.check_usable()?;
        let is_unlisted = {
            let (writer, view) = (self.writer.lock(), self.view.lock());
            find(&view, truncation_count, std::slice::from_ref(segment)).is_some()
                && !writer.checkpointed.lists(&view, segment.next_offset)
        };
        if !is_unlisted || segment.size_bytes == 0 {
            return Ok(());
        }
        self.ensure_topic_id_durable()?;
        self.mark_changed();
        let offsets = std::iter::once((segment.base_offset..segment.next_offset, segment.next_offset));
        match self.dir.journal_segments(&self.partition, self.topic_id(), offsets) {
            Ok(()) | Err(LogError::DiskFull { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Renames the `.cleaned` files to `.swap`, so that recovery completes the swap. The data file comes last, because
    /// its rename is the commit point.
    fn rename_to_swap(&self, base_offset: i64) -> Result<(), LogError> {
        for extension in EXTENSIONS {
            let from = cleaned_path(self, base_offset, extension);
            let to = names::with_suffix(&self.file_path(base_offset, extension), names::SWAP);
            // On a full disk the old segments stay, and the caller discards the renamed files.
            let renamed = rename_if_exists(self, extension, &from, &to);
            renamed.map_err(|source| self.dir.write_failed("rename", &from, source))?;
        }
        self.sync_partition_dir()
    }

    /// Renames the old files and schedules their removal. Readers that have one open can continue.
    fn retire_replaced(&self, now: Now, replaced: &[Segment]) -> Result<(), LogError> {
        let due = now.monotonic.plus_ms(self.config().file_delete_delay_ms);
        let first = replaced.first().map(|segment| segment.base_offset);
        for segment in replaced {
            let base_offset = segment.base_offset;
            // A snapshot belongs to a segment's base offset. The new segment has the first one's base offset, so keep
            // that snapshot.
            let snapshot = (Some(base_offset) != first).then_some(names::SNAPSHOT);
            let extensions = [names::TXN_INDEX, names::TIME_INDEX, names::INDEX, names::LOG];
            for extension in snapshot.into_iter().chain(extensions) {
                let path = self.file_path(base_offset, extension);
                // The new segment reuses the first one's name. If it is later lost, no `.deleted` file may suggest that
                // it was deleted on purpose.
                let suffix = if Some(base_offset) == first { names::REPLACED } else { names::DELETED };
                let retired = names::with_suffix(&path, suffix);
                match self.dir.disk.rename(&path, &retired) {
                    Ok(()) => self.dir.removals.push_file(due, retired),
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(self.dir.change_failed("rename", &path, error)),
                }
            }
        }
        Ok(())
    }

    /// Gives the new segment its final names. The data file comes last: until it is renamed, recovery redoes the whole
    /// swap.
    fn rename_to_final(&self, base_offset: i64) -> Result<(), LogError> {
        for extension in EXTENSIONS {
            let to = self.file_path(base_offset, extension);
            let from = names::with_suffix(&to, names::SWAP);
            let renamed = rename_if_exists(self, extension, &from, &to);
            renamed.map_err(|source| self.dir.change_failed("rename", &from, source))?;
        }
        Ok(())
    }
}

/// Renames a segment file. Only the transaction index may be missing.
fn rename_if_exists(log: &Log, extension: &str, from: &Path, to: &Path) -> io::Result<()> {
    match log.dir.disk.rename(from, to) {
        Err(error) if error.kind() == ErrorKind::NotFound && extension == names::TXN_INDEX => Ok(()),
        renamed => renamed,
    }
}

/// The index of `replaced` in the view, or `None` if those segments have changed.
fn find(view: &View, truncation_count: u64, replaced: &[Segment]) -> Option<usize> {
    let first = replaced.first()?;
    if view.truncation_count != truncation_count {
        return None;
    }
    let at = view.segments.binary_search_by_key(&first.base_offset, |segment| segment.base_offset).ok()?;
    let found = view.segments.get(at..at.checked_add(replaced.len())?)?;
    let same = found.iter().zip(replaced).all(|(now, then)| {
        (now.base_offset, now.next_offset, now.size_bytes)
            == (then.base_offset, then.next_offset, then.size_bytes)
    });
    // The active segment is never cleaned.
    (same && at + replaced.len() < view.segments.len()).then_some(at)
}
