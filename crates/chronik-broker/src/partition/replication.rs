//! Replication of one partition, as leader and as follower.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use chronik_log::{AppendError, Log, LogError};
use chronik_metadata::MetadataImage;
use chronik_protocol::records::BatchHeader;
use chronik_replication::follower::{self, BACKOFF_MS, EpochEnd, LocalLog, STORAGE_BACKOFF_MS, Step};
use chronik_replication::{
    Effects, FetchPosition, FollowerFetch, IsrProposal, Leader, LeaderSettings, Membership,
};
use chronik_types::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Now, Offset};

use super::replicas::{Committing, FailedProposal, Replicas, Role, TrimmedDone, Trimming};
use super::{Check, Partition};

/// Work to do after the `replicas` lock is released.
#[derive(Default)]
pub(super) struct Deferred {
    /// The bytes by which the high watermark advanced.
    committed_bytes: Option<u64>,
    done: Vec<Committing>,
    /// The requests that the low watermark now satisfies.
    trimmed: Vec<(TrimmedDone, Offset)>,
    propose: Option<IsrProposal>,
}

/// This partition's part of a leader's fetch response.
#[derive(Clone, Debug)]
pub(crate) struct LeaderResponse {
    /// The leader epoch in the request.
    pub(crate) leader_epoch: LeaderEpoch,
    /// The fetch offset in the request.
    pub(crate) fetched_from: Offset,
    pub(crate) error: ErrorCode,
    pub(crate) high_watermark: Offset,
    pub(crate) log_start_offset: Offset,
    pub(crate) diverging: Option<EpochEnd>,
    pub(crate) records: Bytes,
}

impl LeaderResponse {
    /// Returns whether the leader served the fetch, with neither an error nor a diverging epoch.
    pub(crate) fn is_served(&self) -> bool {
        self.error.is_none() && self.diverging.is_none()
    }
}

/// A follower's next step after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Applied {
    /// Fetch from this position.
    At(FetchPosition),
    /// Retry after a delay.
    Wait {
        /// The position to fetch from.
        position: FetchPosition,
        /// The delay in milliseconds.
        delay_ms: u64,
    },
    /// This broker is no longer a follower in that epoch.
    Over,
}

/// The broker states and topic settings that a leader needs from the image.
pub(crate) struct LeaderContext<'a> {
    pub(crate) image: &'a MetadataImage,
    /// Whether the registered incarnation of this node is this process.
    pub(crate) is_registered: bool,
    pub(crate) settings: LeaderSettings,
}

impl Membership for LeaderContext<'_> {
    fn live_epoch(&self, node: NodeId) -> Option<BrokerEpoch> {
        self.image.broker(node).filter(|broker| broker.is_active()).map(|broker| broker.epoch)
    }
}

/// Adapts a log to the follower state machine.
struct LogView<'a>(&'a Log);

impl LocalLog for LogView<'_> {
    fn log_end_offset(&self) -> Offset {
        self.0.log_end_offset()
    }

    fn log_start_offset(&self) -> Offset {
        self.0.log_start_offset()
    }

    fn epoch_end(&self, leader_epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.0
            .end_offset_for_epoch(leader_epoch)
            .map(|end| EpochEnd { leader_epoch: end.leader_epoch, end_offset: end.end_offset })
    }

    fn last_record_epoch(&self) -> Option<LeaderEpoch> {
        self.0.last_record_epoch()
    }
}

impl Partition {
    pub(super) fn truncate_at_hole(&self, now: Now, hole: Offset) -> Result<(), LogError> {
        tracing::warn!(
            "Truncating {}-{} from offset {} to {hole}: records are missing from there and will be fetched \
             from the leader",
            self.topic,
            self.index,
            self.log.log_end_offset(),
        );
        self.truncate_to(now, hole)
    }

    /// Truncates the log. A compacted log that would be truncated below its high watermark is emptied instead. Its
    /// remainder could lack values that the truncated records had replaced, and keep values that they had deleted, and
    /// the leader may have compacted those records away.
    fn truncate_to(&self, now: Now, offset: Offset) -> Result<(), LogError> {
        let restarts = self.log.config().cleanup_policy.compact && offset < self.high_watermark();
        if restarts {
            tracing::info!(
                "Replicating {}-{} again from the start, because its log is compacted",
                self.topic,
                self.index
            );
        }
        self.log.truncate_to(now, if restarts { Offset::ZERO } else { offset })?;
        self.initial_sync.begin_if(restarts);
        self.set_follower_high_watermark(self.high_watermark().min(self.log.log_end_offset()));
        Ok(())
    }

