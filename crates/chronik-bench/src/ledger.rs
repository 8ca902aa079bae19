//! Verifies one partition's records, in memory that does not grow with their number.
//!
//! Each producer numbers its records in a partition from zero, and they are acknowledged in that order. So two counters and
//! the skipped ranges describe everything that was acknowledged and read. A record that arrives in a skipped range is
//! reordered, any other old one is duplicated, and an acknowledged one that never arrives is lost.

use std::ops::Range;

use chronik_admin::counted;
use chronik_protocol::records::BatchError;
use serde::Serialize;

use crate::payload::{Times, Value};

/// The skipped ranges that a partition remembers. An older one counts as lost, and a record in it as duplicated.
const GAPS_MAX: usize = 64;
/// The faults that a report describes.
const EXAMPLES_MAX: usize = 5;

/// The `last_fetched_epoch` of a fetch that the leader does not check.
pub(crate) const NO_EPOCH: i32 = -1;

/// What became of the acknowledged records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verification {
    /// The records that the cluster has acknowledged.
    pub acknowledged_count: u64,
    /// The records that the log does not have, or no longer has.
    pub lost_count: u64,
    /// The additional copies of records.
    pub duplicated_count: u64,
    /// The records that follow a later record of their producer.
    pub reordered_count: u64,
    /// The records whose value has changed. A batch that cannot be decoded counts as one.
    pub corrupt_count: u64,
    /// The acknowledged records that the consumers had not reached when the run ended early.
    pub unverified_count: u64,
    /// Whether the final check ran, which compares the end of each log with the acknowledged records.
    pub has_checked_ends: bool,
    /// The descriptions of some faults.
    pub examples: Vec<String>,
}

impl Verification {
    /// Returns whether any record is lost, duplicated, reordered or corrupt.
    pub const fn has_faults(&self) -> bool {
        self.lost_count > 0 || self.duplicated_count > 0 || self.reordered_count > 0 || self.corrupt_count > 0
    }

    fn describe(&mut self, example: impl FnOnce() -> String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(example());
        }
    }
}

/// One producer's records in the partition.
#[derive(Clone, Copy, Debug, Default)]
struct Stream {
    acknowledged_count: u64,
    /// The number after the highest that was read.
    next: u64,
}

/// Records that a producer's later record has skipped.
#[derive(Clone, Debug)]
struct Gap {
    producer: u32,
    numbers: Range<u64>,
    /// The offset of that later record.
    offset: i64,
}

#[derive(Debug)]
pub(crate) struct Ledger {
    /// The next offset to read.
    position: i64,
    /// The leader epoch of the batch before it, with which the leader detects a truncation (KIP-320).
    epoch: i32,
    /// A producer whose next batch the leader has refused as out of sequence.
    refused_producer: Option<u32>,
    streams: Vec<Stream>,
    gaps: Vec<Gap>,
    /// The faults that no later record can change.
    faults: Verification,
}

impl Ledger {
    pub(crate) fn new(producer_count: usize, position: i64) -> Self {
        let streams = vec![Stream::default(); producer_count];
        Self {
            position,
            epoch: NO_EPOCH,
            refused_producer: None,
            streams,
            gaps: Vec::new(),
            faults: Verification::default(),
        }
    }

    pub(crate) const fn position(&self) -> i64 {
        self.position
    }

    pub(crate) const fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Moves past a batch of this leader epoch.
    pub(crate) const fn advance(&mut self, position: i64, epoch: i32) {
        if self.position < position {
            (self.position, self.epoch) = (position, epoch);
        }
    }

    pub(crate) fn has_faults(&self) -> bool {
        !self.gaps.is_empty() || self.faults.has_faults()
    }

    /// Notes that a producer's next `count` records are acknowledged.
    pub(crate) fn acknowledge(&mut self, producer: u32, count: u64) {
        self.streams[producer as usize].acknowledged_count += count;
    }

    /// Notes that the leader lacks a producer's last acknowledged batch, as its sequence error shows.
    pub(crate) const fn refuse(&mut self, producer: u32) {
        self.refused_producer = Some(producer);
    }

    /// Counts a batch that cannot be decoded. Its header is unreliable, so the number of its records is unknown.
    pub(crate) fn reject_batch(&mut self, error: &BatchError) {
        let position = self.position;
        self.faults.corrupt_count += 1;
        self.faults.describe(|| format!("at offset {position}, {error}"));
    }

