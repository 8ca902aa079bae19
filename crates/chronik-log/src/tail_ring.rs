//! An in-memory cache of a log's most recent batches, for readers at the end of the log.

mod demand;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};

pub(crate) use demand::TailDemand;

/// Batches smaller than this are copied, because a reference would keep the whole request buffer alive, which can
/// double the memory use. Larger batches are kept by reference: the appender passes none that is less than half of its
/// request.
pub(crate) const COPY_BELOW_BYTES: usize = 2 * 1024;
/// Copies share blocks of this fraction of the ring's size, so that the first and last blocks waste little memory.
const BLOCK_DIVISOR: u64 = 16;
/// The maximum block size. The budget does not count the unused parts of a ring's first and last blocks.
const BLOCK_BYTES_MAX: u64 = 8 * 1024;
/// A new block is allocated only if it fits this many batches of the current size. This bounds the unused part of the
/// previous block.
const BATCHES_IN_BLOCK_MIN: usize = 4;
/// A search tries this many of the newest batches first.
const SCANNED_BATCHES_MAX: usize = 4;
/// The overhead per batch: its entry in a half-full queue. For small batches this is most of the memory.
const ENTRY_BYTES: u64 = 2 * size_of::<RingBatch>() as u64;

/// The memory budget that all tail rings share.
#[derive(Debug)]
pub struct MemoryBudget {
    limit_bytes: u64,
    used_bytes: AtomicU64,
}

impl MemoryBudget {
    /// A budget of `limit_bytes`.
    pub fn new(limit_bytes: u64) -> Self {
        Self { limit_bytes, used_bytes: AtomicU64::new(0) }
    }

