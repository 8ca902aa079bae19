//! Limits how many active segment files stay open for appending.
//!
//! Each log that is being written keeps its active segment open if a slot is free. Otherwise it opens and closes the
//! file for each append, which costs microseconds. So a broker keeps working with more busy partitions than file
//! descriptors, and leaves descriptors for its connections. An idle log releases its slot.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_disk::DiskFile;

/// Counts the open files and enforces the limit.
pub(crate) struct ActiveFiles {
    capacity: usize,
    open_count: Arc<AtomicUsize>,
}

/// A file that is kept open. Dropping it releases its slot.
pub(crate) struct ActiveFile {
    pub(crate) file: Arc<dyn DiskFile>,
    open_count: Arc<AtomicUsize>,
}

impl Drop for ActiveFile {
    fn drop(&mut self) {
        self.open_count.fetch_sub(1, Ordering::AcqRel);
    }
}

impl ActiveFiles {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity, open_count: Arc::default() }
    }

    /// Keeps a file open if a slot is free.
    pub(crate) fn keep(&self, file: &Arc<dyn DiskFile>) -> Option<ActiveFile> {
        let take = |count: usize| (count < self.capacity).then_some(count + 1);
        self.open_count.try_update(Ordering::AcqRel, Ordering::Acquire, take).ok()?;
        Some(ActiveFile { file: Arc::clone(file), open_count: Arc::clone(&self.open_count) })
    }
}
