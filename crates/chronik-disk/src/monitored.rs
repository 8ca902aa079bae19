//! A disk wrapper that collects the counters for [`DiskHealth`](crate::DiskHealth): operations in flight, completed
//! syncs, and writes that failed for lack of space. It reads no clock and takes no lock.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::{
    DirEntry, Disk, DiskFile, DiskLock, DiskSpace, FileSystem, OpenMode, ShardedCounter, is_disk_full,
};

/// Operations in flight, in two generations. New operations join the current generation, so the previous one drains
/// unless an operation hangs.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    is_odd: AtomicBool,
    even_count: ShardedCounter,
    odd_count: ShardedCounter,
}

impl InFlight {
    const fn count(&self, is_odd: bool) -> &ShardedCounter {
        if is_odd { &self.odd_count } else { &self.even_count }
    }

    fn during<T>(&self, operation: impl FnOnce() -> T) -> T {
        let count = self.count(self.is_odd.load(Ordering::Relaxed)).local();
        count.fetch_add(1, Ordering::Relaxed);
        let outcome = operation();
        count.fetch_sub(1, Ordering::Relaxed);
        outcome
    }

    /// Begins a new generation if the previous one has drained, and returns whether it has. Called by one thread.
    pub(crate) fn advance(&self) -> bool {
        let previous = !self.is_odd.load(Ordering::Relaxed);
        let has_drained = self.count(previous).load(Ordering::Relaxed) == 0;
        if has_drained {
            self.is_odd.store(previous, Ordering::Relaxed);
        }
        has_drained
    }
}

/// The counters of a [`MonitoredDisk`].
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// Reads, writes and operations on single names. A working disk completes each within seconds.
    pub(crate) short: InFlight,
    /// Syncs, truncations and removals. Their duration grows with the amount of data.
    pub(crate) long: InFlight,
    pub(crate) sync_count: AtomicU64,
    pub(crate) no_space_count: AtomicU64,
}

impl Activity {
    fn short<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.short.during(operation).inspect_err(|error| self.count_error(error))
    }

    fn long<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.long.during(operation).inspect_err(|error| self.count_error(error))
    }

    fn sync(&self, operation: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let outcome = self.long(operation);
        self.sync_count.fetch_add(1, Ordering::Relaxed);
        outcome
    }

    fn count_error(&self, error: &io::Error) {
        if is_disk_full(error) {
            self.no_space_count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A disk, a file or a file system whose operations are counted.
pub(crate) struct Monitored<T: ?Sized> {
    pub(crate) inner: Arc<T>,
    pub(crate) activity: Arc<Activity>,
}

/// A disk whose operations are counted.
pub(crate) type MonitoredDisk = Monitored<dyn Disk>;

impl MonitoredDisk {
    fn wrap<T: ?Sized>(&self, inner: Arc<T>) -> Arc<Monitored<T>> {
        Arc::new(Monitored { inner, activity: Arc::clone(&self.activity) })
    }
}

impl Disk for MonitoredDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(self.activity.short(|| self.inner.open(path, mode))?))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.activity.short(|| self.inner.create_dir_all(path))
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.activity.long(|| self.inner.read_dir(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        // Some file systems flush a file that replaces another.
        self.activity.long(|| self.inner.rename(from, to))
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.activity.long(|| self.inner.hard_link(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.activity.long(|| self.inner.remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.activity.long(|| self.inner.remove_dir_all(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.activity.short(|| self.inner.exists(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.activity.sync(|| self.inner.sync_dir(path))
    }

    fn file_system(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        Ok(self.wrap(self.activity.short(|| self.inner.file_system(path))?))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.activity.short(|| self.inner.space(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.activity.short(|| self.inner.lock(path))
    }
}

impl FileSystem for Monitored<dyn FileSystem> {
    fn sync(&self) -> io::Result<()> {
        self.activity.sync(|| self.inner.sync())
    }
}

impl DiskFile for Monitored<dyn DiskFile> {
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        self.activity.short(|| self.inner.read_at(buffer, offset_bytes))
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        self.activity.short(|| self.inner.read_cached_at(buffer, offset_bytes))
    }

    fn is_cached(&self, offset_bytes: u64, len_bytes: usize) -> bool {
        self.inner.is_cached(offset_bytes, len_bytes)
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.activity.short(|| self.inner.write_all_at(bytes, offset_bytes))
    }

    fn write_all_vectored_at(&self, slices: &mut [IoSlice<'_>], offset_bytes: u64) -> io::Result<()> {
        self.activity.short(|| self.inner.write_all_vectored_at(slices, offset_bytes))
    }

    fn truncate(&self, len_bytes: u64) -> io::Result<()> {
        self.activity.long(|| self.inner.truncate(len_bytes))
    }

    fn reserve(&self, len_bytes: u64) -> io::Result<()> {
        self.activity.long(|| self.inner.reserve(len_bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.activity.sync(|| self.inner.sync_data())
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.activity.short(|| self.inner.len_bytes())
    }

    fn evict_from_cache(&self, offset_bytes: u64, len_bytes: u64) {
        self.inner.evict_from_cache(offset_bytes, len_bytes);
    }

    fn read_ahead(&self, offset_bytes: u64, len_bytes: u64) {
        self.inner.read_ahead(offset_bytes, len_bytes);
    }

    fn raw_fd(&self) -> Option<i32> {
        self.inner.raw_fd()
    }
}