    /// Checks the record at an offset. Returns its times if it is read for the first time.
    pub(crate) fn read(&mut self, offset: i64, value: Value) -> Option<Times> {
        let stamp = match value {
            Value::Foreign => return None,
            Value::Intact(stamp)
                if (stamp.producer as usize) < self.streams.len() && stamp.number < u64::MAX =>
            {
                stamp
            }
            Value::Intact(_) | Value::Corrupt => {
                self.faults.corrupt_count += 1;
                self.faults.describe(|| {
                    format!("the value at offset {offset} differs from the one that was written")
                });
                return None;
            }
        };
        let (producer, number) = (stamp.producer, stamp.number);
        let stream = &mut self.streams[producer as usize];
        if stream.next <= number {
            let numbers = std::mem::replace(&mut stream.next, number + 1)..number;
            self.add_gap(Gap { producer, numbers, offset });
            return Some(stamp.times);
        }
        let record = || format!("record {number} of producer {producer}");
        let skipped =
            self.gaps.iter().position(|gap| gap.producer == producer && gap.numbers.contains(&number));
        let Some(gap) = skipped.map(|index| self.gaps.remove(index)) else {
            self.faults.duplicated_count += 1;
            self.faults.describe(|| format!("offset {offset} repeats {}", record()));
            return None;
        };
        self.faults.reordered_count += 1;
        self.faults
            .describe(|| format!("{} is at offset {offset}, after a later one at {}", record(), gap.offset));
        self.add_gap(Gap { numbers: gap.numbers.start..number, ..gap });
        self.add_gap(Gap { numbers: number + 1..gap.numbers.end, ..gap });
        Some(stamp.times)
    }

    fn add_gap(&mut self, gap: Gap) {
        if gap.numbers.is_empty() {
            return;
        }
        if self.gaps.len() == GAPS_MAX {
            let oldest = self.gaps.remove(0);
            lose(&mut self.faults, &oldest);
        }
        self.gaps.push(gap);
    }

    /// Moves the position into the log's range, after a fetch was out of range. So is one with an epoch that the leader lacks.
    pub(crate) fn reset(&mut self, start: i64, end: i64) {
        let position = self.position;
        self.epoch = NO_EPOCH;
        if position < start {
            // The next record of each producer shows what is missing.
            self.faults.describe(|| {
                format!(
                    "retention or a trim deleted offsets {position} to {} before they were read",
                    start - 1
                )
            });
            self.position = start;
        } else if end < position {
            self.truncate(end);
        }
    }

    /// Counts the records that were read from `end` on as lost. The leader's log lacks at least the last one.
    pub(crate) fn truncate(&mut self, end: i64) {
        let (position, end) = (self.position, end.min(self.position.saturating_sub(1)));
        self.faults.lost_count = self.faults.lost_count.saturating_add(position.abs_diff(end));
        self.faults
            .describe(|| format!("the log was truncated to offset {end} after it was read up to {position}"));
        (self.position, self.epoch) = (end, NO_EPOCH);
    }

    /// Adds this partition to `total`. Unread records are lost if the consumer has reached the end of the log.
    pub(crate) fn conclude(&self, partition: usize, is_at_end: bool, total: &mut Verification) {
        let mut own = self.faults.clone();
        for gap in &self.gaps {
            lose(&mut own, gap);
        }
        for (producer, stream) in (0..).zip(&self.streams) {
            total.acknowledged_count += stream.acknowledged_count;
            let numbers = stream.next..stream.acknowledged_count;
            if !is_at_end {
                total.unverified_count += numbers.end.saturating_sub(numbers.start);
            } else if !numbers.is_empty() {
                lose(&mut own, &Gap { producer, numbers, offset: self.position });
            }
        }
        if let Some(producer) = self.refused_producer {
            own.lost_count = own.lost_count.max(1);
            own.describe(|| format!("the leader lacks the last acknowledged batch of producer {producer}"));
        }
        total.lost_count = total.lost_count.saturating_add(own.lost_count);
        total.duplicated_count += own.duplicated_count;
        total.reordered_count += own.reordered_count;
        total.corrupt_count += own.corrupt_count;
        for example in own.examples {
            total.describe(|| format!("partition {partition}: {example}"));
        }
    }
}

