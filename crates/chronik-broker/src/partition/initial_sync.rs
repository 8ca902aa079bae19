//! Flushes a log to disk during its initial sync, in which a follower replicates it from the start.
//!
//! A fetch at the high watermark admits the follower to the ISR, and the old replicas may then be deleted at once.
//! Years of records could thus exist only in the page cache of new machines. That fetch therefore waits until the whole
//! log is on disk. Earlier pieces are flushed in the background, one at a time, which keeps the final flush short.

mod restart;

use std::sync::Arc;

use chronik_log::LogError;
use chronik_types::{NodeId, Offset};
use parking_lot::Mutex;

use super::Partition;

/// A piece is flushed once it has this size. Larger pieces would delay other work on the sync thread, such as a new
/// topic's first record. They would also delay producers, because the kernel occupies a core and the disk while it
/// writes.
const PIECE_BYTES_MIN: u64 = 4 << 20;
/// A piece can grow to this size while the previous one is flushed. At 30 ms per flush, that allows 1 GB/s.
const PIECE_BYTES_MAX: u64 = 32 << 20;

/// The flush state of an initial sync.
#[derive(Debug, Default)]
pub(super) struct InitialSyncFlush(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Whether an initial sync is running and its final flush has not started.
    is_active: bool,
    /// The bytes received since the last flush started.
    piece_bytes: u64,
    is_piece_syncing: bool,
    /// The number of flushes in flight that the next fetch must wait for.
    awaited_count: usize,
    /// The leader from which this process last fetched during the initial sync.
    source: Option<NodeId>,
}

impl InitialSyncFlush {
    /// Marks the start of an initial sync, if `is_initial_sync` is true.
    pub(super) fn begin_if(&self, is_initial_sync: bool) {
        self.0.lock().is_active |= is_initial_sync;
    }
}

impl Partition {
    /// Starts any flush that is due after a response of `size_bytes`. `high_watermark` is the leader's, or `None` if it
    /// is unknown whether the log has all committed records, as after a truncation, an error or a restart.
    pub(crate) fn flush_initial_sync(self: &Arc<Self>, high_watermark: Option<Offset>, size_bytes: u64) {
        let mut copy = self.initial_sync.0.lock();
        if !copy.is_active {
            return;
        }
        copy.piece_bytes = copy.piece_bytes.saturating_add(size_bytes);
        let end = self.log.log_end_offset();
        let is_piece = high_watermark.is_some_and(|high_watermark| end < high_watermark);
        // The initial sync of an empty log ends too. Its next record is replicated normally, and a producer may wait
        // for it.
        copy.is_active = high_watermark.is_none() || is_piece;
        if end <= self.log.log_start_offset() {
            return;
        }
        if !is_piece {
            copy.awaited_count += 1;
        } else if copy.piece_bytes < PIECE_BYTES_MIN || std::mem::replace(&mut copy.is_piece_syncing, true) {
            return;
        }
        let piece_bytes = std::mem::take(&mut copy.piece_bytes);
        drop(copy);
        let partition = Arc::clone(self);
        let synced = move |outcome: Result<Offset, LogError>| {
            let copy = &partition.initial_sync.0;
            match outcome {
                // The log directory is offline, so the next fetch stays blocked.
                Err(_) => {}
                Ok(_) if is_piece => {
                    let later_bytes = Some(copy.lock()).filter(|it| it.is_active).map(|it| it.piece_bytes);
                    if let Some(later_bytes) = later_bytes {
                        partition.log.evict_tail_from_cache(piece_bytes, later_bytes);
                    }
                    copy.lock().is_piece_syncing = false;
                }
                // The last pieces stay in the page cache for consumers at the end of the log.
                Ok(_) => copy.lock().awaited_count -= 1,
            }
            partition.sync_finished();
        };
        self.services.flush_queue.request(&self.log, end, Some(Box::new(synced)));
    }

    /// Returns whether the next fetch must wait for a flush of the initial sync.
    pub(crate) fn is_flushing_initial_sync(&self) -> bool {
        let copy = self.initial_sync.0.lock();
        0 < copy.awaited_count || copy.is_piece_syncing && PIECE_BYTES_MAX <= copy.piece_bytes
    }
}
