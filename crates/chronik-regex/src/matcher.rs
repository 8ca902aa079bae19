//! A backtracking matcher that counts its steps.
//!
//! Once a search has taken a few steps for each byte, it remembers which choices have failed at which position, and
//! does not try them again. So nested repetitions take linear time, unless the pattern has a backreference.

use regex_automata::util::look::{Look, LookMatcher};

use crate::TooComplex;
use crate::program::{Op, Program};
use crate::tree::{Isolated, Set};

/// The open choices of one search. Each takes 16 bytes.
const FRAMES_MAX: usize = 8 << 20;
/// The size of the table of failures, in bits. A search that needs a larger one runs without it.
const TABLE_BITS_MAX: usize = 256 << 20;
/// The steps for each byte after which a search starts to remember failures.
const PLAIN_STEPS_PER_BYTE: u64 = 4;
/// The value of a slot that has no position. Every text is shorter.
const UNSET: usize = u32::MAX as usize;

/// What to do if the rest of the pattern fails.
#[derive(Clone, Copy)]
enum Frame {
    /// Try the second instruction of the split at `pc`.
    Retry {
        pc: u32,
        second: u32,
        at: u32,
    },
    /// Remember that both instructions of a split have failed.
    Failed {
        pc: u32,
        at: u32,
    },
    /// Give back one character of a run, unless it ends at `shortest`.
    Shorten {
        pc: u32,
        shortest: u32,
        at: u32,
    },
    Restore {
        slot: u32,
        value: u32,
    },
}

#[expect(clippy::cast_possible_truncation, reason = "texts and programs are smaller than 4 GiB")]
const fn narrow(number: usize) -> u32 {
    number as u32
}

