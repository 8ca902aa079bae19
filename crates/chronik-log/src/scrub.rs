//! Looking through what is committed for batches that are not what was written there.
//!
//! Disks forget, and nobody notices before a record is read, perhaps from the last replica that has it. A [`Scrubber`] reads
//! everything once in a while, at a pace that nobody feels, and out of turn what a reader has stumbled over. What it finds
//! damaged it gives to its caller, who gets the bytes from another replica ([`Log::repair`]), and looks at again until it is
//! sound.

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

/// How much is read in one step, in bytes.
const STEP_BYTES: u64 = 512 * 1024;

/// How much is looked at where a reader has stumbled, in bytes: what clients get at a time by default. They do not say which
/// batch of it they could not read.
const SUSPECT_BYTES: u64 = 1 << 20;

/// How often in a row a batch must be read wrongly to count as damaged. A bit may flip on its way from the disk.
const WRONG_READS_MIN: usize = 3;

/// The most damaged places that are looked at again and again. The next pass finds those that are too many.
const DAMAGED_MAX: usize = 256;

/// How long until a damaged place is looked at again, in milliseconds: time enough to ask another replica. It doubles each
/// time.
const RETRY_MS_MIN: u64 = 50;
/// The longest such pause: a replica that has the batch may be away for long.
const RETRY_MS_MAX: u64 = 30_000;

/// How a [`Scrubber`] goes about it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScrubberOptions {
    /// `log.scrub.max.bytes.per.second`: the most that it reads.
    pub max_bytes_per_second: f64,
    /// `log.scrub.interval.ms`: how long after one pass over all logs the next one begins.
    pub interval_ms: u64,
}

impl Default for ScrubberOptions {
    fn default() -> Self {
        Self { max_bytes_per_second: 16_777_216.0, interval_ms: 86_400_000 }
    }
}

/// A place in a log where a batch is not what was written there.
#[derive(Clone)]
pub struct Damage {
    /// The log.
    pub log: Arc<Log>,
    /// Behind the batch before it: the damaged one holds this offset, or begins later where compaction has left a gap.
    pub offset: Offset,
    /// What is wrong with it.
    pub reason: String,
    /// How often it was found so before.
    pub attempt: u32,
    /// How often another replica was asked about it.
    questions: Arc<AtomicUsize>,
    /// Where it says itself that it begins, which may be what has rotted.
    told_offset: Offset,
    pub(crate) place: Place,
}

impl Damage {
    /// Notes that another replica is asked about it now, and says how often one was before.
    pub fn count_question(&self) -> usize {
        self.questions.fetch_add(1, Ordering::Relaxed)
    }

    /// From where to ask another replica for what was there. In a gap that one may have more than it gives at a time: every
    /// other round begins where the batch itself says.
    pub fn wanted_offset(&self, round: usize) -> Offset {
        let offset = if round % 2 == 1 { self.told_offset.max(self.offset) } else { self.offset };
        // The log may begin within the batch.
        offset.max(self.log.log_start_offset())
    }
}

/// Where a batch lies, or should.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The segment's base offset.
    pub(crate) segment: i64,
    /// In its file, in bytes.
    pub(crate) position: u64,
    /// With the next one it tells whether the log still is what it was.
    pub(crate) file_number: u64,
    pub(crate) cut_count: u64,
}

/// What a step has led to.
pub struct ScrubStep {
    /// When to do the next one.
    pub next: MonotonicMs,
    /// What was found damaged, if anything.
    pub damage: Option<Damage>,
}

/// Looks through the logs of a manager, one after the other.
pub struct Scrubber {
    manager: Arc<LogManager>,
    options: ScrubberOptions,
    throttle: Throttle,
    /// When enough time has gone by for what was read. Whoever is woken before waits.
    rested: MonotonicMs,
    /// Where the pass over all logs is.
    pass: Option<Walk>,
    /// The log that the pass has come to last; `None` before the first.
    last: Option<TopicPartition>,
    next_pass: MonotonicMs,
    /// What is looked at out of turn: where a reader has stumbled, and what was found damaged.
    doubtful: Vec<Doubt>,
    /// Whether the last step was out of turn. The pass has every other one at least.
    was_out_of_turn: bool,
}

struct Doubt {
    walk: Walk,
    /// What was found damaged there last.
    found: Option<Damage>,
    not_before: MonotonicMs,
}

/// A stretch of a log that is looked through.
struct Walk {
    log: Arc<Log>,
    next_offset: i64,
    end_offset: i64,
    /// No more than this is read, but for whole batches.
    left_bytes: u64,
    /// Where the last piece ended. Without its index a segment is read from the beginning, which takes many pieces.
    mark: Option<Mark>,
}

