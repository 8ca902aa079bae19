//! Creates the directory of a new log.
//!
//! A new log is empty, so it can be read before its directory exists. A sync thread creates the directory, which keeps
//! that I/O away from network threads and shared locks. Every write to the directory first makes sure that it exists.

use crate::log::replace_unsynced;
use crate::{Log, LogError, names, partition_metadata};

impl Log {
    /// Whether the log's directory exists. Waits for a creation in progress, so the result is final for a closed log.
    pub(crate) fn is_created(&self) -> bool {
        *self.is_created.lock()
    }

    /// Creates the log's directory and writes its topic id, unless that was done. Syncs nothing.
    pub(crate) fn ensure_created(&self) -> Result<(), LogError> {
        let mut is_created = self.is_created.lock();
        if *is_created {
            return Ok(());
        }
        // The directory name of a closed log may belong to another log.
        self.check_usable()?;
        let (dir, path) = (&self.dir, self.path());
        let is_new = dir.disk.exists(&path).is_ok_and(|exists| !exists);
        dir.disk
            .create_dir_all(&path)
            .map_err(|source| dir.write_failed("create the directory", &path, source))?;
        let metadata = partition_metadata::format(self.topic_id());
        let written = replace_unsynced(dir, &path.join(names::PARTITION_METADATA), metadata.as_bytes());
        if is_new && matches!(written, Err(LogError::DiskFull { .. })) {
            // The deletion of a log that was never created would leave the directory behind.
            drop(dir.disk.remove_dir_all(&path));
        }
        written?;
        *is_created = true;
        self.mark_changed();
        // The checkpoint restores a topic id that a power loss has dropped, so it must be synced.
        dir.require_synced_checkpoint();
        Ok(())
    }
}
