//! A bounded LRU cache of the segment and index files that are open for reading.
//!
//! Each log has weak references to the files that it has read recently. The lock that all logs share is taken only to
//! open or close a file.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use chronik_disk::{DiskFile, FileLayer};
use parking_lot::Mutex;

/// The files that one log finds without the shared lock: those of ten segments or more.
const RECENT_FILES_MAX: usize = 40;

/// The kind of a segment's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FileKind {
    Log,
    Index,
    TimeIndex,
    TxnIndex,
}

/// Identifies a cached file by its log's file generation, its segment's base offset and its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileKey {
    pub(crate) log: u64,
    pub(crate) base_offset: i64,
    pub(crate) kind: FileKind,
}

/// The cache. Once `capacity` files are open, it closes the least recently used quarter, except for files in use.
///
/// Unsent responses may [pin](Self::pin) only half of the capacity, so slow consumers never keep another reader from
/// opening a file.
pub(crate) struct FileCache {
    capacity: usize,
    /// Includes pinned files that were removed from the cache, such as deleted segments.
    pinned_count: Arc<AtomicUsize>,
    /// Advances whenever a file is opened, and dates the uses of all files.
    clock: AtomicU64,
    files: Mutex<Files>,
}

/// A file that stays open until the last response that reads it is sent.
struct PinnedFile {
    file: Arc<dyn DiskFile>,
    pinned_count: Arc<AtomicUsize>,
}

impl FileLayer for PinnedFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.file
    }

    fn raw_fd(&self) -> Option<i32> {
        self.file.raw_fd()
    }
}

impl Drop for PinnedFile {
    fn drop(&mut self) {
        self.pinned_count.fetch_sub(1, Ordering::Relaxed);
    }
}

type Files = BTreeMap<FileKey, Arc<Slot>>;

struct Slot {
    file: Arc<dyn DiskFile>,
    last_use: AtomicU64,
    pinned: Mutex<Weak<PinnedFile>>,
}

/// The cached files that one log has used most recently.
#[derive(Default)]
pub(crate) struct RecentFiles(Mutex<VecDeque<(FileKey, Weak<Slot>)>>);

impl RecentFiles {
    fn get(&self, key: FileKey) -> Option<Arc<Slot>> {
        self.0.lock().iter().find(|(known, _)| *known == key)?.1.upgrade()
    }

    fn insert(&self, key: FileKey, slot: &Arc<Slot>) {
        let mut recent = self.0.lock();
        recent.retain(|(known, slot)| *known != key && slot.strong_count() > 0);
        recent.truncate(RECENT_FILES_MAX - 1);
        recent.push_front((key, Arc::downgrade(slot)));
    }
}

