//! Scans a topic for matching records in timestamp order, either forward or backward from the newest.
//!
//! Partitions can only be read forward. A backward scan therefore reads a chunk at the end of each partition, then
//! larger chunks before it until it has enough records. If partition 0 has been read back to 12:00 and partition 1 only
//! to 12:30, records older than 12:30 are held back, because partition 1 may have records in between. Each partition's
//! cursor points exactly past the returned records, so the next page neither skips nor repeats any.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use chronik_admin::{AdminError, Filter, Isolation, Layout, Range, Reader, Record, is_share_letter};
use chronik_client::{Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};

use crate::cursor::Cursor;
use crate::decoding::TopicDecoder;
use crate::display::{DisplayRecord, LIST_BYTES_MAX, size_of};
use crate::letters::Letters;
use crate::records::NO_TIME;

/// The scan budget of one request, in record bytes and in time.
const SCAN_BYTES_MAX: usize = 50_000_000;
const SCAN_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a scan may go without receiving records from a leader.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The size limit of one chunk, estimated from the largest record seen. It avoids reading thirty 5 MB records from each
/// of many partitions to show one.
const CHUNK_BYTES_MAX: usize = 4_000_000;
const CHUNK_RECORDS_MAX: usize = 20_000;
/// The least cost of a letter whose original may take several requests to read. It keeps the chunks short.
const LETTER_BYTES_MIN: usize = 20_000;

/// The order of the returned records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Newest first.
    Backward,
    /// Oldest first.
    Forward,
}

/// The result of one scan.
#[derive(Debug, Default)]
pub(crate) struct ScanResult {
    pub(crate) records: Vec<DisplayRecord>,
    /// The position at which the next scan continues.
    pub(crate) cursor: Cursor,
    pub(crate) scanned_count: usize,
    pub(crate) is_end: bool,
}

/// Scans one topic.
pub(crate) struct Browser<'a> {
    client: Client,
    layout: Layout,
    topic: &'a str,
    filter: &'a Filter,
    limit: usize,
    /// Whether to keep the full records, for a download.
    keeps_full_records: bool,
    isolation: Isolation,
    pub(crate) letters: Letters,
}

impl<'a> Browser<'a> {
    pub(crate) fn new(
        client: Client,
        layout: Layout,
        topic: &'a str,
        filter: &'a Filter,
        limit: usize,
        keeps_full_records: bool,
        isolation: Isolation,
    ) -> Self {
        let letters = Letters::new(client.clone());
        Self { client, layout, topic, filter, limit, keeps_full_records, isolation, letters }
    }

    /// Returns a record's cost for the scan budget, and its display form if it matches. The filter sees decoded text.
    fn scan(&mut self, record: Record, decoder: &mut TopicDecoder) -> (usize, Option<DisplayRecord>) {
        let bytes = size_of(&record).max(if is_share_letter(&record) { LETTER_BYTES_MIN } else { 0 });
        let viewed = self.letters.view(record, decoder);
        let readable = viewed.readable();
        let readable = readable.as_ref().unwrap_or(&viewed.stored.record);
        let bytes = size_of(readable).max(bytes);
        let shown = self.filter.matches(readable).then(|| viewed.display(decoder, LIST_BYTES_MAX));
        let full = |mut shown: DisplayRecord| {
            shown.full = self.keeps_full_records.then(|| Box::new(viewed.stored.record));
            shown
        };
        (bytes, shown.map(full))
    }

    fn reader(&self, ranges: impl IntoIterator<Item = (i32, Range)>) -> Reader {
        let named =
            ranges.into_iter().map(|(partition, range)| (TopicPartition::new(self.topic, partition), range));
        Reader::new(self.client.clone(), self.layout.clone(), named).with_isolation(self.isolation)
    }

    /// Returns the first matching records in the ranges.
    pub(crate) fn oldest(
        &mut self,
        ranges: &BTreeMap<i32, Range>,
        decoder: &mut TopicDecoder,
    ) -> Result<ScanResult, AdminError> {
        let mut found = ScanResult {
            cursor: ranges.iter().map(|(partition, range)| (*partition, range.from)).collect(),
            ..ScanResult::default()
        };
        let (deadline, mut scanned_bytes) = (Deadline::after(SCAN_TIME_MAX), 0);
        let mut reader = self.reader(
            ranges.iter().filter(|(_, range)| range.from < range.until).map(|(id, range)| (*id, *range)),
        );
        while found.records.len() < self.limit
            && scanned_bytes < SCAN_BYTES_MAX
            && deadline.remaining().is_some()
        {
            let Some(record) = reader.next(FETCH_TIMEOUT)? else {
                found.cursor = ranges
                    .iter()
                    .map(|(partition, range)| (*partition, range.until.max(range.from)))
                    .collect();
                found.is_end = true;
                break;
            };
            found.scanned_count += 1;
            found.cursor.insert(record.partition, record.offset.saturating_add(1));
            let (bytes, shown) = self.scan(record, decoder);
            scanned_bytes += bytes;
            found.records.extend(shown);
        }
        Ok(found)
    }

