//! Appends batches to a log, as leader or follower, and rolls segments.
//!
//! Batches that are appended together form a group, which is written with one vectored write. Readers see none of the
//! group until that write succeeds. If it fails, the group's changes to the producer state are undone.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::{BatchHeader, patch_append};
use chronik_types::{
    LeaderEpoch, MonotonicMs, Now, Offset, ProducerEpoch, ProducerId, TimestampMs, invariant,
};
use smallvec::SmallVec;

use crate::append::{AppendOrigin, AppendResults, Appended, PendingBatch, ReplicaAppended, UNKNOWN_OFFSET};
use crate::journal::JournalEntryKind;
use crate::log::{Log, Writer};
use crate::marker::marker_of;
use crate::missing_files::WritePosition;
use crate::open_transactions::EndedTransaction;
use crate::producer_state::{Applied, BatchMetadata, Gap, Prepared, Undo, is_sequence_ahead};
use crate::segment::{BatchSummary, Segment};
use crate::stats::add;
use crate::tail_ring::{COPY_BELOW_BYTES, TailRing};
use crate::validate::{ValidatedBatch, validate};
use crate::{AppendError, LogConfig, LogError, LogFormat, ProducerUser, names};

/// The maximum number of batches in one vectored write (`IOV_MAX`).
const GROUP_BATCHES_MAX: usize = 1024;

/// For this long after an election, a batch with a sequence gap gets a retriable error. A client may wait this long for
/// a response from the previous leader (librdkafka's `socket.timeout.ms`).
const EARLIER_BATCHES_MS_MAX: u64 = 60_000;
/// The same period for an unknown producer, if the log's first records have been deleted. It is shorter because the
/// producer's earlier batches may be among the deleted ones, in which case waiting is pointless.
const FIRST_BATCHES_MS_MAX: u64 = 10_000;

/// Batches that have their offsets and are waiting to be written.
#[derive(Default)]
struct Group {
    batches: SmallVec<GroupBatch, 1>,
    bytes: u64,
    undo: SmallVec<Undo, 1>,
    /// The producer ids of the transactional batches.
    transactional: Vec<i64>,
    /// The transactions that they end.
    ended: Vec<EndedTransaction>,
}

struct GroupBatch {
    bytes: Bytes,
    /// See [`PendingBatch::shares_buffer`].
    shares_buffer: bool,
    facts: BatchSummary,
    record_count: u64,
    /// The batch's index in `Appending::results`.
    index: usize,
    log_append_time: TimestampMs,
}

/// The state of one append call.
struct Appending<'a> {
    log: &'a Log,
    writer: &'a mut Writer,
    config: &'a LogConfig,
    now: Now,
    next_offset: i64,
    group: Group,
    results: AppendResults,
    tail: Tail,
}

/// Whether appended batches stay in the tail ring for readers at the end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tail {
    /// On the leader, which consumers and followers read from.
    Kept,
    /// On a follower, which has no readers. This leaves the memory to the partitions that the broker leads.
    Dropped,
}

impl Log {
    /// Appends one batch under `leader_epoch`.
    pub fn append(
        &self,
        now: Now,
        batch: BytesMut,
        origin: AppendOrigin,
        leader_epoch: LeaderEpoch,
    ) -> Result<Appended, AppendError> {
        let mut results = self.append_many(now, vec![PendingBatch::new(batch, origin)], leader_epoch);
        results.pop().unwrap_or(Err(AppendError::Log(LogError::Closed)))
    }

    /// Appends several batches with one vectored write, and returns one result per batch, in order. A rejected batch
    /// does not fail the others.
    pub fn append_many(
        &self,
        now: Now,
        batches: Vec<PendingBatch>,
        leader_epoch: LeaderEpoch,
    ) -> Vec<Result<Appended, AppendError>> {
        let config = self.config();
        let validated: Vec<_> =
            batches.into_iter().map(|pending| validate(pending, &config, now, None)).collect();
        if validated.iter().all(Result::is_err) {
            return validated.into_iter().filter_map(Result::err).map(Err).collect();
        }
        self.append_all(now, &mut validated.into_iter(), leader_epoch).into_vec()
    }

