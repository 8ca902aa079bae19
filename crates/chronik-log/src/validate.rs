//! Validates a batch and converts it to its stored form, before it is assigned an offset.
//!
//! Validation involves only one batch, so it runs on the caller's thread before any log lock is taken. A batch keeps
//! its bytes unless the topic's `compression.type` requires another codec. Its records are always parsed, compressed or
//! not, because every stored batch must be readable.

use bytes::BytesMut;
use chronik_protocol::records::{
    BatchError, BatchHeader, ClientBatchLimits, Compression, RECORDS_INFLATED_BYTES_MAX, RecompressError,
    Recompression, RecordRules, RecordVisitor, RecordsFacts, TimestampType, check_client_batch,
    inspect_records_with, largest_record_bytes, patch_max_timestamp, recompress_with,
};
use chronik_types::{Now, TimestampMs};

use crate::append::{AppendOrigin, PendingBatch};
use crate::log::Log;
use crate::{AppendError, LogConfig, ProducerUser, RejectedRecords};

/// A batch that may be appended.
#[derive(Debug)]
pub struct ValidatedBatch {
    pub(crate) batch: BytesMut,
    pub(crate) header: BatchHeader,
    pub(crate) origin: AppendOrigin,
    /// The broker's timestamp with `LogAppendTime`, and −1 otherwise.
    pub(crate) log_append_time: TimestampMs,
    /// See [`PendingBatch::shares_buffer`].
    pub(crate) shares_buffer: bool,
    pub(crate) user: ProducerUser,
    pub(crate) records_bytes: usize,
    /// The error unless the log already has the batch.
    pub(crate) rejection: Option<Box<AppendError>>,
}

impl ValidatedBatch {
    /// Makes the append fail with `error`, unless the batch is a duplicate. Nothing is written in either case.
    pub fn reject(&mut self, error: AppendError) {
        self.rejection = Some(Box::new(error));
    }

    /// Like [`Self::reject`], but fails at once if the batch cannot be a duplicate.
    pub fn reject_unless_duplicate(mut self, error: AppendError) -> Result<Self, AppendError> {
        if self.header.producer_id.get() < 0 {
            return Err(error);
        }
        self.reject(error);
        Ok(self)
    }

    /// Sets the origin of a client's batch, once its transaction has been verified.
    #[must_use]
    pub fn with_origin(self, origin: AppendOrigin) -> Self {
        Self { origin, ..self }
    }

    /// Copies the batch if it would otherwise keep a much larger buffer in memory.
    #[must_use]
    pub fn with_own_buffer(self) -> Self {
        if !self.shares_buffer {
            return self;
        }
        Self { batch: BytesMut::from(&self.batch[..]), shares_buffer: false, ..self }
    }

    /// The batch as it will be stored, without its offset and leader epoch.
    pub fn bytes(&self) -> &[u8] {
        &self.batch
    }

    /// The uncompressed size of a client's records.
    pub const fn records_bytes(&self) -> usize {
        self.records_bytes
    }

    /// The size of the batch as it will be stored.
    pub fn size_bytes(&self) -> usize {
        self.batch.len()
    }
}

impl Log {
    /// Validates a batch. Also recompresses it and sets the log append time if the topic requires that. Takes no lock
    /// that appends hold. Pass the result to [`Log::append_validated`].
    pub fn validate(&self, now: Now, pending: PendingBatch) -> Result<ValidatedBatch, AppendError> {
        validate(pending, &self.config(), now, None)
    }

    /// Like [`Log::validate`], but passes the records of a client's batch to `visitor` in the same pass.
    pub fn validate_with(
        &self,
        now: Now,
        pending: PendingBatch,
        visitor: &mut RecordVisitor<'_>,
    ) -> Result<ValidatedBatch, AppendError> {
        validate(pending, &self.config(), now, Some(visitor))
    }
}

/// [`Log::validate`] under these settings.
pub(crate) fn validate(
    pending: PendingBatch,
    config: &LogConfig,
    now: Now,
    visitor: Option<&mut RecordVisitor<'_>>,
) -> Result<ValidatedBatch, AppendError> {
    let PendingBatch { batch, origin, shares_buffer, user } = pending;
    let validated = match origin {
        AppendOrigin::Client | AppendOrigin::Verified(_) => {
            validate_client(batch, origin, config, now, visitor)
        }
        AppendOrigin::Coordinator
        | AppendOrigin::InTransaction(_)
        | AppendOrigin::EndOfTransaction(_)
        | AppendOrigin::HangingTransactionAbort => {
            let header = check_own_batch(&batch).map_err(AppendError::Batch)?;
            let facts = RecordsFacts { max_timestamp: header.max_timestamp, ..RecordsFacts::default() };
            Ok(stamped(batch, header, &facts, origin, log_append_time(config, now)))
        }
    };
    Ok(ValidatedBatch { shares_buffer, user, ..validated? })
}

