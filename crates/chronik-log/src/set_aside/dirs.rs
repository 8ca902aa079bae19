//! Sets aside the segments that belong to no log: those that recovery drops, and those of stray or unreadable directories.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use chronik_disk::{DirEntry, DiskFile, OpenMode};
use chronik_protocol::records::BatchHeader;
use chronik_types::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};

use super::{Evidence, Keep, SetAside, SetAsideFile, TEMPORARY, copy};
use crate::dir::LogDir;
use crate::scan::{BatchWalker, ScanError};
use crate::segment::Segment;
use crate::{LogError, LogManager, names, partition_metadata};

/// In a stray directory: shows that its segments were set aside, so that discarded records do not return.
const EXAMINED: &str = "set-aside";

/// A directory with records that belongs to no replica. Only an operator deletes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrayDir {
    /// The directory.
    pub path: PathBuf,
    /// The partition in its name.
    pub partition: TopicPartition,
    /// The size of its segments.
    pub size_bytes: u64,
}

impl SetAside {
    pub(crate) fn add_stray(&self, path: PathBuf) {
        self.strays.lock().insert(path, false);
    }
}

/// The partition that a stray directory is named after. A very long topic name has displaced the index.
fn partition_of(path: &Path) -> Option<TopicPartition> {
    let (name, _) = path.file_name()?.to_str()?.rsplit_once('.')?;
    Some(names::parse_partition_dir(name).unwrap_or_else(|| TopicPartition::new(name, -1)))
}

/// The base offset of a segment that has records.
fn segment_of(entry: &DirEntry) -> Option<i64> {
    let (base_offset, extension) = names::parse_file(&entry.name)?;
    (extension == names::LOG && 0 < entry.len_bytes).then_some(base_offset)
}

impl LogManager {
    /// Whether [`stray_dirs`](Self::stray_dirs) may find any. Does no IO.
    pub fn may_have_stray_dirs(&self) -> bool {
        let has_renamed = !self.shared.set_aside.strays.lock().is_empty();
        has_renamed || self.logs().iter().any(|log| log.is_unclaimed())
    }

    /// The stray directories that have records, and the logs of unknown topics. Reads the disk.
    pub fn stray_dirs(&self) -> Vec<StrayDir> {
        let paths: Vec<_> = self.shared.set_aside.strays.lock().keys().cloned().collect();
        let renamed = paths.into_iter().filter_map(|path| {
            let entries = self.disk.read_dir(&path).ok()?;
            let sizes = entries.iter().filter(|it| segment_of(it).is_some()).map(|it| it.len_bytes);
            Some(StrayDir {
                partition: partition_of(&path)?,
                size_bytes: sizes.fold(0, u64::saturating_add),
                path,
            })
        });
        let logs = self.logs().into_iter();
        let unclaimed = logs
            .filter(|log| log.is_unclaimed() && self.disk.exists(&log.path()).unwrap_or(true))
            .map(|log| StrayDir {
                path: log.path(),
                partition: log.partition.clone(),
                size_bytes: log.size_bytes(),
            });
        renamed.chain(unclaimed).filter(|dir| 0 < dir.size_bytes).collect()
    }

    /// Sets the segments of each new stray directory aside as well, so that their lost records are found. `accepts` gets
    /// its partition and topic id, if it has one, and returns the topic id to use.
    pub fn examine_stray_dirs(&self, accepts: impl Fn(&TopicPartition, Option<TopicId>) -> Option<TopicId>) {
        let strays = self.shared.set_aside.strays.lock().clone();
        for (path, _) in strays.into_iter().filter(|(_, is_examined)| !is_examined) {
            let (marker, stored) =
                (path.join(EXAMINED), self.disk.read_file(&path.join(names::PARTITION_METADATA)));
            let stored = stored.ok().as_deref().and_then(partition_metadata::parse);
            if let Some(name) = partition_of(&path).filter(|_| !self.disk.exists(&marker).unwrap_or(false))
                && let Some(topic_id) = accepts(&name, stored)
                && let Err(error) =
                    self.set_dir_aside(&path, (topic_id, name.partition), LeaderEpoch::NONE).and_then(|()| {
                        self.disk
                            .replace_file(&marker, &[])
                            .map_err(|source| LogError::io("write", &marker, source))
                    })
            {
                tracing::warn!(
                    "Cannot search a stray directory for lost records; will retry at the next start: {error}"
                );
            }
            self.shared.set_aside.strays.lock().insert(path, true);
        }
    }

    /// Durably sets the segments of a replica aside that has no usable log, because it is about to be deleted.
    pub fn set_unopened_aside(
        &self,
        name: &TopicPartition,
        topic_id: TopicId,
        matched_in: LeaderEpoch,
    ) -> Result<(), LogError> {
        let path = self
            .get(name)
            .map(|log| log.path())
            .or_else(|| Some(self.dir_of_failed(name)?.partition_path(name)));
        path.map_or(Ok(()), |path| self.set_dir_aside(&path, (topic_id, name.partition), matched_in))
    }

    fn set_dir_aside(
        &self,
        path: &Path,
        key: (TopicId, PartitionIndex),
        matched_in: LeaderEpoch,
    ) -> Result<(), LogError> {
        let dir = self.online_dir(path.parent().unwrap_or(path))?;
        dir.set_segments_aside((path, i64::MIN), key, matched_in, Keep::Link)
    }
}