fn lose(faults: &mut Verification, Gap { producer, numbers, offset }: &Gap) {
    let count = numbers.end - numbers.start;
    faults.lost_count = faults.lost_count.saturating_add(count);
    faults.describe(|| {
        format!("the log lacks {} of producer {producer} before offset {offset}", counted(count, "record"))
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payload::Stamp;

    fn value(producer: u32, number: u64) -> Value {
        Value::Intact(Stamp { producer, number, times: Times::default() })
    }

    /// Returns a ledger that has read these records of producer 0, each followed by the next one of producer 1.
    fn after_reading(acknowledged_count: u64, numbers: impl IntoIterator<Item = u64>) -> Ledger {
        let mut ledger = Ledger::new(2, 0);
        ledger.acknowledge(0, acknowledged_count);
        for (other, number) in (0..).zip(numbers) {
            for value in [value(0, number), value(1, other)] {
                ledger.read(ledger.position(), value);
                ledger.advance(ledger.position() + 1, 3);
            }
        }
        ledger
    }

    fn conclude(ledger: &Ledger, is_at_end: bool) -> Verification {
        let mut total = Verification::default();
        ledger.conclude(7, is_at_end, &mut total);
        total
    }

    /// Returns the lost, duplicated and reordered records.
    fn faults(acknowledged_count: u64, numbers: &[u64]) -> [u64; 3] {
        let total = conclude(&after_reading(acknowledged_count, numbers.iter().copied()), true);
        assert_eq!(total.has_faults(), !total.examples.is_empty());
        [total.lost_count, total.duplicated_count, total.reordered_count]
    }

    #[test]
    fn records_in_order_pass_even_if_the_last_are_not_acknowledged() {
        assert_eq!(faults(4, &[0, 1, 2, 3]), [0, 0, 0]);
        assert_eq!(faults(2, &[0, 1, 2, 3]), [0, 0, 0]);
    }

    #[test]
    fn lost_records_are_found_at_the_start_in_the_middle_and_at_the_end() {
        assert_eq!(faults(4, &[1, 2, 3]), [1, 0, 0]);
        assert_eq!(faults(4, &[0, 3]), [2, 0, 0]);
        assert_eq!(faults(4, &[0]), [3, 0, 0]);
        assert_eq!(faults(4, &[]), [4, 0, 0]);
    }

    #[test]
    fn duplicated_records_are_found() {
        assert_eq!(faults(3, &[0, 1, 2, 2]), [0, 1, 0]);
        assert_eq!(faults(3, &[0, 1, 0, 1, 2]), [0, 2, 0]);
    }

    #[test]
    fn reordered_records_are_neither_lost_nor_duplicated() {
        assert_eq!(faults(3, &[0, 2, 1]), [0, 0, 1]);
        assert_eq!(faults(5, &[4, 2, 0, 3, 1]), [0, 0, 4]);
    }

    #[test]
    fn a_duplicate_does_not_make_up_for_a_lost_record() {
        assert_eq!(faults(5, &[0, 4, 2, 2, 4]), [2, 2, 1]);
    }

    #[test]
    fn unread_records_are_unverified_before_the_end_of_the_log() {
        let total = conclude(&after_reading(9, [0, 2]), false);
        assert_eq!((total.acknowledged_count, total.lost_count, total.unverified_count), (9, 1, 6));
        assert_eq!(total.examples, ["partition 7: the log lacks 1 record of producer 0 before offset 2"]);
    }

    #[test]
    fn records_that_are_truncated_after_their_read_are_lost() {
        let mut ledger = after_reading(3, [0, 1, 2]);
        ledger.reset(0, 6);
        assert!(!ledger.has_faults() && ledger.epoch() == NO_EPOCH);
        ledger.reset(0, 2);
        assert_eq!((ledger.position(), conclude(&ledger, true).lost_count), (2, 4));
    }

    #[test]
    fn a_diverging_log_has_lost_records_however_long_it_is() {
        for (end, expected) in [(2, (2, 4)), (6, (5, 1)), (90, (5, 1))] {
            let mut ledger = after_reading(3, [0, 1, 2]);
            ledger.advance(4, 2);
            assert_eq!(ledger.epoch(), 3);
            ledger.truncate(end);
            assert_eq!((ledger.position(), conclude(&ledger, true).lost_count), expected);
            assert_eq!(ledger.epoch(), NO_EPOCH);
        }
    }

    #[test]
    fn a_sequence_error_is_a_loss_unless_the_consumer_has_counted_it() {
        for (numbers, lost_count) in [(vec![0, 1, 2, 3], 1), (vec![0, 1], 2)] {
            let mut ledger = after_reading(4, numbers);
            ledger.refuse(0);
            assert_eq!(conclude(&ledger, true).lost_count, lost_count);
        }
    }

    #[test]
    fn changed_values_and_unknown_producers_are_corrupt_and_foreign_records_are_ignored() {
        let mut ledger = Ledger::new(1, 0);
        for value in [Value::Foreign, Value::Corrupt, value(1, 0), value(0, u64::MAX)] {
            assert_eq!(ledger.read(0, value), None);
        }
        assert_eq!(conclude(&ledger, true).corrupt_count, 3);
    }

    #[test]
    fn many_faults_are_all_counted_in_bounded_memory() {
        let ledger = after_reading(20_000, (0..10_000).map(|number| 2 * number));
        assert_eq!((ledger.gaps.len(), ledger.faults.examples.len()), (GAPS_MAX, EXAMPLES_MAX));
        assert_eq!(conclude(&ledger, true).lost_count, 10_000);
    }
}
