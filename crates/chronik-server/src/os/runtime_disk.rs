//! A disk layer for tokio threads: before a worker blocks on the disk, it wakes another worker to serve the
//! connections.
//!
//! A fetch of old records reads batch headers and index entries that are not in the page cache, and a follower syncs
//! before the first record of a log. Either would stall all connections of the runtime, because idle workers poll no
//! sockets while one worker runs a task.

use std::io;
use std::path::Path;
use std::sync::Arc;

use chronik_disk::{Disk, DiskFile, DiskLayer, FileLayer, OpenMode};
use chronik_net::{Reading, read_now};
use tokio::runtime::Handle;

/// A disk whose syncs, renames and uncached reads block only the calling worker.
pub(crate) struct RuntimeDisk<D>(pub(crate) D);

struct RuntimeFile(Arc<dyn DiskFile>);

/// Wakes an idle worker, and then waits. `block_in_place` would move the worker to a new thread instead, and each
/// thread that has served clients keeps megabytes in its allocator: a node's memory doubled with it.
fn waiting<T>(wait: impl FnOnce() -> T) -> T {
    if let Ok(runtime) = Handle::try_current() {
        // A worker keeps its newest task to itself. The second pushes the first into the queue, and that wakes another
        // worker.
        for _ in 0..2 {
            drop(runtime.spawn(async {}));
        }
    }
    wait()
}

impl<D: Disk> DiskLayer for RuntimeDisk<D> {
    fn inner(&self) -> &dyn Disk {
        &self.0
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RuntimeFile(self.0.open(path, mode)?)))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        waiting(|| self.0.sync_dir(path))
    }

    // Creating a log and the first append of a leader epoch each rename a file. After a failover one request may do so
    // for thousands of partitions.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        waiting(|| self.0.rename(from, to))
    }
}

impl FileLayer for RuntimeFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.0
    }

    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        // A shorter read has met either the end of the file or a page that is not cached.
        if Handle::try_current().is_ok()
            && let Ok(Reading::Read(len)) = read_now(&*self.0, buffer, offset_bytes)
            && len == buffer.len()
        {
            return Ok(len);
        }
        waiting(|| self.0.read_at(buffer, offset_bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        waiting(|| self.0.sync_data())
    }

    fn raw_fd(&self) -> Option<i32> {
        self.0.raw_fd()
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::os::unix::net::UnixDatagram;
    use std::time::Duration;

    use chronik_disk::RealDisk;
    use tokio::runtime::Builder;

    use super::*;

    /// A disk that completes an operation only after a task of the runtime has echoed on its socket, and fails if none
    /// does.
    #[derive(Clone)]
    struct SlowDisk(Arc<UnixDatagram>);

    /// A file of a [`SlowDisk`]. Through its descriptor it is read at once.
    struct SlowFile(Arc<dyn DiskFile>, SlowDisk);

    impl SlowDisk {
        fn start() -> Self {
            let (own, other) = UnixDatagram::pair().unwrap();
            own.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
            other.set_nonblocking(true).unwrap();
            let other = tokio::net::UnixDatagram::from_std(other).unwrap();
            tokio::spawn(async move {
                while other.recv(&mut [0]).await.is_ok() && other.send(&[0]).await.is_ok() {}
            });
            Self(Arc::new(own))
        }

        fn wait_for_echo(&self) -> io::Result<()> {
            self.0.send(&[0])?;
            self.0.recv(&mut [0]).map(drop)
        }
    }

    impl DiskLayer for SlowDisk {
        fn inner(&self) -> &dyn Disk {
            &RealDisk
        }

        fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
            Ok(Arc::new(SlowFile(RealDisk.open(path, mode)?, self.clone())))
        }

        fn sync_dir(&self, _path: &Path) -> io::Result<()> {
            self.wait_for_echo()
        }

        fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
            self.wait_for_echo()
        }
    }

    impl FileLayer for SlowFile {
        fn inner(&self) -> &dyn DiskFile {
            &*self.0
        }

        fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
            self.1.wait_for_echo()?;
            self.0.read_at(buffer, offset_bytes)
        }

        fn sync_data(&self) -> io::Result<()> {
            self.1.wait_for_echo()
        }

        fn raw_fd(&self) -> Option<i32> {
            self.0.raw_fd()
        }
    }

    fn written(disk: &dyn Disk, dir: &Path) -> Arc<dyn DiskFile> {
        let file = disk.open(&dir.join("file"), OpenMode::CreateNew).unwrap();
        file.write_all_at(b"header", 0).unwrap();
        file
    }

    fn read(file: &dyn DiskFile, len: usize, offset_bytes: u64) -> Vec<u8> {
        let mut buffer = vec![0; len];
        let read_bytes = file.read_at(&mut buffer, offset_bytes).unwrap();
        buffer.truncate(read_bytes);
        buffer
    }

    #[test]
    fn sockets_are_served_while_a_worker_waits_for_the_disk() {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let task = runtime.spawn(async {
            let (disk, dir) = (RuntimeDisk(SlowDisk::start()), tempfile::tempdir().unwrap());
            let file = written(&disk, dir.path());
            // Both workers fall asleep, and only the one that polls sockets and timers wakes up.
            let rest = || tokio::time::sleep(Duration::from_millis(20));
            rest().await;
            file.sync_data().unwrap();
            rest().await;
            Disk::sync_dir(&disk, dir.path()).unwrap();
            rest().await;
            Disk::rename(&disk, dir.path(), dir.path()).unwrap();
            rest().await;
            // A read past the end looks like a read into an uncached page: it returns fewer bytes.
            if matches!(read_now(&*file, &mut [0; 9], 2), Ok(Reading::Read(4) | Reading::Cold)) {
                assert_eq!(read(&*file, 9, 2), b"ader");
            }
        });
        runtime.block_on(task).unwrap();
    }

    #[test]
    fn files_read_the_same_on_any_thread_and_keep_their_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let file = written(&RuntimeDisk(RealDisk), dir.path());
        assert!(file.raw_fd().is_some());
        let check = async || {
            file.sync_data().unwrap();
            assert_eq!(
                [read(&*file, 3, 1), read(&*file, 9, 4), read(&*file, 1, 6)],
                [&b"ead"[..], b"er", b""]
            );
        };
        for mut runtime in [Builder::new_multi_thread(), Builder::new_current_thread()] {
            runtime.build().unwrap().block_on(check());
        }
    }
}
