//! A consumer group member. It joins, receives partitions, fetches their committed offsets and commits increasing ones.
//! It handles errors as real clients do. Occasionally it leaves, vanishes without leaving, or changes its subscription.
//!
//! A *polite* member never vanishes, and has a session timeout of one minute. If any coordinator keeps waiting for a
//! polite member that has left, the group therefore fails to converge in time.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_history::{GroupOffset, Operation, Outcome};
use chronik_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use chronik_protocol::messages::leave_group_request::MemberIdentity;
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use chronik_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use chronik_protocol::messages::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
    SyncGroupRequest, SyncGroupResponse,
};
use chronik_types::ErrorCode;

use super::{Context, IDLE_MS, group_offset};
use crate::cluster::checkers::Rule;
use crate::cluster::network::Response;
use crate::cluster::planted_bugs::PlantedBug;

const JOIN_VERSION: i16 = 9;
const SYNC_VERSION: i16 = 5;
const HEARTBEAT_VERSION: i16 = 4;
const LEAVE_VERSION: i16 = 5;
const COMMIT_VERSION: i16 = 8;
const FETCH_VERSION: i16 = 8;
/// The group of all members, and its topic. The topic is never deleted, because that would delete its offsets.
pub(in crate::cluster) const GROUP: &str = "members";
const TOPIC: &str = "kept";
/// The number of partitions to assign.
pub(in crate::cluster) const OWNED_PARTITIONS: u8 = 3;
/// Short, so that a vanished member does not delay the group for long.
pub(in crate::cluster) const SESSION_TIMEOUT_MS: i32 = 1_500;
const REBALANCE_TIMEOUT_MS: i32 = 1_500;
/// The session and rebalance timeout of a polite member, which is longer than a history.
pub(in crate::cluster) const POLITE_TIMEOUT_MS: i32 = 60_000;
/// The request timeout for `JoinGroup` and `SyncGroup`.
const JOIN_TIMEOUT_MS: u64 = 3_500;
/// Coordinators hold a commit for up to five seconds.
const COMMIT_TIMEOUT_MS: u64 = 2_500;

/// A member's progress through the group protocol.
enum Stage {
    /// The member has to join.
    Unjoined,
    /// The member has joined. Only the leader receives the member list.
    Joined { members: Vec<String>, assigns: bool },
    /// The member owns partitions. Each has its committed offset, once that is fetched.
    Assigned { positions: BTreeMap<i32, Option<i64>> },
}

#[derive(Clone, Copy)]
enum RequestKind {
    Coordinator,
    Join,
    Sync { newest_before: i32 },
    Fetch { partition: i32 },
    Commit { partition: i32, offset: i64, generation: i32, newest_before: i32 },
    Heartbeat,
    Leave,
}

#[expect(clippy::struct_field_names, reason = "the protocol calls it a member id")]
pub(in crate::cluster) struct Member {
    pause_ms: u64,
    pub(in crate::cluster) is_polite: bool,
    /// Whether a polite member is retrying `LeaveGroup` until it succeeds.
    is_leaving: bool,
    coordinator: Option<usize>,
    member_id: String,
    generation: i32,
    protocol_name: Option<String>,
    /// The subscription. Changing it makes the member rejoin.
    metadata: u8,
    stage: Stage,
    in_flight: Option<(u64, RequestKind)>,
    next_token: u64,
    is_finishing: bool,
    /// Whether a commit has been acknowledged, which proves that the topic exists.
    knows_topic: bool,
    /// The generation in which the coordinator accepted a heartbeat or commit after the faults ended.
    confirmed_in: Option<i32>,
}

impl Member {
    pub(super) fn new(pause_ms: u64, is_polite: bool) -> Self {
        Self {
            pause_ms,
            is_polite,
            is_leaving: false,
            coordinator: None,
            member_id: String::new(),
            generation: -1,
            protocol_name: None,
            metadata: 0,
            stage: Stage::Unjoined,
            in_flight: None,
            next_token: 1,
            is_finishing: false,
            knows_topic: false,
            confirmed_in: None,
        }
    }

