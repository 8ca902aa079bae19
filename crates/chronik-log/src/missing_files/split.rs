//! Turns the corrupt ranges of a segment into gaps, if no [repair](Log::repair) has filled them (ADR 15).
//!
//! The valid batches after a range become a segment of their own, and the first segment ends before it, like one that
//! was shortened. The invalid bytes are kept in files named `damaged-*`.
//!
//! The range may have had transaction markers. So the pieces share the entries of the segment's transaction index, and
//! each later piece gets a producer snapshot without the transactions that have ended in the range.

use std::io;
use std::ops::Range;

use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::BatchHeader;
use chronik_types::{Now, Offset};

use crate::log::Writer;
use crate::recovery::rebuild_producers;
use crate::scan::BatchWalker;
use crate::scrub::{Corruption, SegmentSnapshot};
use crate::segment::Segment;
use crate::{AbortedTransaction, Log, LogError, names};

/// Consecutive valid batches.
struct Piece {
    base_offset: i64,
    bytes: Range<u64>,
}

/// The aborted transactions that overlap a segment. Each part is `None` if its index is damaged.
struct Aborts {
    /// The entries of its own index.
    own: Option<Vec<AbortedTransaction>>,
    /// Those whose markers follow it.
    later: Option<Vec<AbortedTransaction>>,
}

/// The outcome of a split.
enum Split {
    Done,
    /// The log has changed since the corruption was found.
    Outdated,
    /// Only leader epochs differ from the log's. The records are intact, so they stay.
    WrongEpoch,
}

struct DamagedSegment<'a> {
    file: &'a dyn DiskFile,
    snapshot: &'a SegmentSnapshot,
    is_compacted: bool,
    has_wrong_epoch: bool,
}

impl DamagedSegment<'_> {
    /// All valid batches. The first piece begins the segment, and may be empty.
    fn pieces(&mut self) -> io::Result<Vec<Piece>> {
        let (mut pieces, snapshot) = (Vec::new(), self.snapshot);
        let mut next_offset = snapshot.base_offset;
        let mut next = Some((next_offset, 0));
        while let Some((base_offset, start)) = next {
            let mut walker = BatchWalker::batches(self.file, start, snapshot.size_bytes);
            let (end, last_invalid) = self.walk_piece(&mut walker, &mut next_offset)?;
            if start < end || pieces.is_empty() {
                pieces.push(Piece { base_offset, bytes: start..end });
            }
            // The range had at least one offset.
            next_offset = next_offset.saturating_add(1);
            let follows = |it: &BatchHeader| snapshot.has_offsets(it, next_offset);
            let found = walker.search_after(last_invalid, follows)?;
            next = found.map(|it| (it.header.base_offset.get(), it.position));
        }
        Ok(pieces)
    }

    /// Advances `next_offset` over consecutive valid batches. Returns their end position, and the position of the last
    /// batch that is known to be invalid.
    fn walk_piece(&mut self, walker: &mut BatchWalker<'_>, next_offset: &mut i64) -> io::Result<(u64, u64)> {
        let snapshot = self.snapshot;
        // The position of the previous batch and the offsets skipped before it, if there are any.
        let mut after_gap: Option<(u64, Range<i64>)> = None;
        while let Some(found) = walker.next_valid(|it| snapshot.has_offsets(it, snapshot.base_offset))? {
            let base_offset = found.header.base_offset.get();
            if base_offset < *next_offset {
                // No checksum covers a base offset, so either of two overlapping batches may have the wrong one.
                let Some((previous, skipped)) = after_gap else {
                    return Ok((found.position, found.position));
                };
                let is_valid =
                    !self.is_compacted && base_offset == *next_offset - (skipped.end - skipped.start);
                *next_offset = skipped.start;
                return Ok((previous, if is_valid { previous } else { found.position }));
            }
            self.has_wrong_epoch |= snapshot.mismatch(&found.header, None).is_some();
            after_gap = (*next_offset < base_offset).then_some((found.position, *next_offset..base_offset));
            *next_offset = found.last_offset().saturating_add(1);
        }
        Ok((walker.position(), walker.position()))
    }
}

