//! Reserves disk space for files that must be able to grow while the disk is full, such as the journal and the Raft
//! log.

use std::io;

use crate::DiskFile;

/// The typical allocation unit of a file system.
const BLOCK_BYTES: u64 = 4 << 10;

/// Whether an operation failed for lack of disk space or quota.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Disk space reserved beyond the end of a file (see [`DiskFile::reserve`]).
#[derive(Debug, Default)]
pub struct SpaceReservation {
    ahead_bytes: u64,
    step_bytes: u64,
    /// The file length up to which space is known to be reserved.
    end_position: u64,
}

impl SpaceReservation {
    /// Creates a reservation of `ahead_bytes` that grows in steps of `step_bytes`. The steps let a nearly full disk
    /// grant part of it, and spare most appends a system call.
    pub const fn new(ahead_bytes: u64, step_bytes: u64) -> Self {
        Self { ahead_bytes, step_bytes, end_position: 0 }
    }

    /// Extends the reservation beyond a file of `len_bytes`, as far as free space allows.
    pub fn reserve_ahead(&mut self, file: &dyn DiskFile, len_bytes: u64) -> io::Result<()> {
        let mut step_bytes = self.step_bytes;
        while self.end_position < len_bytes.saturating_add(self.ahead_bytes) {
            let next = self.end_position.max(len_bytes).saturating_add(step_bytes);
            match file.reserve(next) {
                Ok(()) => self.end_position = next,
                // Retry with a smaller step to reserve the remaining space before another writer takes it.
                Err(error) if is_disk_full(&error) && BLOCK_BYTES < step_bytes => step_bytes /= 2,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Ensures that the file can grow to `len_bytes`. Fails only if the disk is full: other errors are ignored, because
    /// a write may still succeed.
    pub fn require(&mut self, file: &dyn DiskFile, len_bytes: u64) -> io::Result<()> {
        if len_bytes <= self.end_position {
            return Ok(());
        }
        match file.reserve(len_bytes) {
            Err(error) if is_disk_full(&error) => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// The reserved space beyond a file of `len_bytes`.
    pub fn reserved_bytes(&self, len_bytes: u64) -> u64 {
        self.end_position.saturating_sub(len_bytes)
    }

    /// Releases up to `wanted_bytes` of the reservation for other writers. Also truncates the file to `len_bytes`,
    /// which frees the remains of a failed write.
    pub fn release(&mut self, file: &dyn DiskFile, len_bytes: u64, wanted_bytes: u64) -> io::Result<()> {
        let rest = self.end_position.saturating_sub(wanted_bytes);
        self.end_position = 0;
        file.truncate(len_bytes)?;
        if len_bytes < rest && file.reserve(rest).is_ok() {
            self.end_position = rest;
        }
        Ok(())
    }
}
