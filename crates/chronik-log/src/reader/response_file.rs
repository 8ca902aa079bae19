//! Keeps the segment files of unsent fetch responses readable.
//!
//! A response can refer to more files than the process may open, and a slow consumer can hold it for minutes. A bounded
//! number of these files stay open. The others are reopened through the file cache for each read.

use std::io::{self, IoSlice};
use std::sync::Arc;

use chronik_disk::DiskFile;

use super::FileRegion;
use crate::Log;
use crate::file_cache::FileKey;

/// The state of a log when one of its regions was located.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) key: FileKey,
    pub(super) truncation_count: u64,
    /// Whether the whole region was below the high watermark.
    pub(super) is_committed: bool,
}

impl Log {
    /// Prepares a region of this log to be held until a client has read it. Reading it fails after a truncation that
    /// may have changed it. If too many files are held open already, the region releases its file, and reading it also
    /// fails once the segment is deleted or replaced.
    pub fn hold_for_response(self: &Arc<Self>, region: &mut FileRegion) {
        let Some(origin) = region.origin.take() else { return };
        let pinned = self.dir.shared.files.pin(&self.reads.files, origin.key, &region.file);
        region.file = Arc::new(ResponseFile { log: Arc::clone(self), origin, pinned });
    }
}

/// The read-only segment file of one region.
struct ResponseFile {
    log: Arc<Log>,
    origin: Origin,
    /// `None` if the region holds no descriptor between reads.
    pinned: Option<Arc<dyn DiskFile>>,
}

impl ResponseFile {
    fn open(&self) -> io::Result<Arc<dyn DiskFile>> {
        let FileKey { log: file_generation, base_offset, kind } = self.origin.key;
        self.pinned.clone().map_or_else(|| self.log.open_file(file_generation, base_offset, kind), Ok)
    }

    /// Fails if the region's bytes may have changed, or its path may refer to another file. Call it after a read.
    fn check_unchanged(&self) -> io::Result<()> {
        let view = self.log.view.lock();
        let is_same_file = self.pinned.is_some() || view.file_generation == self.origin.key.log;
        let truncated_at =
            if self.origin.is_committed { view.committed_truncated_at } else { view.truncation_count };
        if is_same_file && truncated_at <= self.origin.truncation_count {
            return Ok(());
        }
        Err(io::Error::other("the segment was truncated, deleted or replaced before the client had read it"))
    }
}

impl DiskFile for ResponseFile {
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        let read = self.open().and_then(|file| file.read_at(buffer, offset_bytes));
        self.check_unchanged().and(read)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        let read = self.pinned.as_ref().map_or(Ok(0), |file| file.read_cached_at(buffer, offset_bytes));
        self.check_unchanged().and(read)
    }

    fn is_cached(&self, offset_bytes: u64, len_bytes: usize) -> bool {
        self.pinned.as_ref().is_some_and(|file| file.is_cached(offset_bytes, len_bytes))
    }

    fn evict_from_cache(&self, offset_bytes: u64, len_bytes: u64) {
        if let Some(file) = &self.pinned {
            file.evict_from_cache(offset_bytes, len_bytes);
        }
    }

    /// Only queues the range, so it never waits.
    fn read_ahead(&self, offset_bytes: u64, len_bytes: u64) {
        self.log.load(self.origin.key, offset_bytes..offset_bytes.saturating_add(len_bytes), true);
    }

    /// After `sendfile` returns, the socket still refers to the file's pages, and a truncation would change them. So
    /// uncommitted records have no descriptor.
    fn raw_fd(&self) -> Option<i32> {
        self.pinned.as_ref().filter(|_| self.origin.is_committed && self.check_unchanged().is_ok())?.raw_fd()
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
