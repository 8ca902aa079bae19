//! Builds v2 record batches, for compaction, the broker's internal records and clients.

use bytes::{BufMut, Bytes, BytesMut};
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

use super::compression::{CompressError, compress};
use super::header::write_header;
use super::recompress::Encoder;
use super::varint::{put_varint, varint_bytes};
use super::{
    BATCH_HEADER_BYTES, BatchAttributes, BatchHeader, Compression, ControlType, EndTxnMarker, Header, Record,
    TimestampType,
};

/// Above this size, a compressed batch is compressed as records are appended: a 1 MB batch can hold 100 MB of records.
/// Smaller batches are compressed in one pass, so that their zstd frame declares its content size, which some clients
/// need.
const STREAM_FROM_BYTES: usize = 4 * 1024 * 1024;

/// The batch-level settings for a [`BatchBuilder`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchOptions {
    /// Offset of the first record, or an earlier offset if compaction removed the first record.
    pub base_offset: Offset,
    /// Epoch of the leader that appends the batch; −1 until a broker sets it.
    pub partition_leader_epoch: LeaderEpoch,
    /// The codec.
    pub compression: Compression,
    /// The codec's level; `None` takes its default.
    pub compression_level: Option<i32>,
    /// If set, the batch uses `LogAppendTime` with this timestamp. Otherwise each record keeps its own timestamp.
    pub log_append_time: Option<TimestampMs>,
    /// The producer, or −1.
    pub producer_id: ProducerId,
    /// Its epoch, or −1.
    pub producer_epoch: ProducerEpoch,
    /// Sequence number of the first record, or −1.
    pub base_sequence: i32,
    /// Whether the batch belongs to a transaction.
    pub is_transactional: bool,
    /// Whether it holds control records.
    pub is_control: bool,
    /// The time after which the batch's tombstones and markers may be deleted (KIP-534). Replaces the base timestamp.
    pub delete_horizon: Option<TimestampMs>,
}

impl Default for BatchOptions {
    fn default() -> Self {
        Self {
            base_offset: Offset::ZERO,
            partition_leader_epoch: LeaderEpoch::NONE,
            compression: Compression::None,
            compression_level: None,
            log_append_time: None,
            producer_id: ProducerId::NONE,
            producer_epoch: ProducerEpoch::NONE,
            base_sequence: -1,
            is_transactional: false,
            is_control: false,
            delete_horizon: None,
        }
    }
}

impl BatchOptions {
    /// Returns the options that reproduce `header`. Compaction uses them to rewrite a batch with the retained records.
    pub fn like(header: &BatchHeader) -> Self {
        let attributes = header.attributes;
        Self {
            base_offset: header.base_offset,
            partition_leader_epoch: header.partition_leader_epoch,
            compression: attributes.compression().unwrap_or(Compression::None),
            compression_level: None,
            log_append_time: match attributes.timestamp_type() {
                TimestampType::CreateTime => None,
                TimestampType::LogAppendTime => Some(header.max_timestamp),
            },
            producer_id: header.producer_id,
            producer_epoch: header.producer_epoch,
            base_sequence: header.base_sequence,
            is_transactional: attributes.is_transactional(),
            is_control: attributes.is_control(),
            delete_horizon: attributes.has_delete_horizon().then_some(header.base_timestamp),
        }
    }

    fn attributes(&self) -> BatchAttributes {
        let flag = |set, bit| if set { bit } else { 0 };
        BatchAttributes(
            i16::from(self.compression as u8)
                | flag(self.log_append_time.is_some(), BatchAttributes::LOG_APPEND_TIME)
                | flag(self.is_transactional, BatchAttributes::TRANSACTIONAL)
                | flag(self.is_control, BatchAttributes::CONTROL)
                | flag(self.delete_horizon.is_some(), BatchAttributes::DELETE_HORIZON),
        )
    }
}