    /// Like [`Log::append_many`], for batches that have passed [`Log::validate`].
    pub fn append_validated(
        &self,
        now: Now,
        batches: impl Iterator<Item = ValidatedBatch>,
        leader_epoch: LeaderEpoch,
    ) -> AppendResults {
        let mut batches = batches.map(Ok).peekable();
        if batches.peek().is_none() {
            return AppendResults::new();
        }
        self.append_all(now, &mut batches, leader_epoch)
    }

    fn append_all(
        &self,
        now: Now,
        validated: &mut dyn Iterator<Item = Result<ValidatedBatch, AppendError>>,
        leader_epoch: LeaderEpoch,
    ) -> AppendResults {
        let mut writer = self.writer.lock();
        let config = self.config();
        if let Err(error) = self.prepare_append(&mut writer, leader_epoch) {
            return validated.map(|batch| Err(batch.err().unwrap_or_else(|| error.clone()))).collect();
        }
        let mut appending = Appending::new(self, &mut writer, &config, now, Tail::Kept);
        let mut begun = BTreeMap::new();
        for batch in validated {
            let index = appending.next_index();
            let outcome = batch.and_then(|batch| {
                appending.check_begun(&mut begun, &batch.header)?;
                appending.add_client_batch(index, batch, leader_epoch)
            });
            if let Err(error) = outcome {
                appending.set_result(index, Err(error));
            }
        }
        // Any error is already stored in the results of the affected batches.
        drop(appending.write_group());
        appending.results
    }

    /// Appends batches fetched from the leader, verbatim. Their offsets must be at or after the log end offset. A
    /// partial batch at the end is ignored.
    pub fn append_as_follower(
        &self,
        now: Now,
        records: Bytes,
        leader_epoch: LeaderEpoch,
    ) -> Result<ReplicaAppended, AppendError> {
        let before = self.log_end_offset();
        let appended = self.try_append_as_follower(now, records, leader_epoch);
        let end = self.log_end_offset();
        if appended.is_err() && before < end && self.config().flush_messages.is_some() {
            // The caller does not learn of the batches written before the error, but the next fetch acknowledges them
            // as durable.
            match self.sync_up_to(end) {
                Err(LogError::FileDeleted(_)) => {
                    self.check_files(now);
                    self.sync_up_to(end)?
                }
                synced => synced?,
            };
        }
        appended
    }

    fn try_append_as_follower(
        &self,
        now: Now,
        records: Bytes,
        leader_epoch: LeaderEpoch,
    ) -> Result<ReplicaAppended, AppendError> {
        let batches = split_batches(records)?;
        let mut writer = self.writer.lock();
        let config = self.config();
        self.check_usable()?;
        self.journal_append(&mut writer)?;
        let before = self.log_end_offset();
        let first_offset = batches.first().map_or(before, |(header, _)| header.base_offset);
        let mut appending = Appending::new(self, &mut writer, &config, now, Tail::Dropped);
        appending.results.reserve_exact(batches.len());
        for (header, bytes) in batches {
            let index = appending.next_index();
            if let Err(error) = appending.add_replica_batch(index, &header, bytes, leader_epoch) {
                // The earlier batches are already in the producer state, so they must be written or undone.
                drop(appending.write_group());
                return Err(error);
            }
        }
        appending.write_group()?;
        let sync_up_to = appending
            .results
            .into_iter()
            .try_fold(None, |up_to, result| result.map(|appended| appended.sync_up_to.max(up_to)))?;
        Ok(ReplicaAppended {
            first_offset,
            log_end_offset: self.log_end_offset(),
            leader_epoch: self.latest_epoch().unwrap_or(LeaderEpoch::NONE),
            sync_up_to,
        })
    }

    fn prepare_append(&self, writer: &mut Writer, leader_epoch: LeaderEpoch) -> Result<(), AppendError> {
        self.check_usable()?;
        let latest_epoch = self.latest_epoch().unwrap_or(LeaderEpoch::NONE);
        if leader_epoch < latest_epoch {
            return Err(AppendError::LeaderEpochRegressed { epoch: leader_epoch, latest_epoch });
        }
        self.journal_append(writer)?;
        Ok(self.assign_epoch(writer, leader_epoch.get(), self.log_end_offset().get())?)
    }

