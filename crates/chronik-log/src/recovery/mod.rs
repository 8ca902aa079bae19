//! Recovers one partition's log after a restart.
//!
//! Every segment follows the same rule. Data that the checkpoint covers is trusted if the file size matches. Later data
//! is scanned, and each batch's CRC, offsets and leader epoch are validated. The segment is truncated at the first
//! invalid batch (LOG-2). How much is trusted depends on what happened since the checkpoint:
//!
//! | Situation | Trusted without a scan |
//! |---|---|
//! | Clean shutdown | everything |
//! | Process crash | everything in the checkpoint, unless the journal records a truncation |
//! | Failed sync | data below the recovery point; the rest is also rewritten |
//! | Reboot (a different boot id) | data below the recovery point, except segments below the log start offset |
//! | No checkpoint | nothing |
//! | No checkpoint, and Kafka shut down cleanly | a closed segment whose index points at batches that end where the next segment starts |
//! | Segments were cleaned | the same as for Kafka: data below the journal entry was synced first, except after a later truncation |
//!
//! The scan of a partly trusted segment [resumes](resume) near its last producer snapshot.
//!
//! A missing or corrupt auxiliary file is rebuilt from the other files, with one warning.

mod epochs;
mod files;
mod headers;
mod hole;
mod indexes;
mod old_format;
mod producers;
mod resume;
mod segments;
mod transactions;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_disk::{DirEntry, OpenMode};
use chronik_types::{LeaderEpoch, Now, PartitionIndex, TopicId, TopicPartition};

use crate::checkpoint::PartitionCheckpoint;
use crate::dir::LogDir;
use crate::epoch_cache::EpochCache;
use crate::journal::{JournalEntry, JournalEntryKind};
use crate::log::{Log, LogParts, replace_unsynced};
use crate::partition_metadata;
use crate::producer_state::ProducerState;
use crate::segment::Segment;
use crate::set_aside::Keep;
use crate::topic_id_sync::PendingTopicIdSync;
use crate::{AbortedTransaction, LogConfig, LogError, LogFormat, holes, names};

pub(crate) use producers::{read_marker, rebuild_producers};

/// The system that last wrote a log directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LastWriter {
    #[default]
    Chronik,
    /// Kafka. Data that merely appears to follow a loss must not be removed.
    Kafka,
    /// Kafka, with a clean shutdown, so all data was synced.
    KafkaClean,
}

/// The state of a partition according to the checkpoints and journals, before its directory is read.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the previous process")]
pub(crate) struct PriorState {
    /// The partition's entry in the last checkpoint.
    pub(crate) checkpoint: Option<PartitionCheckpoint>,
    /// Whether the directory's checkpoint is deleted or corrupt.
    pub(crate) has_lost_checkpoint: bool,
    /// The journal entries since the checkpoint, in order.
    pub(crate) journal_entries: Vec<JournalEntry>,
    /// Whether the machine has rebooted since the checkpoint.
    pub(crate) rebooted: bool,
    /// Whether a sync has failed since the machine booted. Data may then exist only in page cache pages that are marked
    /// clean. All data that is not known to be durable must be rewritten, so that the next sync covers it.
    pub(crate) has_failed_sync: bool,
    /// Whether a clean shutdown wrote the checkpoint.
    pub(crate) clean: bool,
    /// The system that last wrote the directory.
    pub(crate) last_writer: LastWriter,
    /// The log start offset and high watermark from Kafka's checkpoint files, if Kafka wrote the directory.
    pub(crate) kafka_log_start: Option<i64>,
    pub(crate) kafka_high_watermark: Option<i64>,
    /// The offset from `cleaner-offset-checkpoint`, which Kafka and Chronik share.
    pub(crate) cleaned_up_to: Option<i64>,
}

