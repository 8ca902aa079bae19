//! `ConsumerGroupHeartbeat` (68), versions 0–1: the only membership request of the consumer protocol (KIP-848).

use chronik_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use chronik_types::{ErrorCode, Now};

use crate::group::consumer::member::{JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH};
use crate::group::consumer::regexes::ResolvedRegex;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::modern::Rejection;
use crate::group::response::{Response, bounded_message};
use crate::runtime::RequestContext;

/// The first version in which a joining member chooses its own id (KIP-1082).
const OWN_MEMBER_ID_VERSION: i16 = 1;

impl GroupCoordinator {
    /// Handles a `ConsumerGroupHeartbeat`. `resolved` is the result for the regex from [`Self::claim_regex`].
    pub fn consumer_group_heartbeat(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &ConsumerGroupHeartbeatRequest,
        resolved: Option<ResolvedRegex>,
    ) -> Effects {
        self.record_connection(context, &request.group_id, &request.member_id);
        let mut fx = Effects::default();
        let outcome = self.check_consumer_heartbeat(context, request).and_then(|()| {
            if request.member_epoch < JOIN_EPOCH {
                self.end_membership(now, request, &mut fx)
            } else {
                self.continue_membership(now, context, request, resolved, &mut fx)
            }
        });
        let (response, write) = outcome.unwrap_or_else(|Rejection(error, error_message)| {
            let error_message = error_message.map(bounded_message);
            (
                ConsumerGroupHeartbeatResponse {
                    error_code: error.code(),
                    error_message,
                    ..Default::default()
                },
                None,
            )
        });
        env!(self, now, fx).reply_after(write, context.waiter(), Response::ConsumerGroupHeartbeat(response));
        fx
    }

    fn check_consumer_heartbeat(
        &self,
        context: &RequestContext,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Result<(), Rejection> {
        if let Some(problem) = invalid_field(context.api_version, request) {
            return Err(Rejection::new(ErrorCode::InvalidRequest, problem));
        }
        let enabled = || self.config.group_consumer_assignors.iter().map(|assignor| assignor.name());
        if let Some(name) = request.server_assignor.as_deref().filter(|name| enabled().all(|it| it != *name))
        {
            let enabled = enabled().collect::<Vec<_>>().join(", ");
            let message = format!(
                "The assignor {name} is not supported. Set group.remote.assignor to one of: {enabled}."
            );
            return Err(Rejection::new(ErrorCode::UnsupportedAssignor, message));
        }
        Ok(self.check_writing()?)
    }
}

/// Describes the first field that violates the protocol.
fn invalid_field(api_version: i16, request: &ConsumerGroupHeartbeatRequest) -> Option<&'static str> {
    let is_blank = |text: &str| text.trim().is_empty();
    let (epoch, is_join) = (request.member_epoch, request.member_epoch == JOIN_EPOCH);
    let needs_member_id = OWN_MEMBER_ID_VERSION <= api_version || JOIN_EPOCH < epoch || epoch == LEAVE_EPOCH;
    let has_subscription =
        request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    [
        (needs_member_id && is_blank(&request.member_id), "MemberId must not be empty."),
        (is_blank(&request.group_id), "GroupId must not be empty."),
        (request.instance_id.as_deref().is_some_and(is_blank), "InstanceId must not be empty."),
        (request.rack_id.as_deref().is_some_and(is_blank), "RackId must not be empty."),
        (is_join && request.rebalance_timeout_ms == -1, "A join must have RebalanceTimeoutMs."),
        (
            is_join && request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()),
            "A join must have an empty list of TopicPartitions.",
        ),
        (is_join && !has_subscription, "A join must have SubscribedTopicNames or SubscribedTopicRegex."),
        (
            epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_none(),
            "MemberEpoch -2 requires an InstanceId.",
        ),
        (epoch < STATIC_LEAVE_EPOCH, "MemberEpoch must not be below -2."),
    ]
    .into_iter()
    .find_map(|(is_invalid, problem)| is_invalid.then_some(problem))
}
