//! A log's reference to its directory, which a move replaces while the log stays open.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crate::dir::LogDir;

/// Dereferences to the log's current directory. That stays the same while `segments_lock`, `sync_lock` or `writer` is
/// held.
pub(crate) struct DirSlot {
    first: Arc<LogDir>,
    /// All directories of the broker, from the first move on.
    all: OnceLock<Arc<[Arc<LogDir>]>>,
    index: AtomicUsize,
}

impl DirSlot {
    pub(crate) fn new(first: Arc<LogDir>) -> Self {
        Self { first, all: OnceLock::new(), index: AtomicUsize::new(0) }
    }

    pub(crate) fn set(&self, all: &Arc<[Arc<LogDir>]>, index: usize) {
        self.index.store(index, Ordering::Release);
        self.all.get_or_init(|| Arc::clone(all));
    }
}

impl Deref for DirSlot {
    type Target = Arc<LogDir>;

    fn deref(&self) -> &Arc<LogDir> {
        self.all.get().and_then(|all| all.get(self.index.load(Ordering::Acquire))).unwrap_or(&self.first)
    }
}
