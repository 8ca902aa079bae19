//! Small state files next to the log. Builds that do not know one of them ignore it.

use std::collections::BTreeSet;

use chronik_types::DiskId;

use super::recovery::RECOVERY;
use super::{LogStore, StoreError};

/// Exists while a node with lost metadata may not vote. Release 0.6.0 reads the rejoin index from it.
pub(super) const REJOINING: &str = "rejoining";
/// Holds the directory's own id.
const DISK_ID: &str = "disk-id";

/// The rejoin index before a leader has supplied one.
pub(crate) const REJOIN_INDEX_UNKNOWN: u64 = u64::MAX;

/// Whether this is the name of a state file.
pub(super) fn is_name(name: &str) -> bool {
    [REJOINING, DISK_ID, RECOVERY].contains(&name)
}

impl LogStore {
    /// The id of this directory, which distinguishes a node's replacement disk from its old one. [`DiskId::UNKNOWN`] if
    /// it has none yet.
    pub(crate) fn disk_id(&self) -> DiskId {
        self.disk_id
    }

    /// Loads the directory's id, or assigns `new` if it has none. If the disk is full, a later start assigns one.
    pub(crate) fn load_or_assign_disk_id(&mut self, new: DiskId) -> Result<(), StoreError> {
        let path = self.dir.join(DISK_ID);
        let known = match self.disk.read_file(&path) {
            // Treat an unparsable id as missing.
            Ok(contents) => std::str::from_utf8(&contents).ok().and_then(DiskId::parse),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(source) => return Err(StoreError::io("read", &path, source)),
        };
        if let Some(known) = known {
            self.disk_id = known;
            return Ok(());
        }
        let written = self.disk.replace_file(&path, new.to_string().as_bytes());
        match written.map_err(|source| StoreError::write(&path, source)) {
            Ok(()) => self.disk_id = new,
            Err(StoreError::NoSpace { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// The index that this node must reach before it votes, if it is rejoining; [`REJOIN_INDEX_UNKNOWN`] until the
    /// leader has supplied it.
    pub(crate) fn rejoining_up_to(&self) -> Option<u64> {
        self.rejoining_up_to
    }

    /// Whether the rejoin file has yet to be written.
    pub(crate) fn is_rejoining_unwritten(&self) -> bool {
        self.rejoining_unwritten
    }

    /// Sets the rejoin index, and persists whether there is one. If the disk is full, it still applies to this process.
    pub(crate) fn set_rejoining_up_to(&mut self, index: Option<u64>) -> Result<(), StoreError> {
        let path = self.dir.join(REJOINING);
        let was_rejoining = std::mem::replace(&mut self.rejoining_up_to, index).is_some();
        if was_rejoining && index.is_some() && !self.rejoining_unwritten {
            return Ok(());
        }
        self.rejoining_unwritten = true;
        let written = match index {
            Some(_) => self.disk.replace_file(&path, REJOIN_INDEX_UNKNOWN.to_string().as_bytes()),
            None => self.disk.remove_file_if_exists(&path).and_then(|()| self.disk.sync_dir(&self.dir)),
        };
        written.map_err(|source| StoreError::write(&path, source))?;
        self.rejoining_unwritten = false;
        Ok(())
    }
}

/// The rejoin index at a start. No checksum covers the file, so the leader supplies the index to each process.
pub(super) fn rejoin_index(names: &BTreeSet<String>) -> Option<u64> {
    names.contains(REJOINING).then_some(REJOIN_INDEX_UNKNOWN)
}
