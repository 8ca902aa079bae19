//! Scans committed data in the background to find corrupt batches.
//!
//! Without scrubbing, silent corruption is noticed only when a record is read, possibly from the last replica that has
//! it. A [`Scrubber`] periodically reads all logs at a throttled rate, and gives priority to ranges that readers
//! report. It returns each corrupt batch to its caller, which fetches another replica's copy and calls [`Log::repair`].
//! The scrubber rechecks the batch until it is valid.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_protocol::records::BatchHeader;
use chronik_types::{MonotonicMs, Now, Offset, TopicPartition};

use crate::epoch_cache::EpochCache;
use crate::file_cache::FileKind;
use crate::reader::choose_segment;
use crate::scan::{BatchWalker, ScanError};
use crate::stats::add;
use crate::throttle::Throttle;
use crate::{Log, LogManager};

/// The number of bytes read per step.
const STEP_BYTES: u64 = 512 * 1024;

/// The number of bytes to verify after a reader's report. This is the default fetch size, because clients do not say
/// which batch of a fetch was corrupt.
const SUSPECT_BYTES: u64 = 1 << 20;

/// The number of consecutive failed reads after which a batch counts as corrupt. A single failure may be a bit flip
/// during the read.
const WRONG_READS_MIN: usize = 3;

/// The maximum number of ranges queued for rechecks. The next pass finds any further corruption again.
const DAMAGED_MAX: usize = 256;

/// The initial delay before a corrupt batch is rechecked, in milliseconds: long enough to fetch from another replica.
/// It doubles with each attempt.
const RETRY_MS_MIN: u64 = 50;
/// The maximum recheck delay. The replica that has the batch may be offline for a long time.
const RETRY_MS_MAX: u64 = 30_000;

/// The settings of a [`Scrubber`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScrubberOptions {
    /// `log.scrub.max.bytes.per.second`: the maximum read rate.
    pub max_bytes_per_second: f64,
    /// `log.scrub.interval.ms`: the time from the end of one pass over all logs to the start of the next.
    pub interval_ms: u64,
}

impl Default for ScrubberOptions {
    fn default() -> Self {
        Self { max_bytes_per_second: 16_777_216.0, interval_ms: 86_400_000 }
    }
}

/// A corrupt batch in a log.
#[derive(Clone)]
pub struct Damage {
    /// The log.
    pub log: Arc<Log>,
    /// The offset after the previous batch. The corrupt batch starts here, or later if compaction has left a gap.
    pub offset: Offset,
    /// A description of the corruption.
    pub reason: String,
    /// How many times this corruption was found before.
    pub attempt: u32,
    /// The number of repair requests sent to other replicas.
    questions: Arc<AtomicUsize>,
    /// The base offset in the batch's header, which may itself be corrupt.
    told_offset: Offset,
    pub(crate) place: Place,
}

impl Damage {
    /// Counts a repair request to another replica, and returns the number of earlier requests.
    pub fn count_question(&self) -> usize {
        self.questions.fetch_add(1, Ordering::Relaxed)
    }

    /// The offset to fetch from another replica. That replica may have more data in a compaction gap than one fetch
    /// returns, so every second round starts at the offset in the batch's header.
    pub fn wanted_offset(&self, round: usize) -> Offset {
        let offset = if round % 2 == 1 { self.told_offset.max(self.offset) } else { self.offset };
        // The log start offset may be within the batch.
        offset.max(self.log.log_start_offset())
    }
}

/// The location of a batch on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The segment's base offset.
    pub(crate) segment: i64,
    /// The position in the segment file, in bytes.
    pub(crate) position: u64,
    /// Together with `truncation_count`, detects whether the log has changed since.
    pub(crate) file_number: u64,
    pub(crate) cut_count: u64,
}

/// The result of one scrubber step.
pub struct ScrubStep {
    /// The time of the next step.
    pub next: MonotonicMs,
    /// The corruption that this step found, if any.
    pub damage: Option<Damage>,
}

