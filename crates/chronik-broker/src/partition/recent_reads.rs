//! Detects repeated reads from a partition's files. A reader that cannot decode a batch fetches it again, possibly after
//! other requests or on a new connection.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use chronik_types::{MonotonicMs, Offset};

use crate::connection::ConnectionId;

/// More than a client has in flight, and small enough for ten thousand partitions.
const SLOT_COUNT: usize = 8;

/// A repeat on another connection usually comes from another consumer, so it counts only once in this time.
const OTHER_CONNECTION_INTERVAL_MS: u64 = 10_000;

/// The start offsets of some recent reads, each with its connection.
#[derive(Default)]
pub(crate) struct RecentReads {
    slots: [(AtomicI64, AtomicU64); SLOT_COUNT],
    /// When a repeat on another connection counts again.
    other_connection_at: AtomicU64,
}

impl RecentReads {
    /// Records a read by a follower or a client, possibly evicting another. Returns whether it suggests corrupt data.
    pub(crate) fn record(
        &self,
        now: MonotonicMs,
        connection: ConnectionId,
        by_follower: bool,
        offset: Offset,
    ) -> bool {
        // Never 0, the initial value of a slot.
        let mark = (offset.get() << 2) | if by_follower { 2 } else { 1 };
        let at = mark.unsigned_abs().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 61;
        let Some((last_mark, last_connection)) = usize::try_from(at).ok().and_then(|at| self.slots.get(at))
        else {
            return false;
        };
        let is_same_connection = last_connection.swap(connection.0, Ordering::Relaxed) == connection.0;
        let postpone = |at: u64| (at <= now.0).then_some(now.plus_ms(OTHER_CONNECTION_INTERVAL_MS).0);
        last_mark.swap(mark, Ordering::Relaxed) == mark
            && (is_same_connection
                || self
                    .other_connection_at
                    .try_update(Ordering::Relaxed, Ordering::Relaxed, postpone)
                    .is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeat_counts_always_on_its_connection_and_rarely_on_another() {
        let reads = RecentReads::default();
        let read = |ms, connection, offset| {
            reads.record(MonotonicMs(ms), ConnectionId(connection), false, Offset(offset))
        };
        assert_eq!(
            [1, 2, 3, 3, 3].map(|connection| read(0, connection, 5)),
            [false, true, false, true, true]
        );
        assert_eq!([1, 2].map(|connection| read(9_999, connection, 6)), [false, false]);
        assert!(read(10_000, 3, 6));
    }
}
