//! A client of the classic protocol, eager or cooperative. It handles errors as the Java consumer does.

use chronik_coordinator::Response;
use chronik_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use chronik_protocol::messages::leave_group_request::MemberIdentity;
use chronik_protocol::messages::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest,
    SyncGroupResponse,
};
use chronik_types::ErrorCode;

use super::{Member, Outcome, Subscription, embedded};
use crate::consumer_groups::plan::{GROUP, REBALANCE_TIMEOUT_MS, SESSION_TIMEOUT_MS};
use crate::consumer_groups::request::{Body, Request};
use crate::consumer_groups::topics::Image;
use crate::harness::error;
use crate::rng::Rng;

const PROTOCOL_TYPE: &str = "consumer";
const ASSIGNORS: [&str; 2] = ["sticky", "range"];
/// The first version of `SyncGroup` that names the group's protocol.
const SYNC_NAMES_PROTOCOL: i16 = 5;

/// The versions of `JoinGroup`, `SyncGroup` and `Heartbeat` in some client releases. The first has no static members.
const RELEASES: [(i16, i16, i16); 4] = [(2, 1, 1), (5, 3, 3), (7, 5, 4), (9, 5, 4)];

#[derive(Debug)]
enum Stage {
    Unjoined,
    /// The client has joined, and sends this request next.
    Joined(SyncGroupRequest),
    Stable,
}

#[derive(Debug)]
pub(super) struct Classic {
    versions: (i16, i16, i16),
    subscription_version: i16,
    is_cooperative: bool,
    stage: Stage,
    must_rejoin: bool,
    /// The topics and the subscription at the last `JoinGroup`.
    joined_with: (Image, Subscription),
    nonce: u64,
}

impl Classic {
    pub(super) fn new(rng: &mut Rng, member: &Member) -> Self {
        let is_cooperative = rng.chance(50);
        let releases = &RELEASES[usize::from(member.instance_id.is_some())..];
        Self {
            versions: releases[rng.index(releases.len())],
            subscription_version: rng.version(is_cooperative.into(), 3),
            is_cooperative,
            stage: Stage::Unjoined,
            must_rejoin: false,
            joined_with: Default::default(),
            nonce: 0,
        }
    }

    pub(super) fn force_rebalance(&mut self) {
        self.nonce += 1;
        self.must_rejoin = true;
    }

    pub(super) fn next_request(&mut self, member: &mut Member, image: &Image, polls: bool) -> (i16, Body) {
        let (_, sync_version, heartbeat_version) = self.versions;
        let (joined_image, joined_subscription) = &self.joined_with;
        self.must_rejoin |=
            joined_image.version != image.version || *joined_subscription != member.subscription;
        // Without a response to `SyncGroup`, the client joins again.
        match std::mem::replace(&mut self.stage, Stage::Unjoined) {
            Stage::Joined(request) => (sync_version, Body::Sync(request)),
            Stage::Stable if !(self.must_rejoin && polls) => {
                self.stage = Stage::Stable;
                let request = HeartbeatRequest {
                    group_id: GROUP.to_owned(),
                    generation_id: member.epoch,
                    member_id: member.id.clone(),
                    group_instance_id: member.instance_id.clone(),
                };
                (heartbeat_version, Body::Heartbeat(request))
            }
            Stage::Stable | Stage::Unjoined => self.join(member, image),
        }
    }

    fn join(&mut self, member: &mut Member, image: &Image) -> (i16, Body) {
        member
            .ownership
            .retain(|partition| self.is_cooperative && member.subscription.includes(partition.topic()));
        member.ownership.on_join();
        self.must_rejoin = false;
        self.joined_with = (image.clone(), member.subscription.clone());
        let metadata = embedded::subscription(member, image, self.subscription_version, self.nonce);
        let protocol =
            |name: &str| JoinGroupRequestProtocol { name: name.to_owned(), metadata: metadata.clone() };
        let request = JoinGroupRequest {
            group_id: GROUP.to_owned(),
            session_timeout_ms: SESSION_TIMEOUT_MS.into(),
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS.into(),
            member_id: member.id.clone(),
            group_instance_id: member.instance_id.clone(),
            protocol_type: PROTOCOL_TYPE.to_owned(),
            protocols: ASSIGNORS.map(protocol).into(),
            reason: None,
        };
        (self.versions.0, Body::Join(request))
    }

