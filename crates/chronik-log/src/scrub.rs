//! Scans committed data in the background to find corrupt batches.
//!
//! Without scrubbing, silent corruption is noticed only when a record is read, possibly from the last replica that has
//! it. A [`Scrubber`] periodically reads all logs at a throttled rate, and gives priority to ranges that readers
//! report. It returns each corrupt batch to its caller, which fetches another replica's copy and calls [`Log::repair`].
//! Readers do not get the batch meanwhile. If it stays corrupt, the log [treats it as lost](Log::distrust). The scrubber
//! also has each log [verify its files](Log::verify_files).

mod pace;

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use chronik_config::Settings;
use chronik_protocol::records::BatchHeader;
use chronik_types::{MonotonicMs, Now, Offset, TopicPartition};

use crate::epoch_cache::EpochCache;
use crate::file_cache::FileKind;
use crate::log::View;
use crate::missing_files::FILES_SUSPECTED;
use crate::reader::choose_segment;
use crate::scan::{BatchWalker, FAILED_READS_MIN, ScanError};
use crate::stats::add;
use crate::throttle::Throttle;
use crate::{Log, LogManager};
use pace::Pace;

/// The number of bytes read per step.
const STEP_BYTES: u64 = 512 * 1024;

/// The number of bytes to verify after a reader's report. This is the default fetch size, because clients do not say
/// which batch of a fetch was corrupt.
const REPORTED_RANGE_BYTES: u64 = 1 << 20;

/// The maximum number of ranges queued for rechecks. The next pass finds any further corruption again.
const RECHECKS_MAX: usize = 256;

/// The initial delay before a corrupt batch is rechecked, in milliseconds: long enough to fetch from another replica.
/// It doubles with each attempt.
const RETRY_MS_MIN: u64 = 50;
/// The maximum recheck delay.
const RETRY_MS_MAX: u64 = 30_000;

/// How long a repair may take, in milliseconds, before the corrupt range becomes a gap.
const REPAIR_MS: u64 = 1_000;
/// The same while [another replica has yet to respond](Corruption::await_replicas).
const REPAIR_MS_MAX: u64 = 10_000;

/// The settings of a [`Scrubber`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScrubberOptions {
    /// `log.scrub.max.bytes.per.second`: the maximum read rate. Without one, the rate follows the size of the logs.
    pub max_bytes_per_second: Option<f64>,
    /// `log.scrub.interval.ms`: the time between the starts of two passes over all logs.
    pub interval_ms: u64,
}

impl From<&Settings> for ScrubberOptions {
    fn from(settings: &Settings) -> Self {
        Self {
            max_bytes_per_second: settings.log_scrub_max_bytes_per_second,
            interval_ms: settings.log_scrub_interval_ms,
        }
    }
}

/// A corrupt batch in a log.
#[derive(Clone)]
pub struct Corruption {
    /// The log.
    pub log: Arc<Log>,
    /// The offset after the previous batch. The corrupt batch starts here, or later if compaction has left a gap.
    pub offset: Offset,
    /// A description of the corruption.
    pub reason: String,
    /// How many times this corruption was found before.
    pub attempt: u32,
    /// When it was first found.
    found_at: MonotonicMs,
    requests: Arc<RepairRequests>,
    pub(crate) location: BatchLocation,
}

/// The repair requests sent to other replicas for one corrupt batch.
#[derive(Default)]
struct RepairRequests {
    count: AtomicUsize,
    is_awaited: AtomicBool,
}

impl Corruption {
    /// The number of repair requests so far.
    pub fn request_count(&self) -> usize {
        self.requests.count.load(Ordering::Relaxed)
    }

    /// Counts a repair request to another replica.
    pub fn count_request(&self) {
        self.requests.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Sets whether another replica has yet to respond, which gives the repair more time.
    pub fn await_replicas(&self, is_awaited: bool) {
        self.requests.is_awaited.store(is_awaited, Ordering::Relaxed);
    }

    /// The offset to fetch from another replica. The log start offset may be within the batch.
    pub fn fetch_offset(&self) -> Offset {
        self.offset.max(self.log.log_start_offset())
    }
}

/// The end of a segment, from a corrupt batch on. It is not served while its recheck holds this.
pub(crate) struct CorruptTail {
    pub(crate) location: BatchLocation,
    pub(crate) offsets: Range<Offset>,
}

impl View {
    /// The known corruption that no truncation can have removed.
    pub(crate) fn corrupt_tails(&self) -> impl Iterator<Item = Arc<CorruptTail>> {
        let tails = self.corrupt.iter().filter_map(Weak::upgrade);
        tails.filter(|tail| tail.location.truncation_count == self.truncation_count)
    }
}

/// The location of a batch on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchLocation {
    /// The segment's base offset.
    pub(crate) segment: i64,
    /// The position in the segment file, in bytes.
    pub(crate) position: u64,
    /// Together with `truncation_count`, detects whether the log has changed since.
    pub(crate) file_generation: u64,
    pub(crate) truncation_count: u64,
}

