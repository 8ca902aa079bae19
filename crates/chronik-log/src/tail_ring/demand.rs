//! Sizes a log's tail ring for the readers that it has.
//!
//! The ring keeps the batches appended since the last read near the end of the log, and twice the largest recent lag
//! before them. Without such reads it keeps nothing, so request buffers are reused while they are in the CPU's cache.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The smallest ring. A log also keeps its first bytes up to this size before it has a reader.
const RING_BYTES_MIN: u64 = 64 * 1024;
/// The remembered lag shrinks by this fraction of each append.
const DECAY_DIVISOR: u64 = 8;

/// Tracks the reads near the end of one log. A lost concurrent update only changes the ring's size.
#[derive(Debug, Default)]
pub(crate) struct TailDemand {
    /// The bytes appended since the last read.
    unread: AtomicU64,
    /// The value of `unread` beyond which the readers are considered gone. 0 before the first read.
    unread_max: AtomicU64,
    /// The largest recent distance of a reader from the end of the log, in bytes.
    lag: AtomicU64,
}

impl TailDemand {
    /// Records a read that starts `lag_bytes` before the end of the log, unless even the largest ring would miss it.
    pub(crate) fn record_read(&self, lag_bytes: u64, ring_bytes_max: u64) {
        if lag_bytes <= ring_bytes_max {
            self.unread.store(0, Relaxed);
            self.unread_max.store(ring_bytes_max, Relaxed);
            self.lag.store(self.lag.load(Relaxed).max(lag_bytes), Relaxed);
        }
    }

    /// Records an append, and returns the size that the ring should have with it.
    pub(crate) fn record_append(&self, bytes: u64, ring_bytes_max: u64) -> u64 {
        let unread = self.unread.fetch_add(bytes, Relaxed).saturating_add(bytes);
        let lag = self.lag.load(Relaxed);
        self.lag.store(lag.saturating_sub(bytes / DECAY_DIVISOR), Relaxed);
        if self.unread_max.load(Relaxed).max(RING_BYTES_MIN) < unread {
            return 0;
        }
        unread.saturating_add(lag.saturating_mul(2)).max(RING_BYTES_MIN).min(ring_bytes_max)
    }
}
