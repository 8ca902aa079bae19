//! Loads records into the page cache before a reader needs them (ADR 87).
//!
//! A read that misses the page cache opens a window in its segment, and each read within the window extends it. The
//! executor loads its pieces concurrently. The window closes if its last piece was cached already, so readers of cached
//! data cause no jobs. Without an executor, nothing is read ahead.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_disk::{DiskFile, FileLayer};
use chronik_types::Offset;
use parking_lot::Mutex;

use super::{Cursor, FileRegion, Target};
use crate::file_cache::FileKey;
use crate::scan::ScanError;
use crate::{Log, SyncClass};

/// The most that one fetch reads ahead for the partitions that it has yet to visit, and for those that it has read.
pub const FETCH_READ_AHEAD_BYTES_MAX: u64 = 64 << 20;
/// The bytes that all queued jobs of a node load. Further jobs are dropped.
pub(crate) const QUEUED_BYTES_MAX: u64 = 2 * FETCH_READ_AHEAD_BYTES_MAX;
/// Each job counts as at least this much, which bounds their number.
const JOB_BYTES_MIN: u64 = 4096;
/// The most that one job loads: the largest request of common cloud disks.
const PIECE_BYTES: u64 = 256 << 10;
/// A window covers this many further reads of the same size, so a client that reads once wastes little.
const WINDOW_READS: u64 = 8;
/// The largest window, unless two reads are larger.
const WINDOW_BYTES_MAX: u64 = 6 << 20;
/// The windows of one log. The least recently used is closed first.
const WINDOWS_MAX: usize = 16;

/// The part of a segment from a reader's position to the end of the data that was requested for it.
struct Window {
    key: FileKey,
    range: Range<u64>,
    /// Each unfinished job holds a reference.
    jobs: Arc<()>,
}

/// The open windows of one log.
#[derive(Default)]
pub(super) struct Windows(Mutex<VecDeque<Window>>);

impl Windows {
    /// Moves a reader's window to `wanted`. Returns the part to load, and the reference for its jobs.
    fn advance(&self, key: FileKey, wanted: Range<u64>, is_cold: bool) -> Option<(Range<u64>, Arc<()>)> {
        let mut windows = self.0.lock();
        let at = windows.iter().position(|window| window.key == key && window.range.contains(&wanted.start));
        let mut window = match at {
            Some(at) => windows.remove(at)?,
            None if is_cold => Window { key, range: wanted.clone(), jobs: Arc::default() },
            None => return None,
        };
        // A miss that no job is about to resolve shows that the window is new, or that its pages were evicted.
        let is_unloaded = is_cold && Arc::strong_count(&window.jobs) == 1;
        let missing = if is_unloaded { wanted.start } else { window.range.end }..wanted.end;
        window.range = wanted.start..wanted.end.max(window.range.end);
        let jobs = Arc::clone(&window.jobs);
        windows.truncate(WINDOWS_MAX - 1);
        windows.push_front(window);
        (!missing.is_empty()).then_some((missing, jobs))
    }

    fn close_if_ending_at(&self, key: FileKey, end: u64) {
        self.0.lock().retain(|window| window.key != key || window.range.end != end);
    }
}

/// A file that records whether a read has missed the page cache. A hit is still one system call.
pub(super) struct ProbedFile {
    pub(super) file: Arc<dyn DiskFile>,
    has_missed: AtomicBool,
}

impl ProbedFile {
    pub(super) fn new(file: Arc<dyn DiskFile>) -> Self {
        Self { file, has_missed: AtomicBool::new(false) }
    }

    pub(super) fn has_missed(&self) -> bool {
        self.has_missed.load(Ordering::Relaxed)
    }
}

impl FileLayer for ProbedFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.file
    }

    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        if self.file.read_cached_at(buffer, offset_bytes)? == buffer.len() {
            return Ok(buffer.len());
        }
        self.has_missed.store(true, Ordering::Relaxed);
        self.file.read_at(buffer, offset_bytes)
    }
}

impl Log {
    /// Starts loading a region and the records after it, if its reader has missed the page cache. The reader's budget
    /// is divided among the `partition_count` partitions that it reads. Never waits.
    pub fn read_ahead_of(self: &Arc<Self>, region: &FileRegion, partition_count: usize) {
        let Some(origin) = region.origin else { return };
        let ahead_bytes = (WINDOW_READS * region.len_bytes)
            .clamp(2 * PIECE_BYTES, WINDOW_BYTES_MAX.max(2 * region.len_bytes))
            .min(FETCH_READ_AHEAD_BYTES_MAX / partition_count.max(1) as u64);
        let region_end = region.position + region.len_bytes;
        let end = ((region_end + ahead_bytes) / PIECE_BYTES * PIECE_BYTES).max(region_end);
        if let Some(next_segment) = self.load(origin.key, region.position..end, region.is_cold) {
            self.read_ahead_from(next_segment, ahead_bytes);
        }
    }

