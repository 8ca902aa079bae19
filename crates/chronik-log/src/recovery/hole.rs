//! Detects and persists holes: offsets at which a log has lost records before its end.
//!
//! The data after a missing or corrupt segment may be the only remaining copy, so it is kept if it can be trusted.
//! Otherwise the log continues at its previous end offset, so that no offset is assigned twice.
//!
//! A follower truncates to the hole and fetches from there. Until then, or until a leader accepts the loss, the `hole`
//! file records the offset, because the next checkpoint accepts the remaining segments as complete.

use std::collections::{BTreeMap, BTreeSet};

use chronik_disk::DirEntry;

use super::{LastWriter, Offsets, Recovery};
use crate::journal::JournalEntryKind;
use crate::segment::Segment;
use crate::{LogError, LogFormat, LostTail, holes, names};
use chronik_types::{LeaderEpoch, Offset, TopicId};

/// A segment that the checkpoint or the journal lists.
#[derive(Clone, Copy)]
pub(super) struct ExpectedSegment {
    /// The end of the offsets that it stands for. Compaction may have removed the last of them.
    pub(super) end: i64,
    /// The offset after its last batch, or its base offset if the journal lacks that.
    stored_end: i64,
}

/// A swap that the journal announces.
#[derive(Clone, Copy)]
struct Swap {
    /// The end of the offsets that it replaces.
    end: i64,
    /// The offset after the last batch that it keeps, or `i64::MIN` if that is unknown. The old segments have that batch too.
    kept_end: i64,
}

