//! One partition's log.
//!
//! A [`Log`] is shared behind an `Arc` and synchronizes itself, with two locks. Everything that changes it (append,
//! truncate, delete records, roll) takes the writer's lock and runs one after the other. What readers need is in the
//! view, whose lock is held for a few memory operations only: reads, lookups and getters never wait for a write, and
//! may run at any time, from any number of threads. The order is writer before view; no thread takes a writer's lock
//! while it holds a view's. Two more locks come before these, `reshaping` first, then `syncing`.
//!
//! A log that was never written has a directory with `partition.metadata` in it, no other file, and no segment.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use chronik_disk::{DiskFile, OpenMode, write_new};
use chronik_protocol::records::BatchHeader;
use chronik_types::{
    LeaderEpoch, MonotonicMs, Now, Offset, ProducerEpoch, ProducerId, TopicId, TopicPartition,
};
use parking_lot::{Mutex, RwLock};

use crate::active_files::ActiveFile;
use crate::dir::LogDir;
use crate::epoch_cache::EpochCache;
use crate::file_cache::{FileKey, FileKind};
use crate::identity::OwedIdentity;
use crate::journal::NoteKind;
use crate::open_transactions::{EndedTransaction, Undecided};
use crate::producer_state::ProducerState;
use crate::segment::Segment;
use crate::tail_ring::TailRing;
use crate::{
    Admission, AppendError, AppendOrigin, LogConfig, LogError, ProducerSummary, ReadRequest, holes, names,
};

/// Stands for "no open transaction" where the first unstable offset is kept.
const STABLE: i64 = i64::MAX;
/// Stands for "never" where the offset is kept up to which the log was cleaned.
const NEVER_CLEANED: i64 = -1;

/// One partition's log.
#[expect(clippy::struct_field_names, reason = "log start and log end offset are Kafka's names")]
pub struct Log {
    pub(crate) partition: TopicPartition,
    topic_id: Mutex<TopicId>,
    pub(crate) dir: Arc<LogDir>,
    config: RwLock<Arc<LogConfig>>,
    pub(crate) log_start_offset: AtomicI64,
    pub(crate) log_end_offset: AtomicI64,
    pub(crate) high_watermark: AtomicI64,
    /// Everything below is durable.
    pub(crate) recovery_point: AtomicI64,
    /// Where the first transaction begins that is undecided, or [`STABLE`]. Written with `undecided` held.
    first_unstable_offset: AtomicI64,
    undecided: Mutex<Undecided>,
    pub(crate) size_bytes: AtomicU64,
    closed: AtomicBool,
    /// See [`Log::is_unclaimed`].
    unclaimed: AtomicBool,
    /// The offset up to which the log was cleaned, [`NEVER_CLEANED`] where it was not.
    cleaned_up_to: AtomicI64,
    pub(crate) owed_identity: OwedIdentity,
    /// Whether the first segment had a timestamp ahead of the clock when retention looked last.
    pub(crate) is_ahead_of_clock: AtomicBool,
    /// See [`Log::hole`]; sorted. Locked after all others.
    holes: Mutex<Vec<i64>>,
    /// Held by whoever replaces or removes segments (cuts, retention, cleaning, the end of the log), and while the
    /// checkpoint notes which there are. Taken before all other locks.
    pub(crate) reshaping: Mutex<()>,
    /// Held while the log is synced, and while it is cut: what a sync has noted must not be cut meanwhile. Taken before
    /// the writer's lock.
    pub(crate) syncing: Mutex<()>,
    pub(crate) writer: Mutex<Writer>,
    pub(crate) view: Mutex<View>,
}