/// The result of one scrubber step.
pub struct ScrubStep {
    /// The time of the next step.
    pub next: MonotonicMs,
    /// The corruption that this step found, if any.
    pub corruption: Option<Corruption>,
}

/// Verifies the logs of a manager, one at a time.
pub struct Scrubber {
    manager: Arc<LogManager>,
    throttle: Throttle,
    pace: Pace,
    /// The earliest time at which the throttle allows another read, even if the scrubber is woken before.
    throttled_until: MonotonicMs,
    /// The position of the regular pass in its current log.
    pass: Option<RangeScan>,
    /// The log that the pass visited last, or `None` before the first.
    last: Option<TopicPartition>,
    next_pass: MonotonicMs,
    /// The ranges that have priority: readers' reports and known corruption.
    rechecks: Vec<Recheck>,
    /// Whether the last step was a recheck. The regular pass gets at least every second step.
    was_recheck: bool,
}

struct Recheck {
    scan: RangeScan,
    /// The corruption last found in this range.
    found: Option<Corruption>,
    /// Keeps readers from that corruption, until the scan has passed it.
    tail: Option<Arc<CorruptTail>>,
    not_before: MonotonicMs,
}

impl Recheck {
    /// Whether the repair of `damage` has had its time.
    fn is_overdue(&self, now: MonotonicMs, damage: &Corruption) -> bool {
        self.found.as_ref().is_some_and(|it| {
            let is_awaited = it.requests.is_awaited.load(Ordering::Relaxed);
            let repair_ms = if is_awaited { REPAIR_MS_MAX } else { REPAIR_MS };
            it.offset == damage.offset && repair_ms <= now.since_ms(it.found_at)
        })
    }
}

/// A range of a log that is being verified.
struct RangeScan {
    log: Arc<Log>,
    next_offset: i64,
    /// `None` for the high watermark: only committed data is the same on all replicas.
    end_offset: Option<i64>,
    /// The remaining number of bytes to read, rounded up to whole batches.
    left_bytes: u64,
    /// The position at which the last step ended. Without an index, a segment is read from its start, which takes many
    /// steps.
    cursor: Option<Cursor>,
}

/// The position of a scan within a segment.
#[derive(Clone, Copy)]
struct Cursor {
    location: BatchLocation,
    current: BatchBoundary,
    after_gap: Option<BatchBoundary>,
}

/// The outcome of one step of a scan.
enum Outcome {
    /// The range has more data.
    Continue,
    /// The range is finished, or cannot be read for now.
    Finished,
    /// A corrupt batch, and the end offset of its segment.
    Corrupt(Corruption, i64),
}

impl Scrubber {
    /// Creates a scrubber. It does nothing until [`step`](Self::step) is called.
    pub fn new(manager: Arc<LogManager>, options: ScrubberOptions) -> Self {
        Self {
            manager,
            throttle: Throttle::default(),
            pace: Pace::new(options),
            throttled_until: MonotonicMs(0),
            pass: None,
            last: None,
            next_pass: MonotonicMs(0),
            rechecks: Vec::new(),
            was_recheck: false,
        }
    }