    /// `segment.ms` minus this log's jitter, which is derived from a hash of the partition name.
    fn rolled_after_ms(&self, config: &LogConfig) -> u64 {
        if config.segment_jitter_ms == 0 {
            return config.segment_ms;
        }
        let jitter = config.segment_jitter_ms.min(config.segment_ms);
        let spread = chronik_types::crc32c(self.partition.to_string().as_bytes());
        let less = (u128::from(jitter) * u128::from(spread)) >> 32;
        config.segment_ms.saturating_sub(u64::try_from(less).unwrap_or(0))
    }

    /// Closes the active segment and starts a new one at `base_offset`.
    pub(crate) fn roll(&self, writer: &mut Writer, now: Now, base_offset: i64) -> Result<(), LogError> {
        let (closing, ahead) = {
            let mut view = self.view.lock();
            // On a follower, the active segment may start at its first batch, after a large compaction gap. If writing
            // that batch failed, the next batch may have a lower offset than the segment.
            let ahead = view.segments.last().is_some_and(|segment| base_offset < segment.base_offset);
            let closing = view.segments.last_mut().map(|segment| {
                segment.add_time_entry();
                segment.base_offset
            });
            (closing, closing.filter(|_| ahead))
        };
        if let Some(closing) = closing {
            // If the active segment is ahead, it is empty and the segments before it are already closed.
            if ahead.is_none() {
                self.check_not_deleted(writer, closing)?;
                self.write_indexes(closing)?;
                // Earlier syncs did not cover the indexes, which recovery trusts after a power loss.
                writer.unsynced.insert(closing);
            }
            self.take_snapshot(writer, base_offset)?;
        }
        let file = self.create_segment_file(base_offset)?;
        writer.active_file = self.dir.shared.active_files.keep(&file);
        writer.dir_unsynced = true;
        {
            let mut view = self.view.lock();
            if ahead.is_some() {
                view.segments.pop();
                self.invalidate_cached_files(&mut view);
            }
            view.segments.push(Segment::new(base_offset, now.wall.get()));
        }
        if let Some(ahead) = ahead {
            self.retire_segment(writer, ahead, names::REPLACED, now.monotonic)?;
        }
        if closing.is_some() {
            add(&self.dir.shared.counters.rolled_segment_count, 1);
        }
        self.mark_changed();
        self.dir.pacing.mark_urgent();
        Ok(())
    }

    fn create_segment_file(&self, base_offset: i64) -> Result<Arc<dyn DiskFile>, LogError> {
        let path = self.file_path(base_offset, names::LOG);
        let create = || {
            let file = self.dir.open(&path, OpenMode::Create)?;
            // An existing file with this name is left over from a failed attempt.
            if file.len_bytes()? > 0 {
                file.truncate(0)?;
            }
            Ok(file)
        };
        create().map_err(|source| self.dir.write_failed("create", &path, source))
    }

    /// Returns the active segment's file, opening it if needed.
    pub(crate) fn active_file(
        &self,
        writer: &mut Writer,
        base_offset: i64,
    ) -> Result<Arc<dyn DiskFile>, LogError> {
        if let Some(active) = &writer.active_file {
            return Ok(Arc::clone(&active.file));
        }
        self.open_active_file(writer, base_offset)
            .map_err(|source| self.dir.write_failed("open", &self.file_path(base_offset, names::LOG), source))
    }

    /// Opens the active segment for appends, and keeps it open if a slot is free.
    pub(crate) fn open_active_file(
        &self,
        writer: &mut Writer,
        base_offset: i64,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.open_complete(base_offset, OpenMode::ReadWrite)?;
        writer.active_file = self.dir.shared.active_files.keep(&file);
        writer.recent_writes = None;
        Ok(file)
    }
}

impl<'a> Appending<'a> {
    fn new(log: &'a Log, writer: &'a mut Writer, config: &'a LogConfig, now: Now, tail: Tail) -> Self {
        Self {
            log,
            writer,
            config,
            now,
            next_offset: log.log_end_offset().get(),
            group: Group::default(),
            results: AppendResults::new(),
            tail,
        }
    }

    /// Adds a result slot for the next batch and returns its index. The slot holds an error until it is set.
    fn next_index(&mut self) -> usize {
        self.results.push(Err(AppendError::Log(LogError::Closed)));
        self.results.len() - 1
    }

    fn set_result(&mut self, index: usize, result: Result<Appended, AppendError>) {
        if let Some(slot) = self.results.get_mut(index) {
            *slot = result;
        }
    }

