//! [`Disk`] on the operating system's file system: a thin wrapper that adds no caching and no retries.

#![expect(clippy::disallowed_methods, reason = "this module is the core's only access to real files")]

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt as _, FileExt, MetadataExt, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use rustix::process::{Flock, FlockType, fcntl_getlk};

use crate::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, FileSystem, OpenMode};
#[cfg(target_os = "linux")]
use crate::{cached_reads::CachedReads, page_cache};

/// The maximum number of slices in one `pwritev` (Linux's `IOV_MAX`).
const SLICES_PER_CALL_MAX: usize = 1024;

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

/// An open operating system file.
#[derive(Debug)]
struct RealFile(File, #[cfg(target_os = "linux")] CachedReads);

/// Identifies a file independently of its name: device and inode.
type FileId = (u64, u64);

/// The files that this process has locked. Closing any descriptor of a file releases the process's `fcntl` lock on it,
/// so these files must not be opened again to inspect the lock.
static LOCKED_FILES: Mutex<BTreeSet<FileId>> = Mutex::new(BTreeSet::new());

/// An `flock` lock and an `fcntl` lock on one file. The kernel treats the two kinds as independent, and Kafka (through
/// Java's `FileChannel.tryLock`) takes and sees only `fcntl` locks. Both are released when the descriptor closes,
/// however the process exits.
#[derive(Debug)]
struct RealLock {
    id: FileId,
    /// Held for its locks only.
    file: Option<File>,
}

impl DiskLock for RealLock {}

impl Drop for RealLock {
    fn drop(&mut self) {
        // Close the file under the mutex. If another thread locked the file first, this close would release its lock
        // too.
        let mut locked_files = LOCKED_FILES.lock();
        drop(self.file.take());
        locked_files.remove(&self.id);
    }
}

/// The holder of a file lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockHolder {
    /// The process id, or `None` if the holder runs in another PID namespace.
    pub process: Option<u32>,
}

impl RealDisk {
    /// Returns the holder of an `fcntl` lock, the kind that both Kafka and Chronik take. Never writes or creates the
    /// file. Returns `None` if the file is not locked or the query fails.
    pub fn lock_holder(&self, path: &Path) -> Option<LockHolder> {
        let locked_files = LOCKED_FILES.lock();
        if locked_files.contains(&file_id(&fs::metadata(path).ok()?)) {
            return Some(LockHolder { process: Some(std::process::id()) });
        }
        let holder = fcntl_getlk(File::open(path).ok()?, &Flock::from(FlockType::WriteLock)).ok()??;
        let process = holder.pid.and_then(|pid| u32::try_from(pid.as_raw_nonzero().get()).ok());
        Some(LockHolder { process })
    }
}

fn file_id(metadata: &fs::Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}

/// Takes an `fcntl` lock. Returns false if the file system does not support them.
fn lock_fcntl(file: &File) -> io::Result<bool> {
    match fcntl_lock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(true),
        Err(Errno::ACCESS | Errno::AGAIN) => Err(io::ErrorKind::WouldBlock.into()),
        Err(Errno::NOLCK | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Whether the file is on NFS or SMB. These implement `flock` with `fcntl`, so the second of the two locks would
/// conflict with the first.
#[cfg(target_os = "linux")]
fn emulates_flock(file: &File) -> bool {
    const NFS: u64 = 0x6969;
    const SMB: [u64; 3] = [0x517b, 0xff53_4d42, 0xfe53_4d42];
    rustix::fs::fstatfs(file).is_ok_and(|found| {
        // The magic numbers have 32 bits and may be sign-extended.
        let kind = u64::from(u32::try_from(found.f_type & 0xffff_ffff).unwrap_or_default());
        kind == NFS || SMB.contains(&kind)
    })
}

/// macOS and the BSDs keep both kinds of lock in one table, so the second would conflict with the first.
#[cfg(not(target_os = "linux"))]
fn emulates_flock(_file: &File) -> bool {
    true
}

/// An open directory on the file system. `syncfs` on it reports the writeback errors since it was opened.
#[cfg(target_os = "linux")]
#[derive(Debug)]
struct RealFileSystem(File);

#[cfg(target_os = "linux")]
impl FileSystem for RealFileSystem {
    fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.0)?)
    }
}