    /// Verifies a small amount of data, and returns any corruption and the time of the next step.
    pub fn step(&mut self, time: Now) -> ScrubStep {
        let now = time.monotonic;
        if now < self.throttled_until {
            return ScrubStep { next: self.throttled_until, corruption: None };
        }
        if self.rechecks.len() < RECHECKS_MAX
            && let Some((log, offset)) = self.manager.take_corruption_report()
        {
            if offset == FILES_SUSPECTED {
                log.verify_files(time, Offset::ZERO);
                return ScrubStep { next: now, corruption: None };
            }
            // Records that no follower can read would never be committed.
            let scan = RangeScan::new(log, offset, Some(i64::MAX), REPORTED_RANGE_BYTES);
            self.rechecks.push(Recheck { scan, found: None, tail: None, not_before: now });
        }
        let due = self.rechecks.iter().enumerate().filter(|(_, recheck)| recheck.not_before <= now);
        let due = due.min_by_key(|(_, recheck)| recheck.not_before).map(|(at, _)| at);
        let is_turn_of_pass = self.was_recheck && (self.is_pass_in_progress() || self.next_pass <= now);
        self.was_recheck = due.is_some() && !is_turn_of_pass;
        let (read_bytes, damage) = match due {
            Some(at) if !is_turn_of_pass => {
                let recheck = self.rechecks.swap_remove(at);
                self.run_recheck(time, recheck)
            }
            Some(_) | None => self.continue_pass(time),
        };
        let counters = &self.manager.shared.counters;
        add(&counters.scrubbed_bytes, read_bytes);
        add(
            &counters.damaged_batch_count,
            u64::from(damage.as_ref().is_some_and(|damage| damage.attempt == 0)),
        );
        let rate = if self.was_recheck || !self.is_pass_in_progress() {
            self.pace.recheck_rate()
        } else {
            let left_bytes = || {
                let logs = self.manager.logs();
                let later = logs.iter().filter(|log| self.last.as_ref() < Some(log.topic_partition()));
                later.map(|log| log.size_bytes()).chain(self.pass.as_ref().map(|scan| scan.left_bytes)).sum()
            };
            self.pace.pass_rate(now, self.manager.stats().read_from_file_count, left_bytes)
        };
        self.throttled_until = self.throttle.spend(now, read_bytes, rate);
        ScrubStep { next: self.throttled_until.max(self.next_due()), corruption: damage }
    }

    /// Whether a pass is in progress.
    fn is_pass_in_progress(&self) -> bool {
        self.pass.is_some() || self.last.is_some()
    }

    /// The time at which work is next due.
    fn next_due(&self) -> MonotonicMs {
        let regular = if self.is_pass_in_progress() { MonotonicMs(0) } else { self.next_pass };
        self.rechecks.iter().map(|recheck| recheck.not_before).fold(regular, MonotonicMs::min)
    }

    fn run_recheck(&mut self, time: Now, mut recheck: Recheck) -> (u64, Option<Corruption>) {
        let now = time.monotonic;
        let (read_bytes, outcome) = recheck.scan.step(time);
        let damage = match outcome {
            Outcome::Finished => {
                // The reader may have failed at known corruption that another repair has removed.
                let is_of_log = |it: &&mut Recheck| Arc::ptr_eq(&it.scan.log, &recheck.scan.log);
                self.rechecks
                    .iter_mut()
                    .filter(is_of_log)
                    .for_each(|it| it.not_before = it.not_before.min(now));
                None
            }
            Outcome::Continue => {
                recheck.tail.take_if(|tail| tail.offsets.start.get() < recheck.scan.next_offset);
                self.rechecks.push(Recheck { not_before: now, ..recheck });
                None
            }
            // A reader reported corruption that is already known.
            Outcome::Corrupt(damage, _) if recheck.found.is_none() && self.expedite_recheck(now, &damage) => {
                None
            }
            Outcome::Corrupt(damage, segment_end) => {
                if recheck.is_overdue(now, &damage) {
                    if damage.log.distrust(time, &damage) {
                        return (read_bytes, None);
                    }
                    // Readers expedite rechecks, and each attempt reads the segment.
                    recheck.found = recheck.found.map(|found| Corruption { found_at: now, ..found });
                }
                Some(self.schedule_recheck(now, recheck.scan, recheck.found, (damage, segment_end)))
            }
        };
        (read_bytes, damage)
    }

    /// Makes the recheck of known corruption due now. Returns false if the corruption is not known.
    fn expedite_recheck(&mut self, now: MonotonicMs, damage: &Corruption) -> bool {
        let is_same =
            |found: &Corruption| found.offset == damage.offset && Arc::ptr_eq(&found.log, &damage.log);
        let known = self.rechecks.iter_mut().find(|recheck| recheck.found.as_ref().is_some_and(is_same));
        known.map(|known| known.not_before = now).is_some()
    }

