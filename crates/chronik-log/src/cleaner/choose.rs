//! Decides whether a log needs cleaning, which range to clean, and which segments to merge.

use std::sync::atomic::Ordering;

use chronik_types::Now;

use crate::log::Log;
use crate::segment::Segment;
use crate::{LogConfig, LogError};

/// The range of a log that can be cleaned now.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct CleanableRange {
    /// The offset below which the log is already clean.
    pub(super) first_dirty_offset: i64,
    /// The base offset of the first segment that may not be cleaned yet.
    pub(super) upper_bound: i64,
    /// The size of the cleanable segments that have dirty records.
    pub(super) dirty_bytes: u64,
    /// The ratio of dirty bytes to all bytes that a pass would read, from 0 to 1.
    pub(super) ratio: f64,
    /// Whether `max.compaction.lag.ms` requires cleaning regardless of the ratio, for dirty records or for expired
    /// tombstones.
    pub(super) is_overdue: bool,
    /// Whether the last pass stopped within a segment because its key map was full. That segment counts as both clean
    /// and dirty, so the ratio alone might never trigger cleaning the rest of it.
    pub(super) is_unfinished: bool,
}

impl CleanableRange {
    /// Whether the log needs cleaning.
    pub(super) fn is_due(&self, config: &LogConfig) -> bool {
        self.is_overdue || self.is_unfinished || self.ratio > config.min_cleanable_dirty_ratio
    }
}

impl Log {
    /// Computes the cleanable range. Returns `None` if no segment can be cleaned.
    pub(super) fn cleanable_range(&self, config: &LogConfig, now: Now) -> Option<CleanableRange> {
        let first_dirty_offset = self.first_dirty_offset(config);
        let stable = self.first_unstable_offset().map_or(i64::MAX, chronik_types::Offset::get);
        let stable = stable.min(self.high_watermark().get());
        let view = self.view.lock();
        let (active, closed) = view.segments.split_last()?;
        let young_from = now.wall.get().saturating_sub_unsigned(config.min_compaction_lag_ms);
        let is_young = |segment: &Segment| {
            config.min_compaction_lag_ms > 0
                && first_dirty_offset < segment.next_offset
                && segment.last_append_ms > young_from
        };
        let uncleanable = closed.iter().find(|segment| stable < segment.next_offset || is_young(segment));
        let upper_bound = uncleanable.map_or(active.base_offset, |segment| segment.base_offset);
        // A segment that was started after a gap may have a base offset beyond the log end offset.
        let upper_bound = upper_bound.min(self.log_end_offset().get());
        let cleanable = || closed.iter().take_while(|segment| segment.base_offset < upper_bound);
        let is_dirty = |segment: &&Segment| first_dirty_offset < segment.next_offset;
        let dirty_bytes: u64 = cleanable().filter(is_dirty).map(|segment| segment.size_bytes).sum();
        let clean_bytes: u64 = cleanable()
            .filter(|segment| segment.base_offset < first_dirty_offset)
            .map(|segment| segment.size_bytes)
            .sum();
        let total_bytes = clean_bytes.saturating_add(dirty_bytes);
        let oldest = closed
            .iter()
            .filter(|segment| is_dirty(segment) && segment.size_bytes > 0)
            .map(Segment::dirty_since_ms)
            .min();
        let is_overdue = config.max_compaction_lag_ms.is_some_and(|lag_ms| {
            if dirty_bytes > 0 {
                // Their pass also removes the expired tombstones. So a busy log is not rewritten for each horizon.
                oldest.is_some_and(|oldest| oldest < now.wall.get().saturating_sub_unsigned(lag_ms))
            } else {
                active.size_bytes == 0
                    && first_dirty_offset <= upper_bound
                    && self.delete_horizon.load(Ordering::Relaxed) <= now.wall.get()
            }
        });
        let is_unfinished = self.log_start_offset().get() < first_dirty_offset
            && cleanable().find(is_dirty).is_some_and(|segment| segment.base_offset < first_dirty_offset);
        (total_bytes > 0).then(|| CleanableRange {
            first_dirty_offset,
            upper_bound,
            dirty_bytes,
            ratio: ratio(dirty_bytes, total_bytes),
            is_overdue,
            is_unfinished,
        })
    }

    /// The next wall-clock time at which a compaction lag ends or a tombstone expires, so that an unchanged log may need cleaning.
    pub(super) fn next_lag_end(&self, config: &LogConfig, now: Now) -> Option<i64> {
        let min_lag_ms = Some(config.min_compaction_lag_ms).filter(|&lag_ms| lag_ms > 0);
        let ends = |segment: &Segment| {
            [
                min_lag_ms.map(|lag_ms| segment.last_append_ms.saturating_add_unsigned(lag_ms)),
                config
                    .max_compaction_lag_ms
                    .map(|lag_ms| segment.dirty_since_ms().saturating_add_unsigned(lag_ms)),
            ]
        };
        let horizon = config.max_compaction_lag_ms.map(|_| self.delete_horizon.load(Ordering::Relaxed));
        let view = self.view.lock();
        let ends = view.segments.iter().filter(|segment| segment.size_bytes > 0).flat_map(ends);
        ends.chain([horizon]).flatten().filter(|&end| now.wall.get() <= end).min()
    }