/// An error in appending a record or finishing a batch.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// Offsets in a batch must increase.
    #[error("offset {offset} is out of order after offset {last}")]
    OffsetOrder {
        /// The rejected offset.
        offset: Offset,
        /// The last offset of the batch so far, or its base offset.
        last: Offset,
    },
    /// The offset delta does not fit in 32 bits.
    #[error("offset {offset} is more than 2147483647 away from base offset {base_offset}")]
    OffsetRange {
        /// The rejected offset.
        offset: Offset,
        /// The base offset of the batch.
        base_offset: Offset,
    },
    /// Timestamps must be at least −1.
    #[error("invalid timestamp {0}: it must be at least -1")]
    Timestamp(TimestampMs),
    /// A length does not fit in 32 bits.
    #[error("the batch exceeds the maximum size of the record format")]
    TooLarge,
    /// A batch needs at least one record. See [`empty_batch`] for the exception.
    #[error("the batch has no records")]
    Empty,
    /// The records could not be compressed.
    #[error("cannot compress the records")]
    Compress(#[from] CompressError),
}

/// Writes one batch, record by record.
#[derive(Debug)]
pub struct BatchBuilder {
    options: BatchOptions,
    /// Space for the header, followed by the records that are not compressed yet.
    out: BytesMut,
    /// Holds the already compressed records of a large batch.
    encoder: Option<Encoder>,
    /// The uncompressed size of those records.
    streamed_bytes: usize,
    base_timestamp: Option<TimestampMs>,
    max_timestamp: TimestampMs,
    last_offset: Option<Offset>,
    record_count: i32,
}

// A part of the released API, which the encoder would remove. The builder shares its state with nothing.
impl std::panic::UnwindSafe for BatchBuilder {}

impl BatchBuilder {
    /// Creates an empty batch.
    pub fn new(options: BatchOptions) -> Self {
        Self::with_capacity(options, 0)
    }

    /// Creates an empty batch with capacity for `records_bytes` bytes of records.
    pub fn with_capacity(options: BatchOptions, records_bytes: usize) -> Self {
        let mut out = BytesMut::with_capacity(BATCH_HEADER_BYTES.saturating_add(records_bytes));
        out.put_bytes(0, BATCH_HEADER_BYTES);
        Self {
            options,
            out,
            encoder: None,
            streamed_bytes: 0,
            base_timestamp: options.delete_horizon,
            max_timestamp: TimestampMs::NONE,
            last_offset: None,
            record_count: 0,
        }
    }

    /// The number of records appended.
    pub const fn record_count(&self) -> i32 {
        self.record_count
    }

    /// The current uncompressed size, including the header.
    pub fn uncompressed_bytes(&self) -> usize {
        self.out.len().saturating_add(self.streamed_bytes)
    }

    /// The offset that follows the last record.
    pub fn next_offset(&self) -> Offset {
        self.last_offset.map_or(self.options.base_offset, Offset::next)
    }

