//! The errors of log operations, and their Kafka error codes.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_disk::is_disk_full;
use chronik_protocol::records::{BatchError, CompressError, RecordFault, RecordFaultKind};
use chronik_types::{
    ErrorCode, LeaderEpoch, LimitReached, Offset, ProducerEpoch, ProducerId, TimestampMs, TopicId,
};

/// Why a batch was not appended.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendError {
    /// Only a link may write to the log.
    #[error("the topic is a read-only mirror; promote it with `chronik link promote` first")]
    Mirror,
    /// The batch is malformed, corrupt or not allowed.
    #[error("invalid record batch: {0}")]
    Batch(#[source] BatchError),
    /// The batch is larger than a segment.
    #[error("the batch size of {size_bytes} bytes exceeds segment.bytes={max_bytes}")]
    LargerThanSegment {
        /// The size of the batch.
        size_bytes: u64,
        /// `segment.bytes`.
        max_bytes: u64,
    },
    /// Some records are invalid, so the whole batch is rejected.
    #[error("{0}")]
    Records(RejectedRecords),
    /// Records lack the schemas that the topic requires.
    #[error("{0}")]
    Schemas(SchemaViolations),
    /// The schemas that the topic requires cannot be checked now.
    #[error("cannot validate the records, because {0}")]
    SchemasUnchecked(Arc<str>),
    /// The batch could not be written in the topic's codec.
    #[error("cannot recompress the batch to the topic's compression.type: {0}")]
    Recompress(#[source] Arc<CompressError>),
    /// The sequence number does not follow the producer's last one.
    #[error(
        "out of order sequence number: producer {producer_id} sent sequence {sequence} after {last_sequence}"
    )]
    OutOfOrderSequence {
        /// The producer.
        producer_id: ProducerId,
        /// The first sequence number of the batch.
        sequence: i32,
        /// The last appended sequence number, or −1 if there is none.
        last_sequence: i32,
    },
    /// The sequence number leaves a gap that the producer will fill. The missing batches were rejected, or may still be
    /// in flight to the previous leader (ADR 14).
    #[error(
        "producer {producer_id} sent sequence {sequence} after {last_sequence}; earlier batches were rejected \
         or may still be in flight, so retry this batch after them"
    )]
    SequenceAhead {
        /// The producer.
        producer_id: ProducerId,
        /// The first sequence number of the batch.
        sequence: i32,
        /// The last appended sequence number, or −1 if there is none.
        last_sequence: i32,
    },
    /// The producer is new to the partition, and a limit on producer ids is reached.
    #[error("cannot accept a new producer id: {0}")]
    TooManyProducers(LimitReached),
    /// The producer has a newer epoch.
    #[error("producer {producer_id} sent epoch {epoch}, but its current epoch is {current_epoch}")]
    InvalidProducerEpoch {
        /// The producer.
        producer_id: ProducerId,
        /// The batch's epoch.
        epoch: ProducerEpoch,
        /// The newest epoch that was appended.
        current_epoch: ProducerEpoch,
    },
    /// A producer with an open transaction sent a non-transactional batch.
    #[error("producer {producer_id} sent a non-transactional batch during an open transaction")]
    InvalidTxnState {
        /// The producer.
        producer_id: ProducerId,
    },
    /// The batch would open a transaction, but has no valid [guard](crate::VerificationGuard).
    #[error(
        "producer {producer_id} has no open transaction on this partition, and the batch was not verified \
         with its transaction coordinator"
    )]
    NotVerified {
        /// The producer.
        producer_id: ProducerId,
    },
    /// The marker comes from a coordinator that a newer one has fenced.
    #[error("coordinator epoch {epoch} is older than {current_epoch} for producer {producer_id}")]
    TransactionCoordinatorFenced {
        /// The producer.
        producer_id: ProducerId,
        /// The marker's coordinator epoch.
        epoch: i32,
        /// The latest coordinator epoch in the log.
        current_epoch: i32,
    },
    /// A batch replicated from the leader does not start at or after the log's end.
    #[error("a replicated batch starts at offset {base_offset}, below the log end offset {log_end_offset}")]
    UnexpectedOffset {
        /// The batch's base offset.
        base_offset: Offset,
        /// The log end offset.
        log_end_offset: Offset,
    },
    /// A batch has an older leader epoch than the log's latest (LOG-1), or a deposed leader tried to append.
    #[error("leader epoch {epoch} is older than the log's latest epoch {latest_epoch}")]
    LeaderEpochRegressed {
        /// The batch's epoch.
        epoch: LeaderEpoch,
        /// The log's latest epoch.
        latest_epoch: LeaderEpoch,
    },
    /// A replicated batch has a later epoch than the leader that sent it, so it was corrupted in transit.
    #[error(
        "received a batch with leader epoch {epoch} from the leader of epoch {leader_epoch}; fetching it again"
    )]
    LeaderEpochAhead {
        /// The batch's epoch.
        epoch: LeaderEpoch,
        /// The leader's epoch.
        leader_epoch: LeaderEpoch,
    },
    /// The batch was appended, but this broker cannot determine whether it will be committed. That depends on the next
    /// leader.
    #[error(
        "the batch ending at offset {last_offset} was appended, but another leader may either commit or truncate it"
    )]
    CommitUnknown {
        /// The batch's last offset.
        last_offset: Offset,
    },
    /// The log has used up the range of offsets.
    #[error("the log has reached the maximum offset")]
    OffsetsExhausted,
    /// The log is unavailable or the write failed.
    #[error(transparent)]
    Log(#[from] LogError),
}

