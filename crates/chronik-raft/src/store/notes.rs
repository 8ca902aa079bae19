//! What a directory notes beside its log, in a small file each: builds that do not know one pass it over.

use std::collections::BTreeSet;

use chronik_types::DiskId;

use super::recovery::RECOVERY;
use super::{LogStore, StoreError};

/// Holds what a node that has lost metadata must have before it votes.
pub(super) const REJOINING: &str = "rejoining";
/// Holds the directory's own id.
const DISK_ID: &str = "disk-id";

/// Stands for an entry that nobody has named yet.
pub(crate) const NO_END_KNOWN: u64 = u64::MAX;

/// Whether a note has this name.
pub(super) fn is_name(name: &str) -> bool {
    [REJOINING, DISK_ID, RECOVERY].contains(&name)
}

impl LogStore {
    /// The id of this directory, by which a node that comes back with another disk is told from the one before.
    /// [`DiskId::UNKNOWN`] where it has none yet.
    pub(crate) fn disk_id(&self) -> DiskId {
        self.disk_id
    }

    /// Gives the directory this id if it has none. A full disk takes it at a later start.
    pub(crate) fn give_disk_id(&mut self, new: DiskId) -> Result<(), StoreError> {
        let path = self.dir.join(DISK_ID);
        let known = match self.disk.read_file(&path) {
            // One that cannot be read is as good as none.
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

    /// Up to where this node lacks entries that others count on its having; [`NO_END_KNOWN`] until the leader has said it.
    pub(crate) fn rejoining_up_to(&self) -> Option<u64> {
        self.rejoining_up_to
    }

    /// Whether that is not on the disk yet.
    pub(crate) fn is_rejoining_unwritten(&self) -> bool {
        self.rejoining_unwritten
    }

    /// Notes that, durably. Where there is no room for it, it holds for this process.
    pub(crate) fn set_rejoining_up_to(&mut self, index: Option<u64>) -> Result<(), StoreError> {
        let path = self.dir.join(REJOINING);
        self.rejoining_up_to = index;
        self.rejoining_unwritten = true;
        let written = match index {
            Some(index) => self.disk.replace_file(&path, index.to_string().as_bytes()),
            None => self.disk.remove_file_if_there(&path).and_then(|()| self.disk.sync_dir(&self.dir)),
        };
        written.map_err(|source| StoreError::write(&path, source))?;
        self.rejoining_unwritten = false;
        Ok(())
    }

    pub(super) fn read_rejoining(&self, names: &BTreeSet<String>) -> Result<Option<u64>, StoreError> {
        if !names.contains(REJOINING) {
            return Ok(None);
        }
        let path = self.dir.join(REJOINING);
        let contents = self.disk.read_file(&path).map_err(|source| StoreError::io("read", &path, source))?;
        // The leader says it again where it cannot be read.
        let index = std::str::from_utf8(&contents).ok().and_then(|text| text.parse().ok());
        Ok(Some(index.unwrap_or(NO_END_KNOWN)))
    }
}
