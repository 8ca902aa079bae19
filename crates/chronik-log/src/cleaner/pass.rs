//! One compaction pass over one log, run in small steps.
//!
//! 1. Read the dirty range to find the latest offset of each key.
//! 2. Wait briefly for the other replicas to report the removal bound.
//! 3. Rewrite the log up to the end of that range, one group of segments at a time. Groups are rewritten in offset
//!    order, so a key's older values leave the disk before the tombstone that deleted them.
//!
//! After a restart, the first pass over a clean log only reads it, to find its earliest delete horizon.
//!
//! A pass stays below the last stable offset. It reads aborted transactions from the `.txnindex`, so it can stop inside
//! a transaction or a batch when its key map is full.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::{BatchError, BatchHeader, RecordIter};
use chronik_types::{Now, Offset};

use super::CleanerOptions;
use super::choose::{CleanableRange, group};
use super::filter::{Filter, FilterError, Filtered, INFLATED_BYTES_MAX};
use super::key_map::{KeyMap, PREFETCH_KEYS};
use super::output::{Output, discard};
use super::replicas::RemovalBound;
use super::transactions::{AbortedTransactions, ExpectedMarkers, SeenTransactions, control_type};
use crate::log::{Log, UNKNOWN_HORIZON};
use crate::producer_state::LastBatches;
use crate::scan::{BatchWalker, SavedWalk, ScanError};
use crate::segment::Segment;
use crate::{LogConfig, LogError, names};

/// Why a pass ended early.
#[derive(Debug, thiserror::Error)]
pub(super) enum CleanError {
    /// The log was truncated or deleted, or is no longer compacted.
    #[error("the log changed during compaction")]
    Changed,
    #[error("cannot clean the batch at byte {position} of {path}: {source}")]
    Batch { path: PathBuf, position: u64, source: FilterError },
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("the cleaned segment for {0} would exceed the maximum segment size")]
    TooLarge(PathBuf),
    #[error("the transaction marker at byte {position} of {path} contradicts the transaction index")]
    TransactionIndex { path: PathBuf, position: u64 },
    #[error(transparent)]
    Log(#[from] LogError),
}

/// The result of one step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// Bytes read and written.
    pub(super) io_bytes: u64,
    /// Whether the pass is complete.
    pub(super) is_done: bool,
    /// Whether the pass is waiting for other replicas to respond.
    pub(super) is_waiting: bool,
}

/// A segment that is being read.
struct Reader {
    file: Arc<dyn DiskFile>,
    walk: SavedWalk,
    aborted: AbortedTransactions,
}

enum Phase {
    /// Reading the delete horizons of a clean log.
    FindHorizon,
    /// Reading the dirty range into the key map.
    Index,
    /// Waiting for the removal bound.
    Wait,
    /// Writing the cleaned segments.
    Rewrite {
        /// The remaining groups as index ranges of `segments`, in reverse order.
        groups: Vec<Range<usize>>,
        current: Option<Box<Rewriting>>,
    },
}

/// A group of segments that is being rewritten.
struct Rewriting {
    range: Range<usize>,
    output: Output,
    last_batches: BTreeMap<i64, LastBatches>,
}

/// One compaction pass over one log.
pub(super) struct Pass {
    pub(super) log: Arc<Log>,
    config: Arc<LogConfig>,
    started: Now,
    cleanable_range: CleanableRange,
    pub(super) truncation_count: u64,
    /// The segments below the upper bound, as they were when the pass began.
    segments: Vec<Segment>,
    /// The segment that is being read.
    at: usize,
    /// The first segment that is still to be replaced.
    first_unwritten: usize,
    /// The offset after the last batch that was read.
    pub(super) next_offset: i64,
    reader: Option<Reader>,
    map: KeyMap,
    expected_markers: ExpectedMarkers,
    seen_transactions: SeenTransactions,
    /// The last offset that the map covers.
    latest_offset: i64,
    removal_bound: RemovalBound,
    /// The first expired tombstone or marker that is retained for another replica.
    pub(super) first_retained: Option<i64>,
    /// The earliest delete horizon that needs another pass.
    pub(super) next_horizon: i64,
    phase: Phase,
    pub(super) read_bytes: u64,
    pub(super) written_bytes: u64,
    pub(super) replaced_bytes: u64,
}

