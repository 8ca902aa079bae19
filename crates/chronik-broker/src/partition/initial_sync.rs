//! When a follower syncs a log that it copies from its beginning, and when its next fetch waits for that.
//!
//! A fetch from the high watermark lets the follower into the ISR, and the old replicas may be deleted at once: the records of years, on
//! three disks so far, would be in the memory of new machines alone. So that fetch waits until the whole copy is on the disk. Earlier
//! pieces are synced beside the fetches, one at a time, which keeps the last sync short.

mod restart;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use chronik_log::LogError;
use chronik_types::{NodeId, Offset};
use parking_lot::Mutex;

use super::Partition;

/// A piece is synced once it has this size. Larger pieces would hold up other work of the syncing thread, such as the first record of a
/// new topic, and producers too: the kernel takes a core and the disk for as long as it writes a piece.
const PIECE_BYTES_MIN: u64 = 4 << 20;
/// A piece grows to this size while the one before it is synced. With 30 ms for a sync that allows a copy 1 GB/s.
const PIECE_BYTES_MAX: u64 = 32 << 20;

/// How far a copy is synced.
#[derive(Debug, Default)]
pub(super) struct InitialSyncFlush {
    /// The log is being copied, and its last sync has not begun.
    is_active: AtomicBool,
    /// The bytes that have come since the last sync began.
    piece_bytes: AtomicU64,
    is_piece_syncing: AtomicBool,
    /// The syncs under way that the next fetch waits for.
    awaited_count: AtomicUsize,
    /// The leader that this process last fetched the copy from.
    source: Mutex<Option<NodeId>>,
}

impl InitialSyncFlush {
    /// Notes that the log is copied from its beginning, if it is.
    pub(super) fn begin_if(&self, is_initial_sync: bool) {
        self.is_active.fetch_or(is_initial_sync, Ordering::AcqRel);
    }
}

impl Partition {
    /// Begins the sync that an answer of `size_bytes` has made due. `high_watermark` is the leader's; `None` where it is not known whether
    /// the copy has all that is committed, as after a cut, an error or a restart.
    pub(crate) fn flush_initial_sync(self: &Arc<Self>, high_watermark: Option<Offset>, size_bytes: u64) {
        let copy = &self.initial_sync;
        if !copy.is_active.load(Ordering::Acquire) {
            return;
        }
        let piece_bytes = copy.piece_bytes.fetch_add(size_bytes, Ordering::AcqRel).saturating_add(size_bytes);
        let end = self.log.log_end_offset();
        let is_piece = high_watermark.is_some_and(|high_watermark| end < high_watermark);
        // An empty copy ends too: its next record comes as to any replica in sync, and a producer may wait for it.
        if high_watermark.is_some() && !is_piece {
            copy.is_active.store(false, Ordering::Release);
        }
        if end <= self.log.log_start_offset() {
            return;
        }
        if !is_piece {
            copy.awaited_count.fetch_add(1, Ordering::AcqRel);
        } else if piece_bytes < PIECE_BYTES_MIN || copy.is_piece_syncing.swap(true, Ordering::AcqRel) {
            return;
        }
        copy.piece_bytes.store(0, Ordering::Release);
        let partition = Arc::clone(self);
        let synced = move |outcome: Result<Offset, LogError>| {
            let copy = &partition.initial_sync;
            match outcome {
                // The log directory is offline, and the fetch goes on waiting.
                Err(_) => {}
                Ok(_) if is_piece => {
                    if copy.is_active.load(Ordering::Acquire) {
                        partition.log.forget_end(piece_bytes, copy.piece_bytes.load(Ordering::Acquire));
                    }
                    copy.is_piece_syncing.store(false, Ordering::Release);
                }
                // The last pieces stay in memory for the consumers at the log's end.
                Ok(_) => drop(copy.awaited_count.fetch_sub(1, Ordering::AcqRel)),
            }
        };
        self.services.flush_queue.request(&self.log, end, Some(Box::new(synced)));
    }

    /// Whether the next fetch waits for a sync.
    pub(crate) fn is_syncing(&self) -> bool {
        let copy = &self.initial_sync;
        0 < copy.awaited_count.load(Ordering::Acquire)
            || copy.is_piece_syncing.load(Ordering::Acquire)
                && PIECE_BYTES_MAX <= copy.piece_bytes.load(Ordering::Acquire)
    }
}
