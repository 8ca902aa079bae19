//! Writes the leader epoch file.
//!
//! After a failover, the first append to each of thousands of partitions adds an epoch. Replacing a file costs an inode
//! and, on ext4, a disk write. So a small file that only grows is overwritten with one write, which a process crash
//! cannot tear. A file that a power loss has torn does not match its entry count, and recovery rebuilds it.

use std::path::Path;

use chronik_disk::OpenMode;

use crate::epoch_cache::EpochCache;
use crate::log::replace_unsynced;
use crate::{Log, LogError, names};

/// The largest file that is overwritten: one sector.
const OVERWRITTEN_BYTES_MAX: usize = 512;

impl Log {
    /// Writes the leader epoch file without a sync. The caller holds `writer`.
    pub(crate) fn write_epoch_file(&self, epochs: &EpochCache) -> Result<(), LogError> {
        let path = self.path().join(names::LEADER_EPOCH_CHECKPOINT);
        let contents = epochs.to_file();
        // The batches of a compacted log do not show where each epoch began.
        let may_overwrite = 1 < epochs.entries().len()
            && contents.len() <= OVERWRITTEN_BYTES_MAX
            && !self.config().cleanup_policy.compact;
        let extended = may_overwrite.then(|| self.extend_epoch_file(&path, epochs, &contents)).flatten();
        extended.unwrap_or_else(|| replace_unsynced(&self.dir, &path, contents.as_bytes()))
    }

    /// Overwrites the file if `epochs` only adds entries to it. Returns `None` if the file must be replaced.
    fn extend_epoch_file(
        &self,
        path: &Path,
        epochs: &EpochCache,
        contents: &str,
    ) -> Option<Result<(), LogError>> {
        let file = self.dir.open(path, OpenMode::ReadWrite).ok()?;
        let len_bytes = file.len_bytes().ok()?;
        let mut old = vec![0; usize::try_from(len_bytes).ok().filter(|len| *len < contents.len())?];
        file.read_at(&mut old, 0).ok()?;
        let stored = EpochCache::from_file(std::str::from_utf8(&old).ok()?)?;
        epochs.entries().starts_with(stored.entries()).then(|| {
            file.write_all_at(contents.as_bytes(), 0).map_err(|source| {
                // If this fails too, the file is torn as after a power loss.
                drop(file.truncate(len_bytes).and_then(|()| file.write_all_at(&old, 0)));
                self.dir.write_failed("write", path, source)
            })
        })
    }
}
