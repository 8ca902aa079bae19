//! A client's request, from its creation to its response.

use chronik_coordinator::RequestId;
use chronik_protocol::messages::{
    ConsumerGroupHeartbeatRequest, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest,
};
use chronik_types::MonotonicMs;

use super::topics::Partition;

/// A request and its origin.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) id: RequestId,
    /// The position in the order of sending. A repeated request has a new id, but the same position.
    pub(super) position: u64,
    pub(super) client: usize,
    pub(super) sent_at: MonotonicMs,
    pub(super) api_version: i16,
    pub(super) body: Body,
}

/// The content of a request, by API.
#[derive(Clone, Debug)]
pub(super) enum Body {
    ConsumerHeartbeat(ConsumerGroupHeartbeatRequest),
    Join(JoinGroupRequest),
    Sync(SyncGroupRequest),
    Heartbeat(HeartbeatRequest),
    Leave(LeaveGroupRequest),
    Commit(Commit),
}

/// An `OffsetCommit` of one partition. The broker chooses the offset, so that offsets rise in the order of arrival.
#[derive(Clone, Debug)]
pub(super) struct Commit {
    pub(super) member_id: String,
    pub(super) instance_id: Option<String>,
    pub(super) epoch: i32,
    pub(super) partition: Partition,
    /// The client's acquisition of the partition to which the offset belongs.
    pub(super) acquisition: u64,
}

impl Body {
    /// Whether the request gives up partitions that the client may have acquired since it was sent.
    pub(super) fn releases_partitions(&self) -> bool {
        match self {
            Self::ConsumerHeartbeat(request) => {
                request.member_epoch <= 0 || request.topic_partitions.is_some()
            }
            Self::Join(_) | Self::Leave(_) => true,
            Self::Sync(_) | Self::Heartbeat(_) | Self::Commit(_) => false,
        }
    }
}
