//! Writes the records of a replay in batches, and tracks which letters remain.

use std::collections::{BTreeMap, BTreeSet};

use chronik_client::Deadline;
use chronik_types::{TimestampMs, TopicPartition};

use super::OffsetRanges;
use crate::error::AdminError;
use crate::records::{NewRecord, Producer};

/// The number of letters in one send. It bounds how many a continuation repeats.
const PENDING_MAX: usize = 200;

/// How far a replay has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplayProgress {
    /// The number of records that are known to be written.
    pub written_count: usize,
    /// The offsets at which to continue.
    pub rest: OffsetRanges,
    /// The number of letters in `rest` that are written, or may be.
    pub repeat_count: usize,
}

/// A letter whose record is buffered.
struct Pending {
    partition: i32,
    offset: i64,
    target: TopicPartition,
}

pub(super) struct Writer {
    pub(super) progress: ReplayProgress,
    pub(super) producers: BTreeMap<String, Producer>,
    pending: Vec<Pending>,
}

impl Writer {
    pub(super) fn new(rest: OffsetRanges) -> Self {
        let progress = ReplayProgress { rest, ..ReplayProgress::default() };
        Self { progress, producers: BTreeMap::new(), pending: Vec::new() }
    }

    /// Buffers the record of the letter at a position. Returns true if the caller should [send](Self::send).
    pub(super) fn add(
        &mut self,
        (partition, offset): (i32, i64),
        topic: &str,
        record: NewRecord,
    ) -> Result<bool, AdminError> {
        let unplanned = || AdminError::Invalid(format!("the plan has no letter for {topic}"));
        let producer = self.producers.get_mut(topic).ok_or_else(unplanned)?;
        let target = TopicPartition::new(topic, producer.partition_of(&record)?);
        self.pending.push(Pending { partition, offset, target });
        Ok(producer.add(record)? || self.pending.len() >= PENDING_MAX)
    }

    pub(super) fn send(&mut self, now: TimestampMs, deadline: Deadline) -> Result<(), AdminError> {
        let mut written: BTreeMap<TopicPartition, usize> = BTreeMap::new();
        let result = self.producers.iter_mut().try_for_each(|(topic, producer)| {
            let result = producer.send(now, deadline);
            for batch in producer.sent() {
                *written.entry(TopicPartition::new(topic.as_str(), batch.partition)).or_default() +=
                    batch.count;
            }
            result
        });
        // Without a response, a batch may have been written.
        let is_uncertain = result.as_ref().is_err_and(|error| !error.is_refusal());
        self.progress.advance(&std::mem::take(&mut self.pending), written, is_uncertain);
        result
    }
}

impl ReplayProgress {
    /// Accounts for a send that has written the first records of each target partition.
    fn advance(
        &mut self,
        pending: &[Pending],
        mut written: BTreeMap<TopicPartition, usize>,
        is_uncertain: bool,
    ) {
        let mut stalled = BTreeSet::new();
        for Pending { partition, offset, target } in pending {
            let Some(left) = written.get_mut(target).filter(|left| **left > 0) else {
                stalled.insert(*partition);
                self.repeat_count += usize::from(is_uncertain);
                continue;
            };
            *left -= 1;
            self.written_count += 1;
            if stalled.contains(partition) {
                self.repeat_count += 1;
            } else {
                self.rest.remove_through(*partition, *offset);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rest_begins_at_the_first_letter_of_each_partition_that_is_not_written() {
        let target = |index| TopicPartition::new("orders", index);
        let pending = [(0, 10, 0), (1, 5, 0), (0, 12, 1), (0, 13, 0), (0, 14, 0)]
            .map(|(partition, offset, index)| Pending { partition, offset, target: target(index) });
        let after = |written: &[(i32, usize)], is_uncertain| {
            let mut progress = Writer::new("0:10-20,1:5".parse().unwrap()).progress;
            let written = written.iter().map(|(index, count)| (target(*index), *count)).collect();
            progress.advance(&pending, written, is_uncertain);
            (progress.written_count, progress.rest.to_string(), progress.repeat_count)
        };
        assert_eq!(after(&[(0, 4), (1, 1)], false), (5, "0:15-20".to_owned(), 0));
        assert_eq!(after(&[(0, 3)], false), (3, "0:11-20".to_owned(), 1));
        assert_eq!(after(&[(0, 3)], true), (3, "0:11-20".to_owned(), 3));
        assert_eq!(after(&[], false), (0, "0:10-20,1:5".to_owned(), 0));
    }
}
