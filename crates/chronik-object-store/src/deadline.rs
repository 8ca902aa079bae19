//! The time limit of one operation.

use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

/// How long an operation may take, in addition to the allowance for its size.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// The slowest transfer that succeeds, in bytes per millisecond: about 1 MB/s.
const BYTES_PER_MS_MIN: u64 = 1_000;

/// The time by which an operation must complete. It moves as the operation's size becomes known.
pub(crate) struct Deadline {
    started_at: Instant,
    timeout: Duration,
    at: Mutex<Instant>,
}

impl Deadline {
    pub(crate) fn new(timeout: Duration) -> Self {
        let started_at = Instant::now();
        Self { started_at, timeout, at: Mutex::new(started_at + timeout) }
    }

    /// Allows the time to transfer an object. Retries share it.
    pub(crate) fn allow_bytes(&self, size_bytes: u64) {
        let transfer = Duration::from_millis(size_bytes.min(u32::MAX.into()) / BYTES_PER_MS_MIN);
        self.postpone(self.started_at + self.timeout + transfer);
    }

    /// Starts the timeout again, after a listing or a deletion has made progress.
    pub(crate) fn renew(&self) {
        self.postpone(Instant::now() + self.timeout);
    }

    /// Adds the time of a pause.
    pub(crate) fn extend(&self, pause: Duration) {
        *self.at.lock() += pause;
    }

    fn postpone(&self, until: Instant) {
        let mut at = self.at.lock();
        *at = until.max(*at);
    }

    /// The time that the operation has had.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// The future's output, or `None` once the deadline has passed.
    pub(crate) async fn limit<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        loop {
            let at = *self.at.lock();
            match timeout_at(at, &mut future).await {
                Ok(output) => return Some(output),
                Err(_) if *self.at.lock() == at => return None,
                Err(_) => {}
            }
        }
    }
}
