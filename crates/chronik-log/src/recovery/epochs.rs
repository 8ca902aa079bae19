//! Recovers the leader epochs from the checkpoint, the leader epoch file and the batches.
//!
//! The file has no checksum and is written without a sync, so after a power loss it can be arbitrarily old. It is
//! therefore used only for epochs that the checkpoint cannot know, and never to determine the log start offset.
//!
//! Its first epoch may start after the log does, either because a power loss brought back deleted records or because
//! the file lost its first entries. In both cases the missing epochs are read from the batches, and no record is
//! removed.

use chronik_disk::{DirEntry, OpenMode};

use super::{Offsets, Recovery};
use crate::epoch_cache::{EpochCache, EpochEntry};
use crate::scan::{BatchWalker, ScanError};
use crate::segment::Segment;
use crate::{LogError, names};

impl Recovery<'_> {
    pub(super) fn load_epochs(&mut self, entries: &[DirEntry], has_segments: bool) {
        let exists = entries.iter().any(|entry| entry.name == names::LEADER_EPOCH_CHECKPOINT);
        let path = self.path.join(names::LEADER_EPOCH_CHECKPOINT);
        if let Some(checkpoint) = &self.prior.checkpoint {
            self.epochs = checkpoint.epochs.clone();
            if self.was_truncated() {
                self.truncate_epochs();
            } else if !exists && !self.epochs.entries().is_empty() {
                tracing::warn!(path = %path.display(), "the leader epoch file is missing; restoring it from the checkpoint");
                self.epochs_changed = true;
            }
            return;
        }
        match self.epoch_file().cloned() {
            Some(epochs) => {
                self.epochs = epochs;
                // A full disk may have prevented rewriting the file after a truncation.
                self.truncate_epochs();
            }
            None if exists || has_segments => {
                tracing::warn!(path = %path.display(), "the leader epoch file is missing or corrupt; rebuilding it from the batches");
                self.epochs_changed = true;
            }
            None => {}
        }
    }

    /// Drops the epochs from the truncation offset on. Later batches are rescanned, which restores their epochs.
    /// Cleaned segments are not rescanned, so their epochs come from the file.
    fn truncate_epochs(&mut self) {
        if let Some(truncation_offset) = self.truncation_offset() {
            self.epochs.truncate_from_end(truncation_offset);
            if truncation_offset < self.cleaned_end() {
                self.add_later_epochs();
            }
        }
    }

    /// The leader epoch file, which is read on first use. Returns `None` if it is missing or corrupt.
    pub(super) fn epoch_file(&self) -> Option<&EpochCache> {
        let read = || {
            let contents = self.dir.disk.read_file(&self.path.join(names::LEADER_EPOCH_CHECKPOINT)).ok()?;
            EpochCache::from_file(std::str::from_utf8(&contents).ok()?)
        };
        self.epoch_file.get_or_init(read).as_ref()
    }

    /// Whether the next recovery would derive the same epochs from the unchanged file. That is the case if its only
    /// extra epochs are empty or belong to deleted records.
    pub(super) fn epoch_file_is_equivalent(&self, offsets: &Offsets) -> bool {
        self.epoch_file().cloned().is_some_and(|mut epochs| {
            epochs.truncate_from_end(offsets.log_end);
            epochs.truncate_from_start(offsets.log_start);
            epochs == self.epochs
        })
    }

    /// Whether the file has an epoch without records. Once an earlier epoch fills its offset, that would look like corruption.
    pub(super) fn epoch_file_is_ahead(&self, entries: &[DirEntry], log_end: i64) -> bool {
        // The size usually saves the read.
        let file = entries.iter().find(|entry| entry.name == names::LEADER_EPOCH_CHECKPOINT);
        file.is_some_and(|it| it.len_bytes != self.epochs.to_file().len() as u64)
            && self.epoch_file().and_then(EpochCache::latest).is_some_and(|it| log_end <= it.start_offset)
    }

    /// Adds all epochs from the file that follow the known ones, including those before the truncation offset. For
    /// example, with a checkpoint at 3 and a truncation to 6, an epoch may have started at 4.
    fn add_later_epochs(&mut self) {
        let Some(file) = self.epoch_file().cloned() else { return };
        let (latest, offset) = self.epochs.latest().map_or((-1, i64::MIN), |it| (it.epoch, it.start_offset));
        for entry in file.entries() {
            if offset <= entry.start_offset && latest < entry.epoch {
                self.epochs.assign(entry.epoch, entry.start_offset);
            }
        }
    }

    /// Adds the new epoch of a batch at `base_offset`. The file knows where epochs begin in a gap after `previous_end`. If it
    /// lacks this one, the whole gap counts toward it, as on a follower.
    pub(super) fn add_epoch(&mut self, epoch: i32, previous_end: i64, base_offset: i64) {
        let latest = self.epochs.latest().map_or(-1, |it| it.epoch);
        let file = (previous_end < base_offset).then(|| self.epoch_file()).flatten();
        if let Some(file) = file.filter(|it| it.epoch_for_offset(base_offset) == Some(epoch)).cloned() {
            for entry in file.entries().iter().filter(|it| latest < it.epoch && it.epoch <= epoch) {
                self.epochs.assign(entry.epoch, entry.start_offset.max(previous_end));
            }
        } else {
            self.epochs.assign(epoch, previous_end);
        }
        self.epochs_changed = true;
    }

    /// Reads the epochs of any batches before the first known epoch. Without them, a replica that diverges there could
    /// not be detected. Usually there are no such batches.
    pub(super) fn complete_epochs(&mut self, segments: &[Segment], log_start: i64) -> Result<(), LogError> {
        let known = self.epochs.entries().to_vec();
        let next = known.first().map_or(i64::MAX, |first| first.start_offset);
        let concerned =
            segments.iter().filter(|segment| segment.base_offset < next && segment.size_bytes > 0);
        if next <= log_start {
            return Ok(());
        }
        let mut found = Vec::new();
        for segment in concerned {
            let path = self.dir.file_path(&self.partition, segment.base_offset, names::LOG);
            match self.find_epochs(segment, next, &mut found) {
                Ok(true) => {}
                Ok(false) => break,
                Err(ScanError::Io(source)) => return Err(LogError::io("read", &path, source)),
                // Leave the log unchanged. A read of this batch reports the corruption.
                Err(ScanError::Batch { position, error }) => {
                    tracing::warn!(path = %path.display(), position, %error, "cannot read leader epochs from the segment");
                    break;
                }
            }
        }
        // The CRC does not cover a batch's epoch. An epoch above the following ones is corrupt.
        let epoch_max = known.first().map_or(i32::MAX, |first| first.epoch);
        found.retain(|entry: &EpochEntry| entry.epoch <= epoch_max);
        if !found.is_empty() {
            tracing::warn!(path = %self.path.display(), "the first leader epoch starts after the log start offset; rebuilding earlier epochs from the batches");
            self.epochs = EpochCache::from_entries(found.into_iter().chain(known));
            self.epochs_changed = true;
        }
        Ok(())
    }

    /// Adds the epochs of a segment's batches before `end_offset`. Returns false to stop the search at batches that
    /// predate leader epochs.
    fn find_epochs(
        &self,
        segment: &Segment,
        end_offset: i64,
        found: &mut Vec<EpochEntry>,
    ) -> Result<bool, ScanError> {
        let path = self.dir.file_path(&self.partition, segment.base_offset, names::LOG);
        let file = self.dir.open(&path, OpenMode::Read)?;
        let mut headers = BatchWalker::headers(&*file, 0, segment.size_bytes);
        let mut next_offset = segment.base_offset;
        loop {
            let latest = found.last().map_or(-1, |entry| entry.epoch);
            headers.expect(next_offset, latest);
            let Some(batch) = headers.next_header()? else { return Ok(true) };
            let start_offset = batch.header.base_offset.get();
            if end_offset <= start_offset {
                return Ok(true);
            }
            let epoch = batch.header.partition_leader_epoch.get();
            if epoch < 0 {
                return Ok(false);
            }
            if latest < epoch {
                // As on a follower, a gap before the batch may have belonged to this epoch.
                found.push(EpochEntry { epoch, start_offset: next_offset.min(start_offset) });
            }
            next_offset = batch.last_offset().saturating_add(1);
        }
    }
}