    /// Continues the regular pass over all logs.
    fn continue_pass(&mut self, time: Now) -> (u64, Option<Corruption>) {
        let now = time.monotonic;
        if !self.is_pass_in_progress() {
            if now < self.next_pass {
                return (0, None);
            }
            self.next_pass = self.pace.begin_pass(now);
        }
        let scan = self.pass.take().or_else(|| {
            let log = self.manager.log_after(self.last.as_ref())?;
            log.verify_files(time, Offset::ZERO);
            // Later appends are left to the next pass, because a log may grow faster than it is read.
            let size_bytes = log.size_bytes();
            Some(RangeScan::new(log, 0, None, size_bytes))
        });
        let Some(mut scan) = scan else {
            self.last = None;
            self.pace.end_pass();
            return (0, None);
        };
        self.last = Some(scan.log.topic_partition().clone());
        let (read_bytes, outcome) = scan.step(time);
        let damage = match outcome {
            Outcome::Finished => None,
            Outcome::Continue => {
                self.pass = Some(scan);
                None
            }
            Outcome::Corrupt(damage, segment_end) => {
                // The rest of the segment can be verified only after the repair.
                let rest =
                    RangeScan::new(Arc::clone(&scan.log), scan.next_offset, Some(segment_end), u64::MAX);
                scan.next_offset = segment_end;
                self.pass = Some(scan);
                Some(self.schedule_recheck(now, rest, None, (damage, segment_end)))
            }
        };
        (read_bytes, damage)
    }

    /// Schedules a recheck of a corrupt batch, with exponential backoff.
    fn schedule_recheck(
        &mut self,
        now: MonotonicMs,
        scan: RangeScan,
        found: Option<Corruption>,
        (damage, segment_end): (Corruption, i64),
    ) -> Corruption {
        let damage = match found.filter(|found| found.offset == damage.offset) {
            Some(Corruption { attempt, requests, found_at, .. }) => {
                Corruption { attempt: attempt.saturating_add(1), requests, found_at, ..damage }
            }
            None => damage,
        };
        if self.rechecks.len() < RECHECKS_MAX {
            let pause_ms = RETRY_MS_MIN.checked_shl(damage.attempt.min(16)).unwrap_or(RETRY_MS_MAX);
            let not_before = now.plus_ms(pause_ms.min(RETRY_MS_MAX));
            let offsets = damage.offset..Offset(segment_end);
            let tail = Arc::new(CorruptTail { location: damage.location, offsets });
            let mut view = damage.log.view.lock();
            view.corrupt.retain(|earlier| 0 < earlier.strong_count());
            view.corrupt.push(Arc::downgrade(&tail));
            drop(view);
            self.rechecks.push(Recheck { scan, found: Some(damage.clone()), tail: Some(tail), not_before });
        }
        damage
    }
}

impl RangeScan {
    fn new(log: Arc<Log>, next_offset: i64, end_offset: Option<i64>, left_bytes: u64) -> Self {
        Self { log, next_offset, end_offset, left_bytes, cursor: None }
    }

    /// Verifies the next part of the range, and returns the number of bytes read.
    fn step(&mut self, now: Now) -> (u64, Outcome) {
        let log = &self.log;
        let end_offset =
            self.end_offset.unwrap_or(log.high_watermark().get()).min(log.log_end_offset().get());
        self.next_offset = self.next_offset.max(log.log_start_offset().get());
        if end_offset <= self.next_offset || self.left_bytes == 0 || log.check_usable().is_err() {
            return (0, Outcome::Finished);
        }
        let Some(snapshot) = log.segment_snapshot_at(self.next_offset) else { return (0, Outcome::Finished) };
        let mut verifier = SegmentVerifier { log, snapshot: &snapshot, read_bytes: 0 };
        let cursor = self.cursor.filter(|cursor| cursor.location == snapshot.location(0));
        match verifier.verify(self.next_offset, end_offset, cursor) {
            Ok(cursor) => {
                // Data before the start offset does not count toward the byte limit.
                if let Some(next_offset) = cursor.current.expected.filter(|next| self.next_offset < *next) {
                    self.next_offset = next_offset;
                    self.left_bytes = self.left_bytes.saturating_sub(verifier.read_bytes);
                }
                self.cursor = Some(cursor);
                (verifier.read_bytes, Outcome::Continue)
            }
            // The segment was truncated or replaced concurrently, or its file is missing or short.
            Err(_) if !log.is_unchanged(&snapshot.location(0)) || log.check_files(now) => {
                (verifier.read_bytes, Outcome::Continue)
            }
            Err(VerifyError::Io(error)) => {
                let partition = log.topic_partition();
                tracing::warn!(%partition, segment = snapshot.base_offset, %error, "cannot scrub the segment");
                self.next_offset = snapshot.next_offset;
                (verifier.read_bytes, Outcome::Continue)
            }
            Err(VerifyError::Batch { position, offset, reason }) => {
                // The open file may have been replaced with an intact one.
                log.dir.shared.files.remove_segment(snapshot.file_generation, snapshot.base_offset);
                // The batch may precede this step's start offset. The next step must start with it.
                (self.next_offset, self.cursor) = (self.next_offset.min(offset), None);
                let damage = Corruption {
                    log: Arc::clone(log),
                    offset: Offset(offset),
                    reason,
                    attempt: 0,
                    found_at: now.monotonic,
                    requests: Arc::default(),
                    location: snapshot.location(position),
                };
                (verifier.read_bytes, Outcome::Corrupt(damage, snapshot.next_offset))
            }
        }
    }
}

