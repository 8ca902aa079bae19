//! Expiry of unused transactional ids.

use chronik_types::Now;

use crate::runtime::{EXPIRY_BATCH_BYTES_MAX, RECORD_OVERHEAD_BYTES};

use super::coordinator::{Change, Effects, Entry, Timer, TransactionCoordinator};

/// The size of a tombstone's key without its transactional id, in bytes: a version and a length.
const KEY_OVERHEAD_BYTES: usize = 4;

impl TransactionCoordinator {
    pub(super) fn schedule_expiry(&mut self, now: Now) {
        let deadline = now
            .monotonic
            .plus_ms(self.config.transaction_remove_expired_transaction_cleanup_interval_ms.max(1));
        self.timers.schedule(Timer::Expiry, deadline);
    }

    /// Removes ids that were unused for `transactional.id.expiration.ms`. An id with an incomplete transaction never
    /// expires, because only its record lists the partitions that need markers.
    pub(super) fn expire(&mut self, now: Now, fx: &mut Effects) {
        let oldest = now.wall.get().saturating_sub(self.config.transactional_id_expiration_ms.into());
        let has_expired = |entry: &Entry| {
            let transaction = entry.transaction.as_ref().filter(|_| entry.pending.is_none());
            transaction.is_some_and(|transaction| {
                transaction.status.is_idle() && transaction.updated.get() <= oldest
            })
        };
        let expired = self.entries.iter().filter(|(_, entry)| has_expired(entry));
        let changes: Vec<Change> = expired.map(|(id, _)| Change::of(id, None)).collect();
        if !changes.is_empty() {
            tracing::info!(count = changes.len(), "expiring unused transactional ids");
        }
        let longest_id = changes.iter().map(|change| change.id.len()).max().unwrap_or(0);
        let batch_len = EXPIRY_BATCH_BYTES_MAX / (RECORD_OVERHEAD_BYTES + KEY_OVERHEAD_BYTES + longest_id);
        for changes in changes.chunks(batch_len.max(1)) {
            self.write(now, changes.to_vec(), fx);
        }
    }
}
