//! Decides when the initial sync of a compacted log has to start over.
//!
//! Replicas keep tombstones and transaction markers for each other (ADR 34), but not for a replica that was added after
//! they had removed them. That is harmless as long as the new replica reads one log from its start. It is not in two
//! cases:
//!
//! - The leader changes within a transaction. The new leader may have compacted that transaction away, marker included.
//! - The log is older than this process. It may be left over from an earlier assignment that ended while the broker was offline.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_log::LogError;
use chronik_replication::follower::STORAGE_BACKOFF_MS;
use chronik_types::{NodeId, Now};

use crate::partition::{Applied, LeaderResponse, Partition};

impl Partition {
    /// Applies a fetch response of `leader`, or empties the log if it must not be continued from that leader.
    /// `is_added` says whether a reassignment is adding this replica.
    pub(crate) fn apply_from(
        self: &Arc<Self>,
        now: Now,
        leader: NodeId,
        is_added: bool,
        response: LeaderResponse,
    ) -> Applied {
        let copy = &self.initial_sync.0;
        if !copy.lock().is_active || !response.is_served() {
            return self.apply_response(now, response);
        }
        let source = copy.lock().source;
        let may_miss_records =
            source.map_or(is_added, |source| source != leader && !self.log.open_transactions().is_empty());
        if may_miss_records && self.log.config().cleanup_policy.compact {
            let restarted =
                self.without_appends(|| self.restart_initial_sync(now, leader, &response), |done| done);
            if let Err(error) = restarted {
                if let Some(unlogged) =
                    self.services.failures.following.admit(self.services.clock.now().monotonic)
                {
                    tracing::warn!(
                        topic = &*self.topic,
                        partition = self.index.get(),
                        "cannot restart the initial sync: {error}{unlogged}"
                    );
                }
                return Applied::Wait { position: self.fetch_position(), delay_ms: STORAGE_BACKOFF_MS };
            }
        }
        // After a restart the response does not continue the log, and is ignored.
        let applied = self.apply_response(now, response);
        if applied != Applied::Over {
            copy.lock().source = Some(leader);
        }
        applied
    }

    fn restart_initial_sync(
        &self,
        now: Now,
        leader: NodeId,
        response: &LeaderResponse,
    ) -> Result<(), LogError> {
        let end = self.log.log_end_offset();
        // A replica that ends below the high watermark is not in the ISR, and is not about to enter it.
        let is_incomplete = self.log.log_start_offset() < end && end < response.high_watermark;
        let is_current =
            response.fetched_from == end && self.replicas.lock().role.follows(leader, response.leader_epoch);
        if is_incomplete && is_current {
            tracing::info!(
                "The initial sync of {}-{} starts over at offset {}: broker {leader} may have compacted away tombstones or \
                 transaction markers after offset {end}",
                self.topic,
                self.index,
                response.log_start_offset,
            );
            self.log.truncate_fully_and_start_at(now, response.log_start_offset)?;
            self.high_watermark.store(response.log_start_offset.get(), Ordering::SeqCst);
        }
        Ok(())
    }
}