impl Log {
    /// Gives up the repair of a segment. Its invalid batches become gaps. If they cannot be removed, it gets a hole at
    /// its start, so that it is still fetched again if another replica leads. Returns false if corrupt records may remain.
    pub(crate) fn distrust(&self, now: Now, damage: &Corruption) -> bool {
        match self.split_segment(damage) {
            Ok(Split::Done) => self.check_files(now),
            Ok(Split::Outdated) => false,
            Ok(Split::WrongEpoch) => {
                self.add_hole_before(damage);
                true
            }
            Err(error) => {
                tracing::error!(
                    "Cannot remove the corrupt records of {} at offset {}; will retry: {error}. The rest of their \
                     segment is not served meanwhile",
                    self.partition,
                    damage.offset,
                );
                self.add_hole_before(damage);
                false
            }
        }
    }

    fn add_hole_before(&self, damage: &Corruption) {
        let _segments_lock = self.segments_lock.lock();
        if self.check_usable().is_err() || !self.is_unchanged(&damage.location) {
            return;
        }
        let hole = damage.location.segment.max(self.log_start_offset().get());
        let mut holes = self.holes.lock();
        let Err(at) = holes.binary_search(&hole) else { return };
        holes.insert(at, hole);
        // Without the file, the next process finds the corruption again.
        if let Err(error) = self.write_hole_file(&holes) {
            tracing::debug!(partition = %self.partition, %error, "cannot update the hole file");
        }
        drop(holes);
        self.await_repair();
        self.notify_change();
    }

    fn split_segment(&self, damage: &Corruption) -> Result<Split, LogError> {
        let _segments_lock = self.segments_lock.lock();
        self.check_usable()?;
        let (location, path) = (damage.location, self.file_path(damage.location.segment, names::LOG));
        let snapshot = || {
            let snapshot = self.segment_snapshot_at(location.segment);
            snapshot.filter(|it| it.base_offset == location.segment && self.is_unchanged(&location))
        };
        let failed = |source| LogError::io("split", &path, source);
        let Some(before) = snapshot() else { return Ok(Split::Outdated) };
        let file = self.open_complete(location.segment, OpenMode::ReadWrite).map_err(failed)?;
        let is_compacted = self.config().cleanup_policy.compact;
        let scan = |snapshot: &SegmentSnapshot| {
            let mut segment = DamagedSegment { file: &*file, snapshot, is_compacted, has_wrong_epoch: false };
            segment.pieces().map(|pieces| (pieces, segment.has_wrong_epoch)).map_err(failed)
        };
        let (mut pieces, has_wrong_epoch) = scan(&before)?;
        let valid_bytes = pieces.first().map_or(0, |first| first.bytes.end);
        if valid_bytes == before.size_bytes {
            return Ok(if has_wrong_epoch { Split::WrongEpoch } else { Split::Outdated });
        }
        if self
            .dir
            .disk
            .space(&self.dir.path)
            .is_ok_and(|it| it.usable_bytes < before.size_bytes - valid_bytes)
        {
            return Err(failed(io::ErrorKind::StorageFull.into()));
        }
        let _sync_lock = self.sync_lock.lock();
        let mut writer = self.writer.lock();
        let Some(snapshot) = snapshot() else { return Ok(Split::Outdated) };
        if snapshot.size_bytes != before.size_bytes {
            pieces = scan(&snapshot)?.0;
        }
        let Some((first, later)) = pieces.split_first() else { return Ok(Split::Outdated) };
        let aborts = self.aborts_of(location.segment)?;
        let path_of = |piece: &Piece| self.file_path(piece.base_offset, names::LOG);
        let temporary = |piece: &Piece| names::with_suffix(&path_of(piece), names::TMP);
        let ends = later.iter().map(|it| it.bytes.start).chain([snapshot.size_bytes]);
        for invalid in pieces.iter().zip(ends).map(|(it, end)| it.bytes.end..end).filter(|it| !it.is_empty())
        {
            let kept = self.path().join(format!("damaged-{}-{}", location.segment, invalid.start));
            self.copy_range(Some(&*file), invalid, &kept)?;
            tracing::warn!(path = %kept.display(), "kept the corrupt bytes of a segment; this file may be deleted");
        }
        self.sync_partition_dir()?;
        let copied =
            later.iter().try_for_each(|it| self.copy_range(Some(&*file), it.bytes.clone(), &temporary(it)));
        if let Err(error) = copied {
            for piece in later {
                drop(self.dir.disk.remove_file(&temporary(piece)));
            }
            return Err(error);
        }
        // In this order, a crash leaves no segments that overlap.
        file.truncate(first.bytes.end)
            .and_then(|()| later.iter().try_for_each(|it| self.dir.disk.rename(&temporary(it), &path_of(it))))
            .map_err(|source| self.dir.change_failed("split", &path, source))?;
        file.sync_data().map_err(|source| self.dir.sync_failed(&path, source))?;
        writer.active_file.take_if(|_| {
            self.view.lock().segments.last().is_some_and(|it| it.base_offset == location.segment)
        });
        self.publish_pieces(&mut writer, location.segment, &pieces, &aborts)
            .inspect_err(|error| self.dir.take_offline(error))?;
        Ok(Split::Done)
    }