/// A snapshot of the segment being verified, with the offsets and epochs that its batches must match.
pub(crate) struct SegmentSnapshot {
    pub(crate) base_offset: i64,
    pub(crate) next_offset: i64,
    pub(crate) size_bytes: u64,
    file_generation: u64,
    truncation_count: u64,
    epochs: EpochCache,
}

impl SegmentSnapshot {
    fn location(&self, position: u64) -> BatchLocation {
        let Self { base_offset, file_generation, truncation_count, .. } = *self;
        BatchLocation { segment: base_offset, position, file_generation, truncation_count }
    }

    /// Whether a batch starts at or after `from`, and ends within the segment.
    pub(crate) fn has_offsets(&self, header: &BatchHeader, from: i64) -> bool {
        from <= header.base_offset.get()
            && header.last_offset().is_some_and(|last| last.get() < self.next_offset)
    }

    /// Validates a batch's offsets and leader epoch, which the CRC does not cover, and describes any mismatch. The
    /// batch must start at `expected`, or later if compaction has left a gap.
    pub(crate) fn mismatch(&self, header: &BatchHeader, expected: Option<i64>) -> Option<String> {
        let base_offset = header.base_offset.get();
        let last_offset = header.last_offset().map_or(i64::MAX, Offset::get);
        if !self.has_offsets(header, expected.unwrap_or(self.base_offset)) {
            return Some(format!("the batch has unexpected offsets {base_offset} to {last_offset}"));
        }
        let epoch = header.partition_leader_epoch.get();
        let known = self.epochs.epoch_for_offset(last_offset).filter(|known| *known != epoch);
        known.map(|known| format!("the batch has leader epoch {epoch}, expected {known}"))
    }
}

enum VerifyError {
    /// The file cannot be opened or read.
    Io(io::Error),
    /// A batch is corrupt.
    Batch { position: u64, offset: i64, reason: String },
}

/// The position of a batch, and the offset after the previous batch if that is known.
#[derive(Clone, Copy)]
struct BatchBoundary {
    position: u64,
    expected: Option<i64>,
}

struct SegmentVerifier<'a> {
    log: &'a Log,
    snapshot: &'a SegmentSnapshot,
    read_bytes: u64,
}

