//! A disk layer for tokio threads, which keeps the other connections served while one task waits for the disk.
//!
//! A fetch or an offset lookup opens files and reads index entries and batch headers. If these are not cached, the
//! thread first hands its other tasks to a thread of the blocking pool. The size of that pool bounds the number of
//! tasks that can wait like this; any further one blocks its worker.

use std::io;
use std::path::Path;
use std::sync::Arc;

use chronik_disk::{Disk, DiskFile, DiskLayer, FileLayer, OpenMode};
use tokio::runtime::{Handle, RuntimeFlavor};

/// A disk whose reads block only the calling task, and whose syncs and renames only the calling worker.
pub(crate) struct RuntimeDisk<D>(pub(crate) D);

struct RuntimeFile(Arc<dyn DiskFile>);

/// Hands this worker's tasks to another thread, and then reads.
fn reading<T>(read: impl FnOnce() -> T) -> T {
    if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        tokio::task::block_in_place(read)
    } else {
        read()
    }
}

/// Wakes an idle worker, and then waits. Idle workers poll no sockets while one worker runs a task.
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
        let open = || self.0.open(path, mode);
        Ok(Arc::new(RuntimeFile(if mode == OpenMode::Read { reading(open) } else { open() }?)))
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
        let is_task = tokio::task::try_id().is_some();
        let cached = if is_task { self.0.read_cached_at(buffer, offset_bytes)? } else { 0 };
        // A shorter read has met either the end of the file or a page that is not cached.
        let Some(rest) = buffer.get_mut(cached..).filter(|rest| !rest.is_empty()) else { return Ok(cached) };
        Ok(cached + reading(|| self.0.read_at(rest, offset_bytes.saturating_add(cached as u64)))?)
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
    use std::sync::mpsc;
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
            assert_eq!(read(&*file, 9, 2), b"ader");
        });
        runtime.block_on(task).unwrap();
    }

    /// A disk or file whose opens and reads report themselves, and wait until the report is dropped.
    struct Gated<T>(T, mpsc::Sender<mpsc::Sender<()>>);

    impl<T> Gated<T> {
        fn wait(&self) {
            let (report, released) = mpsc::channel();
            drop(self.1.send(report));
            released.recv().unwrap_err();
        }
    }

    impl DiskLayer for Gated<RealDisk> {
        fn inner(&self) -> &dyn Disk {
            &self.0
        }

        fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
            self.wait();
            Ok(Arc::new(Gated(self.0.open(path, mode)?, self.1.clone())))
        }
    }

    impl FileLayer for Gated<Arc<dyn DiskFile>> {
        fn inner(&self) -> &dyn DiskFile {
            &*self.0
        }

        fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
            self.wait();
            self.0.read_at(buffer, offset_bytes)
        }
    }

    #[test]
    fn one_worker_serves_sockets_while_fifty_tasks_wait_to_open_or_read() {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (dir, (gate, reports)) = (tempfile::tempdir().unwrap(), mpsc::channel());
        written(&RealDisk, dir.path());
        let echo = runtime.block_on(async { SlowDisk::start() });
        let tasks = [(); 50].map(|()| {
            let (disk, path) = (RuntimeDisk(Gated(RealDisk, gate.clone())), dir.path().join("file"));
            runtime.spawn(async move {
                let file = Disk::open(&disk, &path, OpenMode::Read).unwrap();
                // Return to the worker.
                tokio::task::yield_now().await;
                read(&*file, 6, 0)
            })
        });
        for operation in ["open", "read"] {
            let _blocked = [(); 50].map(|()| reports.recv_timeout(Duration::from_secs(20)).expect(operation));
            echo.wait_for_echo().unwrap();
        }
        for task in tasks {
            assert_eq!(runtime.block_on(task).unwrap(), b"header");
        }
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
