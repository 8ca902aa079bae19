//! Confirms the header fields that no checksum covers. A flipped base offset or leader epoch would make a log seem newer,
//! and so win an election against replicas that have more records.

use chronik_disk::DiskFile;
use chronik_protocol::records::{BatchError, BatchHeader};

use super::{LastWriter, Recovery};
use crate::journal::JournalEntryKind;
use crate::scan::{BatchWalker, FoundBatch, ScanError};
use crate::segment::Segment;

impl Recovery<'_> {
    /// Rejects a batch that follows a gap or begins an epoch, unless something else agrees. Compaction may leave any gap that
    /// the next batch does not contradict. A last gap that one flipped bit explains too becomes a hole, so that it is fetched again.
    pub(super) fn confirm_header(
        &mut self,
        file: &dyn DiskFile,
        len: u64,
        segment: &Segment,
        found: &FoundBatch,
        next_base: Option<i64>,
    ) -> Result<(), ScanError> {
        let (base_offset, epoch) =
            (found.header.base_offset.get(), found.header.partition_leader_epoch.get());
        let follows_gap = segment.next_offset < base_offset;
        let is_own = self.prior.last_writer == LastWriter::Chronik;
        let begins_epoch = self.epochs.latest().map_or(-1, |it| it.epoch) < epoch && is_own;
        if !follows_gap && !begins_epoch {
            return Ok(());
        }
        let next = match BatchWalker::headers(file, found.end_position(), len).next_header() {
            Err(ScanError::Io(source)) => return Err(ScanError::Io(source)),
            next => next.ok().flatten().map(|it| it.header),
        };
        let end = found.last_offset().saturating_add(1);
        let is_end_known = next_base.is_some()
            || self.known_segment(segment.base_offset).is_some_and(|it| it.next_offset == end)
            || self
                .prior
                .journal_entries
                .iter()
                .any(|it| it.kind == JournalEntryKind::Truncate && it.offset == end);
        let may_end = is_end_known || self.may_have_cleaned(base_offset);
        let may_be_flipped = is_own && (base_offset ^ segment.next_offset).count_ones() == 1;
        if follows_gap && next.is_none() && !is_end_known && may_end && may_be_flipped {
            self.lost_from.insert(segment.next_offset);
        }
        let reason = if follows_gap && !next.map_or(may_end, |it| end <= it.base_offset.get()) {
            "nothing confirms the gap before the base offset"
        } else if begins_epoch && !self.confirms_epoch(&found.header, next) {
            "nothing confirms the new leader epoch"
        } else {
            return Ok(());
        };
        Err(ScanError::Batch { position: found.position, error: BatchError::Inconsistent(reason) })
    }

    /// The leader epoch file gets an epoch before its first batch does, and a sync covers both. So if a power loss has undone
    /// that, the batch was not synced either. Without a reliable file, an epoch may begin only after the checkpoint's records.
    fn confirms_epoch(&self, header: &BatchHeader, next: Option<BatchHeader>) -> bool {
        let (epoch, offset) = (header.partition_leader_epoch.get(), header.base_offset.get());
        if let Some(next) = next {
            return epoch <= next.partition_leader_epoch.get()
                || self.read_epochs().and_then(|it| it.epoch_for_offset(offset)) == Some(epoch);
        }
        match self.read_epochs().and_then(|it| it.latest()) {
            Some(latest) if epoch <= latest.epoch => true,
            Some(_) if !self.prior.has_failed_sync => false,
            _ => {
                let end = self.prior.checkpoint.as_ref().map_or(i64::MIN, |it| it.log_end_offset);
                end.min(self.truncation_offset().unwrap_or(i64::MAX)) <= offset
            }
        }
    }
}
