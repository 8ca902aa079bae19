//! The offsets that a log lacks because of its [holes](Log::hole), and whether readers may skip them (ADR 75).
//!
//! Other replicas or the bucket may still have these records. So a leader's log, and one that loses a file while it is
//! open, guards its gaps: a read there fails, and the log start offset stays before them. The broker ends that with a
//! truncation, after which it fetches the records again, or by accepting the loss.
//!
//! A producer's retry of a batch in a gap is never acknowledged as a duplicate, nor stored while another replica may have it.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_types::{LeaderEpoch, Offset};

use crate::changes::Visitor;
use crate::log::{View, Writer};
use crate::producer_state::ProducerState;
use crate::reader::choose_segment;
use crate::{EpochEndOffset, Log, LogError, LogManager, names};

/// The value of `guarded_below` while readers skip all gaps.
pub(crate) const UNGUARDED: i64 = i64::MIN;
/// The value of `guarded_below` while it is unknown whether other replicas have the records.
const AWAITING_REPAIR: i64 = i64::MAX;

/// Committed records that a log has lost at its end, according to its checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostTail {
    /// The offset after the last one.
    pub end: Offset,
    /// The leader epoch of the last one.
    pub epoch: LeaderEpoch,
}

impl LogManager {
    /// The logs that have or had a hole or a lost tail since the start. Its cost does not depend on the other logs.
    pub fn logs_with_losses(&self) -> Vec<Arc<Log>> {
        let partitions = self.shared.losses.lock().clone();
        partitions.iter().filter_map(|partition| self.get(partition)).collect()
    }
}

impl Log {
    /// The retained offsets that are missing because of holes, in order.
    pub fn gaps(&self) -> Vec<Range<Offset>> {
        self.gaps_in(&self.view.lock())
    }

    fn gaps_in(&self, view: &View) -> Vec<Range<Offset>> {
        let start = self.log_start_offset().get();
        let holes = self.holes().into_iter().map(|hole| hole.max(start));
        let mut gaps: Vec<_> = holes.map(|hole| Offset(hole)..self.next_stored(view, hole)).collect();
        gaps.retain(|gap| !gap.is_empty());
        gaps.dedup_by_key(|gap| gap.end);
        gaps
    }

    /// The first hole at or after `offset`, up to the offset at which the log continues. Unlike a gap, this may be empty
    /// or precede the log start offset.
    pub fn hole_from(&self, offset: Offset) -> Option<Range<Offset>> {
        let hole = self.holes.lock().iter().copied().find(|hole| offset.get() <= *hole)?;
        Some(self.extent_of(hole))
    }

    /// The first hole that follows a batch and is inside a segment. It has no gap, but the next base offset may be corrupt.
    pub fn hole_inside_segment(&self) -> Option<Offset> {
        let (view, start) = (self.view.lock(), self.log_start_offset());
        let first = self.next_stored(&view, start.get()).max(start);
        self.holes()
            .into_iter()
            .map(Offset)
            .find(|hole| first < *hole && self.next_stored(&view, hole.get()) <= *hole)
    }

    fn extent_of(&self, hole: i64) -> Range<Offset> {
        let from = self.log_start_offset().max(Offset(hole));
        Offset(hole)..self.next_stored(&self.view.lock(), from.get()).max(from)
    }

    /// The hole at or after `offset` at which a follower fetches in `leader_epoch`. Without one, it fetches at the log end.
    pub fn hole_to_fetch(&self, offset: Offset, leader_epoch: LeaderEpoch) -> Option<Range<Offset>> {
        let holes = self.holes.lock();
        let Some(&hole) = holes.iter().find(|hole| offset.get() <= **hole) else {
            self.fetched_past_holes_in.fetch_max(leader_epoch.get(), Ordering::AcqRel);
            return None;
        };
        drop(holes);
        Some(self.extent_of(hole))
    }

