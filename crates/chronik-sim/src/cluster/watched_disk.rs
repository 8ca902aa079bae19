//! The disk layer given to each node. It flips bits in reads, interrupts and rejects writes, and
//! counts the faults that took effect.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use chronik_disk::{Disk, DiskFile, DiskLayer, DiskSpace, FileLayer, OpenMode, SimDisk};
use chronik_log::SyncJob;
use parking_lot::Mutex;

/// A bit to flip in the next non-empty read of a log segment.
#[derive(Clone, Copy)]
pub(super) struct Flip {
    /// The byte's position in the read, modulo the read's length.
    pub(super) position_bytes: usize,
    /// The bit, from 0 to 7.
    pub(super) bit: u8,
}

/// A disk's armed bit flips, and the counts of faults that took effect.
#[derive(Default)]
pub(super) struct DiskFaults(Mutex<State>);

#[derive(Default)]
struct State {
    armed: Vec<Flip>,
    flip_count: u64,
    rejected_count: u64,
    /// A log directory that reports no free space.
    full_dir: Option<&'static str>,
    /// The largest write to a segment that fits, if the disk is nearly full.
    write_bytes_max: Option<usize>,
    /// Runs during the next write to a segment.
    interruption: Option<SyncJob>,
}

impl DiskFaults {
    pub(super) fn arm(&self, flip: Flip) {
        self.0.lock().armed.push(flip);
    }

    pub(super) fn set_full(&self, dir: &'static str) {
        self.0.lock().full_dir = Some(dir);
    }

    /// Sets the largest write to a segment that fits, and returns the previous limit.
    pub(super) fn limit_writes(&self, bytes_max: Option<usize>) -> Option<usize> {
        std::mem::replace(&mut self.0.lock().write_bytes_max, bytes_max)
    }

    /// Runs `job`, and `interruption` during its first write to a segment. Returns `interruption` if there is none.
    pub(super) fn interrupt_write(&self, job: SyncJob, interruption: SyncJob) -> Option<SyncJob> {
        self.0.lock().interruption = Some(interruption);
        job();
        self.0.lock().interruption.take()
    }

    /// Disarms the faults meant for one process, so that they do not hit the next.
    pub(super) fn disarm(&self) {
        let mut state = self.0.lock();
        (state.armed, state.full_dir, state.write_bytes_max) = (Vec::new(), None, None);
    }

    /// The number of bits flipped.
    pub(super) fn flip_count(&self) -> u64 {
        self.0.lock().flip_count
    }

    /// The number of writes rejected because the disk was full.
    pub(super) fn rejected_count(&self) -> u64 {
        self.0.lock().rejected_count
    }

    fn flip(&self, path: &Path, read: &mut [u8]) {
        if read.is_empty() || !is_segment(path) {
            return;
        }
        let mut state = self.0.lock();
        let Some(flip) = state.armed.pop() else { return };
        let position = flip.position_bytes % read.len();
        read[position] ^= 1 << (flip.bit % 8);
        state.flip_count += 1;
    }

    fn begin_write(&self, path: &Path, size_bytes: usize) -> io::Result<()> {
        let interruption = self.0.lock().interruption.take_if(|_| is_segment(path));
        if let Some(interruption) = interruption {
            interruption();
        }
        let is_too_large =
            self.0.lock().write_bytes_max.is_some_and(|max| max < size_bytes && is_segment(path));
        if is_too_large { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn count_rejection<T>(&self, outcome: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &outcome
            && error.kind() == io::ErrorKind::StorageFull
        {
            self.0.lock().rejected_count += 1;
        }
        outcome
    }
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}

pub(super) struct WatchedDisk {
    pub(super) disk: SimDisk,
    pub(super) disk_faults: Arc<DiskFaults>,
}

struct WatchedFile {
    file: Arc<dyn DiskFile>,
    path: Box<Path>,
    disk_faults: Arc<DiskFaults>,
}

impl DiskLayer for WatchedDisk {
    fn inner(&self) -> &dyn Disk {
        &self.disk
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let is_full = self.disk_faults.0.lock().full_dir.is_some_and(|dir| path.starts_with(dir));
        self.disk
            .space(path)
            .map(|space| if is_full { DiskSpace { usable_bytes: 0, ..space } } else { space })
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path, mode)?;
        Ok(Arc::new(WatchedFile { file, path: path.into(), disk_faults: Arc::clone(&self.disk_faults) }))
    }
}

impl FileLayer for WatchedFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.file
    }

    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        let count = self.file.read_at(buffer, offset_bytes)?;
        self.disk_faults.flip(&self.path, &mut buffer[..count]);
        Ok(count)
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.disk_faults.begin_write(&self.path, bytes.len())?;
        self.disk_faults.count_rejection(self.file.write_all_at(bytes, offset_bytes))
    }

    fn write_all_vectored_at(&self, slices: &mut [IoSlice<'_>], offset_bytes: u64) -> io::Result<()> {
        self.disk_faults.begin_write(&self.path, slices.iter().map(|slice| slice.len()).sum())?;
        self.disk_faults.count_rejection(self.file.write_all_vectored_at(slices, offset_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flip_hits_one_segment_read_and_rejected_writes_are_counted() -> io::Result<()> {
        let (inner, disk_faults) = (SimDisk::new(), Arc::new(DiskFaults::default()));
        let disk: &dyn Disk = &WatchedDisk { disk: inner.clone(), disk_faults: Arc::clone(&disk_faults) };
        let log = disk.open(Path::new("/0.log"), OpenMode::CreateNew)?;
        let other = disk.open(Path::new("/other"), OpenMode::CreateNew)?;
        disk_faults.arm(Flip { position_bytes: 5, bit: 9 });
        let read = |file: &Arc<dyn DiskFile>| -> io::Result<Vec<u8>> {
            let mut bytes = vec![0; 2];
            let count = file.read_at(&mut bytes, 0)?;
            bytes.truncate(count);
            Ok(bytes)
        };
        assert!(read(&log)?.is_empty(), "an empty read has no bit to flip");
        for file in [&log, &other] {
            file.write_all_at(&[1, 1], 0)?;
        }
        assert_eq!((read(&other)?, disk_faults.flip_count()), (vec![1, 1], 0));
        assert_eq!((read(&log)?, disk_faults.flip_count()), (vec![1, 3], 1));
        assert_eq!((read(&log)?, disk_faults.flip_count()), (vec![1, 1], 1));
        disk_faults.arm(Flip { position_bytes: 0, bit: 0 });
        disk_faults.disarm();
        assert_eq!(read(&log)?, [1, 1]);

        assert_eq!(disk_faults.rejected_count(), 0);
        inner.set_capacity_bytes(Some(4));
        assert!(log.write_all_at(&[1], 2).is_err());
        assert_eq!(disk_faults.rejected_count(), 1);
        Ok(())
    }
}
