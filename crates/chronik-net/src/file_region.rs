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

/// The number of buffers that all pools keep for reuse, rounded up to a multiple of the pools.
const POOL_COUNT_MAX: usize = 16;

#[derive(Default)]
#[repr(align(64))]
struct Pool(Mutex<Vec<Vec<u8>>>);

/// One pool per core.
static POOLS: LazyLock<Vec<Pool>> = LazyLock::new(|| {
    let core_count = std::thread::available_parallelism().map_or(1, NonZero::get);
    (0..core_count.min(SHARD_COUNT)).map(|_| Pool::default()).collect()
});

fn local_pool() -> &'static Mutex<Vec<Vec<u8>>> {
    &POOLS[thread_shard() % POOLS.len()].0
}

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
        let pooled = local_pool().lock().pop();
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
            let mut pool = local_pool().lock();
            if pool.len() < POOL_COUNT_MAX.div_ceil(POOLS.len()) {
                pool.push(std::mem::take(&mut self.0));
            }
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