    /// Rejects a batch if its producer's first batch has just failed in the same call. Accepting it would leave the
    /// first batch permanently out of order (ADR 14). `begun` holds the sequences of this call's first batches.
    fn check_begun(
        &self,
        begun: &mut BTreeMap<(ProducerId, ProducerEpoch), i32>,
        header: &BatchHeader,
    ) -> Result<(), AppendError> {
        let (producer_id, epoch, sequence) =
            (header.producer_id, header.producer_epoch, header.base_sequence);
        if producer_id.get() < 0 || sequence < 0 || self.writer.producers.knows_epoch(producer_id, epoch) {
            return Ok(());
        }
        let first = begun.entry((producer_id, epoch)).or_insert(sequence);
        if is_sequence_ahead(sequence, *first) {
            return Err(AppendError::SequenceAhead { producer_id, sequence, last_sequence: -1 });
        }
        *first = sequence;
        Ok(())
    }

    /// Validates a batch against its producer's state, assigns its offset and leader epoch, and adds it to the group.
    fn add_client_batch(
        &mut self,
        index: usize,
        validated: ValidatedBatch,
        leader_epoch: LeaderEpoch,
    ) -> Result<(), AppendError> {
        let ValidatedBatch {
            mut batch, header, origin, log_append_time, shares_buffer, user, rejection, ..
        } = validated;
        // Only the leader checks this. A follower accepts the leader's batches regardless of the current
        // `segment.bytes`.
        let (size_bytes, max_bytes) = (header.size_bytes as u64, self.config.segment_bytes);
        if max_bytes < size_bytes {
            return Err(AppendError::LargerThanSegment { size_bytes, max_bytes });
        }
        let facts = self.roll_if_needed(self.next_offset, &header)?;
        let check_sequence = origin.is_client();
        let marker = marker_of(&header, &batch);
        let prepared =
            self.writer.producers.prepare(&header, facts.base_offset, marker, origin, leader_epoch);
        if let Some(error) = rejection
            && !matches!(prepared, Ok(Prepared::Duplicate(_) | Prepared::OldDuplicate { .. }))
        {
            return Err(*error);
        }
        if check_sequence
            && matches!(prepared, Ok(Prepared::Update(_)) | Err(AppendError::OutOfOrderSequence { .. }))
        {
            self.check_not_in_awaited_gap(&header, prepared.is_ok())?;
            self.check_not_ahead(&header, leader_epoch)?;
        }
        let entry = match prepared? {
            Prepared::Stateless => None,
            Prepared::Update(entry) => Some(entry),
            Prepared::Duplicate(earlier) => {
                // The original may still be in this group, so write the group first. If that fails, both fail.
                self.write_group()?;
                self.set_result(index, Ok(self.duplicate_of(earlier)));
                return Ok(());
            }
            // Until a batch of this epoch is committed, another replica may have such records and become the leader.
            Prepared::WithoutRecords { previous, updated }
                if previous.and_then(|it| self.log.view.lock().epochs.epoch_for_offset(it))
                    != Some(leader_epoch.get()) =>
            {
                Some(updated)
            }
            prepared @ (Prepared::Repeated | Prepared::WithoutRecords { .. }) => {
                // After this response the producer may start its next transaction, so the earlier marker must be
                // committed first. Wait only for that marker: if it is at 150 and the log has since grown to 900, a
                // retry waits for 150.
                self.write_group()?;
                if let (AppendOrigin::EndOfTransaction(ended), false) =
                    (origin, prepared == Prepared::Repeated)
                {
                    self.writer.producers.invalidate_guards(header.producer_id, ended.number);
                }
                let log_last = self.next_offset.saturating_sub(1);
                let last_offset = self.writer.producers.marker_offset(header.producer_id, log_last);
                let marker = BatchMetadata { last_offset, timestamp: -1, ..BatchMetadata::default() };
                self.set_result(index, Ok(self.duplicate_of(marker)));
                return Ok(());
            }
            Prepared::OldDuplicate { before } => {
                self.write_group()?;
                let earlier =
                    BatchMetadata { last_offset: before - 1, timestamp: -1, ..BatchMetadata::default() };
                let appended = Appended { first_offset: UNKNOWN_OFFSET, ..self.duplicate_of(earlier) };
                self.set_result(index, Ok(appended));
                return Ok(());
            }
        };
        if let Some(mut entry) = entry {
            if check_sequence {
                let (limits, producers) = (&self.log.dir.shared.producer_limits, &mut self.writer.producers);
                limits
                    .admit(
                        self.now.monotonic,
                        &self.log.partition,
                        producers,
                        (header.producer_id, user),
                        &mut entry,
                    )
                    .map_err(AppendError::TooManyProducers)?;
            }
            entry.record_append(self.now.wall);
            let applied = self.writer.producers.apply(header.producer_id, entry, facts.base_offset, marker);
            self.record_applied(applied, user);
        }
        patch_append(&mut batch, Offset(facts.base_offset), leader_epoch);
        self.push(index, batch.freeze(), shares_buffer, facts, &header, log_append_time);
        Ok(())
    }

