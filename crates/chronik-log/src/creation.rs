//! Creates the directory of a new log.
//!
//! A new log is empty, so it can be read before its directory exists. A sync thread creates the directory, which keeps
//! that I/O away from network threads and shared locks. Every write to the directory first makes sure that it exists.
//!
//! A log never takes a directory that belongs to another topic (LOG-4). A disk that ignores case, for example, has one
//! directory for `orders-0` and `Orders-0`. The first log gets it, and every write to the other fails.

use std::io;

use chronik_types::{TopicId, TopicPartition};

use crate::dir::LogDir;
use crate::log::replace_unsynced;
use crate::{Log, LogError, names, partition_metadata};

/// Who has the directory to which a partition's name leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirOwner {
    /// There is no such directory.
    None,
    /// The partition itself, as after an attempt that has failed halfway.
    Partition,
    /// It has another topic id or another name.
    OtherTopic,
}

impl LogDir {
    pub(crate) fn owner(&self, partition: &TopicPartition, topic_id: TopicId) -> io::Result<DirOwner> {
        let (path, name) = (self.partition_path(partition), partition.to_string());
        if !self.disk.exists(&path)? {
            return Ok(DirOwner::None);
        }
        let metadata = self.disk.read_file(&path.join(names::PARTITION_METADATA)).unwrap_or_default();
        // The other log may not have written its topic id yet.
        let is_own = partition_metadata::parse(&metadata).is_none_or(|found| found == topic_id)
            && self.disk.read_dir(&self.path)?.iter().any(|entry| entry.name == name);
        Ok(if is_own { DirOwner::Partition } else { DirOwner::OtherTopic })
    }

    /// Calls `create`, which gives a directory the partition's name, unless that name leads to another topic's directory.
    /// Returns the previous owner.
    pub(crate) fn take_name(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        create: impl FnOnce() -> Result<(), LogError>,
    ) -> Result<DirOwner, LogError> {
        let (path, _naming) = (self.partition_path(partition), self.naming.lock());
        match self.owner(partition, topic_id).map_err(|source| self.write_failed("look up", &path, source))? {
            DirOwner::OtherTopic => Err(LogError::directory(format_args!(
                "cannot create {}: the directory exists and belongs to another topic, for example one whose name \
                 differs only in case; delete this topic and use another name, or use a case-sensitive file system",
                path.display()
            ))),
            owner @ (DirOwner::None | DirOwner::Partition) => create().map(|()| owner),
        }
    }
}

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
        let failed = |source| dir.write_failed("create the directory", &path, source);
        let create = || dir.disk.create_dir_all(&path).map_err(failed);
        let is_new = dir.take_name(&self.partition, self.topic_id(), create)? == DirOwner::None;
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
