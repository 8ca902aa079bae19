//! Keeps a leader that may be replaced at any moment from acknowledging records that only it has.

use std::sync::Arc;

use chronik_replication::RoleEvent;
use chronik_types::{NodeId, Offset};

use super::Partition;

impl Partition {
    /// Makes `acks=1` wait like `acks=all`, until a matching [`end_handover`](Self::end_handover).
    pub(crate) fn begin_handover(&self) {
        self.set_flag(RoleEvent::BeginHandover);
    }

    pub(crate) fn end_handover(&self) {
        self.set_flag(RoleEvent::EndHandover);
    }

    /// Pauses appends until another broker leads, or until a matching [`release_appends`](Self::release_appends).
    pub(crate) fn hold_appends(&self) {
        self.set_flag(RoleEvent::Pause);
    }

    /// Undoes one [`hold_appends`](Self::hold_appends). Queued batches are written, or rejected if another broker now
    /// leads.
    pub(crate) fn release_appends(self: &Arc<Self>) {
        self.set_flag(RoleEvent::Resume);
        self.drain();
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