/// What only those who change the log look at.
#[derive(Default)]
pub(crate) struct Writer {
    /// The file of the last segment, once it was appended to and while it is kept open.
    pub(crate) active_file: Option<ActiveFile>,
    pub(crate) producers: ProducerState,
    /// Offsets of the producer snapshots on disk.
    pub(crate) snapshots: BTreeSet<i64>,
    /// The journal generation under which this log noted itself.
    pub(crate) noted_generation: Option<u64>,
    /// Segments, by base offset, that hold bytes which are not synced. Empty for a log that is.
    pub(crate) unsynced: BTreeSet<i64>,
    /// Whether files were made or renamed since the directory was synced.
    pub(crate) dir_unsynced: bool,
    /// Whether the file of the leader epochs lacks what readers see of them. It is written before the next append.
    pub(crate) epochs_unwritten: bool,
    /// Whether the file lacks an epoch that has no records yet. Only an append needs it there: recovery drops such an epoch.
    pub(crate) is_new_epoch_unwritten: bool,
    /// Records appended since the last sync was asked for.
    pub(crate) unsynced_record_count: u64,
    /// When the oldest append that is not synced was made.
    pub(crate) unsynced_since: Option<MonotonicMs>,
    pub(crate) last_append: MonotonicMs,
    /// See [`Log::note_election`].
    pub(crate) elected: Option<MonotonicMs>,
}

/// What readers see.
#[derive(Default)]
pub(crate) struct View {
    /// Tells the open files of this log from those of any other, and from those that it had before it threw away
    /// segments whose names it may use again.
    pub(crate) file_number: u64,
    /// How often the log was cut at its end.
    pub(crate) cut_count: u64,
    /// The base offset of the cleaned segment whose files still have the names under which they were put in place.
    pub(crate) swapping: Option<i64>,
    /// By base offset; the last one is appended to.
    pub(crate) segments: Vec<Segment>,
    pub(crate) ring: Option<Box<TailRing>>,
    pub(crate) epochs: EpochCache,
}

/// The end of a leader epoch in a log (KIP-101).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEndOffset {
    /// The largest epoch at or below the one asked for that the log holds.
    pub leader_epoch: LeaderEpoch,
    /// Where the next epoch starts, or the log's end.
    pub end_offset: Offset,
}

/// What a log is put together from, by recovery or for a new partition.
#[derive(Default)]
pub(crate) struct LogParts {
    pub(crate) segments: Vec<Segment>,
    pub(crate) epochs: EpochCache,
    pub(crate) producers: ProducerState,
    pub(crate) snapshots: BTreeSet<i64>,
    pub(crate) log_start_offset: i64,
    pub(crate) log_end_offset: i64,
    pub(crate) high_watermark: i64,
    pub(crate) recovery_point: i64,
    /// `None` where the log was never cleaned.
    pub(crate) cleaned_up_to: Option<i64>,
    pub(crate) owed_identity: OwedIdentity,
    /// See [`Writer::epochs_unwritten`].
    pub(crate) epochs_unwritten: bool,
    /// See [`Log::hole`]; sorted.
    pub(crate) holes: Vec<i64>,
}