impl Pass {
    /// Starts a pass. First syncs all data that the pass depends on, because a record must not be removed in favour of
    /// a later one that a power loss could still lose. This includes transaction markers, which may be anywhere below
    /// the high watermark.
    pub(super) fn begin(
        log: Arc<Log>,
        config: Arc<LogConfig>,
        cleanable_range: CleanableRange,
        removal_bound: RemovalBound,
        options: &CleanerOptions,
        now: Now,
    ) -> Result<Self, CleanError> {
        log.sync_up_to(Offset(cleanable_range.upper_bound).max(log.high_watermark()))?;
        let (truncation_count, segments): (u64, Vec<Segment>) = {
            let view = log.view.lock();
            let below =
                view.segments.iter().take_while(|segment| segment.base_offset < cleanable_range.upper_bound);
            (view.truncation_count, below.cloned().collect())
        };
        let at =
            segments.partition_point(|segment| segment.next_offset <= cleanable_range.first_dirty_offset);
        // The number of offsets bounds the number of keys.
        let offset_count: u64 = segments
            .iter()
            .skip(at)
            .map(|segment| {
                segment
                    .next_offset
                    .saturating_sub(segment.base_offset.max(cleanable_range.first_dirty_offset))
            })
            .map(|count| u64::try_from(count).unwrap_or(0))
            .sum();
        let map = KeyMap::new(
            options.map_bytes(),
            options.dedupe_buffer_load_factor,
            offset_count,
            options.hash_secret,
        );
        let finds_horizon = cleanable_range.is_overdue
            && cleanable_range.dirty_bytes == 0
            && log.delete_horizon.load(Ordering::Relaxed) == UNKNOWN_HORIZON;
        Ok(Self {
            log,
            config,
            started: now,
            cleanable_range,
            truncation_count,
            segments,
            at: if finds_horizon { 0 } else { at },
            first_unwritten: 0,
            next_offset: cleanable_range.first_dirty_offset,
            reader: None,
            map,
            expected_markers: ExpectedMarkers::default(),
            seen_transactions: SeenTransactions::default(),
            latest_offset: cleanable_range.upper_bound.saturating_sub(1),
            removal_bound,
            first_retained: None,
            next_horizon: i64::MAX,
            phase: if finds_horizon { Phase::FindHorizon } else { Phase::Index },
            read_bytes: 0,
            written_bytes: 0,
            replaced_bytes: 0,
        })
    }

    /// The offset up to which the log is clean once the pass is done.
    pub(super) fn end_offset(&self) -> i64 {
        self.latest_offset.saturating_add(1).max(self.cleanable_range.first_dirty_offset)
    }

    /// Whether the pass covers all batches that earlier passes have cleaned.
    pub(super) fn covers_clean_range(&self) -> bool {
        self.cleanable_range.first_dirty_offset <= self.cleanable_range.upper_bound
    }

    /// Bytes of the key map.
    pub(super) fn map_bytes(&self) -> usize {
        self.map.size_bytes()
    }

    /// Continues the pass for about `step_bytes` of input.
    pub(super) fn step(&mut self, now: Now, step_bytes: u64) -> Result<Progress, CleanError> {
        self.check_unchanged()?;
        self.skip_deleted_segments();
        let before = self.read_bytes + self.written_bytes;
        let result = match &self.phase {
            Phase::FindHorizon => self.find_horizon(step_bytes),
            Phase::Index => self.index(step_bytes).map(|()| false),
            Phase::Wait if self.removal_bound.is_pending(now.monotonic) => {
                return Ok(Progress { is_waiting: true, ..Progress::default() });
            }
            Phase::Wait => {
                self.plan_rewrite();
                Ok(false)
            }
            Phase::Rewrite { .. } => self.rewrite(now, step_bytes),
        };
        let is_done = result.or_else(|error| {
            // The error may come from a segment that was truncated or deleted concurrently.
            self.check_unchanged()?;
            if self.skip_deleted_segments() { Ok(false) } else { Err(error) }
        })?;
        Ok(Progress { io_bytes: self.read_bytes + self.written_bytes - before, is_done, is_waiting: false })
    }

    /// Continues with the first remaining segment if retention has deleted the one in progress, and returns whether it
    /// has. Starting over would never finish on a log that loses a segment more often than a pass takes.
    fn skip_deleted_segments(&mut self) -> bool {
        let first = self.log.view.lock().segments.first().map_or(i64::MAX, |segment| segment.base_offset);
        let remaining = self.segments.partition_point(|segment| segment.base_offset < first);
        if remaining <= self.first_unwritten {
            return false;
        }
        self.first_unwritten = remaining;
        match &self.phase {
            Phase::FindHorizon | Phase::Index if self.at < remaining => {
                (self.at, self.reader) = (remaining, None);
                self.expected_markers = ExpectedMarkers::default();
                true
            }
            Phase::FindHorizon | Phase::Index | Phase::Wait => false,
            Phase::Rewrite { .. } => {
                self.discard_output();
                self.plan_rewrite();
                true
            }
        }
    }

