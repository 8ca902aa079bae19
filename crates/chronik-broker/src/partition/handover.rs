//! Keeps a leader that may be replaced at any moment from acknowledging records that only it has.

use std::sync::atomic::Ordering;

use chronik_types::{NodeId, Offset};

use super::Partition;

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
        self.idle_log_end().is_some_and(|end| self.is_replicated_to(node, end))
    }

    /// Whether an in-sync follower has all records below `end_offset`.
    pub(crate) fn is_replicated_to(&self, node: NodeId, end_offset: Offset) -> bool {
        let fetched = self.replicas.lock().leader().and_then(|it| it.replica(node)?.log_end_offset);
        Some(end_offset) <= fetched.max(Some(self.high_watermark()))
    }
}
