//! Detects repeated reads from a partition's files. A reader that cannot decode a batch fetches it again, possibly after
//! other requests or on a new connection.

use chronik_types::{MonotonicMs, Offset};
use parking_lot::Mutex;

use crate::connection::ConnectionId;

/// More than a client has in flight, and small enough for ten thousand partitions.
const SLOT_COUNT: usize = 8;

/// A repeat on another connection usually comes from another consumer, so it counts only once in this time.
const OTHER_CONNECTION_INTERVAL_MS: u64 = 10_000;

/// The start offsets of some recent reads, each with its connection.
#[derive(Default)]
pub(crate) struct RecentReads(Mutex<Reads>);

#[derive(Default)]
struct Reads {
    slots: [(i64, u64); SLOT_COUNT],
    /// Chooses the slot of a new read. If the offset or the order did, the reads of a loop could always evict each other.
    random: u64,
    /// When a repeat on another connection counts again.
    other_connection_at: MonotonicMs,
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
        let Reads { slots, random, other_connection_at } = &mut *self.0.lock();
        let Some((_, last_connection)) = slots.iter_mut().find(|(known, _)| *known == mark) else {
            // Knuth's linear congruential generator, whose highest bits are the most random.
            *random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            if let Some(slot) = usize::try_from(*random >> 61).ok().and_then(|at| slots.get_mut(at)) {
                *slot = (mark, connection.0);
            }
            return false;
        };
        if std::mem::replace(last_connection, connection.0) == connection.0 {
            return true;
        }
        let is_due = *other_connection_at <= now;
        if is_due {
            *other_connection_at = now.plus_ms(OTHER_CONNECTION_INTERVAL_MS);
        }
        is_due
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

    #[test]
    fn a_reader_that_loops_over_any_offsets_is_noticed() {
        let pairs = (1..100).map(|second| vec![0, second]);
        for offsets in pairs.chain([(0..20).collect()]) {
            let (reads, mut noticed) = (RecentReads::default(), std::collections::BTreeSet::new());
            for &offset in offsets.iter().cycle().take(100 * offsets.len()) {
                if reads.record(MonotonicMs(0), ConnectionId(1), false, Offset(offset)) {
                    noticed.insert(offset);
                }
            }
            assert_eq!(Vec::from_iter(noticed), offsets);
        }
    }
}