impl Log {
    pub(crate) fn new(
        dir: Arc<LogDir>,
        partition: TopicPartition,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        parts: LogParts,
    ) -> Self {
        let file_number = dir.shared.next_file_number();
        let size_bytes = parts.segments.iter().map(|segment| segment.size_bytes).sum();
        // What lies above the recovery point was not synced by anyone yet. What was deleted need not have been: it is below.
        let unsynced = parts
            .segments
            .iter()
            .filter(|segment| {
                parts.recovery_point < segment.next_offset || segment.base_offset < parts.log_start_offset
            })
            .map(|segment| segment.base_offset)
            .collect::<BTreeSet<_>>();
        let log = Self {
            partition,
            topic_id: Mutex::new(topic_id),
            dir,
            config: RwLock::new(config),
            log_start_offset: AtomicI64::new(parts.log_start_offset),
            log_end_offset: AtomicI64::new(parts.log_end_offset),
            high_watermark: AtomicI64::new(
                parts.high_watermark.clamp(parts.log_start_offset, parts.log_end_offset),
            ),
            recovery_point: AtomicI64::new(parts.recovery_point.min(parts.log_end_offset)),
            first_unstable_offset: AtomicI64::new(STABLE),
            undecided: Mutex::default(),
            size_bytes: AtomicU64::new(size_bytes),
            closed: AtomicBool::new(false),
            unclaimed: AtomicBool::new(false),
            cleaned_up_to: AtomicI64::new(parts.cleaned_up_to.unwrap_or(NEVER_CLEANED)),
            owed_identity: parts.owed_identity,
            is_ahead_of_clock: AtomicBool::new(false),
            holes: Mutex::new(parts.holes),
            reshaping: Mutex::new(()),
            syncing: Mutex::new(()),
            writer: Mutex::new(Writer {
                producers: parts.producers,
                snapshots: parts.snapshots,
                // What the last process made or renamed it may not have synced, and no checkpoint tells.
                dir_unsynced: true,
                epochs_unwritten: parts.epochs_unwritten,
                unsynced,
                ..Writer::default()
            }),
            view: Mutex::new(View {
                file_number,
                cut_count: 0,
                swapping: None,
                segments: parts.segments,
                ring: None,
                epochs: parts.epochs,
            }),
        };
        log.renew_transactions(&log.writer.lock().producers);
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

    /// Gives a topic id to a log whose own was lost.
    pub(crate) fn adopt_topic_id(&self, topic_id: TopicId) {
        *self.topic_id.lock() = topic_id;
    }

    /// Whether the metadata knows nothing of the log's topic. Then nothing of it is deleted or cleaned, as nobody can say by which
    /// settings, and no other topic gets its records.
    pub fn is_unclaimed(&self) -> bool {
        self.unclaimed.load(Ordering::Acquire)
    }

    /// Leaves the log alone from now on; true if it was not before.
    pub fn leave_alone(&self) -> bool {
        !self.unclaimed.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn mark_claimed(&self) {
        self.unclaimed.store(false, Ordering::Release);
    }

    /// The first offset that the log holds.
    pub fn log_start_offset(&self) -> Offset {
        Offset(self.log_start_offset.load(Ordering::Acquire))
    }

    /// The offset that the next record gets.
    pub fn log_end_offset(&self) -> Offset {
        Offset(self.log_end_offset.load(Ordering::Acquire))
    }

    /// The high watermark that was last set; recovered from the checkpoint, never above the log's end.
    pub fn high_watermark(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::Acquire))
    }

    /// Remembers the high watermark, which may also be lower than before; callers take turns. Retention and `delete_records` stop at it. Kept within the log's bounds.
    pub fn set_high_watermark(&self, high_watermark: Offset) {
        let (start, end) = (self.log_start_offset().get(), self.log_end_offset().get());
        self.high_watermark.store(high_watermark.get().min(end).max(start), Ordering::Release);
        if self.first_unstable_offset.load(Ordering::Acquire) != STABLE {
            // A marker may have been committed.
            self.publish_undecided(&mut self.undecided.lock());
        }
    }

    /// Everything below this offset is durable.
    pub fn recovery_point(&self) -> Offset {
        Offset(self.recovery_point.load(Ordering::Acquire))
    }

    /// Where the first transaction begins that is undecided, if there is one: it has no marker, or its marker is not committed.
    pub fn first_unstable_offset(&self) -> Option<Offset> {
        let offset = self.first_unstable_offset.load(Ordering::Acquire);
        (offset != STABLE).then_some(Offset(offset))
    }

