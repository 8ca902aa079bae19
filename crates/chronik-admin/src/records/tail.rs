//! The last records of partitions: what `tail` shows of a file.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use chronik_client::Client;
use chronik_types::{TimestampMs, TopicPartition};

use super::{Range, Reader, Record};
use crate::error::AdminError;
use crate::layout::Layout;

/// Records that are held at once while more partitions are looked at.
const HELD_MAX: usize = 100_000;

/// The last `count` records of all parts together, by time, in the order in which they came.
///
/// Offsets have gaps, of markers and of what compaction took, so that the last ten records may lie further back than ten
/// offsets: where too few are found, a part twice as long is read before it.
pub fn last_records(
    client: &Client,
    layout: &Layout,
    ranges: &[(TopicPartition, Range)],
    count: usize,
    limit: Duration,
) -> Result<Vec<Record>, AdminError> {
    let mut newest: Vec<(TimestampMs, Record)> = Vec::new();
    let at_once = (HELD_MAX / count.max(1)).max(1);
    for some in ranges.chunks(at_once) {
        let mut tails: BTreeMap<TopicPartition, Tail> =
            some.iter().map(|(id, range)| (id.clone(), Tail::new(*range))).collect();
        while tails.values().any(|tail| tail.lacks(count)) {
            let lacking = tails.iter_mut().filter(|(_, tail)| tail.lacks(count));
            let parts: Vec<_> = lacking.map(|(id, tail)| (id.clone(), tail.step_back(count))).collect();
            let mut reader = Reader::new(client.clone(), layout.clone(), parts);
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
        newest.extend(tails.into_values().flat_map(Tail::in_order));
        // A partition's records stay in their order, as their times never go back.
        newest.sort_by_key(|(time, _)| *time);
        newest.drain(..newest.len().saturating_sub(count));
    }
    Ok(newest.into_iter().map(|(_, record)| record).collect())
}

/// The last records of one partition, as far as they are known.
struct Tail {
    start: i64,
    /// Everything from here on has been read.
    from: i64,
    step: i64,
    records: VecDeque<Record>,
    /// What the step back that is under way has found.
    earlier: VecDeque<Record>,
}

impl Tail {
    fn new(range: Range) -> Self {
        let (records, earlier) = (VecDeque::new(), VecDeque::new());
        Self { start: range.from, from: range.until, step: 0, records, earlier }
    }

    fn lacks(&self, count: usize) -> bool {
        self.records.len() < count && self.start < self.from
    }

    /// The part before what has been read, twice as long as the last one.
    fn step_back(&mut self, count: usize) -> Range {
        self.step = self.step.saturating_mul(2).max(i64::try_from(count).unwrap_or(i64::MAX));
        let until = self.from;
        self.from = until.saturating_sub(self.step).max(self.start);
        Range { from: self.from, until }
    }

    /// Puts what was found before what is known, and keeps the last.
    fn join(&mut self, count: usize) {
        self.earlier.append(&mut self.records);
        self.records = self.earlier.split_off(self.earlier.len().saturating_sub(count));
        self.earlier.clear();
    }

    /// The records with the latest time up to each.
    fn in_order(self) -> impl Iterator<Item = (TimestampMs, Record)> {
        self.records.into_iter().scan(TimestampMs::NONE, |time, record| {
            *time = (*time).max(record.timestamp);
            Some((*time, record))
        })
    }
}
