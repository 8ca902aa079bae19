//! The state that a log keeps to make its next reads cheap. None of it affects which batches a read returns.

use std::collections::VecDeque;

use parking_lot::Mutex;

use crate::file_cache::RecentFiles;
use crate::tail_ring::TailDemand;

/// The number of reads per log whose end is remembered.
const INDEX_HINTS_MAX: usize = 16;

/// The read state of one log.
#[derive(Default)]
pub(crate) struct ReadState {
    pub(crate) files: RecentFiles,
    pub(crate) tail: TailDemand,
    pub(super) index_hints: IndexHints,
}

/// The offsets at which recent reads ended, each with the number of a nearby entry in the index file.
#[derive(Default)]
pub(super) struct IndexHints(Mutex<VecDeque<(i64, u32)>>);

impl IndexHints {
    pub(super) fn get(&self, offset: i64) -> Option<u32> {
        self.0.lock().iter().rev().find(|(hinted, _)| *hinted == offset).map(|(_, number)| *number)
    }

    pub(super) fn insert(&self, offset: i64, entry_number: u32) {
        let mut hints = self.0.lock();
        if hints.len() == INDEX_HINTS_MAX {
            hints.pop_front();
        }
        hints.push_back((offset, entry_number));
    }
}
