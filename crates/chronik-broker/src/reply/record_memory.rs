//! Bounds the record data that unsent fetch responses keep in memory.
//!
//! A response shares batches with the tail ring, and keeps them alive after the ring has dropped them. If the budget is
//! spent, a fetch responds with file regions instead. Only reads of the bucket wait for memory, and stalled readers then
//! lose their connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use chronik_types::MonotonicMs;
use parking_lot::Mutex;

/// What a batch costs beyond its bytes: its entries in the response and in the send queue.
const ENTRY_BYTES: u64 = 128;

/// The first bytes of a response may use the whole budget, and the rest only half of it. The socket buffer takes these
/// bytes at once, so slow consumers leave half of the budget to consumers that keep up.
const SMALL_RESPONSE_BYTES: u64 = 1 << 20;

/// For how long the budget counts as contended after a read has found it spent, in milliseconds. Clients repeat their
/// fetches sooner.
const CONTENDED_MS: u64 = 10_000;

/// The budget that the responses to all consumers share.
#[derive(Debug)]
pub(crate) struct RecordMemory {
    limit_bytes: u64,
    used_bytes: AtomicU64,
    awaited_at: Mutex<Option<MonotonicMs>>,
}

impl RecordMemory {
    pub(crate) fn new(limit_bytes: u64) -> Arc<Self> {
        Arc::new(Self { limit_bytes, used_bytes: AtomicU64::new(0), awaited_at: Mutex::default() })
    }

    /// Records that a read has to wait for memory.
    pub(crate) fn record_wait(&self, now: MonotonicMs) {
        *self.awaited_at.lock() = Some(now);
    }

    /// Whether reads wait for memory.
    pub(crate) fn is_contended(&self, now: MonotonicMs) -> bool {
        self.awaited_at.lock().is_some_and(|at| now.since_ms(at) < CONTENDED_MS)
    }

    /// Reserves the memory of `batches`, which follow `preceding_bytes` of records in their response.
    pub(crate) fn try_reserve(
        self: &Arc<Self>,
        batches: &[Bytes],
        preceding_bytes: u64,
    ) -> Option<RecordLease> {
        let record_bytes: u64 = batches.iter().map(|batch| batch.len() as u64).sum();
        let is_small = preceding_bytes + record_bytes <= SMALL_RESPONSE_BYTES;
        let limit = if is_small { self.limit_bytes } else { self.limit_bytes / 2 };
        let bytes = record_bytes + batches.len() as u64 * ENTRY_BYTES;
        let take = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= limit);
        self.used_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, take).ok()?;
        Some(RecordLease { memory: Arc::clone(self), bytes })
    }
}

/// The reservation for one partition's batches. Dropping it releases them.
#[derive(Debug)]
pub(crate) struct RecordLease {
    memory: Arc<RecordMemory>,
    bytes: u64,
}

impl RecordLease {
    /// Keeps the reservation until the last of `batches` is sent or discarded.
    pub(crate) fn attach(self, batches: &mut [Bytes]) {
        if let Some(last) = batches.last_mut() {
            *last = Bytes::from_owner(LeasedBatch { batch: std::mem::take(last), _lease: self });
        }
    }
}

impl Drop for RecordLease {
    fn drop(&mut self) {
        self.memory.used_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

struct LeasedBatch {
    batch: Bytes,
    _lease: RecordLease,
}

impl AsRef<[u8]> for LeasedBatch {
    fn as_ref(&self) -> &[u8] {
        &self.batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_responses_leave_half_of_the_budget_to_small_ones() {
        let memory = RecordMemory::new(10 * (1_000 + ENTRY_BYTES));
        let batches = [Bytes::from(vec![0; 1_000])];
        let reserve_all =
            |preceding| std::iter::from_fn(|| memory.try_reserve(&batches, preceding)).collect::<Vec<_>>();
        let large = reserve_all(SMALL_RESPONSE_BYTES);
        let small = reserve_all(0);
        assert_eq!((large.len(), small.len()), (5, 5));
    }

    #[test]
    fn memory_is_released_with_the_last_batch() {
        let memory = RecordMemory::new(1_000);
        let mut batches = vec![Bytes::from_static(b"one"), Bytes::from_static(b"two")];
        memory.try_reserve(&batches, 0).unwrap().attach(&mut batches);
        assert_eq!(batches.concat(), b"onetwo");
        batches.remove(0);
        assert_eq!(memory.used_bytes.load(Ordering::Relaxed), 6 + 2 * ENTRY_BYTES);
        batches.clear();
        assert_eq!(memory.used_bytes.load(Ordering::Relaxed), 0);
    }
}
