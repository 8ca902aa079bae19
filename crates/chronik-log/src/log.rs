//! The log of one partition: its offsets, segments, leader epochs and locks. Other modules add appending, reading,
//! truncation and compaction to [`Log`].
//!
//! A [`Log`] is shared through an `Arc` and does its own locking. The locks are taken in this order:
//!
//! 1. `segments_lock`, for replacing or removing segments.
//! 2. `sync_lock`, for syncs and truncations.
//! 3. `writer`, which serializes all changes: append, truncate, delete records and roll.
//! 4. `view`, which holds the state for readers. It is held only for a few memory operations, so reads, lookups and
//!    getters never wait for a write and can run concurrently on any thread.
//!
//! A log that was never written has no segments, and its directory contains only `partition.metadata`.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use chronik_disk::{DiskFile, OpenMode, overwrite};
use chronik_protocol::records::BatchHeader;
use chronik_types::{
    LeaderEpoch, MonotonicMs, Now, Offset, ProducerEpoch, ProducerId, TopicId, TopicPartition,
};
use parking_lot::{Mutex, RwLock};

use crate::active_files::ActiveFile;
use crate::changes::Visitor;
use crate::checkpoint::delta::Checkpointed;
use crate::dir::LogDir;
use crate::dirs::slot::DirSlot;
use crate::epoch_cache::EpochCache;
use crate::file_cache::{FileKey, FileKind};
use crate::flush::{FlushDone, Requests, ResumePoint, TopicIdSyncDone};
use crate::gaps::LostTail;
use crate::io_mutex::IoMutex;
use crate::journal::JournalEntryKind;
use crate::missing_files::WritePosition;
use crate::open_transactions::{EndedTransaction, UnstableTransactions};
use crate::producer_state::{ProducerState, RetriedGaps};
use crate::scrub::CorruptTail;
use crate::segment::Segment;
use crate::tail_ring::TailRing;
use crate::topic_id_sync::PendingTopicIdSync;
use crate::{
    AppendError, AppendOrigin, LogConfig, LogError, ProducerSummary, ReadRequest, VerificationGuard, holes,
    names,
};

/// The value of `first_unstable_offset` if there is no unstable transaction.
const STABLE: i64 = i64::MAX;
/// The value of `delete_horizon` after a restart.
pub(crate) const UNKNOWN_HORIZON: i64 = i64::MIN;
/// The value of `cleaned_up_to` if the log was never cleaned.
const NEVER_CLEANED: i64 = -1;

/// One partition's log.
#[expect(clippy::struct_field_names, reason = "log start and log end offset are Kafka's names")]
pub struct Log {
    /// Unique among the logs of this process, including deleted ones.
    pub(crate) id: u64,
    pub(crate) partition: TopicPartition,
    topic_id: Mutex<TopicId>,
    pub(crate) dir: DirSlot,
    pub(crate) reads: crate::reader::ReadState,
    pub(crate) remote: crate::remote::RemoteState,
    config: RwLock<Arc<LogConfig>>,
    pub(crate) log_start_offset: AtomicI64,
    pub(crate) log_end_offset: AtomicI64,
    /// The offset below which the records are known to be committed. A lost first segment leaves it below the log start.
    pub(crate) high_watermark: AtomicI64,
    /// The offset below which all data is durable.
    pub(crate) recovery_point: AtomicI64,
    /// The first offset of the earliest unstable transaction, or [`STABLE`]. Written only while `unstable` is locked.
    first_unstable_offset: AtomicI64,
    unstable: Mutex<UnstableTransactions>,
    pub(crate) size_bytes: AtomicU64,
    closed: AtomicBool,
    /// The monotonic time of the last [`Log::record_interruption`], or 0.
    pub(crate) interrupted_ms: AtomicU64,
    /// The flags of the [`Visitor`]s that have yet to see the last change.
    pub(crate) change_flags: AtomicU8,
    /// See [`Log::is_unclaimed`].
    unclaimed: AtomicBool,
    /// The offset up to which the log was cleaned, or [`NEVER_CLEANED`].
    cleaned_up_to: AtomicI64,
    /// The earliest delete horizon that compaction has yet to act on: `i64::MAX` if there is none, and
    /// [`UNKNOWN_HORIZON`] until the cleaner has read the log.
    pub(crate) delete_horizon: AtomicI64,
    pub(crate) pending_topic_id_sync: PendingTopicIdSync,
    /// Whether the directory exists. Held while it is created, and taken after `writer`.
    pub(crate) is_created: IoMutex<bool>,
    pub(crate) flush_requests: Mutex<Requests<FlushDone>>,
    pub(crate) topic_id_requests: Mutex<Requests<TopicIdSyncDone>>,
    /// Whether the flush queue or a background sync has synced the log. The first sync covers several files.
    pub(crate) was_flushed: AtomicBool,
    /// Whether the first segment had a future timestamp at the last retention check.
    pub(crate) is_ahead_of_clock: AtomicBool,
    /// See [`Log::hole`]; sorted. Locked after all others.
    pub(crate) holes: IoMutex<Vec<i64>>,
    /// See [`Log::has_fetched_past_holes`].
    pub(crate) fetched_past_holes_in: AtomicI32,
    /// Reads below this offset fail if they would skip a [gap](Log::gaps).
    pub(crate) guarded_below: AtomicI64,
    /// See [`Log::lost_offset_count`].
    pub(crate) lost_offset_count: AtomicU64,
    /// What [`Log::deleted_below`] was at the recovery. A hole before it is outdated.
    recovered_deleted_below: Offset,
    /// See [`Log::lost_tail`].
    pub(crate) lost_tail: Mutex<Option<LostTail>>,
    /// The number of its offsets that are reported as lost.
    pub(crate) lost_tail_count: AtomicU64,
    /// Held while segments are replaced or removed (by truncation, retention, compaction or closing the log), and while
    /// a checkpoint lists them. Taken before all other locks.
    pub(crate) segments_lock: IoMutex<()>,
    /// Held during a sync and during a truncation, so that the range being synced is not truncated. Taken before
    /// `writer`.
    pub(crate) sync_lock: IoMutex<()>,
    pub(crate) writer: IoMutex<Writer>,
    pub(crate) view: Mutex<View>,
}

