//! Repairs a corrupt batch by overwriting it with another replica's copy.
//!
//! Below the high watermark all replicas received the same bytes, so a repair changes no offset, index or file length.
//! But replicas are compacted independently, and one may still have batches that another has removed. Such a batch can
//! have the same length as the corrupt one, so the length alone does not identify the right replacement.

use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::{Batch, BatchHeader, BatchIter, CRC_COVERS_FROM, LOG_OVERHEAD_BYTES};
use chronik_types::Offset;

use crate::scan::BatchWalker;
use crate::scrub::{Corruption, SegmentSnapshot};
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
        let Some((position, batches)) = self.find_replacement(&snapshot, damage, &*file, theirs) else {
            return Ok(Repair::Mismatch);
        };
        file.write_all_at(batches, position)
            .map_err(|source| self.dir.write_failed("repair", &path, source))?;
        self.reads.ends.clear();
        file.sync_data().map_err(|source| self.dir.sync_failed(&path, source))?;
        add(&self.dir.shared.counters.repaired_batch_count, 1);
        Ok(Repair::Done { len_bytes: batches.len() as u64 })
    }

    /// Returns the position to overwrite and the bytes of `theirs` that belong there, or `None` if no match is certain.
    fn find_replacement<'a>(
        &self,
        snapshot: &SegmentSnapshot,
        damage: &Corruption,
        file: &dyn DiskFile,
        theirs: &'a [u8],
    ) -> Option<(u64, &'a [u8])> {
        let high_watermark = self.high_watermark();
        let expected = damage.offset.get();
        let valid = BatchIter::new(theirs).map_while(Result::ok).take_while(|batch| {
            batch.header.check_crc(batch.bytes).is_ok()
                && snapshot.mismatch(&batch.header, Some(expected)).is_none()
                && batch.header.last_offset().is_some_and(|last| last < high_watermark)
        });
        let valid: Vec<Batch<'_>> = valid.collect();
        match match_contiguous_run(snapshot, damage, file, &valid) {
            Some(len_bytes) => theirs.get(..len_bytes).map(|batches| (damage.location.position, batches)),
            None => match_by_content(snapshot, damage, file, &valid),
        }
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

/// Identifies the corrupt batch by its remaining bytes, and returns its position and replacement. This is needed if
/// compaction has left gaps, because the position then does not determine the offset.
fn match_by_content<'a>(
    snapshot: &SegmentSnapshot,
    damage: &Corruption,
    file: &dyn DiskFile,
    theirs: &[Batch<'a>],
) -> Option<(u64, &'a [u8])> {
    let mut position = damage.location.position;
    // The scrubber blames a batch that follows a gap if the next one is corrupt, so try both.
    for _ in 0..2 {
        let longest = theirs.iter().map(|batch| batch.bytes.len()).max()?;
        let mut ours = vec![0; longest];
        let len_bytes = file.read_at(&mut ours, position).ok()?;
        ours.truncate(len_bytes);
        if let Some(same) = theirs.iter().find(|batch| ours.starts_with(batch.bytes)) {
            position = position.checked_add(same.bytes.len() as u64)?;
            continue;
        }
        let is_original = |batch: &&Batch<'_>| is_corrupt_copy(snapshot, damage, &ours, batch, theirs);
        return theirs.iter().find(is_original).map(|batch| (position, batch.bytes));
    }
    None
}

/// Whether `ours` starts with a corrupt copy of `batch`, which is one of `theirs`.
fn is_corrupt_copy(
    snapshot: &SegmentSnapshot,
    damage: &Corruption,
    ours: &[u8],
    batch: &Batch<'_>,
    theirs: &[Batch<'_>],
) -> bool {
    let Some(ours) = ours.get(..batch.bytes.len()) else { return false };
    let front = ours.iter().zip(batch.bytes).take(LOG_OVERHEAD_BYTES);
    let differing_bits: u32 = front.map(|(ours, theirs)| (ours ^ theirs).count_ones()).sum();
    if differing_bits == 0 && BatchHeader::parse(ours).is_ok_and(|header| header.check_crc(ours).is_err()) {
        return true;
    }
    // A corrupt offset or length is assumed to differ from the original in one bit.
    if 1 < differing_bits || ours.get(CRC_COVERS_FROM..) != batch.bytes.get(CRC_COVERS_FROM..) {
        return false;
    }
    // Identical records may have been written twice, and compaction may have kept only the later batch, whose offset is
    // then correct.
    let claimed_offset = ours.first_chunk().map_or(-1, |offset| i64::from_be_bytes(*offset));
    let is_impossible = claimed_offset < damage.offset.get() || snapshot.next_offset <= claimed_offset;
    let reaches_there =
        || theirs.last().and_then(|last| last.header.last_offset()) >= Some(Offset(claimed_offset));
    claimed_offset == batch.header.base_offset.get() || is_impossible || reaches_there()
}