    /// Returns the last matching records in the ranges, newest first.
    pub(crate) fn newest(
        &mut self,
        ranges: &BTreeMap<i32, Range>,
        decoder: &mut TopicDecoder,
    ) -> Result<ScanResult, AdminError> {
        let deadline = Deadline::after(SCAN_TIME_MAX);
        let mut tails: BTreeMap<i32, Tail> =
            ranges.iter().map(|(partition, range)| (*partition, Tail::new(*range, self.limit))).collect();
        let (mut scanned_count, mut scanned_bytes) = (0, 0);
        loop {
            let pending = partitions_to_scan(&tails, self.limit);
            if pending.is_empty() || scanned_bytes >= SCAN_BYTES_MAX || deadline.remaining().is_none() {
                break;
            }
            let chunks = tails.iter_mut().filter(|(partition, _)| pending.contains(partition));
            let chunks: Vec<(i32, Range)> =
                chunks.map(|(partition, tail)| (*partition, tail.step_back())).collect();
            let mut reader = self.reader(chunks);
            while let Some(record) = reader.next(FETCH_TIMEOUT)? {
                let Some(tail) = tails.get_mut(&record.partition) else { continue };
                let timestamp = record.timestamp;
                let (bytes, shown) = self.scan(record, decoder);
                scanned_count += 1;
                scanned_bytes += bytes;
                tail.observe(timestamp, bytes);
                tail.earlier.extend(shown);
            }
            tails.values_mut().for_each(Tail::join);
        }
        let mut found = build_page(&tails, self.limit);
        found.scanned_count = scanned_count;
        Ok(found)
    }
}

/// The part at the end of one partition that has been scanned so far.
#[derive(Debug)]
struct Tail {
    start: i64,
    /// The lowest offset scanned so far.
    from: i64,
    chunk: usize,
    /// The timestamp of the lowest scanned record. Unscanned records are assumed to be older.
    reached: Option<TimestampMs>,
    records: VecDeque<DisplayRecord>,
    /// The matches in the current chunk.
    earlier: VecDeque<DisplayRecord>,
    /// Whether the current chunk has yielded a record.
    has_seen: bool,
    largest_bytes: usize,
}

impl Tail {
    fn new(range: Range, limit: usize) -> Self {
        Self {
            start: range.from,
            from: range.until.max(range.from),
            // Start small, because the record size is not known yet.
            chunk: limit.min(8),
            reached: None,
            records: VecDeque::new(),
            earlier: VecDeque::new(),
            has_seen: false,
            largest_bytes: 1,
        }
    }

    fn is_complete(&self) -> bool {
        self.from <= self.start
    }

    fn step_back(&mut self) -> Range {
        let until = self.from;
        self.from = until.saturating_sub(i64::try_from(self.chunk).unwrap_or(i64::MAX)).max(self.start);
        let max_records = (CHUNK_BYTES_MAX / self.largest_bytes).clamp(1, CHUNK_RECORDS_MAX);
        self.chunk = self.chunk.saturating_mul(4).min(max_records);
        self.has_seen = false;
        Range { from: self.from, until }
    }

    fn observe(&mut self, time: TimestampMs, bytes: usize) {
        if !self.has_seen {
            (self.has_seen, self.reached) = (true, Some(time));
        }
        self.largest_bytes = self.largest_bytes.max(bytes);
    }

    fn join(&mut self) {
        self.earlier.append(&mut self.records);
        std::mem::swap(&mut self.earlier, &mut self.records);
        let max_records = (CHUNK_BYTES_MAX / self.largest_bytes).clamp(1, CHUNK_RECORDS_MAX);
        self.chunk = self.chunk.min(max_records);
    }

    /// Returns the timestamp before which this partition may have unscanned records.
    fn horizon(&self) -> TimestampMs {
        if self.is_complete() { NO_TIME } else { self.reached.unwrap_or(TimestampMs(i64::MAX)) }
    }

    /// Returns the matches, newest first, each with the largest timestamp up to it as its sort key. This keeps the
    /// records in offset order, and no key is older than the horizon.
    fn by_time(&self) -> Vec<(TimestampMs, &DisplayRecord)> {
        let timed = self.records.iter().scan(self.reached.unwrap_or(NO_TIME), |latest, record| {
            *latest = (*latest).max(record.timestamp);
            Some((*latest, record))
        });
        let mut timed: Vec<_> = timed.collect();
        timed.reverse();
        timed
    }
}

/// Returns the partitions that must be scanned further back to determine the newest `limit` records.
fn partitions_to_scan(tails: &BTreeMap<i32, Tail>, limit: usize) -> Vec<i32> {
    let mut times: Vec<TimestampMs> = tails.values().flat_map(Tail::by_time).map(|(time, _)| time).collect();
    times.sort_by_key(|time| std::cmp::Reverse(*time));
    // The timestamp of the oldest record that would be returned.
    let last = limit.checked_sub(1).and_then(|last| times.get(last)).copied().unwrap_or(NO_TIME);
    let holds_back = |tail: &Tail| {
        !tail.is_complete() && (tail.reached.is_none() || last < tail.horizon() || last == NO_TIME)
    };
    tails.iter().filter(|(_, tail)| holds_back(tail)).map(|(partition, _)| *partition).collect()
}

