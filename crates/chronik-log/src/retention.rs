//! Deletes segments that exceed `retention.ms` or `retention.bytes`, or that are below the log start offset.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_types::Now;

use crate::dir::LogDir;
use crate::log::Log;
use crate::segment::Segment;
use crate::stats::add;
use crate::{LogConfig, LogError, names};

/// The maximum number of logs for which one run logs its deletions or warnings. A run may affect thousands.
const LINES_MAX: usize = 256;

/// Deletes the segments below the log start offset from a directory's logs. With `apply_retention`, also applies time
/// and size retention. Only segments below the high watermark are deleted.
///
/// This first advances every log's start offset, then syncs the journal once, and only then deletes the segments.
/// Otherwise a power loss could leave an older log start offset, and recovery would report the missing segments as data
/// loss.
pub(crate) fn delete_old_segments(dir: &Arc<LogDir>, logs: &[Arc<Log>], apply_retention: bool, now: Now) {
    let warn = |log: &Log, error: &LogError| {
        tracing::warn!(partition = %log.topic_partition(), %error, "cannot delete old segments");
    };
    let mut affected = Vec::new();
    let mut warning_count = 0;
    for log in logs.iter().filter(|log| Arc::ptr_eq(&log.dir, dir)) {
        match log.move_start_past_old_segments(apply_retention, now) {
            Ok(Some(expired)) => affected.push((log, expired)),
            Ok(None) => {}
            Err(error) => warn(log, &error),
        }
        if apply_retention && warning_count < LINES_MAX && log.warn_of_future_timestamps(now) {
            warning_count += 1;
        }
    }
    if affected.is_empty() {
        return;
    }
    if let Err(error) = dir.sync_journal_and_next_checkpoint() {
        tracing::warn!(dir = %dir.path.display(), %error, "cannot delete old segments");
        return;
    }
    let mut unlogged = Deleted::default();
    for (at, (log, expired)) in affected.iter().enumerate() {
        match log.delete_segments_below(now, expired.new_start) {
            Ok(deleted) if at < LINES_MAX => expired.log_deletion(log, &deleted),
            Ok(deleted) => {
                unlogged.segment_count += deleted.segment_count;
                unlogged.bytes += deleted.bytes;
            }
            Err(error) => warn(log, &error),
        }
    }
    if LINES_MAX < affected.len() {
        tracing::info!(
            "Deleted {} segments ({} bytes) of {} more partitions",
            unlogged.segment_count,
            unlogged.bytes,
            affected.len() - LINES_MAX
        );
    }
}

/// The totals of the deleted segments.
#[derive(Default)]
struct Deleted {
    segment_count: usize,
    bytes: u64,
}

/// The number of deletable segments at the start of a log. Each counts under the first reason that applies, in Kafka's
/// order.
#[derive(Clone, Copy, Default)]
struct Reasons {
    below_start: usize,
    over_size: usize,
    over_age: usize,
}

impl Reasons {
    fn count(self) -> usize {
        self.below_start + self.over_size + self.over_age
    }

    /// Excludes the last of the segments from the deletion.
    fn keep_last(&mut self) {
        for count in [&mut self.over_age, &mut self.over_size, &mut self.below_start] {
            if *count > 0 {
                *count -= 1;
                return;
            }
        }
    }
}

/// The pending deletion for one log.
struct Expired {
    new_start: i64,
    reasons: Reasons,
    config: Arc<LogConfig>,
}

impl Expired {
    fn log_deletion(&self, log: &Log, deleted: &Deleted) {
        let Reasons { below_start, over_size, over_age } = self.reasons;
        let limit = |limit: Option<u64>| limit.map_or_else(|| "-1".to_owned(), |limit| limit.to_string());
        let (below, place) = if self.config.is_tiered {
            ("are evicted or below the log start offset", " locally")
        } else {
            ("are below the log start offset", "")
        };
        let reasons = [
            (below_start, below.to_owned()),
            (over_size, format!("exceed retention.bytes={}", limit(self.config.retention_bytes))),
            (over_age, format!("are older than retention.ms={}", limit(self.config.retention_ms))),
        ];
        let reasons: Vec<String> = reasons
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, why)| format!("{count} {why}"))
            .collect();
        tracing::info!(
            "Deleted {} segments ({} bytes) of {}, which starts{place} at offset {} now: {}",
            deleted.segment_count,
            deleted.bytes,
            log.topic_partition(),
            log.log_start_offset(),
            reasons.join(", ")
        );
    }
}

impl Log {
    /// Advances the log start offset past the deletable segments, and returns them if there are any.
    fn move_start_past_old_segments(
        &self,
        apply_retention: bool,
        now: Now,
    ) -> Result<Option<Expired>, LogError> {
        let config = self.config();
        // Usually there is nothing to delete, so check without the writer lock first.
        if self.is_unclaimed() || self.deletable(&config, apply_retention, now).count() == 0 {
            return Ok(None);
        }
        let _segments_lock = self.segments_lock.lock();
        let mut writer = self.writer.lock();
        self.check_usable()?;
        let mut reasons = self.deletable(&config, apply_retention, now);
        if reasons.count() > 0 && self.view.lock().segments.len() <= reasons.count() {
            // Roll, so that the active segment can be deleted too.
            match self.roll(&mut writer, now, self.log_end_offset().get()) {
                // Delete the other segments, which frees space for the next roll.
                Err(LogError::DiskFull { .. }) => reasons.keep_last(),
                rolled => rolled?,
            }
        }
        let count = reasons.count();
        let new_start = self.view.lock().segments.get(count).map(|segment| segment.base_offset);
        let Some(new_start) = new_start.filter(|_| count > 0) else { return Ok(None) };
        // A segment that was started after a gap may have a base offset beyond the log end offset.
        let new_start = new_start.min(self.log_end_offset().get());
        self.journal_log_start(new_start)?;
        self.move_start(&mut writer, new_start)?;
        Ok(Some(Expired { new_start, reasons, config }))
    }