/// Verifies the logs of a manager, one at a time.
pub struct Scrubber {
    manager: Arc<LogManager>,
    options: ScrubberOptions,
    throttle: Throttle,
    /// The earliest time at which the throttle allows another read, even if the scrubber is woken before.
    rested: MonotonicMs,
    /// The position of the regular pass in its current log.
    pass: Option<Walk>,
    /// The log that the pass visited last, or `None` before the first.
    last: Option<TopicPartition>,
    next_pass: MonotonicMs,
    /// The ranges that have priority: readers' reports and known corruption.
    doubtful: Vec<Doubt>,
    /// Whether the last step was a recheck. The regular pass gets at least every second step.
    was_out_of_turn: bool,
}

struct Doubt {
    walk: Walk,
    /// The corruption last found in this range.
    found: Option<Damage>,
    not_before: MonotonicMs,
}

/// A range of a log that is being verified.
struct Walk {
    log: Arc<Log>,
    next_offset: i64,
    end_offset: i64,
    /// The remaining number of bytes to read, rounded up to whole batches.
    left_bytes: u64,
    /// The position at which the last step ended. Without an index, a segment is read from its start, which takes many
    /// steps.
    mark: Option<Mark>,
}

/// The position of a scan within a segment.
#[derive(Clone, Copy)]
struct Mark {
    place: Place,
    here: Step,
    behind_gap: Option<Step>,
}

/// The outcome of one step of a scan.
enum Outcome {
    /// The range has more data.
    GoesOn,
    /// The range is finished, or cannot be read for now.
    Over,
    /// A corrupt batch, and the end offset of its segment.
    Damaged(Damage, i64),
}

impl Scrubber {
    /// Creates a scrubber. It does nothing until [`step`](Self::step) is called.
    pub fn new(manager: Arc<LogManager>, options: ScrubberOptions) -> Self {
        Self {
            manager,
            options,
            throttle: Throttle::default(),
            rested: MonotonicMs(0),
            pass: None,
            last: None,
            next_pass: MonotonicMs(0),
            doubtful: Vec::new(),
            was_out_of_turn: false,
        }
    }

    /// Verifies a small amount of data, and returns any corruption and the time of the next step.
    pub fn step(&mut self, now: Now) -> ScrubStep {
        let now = now.monotonic;
        if now < self.rested {
            return ScrubStep { next: self.rested, damage: None };
        }
        if self.doubtful.len() < DAMAGED_MAX
            && let Some((log, offset)) = self.manager.take_suspect()
        {
            let walk = Walk::new(log, offset, i64::MAX, SUSPECT_BYTES);
            self.doubtful.push(Doubt { walk, found: None, not_before: now });
        }
        let due = self.doubtful.iter().enumerate().filter(|(_, doubt)| doubt.not_before <= now);
        let due = due.min_by_key(|(_, doubt)| doubt.not_before).map(|(at, _)| at);
        let is_turn_of_pass = self.was_out_of_turn && (self.is_passing() || self.next_pass <= now);
        self.was_out_of_turn = due.is_some() && !is_turn_of_pass;
        let (read_bytes, damage) = match due {
            Some(at) if !is_turn_of_pass => {
                let doubt = self.doubtful.swap_remove(at);
                self.look_again(now, doubt)
            }
            Some(_) | None => self.go_on(now),
        };
        let counters = &self.manager.shared.counters;
        add(&counters.scrubbed_bytes, read_bytes);
        add(
            &counters.damaged_batch_count,
            u64::from(damage.as_ref().is_some_and(|damage| damage.attempt == 0)),
        );
        self.rested = self.throttle.spend(now, read_bytes, self.options.max_bytes_per_second);
        ScrubStep { next: self.rested.max(self.wanted()), damage }
    }

    /// Whether a pass is in progress.
    fn is_passing(&self) -> bool {
        self.pass.is_some() || self.last.is_some()
    }

    /// The time at which work is next due.
    fn wanted(&self) -> MonotonicMs {
        let regular = if self.is_passing() { MonotonicMs(0) } else { self.next_pass };
        self.doubtful.iter().map(|doubt| doubt.not_before).fold(regular, MonotonicMs::min)
    }