    /// Returns a retriable error for a batch that another replica may have in a gap of this log. The producer state can lack
    /// a gap's batches, so a batch is certainly new only if it `follows` one that is not before a gap.
    fn check_not_in_awaited_gap(&self, header: &BatchHeader, follows: bool) -> Result<(), LogError> {
        self.log.check_no_awaited_gap(|gap| {
            !follows || self.writer.producers.last_batch_offset(header.producer_id) < Some(gap.start)
        })
    }

    /// Shortly after an election or an interruption, returns a retriable error for a batch that may have overtaken
    /// earlier ones.
    fn check_not_ahead(
        &mut self,
        header: &BatchHeader,
        leader_epoch: LeaderEpoch,
    ) -> Result<(), AppendError> {
        let (producer_id, sequence) = (header.producer_id, header.base_sequence);
        let (elected, interrupted_ms) =
            (self.writer.elected, self.log.interrupted_ms.load(Ordering::Acquire));
        let latest = elected.max((0 < interrupted_ms).then_some(MonotonicMs(interrupted_ms)));
        let Some(gap) = latest.and_then(|_| self.writer.producers.gap_before(header)) else {
            self.writer.retried_gaps.forget(producer_id);
            return Ok(());
        };
        let (last_sequence, since, wait_ms_max) = match gap {
            Gap::After { last_sequence, .. } => (last_sequence, latest, EARLIER_BATCHES_MS_MAX),
            Gap::Unknown if self.log.log_start_offset() == Offset::ZERO => {
                (-1, elected, EARLIER_BATCHES_MS_MAX)
            }
            Gap::Unknown => (-1, elected, FIRST_BATCHES_MS_MAX),
        };
        if since.is_none_or(|since| wait_ms_max <= self.now.monotonic.since_ms(since))
            || self.is_gap_final(header, gap, leader_epoch)
        {
            return Ok(());
        }
        Err(AppendError::SequenceAhead { producer_id, sequence, last_sequence })
    }

    /// Whether the log may have lost or forgotten the batches of a gap, and their producer will not send them again.
    fn is_gap_final(&mut self, header: &BatchHeader, gap: Gap, leader_epoch: LeaderEpoch) -> bool {
        let log = self.log;
        let is_explained = match gap {
            Gap::After { last_offset, .. } => self.writer.recovery_epoch.is_some_and(|epoch| {
                epoch == leader_epoch
                    || last_offset.is_some_and(|last| log.epoch_before(last.next()) < Some(epoch))
            }),
            // Its state may have expired. But if batches are evicted, it may still be on its way from the bucket.
            Gap::Unknown => log.log_start_offset() <= log.retained_start_offset(),
        };
        is_explained && self.writer.retried_gaps.is_gap_final(header)
    }

    fn duplicate_of(&self, earlier: BatchMetadata) -> Appended {
        add(&self.log.dir.shared.counters.duplicate_batch_count, 1);
        Appended {
            first_offset: Offset(earlier.first_offset()),
            last_offset: Offset(earlier.last_offset),
            log_append_time: TimestampMs(earlier.timestamp),
            log_start_offset: self.log.retained_start_offset(),
            is_duplicate: true,
            // The original may not be synced yet. In that case the duplicate's acknowledgement waits for the sync too.
            sync_up_to: self
                .config
                .flush_messages
                .map(|_| Offset(earlier.last_offset).next())
                .filter(|&end| self.log.recovery_point() < end),
        }
    }

