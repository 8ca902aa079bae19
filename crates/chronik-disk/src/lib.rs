//! The file system abstraction, with a real and a simulated implementation.
//!
//! All persistent state goes through the [`Disk`] trait: partition logs, the Raft log and checkpoints. The core crates
//! use only this trait, so one test can run a whole cluster on in-memory disks ([`SimDisk`]) that lose unsynced data,
//! tear writes, fill up and fail. The server uses [`RealDisk`].
//!
//! All calls are synchronous and thread-safe, and none retries. In particular, a failed sync is reported only once: a
//! later successful sync does not mean that the earlier data is durable (LOG-3).

#[cfg(target_os = "linux")]
mod cached_reads;
mod health;
mod layer;
mod monitored;
#[cfg(target_os = "linux")]
mod page_cache;
mod real;
mod reservation;
mod routed;
mod sharded;
mod sim;

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use health::{DISK_CHECK_MS, DiskHealth, DiskHealthOptions, DiskState};
pub use layer::{DiskLayer, FileLayer};
pub use real::{LockHolder, RealDisk};
pub use reservation::{SpaceReservation, is_disk_full};
pub use routed::RoutedDisk;
pub use sharded::{SHARD_COUNT, ShardedCounter, thread_shard};
pub use sim::{Crash, Fault, FaultRule, Operation, SECTOR_BYTES, SimDisk};

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading only.
    Read,
    /// An existing file, for reading and writing.
    ReadWrite,
    /// For reading and writing; creates an empty file if none exists.
    Create,
    /// For reading and writing; fails if the file already exists.
    CreateNew,
}

/// One entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The entry's name within the directory.
    pub name: String,
    /// Whether it is a directory itself.
    pub is_dir: bool,
    /// The file's length in bytes, 0 for a directory.
    pub len_bytes: u64,
}

/// A file system.
///
/// A created, renamed or removed name survives a power loss only after [`Disk::sync_dir`] of its directory;
/// written bytes survive only after [`DiskFile::sync_data`].
pub trait Disk: Send + Sync + 'static {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates a directory and its parents. Succeeds if the directory already exists.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Lists a directory, sorted by name.
    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    /// Renames a file or directory, replacing any file at the destination.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory recursively.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Whether a file or directory of this name exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Makes a directory's entries durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Opens the file system that contains `path`, so that it can be synced as a whole. Fails with `Unsupported` if
    /// files can only be synced individually.
    fn file_system(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>>;
    /// Returns the usable and total size of the file system that contains `path`.
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;
    /// Locks the file `path` exclusively until the guard is dropped, creating the file if needed. Fails with
    /// `WouldBlock` if another process holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;

    /// Gives a file a second name, which must not exist. Not every file system supports this.
    fn hard_link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes a file. Succeeds if the file does not exist.
    fn remove_file_if_exists(&self, path: &Path) -> io::Result<()> {
        match self.remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// The former name of [`remove_file_if_exists`](Self::remove_file_if_exists).
    #[deprecated(note = "renamed to `remove_file_if_exists`")]
    fn remove_file_if_there(&self, path: &Path) -> io::Result<()> {
        self.remove_file_if_exists(path)
    }

    /// Reads a whole file.
    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let len = usize::try_from(file.len_bytes()?).map_err(io::Error::other)?;
        let mut contents = vec![0; len];
        let read = file.read_at(&mut contents, 0)?;
        contents.truncate(read);
        Ok(contents)
    }

    /// Replaces a file atomically, so that a crash leaves either the old or the new contents. Writes `<path>.tmp`,
    /// syncs it, renames it to `path` and syncs the directory.
    fn replace_file(&self, path: &Path, contents: &[u8]) -> io::Result<()> {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".tmp");
        let temporary = PathBuf::from(temporary);
        let file = self.open(&temporary, OpenMode::Create)?;
        overwrite(&*file, contents)?;
        file.sync_data()?;
        self.rename(&temporary, path)?;
        match path.parent() {
            Some(parent) => self.sync_dir(parent),
            None => Ok(()),
        }
    }
}

