//! Reads the latest records of partitions, like `tail`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use chronik_client::Client;
use chronik_types::{TimestampMs, TopicPartition};

use super::{Isolation, Range, Reader, Record};
use crate::error::AdminError;
use crate::layout::Layout;

/// The maximum number of records buffered for the partitions being read at once.
const BUFFERED_RECORDS_MAX: usize = 100_000;

/// Returns the latest `count` records across all ranges, oldest first.
///
/// Markers and compaction leave gaps in the offsets, so the last ten records may span more than ten offsets. If a read
/// finds too few records, the next one covers a preceding range of twice the length.
pub fn last_records(
    client: &Client,
    layout: &Layout,
    ranges: &[(TopicPartition, Range)],
    isolation: Isolation,
    count: usize,
    limit: Duration,
) -> Result<Vec<Record>, AdminError> {
    let mut newest: Vec<(TimestampMs, Record)> = Vec::new();
    let chunk_size = (BUFFERED_RECORDS_MAX / count.max(1)).max(1);
    for chunk in ranges.chunks(chunk_size) {
        let mut tails: BTreeMap<TopicPartition, Tail> =
            chunk.iter().map(|(id, range)| (id.clone(), Tail::new(*range))).collect();
        while tails.values().any(|tail| tail.needs_more(count)) {
            let incomplete = tails.iter_mut().filter(|(_, tail)| tail.needs_more(count));
            let parts: Vec<_> = incomplete.map(|(id, tail)| (id.clone(), tail.step_back(count))).collect();
            let mut reader = Reader::new(client.clone(), layout.clone(), parts).with_isolation(isolation);
            while let Some(record) = reader.next(limit)? {
                let id = TopicPartition::new(Arc::clone(&record.topic), record.partition);
                if let Some(tail) = tails.get_mut(&id) {
                    tail.earlier.push_back(record);
                    if tail.earlier.len() > count {
                        tail.earlier.pop_front();
                    }
                }
            }
            for tail in tails.values_mut() {
                tail.join(count);
            }
        }
        newest.extend(tails.into_values().flat_map(Tail::with_sort_keys));
        // The sort is stable and a partition's keys never decrease, so its records stay in offset order.
        newest.sort_by_key(|(time, _)| *time);
        newest.drain(..newest.len().saturating_sub(count));
    }
    Ok(newest.into_iter().map(|(_, record)| record).collect())
}

/// The latest records of one partition that have been read so far.
struct Tail {
    start: i64,
    /// The lowest offset read so far.
    from: i64,
    step: i64,
    records: VecDeque<Record>,
    /// The records found by the current backward step.
    earlier: VecDeque<Record>,
}

impl Tail {
    fn new(range: Range) -> Self {
        let (records, earlier) = (VecDeque::new(), VecDeque::new());
        Self { start: range.from, from: range.until, step: 0, records, earlier }
    }

    fn needs_more(&self, count: usize) -> bool {
        self.records.len() < count && self.start < self.from
    }

    /// Returns the preceding range to read, twice as long as the previous one.
    fn step_back(&mut self, count: usize) -> Range {
        self.step = self.step.saturating_mul(2).max(i64::try_from(count).unwrap_or(i64::MAX));
        let until = self.from;
        self.from = until.saturating_sub(self.step).max(self.start);
        Range { from: self.from, until }
    }

    /// Prepends the records of the current step and keeps the last `count`.
    fn join(&mut self, count: usize) {
        self.earlier.append(&mut self.records);
        self.records = self.earlier.split_off(self.earlier.len().saturating_sub(count));
        self.earlier.clear();
    }

    /// Pairs each record with the largest timestamp up to and including it.
    fn with_sort_keys(self) -> impl Iterator<Item = (TimestampMs, Record)> {
        self.records.into_iter().scan(TimestampMs::NONE, |time, record| {
            *time = (*time).max(record.timestamp);
            Some((*time, record))
        })
    }
}
