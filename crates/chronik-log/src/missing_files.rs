//! Finds the files of an open log that another program has deleted or changed, and restores what it can (ADR 75).
//!
//! | File | Outcome |
//! |---|---|
//! | A deleted or replaced segment that is still open | copied back from its descriptor |
//! | Any other deleted or shortened segment | the lost records become a [gap](Log::gaps) |
//! | Any other closed segment that has grown | scanned again, because it may be a copy from before its compaction |
//! | A segment with a corrupt range that was not repaired | [split] there; the lost records become a gap |
//! | An index | rebuilt from its segment |
//! | The directory, the topic id, the leader epochs or the `hole` file | written again from memory |
//! | A producer snapshot | forgotten; an earlier one and the segments replace it |
//!
//! An index, a topic id or leader epochs with the wrong contents count as deleted.

mod split;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::BATCH_HEADER_BYTES;
use chronik_types::{Now, Offset, TopicId};

use crate::epoch_cache::EpochCache;
use crate::file_cache::{FileKey, FileKind};
use crate::index::{Index, IndexEntry, encode_all};
use crate::log::Writer;
use crate::recovery::{read_marker, rebuild_producers};
use crate::scan::{BatchWalker, FAILED_READS_MIN, ScanError};
use crate::segment::Segment;
use crate::{AbortedTransaction, Log, LogError, names, partition_metadata};

/// The offset of a report to the scrubber that asks for [`Log::verify_files`].
pub(crate) const FILES_SUSPECTED: i64 = -1;

/// How often a log that is being written checks that its active segment exists, in milliseconds. Appends to a deleted
/// file succeed.
const ACTIVE_FILE_CHECK_MS: u64 = 5_000;

/// The size of one read and write when a segment is copied back.
const COPY_BYTES: u64 = 1 << 20;

/// Where an append began.
#[derive(Clone, Copy)]
pub(crate) struct WritePosition {
    /// The segment's base offset.
    pub(crate) base_offset: i64,
    pub(crate) position: u64,
    pub(crate) offset: Offset,
}

/// The sizes of the files in a partition's directory, by name.
struct Listing(BTreeMap<String, u64>);

/// Whether a file of this length can be the segment's. Only the active one grows before its size is published.
fn fits(segment: &Segment, is_active: bool, len_bytes: u64) -> bool {
    segment.size_bytes == len_bytes || is_active && segment.size_bytes < len_bytes
}

/// Whether the file has only zeros in the place of a header.
fn is_zeroed(file: &dyn DiskFile, position: u64) -> bool {
    let mut header = [1; BATCH_HEADER_BYTES];
    file.read_at(&mut header, position).is_ok() && header == [0; BATCH_HEADER_BYTES]
}

impl Listing {
    fn len_of(&self, base_offset: i64, extension: &str) -> Option<u64> {
        self.0.get(&names::file(base_offset, extension)).copied()
    }

    fn has_index<E: IndexEntry>(&self, base_offset: i64, extension: &str, index: &Index<E>) -> bool {
        u64::from(index.on_disk_count()) * E::BYTES as u64 <= self.len_of(base_offset, extension).unwrap_or(0)
    }

    fn has_records_of(&self, segment: &Segment, is_active: bool) -> bool {
        self.len_of(segment.base_offset, names::LOG).is_some_and(|len| fits(segment, is_active, len))
    }

    fn has_files_of(&self, segment: &Segment, is_active: bool) -> bool {
        let base_offset = segment.base_offset;
        self.has_records_of(segment, is_active)
            && self.has_index(base_offset, names::INDEX, &segment.offset_index)
            && self.has_index(base_offset, names::TIME_INDEX, &segment.time_index)
            && self.has_index(base_offset, names::TXN_INDEX, &segment.txn_index)
    }
}

impl Log {
    /// Has the scrubber check the log's files soon.
    pub fn report_missing_file(&self) {
        self.dir.shared.suspect(&self.partition, FILES_SUSPECTED);
    }

