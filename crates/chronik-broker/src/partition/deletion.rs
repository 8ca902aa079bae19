//! Gives a leader's log its final end before the deletion of its topic, so that all of it can be uploaded.

use std::sync::Arc;

use chronik_log::{AppendOrigin, TransactionNumber};
use chronik_metadata::SealedLog;
use chronik_replication::RoleEvent;
use chronik_types::Now;

use super::{Partition, TransactionEnd};

impl Partition {
    /// Aborts the open transactions, which keep all later records from being uploaded. The caller repeats it while one
    /// is open.
    pub(crate) fn abort_for_deletion(self: &Arc<Self>, now: Now) {
        let origin = AppendOrigin::EndOfTransaction(TransactionNumber { number: 0, raises_epoch: false });
        for open in self.log.open_transactions() {
            if let Some(abort) = self.abort_of_hanging(open.producer_id) {
                let end = TransactionEnd { origin, ..abort };
                self.end_transaction(now, Some(self.leader_epoch()), end, Box::new(|_, _| ()));
            }
        }
    }

    /// Stops appends permanently, unless a transaction is open. The batches that are still queued fail when the topic is
    /// deleted.
    pub(crate) fn seal(self: &Arc<Self>, has_aborted: bool) -> Option<SealedLog> {
        // A write in flight may open a transaction, so the check needs the append lock.
        let seal = || {
            // Only its link appends to a mirror.
            if !self.is_mirror() && !self.log.open_transactions().is_empty() {
                return None;
            }
            self.set_flag(RoleEvent::Seal);
            Some(SealedLog {
                leader_epoch: self.leader_epoch().get(),
                start_offset: self.log.retained_start_offset().get(),
                end_offset: self.log.log_end_offset().get(),
                has_aborted,
            })
        };
        self.without_appends(seal, |log| log)
    }
}