impl SegmentVerifier<'_> {
    /// Verifies about [`STEP_BYTES`] of batches, starting at `cursor` if given and at `from_offset` otherwise.
    fn verify(
        &mut self,
        from_offset: i64,
        end_offset: i64,
        cursor: Option<Cursor>,
    ) -> Result<Cursor, VerifyError> {
        let SegmentSnapshot { base_offset, size_bytes, file_generation, .. } = *self.snapshot;
        let file =
            self.log.open_file(file_generation, base_offset, FileKind::Log).map_err(VerifyError::Io)?;
        let location = self.snapshot.location(0);
        // `after_gap` is the previous batch if it followed an offset gap. Its offset may be the corrupt one, rather
        // than the next batch's.
        let Cursor { mut current, mut after_gap, .. } = cursor.unwrap_or_else(|| {
            // The index entry may be that of the corrupt batch. If the previous one fails too, scan from the start.
            let find =
                |offset| self.log.position_before(file_generation, base_offset, size_bytes, offset).ok();
            let start =
                find(from_offset).filter(|start| 0 < *start).or_else(|| find(from_offset - 1)).unwrap_or(0);
            let current = BatchBoundary { position: start, expected: (start == 0).then_some(base_offset) };
            Cursor { location, current, after_gap: None }
        });
        let mut walker = BatchWalker::batches(&*file, current.position, size_bytes);
        let mut is_past_end = false;
        loop {
            if current.expected.is_some_and(|next| end_offset <= next) {
                // A batch may reach the end only because its offset is corrupt, which the next one shows.
                if after_gap.is_none() || std::mem::replace(&mut is_past_end, true) {
                    break;
                }
            } else if STEP_BYTES <= self.read_bytes {
                break;
            }
            let mut failed_reads = 0;
            let found = loop {
                let reason = match walker.next_batch() {
                    Ok(None) => {
                        let end =
                            BatchBoundary { position: size_bytes, expected: Some(self.snapshot.next_offset) };
                        return Ok(Cursor { location, current: end, after_gap: None });
                    }
                    Ok(Some((found, _))) => match self.snapshot.mismatch(&found.header, current.expected) {
                        None => break found,
                        Some(reason) => reason,
                    },
                    Err(error) => describe(&error),
                };
                failed_reads += 1;
                if FAILED_READS_MIN <= failed_reads {
                    // Skip a corrupt batch before the requested range if its header is usable. It may be deleted on all
                    // other replicas.
                    let passed = BatchWalker::headers(&*file, current.position, size_bytes).next_header();
                    if let Ok(Some(found)) = passed
                        && found.last_offset() < from_offset
                        && self.snapshot.mismatch(&found.header, current.expected).is_none()
                    {
                        break found;
                    }
                    let (position, offset) = self.locate_corruption(after_gap, current, &*file)?;
                    return Err(VerifyError::Batch { position, offset, reason });
                }
                walker = BatchWalker::batches(&*file, current.position, size_bytes);
            };
            self.read_bytes += found.header.size_bytes as u64;
            let left_gap = current.expected.is_some_and(|next| next < found.header.base_offset.get());
            after_gap = left_gap.then_some(current);
            current = BatchBoundary {
                position: found.end_position(),
                expected: Some(found.last_offset().saturating_add(1)),
            };
        }
        Ok(Cursor { location, current, after_gap })
    }

    /// Returns the position of the corrupt batch and the offset after the previous batch.
    fn locate_corruption(
        &self,
        after_gap: Option<BatchBoundary>,
        current: BatchBoundary,
        file: &dyn chronik_disk::DiskFile,
    ) -> Result<(u64, i64), VerifyError> {
        let BatchBoundary { position, expected } = after_gap.unwrap_or(current);
        if let Some(expected) = expected {
            return Ok((position, expected));
        }
        // The scan started at this batch, so read the earlier headers to find the offset.
        let mut walker = BatchWalker::headers(file, 0, position);
        let mut before = BatchBoundary { position: 0, expected: None };
        loop {
            let offset = before.expected.unwrap_or(self.snapshot.base_offset);
            match walker.next_header() {
                Ok(Some(found)) => {
                    before.position = found.end_position();
                    before.expected = Some(found.last_offset().saturating_add(1));
                }
                Ok(None) => return Ok((position, offset)),
                // An earlier batch is corrupt too.
                Err(_) => return Ok((before.position, offset)),
            }
        }
    }
}

fn describe(error: &ScanError) -> String {
    match error {
        ScanError::Io(error) => error.to_string(),
        ScanError::Batch { error, .. } => error.to_string(),
    }
}

impl Log {
    /// The segment that holds an offset, or the next one with data.
    pub(crate) fn segment_snapshot_at(&self, offset: i64) -> Option<SegmentSnapshot> {
        let view = self.view.lock();
        let segment = choose_segment(&view.segments, offset)?;
        Some(SegmentSnapshot {
            base_offset: segment.base_offset,
            next_offset: segment.next_offset,
            size_bytes: segment.size_bytes,
            file_generation: view.file_generation,
            truncation_count: view.truncation_count,
            epochs: view.epochs.clone(),
        })
    }

    /// Whether no segment was truncated or replaced since `location` was recorded.
    pub(crate) fn is_unchanged(&self, location: &BatchLocation) -> bool {
        let view = self.view.lock();
        (view.file_generation, view.truncation_count) == (location.file_generation, location.truncation_count)
    }
}
