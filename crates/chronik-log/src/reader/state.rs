//! The state that a log keeps to make its next reads cheap, and to tell which of them need to be verified.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;

use super::Target;
use super::read_ahead::Windows;
use crate::file_cache::RecentFiles;
use crate::scan::FoundBatch;
use crate::tail_ring::TailDemand;

/// The number of reads per log whose end is remembered.
const READ_ENDS_MAX: usize = 16;

/// The read state of one log.
#[derive(Default)]
pub(crate) struct ReadState {
    pub(crate) files: RecentFiles,
    pub(crate) tail: TailDemand,
    pub(crate) ends: ReadEnds,
    pub(super) windows: Windows,
    /// The page cache may have loaded the batches below this offset from the disk.
    from_disk_below: AtomicI64,
}

impl ReadState {
    pub(crate) fn new(log_end_offset: i64) -> Self {
        Self { from_disk_below: AtomicI64::new(log_end_offset), ..Self::default() }
    }

    /// Notes that a segment that ends at `end_offset` is being loaded. Earlier segments have left the cache before it.
    pub(super) fn record_load(&self, end_offset: i64) {
        self.from_disk_below.fetch_max(end_offset, Ordering::SeqCst);
    }

    pub(super) fn is_from_disk(&self, offset: i64) -> bool {
        offset < self.from_disk_below.load(Ordering::SeqCst)
    }
}

/// Where a read ended, and the next read of the same client starts.
#[derive(Clone, Copy)]
pub(super) struct ReadEnd {
    pub(super) offset: i64,
    /// The number of a nearby entry in the index file.
    pub(super) entry_number: Option<u32>,
    /// The batch that starts at the offset.
    pub(super) batch: Option<FoundBatch>,
    pub(super) target: Target,
}

impl ReadEnd {
    /// The batch, if `target` has it at the same position.
    pub(super) fn batch_in(&self, target: &Target) -> Option<FoundBatch> {
        let contents = |of: &Target| (of.file_generation, of.base_offset, of.truncation_count);
        self.batch.filter(|batch| {
            contents(&self.target) == contents(target) && batch.end_position() <= target.size_bytes
        })
    }
}

/// The ends of recent reads. Each serves one read, so a client that repeats a fetch has the headers read again.
#[derive(Default)]
pub(crate) struct ReadEnds(Mutex<VecDeque<ReadEnd>>);

impl ReadEnds {
    pub(super) fn take(&self, offset: i64) -> Option<ReadEnd> {
        let mut ends = self.0.lock();
        let at = ends.iter().position(|end| end.offset == offset)?;
        ends.remove(at)
    }

    pub(super) fn insert(&self, end: ReadEnd) {
        let mut ends = self.0.lock();
        ends.truncate(READ_ENDS_MAX - 1);
        ends.push_front(end);
    }

    /// Call this after overwriting batches.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}