    fn aborts_of(&self, base_offset: i64) -> Result<Aborts, LogError> {
        let (segment, file_generation) = {
            let view = self.view.lock();
            (view.segments.iter().rfind(|it| it.base_offset == base_offset).cloned(), view.file_generation)
        };
        let segment = segment.ok_or(LogError::Closed)?;
        let end = Offset(segment.next_offset);
        Ok(Aborts {
            own: self.read_aborts(&segment)?,
            later: self.aborted_between(file_generation, end, end).ok(),
        })
    }

    /// Writes the producer snapshot for a piece that follows a gap. Otherwise a replay across the gap would give a
    /// transaction that has ended there the outcome of its producer's next one.
    fn snapshot_after_gap(
        &self,
        writer: &mut Writer,
        before: &[Segment],
        offset: i64,
        aborts: &Aborts,
    ) -> Result<(), LogError> {
        let (Some(own), Some(later)) = (&aborts.own, &aborts.later) else { return Ok(()) };
        // An earlier segment may be corrupt too.
        let Ok((mut producers, _)) =
            rebuild_producers(&self.dir, &self.partition, before, &writer.snapshots, offset)
        else {
            return Ok(());
        };
        let spans_gap =
            |it: &&AbortedTransaction| (it.first_offset.get()..=it.marker_offset.get()).contains(&offset);
        let aborted: Vec<_> = own.iter().chain(later).filter(spans_gap).collect();
        // One that is committed after the gap may end here, because it needs no index entry.
        producers.correct_open_transactions(|producer_id, first_offset| {
            let aborted_since = aborted.iter().find(|it| it.producer_id.get() == producer_id);
            let since =
                aborted_since.map(|it| it.first_offset.get()).or(writer.producers.open_since(producer_id));
            since.filter(|since| *since <= first_offset)
        });
        let path = self.file_path(offset, names::SNAPSHOT);
        let written = self.dir.disk.replace_file(&path, &producers.to_snapshot());
        written.map_err(|source| self.dir.write_failed("write", &path, source))?;
        writer.snapshots.insert(offset);
        Ok(())
    }

    /// Replaces a segment with its pieces. Each includes the corrupt range after it, so that its file counts as shortened.
    fn publish_pieces(
        &self,
        writer: &mut Writer,
        base_offset: i64,
        pieces: &[Piece],
        aborts: &Aborts,
    ) -> Result<(), LogError> {
        let mut segments = self.view.lock().segments.clone();
        let later = segments.split_off(segments.partition_point(|it| it.base_offset <= base_offset));
        let whole = segments.pop().ok_or(LogError::Closed)?;
        let ends = pieces.iter().skip(1).map(|it| it.base_offset).chain([i64::MAX]);
        for (Piece { base_offset, bytes }, end_offset) in pieces.iter().zip(ends) {
            if whole.base_offset < *base_offset {
                self.snapshot_after_gap(writer, &segments, *base_offset, aborts)?;
            }
            let is_in_piece =
                |it: &AbortedTransaction| (*base_offset..end_offset).contains(&it.marker_offset.get());
            let own = aborts.own.as_ref().map(|own| own.iter().copied().filter(is_in_piece).collect());
            let piece = Segment { base_offset: *base_offset, ..whole.clone() };
            let mut found = self.rescan(writer, &segments, &piece, bytes.end - bytes.start, own)?;
            self.store_segment(&mut found)?;
            segments.push(found);
        }
        let (mut next_offset, mut end) = (whole.next_offset, whole.size_bytes);
        for (segment, piece) in segments.iter_mut().rev().zip(pieces.iter().rev()) {
            (segment.next_offset, segment.size_bytes) = (next_offset, end - piece.bytes.start);
            (next_offset, end) = (piece.base_offset, piece.bytes.start);
        }
        segments.extend(later);
        self.publish_segments(segments, self.holes());
        Ok(())
    }
}