    /// The bytes in use.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Takes `bytes` from the budget. Returns false if too few are left.
    pub(crate) fn try_take(&self, bytes: u64) -> bool {
        self.used_bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
                used.checked_add(bytes).filter(|&sum| sum <= self.limit_bytes)
            })
            .is_ok()
    }

    pub(crate) fn release(&self, bytes: u64) {
        if bytes > 0 {
            self.used_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

/// One batch in memory.
#[derive(Clone, Debug)]
pub(crate) struct RingBatch {
    pub(crate) base_offset: i64,
    pub(crate) last_offset: i64,
    pub(crate) bytes: Bytes,
    /// The total size of the batches before it, counted from an arbitrary start.
    position: u64,
}

/// The most recent batches of one log. They are contiguous and reach the log end offset.
#[derive(Debug)]
pub(crate) struct TailRing {
    batches: VecDeque<RingBatch>,
    bytes: u64,
    /// The unused part of the block into which small batches are copied.
    block: BytesMut,
    budget: Arc<MemoryBudget>,
}

impl TailRing {
    pub(crate) fn new(budget: Arc<MemoryBudget>) -> Self {
        Self { batches: VecDeque::new(), bytes: 0, block: BytesMut::new(), budget }
    }

    /// Appends a batch and evicts older ones as needed. If the batch still does not fit, the ring is left empty,
    /// because it must never have a gap before the log end offset.
    pub(crate) fn push(&mut self, base_offset: i64, last_offset: i64, bytes: &Bytes, bytes_max: u64) {
        let len = bytes.len() as u64;
        // The new batch takes over the share of those that it evicts. The shared budget sees only the difference.
        let (needed, mut freed) = (len + ENTRY_BYTES, 0);
        while self.bytes.saturating_add(len) > bytes_max
            || (freed < needed && !self.budget.try_take(needed - freed))
        {
            let Some(evicted) = self.batches.pop_front() else { return self.budget.release(freed) };
            freed += self.subtract(&evicted);
        }
        self.budget.release(freed.saturating_sub(needed));
        self.bytes += len;
        let bytes = if bytes.len() < COPY_BELOW_BYTES { self.copy(bytes) } else { bytes.clone() };
        let position = self.batches.back().map_or(0, |last| last.position + last.bytes.len() as u64);
        self.batches.push_back(RingBatch { base_offset, last_offset, bytes, position });
    }

    /// Copies a small batch into a shared block. In a ring of 160 kB, one allocation holds 81 batches of 100 bytes.
    fn copy(&mut self, batch: &[u8]) -> Bytes {
        if self.block.capacity() < batch.len() {
            let block_bytes = usize::try_from((self.bytes / BLOCK_DIVISOR).min(BLOCK_BYTES_MAX)).unwrap_or(0);
            if block_bytes / BATCHES_IN_BLOCK_MIN < batch.len() {
                return Bytes::copy_from_slice(batch);
            }
            // Round down to a multiple of this batch's size, because the next batches usually have the same size.
            let unused_bytes = block_bytes.checked_rem(batch.len()).unwrap_or(0);
            self.block = BytesMut::with_capacity(block_bytes - unused_bytes);
        }
        self.block.extend_from_slice(batch);
        self.block.split().freeze()
    }

    fn pop_front(&mut self) -> bool {
        let Some(batch) = self.batches.pop_front() else { return false };
        self.release(&batch);
        true
    }

    fn release(&mut self, batch: &RingBatch) {
        let freed = self.subtract(batch);
        self.budget.release(freed);
    }

    /// Accounts for a removed batch, and returns its share of the budget.
    fn subtract(&mut self, batch: &RingBatch) -> u64 {
        let len = batch.bytes.len() as u64;
        self.bytes -= len;
        if self.bytes == 0 {
            self.block = BytesMut::new();
        }
        len + ENTRY_BYTES
    }

    /// The size of the batches from the one that contains `offset` on, if the ring has that batch.
    pub(crate) fn bytes_from(&self, offset: i64) -> Option<u64> {
        Some(self.bytes - (self.batches_from(offset)?.next()?.position - self.batches.front()?.position))
    }

    /// The batches starting with the one that contains `offset`, or `None` if the ring does not reach back that far.
    pub(crate) fn batches_from(&self, offset: i64) -> Option<impl Iterator<Item = &RingBatch>> {
        if self.batches.front()?.base_offset > offset {
            return None;
        }
        // Most readers want the newest batches, and a binary search would miss the CPU's cache at each step.
        let is_before = |batch: &RingBatch| batch.last_offset < offset;
        let newer_count = self.batches.iter().rev().take(SCANNED_BATCHES_MAX).position(is_before);
        let first = newer_count
            .map_or_else(|| self.batches.partition_point(is_before), |count| self.batches.len() - count);
        Some(self.batches.range(first..))
    }

    /// Drops the batches that end below `offset`, after compaction has changed them on disk.
    pub(crate) fn evict_below(&mut self, offset: i64) {
        while self.batches.front().is_some_and(|batch| batch.last_offset < offset) && self.pop_front() {}
    }

    /// Drops the batches that end at or after `offset`.
    pub(crate) fn truncate(&mut self, offset: i64) {
        while self.batches.back().is_some_and(|batch| batch.last_offset >= offset) {
            if let Some(batch) = self.batches.pop_back() {
                self.release(&batch);
            }
        }
    }

    #[cfg(test)]
    fn check(&self) {
        assert_eq!(self.bytes, self.batches.iter().map(|batch| batch.bytes.len() as u64).sum::<u64>());
    }
}

impl Drop for TailRing {
    fn drop(&mut self) {
        self.budget.release(self.bytes + self.batches.len() as u64 * ENTRY_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offsets(ring: &TailRing, from: i64) -> Option<Vec<i64>> {
        ring.batches_from(from).map(|batches| batches.map(|batch| batch.base_offset).collect())
    }

    #[test]
    fn new_batches_evict_old_ones() {
        let budget = Arc::new(MemoryBudget::new(1000));
        let mut ring = TailRing::new(Arc::clone(&budget));
        for batch in 0..10_i64 {
            ring.push(batch * 10, batch * 10 + 9, &Bytes::from(vec![0; 100]), 350);
            ring.check();
        }
        assert_eq!(budget.used_bytes(), 3 * (100 + ENTRY_BYTES));
        assert_eq!(offsets(&ring, 69), None);
        assert_eq!(offsets(&ring, 70), Some(vec![70, 80, 90]));
        assert_eq!(offsets(&ring, 85), Some(vec![80, 90]));
        assert_eq!(offsets(&ring, 100), Some(vec![]));
        ring.evict_below(79);
        assert_eq!(offsets(&ring, 70), Some(vec![70, 80, 90]), "only whole batches are evicted");
        ring.truncate(90);
        assert_eq!(offsets(&ring, 70), Some(vec![70, 80]));
        ring.evict_below(80);
        ring.check();
        assert_eq!(offsets(&ring, 70), None);
        assert_eq!(offsets(&ring, 80), Some(vec![80]));
        ring.truncate(75);
        assert_eq!(offsets(&ring, 80), None);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn small_batches_share_blocks_that_grow_with_the_ring() {
        let mut ring = TailRing::new(Arc::new(MemoryBudget::new(u64::MAX)));
        let batch = |offset: i64| Bytes::from(format!("{offset:100}"));
        for offset in 0..10_000 {
            ring.push(offset, offset, &batch(offset), u64::MAX);
            assert!(ring.block.capacity() as u64 <= (ring.bytes / BLOCK_DIVISOR).min(BLOCK_BYTES_MAX));
        }
        assert!(ring.batches.iter().all(|kept| kept.bytes == batch(kept.base_offset)));
        let ranges: Vec<_> = ring.batches.iter().map(|kept| kept.bytes.as_ptr_range()).collect();
        let block_count = ranges.chunk_by(|one, next| one.end == next.start).count();
        assert!(block_count < 250, "{block_count} blocks");
        ring.truncate(0);
        assert_eq!(ring.block.capacity(), 0);
    }

    #[test]
    fn batches_of_mixed_sizes_leave_little_of_a_block_unused() {
        let mut ring = TailRing::new(Arc::new(MemoryBudget::new(u64::MAX)));
        let mut abandoned_bytes = 0;
        for (offset, len) in (0..1_000).zip([100, 2_000].into_iter().cycle()) {
            let (left_at, left_bytes) = (ring.block.as_ptr(), ring.block.capacity());
            ring.push(offset, offset, &Bytes::from(vec![0; len]), 32_000);
            let is_same_block = [left_at, left_at.wrapping_add(len)].contains(&ring.block.as_ptr());
            abandoned_bytes += if is_same_block { 0 } else { left_bytes };
        }
        assert!(abandoned_bytes < 100_000, "{abandoned_bytes} bytes unused for 1,050,000 bytes of batches");
    }

    #[test]
    fn a_batch_that_does_not_fit_leaves_no_gap() {
        let budget = Arc::new(MemoryBudget::new(250 + 2 * ENTRY_BYTES));
        let mut ring = TailRing::new(Arc::clone(&budget));
        let mut other = TailRing::new(Arc::clone(&budget));
        other.push(0, 0, &Bytes::from(vec![0; 100]), 1000);
        ring.push(0, 0, &Bytes::from(vec![0; 100]), 1000);
        ring.push(1, 1, &Bytes::from(vec![0; 100]), 1000);
        assert_eq!(offsets(&ring, 1), Some(vec![1]), "the shared budget evicted the first batch");
        ring.push(2, 2, &Bytes::from(vec![0; 200]), 1000);
        assert_eq!(offsets(&ring, 2), None);
        drop(other);
        assert_eq!(budget.used_bytes(), 0);
    }
}
