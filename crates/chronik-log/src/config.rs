//! Log settings, under Kafka's names.
//!
//! [`LogConfig`] holds the topic settings that affect a log, and can change at runtime. [`ManagerOptions`] holds the
//! broker settings, which are read once at startup. Fields are named after Kafka's settings, with underscores for dots,
//! and their documentation gives the exact name.

use std::collections::BTreeMap;
use std::path::PathBuf;

use chronik_config::{CleanupPolicy, CompressionType, DEFAULTS, Settings};
use chronik_protocol::records::{Compression, TimestampType};
use chronik_types::NodeId;

use crate::LogFormat;

/// The topic settings that affect a log.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct LogConfig {
    /// `segment.bytes`: a segment does not grow beyond this.
    pub segment_bytes: u64,
    /// `segment.ms`: a segment with data is closed after this long.
    pub segment_ms: u64,
    /// `segment.jitter.ms`: the maximum amount subtracted from `segment_ms`. It differs per log, so that segments do
    /// not all roll at once.
    pub segment_jitter_ms: u64,
    /// `segment.index.bytes`: a segment is rolled when an index reaches this size.
    pub segment_index_bytes: u64,
    /// `index.interval.bytes`: log bytes between two index entries.
    pub index_interval_bytes: u64,
    /// `retention.ms`: a segment whose newest record is older than this is deleted; `None` (−1) sets no limit.
    pub retention_ms: Option<u64>,
    /// `retention.bytes`: beyond this the oldest segments are deleted; `None` (−1) sets no limit.
    pub retention_bytes: Option<u64>,
    /// `cleanup.policy`.
    pub cleanup_policy: CleanupPolicy,
    /// `compression.type`: the codec in which batches are stored; `None` (`producer`) keeps each batch's own.
    pub compression_type: Option<Compression>,
    /// `compression.gzip.level`, `.lz4.level` or `.zstd.level`, whichever matches `compression_type`; `None` selects
    /// the codec's default.
    pub compression_level: Option<i32>,
    /// `min.cleanable.dirty.ratio`: the share of a compacted log that must be uncleaned before it is cleaned again,
    /// from 0 to 1.
    pub min_cleanable_dirty_ratio: f64,
    /// `min.compaction.lag.ms`: a segment whose newest record is younger is not cleaned.
    pub min_compaction_lag_ms: u64,
    /// `max.compaction.lag.ms`: a segment whose first record is older than this is cleaned regardless of the dirty
    /// ratio, and is rolled first if it is active; `None` sets no limit.
    pub max_compaction_lag_ms: Option<u64>,
    /// `delete.retention.ms`: how long a tombstone is retained after compaction first encounters it.
    pub delete_retention_ms: u64,
    /// `max.message.bytes`: the largest batch that a client may append.
    pub max_message_bytes: usize,
    /// `max.decompressed.message.bytes`: the largest record in a compressed batch from a client.
    pub max_decompressed_message_bytes: usize,
    /// `message.timestamp.type`.
    pub message_timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`: how far in the past a record's timestamp may be; `None` sets no limit.
    pub message_timestamp_before_max_ms: Option<u64>,
    /// `message.timestamp.after.max.ms`: how far in the future a record's timestamp may be; `None` sets no limit.
    pub message_timestamp_after_max_ms: Option<u64>,
    /// `flush.messages`: the log requests a sync after this many records; `None` leaves flushing to the operating
    /// system.
    pub flush_messages: Option<u64>,
    /// `flush.ms`: data older than this is synced; `None` leaves flushing to the operating system.
    pub flush_ms: Option<u64>,
    /// `file.delete.delay.ms`: how long a deleted segment's files stay under their `.deleted` name.
    pub file_delete_delay_ms: u64,
    /// Not a setting: whether the topic is missing from the metadata, so that the log may be compacted regardless of
    /// `cleanup_policy`. Recovery then accepts offset gaps, and keeps data that it would remove from other logs.
    pub is_topic_unknown: bool,
    /// Not a setting: whether a link has copied offset gaps into the log. Recovery then accepts them.
    pub has_gaps: bool,
    /// `remote.storage.enable`. The retention limits are then the local ones, and apply only to segments that
    /// [`RemoteBounds`](crate::RemoteBounds) allows to evict.
    pub is_tiered: bool,
    /// `follower.fetch.last.tiered.offset.enable`: whether an empty replica skips all records that may be evicted.
    pub skips_tiered_records: bool,
}

impl From<&Settings> for LogConfig {
    fn from(settings: &Settings) -> Self {
        let (codec, level) = match settings.compression_type {
            CompressionType::Producer => (None, None),
            CompressionType::Uncompressed => (Some(Compression::None), None),
            CompressionType::Gzip => (Some(Compression::Gzip), Some(settings.compression_gzip_level)),
            CompressionType::Snappy => (Some(Compression::Snappy), None),
            CompressionType::Lz4 => (Some(Compression::Lz4), Some(settings.compression_lz4_level)),
            CompressionType::Zstd => (Some(Compression::Zstd), Some(settings.compression_zstd_level)),
        };
        Self {
            segment_bytes: unsigned(settings.log_segment_bytes.into()),
            segment_ms: rolled_after_ms(settings),
            segment_jitter_ms: unsigned(settings.log_roll_jitter_ms),
            segment_index_bytes: unsigned(settings.log_index_size_max_bytes.into()),
            index_interval_bytes: unsigned(settings.log_index_interval_bytes.into()),
            retention_ms: limit(settings.log_retention_ms),
            retention_bytes: limit(settings.log_retention_bytes),
            cleanup_policy: settings.log_cleanup_policy,
            compression_type: codec,
            compression_level: level,
            min_cleanable_dirty_ratio: settings.log_cleaner_min_cleanable_ratio,
            min_compaction_lag_ms: unsigned(settings.log_cleaner_min_compaction_lag_ms),
            max_compaction_lag_ms: limit(settings.log_cleaner_max_compaction_lag_ms),
            delete_retention_ms: unsigned(settings.log_cleaner_delete_retention_ms),
            max_message_bytes: usize::try_from(settings.message_max_bytes).unwrap_or(0),
            max_decompressed_message_bytes: usize::try_from(settings.max_decompressed_message_bytes)
                .unwrap_or(0),
            message_timestamp_type: match settings.log_message_timestamp_type {
                chronik_config::TimestampType::CreateTime => TimestampType::CreateTime,
                chronik_config::TimestampType::LogAppendTime => TimestampType::LogAppendTime,
            },
            message_timestamp_before_max_ms: limit(settings.log_message_timestamp_before_max_ms),
            message_timestamp_after_max_ms: limit(settings.log_message_timestamp_after_max_ms),
            flush_messages: limit(settings.log_flush_interval_messages),
            flush_ms: limit(settings.log_flush_interval_ms),
            file_delete_delay_ms: unsigned(settings.log_segment_delete_delay_ms),
            is_topic_unknown: false,
            has_gaps: false,
            is_tiered: false,
            skips_tiered_records: false,
        }
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self::from(&*DEFAULTS)
    }
}

/// Returns `None` for "no limit", which Kafka writes as −1 or as the largest integer.
fn limit(value: i64) -> Option<u64> {
    if value == i64::MAX { None } else { u64::try_from(value).ok() }
}

/// Converts a setting that validation guarantees to be non-negative.
fn unsigned(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(0)
}

/// Returns the segment roll time. The active segment is never compacted, so it must roll within
/// `max.compaction.lag.ms`.
fn rolled_after_ms(settings: &Settings) -> u64 {
    if settings.log_cleanup_policy.compact && settings.log_cleaner_max_compaction_lag_ms > 0 {
        unsigned(settings.log_roll_ms.min(settings.log_cleaner_max_compaction_lag_ms))
    } else {
        unsigned(settings.log_roll_ms)
    }
}

/// The broker's settings for all its logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagerOptions {
    /// The operating system's boot id (`/proc/sys/kernel/random/boot_id`). If it has changed since the last checkpoint,
    /// recovery trusts only synced data and validates the rest.
    pub boot_id: String,
    /// The format at the start. See [`LogManager::raise_format`](crate::LogManager::raise_format).
    pub format: LogFormat,
    /// The interval between checkpoints.
    pub checkpoint_interval_ms: u64,
    /// A checkpoint is written early once this many bytes have been appended since the last one. This bounds the data
    /// that a restart must validate.
    pub checkpoint_bytes_max: u64,
    /// A changed log is synced in the background after this long. This bounds the data that recovery reads after a
    /// power loss.
    pub background_sync_interval_ms: u64,
    /// A background sync also covers the indexes and the producer state once the active segment has grown by more than
    /// this. Recovery rescans fewer bytes about as fast as it would read those files.
    pub rescan_bytes_max: u64,
    /// `log.retention.check.interval.ms`.
    pub retention_check_interval_ms: u64,
    /// `producer.id.expiration.ms`: the state of a producer expires after it has been idle for this long.
    pub producer_id_expiration_ms: u64,
    /// The maximum size of one log's tail ring, which caches recent batches.
    pub tail_ring_bytes_max: u64,
    /// The maximum total size of all tail rings.
    pub tail_memory_bytes_max: u64,
    /// A log frees its tail ring after this long without an append.
    pub tail_idle_ms: u64,
    /// The maximum number of segment and index files kept open for reading. Unsent responses may pin half of them.
    pub open_files_max: usize,
    /// The maximum number of active segments kept open. Other logs open their file for each append.
    pub active_files_max: usize,
    /// What a broker with several log directories needs.
    pub dirs: DirOptions,
}

/// What a broker needs to know about its log directories at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirOptions {
    /// The directory of the placement file; by default the first log directory. A log directory that contains it is
    /// essential: the broker cannot run without it.
    pub placement_dir: Option<PathBuf>,
    /// The broker's node id.
    pub node_id: NodeId,
    /// The id of the broker's cluster, if it has joined one.
    pub cluster_id: Option<String>,
    /// A random number, for the ids of new directories.
    pub seed: u128,
    /// The mount point of each log directory, if known. For a bind mount, `//` and the bound directory follow.
    pub mount_points: BTreeMap<PathBuf, PathBuf>,
    /// Whether the previous process is known to have run since the machine booted. Its checkpoint shows that too, but it
    /// may have been killed before it wrote one.
    pub is_same_boot: bool,
}

impl From<&Settings> for ManagerOptions {
    fn from(settings: &Settings) -> Self {
        Self {
            boot_id: String::new(),
            format: LogFormat::Initial,
            checkpoint_interval_ms: 5_000,
            checkpoint_bytes_max: 64 * 1024 * 1024,
            background_sync_interval_ms: 60_000,
            rescan_bytes_max: 256 * 1024,
            retention_check_interval_ms: settings.log_retention_check_interval_ms,
            producer_id_expiration_ms: u64::try_from(settings.producer_id_expiration_ms).unwrap_or(u64::MAX),
            tail_ring_bytes_max: 4 * 1024 * 1024,
            tail_memory_bytes_max: 128 * 1024 * 1024,
            tail_idle_ms: 10_000,
            open_files_max: 1024,
            active_files_max: 65_536,
            dirs: DirOptions::default(),
        }
    }
}

impl Default for ManagerOptions {
    fn default() -> Self {
        Self::from(&*DEFAULTS)
    }
}