impl Recovery<'_> {
    /// Returns and persists the log's holes: those that this recovery found, and unresolved ones from earlier
    /// recoveries. All are kept, because the leader's log start offset may explain the first one but not the others.
    pub(super) fn recover_holes(
        &mut self,
        segments: &[Segment],
        offsets: &Offsets,
    ) -> Result<Vec<i64>, LogError> {
        // If the file is corrupt, assume holes both before and at the log start offset.
        let anywhere = || vec![0, offsets.log_start];
        let recorded =
            self.hole_file.as_deref().map(|contents| holes::parse(contents).unwrap_or_else(anywhere));
        let mut recorded: BTreeSet<i64> = recorded.into_iter().flatten().collect();
        recorded.extend(self.checkpointed_holes(segments));
        self.find_shortened_cleaned(segments);
        let mut found = std::mem::take(&mut self.lost_from);
        let mut missing: BTreeSet<i64> = self.missing_segments(segments).into_iter().collect();
        missing.extend(self.missing_indexed_segments(segments));
        missing.extend(self.missing_new_segments(segments));
        for offset in missing {
            self.warn(offset, names::LOG, "the segment is missing, but later segments exist");
            self.dir.shared.report_data_loss();
            // Force a checkpoint without the missing segment, so that the loss is reported only once.
            self.dir.mark_changed();
            found.insert(offset);
        }
        if let Some(offset) = self.find_understated_epoch(segments) {
            self.warn(
                offset,
                names::LOG,
                "the leader epoch file has a later epoch than the batch at this offset",
            );
            self.dir.shared.report_data_loss();
            found.insert(offset);
        }
        if self.has_lost_newest_segment(segments, offsets.log_end) {
            self.warn(offsets.log_end, names::LOG, "the newest segment is missing, but its index exists");
            self.dir.shared.report_data_loss();
        }
        if let Some(offset) = self.missing_start(segments)
            && found.insert(offset)
            && !recorded.contains(&offset)
        {
            self.warn(
                offset,
                names::LOG,
                "the log now starts after its recorded start offset; its first segments were lost or deleted",
            );
        }
        let first_new_hole = found.first().copied();
        found.extend(recorded);
        // A hole that is not new already existed at the checkpoint, whose producer state accounts for it.
        self.producers_invalid_from =
            if self.prior.checkpoint.is_some() { first_new_hole } else { found.first().copied() };
        found.extend(self.unverifiable_start(segments, offsets.log_start, &found));
        let holes: Vec<i64> = found.range(..offsets.log_end).copied().collect();
        self.write_hole_file(&holes)?;
        Ok(holes)
    }

    /// The first stored offset, if only the lost checkpoint could tell a gap between segments from a missing segment. A hole there
    /// has no gap, so a follower copies the log again, and a leader reports no loss. One of `holes` may do that already.
    fn unverifiable_start(&self, segments: &[Segment], log_start: i64, holes: &BTreeSet<i64>) -> Option<i64> {
        let mut pairs = self.prior.has_lost_checkpoint.then(|| segments.array_windows())?;
        let [before, _] = pairs.find(|[it, next]| it.next_offset.max(log_start) < next.base_offset)?;
        let gap = before.next_offset.max(log_start);
        // Compaction keeps the last batch, so a log without any has lost it.
        let first = segments.iter().find(|it| 0 < it.size_bytes && log_start < it.next_offset);
        let start = first.map_or(gap, |first| first.base_offset.max(log_start));
        holes.iter().all(|hole| *hole < start.min(gap) || gap < *hole).then_some(start)
    }

    /// The records below the checkpoint's high watermark that are missing after `log_end`, although no truncation has
    /// removed them.
    pub(super) fn lost_tail(&self, log_end: i64) -> Option<LostTail> {
        let checkpoint = self.prior.checkpoint.as_ref()?;
        let end = checkpoint.high_watermark.min(self.truncation_offset().unwrap_or(i64::MAX));
        let epoch = checkpoint.epochs.epoch_for_offset(end.checked_sub(1).filter(|_| log_end < end)?)?;
        Some(LostTail { end: Offset(end), epoch: LeaderEpoch(epoch) })
    }

    /// The holes in the checkpoint that no segment has filled since. The `hole` file may be deleted or corrupt.
    fn checkpointed_holes(&self, segments: &[Segment]) -> Vec<i64> {
        let Some(checkpoint) = self.prior.checkpoint.as_ref().filter(|it| !it.holes.is_empty()) else {
            return Vec::new();
        };
        // The next checkpoint may be written before the metadata format is known.
        self.dir.shared.format.raise(LogFormat::Guarantee);
        let is_open = |hole: &i64| {
            *hole < self.truncation_offset().unwrap_or(i64::MAX)
                && !segments.iter().any(|it| (it.base_offset..it.next_offset).contains(hole))
        };
        checkpoint.holes.iter().copied().filter(is_open).collect()
    }

    /// Discards the checkpoint if a new segment starts before its end. The journal has then lost the entry of a truncation.
    pub(super) fn discard_outdated_checkpoint(&mut self) {
        let Some(checkpoint) = &self.prior.checkpoint else { return };
        let start = checkpoint.log_start_offset;
        let is_new = |((base_offset, extension), len): (&(i64, String), &u64)| {
            extension == names::LOG
                && 0 < *len
                && *base_offset < checkpoint.log_end_offset
                && self.known_segment(*base_offset).is_none()
        };
        let is_explained =
            self.prior.rebooted || self.was_truncated() || self.has_journal_entry(JournalEntryKind::Clean);
        if !is_explained && self.files.iter().any(is_new) {
            self.warn(start, names::LOG, "the journal lacks a truncation; ignoring the checkpoint");
            self.prior.discard_checkpoint();
            self.dir.shared.report_data_loss();
        }
    }

    pub(super) fn read_hole_file(&mut self, entries: &[DirEntry]) -> Result<(), LogError> {
        if entries.iter().any(|entry| entry.name == names::HOLE) {
            let path = self.path.join(names::HOLE);
            let contents = self.dir.disk.read_file(&path);
            self.hole_file = Some(contents.map_err(|source| LogError::io("read", &path, source))?);
        }
        Ok(())
    }

    /// Persists the holes found so far. Call this before changing the evidence, because this recovery may be
    /// interrupted.
    pub(super) fn persist_holes(&mut self) -> Result<(), LogError> {
        let recorded = match self.hole_file.as_deref().map(holes::parse) {
            None => Vec::new(),
            Some(Some(recorded)) => recorded,
            // A corrupt file already means that holes may be anywhere.
            Some(None) => return Ok(()),
        };
        let holes: BTreeSet<i64> = recorded.into_iter().chain(self.lost_from.iter().copied()).collect();
        self.write_hole_file(&holes.into_iter().collect::<Vec<_>>())
    }

    fn write_hole_file(&mut self, holes: &[i64]) -> Result<(), LogError> {
        let contents = Some(holes::format(holes).into_bytes()).filter(|contents| !contents.is_empty());
        if self.hole_file != contents {
            let path = self.path.join(names::HOLE);
            let outcome = match &contents {
                Some(contents) => self.dir.disk.replace_file(&path, contents),
                None => self.dir.disk.remove_file(&path),
            };
            outcome.map_err(|source| self.dir.write_failed("write", &path, source))?;
            self.hole_file = contents;
        }
        Ok(())
    }

    /// Records a hole if a closed segment has fewer records than the checkpoint lists. A scan alone misses that if the
    /// file ends at a batch boundary.
    pub(super) fn compare_with_known(&mut self, found: &Segment, known: &Segment) {
        let Some(checkpoint) = &self.prior.checkpoint else { return };
        let synced_end = if self.prior.rebooted { checkpoint.recovery_point } else { i64::MAX };
        let certain_end = known.next_offset.min(self.truncation_offset().unwrap_or(i64::MAX)).min(synced_end);
        if found.next_offset < certain_end && self.known_start() < certain_end {
            self.dir.shared.report_data_loss();
            self.record_hole(found.next_offset, certain_end);
        }
    }

    /// Does the same for the closed segments that were synced for a cleaning since the checkpoint.
    fn find_shortened_cleaned(&mut self, segments: &[Segment]) {
        let cleaned_end = self.cleaned_end();
        if cleaned_end == i64::MIN {
            return;
        }
        let (listed, incomplete) = self.listed_segments();
        for [found, next] in segments.array_windows().take_while(|[it, _]| it.base_offset < cleaned_end) {
            // The last segment below the end of an incomplete swap is either an old one or the new one.
            let swaps =
                incomplete.iter().filter(|it| found.base_offset < it.end && it.end <= next.base_offset);
            let listed_end = || Some(listed.get(&found.base_offset)?.stored_end);
            if let Some(stored_end) = swaps.map(|it| it.kept_end).min().or_else(listed_end)
                && found.next_offset.max(self.known_start()) < stored_end
            {
                self.warn(found.base_offset, names::LOG, "the segment has lost its last batches");
                self.dir.shared.report_data_loss();
                self.dir.mark_changed();
                self.record_hole(found.next_offset, stored_end);
            }
        }
    }

    /// Records a hole at `offset`, after which the log resumes at `next` or later. The hole is clamped to the log start
    /// offset. Earlier records are deleted anyway, and a hole there would be mistaken for a prefix that the leader has
    /// deleted too.
    pub(super) fn record_hole(&mut self, offset: i64, next: i64) {
        let start = self.known_start();
        if start < next {
            self.lost_from.insert(offset.max(start));
        }
    }

    /// Whether the previous process has appended since the checkpoint, which may therefore not list all segments. The
    /// entry of a truncation also covers the appends after it.
    fn may_have_new_segments(&self) -> bool {
        self.prior.last_writer == LastWriter::Chronik
            && (self.has_journal_entry(JournalEntryKind::Append) || self.was_truncated())
    }

    /// Returns the base offsets of missing segments that were created after the checkpoint. Segments are contiguous
    /// until they are cleaned, so a gap is a loss unless something records that cleaning. After a power loss,
    /// [`Self::follows_lost_data`] handles such a gap.
    fn missing_new_segments(&self, segments: &[Segment]) -> Vec<i64> {
        if self.prior.rebooted || self.prior.last_writer != LastWriter::Chronik {
            return Vec::new();
        }
        let start = self.known_start();
        let kept_below = self.cleaned_end().max(self.cleaned_up_to().unwrap_or(i64::MIN)).max(start);
        // After a truncation, a new segment may start at the offset of a listed one.
        let truncated_at = self.truncation_offset().unwrap_or(i64::MAX);
        let is_new = |base_offset| {
            kept_below < base_offset
                && (truncated_at < base_offset || self.known_segment(base_offset).is_none())
        };
        let pairs = segments.iter().zip(segments.iter().skip(1));
        pairs
            .filter(|(before, after)| before.next_offset < after.base_offset && is_new(after.base_offset))
            .map(|(before, _)| before.next_offset.max(start))
            .collect()
    }

    /// Whether an index shows that the log had a segment after its last one. A segment's file is created before its
    /// indexes and removed after them. Its end is unknown, so the loss is only reported.
    fn has_lost_newest_segment(&self, segments: &[Segment], log_end: i64) -> bool {
        let is_later =
            |offset: i64| log_end <= offset && segments.last().is_none_or(|last| last.base_offset < offset);
        !self.prior.rebooted
            && self.may_have_new_segments()
            && !self.was_truncated()
            && self.files.keys().any(|(offset, extension)| extension == names::INDEX && is_later(*offset))
    }

    /// Returns the recorded log start offset if the first segment starts later. Either the first segments were lost, or
    /// they were deleted, and a power loss or a full disk has dropped the journal entry. The leader's log start offset
    /// shows which. Kafka's files do not always give the log start offset.
    fn missing_start(&self, segments: &[Segment]) -> Option<i64> {
        let is_explained = !self.prior.rebooted && !self.deleted.is_empty();
        let is_recorded =
            self.prior.last_writer == LastWriter::Chronik || self.prior.kafka_log_start.is_some();
        let start = (is_recorded && !is_explained).then_some(self.known_start())?;
        (start < segments.first()?.base_offset).then_some(start)
    }

    /// Returns the base offsets of expected segments that are missing although later ones exist.
    ///
    /// Segments deleted from the start of the log do not count. If a full disk prevented the journal entry, their
    /// `.deleted` files show the deletion. A `.deleted` file after an existing segment comes from a truncation by an earlier
    /// release instead, after which a new segment may have started at the same offset.
    fn missing_segments(&self, segments: &[Segment]) -> Vec<i64> {
        let (Some(first), Some(last)) = (segments.first(), segments.last()) else { return Vec::new() };
        let start = self.known_start();
        let expected = self.expected_segments().into_iter().filter(|&(base_offset, segment)| {
            start < segment.end
                && base_offset < last.base_offset
                && !(base_offset < first.base_offset && self.deleted.contains(&base_offset))
        });
        let is_missing = |base_offset: &i64| {
            segments.binary_search_by_key(base_offset, |segment| segment.base_offset).is_err()
        };
        let missing = expected.map(|(base_offset, _)| base_offset).filter(is_missing);
        missing.map(|base_offset| base_offset.max(start)).collect()
    }

    /// Returns the base offsets of missing segments that only their indexes show, in a log whose gaps may be normal. A
    /// swap never leaves an index behind. A power loss may, but only after the cleaned part.
    fn missing_indexed_segments(&self, segments: &[Segment]) -> Vec<i64> {
        if self.prior.last_writer != LastWriter::Chronik {
            return Vec::new();
        }
        let cleaned_end = self.cleaned_end().max(self.cleaned_up_to().unwrap_or(i64::MIN));
        let certain = self.known_start()..if self.prior.rebooted { cleaned_end } else { i64::MAX };
        let is_in_gap = |offset: &i64| {
            let count = segments.partition_point(|segment| segment.base_offset <= *offset);
            let (before, after) = segments.split_at(count);
            let is_after = |last: &Segment| last.base_offset < *offset && last.next_offset <= *offset;
            before.last().is_some_and(is_after) && !after.is_empty()
        };
        let indexes = self.files.keys().filter(|(_, extension)| extension == names::INDEX);
        indexes
            .map(|(offset, _)| *offset)
            .filter(|offset| certain.contains(offset))
            .filter(is_in_gap)
            .collect()
    }

    /// The segments that the log should have according to the checkpoint and journal, by base offset. Empty segments
    /// are omitted, because they may be missing. Without a checkpoint, the journal gives only the cleaned segments, and
    /// other losses show as offset gaps.
    pub(super) fn expected_segments(&self) -> BTreeMap<i64, ExpectedSegment> {
        let (mut listed, incomplete) = self.listed_segments();
        listed.split_off(&incomplete.iter().map(|it| it.end).max().unwrap_or(i64::MIN))
    }

    /// The same, including those that a swap may have replaced, and those swaps.
    fn listed_segments(&self) -> (BTreeMap<i64, ExpectedSegment>, Vec<Swap>) {
        let checkpoint = self.prior.checkpoint.as_ref();
        let known = checkpoint.into_iter().flat_map(|checkpoint| &checkpoint.segments);
        let known = known.filter(|known| known.size_bytes > 0);
        let mut expected: BTreeMap<_, _> = known
            .map(|it| (it.base_offset, ExpectedSegment { end: it.next_offset, stored_end: it.next_offset }))
            .collect();
        // The swap that was announced last, unless it is known to be complete.
        let mut announced: Option<Swap> = None;
        let mut incomplete: Vec<Swap> = Vec::new();
        // An earlier topic with this name may have left entries.
        let is_other_topic =
            |id: TopicId| id != TopicId::ZERO && self.topic_id != TopicId::ZERO && id != self.topic_id;
        for entry in self.prior.journal_entries.iter().filter(|entry| !is_other_topic(entry.topic_id)) {
            match entry.kind {
                JournalEntryKind::Clean => {
                    incomplete.extend(announced.replace(Swap { end: entry.offset, kept_end: i64::MIN }));
                }
                JournalEntryKind::KeptEnd => {
                    announced = announced.map(|it| Swap { kept_end: entry.offset, ..it });
                }
                JournalEntryKind::Cleaned => {
                    if let Some(Swap { end, kept_end }) = announced.take() {
                        expected.retain(|base_offset, _| !(entry.offset..end).contains(base_offset));
                        let stored_end = kept_end.max(entry.offset);
                        expected.insert(entry.offset, ExpectedSegment { end, stored_end });
                        for swap in incomplete.iter_mut().filter(|it| entry.offset < it.end && it.end <= end)
                        {
                            swap.kept_end = kept_end;
                        }
                    }
                }
                JournalEntryKind::Truncate => {
                    expected.retain(|&base_offset, segment| {
                        let has_batches = base_offset < segment.stored_end;
                        let is_intact =
                            entry.offset >= if has_batches { segment.stored_end } else { segment.end };
                        segment.end = segment.end.min(entry.offset);
                        is_intact
                    });
                    for swap in incomplete.iter_mut().chain(&mut announced).filter(|it| entry.offset < it.end)
                    {
                        swap.kept_end = i64::MIN;
                    }
                }
                JournalEntryKind::TruncateFully => {
                    expected.clear();
                    (announced, incomplete) = (None, Vec::new());
                }
                JournalEntryKind::Append | JournalEntryKind::LogStart | JournalEntryKind::Delete => {}
            }
        }
        incomplete.extend(announced);
        (expected, incomplete)
    }
}
