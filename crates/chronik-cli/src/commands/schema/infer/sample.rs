//! Reads a bounded sample of a topic's committed records, spread over its partitions and their offsets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_admin::{
    AdminError, Layout, OffsetSpec, Range, Reader, Record, missing_offset_error, offsets_at,
};
use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;

/// The number of places at which a partition is read.
const WINDOWS_MAX: u64 = 4;
/// The number of partitions that are read at once.
const PARTITIONS_MAX: usize = 64;
/// The windows share this size, or [`RECORD_BYTES`] for each wanted record if that is more.
const SAMPLE_BYTES: u64 = 32 << 20;
const RECORD_BYTES: u64 = 2 << 10;

pub(super) struct Sample {
    /// The records by timestamp, partition and offset.
    pub(super) records: Vec<Record>,
    /// Whether the topic has no other committed records.
    pub(super) is_complete: bool,
}

/// The first `count` records of a range are wanted. Markers and compaction can spread them over all of it.
#[derive(Clone, Copy, Debug)]
struct Window {
    range: Range,
    count: u64,
}

/// Reads up to `count` records. `timeout` limits the time without progress.
pub(super) fn read(
    client: &Client,
    topic: &str,
    count: u64,
    timeout: Duration,
) -> Result<Sample, AdminError> {
    let deadline = Deadline::after(timeout);
    let layout = Layout::fetch(client, [topic], deadline)?;
    let starts = offsets_at(client, &layout, layout.ids(), OffsetSpec::Start, deadline)?;
    let ends = offsets_at(client, &layout, layout.ids(), OffsetSpec::StableEnd, deadline)?;
    let (ids, mut ranges): (Vec<TopicPartition>, Vec<Range>) = (layout.ids().collect(), Vec::new());
    for id in &ids {
        let (Some(start), Some(end)) = (starts.get(id), ends.get(id)) else {
            return Err(missing_offset_error(client, &layout, id, deadline));
        };
        ranges.push(Range { from: start.offset, until: end.offset.max(start.offset) });
    }
    let plan = plan(&ranges, count);
    let planned_count: u64 = plan.iter().flatten().map(|window| window.count).sum();
    let bytes_max = SAMPLE_BYTES.max(count.saturating_mul(RECORD_BYTES));
    let offset_count = ranges.iter().copied().map(length).fold(0, u64::saturating_add);
    let mut sampler = Sampler {
        client,
        layout: &layout,
        timeout,
        record_bytes: bytes_max / planned_count.max(1),
        size_bytes: 0,
        sample: Sample { records: Vec::new(), is_complete: offset_count <= count },
    };
    for (ids, plan) in ids.chunks(PARTITIONS_MAX).zip(plan.chunks(PARTITIONS_MAX)) {
        // Each window can exceed its share by one record.
        if 2 * bytes_max < sampler.size_bytes {
            sampler.sample.is_complete = false;
            break;
        }
        for round in 0..plan.iter().map(Vec::len).max().unwrap_or_default() {
            let windows = ids.iter().zip(plan).filter_map(|(id, all)| Some((id.clone(), *all.get(round)?)));
            sampler.read(windows)?;
        }
    }
    let mut sample = sampler.sample;
    sample.records.sort_by_key(|record| (record.timestamp, record.partition, record.offset));
    Ok(sample)
}

struct Sampler<'a> {
    client: &'a Client,
    layout: &'a Layout,
    timeout: Duration,
    /// The bytes that a window may take for each of its records, so that large ones leave room for other windows.
    record_bytes: u64,
    size_bytes: u64,
    sample: Sample,
}

