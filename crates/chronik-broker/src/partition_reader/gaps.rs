//! Reads at offsets that the leader's log has lost.

use std::ops::Range;

use chronik_log::{LogError, ReadData, ReadRequest, ReadResult};
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchAttributes, BatchHeader, empty_batch};
use chronik_types::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

use super::{PartitionReader, Records};
use crate::remote::Remote;

impl PartitionReader<'_> {
    /// Like [`read`](Self::read), for a follower whose last record has `last_epoch`. It gets the records of a gap from the
    /// bucket, or an empty batch in their place if it may skip them.
    pub(crate) fn read_for_follower(
        &self,
        request: ReadRequest,
        remote: &Remote,
        last_epoch: LeaderEpoch,
    ) -> Result<Option<Records>, ErrorCode> {
        let (partition, offset, end) = (self.partition, request.start_offset, request.upper_bound_offset);
        match self.read_log(request) {
            // The follower could otherwise not reach the log end offset before the next append.
            Ok(records)
                if records.read.len_bytes == 0
                    && offset < end
                    && partition.log().ends_in_gap_from(offset) =>
            {
                Ok(Some(self.placeholder(offset..end, last_epoch)))
            }
            Ok(records) => Ok(Some(records)),
            Err(LogError::OffsetOutOfRange { .. }) => Err(ErrorCode::OffsetOutOfRange),
            Err(LogError::Missing { .. }) if offset < partition.uploaded_end() => {
                self.read_uploaded(remote, request)
            }
            Err(LogError::Missing { end, .. }) if partition.allow_skipping_gap(offset) => {
                Ok(Some(self.placeholder(offset..end, last_epoch)))
            }
            Err(error) => Err(self.report(offset, &error)),
        }
    }

    /// Reads records that the log has lost from the bucket.
    pub(super) fn read_uploaded(
        &self,
        remote: &Remote,
        request: ReadRequest,
    ) -> Result<Option<Records>, ErrorCode> {
        match self.read_remote(remote, request) {
            Ok(Ok(records)) => Ok(records),
            // The head has changed meanwhile, and the log follows it soon.
            Ok(Err(_)) | Err(ErrorCode::OffsetOutOfRange) => Err(ErrorCode::KafkaStorageError),
            Err(error) => Err(error),
        }
    }

    /// A batch without records that covers `offsets`, or as many of them as a batch can.
    pub(super) fn placeholder(&self, offsets: Range<Offset>, last_epoch: LeaderEpoch) -> Records {
        let log = self.partition.log();
        let count = i32::try_from(offsets.end.get() - offsets.start.get()).unwrap_or(i32::MAX);
        let next_offset = Offset(offsets.start.get() + i64::from(count));
        let batch = empty_batch(&BatchHeader {
            base_offset: offsets.start,
            size_bytes: BATCH_HEADER_BYTES,
            partition_leader_epoch: log.epoch_before(next_offset).unwrap_or(LeaderEpoch(0)).max(last_epoch),
            crc: 0,
            attributes: BatchAttributes(0),
            last_offset_delta: count - 1,
            base_timestamp: TimestampMs::NONE,
            max_timestamp: TimestampMs::NONE,
            producer_id: ProducerId::NONE,
            producer_epoch: ProducerEpoch::NONE,
            base_sequence: -1,
            record_count: 0,
        });
        let read = ReadResult {
            len_bytes: batch.len() as u64,
            data: ReadData::Memory(vec![batch.freeze()]),
            first_offset: offsets.start,
            next_offset,
            is_held_back: false,
            log_start_offset: log.log_start_offset(),
            log_end_offset: log.log_end_offset(),
        };
        Records { start_offset: offsets.start, read, aborted: Vec::new(), lease: None }
    }
}