/// The state of one partition's recovery.
struct Recovery<'a> {
    dir: &'a Arc<LogDir>,
    partition: TopicPartition,
    path: PathBuf,
    /// The log's topic id, or zero if it is unknown.
    topic_id: TopicId,
    prior: PriorState,
    config: Arc<LogConfig>,
    now: Now,
    /// The sizes of the existing segment and index files, by offset and extension.
    files: BTreeMap<(i64, String), u64>,
    epochs: EpochCache,
    epochs_changed: bool,
    epoch_file: OnceCell<Option<EpochCache>>,
    producers: ProducerState,
    /// The offset up to which `producers` is valid, or `None` if it must be rebuilt.
    producers_end: Option<i64>,
    /// The first offset of the lost records. Producer state and snapshots beyond it may still include lost batches, so
    /// a retry of one would be mistaken for a duplicate.
    producers_invalid_from: Option<i64>,
    snapshots: BTreeSet<i64>,
    /// The base offsets of segments whose transaction index is incomplete.
    unindexed_aborts: BTreeSet<i64>,
    /// The entries that this recovery has removed from transaction indexes.
    dropped_aborts: Vec<AbortedTransaction>,
    /// The offset below which a resumed scan finds only aborts that are in the transaction index.
    aborts_indexed_below: i64,
    /// The index files that this recovery has written, by base offset and extension.
    written_indexes: BTreeSet<(i64, &'static str)>,
    /// The base offsets of the cleaned segments that this recovery swapped in.
    swapped_in: BTreeSet<i64>,
    /// Whether a corrupt batch was found. Without a power loss, only the last, unacknowledged write can be torn. The
    /// data after a corrupt batch must be fetched again along with it.
    found_corruption: bool,
    /// The base offsets of segments whose `.deleted` file is the only evidence of their deletion.
    deleted: BTreeSet<i64>,
    /// The base offsets of the segments in which an earlier attempt has found a corrupt batch.
    distrusted: &'a BTreeSet<i64>,
    /// The holes that this recovery has found.
    lost_from: BTreeSet<i64>,
    /// The contents of the `hole` file, if it exists.
    hole_file: Option<Vec<u8>>,
}

impl PriorState {
    /// Discards all state from before the partition's last deletion, because it belongs to an earlier log.
    fn discard_before_deletion(&mut self) {
        let Some(at) = self.journal_entries.iter().rposition(|entry| entry.kind == JournalEntryKind::Delete)
        else {
            return;
        };
        self.journal_entries.drain(..=at);
        self.discard_checkpoint();
    }

    /// Discards the checkpointed state, which belongs to a different log than the one on disk.
    fn discard_checkpoint(&mut self) {
        self.checkpoint = None;
        self.clean = false;
        self.cleaned_up_to = None;
        self.kafka_log_start = None;
        self.kafka_high_watermark = None;
        self.last_writer = LastWriter::Chronik;
    }
}

/// Recovers the log in a partition's directory. If a trusted segment turns out to be corrupt, begins again and scans it.
pub(crate) fn recover(
    dir: &Arc<LogDir>,
    partition: &TopicPartition,
    prior: &PriorState,
    config: &Arc<LogConfig>,
    now: Now,
) -> Result<Log, LogError> {
    let mut distrusted = BTreeSet::new();
    loop {
        let recovered = attempt(dir, partition, prior.clone(), Arc::clone(config), now, &distrusted);
        let Err(LogError::Corrupt { path, .. }) = &recovered else { return recovered };
        let file = path.file_name().and_then(|name| names::parse_file(name.to_str()?));
        if !file.is_some_and(|(base_offset, _)| distrusted.insert(base_offset)) {
            return recovered;
        }
    }
}

fn attempt(
    dir: &Arc<LogDir>,
    partition: &TopicPartition,
    mut prior: PriorState,
    config: Arc<LogConfig>,
    now: Now,
    distrusted: &BTreeSet<i64>,
) -> Result<Log, LogError> {
    prior.discard_before_deletion();
    let path = dir.partition_path(partition);
    let entries = dir.disk.read_dir(&path).map_err(|source| LogError::io("list", &path, source))?;
    let mut recovery = Recovery {
        dir,
        partition: partition.clone(),
        path,
        topic_id: TopicId::ZERO,
        prior,
        config,
        now,
        files: BTreeMap::new(),
        epochs: EpochCache::default(),
        epochs_changed: false,
        epoch_file: OnceCell::new(),
        producers: ProducerState::default(),
        producers_end: None,
        producers_invalid_from: None,
        snapshots: BTreeSet::new(),
        unindexed_aborts: BTreeSet::new(),
        dropped_aborts: Vec::new(),
        aborts_indexed_below: i64::MIN,
        written_indexes: BTreeSet::new(),
        swapped_in: BTreeSet::new(),
        found_corruption: false,
        distrusted,
        lost_from: BTreeSet::new(),
        hole_file: None,
        deleted: BTreeSet::new(),
    };
    let is_partition_file = |entry: &DirEntry| !entry.is_dir && names::is_partition_file(&entry.name);
    if !entries.is_empty() && !entries.iter().any(is_partition_file) {
        return Err(LogError::NotAPartition(recovery.path));
    }
    recovery.reject_old_formats(&entries)?;
    recovery.topic_id = recovery.find_topic_id(&entries)?;
    recovery.discard_foreign_entries();
    let entries = recovery.finish_interrupted(entries)?;
    recovery.record_files(&entries);
    recovery.discard_outdated_checkpoint();
    recovery.run(&entries)
}

