//! Keeps the buffer of one uploaded object for the next. Mapping a new one takes a third of an upload's CPU time.

use std::sync::Arc;

use bytes::Bytes;
use chronik_types::MonotonicMs;
use parking_lot::Mutex;

use crate::cluster::Cluster;

/// The allocator reuses smaller buffers by itself.
const BUFFER_BYTES_MIN: usize = 8 << 20;
/// How long an unused buffer is kept.
const KEEP_MS: u64 = 5_000;

/// An empty buffer, and when it expires.
type Spare = (Vec<u8>, MonotonicMs);

/// Holds at most one buffer.
#[derive(Default)]
pub(super) struct SpareBuffer(Arc<Mutex<Option<Spare>>>);

impl SpareBuffer {
    /// An empty buffer with at least this capacity.
    pub(super) fn take(&self, capacity: usize) -> Vec<u8> {
        let spare = self.0.lock().take_if(|_| BUFFER_BYTES_MIN <= capacity);
        let mut buffer = spare.map(|(buffer, _)| buffer).unwrap_or_default();
        buffer.reserve_exact(capacity);
        buffer
    }

    /// Keeps the memory of an object, unless something else still refers to it.
    pub(super) fn keep(&self, cluster: &Cluster, object: Bytes) {
        let Ok(mut buffer) = object.try_into_mut() else { return };
        if buffer.capacity() < BUFFER_BYTES_MIN {
            return;
        }
        buffer.clear();
        let (slot, expires_at) = (Arc::clone(&self.0), cluster.clock.now().monotonic.plus_ms(KEEP_MS));
        *slot.lock() = Some((buffer.into(), expires_at));
        cluster.timers.run_at(expires_at, move |_| drop(slot.lock().take_if(|(_, at)| *at <= expires_at)));
    }
}