    /// Deletes the segments below `offset`. If `DeleteRecords` has advanced the log start offset further, those
    /// segments wait for the next run, because that offset is not durable yet.
    fn delete_segments_below(&self, now: Now, offset: i64) -> Result<Deleted, LogError> {
        let _segments_lock = self.segments_lock.lock();
        let mut writer = self.writer.lock();
        self.check_usable()?;
        let delay_ms = self.config().file_delete_delay_ms;
        // A concurrent truncation may have lowered the log start offset.
        let below = self.log_start_offset().get().min(offset);
        let removed: Vec<Segment> = {
            let mut view = self.view.lock();
            let after = view.segments.partition_point(|segment| segment.base_offset <= below);
            view.segments.drain(..after.saturating_sub(1)).collect()
        };
        self.mark_changed();
        let mut deleted = Deleted::default();
        for segment in removed {
            self.retire_segment(
                &mut writer,
                segment.base_offset,
                names::DELETED,
                now.monotonic.plus_ms(delay_ms),
            )?;
            self.dir.shared.files.remove_segment(self.view.lock().file_generation, segment.base_offset);
            self.size_bytes.fetch_sub(segment.size_bytes, Ordering::Relaxed);
            add(&self.dir.shared.counters.deleted_segment_count, 1);
            deleted.segment_count += 1;
            deleted.bytes += segment.size_bytes;
        }
        Ok(deleted)
    }

    /// The wall-clock time from which retention may delete a segment, unless the log changes first.
    pub(crate) fn next_deletion(&self, now: Now) -> Option<i64> {
        let config = self.config();
        if self.is_unclaimed() {
            return None;
        }
        if self.deletable(&config, true, now).count() > 0 {
            // The last attempt has failed.
            return Some(i64::MIN);
        }
        let retention_ms =
            config.retention_ms.filter(|_| config.cleanup_policy.delete && !config.is_tiered)?;
        let view = self.view.lock();
        let first = view.segments.first().filter(|first| first.size_bytes > 0 || view.segments.len() > 1)?;
        let is_warning_due =
            now.wall.get() < first.max_timestamp && !self.is_ahead_of_clock.load(Ordering::Relaxed);
        Some(if is_warning_due {
            i64::MIN
        } else {
            first.retention_ms().saturating_add_unsigned(retention_ms)
        })
    }

    fn deletable(&self, config: &LogConfig, apply_retention: bool, now: Now) -> Reasons {
        let log_start_offset = self.log_start_offset().get();
        let high_watermark = self.high_watermark().get();
        let may_delete = apply_retention && config.cleanup_policy.delete && !config.is_tiered;
        let view = self.view.lock();
        let mut size_left = self.size_bytes();
        let mut reasons = Reasons::default();

        for (at, segment) in view.segments.iter().enumerate() {
            let last_is_empty = segment.size_bytes == 0 && at + 1 == view.segments.len();
            if last_is_empty || high_watermark < segment.next_offset {
                break;
            }
            // Use the next segment's base offset as the end. Compaction may leave the first segment empty, and the log
            // start offset must not jump over the gap after it.
            let end = view.segments.get(at + 1).map_or(segment.next_offset, |next| next.base_offset);
            let exceeds_size =
                |limit: u64| size_left.checked_sub(segment.size_bytes).is_some_and(|rest| limit <= rest);
            if end <= log_start_offset {
                reasons.below_start += 1;
            } else if may_delete && config.retention_bytes.is_some_and(exceeds_size) {
                reasons.over_size += 1;
            } else if may_delete && config.retention_ms.is_some_and(|limit| limit < age_ms(segment, now)) {
                reasons.over_age += 1;
            } else {
                break;
            }
            size_left = size_left.saturating_sub(segment.size_bytes);
        }
        // The log would start after a gap whose records may not have expired, and other replicas would delete them.
        if let Some([last, next, ..]) = reasons.count().checked_sub(1).and_then(|at| view.segments.get(at..))
            && log_start_offset < next.base_offset
            && self.holes().iter().any(|hole| (last.next_offset..next.base_offset).contains(hole))
        {
            reasons.keep_last();
        }
        reasons
    }

    /// Warns once if future timestamps keep records for longer than `retention.ms`. Returns whether this call logged
    /// the warning.
    fn warn_of_future_timestamps(&self, now: Now) -> bool {
        let config = self.config();
        let newest = self.view.lock().segments.first().map_or(-1, |segment| segment.max_timestamp);
        let is_ahead = config.cleanup_policy.delete
            && !config.is_tiered
            && config.retention_ms.is_some()
            && now.wall.get() < newest;
        let has_changed = self.is_ahead_of_clock.swap(is_ahead, Ordering::Relaxed) != is_ahead;
        if is_ahead && has_changed {
            tracing::warn!(
                "{} has records with timestamps up to {newest}, {} ms in the future; they are retained until \
                 retention.ms after that timestamp",
                self.topic_partition(),
                newest - now.wall.get()
            );
        }
        is_ahead && has_changed
    }
}

fn age_ms(segment: &Segment, now: Now) -> u64 {
    u64::try_from(now.wall.get().saturating_sub(segment.retention_ms())).unwrap_or(0)
}