    /// Whether a follower has fetched at the log end in this leader epoch. That fetch acknowledges the records that the log
    /// loses later, and may still admit the replica to the ISR.
    pub fn has_fetched_past_holes(&self, leader_epoch: LeaderEpoch) -> bool {
        leader_epoch.get() <= self.fetched_past_holes_in.load(Ordering::Acquire)
    }

    /// Removes the holes at offsets whose records the leader has lost too, unless this log lacks more by now.
    pub fn clear_hole(&self, offsets: &Range<Offset>) -> Result<(), LogError> {
        let _segments_lock = self.segments_lock.lock();
        self.check_usable()?;
        let is_current = self.hole_from(offsets.start).as_ref() == Some(offsets);
        if is_current {
            self.persist_lost(std::slice::from_ref(offsets))?;
        }
        self.retain_holes(|hole| !is_current || !offsets.contains(&Offset(hole)))
    }

    /// Makes the retries of the batches in `gaps` fail.
    pub(crate) fn mark_lost(&self, writer: &mut Writer, gaps: &[Range<Offset>]) {
        if writer.producers.mark_lost(gaps) {
            self.mark_changed();
            self.dir.pacing.mark_urgent();
        }
    }

    /// Does the same in the producer snapshots, which recovery and truncations trust once the holes are removed. The
    /// caller holds `segments_lock`.
    fn persist_lost(&self, gaps: &[Range<Offset>]) -> Result<(), LogError> {
        let Some(first) = gaps.first() else { return Ok(()) };
        let _sync_lock = self.sync_lock.lock();
        let mut writer = self.writer.lock();
        self.mark_lost(&mut writer, gaps);
        for &offset in writer.snapshots.range(first.start.get()..) {
            let path = self.file_path(offset, names::SNAPSHOT);
            let stored = self.dir.disk.read_file(&path).ok();
            if let Some(mut producers) = stored.as_deref().and_then(ProducerState::from_snapshot)
                && producers.mark_lost(gaps)
            {
                let written = self.dir.disk.replace_file(&path, &producers.to_snapshot());
                written.map_err(|source| self.dir.write_failed("write", &path, source))?;
            }
        }
        Ok(())
    }

    /// The base offset of the segment in which a read from `offset` starts, or else the log end offset.
    fn next_stored(&self, view: &View, offset: i64) -> Offset {
        choose_segment(&view.segments, offset).map_or(self.log_end_offset(), |it| Offset(it.base_offset))
    }

    /// Whether the log has no batch from `offset` on, although it ends later.
    pub fn ends_in_gap_from(&self, offset: Offset) -> bool {
        let view = self.view.lock();
        offset < self.log_end_offset() && choose_segment(&view.segments, offset.get()).is_none()
    }

    /// Whether the gaps are guarded until the broker finds a replica with their records, or accepts the loss.
    pub fn is_awaiting_repair(&self) -> bool {
        self.guarded_below.load(Ordering::Acquire) == AWAITING_REPAIR && self.hole().is_some()
    }

    /// The number of offsets that await their repair.
    pub fn missing_offset_count(&self) -> u64 {
        let mut missing = if self.is_awaiting_repair() { self.gaps() } else { Vec::new() };
        missing.extend(self.view.lock().corrupt_tails().map(|tail| tail.offsets.clone()));
        offset_count(&missing, Offset::ZERO)
    }

    /// The number of offsets whose loss was accepted since the log was opened.
    pub fn lost_offset_count(&self) -> u64 {
        self.lost_offset_count.load(Ordering::Relaxed) + self.lost_tail_count.load(Ordering::Relaxed)
    }

    /// Whether the log skips any of those. It reuses the offsets of a [lost tail](Self::lost_tail).
    pub fn skips_lost_offsets(&self) -> bool {
        0 < self.lost_offset_count.load(Ordering::Relaxed)
    }

    /// Reports the loss of the gaps from `offset` on, although they stay guarded. Returns whether more offsets count
    /// as lost than before.
    pub fn count_lost_from(&self, offset: Offset) -> bool {
        let count = offset_count(&self.gaps(), offset);
        self.lost_offset_count.fetch_max(count, Ordering::Relaxed) < count
    }

