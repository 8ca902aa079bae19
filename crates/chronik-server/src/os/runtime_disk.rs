//! A disk layer that tells the runtime which calls may block, so that its other connections stay served (ADR 84).

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use chronik_disk::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, FileSystem, OpenMode};
use chronik_net::blocking::{brief, long};

/// A disk whose operations block only the calling task.
pub(crate) struct RuntimeDisk<D>(pub(crate) D);

struct RuntimeFile(Arc<dyn DiskFile>);

/// Makes a call that never waits for the disk.
fn instant<T>(call: impl FnOnce() -> T) -> T {
    call()
}

/// Delegates each method through the function that is named before it.
macro_rules! delegate {
    ($($kind:ident $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $name(&self, $($argument: $type),*) $(-> $result)? {
            $kind(|| self.0.$name($($argument),*))
        })*
    };
}

impl<D: Disk> Disk for RuntimeDisk<D> {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let open = || self.0.open(path, mode);
        Ok(Arc::new(RuntimeFile(if mode == OpenMode::Read { long(open) } else { brief(open) }?)))
    }

    delegate! {
        brief create_dir_all(path: &Path) -> io::Result<()>;
        long read_dir(path: &Path) -> io::Result<Vec<DirEntry>>;
        brief rename(from: &Path, to: &Path) -> io::Result<()>;
        brief hard_link(from: &Path, to: &Path) -> io::Result<()>;
        brief remove_file(path: &Path) -> io::Result<()>;
        long remove_dir_all(path: &Path) -> io::Result<()>;
        brief exists(path: &Path) -> io::Result<bool>;
        long sync_dir(path: &Path) -> io::Result<()>;
        brief file_system(path: &Path) -> io::Result<Arc<dyn FileSystem>>;
        brief space(path: &Path) -> io::Result<DiskSpace>;
        brief lock(path: &Path) -> io::Result<Box<dyn DiskLock>>;
    }
}

impl DiskFile for RuntimeFile {
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        let is_task = tokio::task::try_id().is_some();
        let cached = if is_task { self.read_cached_at(buffer, offset_bytes)? } else { 0 };
        // A shorter read has met either the end of the file or a page that is not cached.
        let Some(rest) = buffer.get_mut(cached..).filter(|rest| !rest.is_empty()) else { return Ok(cached) };
        Ok(cached + long(|| self.0.read_at(rest, offset_bytes.saturating_add(cached as u64)))?)
    }

    delegate! {
        // A miss starts a read, which waits if the disk's queue is full.
        brief read_cached_at(buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize>;
        instant is_cached(offset_bytes: u64, len_bytes: usize) -> bool;
        brief write_all_at(bytes: &[u8], offset_bytes: u64) -> io::Result<()>;
        brief write_all_vectored_at(slices: &mut [IoSlice<'_>], offset_bytes: u64) -> io::Result<()>;
        long truncate(len_bytes: u64) -> io::Result<()>;
        brief reserve(len_bytes: u64) -> io::Result<()>;
        long sync_data() -> io::Result<()>;
        brief len_bytes() -> io::Result<u64>;
        instant evict_from_cache(offset_bytes: u64, len_bytes: u64);
        long read_ahead(offset_bytes: u64, len_bytes: u64);
        instant raw_fd() -> Option<i32>;
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use chronik_disk::{DiskLayer, FileLayer, RealDisk};
    use chronik_net::blocking::{start_runtime, watched};
    use tokio::runtime::Builder;
    use tokio::task::yield_now;

    use super::*;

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

    /// A disk or file whose operations report themselves, and wait until the report is dropped.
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

        fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
            self.wait();
            self.0.write_all_at(bytes, offset_bytes)
        }

        fn sync_data(&self) -> io::Result<()> {
            self.wait();
            self.0.sync_data()
        }
    }

    /// Works and then yields, as a connection does. That returns the task to a worker.
    async fn turn<T>(work: impl FnOnce() -> T) -> T {
        let outcome = watched(async { work() }).await;
        yield_now().await;
        outcome
    }

    #[test]
    fn fifty_tasks_of_one_worker_wait_for_each_operation_at_once() {
        let runtime = start_runtime("test", 1, 128).unwrap();
        let (dir, (gate, reports)) = (tempfile::tempdir().unwrap(), mpsc::channel());
        let tasks = [(); 50].map(|()| {
            let (disk, path) = (RuntimeDisk(Gated(RealDisk, gate.clone())), dir.path().join("file"));
            runtime.spawn(async move {
                let file = turn(|| disk.open(&path, OpenMode::Create)).await.unwrap();
                turn(|| file.write_all_at(b"header", 0)).await.unwrap();
                turn(|| file.sync_data()).await.unwrap();
                turn(|| read(&*file, 6, 0)).await
            })
        });
        for operation in ["open", "write", "sync", "read"] {
            let _blocked = [(); 50].map(|()| reports.recv_timeout(Duration::from_secs(20)).expect(operation));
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
