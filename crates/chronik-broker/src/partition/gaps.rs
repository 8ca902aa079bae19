//! What a replica does about records that are missing inside its log (ADR 75).
//!
//! A leader serves nothing across such a gap, so only a follower that has the records can join its ISR. The leader then
//! hands the partition over, and fetches them as a follower.
//!
//! | The records are | The leader |
//! |---|---|
//! | all on a follower | hands over once that follower is in the ISR |
//! | in the bucket | serves them from there, also to its followers, and hands over likewise |
//! | on no single follower, and the rest was never committed | hands over to a follower that has reached the gap, sets its later records aside, and truncates them |
//! | committed, on no single follower, and a link copies the partition | waits for the link to copy them again |
//! | partly on followers | lets the follower with the most skip the rest, and hands over to it |
//! | on no replica | accepts the loss, and readers skip the gap |
//!
//! The last four need the log end offsets of all replicas, so they wait for a broker that is offline. Only a gap in the
//! leader's own epoch does not, because its high watermark is exact there.

use std::ops::Range;

use chronik_controller::REPORT_WAIT_MS;
use chronik_log::{Log, LogError};
use chronik_metadata::{MetadataImage, PartitionImage};
use chronik_replication::follower::decode_hole_end;
use chronik_types::Offset;

use super::Partition;
use super::replicas::fail;

/// The first offset of `gaps` at or above `offset`.
fn first_from(gaps: &[Range<Offset>], offset: Offset) -> Option<Offset> {
    gaps.iter().find(|gap| offset < gap.end).map(|gap| gap.start.max(offset))
}

impl Partition {
    /// The offset below which the bucket can stand in for the log. Older values of a compacted log would revive keys
    /// whose tombstones are gone.
    pub(crate) fn uploaded_end(&self) -> Offset {
        let uploaded_end = self.log.remote_bounds().uploaded_end;
        uploaded_end.filter(|_| !self.log.config().cleanup_policy.compact).unwrap_or(Offset::ZERO)
    }

    /// The end of the uploaded records that a new leader adopts, also those of a compacted log.
    fn adoptable_end(&self, image: &MetadataImage) -> Offset {
        Offset(image.remote_head(self.key()).map_or(0, |head| head.end_offset()))
    }

    /// The first offset of the gaps that the bucket lacks too.
    fn first_unavailable(&self, gaps: &[Range<Offset>]) -> Option<Offset> {
        first_from(gaps, self.uploaded_end())
    }

    /// The end of the last gap whose records only another replica can supply.
    pub(crate) fn awaited_gaps_end(&self) -> Option<Offset> {
        let last = self.log.is_awaiting_repair().then(|| self.log.gaps().pop())??;
        Some(last.end).filter(|end| self.uploaded_end() < *end)
    }

    /// The offsets from the first such record to that end.
    pub(crate) fn awaited_offsets(&self) -> Option<Range<Offset>> {
        let gaps = self.log.is_awaiting_repair().then(|| self.log.gaps())?;
        Some(self.first_unavailable(&gaps)?..gaps.last()?.end)
    }

    /// On a leader that is alone in the ISR, returns the largest log end offset of its followers once all have fetched.
    /// It does not wait for a new replica, and only as long as an election does for an offline one that a reassignment
    /// removes.
    fn furthest_follower_end(&self, image: &MetadataImage) -> Option<Offset> {
        let (state, gaps_end) = (self.state_in(image)?, self.awaited_gaps_end());
        let mut replicas = self.replicas.lock();
        let leader = replicas.leader().filter(|it| it.isr().len() == 1 && !it.has_pending_proposal())?;
        let (mut furthest, now) = (Offset::ZERO, self.services.clock.now().monotonic);
        for &node in state.replicas.iter().filter(|node| **node != self.services.node_id) {
            let is_active = image.broker(node).is_some_and(|broker| broker.is_active());
            let may_return =
                leader.replica(node).is_some_and(|it| now.since_ms(it.fetched_at) < REPORT_WAIT_MS);
            let is_awaited =
                !state.is_copying(node) && (is_active || may_return || state.target().contains(&node));
            // A follower that has to pass its hole has not shown its end yet.
            let must_pass = |start| decode_hole_end(start).is_some_and(|hole_end| Some(hole_end) < gaps_end);
            let replica = leader.replica(node).filter(|it| !it.log_start_offset.is_some_and(must_pass));
            let end = replica.and_then(|replica| replica.log_end_offset);
            furthest = furthest.max(end.or((!is_awaited).then_some(Offset::ZERO))?);
        }
        Some(furthest)
    }

