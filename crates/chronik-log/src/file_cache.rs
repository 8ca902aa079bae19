//! The files that are open for reading, few at a time.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use chronik_disk::DiskFile;
use parking_lot::Mutex;

/// Which file of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FileKind {
    Log,
    Index,
    TimeIndex,
    TxnIndex,
}

/// Names an open file: the log by its number in this process, the segment by its base offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileKey {
    pub(crate) log: u64,
    pub(crate) base_offset: i64,
    pub(crate) kind: FileKind,
}

/// What answers under way may hold open beyond the capacity, at least.
const HELD_MIN: usize = 64;
/// What the system says where a process has too many files open.
const EMFILE: i32 = 24;

/// Open files by name. When more are open than `capacity`, the quarter that was used longest ago is let go, but for files that
/// an answer under way still holds: those stay open anyway.
///
/// Example: with a capacity of 100, a hundred clients that read old records of many partitions slowly may hold 200 files open.
/// Whoever needs one more then hears that there are too many, as if the process had no more, and tries again; so clients that
/// read leave files for appends, for other nodes and for health checks.
pub(crate) struct FileCache {
    capacity: usize,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    files: BTreeMap<FileKey, Slot>,
    uses: u64,
}

struct Slot {
    file: Arc<dyn DiskFile>,
    last_use: u64,
}

impl FileCache {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity: capacity.max(4), inner: Mutex::default() }
    }

    /// The open file, or what `open` opens.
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
        }
        {
            let mut inner = self.inner.lock();
            if inner.files.len() >= self.capacity {
                inner.evict(self.capacity.saturating_sub((self.capacity / 4).max(1)));
            }
            if inner.files.len() >= self.capacity + self.capacity.max(HELD_MIN) {
                return Err(io::Error::from_raw_os_error(EMFILE));
            }
        }
        // Opened outside the lock, so two threads may both open it; the later one is kept and both are good.
        let file = open()?;
        let mut inner = self.inner.lock();
        let last_use = inner.uses;
        inner.files.insert(key, Slot { file: Arc::clone(&file), last_use });
        Ok(file)
    }

    /// Forgets the files of one segment.
    pub(crate) fn forget_segment(&self, log: u64, base_offset: i64) {
        let mut inner = self.inner.lock();
        for kind in [FileKind::Log, FileKind::Index, FileKind::TimeIndex, FileKind::TxnIndex] {
            inner.files.remove(&FileKey { log, base_offset, kind });
        }
    }

    /// Forgets all files of a log.
    pub(crate) fn forget_log(&self, log: u64) {
        self.inner.lock().files.retain(|key, _| key.log != log);
    }
}

impl Inner {
    /// Leaves `kept` files, and those beyond that which readers hold: of the others the ones that were used last stay.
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
    fn what_readers_hold_open_is_bounded_and_what_nobody_holds_makes_room() {
        let disk = SimDisk::new();
        let cache = FileCache::new(8);
        let get = |base_offset| {
            let key = FileKey { log: 1, base_offset, kind: FileKind::Log };
            cache.get(key, || disk.open(Path::new("/file"), OpenMode::Create))
        };
        for base_offset in 0..1_000 {
            assert!(get(base_offset).is_ok());
            assert!(cache.inner.lock().files.len() <= 8);
        }
        let held_max = 8 + i64::try_from(HELD_MIN).unwrap();
        let mut held: Vec<_> = (0..held_max).map(|base_offset| get(base_offset).unwrap()).collect();
        assert_eq!(get(5_000).err().and_then(|error| error.raw_os_error()), Some(EMFILE));
        assert!(get(7).is_ok(), "it is open already");
        held.truncate(8);
        assert!(get(5_000).is_ok());
        assert!(cache.inner.lock().files.len() <= 16);
    }
}