    pub(super) fn finish(&mut self) {
        self.is_finishing = true;
        self.forget_positions();
    }

    /// Makes the member fetch its committed offsets again.
    fn forget_positions(&mut self) {
        if let Stage::Assigned { positions } = &mut self.stage {
            for position in positions.values_mut() {
                *position = None;
            }
        }
    }

    /// Whether the member is in the latest generation, was confirmed in it after the faults ended, and has read back
    /// its committed offsets.
    pub(in crate::cluster) fn has_converged(&self, newest_generation: i32) -> bool {
        matches!(&self.stage, Stage::Assigned { positions } if positions.values().all(Option::is_some))
            && self.generation == newest_generation
            && self.confirmed_in == Some(newest_generation)
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        if self.in_flight.is_none() {
            self.act(context);
        }
        let pause_ms = 5 + context.rng.below(self.pause_ms);
        let is_idle = self.has_converged(context.checkers.newest_generation(GROUP));
        context.wake_in(if is_idle { IDLE_MS } else { pause_ms });
    }

    fn act(&mut self, context: &mut Context<'_>) {
        let token = self.next_token;
        self.next_token += 1;
        let Some(coordinator) = self.coordinator else {
            context.find_coordinator(GROUP, token);
            self.in_flight = Some((token, RequestKind::Coordinator));
            return;
        };
        let kind = match &self.stage {
            Stage::Unjoined if self.is_leaving => Some(self.leave(context, coordinator, token)),
            Stage::Unjoined => Some(self.join(context, coordinator, token)),
            Stage::Joined { members, assigns } => {
                let parts = assign_round_robin(members, *assigns, context.bug);
                Some(self.sync(context, coordinator, token, parts))
            }
            Stage::Assigned { positions } => {
                let owned: Vec<(i32, Option<i64>)> =
                    positions.iter().map(|(key, value)| (*key, *value)).collect();
                self.next_request(context, coordinator, token, &owned)
            }
        };
        self.in_flight = kind.map(|kind| (token, kind));
    }

