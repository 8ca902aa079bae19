//! Encodes a follower's fetch requests, and decodes the responses.

use bytes::Bytes;
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{FrameError, decode_response, encode_request};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic, ReplicaState};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_replication::follower::{EpochEnd, LEADER_HAS_GAPS};
use chronik_replication::{FetchPlan, FetchPosition};
use chronik_types::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};

use super::Key;
use crate::authorization::NODE_APIS;
use crate::partition::LeaderResponse;
use crate::peer::CLIENT_ID;

/// The Fetch version, which has topic ids, the broker epoch and diverging epochs.
const VERSION: i16 = 16;

/// The replica id that reads committed records from any replica, not only the leader. Kafka calls it the "debugging
/// consumer", and uses it for replica verification.
pub(crate) const ANY_REPLICA_READER: i32 = -2;

/// The size of a repair fetch, which covers neighbouring batches that may be corrupt too. At least one batch is
/// returned, however large.
const REPAIR_BYTES_MAX: i32 = 1 << 20;
/// The session epoch of a sessionless fetch.
const NO_SESSION: i32 = -1;

/// Returns whether a request comes from another node, given its first bytes after the length prefix, or `None` if more
/// bytes are needed. Kafka clients start with `ApiVersions`, and use other client ids.
pub fn is_from_node(beginning: &[u8]) -> Option<bool> {
    let api_key = ApiKey::from_key(i16::from_be_bytes(*beginning.first_chunk()?));
    if !api_key.is_some_and(|key| key != ApiKey::ApiVersions && NODE_APIS.contains(&key)) {
        return Some(false);
    }
    // The client id follows the API key, the version and the correlation id.
    let name = beginning.get(8..)?;
    if usize::try_from(i16::from_be_bytes(*name.first_chunk()?)) != Ok(CLIENT_ID.len()) {
        return Some(false);
    }
    Some(name.get(2..2 + CLIENT_ID.len())? == CLIENT_ID.as_bytes())
}

/// The time and size limits of a fetch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) max_wait_ms: i32,
    pub(super) max_bytes: i32,
}

/// Encodes a replica fetch.
pub(super) fn encode(
    node: NodeId,
    broker_epoch: BrokerEpoch,
    bounds: Bounds,
    plan: &FetchPlan<Key>,
    partition_max_bytes: impl Fn(&Key) -> i32,
) -> Result<Bytes, FrameError> {
    let mut topics: Vec<FetchTopic> = Vec::new();
    for (key @ (topic_id, partition), position) in &plan.fetch {
        let wanted = FetchPartition {
            partition: partition.get(),
            current_leader_epoch: position.current_leader_epoch.get(),
            fetch_offset: position.fetch_offset.get(),
            last_fetched_epoch: position.last_fetched_epoch.get(),
            log_start_offset: position.log_start_offset.get(),
            partition_max_bytes: partition_max_bytes(key),
            ..FetchPartition::default()
        };
        match topics.last_mut().filter(|topic| topic.topic_id == *topic_id) {
            Some(topic) => topic.partitions.push(wanted),
            None => topics.push(FetchTopic {
                topic_id: *topic_id,
                partitions: vec![wanted],
                ..FetchTopic::default()
            }),
        }
    }
    let mut forgotten: Vec<ForgottenTopic> = Vec::new();
    for (topic_id, partition) in &plan.forget {
        match forgotten.last_mut().filter(|topic| topic.topic_id == *topic_id) {
            Some(topic) => topic.partitions.push(partition.get()),
            None => forgotten.push(ForgottenTopic {
                topic_id: *topic_id,
                partitions: vec![partition.get()],
                ..ForgottenTopic::default()
            }),
        }
    }
    let request = FetchRequest {
        replica_state: ReplicaState { replica_id: node.get(), replica_epoch: broker_epoch.get() },
        max_wait_ms: bounds.max_wait_ms,
        min_bytes: 1,
        max_bytes: bounds.max_bytes,
        session_id: plan.session_id,
        session_epoch: plan.session_epoch,
        topics,
        forgotten_topics_data: forgotten,
        ..FetchRequest::default()
    };
    encode_request(0, Some(CLIENT_ID), &request, VERSION)
}

