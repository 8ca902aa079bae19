//! Replication of one partition as follower: applies the leader's fetch responses.
//!
//! `holes` handles a log that is missing records, and `set_aside` keeps the records that a log drops.
//!
//! A partition whose log could not be recovered is not fetched, because a fetch would count it as in sync.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use chronik_log::{AppendError, Log, LogError};
use chronik_protocol::records::{BatchHeader, BatchIter};
use chronik_replication::FetchPosition;
use chronik_replication::follower::{self, EpochEnd, LocalLog, STORAGE_BACKOFF_MS, Step};
use chronik_types::{ErrorCode, LeaderEpoch, Now, Offset};

use super::Partition;
use super::set_aside::Replacement;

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
    /// Whether the leader awaits records that its log has lost.
    pub(crate) has_gaps: bool,
    pub(crate) records: Bytes,
}

impl LeaderResponse {
    /// Returns whether the leader served the fetch, with neither an error nor a diverging epoch.
    pub(crate) fn is_served(&self) -> bool {
        self.error.is_none() && self.diverging.is_none()
    }

    /// Describes the leader's log to a follower that drops records.
    pub(super) fn replacement(&self, diverges: bool) -> Replacement {
        Replacement { start: self.log_start_offset, diverges, has_gaps: self.has_gaps }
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
    /// Truncates the log. A compacted log that would be truncated below its high watermark is emptied instead. Its
    /// remainder could lack values that the truncated records had replaced, and keep values that they had deleted, and
    /// the leader may have compacted those records away.
    ///
    /// A leader with gaps could not give the remainder back, so it stays.
    pub(super) fn truncate_to(
        &self,
        now: Now,
        offset: Offset,
        replacement: Replacement,
    ) -> Result<(), LogError> {
        let is_compacted = self.log.config().cleanup_policy.compact;
        // Uncommitted records are not compacted. A member of the ISR or ELR truncates no others.
        let may_have_cleaned = self.role().may_truncate()
            && self.log.may_have_cleaned(offset)
            && !(replacement.diverges && self.is_diverging_tail_uncommitted(offset));
        let restarts =
            is_compacted && (offset < self.high_watermark() || may_have_cleaned) && !replacement.has_gaps;
        if restarts {
            tracing::info!(
                "Replicating {}-{} again from the start, because its log is compacted",
                self.topic,
                self.index
            );
        }
        let end = if restarts { Offset::ZERO } else { offset };
        // In earlier formats, nothing would tell the records that the leader has compacted away from lost ones.
        let keeps_nothing = restarts
            && !replacement.diverges
            && self.services.metadata.image().format_version() < chronik_metadata::GUARANTEE_FORMAT
            && !self.predates_untrusted_leader();
        let replacement = Replacement { diverges: replacement.diverges && !restarts, ..replacement };
        let truncate = || self.log.truncate_to(now, end);
        let truncated =
            if keeps_nothing { truncate() } else { self.drop_records(now, end, replacement, truncate) };
        truncated.inspect_err(|_| self.log.report_missing_file())?;
        self.initial_sync.begin_if(restarts);
        self.limit_high_watermark();
        Ok(())
    }

    /// Returns the position from which this broker would fetch as a follower.
    pub(crate) fn fetch_position(&self) -> FetchPosition {
        position_at(&self.log, self.leader_epoch(), self.passed_below().unwrap_or(Offset::ZERO))
    }

    /// Applies the leader's fetch response. The returned position must not be sent while [`Self::is_syncing`].
    pub(crate) fn apply_response(self: &Arc<Self>, now: Now, response: LeaderResponse) -> Applied {
        let (fetched_from, leader_high_watermark) =
            (response.fetched_from, response.is_served().then_some(response.high_watermark));
        let size_bytes = response.records.len() as u64;
        let high_watermark = self.high_watermark();
        let mut sync_up_to = None;
        let apply = || {
            let role = self.role();
            let still_follows = role.is_following() && role.epoch == response.leader_epoch;
            let applied = still_follows.then(|| self.apply_in_order(now, response, &mut sync_up_to));
            if sync_up_to.is_some() {
                self.follower_syncs.begin_record_sync();
            }
            // Read under the lock, so that the position covers no records whose sync is not counted yet.
            self.position_after(fetched_from, applied)
        };
        let applied = self.without_appends(apply, |applied| {
            self.wake_readers(now, high_watermark);
            applied
        });
        if let Some(up_to) = sync_up_to {
            self.sync_fetched(up_to);
        }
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
                let mut position = self.fetch_position();
                if follower::decode_hole_end(position.log_start_offset).is_none() {
                    position.log_start_offset = self.reported_start();
                }
                if delay_ms == 0 { Applied::At(position) } else { Applied::Wait { position, delay_ms } }
            }
            Err(error) => {
                if let Some(unlogged) =
                    self.services.failures.following.admit(self.services.clock.now().monotonic)
                {
                    tracing::warn!(
                        topic = &*self.topic,
                        partition = self.index.get(),
                        "cannot apply the leader's fetch response; will retry: {error}{unlogged}"
                    );
                }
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

    /// Returns the delay in milliseconds. Sets `sync_up_to` if appended records need a sync, even if a later step fails.
    fn apply_in_order(
        &self,
        now: Now,
        response: LeaderResponse,
        sync_up_to: &mut Option<Offset>,
    ) -> Result<u64, AppendError> {
        self.log.check_usable()?;
        let summary = follower::LeaderResponse {
            error: response.error,
            log_start_offset: response.log_start_offset,
            diverging: response.diverging,
        };
        if response.has_gaps {
            self.had_leader_gaps.store(true, Ordering::Release);
        }
        if self.next_hole().is_some() {
            return Ok(self.settle_hole(now, &response)?);
        }
        let mut step = follower::next_step(&LogView(&self.log), response.fetched_from, &summary);
        if step == Step::Append && self.has_unverified_tail(&response) {
            step = Step::StartAt(response.log_start_offset);
        }
        match step {
            Step::Wait { delay_ms } => Ok(delay_ms),
            Step::Append if self.skip_tiered_records(now, &response)? => Ok(0),
            Step::Append if self.may_lack_marker(response.log_start_offset, &response.records) => {
                tracing::info!(
                    "Resetting {}-{} to start at offset {}: the leader's log may lack the marker of an uploaded transaction",
                    self.topic,
                    self.index,
                    response.log_start_offset,
                );
                self.restart_at(now, response.log_start_offset, &response)?;
                Ok(0)
            }
            Step::Append => {
                self.begin_with_batch(now, &response)?;
                self.matched_in.store(response.leader_epoch.get(), Ordering::Relaxed);
                let records = confirmed_batches(response.records);
                if !records.is_empty() {
                    let len_bytes = records.len() as u64;
                    let appended = self.log.append_as_follower(now, records, response.leader_epoch);
                    if let Err(AppendError::Log(LogError::DiskFull { .. })) = &appended {
                        // Still advance the high watermark and log start offset, so that deletions can free disk space.
                        self.follow_leader_offsets(response.high_watermark, response.log_start_offset)?;
                    }
                    *sync_up_to = appended?.sync_up_to;
                    self.traffic.replicated(len_bytes);
                    self.replicas.lock().wrote(self.log.log_end_offset(), len_bytes, None);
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
                self.truncate_to(now, offset, response.replacement(true))?;
                // The removed batches may have ended the initial sync.
                let image = self.services.metadata.image();
                self.initial_sync
                    .begin_if(self.state_in(&image).is_some_and(|it| it.is_copying(self.services.node_id)));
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
                self.restart_at(now, offset, &response)?;
                Ok(0)
            }
        }
    }

    /// Whether this log ends at the leader's start, with records that the leader may never have had.
    ///
    /// The leader forgets the epochs of deleted and evicted records, and then reports that they all end at its start. If
    /// this replica kept such records, it would later acknowledge their retries as duplicates, or take lost records for
    /// deleted ones.
    fn has_unverified_tail(&self, response: &LeaderResponse) -> bool {
        let end = self.log.log_end_offset();
        let next_epoch = || {
            BatchHeader::parse(&response.records)
                .map_or(response.leader_epoch, |it| it.partition_leader_epoch)
        };
        end == response.log_start_offset
            && self.log.last_record_epoch().is_some_and(|last| last < next_epoch())
            && (self.high_watermark() < end || self.predates_untrusted_leader())
    }

    /// Empties the log, and begins an initial sync at an offset.
    pub(super) fn restart_at(
        &self,
        now: Now,
        offset: Offset,
        response: &LeaderResponse,
    ) -> Result<(), LogError> {
        self.empty_log(now, offset, response.replacement(false))?;
        self.initial_sync.begin_if(true);
        self.request_idle_producers();
        Ok(())
    }

    /// Drops all records, and starts the log at an offset.
    pub(super) fn empty_log(
        &self,
        now: Now,
        offset: Offset,
        replacement: Replacement,
    ) -> Result<(), LogError> {
        self.drop_records(now, Offset::ZERO, replacement, || {
            self.log.truncate_fully_and_start_at(now, offset)
        })?;
        self.set_follower_high_watermark(offset);
        Ok(())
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
        self.follow_leader_start(log_start_offset)
    }

    /// Restarts the log at the first fetched batch, if that batch spans the log end offset.
    ///
    /// A log that was reset to the leader's log start offset may start inside a batch, because records are deleted
    /// individually but fetched in whole batches (KAFKA-6975). Its start offset advances again after the append. The
    /// same applies to a log that lies entirely below the leader's start, because it may have diverged undetectably.
    fn begin_with_batch(&self, now: Now, response: &LeaderResponse) -> Result<(), AppendError> {
        let end = self.log.log_end_offset();
        let Ok(first) = BatchHeader::parse(&response.records) else { return Ok(()) };
        let lies_within = first.base_offset < end && first.last_offset().is_some_and(|last| end <= last);
        if lies_within && (self.log.log_start_offset() == end || end <= response.log_start_offset) {
            self.empty_log(now, first.base_offset, response.replacement(false))?;
        }
        Ok(())
    }

    /// Lowers the high watermark to the log's, after a truncation.
    pub(super) fn limit_high_watermark(&self) {
        self.high_watermark.fetch_min(self.log.high_watermark().get(), Ordering::SeqCst);
    }

    /// Sets the high watermark of a replica that is not leading, which the caller has limited to this log.
    pub(crate) fn set_follower_high_watermark(&self, high_watermark: Offset) {
        self.high_watermark.store(high_watermark.get(), Ordering::SeqCst);
        self.log.set_high_watermark(high_watermark);
    }
}

/// Drops a response's last batch if a gap separates it from the previous one.
///
/// No checksum covers a base offset, so only the next batch shows whether a gap is real. The dropped batch comes first in
/// the next response, and the leader's log checks a first batch.
pub(crate) fn confirmed_batches(mut records: Bytes) -> Bytes {
    let (mut end, mut unconfirmed_at) = (None, None);
    for batch in BatchIter::new(&records).map_while(Result::ok) {
        unconfirmed_at = end.filter(|end| *end < batch.header.base_offset).map(|_| batch.position);
        end = batch.header.last_offset().map(Offset::next);
    }
    records.truncate(unconfirmed_at.unwrap_or(records.len()));
    records
}

/// Returns the position from which a follower with `log` fetches in `leader_epoch`.
pub(crate) fn position_in(log: &Log, leader_epoch: LeaderEpoch) -> FetchPosition {
    position_at(log, leader_epoch, Offset::ZERO)
}

fn position_at(log: &Log, leader_epoch: LeaderEpoch, passed_below: Offset) -> FetchPosition {
    let hole = log.hole_to_fetch(passed_below, leader_epoch);
    // Report the epoch of the last record, not an empty epoch that this broker began as leader. A log that lost its
    // tail in a power failure would otherwise seem to match that epoch up to its end. Also stop at a hole, because the
    // leader treats everything below the fetch offset as replicated.
    let fetch_offset = hole.as_ref().map_or_else(|| log.log_end_offset(), |hole| hole.start);
    let last_fetched_epoch = log.epoch_before(fetch_offset).unwrap_or(LeaderEpoch::NONE);
    FetchPosition {
        fetch_offset,
        log_start_offset: hole
            .map_or_else(|| log.log_start_offset(), |hole| follower::encode_hole_end(hole.end)),
        current_leader_epoch: leader_epoch,
        last_fetched_epoch,
    }
}
