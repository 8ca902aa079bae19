//! The header checks that a broker applies before it appends a produced batch.
//!
//! [`inspect_records`](super::inspect_records) validates the records. The checks run in the same order as in Kafka, so
//! a batch with several problems gets the same error.

use super::{BATCH_HEADER_BYTES, BatchError, BatchHeader, Compression, LOG_OVERHEAD_BYTES, MAGIC_V2};

/// The smallest valid length field in any record format: a magic 0 record without key and value.
const SHORTEST_LENGTH: i32 = 14;

/// The first version of Produce that may carry zstd (KIP-110).
const ZSTD_FROM: i16 = 7;

/// The limits that the topic and the request version impose on a produced batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientBatchLimits {
    /// The maximum batch size, including the header (`max.message.bytes`).
    pub batch_bytes_max: usize,
    /// The version of the Produce request, 3 or later; zstd is rejected below 7 (KIP-110).
    pub produce_version: i16,
}

/// Checks that `bytes` is exactly one batch that a client may write and that its CRC is valid. Returns its header.
///
/// The header has `record_count == last_offset_delta + 1 > 0`, a known codec, and a sequence number if it has a
/// producer id. [`BatchError::error_code`] maps errors to Kafka's error codes.
pub fn check_client_batch(bytes: &[u8], limits: ClientBatchLimits) -> Result<BatchHeader, BatchError> {
    let header = parse_client_batch(bytes, limits.produce_version)?;
    if header.base_offset.get() != 0 {
        return Err(BatchError::NotForClients("its base offset is not 0"));
    }
    if header.size_bytes > limits.batch_bytes_max {
        return Err(BatchError::TooLarge {
            size_bytes: header.size_bytes,
            bytes_max: limits.batch_bytes_max,
        });
    }
    header.check_crc(bytes)?;
    if header.attributes.compression().is_none() {
        return Err(BatchError::Codec(header.attributes.0));
    }
    if header.last_offset_delta < 0 {
        return Err(BatchError::Inconsistent("the last offset delta is negative"));
    }
    if header.record_count <= 0 {
        return Err(BatchError::Inconsistent("the record count is not positive"));
    }
    if i64::from(header.record_count) != i64::from(header.last_offset_delta).saturating_add(1) {
        return Err(BatchError::Inconsistent("the record count does not match the last offset delta"));
    }
    if header.attributes.is_control() {
        return Err(BatchError::NotForClients("it holds control records"));
    }
    if header.producer_id.get() >= 0 && header.base_sequence < 0 {
        return Err(BatchError::Inconsistent("it has a producer id but no sequence number"));
    }
    Ok(header)
}

/// Checks only that `bytes` is exactly one batch, in a format and codec that this Produce version allows. Kafka applies
/// these checks before it looks up the partition.
pub fn parse_client_batch(bytes: &[u8], produce_version: i16) -> Result<BatchHeader, BatchError> {
    let header = parse_only_batch(bytes)?;
    if produce_version < ZSTD_FROM && header.attributes.compression() == Some(Compression::Zstd) {
        return Err(BatchError::CodecVersion);
    }
    Ok(header)
}

/// Parses the header of a batch that must fill `bytes` exactly.
fn parse_only_batch(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    // Older formats have shorter headers, so check the length and magic before parsing the full header.
    let truncated = |needed_bytes| BatchError::Truncated { needed_bytes, available_bytes: bytes.len() };
    let Some((_, after_offset)) = bytes.split_first_chunk::<8>() else {
        return Err(truncated(LOG_OVERHEAD_BYTES));
    };
    let Some((&length, after_length)) = after_offset.split_first_chunk::<4>() else {
        return Err(truncated(LOG_OVERHEAD_BYTES));
    };
    let length = i32::from_be_bytes(length);
    let Some(length_bytes) = usize::try_from(length).ok().filter(|_| length >= SHORTEST_LENGTH) else {
        return Err(BatchError::Length(length));
    };
    // In every format the magic is the fifth byte after the length. It follows the leader epoch in v2, and the CRC in
    // older formats.
    let Some(&magic) = after_length.get(4) else {
        return Err(truncated(BATCH_HEADER_BYTES));
    };
    let magic = i8::from_be_bytes([magic]);
    if !(0..=MAGIC_V2).contains(&magic) {
        return Err(BatchError::Magic(magic));
    }
    if after_length.len() < length_bytes {
        return Err(truncated(length_bytes.saturating_add(LOG_OVERHEAD_BYTES)));
    }
    if magic != MAGIC_V2 {
        return Err(BatchError::Magic(magic));
    }
    if after_length.len() > length_bytes {
        return Err(BatchError::NotOneBatch("more data follows the first batch"));
    }
    // The batch fills `bytes` exactly, so if that is too short for a header, the length field is invalid.
    if bytes.len() < BATCH_HEADER_BYTES {
        return Err(BatchError::Length(length));
    }
    BatchHeader::parse(bytes)
}

#[cfg(test)]
mod tests;
