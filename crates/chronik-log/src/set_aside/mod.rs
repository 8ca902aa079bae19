//! Keeps the records that a replica drops, until it is known whether they are lost (REPL-6, ADR 95).
//!
//! Each segment becomes a file in the log directory itself, which Kafka and recovery ignore, and which outlives the
//! replica. A file is *pending* until `settle` deletes it, or keeps its lost records for an operator.

mod dirs;
mod file;
mod settle;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use chronik_disk::{DirEntry, Disk, DiskFile, OpenMode};
use chronik_types::{LeaderEpoch, Now, Offset, PartitionIndex, TopicId};
use parking_lot::Mutex;

use crate::dir::LogDir;
use crate::io_mutex::IoMutex;
use crate::segment::Segment;
use crate::{Log, LogError, LogManager, names};

pub use dirs::StrayDir;
pub use file::{Evidence, SetAsideChunk, SetAsideFile, read_set_aside_batches};
pub use settle::Absence;

/// The size of one read or write.
const CHUNK_BYTES: usize = 1 << 20;
/// In a log directory: the file that is being written.
const TEMPORARY: &str = "set-aside_new.tmp";

/// How a file gets its name among the set-aside ones.
#[derive(Clone, Copy)]
pub(crate) enum Keep {
    Link,
    Rename,
}

/// The records that a log is about to drop.
#[derive(Clone, Debug)]
pub struct Dropped {
    /// The log drops all records from this offset on.
    pub from: Offset,
    /// Those of them to set aside.
    pub kept: Range<Offset>,
    /// See [`SetAsideFile::evidence`].
    pub evidence: Option<Evidence>,
    /// Whether to copy a segment that cannot be linked, instead of failing.
    pub may_copy: bool,
}

/// The set-aside files of all log directories.
#[derive(Default)]
pub(crate) struct SetAside {
    files: Mutex<BTreeMap<PathBuf, SetAsideFile>>,
    /// The stray directories, and whether this process has examined each.
    strays: Mutex<BTreeMap<PathBuf, bool>>,
    /// Held while a file changes, and until the truncation that follows its creation ends. Taken before a log's locks.
    changing: IoMutex<()>,
}

impl SetAside {
    /// Finds the files among the entries of a log directory.
    pub(crate) fn load(&self, disk: &dyn Disk, log_dir: &Path, entries: &[DirEntry]) {
        if entries.iter().any(|entry| entry.name == TEMPORARY) {
            // Its next use tries again.
            drop(disk.remove_file(&log_dir.join(TEMPORARY)));
        }
        let found = entries.iter().filter_map(|entry| SetAsideFile::parse(log_dir, entry));
        self.files.lock().extend(found.map(|file| (file.path(), file)));
        for entry in entries.iter().filter(|entry| entry.is_dir && entry.name.ends_with(names::STRAY_DIR)) {
            self.add_stray(log_dir.join(&entry.name));
        }
    }

    /// The files of one partition in a log directory, by their first offsets.
    fn files_of(&self, log_dir: &Path, key: (TopicId, PartitionIndex)) -> Vec<SetAsideFile> {
        let Some(files) = Some(self.files.lock()).filter(|files| !files.is_empty()) else {
            return Vec::new();
        };
        let own = files.range(log_dir.join(SetAsideFile::name_prefix(key.0, key.1))..).map(|(_, file)| file);
        own.take_while(|it| (it.topic_id, it.partition) == key && it.log_dir == log_dir).cloned().collect()
    }

    pub(crate) fn files(&self) -> Vec<SetAsideFile> {
        self.files.lock().values().cloned().collect()
    }

    /// Whether a deleted segment of this size may be another name of a set-aside file.
    pub(crate) fn may_link_to(&self, size_bytes: u64) -> bool {
        self.files.lock().values().any(|file| file.size_bytes == size_bytes)
    }
}