    /// Applies the effects of a leader event that need the lock, and returns the rest.
    pub(super) fn follow_up(&self, replicas: &mut Replicas, effects: Effects) -> Deferred {
        let mut deferred = Deferred { propose: effects.propose, ..Deferred::default() };
        if let Some(high_watermark) = effects.high_watermark {
            // REPL-1: the high watermark never decreases within a leader epoch, here or in the log.
            if self.high_watermark() < high_watermark {
                self.high_watermark.store(high_watermark.get(), Ordering::SeqCst);
                self.log.set_high_watermark(high_watermark);
            }
            // Records from an earlier role have no known size, but must still wake consumers.
            deferred.committed_bytes = Some(replicas.take_sizes(high_watermark).max(1));
            deferred.done = replicas.take_committed(high_watermark);
        }
        if replicas.leader().is_some_and(|leader| leader.needs_check()) {
            self.schedule(Check::Replicas);
        }
        if replicas.is_trimming()
            && let Some(low_watermark) = self.low_watermark(replicas)
        {
            let trimmed = replicas.take_trimmed(low_watermark);
            deferred.trimmed = trimmed.into_iter().map(|waiting| (waiting.done, low_watermark)).collect();
        }
        deferred
    }

    /// Runs the deferred work. Call it with no lock held.
    pub(super) fn run(self: &Arc<Self>, now: Now, deferred: Deferred) {
        let Deferred { committed_bytes, done, trimmed, propose } = deferred;
        if let Some(bytes) = committed_bytes {
            self.notify_committed(now, bytes);
        }
        for Committing { appended, done } in done {
            done(now, Ok(appended));
        }
        for (done, low_watermark) in trimmed {
            done(Ok(low_watermark));
        }
        if let Some(proposal) = propose {
            self.services.isr_batcher.add(now, self, proposal);
        }
    }

    /// On the leader, returns the lowest log start offset of any live replica (KIP-107).
    fn low_watermark(&self, replicas: &mut Replicas) -> Option<Offset> {
        let own = self.log.log_start_offset();
        replicas.leader().map(|leader| leader.low_watermark(own))
    }

    /// Deletes the records below `before`, and calls `done` once all live replicas have done so. `requester` is logged.
    pub(crate) fn trim(self: &Arc<Self>, before: Offset, requester: Arc<str>, done: TrimmedDone) {
        let partition = Arc::clone(self);
        self.after_identity_sync(move |now| partition.trim_now(now, before, &requester, done));
    }

    fn trim_now(self: &Arc<Self>, now: Now, before: Offset, requester: &str, done: TrimmedDone) {
        let start = self.log.log_start_offset();
        match self.log.delete_records(before) {
            Ok(new_start) if start < new_start => tracing::info!(
                "{}-{} starts at offset {new_start} now, no longer at {start}: records were deleted for {requester}",
                self.topic,
                self.index,
            ),
            Ok(_) => {}
            Err(error) => {
                let (topic, partition) = (&*self.topic, self.index.get());
                tracing::warn!(topic, partition, before = before.get(), "cannot delete records: {error}");
                return done(Err(error.error_code()));
            }
        }
        let abandoned = {
            let mut replicas = self.replicas.lock();
            let Some(low_watermark) = self.low_watermark(&mut replicas) else {
                drop(replicas);
                return done(Err(ErrorCode::NotLeaderOrFollower));
            };
            if before <= low_watermark {
                drop(replicas);
                return done(Ok(low_watermark));
            }
            replicas.wait_for_trim(Trimming { before, done })
        };
        if let Some(abandoned) = abandoned {
            (abandoned.done)(Err(ErrorCode::RequestTimedOut));
        }
        // Wake the parked follower fetches, so that they get the new log start offset.
        self.wake_followers(now);
    }

    /// On the leader, passes an event to the leader state machine and applies its effects.
    fn with_leader(self: &Arc<Self>, now: Now, event: impl FnOnce(&mut Leader) -> Effects) {
        let deferred = {
            let mut replicas = self.replicas.lock();
            let effects = replicas.leader().map(event).unwrap_or_default();
            self.follow_up(&mut replicas, effects)
        };
        self.run(now, deferred);
    }