    /// Reports the loss of one more offset.
    pub fn count_lost_offset(&self) {
        self.lost_offset_count.fetch_add(1, Ordering::Relaxed);
        self.dir.shared.record_loss(&self.partition);
    }

    /// The committed records that this log lacked at its recovery, until they are [settled](Self::settle_lost_tail). They
    /// leave no gap, which would cost several syncs for each log after a power loss.
    pub fn lost_tail(&self) -> Option<LostTail> {
        *self.lost_tail.lock()
    }

    /// Forgets those records if the log has them again. Reports and returns the offsets that are lost instead: those that
    /// a later epoch has taken, and those from `leader_end` on, where a leader has begun.
    pub fn settle_lost_tail(&self, leader_end: Option<Offset>) -> Option<Range<Offset>> {
        let mut slot = self.lost_tail.lock();
        let (tail, log_end) = ((*slot)?, self.log_end_offset());
        // A follower counts a compaction gap toward the next epoch, so only that epoch's first batch is evidence.
        let is_early = |it: &EpochEndOffset| it.end_offset < tail.end.min(log_end);
        let early = self.end_offset_for_epoch(tail.epoch).filter(is_early);
        let replaced = early.and_then(|_| self.end_offset_for_consumers(tail.epoch)).map(|it| it.end_offset);
        let from = replaced.into_iter().chain(leader_end).min().filter(|from| *from < tail.end);
        slot.take_if(|_| from.is_some() || tail.end <= log_end);
        let lost = from?..tail.end;
        self.lost_tail_count.store(offset_count(std::slice::from_ref(&lost), lost.start), Ordering::Relaxed);
        Some(lost)
    }

    /// Forgets those records, because something else restores them.
    pub fn forget_lost_tail(&self) {
        *self.lost_tail.lock() = None;
    }

    /// Guards the gaps of a new leader. A log that has lost its first segments gets its former log start offset back,
    /// because followers and the bucket would otherwise delete those records too. That can lower its high watermark.
    /// Records below `deleted_below` are known to be deleted.
    pub fn guard_gaps(&self, deleted_below: Offset) {
        let Some(hole) = self.hole() else { return };
        let mut writer = self.writer.lock();
        self.await_repair();
        let view = self.view.lock();
        if view.segments.first().is_none_or(|first| self.log_start_offset().get() <= first.base_offset) {
            self.log_start_offset.fetch_min(hole.max(deleted_below).get(), Ordering::AcqRel);
        }
        drop(view);
        self.pass_holes();
        self.mark_lost(&mut writer, &self.gaps());
        self.notify_change();
    }

    /// Guards all gaps, and has the broker handle them.
    pub(crate) fn await_repair(&self) {
        self.guarded_below.store(AWAITING_REPAIR, Ordering::Release);
        self.dir.shared.record_loss(&self.partition);
    }

    /// Awaits the repair of the gaps again if they were accepted because of uploaded records beyond `uploaded_end`.
    pub fn follow_uploaded_end(&self, uploaded_end: Offset) {
        let guarded_below = self.guarded_below.load(Ordering::Acquire);
        if uploaded_end.get() < guarded_below && guarded_below != AWAITING_REPAIR {
            self.await_repair();
        }
    }

    /// Whether the bucket has records of these gaps. [`accept_gaps`](Self::accept_gaps) then keeps the holes, until the
    /// log has fetched or deleted their offsets.
    pub fn has_uploaded_gap(gaps: &[Range<Offset>], uploaded_end: Offset) -> bool {
        gaps.first().is_some_and(|first| first.start < uploaded_end)
    }