impl LogDir {
    /// Durably sets the bytes after the recovered part of a segment aside, if they have an intact batch.
    pub(crate) fn set_rest_aside(
        &self,
        (path, contents): (&Path, &dyn DiskFile),
        recovered: &Segment,
        len_bytes: u64,
        (topic_id, partition): (TopicId, PartitionIndex),
    ) -> Result<(), LogError> {
        let (start, position) = (Offset(recovered.next_offset), recovered.size_bytes);
        let failed = |source| LogError::io("set aside the records of", path, source);
        let mut walker = BatchWalker::headers(contents, position, len_bytes);
        let follows = |it: &BatchHeader| start <= it.base_offset;
        // The first batch is intact too if recovery only doubts a field that its checksum does not cover.
        let first = walker.next_valid(follows).map_err(failed)?;
        let intact = walker.search_after(position, follows).map_err(failed)?.or(first);
        let Some(intact) = intact else { return Ok(()) };
        let last = last_batch(contents, intact.position..len_bytes).map_err(failed)?.unwrap_or(intact.header);
        let (_changing, temporary) = (self.shared.set_aside.changing.lock(), self.path.join(TEMPORARY));
        let write = || {
            self.disk.remove_file_if_exists(&temporary)?;
            let copied = self.open(&temporary, OpenMode::CreateNew)?;
            copy(contents, position..len_bytes, &*copied).map(|()| copied)
        };
        let copied = write().map_err(|source| {
            drop(self.disk.remove_file(&temporary));
            self.write_failed("write", &temporary, source)
        })?;
        copied.sync_data().map_err(|source| self.sync_failed(&temporary, source))?;
        let leader_epoch = last.partition_leader_epoch;
        let file = SetAsideFile {
            log_dir: self.path.clone(),
            topic_id,
            partition,
            offsets: start..end_of(&last).max(end_of(&intact.header)),
            leader_epoch,
            size_bytes: len_bytes.saturating_sub(position),
            is_pending: true,
            evidence: Some(Evidence { committed_end: Offset::ZERO, matched_in: leader_epoch }),
        };
        self.add_set_aside(&temporary, file, Keep::Rename)?;
        self.sync_entries()
    }

    /// Durably sets the segments of a partition's directory aside, from a base offset on. It starts with the last.
    pub(crate) fn set_segments_aside(
        &self,
        (path, from): (&Path, i64),
        (topic_id, partition): (TopicId, PartitionIndex),
        matched_in: LeaderEpoch,
        keep: Keep,
    ) -> Result<(), LogError> {
        let failed = |source| LogError::io("set aside the records of", path, source);
        let mut segments = Vec::new();
        for entry in self.disk.read_dir(path).map_err(failed)? {
            let Some(base_offset) = segment_of(&entry).filter(|it| from <= *it) else { continue };
            let source = path.join(&entry.name);
            let contents = self.open(&source, OpenMode::ReadWrite).map_err(failed)?;
            contents.sync_data().map_err(|error| self.sync_failed(&source, error))?;
            let last = last_batch(&*contents, 0..entry.len_bytes).map_err(failed)?;
            segments.extend(last.map(|last| (source, entry.len_bytes, base_offset, last)));
        }
        segments.sort_by_key(|(_, _, base_offset, _)| *base_offset);
        let matched_in =
            segments.iter().map(|(.., last)| last.partition_leader_epoch).fold(matched_in, Ord::max);
        let _changing = self.shared.set_aside.changing.lock();
        for (source, size_bytes, base_offset, last) in segments.into_iter().rev() {
            let file = SetAsideFile {
                log_dir: self.path.clone(),
                topic_id,
                partition,
                offsets: Offset(base_offset)..end_of(&last),
                leader_epoch: last.partition_leader_epoch,
                size_bytes,
                is_pending: true,
                evidence: Some(Evidence { committed_end: Offset::ZERO, matched_in }),
            };
            if !file.offsets.is_empty() {
                self.add_set_aside(&source, file, keep)?;
            }
        }
        self.sync_entries()?;
        self.shared.wake_dir_listener();
        Ok(())
    }
}

fn end_of(batch: &BatchHeader) -> Offset {
    Offset(batch.last_offset().map_or(0, Offset::get).saturating_add(1))
}

/// The last batch of a segment whose header is readable.
fn last_batch(contents: &dyn DiskFile, bytes: Range<u64>) -> io::Result<Option<BatchHeader>> {
    let (mut walker, mut last) = (BatchWalker::headers(contents, bytes.start, bytes.end), None);
    loop {
        match walker.next_header() {
            Ok(Some(found)) => last = Some(found.header),
            Ok(None) => return Ok(last),
            Err(ScanError::Io(error)) => return Err(error),
            Err(ScanError::Batch { position, .. }) => {
                let follows = |it: &BatchHeader| {
                    last.and_then(|last: BatchHeader| last.last_offset()) < Some(it.base_offset)
                };
                let next = walker.search_after(position, follows)?;
                walker.seek(next.map_or(bytes.end, |it| it.position));
            }
        }
    }
}
