//! Keeps the buffers of uploaded objects for the next ones. Mapping a new one takes a third of an upload's CPU time.

use std::collections::VecDeque;

use bytes::Bytes;
use chronik_types::MonotonicMs;
use parking_lot::Mutex;

use crate::config::RemoteConfig;

/// Room for the trailer, so that appending it does not move the object. The sizes here do not include it.
const TRAILER_BYTES: usize = 4 << 10;
/// The allocator itself reuses buffers below this fraction of a whole object.
const SMALL_DIVISOR: u64 = 4;
/// How long an unused buffer is kept.
const KEEP_MS: u64 = 5_000;

/// The spare buffers. They use only the upload memory that the lent ones leave.
pub(super) struct BufferPool {
    buffer_bytes_min: u64,
    total_bytes_max: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    lent_bytes: u64,
    /// Oldest first.
    spares: VecDeque<Spare>,
    #[cfg(test)]
    allocation_count: u64,
}

struct Spare {
    buffer: Vec<u8>,
    size_bytes: u64,
    expires_at: MonotonicMs,
}

/// Counts a buffer as in use until it is dropped.
pub(super) struct Loan<'a> {
    pool: &'a BufferPool,
    size_bytes: u64,
}

impl BufferPool {
    pub(super) fn new(config: &RemoteConfig) -> Self {
        Self {
            buffer_bytes_min: config.object_bytes / SMALL_DIVISOR,
            total_bytes_max: config.object_bytes * config.upload_objects_max,
            state: Mutex::default(),
        }
    }

    /// Lends an empty buffer for batches of this size and their trailer.
    pub(super) fn lend(&self, size_bytes: usize) -> (Vec<u8>, Loan<'_>) {
        let (capacity, size_bytes) = (size_bytes + TRAILER_BYTES, size_bytes as u64);
        let mut state = self.state.lock();
        // The newest of equal ones, so that surplus buffers expire.
        let newest_first = state.spares.iter().enumerate().rev();
        let closest = newest_first.min_by_key(|(_, spare)| spare.size_bytes.abs_diff(size_bytes));
        let position = closest.filter(|_| self.buffer_bytes_min <= size_bytes).map(|(position, _)| position);
        let spare = position.and_then(|position| state.spares.remove(position));
        #[cfg(test)]
        {
            state.allocation_count += u64::from(spare.is_none());
        }
        let mut buffer = spare.map_or_default(|spare| spare.buffer);
        buffer.shrink_to(capacity);
        buffer.reserve_exact(capacity);
        state.lent_bytes += size_bytes;
        let mut total_bytes = state.lent_bytes + state.spares.iter().map(|it| it.size_bytes).sum::<u64>();
        while let Some(oldest) = state.spares.pop_front_if(|_| self.total_bytes_max < total_bytes) {
            total_bytes -= oldest.size_bytes;
        }
        (buffer, Loan { pool: self, size_bytes })
    }

    /// Frees the buffers that have been unused for too long.
    pub(super) fn expire(&self, now: MonotonicMs) {
        self.state.lock().spares.retain(|spare| now < spare.expires_at);
    }
}

impl Loan<'_> {
    /// Keeps the memory of an object, unless something else still refers to it.
    pub(super) fn give_back(self, now: MonotonicMs, object: Bytes) {
        if self.pool.buffer_bytes_min <= self.size_bytes
            && let Ok(mut buffer) = object.try_into_mut()
        {
            buffer.clear();
            let spare = Spare {
                buffer: buffer.into(),
                size_bytes: self.size_bytes,
                expires_at: now.plus_ms(KEEP_MS),
            };
            self.pool.state.lock().spares.push_back(spare);
        }
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.pool.state.lock().lent_bytes -= self.size_bytes;
    }
}

#[cfg(test)]
impl super::Remote {
    /// The number of upload buffers that were allocated, and the number that are spare now.
    pub(crate) fn buffer_counts(&self) -> (u64, usize) {
        let state = self.buffers.state.lock();
        (state.allocation_count, state.spares.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_and_lent_buffers_of_any_sizes_stay_within_the_upload_memory() {
        let pool = BufferPool::new(&RemoteConfig { object_bytes: 80_000, ..RemoteConfig::default() });
        for size_bytes in [80_000, 20_000, 80_000, 10_000, 40_000] {
            let mut lent = Vec::new();
            for _ in 0..320_000 / size_bytes {
                lent.push(pool.lend(size_bytes));
                let state = pool.state.lock();
                let buffers =
                    lent.iter().map(|(buffer, _)| buffer).chain(state.spares.iter().map(|it| &it.buffer));
                assert!(buffers.map(|buffer| buffer.capacity() - TRAILER_BYTES).sum::<usize>() <= 320_000);
            }
            for (mut buffer, loan) in lent {
                buffer.push(1);
                loan.give_back(MonotonicMs(0), buffer.into());
            }
        }
        assert_eq!(pool.state.lock().spares.len(), 8);
    }
}
