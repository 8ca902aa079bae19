//! Decides which records a replica sets aside before it drops them (REPL-6, ADR 95).

use std::ops::Range;
use std::sync::atomic::Ordering;

use chronik_log::Log;
use chronik_metadata::{PartitionImage, RECOVERY_FORMAT};
use chronik_types::Offset;

use super::Partition;

/// Whether any of a log's records may have been committed although the leader lacks it. A log with a record of the
/// recovery epoch or a later one has already been truncated to match the recovery's leader.
pub(crate) fn predates_recovery(log: &Log, state: &PartitionImage) -> bool {
    log.last_record_epoch() < state.recovery_epoch
}

impl Partition {
    /// The offsets to set aside before the records from `from` on are dropped. `committed_end` is the high watermark, or
    /// zero if the leader must have the committed records.
    pub(super) fn offsets_at_risk(
        &self,
        from: Offset,
        committed_end: Offset,
        leader_start: Offset,
    ) -> Range<Offset> {
        let image = self.services.metadata.image();
        // A link truncates a mirror's committed records on purpose.
        let is_mirror =
            image.topic_by_id(self.topic_id).is_some_and(|it| image.read_only_mirror(it).is_some());
        let end = if self.state_in(&image).is_some_and(|state| predates_recovery(&self.log, state)) {
            self.log.log_end_offset()
        } else if RECOVERY_FORMAT <= image.format_version() && !is_mirror && leader_start < committed_end {
            committed_end
        } else {
            from
        };
        let head = image.remote_head(self.key());
        let deleted_below = head.filter(|it| it.is_tiered).map_or(leader_start, |it| Offset(it.start_offset));
        let uploaded_below = head.and_then(|head| self.common_end(head.contents.as_ref()?));
        from.max(deleted_below).max(uploaded_below.unwrap_or(from))..end
    }

    /// Whether this replica has fetched or adopted all records that it can get back.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.is_in_sync.load(Ordering::Acquire) && self.adopts_in().is_none()
    }
}
