//! Decides when a directory's checkpoint is due.
//!
//! It is due at each interval, and early after many appended bytes. But if appends trickle into many logs, checkpoints
//! would write the same entries again and again, and save recovery almost nothing. A checkpoint then waits until it is
//! small beside the appends, or until they pause.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use chronik_types::MonotonicMs;

use crate::changes::Visitor;
use crate::dir::LogDir;
use crate::log::{Log, Writer};

/// The appended bytes that justify checkpointing one log or one producer, each of which takes up to 190 bytes.
const APPENDED_BYTES_PER_ENTRY: u64 = 8 << 10;
/// A checkpoint of up to this many logs and producers fits into one page, and is never postponed.
const SMALL_ENTRIES_MAX: u64 = 24;
/// A checkpoint is postponed for at most this long.
const POSTPONED_MS_MAX: u64 = 55_000;
/// Appends count as paused after this long.
const PAUSE_MS: u64 = 2_000;
/// A log adds to the shared byte count only in steps of this fraction of `checkpoint_bytes_max`. Maintenance adds the
/// remainder.
const COUNT_STEPS: u64 = 256;

/// What has happened in a directory since its last checkpoint.
#[derive(Default)]
pub(crate) struct Pacing {
    appended_bytes: AtomicU64,
    /// The producer states that have changed.
    producer_count: AtomicU64,
    is_urgent: AtomicBool,
}

impl Pacing {
    /// Keeps the next checkpoint from being postponed, because it has more to record than appends.
    pub(crate) fn mark_urgent(&self) {
        if !self.is_urgent.load(Ordering::Relaxed) {
            self.is_urgent.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn appended_bytes(&self) -> u64 {
        self.appended_bytes.load(Ordering::Relaxed)
    }

    /// Begins a checkpoint, and returns the bytes appended since the last one.
    pub(crate) fn reset(&self) -> u64 {
        self.is_urgent.store(false, Ordering::Relaxed);
        self.producer_count.store(0, Ordering::Relaxed);
        self.appended_bytes.swap(0, Ordering::Relaxed)
    }
}

/// The times that maintenance keeps for a directory's checkpoints.
#[derive(Default)]
pub(crate) struct CheckpointTimer {
    due_since: Option<MonotonicMs>,
    seen_bytes: u64,
    last_growth: MonotonicMs,
}

impl CheckpointTimer {
    /// Whether to write a checkpoint now. Called in every maintenance run.
    pub(crate) fn poll(&mut self, dir: &LogDir, now: MonotonicMs, has_interval_ended: bool) -> bool {
        let bytes = dir.pacing.appended_bytes();
        if std::mem::replace(&mut self.seen_bytes, bytes) != bytes {
            self.last_growth = now;
        }
        if has_interval_ended {
            self.due_since.get_or_insert(now);
        }
        let entry_count =
            dir.changes.count(Visitor::Checkpoint) as u64 + dir.pacing.producer_count.load(Ordering::Relaxed);
        let is_cheap = entry_count <= SMALL_ENTRIES_MAX || entry_count * APPENDED_BYTES_PER_ENTRY <= bytes;
        let is_due = match self.due_since {
            Some(since) => {
                is_cheap
                    || dir.pacing.is_urgent.load(Ordering::Relaxed)
                    || PAUSE_MS <= now.since_ms(self.last_growth)
                    || POSTPONED_MS_MAX <= now.since_ms(since)
            }
            None => is_cheap && dir.shared.options.checkpoint_bytes_max <= bytes,
        };
        if is_due {
            (self.due_since, self.seen_bytes) = (None, 0);
        }
        is_due
    }
}

impl Log {
    /// Reports an append to the periodic tasks.
    pub(crate) fn record_append(&self, writer: &mut Writer, bytes: u64) {
        self.mark_changed();
        // A new producer is written once, so postponing would not save its bytes.
        if writer.checkpointed.producer_count < writer.producers.len() {
            self.dir.pacing.mark_urgent();
        }
        writer.uncounted_bytes += bytes;
        if self.dir.shared.options.checkpoint_bytes_max / COUNT_STEPS <= writer.uncounted_bytes {
            self.count_appended(writer);
        }
    }

    /// Counts the log's appended bytes and changed producers toward the next checkpoint.
    pub(crate) fn count_appended(&self, writer: &mut Writer) {
        let changed_count = writer.producers.changed_count();
        let counted = std::mem::replace(&mut writer.checkpointed.counted_producer_count, changed_count);
        self.dir
            .pacing
            .producer_count
            .fetch_add(changed_count.saturating_sub(counted) as u64, Ordering::Relaxed);
        let bytes = std::mem::take(&mut writer.uncounted_bytes);
        let before = self.dir.pacing.appended_bytes.fetch_add(bytes, Ordering::Relaxed);
        let limit = self.dir.shared.options.checkpoint_bytes_max;
        if before < limit && limit <= before.saturating_add(bytes) {
            self.dir.shared.wake_maintenance();
        }
    }
}