    /// Checks that a replicated batch continues the log, and adds it to the group.
    fn add_replica_batch(
        &mut self,
        index: usize,
        header: &BatchHeader,
        bytes: Bytes,
        leader_epoch: LeaderEpoch,
    ) -> Result<(), AppendError> {
        let base_offset = header.base_offset.get();
        if base_offset < self.next_offset {
            let log_end_offset = Offset(self.next_offset);
            return Err(AppendError::UnexpectedOffset { base_offset: header.base_offset, log_end_offset });
        }
        let epoch = header.partition_leader_epoch;
        // The CRC does not cover the epoch. A leader has no batches from a later epoch, so this one is corrupt.
        if leader_epoch < epoch {
            return Err(AppendError::LeaderEpochAhead { epoch, leader_epoch });
        }
        let latest_epoch = self.log.epoch_before(Offset(self.next_offset)).unwrap_or(LeaderEpoch::NONE);
        if epoch < latest_epoch {
            return Err(AppendError::LeaderEpochRegressed { epoch, latest_epoch });
        }
        let facts = self.roll_if_needed(base_offset, header)?;
        if self.log.latest_epoch().unwrap_or(LeaderEpoch::NONE) != epoch {
            // Write the earlier batches first: only then is the new epoch's start offset certain.
            self.write_group()?;
            // Records that compaction removed before this batch may have belonged to either epoch. Start the epoch at
            // the beginning of the gap, so that a replica with older-epoch records there detects the divergence.
            self.log.adopt_leader_epoch(self.writer, epoch.get(), self.next_offset)?;
        }
        let marker = marker_of(header, &bytes);
        if self.next_offset < base_offset {
            self.writer.producers.record_compaction_gap(base_offset);
        }
        if let Some(applied) = self.writer.producers.replay_at(Some(self.now.wall), header, marker) {
            self.record_applied(applied, ProducerUser::default());
        }
        self.push(index, bytes, true, facts, header, TimestampMs::NONE);
        Ok(())
    }

    fn record_applied(&mut self, applied: Applied, user: ProducerUser) {
        self.log.dir.shared.producer_limits.count(&self.log.partition, &mut self.writer.producers, user);
        self.group.undo.push(applied.undo);
        self.group.ended.extend(applied.ended);
    }

    fn push(
        &mut self,
        index: usize,
        bytes: Bytes,
        shares_buffer: bool,
        facts: BatchSummary,
        header: &BatchHeader,
        log_append_time: TimestampMs,
    ) {
        self.next_offset = facts.last_offset.saturating_add(1);
        self.group.bytes += facts.size_bytes;
        if header.attributes.is_transactional() {
            self.group.transactional.push(header.producer_id.get());
        }
        let record_count = u64::try_from(header.record_count).unwrap_or(0);
        self.group.batches.push(GroupBatch {
            bytes,
            shares_buffer,
            facts,
            record_count,
            index,
            log_append_time,
        });
    }

    /// Rolls the active segment if the batch does not fit into it.
    fn roll_if_needed(
        &mut self,
        base_offset: i64,
        header: &BatchHeader,
    ) -> Result<BatchSummary, AppendError> {
        let last_offset = base_offset
            .checked_add(i64::from(header.last_offset_delta))
            .filter(|&offset| offset < i64::MAX)
            .ok_or(AppendError::OffsetsExhausted)?;
        let size_bytes = header.size_bytes as u64;
        let facts =
            BatchSummary { base_offset, last_offset, max_timestamp: header.max_timestamp.get(), size_bytes };
        let rolled_after_ms = self.log.rolled_after_ms(self.config);
        let pending_bytes = self.group.bytes;
        let is_full = || {
            let view = self.log.view.lock();
            let last = view.segments.last();
            last.map(|segment| {
                segment.is_full_for(facts, pending_bytes, self.config, rolled_after_ms, self.now.wall.get())
            })
        };
        let full = if let Some(full) = is_full() {
            full
        } else {
            // The first segment's base offset defines the log start, although the first batch of a compacted log may
            // come much later.
            self.log.roll(self.writer, self.now, self.next_offset)?;
            is_full().unwrap_or(true)
        };
        if full || self.group.batches.len() >= GROUP_BATCHES_MAX {
            self.write_group()?;
        }
        if full {
            // Start the new segment where the last one ends, even across a compaction gap. Recovery can then treat any
            // gap between segments as data lost in a power failure. Only if the relative offsets would overflow does
            // the segment start at the batch.
            let is_near = last_offset.saturating_sub(self.next_offset) <= i64::from(i32::MAX);
            self.log.roll(self.writer, self.now, if is_near { self.next_offset } else { base_offset })?;
        }
        Ok(facts)
    }