    fn join(&self, context: &mut Context<'_>, coordinator: usize, token: u64) -> RequestKind {
        let protocol = |name: &str| JoinGroupRequestProtocol {
            name: name.to_owned(),
            metadata: Bytes::copy_from_slice(&[self.metadata]),
        };
        // If the response with the new member id is lost, the coordinator waits for that id to expire. The first
        // request therefore has a short session timeout.
        let is_known = self.is_polite && !self.member_id.is_empty();
        let request = JoinGroupRequest {
            group_id: GROUP.to_owned(),
            session_timeout_ms: if is_known { POLITE_TIMEOUT_MS } else { SESSION_TIMEOUT_MS },
            rebalance_timeout_ms: if is_known { POLITE_TIMEOUT_MS } else { REBALANCE_TIMEOUT_MS },
            member_id: self.member_id.clone(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![protocol("range"), protocol("sticky")],
            ..JoinGroupRequest::default()
        };
        context.call_with_timeout(coordinator, JOIN_VERSION, &request, token, JOIN_TIMEOUT_MS);
        RequestKind::Join
    }

    fn sync(
        &self,
        context: &mut Context<'_>,
        coordinator: usize,
        token: u64,
        parts: Vec<(String, Vec<u8>)>,
    ) -> RequestKind {
        let assignment = |(member_id, part): (String, Vec<u8>)| SyncGroupRequestAssignment {
            member_id,
            assignment: part.into(),
        };
        let request = SyncGroupRequest {
            group_id: GROUP.to_owned(),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            protocol_type: Some("consumer".to_owned()),
            protocol_name: self.protocol_name.clone(),
            assignments: parts.into_iter().map(assignment).collect(),
            ..SyncGroupRequest::default()
        };
        context.call_with_timeout(coordinator, SYNC_VERSION, &request, token, JOIN_TIMEOUT_MS);
        RequestKind::Sync { newest_before: context.checkers.newest_generation(GROUP) }
    }

    /// Chooses and sends the next request of a member that has its assignment.
    fn next_request(
        &mut self,
        context: &mut Context<'_>,
        coordinator: usize,
        token: u64,
        owned: &[(i32, Option<i64>)],
    ) -> Option<RequestKind> {
        if let Some((partition, _)) = owned.iter().find(|(_, position)| position.is_none()) {
            return Some(Self::fetch(context, coordinator, token, *partition));
        }
        if !self.is_finishing && context.rng.chance(3) {
            return self.disrupt(context, coordinator, token);
        }
        // At the end, the member only sends heartbeats, so that the group becomes stable.
        let is_done = self.confirmed_in == Some(self.generation);
        if !owned.is_empty() && !is_done && context.rng.chance(60) {
            let (partition, position) = owned[context.rng.index(owned.len())];
            return Some(self.commit(context, coordinator, token, partition, position.unwrap_or(-1) + 1));
        }
        let request = HeartbeatRequest {
            group_id: GROUP.to_owned(),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            ..HeartbeatRequest::default()
        };
        context.call(coordinator, HEARTBEAT_VERSION, &request, token);
        Some(RequestKind::Heartbeat)
    }

    /// Leaves the group, vanishes or rejoins, at random.
    fn disrupt(&mut self, context: &mut Context<'_>, coordinator: usize, token: u64) -> Option<RequestKind> {
        match context.rng.below(3) {
            0 => {
                let kind = self.leave(context, coordinator, token);
                self.is_leaving = self.is_polite;
                if !self.is_polite {
                    self.reset();
                }
                self.stage = Stage::Unjoined;
                Some(kind)
            }
            1 if self.is_polite => None,
            1 => {
                self.reset();
                None
            }
            _ => {
                self.metadata = self.metadata.wrapping_add(1);
                self.stage = Stage::Unjoined;
                None
            }
        }
    }

    fn leave(&self, context: &mut Context<'_>, coordinator: usize, token: u64) -> RequestKind {
        let request = LeaveGroupRequest {
            group_id: GROUP.to_owned(),
            members: vec![MemberIdentity { member_id: self.member_id.clone(), ..MemberIdentity::default() }],
            ..LeaveGroupRequest::default()
        };
        context.call_with_timeout(coordinator, LEAVE_VERSION, &request, token, COMMIT_TIMEOUT_MS);
        RequestKind::Leave
    }

    fn fetch(context: &mut Context<'_>, coordinator: usize, token: u64, partition: i32) -> RequestKind {
        let request = OffsetFetchRequest {
            groups: vec![OffsetFetchRequestGroup {
                group_id: GROUP.to_owned(),
                topics: Some(vec![OffsetFetchRequestTopics {
                    name: TOPIC.to_owned(),
                    partition_indexes: vec![partition],
                    ..OffsetFetchRequestTopics::default()
                }]),
                ..OffsetFetchRequestGroup::default()
            }],
            require_stable: true,
            ..OffsetFetchRequest::default()
        };
        context.call(coordinator, FETCH_VERSION, &request, token);
        RequestKind::Fetch { partition }
    }

    fn commit(
        &mut self,
        context: &mut Context<'_>,
        coordinator: usize,
        token: u64,
        partition: i32,
        offset: i64,
    ) -> RequestKind {
        let request = OffsetCommitRequest {
            group_id: GROUP.to_owned(),
            generation_id_or_member_epoch: self.generation,
            member_id: self.member_id.clone(),
            topics: vec![OffsetCommitRequestTopic {
                name: TOPIC.to_owned(),
                partitions: vec![OffsetCommitRequestPartition {
                    partition_index: partition,
                    committed_offset: offset,
                    ..OffsetCommitRequestPartition::default()
                }],
                ..OffsetCommitRequestTopic::default()
            }],
            ..OffsetCommitRequest::default()
        };
        context.attempt(token, Operation::CommitOffset(self.group_offset(partition, offset), None));
        if let Stage::Assigned { positions } = &mut self.stage {
            positions.insert(partition, Some(offset));
        }
        context.call_with_timeout(coordinator, COMMIT_VERSION, &request, token, COMMIT_TIMEOUT_MS);
        let newest_before = context.checkers.newest_generation(GROUP);
        RequestKind::Commit { partition, offset, generation: self.generation, newest_before }
    }

    fn group_offset(&self, partition: i32, offset: i64) -> GroupOffset {
        GroupOffset { generation: self.generation, ..group_offset(GROUP, partition, offset) }
    }

    fn reset(&mut self) {
        self.stage = Stage::Unjoined;
        self.member_id.clear();
        self.generation = -1;
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        let Some((_, kind)) = self.in_flight.take_if(|(in_flight, _)| *in_flight == token) else { return };
        if received.is_none() {
            self.coordinator = None;
            return;
        }
        match kind {
            RequestKind::Coordinator => self.coordinator = context.coordinator_found(received),
            RequestKind::Join => {
                if let Some(response) = context.read::<JoinGroupResponse>(received, JOIN_VERSION) {
                    self.on_join(context, response);
                }
            }
            RequestKind::Sync { newest_before } => {
                if let Some(response) = context.read::<SyncGroupResponse>(received, SYNC_VERSION) {
                    self.on_sync(context, &response, newest_before);
                }
            }
            RequestKind::Fetch { partition } => {
                if let Some(response) = context.read::<OffsetFetchResponse>(received, FETCH_VERSION) {
                    self.on_offset_fetch(context, partition, &response);
                }
            }
            RequestKind::Commit { partition, offset, generation, newest_before } => {
                let response = context.read::<OffsetCommitResponse>(received, COMMIT_VERSION);
                let part = response.as_ref().and_then(|response| response.topics.first()?.partitions.first());
                let code = part.map(|part| context.reported_error(part.error_code));
                let Some(error) = code.and_then(ErrorCode::from_code) else { return };
                context.trace.record(format_args!(
                    "{} {} commits {offset} of {partition} in generation {generation}: {error}",
                    context.now_ms, self.member_id
                ));
                if error == ErrorCode::None {
                    let generation = reported_generation(context, generation);
                    self.knows_topic = true;
                    context.conclude(Outcome::Success);
                    context.checkers.group_committed(GROUP, generation, newest_before, partition, offset);
                    self.confirm();
                } else {
                    self.on_error(context, error);
                }
            }
            RequestKind::Heartbeat => {
                let response = context.read::<HeartbeatResponse>(received, HEARTBEAT_VERSION);
                match response.and_then(|response| ErrorCode::from_code(response.error_code)) {
                    Some(ErrorCode::None) => self.confirm(),
                    Some(error) => self.on_error(context, error),
                    None => {}
                }
            }
            RequestKind::Leave => {
                let response = context.read::<LeaveGroupResponse>(received, LEAVE_VERSION);
                match response.and_then(|response| ErrorCode::from_code(response.error_code)) {
                    Some(ErrorCode::None) if self.is_leaving => {
                        self.is_leaving = false;
                        self.reset();
                    }
                    // The request failed. Look up the coordinator and retry.
                    Some(_) | None if self.is_leaving => self.coordinator = None,
                    Some(_) | None => {}
                }
            }
        }
    }

    fn confirm(&mut self) {
        if self.is_finishing && self.confirmed_in != Some(self.generation) {
            self.confirmed_in = Some(self.generation);
            // The member commits nothing after this, and reads back its last commits.
            self.forget_positions();
        }
    }

    fn on_join(&mut self, context: &mut Context<'_>, response: JoinGroupResponse) {
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {
                let members = response.members.into_iter().map(|member| member.member_id).collect();
                let assigns = response.leader == response.member_id && !response.skip_assignment;
                self.member_id = response.member_id;
                self.generation = response.generation_id;
                self.protocol_name = response.protocol_name;
                self.stage = Stage::Joined { members, assigns };
            }
            Some(ErrorCode::MemberIdRequired) => self.member_id = response.member_id,
            Some(error) => self.on_error(context, error),
            None => {}
        }
    }

