//! `ShareGroupHeartbeat` (76), version 1: the only membership request of share groups (KIP-932).

use chronik_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use chronik_types::{ErrorCode, Now};

use crate::group::consumer::member::{JOIN_EPOCH, LEAVE_EPOCH};
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::modern::Rejection;
use crate::group::response::{Response, bounded_message};
use crate::runtime::RequestContext;

impl GroupCoordinator {
    /// Handles a `ShareGroupHeartbeat`.
    pub fn share_group_heartbeat(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &ShareGroupHeartbeatRequest,
    ) -> Effects {
        self.record_connection(context, &request.group_id, &request.member_id);
        let mut fx = Effects::default();
        let checked = match invalid_field(request) {
            Some(problem) => Err(Rejection::new(ErrorCode::InvalidRequest, problem)),
            None => self.check_writing().map_err(Rejection::from),
        };
        let outcome = checked.and_then(|()| {
            if request.member_epoch == LEAVE_EPOCH {
                self.end_share_membership(now, request, &mut fx)
            } else {
                self.continue_share_membership(now, context, request, &mut fx)
            }
        });
        let (response, write) = outcome.unwrap_or_else(|Rejection(error, message)| {
            let (error_code, error_message) = (error.code(), message.map(bounded_message));
            (ShareGroupHeartbeatResponse { error_code, error_message, ..Default::default() }, None)
        });
        env!(self, now, fx).reply_after(write, context.waiter(), Response::ShareGroupHeartbeat(response));
        fx
    }
}

/// Describes the first field that violates the protocol.
fn invalid_field(request: &ShareGroupHeartbeatRequest) -> Option<&'static str> {
    let is_blank = |text: &str| text.trim().is_empty();
    let has_topics = request.subscribed_topic_names.as_ref().is_some_and(|names| !names.is_empty());
    [
        (!chronik_share::is_valid_member_id(&request.member_id), "MemberId must have 1 to 36 characters."),
        (is_blank(&request.group_id), "GroupId must not be empty."),
        (request.rack_id.as_deref().is_some_and(is_blank), "RackId must not be empty."),
        (request.member_epoch == JOIN_EPOCH && !has_topics, "A join must have SubscribedTopicNames."),
        (request.member_epoch < LEAVE_EPOCH, "MemberEpoch must not be below -1."),
    ]
    .into_iter()
    .find_map(|(is_invalid, problem)| is_invalid.then_some(problem))
}
