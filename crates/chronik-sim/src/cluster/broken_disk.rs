//! Planted bugs in the disk layer, and planted corruption of the final logs.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_disk::{Disk, DiskFile, DiskLayer, DiskLock, FileLayer, OpenMode, SimDisk};
use chronik_protocol::records::BatchIter;

use super::corruption;
use super::disks::LOG_DIRS;
use super::planted_bugs::PlantedBug;

/// The positions of the last byte of a batch's base offset and the first byte of its leader epoch. The checksum covers
/// neither.
const BASE_OFFSET_END: u64 = 7;
const LEADER_EPOCH_AT: u64 = 12;
/// The name of a log's first segment.
const FIRST_SEGMENT: &str = "00000000000000000000.log";
/// The sync of a file that fails, counted from 1.
const FAILED_SYNC: u64 = 2;

/// How a disk misbehaves.
#[derive(Clone, Copy)]
pub(super) enum Breakage {
    /// Syncs of log segments do nothing.
    SyncsNothing,
    /// Failed syncs of log segments are reported as successful.
    HidesFailedSyncs,
    /// One sync fails for each file whose path contains this string.
    FailsSyncs(&'static str),
    /// Writes to files with this extension are dropped.
    LosesWrites(&'static str),
    /// Locking a directory always fails.
    LocksNothing,
}

impl Breakage {
    fn concerns(self, path: &Path) -> bool {
        match self {
            Self::SyncsNothing | Self::HidesFailedSyncs => {
                path.extension().is_some_and(|extension| extension == "log")
            }
            Self::FailsSyncs(part) => path.to_string_lossy().contains(part),
            Self::LosesWrites(kind) => path.extension().is_some_and(|extension| extension == kind),
            Self::LocksNothing => false,
        }
    }
}

pub(super) struct BrokenDisk {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) breakage: Breakage,
}

struct BrokenFile {
    file: Arc<dyn DiskFile>,
    breakage: Breakage,
    sync_count: AtomicU64,
}

impl DiskLayer for BrokenDisk {
    fn inner(&self) -> &dyn Disk {
        &*self.disk
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path, mode)?;
        if !self.breakage.concerns(path) {
            return Ok(file);
        }
        Ok(Arc::new(BrokenFile { file, breakage: self.breakage, sync_count: AtomicU64::new(0) }))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        match self.breakage {
            Breakage::LocksNothing => Err(io::ErrorKind::WouldBlock.into()),
            Breakage::SyncsNothing
            | Breakage::HidesFailedSyncs
            | Breakage::FailsSyncs(_)
            | Breakage::LosesWrites(_) => self.disk.lock(path),
        }
    }
}

impl FileLayer for BrokenFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.file
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        match self.breakage {
            Breakage::LosesWrites(_) => Ok(()),
            _ => self.file.write_all_at(bytes, offset_bytes),
        }
    }

    fn write_all_vectored_at(&self, slices: &mut [IoSlice<'_>], offset_bytes: u64) -> io::Result<()> {
        match self.breakage {
            Breakage::LosesWrites(_) => Ok(()),
            _ => self.file.write_all_vectored_at(slices, offset_bytes),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        match self.breakage {
            Breakage::SyncsNothing => Ok(()),
            Breakage::HidesFailedSyncs => {
                drop(self.file.sync_data());
                Ok(())
            }
            Breakage::FailsSyncs(_) if self.sync_count.fetch_add(1, Ordering::Relaxed) + 1 == FAILED_SYNC => {
                Err(io::Error::other("planted bug"))
            }
            Breakage::FailsSyncs(_) | Breakage::LosesWrites(_) | Breakage::LocksNothing => {
                self.file.sync_data()
            }
        }
    }
}

/// Corrupts every non-empty segment on a disk at its last batch, or removes the first segments.
pub(super) fn corrupt_logs(disk: &SimDisk, bug: PlantedBug) {
    let dirs = LOG_DIRS.into_iter().flat_map(|dir| disk.read_dir(Path::new(dir)).unwrap_or_default());
    let names: BTreeSet<_> = dirs.map(|entry| entry.name).collect();
    for path in names.iter().flat_map(|name| corruption::segments(disk, name)) {
        let bytes = disk.read_file(&path).unwrap_or_default();
        let sizes = BatchIter::new(&bytes).map_while(Result::ok).map(|batch| batch.bytes.len());
        let Some(last_size) = sizes.last() else { continue };
        let size = bytes.len() as u64;
        let last = size.saturating_sub(last_size as u64);
        let done = match bug {
            PlantedBug::CorruptDisks => disk.corrupt(&path, size - 1, 1),
            PlantedBug::MoveBatches => disk.corrupt(&path, last + BASE_OFFSET_END, 0x40),
            PlantedBug::AgeBatches => disk.corrupt(&path, last + LEADER_EPOCH_AT, 0x80),
            PlantedBug::TearLogs => {
                disk.open(&path, OpenMode::ReadWrite).and_then(|file| file.truncate(size - 1))
            }
            PlantedBug::LoseFirstSegments if !path.ends_with(FIRST_SEGMENT) => Ok(()),
            PlantedBug::LoseFirstSegments => disk.remove_file(&path),
            _ => return,
        };
        debug_assert!(done.is_ok(), "a readable file is writable");
    }
}