// Closing a deleted file can wait for the disk, so removed slots are dropped after the lock is released.
impl FileCache {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            capacity: capacity.max(4),
            pinned_count: Arc::default(),
            clock: AtomicU64::new(0),
            files: Mutex::default(),
        }
    }

    /// Returns the cached file, or calls `open` and caches the result.
    pub(crate) fn get(
        &self,
        recent: &RecentFiles,
        key: FileKey,
        open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let slot = match recent.get(key) {
            Some(slot) => slot,
            None => self.get_shared(key, open).inspect(|slot| recent.insert(key, slot))?,
        };
        slot.last_use.store(self.clock.load(Ordering::Relaxed), Ordering::Relaxed);
        Ok(Arc::clone(&slot.file))
    }

    /// Returns a file if it is open.
    pub(crate) fn peek(&self, key: FileKey) -> Option<Arc<dyn DiskFile>> {
        self.files.lock().get(&key).map(|slot| Arc::clone(&slot.file))
    }

    fn get_shared(
        &self,
        key: FileKey,
        open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>,
    ) -> io::Result<Arc<Slot>> {
        let mut files = self.files.lock();
        if let Some(slot) = files.get(&key) {
            return Ok(Arc::clone(slot));
        }
        let evicted =
            (files.len() >= self.capacity).then(|| evict(&mut files, self.capacity - self.capacity / 4));
        drop(files);
        drop(evicted);
        // The lock is not held, so two threads may open the same file. Both handles work, and the later one is cached.
        let last_use = AtomicU64::new(self.clock.fetch_add(1, Ordering::Relaxed));
        let slot = Arc::new(Slot { file: open()?, last_use, pinned: Mutex::default() });
        let _replaced = self.files.lock().insert(key, Arc::clone(&slot));
        Ok(slot)
    }

    /// Keeps `file`, which was opened under `key`, open for a response. Returns `None` if too many other files are
    /// pinned.
    pub(crate) fn pin(
        &self,
        recent: &RecentFiles,
        key: FileKey,
        file: &Arc<dyn DiskFile>,
    ) -> Option<Arc<dyn DiskFile>> {
        let slot = recent.get(key);
        let mut shared = slot.as_ref().map(|slot| slot.pinned.lock());
        if let Some(pinned) = shared.as_ref().and_then(|shared| shared.upgrade()) {
            return Some(pinned);
        }
        let take = |count: usize| (count < self.capacity / 2).then_some(count + 1);
        self.pinned_count.try_update(Ordering::Relaxed, Ordering::Relaxed, take).ok()?;
        let pinned =
            Arc::new(PinnedFile { file: Arc::clone(file), pinned_count: Arc::clone(&self.pinned_count) });
        if let Some(shared) = &mut shared {
            **shared = Arc::downgrade(&pinned);
        }
        Some(pinned)
    }

    /// Removes one file from the cache.
    pub(crate) fn remove(&self, key: FileKey) {
        let _removed = self.files.lock().remove(&key);
    }

    /// Removes the files of one segment from the cache.
    pub(crate) fn remove_segment(&self, log: u64, base_offset: i64) {
        self.remove_segments(log, base_offset, base_offset);
    }

    /// Removes all files of a log from the cache.
    pub(crate) fn remove_log(&self, log: u64) {
        self.remove_segments(log, i64::MIN, i64::MAX);
    }

    fn remove_segments(&self, log: u64, first: i64, last: i64) {
        let first = FileKey { log, base_offset: first, kind: FileKind::Log };
        let last = FileKey { log, base_offset: last, kind: FileKind::TxnIndex };
        let _removed: Vec<_> = self.files.lock().extract_if(first..=last, |_, _| true).collect();
    }
}

/// Removes the least recently used files until `kept` remain. Files that readers hold are never removed.
fn evict(files: &mut Files, kept: usize) -> Vec<Arc<Slot>> {
    let unheld = files.iter().filter(|(_, slot)| Arc::strong_count(&slot.file) == 1);
    let mut uses: Vec<_> = unheld.map(|(key, slot)| (slot.last_use.load(Ordering::Relaxed), *key)).collect();
    uses.sort_unstable();
    uses.truncate(files.len().saturating_sub(kept));
    uses.iter().filter_map(|(_, key)| files.remove(key)).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use chronik_disk::{Disk as _, OpenMode, SimDisk};

    use super::*;

    #[test]
    fn an_open_file_is_found_and_pinned_while_the_shared_lock_is_held() {
        let (cache, recent) = (FileCache::new(8), RecentFiles::default());
        let key = FileKey { log: 1, base_offset: 0, kind: FileKind::Log };
        let get =
            || cache.get(&recent, key, || SimDisk::new().open(Path::new("/file"), OpenMode::Create)).unwrap();
        get();
        let (done, outcome) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            let _held = cache.files.lock();
            scope.spawn(|| done.send(cache.pin(&recent, key, &get()).is_some()));
            assert_eq!(outcome.recv_timeout(std::time::Duration::from_secs(20)), Ok(true));
        });
    }

    #[test]
    fn half_of_the_capacity_can_be_pinned_and_other_files_still_open() {
        let disk = SimDisk::new();
        let (cache, recent) = (FileCache::new(8), RecentFiles::default());
        let pin = |base_offset| {
            let key = FileKey { log: 1, base_offset, kind: FileKind::Log };
            let file = cache.get(&recent, key, || disk.open(Path::new("/file"), OpenMode::Create)).unwrap();
            assert!(cache.files.lock().len() <= 8);
            cache.pin(&recent, key, &file)
        };
        let mut pinned: Vec<_> = (0..1_000).filter_map(pin).collect();
        assert_eq!(pinned.len(), 4);
        assert!(pin(3).is_some(), "responses share a pinned file");
        cache.remove_log(1);
        assert!(cache.files.lock().is_empty());
        assert!(pin(5_000).is_none(), "deleted files are still open");
        pinned.pop();
        assert!(pin(5_000).is_some());
    }
}