impl Log {
    /// Durably sets records aside, and only then calls `remove`, which drops them.
    pub fn set_aside<T>(
        &self,
        now: Now,
        dropped: &Dropped,
        remove: impl FnOnce() -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let kept = &dropped.kept;
        let offsets = kept.start.max(self.log_start_offset())..kept.end.min(self.log_end_offset());
        if offsets.is_empty() {
            return remove();
        }
        self.check_files(now);
        let _changing = self.dir.shared.set_aside.changing.lock();
        let segments_lock = self.segments_lock.lock();
        self.check_usable()?;
        let segments = self.view.lock().segments.clone();
        let existing = self.set_aside_files();
        for segment in segments.iter().filter(|segment| 0 < segment.size_bytes) {
            let part =
                offsets.start.max(Offset(segment.base_offset))..offsets.end.min(Offset(segment.next_offset));
            let leader_epoch = self.epoch_before(part.end).unwrap_or(LeaderEpoch::NONE);
            // An interrupted truncation may have left a part of the segment.
            let has_them = |it: &SetAsideFile| {
                (it.leader_epoch, it.offsets.start) == (leader_epoch, part.start)
                    && part.end <= it.offsets.end
                    && self.dir.disk.exists(&it.path()).unwrap_or(false)
            };
            if !part.is_empty() && !existing.iter().any(has_them) {
                let kept = self.set_segment_aside(segment, part, leader_epoch, dropped);
                // A rename between two links of one file leaves both.
                drop(self.dir.disk.remove_file(&self.dir.path.join(TEMPORARY)));
                kept?;
            }
        }
        self.dir.sync_entries()?;
        drop(segments_lock);
        tracing::debug!(
            "Keeping offsets {} to {} of {} until it is known whether their records are lost",
            offsets.start,
            offsets.end.get() - 1,
            self.partition,
        );
        self.dir.shared.wake_dir_listener();
        remove()
    }

    fn set_aside_files(&self) -> Vec<SetAsideFile> {
        self.dir.shared.set_aside.files_of(&self.dir.path, (self.topic_id(), self.partition.partition))
    }

    /// The first offset of the partition's pending files in this log's directory.
    pub fn first_pending_offset(&self) -> Option<Offset> {
        self.set_aside_files().into_iter().find(|file| file.is_pending).map(|file| file.offsets.start)
    }

    fn set_segment_aside(
        &self,
        segment: &Segment,
        offsets: Range<Offset>,
        leader_epoch: LeaderEpoch,
        dropped: &Dropped,
    ) -> Result<(), LogError> {
        let (dir, path) = (&self.dir, self.file_path(segment.base_offset, names::LOG));
        let temporary = dir.path.join(TEMPORARY);
        let failed = |source| LogError::io("set aside the records of", &path, source);
        let mut contents = dir.open(&path, OpenMode::ReadWrite).map_err(failed)?;
        dir.disk.remove_file_if_exists(&temporary).map_err(failed)?;
        // A truncation shortens a segment that starts earlier in place, and a link would shrink with it.
        let is_whole = dropped.from <= self.log_start_offset().max(Offset(segment.base_offset));
        let is_linked = match is_whole.then(|| dir.disk.hard_link(&path, &temporary)) {
            Some(Err(source)) if !dropped.may_copy => return Err(failed(source)),
            linked => linked.is_some_and(|it| it.is_ok()),
        };
        if !is_linked {
            let found = self.find_truncation_point(&*contents, segment, offsets.start.get());
            let bytes = found.map_or(0, |(position, _)| position)..segment.size_bytes;
            let copied = dir.open(&temporary, OpenMode::CreateNew).map_err(failed)?;
            copy(&*contents, bytes, &*copied).map_err(failed)?;
            contents = copied;
        }
        if !is_linked || self.recovery_point().get() < segment.next_offset {
            contents.sync_data().map_err(|source| dir.sync_failed(&temporary, source))?;
        }
        let file = SetAsideFile {
            log_dir: dir.path.clone(),
            topic_id: self.topic_id(),
            partition: self.partition.partition,
            leader_epoch,
            offsets,
            size_bytes: contents.len_bytes().map_err(failed)?,
            is_pending: true,
            evidence: dropped.evidence,
        };
        dir.disk.rename(&temporary, &file.path()).map_err(failed)?;
        dir.shared.set_aside.files.lock().insert(file.path(), file);
        Ok(())
    }
}