    fn look_again(&mut self, now: MonotonicMs, mut doubt: Doubt) -> (u64, Option<Damage>) {
        let (read_bytes, outcome) = doubt.walk.step();
        let damage = match outcome {
            Outcome::Over => None,
            Outcome::GoesOn => {
                self.doubtful.push(Doubt { not_before: now, ..doubt });
                None
            }
            // A reader reported corruption that is already known.
            Outcome::Damaged(damage, _) if doubt.found.is_none() && self.hurry(now, &damage) => None,
            Outcome::Damaged(damage, _) => Some(self.doubt(now, doubt.walk, doubt.found, damage)),
        };
        (read_bytes, damage)
    }

    /// Makes the recheck of known corruption due now. Returns false if the corruption is not known.
    fn hurry(&mut self, now: MonotonicMs, damage: &Damage) -> bool {
        let is_same = |found: &Damage| found.offset == damage.offset && Arc::ptr_eq(&found.log, &damage.log);
        let known = self.doubtful.iter_mut().find(|doubt| doubt.found.as_ref().is_some_and(is_same));
        known.map(|known| known.not_before = now).is_some()
    }

    /// Continues the regular pass over all logs.
    fn go_on(&mut self, now: MonotonicMs) -> (u64, Option<Damage>) {
        if !self.is_passing() && now < self.next_pass {
            return (0, None);
        }
        let walk = self.pass.take().or_else(|| {
            let log = self.manager.log_after(self.last.as_ref())?;
            Some(Walk::new(log, 0, i64::MAX, u64::MAX))
        });
        let Some(mut walk) = walk else {
            self.last = None;
            self.next_pass = now.plus_ms(self.options.interval_ms);
            return (0, None);
        };
        self.last = Some(walk.log.topic_partition().clone());
        let (read_bytes, outcome) = walk.step();
        let damage = match outcome {
            Outcome::Over => None,
            Outcome::GoesOn => {
                self.pass = Some(walk);
                None
            }
            Outcome::Damaged(damage, segment_end) => {
                // The rest of the segment can be verified only after the repair.
                let rest = Walk::new(Arc::clone(&walk.log), walk.next_offset, segment_end, u64::MAX);
                walk.next_offset = segment_end;
                self.pass = Some(walk);
                Some(self.doubt(now, rest, None, damage))
            }
        };
        (read_bytes, damage)
    }

    /// Schedules a recheck of a corrupt batch, with exponential backoff.
    fn doubt(&mut self, now: MonotonicMs, walk: Walk, found: Option<Damage>, damage: Damage) -> Damage {
        let damage = match found.filter(|found| found.offset == damage.offset) {
            Some(Damage { attempt, questions, .. }) => {
                Damage { attempt: attempt.saturating_add(1), questions, ..damage }
            }
            None => damage,
        };
        if self.doubtful.len() < DAMAGED_MAX {
            let pause_ms = RETRY_MS_MIN.checked_shl(damage.attempt.min(16)).unwrap_or(RETRY_MS_MAX);
            let not_before = now.plus_ms(pause_ms.min(RETRY_MS_MAX));
            self.doubtful.push(Doubt { walk, found: Some(damage.clone()), not_before });
        }
        damage
    }
}

impl Walk {
    fn new(log: Arc<Log>, next_offset: i64, end_offset: i64, left_bytes: u64) -> Self {
        Self { log, next_offset, end_offset, left_bytes, mark: None }
    }

