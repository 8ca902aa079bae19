//! Repairs a corrupt batch by overwriting it with another replica's copy.
//!
//! Below the high watermark all replicas received the same bytes, so a repair changes no offset, index or file length.
//! But replicas are compacted independently, so only batches without an offset gap are certain to be the original ones.

use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::{Batch, BatchIter};

use crate::scan::BatchWalker;
use crate::scrub::{BatchLocation, Corruption, SegmentSnapshot};
use crate::stats::add;
use crate::{Log, LogError, names};

/// The outcome of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    /// The original bytes are restored and synced.
    Done {
        /// How many bytes were written.
        len_bytes: u64,
    },
    /// The other replica's batches do not match, because it was compacted differently or this log has changed.
    Mismatch,
}

impl Log {
    /// Overwrites a corrupt batch, and any corrupt batches directly after it, with another replica's batches from
    /// [`Corruption::offset`] on. Writes nothing unless the replacement is certain to be the original data.
    pub fn repair(&self, damage: &Corruption, theirs: &[u8]) -> Result<Repair, LogError> {
        // Keep segments from being truncated or replaced during the repair.
        let _segments_lock = self.segments_lock.lock();
        self.check_usable()?;
        let location = damage.location;
        let Some(snapshot) = self
            .segment_snapshot_at(location.segment)
            .filter(|snapshot| snapshot.base_offset == location.segment)
        else {
            return Ok(Repair::Mismatch);
        };
        if !self.is_unchanged(&location) {
            return Ok(Repair::Mismatch);
        }
        let path = self.file_path(location.segment, names::LOG);
        let opened = self.dir.open(&path, OpenMode::ReadWrite);
        let file = opened.map_err(|source| LogError::io("open", &path, source))?;
        let Some(batches) = self.find_replacement(&snapshot, damage, &*file, theirs) else {
            return Ok(Repair::Mismatch);
        };
        file.write_all_at(batches, location.position)
            .map_err(|source| self.dir.write_failed("repair", &path, source))?;
        self.reads.ends.clear();
        // The batch may also have been found before the log moved to another directory.
        let is_other =
            |it: &BatchLocation| (it.segment, it.position) != (location.segment, location.position);
        self.view.lock().corrupt.retain(|it| it.upgrade().is_some_and(|it| is_other(&it.location)));
        file.sync_data().map_err(|source| self.dir.sync_failed(&path, source))?;
        add(&self.dir.shared.counters.repaired_batch_count, 1);
        Ok(Repair::Done { len_bytes: batches.len() as u64 })
    }

    /// Returns the bytes of `theirs` that belong in the place of the corrupt ones, or `None` if no match is certain.
    fn find_replacement<'a>(
        &self,
        snapshot: &SegmentSnapshot,
        damage: &Corruption,
        file: &dyn DiskFile,
        theirs: &'a [u8],
    ) -> Option<&'a [u8]> {
        let high_watermark = self.high_watermark();
        let expected = damage.offset.get();
        let valid = BatchIter::new(theirs).map_while(Result::ok).take_while(|batch| {
            batch.header.check_crc(batch.bytes).is_ok()
                && snapshot.mismatch(&batch.header, Some(expected)).is_none()
                && batch.header.last_offset().is_some_and(|last| last < high_watermark)
        });
        let valid: Vec<Batch<'_>> = valid.collect();
        theirs.get(..match_contiguous_run(snapshot, damage, file, &valid)?)
    }
}

/// Returns the length of the batches that exactly fill the range from the last valid batch to the next valid one, or to
/// the end of the segment. If their offsets have no gaps, they must be the original data.
fn match_contiguous_run(
    snapshot: &SegmentSnapshot,
    damage: &Corruption,
    file: &dyn DiskFile,
    theirs: &[Batch<'_>],
) -> Option<usize> {
    let mut position = damage.location.position;
    let mut expected = damage.offset;
    for batch in theirs {
        if batch.header.base_offset != expected {
            return None;
        }
        position =
            position.checked_add(batch.bytes.len() as u64).filter(|end| *end <= snapshot.size_bytes)?;
        expected = batch.header.last_offset()?.next();
        let next_offset = if position == snapshot.size_bytes {
            Some(snapshot.next_offset)
        } else {
            let next = BatchWalker::headers(file, position, snapshot.size_bytes).next_header();
            next.ok().flatten().map(|next| next.header.base_offset.get())
        };
        let is_valid = || {
            let mut rest = BatchWalker::batches(file, position, snapshot.size_bytes);
            rest.next_batch().is_ok()
        };
        if next_offset == Some(expected.get()) && is_valid() {
            return Some(batch.position.saturating_add(batch.bytes.len()));
        }
    }
    None
}
