//! Serves the committed records of the registry's topic to the nodes that follow it.

use std::sync::Arc;

use bytes::BytesMut;
use chronik_log::ReadRequest;
use chronik_protocol::messages::{SchemaRegistryFetchRequest, SchemaRegistryFetchResponse};
use chronik_types::{ErrorCode, LeaderEpoch, Offset};

use super::Registry;
use super::follower::LOG_START;
use super::topic::PARTITION;
use crate::partition::{Isolation, Partition, Proof};
use crate::partition_reader::PartitionReader;

/// The size of a response, unless its first batch is larger. It is replayed in one step.
const FETCH_BYTES_MAX: usize = 512 << 10;

impl Registry {
    /// Responds at once. Without an error, the high watermark is beyond every record that was committed in the
    /// requested leader epoch or before it.
    pub(crate) fn serve_fetch(
        self: &Arc<Self>,
        request: &SchemaRegistryFetchRequest,
    ) -> SchemaRegistryFetchResponse {
        self.read(request).unwrap_or_else(|error| SchemaRegistryFetchResponse {
            error_code: error.code(),
            ..Default::default()
        })
    }

    fn read(
        self: &Arc<Self>,
        request: &SchemaRegistryFetchRequest,
    ) -> Result<SchemaRegistryFetchResponse, ErrorCode> {
        // Until this incarnation is registered, the elected leader is an earlier one.
        self.cluster.registered_epoch().ok_or(ErrorCode::NotLeaderOrFollower)?;
        let partition = self.partitions.partition_by_id(request.topic_id, PARTITION.get())?;
        let check_leader = || {
            partition
                .check_leader_epoch(request.current_leader_epoch)
                .and(partition.check_leader(Proof::None))
        };
        check_leader()?;
        if !partition.is_settled() {
            return Err(ErrorCode::OffsetNotAvailable);
        }
        // The leader is the writer, also if it does not have the registry's port.
        self.start_following();
        let response = self.read_committed(&partition, request);
        // A leader that was deposed during the read may have truncated its log.
        check_leader().and(response)
    }

    fn read_committed(
        &self,
        partition: &Partition,
        request: &SchemaRegistryFetchRequest,
    ) -> Result<SchemaRegistryFetchResponse, ErrorCode> {
        let reader = PartitionReader {
            partition,
            isolation: Isolation::ReadUncommitted,
            remote: Some(&self.remote),
            memory: None,
            preceding_bytes: 0,
            partition_count: 1,
            download_waker: None,
        };
        let high_watermark = partition.high_watermark();
        let start = if request.fetch_offset == LOG_START {
            reader.start_offset()
        } else {
            Offset(request.fetch_offset)
        };
        if high_watermark < start || diverges(partition, LeaderEpoch(request.last_fetched_epoch), start) {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        let (mut batches, mut next) = (BytesMut::new(), start);
        if start < high_watermark {
            let wanted = ReadRequest {
                start_offset: start,
                max_bytes: FETCH_BYTES_MAX,
                at_least_one_batch: true,
                upper_bound_offset: high_watermark,
            };
            let read = || reader.read(wanted)?.ok_or(ErrorCode::OffsetNotAvailable);
            // Records that are skipped by mistake would go unnoticed, so an empty read is confirmed.
            let records =
                read().and_then(|first| if first.read.len_bytes == 0 { read() } else { Ok(first) })?;
            records.batches().visit(partition, |batch| {
                batches.extend_from_slice(batch.bytes);
                true
            })?;
            next = match &records.read {
                read if start < read.next_offset && 0 < read.len_bytes => read.next_offset,
                read if read.is_held_back => return Err(ErrorCode::OffsetNotAvailable),
                read if records.start_offset < read.next_offset => read.next_offset.min(high_watermark),
                // Compaction has removed the last batches.
                _ => high_watermark,
            };
        }
        Ok(SchemaRegistryFetchResponse {
            high_watermark: high_watermark.get(),
            next_offset: next.get(),
            batches: batches.freeze(),
            ..Default::default()
        })
    }
}

/// Whether the log lacks a batch of `epoch` that ends at `end`.
fn diverges(partition: &Partition, epoch: LeaderEpoch, end: Offset) -> bool {
    epoch != LeaderEpoch::NONE
        && partition
            .log()
            .end_offset_for_epoch(epoch)
            .is_none_or(|found| found.leader_epoch < epoch || found.end_offset < end)
}