    /// Accepts that no other replica has the records of `gaps`, unless the log has other gaps by now. Those below
    /// `uploaded_end` are in the bucket, and stay guarded. Returns the number of offsets that are newly lost.
    pub fn accept_gaps(&self, gaps: &[Range<Offset>], uploaded_end: Offset) -> Result<u64, LogError> {
        let segments_lock = self.segments_lock.lock();
        self.check_usable()?;
        if self.gaps() != gaps {
            return Ok(0);
        }
        let lost_count = if self.is_awaiting_repair() { offset_count(gaps, uploaded_end) } else { 0 };
        let is_uploaded = Self::has_uploaded_gap(gaps, uploaded_end);
        if !is_uploaded {
            self.persist_lost(gaps)?;
            self.remove_holes_from(i64::MIN)?;
        }
        self.guarded_below.store(if is_uploaded { uploaded_end.get() } else { UNGUARDED }, Ordering::Release);
        self.lost_offset_count.fetch_add(lost_count, Ordering::Relaxed);
        drop(segments_lock);
        self.mark_for(&[Visitor::Cleaner]);
        if let Some(first) = gaps.first().filter(|it| !is_uploaded && it.start == self.log_start_offset()) {
            self.delete_records(first.end.min(self.high_watermark()))?;
        }
        Ok(lost_count)
    }

    /// Moves the holes below the log start offset up to it, or removes them if nothing is missing there. The caller
    /// holds `writer`, and has checked that the earlier records are deleted.
    pub(crate) fn pass_holes(&self) {
        let start = self.log_start_offset();
        if self.hole().is_none_or(|hole| start <= hole) {
            return;
        }
        let is_in_gap = start < self.next_stored(&self.view.lock(), start.get());
        let mut holes = self.holes.lock();
        holes.retain(|hole| start.get() <= *hole);
        if is_in_gap && holes.first() != Some(&start.get()) {
            holes.insert(0, start.get());
        }
        // An outdated file only makes the next process look for records that are deleted.
        if let Err(error) = self.write_hole_file(&holes) {
            tracing::debug!(partition = %self.partition, %error, "cannot update the hole file");
        }
    }

    /// Fails if a read from `offset` would skip a guarded gap.
    pub(crate) fn check_not_in_gap(&self, view: &View, offset: Offset) -> Result<(), LogError> {
        if self.guarded_below.load(Ordering::Acquire) <= offset.get() {
            return Ok(());
        }
        let next = self.next_stored(view, offset.get());
        missing(self.gaps_in(view).into_iter().find(|gap| offset < gap.end && gap.end <= next))
    }

    /// Fails if a gap after `offset` awaits its repair, or is in the bucket. It may have had the markers of earlier transactions.
    pub(crate) fn check_no_gap_after(&self, offset: Offset) -> Result<(), LogError> {
        if self.guarded_below.load(Ordering::Acquire) <= offset.get() {
            return Ok(());
        }
        missing(self.gaps().into_iter().find(|gap| offset < gap.end))
    }

    /// Fails if a gap before an offset, or else anywhere, awaits its repair.
    pub(crate) fn check_no_gap_before(&self, offset: Option<Offset>) -> Result<(), LogError> {
        self.check_no_awaited_gap(|gap| offset.is_none_or(|it| gap.start < it))
    }

    /// Fails if such a gap awaits its repair.
    pub(crate) fn check_no_awaited_gap(
        &self,
        matches: impl Fn(&Range<Offset>) -> bool,
    ) -> Result<(), LogError> {
        if !self.is_awaiting_repair() {
            return Ok(());
        }
        missing(self.gaps().into_iter().find(matches))
    }
}

fn missing(gap: Option<Range<Offset>>) -> Result<(), LogError> {
    gap.map_or(Ok(()), |gap| Err(LogError::Missing { start: gap.start, end: gap.end }))
}

/// The number of offsets in `gaps` at or above `from`.
fn offset_count(gaps: &[Range<Offset>], from: Offset) -> u64 {
    gaps.iter().map(|gap| u64::try_from(gap.end.get() - gap.start.max(from).get()).unwrap_or(0)).sum()
}