    /// Records a follower's progress from its fetch. A fetch from another leader epoch says nothing about this log, and
    /// is ignored.
    pub(crate) fn replica_fetched(self: &Arc<Self>, now: Now, epoch: LeaderEpoch, fetch: FollowerFetch) {
        self.with_leader(now, |leader| {
            if leader.leader_epoch() == epoch {
                leader.on_fetch(now.monotonic, fetch)
            } else {
                Effects::default()
            }
        });
    }

    /// Handles brokers becoming active or inactive.
    pub(crate) fn membership_changed(self: &Arc<Self>, now: Now, leader_context: &LeaderContext<'_>) {
        self.with_leader(now, |leader| leader.on_membership_change(now.monotonic, leader_context));
        self.revisit_out_of_sync_followers();
    }

    /// Makes the followers' next fetches visit this partition, because a replica joins the ISR only through a fetch.
    fn revisit_out_of_sync_followers(&self) {
        if self.replicas.lock().leader().is_some_and(|leader| leader.is_under_replicated()) {
            self.subscribers.mark_changed();
        }
    }

    /// Shrinks the ISR if replicas lag, and repeats an ISR proposal whose outcome is unknown.
    pub(crate) fn check_replicas(self: &Arc<Self>, now: Now) {
        let unknown = self.replicas.lock().unknown_proposal.take();
        self.with_leader(now, |leader| {
            let again = unknown.and_then(|epoch| leader.proposal_to_retry(epoch));
            let effects = leader.check(now.monotonic);
            Effects { propose: effects.propose.or(again), ..effects }
        });
    }

    /// On the leader, returns whether the ISR satisfies `min.insync.replicas`.
    pub(crate) fn has_enough_in_sync(&self) -> Option<bool> {
        self.replicas.lock().leader().map(|leader| leader.has_enough_in_sync())
    }

    /// Returns whether this broker leads and `node` is a replica.
    pub(crate) fn has_follower(&self, node: NodeId) -> bool {
        self.replicas.lock().leader().is_some_and(|leader| leader.replica(node).is_some())
    }

    /// Returns whether this broker leads and `node` is in its initial sync of the partition.
    pub(crate) fn is_initial_sync_target(&self, node: NodeId) -> bool {
        self.replicas.lock().leader().is_some_and(|leader| leader.is_in_initial_sync(node))
    }

    /// On the leader, estimates the bytes that replicas in their initial sync still lack. Assumes that all records have
    /// the same size.
    pub(crate) fn bytes_to_copy(&self) -> Option<u64> {
        let start = self.log.log_start_offset();
        let missing_count = self.replicas.lock().leader()?.initial_sync_lag(start)?;
        let count = u128::try_from(self.log.log_end_offset().get() - start.get()).unwrap_or(0).max(1);
        let bytes = u128::from(self.log.size_bytes()) * u128::from(missing_count) / count;
        Some(u64::try_from(bytes).unwrap_or(u64::MAX))
    }

    /// Returns whether this broker leads and its high watermark has caught up since the election (KIP-207).
    pub(crate) fn is_settled(&self) -> bool {
        self.replicas.lock().leader().is_some_and(|leader| leader.is_epoch_start_committed())
    }

    /// On the leader, returns the largest replica lag in records.
    pub(crate) fn replica_lag_max(&self) -> Option<u64> {
        self.replicas.lock().leader().map(|leader| leader.replica_lag_max())
    }

    /// Returns whether this broker leads and has followers.
    pub(crate) fn leads_followers(&self) -> bool {
        self.replicas.lock().leader().is_some_and(|leader| leader.is_replicated())
    }

    /// Handles a proposal of this leader that was not applied, or may not have been.
    pub(super) fn isr_change_failed(
        self: &Arc<Self>,
        now: Now,
        proposal: &IsrProposal,
        outcome: FailedProposal,
    ) {
        if self.replicas.lock().may_take_effect(proposal.partition_epoch, outcome) {
            return;
        }
        self.with_leader(now, |leader| {
            if leader.leader_epoch() == proposal.leader_epoch {
                leader.on_proposal_rejected(now.monotonic, proposal.partition_epoch)
            } else {
                Effects::default()
            }
        });
        self.revisit_out_of_sync_followers();
    }

