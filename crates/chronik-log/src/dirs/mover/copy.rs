//! Copies the files of a log that is in use.
//!
//! The files of a segment only grow, unless the log is truncated, compacted or repaired. Then the copy starts over.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_disk::{DirEntry, OpenMode, overwrite};
use chronik_types::Now;

use super::STEP_BYTES_MAX;
use crate::dir::LogDir;
use crate::{CleaningPause, Log, LogError, holes, names, partition_metadata};

/// The extensions of the files that are copied.
const EXTENSIONS: [&str; 5] =
    [names::LOG, names::INDEX, names::TIME_INDEX, names::TXN_INDEX, names::SNAPSHOT];
/// The copy is synced after this many bytes, which bounds the dirty pages and the duration of a sync.
const SYNC_BYTES: u64 = 32 << 20;
/// After a round that has copied at most this much, the rest is copied while appends wait.
const LAST_ROUND_BYTES_MAX: u64 = 4 << 20;
/// The same happens after this many rounds in a row that were no shorter than the one before, if they were at most
/// [`SYNC_BYTES`]: producers write that much during each sync.
const STAGNANT_ROUNDS_MAX: u32 = 3;
/// The most that is copied while appends wait.
const LOCKED_BYTES_MAX: u64 = 2 * SYNC_BYTES;

pub(super) enum Progress {
    /// This many bytes were copied.
    Copied(u64),
    /// The copy is synced, and lacks little.
    NearlyComplete,
}

/// The copy of a log in another directory.
pub(super) struct LogCopy {
    pub(super) log: Arc<Log>,
    pub(super) target: Arc<LogDir>,
    pub(super) path: PathBuf,
    _pause: CleaningPause,
    files: Files,
}

/// The state of the copied files.
#[derive(Default)]
struct Files {
    /// The log's version when the copy began.
    version: Option<[u64; 3]>,
    /// The length of each.
    copied: BTreeMap<String, u64>,
    size_bytes: u64,
    /// The rest of this round: files, and the lengths that they had at its start.
    queue: VecDeque<(String, u64)>,
    /// The size of this round, once there is one.
    round_bytes: Option<u64>,
    stagnant_count: u32,
    unsynced: BTreeSet<String>,
    unsynced_bytes: u64,
}

impl LogCopy {
    pub(super) fn begin(log: Arc<Log>, target: Arc<LogDir>, now: Now) -> Result<Self, LogError> {
        target.check_online()?;
        let path = target.path.join(target.shared.unique_name(now, &log.partition, names::FUTURE_DIR));
        log.ensure_topic_id_durable()?;
        Ok(Self { _pause: log.pause_cleaning(), log, target, path, files: Files::default() })
    }

    /// The bytes of records copied so far.
    pub(super) const fn size_bytes(&self) -> u64 {
        self.files.size_bytes
    }

    pub(super) fn discard(self, now: Now) {
        self.target.removals.push_dir(now.monotonic, self.path);
        self.target.shared.wake_maintenance();
    }

    fn version(&self) -> Option<[u64; 3]> {
        let repair_count = self.target.shared.counters.repaired_batch_count.load(Ordering::Relaxed);
        let view = self.log.view.lock();
        view.swapping.is_none().then_some([view.file_generation, view.truncation_count, repair_count])
    }

    /// Copies up to `max_bytes`, or starts the next round.
    pub(super) fn step(&mut self, max_bytes: u64) -> Result<Progress, LogError> {
        let version = self.version();
        if self.files.version.is_none() || self.files.version != version {
            self.restart(version)?;
        }
        let Some((name, len_bytes)) = self.files.queue.front().cloned() else { return self.next_round() };
        let from = self.files.copied.get(&name).copied().unwrap_or(0);
        let bytes = self.copy(&name, len_bytes.min(from + max_bytes))?;
        if bytes == 0 || len_bytes <= from + bytes {
            self.files.queue.pop_front();
        }
        if SYNC_BYTES <= self.files.unsynced_bytes {
            self.sync()?;
        }
        Ok(Progress::Copied(bytes))
    }

    fn restart(&mut self, version: Option<[u64; 3]>) -> Result<(), LogError> {
        let (disk, path) = (&self.target.disk, &self.path);
        let emptied = if self.files.copied.is_empty() { Ok(()) } else { disk.remove_dir_all(path) };
        let created = emptied.and_then(|()| disk.create_dir_all(path));
        self.files = Files { version, ..Files::default() };
        created.map_err(|source| self.target.write_failed("create the directory", path, source))
    }

    fn next_round(&mut self) -> Result<Progress, LogError> {
        self.sync()?;
        let sizes: BTreeMap<i64, u64> =
            self.log.view.lock().segments.iter().map(|it| (it.base_offset, it.size_bytes)).collect();
        let active = sizes.last_key_value().map_or(0, |(base_offset, _)| *base_offset);
        let settled = |entry: DirEntry| {
            let (offset, extension) = names::parse_file(&entry.name)?;
            // A failed append may leave bytes beyond the size, which the next one overwrites.
            let len_bytes = if extension == names::LOG {
                *sizes.get(&offset)?
            } else {
                (offset < active).then_some(entry.len_bytes)?
            };
            let missing_bytes =
                len_bytes.checked_sub(self.files.copied.get(&entry.name).copied().unwrap_or(0))?;
            let is_due = 0 < missing_bytes || !self.files.copied.contains_key(&entry.name);
            is_due.then_some(((entry.name, len_bytes), missing_bytes))
        };
        let (queue, missing): (VecDeque<_>, Vec<u64>) = self.list()?.into_iter().filter_map(settled).unzip();
        let (files, round_bytes) = (&mut self.files, missing.iter().sum());
        let is_stagnant =
            files.round_bytes.is_some_and(|last| last <= round_bytes && round_bytes <= SYNC_BYTES);
        files.stagnant_count = if is_stagnant { files.stagnant_count + 1 } else { 0 };
        let is_short = files.round_bytes.is_some_and(|last| last.max(round_bytes) <= LAST_ROUND_BYTES_MAX);
        if round_bytes == 0 || is_short || STAGNANT_ROUNDS_MAX <= files.stagnant_count {
            return Ok(Progress::NearlyComplete);
        }
        (files.queue, files.round_bytes) = (queue, Some(round_bytes));
        Ok(Progress::Copied(0))
    }