fn validate_client(
    batch: BytesMut,
    origin: AppendOrigin,
    config: &LogConfig,
    now: Now,
    visitor: Option<&mut RecordVisitor<'_>>,
) -> Result<ValidatedBatch, AppendError> {
    // The broker enforces the restrictions of each Produce version. The log is version-independent.
    let limits = ClientBatchLimits { batch_bytes_max: config.max_message_bytes, produce_version: i16::MAX };
    let header = check_client_batch(&batch, limits).map_err(AppendError::Batch)?;
    let rules = rules(config, now);
    let log_append_time = log_append_time(config, now);
    let source = header.attributes.compression().unwrap_or(Compression::None);
    let target = config.compression_type.unwrap_or(source);
    if source == target {
        let facts = inspect_records_with(&batch, &header, &rules, RECORDS_INFLATED_BYTES_MAX, visitor)
            .map_err(AppendError::Batch)?;
        check_record_sizes(&batch, &header, &facts, config)?;
        check_faults(&facts, config, now)?;
        return Ok(stamped(batch, header, &facts, origin, log_append_time));
    }
    let wanted = Recompression {
        codec: target,
        level: config.compression_level,
        log_append_time: Some(log_append_time).filter(|&time| time != TimestampMs::NONE),
        inflated_bytes_max: RECORDS_INFLATED_BYTES_MAX,
        batch_bytes_max: config.max_message_bytes,
    };
    let (facts, recompressed) =
        recompress_with(&batch, &header, &rules, wanted, visitor).map_err(|error| match error {
            RecompressError::Batch(error) => AppendError::Batch(error),
            RecompressError::Compress(error) => AppendError::Recompress(std::sync::Arc::new(error)),
        })?;
    check_record_sizes(&batch, &header, &facts, config)?;
    check_faults(&facts, config, now)?;
    let Some(recompressed) = recompressed else {
        return Err(AppendError::Batch(BatchError::Inconsistent(
            "recompression to the topic's codec produced no batch",
        )));
    };
    Ok(ValidatedBatch {
        user: ProducerUser::default(),
        batch: recompressed.batch,
        header: recompressed.header,
        origin,
        log_append_time,
        shares_buffer: false,
        records_bytes: facts.records_bytes,
        rejection: None,
    })
}

/// The broker's timestamp for all records, or −1 if the records keep their own.
fn log_append_time(config: &LogConfig, now: Now) -> TimestampMs {
    match config.message_timestamp_type {
        TimestampType::CreateTime => TimestampMs::NONE,
        TimestampType::LogAppendTime => now.wall,
    }
}

fn rules(config: &LogConfig, now: Now) -> RecordRules {
    let reach = |limit: Option<u64>| limit.map(|limit| i64::try_from(limit).unwrap_or(i64::MAX));
    let wall = now.wall.get();
    RecordRules {
        needs_key: config.cleanup_policy.compact,
        broker_sets_time: config.message_timestamp_type == TimestampType::LogAppendTime,
        timestamp_min: TimestampMs(
            reach(config.message_timestamp_before_max_ms).map_or(i64::MIN, |max| wall.saturating_sub(max)),
        ),
        timestamp_max: TimestampMs(
            reach(config.message_timestamp_after_max_ms).map_or(i64::MAX, |max| wall.saturating_add(max)),
        ),
    }
}

/// Enforces `max.decompressed.message.bytes`. Only a batch that is larger as a whole is decompressed a second time.
fn check_record_sizes(
    batch: &[u8],
    header: &BatchHeader,
    facts: &RecordsFacts,
    config: &LogConfig,
) -> Result<(), AppendError> {
    let bytes_max = config.max_decompressed_message_bytes;
    if bytes_max < facts.records_bytes
        && header.attributes.compression() != Some(Compression::None)
        && bytes_max
            < largest_record_bytes(batch, header, RECORDS_INFLATED_BYTES_MAX).map_err(AppendError::Batch)?
    {
        return Err(AppendError::Batch(BatchError::Inconsistent(
            "a record exceeds max.decompressed.message.bytes; send smaller records, or raise that config",
        )));
    }
    Ok(())
}

fn check_faults(facts: &RecordsFacts, config: &LogConfig, now: Now) -> Result<(), AppendError> {
    if facts.fault_count == 0 {
        return Ok(());
    }
    let RecordRules { timestamp_min, timestamp_max, .. } = rules(config, now);
    Err(AppendError::Records(RejectedRecords {
        faults: facts.faults.as_slice().into(),
        fault_count: facts.fault_count,
        timestamp_min,
        timestamp_max,
    }))
}

/// Sets the timestamp type and maximum timestamp in the header, as the topic requires. Like Kafka, this corrects a
/// maximum timestamp that does not match the records, because lookups by time rely on it.
fn stamped(
    mut batch: BytesMut,
    mut header: BatchHeader,
    facts: &RecordsFacts,
    origin: AppendOrigin,
    log_append_time: TimestampMs,
) -> ValidatedBatch {
    let (timestamp_type, max_timestamp) = if log_append_time == TimestampMs::NONE {
        (TimestampType::CreateTime, facts.max_timestamp)
    } else {
        (TimestampType::LogAppendTime, log_append_time)
    };
    if header.attributes.timestamp_type() != timestamp_type || header.max_timestamp != max_timestamp {
        patch_max_timestamp(&mut batch, timestamp_type, max_timestamp);
        header.max_timestamp = max_timestamp;
    }
    ValidatedBatch {
        batch,
        user: ProducerUser::default(),
        header,
        origin,
        log_append_time,
        shares_buffer: false,
        records_bytes: facts.records_bytes,
        rejection: None,
    }
}

/// Checks that a batch built by a coordinator on this broker is complete and intact.
fn check_own_batch(batch: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = BatchHeader::parse(batch)?;
    if batch.len() != header.size_bytes {
        return Err(BatchError::NotOneBatch("the length field does not match the batch size"));
    }
    header.check_crc(batch)?;
    if header.record_count <= 0 || header.last_offset_delta != header.record_count - 1 {
        return Err(BatchError::Inconsistent("the record count does not match the last offset delta"));
    }
    Ok(header)
}
