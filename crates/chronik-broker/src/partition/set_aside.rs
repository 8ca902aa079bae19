//! Decides which records a replica sets aside before it drops them (REPL-6, ADR 95).

use std::ops::Range;
use std::sync::atomic::Ordering;

use chronik_metadata::RECOVERY_FORMAT;
use chronik_types::{LeaderEpoch, Offset};

use super::Partition;

/// Whether the committed records that a replica drops may be the only copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CommittedRecords {
    /// The leader or the bucket has them, unless this log predates a recovery.
    Safe,
    AtRisk,
}

impl Partition {
    /// The offsets to set aside before the records from `from` on are dropped.
    pub(super) fn offsets_at_risk(
        &self,
        from: Offset,
        committed: CommittedRecords,
        leader_start: Offset,
    ) -> Range<Offset> {
        let image = self.services.metadata.image();
        // A link truncates a mirror's committed records on purpose.
        let is_mirror = self.read_only_mirror(&image).is_some();
        let recovery_epoch = self.state_in(&image).and_then(|state| state.recovery_epoch);
        // Any record of an earlier epoch may have been committed.
        let earlier = recovery_epoch
            .and_then(|it| self.log.end_offset_for_epoch(LeaderEpoch(it.get().checked_sub(1)?)));
        let committed_end = self.high_watermark().max(earlier.map_or(Offset::ZERO, |it| it.end_offset));
        let has_only_copy = RECOVERY_FORMAT <= image.format_version()
            && self.has_uncommitted_gap.load(Ordering::Acquire)
            && self.log.hole().is_some();
        let end = if self.log.last_record_epoch() < recovery_epoch || has_only_copy {
            self.log.log_end_offset()
        } else if RECOVERY_FORMAT <= image.format_version()
            && !is_mirror
            && committed == CommittedRecords::AtRisk
            && leader_start < committed_end
        {
            committed_end
        } else {
            from
        };
        let head = image.remote_head(self.key());
        let deleted_below = head.filter(|it| it.is_tiered).map_or(leader_start, |it| Offset(it.start_offset));
        let uploaded_below = head.and_then(|head| self.common_end(head.contents.as_ref()?));
        from.max(deleted_below).max(uploaded_below.unwrap_or(from))..end
    }

    /// The last leader epoch whose leader had all of this follower's records, as far as this process knows.
    pub(crate) fn matched_in(&self) -> LeaderEpoch {
        LeaderEpoch(self.matched_in.load(Ordering::Relaxed))
    }

    /// Whether this replica has fetched or adopted all records that it can get back.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.is_in_sync.load(Ordering::Acquire) && self.adopts_in().is_none()
    }
}