    /// Up to where everything is decided at this high watermark: committed, and in no transaction that is undecided.
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        // Whoever knows of the high watermark sees the transactions that began below it.
        let first = self.first_unstable_offset().map_or(high_watermark, |first| first.min(high_watermark));
        first.max(self.log_start_offset())
    }

    /// Whether a producer has a transaction open in this epoch. Waits for no append.
    pub fn has_open_transaction(&self, producer_id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.undecided.lock().is_open(producer_id.get(), epoch.get())
    }

    /// Whether the coordinator has to be asked before this batch of a producer is appended, since it would open a transaction. Gives
    /// what it is to be appended with then. A batch that is refused for another reason, or that is in the log already, needs nothing.
    /// One without a sequence number is of a coordinator that writes for the producer.
    pub fn needs_admission(&self, header: &BatchHeader, leader_epoch: LeaderEpoch) -> Option<Admission> {
        let writer = self.writer.lock();
        let next_offset = self.log_end_offset().get();
        let origin =
            if header.base_sequence < 0 { AppendOrigin::Client.for_producer() } else { AppendOrigin::Client };
        let prepared = writer.producers.prepare(header, next_offset, None, origin, leader_epoch);
        let is_needed = matches!(prepared, Err(AppendError::NotAdmitted { .. }));
        is_needed.then(|| writer.producers.admission(header.producer_id, leader_epoch))
    }

    /// The producers that have a transaction open.
    pub fn open_transactions(&self) -> Vec<ProducerSummary> {
        // Mostly nobody has.
        if self.first_unstable_offset().is_none() {
            return Vec::new();
        }
        self.writer.lock().producers.open_summaries()
    }

    /// Has doubts about a transaction that begins at this offset: the producer goes on with it once its coordinator has been asked
    /// again, which ends the doubts. False where it is not open any more.
    ///
    /// Say that an unclean election has lost a marker. Nobody would end the transaction, and readers of decided records would wait for
    /// ever. Its leader has doubts, asks all coordinators, and aborts it as [`AppendOrigin::EndOfDoubted`] if none knows of it. Should
    /// the producer have gone on meanwhile, in its next transaction, there are no doubts any more, and nothing is aborted.
    pub fn doubt_transaction(&self, producer_id: ProducerId, first_offset: Offset) -> bool {
        let mut writer = self.writer.lock();
        let is_open = writer.producers.doubt(producer_id, first_offset);
        if is_open {
            self.renew_transactions(&writer.producers);
        }
        is_open
    }

    /// Takes in what these producers' batches, which have just been appended, have begun and `ended`.
    pub(crate) fn publish_transactions(
        &self,
        state: &mut ProducerState,
        producers: &[i64],
        ended: &[EndedTransaction],
    ) {
        let mut undecided = self.undecided.lock();
        undecided.appended(state, producers, ended);
        self.publish_undecided(&mut undecided);
        state.release_ended(self.high_watermark.load(Ordering::Acquire));
    }

    /// Takes in the transactions of a log that is not what it was.
    pub(crate) fn renew_transactions(&self, producers: &ProducerState) {
        let mut undecided = self.undecided.lock();
        *undecided = Undecided::new(producers);
        self.publish_undecided(&mut undecided);
    }

    fn publish_undecided(&self, undecided: &mut Undecided) {
        let first_offset = undecided.first_offset(self.high_watermark.load(Ordering::Acquire));
        self.first_unstable_offset.store(first_offset.unwrap_or(STABLE), Ordering::Release);
    }

    /// The settings in force.
    pub fn config(&self) -> Arc<LogConfig> {
        Arc::clone(&self.config.read())
    }

    /// Replaces the settings.
    pub fn update_config(&self, config: Arc<LogConfig>) {
        *self.config.write() = config;
    }

    /// The offset up to which compaction has cleaned the log; `None` where it never has.
    pub fn cleaned_up_to(&self) -> Option<Offset> {
        let offset = self.cleaned_up_to.load(Ordering::Acquire);
        (offset != NEVER_CLEANED).then_some(Offset(offset))
    }

    pub(crate) fn set_cleaned_up_to(&self, offset: Option<i64>) {
        self.cleaned_up_to.store(offset.unwrap_or(NEVER_CLEANED), Ordering::Release);
        self.dir.mark_cleaner_offsets_changed();
    }

    /// The first place where records are missing that were there once, although the log goes on behind them: a recovery has
    /// found a segment damaged or gone. Whoever follows another that has them cuts the log there and fetches the rest anew;
    /// for who leads, what is left is better than nothing.
    ///
    /// One before the log's start is where the log began once. What is missing there may have been deleted, which the
    /// leader's start tells.
    pub fn hole(&self) -> Option<Offset> {
        self.holes.lock().first().copied().map(Offset)
    }

    /// The first such place that is not before the log's start. What is missing there is missing, whatever the leader begins
    /// with.
    pub fn hole_within(&self) -> Option<Offset> {
        let start = self.log_start_offset().get();
        self.holes.lock().iter().copied().find(|&hole| start <= hole).map(Offset)
    }

    /// Notes that the log was cut at `offset`, and with it what lies behind the holes from there on. The caller holds
    /// `reshaping`.
    pub(crate) fn close_hole(&self, offset: i64) -> Result<(), LogError> {
        self.keep_holes(|hole| hole < offset)
    }

    /// Takes what there is for all that there should be.
    pub fn forget_hole(&self) -> Result<(), LogError> {
        self.forget_holes(|_| false)
    }

    /// Takes the log's start for its beginning: nothing is missing before it.
    pub fn forget_late_beginning(&self) -> Result<(), LogError> {
        self.forget_holes(|hole| self.log_start_offset().get() <= hole)
    }

    fn forget_holes(&self, is_kept: impl Fn(i64) -> bool) -> Result<(), LogError> {
        // Holes come with a log: where there is none now there never will be, and whoever takes the lead does not wait for a
        // cleaner's syncs.
        if self.hole().is_none() {
            return Ok(());
        }
        let _reshaping = self.reshaping.lock();
        self.check_usable()?;
        self.keep_holes(is_kept)
    }

    /// The caller holds `reshaping` and has seen that the log is in use: the directory's name may be another log's else.
    fn keep_holes(&self, is_kept: impl Fn(i64) -> bool) -> Result<(), LogError> {
        let mut holes = self.holes.lock();
        let kept: Vec<i64> = holes.iter().copied().filter(|&hole| is_kept(hole)).collect();
        if kept.len() == holes.len() {
            return Ok(());
        }
        let path = self.path().join(names::HOLE);
        if kept.is_empty() {
            let removed = self.dir.disk.remove_file_if_there(&path);
            removed.map_err(|source| self.dir.cut_failed("remove", &path, source))?;
        } else {
            let written = self.dir.disk.replace_file(&path, holes::format(&kept).as_bytes());
            written.map_err(|source| self.dir.write_failed("write", &path, source))?;
        }
        *holes = kept;
        Ok(())
    }

    /// Notes that the log is clean below `offset`, unless it was cut since `cut_count`.
    pub(crate) fn finish_clean(&self, cut_count: u64, offset: i64) {
        let _reshaping = self.reshaping.lock();
        if self.view.lock().cut_count == cut_count {
            self.set_cleaned_up_to(Some(offset));
        }
    }

    /// Notes that the log was cut: what is appended from `offset` on is not clean. The caller holds `reshaping`.
    pub(crate) fn note_cut(&self, view: &mut View, offset: i64) {
        view.cut_count += 1;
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

    /// How many segments the log has.
    pub fn segment_count(&self) -> usize {
        self.view.lock().segments.len()
    }

    /// The newest leader epoch that the log holds.
    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.view.lock().epochs.latest().map(|entry| LeaderEpoch(entry.epoch))
    }

    /// The epoch of the last record, where the log has one. Unlike [`latest_epoch`](Self::latest_epoch) it is never one
    /// that has begun and in which nothing was appended.
    pub fn last_record_epoch(&self) -> Option<LeaderEpoch> {
        self.epoch_before(self.log_end_offset())
    }

    /// The epoch of the last record below `end_offset`, at which the log ends or will end.
    pub fn epoch_before(&self, end_offset: Offset) -> Option<LeaderEpoch> {
        self.view.lock().epochs.epoch_for_offset(end_offset.get().saturating_sub(1)).map(LeaderEpoch)
    }

    /// Where `leader_epoch` ends, or `None` where the log does not know.
    pub fn end_offset_for_epoch(&self, leader_epoch: LeaderEpoch) -> Option<EpochEndOffset> {
        let view = self.view.lock();
        let log_end_offset = self.log_end_offset().get();
        let (epoch, end_offset) = view.epochs.end_offset_for(leader_epoch.get(), log_end_offset)?;
        Some(EpochEndOffset { leader_epoch: LeaderEpoch(epoch), end_offset: Offset(end_offset) })
    }

    /// The same for consumers, who have read what was there: what compaction has left out behind an epoch's last record may
    /// have been of it, and nobody misses anything there.
    pub fn end_offset_for_readers(&self, leader_epoch: LeaderEpoch) -> Option<EpochEndOffset> {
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

    /// Notes that `leader_epoch` begins at the log's end, before its leader appends anything. An epoch below the
    /// newest that the log holds changes nothing. It does no IO: the file of the epochs is written before the first append, so
    /// that an election of thousands of leaders, or one on a full disk, takes effect at once.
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

    /// Whether the log remembers anything of a producer in this epoch or a later one.
    pub fn knows_producer(&self, producer_id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.writer.lock().producers.knows_epoch(producer_id, epoch)
    }

    /// Notes that this log's leader was elected now, and that another led before it: producers may have sent batches there
    /// of which nobody has heard yet (ADR 14).
    pub fn note_election(&self, now: Now) {
        self.writer.lock().elected = Some(now.monotonic);
    }

    /// Fails once the log is closed or its directory offline.
    pub fn check_usable(&self) -> Result<(), LogError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(LogError::Closed);
        }
        self.dir.check_online()
    }

    /// Closes the log for good: later calls fail, and its open files are let go.
    pub(crate) fn close(&self) {
        // Whoever is putting segments in place finishes first: afterwards the directory's name may be another log's.
        let _reshaping = self.reshaping.lock();
        let mut writer = self.writer.lock();
        self.closed.store(true, Ordering::Release);
        writer.active_file = None;
        let mut view = self.view.lock();
        view.ring = None;
        self.renew_file_number(&mut view);
    }

    /// Makes sure that no file opened so far is taken for one made from now on.
    pub(crate) fn renew_file_number(&self, view: &mut View) {
        self.dir.shared.files.forget_log(view.file_number);
        view.file_number = self.dir.shared.next_file_number();
    }

    /// The partition's directory.
    pub fn path(&self) -> PathBuf {
        self.dir.partition_path(&self.partition)
    }

    /// Makes the names in the partition's directory durable, and that others are gone.
    pub(crate) fn sync_names(&self) -> Result<(), LogError> {
        let path = self.path();
        self.dir.disk.sync_dir(&path).map_err(|source| self.dir.sync_failed(&path, source))
    }

    /// The path of one of its numbered files.
    pub(crate) fn file_path(&self, offset: i64, extension: &str) -> PathBuf {
        self.dir.file_path(&self.partition, offset, extension)
    }

    /// A segment's file for reading, opened at most once as long as it is in use. `file_number` is the view's.
    pub(crate) fn open_file(
        &self,
        file_number: u64,
        base_offset: i64,
        kind: FileKind,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let extension = match kind {
            FileKind::Log => names::LOG,
            FileKind::Index => names::INDEX,
            FileKind::TimeIndex => names::TIME_INDEX,
            FileKind::TxnIndex => names::TXN_INDEX,
        };
        self.dir.shared.files.get(FileKey { log: file_number, base_offset, kind }, || {
            let path = self.file_path(base_offset, extension);
            let is_swapping = {
                let view = self.view.lock();
                view.file_number == file_number && view.swapping == Some(base_offset)
            };
            if is_swapping {
                match self.dir.open(&names::with_suffix(&path, names::SWAP), OpenMode::Read) {
                    // It has its final name by now.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    opened => return opened,
                }
            }
            self.dir.open(&path, OpenMode::Read)
        })
    }

    /// Notes in the journal that batches are about to be appended, unless that was done since the last checkpoint.
    pub(crate) fn note_append(&self, writer: &mut Writer) -> Result<(), LogError> {
        self.identify()?;
        writer.epochs_unwritten |= writer.is_new_epoch_unwritten;
        self.write_owed_epochs(writer)?;
        if writer.noted_generation != Some(self.dir.generation()) {
            writer.noted_generation = Some(self.note(NoteKind::Append, 0)?);
        }
        Ok(())
    }

    /// Notes in the journal what is about to happen to the log, and gives the journal's generation.
    pub(crate) fn note(&self, kind: NoteKind, offset: i64) -> Result<u64, LogError> {
        self.identify()?;
        self.dir.note(&self.partition, self.topic_id(), kind, offset)
    }

    /// Notes in the journal where the log is about to begin, or that it owes that where the disk is full.
    pub(crate) fn note_start(&self, offset: i64) -> Result<(), LogError> {
        self.identify()?;
        self.dir.note_or_owe(&self.partition, self.topic_id(), NoteKind::LogStart, offset)
    }

    /// Notes that an epoch starts, in the file first: the epoch must be there before data of it is.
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

    /// Notes that the leader's next batch is of `epoch`, which begins at `start_offset`. An epoch that was begun at the log's
    /// end when this replica led, and of which it has no records, is not the leader's history and gives way.
    pub(crate) fn take_over_epoch(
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

    /// Writes the epochs' file and lets readers see them.
    pub(crate) fn store_epochs(&self, writer: &mut Writer, epochs: EpochCache) -> Result<(), LogError> {
        let path = self.path().join(names::LEADER_EPOCH_CHECKPOINT);
        replace_unsynced(&self.dir, &path, epochs.to_file().as_bytes())?;
        writer.dir_unsynced = true;
        writer.epochs_unwritten = false;
        writer.is_new_epoch_unwritten = false;
        self.dir.mark_changed();
        self.view.lock().epochs = epochs;
        Ok(())
    }

    /// As [`store_epochs`](Self::store_epochs), of epochs that are no more, or that have no records yet: what keeps their file
    /// from being written for the moment must not keep them as they were in a log that has changed already. The file is
    /// written before the next append; until then a recovery knows of cuts from the journal, and takes no epoch without
    /// records.
    pub(crate) fn store_or_owe_epochs(
        &self,
        writer: &mut Writer,
        epochs: EpochCache,
    ) -> Result<(), LogError> {
        match self.store_epochs(writer, epochs.clone()) {
            Err(error) if error.passes() => {
                writer.epochs_unwritten = true;
                self.dir.mark_changed();
                self.view.lock().epochs = epochs;
                Ok(())
            }
            stored => stored,
        }
    }

    /// Writes the file of the epochs where it is behind.
    pub(crate) fn write_owed_epochs(&self, writer: &mut Writer) -> Result<(), LogError> {
        if writer.epochs_unwritten {
            let epochs = self.view.lock().epochs.clone();
            self.store_epochs(writer, epochs)?;
        }
        Ok(())
    }
}

/// Replaces a small file so that whoever dies meanwhile leaves the old or the new one; the next sync of the log makes
/// it durable.
pub(crate) fn replace_unsynced(dir: &LogDir, path: &Path, contents: &[u8]) -> Result<(), LogError> {
    let temporary = names::with_suffix(path, names::TMP);
    let write = || {
        let file = dir.open(&temporary, OpenMode::Create)?;
        write_new(&*file, contents)?;
        dir.disk.rename(&temporary, path)
    };
    write().map_err(|source| dir.write_failed("write", path, source))
}
