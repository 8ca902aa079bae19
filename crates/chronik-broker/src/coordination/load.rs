//! Replays a partition of an internal topic into a coordinator, one chunk at a time and without holding a lock.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_coordinator::{Coordinator, Producer, Record};
use chronik_log::{FileRegion, LogError, ReadData, ReadRequest};
use chronik_protocol::records::{BatchError, BatchIter, EndTxnMarker, RecordIter};
use chronik_types::Offset;

use crate::partition::Partition;

/// The size of one read, in bytes. A larger batch is read whole.
pub(super) const CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// The maximum decompressed size of a batch, in bytes. Chronik's coordinators never compress, but logs written by
/// Apache Kafka may be compressed.
const INFLATED_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The maximum size of a transaction marker, which is one small record, in bytes.
const MARKER_BYTES_MAX: usize = 4096;

/// Why a shard could not be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    /// The log cannot be read.
    #[error("cannot read the log at offset {offset}")]
    Read {
        /// The offset of the read.
        offset: i64,
        /// The cause.
        #[source]
        source: LogError,
    },
    /// A segment file cannot be read.
    #[error("cannot read a segment at byte {position}")]
    File {
        /// The byte position in the file.
        position: u64,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// A batch is corrupt.
    #[error("the log has a corrupt batch after offset {offset}; restore the partition's directory")]
    Batch {
        /// The offset of the read.
        offset: i64,
        /// The cause.
        #[source]
        source: BatchError,
    },
}

/// The result of reading one chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// This many bytes were read, and more remain.
    More(usize),
    /// The remaining records are not committed yet.
    NotCommitted,
    /// Everything has been read.
    Done,
}

/// A coordinator that is being loaded.
pub(super) struct Load<C> {
    pub(super) partition: Arc<Partition>,
    pub(super) coordinator: C,
    pub(super) record_count: u64,
    next: Offset,
    /// The offset at which the last read found nothing.
    found_empty: Option<Offset>,
    /// The log end offset when the load started. Records below it, from the previous leader or an earlier coordinator
    /// in the same epoch, may be uncommitted, and are replayed once they commit. Stopping at a high watermark of 90
    /// with a log end of 100 would let ten records commit without the coordinator seeing them.
    end: Offset,
}

impl<C: Coordinator> Load<C> {
    pub(super) fn new(partition: Arc<Partition>, coordinator: C, end: Offset) -> Self {
        let next = partition.log().log_start_offset();
        Self { partition, coordinator, record_count: 0, next, found_empty: None, end }
    }

    /// Returns whether nothing is left to read.
    pub(super) fn is_empty(&self) -> bool {
        self.end <= self.next
    }

    /// Reads and replays one chunk of committed records.
    pub(super) fn read_chunk(&mut self) -> Result<Progress, LoadError> {
        let offset = self.next;
        if self.is_empty() {
            return Ok(Progress::Done);
        }
        let committed_end = self.partition.high_watermark().min(self.end);
        if committed_end <= offset {
            return Ok(Progress::NotCommitted);
        }
        let read = self
            .partition
            .log()
            .read(ReadRequest {
                start_offset: offset,
                max_bytes: CHUNK_BYTES_MAX,
                at_least_one_batch: true,
                upper_bound_offset: committed_end,
            })
            .map_err(|source| LoadError::Read { offset: offset.get(), source })?;
        let parts = match read.data {
            ReadData::Empty => Vec::new(),
            ReadData::Memory(parts) => parts,
            ReadData::File(region) => vec![read_region(&region)?],
        };
        let mut after = offset;
        for part in &parts {
            let replayed = self.replay(part, after);
            after = replayed.map_err(|source| LoadError::Batch { offset: offset.get(), source })?;
        }
        if read.next_offset < after {
            let source = BatchError::Inconsistent("its offsets do not match the range that was read");
            return Err(LoadError::Batch { offset: offset.get(), source });
        }
        if offset < after {
            self.next = after;
        } else if read.is_held_back {
            // The next batch is only partly committed, or its header is corrupt and will be repaired soon.
            return Ok(Progress::NotCommitted);
        } else if self.found_empty.replace(offset) == Some(offset) {
            // Compaction removed the last batches below the end. Require two empty reads before skipping them, because
            // records skipped by mistake would go unnoticed.
            self.next = if read.next_offset <= offset { committed_end } else { read.next_offset };
        }
        let byte_count = parts.iter().map(Bytes::len).sum();
        Ok(if self.end <= self.next { Progress::Done } else { Progress::More(byte_count) })
    }

    /// Replays batches that start at or after `next`, and returns the offset after the last. Verifies their checksums,
    /// because the data may have been corrupted on disk.
    fn replay(&mut self, part: &Bytes, mut next: Offset) -> Result<Offset, BatchError> {
        for batch in BatchIter::new(part) {
            let batch = batch?;
            batch.header.check_crc(batch.bytes)?;
            let last_offset = batch.header.last_offset().filter(|&last| next <= last);
            next = last_offset.ok_or(BatchError::Inconsistent("its offsets are out of order"))?.next();
            let producer = Producer { id: batch.header.producer_id, epoch: batch.header.producer_epoch };
            if batch.header.attributes.is_control() {
                self.replay_control(batch.header.base_offset, producer, batch.bytes);
                continue;
            }
            let producer = batch.header.attributes.is_transactional().then_some(producer);
            let mut records = RecordIter::new(batch.bytes, INFLATED_BYTES_MAX)?;
            while let Some(record) = records.next_record()? {
                let Some(key) = record.key else { continue };
                // Copy the record, so that the coordinator does not keep the whole chunk alive.
                let copied = Record {
                    key: Bytes::copy_from_slice(key),
                    value: record.value.map(Bytes::copy_from_slice),
                };
                // One unreadable record must not make the whole shard unavailable.
                if let Err(error) = self.coordinator.replay(record.offset, producer, &copied) {
                    self.log_skipped(record.offset, &error);
                }
                self.record_count = self.record_count.saturating_add(1);
            }
        }
        Ok(next)
    }

    /// Replays a control batch, which has one record. Transaction markers are the only control records that partition
    /// leaders write.
    fn replay_control(&mut self, offset: Offset, producer: Producer, batch: &[u8]) {
        let marker = RecordIter::new(batch, MARKER_BYTES_MAX).and_then(|mut records| {
            records.next_record()?.map_or(Ok(None), |record| EndTxnMarker::from_record(&record))
        });
        match marker {
            Ok(Some(marker)) => self.coordinator.replay_marker(offset, producer, marker),
            Ok(None) => {}
            Err(error) => self.log_skipped(offset, &error),
        }
    }

    fn log_skipped(&self, offset: Offset, error: &dyn std::error::Error) {
        tracing::error!(
            topic = &*self.partition.topic,
            partition = self.partition.index.get(),
            offset = offset.get(),
            "skipped an unreadable record of {}: {error}",
            C::KIND
        );
    }
}

/// Reads a region of a segment file into memory.
fn read_region(region: &FileRegion) -> Result<Bytes, LoadError> {
    let failed = |position, source| LoadError::File { position, source };
    let length = usize::try_from(region.len_bytes)
        .map_err(|error| failed(region.position, std::io::Error::other(error)))?;
    let mut bytes = BytesMut::zeroed(length);
    let mut filled = 0_usize;
    while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        let position = region.position.saturating_add(filled as u64);
        let read = region.file.read_at(rest, position).map_err(|source| failed(position, source))?;
        if read == 0 {
            return Err(failed(position, std::io::ErrorKind::UnexpectedEof.into()));
        }
        filled = filled.saturating_add(read);
    }
    Ok(bytes.freeze())
}