    /// Writes the group and makes it visible to readers. If the write fails, undoes the whole group.
    fn write_group(&mut self) -> Result<(), LogError> {
        let mut group = std::mem::take(&mut self.group);
        if group.batches.is_empty() {
            return Ok(());
        }
        let (mut end, mut has_gap) = (self.log.log_end_offset().get(), false);
        for BatchSummary { base_offset, last_offset, .. } in group.batches.iter().map(|batch| batch.facts) {
            let (is_next, name) = (end <= base_offset && base_offset <= last_offset, &self.log.partition);
            invariant!("LOG-1", is_next, "{name} ends at {end}, and gets {base_offset} to {last_offset}");
            has_gap |= end < base_offset;
            end = last_offset.saturating_add(1);
        }
        invariant!(
            "LOG-1",
            end == self.next_offset,
            "{} ends at {end}, not {}",
            self.log.partition,
            self.next_offset
        );
        let journaled = if has_gap { self.journal_end() } else { Ok(()) };
        match journaled.and_then(|()| self.write(&group)) {
            Ok(()) => {
                self.publish(&mut group);
                Ok(())
            }
            Err(error) => {
                for undo in group.undo.into_iter().rev() {
                    self.writer.producers.undo(undo);
                }
                for batch in group.batches {
                    self.set_result(batch.index, Err(error.clone().into()));
                }
                self.next_offset = self.log.log_end_offset().get();
                Err(error)
            }
        }
    }

    /// Tells recovery that the gaps of this group are no corruption. The log's next sync covers this too.
    fn journal_end(&mut self) -> Result<(), LogError> {
        let dir = &self.log.dir;
        if !dir.shared.format.includes(LogFormat::Confirmation) {
            return Ok(());
        }
        dir.require_journal_space()?;
        let generation = self.log.write_journal_entry(JournalEntryKind::Append, self.next_offset)?;
        self.writer.unsynced_journal = Some(generation);
        Ok(())
    }

    fn write(&mut self, group: &Group) -> Result<(), LogError> {
        let segment = self.log.view.lock().segments.last().map(|s| (s.base_offset, s.size_bytes));
        let Some((base_offset, position)) = segment else { return Err(LogError::Closed) };
        let file = self.log.active_file(self.writer, base_offset)?;
        let mut slices: SmallVec<IoSlice<'_>, 8> =
            group.batches.iter().map(|batch| IoSlice::new(&batch.bytes)).collect();
        let written = file.write_all_vectored_at(&mut slices, position);
        let Err(source) = written else {
            let write = WritePosition { base_offset, position, offset: self.log.log_end_offset() };
            self.writer.recent_writes.get_or_insert((write, write)).1 = write;
            return Ok(());
        };
        let path = self.log.file_path(base_offset, names::LOG);
        let error = self.log.dir.write_failed("append to", &path, source);
        if matches!(error, LogError::DiskFull { .. }) {
            add(&self.log.dir.shared.counters.disk_full_count, 1);
            // Remove the partial write, so that neither recovery nor the next append encounters it.
            if let Err(source) = file.truncate(position) {
                let error = LogError::io("roll back a failed append to", &path, source);
                self.log.dir.take_offline(&error);
            }
        }
        Err(error)
    }

    /// Returns the size of the tail ring with this group, or 0 for no ring. Copies the batches that would keep a much
    /// larger buffer alive in the ring.
    fn prepare_for_ring(&self, group: &mut Group) -> u64 {
        let ring_bytes = match self.tail {
            Tail::Kept => self
                .log
                .reads
                .tail
                .record_append(group.bytes, self.log.dir.shared.options.tail_ring_bytes_max),
            Tail::Dropped => return 0,
        };
        for batch in &mut group.batches {
            if batch.shares_buffer && (COPY_BELOW_BYTES as u64..=ring_bytes).contains(&batch.facts.size_bytes)
            {
                batch.bytes = Bytes::copy_from_slice(&batch.bytes);
            }
        }
        ring_bytes
    }

