//! Transactional ids that nobody uses any more.

use std::sync::Arc;

use chronik_types::Now;

use super::config::TOMBSTONES_MAX;
use super::coordinator::{Change, Effects, Entry, Timer, TransactionCoordinator};

impl TransactionCoordinator {
    pub(super) fn schedule_expiry(&mut self, now: Now) {
        let deadline = now.monotonic.plus_ms(self.config.expiration_check_interval_ms.max(1));
        self.timers.schedule(Timer::Expiry, deadline);
    }

    /// Forgets ids that have done nothing for `transactional.id.expiration.ms`. One that has anything open is kept however old
    /// it is: nobody else knows where its markers belong.
    pub(super) fn expire(&mut self, now: Now, fx: &mut Effects) {
        let oldest = now.wall.get().saturating_sub(self.config.transactional_id_expiration_ms);
        let has_expired = |entry: &Entry| {
            let transaction = entry.transaction.as_ref().filter(|_| entry.pending.is_none());
            transaction.is_some_and(|transaction| {
                transaction.status.is_at_rest() && transaction.updated.get() <= oldest
            })
        };
        let expired = self.entries.iter().filter(|(_, entry)| has_expired(entry));
        let changes: Vec<Change> = expired
            .map(|(id, _)| Change { id: Arc::clone(id), next: None, taken_over: None, timed_out: None })
            .collect();
        if !changes.is_empty() {
            tracing::info!(count = changes.len(), "forgetting transactional ids that have not been used");
        }
        for changes in changes.chunks(TOMBSTONES_MAX) {
            self.write(now, changes.to_vec(), fx);
        }
    }
}
