//! The Fetch response, versions 4 to 18. The encoder never reads or copies the record data.

use bytes::{Bytes, BytesMut};
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerId};

use crate::frame::FrameError;
use crate::messages::{self, Message};
use crate::topic_ref::{LeaderIdAndEpoch, NodeEndpoint, TopicRef, begin_frame, finish_frame};
use crate::wire::{EncodeError, Writer};

/// Record data that is held outside the response, such as shared bytes or a file region.
pub trait Payload {
    /// The length in bytes.
    fn len_bytes(&self) -> usize;
}

impl Payload for Bytes {
    fn len_bytes(&self) -> usize {
        self.len()
    }
}

/// One contiguous part of a response frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Segment<P> {
    /// Encoded response fields.
    Bytes(Bytes),
    /// Record data.
    Payload(P),
}

/// A Fetch response.
#[derive(Clone, Debug, PartialEq)]
pub struct FetchResponse<P> {
    /// The quota throttle time, in milliseconds.
    pub throttle_time_ms: i32,
    /// The top-level error; omitted before version 7.
    pub error_code: ErrorCode,
    /// The fetch session, 0 for none; omitted before version 7.
    pub session_id: i32,
    /// The topics; in a session, only those that changed.
    pub topics: Vec<FetchTopicResponse<P>>,
    /// The endpoints of the leaders in `current_leader` fields; omitted before version 16.
    pub node_endpoints: Vec<NodeEndpoint>,
}

/// The response for one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct FetchTopicResponse<P> {
    /// The topic, as identified in the request.
    pub topic: TopicRef,
    /// The responses for its partitions.
    pub partitions: Vec<FetchPartitionResponse<P>>,
}

/// The response for one partition.
#[derive(Clone, Debug, PartialEq)]
pub struct FetchPartitionResponse<P> {
    /// The partition.
    pub index: PartitionIndex,
    /// The partition's error, or [`ErrorCode::None`].
    pub error_code: ErrorCode,
    /// The high watermark, −1 with an error.
    pub high_watermark: Offset,
    /// The last stable offset, −1 with an error.
    pub last_stable_offset: Offset,
    /// The log start offset, −1 with an error; omitted before version 5.
    pub log_start_offset: Offset,
    /// The point at which the follower's log diverges from this one (KIP-595); omitted before version 12.
    pub diverging_epoch: Option<EpochEndOffset>,
    /// The current leader, to which the client should switch (KIP-951); omitted before version 12.
    pub current_leader: Option<LeaderIdAndEpoch>,
    /// The snapshot to fetch first; omitted before version 12.
    pub snapshot_id: Option<SnapshotId>,
    /// The aborted transactions in the returned data. `None` (null on the wire) for `read_uncommitted`; always a list,
    /// possibly empty, for `read_committed`.
    pub aborted_transactions: Option<Vec<AbortedTransaction>>,
    /// The replica that a consumer should fetch from instead, −1 for none; omitted before version 11.
    pub preferred_read_replica: NodeId,
    /// The record data, in order. An empty list is encoded as length 0, never as null.
    pub records: Vec<P>,
}

/// A leader epoch and its end offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEndOffset {
    /// The largest epoch that the two logs may have in common.
    pub epoch: LeaderEpoch,
    /// The end offset of that epoch in this log.
    pub end_offset: Offset,
}

/// Identifies a log snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotId {
    /// The snapshot's end offset.
    pub end_offset: Offset,
    /// The epoch at that offset.
    pub epoch: LeaderEpoch,
}

/// An aborted transaction, whose records the consumer must skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The producer.
    pub producer_id: ProducerId,
    /// The transaction's first offset in this partition.
    pub first_offset: Offset,
}

impl<P> Default for FetchResponse<P> {
    fn default() -> Self {
        Self {
            throttle_time_ms: 0,
            error_code: ErrorCode::None,
            session_id: 0,
            topics: Vec::new(),
            node_endpoints: Vec::new(),
        }
    }
}

impl<P> FetchPartitionResponse<P> {
    /// Creates a response that contains only an error code.
    pub const fn error(index: PartitionIndex, error_code: ErrorCode) -> Self {
        Self {
            index,
            error_code,
            high_watermark: Offset(-1),
            last_stable_offset: Offset(-1),
            log_start_offset: Offset(-1),
            diverging_epoch: None,
            current_leader: None,
            snapshot_id: None,
            aborted_transactions: None,
            preferred_read_replica: NodeId(-1),
            records: Vec::new(),
        }
    }
}

/// The estimated encoded size of a partition without its records. Most responses fit without reallocation.
const PARTITION_BYTES: usize = 64;

/// Collects the encoded response fields and the record data to insert between them.
struct Builder<P> {
    writer: Writer,
    /// Each payload, with the position in the writer's output at which it is inserted.
    payloads: Vec<(usize, P)>,
    payload_bytes: usize,
}

impl<P: Payload> FetchResponse<P> {
    /// Encodes the frame, including its size prefix, as segments to send in order.
    pub fn into_segments(self, correlation_id: i32, version: i16) -> Result<Vec<Segment<P>>, FrameError> {
        let name = <messages::FetchResponse as Message>::NAME;
        self.build(correlation_id, version).map_err(|source| FrameError::Encode { name, version, source })
    }

