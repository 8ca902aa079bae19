//! Bounds the requests for records that a node answers at once, over all visitors.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Requests for records that are answered at once: each may hold some 50 MB.
const READERS_MAX: usize = 4;
/// How long a further one waits.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// The requests that read records now.
#[derive(Default)]
pub(crate) struct Readers {
    count: Mutex<usize>,
    left: Condvar,
}

/// The right to read records, until it is dropped.
pub(crate) struct Reading<'a>(&'a Readers);

impl Readers {
    /// Waits until records may be read; `None` where other requests take too long.
    pub(crate) fn enter(&self) -> Option<Reading<'_>> {
        let mut count = self.count.lock();
        self.left.wait_while_for(&mut count, |count| *count >= READERS_MAX, WAIT_MAX);
        (*count < READERS_MAX).then(|| {
            *count += 1;
            Reading(self)
        })
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        *self.0.count.lock() -= 1;
        self.0.left.notify_one();
    }
}