fn copy(from: &dyn DiskFile, bytes: Range<u64>, to: &dyn DiskFile) -> io::Result<()> {
    for position in bytes.clone().step_by(CHUNK_BYTES) {
        let mut buffer =
            vec![0; usize::try_from(bytes.end - position).unwrap_or(usize::MAX).min(CHUNK_BYTES)];
        if from.read_at(&mut buffer, position)? < buffer.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        to.write_all_at(&buffer, position - bytes.start)?;
    }
    Ok(())
}

impl LogDir {
    /// Adds a set-aside file as a name of `source`. The caller holds `changing`, and syncs the directory.
    fn add_set_aside(&self, source: &Path, file: SetAsideFile, keep: Keep) -> Result<(), LogError> {
        let path = file.path();
        if !self.disk.exists(&path).unwrap_or(false) {
            let kept = match keep {
                Keep::Link => self.disk.hard_link(source, &path),
                Keep::Rename => self.disk.rename(source, &path),
            };
            kept.map_err(|it| LogError::io("set aside the records of", source, it))?;
        }
        self.shared.set_aside.files.lock().insert(path, file);
        Ok(())
    }

    fn sync_entries(&self) -> Result<(), LogError> {
        self.disk.sync_dir(&self.path).map_err(|source| self.sync_failed(&self.path, source))
    }
}

impl LogManager {
    /// The files with set-aside records. Does no IO.
    pub fn set_aside_files(&self) -> Vec<SetAsideFile> {
        self.shared.set_aside.files()
    }

    /// Whether a file is pending, or a stray directory is not examined yet. Does no IO.
    pub fn has_unsettled_set_aside(&self) -> bool {
        let set_aside = &self.shared.set_aside;
        let has_pending = set_aside.files.lock().values().any(|file| file.is_pending);
        has_pending || set_aside.strays.lock().values().any(|is_examined| !is_examined)
    }

    /// The file with set-aside records that has this [path](SetAsideFile::path). Does no IO.
    pub fn set_aside_file(&self, path: &Path) -> Option<SetAsideFile> {
        self.shared.set_aside.files.lock().get(path).cloned()
    }

    /// Reads the part of a file that starts at `position`.
    pub fn read_set_aside(&self, file: &SetAsideFile, position: u64) -> Result<SetAsideChunk, LogError> {
        let read = file.read(&*self.disk, position, CHUNK_BYTES as u64);
        read.map_err(|source| LogError::io("read", &file.path(), source))
    }

    /// Durably deletes a file.
    pub fn discard_set_aside(&self, file: &SetAsideFile) -> Result<(), LogError> {
        let _changing = self.shared.set_aside.changing.lock();
        // A pending file may have been settled, and so renamed.
        if self.set_aside_file(&file.path()).is_none() {
            return Err(LogError::io("remove", &file.path(), io::ErrorKind::NotFound.into()));
        }
        self.replace_set_aside(file, None)
    }

    /// Deletes the files of a deleted topic, whose logs are closed.
    pub fn discard_set_aside_of(&self, topic_id: TopicId) {
        let _changing = self.shared.set_aside.changing.lock();
        for file in self.set_aside_files().iter().filter(|file| file.topic_id == topic_id) {
            if let Err(error) = self.replace_set_aside(file, None) {
                tracing::warn!(
                    "Cannot delete set-aside records of a deleted topic: {error}. Use `chronik set-aside discard`"
                );
            }
        }
    }

    fn online_dir(&self, path: &Path) -> Result<&LogDir, LogError> {
        let dir = self.dirs.open.iter().find(|dir| dir.path == path).ok_or(LogError::Closed)?;
        dir.check_online().map(|()| &**dir)
    }

    /// Renames or deletes a file. The caller holds `changing`.
    fn replace_set_aside(&self, file: &SetAsideFile, new: Option<SetAsideFile>) -> Result<(), LogError> {
        let dir = self.online_dir(&file.log_dir)?;
        let path = file.path();
        match &new {
            Some(new) => {
                dir.disk.rename(&path, &new.path()).map_err(|it| LogError::io("rename", &path, it))?;
            }
            None => dir.disk.remove_file_if_exists(&path).map_err(|it| LogError::io("remove", &path, it))?,
        }
        let mut files = self.shared.set_aside.files.lock();
        files.remove(&path);
        files.extend(new.map(|new| (new.path(), new)));
        drop(files);
        dir.sync_entries()
    }
}