    /// Verifies the next part of the range, and returns the number of bytes read.
    fn step(&mut self) -> (u64, Outcome) {
        let log = &self.log;
        // Only committed data is the same on all replicas.
        let end_offset = self.end_offset.min(log.high_watermark().get());
        self.next_offset = self.next_offset.max(log.log_start_offset().get());
        if end_offset <= self.next_offset || self.left_bytes == 0 || log.check_usable().is_err() {
            return (0, Outcome::Over);
        }
        let Some(stretch) = log.stretch_at(self.next_offset) else { return (0, Outcome::Over) };
        let mut look = Look { log, stretch: &stretch, read_bytes: 0 };
        let mark = self.mark.filter(|mark| mark.place == stretch.place(0));
        match look.through(self.next_offset, end_offset, mark) {
            Ok(mark) => {
                // Data before the start offset does not count toward the byte limit.
                if let Some(next_offset) = mark.here.expected.filter(|next| self.next_offset < *next) {
                    self.next_offset = next_offset;
                    self.left_bytes = self.left_bytes.saturating_sub(look.read_bytes);
                }
                self.mark = Some(mark);
                (look.read_bytes, Outcome::GoesOn)
            }
            // The segment was truncated or replaced concurrently, so the error is meaningless.
            Err(_) if !log.is_still(&stretch.place(0)) => (look.read_bytes, Outcome::GoesOn),
            Err(Flaw::Closed(error)) => {
                let partition = log.topic_partition();
                tracing::warn!(%partition, segment = stretch.base_offset, %error, "cannot scrub the segment");
                self.next_offset = stretch.next_offset;
                (look.read_bytes, Outcome::GoesOn)
            }
            Err(Flaw::Batch { position, offset, told_offset, reason }) => {
                // The batch may precede this step's start offset. The next step must start with it.
                (self.next_offset, self.mark) = (self.next_offset.min(offset), None);
                let damage = Damage {
                    log: Arc::clone(log),
                    offset: Offset(offset),
                    told_offset: Offset(told_offset),
                    reason,
                    attempt: 0,
                    questions: Arc::default(),
                    place: stretch.place(position),
                };
                (look.read_bytes, Outcome::Damaged(damage, stretch.next_offset))
            }
        }
    }
}

/// A snapshot of the segment being verified, with the offsets and epochs that its batches must match.
pub(crate) struct Stretch {
    pub(crate) base_offset: i64,
    pub(crate) next_offset: i64,
    pub(crate) size_bytes: u64,
    file_number: u64,
    cut_count: u64,
    epochs: EpochCache,
}

impl Stretch {
    fn place(&self, position: u64) -> Place {
        let Self { base_offset, file_number, cut_count, .. } = *self;
        Place { segment: base_offset, position, file_number, cut_count }
    }

    /// Validates a batch's offsets and leader epoch, which the CRC does not cover, and describes any mismatch. The
    /// batch must start at `expected`, or later if compaction has left a gap.
    pub(crate) fn misfit(&self, header: &BatchHeader, expected: Option<i64>) -> Option<String> {
        let base_offset = header.base_offset.get();
        let last_offset = header.last_offset().map_or(i64::MAX, Offset::get);
        if base_offset < expected.unwrap_or(self.base_offset) || self.next_offset <= last_offset {
            return Some(format!("the batch has unexpected offsets {base_offset} to {last_offset}"));
        }
        let epoch = header.partition_leader_epoch.get();
        let known = self.epochs.epoch_for_offset(base_offset).filter(|known| *known != epoch);
        known.map(|known| format!("the batch has leader epoch {epoch}, expected {known}"))
    }
}

enum Flaw {
    /// The file cannot be opened or read.
    Closed(io::Error),
    /// A batch is corrupt.
    Batch { position: u64, offset: i64, told_offset: i64, reason: String },
}

/// The position of a batch, and the offset after the previous batch if that is known.
#[derive(Clone, Copy)]
struct Step {
    position: u64,
    expected: Option<i64>,
}

struct Look<'a> {
    log: &'a Log,
    stretch: &'a Stretch,
    read_bytes: u64,
}

