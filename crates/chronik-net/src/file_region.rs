//! Reads regions of segment files without blocking a network thread on the disk.
//!
//! The sender reads data in the page cache at once, and any other chunk with [`read_cold`].

use std::io;
use std::num::NonZero;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};

use chronik_disk::{DiskFile, SHARD_COUNT, thread_shard};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The largest piece of a file that is read at once.
pub(crate) const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// The smallest piece, used if many connections hold one: a TLS record.
pub(crate) const CHUNK_BYTES_MIN: usize = 16 * 1024;

/// The number of largest buffers that all pools keep for reuse, rounded up to a multiple of the pools.
const POOL_COUNT_MAX: usize = 16;

/// A pool keeps enough buffers of each smaller size for one write: [`CHUNK_BYTES_MAX`], in at most this many.
const SMALL_COUNT_MAX: usize = 32;

/// Free buffers, by the base-2 logarithm of their size.
type FreeBuffers = [Vec<Vec<u8>>; CHUNK_BYTES_MAX.ilog2() as usize + 1];

#[derive(Default)]
#[repr(align(64))]
struct Pool(Mutex<FreeBuffers>);

/// One pool per core.
static POOLS: LazyLock<Vec<Pool>> = LazyLock::new(|| {
    let core_count = std::thread::available_parallelism().map_or(1, NonZero::get);
    (0..core_count.min(SHARD_COUNT)).map(|_| Pool::default()).collect()
});

fn local_pool() -> &'static Mutex<FreeBuffers> {
    &POOLS[thread_shard() % POOLS.len()].0
}

/// A buffer of up to [`CHUNK_BYTES_MAX`] that goes back to a pool when dropped. Reused because a fresh one would
/// be zeroed before each read.
#[derive(Debug)]
pub(crate) struct ChunkBuffer(Vec<u8>);

impl ChunkBuffer {
    /// A buffer of `len_bytes` rounded up to a power of two, or of [`CHUNK_BYTES_MAX`].
    pub(crate) fn new(len_bytes: usize) -> Self {
        let size = len_bytes.min(CHUNK_BYTES_MAX).next_power_of_two();
        let pooled = local_pool().lock()[size.ilog2() as usize].pop();
        Self(pooled.unwrap_or_else(|| vec![0; size]))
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
        let size = self.0.len();
        let count_max = match size {
            CHUNK_BYTES_MAX => POOL_COUNT_MAX.div_ceil(POOLS.len()),
            _ => (CHUNK_BYTES_MAX / size).min(SMALL_COUNT_MAX),
        };
        let free = &mut local_pool().lock()[size.ilog2() as usize];
        if free.len() < count_max {
            free.push(std::mem::take(&mut self.0));
        }
    }
}

/// A read that waits for the disk. It returns its buffer and the number of bytes read.
pub(crate) type ColdRead = Pin<Box<dyn Future<Output = io::Result<(ChunkBuffer, usize)>> + Send>>;

/// Reads a chunk on a blocking thread, once one of `permits` is free.
pub(crate) fn read_cold(
    permits: Arc<Semaphore>,
    file: Arc<dyn DiskFile>,
    position: u64,
    len_bytes: usize,
) -> ColdRead {
    Box::pin(async move {
        let permit = permits.acquire_owned().await.map_err(io::Error::other)?;
        let mut buffer = ChunkBuffer::new(len_bytes);
        let read = move || {
            let _permit = permit;
            let wanted = buffer.0.get_mut(..len_bytes).ok_or(io::ErrorKind::InvalidInput)?;
            file.read_at(wanted, position).map(|read| (buffer, read))
        };
        tokio::task::spawn_blocking(read).await?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_of_all_sizes_are_reused_without_being_zeroed() {
        for len_bytes in [1, 100, 6_000, 50_000, 115_000, 200_000, CHUNK_BYTES_MAX] {
            ChunkBuffer::new(len_bytes).bytes_mut().fill(7);
            let buffer = ChunkBuffer::new(len_bytes);
            assert!((len_bytes..2 * len_bytes).contains(&buffer.bytes().len()));
            assert!(!buffer.bytes().contains(&0), "{len_bytes} bytes");
        }
    }
}