    /// Whether a follower may skip the gap at its log end, because it has records that this leader lacks, and no replica
    /// has more. If so, reports the loss of the rest.
    pub(crate) fn allow_skipping_gap(&self, fetch_offset: Offset) -> bool {
        let image = self.services.metadata.image();
        let may_skip = self.first_unavailable(&self.log.gaps()).is_some_and(|first| first < fetch_offset)
            && !self.is_copied_by_link(&image)
            && self.furthest_follower_end(&image) == Some(fetch_offset)
            && !self.is_uncommitted_from(&image, fetch_offset);
        if may_skip {
            self.report_lost_from(fetch_offset);
        }
        may_skip
    }

    fn report_lost_from(&self, offset: Offset) {
        if !self.is_copied_by_link(&self.services.metadata.image()) && self.log.count_lost_from(offset) {
            let (topic, index) = (&self.topic, self.index);
            tracing::error!(
                "{topic}-{index} has lost records from offset {offset} on, and no other replica has them"
            );
        }
    }

    /// Reports the committed records that this replica has lost at its end, if a later leader has begun without them too.
    /// `own_end` is the log end offset if this replica is about to lead.
    pub(crate) fn settle_lost_tail(&self, image: &MetadataImage, own_end: Option<Offset>) {
        let Some((tail, state)) = self.log.lost_tail().zip(self.state_in(image)) else { return };
        // A link copies a mirror's records again, and a leader adopts the uploaded ones.
        if self.read_only_mirror(image).is_some() {
            return self.log.forget_lost_tail();
        }
        let elected_end = state.elected_end_after(tail.epoch).map(|end| end.max(self.adoptable_end(image)));
        if let Some(lost) = self.log.settle_lost_tail(own_end.into_iter().chain(elected_end).min()) {
            tracing::error!(
                "{}-{} has lost the committed offsets {} to {}, and its leader lacks them. New records reuse them",
                self.topic,
                self.index,
                lost.start,
                lost.end.get() - 1,
            );
        }
    }

    /// The end of the records that precede the last recovery epoch. They count as committed.
    pub(super) fn recovered_end(&self, state: &PartitionImage) -> Offset {
        state.recovery_epoch.map_or(Offset::ZERO, |epoch| self.start_of_epoch(epoch))
    }

    /// Whether nothing shows that a record from `offset` on was committed.
    fn is_uncommitted_from(&self, image: &MetadataImage, offset: Offset) -> bool {
        let Some(state) = self.state_in(image) else { return false };
        // A follower that fetches at a hole has had records after it.
        let has_had_more = self.replicas.lock().leader().is_some_and(|leader| {
            let starts = state.replicas.iter().filter_map(|node| leader.replica(*node)?.log_start_offset);
            starts.filter_map(decode_hole_end).any(|hole_end| offset < hole_end)
        });
        self.high_watermark().max(self.recovered_end(state)) <= offset && !has_had_more
    }

    /// Fails the appends that wait for offsets up to the last gap's end, because their records may be lost.
    fn fail_lost_appends(&self, image: &MetadataImage, gaps_end: Offset) {
        if self.high_watermark() < gaps_end && self.read_only_mirror(image).is_none() {
            let waiting = self.replicas.lock().take_committed(gaps_end);
            fail(self.services.clock.now(), waiting, Vec::new());
        }
    }

    /// Lets a follower join the ISR at `offset`, where a gap keeps it from reaching this leader's epoch.
    fn admit_followers_at(&self, image: &MetadataImage, offset: Offset) {
        let led_from =
            self.replicas.lock().leader().and_then(|it| it.limit_epoch_start(offset).then(|| it.led_from()));
        let Some(led_from) = led_from else { return };
        // The high watermark lags for earlier leaders' records, so only the followers' logs suggest that they were uncommitted.
        // The next leader adopts the uploaded ones.
        let lost_from = offset.max(self.adoptable_end(image));
        if lost_from < led_from {
            self.report_lost_from(lost_from);
        }
        self.subscribers.mark_changed();
    }