/// Builds a page from the newest records whose order is certain, with each partition's next cursor.
fn build_page(tails: &BTreeMap<i32, Tail>, limit: usize) -> ScanResult {
    let horizon = tails.values().map(Tail::horizon).max().unwrap_or(NO_TIME);
    let timed = tails.iter().flat_map(|(partition, tail)| {
        tail.by_time().into_iter().map(move |(time, record)| (time, *partition, record))
    });
    let mut timed: Vec<_> = timed.filter(|(time, ..)| *time >= horizon).collect();
    // The sort is stable, so each partition's records keep their order.
    timed.sort_by_key(|(time, partition, _)| (std::cmp::Reverse(*time), *partition));
    timed.truncate(limit);
    let mut returned: BTreeMap<i32, usize> = BTreeMap::new();
    let records: Vec<DisplayRecord> = timed
        .into_iter()
        .map(|(_, partition, record)| {
            *returned.entry(partition).or_default() += 1;
            record.clone()
        })
        .collect();
    let next_cursor = |(partition, tail): (&i32, &Tail)| {
        let returned = returned.get(partition).copied().unwrap_or(0);
        // Continue just after the newest match that was not returned. If all were returned, continue before the scanned
        // part.
        let kept = tail.records.len().checked_sub(returned + 1).and_then(|index| tail.records.get(index));
        (*partition, kept.map_or(tail.from, |record| record.offset.saturating_add(1)))
    };
    let cursor: Cursor = tails.iter().map(next_cursor).collect();
    let is_end =
        tails.iter().all(|(partition, tail)| cursor.get(partition).is_some_and(|next| *next <= tail.start));
    ScanResult { records, cursor, scanned_count: 0, is_end }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn display_record(partition: i32, offset: i64, time: i64) -> DisplayRecord {
        let value = Some(Bytes::from_static(b"x"));
        let timestamp = TimestampMs(time);
        let record =
            Record { topic: "t".into(), partition, offset, timestamp, key: None, value, headers: Vec::new() };
        DisplayRecord::of(&record, 10)
    }

    /// Pages backward through whole partitions, each given as a list of timestamps.
    fn pages(partitions: &[&[i64]], limit: usize) -> Vec<(i32, i64)> {
        let mut cursor: Cursor =
            (0..).zip(partitions).map(|(id, times)| (id, i64::try_from(times.len()).unwrap())).collect();
        let mut seen = Vec::new();
        for _ in 0..1_000 {
            let mut tails: BTreeMap<i32, Tail> = cursor
                .iter()
                .map(|(id, until)| (*id, Tail::new(Range { from: 0, until: *until }, limit)))
                .collect();
            loop {
                let pending = partitions_to_scan(&tails, limit);
                if pending.is_empty() {
                    break;
                }
                for id in pending {
                    let tail = tails.get_mut(&id).unwrap();
                    let chunk = tail.step_back();
                    for offset in chunk.from..chunk.until {
                        let time = partitions[usize::try_from(id).unwrap()][usize::try_from(offset).unwrap()];
                        tail.observe(TimestampMs(time), 1);
                        tail.earlier.push_back(display_record(id, offset, time));
                    }
                    tail.join();
                }
            }
            let found = build_page(&tails, limit);
            seen.extend(found.records.iter().map(|record| (record.partition, record.offset)));
            cursor = found.cursor;
            if found.is_end {
                return seen;
            }
        }
        panic!("paging did not finish after {seen:?}");
    }

    #[test]
    fn paging_returns_each_record_exactly_once() {
        let steady: Vec<i64> = (0..200).collect();
        let bursts: Vec<i64> = (0..90).map(|record| record / 30 * 50).collect();
        let disorder: Vec<i64> = (0..70).map(|record| record * 37 % 71).collect();
        for limit in [1, 3, 10, 50, 1_000] {
            let partitions: [&[i64]; 4] = [&steady, &bursts, &disorder, &[]];
            let mut seen = pages(&partitions, limit);
            for (partition, times) in (0..).zip(partitions) {
                let own: Vec<i64> =
                    seen.iter().filter(|(id, _)| *id == partition).map(|(_, offset)| *offset).collect();
                let expected: Vec<i64> = (0..i64::try_from(times.len()).unwrap()).rev().collect();
                assert_eq!(own, expected, "partition {partition} in pages of {limit}");
            }
            seen.sort_unstable();
            seen.dedup();
            assert_eq!(seen.len(), 360);
        }
        // Records with monotonic timestamps are ordered across partitions and pages.
        let times: Vec<i64> = pages(&[&steady, &bursts], 7)
            .into_iter()
            .map(|(id, offset)| {
                [&steady, &bursts][usize::try_from(id).unwrap()][usize::try_from(offset).unwrap()]
            })
            .collect();
        assert!(times.is_sorted_by(|one, other| one >= other), "{times:?}");
    }
}
