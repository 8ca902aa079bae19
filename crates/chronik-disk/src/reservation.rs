//! Room for files that must grow while a disk is full.

use std::io;

use crate::DiskFile;

/// What file systems give out at a time, mostly.
const BLOCK_BYTES: u64 = 4 << 10;

/// Whether an operation failed for want of space only.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Room that the disk keeps behind the end of a file (see [`DiskFile::reserve`]).
#[derive(Debug, Default)]
pub struct KeptRoom {
    ahead_bytes: u64,
    step_bytes: u64,
    /// The length up to which the disk is known to have room for the file.
    end_position: u64,
}

impl KeptRoom {
    /// Keeps `ahead_bytes`, and asks for them in steps of `step_bytes`: a disk that is nearly full gives what it has, and most
    /// appends ask for nothing.
    pub const fn new(ahead_bytes: u64, step_bytes: u64) -> Self {
        Self { ahead_bytes, step_bytes, end_position: 0 }
    }

    /// Has the disk keep room for a file that ends at `len_bytes`, as far as it has any.
    pub fn keep(&mut self, file: &dyn DiskFile, len_bytes: u64) -> io::Result<()> {
        let mut step_bytes = self.step_bytes;
        while self.end_position < len_bytes.saturating_add(self.ahead_bytes) {
            let next = self.end_position.max(len_bytes).saturating_add(step_bytes);
            match file.reserve(next) {
                Ok(()) => self.end_position = next,
                // What is left is taken too: the next one to write would have it.
                Err(error) if is_disk_full(&error) && BLOCK_BYTES < step_bytes => step_bytes /= 2,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Makes sure that there is room for a file to grow to `len_bytes`, or fails where the disk is full. Any other error is none:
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

    /// How much is kept for a file that ends at `len_bytes`.
    pub fn kept_bytes(&self, len_bytes: u64) -> u64 {
        self.end_position.saturating_sub(len_bytes)
    }

    /// Gives up to `wanted_bytes` of the room to whoever writes next, and what is left of a write that has failed behind
    /// `len_bytes`.
    pub fn lend(&mut self, file: &dyn DiskFile, len_bytes: u64, wanted_bytes: u64) -> io::Result<()> {
        let rest = self.end_position.saturating_sub(wanted_bytes);
        self.end_position = 0;
        file.truncate(len_bytes)?;
        if len_bytes < rest && file.reserve(rest).is_ok() {
            self.end_position = rest;
        }
        Ok(())
    }
}