    fn is_copied_by_link(&self, image: &MetadataImage) -> bool {
        self.read_only_mirror(image).is_some_and(|mirror| mirror.state().is_copying())
    }

    /// On the leader, the awaited offsets, once it is known that no follower has all committed ones.
    pub(crate) fn irreplaceable_offsets(&self) -> Option<Range<Offset>> {
        let awaited = self.awaited_offsets()?;
        let image = self.services.metadata.image();
        let kept_end = self.furthest_follower_end(&image)?.max(awaited.start);
        (kept_end < awaited.end && !self.is_uncommitted_from(&image, kept_end)).then_some(awaited)
    }

    /// On the leader, accepts the gaps in committed records once no follower can have more of them than the bucket.
    pub(crate) fn settle_gaps(&self, image: &MetadataImage) -> Result<(), LogError> {
        if self.log.hole().is_none() || !self.role().is_leading() {
            return Ok(());
        }
        let gaps = self.log.gaps();
        // A hole without a gap marks a corrupt segment. Any other member of the ISR is a better leader.
        let has_successor = self.state_in(image).is_some_and(|state| 1 < state.isr.len());
        if gaps.is_empty() && self.log.hole_within().is_some() && has_successor {
            return Ok(());
        }
        let uploaded_end = self.uploaded_end();
        let first = first_from(&gaps, uploaded_end);
        // The end of a backup takes the records of a gap away, unless they are deleted anyway.
        let deleted_below = Offset(image.remote_head(self.key()).map_or(0, |head| head.start_offset));
        if gaps.last().is_some_and(|last| deleted_below < last.end) {
            self.log.follow_uploaded_end(uploaded_end);
        }
        if let Some((first, last)) = first.zip(gaps.last()).filter(|_| self.log.is_awaiting_repair()) {
            self.fail_lost_appends(image, last.end);
            let Some(kept_end) = self.furthest_follower_end(image).map(|end| end.max(first)) else {
                return Ok(());
            };
            if kept_end < last.end && self.is_uncommitted_from(image, kept_end) {
                self.admit_followers_at(image, kept_end);
                return Ok(());
            }
            if first < kept_end || self.is_copied_by_link(image) {
                return Ok(());
            }
        }
        if !Log::has_uploaded_gap(&gaps, uploaded_end) {
            self.record_leading_with_holes();
        }
        let lost_count = self.log.accept_gaps(&gaps, uploaded_end)?;
        if let Some((first, last)) = first.zip(gaps.last()).filter(|_| 0 < lost_count) {
            tracing::error!(
                "{}-{} has lost {lost_count} offsets between {first} and {}, and no other replica has them. Consumers \
                 skip them",
                self.topic,
                self.index,
                last.end.get() - 1,
            );
            self.subscribers.mark_changed();
        }
        Ok(())
    }

    /// Whether this replica has to withdraw from the partition before it can fetch the records that it lacks.
    pub(crate) fn must_withdraw(&self, image: &MetadataImage) -> bool {
        let node = self.services.node_id;
        let (has_hole, is_within) = (self.log.hole().is_some(), self.log.hole_within().is_some());
        has_hole
            && self.state_in(image).is_some_and(|state| {
                let has_fetched_past = self.log.has_fetched_past_holes(self.leader_epoch());
                if self.has_passed_hole() && !state.elr.contains(&node) {
                    // Only a new leader epoch lets it act on a later loss.
                    let is_stuck = self.next_hole().is_some() && has_fetched_past;
                    return state.leader_epoch == self.leader_epoch()
                        && (is_stuck || self.is_takeover_overdue(state.isr.contains(&node)));
                }
                // With a hole before its start, a follower falls out of the ISR by itself, but never out of the ELR.
                state.elr.contains(&node) && (is_within || state.leader.is_some())
                    || is_within && state.isr.contains(&node)
                    || has_fetched_past && state.leader_epoch == self.leader_epoch()
            })
    }
}