    /// Starts locating `offset` and loading up to `max_bytes` from there, unless the tail ring has it. Returns an
    /// estimate of the bytes that this loads. Never waits.
    pub fn read_ahead_from(self: &Arc<Self>, offset: Offset, max_bytes: u64) -> u64 {
        let offset = offset.get();
        let view = self.view.lock();
        let is_in_file = self.log_start_offset().get() <= offset
            && view.ring.as_ref().is_none_or(|ring| ring.bytes_from(offset).is_none());
        let Some(target) = Target::at(&view, offset).filter(|_| is_in_file) else { return 0 };
        drop(view);
        self.reads.record_load(target.next_offset);
        // The reader gets the same error, and reports it.
        self.queue_job(target.key(), 0, move |log| drop(log.locate_and_load(&target, offset, max_bytes)));
        let count_from = |offset: i64| target.next_offset.abs_diff(offset.max(target.base_offset));
        max_bytes.min(target.size_bytes.saturating_mul(count_from(offset)) / count_from(0).max(1))
    }

    fn locate_and_load(
        self: &Arc<Self>,
        target: &Target,
        offset: i64,
        max_bytes: u64,
    ) -> Result<(), ScanError> {
        let key = target.key();
        let file = self.open_file(key.log, key.base_offset, key.kind)?;
        let mut cursor = Cursor::new(self, target, &*file, None);
        if max_bytes == 0 {
            // A fetch reads the first header even if no batch fits into its response.
            self.find_first(&mut cursor, offset, &*file, target)?;
        } else {
            cursor.skip_to_offset(offset)?;
            self.load(key, cursor.position()..cursor.position().saturating_add(max_bytes), true);
        }
        Ok(())
    }

    /// Moves a reader's window to `wanted`, and queues its new pieces. Returns the offset after the segment if they
    /// reach its end.
    pub(super) fn load(self: &Arc<Self>, key: FileKey, wanted: Range<u64>, is_cold: bool) -> Option<Offset> {
        let (size_bytes, next_offset) = self.segment_end(key)?;
        let (mut missing, jobs) =
            self.reads.windows.advance(key, wanted.start..wanted.end.min(size_bytes), is_cold)?;
        self.reads.record_load(next_offset.get());
        while !missing.is_empty() {
            let (start, jobs) = (missing.start, Arc::clone(&jobs));
            let len_bytes = PIECE_BYTES.min(missing.end - start);
            let job = move |log: &Arc<Self>| {
                log.load_piece(key, start, len_bytes);
                drop(jobs);
            };
            if !self.queue_job(key, len_bytes, job) {
                return None;
            }
            missing.start += len_bytes;
        }
        (missing.end == size_bytes).then_some(next_offset)
    }

    fn load_piece(&self, key: FileKey, position: u64, len_bytes: u64) {
        let Ok(file) = self.open_file(key.log, key.base_offset, key.kind) else { return };
        if usize::try_from(len_bytes).is_ok_and(|len| file.is_cached(position, len)) {
            self.reads.windows.close_if_ending_at(key, position + len_bytes);
        } else {
            file.read_ahead(position, len_bytes);
        }
    }

    /// Queues a job that reads `bytes` of a segment, if that still exists by then. Returns false if it is dropped.
    fn queue_job(
        self: &Arc<Self>,
        key: FileKey,
        bytes: u64,
        job: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> bool {
        let (budget, bytes) = (&self.dir.shared.read_ahead, bytes.max(JOB_BYTES_MIN));
        if !budget.try_take(bytes) {
            return false;
        }
        let log = Arc::clone(self);
        let is_queued = self.execute(SyncClass::ReadAhead, move || {
            if log.check_usable().is_ok() && log.segment_end(key).is_some() {
                job(&log);
            }
            log.dir.shared.read_ahead.release(bytes);
        });
        if !is_queued {
            budget.release(bytes);
        }
        is_queued
    }

    /// The size of a segment and the offset after it, unless it was deleted or replaced.
    fn segment_end(&self, key: FileKey) -> Option<(u64, Offset)> {
        let view = self.view.lock();
        let at = view.segments.binary_search_by_key(&key.base_offset, |segment| segment.base_offset).ok()?;
        let segment = view.segments.get(at).filter(|_| view.file_generation == key.log)?;
        Some((segment.size_bytes, Offset(segment.next_offset)))
    }
}
