//! Sets the records aside that a replica drops, unless they are known to be deleted or uncommitted (REPL-6, ADR 95).

use std::sync::atomic::Ordering;

use chronik_log::{Dropped, Evidence, LogError};
use chronik_metadata::{GUARANTEE_FORMAT, PartitionImage, RECOVERY_FORMAT};
use chronik_types::{LeaderEpoch, Now, Offset};

use super::Partition;

/// What a replica knows about the log that replaces its records.
#[derive(Clone, Copy)]
pub(super) struct Replacement {
    /// Its log start offset.
    pub(super) start: Offset,
    /// Whether it is known to have none of them.
    pub(super) diverges: bool,
    /// Whether it awaits records that it has lost.
    pub(super) has_gaps: bool,
}

impl Partition {
    /// Sets the records from `from` on aside, and then calls `remove`, which drops them.
    pub(super) fn drop_records<T>(
        &self,
        now: Now,
        from: Offset,
        replacement: Replacement,
        remove: impl FnOnce() -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let image = self.services.metadata.image();
        let Some(state) = self.state_in(&image).filter(|_| RECOVERY_FORMAT <= image.format_version()) else {
            return remove();
        };
        let (log_end, high_watermark, gaps_end) =
            (self.log.log_end_offset(), self.high_watermark(), self.gaps_end());
        // A link truncates a mirror's committed records on purpose.
        let is_mirror = self.read_only_mirror(&image).is_some();
        let committed_end = if is_mirror { Offset::ZERO } else { self.committed_end(state) };
        let evidence = (GUARANTEE_FORMAT <= image.format_version())
            .then(|| Evidence { committed_end, matched_in: self.matched_in() });
        let head = image.remote_head(self.key()).filter(|head| head.is_tiered);
        let retained_from = from.max(head.map_or(replacement.start, |head| Offset(head.start_offset)));
        let kept = if self.predates_untrusted_leader() {
            from..log_end
        } else if replacement.diverges && committed_end <= from {
            from..from
        } else if evidence.is_some() || replacement.diverges || high_watermark < gaps_end && !is_mirror {
            retained_from..log_end
        } else {
            // Without evidence, an uncommitted record would be reported as lost.
            retained_from..committed_end
        };
        if self.log.first_pending_offset().is_none() {
            self.had_leader_gaps.store(replacement.has_gaps, Ordering::Release);
        }
        self.log.set_aside(now, &Dropped { from, kept, evidence, may_copy: true }, remove)
    }

    /// Makes the winner of a recovery lead with the log that it has reported, which ends at any unconfirmed gap.
    pub(super) fn drop_unreported_records(&self, now: Now, state: &PartitionImage) -> Result<(), LogError> {
        let is_due = self.log.latest_epoch() < state.recovery_epoch
            && state.recovery_epoch == Some(state.leader_epoch);
        let elected_end = state.elected_end_after(LeaderEpoch(state.leader_epoch.get().saturating_sub(1)));
        let is_at_hole = |end: &Offset| {
            self.log.hole_inside_segment() == Some(*end)
                || self.log.gaps().iter().any(|gap| gap.contains(end))
        };
        match elected_end.filter(|end| is_due && is_at_hole(end)) {
            // Like a leader with gaps, no replica could give the earlier records back.
            Some(end) => {
                self.truncate_to(now, end, Replacement { start: end, diverges: false, has_gaps: true })
            }
            None => Ok(()),
        }
    }

    fn gaps_end(&self) -> Offset {
        self.log.gaps().last().map_or(Offset::ZERO, |gap| gap.end)
    }

    /// The end of the records that count as committed, even if the leader lacks them. Any record from before a recovery may
    /// be one. If the leader lacks the records of a gap too, the later ones were lost with them.
    fn committed_end(&self, state: &PartitionImage) -> Offset {
        self.high_watermark().max(self.recovered_end(state)).max(self.gaps_end())
    }

    /// Whether the records from `offset` on were never committed, given that the leader lacks them.
    pub(super) fn is_diverging_tail_uncommitted(&self, offset: Offset) -> bool {
        let image = self.services.metadata.image();
        RECOVERY_FORMAT <= image.format_version()
            && self.read_only_mirror(&image).is_none()
            && self.state_in(&image).is_some_and(|state| self.committed_end(state) <= offset)
            && !self.predates_untrusted_leader()
    }

    /// Whether a leader that may have lost records was elected after this log last matched a leader's.
    pub(super) fn predates_untrusted_leader(&self) -> bool {
        let image = self.services.metadata.image();
        Some(self.matched_in()) < self.state_in(&image).and_then(|state| state.untrusted_epoch())
    }

    /// The last leader epoch whose leader had all of this replica's records, as far as this process knows.
    pub(crate) fn matched_in(&self) -> LeaderEpoch {
        let confirmed = LeaderEpoch(self.matched_in.load(Ordering::Relaxed));
        self.log.last_record_epoch().map_or(confirmed, |last| last.max(confirmed))
    }

    /// Whether this log may skip offsets because they were lost, instead of deleted or compacted.
    pub(crate) fn may_have_gaps(&self) -> bool {
        self.had_leader_gaps.load(Ordering::Acquire) || self.log.skips_lost_offsets()
    }

    /// Whether this replica has fetched or adopted all records that it can get back.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.role().is_in_sync && self.adopts_in().is_none()
    }
}
