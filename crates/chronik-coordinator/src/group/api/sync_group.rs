//! `SyncGroup` (14), versions 0–5.
//!
//! The group leader sends the assignment of all members. Requests are parked until that assignment is committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::SyncGroupRequest;
use chronik_types::{ErrorCode, Now};

use crate::group::classic::{Group, State, complete_sync_error};
use crate::group::coordinator::{GroupCoordinator, env, fail_assignment};
use crate::group::env::{Change, Effects, Env};
use crate::group::records::group_metadata_record;
use crate::group::response::Response;
use crate::runtime::RequestContext;

/// The first version that must name the group's protocol.
const NAMED_PROTOCOL_VERSION: i16 = 5;

impl GroupCoordinator {
    /// Handles a `SyncGroup`.
    pub fn sync_group(&mut self, now: Now, context: &RequestContext, request: &SyncGroupRequest) -> Effects {
        self.record_connection(context, &request.group_id, &request.member_id);
        let mut fx = Effects::default();
        let waiter = context.waiter();
        let group = self
            .check_sync(context, request)
            .and_then(|()| self.groups.get_mut(request.group_id.as_str()).ok_or(ErrorCode::UnknownMemberId));
        let group = match group {
            Ok(group) => group,
            Err(ErrorCode::UnknownMemberId)
                if self.modern.consumer.contains_key(request.group_id.as_str()) =>
            {
                match self.sync_consumer_group(now, request, &mut fx) {
                    Ok((response, write)) => {
                        env!(self, now, fx).reply_after(write, waiter, Response::SyncGroup(response));
                    }
                    Err(error) => complete_sync_error(&mut fx, waiter, error),
                }
                return fx;
            }
            Err(error) => {
                // A rebalance in progress was lost with the previous coordinator. The Java consumer treats
                // `COORDINATOR_LOAD_IN_PROGRESS` as fatal here, but rejoins on `REBALANCE_IN_PROGRESS`.
                let is_loading = error == ErrorCode::CoordinatorLoadInProgress;
                let error = if is_loading { ErrorCode::RebalanceInProgress } else { error };
                complete_sync_error(&mut fx, waiter, error);
                return fx;
            }
        };
        let mut env = env!(self, now, fx);
        match group.state() {
            State::Empty => complete_sync_error(env.fx, waiter, ErrorCode::UnknownMemberId),
            State::PreparingRebalance => complete_sync_error(env.fx, waiter, ErrorCode::RebalanceInProgress),
            State::CompletingRebalance => {
                park(group, &mut env, context, &request.member_id);
                if group.is_leader(&request.member_id) && group.assignment_write.is_none() {
                    write_assignment(group, &mut env, request);
                }
            }
            State::Stable => {
                group.remove_pending_sync(&request.member_id);
                group.cancel_sync_timer_if_done(&mut env);
                group.refresh_session(&mut env, &request.member_id);
                let response = group.sync_response(&request.member_id);
                env.fx.complete(waiter, Response::SyncGroup(response));
            }
        }
        fx
    }

    fn check_sync(&self, context: &RequestContext, request: &SyncGroupRequest) -> Result<(), ErrorCode> {
        // The client must send the protocol type and name that it expects (KIP-559).
        let names_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
        if context.api_version >= NAMED_PROTOCOL_VERSION && !names_protocol {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        self.check_writing()?;
        if request.group_id.is_empty() {
            return Err(ErrorCode::InvalidGroupId);
        }
        let group = self.groups.get(request.group_id.as_str()).ok_or(ErrorCode::UnknownMemberId)?;
        group.validate_member(&request.member_id, request.group_instance_id.as_deref())?;
        if request.generation_id != group.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        let differs = |theirs: &Option<String>, ours: &Option<String>| {
            theirs.is_some() && ours.is_some() && theirs != ours
        };
        if differs(&request.protocol_type, &group.protocol_type)
            || differs(&request.protocol_name, &group.protocol_name)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(())
    }
}

/// Parks a `SyncGroup` until there is an assignment. An earlier request of the same member is superseded.
fn park(group: &mut Group, env: &mut Env<'_>, context: &RequestContext, member_id: &str) {
    if let Some(member) = group.member_mut(member_id)
        && let Some(previous) = member.awaiting_sync.replace(context.waiter())
    {
        complete_sync_error(env.fx, previous, ErrorCode::RebalanceInProgress);
    }
    group.remove_pending_sync(member_id);
    group.cancel_sync_timer_if_done(env);
}

/// Writes the leader's assignment. Members that it omits get an empty assignment, and unknown members are ignored.
fn write_assignment(group: &mut Group, env: &mut Env<'_>, request: &SyncGroupRequest) {
    let mut given: BTreeMap<&str, &Bytes> = BTreeMap::new();
    for assignment in &request.assignments {
        given.insert(&assignment.member_id, &assignment.assignment);
    }
    let mut assignments = BTreeMap::new();
    for member in group.members() {
        // Copied, so that the group does not keep the leader's request buffer alive.
        let assignment = given.get(&*member.id).map(|assignment| Bytes::copy_from_slice(assignment));
        if assignment.is_none() {
            tracing::warn!(
                group = %group.id, generation = group.generation, member = %member.id,
                "the leader sent no assignment for a member"
            );
        }
        assignments.insert(Arc::clone(&member.id), assignment.unwrap_or_default());
    }
    let new_bytes: usize = assignments.values().map(Bytes::len).sum();
    let old_bytes: usize = group.members().map(|member| member.assignment.len()).sum();
    let growth_bytes = new_bytes.saturating_sub(old_bytes) as u64;
    if let Err(error) = env.config.limits.admit_members(env.now.monotonic, &group.id, growth_bytes) {
        fail_assignment(group, env, error);
        group.update_usage(&env.config.limits);
        return;
    }
    let record = group_metadata_record(group, &assignments);
    let generation = group.generation;
    let change = Change::Assigned { group: Arc::clone(&group.id), generation, assignments };
    group.assignment_write = Some(env.write(vec![record], vec![change]));
}
