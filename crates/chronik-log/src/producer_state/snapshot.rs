//! The encodings of producer state, in Kafka's `.snapshot` files and in checkpoints.

use std::collections::BTreeMap;

use super::expiry::UNKNOWN_APPEND_MS;
use super::{BatchMetadata, ProducerEntry, ProducerState};
use crate::bytes_io::{ByteReader, put_i16, put_i32, put_i64, put_u32};
use crate::open_transactions::EndedTransactions;

const SNAPSHOT_VERSION: i16 = 1;
const SNAPSHOT_ENTRY_BYTES: usize = 46;
/// The magic that starts Chronik's extension of a snapshot.
const SNAPSHOT_EXTENSION_MAGIC: &[u8] = b"CHRNKPS1";

/// The format versions of [`ProducerState::encode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// The earlier format: only the last five batches of each producer.
    BatchesOnly,
    /// The current format, which adds the range of older sequence numbers.
    Full,
}

impl ProducerState {
    /// Encodes Kafka's snapshot file, version 1: the version, a CRC-32C of the rest, and each producer with its last
    /// batch.
    ///
    /// The [full state](Self::encode) follows as an extension, because a producer may also retry earlier batches. Kafka
    /// includes the extension in the checksum and otherwise ignores it.
    pub(crate) fn to_snapshot(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(4 + self.entries.len() * SNAPSHOT_ENTRY_BYTES);
        put_u32(&mut body, u32::try_from(self.entries.len()).unwrap_or(u32::MAX));
        for (&producer_id, entry) in &self.entries {
            let last = entry.batches().last();
            put_i64(&mut body, producer_id);
            put_i16(&mut body, entry.producer_epoch);
            put_i32(&mut body, entry.last_sequence());
            put_i64(&mut body, last.map_or(-1, |batch| batch.last_offset));
            put_i32(&mut body, last.map_or(0, |batch| batch.offset_delta));
            put_i64(&mut body, entry.last_timestamp());
            put_i32(&mut body, entry.coordinator_epoch);
            put_i64(&mut body, entry.current_txn_first_offset.unwrap_or(-1));
        }
        body.extend_from_slice(SNAPSHOT_EXTENSION_MAGIC);
        self.encode(&mut body);
        self.ended.encode(&mut body);
        let mut file = Vec::with_capacity(6 + body.len());
        put_i16(&mut file, SNAPSHOT_VERSION);
        put_u32(&mut file, chronik_types::crc32c(&body));
        file.extend_from_slice(&body);
        file
    }

    /// Decodes a snapshot file. Returns `None` if it is incomplete or corrupt.
    pub(crate) fn from_snapshot(file: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(file);
        if reader.read_i16()? != SNAPSHOT_VERSION {
            return None;
        }
        let crc = reader.read_u32()?;
        if crc != chronik_types::crc32c(reader.rest()) {
            return None;
        }
        let count = reader.read_u32()?;
        let mut entries = BTreeMap::new();
        for _ in 0..count {
            let producer_id = reader.read_i64()?;
            let mut entry = ProducerEntry { producer_epoch: reader.read_i16()?, ..ProducerEntry::UNKNOWN };
            let last_sequence = reader.read_i32()?;
            let last_offset = reader.read_i64()?;
            let offset_delta = reader.read_i32()?;
            entry.active_ms = reader.read_i64()?;
            entry.coordinator_epoch = reader.read_i32()?;
            entry.current_txn_first_offset = Some(reader.read_i64()?).filter(|&offset| offset >= 0);
            if last_offset >= 0 {
                let timestamp = entry.active_ms;
                entry.push(BatchMetadata { last_sequence, last_offset, offset_delta, timestamp });
            }
            entries.insert(producer_id, entry);
        }
        match reader.rest().strip_prefix(SNAPSHOT_EXTENSION_MAGIC) {
            Some(rest) => {
                let mut reader = ByteReader::new(rest);
                let mut state = Self::decode(&mut reader, Encoding::Full)?;
                // Earlier versions did not write ended transactions.
                state.ended = EndedTransactions::decode(&mut reader).unwrap_or_default();
                Some(state)
            }
            None => Some(Self::from_entries(entries)),
        }
    }

    /// Encodes the full state. Unlike Kafka's part of a snapshot, it includes all five batches and the range of older
    /// sequence numbers.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u32(out, u32::try_from(self.entries.len()).unwrap_or(u32::MAX));
        for (&producer_id, entry) in &self.entries {
            put_i64(out, producer_id);
            put_i16(out, entry.producer_epoch);
            put_i32(out, entry.coordinator_epoch);
            // An earlier release would never expire a producer with the placeholder.
            let is_known = entry.active_ms != UNKNOWN_APPEND_MS;
            put_i64(out, if is_known { entry.active_ms } else { entry.last_timestamp() });
            put_i64(out, entry.current_txn_first_offset.unwrap_or(-1));
            put_i32(out, entry.known_from);
            out.push(entry.batch_count);
            for batch in entry.batches() {
                put_i32(out, batch.last_sequence);
                put_i64(out, batch.last_offset);
                put_i32(out, batch.offset_delta);
                put_i64(out, batch.timestamp);
            }
        }
    }

    /// Decodes the output of [`encode`](Self::encode).
    pub(crate) fn decode(reader: &mut ByteReader<'_>, encoding: Encoding) -> Option<Self> {
        let count = reader.read_u32()?;
        let mut entries = BTreeMap::new();
        for _ in 0..count {
            let producer_id = reader.read_i64()?;
            let mut entry = ProducerEntry {
                producer_epoch: reader.read_i16()?,
                coordinator_epoch: reader.read_i32()?,
                active_ms: reader.read_i64()?,
                current_txn_first_offset: Some(reader.read_i64()?).filter(|&offset| offset >= 0),
                ..ProducerEntry::UNKNOWN
            };
            let known_from = match encoding {
                Encoding::Full => Some(reader.read_i32()?),
                Encoding::BatchesOnly => None,
            };
            let batch_count = reader.read_bytes(1)?.first().copied()?;
            for _ in 0..batch_count {
                entry.push(BatchMetadata {
                    last_sequence: reader.read_i32()?,
                    last_offset: reader.read_i64()?,
                    offset_delta: reader.read_i32()?,
                    timestamp: reader.read_i64()?,
                });
            }
            entry.known_from = known_from.unwrap_or(entry.known_from);
            entries.insert(producer_id, entry);
        }
        Some(Self::from_entries(entries))
    }
}
