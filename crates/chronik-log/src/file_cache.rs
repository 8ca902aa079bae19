//! A bounded LRU cache of the segment and index files that are open for reading.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use chronik_disk::{DiskFile, FileLayer};
use parking_lot::Mutex;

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
    inner: Mutex<Inner>,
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

#[derive(Default)]
struct Inner {
    files: BTreeMap<FileKey, Slot>,
    uses: u64,
}

struct Slot {
    file: Arc<dyn DiskFile>,
    last_use: u64,
    pinned: Weak<PinnedFile>,
}

impl FileCache {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity: capacity.max(4), pinned_count: Arc::default(), inner: Mutex::default() }
    }

    /// Returns the cached file, or calls `open` and caches the result.
    pub(crate) fn get(
        &self,
        key: FileKey,
        open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>,
    ) -> io::Result<Arc<dyn DiskFile>> {
        {
            let mut inner = self.inner.lock();
            inner.uses += 1;
            let uses = inner.uses;
            if let Some(slot) = inner.files.get_mut(&key) {
                slot.last_use = uses;
                return Ok(Arc::clone(&slot.file));
            }
            if inner.files.len() >= self.capacity {
                inner.evict(self.capacity.saturating_sub((self.capacity / 4).max(1)));
            }
        }
        // The lock is not held, so two threads may open the same file. Both handles work, and the later one is cached.
        let file = open()?;
        let mut inner = self.inner.lock();
        let last_use = inner.uses;
        inner.files.insert(key, Slot { file: Arc::clone(&file), last_use, pinned: Weak::new() });
        Ok(file)
    }

    /// Keeps `file`, which was opened under `key`, open for a response. Returns `None` if too many other files are
    /// pinned.
    pub(crate) fn pin(&self, key: FileKey, file: &Arc<dyn DiskFile>) -> Option<Arc<dyn DiskFile>> {
        let mut inner = self.inner.lock();
        let slot = inner.files.get_mut(&key);
        if let Some(pinned) = slot.as_ref().and_then(|slot| slot.pinned.upgrade()) {
            return Some(pinned);
        }
        let take = |count: usize| (count < self.capacity / 2).then_some(count + 1);
        self.pinned_count.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).ok()?;
        let pinned =
            Arc::new(PinnedFile { file: Arc::clone(file), pinned_count: Arc::clone(&self.pinned_count) });
        if let Some(slot) = slot {
            slot.pinned = Arc::downgrade(&pinned);
        }
        Some(pinned)
    }

    /// Removes the files of one segment from the cache.
    pub(crate) fn remove_segment(&self, log: u64, base_offset: i64) {
        let mut inner = self.inner.lock();
        for kind in [FileKind::Log, FileKind::Index, FileKind::TimeIndex, FileKind::TxnIndex] {
            inner.files.remove(&FileKey { log, base_offset, kind });
        }
    }

    /// Removes all files of a log from the cache.
    pub(crate) fn remove_log(&self, log: u64) {
        let first = FileKey { log, base_offset: i64::MIN, kind: FileKind::Log };
        let mut inner = self.inner.lock();
        while let Some(key) =
            inner.files.range(first..).next().map(|(key, _)| *key).filter(|key| key.log == log)
        {
            inner.files.remove(&key);
        }
    }
}

impl Inner {
    /// Evicts the least recently used files until `kept` remain. Files that readers hold are never evicted.
    fn evict(&mut self, kept: usize) {
        let is_held = |slot: &Slot| 1 < Arc::strong_count(&slot.file);
        let mut uses: Vec<u64> =
            self.files.values().filter(|slot| !is_held(slot)).map(|slot| slot.last_use).collect();
        uses.sort_unstable();
        let excess = self.files.len().saturating_sub(kept);
        let threshold = uses.get(excess).copied().unwrap_or(u64::MAX);
        self.files.retain(|_, slot| slot.last_use >= threshold || is_held(slot));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use chronik_disk::{Disk as _, OpenMode, SimDisk};

    use super::*;

    #[test]
    fn half_of_the_capacity_can_be_pinned_and_other_files_still_open() {
        let disk = SimDisk::new();
        let cache = FileCache::new(8);
        let pin = |base_offset| {
            let key = FileKey { log: 1, base_offset, kind: FileKind::Log };
            let file = cache.get(key, || disk.open(Path::new("/file"), OpenMode::Create)).unwrap();
            assert!(cache.inner.lock().files.len() <= 8);
            cache.pin(key, &file)
        };
        let mut pinned: Vec<_> = (0..1_000).filter_map(pin).collect();
        assert_eq!(pinned.len(), 4);
        assert!(pin(3).is_some(), "responses share a pinned file");
        cache.remove_log(1);
        assert!(cache.inner.lock().files.is_empty());
        assert!(pin(5_000).is_none(), "deleted files are still open");
        pinned.pop();
        assert!(pin(5_000).is_some());
    }
}
