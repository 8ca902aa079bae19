//! A disk that counts read and written bytes and can hold syncs.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chronik_disk::{Disk, DiskFile, DiskLayer, FileLayer, OpenMode, SimDisk};
use chronik_log::{LogConfig, ManagerOptions};
use parking_lot::{Condvar, Mutex};

use super::{Node, dir, now_at, open_manager, options};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(crate) struct Observer {
    extra_bytes: AtomicU64,
    extra_write_count: AtomicU64,
    read_bytes: AtomicU64,
    largest_read_bytes: AtomicU64,
    gate: Mutex<Gate>,
    arrived: Condvar,
    released: Condvar,
}

#[derive(Default)]
struct Gate {
    pattern: Option<&'static str>,
    held_count: usize,
}

impl Observer {
    /// The bytes written since the last call, other than by appends.
    pub(crate) fn take_extra_bytes(&self) -> u64 {
        self.extra_bytes.swap(0, Ordering::Relaxed)
    }

    /// The writes since the last call, other than appends.
    pub(crate) fn take_extra_write_count(&self) -> u64 {
        self.extra_write_count.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn largest_read_bytes(&self) -> u64 {
        self.largest_read_bytes.load(Ordering::Relaxed)
    }

    /// Holds the syncs of paths that contain `pattern`.
    pub(crate) fn hold(&self, pattern: &'static str) {
        self.gate.lock().pattern = Some(pattern);
    }

    pub(crate) fn await_held(&self, count: usize) {
        let mut gate = self.gate.lock();
        self.arrived.wait_while_for(&mut gate, |gate| gate.held_count < count, TIMEOUT);
        assert_eq!(gate.held_count, count);
    }

    /// Lets one sync time pass: the held syncs complete, and later ones are held.
    pub(crate) fn release(&self) {
        let mut gate = self.gate.lock();
        gate.held_count = 0;
        self.released.notify_all();
    }

    fn before_sync(&self, path: &Path) {
        let mut gate = self.gate.lock();
        if gate.pattern.is_some_and(|pattern| path.to_string_lossy().contains(pattern)) {
            gate.held_count += 1;
            self.arrived.notify_all();
            self.released.wait(&mut gate);
        }
    }
}

pub(crate) struct ObservedDisk(pub(crate) SimDisk, pub(crate) Arc<Observer>);
struct ObservedFile(Arc<dyn DiskFile>, Arc<Observer>, PathBuf);

impl DiskLayer for ObservedDisk {
    fn inner(&self) -> &dyn Disk {
        &self.0
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ObservedFile(self.0.open(path, mode)?, Arc::clone(&self.1), path.to_owned())))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.1.before_sync(path);
        self.0.sync_dir(path)
    }
}

impl FileLayer for ObservedFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.0
    }

    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        self.1.read_bytes.fetch_add(buffer.len() as u64, Ordering::Relaxed);
        self.1.largest_read_bytes.fetch_max(buffer.len() as u64, Ordering::Relaxed);
        self.0.read_at(buffer, offset_bytes)
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.1.extra_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.1.extra_write_count.fetch_add(1, Ordering::Relaxed);
        self.0.write_all_at(bytes, offset_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.1.before_sync(&self.2);
        self.0.sync_data()
    }
}

pub(crate) fn observed(config: LogConfig) -> (Node, Arc<Observer>) {
    observed_on(SimDisk::new(), config, "boot-1")
}

pub(crate) fn observed_on(disk: SimDisk, config: LogConfig, boot_id: &str) -> (Node, Arc<Observer>) {
    observed_with(disk, config, options(boot_id))
}

pub(crate) fn observed_with(
    disk: SimDisk,
    config: LogConfig,
    options: ManagerOptions,
) -> (Node, Arc<Observer>) {
    let (observer, config) = (Arc::<Observer>::default(), Arc::new(config));
    let layer: Arc<dyn Disk> = Arc::new(ObservedDisk(disk.clone(), Arc::clone(&observer)));
    let manager = open_manager(&layer, &dir(), options, &config, now_at(0)).unwrap();
    (Node { disk, manager, config }, observer)
}
