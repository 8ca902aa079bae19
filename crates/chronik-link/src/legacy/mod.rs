//! Converts messages in formats 0 and 1 to record batches with the same offsets.
//!
//! Each message, or compressed wrapper of messages, becomes one batch. The result therefore does not depend on where a
//! fetch begins, and can be compared with the mirror's last batch.

#[cfg(test)]
mod tests;

use bytes::{Buf as _, Bytes, BytesMut, TryGetError};
use chronik_protocol::records::{
    BatchAttributes, BatchBuilder, BatchError, BatchOptions, Compression, LOG_OVERHEAD_BYTES,
    RECORDS_INFLATED_BYTES_MAX, TimestampType, decompress,
};
use chronik_types::{Offset, TimestampMs};
use thiserror::Error;

use crate::LinkError;

/// The position of the magic byte in all formats. A message's checksum covers the bytes from there.
const MAGIC_POSITION: usize = 16;
/// A conversion ends after this many uncompressed bytes. The next fetch returns the rest again.
const CONVERTED_BYTES_MAX: usize = 32 << 20;

/// Why a message cannot be converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum LegacyError {
    /// Its CRC-32 does not match.
    #[error("its checksum is wrong")]
    Checksum,
    /// Its lengths, offsets or attributes are invalid.
    #[error("it is malformed")]
    Malformed,
    /// It cannot be decompressed.
    #[error(transparent)]
    Compression(#[from] BatchError),
}

impl From<TryGetError> for LegacyError {
    fn from(_: TryGetError) -> Self {
        Self::Malformed
    }
}

/// The records of a response in format 2.
#[derive(Debug)]
pub struct Converted {
    /// The batches before the first failure. The last may be incomplete.
    pub batches: Bytes,
    /// That failure.
    pub error: Option<LinkError>,
}

/// Converts the old messages among a partition's records. Without any, nothing is copied.
pub fn convert(records: Bytes) -> Converted {
    let old_magic = |entry: &[u8]| entry.get(MAGIC_POSITION).copied().filter(|magic| *magic < 2);
    let mut rest = &records[..];
    while old_magic(rest).is_none() {
        if next_entry(&mut rest).is_none() {
            return Converted { batches: records, error: None };
        }
    }
    let (mut rest, mut batches, mut error, mut work_bytes) = (&records[..], BytesMut::new(), None, 0);
    while error.is_none()
        && work_bytes < CONVERTED_BYTES_MAX
        && let Some((offset, entry)) = next_entry(&mut rest)
    {
        match old_magic(entry).map(|magic| (magic, to_batch(entry, &mut work_bytes))) {
            None => batches.extend_from_slice(entry),
            Some((_, Ok(batch))) => batches.extend_from_slice(&batch),
            Some((magic, Err(cause))) => error = Some(LinkError::Unconvertible { magic, offset, cause }),
        }
    }
    Converted { batches: batches.freeze(), error }
}

/// Splits off a whole message or batch. One with too small a length includes its magic byte, and fails later.
fn next_entry<'a>(rest: &mut &'a [u8]) -> Option<(Offset, &'a [u8])> {
    let mut header = *rest;
    let (offset, length) = (header.try_get_i64().ok()?, header.try_get_i32().ok()?);
    let size_bytes = (LOG_OVERHEAD_BYTES + usize::try_from(length).unwrap_or(0)).max(MAGIC_POSITION + 1);
    Some((Offset(offset), rest.split_off(..size_bytes)?))
}

struct Message<'a> {
    offset: i64,
    magic: u8,
    /// The codec and the timestamp type have the same bits as in a batch.
    attributes: BatchAttributes,
    timestamp: TimestampMs,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
}

impl<'a> Message<'a> {
    fn parse(mut entry: &'a [u8]) -> Result<Self, LegacyError> {
        let (offset, _length, expected) = (entry.try_get_i64()?, entry.try_get_i32()?, entry.try_get_u32()?);
        let mut crc = flate2::Crc::new();
        crc.update(entry);
        if crc.sum() != expected {
            return Err(LegacyError::Checksum);
        }
        let (magic, attributes) = (entry.try_get_u8()?, BatchAttributes(entry.try_get_u8()?.into()));
        let timestamp = TimestampMs(if magic == 0 { -1 } else { entry.try_get_i64()?.max(-1) });
        let mut nullable = || match usize::try_from(entry.try_get_i32()?) {
            Ok(length) => entry.split_off(..length).map(Some).ok_or(LegacyError::Malformed),
            Err(_) => Ok(None),
        };
        Ok(Self { offset, magic, attributes, timestamp, key: nullable()?, value: nullable()? })
    }
}

fn to_batch(entry: &[u8], work_bytes: &mut usize) -> Result<BytesMut, LegacyError> {
    let outer = Message::parse(entry)?;
    let compression = outer.attributes.compression().ok_or(LegacyError::Malformed)?;
    let inflated;
    let mut rest = if compression == Compression::None {
        entry
    } else {
        inflated = decompress(compression, outer.value.unwrap_or_default(), RECORDS_INFLATED_BYTES_MAX)?;
        &inflated[..]
    };
    *work_bytes += rest.len();
    let mut scanned = rest;
    let (last, _) = std::iter::from_fn(|| next_entry(&mut scanned)).last().ok_or(LegacyError::Malformed)?;
    // In format 1, inner offsets are relative, and the wrapper has the absolute offset of the last.
    let shift = if outer.magic == 0 { 0 } else { outer.offset.saturating_sub(last.get()) };
    let is_stamped = outer.magic == 1 && outer.attributes.timestamp_type() == TimestampType::LogAppendTime;
    let (log_append_time, mut builder) = (is_stamped.then_some(outer.timestamp), None);
    while let Some((_, entry)) = next_entry(&mut rest) {
        let inner = Message::parse(entry)?;
        let offset = Offset(inner.offset.saturating_add(shift));
        let is_plain = inner.magic < 2 && inner.attributes.compression() == Some(Compression::None);
        if !is_plain || !(0..i64::MAX).contains(&offset.get()) {
            return Err(LegacyError::Malformed);
        }
        let options =
            BatchOptions { base_offset: offset, compression, log_append_time, ..Default::default() };
        builder
            .get_or_insert_with(|| BatchBuilder::new(options))
            .append_at(offset, log_append_time.unwrap_or(inner.timestamp), inner.key, inner.value, &[])
            .map_err(|_| LegacyError::Malformed)?;
    }
    builder.filter(|_| rest.is_empty()).and_then(|it| it.finish().ok()).ok_or(LegacyError::Malformed)
}
