//! Helper traits for wrapping a [`Disk`] or [`DiskFile`]. A wrapper overrides individual methods and delegates the
//! rest.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use crate::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, FileSystem, OpenMode};

/// A disk wrapper. Methods that it does not override are delegated to the wrapped disk.
pub trait DiskLayer: Send + Sync + 'static {
    /// The wrapped disk.
    fn inner(&self) -> &dyn Disk;

    /// See [`Disk::open`].
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.inner().open(path, mode)
    }

    /// See [`Disk::rename`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner().rename(from, to)
    }

    /// See [`Disk::remove_file`].
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.inner().remove_file(path)
    }

    /// See [`Disk::sync_dir`].
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner().sync_dir(path)
    }

    /// See [`Disk::file_system`].
    fn file_system(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        self.inner().file_system(path)
    }

    /// See [`Disk::space`].
    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.inner().space(path)
    }

    /// See [`Disk::lock`].
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.inner().lock(path)
    }
}

/// A file wrapper. Methods that it does not override are delegated to the wrapped file.
pub trait FileLayer: Send + Sync + 'static {
    /// The wrapped file.
    fn inner(&self) -> &dyn DiskFile;

    /// See [`DiskFile::read_at`].
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        self.inner().read_at(buffer, offset_bytes)
    }

    /// See [`DiskFile::read_cached_at`]. By default, it bypasses [`read_at`](Self::read_at) only if the wrapper exposes
    /// its descriptor.
    fn read_cached_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        FileLayer::raw_fd(self).map_or(Ok(0), |_| self.inner().read_cached_at(buffer, offset_bytes))
    }

    /// See [`DiskFile::is_cached`].
    fn is_cached(&self, offset_bytes: u64, len_bytes: usize) -> bool {
        self.inner().is_cached(offset_bytes, len_bytes)
    }

    /// See [`DiskFile::write_all_at`].
    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.inner().write_all_at(bytes, offset_bytes)
    }

    /// See [`DiskFile::write_all_vectored_at`].
    fn write_all_vectored_at(&self, slices: &mut [IoSlice<'_>], offset_bytes: u64) -> io::Result<()> {
        self.inner().write_all_vectored_at(slices, offset_bytes)
    }

    /// See [`DiskFile::evict_from_cache`].
    fn evict_from_cache(&self, offset_bytes: u64, len_bytes: u64) {
        self.inner().evict_from_cache(offset_bytes, len_bytes);
    }

    /// See [`DiskFile::read_ahead`].
    fn read_ahead(&self, offset_bytes: u64, len_bytes: u64) {
        self.inner().read_ahead(offset_bytes, len_bytes);
    }

    /// See [`DiskFile::sync_data`].
    fn sync_data(&self) -> io::Result<()> {
        self.inner().sync_data()
    }

    /// See [`DiskFile::len_bytes`].
    fn len_bytes(&self) -> io::Result<u64> {
        self.inner().len_bytes()
    }

    /// See [`DiskFile::raw_fd`]. Returns `None` by default, because reads through the descriptor would bypass the
    /// wrapper.
    fn raw_fd(&self) -> Option<i32> {
        None
    }
}

impl<L: DiskLayer> Disk for L {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        DiskLayer::open(self, path, mode)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner().create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.inner().read_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        DiskLayer::rename(self, from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner().hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        DiskLayer::remove_file(self, path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner().remove_dir_all(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner().exists(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        DiskLayer::sync_dir(self, path)
    }

    fn file_system(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        DiskLayer::file_system(self, path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        DiskLayer::space(self, path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        DiskLayer::lock(self, path)
    }
}

impl<F: FileLayer> DiskFile for F {
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        FileLayer::read_at(self, buffer, offset_bytes)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        FileLayer::read_cached_at(self, buffer, offset_bytes)
    }

    fn is_cached(&self, offset_bytes: u64, len_bytes: usize) -> bool {
        FileLayer::is_cached(self, offset_bytes, len_bytes)
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        FileLayer::write_all_at(self, bytes, offset_bytes)
    }

    fn write_all_vectored_at(&self, slices: &mut [IoSlice<'_>], offset_bytes: u64) -> io::Result<()> {
        FileLayer::write_all_vectored_at(self, slices, offset_bytes)
    }

    fn truncate(&self, len_bytes: u64) -> io::Result<()> {
        self.inner().truncate(len_bytes)
    }

    fn reserve(&self, len_bytes: u64) -> io::Result<()> {
        self.inner().reserve(len_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        FileLayer::sync_data(self)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        FileLayer::len_bytes(self)
    }

    fn evict_from_cache(&self, offset_bytes: u64, len_bytes: u64) {
        FileLayer::evict_from_cache(self, offset_bytes, len_bytes);
    }

    fn read_ahead(&self, offset_bytes: u64, len_bytes: u64) {
        FileLayer::read_ahead(self, offset_bytes, len_bytes);
    }

    fn raw_fd(&self) -> Option<i32> {
        FileLayer::raw_fd(self)
    }
}