impl AppendError {
    /// The Kafka error code for the response.
    pub fn error_code(&self) -> ErrorCode {
        match self {
            Self::Batch(error) => error.error_code(),
            Self::Mirror => ErrorCode::PolicyViolation,
            Self::LargerThanSegment { .. } => ErrorCode::RecordListTooLarge,
            Self::Records(rejected) => rejected.error_code(),
            Self::Schemas(_) => ErrorCode::InvalidRecord,
            Self::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
            Self::SequenceAhead { .. } => ErrorCode::LeaderNotAvailable,
            Self::TooManyProducers(reached) => reached.error_code(),
            Self::InvalidProducerEpoch { .. } => ErrorCode::InvalidProducerEpoch,
            Self::InvalidTxnState { .. } => ErrorCode::InvalidTxnState,
            // The transaction has just ended. When the producer retries, verification returns the coordinator's error.
            Self::NotVerified { .. } | Self::SchemasUnchecked(_) => ErrorCode::NotEnoughReplicas,
            Self::TransactionCoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
            Self::LeaderEpochAhead { .. } => ErrorCode::CorruptMessage,
            Self::LeaderEpochRegressed { .. } | Self::CommitUnknown { .. } => ErrorCode::NotLeaderOrFollower,
            Self::Recompress(_) | Self::UnexpectedOffset { .. } | Self::OffsetsExhausted => {
                ErrorCode::UnknownServerError
            }
            Self::Log(error) => error.error_code(),
        }
    }
}

/// The invalid records that caused a batch to be rejected (KIP-467).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectedRecords {
    /// The first invalid records, in order.
    pub faults: Arc<[RecordFault]>,
    /// The total number of invalid records.
    pub fault_count: usize,
    /// The earliest timestamp that the topic allowed at that moment.
    pub timestamp_min: TimestampMs,
    /// The latest timestamp that the topic allowed.
    pub timestamp_max: TimestampMs,
}

impl RejectedRecords {
    /// The Kafka error code. An invalid timestamp takes precedence over other faults.
    pub fn error_code(&self) -> ErrorCode {
        let is_time = |fault: &RecordFault| fault.kind != RecordFaultKind::NoKey;
        if self.faults.iter().any(is_time) { ErrorCode::InvalidTimestamp } else { ErrorCode::InvalidRecord }
    }

    /// The error message for one record.
    pub fn describe(&self, fault: &RecordFault) -> String {
        match fault.kind {
            RecordFaultKind::NoKey => "a record in a compacted topic must have a key".to_owned(),
            RecordFaultKind::TimestampRange(timestamp) => format!(
                "timestamp {timestamp} is out of range: the topic accepts {} to {}",
                self.timestamp_min, self.timestamp_max
            ),
            RecordFaultKind::TimestampType => {
                "a producer must not set the timestamp type to LogAppendTime".to_owned()
            }
        }
    }
}

impl fmt::Display for RejectedRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} records in the batch were rejected", self.fault_count)?;
        if let Some(first) = self.faults.first() {
            write!(f, "; record {}: {}", first.index, self.describe(first))?;
        }
        Ok(())
    }
}

/// The first records of a batch that lack the required schemas: their indexes and messages.
#[derive(Clone, Debug)]
pub struct SchemaViolations(pub Arc<[(i32, String)]>);

impl fmt::Display for SchemaViolations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.first().map_or(Ok(()), |(index, message)| write!(f, "record {index} of the batch: {message}"))
    }
}