/// Encodes a fetch, for any replica, of the batch at or after `offset`. The batch is committed, so it need not come
/// from the leader.
pub(super) fn encode_repair(
    topic_id: TopicId,
    partition: PartitionIndex,
    offset: Offset,
) -> Result<Bytes, FrameError> {
    let wanted = FetchPartition {
        partition: partition.get(),
        current_leader_epoch: LeaderEpoch::NONE.get(),
        fetch_offset: offset.get(),
        last_fetched_epoch: LeaderEpoch::NONE.get(),
        partition_max_bytes: REPAIR_BYTES_MAX,
        ..FetchPartition::default()
    };
    let request = FetchRequest {
        replica_state: ReplicaState { replica_id: ANY_REPLICA_READER, ..ReplicaState::default() },
        max_wait_ms: 0,
        max_bytes: REPAIR_BYTES_MAX,
        session_epoch: NO_SESSION,
        topics: vec![FetchTopic { topic_id, partitions: vec![wanted], ..FetchTopic::default() }],
        ..FetchRequest::default()
    };
    encode_request(0, Some(CLIENT_ID), &request, VERSION)
}

/// A decoded fetch response.
pub(super) struct DecodedResponse {
    pub(super) error: ErrorCode,
    pub(super) session_id: i32,
    pub(super) partitions: Vec<(Key, PartitionData)>,
}

/// Decodes a fetch response.
pub(super) fn decode(frame: &Bytes) -> Result<DecodedResponse, FrameError> {
    let (_, response) = decode_response::<FetchResponse>(frame, VERSION)?;
    let partitions = response
        .responses
        .into_iter()
        .flat_map(|topic| {
            let topic_id: TopicId = topic.topic_id;
            topic
                .partitions
                .into_iter()
                .map(move |data| ((topic_id, PartitionIndex(data.partition_index)), data))
        })
        .collect();
    let error = ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError);
    Ok(DecodedResponse { error, session_id: response.session_id, partitions })
}

/// Combines a partition's response data with the position that was requested.
pub(crate) fn to_leader_response(requested: FetchPosition, data: PartitionData) -> LeaderResponse {
    let diverging = (data.diverging_epoch.end_offset >= 0).then_some(EpochEnd {
        leader_epoch: LeaderEpoch(data.diverging_epoch.epoch),
        end_offset: Offset(data.diverging_epoch.end_offset),
    });
    LeaderResponse {
        leader_epoch: requested.current_leader_epoch,
        fetched_from: requested.fetch_offset,
        error: ErrorCode::from_code(data.error_code).unwrap_or(ErrorCode::UnknownServerError),
        high_watermark: Offset(data.high_watermark),
        log_start_offset: Offset(data.log_start_offset),
        diverging,
        has_gaps: Offset(data.last_stable_offset) == LEADER_HAS_GAPS,
        records: data.records.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::frame::FRAME_LENGTH_BYTES;

    use super::*;

    #[test]
    fn nodes_are_distinguished_from_clients_by_a_request_prefix() {
        let bounds = Bounds { max_wait_ms: 1, max_bytes: 1 };
        let plan = FetchPlan { session_id: 0, session_epoch: 0, fetch: Vec::new(), forget: Vec::new() };
        let nodes = encode(NodeId(1), BrokerEpoch(1), bounds, &plan, |_| 1).unwrap();
        let nodes = &nodes[FRAME_LENGTH_BYTES..];
        let name_end = 10 + CLIENT_ID.len();
        for len in 0..name_end {
            assert_eq!(is_from_node(&nodes[..len]), None, "{len}");
        }
        assert_eq!(is_from_node(&nodes[..name_end]), Some(true));
        assert_eq!(is_from_node(nodes), Some(true));
        for name in ["consumer-orders-1", "chronik-replica-fetcheR"] {
            let clients = encode_request(0, Some(name), &FetchRequest::default(), VERSION).unwrap();
            assert_eq!(is_from_node(&clients[FRAME_LENGTH_BYTES..]), Some(false), "{name}");
        }
        // `ApiVersions`, the first request of clients.
        assert_eq!(is_from_node(&[0, 18]), Some(false));
    }
}
