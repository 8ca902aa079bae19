//! Counters of log activity, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Monotonic counters and two gauges, which can be read at any time.
        #[derive(Debug, Default)]
        pub struct LogCounters {
            $($(#[$doc])* pub(crate) $name: AtomicU64,)*
        }

        /// A snapshot of the counters.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct LogStats {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl LogCounters {
            /// Reads all counters.
            pub fn snapshot(&self) -> LogStats {
                LogStats { $($name: self.$name.load(Ordering::Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Batches appended.
    appended_batch_count,
    /// Bytes appended.
    appended_bytes,
    /// Write calls for appends.
    append_write_count,
    /// Batches that were duplicates of earlier ones.
    duplicate_batch_count,
    /// Reads served from memory.
    read_from_memory_count,
    /// Reads served from a segment file.
    read_from_file_count,
    /// Segments rolled.
    rolled_segment_count,
    /// Segments deleted by retention or `DeleteRecords`.
    deleted_segment_count,
    /// Completed compaction passes.
    clean_count,
    /// Bytes that compaction has read and written.
    clean_io_bytes,
    /// Gauge: logs whose last compaction failed.
    uncleanable_count,
    /// Gauge: logs that keep expired tombstones or transaction markers for another replica.
    retaining_count,
    /// Bytes that the scrubber has verified.
    scrubbed_bytes,
    /// Corrupt batches that the scrubber has found.
    damaged_batch_count,
    /// Corrupt ranges repaired from another replica.
    repaired_batch_count,
    /// File syncs.
    sync_count,
    /// Checkpoints written.
    checkpoint_count,
    /// Appends rejected for lack of disk space.
    disk_full_count,
}

pub(crate) fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}
