//! Gets the start and end offsets of partitions that have no replica on this broker. It queries their leaders as a
//! consumer would, on a dedicated channel.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::frame::{FrameError, decode_response, encode_request};
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, TopicPartition};

use super::ReplicaFetchers;
use crate::peer::{CLIENT_ID, PeerChannel, PeerError, endpoint_of};

/// The `ListOffsets` version, which is flexible and supported by every build.
pub(super) const VERSION: i16 = 7;
/// The replica id of a consumer, which sees only committed offsets.
const CONSUMER: i32 = -1;
/// The timestamp that requests the end offset.
const LATEST: i64 = -1;
/// The timestamp that requests the start offset.
const EARLIEST: i64 = -2;

/// The offset range of a partition that consumers can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionBounds {
    /// The first offset.
    pub log_start_offset: i64,
    /// The offset after the last committed record.
    pub high_watermark: i64,
}

/// Called once with the offsets that the leader returned.
pub type BoundsCallback = Box<dyn FnOnce(BTreeMap<TopicPartition, PartitionBounds>) + Send>;

type OffsetsCallback = Box<dyn FnOnce(BTreeMap<TopicPartition, i64>) + Send>;

impl ReplicaFetchers {
    /// Requests the offset ranges of `partitions` from `leader`. The result omits partitions that it does not lead, and
    /// is empty if it does not respond. Keep at most one request per leader in flight.
    pub fn request_bounds(
        self: &Arc<Self>,
        leader: NodeId,
        partitions: &Arc<[TopicPartition]>,
        done: BoundsCallback,
    ) {
        let fetchers = Arc::clone(self);
        let of_ends = Arc::clone(partitions);
        let with_starts = move |starts: BTreeMap<TopicPartition, i64>| {
            let with_ends = move |mut ends: BTreeMap<TopicPartition, i64>| {
                let bounds = starts.into_iter().filter_map(|(partition, log_start_offset)| {
                    let high_watermark = ends.remove(&partition)?;
                    Some((partition, PartitionBounds { log_start_offset, high_watermark }))
                });
                done(bounds.collect());
            };
            fetchers.request_offsets(leader, &of_ends, LATEST, Box::new(with_ends));
        };
        self.request_offsets(leader, partitions, EARLIEST, Box::new(with_starts));
    }

    fn request_offsets(
        &self,
        leader: NodeId,
        partitions: &[TopicPartition],
        timestamp: i64,
        done: OffsetsCallback,
    ) {
        let address = endpoint_of(&self.cluster.metadata.image(), leader);
        let (Some(address), Ok(frame)) = (address, encode(CONSUMER, partitions, timestamp)) else {
            done(BTreeMap::new());
            return;
        };
        let on_response = move |result: Result<Bytes, PeerError>| {
            let offsets = result.map_err(|error| error.to_string());
            let offsets = offsets.and_then(|frame| decode(&frame).map_err(|error| error.to_string()));
            done(offsets.unwrap_or_else(|error| {
                tracing::debug!("cannot list offsets on broker {leader}: {error}");
                BTreeMap::new()
            }));
        };
        self.peers.call(leader, PeerChannel::Bounds, address, frame, Box::new(on_response));
    }
}

pub(super) fn encode(
    replica_id: i32,
    partitions: &[TopicPartition],
    timestamp: i64,
) -> Result<Bytes, FrameError> {
    let topic = |of_topic: &[TopicPartition]| ListOffsetsTopic {
        name: of_topic.first().map_or_default(|first| first.topic.to_string()),
        partitions: of_topic
            .iter()
            .map(|partition| ListOffsetsPartition {
                partition_index: partition.partition.get(),
                current_leader_epoch: LeaderEpoch::NONE.get(),
                timestamp,
            })
            .collect(),
    };
    let topics = partitions.chunk_by(|one, other| one.topic == other.topic).map(topic).collect();
    let request = ListOffsetsRequest { replica_id, topics, ..ListOffsetsRequest::default() };
    encode_request(0, Some(CLIENT_ID), &request, VERSION)
}

fn decode(frame: &Bytes) -> Result<BTreeMap<TopicPartition, i64>, FrameError> {
    let (_, response) = decode_response::<ListOffsetsResponse>(frame, VERSION)?;
    let offsets = response.topics.into_iter().flat_map(|topic| {
        let name: Arc<str> = topic.name.as_str().into();
        let is_ok = |code| ErrorCode::from_code(code) == Some(ErrorCode::None);
        let found = topic.partitions.into_iter().filter(move |partition| is_ok(partition.error_code));
        found.map(move |partition| {
            (TopicPartition::new(Arc::clone(&name), partition.partition_index), partition.offset)
        })
    });
    Ok(offsets.collect())
}