/// Where a look at a segment has come to.
#[derive(Clone, Copy)]
struct Mark {
    place: Place,
    here: Step,
    behind_gap: Option<Step>,
}

/// What became of a piece of a walk.
enum Outcome {
    /// There is more.
    GoesOn,
    /// Nothing is left to be looked at, or can be for now.
    Over,
    /// Something is damaged, in the segment that ends at this offset.
    Damaged(Damage, i64),
}

impl Scrubber {
    /// One that does nothing until it is driven.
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

    /// Reads a little, and says when it wants to be called again.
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

    /// Whether a pass has begun and has not ended.
    fn is_passing(&self) -> bool {
        self.pass.is_some() || self.last.is_some()
    }

    /// When there is something to do.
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
            // A reader has stumbled over what was found before.
            Outcome::Damaged(damage, _) if doubt.found.is_none() && self.hurry(now, &damage) => None,
            Outcome::Damaged(damage, _) => Some(self.doubt(now, doubt.walk, doubt.found, damage)),
        };
        (read_bytes, damage)
    }

    /// Has what was found damaged before be looked at next; false where it was not.
    fn hurry(&mut self, now: MonotonicMs, damage: &Damage) -> bool {
        let is_same = |found: &Damage| found.offset == damage.offset && Arc::ptr_eq(&found.log, &damage.log);
        let known = self.doubtful.iter_mut().find(|doubt| doubt.found.as_ref().is_some_and(is_same));
        known.map(|known| known.not_before = now).is_some()
    }

    /// Goes on with the pass over all logs.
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
                // The rest of the segment can only be looked at once this is repaired.
                let rest = Walk::new(Arc::clone(&walk.log), walk.next_offset, segment_end, u64::MAX);
                walk.next_offset = segment_end;
                self.pass = Some(walk);
                Some(self.doubt(now, rest, None, damage))
            }
        };
        (read_bytes, damage)
    }

    /// Has a damaged place looked at again later.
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

    /// Looks at the next piece, and says how many bytes that took.
    fn step(&mut self) -> (u64, Outcome) {
        let log = &self.log;
        // Only what is committed is the same on all replicas.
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
                // What lies before the offset is only read on the way there.
                if let Some(next_offset) = mark.here.expected.filter(|next| self.next_offset < *next) {
                    self.next_offset = next_offset;
                    self.left_bytes = self.left_bytes.saturating_sub(look.read_bytes);
                }
                self.mark = Some(mark);
                (look.read_bytes, Outcome::GoesOn)
            }
            // It was cut or replaced meanwhile, and what was read is of nothing.
            Err(_) if !log.is_still(&stretch.place(0)) => (look.read_bytes, Outcome::GoesOn),
            Err(Flaw::Closed(error)) => {
                let partition = log.topic_partition();
                tracing::warn!(%partition, segment = stretch.base_offset, %error, "cannot scrub the segment");
                self.next_offset = stretch.next_offset;
                (look.read_bytes, Outcome::GoesOn)
            }
            Err(Flaw::Batch { position, offset, told_offset, reason }) => {
                // It may lie before where this piece began, and is what to begin with the next time.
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

/// A segment as it is looked through, and what its batches are held against.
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

    /// What is wrong with a batch that should begin at `expected`, or later where compaction has left a gap. No checksum
    /// covers its offset and its leader epoch.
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
    /// The file cannot be opened.
    Closed(io::Error),
    /// A batch is not what was written.
    Batch { position: u64, offset: i64, told_offset: i64, reason: String },
}

/// A place where a batch begins, and the offset behind the one before it where that is known.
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
    /// Looks at the batches from `from_offset` on, or from where it was left, at [`STEP_BYTES`] of them.
    fn through(&mut self, from_offset: i64, end_offset: i64, mark: Option<Mark>) -> Result<Mark, Flaw> {
        let Stretch { base_offset, size_bytes, file_number, .. } = *self.stretch;
        let file = self.log.open_file(file_number, base_offset, FileKind::Log).map_err(Flaw::Closed)?;
        let place = self.stretch.place(0);
        // `behind_gap` is the last batch, where it left a gap before it: its offset may be what is wrong, and not the next one's.
        let Mark { mut here, mut behind_gap, .. } = mark.unwrap_or_else(|| {
            // Where the index leads to nothing the segment is read from its beginning.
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
                    // What ends before is not asked for, and may be deleted on all replicas. Its header leads past it.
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

    /// Where the damaged batch begins, and the offset behind the one before it.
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
        // The walk has begun with it. The headers before it tell.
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
                // One before it is damaged as well.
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

    /// Whether nothing was cut or replaced since a place was found.
    pub(crate) fn is_still(&self, place: &Place) -> bool {
        let view = self.view.lock();
        (view.file_number, view.cut_count) == (place.file_number, place.cut_count)
    }
}