/// The state that only writers access.
#[derive(Default)]
pub(crate) struct Writer {
    /// The active segment's file, while it is kept open.
    pub(crate) active_file: Option<ActiveFile>,
    pub(crate) producers: ProducerState,
    /// Offsets of the producer snapshots on disk.
    pub(crate) snapshots: BTreeSet<i64>,
    /// The offset of the last snapshot that a roll of this process took. Earlier ones are at the base offset of a
    /// segment, or at `resume_point`.
    pub(crate) last_snapshot: Option<i64>,
    /// The last snapshot that a background sync of this process took. A truncation may have removed it.
    pub(crate) resume_point: Option<ResumePoint>,
    /// The generation of the last journal in which this log has an entry.
    pub(crate) journal_generation: Option<u64>,
    /// The generation of the journal that confirms the last gap, until a sync covers that entry.
    pub(crate) unsynced_journal: Option<u64>,
    pub(crate) checkpointed: Checkpointed,
    /// The appended bytes that do not count toward the next checkpoint yet.
    pub(crate) uncounted_bytes: u64,
    /// The base offsets of the segments with unsynced data.
    pub(crate) unsynced: BTreeSet<i64>,
    /// Whether files were created or renamed since the directory was last synced.
    pub(crate) dir_unsynced: bool,
    /// Whether the leader epoch file is out of date. It is rewritten before the next append.
    pub(crate) epochs_unwritten: bool,
    /// Whether the leader epoch file differs only in an epoch that has no records. Only an append needs the file to be
    /// exact, because recovery drops empty epochs.
    pub(crate) is_new_epoch_unwritten: bool,
    /// The number of records appended since a sync was last requested.
    pub(crate) unsynced_record_count: u64,
    /// The time of the oldest unsynced append.
    pub(crate) unsynced_since: Option<MonotonicMs>,
    pub(crate) last_append: MonotonicMs,
    /// The log end offset at the last [`Log::warm_up`].
    pub(crate) warmed_at: Option<Offset>,
    /// See [`Log::check_active_file`].
    pub(crate) next_file_check: MonotonicMs,
    /// The write that the next such check reads back, and the latest one.
    pub(crate) recent_writes: Option<(WritePosition, WritePosition)>,
    /// See [`Log::record_election`].
    pub(crate) elected: Option<MonotonicMs>,
    /// See [`Log::record_recovery`].
    pub(crate) recovery_epoch: Option<LeaderEpoch>,
    pub(crate) retried_gaps: RetriedGaps,
}

/// The state that readers access.
#[derive(Default)]
pub(crate) struct View {
    /// Identifies this log's files in the file cache. It is unique across logs, and changes whenever the log discards
    /// segments whose file names may be reused.
    pub(crate) file_generation: u64,
    /// Increases with every truncation.
    pub(crate) truncation_count: u64,
    /// The value of `truncation_count` after the last truncation of committed records.
    pub(crate) committed_truncated_at: u64,
    /// The base offset of the cleaned segment whose files still have their `.swap` names, if any.
    pub(crate) swapping: Option<i64>,
    /// Sorted by base offset. The last one is the active segment.
    pub(crate) segments: Vec<Segment>,
    pub(crate) ring: Option<Box<TailRing>>,
    pub(crate) epochs: EpochCache,
    /// Bounded by the scrubber's rechecks.
    pub(crate) corrupt: Vec<Weak<CorruptTail>>,
}

/// The end of a leader epoch in a log (KIP-101).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEndOffset {
    /// The largest epoch in the log that is at most the requested one.
    pub leader_epoch: LeaderEpoch,
    /// Where the next epoch starts, or the log's end.
    pub end_offset: Offset,
}

