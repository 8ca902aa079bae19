//! `LeaveGroup` (13), versions 0–5. From version 3 a request may name several members, and may identify static members
//! by instance id alone (KIP-345).

use std::sync::Arc;

use chronik_protocol::messages::leave_group_request::MemberIdentity;
use chronik_protocol::messages::leave_group_response::MemberResponse;
use chronik_protocol::messages::{LeaveGroupRequest, LeaveGroupResponse};
use chronik_types::log_event::RebalanceCause;
use chronik_types::{ErrorCode, Now};

use crate::group::classic::{Group, State};
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Effects, Env};
use crate::group::rebalance::{Trigger, client_reason};
use crate::group::response::Response;
use crate::runtime::{RequestContext, WriteId};

/// The first version that names its members in a list.
const BATCH_VERSION: i16 = 3;

impl GroupCoordinator {
    /// Handles a `LeaveGroup`.
    pub fn leave_group(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &LeaveGroupRequest,
    ) -> Effects {
        let mut fx = Effects::default();
        if let Err(error) = self.check_leave(request) {
            let response = LeaveGroupResponse { error_code: error.code(), ..Default::default() };
            fx.complete(context.waiter(), Response::LeaveGroup(response));
            return fx;
        }
        let leaving = if context.api_version < BATCH_VERSION {
            vec![MemberIdentity { member_id: request.member_id.clone(), ..Default::default() }]
        } else {
            request.members.clone()
        };
        let (members, write) = if let Some(group) = self.groups.get_mut(request.group_id.as_str()) {
            leave(group, &mut env!(self, now, fx), &leaving)
        } else {
            let (errors, write) =
                self.leave_consumer_group(now, &request.group_id.as_str().into(), &leaving, &mut fx);
            (leaving.iter().zip(errors).map(|(member, error)| outcome(member, error)).collect(), write)
        };
        let response = Response::LeaveGroup(versioned_response(context.api_version, members));
        env!(self, now, fx).reply_after(write, context.waiter(), response);
        self.update_usage(&request.group_id);
        fx
    }

    fn check_leave(&self, request: &LeaveGroupRequest) -> Result<(), ErrorCode> {
        self.check_writing()?;
        if request.group_id.is_empty() { Err(ErrorCode::InvalidGroupId) } else { Ok(()) }
    }
}

fn leave(
    group: &mut Group,
    env: &mut Env<'_>,
    leaving: &[MemberIdentity],
) -> (Vec<MemberResponse>, Option<WriteId>) {
    let mut members = Vec::with_capacity(leaving.len());
    let mut left: Vec<String> = Vec::new();
    for member in leaving {
        let was_pending = group.is_pending(&member.member_id);
        let error = match leave_one(group, env, member) {
            Ok(_) if was_pending => {
                tracing::info!(group = %group.id, member = member.member_id, "a pending member left");
                ErrorCode::None
            }
            Ok(id) => {
                let reason = client_reason(member.reason.as_deref());
                let reason = reason.as_deref().unwrap_or("not provided");
                left.push(format!("{id} (client reason: {reason})"));
                ErrorCode::None
            }
            Err(error) => error,
        };
        members.push(outcome(member, error));
    }
    // A pending member is not part of the generation, so its leaving triggers no rebalance. Kafka does rebalance.
    let write = match group.state() {
        State::Stable | State::CompletingRebalance if left.is_empty() => None,
        State::Stable | State::CompletingRebalance => {
            let reason = format!("members left: {}", left.join(", "));
            group.prepare_rebalance(env, &Trigger::new(RebalanceCause::Left, reason))
        }
        State::PreparingRebalance => {
            if !left.is_empty() {
                tracing::info!(group = %group.id, members = %left.join(", "), "members left during a rebalance");
            }
            group.maybe_complete_join_phase(env)
        }
        State::Empty => None,
    };
    // Persist the departure before responding, so that the next coordinator does not wait for the member.
    let write = write.or_else(|| group.flush_departures(env));
    (members, write)
}

fn leave_one(group: &mut Group, env: &mut Env<'_>, member: &MemberIdentity) -> Result<Arc<str>, ErrorCode> {
    let instance_id = member.group_instance_id.as_deref();
    let id: Arc<str> = if member.member_id.is_empty() {
        let current = instance_id.and_then(|instance_id| group.static_member_id(instance_id));
        Arc::clone(current.ok_or(ErrorCode::UnknownMemberId)?)
    } else {
        if !group.is_pending(&member.member_id) {
            group.validate_member(&member.member_id, instance_id)?;
        }
        member.member_id.as_str().into()
    };
    group.remove(env, &id, ErrorCode::UnknownMemberId);
    Ok(id)
}

fn outcome(member: &MemberIdentity, error: ErrorCode) -> MemberResponse {
    MemberResponse {
        member_id: member.member_id.clone(),
        group_instance_id: member.group_instance_id.clone(),
        error_code: error.code(),
    }
}

/// Builds the response for a version. Before version 3, the single member's error is the top-level error.
fn versioned_response(api_version: i16, members: Vec<MemberResponse>) -> LeaveGroupResponse {
    if api_version < BATCH_VERSION {
        let error_code = members.first().map_or(0, |member| member.error_code);
        LeaveGroupResponse { error_code, ..Default::default() }
    } else {
        LeaveGroupResponse { members, ..Default::default() }
    }
}
