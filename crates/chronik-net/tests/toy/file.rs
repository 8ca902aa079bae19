//! A real file that counts its reads, and can pretend that it is not cached.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use chronik_disk::{Disk as _, DiskFile, FileLayer, OpenMode, RealDisk};
use parking_lot::RwLock;

use super::{Server, pattern};

pub struct TestFile {
    file: Arc<dyn DiskFile>,
    pub is_cached: AtomicBool,
    pub shows_descriptor: AtomicBool,
    pub read_count: AtomicUsize,
    pub read_ahead_count: AtomicUsize,
    /// Uncached reads wait while this is locked for writing.
    pub gate: RwLock<()>,
}

impl TestFile {
    /// Makes `server` respond from a new file of `len` bytes.
    pub fn serve(server: &Server, len: usize) -> Arc<Self> {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.open(&dir.path().join("segment"), OpenMode::Create).unwrap();
        file.write_all_at(&pattern(0, len), 0).unwrap();
        let file = Arc::new(Self {
            file,
            is_cached: true.into(),
            shows_descriptor: true.into(),
            read_count: 0.into(),
            read_ahead_count: 0.into(),
            gate: RwLock::default(),
        });
        *server.toy.file.lock() = Some(Arc::clone(&file) as Arc<dyn DiskFile>);
        file
    }
}

impl FileLayer for TestFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.file
    }

    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        self.read_count.fetch_add(1, Ordering::SeqCst);
        drop(self.gate.read());
        self.file.read_at(buffer, offset_bytes)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        if self.is_cached.load(Ordering::SeqCst) {
            FileLayer::read_at(self, buffer, offset_bytes)
        } else {
            Ok(0)
        }
    }

    fn is_cached(&self, _offset_bytes: u64, _len_bytes: usize) -> bool {
        self.is_cached.load(Ordering::SeqCst)
    }

    fn read_ahead(&self, _offset_bytes: u64, _len_bytes: u64) {
        self.read_ahead_count.fetch_add(1, Ordering::SeqCst);
    }

    fn raw_fd(&self) -> Option<i32> {
        self.file.raw_fd().filter(|_| self.shows_descriptor.load(Ordering::SeqCst))
    }
}