impl Look<'_> {
    /// Verifies about [`STEP_BYTES`] of batches, starting at `cursor` if given and at `from_offset` otherwise.
    fn through(&mut self, from_offset: i64, end_offset: i64, mark: Option<Mark>) -> Result<Mark, Flaw> {
        let Stretch { base_offset, size_bytes, file_number, .. } = *self.stretch;
        let file = self.log.open_file(file_number, base_offset, FileKind::Log).map_err(Flaw::Closed)?;
        let place = self.stretch.place(0);
        // `after_gap` is the previous batch if it followed an offset gap. Its offset may be the corrupt one, rather
        // than the next batch's.
        let Mark { mut here, mut behind_gap, .. } = mark.unwrap_or_else(|| {
            // If the index lookup fails, scan the segment from the start.
            let start =
                self.log.position_before(file_number, base_offset, size_bytes, from_offset).unwrap_or(0);
            let here = Step { position: start, expected: (start == 0).then_some(base_offset) };
            Mark { place, here, behind_gap: None }
        });
        let mut walker = BatchWalker::batches(&*file, here.position, size_bytes);
        while self.read_bytes < STEP_BYTES && here.expected.is_none_or(|next| next < end_offset) {
            let mut wrong_reads = 0;
            let found = loop {
                let reason = match walker.next_batch() {
                    Ok(None) => {
                        let end = Step { position: size_bytes, expected: Some(self.stretch.next_offset) };
                        return Ok(Mark { place, here: end, behind_gap: None });
                    }
                    Ok(Some((found, _))) => match self.stretch.misfit(&found.header, here.expected) {
                        None => break found,
                        Some(reason) => reason,
                    },
                    Err(error) => told(&error),
                };
                wrong_reads += 1;
                if WRONG_READS_MIN <= wrong_reads {
                    // Skip a corrupt batch before the requested range if its header is usable. It may be deleted on all
                    // other replicas.
                    let passed = BatchWalker::headers(&*file, here.position, size_bytes).next_header();
                    if let Ok(Some(found)) = passed
                        && found.last_offset() < from_offset
                        && self.stretch.misfit(&found.header, here.expected).is_none()
                    {
                        break found;
                    }
                    let (position, offset) = self.blame(behind_gap, here, &*file)?;
                    let mut told_offset = [0; 8];
                    file.read_at(&mut told_offset, position).map_err(Flaw::Closed)?;
                    let told_offset = i64::from_be_bytes(told_offset);
                    return Err(Flaw::Batch { position, offset, told_offset, reason });
                }
                walker = BatchWalker::batches(&*file, here.position, size_bytes);
            };
            self.read_bytes += found.header.size_bytes as u64;
            let left_gap = here.expected.is_some_and(|next| next < found.header.base_offset.get());
            behind_gap = left_gap.then_some(here);
            here = Step {
                position: found.end_position(),
                expected: Some(found.last_offset().saturating_add(1)),
            };
        }
        Ok(Mark { place, here, behind_gap })
    }

    /// Returns the position of the corrupt batch and the offset after the previous batch.
    fn blame(
        &self,
        behind_gap: Option<Step>,
        here: Step,
        file: &dyn chronik_disk::DiskFile,
    ) -> Result<(u64, i64), Flaw> {
        let Step { position, expected } = behind_gap.unwrap_or(here);
        if let Some(expected) = expected {
            return Ok((position, expected));
        }
        // The scan started at this batch, so read the earlier headers to find the offset.
        let mut walker = BatchWalker::headers(file, 0, position);
        let mut before = Step { position: 0, expected: None };
        loop {
            let offset = before.expected.unwrap_or(self.stretch.base_offset);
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

fn told(error: &ScanError) -> String {
    match error {
        ScanError::Io(error) => error.to_string(),
        ScanError::Batch { error, .. } => error.to_string(),
    }
}

impl Log {
    /// The segment that holds an offset, or the next one with data.
    pub(crate) fn stretch_at(&self, offset: i64) -> Option<Stretch> {
        let view = self.view.lock();
        let segment = choose_segment(&view.segments, offset)?;
        Some(Stretch {
            base_offset: segment.base_offset,
            next_offset: segment.next_offset,
            size_bytes: segment.size_bytes,
            file_number: view.file_number,
            cut_count: view.cut_count,
            epochs: view.epochs.clone(),
        })
    }

    /// Whether no segment was truncated or replaced since `location` was recorded.
    pub(crate) fn is_still(&self, place: &Place) -> bool {
        let view = self.view.lock();
        (view.file_number, view.cut_count) == (place.file_number, place.cut_count)
    }
}