    /// Appends a record at the next offset.
    pub fn append(
        &mut self,
        timestamp: TimestampMs,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[Header<'_>],
    ) -> Result<(), BuildError> {
        self.append_at(self.next_offset(), timestamp, key, value, headers)
    }

    /// Appends a record at `offset`, which must be greater than the last offset.
    pub fn append_at(
        &mut self,
        offset: Offset,
        timestamp: TimestampMs,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[Header<'_>],
    ) -> Result<(), BuildError> {
        let mut encoded = Vec::new();
        for header in headers {
            put_nullable(&mut encoded, Some(header.key))?;
            put_nullable(&mut encoded, header.value)?;
        }
        self.append_encoded(offset, timestamp, key, value, headers.len(), &encoded)
    }

    /// Appends a record from another batch, preserving its offset and encoded headers.
    pub fn append_record(&mut self, record: &Record<'_>) -> Result<(), BuildError> {
        let headers = record.headers;
        self.append_encoded(
            record.offset,
            record.timestamp,
            record.key,
            record.value,
            headers.len(),
            headers.encoded(),
        )
    }

    /// Appends a transaction marker. The options must set `is_control` and `is_transactional`.
    pub fn append_marker(&mut self, timestamp: TimestampMs, marker: EndTxnMarker) -> Result<(), BuildError> {
        let (key, value) = (ControlType::to_key(marker.control_type), marker.to_value());
        self.append(timestamp, Some(&key), Some(&value), &[])
    }

    fn append_encoded(
        &mut self,
        offset: Offset,
        timestamp: TimestampMs,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        header_count: usize,
        headers: &[u8],
    ) -> Result<(), BuildError> {
        let offset_delta = self.offset_delta(offset)?;
        if timestamp < TimestampMs::NONE {
            return Err(BuildError::Timestamp(timestamp));
        }
        let record_count = self.record_count.checked_add(1).ok_or(BuildError::TooLarge)?;
        let base_timestamp = *self.base_timestamp.get_or_insert(timestamp);
        // Neither is below −1, so the difference fits.
        let timestamp_delta = timestamp.get().saturating_sub(base_timestamp.get());
        let header_count = length_of(header_count)?;

        let body_bytes = [
            1,
            varint_bytes(timestamp_delta),
            varint_bytes(offset_delta.into()),
            nullable_bytes(key)?,
            nullable_bytes(value)?,
            varint_bytes(header_count.into()),
            headers.len(),
        ]
        .into_iter()
        .fold(0, usize::saturating_add);
        let body_length = length_of(body_bytes)?;
        length_of(
            self.uncompressed_bytes()
                .saturating_add(body_bytes)
                .saturating_add(varint_bytes(body_length.into())),
        )?;

        if STREAM_FROM_BYTES < self.out.len() && self.can_stream() {
            self.stream_records()?;
        }
        put_varint(&mut self.out, body_length.into());
        self.out.put_u8(0);
        put_varint(&mut self.out, timestamp_delta);
        put_varint(&mut self.out, offset_delta.into());
        put_nullable(&mut self.out, key)?;
        put_nullable(&mut self.out, value)?;
        put_varint(&mut self.out, header_count.into());
        self.out.put_slice(headers);

        self.record_count = record_count;
        self.last_offset = Some(offset);
        self.max_timestamp = self.max_timestamp.max(timestamp);
        Ok(())
    }

    /// Whether the batch is compressed, with a valid level. An invalid one is reported when the batch is finished.
    fn can_stream(&self) -> bool {
        let BatchOptions { compression, compression_level, .. } = self.options;
        let is_valid = |level| compression.levels().is_some_and(|levels| levels.allows(level));
        compression != Compression::None && compression_level.is_none_or(is_valid)
    }

    /// Moves the uncompressed records into the encoder.
    fn stream_records(&mut self) -> Result<(), CompressError> {
        let codec = self.options.compression;
        let failed = |source| CompressError::Codec { codec, source };
        let encoder = match &mut self.encoder {
            Some(encoder) => encoder,
            none => {
                none.insert(Encoder::new(codec, self.options.compression_level, usize::MAX).map_err(failed)?)
            }
        };
        let records = self.out.get(BATCH_HEADER_BYTES..).unwrap_or_default();
        encoder.write_all(records).map_err(failed)?;
        self.streamed_bytes = self.streamed_bytes.saturating_add(records.len());
        self.out.truncate(BATCH_HEADER_BYTES);
        Ok(())
    }

    /// Checks that `offset` may be appended next, and returns its delta from the base offset.
    fn offset_delta(&self, offset: Offset) -> Result<i32, BuildError> {
        let base_offset = self.options.base_offset;
        if let Some(last) = self.last_offset.filter(|&last| offset <= last) {
            return Err(BuildError::OffsetOrder { offset, last });
        }
        if offset < base_offset {
            return Err(BuildError::OffsetOrder { offset, last: base_offset });
        }
        let delta = offset.get().checked_sub(base_offset.get());
        delta
            .and_then(|delta| i32::try_from(delta).ok())
            .ok_or(BuildError::OffsetRange { offset, base_offset })
    }

    /// Writes the header and returns the batch. The batch's last offset is that of its last record.
    pub fn finish(self) -> Result<BytesMut, BuildError> {
        let last_offset = self.last_offset.ok_or(BuildError::Empty)?;
        self.finish_at(last_offset)
    }

    /// Like [`BatchBuilder::finish`], with a last offset at or after the last record. Compaction preserves the last
    /// offset of the original batch, because the producer's last sequence number is computed from it.
    pub fn finish_at(mut self, last_offset: Offset) -> Result<BytesMut, BuildError> {
        let last = self.last_offset.ok_or(BuildError::Empty)?;
        if last_offset < last {
            return Err(BuildError::OffsetOrder { offset: last_offset, last });
        }
        self.last_offset = None;
        let last_offset_delta = self.offset_delta(last_offset)?;
        if self.encoder.is_some() {
            self.stream_records()?;
        }
        if let Some(encoder) = self.encoder.take() {
            let codec = self.options.compression;
            let batch = encoder.finish().map_err(|source| CompressError::Codec { codec, source })?;
            self.out = BytesMut::from(Bytes::from(batch));
        } else if self.options.compression != Compression::None {
            let mut compressed = Vec::new();
            let records = self.out.get(BATCH_HEADER_BYTES..).unwrap_or_default();
            compress(self.options.compression, self.options.compression_level, records, &mut compressed)?;
            self.out.truncate(BATCH_HEADER_BYTES);
            self.out.extend_from_slice(&compressed);
        }
        length_of(self.out.len())?;
        let header = BatchHeader {
            base_offset: self.options.base_offset,
            size_bytes: self.out.len(),
            partition_leader_epoch: self.options.partition_leader_epoch,
            crc: 0,
            attributes: self.options.attributes(),
            last_offset_delta,
            base_timestamp: self.base_timestamp.unwrap_or(TimestampMs::NONE),
            max_timestamp: self.options.log_append_time.unwrap_or(self.max_timestamp),
            producer_id: self.options.producer_id,
            producer_epoch: self.options.producer_epoch,
            base_sequence: self.options.base_sequence,
            record_count: self.record_count,
        };
        write_header(&mut self.out, &header);
        Ok(self.out)
    }
}

/// Builds an empty batch to replace one whose records were all removed. It preserves the offsets and producer state, so
/// that the producer can continue its sequence. Compaction writes one for a producer's last batch.
pub fn empty_batch(original: &BatchHeader) -> BytesMut {
    let kept = BatchAttributes::LOG_APPEND_TIME | BatchAttributes::TRANSACTIONAL | BatchAttributes::CONTROL;
    let header = BatchHeader {
        size_bytes: BATCH_HEADER_BYTES,
        attributes: BatchAttributes(original.attributes.0 & kept),
        base_timestamp: TimestampMs::NONE,
        record_count: 0,
        ..*original
    };
    let mut out = BytesMut::zeroed(BATCH_HEADER_BYTES);
    write_header(&mut out, &header);
    out
}

fn length_of(length: usize) -> Result<i32, BuildError> {
    i32::try_from(length).map_err(|_| BuildError::TooLarge)
}

fn nullable_bytes(bytes: Option<&[u8]>) -> Result<usize, BuildError> {
    let length = bytes.map_or(Ok(-1), |bytes| length_of(bytes.len()))?;
    Ok(varint_bytes(length.into()).saturating_add(bytes.map_or(0, <[u8]>::len)))
}

fn put_nullable(out: &mut impl BufMut, bytes: Option<&[u8]>) -> Result<(), BuildError> {
    match bytes {
        None => put_varint(out, -1),
        Some(bytes) => {
            put_varint(out, length_of(bytes.len())?.into());
            out.put_slice(bytes);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
