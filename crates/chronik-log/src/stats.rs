//! Counters of log activity, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use chronik_disk::ShardedCounter;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident: $type:ty),* $(,)?) => {
        /// Monotonic counters and two gauges, which can be read at any time.
        #[derive(Debug, Default)]
        pub struct LogCounters {
            $($(#[$doc])* pub(crate) $name: $type,)*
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
    appended_batch_count: ShardedCounter,
    /// Bytes appended.
    appended_bytes: ShardedCounter,
    /// Write calls for appends.
    append_write_count: ShardedCounter,
    /// Batches that were duplicates of earlier ones.
    duplicate_batch_count: AtomicU64,
    /// Reads served from memory.
    read_from_memory_count: ShardedCounter,
    /// Reads served from a segment file.
    read_from_file_count: ShardedCounter,
    /// Segments rolled.
    rolled_segment_count: AtomicU64,
    /// Snapshots that rolls have examined, and transaction indexes that reads have examined.
    examined_file_count: AtomicU64,
    /// Segments deleted by retention or `DeleteRecords`.
    deleted_segment_count: AtomicU64,
    /// Completed compaction passes.
    clean_count: AtomicU64,
    /// Bytes that compaction has read and written.
    clean_io_bytes: AtomicU64,
    /// Gauge: logs whose last compaction failed.
    uncleanable_count: AtomicU64,
    /// Gauge: logs that keep expired tombstones or transaction markers for another replica.
    retaining_count: AtomicU64,
    /// Bytes that the scrubber has verified.
    scrubbed_bytes: AtomicU64,
    /// Corrupt batches that the scrubber has found.
    damaged_batch_count: AtomicU64,
    /// Corrupt ranges repaired from another replica.
    repaired_batch_count: AtomicU64,
    /// File syncs.
    sync_count: AtomicU64,
    /// Checkpoints written.
    checkpoint_count: AtomicU64,
    /// Appends rejected for lack of disk space.
    disk_full_count: AtomicU64,
}

pub(crate) fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}