    /// Returns the position from which this broker would fetch as a follower.
    pub(crate) fn fetch_position(&self) -> FetchPosition {
        position_in(&self.log, self.leader_epoch())
    }

    /// Applies the leader's fetch response.
    pub(crate) fn apply_response(self: &Arc<Self>, now: Now, response: LeaderResponse) -> Applied {
        let (fetched_from, leader_high_watermark) =
            (response.fetched_from, response.is_served().then_some(response.high_watermark));
        let size_bytes = response.records.len() as u64;
        let high_watermark = self.high_watermark();
        let apply = || {
            let follows = matches!(
                self.replicas.lock().role,
                Role::Follower { leader_epoch, .. } if leader_epoch == response.leader_epoch
            );
            let still_follows = follows && !self.lifecycle.is_removed();
            still_follows.then(|| self.apply_in_order(now, response))
        };
        let applied = self.without_appends(now, apply, |applied| {
            self.wake_readers(now, high_watermark);
            self.position_after(fetched_from, applied)
        });
        match applied {
            Applied::At(_) => self.flush_initial_sync(leader_high_watermark, size_bytes),
            // The records were appended before the error, and the next fetch acknowledges them to the leader.
            Applied::Wait { position, .. } if fetched_from < position.fetch_offset => {
                self.flush_initial_sync(None, size_bytes);
            }
            Applied::Wait { .. } | Applied::Over => {}
        }
        applied
    }

    /// Returns the next step after a response for `fetched_from`. `applied` holds the delay in milliseconds.
    fn position_after(&self, fetched_from: Offset, applied: Option<Result<u64, AppendError>>) -> Applied {
        let Some(applied) = applied else { return Applied::Over };
        match applied {
            Ok(delay_ms) => {
                let position = self.fetch_position();
                if delay_ms == 0 { Applied::At(position) } else { Applied::Wait { position, delay_ms } }
            }
            Err(error) => {
                tracing::warn!(
                    topic = &*self.topic,
                    partition = self.index.get(),
                    "cannot apply the leader's fetch response; will retry: {error}"
                );
                let mut position = self.fetch_position();
                if self.log.check_usable().is_err() {
                    // The last append may never reach the disk, and fetching from its end would acknowledge it to the
                    // leader.
                    position.fetch_offset = position.fetch_offset.min(fetched_from);
                }
                Applied::Wait { position, delay_ms: STORAGE_BACKOFF_MS }
            }
        }
    }

    fn apply_in_order(&self, now: Now, response: LeaderResponse) -> Result<u64, AppendError> {
        self.log.check_usable()?;
        let summary = follower::LeaderResponse {
            error: response.error,
            log_start_offset: response.log_start_offset,
            diverging: response.diverging,
        };
        if self.log.hole().is_some() {
            self.settle_hole(now, &summary)?;
            return Ok(if self.log.hole().is_some() { BACKOFF_MS } else { 0 });
        }
        match follower::next_step(&LogView(&self.log), response.fetched_from, &summary) {
            Step::Wait { delay_ms } => Ok(delay_ms),
            Step::Append => {
                if !response.records.is_empty() {
                    self.begin_with_batch(now, response.log_start_offset, &response.records)?;
                    let len_bytes = response.records.len() as u64;
                    let appended = self.log.append_as_follower(now, response.records, response.leader_epoch);
                    if let Err(AppendError::Log(LogError::DiskFull { .. })) = &appended {
                        // Still advance the high watermark and log start offset, so that deletions can free disk space.
                        self.follow_leader_offsets(response.high_watermark, response.log_start_offset)?;
                    }
                    let appended = appended?;
                    self.replicas.lock().wrote(self.log.log_end_offset(), len_bytes, None);
                    if let Some(up_to) = appended.sync_up_to {
                        // The next fetch acknowledges these records. They must be on disk by then, or all replicas
                        // could lose acknowledged records together.
                        self.log.sync_up_to(up_to)?;
                    }
                }
                self.follow_leader_offsets(response.high_watermark, response.log_start_offset)?;
                Ok(0)
            }
            Step::TruncateTo(offset) => {
                tracing::info!(
                    "Truncating {}-{} from offset {} to {offset}: the log diverges there from the leader of \
                     epoch {}",
                    self.topic,
                    self.index,
                    self.log.log_end_offset(),
                    response.leader_epoch,
                );
                self.truncate_to(now, offset)?;
                Ok(0)
            }
            Step::StartAt(offset) => {
                // A compacted log restarts at the leader's log start offset, because older records may be the only ones
                // for their keys.
                let is_compacted = self.log.config().cleanup_policy.compact;
                let leader_start = response.log_start_offset;
                let begins_earlier = is_compacted && (Offset::ZERO..offset).contains(&leader_start);
                let offset = if begins_earlier { leader_start } else { offset };
                tracing::info!(
                    "Resetting {}-{} to start at offset {offset}: the local log cannot be continued from the \
                     leader's log",
                    self.topic,
                    self.index,
                );
                self.log.truncate_fully_and_start_at(now, offset)?;
                self.initial_sync.begin_if(true);
                self.set_follower_high_watermark(offset);
                Ok(0)
            }
        }
    }

