//! A client of the consumer protocol. Like the Java consumer, it sends a field only when it joins, after an error, or
//! when the field has changed.

use chronik_coordinator::Response;
use chronik_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use chronik_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use chronik_types::{ErrorCode, MonotonicMs};

use super::{Member, Outcome, Subscription};
use crate::consumer_groups::plan::{GROUP, REBALANCE_TIMEOUT_MS, SESSION_TIMEOUT_MS};
use crate::consumer_groups::request::{Body, Request};
use crate::consumer_groups::topics::{Image, Partition, Partitions, by_topic};
use crate::harness::error;
use crate::rng::Rng;

/// The epochs that leave the group permanently and temporarily.
const LEAVE_EPOCH: i32 = -1;
const STATIC_LEAVE_EPOCH: i32 = -2;

#[derive(Debug)]
pub(super) struct Consumer {
    /// Version 0 has no regexes, and the coordinator chooses the member id.
    api_version: i16,
    assignor: Option<&'static str>,
    /// The last assignment received.
    assignment: Partitions,
    /// The subscription that the coordinator has; `None` if the next heartbeat must have all fields.
    sent_subscription: Option<Subscription>,
    /// Whether the client has reconciled and reported `assignment`.
    is_acknowledged: bool,
    /// The last time at which the revocation timer is known not to have run.
    reconciled_at: MonotonicMs,
}

impl Consumer {
    pub(super) fn new(rng: &mut Rng, member: &mut Member, member_id: String) -> Self {
        let api_version = i16::from(rng.chance(85));
        if api_version > 0 {
            member.id = member_id;
        }
        Self {
            api_version,
            assignor: [None, None, Some("uniform"), Some("range")][rng.index(4)],
            assignment: Partitions::new(),
            sent_subscription: None,
            is_acknowledged: false,
            reconciled_at: MonotonicMs(0),
        }
    }

    pub(super) fn resend_all_fields(&mut self) {
        self.sent_subscription = None;
    }

    /// Revokes partitions if the application `polls`, and creates the next heartbeat.
    pub(super) fn heartbeat(&mut self, member: &mut Member, image: &Image, polls: bool) -> (i16, Body) {
        if member.epoch == 0 {
            member.ownership.on_join();
        }
        if polls {
            member.ownership.retain(|partition| self.assignment.contains(partition));
        }
        let subscription = if self.api_version == 0 {
            Subscription { names: member.subscription.resolve(image), regex: "" }
        } else {
            member.subscription.clone()
        };
        let sent = self.sent_subscription.take();
        let mut request = minimal_heartbeat(member, member.epoch);
        if sent.is_none() {
            request.rebalance_timeout_ms = REBALANCE_TIMEOUT_MS.into();
            request.server_assignor = self.assignor.map(str::to_owned);
        }
        if sent.as_ref().is_none_or(|sent| sent.names != subscription.names) {
            request.subscribed_topic_names = Some(subscription.names.clone());
        }
        // Like the Java consumer, a client without a regex joins with a null one.
        let omits_regex = self.api_version == 0 || member.epoch == 0 && subscription.regex.is_empty();
        if !omits_regex && sent.as_ref().is_none_or(|sent| sent.regex != subscription.regex) {
            request.subscribed_topic_regex = Some(subscription.regex.to_owned());
        }
        let owned = member.ownership.partitions();
        let is_reconciled = owned == self.assignment;
        if sent.is_none() || is_reconciled && !self.is_acknowledged {
            let topic = |(topic_id, partitions)| TopicPartitions { topic_id, partitions };
            request.topic_partitions = Some(by_topic(owned).into_iter().map(topic).collect());
            self.is_acknowledged = is_reconciled;
        }
        self.sent_subscription = Some(subscription);
        (self.api_version, Body::ConsumerHeartbeat(request))
    }

    pub(super) fn leave(&mut self, member: &mut Member, rng: &mut Rng) -> (i16, Body) {
        let is_temporary = member.instance_id.is_some() && rng.chance(80);
        let request = minimal_heartbeat(member, if is_temporary { STATIC_LEAVE_EPOCH } else { LEAVE_EPOCH });
        self.reset(member);
        (self.api_version, Body::ConsumerHeartbeat(request))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "every other error is fatal")]
    pub(super) fn on_response(
        &mut self,
        member: &mut Member,
        request: &Request,
        response: &Response,
    ) -> Outcome {
        let Response::ConsumerGroupHeartbeat(response) = response else { return Outcome::Unexpected };
        let is_join = member.epoch == 0;
        match error(response.error_code) {
            ErrorCode::None => self.on_success(member, request.sent_at, response),
            ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable => self.resend_all_fields(),
            ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId if !is_join => self.reset(member),
            ErrorCode::UnreleasedInstanceId if is_join => return Outcome::Exit,
            // The group was downgraded or the instance was replaced after the member's removal.
            ErrorCode::GroupIdNotFound | ErrorCode::FencedInstanceId if !is_join => return Outcome::Exit,
            _ => return Outcome::Unexpected,
        }
        Outcome::Continue
    }

    /// Acquires new partitions at once, so that no later heartbeat omits one that the client goes on to consume.
    fn on_success(
        &mut self,
        member: &mut Member,
        sent_at: MonotonicMs,
        response: &ConsumerGroupHeartbeatResponse,
    ) {
        let is_join = member.epoch == 0;
        if let Some(id) = &response.member_id {
            member.id.clone_from(id);
        }
        member.epoch = response.member_epoch;
        if let Some(assignment) = &response.assignment {
            let topics = assignment.topic_partitions.iter();
            let assignment =
                topics.flat_map(|topic| Partition::each(topic.topic_id, &topic.partitions)).collect();
            self.is_acknowledged &= self.assignment == assignment;
            self.assignment = assignment;
            member.ownership.acquire(&self.assignment);
        }
        if is_join || self.is_acknowledged {
            self.reconciled_at = sent_at;
        }
        let session_end = sent_at.plus_ms(SESSION_TIMEOUT_MS.into());
        member.ownership.renew(session_end.min(self.reconciled_at.plus_ms(REBALANCE_TIMEOUT_MS.into())));
    }

    /// Prepares to join again with the same member id.
    fn reset(&mut self, member: &mut Member) {
        member.epoch = 0;
        member.ownership.release_all();
        self.assignment.clear();
        self.resend_all_fields();
    }
}

/// A heartbeat in which every optional field means "unchanged".
fn minimal_heartbeat(member: &Member, member_epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        group_id: GROUP.to_owned(),
        member_id: member.id.clone(),
        member_epoch,
        instance_id: member.instance_id.clone(),
        rack_id: None,
        rebalance_timeout_ms: -1,
        subscribed_topic_names: None,
        subscribed_topic_regex: None,
        server_assignor: None,
        topic_partitions: None,
    }
}