/// Replaces a file's contents in place. If the write fails, the file is truncated to free the partially written data.
pub fn overwrite(file: &dyn DiskFile, contents: &[u8]) -> io::Result<()> {
    // ext4 writes a truncated file to the disk as soon as it is closed, even if it was empty.
    if 0 < file.len_bytes()? {
        file.truncate(0)?;
    }
    file.write_all_at(contents, 0).inspect_err(|_| drop(file.truncate(0)))
}

/// The disk space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that this process may still write.
    pub usable_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
}

/// A file system that can be synced as a whole (`syncfs`). For thousands of small files this is about 100 times faster
/// than syncing each file, but it also waits for all data that other programs have written.
pub trait FileSystem: Send + Sync + 'static {
    /// Makes all directory entries and data on the file system durable, including those of other processes. Fails if
    /// any writeback has failed since this handle was opened.
    fn sync(&self) -> io::Result<()>;
}

/// A held lock, released on drop.
pub trait DiskLock: Send + Sync {}

/// An open file. All reads and writes are positional: there is no cursor.
pub trait DiskFile: Send + Sync + 'static {
    /// Reads up to `buffer.len()` bytes at `offset_bytes`, fewer only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize>;
    /// Like [`read_at`](Self::read_at), but never waits for the disk. Returns fewer bytes, or none, if the rest is not
    /// known to be in the page cache.
    fn read_cached_at(&self, _buffer: &mut [u8], _offset_bytes: u64) -> io::Result<usize> {
        Ok(0)
    }
    /// Whether the whole range is known to be in the page cache.
    fn is_cached(&self, _offset_bytes: u64, _len_bytes: usize) -> bool {
        false
    }
    /// Writes all of `bytes` at `offset_bytes`. After an error any part of them may have been written.
    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()>;
    /// Writes all slices consecutively at `offset_bytes`, in as few system calls as possible. After an error, any part
    /// of them may have been written.
    fn write_all_vectored_at(&self, slices: &mut [IoSlice<'_>], offset_bytes: u64) -> io::Result<()>;
    /// Truncates the file to `len_bytes`, or extends it with zeros.
    fn truncate(&self, len_bytes: u64) -> io::Result<()>;
    /// Reserves disk space for the file to grow to `len_bytes`, without changing its length. Writes within the
    /// reservation succeed even on a full disk.
    ///
    /// Truncating the file releases the reservation, even if the length stays the same. The reservation survives a
    /// power loss once the file is synced. On a file system without support for reservations, this succeeds and does
    /// nothing.
    fn reserve(&self, len_bytes: u64) -> io::Result<()>;
    /// Makes the file's bytes and length durable (fdatasync).
    fn sync_data(&self) -> io::Result<()>;
    /// The file's length in bytes.
    fn len_bytes(&self) -> io::Result<u64>;
    /// Advises the kernel to drop a range from the page cache, so that it does not displace data that others read.
    /// Dirty pages stay. This is only a hint, never blocks, and does nothing on unsupported platforms.
    fn evict_from_cache(&self, _offset_bytes: u64, _len_bytes: u64) {}
    /// The former name of [`evict_from_cache`](Self::evict_from_cache). Chronik no longer calls it.
    #[deprecated(note = "renamed to `evict_from_cache`")]
    fn forget(&self, offset_bytes: u64, len_bytes: u64) {
        self.evict_from_cache(offset_bytes, len_bytes);
    }
    /// Loads a range into the page cache. This is only a hint. A real file waits for the disk, so that the number of
    /// calling threads bounds the reads in flight.
    fn read_ahead(&self, _offset_bytes: u64, _len_bytes: u64) {}
    /// The file descriptor, if there is one, for zero-copy sends.
    fn raw_fd(&self) -> Option<i32> {
        None
    }
}
