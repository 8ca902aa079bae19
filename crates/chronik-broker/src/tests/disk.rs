//! The simulated disk of the broker under test. It can run a hook during a write, and records which threads sync.

use std::io::{self, IoSlice};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::{self, ThreadId};

use chronik_disk::{Disk, DiskFile, DiskLayer, FileLayer, FileSystem, OpenMode, SimDisk};
use parking_lot::Mutex;

type WriteHook = Arc<Mutex<Option<Box<dyn FnOnce() + Send>>>>;

/// The synced paths, each with the thread that synced it.
#[derive(Clone, Default)]
struct Syncs(Arc<Mutex<Vec<(ThreadId, PathBuf)>>>);

impl Syncs {
    fn record(&self, path: &Path) {
        self.0.lock().push((thread::current().id(), path.to_owned()));
    }
}

/// A [`SimDisk`] with a write hook and a record of syncs.
#[derive(Clone, Default)]
pub(super) struct TestDisk {
    inner: SimDisk,
    write_hook: WriteHook,
    syncs: Syncs,
}

impl TestDisk {
    /// Runs `work` during the next write, on the writing thread.
    pub(super) fn during_next_write(&self, work: impl FnOnce() + Send + 'static) {
        *self.write_hook.lock() = Some(Box::new(work));
    }

    /// Blocks the next write until the returned handle is released or dropped.
    pub(super) fn block_next_write(&self) -> BlockedWrite {
        let (notify_started, started) = mpsc::channel();
        let (release, released) = mpsc::channel();
        self.during_next_write(move || {
            notify_started.send(()).unwrap();
            released.recv().unwrap_err();
        });
        BlockedWrite { started, release }
    }

    /// Returns the paths that the current thread has synced since its previous call.
    pub(super) fn take_own_syncs(&self) -> Vec<PathBuf> {
        let own = thread::current().id();
        let syncs = self.syncs.0.lock().extract_if(.., |(thread, _)| *thread == own).collect::<Vec<_>>();
        syncs.into_iter().map(|(_, path)| path).collect()
    }

    /// Whether the write hook has yet to run.
    pub(super) fn has_write_hook(&self) -> bool {
        self.write_hook.lock().is_some()
    }
}

/// Controls the write that [`TestDisk::block_next_write`] blocks.
pub(super) struct BlockedWrite {
    started: mpsc::Receiver<()>,
    release: mpsc::Sender<()>,
}

impl BlockedWrite {
    /// Waits until another thread is blocked in the write.
    pub(super) fn wait_until_started(&self) {
        self.started.recv().unwrap();
    }

    /// Lets the write proceed.
    pub(super) fn release(self) {
        drop(self.release);
    }
}

impl Deref for TestDisk {
    type Target = SimDisk;

    fn deref(&self) -> &SimDisk {
        &self.inner
    }
}

impl DiskLayer for TestDisk {
    fn inner(&self) -> &dyn Disk {
        &self.inner
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let inner = Disk::open(&self.inner, path, mode)?;
        let (write_hook, syncs) = (Arc::clone(&self.write_hook), self.syncs.clone());
        Ok(Arc::new(TestFile { inner, write_hook, syncs, path: path.to_owned() }))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.syncs.record(path);
        self.inner.sync_dir(path)
    }

    fn file_system(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        let inner = self.inner.file_system(path)?;
        Ok(Arc::new(TestFileSystem { inner, syncs: self.syncs.clone(), path: path.to_owned() }))
    }
}

struct TestFileSystem {
    inner: Arc<dyn FileSystem>,
    syncs: Syncs,
    path: PathBuf,
}

impl FileSystem for TestFileSystem {
    fn sync(&self) -> io::Result<()> {
        self.syncs.record(&self.path);
        self.inner.sync()
    }
}

struct TestFile {
    inner: Arc<dyn DiskFile>,
    write_hook: WriteHook,
    syncs: Syncs,
    path: PathBuf,
}

impl TestFile {
    fn begin_write(&self) {
        let work = self.write_hook.lock().take();
        if let Some(work) = work {
            work();
        }
    }
}

impl FileLayer for TestFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.inner
    }

    fn sync_data(&self) -> io::Result<()> {
        self.syncs.record(&self.path);
        self.inner.sync_data()
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.begin_write();
        self.inner.write_all_at(bytes, offset_bytes)
    }

    fn write_all_vectored_at(&self, slices: &mut [IoSlice<'_>], offset_bytes: u64) -> io::Result<()> {
        self.begin_write();
        self.inner.write_all_vectored_at(slices, offset_bytes)
    }
}