    /// The offset up to which the log is clean, or the log start offset if that is unknown or out of range.
    fn first_dirty_offset(&self, config: &LogConfig) -> i64 {
        let (start, end) = (self.log_start_offset().get(), self.log_end_offset().get());
        let Some(cleaned_up_to) = self.cleaned_up_to() else { return start };
        let cleaned_up_to = cleaned_up_to.get();
        if (start..=end).contains(&cleaned_up_to) {
            return cleaned_up_to;
        }
        // Retention is expected to move the start past it.
        if !(config.cleanup_policy.delete && cleaned_up_to < start) {
            tracing::warn!(
                partition = %self.topic_partition(), cleaned_up_to, log_start_offset = start, log_end_offset = end,
                "the cleaner checkpoint is outside the log's offset range; cleaning from the log start offset"
            );
        }
        self.set_cleaned_up_to(Some(start));
        start
    }

    /// Rolls the active segment if its records are overdue under `max.compaction.lag.ms`. An idle log would never roll
    /// it otherwise.
    pub(super) fn roll_overdue(&self, config: &LogConfig, now: Now) -> Result<(), LogError> {
        let Some(lag_ms) = config.max_compaction_lag_ms else { return Ok(()) };
        let overdue = || {
            let view = self.view.lock();
            view.segments.last().is_some_and(|active| {
                active.size_bytes > 0
                    && active.dirty_since_ms() < now.wall.get().saturating_sub_unsigned(lag_ms)
            })
        };
        if !overdue() {
            return Ok(());
        }
        let mut writer = self.writer.lock();
        self.check_usable()?;
        if overdue() { self.roll(&mut writer, now, self.log_end_offset().get()) } else { Ok(()) }
    }
}

#[expect(clippy::cast_precision_loss, reason = "the ratio does not need full precision")]
fn ratio(part: u64, is_complete: u64) -> f64 {
    part as f64 / is_complete as f64
}

/// The maximum number of segments merged into one in a pass. This keeps the swap short; later passes merge further.
const GROUP_SEGMENTS_MAX: usize = 64;

/// Splits consecutive segments into groups that each fit into one segment by size, index size and offset range.
/// `upper_bound` bounds the offsets of the last segment. Returns the exclusive end index of each group.
pub(super) fn group(segments: &[Segment], config: &LogConfig, upper_bound: i64) -> Vec<usize> {
    let mut ends = Vec::new();
    let mut start = 0;
    while let Some(first) = segments.get(start) {
        let mut size_bytes = first.size_bytes;
        let (mut index_bytes, mut time_index_bytes) = index_sizes(first);
        let mut end = start + 1;
        while let Some(next) = segments.get(end) {
            let (next_index, next_time_index) = index_sizes(next);
            let range_end = segments.get(end + 1).map_or(upper_bound, |after| after.base_offset);
            size_bytes = size_bytes.saturating_add(next.size_bytes);
            index_bytes += next_index;
            time_index_bytes += next_time_index;
            let fits = size_bytes <= config.segment_bytes
                && index_bytes <= config.segment_index_bytes
                && time_index_bytes <= config.segment_index_bytes
                && range_end.saturating_sub(1).saturating_sub(first.base_offset) <= i64::from(i32::MAX);
            if !fits || end - start >= GROUP_SEGMENTS_MAX {
                break;
            }
            end += 1;
        }
        ends.push(end);
        start = end;
    }
    ends
}

fn index_sizes(segment: &Segment) -> (u64, u64) {
    (segment.offset_index.len() as u64 * 8, segment.time_index.len() as u64 * 12)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(base_offset: i64, size_bytes: u64) -> Segment {
        Segment { size_bytes, ..Segment::new(base_offset, 0) }
    }

    #[test]
    fn adjacent_segments_are_merged_while_they_fit() {
        let config = LogConfig { segment_bytes: 100, ..LogConfig::default() };
        let check = |segments: &[(i64, u64)], upper_bound, expected: &[usize]| {
            let segments: Vec<Segment> = segments.iter().map(|&(base, size)| segment(base, size)).collect();
            assert_eq!(group(&segments, &config, upper_bound), expected);
        };
        check(&[], 0, &[]);
        check(&[(0, 200), (10, 50), (20, 50), (30, 1)], 40, &[1, 3, 4]);
        check(&[(0, 40), (10, 60), (20, 0), (30, 1)], 40, &[3, 4]);
        let far = i64::from(i32::MAX);
        check(&[(0, 1), (10, 1)], far + 1, &[2]);
        check(&[(0, 1), (10, 1)], far + 2, &[1, 2]);
        let many: Vec<(i64, u64)> = (0..100).map(|at| (at, 0)).collect();
        check(&many, 100, &[64, 100]);
    }
}
