//! Working buffers that each thread reuses, so that a batch causes no allocation and zeroes no memory.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

/// A codec's block, the records that are read from it, and an encoder's output.
const CACHED_COUNT_MAX: usize = 3;
/// A larger buffer is freed. It costs little compared with the batch that fills it.
const CACHED_BYTES_MAX: usize = 256 * 1024;

thread_local! {
    static CACHED: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// A buffer that initially holds the bytes of earlier batches. Only bytes that were written to it may be read.
pub(super) struct Scratch {
    bytes: Vec<u8>,
    len: usize,
}

impl Scratch {
    pub(super) fn new(len: usize) -> Self {
        let mut scratch = Self { bytes: CACHED.with_borrow_mut(Vec::pop).unwrap_or_default(), len: 0 };
        scratch.resize(len);
        scratch
    }

    /// The length up to which a resize costs nothing.
    pub(super) const fn capacity(&self) -> usize {
        self.bytes.len()
    }

    /// Changes the length, and keeps the contents.
    pub(super) fn resize(&mut self, len: usize) {
        if self.bytes.len() < len {
            self.bytes.resize(len, 0);
        }
        self.len = len;
    }
}

impl Deref for Scratch {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }
}

impl DerefMut for Scratch {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        self.bytes.get_mut(..self.len).unwrap_or_default()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        CACHED.with_borrow_mut(|cached| {
            if cached.len() < CACHED_COUNT_MAX && self.bytes.capacity() <= CACHED_BYTES_MAX {
                cached.push(std::mem::take(&mut self.bytes));
            }
        });
    }
}
