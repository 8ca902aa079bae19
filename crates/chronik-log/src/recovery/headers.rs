//! Confirms the header fields that no checksum covers. A flipped base offset or leader epoch would make a log seem newer,
//! and so win an election against replicas that have more records.

use chronik_disk::DiskFile;
use chronik_protocol::records::{BatchError, BatchHeader};

use super::{LastWriter, Recovery};
use crate::LogFormat;
use crate::epoch_cache::EpochCache;
use crate::scan::{BatchWalker, FoundBatch, ScanError};
use crate::segment::Segment;

/// What is known about the gap before a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GapEvidence {
    /// A later batch or segment, the checkpoint or the journal agrees with the batch's offsets.
    Confirmed,
    /// Compaction may explain the gap, but so may a flipped bit in the log's last batch.
    MayBeCompacted,
    /// The batch is corrupt.
    Missing,
}

impl Recovery<'_> {
    /// Rejects a batch that follows a gap or begins an epoch, unless something else agrees. A last gap that only compaction
    /// explains becomes a hole, so that it is fetched again.
    pub(super) fn confirm_header(
        &mut self,
        file: &dyn DiskFile,
        len: u64,
        segment: &Segment,
        found: &FoundBatch,
        next_base: Option<i64>,
    ) -> Result<(), ScanError> {
        let epoch = found.header.partition_leader_epoch.get();
        let follows_gap = segment.next_offset < found.header.base_offset.get();
        let is_own = self.prior.last_writer == LastWriter::Chronik;
        let begins_epoch = self.epochs.latest().map_or(-1, |it| it.epoch) < epoch && is_own;
        if !follows_gap && !begins_epoch {
            return Ok(());
        }
        let next = match BatchWalker::headers(file, found.end_position(), len).next_header() {
            Err(ScanError::Io(source)) => return Err(ScanError::Io(source)),
            next => next.ok().flatten().map(|it| it.header),
        };
        let evidence = follows_gap.then(|| self.gap_evidence(segment, len, found, next, next_base));
        if evidence == Some(GapEvidence::MayBeCompacted) && is_own {
            self.lost_from.insert(segment.next_offset);
            // An earlier format, a power loss or a torn append explains why the journal lacks this end.
            let options = &self.dir.shared.options;
            let was_killed = !self.prior.rebooted || options.dirs.is_same_boot;
            if LogFormat::Confirmation <= options.format && was_killed && found.end_position() == len {
                self.dir.shared.report_data_loss();
            }
        }
        let reason = if evidence == Some(GapEvidence::Missing) {
            "nothing confirms the gap before the base offset"
        } else if begins_epoch && !self.confirms_epoch(&found.header, next) {
            "nothing confirms the new leader epoch"
        } else {
            return Ok(());
        };
        Err(ScanError::Batch { position: found.position, error: BatchError::Inconsistent(reason) })
    }

    /// What agrees with the gap before a batch. `next` is the segment's next batch, and `next_base` the next segment.
    fn gap_evidence(
        &self,
        segment: &Segment,
        len: u64,
        found: &FoundBatch,
        next: Option<BatchHeader>,
        next_base: Option<i64>,
    ) -> GapEvidence {
        let (base_offset, end) = (found.header.base_offset.get(), found.last_offset().saturating_add(1));
        match next {
            Some(next) if next.base_offset.get() < end => GapEvidence::Missing,
            _ if next_base.is_some() => GapEvidence::Confirmed,
            Some(_) if self.may_have_gap(segment, base_offset, len) => GapEvidence::Confirmed,
            None if self.is_known_end(segment, end) => GapEvidence::Confirmed,
            None if self.may_have_cleaned(base_offset) => GapEvidence::MayBeCompacted,
            _ => GapEvidence::Missing,
        }
    }

    /// Whether the active segment may have been written with a gap before `base_offset`. A follower copies its leader's gaps
    /// whatever the cleanup policy is, and journals that.
    fn may_have_gap(&self, segment: &Segment, base_offset: i64, len: u64) -> bool {
        let known = self.known_segment(segment.base_offset);
        segment.size_bytes == 0
            || self.may_have_cleaned(base_offset)
            || known.is_some_and(|it| base_offset < it.next_offset && it.size_bytes <= len)
            || self.prior.journal_entries.iter().any(|it| base_offset < it.offset)
    }

    /// Whether the checkpoint or the journal ends the segment at `end`, and no truncation has dropped that end since.
    /// Any kind of entry counts, because a truncation sets the end too.
    fn is_known_end(&self, segment: &Segment, end: i64) -> bool {
        let mut cut = i64::MAX;
        let is_checkpointed = self.known_segment(segment.base_offset).is_some_and(|it| it.next_offset == end)
            || self
                .prior
                .checkpoint
                .as_ref()
                .is_some_and(|it| [it.log_end_offset, it.recovery_point].contains(&end));
        self.prior.journal_entries.iter().rev().any(|it| it.surviving_offset(&mut cut) == end)
            || is_checkpointed && end <= cut
    }

    /// The first scanned offset at which the leader epoch file begins a later epoch than the batch has. One of them is corrupt.
    /// With too low an epoch, a leader would let a follower keep another record of that epoch.
    pub(super) fn find_understated_epoch(&self, segments: &[Segment]) -> Option<i64> {
        let checkpoint = self.prior.checkpoint.as_ref()?;
        let is_file_current = !self.prior.rebooted && !self.prior.has_failed_sync;
        let scanned_from = checkpoint.log_end_offset.min(self.truncation_offset().unwrap_or(i64::MAX));
        let scanned_from = scanned_from.max(self.cleaned_end());
        segments.last().filter(|it| is_file_current && scanned_from < it.next_offset)?;
        let is_stored = |offset| segments.iter().any(|it| (it.base_offset..it.next_offset).contains(&offset));
        let file = self.epoch_file()?;
        let mut starts = file.entries().iter().filter(|it| scanned_from <= it.start_offset);
        let start =
            starts.find(|it| self.epoch_at(it.start_offset) < it.epoch && is_stored(it.start_offset))?;
        Some(start.start_offset)
    }

    /// The leader epoch file gets an epoch before its first batch does, and a sync covers both. So if a power loss has undone
    /// that, the batch was not synced either. Without a reliable file, an epoch may begin only after the checkpoint's records.
    fn confirms_epoch(&self, header: &BatchHeader, next: Option<BatchHeader>) -> bool {
        let (epoch, offset) = (header.partition_leader_epoch.get(), header.base_offset.get());
        if let Some(next) = next {
            return epoch <= next.partition_leader_epoch.get()
                || self.epoch_file().and_then(|it| it.epoch_for_offset(offset)) == Some(epoch);
        }
        match self.epoch_file().and_then(EpochCache::latest) {
            Some(latest) if epoch <= latest.epoch => true,
            Some(_) if !self.prior.has_failed_sync => false,
            _ => {
                let end = self.prior.checkpoint.as_ref().map_or(i64::MIN, |it| it.log_end_offset);
                end.min(self.truncation_offset().unwrap_or(i64::MAX)) <= offset
            }
        }
    }
}