pub(crate) fn is_match(program: &Program, text: &str, steps_left: &mut u64) -> Result<bool, TooComplex> {
    if UNSET <= text.len() {
        return Err(TooComplex);
    }
    let table_bits = program.row_count.saturating_mul(text.len() + 1);
    let plain_steps = PLAIN_STEPS_PER_BYTE * (text.len() as u64 + 16);
    let has_table = (1..=TABLE_BITS_MAX).contains(&table_bits);
    let mut matcher = Matcher {
        program,
        text,
        table_below: if has_table { steps_left.saturating_sub(plain_steps) } else { 0 },
        steps_left,
        frames: Vec::new(),
        slots: vec![UNSET; program.slot_count],
        failures: Vec::new(),
    };
    matcher.spend(program.slot_count / 8)?;
    let is_anchored = matches!(program.ops.first(), Some(Op::Look(Look::Start)));
    let starts = (0..=text.len()).filter(|at| text.is_char_boundary(*at));
    for start in starts.take(if is_anchored { 1 } else { usize::MAX }) {
        if matcher.run(0, start, false)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

struct Matcher<'a> {
    program: &'a Program,
    text: &'a str,
    steps_left: &'a mut u64,
    /// The table of failures is created when fewer steps than these are left.
    table_below: u64,
    frames: Vec<Frame>,
    slots: Vec<usize>,
    /// One bit for each row and position.
    failures: Vec<u64>,
}

impl Matcher<'_> {
    #[inline]
    fn spend(&mut self, steps: usize) -> Result<(), TooComplex> {
        let left = self.steps_left.checked_sub(steps as u64);
        *self.steps_left = left.unwrap_or(0);
        if left.is_some() { Ok(()) } else { Err(TooComplex) }
    }

    /// Matches from an instruction to its [`Op::Accept`], and returns the position there.
    fn run(&mut self, mut pc: usize, mut at: usize, is_backward: bool) -> Result<Option<usize>, TooComplex> {
        let (program, base) = (self.program, self.frames.len());
        loop {
            self.spend(1)?;
            let following = pc + 1;
            let mut next = match &program.ops[pc] {
                Op::Accept => return Ok(Some(at)),
                Op::Run { set, min, max } => {
                    self.consume(pc, set, (*min, *max), at, is_backward)?.map(|end| (following, end))
                }
                Op::Look(look) => {
                    LookMatcher::new().matches(*look, self.text.as_bytes(), at).then_some((following, at))
                }
                Op::Split(..) if self.has_failed(pc, at) => None,
                Op::Split(first, second) => {
                    self.push(Frame::Retry { pc: narrow(pc), second: narrow(*second), at: narrow(at) })?;
                    Some((*first, at))
                }
                Op::Jump(target) => Some((*target, at)),
                Op::Save(slot) => {
                    self.save(*slot, at)?;
                    Some((following, at))
                }
                Op::Close(slot) => {
                    let start = self.slots[*slot];
                    self.save(slot + 1, start.min(at))?;
                    self.save(slot + 2, start.max(at))?;
                    Some((following, at))
                }
                Op::EndIteration { slot, head } => {
                    Some((if self.slots[*slot] == at { following } else { *head }, at))
                }
                Op::Backreference { slot, ignores_case } => {
                    self.repeat_group(*slot, *ignores_case, at, is_backward)?.map(|end| (following, end))
                }
                Op::IfGroup { slot, otherwise } => {
                    Some((if self.slots[slot + 1] == UNSET { *otherwise } else { following }, at))
                }
                Op::Isolated { kind, next } => {
                    self.isolated(*kind, following, at, is_backward)?.map(|end| (*next, end))
                }
            };
            if next.is_none() {
                next = self.backtrack(base, is_backward)?;
            }
            let Some(next) = next else { return Ok(None) };
            (pc, at) = next;
        }
    }

    /// The next character in a direction, and the position beyond it.
    #[inline]
    fn step(&self, at: usize, is_backward: bool) -> Option<(char, usize)> {
        if is_backward {
            return self.text.get(..at)?.chars().next_back().map(|found| (found, at - found.len_utf8()));
        }
        match *self.text.as_bytes().get(at)? {
            byte @ 0..0x80 => Some((char::from(byte), at + 1)),
            _ => self.text.get(at..)?.chars().next().map(|found| (found, at + found.len_utf8())),
        }
    }

    fn consume(
        &mut self,
        pc: usize,
        set: &Set,
        (min, max): (usize, usize),
        mut at: usize,
        is_backward: bool,
    ) -> Result<Option<usize>, TooComplex> {
        let (mut count, mut shortest) = (0, at);
        while count < max
            && let Some((found, next)) = self.step(at, is_backward)
            && set.contains(found)
            // A run without a limit that has failed at a position has also failed at all later ones.
            && !(max == usize::MAX && min <= count && self.has_failed(pc, next))
        {
            (count, at) = (count + 1, next);
            if count <= min {
                shortest = at;
            }
        }
        self.spend(count.saturating_sub(1))?;
        if count < min {
            return Ok(None);
        }
        if min < max {
            self.push(Frame::Shorten { pc: narrow(pc), shortest: narrow(shortest), at: narrow(at) })?;
        }
        Ok((!self.has_failed(pc, at)).then_some(at))
    }

    fn repeat_group(
        &mut self,
        slot: usize,
        ignores_case: bool,
        mut at: usize,
        is_backward: bool,
    ) -> Result<Option<usize>, TooComplex> {
        let text = self.text;
        let Some(captured) = text.get(self.slots[slot + 1]..self.slots[slot + 2]) else { return Ok(None) };
        let mut chars = captured.chars();
        while let Some(wanted) = if is_backward { chars.next_back() } else { chars.next() } {
            self.spend(1)?;
            let Some((found, next)) = self.step(at, is_backward) else { return Ok(None) };
            let is_same = found == wanted || (ignores_case && found.to_lowercase().eq(wanted.to_lowercase()));
            if !is_same {
                return Ok(None);
            }
            at = next;
        }
        Ok(Some(at))
    }

    fn isolated(
        &mut self,
        kind: Isolated,
        pc: usize,
        at: usize,
        is_backward: bool,
    ) -> Result<Option<usize>, TooComplex> {
        let base = self.frames.len();
        let end = self.run(pc, at, kind.is_backward(is_backward))?;
        // Its choices are dropped, but what it has captured must be undone later.
        let mut kept = base;
        for index in base..self.frames.len() {
            if matches!(self.frames[index], Frame::Restore { .. }) {
                self.frames.swap(kept, index);
                kept += 1;
            }
        }
        self.frames.truncate(kept);
        Ok(match kind {
            Isolated::Atomic => end,
            Isolated::Around { is_negated, .. } => (end.is_some() != is_negated).then_some(at),
        })
    }

    /// Returns the instruction and the position of the latest open choice above `base`.
    fn backtrack(&mut self, base: usize, is_backward: bool) -> Result<Option<(usize, usize)>, TooComplex> {
        if *self.steps_left < self.table_below {
            let words = (self.program.row_count * (self.text.len() + 1)).div_ceil(64);
            self.spend(words / 16)?;
            (self.failures, self.table_below) = (vec![0; words], 0);
        }
        while base < self.frames.len()
            && let Some(frame) = self.frames.pop()
        {
            match frame {
                Frame::Restore { slot, value } => self.slots[slot as usize] = value as usize,
                Frame::Failed { pc, at } => self.mark_failed(pc as usize, at as usize),
                Frame::Retry { pc, second, at } => {
                    if !self.failures.is_empty() && self.frames.len() < FRAMES_MAX / 2 {
                        self.frames.push(Frame::Failed { pc, at });
                    }
                    return Ok(Some((second as usize, at as usize)));
                }
                Frame::Shorten { pc, shortest, at } => {
                    self.spend(1)?;
                    self.mark_failed(pc as usize, at as usize);
                    let shorter = self.step(at as usize, !is_backward).filter(|_| at != shortest);
                    let Some((_, at)) = shorter else { continue };
                    self.frames.push(Frame::Shorten { pc, shortest, at: narrow(at) });
                    if !self.has_failed(pc as usize, at) {
                        return Ok(Some((pc as usize + 1, at)));
                    }
                }
            }
        }
        Ok(None)
    }

    fn push(&mut self, frame: Frame) -> Result<(), TooComplex> {
        if FRAMES_MAX <= self.frames.len() {
            return Err(TooComplex);
        }
        self.frames.push(frame);
        Ok(())
    }

    fn save(&mut self, slot: usize, at: usize) -> Result<(), TooComplex> {
        let value = std::mem::replace(&mut self.slots[slot], at);
        self.push(Frame::Restore { slot: narrow(slot), value: narrow(value) })
    }

    /// The word and the bit for a choice, if the table has it.
    #[inline]
    fn cell(&self, pc: usize, at: usize) -> Option<(usize, u64)> {
        if self.failures.is_empty() {
            return None;
        }
        let index = self.program.rows[pc]? * (self.text.len() + 1) + at;
        Some((index / 64, 1 << (index % 64)))
    }

    /// Whether a split has failed at a position, or the instructions after a run that ends there.
    #[inline]
    fn has_failed(&self, pc: usize, at: usize) -> bool {
        self.cell(pc, at).is_some_and(|(word, bit)| self.failures[word] & bit != 0)
    }

    fn mark_failed(&mut self, pc: usize, at: usize) {
        if let Some((word, bit)) = self.cell(pc, at) {
            self.failures[word] |= bit;
        }
    }
}