    /// Copies and syncs all that is missing. Returns false if the copy is outdated or lacks too much. The caller
    /// holds the log's locks.
    pub(super) fn complete(&mut self) -> Result<bool, LogError> {
        if self.files.version.is_none() || self.files.version != self.version() {
            return Ok(false);
        }
        let listed = self.list()?;
        let missing = |it: &DirEntry| {
            it.len_bytes.saturating_sub(self.files.copied.get(&it.name).copied().unwrap_or(0))
        };
        // The wait for the locks may have been long.
        if LOCKED_BYTES_MAX < listed.iter().map(missing).sum() {
            return Ok(false);
        }
        let mut deleted: BTreeSet<String> = self.files.copied.keys().cloned().collect();
        for DirEntry { name, len_bytes, .. } in listed {
            deleted.remove(&name);
            while self.files.copied.get(&name) != Some(&len_bytes) {
                let from = self.files.copied.get(&name).copied().unwrap_or(0);
                let bytes = self.copy(&name, len_bytes.min(from + STEP_BYTES_MAX))?;
                if bytes == 0 && self.files.copied.get(&name) != Some(&len_bytes) {
                    let path = self.log.path().join(name);
                    return Err(LogError::io("read", &path, ErrorKind::UnexpectedEof.into()));
                }
            }
        }
        for path in deleted.iter().map(|name| self.path.join(name)) {
            self.target
                .disk
                .remove_file(&path)
                .map_err(|source| self.target.write_failed("remove", &path, source))?;
        }
        // These come from memory, because a full disk may have delayed their files.
        let epochs = Some(self.log.view.lock().epochs.clone()).filter(|epochs| !epochs.entries().is_empty());
        let small = [
            (names::PARTITION_METADATA, Some(partition_metadata::format(self.log.topic_id()))),
            (names::LEADER_EPOCH_CHECKPOINT, epochs.map(|epochs| epochs.to_file())),
            (
                names::HOLE,
                Some(self.log.holes()).filter(|all| !all.is_empty()).map(|all| holes::format(&all)),
            ),
        ];
        for (name, text) in small.into_iter().filter_map(|(name, text)| Some((name, text?))) {
            let path = self.path.join(name);
            let written =
                self.target.open(&path, OpenMode::Create).and_then(|file| overwrite(&*file, text.as_bytes()));
            written.map_err(|source| self.target.write_failed("write", &path, source))?;
            self.files.unsynced.insert(name.to_owned());
        }
        self.sync()?;
        self.target
            .disk
            .sync_dir(&self.path)
            .map_err(|source| self.target.sync_failed(&self.path, source))?;
        Ok(true)
    }

    /// The log's segment, index and snapshot files.
    fn list(&self) -> Result<Vec<DirEntry>, LogError> {
        let path = self.log.path();
        let listed = self.target.disk.read_dir(&path);
        // The log may have been deleted.
        self.log.check_usable()?;
        let mut entries = listed.map_err(|source| LogError::io("list", &path, source))?;
        entries
            .retain(|entry| names::parse_file(&entry.name).is_some_and(|(_, it)| EXTENSIONS.contains(&it)));
        Ok(entries)
    }

    /// Extends the copy of a file to `len_bytes`, and returns the bytes copied. Those are fewer if the file was deleted
    /// or truncated.
    fn copy(&mut self, name: &str, len_bytes: u64) -> Result<u64, LogError> {
        let (from, to) = (self.log.path().join(name), self.path.join(name));
        let position = self.files.copied.get(name).copied().unwrap_or(0);
        let mut buffer = vec![0; usize::try_from(len_bytes.saturating_sub(position)).unwrap_or(0)];
        let count = match self
            .log
            .dir
            .open(&from, OpenMode::Read)
            .and_then(|file| file.read_at(&mut buffer, position))
        {
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
            Err(source) => return Err(LogError::io("read", &from, source)),
        };
        buffer.truncate(count);
        let written =
            self.target.open(&to, OpenMode::Create).and_then(|file| file.write_all_at(&buffer, position));
        written.map_err(|source| self.target.write_failed("write", &to, source))?;
        let (files, bytes) = (&mut self.files, count as u64);
        files.copied.insert(name.to_owned(), position + bytes);
        files.unsynced.insert(name.to_owned());
        files.unsynced_bytes += bytes;
        files.size_bytes +=
            if names::parse_file(name).is_some_and(|(_, it)| it == names::LOG) { bytes } else { 0 };
        Ok(bytes)
    }

    fn sync(&mut self) -> Result<(), LogError> {
        self.files.unsynced_bytes = 0;
        for path in std::mem::take(&mut self.files.unsynced).iter().map(|name| self.path.join(name)) {
            let opened = self.target.open(&path, OpenMode::ReadWrite);
            let file = opened.map_err(|source| self.target.write_failed("open", &path, source))?;
            file.sync_data().map_err(|source| self.target.sync_failed(&path, source))?;
            // The copy must not displace what consumers read.
            file.evict_from_cache(0, file.len_bytes().unwrap_or(0));
        }
        Ok(())
    }
}