/// The initial state of a log, either from recovery or empty for a new partition.
#[derive(Default)]
pub(crate) struct LogParts {
    /// Whether the directory exists.
    pub(crate) is_created: bool,
    pub(crate) segments: Vec<Segment>,
    pub(crate) epochs: EpochCache,
    pub(crate) producers: ProducerState,
    pub(crate) snapshots: BTreeSet<i64>,
    pub(crate) log_start_offset: i64,
    pub(crate) log_end_offset: i64,
    pub(crate) high_watermark: i64,
    pub(crate) recovery_point: i64,
    /// `None` if the log was never cleaned.
    pub(crate) cleaned_up_to: Option<i64>,
    pub(crate) pending_topic_id_sync: PendingTopicIdSync,
    /// See [`Writer::epochs_unwritten`].
    pub(crate) epochs_unwritten: bool,
    /// See [`Writer::is_new_epoch_unwritten`].
    pub(crate) is_new_epoch_unwritten: bool,
    /// See [`Log::hole`]; sorted.
    pub(crate) holes: Vec<i64>,
    /// See [`Log::deleted_below`].
    pub(crate) deleted_below: i64,
    /// See [`Log::lost_tail`].
    pub(crate) lost_tail: Option<LostTail>,
}

impl Log {
    pub(crate) fn new(
        dir: Arc<LogDir>,
        partition: TopicPartition,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        parts: LogParts,
    ) -> Self {
        let file_generation = dir.shared.next_file_generation();
        let size_bytes = parts.segments.iter().map(|segment| segment.size_bytes).sum();
        // Data above the recovery point is unsynced. Deleted records are below the recovery point, but may be unsynced
        // too.
        let unsynced = parts
            .segments
            .iter()
            .filter(|segment| {
                parts.recovery_point < segment.next_offset || segment.base_offset < parts.log_start_offset
            })
            .map(|segment| segment.base_offset)
            .collect::<BTreeSet<_>>();
        let log = Self {
            id: file_generation,
            partition,
            topic_id: Mutex::new(topic_id),
            dir: DirSlot::new(dir),
            config: RwLock::new(config),
            log_start_offset: AtomicI64::new(parts.log_start_offset),
            log_end_offset: AtomicI64::new(parts.log_end_offset),
            high_watermark: AtomicI64::new(parts.high_watermark.min(parts.log_end_offset)),
            recovery_point: AtomicI64::new(parts.recovery_point.min(parts.log_end_offset)),
            first_unstable_offset: AtomicI64::new(STABLE),
            unstable: Mutex::default(),
            size_bytes: AtomicU64::new(size_bytes),
            closed: AtomicBool::new(false),
            interrupted_ms: AtomicU64::new(0),
            change_flags: AtomicU8::new(0),
            unclaimed: AtomicBool::new(false),
            delete_horizon: AtomicI64::new(parts.cleaned_up_to.map_or(i64::MAX, |_| UNKNOWN_HORIZON)),
            cleaned_up_to: AtomicI64::new(parts.cleaned_up_to.unwrap_or(NEVER_CLEANED)),
            pending_topic_id_sync: parts.pending_topic_id_sync,
            is_created: IoMutex::new(parts.is_created),
            flush_requests: Mutex::default(),
            topic_id_requests: Mutex::default(),
            was_flushed: AtomicBool::new(false),
            is_ahead_of_clock: AtomicBool::new(false),
            reads: crate::reader::ReadState::new(parts.log_end_offset),
            remote: crate::remote::RemoteState::default(),
            holes: IoMutex::new(parts.holes),
            fetched_past_holes_in: AtomicI32::new(i32::MIN),
            guarded_below: AtomicI64::new(crate::gaps::UNGUARDED),
            lost_offset_count: AtomicU64::new(0),
            recovered_deleted_below: Offset(parts.deleted_below),
            lost_tail: Mutex::new(parts.lost_tail),
            lost_tail_count: AtomicU64::new(0),
            segments_lock: IoMutex::new(()),
            sync_lock: IoMutex::new(()),
            writer: IoMutex::new(Writer {
                producers: parts.producers,
                snapshots: parts.snapshots,
                // The previous process may have created or renamed files without a sync, and the checkpoint does not
                // record that.
                dir_unsynced: true,
                epochs_unwritten: parts.epochs_unwritten,
                is_new_epoch_unwritten: parts.is_new_epoch_unwritten,
                unsynced,
                ..Writer::default()
            }),
            view: Mutex::new(View {
                file_generation,
                truncation_count: 0,
                committed_truncated_at: 0,
                swapping: None,
                segments: parts.segments,
                ring: None,
                epochs: parts.epochs,
                corrupt: Vec::new(),
            }),
        };
        log.reload_transactions(&log.writer.lock().producers);
        if log.hole().is_some() || log.lost_tail().is_some() {
            log.dir.shared.record_loss(&log.partition);
        }
        log
    }

