//! Turns the erased ranges of a segment into gaps, if no [repair](Log::repair) has filled them.
//!
//! A range is erased if it has zeros in the place of a batch header, or if it has a broken header and is larger than any
//! batch. A few flipped bits never are. The valid batches after the range become a segment of their own, and the first
//! segment ends before it, like one that was shortened. The invalid bytes are kept in files named `damaged-*`.
//!
//! The range may have had transaction markers. So the pieces share the entries of the segment's transaction index, and
//! each later piece gets a producer snapshot without the transactions that have ended in the range.

use std::io;
use std::ops::Range;

use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchHeader};
use chronik_types::{Now, Offset};

use crate::log::Writer;
use crate::recovery::rebuild_producers;
use crate::scan::{BatchWalker, FoundBatch};
use crate::scrub::{Corruption, SegmentSnapshot};
use crate::segment::Segment;
use crate::{AbortedTransaction, Log, LogError, names};

/// The size up to which a range without zeros may be a single batch, whatever `max.message.bytes` is now.
const SINGLE_BATCH_BYTES: usize = 1 << 20;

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

/// Whether the file has only zeros in the place of a header.
pub(super) fn is_zeroed(file: &dyn DiskFile, position: u64) -> bool {
    let mut header = [1; BATCH_HEADER_BYTES];
    file.read_at(&mut header, position).is_ok() && header == [0; BATCH_HEADER_BYTES]
}

struct DamagedSegment<'a> {
    file: &'a dyn DiskFile,
    snapshot: &'a SegmentSnapshot,
}

impl DamagedSegment<'_> {
    fn walk_from(&self, position: u64) -> BatchWalker<'_> {
        BatchWalker::batches(self.file, position, self.snapshot.size_bytes)
    }

    fn has(&self, header: &BatchHeader) -> bool {
        self.snapshot.mismatch(header, None).is_none()
    }

    fn search_after(&self, position: u64) -> io::Result<Option<FoundBatch>> {
        self.walk_from(position).search_after(position, |it| self.has(it))
    }

    fn is_erased_at(&self, start: u64, batch_bytes_max: usize) -> io::Result<bool> {
        // The scrubber blames a valid batch that follows a compaction gap.
        let start =
            self.walk_from(start).next_valid(|it| self.has(it))?.map_or(start, |it| it.end_position());
        let end = self.search_after(start)?.map_or(self.snapshot.size_bytes, |it| it.position);
        let mut headers = BatchWalker::headers(self.file, start, end);
        while let Ok(Some(_)) = headers.next_header() {}
        let broken = headers.position();
        // The zeros may begin within the header.
        let has_zeros =
            [broken, broken + BATCH_HEADER_BYTES as u64].into_iter().any(|at| is_zeroed(self.file, at));
        Ok(broken < end && (has_zeros || (batch_bytes_max as u64) < end - start))
    }

    /// All valid batches. The first piece begins the segment, and may be empty.
    fn pieces(&self) -> io::Result<Vec<Piece>> {
        let (mut pieces, mut next_offset) = (Vec::new(), self.snapshot.base_offset);
        let mut next = Some((next_offset, 0));
        while let Some((base_offset, start)) = next {
            let mut walker = self.walk_from(start);
            while let Some(found) = walker.next_valid(|it| self.has(it))? {
                // A record's value may have passed for a batch.
                if found.header.base_offset.get() < next_offset {
                    return Err(io::Error::other("its remaining batches are out of order"));
                }
                next_offset = found.last_offset().saturating_add(1);
            }
            pieces.push(Piece { base_offset, bytes: start..walker.position() });
            // The range had at least one offset.
            next_offset = next_offset.saturating_add(1);
            next = self.search_after(walker.position())?.map(|it| (it.header.base_offset.get(), it.position));
        }
        Ok(pieces)
    }
}

impl Log {
    /// Makes gaps of a segment's invalid batches if `damage` begins an erased range. Returns whether it has.
    pub(crate) fn remove_erased(&self, now: Now, damage: &Corruption) -> bool {
        let is_split = self.split_segment(damage).unwrap_or_else(|error| {
            tracing::warn!(partition = %self.partition, %error, "cannot remove an erased range; will retry");
            false
        });
        is_split && self.check_files(now)
    }

    fn split_segment(&self, damage: &Corruption) -> Result<bool, LogError> {
        let _segments_lock = self.segments_lock.lock();
        self.check_usable()?;
        let (location, path) = (damage.location, self.file_path(damage.location.segment, names::LOG));
        let snapshot = || {
            let snapshot = self.segment_snapshot_at(location.segment);
            snapshot.filter(|it| it.base_offset == location.segment && self.is_unchanged(&location))
        };
        let failed = |source| LogError::io("split", &path, source);
        let Some(before) = snapshot() else { return Ok(false) };
        let file = self.open_complete(location.segment, OpenMode::ReadWrite).map_err(failed)?;
        let batch_bytes_max = self.config().max_message_bytes.max(SINGLE_BATCH_BYTES);
        let segment = DamagedSegment { file: &*file, snapshot: &before };
        if !segment.is_erased_at(location.position, batch_bytes_max).map_err(failed)? {
            return Ok(false);
        }
        if self
            .dir
            .disk
            .space(&self.dir.path)
            .is_ok_and(|it| it.usable_bytes < before.size_bytes.saturating_sub(location.position))
        {
            return Err(failed(io::ErrorKind::StorageFull.into()));
        }
        let _sync_lock = self.sync_lock.lock();
        let mut writer = self.writer.lock();
        let Some(snapshot) = snapshot() else { return Ok(false) };
        let pieces = DamagedSegment { file: &*file, snapshot: &snapshot }.pieces().map_err(failed)?;
        let Some((first, later)) = pieces.split_first() else { return Ok(false) };
        let aborts = self.aborts_of(location.segment)?;
        let path_of = |piece: &Piece| self.file_path(piece.base_offset, names::LOG);
        let temporary = |piece: &Piece| names::with_suffix(&path_of(piece), names::TMP);
        let ends = later.iter().map(|it| it.bytes.start).chain([snapshot.size_bytes]);
        for invalid in pieces.iter().zip(ends).map(|(it, end)| it.bytes.end..end).filter(|it| !it.is_empty())
        {
            let kept = self.path().join(format!("damaged-{}-{}", location.segment, invalid.start));
            self.copy_range(Some(&*file), invalid, &kept)?;
            tracing::warn!(path = %kept.display(), "kept the unreadable bytes of a segment; this file may be deleted");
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
        Ok(true)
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

    /// Replaces a segment with its pieces. Each includes the erased range after it, so that its file counts as shortened.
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