    fn on_sync(&mut self, context: &mut Context<'_>, response: &SyncGroupResponse, newest_before: i32) {
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {
                let owned = &response.assignment;
                context.trace.record(format_args!(
                    "{} {} owns {owned:?} in generation {}",
                    context.now_ms, self.member_id, self.generation
                ));
                let generation = reported_generation(context, self.generation);
                context.checkers.assigned(GROUP, &self.member_id, generation, newest_before, owned);
                let positions = owned.iter().map(|partition| (i32::from(*partition), None)).collect();
                self.stage = Stage::Assigned { positions };
            }
            Some(error) => self.on_error(context, error),
            None => {}
        }
    }

    fn on_offset_fetch(&mut self, context: &mut Context<'_>, partition: i32, response: &OffsetFetchResponse) {
        let group = response.groups.first();
        let part = group.and_then(|group| group.topics.first()?.partitions.first());
        let code = group.map_or(0, |group| group.error_code);
        let code = if code == 0 { part.map_or(0, |part| part.error_code) } else { code };
        match (ErrorCode::from_code(code), part) {
            (Some(ErrorCode::None), Some(part)) => {
                let mut offset = part.committed_offset;
                let is_last = self.confirmed_in == Some(self.generation);
                let is_old = match context.bug {
                    Some(PlantedBug::ForgetGroupCommits) => true,
                    Some(PlantedBug::ForgetLastGroupCommits) => is_last,
                    _ => false,
                };
                if is_old && offset > 3 {
                    offset -= 3;
                }
                context.observe(Operation::FetchOffset(self.group_offset(partition, offset)));
                if let Stage::Assigned { positions } = &mut self.stage {
                    positions.insert(partition, Some(offset));
                }
            }
            (Some(error), _) if error != ErrorCode::None => self.on_error(context, error),
            _ => {}
        }
    }

    fn on_error(&mut self, context: &mut Context<'_>, error: ErrorCode) {
        match error {
            ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress => self.coordinator = None,
            ErrorCode::RebalanceInProgress => self.stage = Stage::Unjoined,
            // As in the Java consumer, the member keeps its id.
            ErrorCode::IllegalGeneration if self.is_polite => self.stage = Stage::Unjoined,
            ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration => self.reset(),
            // Another commit is pending. Retry.
            ErrorCode::UnstableOffsetCommit => {}
            // The admin client has not created the topic yet.
            ErrorCode::UnknownTopicOrPartition if !self.knows_topic => {}
            // A real client would report any other error to the application.
            _ => {
                let text = format!("{} of group {GROUP} received {error}", self.member_id);
                context.checkers.report(Rule::Errors, text);
            }
        }
    }
}

/// The generation to report to the checkers, which a planted bug can lower.
fn reported_generation(context: &mut Context<'_>, generation: i32) -> i32 {
    let is_old = context.bug == Some(PlantedBug::StaleGenerations) && context.rng.chance(20);
    if is_old { generation - 1 } else { generation }
}

/// The leader's round-robin assignment of all partitions. Empty for other members.
fn assign_round_robin(members: &[String], assigns: bool, bug: Option<PlantedBug>) -> Vec<(String, Vec<u8>)> {
    if !assigns {
        return Vec::new();
    }
    let mut assign_round_robin: Vec<(String, Vec<u8>)> =
        members.iter().map(|member| (member.clone(), Vec::new())).collect();
    let count = assign_round_robin.len().max(1);
    let given_count = OWNED_PARTITIONS - u8::from(bug == Some(PlantedBug::AssignNever));
    for partition in 0..given_count {
        if let Some((_, share)) = assign_round_robin.get_mut(usize::from(partition) % count) {
            share.push(partition);
        }
    }
    if bug == Some(PlantedBug::AssignTwice) {
        for (_, share) in assign_round_robin.iter_mut().skip(1) {
            share.push(0);
        }
    }
    assign_round_robin
}
