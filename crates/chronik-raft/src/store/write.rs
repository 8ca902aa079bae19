//! One write to the log's files, which any thread can run. It borrows the open log file from the store until
//! [`LogStore::finish`], so there is at most one at a time.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use chronik_disk::Disk;
use raft::eraftpb::ConfState;

use super::snapshot_file::{self, SnapshotFile};
use super::wal::{self, Wal};
use super::{LogPosition, LogStore, StoreError};

/// The disk space that a snapshot and its log need beyond their contents: headers and partial blocks.
const SNAPSHOT_OVERHEAD_BYTES: u64 = 16 << 10;

/// A write that has not run yet.
pub(crate) struct Write {
    files: Files,
    change: Change,
}

/// A write that has run. If it succeeded, its data is durable.
pub(crate) struct Written {
    write: Write,
    outcome: Result<(), StoreError>,
}

/// The contents of a write.
pub(super) enum Change {
    /// A frame for the end of the log.
    Append(Bytes),
    /// New files.
    Replace(Box<Replacement>),
}

/// A snapshot and the log that follows it.
pub(super) struct Replacement {
    pub(super) snapshot: SnapshotFile,
    pub(super) conf_state: ConfState,
    pub(super) log: NewLog,
    /// Takes the place of `log` if that does not fit on the disk.
    pub(super) shorter_log: Option<NewLog>,
}

/// The contents of a new log file.
pub(super) struct NewLog {
    /// The index before its first entry.
    pub(super) base_index: u64,
    pub(super) first_frame: Bytes,
}

struct Files {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    wal: Option<Wal>,
    next_sequence: u64,
}

impl LogStore {
    pub(super) fn begin(&mut self, change: Change) -> Write {
        let (disk, dir) = (Arc::clone(&self.disk), self.dir.clone());
        Write { files: Files { disk, dir, wal: self.wal.take(), next_sequence: self.next_sequence }, change }
    }

    /// Takes the result of a write. Entries after `needed_after` stay in memory even if a snapshot has replaced them.
    ///
    /// After [`StoreError::NoSpace`] the files are unchanged, and the write can be repeated. After any other error the
    /// store must not be used.
    pub(crate) fn finish(&mut self, written: Written, needed_after: u64) -> Result<(), StoreError> {
        let Write { files, change } = written.write;
        self.wal_bytes = files.wal.as_ref().map_or(0, Wal::len_bytes);
        self.wal = files.wal;
        self.next_sequence = files.next_sequence;
        written.outcome?;
        self.cluster_id_unwritten = false;
        if let Change::Replace(replacement) = change {
            let Replacement { snapshot, conf_state, log, .. } = *replacement;
            self.snapshot = LogPosition { index: snapshot.index, term: snapshot.term };
            self.snapshot_in_file = true;
            self.snapshot_data = snapshot.data;
            self.snapshot_conf_state = conf_state;
            while self.base.index < log.base_index.min(needed_after)
                && let Some(entry) = self.entries.pop_front()
            {
                self.base = LogPosition { index: entry.index, term: entry.term };
            }
        }
        Ok(())
    }
}

impl Write {
    /// Writes and syncs. Blocks for as long as the disk does.
    pub(crate) fn run(mut self) -> Written {
        let outcome = match &mut self.change {
            Change::Append(frame) => self.files.append(frame),
            Change::Replace(new) => match (self.files.replace(new), new.shorter_log.take()) {
                (Err(StoreError::NoSpace { .. }), Some(shorter_log)) => {
                    new.log = shorter_log;
                    self.files.replace(new)
                }
                (outcome, _) => outcome,
            },
        };
        Written { write: self, outcome }
    }
}

impl Files {
    fn append(&mut self, frame: &[u8]) -> Result<(), StoreError> {
        if let Some(wal) = &mut self.wal {
            return wal.append(frame);
        }
        self.wal = Some(Wal::create(self.disk.as_ref(), &self.dir, self.next_sequence, frame)?);
        self.next_sequence = self.next_sequence.saturating_add(1);
        Ok(())
    }

    /// Writes the new files, and then removes the old ones.
    fn replace(&mut self, new: &Replacement) -> Result<(), StoreError> {
        let sequence = self.next_sequence;
        let mut created = self.create(new);
        let wanted_bytes = new.snapshot.data.len().saturating_add(new.log.first_frame.len()) as u64;
        let wanted_bytes = wanted_bytes.saturating_add(SNAPSHOT_OVERHEAD_BYTES);
        if let (Err(StoreError::NoSpace { .. }), Some(wal)) = (&created, &mut self.wal)
            && wanted_bytes <= wal.reserved_bytes()
        {
            // Use the space reserved for entries, since the snapshot replaces them.
            wal.release_space(wanted_bytes)?;
            created = self.create(new);
            if let (Err(_), Some(wal)) = (&created, &mut self.wal) {
                wal.reserve_space(0);
            }
        }
        let wal = self.wal.insert(created?);
        self.next_sequence = sequence.saturating_add(1);
        match self.disk.read_dir(&self.dir) {
            Ok(listed) => {
                let names = listed.into_iter().map(|entry| entry.name).collect();
                let snapshot_name = snapshot_file::name(new.snapshot.index, sequence);
                remove_leftovers(self.disk.as_ref(), &self.dir, &names, sequence, &snapshot_name);
            }
            Err(error) => {
                tracing::warn!(dir = %self.dir.display(), %error, "cannot list the metadata directory to remove obsolete files");
            }
        }
        // Reserve the space that the old log has freed.
        wal.reserve_space(0);
        Ok(())
    }

    /// Writes the snapshot, then the log that follows it.
    fn create(&self, new: &Replacement) -> Result<Wal, StoreError> {
        let path = snapshot_file::path(&self.dir, new.snapshot.index, self.next_sequence);
        new.snapshot.write(self.disk.as_ref(), &path)?;
        let created = Wal::create(self.disk.as_ref(), &self.dir, self.next_sequence, &new.log.first_frame);
        if let Err(StoreError::NoSpace { .. }) = created {
            // No log refers to the snapshot, and it takes up space.
            remove(self.disk.as_ref(), &path);
        }
        created
    }
}

/// Removes the files that the current log and snapshot have made obsolete. A file that cannot be removed is harmless,
/// and is retried later.
pub(super) fn remove_leftovers(
    disk: &dyn Disk,
    dir: &Path,
    names: &BTreeSet<String>,
    current_sequence: u64,
    snapshot_name: &str,
) {
    for name in names {
        let old_log = wal::sequence_of(name).is_some_and(|sequence| sequence < current_sequence);
        let old_snapshot = snapshot_file::is_name(name) && name != snapshot_name;
        let unfinished = Path::new(name).extension().is_some_and(|extension| extension == "tmp");
        if old_log || old_snapshot || unfinished {
            remove(disk, &dir.join(name));
        }
    }
}

fn remove(disk: &dyn Disk, path: &Path) {
    if let Err(error) = disk.remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "cannot remove an obsolete metadata log file");
    }
}