    /// A static member usually leaves without a request.
    pub(super) fn leave(&mut self, member: &mut Member, rng: &mut Rng) -> Option<(i16, Body)> {
        self.reset(member);
        let identity = MemberIdentity {
            member_id: std::mem::take(&mut member.id),
            group_instance_id: member.instance_id.clone(),
            reason: None,
        };
        let request = LeaveGroupRequest {
            group_id: GROUP.to_owned(),
            member_id: String::new(),
            members: vec![identity],
        };
        (member.instance_id.is_none() || rng.chance(30)).then(|| (rng.version(3, 5), Body::Leave(request)))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "every other response is unexpected")]
    pub(super) fn on_response(
        &mut self,
        member: &mut Member,
        request: &Request,
        response: &Response,
    ) -> Outcome {
        let session_end = request.sent_at.plus_ms(SESSION_TIMEOUT_MS.into());
        let code = match response {
            Response::JoinGroup(response) if response.error_code == 0 => {
                return self.on_join(member, response);
            }
            Response::JoinGroup(response) if error(response.error_code) == ErrorCode::MemberIdRequired => {
                member.id.clone_from(&response.member_id);
                return Outcome::Continue;
            }
            Response::SyncGroup(response) if response.error_code == 0 => {
                member.ownership.renew(session_end);
                return self.on_sync(member, response);
            }
            Response::JoinGroup(response) => response.error_code,
            Response::SyncGroup(response) => response.error_code,
            Response::Heartbeat(response) => response.error_code,
            _ => return Outcome::Unexpected,
        };
        match error(code) {
            ErrorCode::None => member.ownership.renew(session_end),
            ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable => {}
            ErrorCode::RebalanceInProgress => self.must_rejoin = true,
            ErrorCode::IllegalGeneration => self.reset(member),
            ErrorCode::UnknownMemberId => {
                self.reset(member);
                member.id.clear();
            }
            ErrorCode::FencedInstanceId if member.instance_id.is_some() => return Outcome::Exit,
            _ => return Outcome::Unexpected,
        }
        Outcome::Continue
    }

    fn on_join(&mut self, member: &mut Member, response: &JoinGroupResponse) -> Outcome {
        member.id.clone_from(&response.member_id);
        member.epoch = response.generation_id;
        let assigns = response.leader == member.id && !response.skip_assignment;
        let members = if assigns { &response.members[..] } else { &[] };
        let Some(assignments) = embedded::assign(members, &self.joined_with.0) else {
            return Outcome::Unexpected;
        };
        let names_protocol = self.versions.1 >= SYNC_NAMES_PROTOCOL;
        self.stage = Stage::Joined(SyncGroupRequest {
            group_id: GROUP.to_owned(),
            generation_id: member.epoch,
            member_id: member.id.clone(),
            group_instance_id: member.instance_id.clone(),
            protocol_type: names_protocol.then(|| PROTOCOL_TYPE.to_owned()),
            protocol_name: response.protocol_name.clone().filter(|_| names_protocol),
            assignments,
        });
        Outcome::Continue
    }

    /// A cooperative member that has revoked partitions joins again, which releases them.
    fn on_sync(&mut self, member: &mut Member, response: &SyncGroupResponse) -> Outcome {
        let Some(assigned) = embedded::assigned_partitions(&response.assignment, &self.joined_with.0) else {
            return Outcome::Unexpected;
        };
        self.must_rejoin |= member.ownership.retain(|partition| assigned.contains(partition));
        member.ownership.acquire(&assigned);
        self.stage = Stage::Stable;
        Outcome::Continue
    }

    fn reset(&mut self, member: &mut Member) {
        self.stage = Stage::Unjoined;
        member.epoch = 0;
        member.ownership.release_all();
    }
}
