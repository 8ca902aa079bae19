//! Keeps the segment files of unsent fetch responses readable.
//!
//! A response can refer to more files than the process may open, and a slow consumer can hold it for minutes. A bounded
//! number of these files stay open. The others are reopened through the file cache for each read.

use std::io::{self, IoSlice};
use std::sync::{Arc, Weak};

use chronik_disk::DiskFile;

use super::FileRegion;
use crate::Log;
use crate::file_cache::FileKey;

impl Log {
    /// Prepares a region of this log to be held until a client has read it. If too many files are held open already,
    /// the region releases its file, and reading it fails once the segment is deleted or replaced.
    pub fn hold_for_response(self: &Arc<Self>, region: &mut FileRegion) {
        let Some(key) = region.key else { return };
        let pinned = self.dir.shared.files.pin(key, &region.file);
        region.file = pinned.unwrap_or_else(|| Arc::new(ReopenedFile { log: Arc::downgrade(self), key }));
    }
}

/// A read-only segment file that holds no descriptor between reads.
struct ReopenedFile {
    log: Weak<Log>,
    key: FileKey,
}

impl ReopenedFile {
    fn open(&self) -> io::Result<Arc<dyn DiskFile>> {
        let replaced =
            || io::Error::other("the segment was deleted or replaced before the client had read it");
        let log = self.log.upgrade().ok_or_else(replaced)?;
        let FileKey { log: file_generation, base_offset, kind } = self.key;
        let file = log.open_file(file_generation, base_offset, kind);
        // Check after opening, because the path may now refer to another file.
        let is_current = log.view.lock().file_generation == file_generation;
        if is_current { file } else { Err(replaced()) }
    }
}

impl DiskFile for ReopenedFile {
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        self.open()?.read_at(buffer, offset_bytes)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.open()?.len_bytes()
    }

    fn write_all_at(&self, _bytes: &[u8], _offset_bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }

    fn write_all_vectored_at(&self, _slices: &mut [IoSlice<'_>], _offset_bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }

    fn truncate(&self, _len_bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }

    fn reserve(&self, _len_bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }
}