    /// Removes the files of the group that is being written.
    pub(super) fn discard_output(&self) {
        if let Phase::Rewrite { current: Some(current), .. } = &self.phase {
            discard(&self.log, current.output.segment.base_offset);
        }
    }

    fn check_unchanged(&self) -> Result<(), CleanError> {
        let unchanged = self.log.check_usable().is_ok()
            && self.log.config().cleanup_policy.compact
            && self.log.view.lock().truncation_count == self.truncation_count;
        if unchanged { Ok(()) } else { Err(CleanError::Changed) }
    }

    /// Continues the search for the earliest delete horizon. Returns true once it has read all segments.
    fn find_horizon(&mut self, step_bytes: u64) -> Result<bool, CleanError> {
        let Some(segment) = self.segments.get(self.at) else { return Ok(true) };
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => self.open(segment, 0)?,
        };
        let begun_at = reader.walk.position;
        let mut walker = BatchWalker::headers(&*reader.file, begun_at, segment.size_bytes);
        while walker.position() - begun_at <= step_bytes
            && let Some(found) =
                walker.next_header().map_err(|error| read_failed(&self.log, segment.base_offset, error))?
        {
            if found.header.attributes.has_delete_horizon() {
                self.next_horizon = self.next_horizon.min(found.header.base_timestamp.get().max(0));
            }
            self.next_offset = found.last_offset().saturating_add(1);
        }
        reader.walk = SavedWalk::at(segment, walker.position());
        self.read_bytes += reader.walk.position - begun_at;
        if reader.walk.position < segment.size_bytes {
            self.reader = Some(reader);
        } else {
            self.at += 1;
        }
        Ok(false)
    }

    /// Continues reading the dirty range into the key map.
    fn index(&mut self, step_bytes: u64) -> Result<(), CleanError> {
        let Some(segment) = self.segments.get(self.at) else {
            self.phase = Phase::Wait;
            return Ok(());
        };
        let (base_offset, size_bytes) = (segment.base_offset, segment.size_bytes);
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => self.open(segment, self.first_dirty_position(base_offset, size_bytes))?,
        };
        let file = Arc::clone(&reader.file);
        let begun_at = reader.walk.position;
        let mut walker = BatchWalker::resume(&*file, std::mem::take(&mut reader.walk), size_bytes);
        let mut full_at = None;
        let at_end = loop {
            let next = walker.next_batch();
            let Some((found, batch)) = next.map_err(|error| read_failed(&self.log, base_offset, error))?
            else {
                break true;
            };
            let (header, position) = (&found.header, found.position);
            let failed = |error: BatchError| batch_failed(&self.log, base_offset, position, error.into());
            if header.attributes.is_control() {
                if !self.expected_markers.control(header, control_type(batch).map_err(failed)?) {
                    let path = self.log.file_path(base_offset, names::LOG);
                    return Err(CleanError::TransactionIndex { path, position });
                }
            } else {
                let is_aborted = reader.aborted.contains(header);
                self.expected_markers.data(header, is_aborted);
                if !is_aborted {
                    full_at = index_keys(&mut self.map, batch, self.cleanable_range.first_dirty_offset)
                        .map_err(failed)?;
                }
            }
            self.next_offset = found.last_offset().saturating_add(1);
            if full_at.is_some() || found.end_position().saturating_sub(begun_at) >= step_bytes {
                break false;
            }
        };
        reader.walk = walker.save();
        self.read_bytes += reader.walk.position.saturating_sub(begun_at);
        if let Some(offset) = full_at {
            self.latest_offset = offset.saturating_sub(1);
            self.phase = Phase::Wait;
        } else if at_end {
            self.at += 1;
        } else {
            self.reader = Some(reader);
        }
        Ok(())
    }

    /// Plans the rewrite of the segments that the map covers, from the first one that is left.
    fn plan_rewrite(&mut self) {
        let first = self.first_unwritten;
        let count = self.segments.partition_point(|segment| segment.base_offset <= self.latest_offset);
        let segments = self.segments.get(first..count).unwrap_or_default();
        let ends = group(segments, &self.config, self.next_base(count));
        let mut groups: Vec<Range<usize>> = Vec::with_capacity(ends.len());
        for end in ends {
            let start = groups.last().map_or(first, |last| last.end);
            groups.push(start..first + end);
        }
        groups.reverse();
        self.reader = None;
        self.seen_transactions = SeenTransactions::default();
        self.first_retained = None;
        self.phase = Phase::Rewrite { groups, current: None };
    }

    /// The base offset of the segment at `at`, or of the first one that is not cleaned.
    fn next_base(&self, at: usize) -> i64 {
        self.segments.get(at).map_or(self.cleanable_range.upper_bound, |segment| segment.base_offset)
    }

    /// Continues the rewrite. Returns true once all groups are written and swapped in.
    fn rewrite(&mut self, now: Now, step_bytes: u64) -> Result<bool, CleanError> {
        let Phase::Rewrite { groups, current } = &mut self.phase else { return Ok(true) };
        let Some(mut rewriting) = current.take() else {
            let Some(range) = groups.pop() else { return Ok(true) };
            let Some(first) = self.segments.get(range.start) else { return Ok(true) };
            (self.at, self.next_offset) = (range.start, first.base_offset);
            let output = Output::create(&self.log, first, self.config.index_interval_bytes)?;
            let last_batches = self.log.writer.lock().producers.last_batches();
            if let Phase::Rewrite { current, .. } = &mut self.phase {
                *current = Some(Box::new(Rewriting { range, output, last_batches }));
            }
            return Ok(false);
        };
        if self.at == rewriting.range.end {
            self.swap_in(now, *rewriting)?;
            self.first_unwritten = self.at;
            return Ok(false);
        }
        let result = self.rewrite_segment(&mut rewriting, step_bytes);
        if let Phase::Rewrite { current, .. } = &mut self.phase {
            *current = Some(rewriting);
        }
        result.map(|()| false)
    }

    fn rewrite_segment(&mut self, rewriting: &mut Rewriting, step_bytes: u64) -> Result<(), CleanError> {
        let Some(segment) = self.segments.get(self.at) else { return Err(CleanError::Changed) };
        let (base_offset, size_bytes) = (segment.base_offset, segment.size_bytes);
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => self.open(segment, 0)?,
        };
        let mut filter = Filter {
            map: &self.map,
            latest_offset: self.latest_offset,
            upper_bound: self.cleanable_range.upper_bound,
            now_ms: self.started.wall.get(),
            delete_retention_ms: self.config.delete_retention_ms,
            last_batches: &rewriting.last_batches,
            removal_bound: self.removal_bound.offset(),
            first_retained: &mut self.first_retained,
            next_horizon: &mut self.next_horizon,
        };
        let file = Arc::clone(&reader.file);
        let begun_at = reader.walk.position;
        let mut walker = BatchWalker::resume(&*file, std::mem::take(&mut reader.walk), size_bytes);
        let at_end = loop {
            let next = walker.next_batch();
            let Some((found, batch)) = next.map_err(|error| read_failed(&self.log, base_offset, error))?
            else {
                break true;
            };
            let header = &found.header;
            let log = &self.log;
            let failed = |source| batch_failed(log, base_offset, found.position, source);
            let is_discardable = if header.attributes.is_control() {
                let control_type = control_type(batch).map_err(|error| failed(error.into()))?;
                self.seen_transactions.control(header, control_type)
            } else {
                self.seen_transactions.data(header);
                reader.aborted.contains(header)
            };
            if !is_discardable && let Some(abort) = reader.aborted.ended_by(header) {
                // The marker is retained while any record of its transaction is, and so is its index entry.
                rewriting.output.segment.txn_index.push(abort);
            }
            let written = match filter.apply(header, batch, is_discardable).map_err(failed)? {
                Filtered::Verbatim => rewriting.output.push(&self.log, header, batch)?,
                Filtered::Rewritten(batch) => {
                    rewriting.output.changed = true;
                    let header = BatchHeader::parse(&batch).map_err(|error| failed(error.into()))?;
                    rewriting.output.push(&self.log, &header, &batch)?
                }
                Filtered::Removed => {
                    rewriting.output.changed = true;
                    Some(0)
                }
            };
            let path = || self.log.file_path(rewriting.output.segment.base_offset, names::LOG);
            self.written_bytes += written.ok_or_else(|| CleanError::TooLarge(path()))?;
            self.next_offset = found.last_offset().saturating_add(1);
            if found.end_position().saturating_sub(begun_at) >= step_bytes {
                break false;
            }
        };
        reader.walk = walker.save();
        self.read_bytes += reader.walk.position.saturating_sub(begun_at);
        if at_end {
            self.at += 1;
        } else {
            self.reader = Some(reader);
        }
        Ok(())
    }

    /// Finishes a group and swaps its cleaned segment in.
    fn swap_in(&mut self, now: Now, rewriting: Rewriting) -> Result<(), CleanError> {
        let Rewriting { range, output, .. } = rewriting;
        let base_offset = output.segment.base_offset;
        let replaced = self.segments.get(range.clone()).unwrap_or_default();
        let (true, Some(last)) = (output.changed || replaced.len() > 1, replaced.last()) else {
            // The output is identical to the existing segment.
            discard(&self.log, base_offset);
            let was_dirty = |it: &&Segment| self.cleanable_range.first_dirty_offset < it.next_offset;
            if let Some(segment) = replaced.first().filter(was_dirty) {
                self.log.journal_unchanged(self.truncation_count, segment)?;
            }
            return Ok(());
        };
        let before: u64 = replaced.iter().map(|segment| segment.size_bytes).sum();
        let end_offset = self.next_base(range.end);
        let outcome = output.finish(&self.log, last).and_then(|(cleaned, bytes)| {
            let after = cleaned.size_bytes;
            let replaced =
                self.log.replace_segments(now, self.truncation_count, replaced, cleaned, end_offset)?;
            Ok((replaced, after, bytes))
        });
        match outcome {
            Ok((true, after, bytes)) => {
                self.written_bytes += bytes;
                self.replaced_bytes += before.saturating_sub(after);
                Ok(())
            }
            Ok((false, ..)) => {
                discard(&self.log, base_offset);
                Err(CleanError::Changed)
            }
            Err(error) => {
                discard(&self.log, base_offset);
                Err(error.into())
            }
        }
    }

    fn open(&self, segment: &Segment, position: u64) -> Result<Reader, CleanError> {
        let path = self.log.file_path(segment.base_offset, names::LOG);
        let file =
            self.log.dir.open(&path, OpenMode::Read).map_err(|source| CleanError::Read { path, source })?;
        let file_generation = self.log.view.lock().file_generation;
        let aborted = self
            .log
            .aborted_between(file_generation, Offset(segment.base_offset), Offset(segment.next_offset))
            .map_err(|source| LogError::io("read the transaction index of", &self.log.path(), source))?;
        Ok(Reader {
            file,
            walk: SavedWalk::at(segment, position),
            aborted: AbortedTransactions::new(aborted),
        })
    }

    /// A position in the segment at or before the first dirty offset.
    fn first_dirty_position(&self, base_offset: i64, size_bytes: u64) -> u64 {
        if self.cleanable_range.first_dirty_offset <= base_offset {
            return 0;
        }
        let file_generation = self.log.view.lock().file_generation;
        let offset = self.cleanable_range.first_dirty_offset;
        self.log.position_before(file_generation, base_offset, size_bytes, offset).unwrap_or(0)
    }
}