    fn build(self, correlation_id: i32, version: i16) -> Result<Vec<Segment<P>>, EncodeError> {
        if !messages::FetchResponse::has_version(version) {
            let message = <messages::FetchResponse as Message>::NAME;
            return Err(EncodeError::Version { message, version });
        }
        let flexible = messages::FetchResponse::is_flexible(version);
        let partition_count: usize = self.topics.iter().map(|topic| topic.partitions.len()).sum();
        let capacity_bytes = partition_count
            .saturating_add(self.topics.len())
            .saturating_add(1)
            .saturating_mul(PARTITION_BYTES);
        let mut builder = Builder {
            writer: begin_frame(capacity_bytes, correlation_id, flexible),
            payloads: Vec::with_capacity(partition_count),
            payload_bytes: 0,
        };
        builder.response(self, version, flexible)?;
        finish_frame(&mut builder.writer, builder.payload_bytes)?;
        Ok(builder.into_segments())
    }
}

impl<P: Payload> Builder<P> {
    fn response(
        &mut self,
        response: FetchResponse<P>,
        version: i16,
        flexible: bool,
    ) -> Result<(), EncodeError> {
        self.writer.i32(response.throttle_time_ms);
        if version >= 7 {
            self.writer.i16(response.error_code.code());
            self.writer.i32(response.session_id);
        }
        self.writer.array_count(response.topics.len(), flexible, "FetchResponse.responses")?;
        for topic in response.topics {
            topic.topic.write(&mut self.writer, flexible, version, "FetchableTopicResponse.topic")?;
            let field = "FetchableTopicResponse.partitions";
            self.writer.array_count(topic.partitions.len(), flexible, field)?;
            for partition in topic.partitions {
                self.partition(partition, version, flexible)?;
            }
            if flexible {
                self.writer.no_tags();
            }
        }
        if flexible {
            NodeEndpoint::write_all(&response.node_endpoints, &mut self.writer, version >= 16)?;
        }
        Ok(())
    }

    fn partition(
        &mut self,
        partition: FetchPartitionResponse<P>,
        version: i16,
        flexible: bool,
    ) -> Result<(), EncodeError> {
        let writer = &mut self.writer;
        writer.i32(partition.index.get());
        writer.i16(partition.error_code.code());
        writer.i64(partition.high_watermark.get());
        writer.i64(partition.last_stable_offset.get());
        if version >= 5 {
            writer.i64(partition.log_start_offset.get());
        }
        let aborted = partition.aborted_transactions.as_deref();
        let field = "PartitionData.aborted_transactions";
        writer.array_opt(aborted, flexible, true, field, |writer, transaction| {
            writer.i64(transaction.producer_id.get());
            writer.i64(transaction.first_offset.get());
            if flexible {
                writer.no_tags();
            }
            Ok(())
        })?;
        if version >= 11 {
            writer.i32(partition.preferred_read_replica.get());
        }
        let records_bytes = partition.records.iter().map(P::len_bytes).fold(0, usize::saturating_add);
        writer.array_count(records_bytes, flexible, "PartitionData.records")?;
        let before = writer.len();
        self.payload_bytes = self.payload_bytes.saturating_add(records_bytes);
        let records = partition.records.into_iter().filter(|payload| payload.len_bytes() > 0);
        self.payloads.extend(records.map(|payload| (before, payload)));
        if flexible {
            write_tags(
                &mut self.writer,
                partition.diverging_epoch,
                partition.current_leader,
                partition.snapshot_id,
            )?;
        }
        Ok(())
    }

    fn into_segments(self) -> Vec<Segment<P>> {
        let mut segments = Vec::with_capacity(self.payloads.len().saturating_mul(2).saturating_add(1));
        let mut rest: BytesMut = self.writer.into_bytes_mut();
        let mut consumed = 0_usize;
        for (before, payload) in self.payloads {
            let bytes = rest.split_to(before.saturating_sub(consumed).min(rest.len()));
            consumed = before;
            if !bytes.is_empty() {
                segments.push(Segment::Bytes(bytes.freeze()));
            }
            segments.push(Segment::Payload(payload));
        }
        if !rest.is_empty() {
            segments.push(Segment::Bytes(rest.freeze()));
        }
        segments
    }
}

fn write_tags(
    writer: &mut Writer,
    diverging_epoch: Option<EpochEndOffset>,
    current_leader: Option<LeaderIdAndEpoch>,
    snapshot_id: Option<SnapshotId>,
) -> Result<(), EncodeError> {
    let mut tags = writer.begin_tags();
    if let Some(EpochEndOffset { epoch, end_offset }) = diverging_epoch {
        writer.tag(&mut tags, 0, |writer| {
            writer.i32(epoch.get());
            writer.i64(end_offset.get());
            writer.no_tags();
            Ok(())
        })?;
    }
    if let Some(leader) = current_leader.filter(|&leader| leader != LeaderIdAndEpoch::UNKNOWN) {
        writer.tag(&mut tags, 1, |writer| {
            leader.write(writer);
            Ok(())
        })?;
    }
    if let Some(SnapshotId { end_offset, epoch }) = snapshot_id {
        writer.tag(&mut tags, 2, |writer| {
            writer.i64(end_offset.get());
            writer.i32(epoch.get());
            writer.no_tags();
            Ok(())
        })?;
    }
    writer.end_tags(&tags);
    Ok(())
}
