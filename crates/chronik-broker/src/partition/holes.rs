//! What a follower does about records that are missing inside its log (ADR 75, ADR 95).
//!
//! It fetches at its hole, and reports where its log continues. Once it is in neither the ISR nor the ELR, the response
//! decides:
//!
//! | The leader | The follower |
//! |---|---|
//! | has lost later records, which the follower may have | passes the hole, joins the ISR and takes over |
//! | awaits the same records | waits |
//! | has deleted them, or accepted their loss | keeps its log, without the hole |
//! | has some of them, or other records | truncates at the hole, and fetches the rest again |
//!
//! Each takeover is by a replica whose last gap ends earlier, so they end.

use std::ops::Range;

use chronik_log::LogError;
use chronik_protocol::records::BatchIter;
use chronik_replication::follower::{BACKOFF_MS, backoff_ms};
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs, Now, Offset};

use super::{LeaderResponse, Partition};

/// The error with which a leader has a follower pass its hole.
pub(crate) const PASS_HOLE: ErrorCode = ErrorCode::OffsetNotAvailable;

/// How long a follower that has passed a hole stays in the ISR for the leader to hand over.
const TAKEOVER_MS: u64 = 5_000;

/// The holes that a follower has passed.
#[derive(Clone, Copy)]
pub(super) struct PassedHoles {
    leader_epoch: LeaderEpoch,
    below: Offset,
    in_sync_since: Option<MonotonicMs>,
}

impl Partition {
    pub(super) fn passed_below(&self) -> Option<Offset> {
        self.passed_holes.lock().filter(|it| it.leader_epoch == self.leader_epoch()).map(|it| it.below)
    }

    /// Whether this follower has passed a hole in the current leader epoch.
    pub(crate) fn has_passed_hole(&self) -> bool {
        self.passed_below().is_some()
    }

    /// Whether such a follower has been in the ISR for too long without becoming the leader.
    pub(super) fn is_takeover_overdue(&self, is_in_isr: bool) -> bool {
        let now = self.services.clock.now().monotonic;
        let is_overdue =
            |it: &mut PassedHoles| TAKEOVER_MS <= now.since_ms(*it.in_sync_since.get_or_insert(now));
        is_in_isr && self.passed_holes.lock().as_mut().is_some_and(is_overdue)
    }

    /// The hole at which this follower fetches.
    pub(super) fn next_hole(&self) -> Option<Range<Offset>> {
        let first = self.log.hole()?;
        self.log.hole_from(self.passed_below().unwrap_or(first))
    }

    /// Applies the response to a fetch at a hole, and returns the delay before the next one in milliseconds.
    pub(super) fn settle_hole(&self, now: Now, response: &LeaderResponse) -> Result<u64, LogError> {
        let has_start = matches!(response.error, ErrorCode::None | ErrorCode::OffsetOutOfRange)
            && Offset::ZERO <= response.log_start_offset;
        if has_start && self.log.log_start_offset() <= response.log_start_offset {
            self.log.clear_holes_before_start()?;
        }
        let may_act = self.role().may_truncate() && !self.log.has_fetched_past_holes(self.leader_epoch());
        match self.next_hole().filter(|hole| may_act && hole.start == response.fetched_from) {
            Some(hole) if response.error == PASS_HOLE => self.pass_hole(&hole),
            Some(hole) if has_start => self.resolve_hole(now, &hole, response)?,
            Some(_) | None => {}
        }
        Ok(if self.next_hole().is_some() { backoff_ms(response.error).max(BACKOFF_MS) } else { 0 })
    }

    fn pass_hole(&self, hole: &Range<Offset>) {
        tracing::warn!(
            "Keeping {}-{} although records are missing from offset {}: the leader has lost later ones",
            self.topic,
            self.index,
            hole.start,
        );
        let below = hole.end.max(Offset(hole.start.get().saturating_add(1)));
        *self.passed_holes.lock() =
            Some(PassedHoles { leader_epoch: self.leader_epoch(), below, in_sync_since: None });
    }

    fn resolve_hole(
        &self,
        now: Now,
        hole: &Range<Offset>,
        response: &LeaderResponse,
    ) -> Result<(), LogError> {
        let (config, end) = (self.log.config(), self.log.log_end_offset());
        if !hole.is_empty() && hole.end < end {
            let is_deleted = !config.is_tiered
                && hole.end <= response.log_start_offset
                && !self.predates_untrusted_leader();
            if is_deleted && self.log.log_start_offset() < hole.end && hole.end <= self.high_watermark() {
                return self.log.delete_records(hole.end).map(drop);
            }
            match first_record_offset(&response.records) {
                // A compacted leader may have removed tombstones there that this log has not applied.
                Some(first) if hole.end <= first && !config.cleanup_policy.compact => {
                    return self.log.clear_hole(hole);
                }
                None if response.is_served() && hole.start < response.high_watermark => return Ok(()),
                Some(_) | None => {}
            }
        }
        tracing::warn!(
            "Truncating {}-{} from offset {end} to {}: records are missing from there and will be fetched from the leader",
            self.topic,
            self.index,
            hole.start,
        );
        self.truncate_to(now, hole.start, response.replacement(false))
    }
}

/// The offset before which these batches have no record. `None` without batches.
fn first_record_offset(batches: &[u8]) -> Option<Offset> {
    let mut end = None;
    for batch in BatchIter::new(batches).map_while(Result::ok) {
        if 0 < batch.header.record_count {
            return Some(batch.header.base_offset);
        }
        end = batch.header.last_offset().map(|last| Offset(last.get().saturating_add(1)));
    }
    end
}