/// The error of a log operation.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LogError {
    /// The offset is outside the log's range.
    #[error(
        "offset {offset} is out of range: the log starts at {log_start_offset} and ends at {log_end_offset}"
    )]
    OffsetOutOfRange {
        /// The requested offset.
        offset: Offset,
        /// The log start offset.
        log_start_offset: Offset,
        /// The log end offset.
        log_end_offset: Offset,
    },
    /// The file system is full. Nothing was appended, and the same append succeeds once space is available.
    #[error("cannot {attempt} {path}: no space left on the file system; free or add disk space")]
    DiskFull {
        /// The operation that failed.
        attempt: &'static str,
        /// The file or directory.
        path: PathBuf,
    },
    /// The log directory is offline after an earlier failure, and rejects all requests (LOG-3).
    #[error("log directory {dir} is offline: {reason}; repair the disk and restart the broker")]
    Offline {
        /// The log directory.
        dir: PathBuf,
        /// The failure that took it offline.
        reason: Arc<str>,
    },
    /// A file operation failed.
    #[error("cannot {attempt} {path}: {source}")]
    Io {
        /// The operation that failed.
        attempt: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: Arc<io::Error>,
    },
    /// A stored batch is corrupt (LOG-2).
    #[error("corrupt batch at byte {position} of {path}: {source}")]
    Corrupt {
        /// The segment file.
        path: PathBuf,
        /// The position of the batch in the file.
        position: u64,
        /// The validation error.
        #[source]
        source: BatchError,
    },
    /// The log has lost records that another replica may have.
    #[error(
        "offsets {start} to {} are missing, because a segment file was lost; they are read again once a replica \
         that has them leads",
        end.get() - 1
    )]
    Missing {
        /// The first missing offset.
        start: Offset,
        /// The offset after the last.
        end: Offset,
    },
    /// A write found that a file or the partition's directory was deleted. It succeeds once the log has handled that.
    #[error(
        "cannot write {0}: it was shortened, or it or its directory was deleted; retry after the log has restored its files"
    )]
    FileDeleted(PathBuf),
    /// The log was deleted or closed.
    #[error("the log is closed")]
    Closed,
    /// The partition's directory belongs to a topic of the same name with another id.
    #[error("the partition directory has topic id {found}, expected {expected}")]
    InconsistentTopicId {
        /// The id on disk.
        found: TopicId,
        /// The requested id.
        expected: TopicId,
    },
    /// A directory is named like a partition, but has no partition files.
    #[error("{0} is named like a partition directory but contains no partition files")]
    NotAPartition(PathBuf),
    /// The log has records in a format from before Kafka 0.11. Chronik neither serves nor modifies it.
    #[error(
        "{path} contains records in the unsupported message format v{magic} at byte {position}; the \
         partition stays offline and its files are unchanged. Copy the topic with Kafka to convert it to \
         format v2"
    )]
    OldFormat {
        /// The segment file.
        path: PathBuf,
        /// The position of the first such record.
        position: u64,
        /// The message format, 0 or 1.
        magic: i8,
    },
    /// Another process uses the log directory.
    #[error("log directory {0} is in use by another process; stop that process or use another directory")]
    Locked(PathBuf),
    /// One of several log directories cannot be used, or a partition's directory is missing. The text has the remedy.
    #[error("{0}")]
    Directory(Arc<str>),
}

impl LogError {
    /// The Kafka error code for the response.
    pub fn error_code(&self) -> ErrorCode {
        match self {
            Self::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            Self::DiskFull { .. }
            | Self::Offline { .. }
            | Self::Io { .. }
            | Self::Missing { .. }
            | Self::FileDeleted(_)
            | Self::NotAPartition(_)
            | Self::OldFormat { .. }
            | Self::Directory(_)
            | Self::Locked(_)
            // Clients retry, until the batch is repaired or has become a gap.
            | Self::Corrupt { .. } => ErrorCode::KafkaStorageError,
            Self::Closed => ErrorCode::NotLeaderOrFollower,
            Self::InconsistentTopicId { .. } => ErrorCode::InconsistentTopicId,
        }
    }

    /// Whether the operation may succeed later by itself: the disk was full, a file is being restored, or too many files
    /// were open.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::DiskFull { .. } | Self::FileDeleted(_) => true,
            Self::Io { source, .. } => is_out_of_files(source),
            Self::OffsetOutOfRange { .. }
            | Self::Offline { .. }
            | Self::Corrupt { .. }
            | Self::Missing { .. }
            | Self::Closed
            | Self::InconsistentTopicId { .. }
            | Self::NotAPartition(_)
            | Self::OldFormat { .. }
            | Self::Directory(_)
            | Self::Locked(_) => false,
        }
    }

    pub(crate) fn directory(text: impl fmt::Display) -> Self {
        Self::Directory(text.to_string().into())
    }

    /// Wraps an I/O error, distinguishing a full disk from other failures.
    pub(crate) fn io(attempt: &'static str, path: &Path, source: io::Error) -> Self {
        if is_disk_full(&source) {
            Self::DiskFull { attempt, path: path.to_owned() }
        } else {
            Self::Io { attempt, path: path.to_owned(), source: Arc::new(source) }
        }
    }
}

/// Whether an operation failed because the process (EMFILE) or the system (ENFILE) has too many files open.
pub(crate) fn is_out_of_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(23 | 24))
}
