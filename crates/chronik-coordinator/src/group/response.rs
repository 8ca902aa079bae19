//! The responses of the group coordinator.

use chronik_protocol::messages::delete_groups_response_v3::DeletableGroupResult;
use chronik_protocol::messages::{
    AlterShareGroupOffsetsResponse, ConsumerGroupHeartbeatResponse, DeleteShareGroupOffsetsResponse,
    HeartbeatResponse, JoinGroupResponse, LeaveGroupResponse, OffsetCommitResponse, OffsetDeleteResponse,
    ShareGroupHeartbeatResponse, StreamsGroupHeartbeatResponseV1, SyncGroupResponse,
    TxnOffsetCommitResponseV6,
};
use chronik_types::ErrorCode;

use crate::runtime::IntoError;

/// The maximum length of an error message, which may quote ids of up to 32 kB each.
const MESSAGE_BYTES_MAX: usize = 2_000;

/// Truncates an error message, so that the response can be encoded.
pub(crate) fn bounded_message(mut message: String) -> String {
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    message
}

/// A response, by API.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// To `JoinGroup`.
    JoinGroup(JoinGroupResponse),
    /// To `SyncGroup`.
    SyncGroup(SyncGroupResponse),
    /// To Heartbeat.
    Heartbeat(HeartbeatResponse),
    /// To `ConsumerGroupHeartbeat`.
    ConsumerGroupHeartbeat(ConsumerGroupHeartbeatResponse),
    /// To `ShareGroupHeartbeat`.
    ShareGroupHeartbeat(ShareGroupHeartbeatResponse),
    /// To `StreamsGroupHeartbeat`.
    StreamsGroupHeartbeat(Box<StreamsGroupHeartbeatResponseV1>),
    /// To `AlterShareGroupOffsets`.
    AlterShareGroupOffsets(AlterShareGroupOffsetsResponse),
    /// To `DeleteShareGroupOffsets`.
    DeleteShareGroupOffsets(DeleteShareGroupOffsetsResponse),
    /// To `LeaveGroup`.
    LeaveGroup(LeaveGroupResponse),
    /// To `OffsetCommit`.
    OffsetCommit(OffsetCommitResponse),
    /// To `TxnOffsetCommit`.
    TxnOffsetCommit(TxnOffsetCommitResponseV6),
    /// To the marker that ends a transaction in this partition.
    Ended(ErrorCode),
    /// To a `TxnOffsetCommit` that its client has abandoned. The broker sends no response, and closes the connection.
    Superseded,
    /// To `OffsetDelete`.
    OffsetDelete(OffsetDeleteResponse),
    /// To this shard's part of a `DeleteGroups`.
    DeleteGroups(Vec<DeletableGroupResult>),
}

impl IntoError for Response {
    fn into_error(mut self, error: ErrorCode) -> Self {
        let code = error.code();
        match &mut self {
            Self::JoinGroup(response) => {
                *response = JoinGroupResponse {
                    error_code: code,
                    protocol_name: response.protocol_name.as_ref().map(|_| String::new()),
                    ..JoinGroupResponse::default()
                };
            }
            Self::SyncGroup(response) => {
                *response = SyncGroupResponse { error_code: code, ..SyncGroupResponse::default() };
            }
            Self::Heartbeat(response) => response.error_code = code,
            Self::ConsumerGroupHeartbeat(response) => {
                *response = ConsumerGroupHeartbeatResponse { error_code: code, ..Default::default() };
            }
            Self::ShareGroupHeartbeat(response) => {
                *response = ShareGroupHeartbeatResponse { error_code: code, ..Default::default() };
            }
            Self::StreamsGroupHeartbeat(response) => {
                **response = StreamsGroupHeartbeatResponseV1 { error_code: code, ..Default::default() };
            }
            Self::AlterShareGroupOffsets(response) => {
                *response = AlterShareGroupOffsetsResponse { error_code: code, ..Default::default() };
            }
            Self::DeleteShareGroupOffsets(response) => {
                *response = DeleteShareGroupOffsetsResponse { error_code: code, ..Default::default() };
            }
            Self::LeaveGroup(response) => {
                *response = LeaveGroupResponse { error_code: code, ..LeaveGroupResponse::default() };
            }
            Self::OffsetCommit(response) => {
                let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                partitions
                    .filter(|partition| partition.error_code == 0)
                    .for_each(|partition| partition.error_code = code);
            }
            Self::TxnOffsetCommit(response) => {
                let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                partitions
                    .filter(|partition| partition.error_code == 0)
                    .for_each(|partition| partition.error_code = code);
            }
            Self::Ended(ended) => *ended = error,
            Self::Superseded => {}
            Self::OffsetDelete(response) => {
                *response = OffsetDeleteResponse { error_code: code, ..OffsetDeleteResponse::default() };
            }
            Self::DeleteGroups(results) => {
                let granted = results.iter_mut().filter(|result| result.error_code == 0);
                granted.for_each(|result| result.error_code = code);
            }
        }
        self
    }
}