    /// The partition.
    pub fn topic_partition(&self) -> &TopicPartition {
        &self.partition
    }

    /// The topic's id.
    pub fn topic_id(&self) -> TopicId {
        *self.topic_id.lock()
    }

    /// Assigns a topic id to a log that has lost its own.
    pub(crate) fn adopt_topic_id(&self, topic_id: TopicId) {
        *self.topic_id.lock() = topic_id;
    }

    /// Whether the log's topic is missing from the metadata. Its settings are then unknown, so retention and compaction
    /// skip the log, and no other topic may adopt its records.
    pub fn is_unclaimed(&self) -> bool {
        self.unclaimed.load(Ordering::Acquire)
    }

    /// Marks the log as [unclaimed](Self::is_unclaimed). Returns true if it was not already.
    pub fn mark_unclaimed(&self) -> bool {
        !self.unclaimed.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn mark_claimed(&self) {
        if self.unclaimed.swap(false, Ordering::AcqRel) {
            self.mark_for(&[Visitor::Retention, Visitor::Cleaner]);
        }
    }

    /// The first offset that the log holds. With tiered storage, the partition may [start earlier](Self::retained_start_offset).
    pub fn log_start_offset(&self) -> Offset {
        Offset(self.log_start_offset.load(Ordering::Acquire))
    }

    /// The offset that the next record gets.
    pub fn log_end_offset(&self) -> Offset {
        Offset(self.log_end_offset.load(Ordering::Acquire))
    }

    /// The high watermark as last set, or as recovered from the checkpoint, clamped to the log's range.
    pub fn high_watermark(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::Acquire)).max(self.log_start_offset())
    }

    /// The high watermark that files store. The records of a lost first segment may not have been committed.
    pub fn committed_below(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::Acquire)).max(self.deleted_below())
    }

    /// Sets the high watermark, clamped to the log's range. It may decrease. Callers must not call this concurrently.
    /// Retention and `delete_records` stop at the high watermark.
    pub fn set_high_watermark(&self, high_watermark: Offset) {
        let high_watermark = high_watermark.min(self.log_end_offset()).get();
        let before = self.high_watermark.swap(high_watermark, Ordering::AcqRel);
        if self.first_unstable_offset.load(Ordering::Acquire) != STABLE {
            // A marker may have been committed.
            self.publish_first_unstable_offset(&mut self.unstable.lock());
        }
        if before != high_watermark {
            self.mark_changed();
        }
    }

    /// The offset below which all data is durable.
    pub fn recovery_point(&self) -> Offset {
        Offset(self.recovery_point.load(Ordering::Acquire))
    }

    /// The first offset of the earliest transaction that is open or whose marker is not committed yet, if any.
    pub fn first_unstable_offset(&self) -> Option<Offset> {
        let offset = self.first_unstable_offset.load(Ordering::Acquire);
        (offset != STABLE).then_some(Offset(offset))
    }

    /// The last stable offset for the given high watermark. All records below it are committed and belong to no
    /// unstable transaction.
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        // Transactions are published first, so a caller that has seen this high watermark sees all that start below it.
        let first = self.first_unstable_offset().map_or(high_watermark, |first| first.min(high_watermark));
        first.max(self.log_start_offset())
    }

    /// Whether a producer has an open transaction in this epoch. Does not wait for appends.
    pub fn has_open_transaction(&self, producer_id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.unstable.lock().is_open(producer_id.get(), epoch.get())
    }

    /// Returns a guard if the batch would open a transaction, and so must be verified with the transaction coordinator
    /// first. Pass the guard to the append.
    ///
    /// Returns `None` for a duplicate, and for a batch that will be rejected for another reason. A batch without a
    /// sequence number comes from a coordinator that writes on the producer's behalf.
    pub fn needs_verification(
        &self,
        header: &BatchHeader,
        leader_epoch: LeaderEpoch,
    ) -> Option<VerificationGuard> {
        let writer = self.writer.lock();
        let next_offset = self.log_end_offset().get();
        let origin =
            if header.base_sequence < 0 { AppendOrigin::Client.for_producer() } else { AppendOrigin::Client };
        let prepared = writer.producers.prepare(header, next_offset, None, origin, leader_epoch);
        let is_needed = matches!(prepared, Err(AppendError::NotVerified { .. }));
        is_needed.then(|| writer.producers.admission(header.producer_id, leader_epoch))
    }

    /// The producers that have a transaction open.
    pub fn open_transactions(&self) -> Vec<ProducerSummary> {
        // Avoid the writer lock in the common case.
        if self.first_unstable_offset().is_none() {
            return Vec::new();
        }
        self.writer.lock().producers.open_summaries()
    }

    /// Marks the transaction that starts at `first_offset` as possibly hanging. Returns false if it is no longer open.
    /// The producer's next batch must be verified with its coordinator again, which clears the mark.
    ///
    /// For example, if an unclean election loses a marker, the transaction never ends and blocks `read_committed`
    /// consumers forever. The leader marks it, queries all coordinators, and aborts it with
    /// [`AppendOrigin::HangingTransactionAbort`] if none knows it. If the producer has started its next transaction in
    /// the meantime, the mark is gone and nothing is aborted.
    pub fn mark_possibly_hanging(&self, producer_id: ProducerId, first_offset: Offset) -> bool {
        let mut writer = self.writer.lock();
        let is_open = writer.producers.mark_possibly_hanging(producer_id, first_offset);
        if is_open {
            self.reload_transactions(&writer.producers);
        }
        is_open
    }

    /// Publishes the transactions that the just appended batches of `producers` have opened or `ended`.
    pub(crate) fn publish_transactions(
        &self,
        state: &mut ProducerState,
        producers: &[i64],
        ended: &[EndedTransaction],
    ) {
        let mut unstable = self.unstable.lock();
        unstable.appended(state, producers, ended);
        self.publish_first_unstable_offset(&mut unstable);
        state.release_ended(self.high_watermark().get());
    }

    /// Rebuilds the published transactions after recovery or a truncation.
    pub(crate) fn reload_transactions(&self, producers: &ProducerState) {
        let mut unstable = self.unstable.lock();
        *unstable = UnstableTransactions::new(producers);
        self.publish_first_unstable_offset(&mut unstable);
    }

    fn publish_first_unstable_offset(&self, unstable: &mut UnstableTransactions) {
        let first_offset = unstable.first_offset(self.high_watermark().get());
        self.first_unstable_offset.store(first_offset.unwrap_or(STABLE), Ordering::Release);
    }

    /// The current settings.
    pub fn config(&self) -> Arc<LogConfig> {
        Arc::clone(&self.config.read())
    }

    pub(crate) fn set_config(&self, config: Arc<LogConfig>) {
        *self.config.write() = config;
        self.mark_for(&[Visitor::Activity, Visitor::Retention, Visitor::Cleaner]);
    }

    /// The offset up to which compaction has cleaned the log, or `None` if it never has.
    pub fn cleaned_up_to(&self) -> Option<Offset> {
        let offset = self.cleaned_up_to.load(Ordering::Acquire);
        (offset != NEVER_CLEANED).then_some(Offset(offset))
    }

    /// Whether compaction may have passed `offset`. After a power loss, the high watermark and the cleaned offset can both be
    /// too low, but the active segment is never cleaned.
    pub fn may_have_cleaned(&self, offset: Offset) -> bool {
        self.view.lock().segments.last().is_some_and(|active| offset.get() < active.base_offset)
    }

    pub(crate) fn set_cleaned_up_to(&self, offset: Option<i64>) {
        self.cleaned_up_to.store(offset.unwrap_or(NEVER_CLEANED), Ordering::Release);
        self.mark_for(&[Visitor::Cleaner, Visitor::CleanerCheckpoint, Visitor::Checkpoint]);
        self.dir.mark_cleaner_offsets_changed();
    }

    /// The first hole: an offset at which a segment was found corrupt or missing, although the log continues after it.
    /// A follower truncates to the hole and fetches the rest again. A leader [guards it](Self::guard_gaps).
    ///
    /// A hole below the log start offset marks a former log start offset. The missing records may have been deleted on
    /// purpose, which the leader's log start offset reveals.
    pub fn hole(&self) -> Option<Offset> {
        self.holes.lock().first().copied().map(Offset)
    }

    /// The offset below which the records are known to be deleted. Files store this instead of the log start offset, which
    /// a lost first segment raises too: recovery would otherwise delete the records that were fetched again.
    pub(crate) fn deleted_below(&self) -> Offset {
        let start = self.log_start_offset();
        self.hole().map_or(start, |hole| hole.max(self.recovered_deleted_below).min(start))
    }

    /// The first hole at or after the log start offset. Such a hole is real data loss, regardless of the leader's log
    /// start offset.
    pub fn hole_within(&self) -> Option<Offset> {
        let start = self.log_start_offset().get();
        self.holes.lock().iter().copied().find(|&hole| start <= hole).map(Offset)
    }

    /// All holes, sorted.
    pub(crate) fn holes(&self) -> Vec<i64> {
        self.holes.lock().clone()
    }

    /// Removes the holes at or after `offset`, to which the log was truncated. The caller holds `segments_lock`.
    pub(crate) fn remove_holes_from(&self, offset: i64) -> Result<(), LogError> {
        self.retain_holes(|hole| hole < offset)
    }

    /// Removes the holes below the log start offset, accepting that those records were deleted.
    pub fn clear_holes_before_start(&self) -> Result<(), LogError> {
        let _segments_lock = self.segments_lock.lock();
        self.check_usable()?;
        let start = self.log_start_offset();
        if self.deleted_below() < start {
            let _writer = self.writer.lock();
            self.journal_log_start(start.get())?;
        }
        self.retain_holes(|hole| start.get() <= hole)
    }

    /// The caller holds `segments_lock` and has checked that the log is open. Otherwise the directory name may belong
    /// to another log.
    pub(crate) fn retain_holes(&self, is_kept: impl Fn(i64) -> bool) -> Result<(), LogError> {
        let mut holes = self.holes.lock();
        let kept: Vec<i64> = holes.iter().copied().filter(|&hole| is_kept(hole)).collect();
        if kept.len() < holes.len() {
            self.write_hole_file(&kept)?;
            *holes = kept;
            drop(holes);
            self.mark_changed();
        }
        Ok(())
    }

    pub(crate) fn write_hole_file(&self, holes: &[i64]) -> Result<(), LogError> {
        let path = self.path().join(names::HOLE);
        if holes.is_empty() {
            let removed = self.dir.disk.remove_file_if_exists(&path);
            removed.map_err(|source| self.dir.change_failed("remove", &path, source))
        } else {
            let written = self.dir.disk.replace_file(&path, holes::format(holes).as_bytes());
            written.map_err(|source| self.dir.write_failed("write", &path, source))
        }
    }

    /// Records that the log is clean below `offset`, unless it was truncated since `truncation_count` was read.
    pub(crate) fn finish_clean(&self, truncation_count: u64, offset: i64) {
        let _segments_lock = self.segments_lock.lock();
        if self.view.lock().truncation_count == truncation_count {
            self.set_cleaned_up_to(Some(offset));
        }
    }

    /// Records a truncation, after which the log is dirty from `offset` on. The caller holds `segments_lock`.
    pub(crate) fn record_truncation(&self, view: &mut View, offset: i64) {
        view.truncation_count += 1;
        if offset < self.high_watermark().get() {
            view.committed_truncated_at = view.truncation_count;
        }
        if self.cleaned_up_to.load(Ordering::Acquire) > offset {
            self.set_cleaned_up_to(Some(offset));
        }
    }

    /// Bytes of record data.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// The log directory that holds this log.
    pub fn log_dir(&self) -> &Path {
        &self.dir.path
    }

    /// Producers with state in this log (`DescribeProducers`).
    pub fn active_producers(&self) -> Vec<ProducerSummary> {
        self.writer.lock().producers.summaries()
    }

    /// The wall-clock time of the last append, or an estimate after a crash.
    pub fn last_append_ms(&self) -> Option<i64> {
        self.view.lock().segments.iter().rfind(|segment| 0 < segment.size_bytes).map(|it| it.last_append_ms)
    }

    /// How many segments the log has.
    pub fn segment_count(&self) -> usize {
        self.view.lock().segments.len()
    }

    /// The newest leader epoch that the log holds.
    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.view.lock().epochs.latest().map(|entry| LeaderEpoch(entry.epoch))
    }

    /// The epoch of the last record, if any. Unlike [`latest_epoch`](Self::latest_epoch), this is never an epoch
    /// without records.
    pub fn last_record_epoch(&self) -> Option<LeaderEpoch> {
        self.epoch_before(self.log_end_offset())
    }

    /// The epoch of the last record below `end_offset`, at which the log ends or will end.
    pub fn epoch_before(&self, end_offset: Offset) -> Option<LeaderEpoch> {
        self.view.lock().epochs.epoch_for_offset(end_offset.get().saturating_sub(1)).map(LeaderEpoch)
    }

    /// The last `count` leader epochs with their start offsets, in order.
    pub fn newest_epochs(&self, count: usize) -> Vec<(LeaderEpoch, Offset)> {
        let view = self.view.lock();
        let newest = view.epochs.entries().iter().rev().take(count).rev();
        newest.map(|entry| (LeaderEpoch(entry.epoch), Offset(entry.start_offset))).collect()
    }

    /// The end of `leader_epoch`, or `None` if the log does not know the epoch.
    pub fn end_offset_for_epoch(&self, leader_epoch: LeaderEpoch) -> Option<EpochEndOffset> {
        let view = self.view.lock();
        let log_end_offset = self.log_end_offset().get();
        let (epoch, end_offset) = view.epochs.end_offset_for(leader_epoch.get(), log_end_offset)?;
        Some(EpochEndOffset { leader_epoch: LeaderEpoch(epoch), end_offset: Offset(end_offset) })
    }

    /// Like [`end_offset_for_epoch`](Self::end_offset_for_epoch), but includes a compaction gap that follows the
    /// epoch's last record. A consumer may have read records of that epoch in the gap, and must not mistake their
    /// removal for a truncation.
    pub fn end_offset_for_consumers(&self, leader_epoch: LeaderEpoch) -> Option<EpochEndOffset> {
        let end = self.end_offset_for_epoch(leader_epoch)?;
        let next = self.read(ReadRequest {
            start_offset: end.end_offset,
            max_bytes: 1,
            at_least_one_batch: true,
            upper_bound_offset: self.log_end_offset(),
        });
        let end_offset = next.map_or(end.end_offset, |next| next.first_offset.max(end.end_offset));
        Some(EpochEndOffset { end_offset, ..end })
    }

    /// Starts `leader_epoch` at the log end offset, before its leader appends anything. Ignores an epoch older than the
    /// log's latest.
    ///
    /// This does no I/O: the leader epoch file is written before the first append. So an election takes effect
    /// immediately, even for thousands of partitions or on a full disk.
    pub fn begin_epoch(&self, leader_epoch: LeaderEpoch) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.check_usable()?;
        if self.latest_epoch().is_some_and(|latest| leader_epoch < latest) {
            return Ok(());
        }
        let end_offset = self.log_end_offset().get();
        writer.is_new_epoch_unwritten |= self.view.lock().epochs.assign(leader_epoch.get(), end_offset);
        Ok(())
    }

    /// Whether the log has state for a producer in this epoch or a later one.
    pub fn knows_producer(&self, producer_id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.writer.lock().producers.knows_epoch(producer_id, epoch)
    }

    /// Records that this replica has just taken over from another leader. Producers may still have batches in flight to
    /// that leader (ADR 14).
    pub fn record_election(&self, now: Now) {
        let mut writer = self.writer.lock();
        (writer.elected, writer.retried_gaps) = (Some(now.monotonic), RetriedGaps::default());
    }

    /// Gives a new leader the last leader epoch that may have begun without acknowledged batches. Their producers must not
    /// wait for them (ADR 14).
    pub fn record_recovery(&self, epoch: LeaderEpoch) {
        self.writer.lock().recovery_epoch = Some(epoch);
    }

    /// Records that this leader fails batches for now, including appended ones. Later batches may overtake their retries,
    /// as after an election. It does not wait for an append.
    pub fn record_interruption(&self, now: Now) {
        self.interrupted_ms.store(now.monotonic.0, Ordering::Release);
    }

    /// Fails if the log is closed or its directory is offline.
    pub fn check_usable(&self) -> Result<(), LogError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(LogError::Closed);
        }
        self.dir.check_online()
    }

    /// Closes the log permanently and releases its open files. Later calls fail.
    pub(crate) fn close(&self) {
        // Wait for a segment swap to finish: after the close, the directory name may belong to another log.
        let _segments_lock = self.segments_lock.lock();
        let mut writer = self.writer.lock();
        self.closed.store(true, Ordering::Release);
        writer.active_file = None;
        let mut view = self.view.lock();
        view.ring = None;
        self.invalidate_cached_files(&mut view);
        drop(view);
        self.mark_changed();
        self.notify_last_change();
    }

    /// Invalidates the log's cached files, so that none is mistaken for a new file with the same name.
    pub(crate) fn invalidate_cached_files(&self, view: &mut View) {
        self.dir.shared.files.remove_log(view.file_generation);
        view.file_generation = self.dir.shared.next_file_generation();
    }

    /// The partition's directory.
    pub fn path(&self) -> PathBuf {
        self.dir.partition_path(&self.partition)
    }

    /// Syncs the partition's directory, which makes file creations, renames and removals durable.
    pub(crate) fn sync_partition_dir(&self) -> Result<(), LogError> {
        let path = self.path();
        self.dir.disk.sync_dir(&path).map_err(|source| self.dir.sync_failed(&path, source))
    }

    /// The path of a segment, index or snapshot file.
    pub(crate) fn file_path(&self, offset: i64, extension: &str) -> PathBuf {
        self.dir.file_path(&self.partition, offset, extension)
    }

    /// Opens a segment's file for reading, through the file cache. `file_generation` comes from the view.
    pub(crate) fn open_file(
        &self,
        file_generation: u64,
        base_offset: i64,
        kind: FileKind,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let extension = match kind {
            FileKind::Log => names::LOG,
            FileKind::Index => names::INDEX,
            FileKind::TimeIndex => names::TIME_INDEX,
            FileKind::TxnIndex => names::TXN_INDEX,
        };
        self.dir.shared.files.get(
            &self.reads.files,
            FileKey { log: file_generation, base_offset, kind },
            || {
                let path = self.file_path(base_offset, extension);
                let is_swapping = {
                    let view = self.view.lock();
                    view.file_generation == file_generation && view.swapping == Some(base_offset)
                };
                if is_swapping {
                    match self.dir.open(&names::with_suffix(&path, names::SWAP), OpenMode::Read) {
                        // The swap has finished, and the file has its final name.
                        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                        opened => return opened,
                    }
                }
                let opened = self.dir.open(&path, OpenMode::Read).or_else(|error| {
                    // The log may just have moved to another directory.
                    let current = self.file_path(base_offset, extension);
                    if current == path { Err(error) } else { self.dir.open(&current, OpenMode::Read) }
                });
                if opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
                    self.report_missing_file();
                }
                opened
            },
        )
    }

    /// Prepares for an append: makes the topic id durable, writes pending leader epochs, and journals the append unless
    /// that was done since the last full checkpoint.
    pub(crate) fn journal_append(&self, writer: &mut Writer) -> Result<(), LogError> {
        self.ensure_topic_id_durable()?;
        writer.epochs_unwritten |= writer.is_new_epoch_unwritten;
        self.write_deferred_epochs(writer)?;
        if writer.journal_generation != Some(self.dir.generation()) {
            writer.journal_generation = Some(self.write_journal_entry(JournalEntryKind::Append, 0)?);
        }
        Ok(())
    }

    /// Journals a change that is about to be made to the log, and returns the journal's generation. The caller holds
    /// `writer` or `segments_lock` until the change is complete.
    pub(crate) fn write_journal_entry(&self, kind: JournalEntryKind, offset: i64) -> Result<u64, LogError> {
        self.write_journal_entries(&[(kind, offset)])
    }

    /// Does the same with several entries.
    pub(crate) fn write_journal_entries(&self, entries: &[(JournalEntryKind, i64)]) -> Result<u64, LogError> {
        self.ensure_topic_id_durable()?;
        // Mark first: a checkpoint that covers the entry must include the log.
        self.mark_changed();
        self.dir.write_journal_entries(&self.partition, self.topic_id(), entries)
    }

    /// Journals the new log start offset, or defers the entry if the disk is full.
    pub(crate) fn journal_log_start(&self, offset: i64) -> Result<(), LogError> {
        self.ensure_topic_id_durable()?;
        self.mark_changed();
        self.dir.journal_or_defer(&self.partition, self.topic_id(), JournalEntryKind::LogStart, offset)
    }

    /// Starts an epoch. Writes the leader epoch file first, because the epoch must be there before its records are.
    pub(crate) fn assign_epoch(
        &self,
        writer: &mut Writer,
        epoch: i32,
        start_offset: i64,
    ) -> Result<(), LogError> {
        let mut epochs = {
            let view = self.view.lock();
            if !view.epochs.would_assign(epoch, start_offset) {
                return Ok(());
            }
            view.epochs.clone()
        };
        epochs.assign(epoch, start_offset);
        self.store_epochs(writer, epochs)
    }

    /// Starts `epoch` at `start_offset` for the leader's next batch. Drops any empty epoch that this replica started at
    /// its log end offset while it led, because that is not part of the leader's history.
    pub(crate) fn adopt_leader_epoch(
        &self,
        writer: &mut Writer,
        epoch: i32,
        start_offset: i64,
    ) -> Result<(), LogError> {
        let mut epochs = self.view.lock().epochs.clone();
        let has_dropped = epochs.truncate_from_end(self.log_end_offset().get());
        if epochs.assign(epoch, start_offset) || has_dropped {
            self.store_epochs(writer, epochs)
        } else {
            Ok(())
        }
    }

    /// Writes the leader epoch file and publishes the epochs to readers.
    pub(crate) fn store_epochs(&self, writer: &mut Writer, epochs: EpochCache) -> Result<(), LogError> {
        self.ensure_created()?;
        self.write_epoch_file(&epochs)?;
        writer.dir_unsynced = true;
        writer.epochs_unwritten = false;
        writer.is_new_epoch_unwritten = false;
        self.mark_changed();
        self.view.lock().epochs = epochs;
        Ok(())
    }

    /// Like [`store_epochs`](Self::store_epochs), for changes that only remove epochs or add empty ones. The log has
    /// already changed, so the epochs are published even if the write fails with a transient error.
    ///
    /// The file is then written before the next append. Until then, recovery learns of truncations from the journal and
    /// drops empty epochs.
    pub(crate) fn store_or_defer_epochs(
        &self,
        writer: &mut Writer,
        epochs: EpochCache,
    ) -> Result<(), LogError> {
        match self.store_epochs(writer, epochs.clone()) {
            Err(error) if error.is_transient() => {
                writer.epochs_unwritten = true;
                self.mark_changed();
                self.view.lock().epochs = epochs;
                Ok(())
            }
            stored => stored,
        }
    }

    /// Writes the leader epoch file if it is out of date.
    pub(crate) fn write_deferred_epochs(&self, writer: &mut Writer) -> Result<(), LogError> {
        if writer.epochs_unwritten {
            let epochs = self.view.lock().epochs.clone();
            self.store_epochs(writer, epochs)?;
        }
        Ok(())
    }
}

/// Replaces a small file so that a process crash leaves either the old or the new contents. The log's next sync makes
/// it durable.
pub(crate) fn replace_unsynced(dir: &LogDir, path: &Path, contents: &[u8]) -> Result<(), LogError> {
    let temporary = names::with_suffix(path, names::TMP);
    let write = || {
        let file = dir.open(&temporary, OpenMode::Create)?;
        overwrite(&*file, contents)?;
        dir.disk.rename(&temporary, path)
    };
    write().map_err(|source| dir.write_failed("write", path, source))
}