    /// Advances the high watermark and log start offset to the leader's, within the bounds of this log.
    fn follow_leader_offsets(
        &self,
        high_watermark: Offset,
        log_start_offset: Offset,
    ) -> Result<(), LogError> {
        let high_watermark = follower::high_watermark(high_watermark, self.log.log_end_offset());
        if self.high_watermark() < high_watermark {
            self.set_follower_high_watermark(high_watermark);
        }
        if self.log.log_start_offset() < log_start_offset {
            self.log.delete_records(log_start_offset.min(self.high_watermark()))?;
        }
        Ok(())
    }

    /// Resolves a hole with the leader's log start offset. If this log starts later than it used to but no later than
    /// the leader's, nothing is missing at the start. A hole further on remains, and is truncated if that is allowed.
    fn settle_hole(&self, now: Now, response: &follower::LeaderResponse) -> Result<(), LogError> {
        let is_served = response.error.is_none() || response.error == ErrorCode::OffsetOutOfRange;
        if !is_served || response.log_start_offset < Offset::ZERO {
            return Ok(());
        }
        if self.log.log_start_offset() <= response.log_start_offset {
            self.log.clear_holes_before_start()?;
        }
        match self.log.hole() {
            Some(hole) if self.may_truncate.load(Ordering::Acquire) => self.truncate_at_hole(now, hole),
            Some(_) | None => Ok(()),
        }
    }

    /// Restarts the log at the first fetched batch, if that batch spans the log end offset.
    ///
    /// A log that was reset to the leader's log start offset may start inside a batch, because records are deleted
    /// individually but fetched in whole batches (KAFKA-6975). Its start offset advances again after the append. The
    /// same applies to a log that lies entirely below the leader's start, because it may have diverged undetectably.
    fn begin_with_batch(&self, now: Now, leader_start: Offset, records: &[u8]) -> Result<(), AppendError> {
        let end = self.log.log_end_offset();
        let Ok(first) = BatchHeader::parse(records) else { return Ok(()) };
        let lies_within = first.base_offset < end && first.last_offset().is_some_and(|last| end <= last);
        if lies_within && (self.log.log_start_offset() == end || end <= leader_start) {
            self.log.truncate_fully_and_start_at(now, first.base_offset)?;
        }
        Ok(())
    }

    /// Sets a follower's high watermark, which the caller has limited to this log.
    fn set_follower_high_watermark(&self, high_watermark: Offset) {
        self.high_watermark.store(high_watermark.get(), Ordering::SeqCst);
        self.log.set_high_watermark(high_watermark);
    }
}

/// Returns the position from which a follower with `log` fetches in `leader_epoch`.
pub(crate) fn position_in(log: &Log, leader_epoch: LeaderEpoch) -> FetchPosition {
    // Report the epoch of the last record, not an empty epoch that this broker began as leader. A log that lost its
    // tail in a power failure would otherwise seem to match that epoch up to its end. Also stop at a hole, because the
    // leader treats everything below the fetch offset as replicated.
    let fetch_offset = log.hole().unwrap_or_else(|| log.log_end_offset());
    let last_fetched_epoch = log.epoch_before(fetch_offset).unwrap_or(LeaderEpoch::NONE);
    FetchPosition {
        fetch_offset,
        log_start_offset: log.log_start_offset(),
        current_leader_epoch: leader_epoch,
        last_fetched_epoch,
    }
}
