//! Keeps the placement table in an append-only file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use chronik_disk::{Disk, OpenMode, SpaceReservation};
use chronik_types::TopicPartition;
use parking_lot::{Mutex, MutexGuard};

use super::{DirId, Entry, Table, lines};
use crate::dir::Shared;
use crate::{LogError, names};

/// The disk space reserved beyond the end of the file, so that other disks get new partitions while this one is full.
const RESERVED_BYTES: u64 = 512 << 10;
const RESERVE_STEP_BYTES: u64 = 64 << 10;
/// The file is rewritten once it exceeds this size per entry, which is about four lines, plus [`SLACK_BYTES`].
const ENTRY_BYTES_MAX: u64 = 600;
const SLACK_BYTES: u64 = 256 << 10;

/// The placement table and its file.
pub(crate) struct Placement {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    has_several_dirs: bool,
    /// Never held during I/O, and locked after all other locks.
    table: Mutex<Table>,
    /// Held while the file is written.
    writer: Mutex<Writer>,
    /// The error after which the file's contents are unknown.
    failure: OnceLock<LogError>,
}

struct Writer {
    /// Whether this process has synced the file and its name. Until then, it may end in a torn line.
    is_synced: bool,
    len_bytes: u64,
    reservation: SpaceReservation,
}

impl Writer {
    fn new() -> Self {
        Self {
            is_synced: false,
            len_bytes: 0,
            reservation: SpaceReservation::new(RESERVED_BYTES, RESERVE_STEP_BYTES),
        }
    }
}

impl Placement {
    /// Reads the file in `dir`, for a broker with `dir_count` log directories.
    pub(crate) fn open(disk: &Arc<dyn Disk>, dir: &Path, dir_count: usize) -> Result<Self, LogError> {
        let path = dir.join(names::PLACEMENT);
        let contents = match disk.read_file(&path) {
            Ok(contents) => contents,
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Vec::new()
            }
            Err(source) => return Err(LogError::io("read", &path, source)),
        };
        let (table, invalid_count) = Table::parse(&contents);
        let has_several_dirs = 1 < dir_count
            || !table.dirs().is_empty()
            || table.counts().keys().any(|id| *id != DirId::MISSING);
        if 0 < invalid_count {
            tracing::warn!(path = %path.display(), "ignoring {invalid_count} incomplete or corrupt lines; locating those partitions in the log directories");
        }
        Ok(Self {
            has_several_dirs,
            disk: Arc::clone(disk),
            dir: dir.to_owned(),
            table: Mutex::new(table),
            writer: Mutex::new(Writer::new()),
            failure: OnceLock::new(),
        })
    }

    /// See [`LogDirs::are_several`](crate::LogDirs::are_several).
    pub(crate) const fn has_several_dirs(&self) -> bool {
        self.has_several_dirs
    }

    /// Whether a new log's first record has to wait for [`Shared::sync_placement`].
    pub(crate) fn needs_sync(&self) -> bool {
        self.has_several_dirs || self.has_unwritten()
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    /// Makes all changes to the table durable, and then `commit`, the entry of a moved log. After a transient error,
    /// neither the file nor the table has `commit`.
    fn write(&self, commit: Option<(&TopicPartition, Entry)>) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.failure.get().cloned().map_or(Ok(()), Err)?;
        let (unwritten, whole, is_needed) = {
            let mut table = self.table();
            let is_long = ENTRY_BYTES_MAX * table.entries.len() as u64 + SLACK_BYTES < writer.len_bytes;
            let whole = (is_long && !table.unwritten.is_empty()).then(|| table.to_text());
            let is_needed = self.has_several_dirs || table.counts().contains_key(&DirId::MISSING);
            (std::mem::take(&mut table.unwritten), whole, is_needed)
        };
        if let Some(whole) = whole {
            // If this fails, either file may be in place, and the lines below complete both.
            drop(self.disk.replace_file(&self.dir.join(names::PLACEMENT), whole.as_bytes()));
            *writer = Writer::new();
        }
        let last = commit.map(|(partition, entry)| lines::of_entry(partition, Some(entry)));
        let text = [unwritten.as_str(), last.as_deref().unwrap_or_default()].concat();
        if text.is_empty() && (!is_needed || writer.is_synced || 0 < writer.len_bytes) {
            return Ok(());
        }
        let written = if is_needed { self.append(&mut writer, &text) } else { self.remove(&mut writer) };
        written.inspect_err(|error| {
            self.table().unwritten.insert_str(0, &unwritten);
            if !error.is_transient() {
                self.failure.get_or_init(|| error.clone());
            }
        })?;
        if let Some((partition, entry)) = commit {
            // A cancellation or redirection that came too late becomes the next move.
            let next = |old: Entry| Some(old.target.unwrap_or(old.dir)).filter(|id| *id != entry.dir);
            self.table().update(partition, |old| Entry { target: next(old), ..entry });
        }
        Ok(())
    }

    /// Removes the file, because earlier releases take it as a sign of several directories.
    fn remove(&self, writer: &mut Writer) -> Result<(), LogError> {
        *writer = Writer::new();
        let path = self.dir.join(names::PLACEMENT);
        let removed = self.disk.remove_file_if_exists(&path).and_then(|()| self.disk.sync_dir(&self.dir));
        removed.map_err(|source| LogError::io("remove", &path, source))
    }

    fn append(&self, writer: &mut Writer, text: &str) -> Result<(), LogError> {
        let path = self.dir.join(names::PLACEMENT);
        let failed = |source| LogError::io("write", &path, source);
        // Whatever the cause, it is unknown what the disk holds (LOG-3).
        let unknown = |source| LogError::Io { attempt: "sync", path: path.clone(), source: Arc::new(source) };
        let file = self.disk.open(&path, OpenMode::Create).map_err(failed)?;
        let len_bytes = file.len_bytes().map_err(failed)?;
        let is_torn = !writer.is_synced && 0 < len_bytes && !text.is_empty();
        let text = if is_torn { format!("\n{text}") } else { text.to_owned() };
        if let Err(source) = file.write_all_at(text.as_bytes(), len_bytes) {
            *writer = Writer::new();
            file.truncate(len_bytes).and_then(|()| file.sync_data()).map_err(unknown)?;
            return Err(failed(source));
        }
        writer.len_bytes = len_bytes + text.len() as u64;
        // Without the reservation, the file only grows as long as the disk has space.
        drop(writer.reservation.reserve_ahead(&*file, writer.len_bytes));
        file.sync_data().map_err(unknown)?;
        if !writer.is_synced {
            self.disk.sync_dir(&self.dir).map_err(unknown)?;
            writer.is_synced = !text.is_empty();
        }
        Ok(())
    }

    /// Whether the table has changes that no sync has taken yet.
    pub(crate) fn has_unwritten(&self) -> bool {
        !self.table().unwritten.is_empty()
    }
}

impl Shared {
    /// Makes the placement durable. See [`Placement::write`] for `commit`.
    pub(crate) fn sync_placement(&self, commit: Option<(&TopicPartition, Entry)>) -> Result<(), LogError> {
        let placement = &self.placement;
        let had_failed = placement.has_failed();
        placement.write(commit).inspect_err(|error| {
            if placement.has_failed() && !had_failed {
                tracing::error!(%error, "cannot record which log directories hold the partitions; repair the disk and restart the broker");
                self.notify_offline();
            }
        })
    }

    /// Changes the placement table.
    pub(crate) fn place(&self, change: impl FnOnce(&mut Table)) {
        change(&mut self.placement.table());
    }
}