    fn publish(&mut self, group: &mut Group) {
        let log = self.log;
        let record_count: u64 = group.batches.iter().map(|batch| batch.record_count).sum();
        let counters = &log.dir.shared.counters;
        add(counters.append_write_count.local(), 1);
        add(counters.appended_batch_count.local(), group.batches.len() as u64);
        add(counters.appended_bytes.local(), group.bytes);
        if !group.transactional.is_empty() {
            // Publish the transactions before the high watermark can pass them.
            log.publish_transactions(&mut self.writer.producers, &group.transactional, &group.ended);
        }
        let ring_bytes = self.prepare_for_ring(group);
        // Dropped outside the lock.
        let mut old_ring = None;
        {
            let mut view = log.view.lock();
            let view = &mut *view;
            if ring_bytes == 0 {
                // The ring must reach the log end offset, so drop it.
                old_ring = view.ring.take();
            } else if view.ring.is_none() {
                view.ring = Some(Box::new(TailRing::new(Arc::clone(&log.dir.shared.tail_memory))));
            }
            if let Some(segment) = view.segments.last_mut() {
                if segment.size_bytes == 0 {
                    segment.created_ms = self.now.wall.get();
                }
                for batch in &group.batches {
                    segment.add(batch.facts, self.config.index_interval_bytes);
                    let BatchSummary { base_offset, last_offset, .. } = batch.facts;
                    if let Some(ring) = &mut view.ring {
                        ring.push(base_offset, last_offset, &batch.bytes, ring_bytes);
                    }
                }
                for aborted in group.ended.iter().filter_map(|ended| ended.aborted) {
                    segment.txn_index.push(aborted);
                }
                segment.last_append_ms = self.now.wall.get();
                self.writer.unsynced.insert(segment.base_offset);
            }
            log.log_end_offset.store(self.next_offset, Ordering::Release);
        }
        drop(old_ring);
        log.size_bytes.fetch_add(group.bytes, Ordering::Relaxed);
        log.record_append(self.writer, group.bytes);
        self.writer.last_append = self.now.monotonic;
        self.writer.unsynced_since.get_or_insert(self.now.monotonic);
        self.writer.unsynced_record_count += record_count;
        let needs_flush =
            self.config.flush_messages.is_some_and(|max| self.writer.unsynced_record_count >= max);
        if needs_flush {
            self.writer.unsynced_record_count = 0;
        }
        let log_start_offset = log.retained_start_offset();
        let sync_up_to = needs_flush.then_some(Offset(self.next_offset));
        for batch in &group.batches {
            let appended = Appended {
                first_offset: Offset(batch.facts.base_offset),
                last_offset: Offset(batch.facts.last_offset),
                log_append_time: batch.log_append_time,
                log_start_offset,
                is_duplicate: false,
                sync_up_to,
            };
            self.set_result(batch.index, Ok(appended));
        }
    }
}

/// Splits the leader's data into complete batches, and validates their CRCs and offsets.
fn split_batches(mut records: Bytes) -> Result<Vec<(BatchHeader, Bytes)>, AppendError> {
    use chronik_protocol::records::BatchError;

    let mut batches = Vec::new();
    let mut next_offset = None;
    while !records.is_empty() {
        let header = match BatchHeader::parse(&records) {
            Err(BatchError::Truncated { .. }) => break,
            parsed => parsed.map_err(AppendError::Batch)?,
        };
        if header.size_bytes > records.len() {
            break;
        }
        let batch = records.split_to(header.size_bytes);
        header.check_crc(&batch).map_err(AppendError::Batch)?;
        let last_offset = header
            .last_offset()
            .filter(|_| header.last_offset_delta >= 0 && header.base_offset.get() >= 0)
            .ok_or(AppendError::Batch(BatchError::Inconsistent("the last offset is out of range")))?;
        if let Some(expected) = next_offset.filter(|&expected| header.base_offset < expected) {
            let base_offset = header.base_offset;
            return Err(AppendError::UnexpectedOffset { base_offset, log_end_offset: expected });
        }
        next_offset = Some(last_offset.next());
        batches.push((header, batch));
    }
    Ok(batches)
}
