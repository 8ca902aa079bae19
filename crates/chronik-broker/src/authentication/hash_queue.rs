//! The PLAIN authentications that wait for a password hash. Those with equal credentials share one.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_security::AuthenticationFailure;

use crate::connection::Connection;

/// The most memory that waiting authentications may hold: about 15,000 of them, far more than the server admits
/// unauthenticated connections.
pub(super) const WAITING_BYTES_MAX: usize = 8 << 20;
/// The memory of one authentication beside its user name and password.
pub(super) const WAITER_BYTES: usize = 512;

/// Receives the result of a password check.
pub(super) type Checked = Box<dyn FnOnce(Result<(), AuthenticationFailure>) + Send>;

/// A keyed hash of the user, the password and the stored credentials that it is compared with.
pub(super) type CheckId = [u8; 32];

/// One authentication that waits.
pub(super) struct Waiter {
    pub(super) connection: Arc<Connection>,
    pub(super) size_bytes: usize,
    pub(super) checked: Checked,
}

/// The result of [`HashQueue::add`].
pub(super) enum Added {
    /// The caller has to start the hash.
    First,
    /// The same hash is queued or running.
    Shared,
    /// The queue is full.
    Refused(Waiter),
}

/// The waiting authentications by the hash that they need.
#[derive(Default)]
pub(super) struct HashQueue {
    waiters: BTreeMap<CheckId, Vec<Waiter>>,
    size_bytes: usize,
}

impl HashQueue {
    pub(super) fn add(&mut self, id: CheckId, waiter: Waiter) -> Added {
        let size_bytes = self.size_bytes.saturating_add(waiter.size_bytes);
        if WAITING_BYTES_MAX < size_bytes {
            return Added::Refused(waiter);
        }
        self.size_bytes = size_bytes;
        let waiters = self.waiters.entry(id).or_default();
        waiters.push(waiter);
        if waiters.len() == 1 { Added::First } else { Added::Shared }
    }

    /// Removes the waiters of a hash if all of them have disconnected. Hashing for them would delay their own retries.
    pub(super) fn take_if_abandoned(&mut self, id: &CheckId) -> Option<Vec<Waiter>> {
        let is_abandoned = self.waiters.get(id)?.iter().all(|waiter| waiter.connection.is_closed());
        is_abandoned.then(|| self.take(id))
    }

    /// Removes the waiters of a hash.
    pub(super) fn take(&mut self, id: &CheckId) -> Vec<Waiter> {
        let waiters = self.waiters.remove(id).unwrap_or_default();
        let freed_bytes: usize = waiters.iter().map(|waiter| waiter.size_bytes).sum();
        self.size_bytes = self.size_bytes.saturating_sub(freed_bytes);
        waiters
    }
}
