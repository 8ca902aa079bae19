//! Reads regions of segment files without blocking a network thread on the disk.
//!
//! Data in the page cache is read at once. Otherwise the read returns [`Reading::Cold`], and the sender reads that
//! chunk on a blocking thread.

use std::io;
use std::sync::Arc;

use chronik_disk::DiskFile;
use parking_lot::Mutex;
#[cfg(target_os = "linux")]
use rustix::fd::BorrowedFd;

/// The largest piece of a file that is read at once.
pub(crate) const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// The smallest piece, used if many connections hold one: a TLS record.
pub(crate) const CHUNK_BYTES_MIN: usize = 16 * 1024;

/// The number of buffers kept for reuse.
const POOL_COUNT_MAX: usize = 16;

static POOL: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());

/// A buffer of up to [`CHUNK_BYTES_MAX`] that goes back to a pool when dropped. Reused because a fresh one would
/// be zeroed before each read.
#[derive(Debug)]
pub(crate) struct ChunkBuffer(Vec<u8>);

impl ChunkBuffer {
    /// A buffer of at least `len_bytes`, or of [`CHUNK_BYTES_MAX`].
    pub(crate) fn new(len_bytes: usize) -> Self {
        // A pooled buffer would be mostly unused.
        if len_bytes <= CHUNK_BYTES_MAX / 2 {
            return Self(vec![0; len_bytes]);
        }
        let pooled = POOL.lock().pop();
        Self(pooled.unwrap_or_else(|| vec![0; CHUNK_BYTES_MAX]))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl Drop for ChunkBuffer {
    fn drop(&mut self) {
        if self.0.len() == CHUNK_BYTES_MAX {
            let mut pool = POOL.lock();
            if pool.len() < POOL_COUNT_MAX {
                pool.push(std::mem::take(&mut self.0));
            }
        }
    }
}

/// The result of a non-blocking read.
#[derive(Debug)]
pub enum Reading {
    /// The number of bytes read.
    Read(usize),
    /// The read would block on the disk.
    Cold,
}

/// Reads from the page cache, or from a file in memory.
#[cfg(target_os = "linux")]
pub fn read_now(file: &dyn DiskFile, buffer: &mut [u8], position: u64) -> io::Result<Reading> {
    use rustix::io::{Errno, IoSliceMut, ReadWriteFlags, preadv2};

    if let Some(fd) = descriptor(file) {
        match preadv2(fd, &mut [IoSliceMut::new(buffer)], position, ReadWriteFlags::NOWAIT) {
            // Linux 5.9 and 5.10 also return 0 bytes for an uncached page, so only a blocking read can detect the end
            // of the file.
            Ok(0) | Err(Errno::AGAIN) => return Ok(Reading::Cold),
            Ok(read) => return Ok(Reading::Read(read)),
            // The file system does not support `NOWAIT`; fall back to a blocking read of one chunk.
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    file.read_at(buffer, position).map(Reading::Read)
}

/// Reads from the page cache, or from a file in memory.
#[cfg(not(target_os = "linux"))]
pub fn read_now(file: &dyn DiskFile, buffer: &mut [u8], position: u64) -> io::Result<Reading> {
    file.read_at(buffer, position).map(Reading::Read)
}

/// Reads a chunk, blocking on the disk if necessary.
pub(crate) fn read_waiting(
    file: &Arc<dyn DiskFile>,
    position: u64,
    len_bytes: usize,
) -> io::Result<(ChunkBuffer, usize)> {
    let mut buffer = ChunkBuffer::new(len_bytes);
    let wanted = buffer.0.get_mut(..len_bytes).ok_or(io::ErrorKind::InvalidInput)?;
    let read = file.read_at(wanted, position)?;
    Ok((buffer, read))
}

/// Sends up to `len_bytes` of the file with `sendfile`.
#[cfg(target_os = "linux")]
pub(crate) fn sendfile(
    socket: BorrowedFd<'_>,
    file: &dyn DiskFile,
    position: u64,
    len_bytes: usize,
) -> io::Result<usize> {
    let fd = descriptor(file).ok_or(io::ErrorKind::Unsupported)?;
    let mut offset = position;
    Ok(rustix::fs::sendfile(socket, fd, Some(&mut offset), len_bytes)?)
}

/// Whether [`sendfile`] can send this file.
pub(crate) fn can_sendfile(file: &dyn DiskFile) -> bool {
    cfg!(target_os = "linux") && file.raw_fd().is_some()
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "DiskFile exposes only a raw descriptor")]
fn descriptor(file: &dyn DiskFile) -> Option<BorrowedFd<'_>> {
    let number = file.raw_fd().filter(|number| *number >= 0)?;
    // SAFETY: the descriptor belongs to `file`, which stays open for as long as it is borrowed here.
    Some(unsafe { BorrowedFd::borrow_raw(number) })
}
