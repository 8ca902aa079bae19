//! Limits a node's concurrent record requests across all console users.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// The maximum number of concurrent record requests. Each may hold about 50 MB.
const READERS_MAX: usize = 4;
/// How long a request waits for a permit.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// A counting semaphore for record requests.
#[derive(Default)]
pub(crate) struct Readers {
    count: Mutex<usize>,
    left: Condvar,
}

/// A permit to read records, released on drop.
pub(crate) struct Reading<'a>(&'a Readers);

impl Readers {
    /// Waits for a permit. Returns `None` on timeout.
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
