//! Keeps a leader that may be replaced at any moment from acknowledging records that only it has.

use std::sync::atomic::Ordering;

use chronik_types::{NodeId, Now, Offset};

use super::replicas::deposed;
use super::{AppendJob, Confirmation, Partition};

impl Partition {
    /// Makes `acks=1` wait like `acks=all`, until a matching [`end_handover`](Self::end_handover).
    pub(crate) fn begin_handover(&self) {
        self.handover_count.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn end_handover(&self) {
        self.handover_count.fetch_sub(1, Ordering::AcqRel);
    }

    pub(crate) fn is_handing_over(&self) -> bool {
        0 < self.handover_count.load(Ordering::Acquire)
    }

    /// Whether an in-sync follower has all records. Appends must be paused.
    pub(crate) fn is_all_replicated_to(&self, node: NodeId) -> bool {
        let Some(_appending) = self.appending.try_lock() else { return false };
        self.is_replicated_to(node, self.log.log_end_offset())
    }

    /// Whether an in-sync follower has all records below `end_offset`.
    pub(crate) fn is_replicated_to(&self, node: NodeId, end_offset: Offset) -> bool {
        let fetched = self.replicas.lock().leader().and_then(|it| it.replica(node)?.log_end_offset);
        Some(end_offset) <= fetched.max(Some(self.high_watermark()))
    }

    /// Checks the batches that do not wait for replicas. The lease may have expired while they were queued.
    pub(super) fn guard_unreplicated(&self, now: Now, jobs: &mut [AppendJob]) {
        for job in jobs.iter_mut().filter(|job| job.confirmation == Confirmation::Appended) {
            let has_no_lease = self.is_replicated() && self.services.metadata.contact_until() < now.monotonic;
            if has_no_lease
                && !self.serves_without_lease(now.monotonic)
                && let Some(batch) = &mut job.batch
            {
                batch.reject(deposed(self.leader_epoch(), self.leader_epoch()));
            } else if has_no_lease || self.is_handing_over() {
                job.confirmation = Confirmation::Committed;
            }
        }
    }
}
