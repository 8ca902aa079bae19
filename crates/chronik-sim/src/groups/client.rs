//! A simulated consumer. It joins, syncs, sends heartbeats, and fetches and commits offsets. It handles errors as the
//! Java client does.

use std::collections::BTreeMap;

use chronik_coordinator::{RequestId, Response};
use chronik_protocol::messages::{JoinGroupResponse, SyncGroupResponse};
use chronik_types::{ErrorCode, MonotonicMs};

use crate::harness::error;

/// A consumer's progress through the group protocol.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Stage {
    /// The consumer has to join.
    Unjoined,
    /// Its `JoinGroup` is in flight.
    Joining(RequestId),
    /// The consumer has joined. Only the leader receives the member list.
    Joined { members: Vec<String>, assigns: bool },
    /// Its `SyncGroup` is in flight.
    Syncing(RequestId),
    /// The consumer has its assignment.
    Member,
}

/// One consumer.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) group: String,
    /// Its group instance id, if it is static.
    pub(super) instance: Option<String>,
    pub(super) member_id: String,
    pub(super) generation: i32,
    /// The generation's protocol, if the response version includes it.
    pub(super) protocol_name: Option<String>,
    pub(super) stage: Stage,
    /// Owned partitions; `None` until the committed offset has been fetched.
    pub(super) positions: BTreeMap<i32, Option<i64>>,
    /// The consumer is crashed or stalled until this time.
    pub(super) paused_until: MonotonicMs,
    /// The subscription. Changing it makes the consumer rejoin.
    pub(super) metadata: u8,
}

impl Client {
    pub(super) fn new(group: String, instance: Option<String>) -> Self {
        Self {
            group,
            instance,
            member_id: String::new(),
            generation: -1,
            protocol_name: None,
            stage: Stage::Unjoined,
            positions: BTreeMap::new(),
            paused_until: MonotonicMs(0),
            metadata: 0,
        }
    }

    /// Restarts the process, which keeps only its configuration.
    pub(super) fn crash(&mut self) {
        *self =
            Self { paused_until: self.paused_until, ..Self::new(self.group.clone(), self.instance.clone()) };
    }

    /// Rejoins with the same member id.
    pub(super) fn rejoin(&mut self) {
        self.stage = Stage::Unjoined;
        self.positions.clear();
    }

    /// Rejoins as a new member.
    pub(super) fn reset(&mut self) {
        self.rejoin();
        self.member_id.clear();
        self.generation = -1;
    }

    /// The request whose response the consumer is waiting for.
    pub(super) fn awaited_request(&self) -> Option<RequestId> {
        match self.stage {
            Stage::Joining(id) | Stage::Syncing(id) => Some(id),
            Stage::Unjoined | Stage::Joined { .. } | Stage::Member => None,
        }
    }

    /// Handles the awaited response.
    pub(super) fn on_response(&mut self, response: &Response) {
        match response {
            Response::JoinGroup(response) => self.on_join(response),
            Response::SyncGroup(response) => self.on_sync(response),
            Response::ConsumerGroupHeartbeat(_)
            | Response::ShareGroupHeartbeat(_)
            | Response::StreamsGroupHeartbeat(_)
            | Response::AlterShareGroupOffsets(_)
            | Response::DeleteShareGroupOffsets(_)
            | Response::Heartbeat(_)
            | Response::LeaveGroup(_)
            | Response::OffsetCommit(_)
            | Response::OffsetDelete(_)
            | Response::TxnOffsetCommit(_)
            | Response::Ended(_)
            | Response::Superseded
            | Response::DeleteGroups(_) => unreachable!("a client waits only for JoinGroup and SyncGroup"),
        }
    }

    fn on_join(&mut self, response: &JoinGroupResponse) {
        let error = error(response.error_code);
        if error == ErrorCode::None {
            self.member_id.clone_from(&response.member_id);
            self.generation = response.generation_id;
            self.protocol_name.clone_from(&response.protocol_name);
            let members = response.members.iter().map(|member| member.member_id.clone()).collect();
            let assigns = response.leader == response.member_id && !response.skip_assignment;
            self.stage = Stage::Joined { members, assigns };
        } else if error == ErrorCode::MemberIdRequired {
            self.member_id.clone_from(&response.member_id);
            self.stage = Stage::Unjoined;
        } else {
            self.on_error(error);
        }
    }

    fn on_sync(&mut self, response: &SyncGroupResponse) {
        let error = error(response.error_code);
        if error == ErrorCode::None {
            self.stage = Stage::Member;
            self.positions =
                response.assignment.iter().map(|partition| (i32::from(*partition), None)).collect();
        } else {
            self.on_error(error);
        }
    }

    pub(super) fn on_error(&mut self, error: ErrorCode) {
        if matches!(
            error,
            ErrorCode::UnknownMemberId
                | ErrorCode::IllegalGeneration
                | ErrorCode::FencedInstanceId
                | ErrorCode::GroupIdNotFound
        ) {
            self.reset();
        } else {
            self.rejoin();
        }
    }
}