impl Recovery<'_> {
    fn run(mut self, entries: &[DirEntry]) -> Result<Log, LogError> {
        let topic_id = self.topic_id;
        self.read_hole_file(entries)?;
        let earlier_holes = self.hole_file.as_deref().and_then(holes::parse).unwrap_or_default();
        let bases: Vec<(i64, u64)> = self
            .files
            .iter()
            .filter(|((_, extension), _)| extension == names::LOG)
            .map(|((base_offset, _), &len)| (*base_offset, len))
            .collect();
        self.load_epochs(entries, !bases.is_empty());
        self.load_producers();
        let mut segments = Vec::new();
        let (mut lost, mut dropped_from) = (Vec::new(), None);
        for (at, &(base_offset, len)) in bases.iter().enumerate() {
            if self.follows_corruption() || self.follows_lost_data(&segments, base_offset) {
                self.warn(
                    base_offset,
                    names::LOG,
                    "earlier data was lost; setting this segment and all later segments aside",
                );
                // Before the first checkpoint of a boot, a kill looks like a power loss here, but not to the controller.
                if self.prior.rebooted && self.dir.shared.options.dirs.is_same_boot {
                    self.dir.shared.report_data_loss();
                }
                lost.extend(bases.iter().skip(at).map(|(base_offset, _)| *base_offset));
                dropped_from = Some(base_offset);
                break;
            }
            let possible_loss = self.possible_loss_before(&segments, base_offset);
            if let Some(offset) = possible_loss {
                self.record_hole(offset, base_offset);
            }
            // The producer state lacks the batches of a gap, but a later snapshot has them.
            self.producers_end.take_if(|end| *end < base_offset);
            let next_base = bases.get(at + 1).map(|&(next, _)| next);
            let segment = self.recover_segment(base_offset, len, next_base)?;
            if possible_loss.is_some() && next_base.is_none() && segment.size_bytes == 0 {
                // The empty segment would only set a log end offset that no follower could ever reach.
                lost.push(base_offset);
                break;
            }
            // Keep a segment that compaction has emptied, to preserve the log start offset.
            let had_records = self.had_records(base_offset);
            let was_emptied =
                len == 0 && !had_records && (self.may_be_compacted() || self.was_cleaned(base_offset));
            if let Some(next_base) = next_base.filter(|_| segment.size_bytes == 0 && !was_emptied) {
                self.warn(base_offset, names::LOG, "the segment contains no readable batch; removing it");
                lost.push(base_offset);
                if self.prior.rebooted || had_records {
                    self.record_hole(base_offset, next_base);
                }
                // A power loss has emptied a segment that is not the last. Without this flag the log would start or
                // continue at the next segment, as if the lost records had been deleted.
                self.found_corruption |= self.prior.rebooted && !self.was_shortened(base_offset, len);
            } else {
                segments.push(segment);
            }
        }
        if !lost.is_empty() {
            self.persist_holes()?;
        }
        if let Some((from, key)) = dropped_from.zip(self.set_aside_key()) {
            self.dir.set_segments_aside((&self.path, from), key, LeaderEpoch::NONE, Keep::Rename)?;
        }
        self.remove_segments(&lost)?;
        let offsets = self.recover_offsets(&mut segments)?;
        let lost_tail = self.lost_tail(offsets.log_end);
        self.complete_epochs(&segments, offsets.log_start)?;
        let holes = self.recover_holes(&segments, &offsets)?;
        self.remove_orphans(&segments)?;
        // This needs the snapshots after a hole, which the next step removes.
        self.index_aborts(&mut segments)?;
        let producers = self.recover_producers(&segments, offsets.log_end, &earlier_holes)?;
        self.sync_indexes(&segments, &offsets)?;
        // The cleaner's file has no checksum, and too high an offset would leave deleted keys in the log.
        let confirmed = self.prior.checkpoint.as_ref().and_then(|it| it.cleaned_up_to).unwrap_or(i64::MAX);
        let cleaned_up_to = self.cleaned_up_to().map(|offset| offset.min(confirmed));
        self.epochs_changed |= self.prior.has_failed_sync && !self.epochs.entries().is_empty();
        self.epochs_changed |= self.epochs.truncate_from_end(offsets.log_end);
        self.epochs_changed |= self.epochs.truncate_from_start(offsets.log_start);
        self.epochs_changed |= self.was_truncated();
        let is_new_epoch_unwritten =
            !self.epochs_changed && self.epoch_file_is_ahead(entries, offsets.log_end);
        let mut epochs_unwritten = false;
        if self.epochs_changed {
            let path = self.path.join(names::LEADER_EPOCH_CHECKPOINT);
            let contents = self.epochs.to_file();
            // Usually the file is already correct, and only the checkpoint is older.
            if self.prior.has_failed_sync {
                let written = self.dir.disk.replace_file(&path, contents.as_bytes());
                written.map_err(|source| self.dir.write_failed("write", &path, source))?;
            } else if self.dir.disk.read_file(&path).ok().as_deref() != Some(contents.as_bytes()) {
                match replace_unsynced(self.dir, &path, contents.as_bytes()) {
                    // The file is written before the next append.
                    Err(LogError::DiskFull { .. }) if self.epoch_file_is_equivalent(&offsets) => {
                        epochs_unwritten = true;
                    }
                    written => written?,
                }
            }
            self.dir.mark_changed();
        }
        let first_hole = holes.first().copied().unwrap_or(i64::MAX);
        let deleted_below = first_hole.max(self.known_start()).min(offsets.log_start);
        self.finish_deletions(deleted_below)?;
        let is_in_checkpoint = self
            .prior
            .checkpoint
            .as_ref()
            .is_some_and(|checkpoint| checkpoint.topic_id == topic_id && !checkpoint.is_id_unsynced);
        let parts = LogParts {
            is_created: true,
            segments,
            epochs: self.epochs,
            producers,
            snapshots: self.snapshots,
            log_start_offset: offsets.log_start,
            log_end_offset: offsets.log_end,
            high_watermark: offsets.high_watermark,
            recovery_point: offsets.recovery_point,
            cleaned_up_to,
            // An id in the checkpoint is durable, because the first checkpoint after a new id is synced. A log without
            // an id gets one written when a topic claims it.
            pending_topic_id_sync: PendingTopicIdSync::for_recovered_log(
                topic_id != TopicId::ZERO && !is_in_checkpoint,
            ),
            epochs_unwritten,
            is_new_epoch_unwritten,
            holes,
            deleted_below,
            lost_tail,
        };
        let must_be_synced = self.config.flush_messages.is_some();
        let log = Log::new(Arc::clone(self.dir), self.partition, topic_id, self.config, parts);
        if must_be_synced {
            // A follower's first fetch acknowledges all of this data as durable.
            log.sync()?;
        }
        Ok(log)
    }

    /// Whether a power loss dropped data before a segment that was never reported as durable. The segment is then
    /// discarded, as if it had never been written. Gaps from compaction are different: they occur only in synced
    /// segments, and a follower's segments are contiguous even if the leader's log has gaps.
    ///
    /// A gap before the first segment does not count. The log is kept, and the leader determines whether its
    /// [start](Self::missing_start) was lost.
    ///
    /// Without a checkpoint the expected segments are unknown. Gaps are then accepted only in logs that may be
    /// compacted, and in those that Kafka wrote, which have Kafka's checkpoints.
    fn follows_lost_data(&self, before: &[Segment], base_offset: i64) -> bool {
        let Some(before) = before.last() else { return false };
        if !self.prior.rebooted || self.were_adjacent_at_checkpoint(before, base_offset) {
            return false;
        }
        let kept_below = match &self.prior.checkpoint {
            Some(checkpoint) => {
                // A truncation lowers the recovery point.
                checkpoint.recovery_point.min(self.truncation_offset().unwrap_or(i64::MAX))
            }
            None if self.may_be_compacted() || self.prior.last_writer != LastWriter::Chronik => {
                return false;
            }
            None => self.cleaned_up_to().unwrap_or(i64::MIN),
        };
        before.next_offset < base_offset && kept_below.max(self.cleaned_end()) < base_offset
    }

    /// Returns the start of a gap between two segments of a compacted log, if a power loss may have caused it. That is
    /// possible if no checkpoint has survived since the log was created, and nothing shows that it was cleaned or
    /// synced up to there. The later segments are kept, and the leader determines whether records were lost.
    fn possible_loss_before(&self, before: &[Segment], base_offset: i64) -> Option<i64> {
        let is_unknown = self.prior.rebooted
            && self.prior.checkpoint.is_none()
            && self.prior.last_writer == LastWriter::Chronik
            && self.may_be_compacted();
        let kept_below = self.cleaned_end().max(self.cleaned_up_to().unwrap_or(i64::MIN));
        let before = before.last().filter(|_| is_unknown && kept_below < base_offset)?;
        (before.next_offset < base_offset).then_some(before.next_offset)
    }

    /// Whether two segments were adjacent at the checkpoint, and the first is still complete.
    fn were_adjacent_at_checkpoint(&self, before: &Segment, base_offset: i64) -> bool {
        let Some(checkpoint) = &self.prior.checkpoint else { return false };
        let count = checkpoint.segments.partition_point(|known| known.base_offset <= base_offset);
        let mut known = checkpoint.segments.split_at(count).0.iter().rev();
        // After a truncation, new segments may have started at other offsets.
        known.next().is_some_and(|known| known.base_offset == base_offset)
            && self.truncation_offset().is_none_or(|truncation_offset| base_offset < truncation_offset)
            && known.next().is_some_and(|known| known.next_offset <= before.next_offset)
    }

    /// Whether the topic or the source of its mirror is compacted, or its settings are unknown.
    fn may_be_compacted(&self) -> bool {
        self.config.cleanup_policy.compact || self.config.has_gaps || self.config.is_topic_unknown
    }

    /// Whether compaction may have emptied a segment, possibly under an earlier `cleanup.policy`.
    fn was_cleaned(&self, base_offset: i64) -> bool {
        self.known_segment(base_offset).is_some_and(|known| known.size_bytes == 0)
            || base_offset < self.cleaned_end()
            || self.cleaned_up_to().is_some_and(|offset| base_offset < offset)
    }

    /// Whether the checkpoint lists records in a segment that has not been cleaned or truncated since.
    fn had_records(&self, base_offset: i64) -> bool {
        self.cleaned_end() <= base_offset
            && !self.was_truncated()
            && self.known_segment(base_offset).is_some_and(|known| known.size_bytes > 0)
    }

    /// Whether another program has shortened a segment to `len` bytes. That says nothing about the later segments.
    fn was_shortened(&self, base_offset: i64, len: u64) -> bool {
        self.has_all_checkpointed_data()
            && self.had_records(base_offset)
            && self.known_segment(base_offset).is_some_and(|known| len < known.size_bytes)
    }

    /// The checkpoint's entry for a segment.
    fn known_segment(&self, base_offset: i64) -> Option<&Segment> {
        let segments = &self.prior.checkpoint.as_ref()?.segments;
        segments.get(segments.binary_search_by_key(&base_offset, |segment| segment.base_offset).ok()?)
    }

    /// The partition under which dropped batches are set aside. Without a topic id, nothing shows whose they are.
    fn set_aside_key(&self) -> Option<(TopicId, PartitionIndex)> {
        (self.topic_id != TopicId::ZERO && self.dir.shared.format.includes(LogFormat::Guarantee))
            .then_some((self.topic_id, self.partition.partition))
    }

    /// Whether an earlier segment is corrupt and the following data is not known to be synced.
    fn follows_corruption(&self) -> bool {
        let may_be_synced = self.prior.rebooted && !self.prior.clean && self.prior.checkpoint.is_some();
        self.found_corruption && !may_be_synced && !self.may_be_compacted()
    }

    /// The offset below which segments may have been replaced by cleaned ones since the checkpoint. All data below it
    /// was synced before the first swap.
    fn cleaned_end(&self) -> i64 {
        self.prior.journal_entries.iter().fold(i64::MIN, |end, entry| match entry.kind {
            JournalEntryKind::Clean => end.max(entry.offset),
            JournalEntryKind::Truncate => end.min(entry.offset),
            JournalEntryKind::TruncateFully => i64::MIN,
            JournalEntryKind::Append
            | JournalEntryKind::LogStart
            | JournalEntryKind::Delete
            | JournalEntryKind::Cleaned
            | JournalEntryKind::KeptEnd => end,
        })
    }

    /// The offset up to which the log is clean. Data appended after a truncation is dirty.
    fn cleaned_up_to(&self) -> Option<i64> {
        if self.has_journal_entry(JournalEntryKind::TruncateFully) {
            return None;
        }
        let truncation_offset = self.truncation_offset().unwrap_or(i64::MAX);
        self.prior.cleaned_up_to.map(|offset| offset.min(truncation_offset)).filter(|&offset| offset >= 0)
    }

    fn warn(&self, offset: i64, extension: &str, what: &str) {
        let path = self.dir.file_path(&self.partition, offset, extension);
        tracing::warn!(path = %path.display(), "{what}");
    }

    fn record_files(&mut self, entries: &[DirEntry]) {
        for entry in entries.iter().filter(|entry| !entry.is_dir) {
            if let Some((offset, extension)) = names::parse_file(&entry.name) {
                if extension == names::SNAPSHOT {
                    self.snapshots.insert(offset);
                } else {
                    self.files.insert((offset, extension.to_owned()), entry.len_bytes);
                }
            }
        }
    }

    fn file_len(&self, offset: i64, extension: &str) -> Option<u64> {
        self.files.get(&(offset, extension.to_owned())).copied()
    }

    /// Determines the log's topic id. The checkpoint may be older than the directory and describe a deleted topic with
    /// the same name, in which case it is discarded.
    fn find_topic_id(&mut self, entries: &[DirEntry]) -> Result<TopicId, LogError> {
        let exists =
            entries.iter().any(|entry| entry.name == names::PARTITION_METADATA && entry.len_bytes > 0);
        // If the log had no id at the checkpoint, a topic may have claimed it since.
        let from_checkpoint = self.prior.checkpoint.as_ref().map(|checkpoint| checkpoint.topic_id);
        let from_checkpoint = from_checkpoint.filter(|topic_id| *topic_id != TopicId::ZERO);
        // The journal records deletions, and only a power loss drops journal entries.
        let is_certain = self.prior.clean || !self.prior.rebooted;
        let path = self.path.join(names::PARTITION_METADATA);
        if let (true, true, Some(topic_id)) = (exists, is_certain, from_checkpoint) {
            self.rewrite_topic_id(&path, topic_id)?;
            return Ok(topic_id);
        }
        if exists
            && let Some(topic_id) =
                self.dir.disk.read_file(&path).ok().as_deref().and_then(partition_metadata::parse)
        {
            if from_checkpoint.is_some_and(|known| known != topic_id) {
                self.prior.discard_checkpoint();
            }
            self.rewrite_topic_id(&path, topic_id)?;
            return Ok(topic_id);
        }
        let topic_id = from_checkpoint.unwrap_or(TopicId::ZERO);
        if topic_id == TopicId::ZERO {
            tracing::warn!(path = %path.display(), "the topic id is missing; the log will be assigned to the next topic opened with this name");
        } else {
            tracing::warn!(path = %path.display(), %topic_id, "the topic id is missing; restoring it from the checkpoint");
            replace_unsynced(self.dir, &path, partition_metadata::format(topic_id).as_bytes())?;
        }
        Ok(topic_id)
    }

    /// Discards the journal entries of other topic ids. A power loss may drop a deletion entry and keep earlier entries
    /// of the deleted log. A log's id is durable before its first entry, so a log that has lost its id has no entries.
    fn discard_foreign_entries(&mut self) {
        let topic_id = self.topic_id;
        if topic_id != TopicId::ZERO || self.prior.rebooted {
            self.prior
                .journal_entries
                .retain(|entry| entry.topic_id == TopicId::ZERO || entry.topic_id == topic_id);
        }
    }

    /// Rewrites the topic id after a failed sync, because the kernel may wrongly consider it written.
    fn rewrite_topic_id(&self, path: &Path, topic_id: TopicId) -> Result<(), LogError> {
        if self.prior.has_failed_sync {
            let contents = partition_metadata::format(topic_id);
            let file = self.dir.open(path, OpenMode::ReadWrite);
            let written = file.and_then(|file| file.write_all_at(contents.as_bytes(), 0).map(|()| file));
            let file = written.map_err(|source| self.dir.write_failed("write", path, source))?;
            file.sync_data().map_err(|source| self.dir.sync_failed(path, source))?;
        }
        Ok(())
    }

    fn load_producers(&mut self) {
        let was_truncated = self.was_truncated();
        if let Some(checkpoint) = &mut self.prior.checkpoint
            && let Some(producers) = checkpoint.producers.take()
        {
            self.producers_end = (!was_truncated).then_some(checkpoint.log_end_offset);
            self.producers = producers;
        }
    }

    fn has_journal_entry(&self, kind: JournalEntryKind) -> bool {
        self.prior.journal_entries.iter().any(|entry| entry.kind == kind)
    }

    fn was_truncated(&self) -> bool {
        self.truncation_offset().is_some()
    }

    /// The lowest offset to which the log was truncated since the checkpoint. The data below it still matches the
    /// checkpoint.
    fn truncation_offset(&self) -> Option<i64> {
        self.prior.journal_entries.iter().filter_map(JournalEntry::truncation_offset).min()
    }

    /// Applies the journal to `start`, the log start offset at the checkpoint.
    fn journaled_start(&self, start: i64) -> i64 {
        self.prior.journal_entries.iter().fold(start, |start, entry| match entry.kind {
            JournalEntryKind::TruncateFully => entry.offset,
            JournalEntryKind::LogStart => start.max(entry.offset),
            JournalEntryKind::Append
            | JournalEntryKind::Truncate
            | JournalEntryKind::Delete
            | JournalEntryKind::Clean
            | JournalEntryKind::Cleaned
            | JournalEntryKind::KeptEnd => start,
        })
    }

    /// The log start offset according to the checkpoints and the journal, without reading the segments.
    fn known_start(&self) -> i64 {
        self.journaled_start(match &self.prior.checkpoint {
            Some(checkpoint) => checkpoint.log_start_offset,
            None => self.prior.kafka_log_start.unwrap_or(0),
        })
    }

    fn recover_offsets(&mut self, segments: &mut Vec<Segment>) -> Result<Offsets, LogError> {
        let restart = self
            .prior
            .journal_entries
            .iter()
            .rev()
            .find(|entry| entry.kind == JournalEntryKind::TruncateFully);
        let mut offsets = Offsets::default();
        let mut checkpoint_end = 0;
        if let Some(checkpoint) = &self.prior.checkpoint {
            offsets.high_watermark = checkpoint.high_watermark;
            offsets.recovery_point = checkpoint.recovery_point;
            checkpoint_end = checkpoint.log_end_offset;
        } else {
            offsets.high_watermark = self.prior.kafka_high_watermark.unwrap_or(0);
        }
        if let Some(entry) = restart {
            offsets.recovery_point = entry.offset;
            checkpoint_end = entry.offset;
        }
        if let Some(truncation_offset) = self.truncation_offset() {
            offsets.recovery_point = offsets.recovery_point.min(truncation_offset);
        }
        offsets.log_start = self.known_start();
        if let Some(first) = segments.first() {
            offsets.log_start = offsets.log_start.max(first.base_offset);
        }
        let found_end = segments.last().map_or(offsets.log_start, |segment| segment.next_offset);
        offsets.log_end = found_end;
        // Synced data that was not truncated must survive a power loss.
        if self.prior.rebooted && found_end < offsets.recovery_point {
            self.dir.shared.report_data_loss();
        }
        let certain_end = checkpoint_end.min(self.truncation_offset().unwrap_or(i64::MAX));
        let is_shortened = found_end < certain_end && self.has_all_checkpointed_data();
        if self.prior.rebooted && !is_shortened && found_end < checkpoint_end.max(offsets.recovery_point) {
            // New appends will differ from the data that the checkpoint describes at these offsets.
            self.dir.journal_recovery_truncation(&self.partition, self.topic_id, found_end)?;
        }
        if is_shortened {
            tracing::warn!(
                path = %self.path.display(), found_end, certain_end,
                "data was lost: the log ends before its checkpointed end offset"
            );
            self.dir.shared.report_data_loss();
            let lost_file =
                self.prior.checkpoint.as_ref().and_then(|c| c.segments.last()).is_some_and(|last| {
                    segments.binary_search_by_key(&last.base_offset, |segment| segment.base_offset).is_err()
                });
            if lost_file || self.prior.clean {
                // Do not reuse the offsets of acknowledged records, which other replicas may still have.
                self.continue_after_hole(segments, found_end, certain_end)?;
                offsets.log_end = certain_end;
            } else {
                // Journal a truncation, so that the next process does not trust the checkpoint once the log has grown
                // again.
                self.dir.write_journal_entry(
                    &self.partition,
                    self.topic_id,
                    JournalEntryKind::Truncate,
                    found_end,
                )?;
            }
        }
        if offsets.log_end < offsets.log_start {
            let beyond: Vec<i64> = segments.drain(..).map(|segment| segment.base_offset).collect();
            self.remove_segments(&beyond)?;
            offsets.log_end = offsets.log_start;
        }
        offsets.recovery_point = offsets.recovery_point.max(self.cleaned_end());
        offsets.recovery_point = offsets.recovery_point.clamp(offsets.log_start, offsets.log_end);
        Ok(offsets)
    }

    /// Whether no power loss can have taken data that the checkpoint lists.
    fn has_all_checkpointed_data(&self) -> bool {
        !self.prior.rebooted || self.prior.clean
    }

    /// Records a hole at the end of `segments`, and starts a new segment at `base_offset`.
    fn continue_after_hole(
        &mut self,
        segments: &mut Vec<Segment>,
        hole: i64,
        base_offset: i64,
    ) -> Result<(), LogError> {
        self.record_hole(hole, base_offset);
        self.persist_holes()?;
        if let Some(empty) = segments.pop_if(|last| last.size_bytes == 0) {
            self.remove_segments(&[empty.base_offset])?;
        } else if let Some(last) = segments.last_mut() {
            last.add_time_entry();
            self.write_closed_indexes(last)?;
        }
        let path = self.dir.file_path(&self.partition, base_offset, names::LOG);
        self.dir
            .open(&path, OpenMode::Create)
            .map_err(|source| self.dir.write_failed("create", &path, source))?;
        segments.push(Segment::new(base_offset, self.now.wall.get()));
        self.dir.mark_changed();
        // Only this file shows where the log ends.
        self.sync_partition_dir()
    }

    /// Replaces the first of the `outdated` snapshots after a hole with one that lacks the lost batches, but knows which
    /// transactions they have ended. Does nothing if a replay gives the same transactions.
    fn keep_transactions_after(
        &mut self,
        hole: i64,
        segments: &[Segment],
        outdated: &BTreeSet<i64>,
    ) -> Result<(), LogError> {
        let (before, after) = segments.split_at(segments.partition_point(|it| it.base_offset <= hole));
        let (Some(_), Some(next), Some(last)) = (before.last(), after.first(), after.last()) else {
            return Ok(());
        };
        let Some(&offset) = outdated.range(next.base_offset..=last.next_offset).next() else { return Ok(()) };
        let path = self.dir.file_path(&self.partition, offset, names::SNAPSHOT);
        let Some(old) = self.dir.disk.read_file(&path).ok().as_deref().and_then(ProducerState::from_snapshot)
        else {
            return Ok(());
        };
        let (mut producers, corrupt) =
            rebuild_producers(self.dir, &self.partition, segments, &self.snapshots, offset)?;
        self.snapshots.retain(|snapshot| !corrupt.contains(snapshot));
        if producers.correct_open_transactions(|producer_id, _| old.open_since(producer_id)) {
            let written = self.dir.disk.replace_file(&path, &producers.to_snapshot());
            written.map_err(|source| self.dir.write_failed("write", &path, source))?;
            self.snapshots.insert(offset);
        }
        Ok(())
    }

    /// `earlier_holes` were found by an earlier process, which has kept the outcomes of their transactions.
    fn recover_producers(
        &mut self,
        segments: &[Segment],
        log_end: i64,
        earlier_holes: &[i64],
    ) -> Result<ProducerState, LogError> {
        let right_up_to = self.producers_invalid_from.unwrap_or(i64::MAX);
        let last = right_up_to.min(log_end);
        let beyond: BTreeSet<i64> = self.snapshots.extract_if(.., |&offset| last < offset).collect();
        for &hole in earlier_holes.iter().filter(|&&hole| last <= hole) {
            self.keep_transactions_after(hole, segments, &beyond)?;
        }
        for &offset in &beyond {
            if !self.snapshots.contains(&offset) {
                self.remove_file(offset, names::SNAPSHOT)?;
            }
        }
        if !beyond.is_empty() {
            self.sync_partition_dir()?;
        }
        // If segments with batches after the checkpoint have been deleted, the checkpoint's producer state is stale
        // even after the replay. It would reject producers that have advanced since.
        let first_base = segments.first().map_or(log_end, |segment| segment.base_offset);
        let checkpoint = self.prior.checkpoint.as_ref();
        let is_followed = checkpoint.is_some_and(|checkpoint| first_base <= checkpoint.log_end_offset);
        if is_followed && self.producers_end.is_some_and(|end| end <= last) {
            return Ok(std::mem::take(&mut self.producers));
        }
        let (mut producers, corrupt) =
            rebuild_producers(self.dir, &self.partition, segments, &self.snapshots, log_end)?;
        if let Some(truncation_offset) =
            self.truncation_offset().into_iter().chain(self.producers_invalid_from).min()
        {
            producers.remember(&self.producers, truncation_offset);
        }
        for offset in corrupt {
            self.snapshots.remove(&offset);
        }
        Ok(producers)
    }
}

#[derive(Debug, Default)]
struct Offsets {
    log_start: i64,
    log_end: i64,
    high_watermark: i64,
    recovery_point: i64,
}