/// Adds a batch's keys from `first_offset` on to the map. Returns the offset of the first record whose key does not
/// fit.
fn index_keys(map: &mut KeyMap, batch: &[u8], first_offset: i64) -> Result<Option<i64>, BatchError> {
    let mut records = RecordIter::new(batch, INFLATED_BYTES_MAX)?;
    let mut keys = Vec::with_capacity(PREFETCH_KEYS);
    loop {
        let record = records.next_record()?;
        if let Some(record) = record.filter(|record| first_offset <= record.offset.get()) {
            keys.extend(record.key.map(|key| (map.hash(key), record.offset.get())));
        }
        if record.is_none() || keys.len() == PREFETCH_KEYS {
            map.prefetch(keys.iter().map(|(hash, _)| *hash));
            let rejected = keys.drain(..).find(|&(hash, offset)| !map.put(hash, offset));
            if record.is_none() || rejected.is_some() {
                return Ok(rejected.map(|(_, offset)| offset));
            }
        }
    }
}

fn read_failed(log: &Log, base_offset: i64, error: ScanError) -> CleanError {
    let path = log.file_path(base_offset, names::LOG);
    match error {
        ScanError::Io(source) => CleanError::Read { path, source },
        ScanError::Batch { position, error } => CleanError::Batch { path, position, source: error.into() },
    }
}

fn batch_failed(log: &Log, base_offset: i64, position: u64, source: FilterError) -> CleanError {
    CleanError::Batch { path: log.file_path(base_offset, names::LOG), position, source }
}