    /// Checks that the open active segment has not been deleted, replaced or shortened. Does nothing if it has checked
    /// recently.
    pub(crate) fn check_active_file(&self, now: Now) {
        let mut writer = self.writer.lock();
        if writer.active_file.is_none() || now.monotonic < writer.next_file_check {
            return;
        }
        writer.next_file_check = now.monotonic.plus_ms(ACTIVE_FILE_CHECK_MS);
        let earlier =
            writer.recent_writes.as_mut().map(|(earlier, latest)| std::mem::replace(earlier, *latest));
        drop(writer);
        let Some(active) = self.view.lock().segments.last().map(|segment| segment.base_offset) else {
            return;
        };
        let file = match self.open_complete(active, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.check_files(now);
                return;
            }
            opened => opened,
        };
        // An append gives a shortened file its length back, with zeros in the place of the earlier writes.
        let Some(WritePosition { base_offset, position, offset }) = earlier else { return };
        let file = if base_offset == active { file } else { self.open_complete(base_offset, OpenMode::Read) };
        if file.is_ok_and(|file| is_zeroed(&*file, position)) {
            self.report_suspected_corruption(offset);
        }
    }

    /// Opens a segment by its name. A file that is shorter than the segment counts as not found.
    pub(crate) fn open_complete(&self, base_offset: i64, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let size_bytes = self
            .view
            .lock()
            .segments
            .iter()
            .rfind(|it| it.base_offset == base_offset)
            .map(|it| it.size_bytes);
        let file = self.dir.open(&self.file_path(base_offset, names::LOG), mode)?;
        if Some(file.len_bytes()?) < size_bytes { Err(io::ErrorKind::NotFound.into()) } else { Ok(file) }
    }

    /// Fails if the active segment is open but deleted or replaced, so that it is not closed before it is copied back.
    pub(crate) fn check_not_deleted(&self, writer: &Writer, base_offset: i64) -> Result<(), LogError> {
        if writer.active_file.is_some()
            && let Err(error) = self.open_complete(base_offset, OpenMode::Read)
            && error.kind() == io::ErrorKind::NotFound
        {
            return Err(self.dir.write_failed("close", &self.file_path(base_offset, names::LOG), error));
        }
        Ok(())
    }

    /// Fails if the file from which a closed segment is read has another size than the segment.
    pub(crate) fn check_not_replaced(&self, base_offset: i64) -> Result<(), LogError> {
        let view = self.view.lock();
        let closed = view.segments.iter().rev().skip(1).find(|it| it.base_offset == base_offset);
        let Some(size_bytes) = closed.map(|it| it.size_bytes) else { return Ok(()) };
        let file_generation = view.file_generation;
        drop(view);
        let file = self.open_file(file_generation, base_offset, FileKind::Log);
        if file.and_then(|file| file.len_bytes()).is_ok_and(|len| len != size_bytes) {
            self.report_missing_file();
            let error = io::Error::other("another program has replaced the segment");
            return Err(self.read_failed(base_offset, error.into()));
        }
        Ok(())
    }

    /// Compares the names and sizes of the files with the log's state, and handles the differences. Returns whether it
    /// has changed anything.
    pub(crate) fn check_files(&self, now: Now) -> bool {
        self.try_to_restore_files(now, None)
    }

    /// Like [`check_files`](Self::check_files), but also reads the topic id, the leader epochs, and the indexes of the
    /// segments that end at or after `from`.
    pub(crate) fn verify_files(&self, now: Now, from: Offset) {
        self.try_to_restore_files(now, Some(from));
    }

    fn try_to_restore_files(&self, now: Now, verify_from: Option<Offset>) -> bool {
        self.restore_files(now, verify_from).unwrap_or_else(|error| {
            if self.check_usable().is_ok() {
                tracing::warn!(partition = %self.partition, %error, "cannot check or restore the log's files");
            }
            false
        })
    }

    fn restore_files(&self, now: Now, verify_from: Option<Offset>) -> Result<bool, LogError> {
        // Concurrent changes can only cause a false alarm here, so appends need not wait.
        if !self.is_created() {
            return Ok(false);
        }
        let Some(verified) = self.list_if_incomplete(verify_from, None)? else { return Ok(false) };
        let _segments_lock = self.segments_lock.lock();
        let _sync_lock = self.sync_lock.lock();
        let mut writer = self.writer.lock();
        self.check_usable()?;
        // Nothing may be written in the place of a log directory that was removed or unmounted.
        let listing = self.list_if_incomplete(verify_from, Some(&verified))?;
        let Some(mut listing) = listing.filter(|_| self.dir.is_in_place()) else { return Ok(false) };
        writer.snapshots.retain(|offset| listing.len_of(*offset, names::SNAPSHOT).is_some());
        self.restore_small_files(&mut writer, &listing)?;
        let (segments, file_generation) = {
            let view = self.view.lock();
            (view.segments.clone(), view.file_generation)
        };
        let (mut kept, mut holes) = (Vec::<Segment>::new(), self.holes());
        let (mut rescanned, mut emptied, mut dirty_from) = (Vec::new(), Vec::new(), None);
        for segment in &segments {
            let base_offset = segment.base_offset;
            let is_active = segments.last().is_some_and(|last| last.base_offset == base_offset);
            if !listing.has_records_of(segment, is_active) {
                let active = writer.active_file.as_ref().filter(|_| is_active).map(|it| Arc::clone(&it.file));
                let key = FileKey { log: file_generation, base_offset, kind: FileKind::Log };
                let open = active.or_else(|| self.dir.shared.files.peek(key));
                let open =
                    open.filter(|file| file.len_bytes().is_ok_and(|len| fits(segment, is_active, len)));
                if self.copy_back(segment, open.as_deref())? {
                    listing.0.insert(names::file(base_offset, names::LOG), segment.size_bytes);
                    writer.active_file.take_if(|_| is_active);
                }
            }
            if listing.has_files_of(segment, is_active) {
                kept.push(segment.clone());
                continue;
            }
            let len_bytes = listing.len_of(base_offset, names::LOG).unwrap_or(0);
            let (found, is_short) = if !is_active && segment.size_bytes < len_bytes {
                let found = self.rescan(&writer, &kept, segment, len_bytes, None)?;
                // The copy may have superseded records, and may be only one of the segments that were merged.
                dirty_from.get_or_insert(base_offset);
                let is_short = found.next_offset < segment.next_offset;
                (found, is_short)
            } else {
                let len_bytes = len_bytes.min(segment.size_bytes);
                let found = self.rescan(&writer, &kept, segment, len_bytes, self.read_aborts(segment)?)?;
                let is_short = found.size_bytes < segment.size_bytes;
                (found, is_short)
            };
            if is_short && self.log_start_offset().get() < segment.next_offset {
                tracing::error!(
                    "{} has lost offsets {} to {}, because {} was deleted, shortened or overwritten",
                    self.partition,
                    found.next_offset,
                    segment.next_offset - 1,
                    self.file_path(base_offset, names::LOG).display(),
                );
                holes.push(found.next_offset.max(self.log_start_offset().get()));
            }
            if found.size_bytes == 0 && is_short {
                emptied.push(base_offset);
                if let Some(previous) = kept.last_mut() {
                    self.add_aborts(previous, found.txn_index.unwritten())?;
                }
            } else {
                rescanned.push(base_offset);
                kept.push(found);
            }
        }
        holes.sort_unstable();
        holes.dedup();
        self.write_hole_file(&holes)?;
        let end_offset = self.log_end_offset().get();
        let size_of_last = |segments: &[Segment]| segments.last().map(|it| (it.base_offset, it.size_bytes));
        if size_of_last(&kept) != size_of_last(&segments) {
            // No offset is assigned twice, and only the new segment's file shows where the log ends.
            self.take_snapshot(&mut writer, end_offset)?;
            let path = self.file_path(end_offset, names::LOG);
            self.dir
                .open(&path, OpenMode::Create)
                .map_err(|source| self.dir.write_failed("create", &path, source))?;
            self.sync_partition_dir()?;
            writer.active_file = None;
            kept.push(Segment::new(end_offset, now.wall.get()));
        }
        for segment in kept.iter_mut().filter(|segment| rescanned.contains(&segment.base_offset)) {
            self.store_segment(segment)?;
        }
        self.publish_segments(kept, holes);
        self.mark_lost(&mut writer, &self.gaps());
        if dirty_from.is_some_and(|offset| Some(Offset(offset)) < self.cleaned_up_to()) {
            self.set_cleaned_up_to(dirty_from);
        }
        for base_offset in emptied {
            self.retire_segment(&mut writer, base_offset, names::REPLACED, now.monotonic)?;
        }
        Ok(true)
    }

    /// Lists the partition's directory. Returns `None` if it has all files that the log needs. Indexes that are in
    /// `verified` are not read again.
    fn list_if_incomplete(
        &self,
        verify_from: Option<Offset>,
        verified: Option<&Listing>,
    ) -> Result<Option<Listing>, LogError> {
        // Files only grow, so the segments are read first.
        let (segments, path) = (self.view.lock().segments.clone(), self.path());
        let entries = match self.dir.disk.read_dir(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(|source| LogError::io("list", &path, source))?,
        };
        let mut listing = Listing(entries.into_iter().map(|entry| (entry.name, entry.len_bytes)).collect());
        if let Some(from) = verify_from {
            let is_suspect = |segment: &&Segment| {
                from.get() <= segment.next_offset
                    && verified.is_none_or(|it| !it.has_files_of(segment, false))
            };
            self.omit_damaged(&mut listing, segments.iter().filter(is_suspect));
        }
        let has_records = segments.iter().any(|segment| 0 < segment.size_bytes);
        let is_complete = segments.iter().rev().enumerate().all(|(at, it)| listing.has_files_of(it, at == 0))
            && (listing.0.contains_key(names::PARTITION_METADATA) || self.topic_id() == TopicId::ZERO)
            && (listing.0.contains_key(names::LEADER_EPOCH_CHECKPOINT)
                || !has_records
                || self.last_record_epoch().is_none());
        Ok((!is_complete).then_some(listing))
    }

    /// Removes the files with the wrong contents from `listing`. A file that cannot be read stays.
    fn omit_damaged<'a>(&self, listing: &mut Listing, segments: impl Iterator<Item = &'a Segment>) {
        for segment in segments {
            let base_offset = segment.base_offset;
            self.omit_damaged_index(listing, base_offset, names::INDEX, &segment.offset_index);
            self.omit_damaged_index(listing, base_offset, names::TIME_INDEX, &segment.time_index);
            self.omit_damaged_index(listing, base_offset, names::TXN_INDEX, &segment.txn_index);
        }
        let mut omit_unless = |name: &str, is_intact: &dyn Fn(&[u8]) -> bool| {
            let is_damaged =
                |_| self.dir.disk.read_file(&self.path().join(name)).is_ok_and(|it| !is_intact(&it));
            if (0..FAILED_READS_MIN).all(is_damaged) {
                listing.0.remove(name);
            }
        };
        omit_unless(names::PARTITION_METADATA, &|it| partition_metadata::parse(it) == Some(self.topic_id()));
        // The file is not rewritten for epochs without records, or for every new log start offset.
        let with_records = |mut epochs: EpochCache| {
            epochs.truncate_from_start(self.log_start_offset().get());
            epochs.truncate_from_end(self.log_end_offset().get());
            epochs
        };
        let epochs = self.view.lock().epochs.clone();
        let expected = Some(with_records(epochs));
        omit_unless(names::LEADER_EPOCH_CHECKPOINT, &|it| {
            std::str::from_utf8(it).ok().and_then(EpochCache::from_file).map(with_records) == expected
        });
    }

    fn omit_damaged_index<E: IndexEntry + PartialEq>(
        &self,
        listing: &mut Listing,
        base_offset: i64,
        extension: &str,
        index: &Index<E>,
    ) {
        let open = || self.dir.open(&self.file_path(base_offset, extension), OpenMode::Read);
        if 0 < index.on_disk_count() && open().and_then(|file| index.is_stored_in(&*file)).is_ok_and(|it| !it)
        {
            listing.0.remove(&names::file(base_offset, extension));
        }
    }

    fn restore_small_files(&self, writer: &mut Writer, listing: &Listing) -> Result<(), LogError> {
        let (disk, path) = (&self.dir.disk, self.path());
        tracing::warn!(path = %path.display(), "files of the log are missing, truncated or corrupt; restoring them");
        if !listing.0.contains_key(names::PARTITION_METADATA) {
            let contents =
                Some(self.topic_id()).filter(|id| *id != TopicId::ZERO).map(partition_metadata::format);
            let write = |contents: String| {
                disk.replace_file(&path.join(names::PARTITION_METADATA), contents.as_bytes())
            };
            disk.create_dir_all(&path)
                .and_then(|()| contents.map_or(Ok(()), write))
                .and_then(|()| disk.sync_dir(&self.dir.path))
                .map_err(|source| self.dir.write_failed("restore", &path, source))?;
        }
        writer.epochs_unwritten |= !listing.0.contains_key(names::LEADER_EPOCH_CHECKPOINT);
        self.write_deferred_epochs(writer)
    }

    /// Writes a deleted segment again from its open file. Returns false if that is not possible.
    fn copy_back(&self, segment: &Segment, open: Option<&dyn DiskFile>) -> Result<bool, LogError> {
        if open.is_none() && 0 < segment.size_bytes {
            return Ok(false);
        }
        let path = self.file_path(segment.base_offset, names::LOG);
        let temporary = names::with_suffix(&path, names::TMP);
        let copied = self.copy_range(open, 0..segment.size_bytes, &temporary).and_then(|()| {
            self.dir
                .disk
                .rename(&temporary, &path)
                .map_err(|source| LogError::io("rename", &temporary, source))
        });
        if let Err(error) = copied {
            tracing::warn!(path = %path.display(), %error, "cannot restore the deleted segment");
            drop(self.dir.disk.remove_file(&temporary));
            return self.check_usable().map(|()| false);
        }
        self.sync_partition_dir()?;
        tracing::warn!(path = %path.display(), "restored the deleted segment from its open file");
        Ok(true)
    }

    /// Copies a range of bytes to a new file, and syncs it. Without a source, the file is empty.
    fn copy_range(
        &self,
        source: Option<&dyn DiskFile>,
        range: Range<u64>,
        to: &Path,
    ) -> Result<(), LogError> {
        let write = || {
            let (file, mut position) = (self.dir.open(to, OpenMode::Create)?, range.start);
            while let Some(source) = source.filter(|_| position < range.end) {
                let len_bytes = COPY_BYTES.min(range.end - position);
                let mut bytes = vec![0; usize::try_from(len_bytes).map_err(io::Error::other)?];
                if source.read_at(&mut bytes, position)? < bytes.len() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                file.write_all_at(&bytes, position - range.start)?;
                position += len_bytes;
            }
            file.truncate(position - range.start).map(|()| file)
        };
        let file = write().map_err(|source| LogError::io("copy a segment to", to, source))?;
        file.sync_data().map_err(|source| self.dir.sync_failed(to, source))
    }

    /// Returns the part of `segment` that the first `len_bytes` of its file hold, with indexes that are not written yet.
    /// Without `aborts`, the transaction index is derived from the markers.
    fn rescan(
        &self,
        writer: &Writer,
        before: &[Segment],
        segment: &Segment,
        len_bytes: u64,
        aborts: Option<Vec<AbortedTransaction>>,
    ) -> Result<Segment, LogError> {
        let base_offset = segment.base_offset;
        // A longer file is another one, so its batches must match the segment's offsets and epochs.
        let expected =
            (segment.size_bytes < len_bytes).then(|| self.segment_snapshot_at(base_offset)).flatten();
        let mut found = Segment::new(base_offset, segment.created_ms);
        found.last_append_ms = segment.last_append_ms;
        let has_aborts = aborts.is_some();
        found.txn_index = Index::of_unwritten(aborts.unwrap_or_default());
        if len_bytes == 0 {
            return Ok(found);
        }
        let mut producers = if has_aborts {
            None
        } else {
            Some(rebuild_producers(&self.dir, &self.partition, before, &writer.snapshots, base_offset)?.0)
        };
        let mut scan = || -> Result<(), ScanError> {
            let file = self.dir.open(&self.file_path(base_offset, names::LOG), OpenMode::Read)?;
            let mut walker = BatchWalker::headers(&*file, 0, len_bytes).within(segment.offsets());
            while let Some(mut batch) = walker.next_header()? {
                if expected
                    .as_ref()
                    .is_some_and(|it| it.mismatch(&batch.header, Some(found.next_offset)).is_some())
                {
                    break;
                }
                if let Some(producers) = &mut producers {
                    let marker = read_marker(&*file, &mut batch)?;
                    let applied = producers.replay(&batch.header, marker);
                    if let Some(aborted) = applied.and_then(|applied| applied.ended?.aborted) {
                        found.txn_index.push(aborted);
                    }
                }
                found.add(batch.summary(), self.config().index_interval_bytes);
            }
            Ok(())
        };
        match scan() {
            Err(ScanError::Batch { .. }) if len_bytes != segment.size_bytes => {}
            scanned => scanned.map_err(|error| self.read_failed(base_offset, error))?,
        }
        found.add_time_entry();
        Ok(found)
    }

    /// Gives the segment before a gap the aborted transactions whose markers were in the gap.
    fn add_aborts(&self, segment: &mut Segment, aborts: &[AbortedTransaction]) -> Result<(), LogError> {
        if aborts.is_empty() {
            return Ok(());
        }
        let changed = || LogError::FileDeleted(self.file_path(segment.base_offset, names::TXN_INDEX));
        let mut entries = self.read_aborts(segment)?.ok_or_else(changed)?;
        entries.extend(aborts);
        segment.txn_index = Index::of_unwritten(entries);
        self.store_index(segment.base_offset, names::TXN_INDEX, &mut segment.txn_index)
    }

    /// Removes a partial batch from the end of a rescanned segment, and writes its indexes.
    fn store_segment(&self, segment: &mut Segment) -> Result<(), LogError> {
        let base_offset = segment.base_offset;
        let path = self.file_path(base_offset, names::LOG);
        let truncated = self.dir.open(&path, OpenMode::Create).and_then(|it| it.truncate(segment.size_bytes));
        truncated.map_err(|source| self.dir.write_failed("truncate", &path, source))?;
        self.store_index(base_offset, names::INDEX, &mut segment.offset_index)?;
        self.store_index(base_offset, names::TIME_INDEX, &mut segment.time_index)?;
        if segment.txn_index.len() == 0 {
            let path = self.file_path(base_offset, names::TXN_INDEX);
            let removed = self.dir.disk.remove_file_if_exists(&path);
            return removed.map_err(|source| self.dir.write_failed("remove", &path, source));
        }
        self.store_index(base_offset, names::TXN_INDEX, &mut segment.txn_index)
    }

    fn store_index<E: IndexEntry>(
        &self,
        base_offset: i64,
        extension: &str,
        index: &mut Index<E>,
    ) -> Result<(), LogError> {
        if 0 < index.on_disk_count() {
            // It was stored after the rescan.
            return Ok(());
        }
        let path = self.file_path(base_offset, extension);
        let written = self.dir.disk.replace_file(&path, &encode_all(index.unwritten()));
        written.map_err(|source| self.dir.write_failed("write", &path, source))?;
        index.mark_written(index.unwritten().len());
        Ok(())
    }

    /// Publishes the remaining segments and the holes.
    fn publish_segments(&self, segments: Vec<Segment>, holes: Vec<i64>) {
        let mut view = self.view.lock();
        self.size_bytes.store(segments.iter().map(|it| it.size_bytes).sum(), Ordering::Relaxed);
        view.segments = segments;
        // Stops a compaction or a move that has listed the former files.
        view.truncation_count += 1;
        self.invalidate_cached_files(&mut view);
        let has_new_hole = holes != self.holes();
        *self.holes.lock() = holes;
        if has_new_hole {
            // It may have batches of the hole, whose transactions the rebuilt indexes do not know.
            view.ring = None;
            self.await_repair();
        }
        drop(view);
        self.mark_changed();
        self.dir.pacing.mark_urgent();
        self.notify_change();
    }
}