impl Sampler<'_> {
    /// Reads one window of each partition.
    fn read(&mut self, windows: impl Iterator<Item = (TopicPartition, Window)>) -> Result<(), AdminError> {
        // Each window has the bytes that it may still take.
        let mut open: BTreeMap<TopicPartition, (Window, u64)> =
            windows.map(|(id, window)| (id, (window, window.count * self.record_bytes))).collect();
        while !open.is_empty() {
            let ranges = open.iter().map(|(id, (window, _))| (id.clone(), window.range));
            let mut reader = Reader::new(self.client.clone(), self.layout.clone(), ranges);
            // This buffers records of each partition. The next reader fetches only for windows that need more.
            let first = reader.next(self.timeout)?;
            for record in first.into_iter().chain(std::iter::from_fn(|| reader.pop())) {
                let id = TopicPartition::new(Arc::clone(&record.topic), record.partition);
                match open.get_mut(&id) {
                    Some((window, bytes_left)) if 0 < window.count && 0 < *bytes_left => {
                        let size_bytes = size(&record);
                        window.count -= 1;
                        *bytes_left = bytes_left.saturating_sub(size_bytes);
                        self.size_bytes += size_bytes;
                        self.sample.records.push(record);
                    }
                    Some(_) | None => self.sample.is_complete = false,
                }
            }
            let positions = reader.positions();
            open.retain(|id, (window, bytes_left)| {
                let Some(next) = positions.get(id) else { return false };
                window.range.from = *next;
                let needs_more = 0 < window.count && 0 < *bytes_left;
                self.sample.is_complete &= needs_more;
                needs_more
            });
        }
        Ok(())
    }
}

fn size(record: &Record) -> u64 {
    let headers = record.headers.iter().flat_map(|(name, value)| std::iter::once(name).chain(value));
    record.key.iter().chain(&record.value).chain(headers).map(Bytes::len).sum::<usize>() as u64
}

fn length(range: Range) -> u64 {
    range.until.abs_diff(range.from)
}

/// Divides `count` records evenly among the partitions. Long ones get the share that short ones cannot use.
fn plan(ranges: &[Range], count: u64) -> Vec<Vec<Window>> {
    let mut by_length: Vec<(usize, Range)> = ranges.iter().copied().enumerate().collect();
    by_length.sort_by_key(|(_, range)| length(*range));
    let (mut plan, mut count_left) = (vec![Vec::new(); ranges.len()], count);
    for (done, (index, range)) in by_length.into_iter().enumerate() {
        let share = length(range).min(count_left / (ranges.len() - done) as u64);
        count_left -= share;
        plan[index] = windows(range, share);
    }
    plan
}

/// Divides a range into windows with `count` records in all. The first has the oldest, and the last the newest.
fn windows(range: Range, count: u64) -> Vec<Window> {
    let window_count = count.min(WINDOWS_MAX);
    let gap = (length(range) - count) / window_count.saturating_sub(1).max(1);
    let (mut windows, mut until) = (Vec::new(), range.until);
    for index in (0..window_count).rev() {
        let own = count / window_count + u64::from(index < count % window_count);
        let span = if until == range.until { own } else { own + gap };
        let from = if index == 0 { range.from } else { until.saturating_sub_unsigned(span) };
        windows.push(Window { range: Range { from, until }, count: own });
        until = from;
    }
    windows.reverse();
    windows
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first offset and the count of each window, for partitions that start at offset 10.
    fn planned(lengths: &[i64], count: u64) -> Vec<Vec<(i64, u64)>> {
        let ranges: Vec<Range> =
            lengths.iter().map(|length| Range { from: 10, until: 10 + length }).collect();
        let starts = |windows: Vec<Window>| windows.iter().map(|it| (it.range.from, it.count)).collect();
        plan(&ranges, count).into_iter().map(starts).collect()
    }

    #[test]
    fn long_partition_is_read_at_both_ends_and_gets_the_unused_share() {
        let expected = [vec![(10, 2), (42, 2), (74, 2), (106, 2)], vec![], vec![(10, 1), (11, 1)]];
        assert_eq!(planned(&[98, 0, 2], 10), expected);
    }

    #[test]
    fn small_topic_is_read_completely() {
        assert_eq!(planned(&[6, 1], 7), [vec![(10, 2), (12, 2), (14, 1), (15, 1)], vec![(10, 1)]]);
    }

    #[test]
    fn more_partitions_than_records_do_not_exceed_the_count() {
        assert_eq!(planned(&[1_000; 500], 7).concat(), [(10, 1); 7]);
    }
}
