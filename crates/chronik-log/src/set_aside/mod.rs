//! Keeps records that a truncation removes although they may have been committed (REPL-6, ADR 95).
//!
//! Each segment becomes a file in the log directory itself, which Kafka and recovery ignore, and which outlives the
//! replica. A file is *pending* until `settle` has compared it with what the replica has fetched since. It is then
//! deleted, or kept for an operator.

mod file;
mod settle;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use chronik_disk::{DirEntry, Disk, DiskFile, OpenMode};
use chronik_types::{LeaderEpoch, Now, Offset, TopicId};
use parking_lot::Mutex;

use crate::dir::LogDir;
use crate::io_mutex::IoMutex;
use crate::segment::Segment;
use crate::{Log, LogError, LogManager, names};

pub use file::{SetAsideChunk, SetAsideFile, read_set_aside_batches};

/// The size of one read or write.
const CHUNK_BYTES: usize = 1 << 20;
/// In a log directory: the file that is being written.
const TEMPORARY: &str = "set-aside_new.tmp";

/// The set-aside files of all log directories.
#[derive(Default)]
pub(crate) struct SetAside {
    files: Mutex<BTreeMap<PathBuf, SetAsideFile>>,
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
    /// Durably sets the records at `offsets` aside, and only then calls `truncate`. That must remove the records from
    /// `offsets.start` on, and may remove earlier ones.
    pub fn set_aside<T>(
        &self,
        now: Now,
        offsets: Range<Offset>,
        truncate: impl FnOnce() -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let offsets = offsets.start.max(self.log_start_offset())..offsets.end.min(self.log_end_offset());
        if offsets.is_empty() {
            return truncate();
        }
        self.check_files(now);
        let _changing = self.dir.shared.set_aside.changing.lock();
        let segments_lock = self.segments_lock.lock();
        self.check_usable()?;
        let segments = self.view.lock().segments.clone();
        for segment in segments.iter().filter(|segment| 0 < segment.size_bytes) {
            let part =
                offsets.start.max(Offset(segment.base_offset))..offsets.end.min(Offset(segment.next_offset));
            if !part.is_empty() {
                let kept = self.set_segment_aside(segment, part);
                // A rename between two links of one file leaves both.
                drop(self.dir.disk.remove_file(&self.dir.path.join(TEMPORARY)));
                kept?;
            }
        }
        self.dir.sync_entries()?;
        drop(segments_lock);
        tracing::info!(
            "Keeping offsets {} to {} of {} until it is known whether the leader has their records",
            offsets.start,
            offsets.end.get() - 1,
            self.partition,
        );
        self.dir.shared.wake_dir_listener();
        truncate()
    }

    /// The first offset of the partition's pending files in this log's directory.
    pub(crate) fn first_pending_offset(&self) -> Option<Offset> {
        let key = (self.topic_id(), self.partition.partition);
        let files = Some(self.dir.shared.set_aside.files.lock()).filter(|files| !files.is_empty())?;
        let from = self.dir.path.join(SetAsideFile::name_prefix(key.0, key.1));
        let mut own =
            files.range(from..).map(|(_, file)| file).take_while(|it| (it.topic_id, it.partition) == key);
        own.find(|file| file.is_pending).map(|file| file.offsets.start)
    }

    fn set_segment_aside(&self, segment: &Segment, offsets: Range<Offset>) -> Result<(), LogError> {
        let (dir, path) = (&self.dir, self.file_path(segment.base_offset, names::LOG));
        let (topic_id, partition) = (self.topic_id(), self.partition.partition);
        let leader_epoch = self.epoch_before(offsets.end).unwrap_or(LeaderEpoch::NONE);
        // An interrupted truncation may have left a part of the segment.
        let has_them = |it: &SetAsideFile| {
            (it.topic_id, it.partition, it.leader_epoch) == (topic_id, partition, leader_epoch)
                && it.offsets.start == offsets.start
                && offsets.end <= it.offsets.end
                && it.log_dir == dir.path
                && dir.disk.exists(&it.path()).unwrap_or(false)
        };
        if dir.shared.set_aside.files().iter().any(has_them) {
            return Ok(());
        }
        let temporary = dir.path.join(TEMPORARY);
        let failed = |source| LogError::io("set aside the records of", &path, source);
        let mut contents = dir.open(&path, OpenMode::ReadWrite).map_err(failed)?;
        dir.disk.remove_file_if_exists(&temporary).map_err(failed)?;
        // The truncation may shorten a segment that starts earlier in place, and a link would shrink with it.
        let is_whole = segment.base_offset == offsets.start.get();
        if !is_whole || dir.disk.hard_link(&path, &temporary).is_err() {
            let found = self.find_truncation_point(&*contents, segment, offsets.start.get());
            let bytes = found.map_or(0, |(position, _)| position)..segment.size_bytes;
            let copied = dir.open(&temporary, OpenMode::CreateNew).map_err(failed)?;
            copy(&*contents, bytes, &*copied).map_err(failed)?;
            contents = copied;
        }
        contents.sync_data().map_err(|source| dir.sync_failed(&temporary, source))?;
        let file = SetAsideFile {
            log_dir: dir.path.clone(),
            topic_id,
            partition,
            leader_epoch,
            offsets,
            size_bytes: contents.len_bytes().map_err(failed)?,
            is_pending: true,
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
    fn sync_entries(&self) -> Result<(), LogError> {
        self.disk.sync_dir(&self.path).map_err(|source| self.sync_failed(&self.path, source))
    }
}

impl LogManager {
    /// The files with set-aside records. Does no IO.
    pub fn set_aside_files(&self) -> Vec<SetAsideFile> {
        self.shared.set_aside.files()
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

    /// Renames or deletes a file. The caller holds `changing`.
    fn replace_set_aside(&self, file: &SetAsideFile, new: Option<SetAsideFile>) -> Result<(), LogError> {
        let dir = self.dirs.open.iter().find(|dir| dir.path == file.log_dir).ok_or(LogError::Closed)?;
        dir.check_online()?;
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