/// Whether `syncfs` writes everything and reports errors, as it does on ext4, XFS, Btrfs and F2FS. It does nothing on
/// FUSE, and overlayfs does not propagate errors.
#[cfg(target_os = "linux")]
fn supports_syncfs(dir: &File) -> bool {
    const KNOWN: [u64; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];
    rustix::fs::fstatfs(dir)
        .is_ok_and(|found| u64::try_from(found.f_type).is_ok_and(|kind| KNOWN.contains(&kind)))
}

/// Whether this kernel release reports writeback errors from `syncfs`, which Linux does since 5.8.
#[cfg(target_os = "linux")]
fn syncfs_reports_errors(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) => (5, 8) <= (major, minor),
        _ => false,
    }
}

/// The mode of new files, which have records or credentials. The umask decides only about the group's access.
const FILE_MODE: u32 = 0o660;
/// The mode of new directories.
const DIRECTORY_MODE: u32 = 0o770;

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).mode(FILE_MODE);
        match mode {
            OpenMode::Read => {}
            OpenMode::ReadWrite => {
                options.write(true);
            }
            OpenMode::Create => {
                options.write(true).create(true).truncate(false);
            }
            OpenMode::CreateNew => {
                options.write(true).create_new(true);
            }
        }
        Ok(Arc::new(RealFile(
            options.open(path)?,
            #[cfg(target_os = "linux")]
            CachedReads::default(),
        )))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            // Skip a file that was removed after the listing.
            let metadata = match fs::metadata(entry.path()) {
                Ok(metadata) => metadata,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            let is_dir = metadata.is_dir();
            entries.push(DirEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                is_dir,
                len_bytes: if is_dir { 0 } else { metadata.len() },
            });
        }
        entries.sort();
        Ok(entries)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        // The parent of a bare relative name is the empty path.
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        File::open(path)?.sync_all().map_err(|error| match Errno::from_io_error(&error) {
            Some(Errno::INVAL | Errno::NOTSUP | Errno::NOSYS) => io::Error::new(
                io::ErrorKind::Unsupported,
                format!(
                    "the file system cannot sync directories ({error}), so a crash could lose files; choose a directory \
                     on a local file system such as XFS or ext4"
                ),
            ),
            Some(_) | None => error,
        })
    }

    #[cfg(target_os = "linux")]
    fn file_system(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        let dir = File::open(path)?;
        if !supports_syncfs(&dir)
            || !syncfs_reports_errors(&fs::read_to_string("/proc/sys/kernel/osrelease")?)
        {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(Arc::new(RealFileSystem(dir)))
    }

    #[cfg(not(target_os = "linux"))]
    fn file_system(&self, _path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let found = rustix::fs::statvfs(path)?;
        Ok(DiskSpace {
            usable_bytes: found.f_bavail.saturating_mul(found.f_frsize),
            total_bytes: found.f_blocks.saturating_mul(found.f_frsize),
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let in_use = || {
            io::Error::new(
                io::ErrorKind::WouldBlock,
                format!("{} is locked by another process", path.display()),
            )
        };
        let mut locked_files = LOCKED_FILES.lock();
        if fs::metadata(path).is_ok_and(|metadata| locked_files.contains(&file_id(&metadata))) {
            return Err(in_use());
        }
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let is_locked = match lock_fcntl(&file) {
            Ok(is_locked) => is_locked,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(in_use()),
            Err(error) => return Err(error),
        };
        if !(is_locked && emulates_flock(&file)) {
            match file.try_lock() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => return Err(in_use()),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        let id = file_id(&file.metadata()?);
        locked_files.insert(id);
        Ok(Box::new(RealLock { id, file: Some(file) }))
    }
}

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        let mut read_bytes = 0;
        while let Some(rest) = buffer.get_mut(read_bytes..)
            && !rest.is_empty()
        {
            match self.0.read_at(rest, offset_bytes.saturating_add(read_bytes as u64)) {
                Ok(0) => break,
                Ok(count) => read_bytes = read_bytes.saturating_add(count),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read_bytes)
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        self.1.read(&self.0, buffer, offset_bytes)
    }

    #[cfg(target_os = "linux")]
    fn is_cached(&self, offset_bytes: u64, len_bytes: usize) -> bool {
        self.1.is_cached(&self.0, offset_bytes, len_bytes)
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset_bytes)
    }

    fn write_all_vectored_at(&self, slices: &mut [IoSlice<'_>], offset_bytes: u64) -> io::Result<()> {
        if let [only] = slices {
            // `pwrite` is cheaper: the kernel has no slice list to copy and check.
            return self.write_all_at(only, offset_bytes);
        }
        let mut rest = slices;
        let mut offset_bytes = offset_bytes;
        // Skip leading empty slices: a zero-length write would be mistaken for a full disk.
        IoSlice::advance_slices(&mut rest, 0);
        while !rest.is_empty() {
            let batch = &rest[..rest.len().min(SLICES_PER_CALL_MAX)];
            match rustix::io::pwritev(&self.0, batch, offset_bytes) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    offset_bytes = offset_bytes.saturating_add(count as u64);
                    IoSlice::advance_slices(&mut rest, count);
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn truncate(&self, len_bytes: u64) -> io::Result<()> {
        self.0.set_len(len_bytes)
    }

    #[cfg(target_os = "linux")]
    fn reserve(&self, len_bytes: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};

        let current_bytes = self.len_bytes()?;
        let Some(wanted_bytes) = len_bytes.checked_sub(current_bytes).filter(|wanted| *wanted > 0) else {
            return Ok(());
        };
        loop {
            match fallocate(&self.0, FallocateFlags::KEEP_SIZE, current_bytes, wanted_bytes) {
                Err(Errno::INTR) => {}
                Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn reserve(&self, _len_bytes: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    #[cfg(target_os = "linux")]
    fn evict_from_cache(&self, offset_bytes: u64, len_bytes: u64) {
        page_cache::evict(&self.0, offset_bytes, len_bytes);
    }

    #[cfg(target_os = "linux")]
    fn read_ahead(&self, offset_bytes: u64, len_bytes: u64) {
        self.1.load(&self.0, offset_bytes, len_bytes);
    }

    fn raw_fd(&self) -> Option<i32> {
        Some(self.0.as_raw_fd())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Whether reading a byte causes disk I/O on this thread. `None` if the kernel has no I/O accounting.
    fn reads_from_disk(file: &dyn DiskFile, position: u64) -> Option<bool> {
        let disk_read_bytes = || {
            let counts = fs::read_to_string("/proc/thread-self/io").ok()?;
            counts.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<u64>().ok())
        };
        let before_bytes = disk_read_bytes()?;
        assert_eq!(file.read_at(&mut [0], position).ok(), Some(1));
        Some(before_bytes < disk_read_bytes()?)
    }

    #[test]
    fn advice_evicts_or_loads_only_its_range() {
        // The kernel evicts a whole folio at a time, which is at most 2 MB.
        const PART: u64 = 4 << 20;
        /// The kernel may reclaim any page at any time, so retry until one attempt is undisturbed.
        const ATTEMPTS_MAX: usize = 200;
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.open(&dir.path().join("file"), OpenMode::CreateNew).unwrap();
        let written = vec![7; usize::try_from(2 * PART).unwrap()];
        let from_disk_after = |advise: &dyn Fn()| {
            file.write_all_at(&written, 0).unwrap();
            file.sync_data().unwrap();
            advise();
            page_cache::wait_until_idle();
            [PART / 2, PART + PART / 2].map(|position| reads_from_disk(&*file, position))
        };
        let evict_first = || {
            // An empty range must be a no-op, although `posix_fadvise` treats it as the rest of the file.
            file.evict_from_cache(0, 0);
            file.evict_from_cache(0, PART);
        };
        let read_second = || {
            file.evict_from_cache(0, 2 * PART);
            page_cache::wait_until_idle();
            file.read_ahead(PART, PART);
        };
        // A tmpfs keeps files only in memory.
        let has_disk = supports_syncfs(&File::open(dir.path()).unwrap());
        for (name, advise) in [("evict_from_cache", &evict_first as &dyn Fn()), ("read_ahead", &read_second)]
        {
            let is_as_advised = |found: [Option<bool>; 2]| {
                !has_disk || matches!(found, [Some(true), Some(false)] | [None, None])
            };
            assert!((0..ATTEMPTS_MAX).any(|_| is_as_advised(from_disk_after(advise))), "{name}");
            let mut read = vec![0; written.len()];
            assert_eq!(file.read_at(&mut read, 0).unwrap(), written.len());
            assert!(read == written, "{name} has changed the file");
        }
    }

    #[test]
    fn syncfs_is_trusted_only_since_linux_5_8() {
        for (release, is_trusted) in [
            ("6.18.44-generic\n", true),
            ("5.8.0", true),
            ("5.7.19", false),
            ("4.18.0-553.el8", false),
            ("10.0", true),
            ("", false),
            ("linux", false),
        ] {
            assert_eq!(syncfs_reports_errors(release), is_trusted, "{release:?}");
        }
    }
}
