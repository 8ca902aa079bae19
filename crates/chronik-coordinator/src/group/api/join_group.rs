//! `JoinGroup` (11), versions 0–9.
//!
//! From version 4, a dynamic member without an id receives one with `MEMBER_ID_REQUIRED` and must rejoin with it
//! (KIP-394), so a client that never receives the response leaves no stale member behind. A static member (version 5,
//! KIP-345) replaces the previous member with its instance id. If the group is Stable, and its protocol and assignment
//! still fit, the replacement needs no rebalance and takes effect once it is committed. Any other new member triggers a
//! rebalance, and gets its response when the join phase ends.

use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::JoinGroupRequest;
use chronik_types::log_event::RebalanceCause;
use chronik_types::{ErrorCode, Now};

use crate::group::classic::{
    Group, Member, Protocol, State, complete_join, member_bytes, protocols_bytes, versioned_join_response,
};
use crate::group::config::{NEW_MEMBER_JOIN_TIMEOUT_MS, PENDING_MEMBERS_MAX};
use crate::group::coordinator::{GroupCoordinator, env, join_error};
use crate::group::env::{Change, Effects, Env};
use crate::group::member_id::MemberIds;
use crate::group::modern::GroupType;
use crate::group::rebalance::{Trigger, client_reason};
use crate::group::records::{group_metadata_record, new_group_record};
use crate::runtime::RequestContext;

/// The first version in which a dynamic member must rejoin with the id that it is given.
const KNOWN_MEMBER_ID_VERSION: i16 = 4;

impl GroupCoordinator {
    /// Handles a `JoinGroup`.
    pub fn join_group(&mut self, now: Now, context: &RequestContext, request: &JoinGroupRequest) -> Effects {
        self.record_connection(context, &request.group_id, &request.member_id);
        let mut fx = Effects::default();
        if let Err(error) = self.check_join(request) {
            complete_join(&mut fx, context.waiter(), join_error(&request.member_id, error));
            return fx;
        }
        let id: Arc<str> = request.group_id.as_str().into();
        match self.modern.get(&id).map(|group| (group.group_type(), group.is_empty())) {
            Some((GroupType::Consumer, false)) => return self.join_with_consumers(now, context, request),
            Some((GroupType::Share, _) | (GroupType::Streams, false)) => {
                let response = join_error(&request.member_id, ErrorCode::InconsistentGroupProtocol);
                complete_join(&mut fx, context.waiter(), response);
                return fx;
            }
            Some(_) if request.member_id.is_empty() => self.convert_empty_to_classic(now, &id, &mut fx),
            Some(_) | None => {}
        }
        // A group with an uncommitted tombstone counts as deleted: later records in the log start a new group.
        let is_new = self.groups.get(&id).is_none_or(|group| group.tombstone_write.is_some());
        if is_new && !request.member_id.is_empty() {
            let response = join_error(&request.member_id, ErrorCode::UnknownMemberId);
            complete_join(&mut fx, context.waiter(), response);
            return fx;
        }
        if is_new && let Err(error) = self.config.limits.admit_group(now.monotonic, &id) {
            complete_join(&mut fx, context.waiter(), join_error("", error));
            return fx;
        }
        let mut env = env!(self, now, fx);
        let group =
            self.groups.entry(Arc::clone(&id)).or_insert_with(|| Group::new(Arc::clone(&id), Some(now.wall)));
        let join = Join { context, request, protocols: Protocol::from_request(&request.protocols) };
        join.run(group, &mut env, &mut self.member_ids);
        if is_new && !group.is_unoccupied() {
            group.tombstone_write = None;
            create(group, &mut env);
        } else if is_new && group.tombstone_write.is_none() {
            // The join was rejected, so the group is not created.
            self.groups.remove(&id);
        }
        self.update_usage(&id);
        fx
    }

    /// Handles a `JoinGroup` for a consumer group with members.
    fn join_with_consumers(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &JoinGroupRequest,
    ) -> Effects {
        let mut fx = Effects::default();
        let (instance_id, is_unknown) = (request.group_instance_id.as_deref(), request.member_id.is_empty());
        let member_id: Arc<str> = if is_unknown {
            self.member_ids.next(instance_id.unwrap_or(&context.client_id)).into()
        } else {
            request.member_id.as_str().into()
        };
        let must_repeat =
            is_unknown && instance_id.is_none() && context.api_version >= KNOWN_MEMBER_ID_VERSION;
        let joined = self.join_consumer_group(now, context, request, (&member_id, must_repeat), &mut fx);
        // As in Kafka, only the error that assigns a member id has one.
        let (response, write) = joined.unwrap_or_else(|error| {
            (join_error(if error == ErrorCode::MemberIdRequired { &member_id } else { "" }, error), None)
        });
        env!(self, now, fx).reply_after(
            write,
            context.waiter(),
            versioned_join_response(context.waiter(), response),
        );
        fx
    }

    fn check_join(&self, request: &JoinGroupRequest) -> Result<(), ErrorCode> {
        let allowed = self.config.group_min_session_timeout_ms..=self.config.group_max_session_timeout_ms;
        self.check_writing()?;
        if request.group_id.is_empty() {
            Err(ErrorCode::InvalidGroupId)
        } else if !allowed.contains(&request.session_timeout_ms) {
            Err(ErrorCode::InvalidSessionTimeout)
        } else if PROTOCOLS_MAX < request.protocols.len() {
            Err(ErrorCode::InconsistentGroupProtocol)
        } else {
            Ok(())
        }
    }
}

/// The maximum number of protocols per member. Clients offer a handful, and protocol selection compares each with the
/// protocols of all members.
const PROTOCOLS_MAX: usize = 100;

/// Writes a new group to the log, and holds the responses to its first request until that is committed.
fn create(group: &mut Group, env: &mut Env<'_>) {
    let member_id = group.members().map(|member| &member.id).chain(group.pending_ids()).next().cloned();
    let change = Change::Created { group: Arc::clone(&group.id), member_id };
    let completions = std::mem::take(&mut env.fx.completions);
    let write = env.write(vec![new_group_record(group)], vec![change]);
    group.creation_write = Some(write);
    for response in completions {
        env.hold(write, response);
    }
}

/// One `JoinGroup` request being applied to its group.
struct Join<'a> {
    context: &'a RequestContext,
    request: &'a JoinGroupRequest,
    protocols: Vec<Protocol>,
}

impl Join<'_> {
    fn run(self, group: &mut Group, env: &mut Env<'_>, ids: &mut MemberIds) {
        let member_id = self.request.member_id.as_str();
        if !self.fits(group, env) {
            group.remove(env, member_id, ErrorCode::GroupMaxSizeReached);
            group.maybe_complete_join_phase(env);
            self.reject(env, "", ErrorCode::GroupMaxSizeReached);
        } else if !group.supports(&self.request.protocol_type, &self.protocols) {
            self.reject(env, member_id, ErrorCode::InconsistentGroupProtocol);
        } else if let Err(error) =
            env.config.limits.admit_members(env.now.monotonic, &group.id, self.growth_bytes(group))
        {
            self.reject(env, member_id, error);
        } else if member_id.is_empty() {
            self.join_unknown(group, env, ids);
        } else if group.is_pending(member_id) {
            self.join_pending(group, env);
        } else {
            self.join_known(group, env);
        }
    }

    /// The additional memory that the group's members need after this request, in bytes.
    fn growth_bytes(&self, group: &Group) -> u64 {
        let instance_id = self.request.group_instance_id.as_deref();
        let static_id = instance_id.and_then(|id| group.static_member_id(id));
        let member_id = static_id.map_or(self.request.member_id.as_str(), |id| id);
        let bytes = protocols_bytes(&self.protocols);
        match group.member(member_id) {
            Some(member) => bytes.saturating_sub(protocols_bytes(&member.protocols)),
            None if member_id.is_empty() => {
                bytes + member_bytes(instance_id.unwrap_or(&self.context.client_id))
            }
            None if group.is_pending(member_id) => bytes,
            // The request is rejected with `UNKNOWN_MEMBER_ID`.
            None => 0,
        }
    }

    /// Whether `group.max.size` admits the member. Existing members stay, except that in a rebalance of an oversized
    /// group only as many as the limit may rejoin.
    fn fits(&self, group: &Group, env: &Env<'_>) -> bool {
        let member = group.member(&self.request.member_id);
        match group.state() {
            State::Empty => true,
            State::PreparingRebalance => {
                member.is_some_and(|member| member.awaiting_join.is_some())
                    || group.awaiting_join_count() < env.config.group_max_size
            }
            State::CompletingRebalance | State::Stable => {
                member.is_some() || group.member_count() < env.config.group_max_size
            }
        }
    }

    fn join_unknown(self, group: &mut Group, env: &mut Env<'_>, ids: &mut MemberIds) {
        let instance_id = self.request.group_instance_id.as_deref();
        let member_id: Arc<str> = ids.next(instance_id.unwrap_or(&self.context.client_id)).into();
        let current = instance_id.and_then(|id| group.static_member_id(id)).map(Arc::clone);
        match current {
            Some(current) => self.replace(group, env, &current, &member_id),
            None if instance_id.is_none() && self.context.api_version >= KNOWN_MEMBER_ID_VERSION => {
                self.assign_member_id(group, env, member_id);
            }
            None => self.add(group, env, &member_id),
        }
    }

    /// Assigns a member id, with which the client must rejoin.
    fn assign_member_id(&self, group: &mut Group, env: &mut Env<'_>, member_id: Arc<str>) {
        if group.pending_member_count() >= PENDING_MEMBERS_MAX {
            // Retriable, because pending ids are used or expire within a session timeout.
            self.reject(env, "", ErrorCode::CoordinatorLoadInProgress);
            return;
        }
        let timeout_ms = u64::try_from(self.request.session_timeout_ms).unwrap_or(0);
        env.timers.schedule(group.session_timer(&member_id), env.now.monotonic.plus_ms(timeout_ms));
        self.reject(env, &member_id, ErrorCode::MemberIdRequired);
        group.add_pending(member_id);
    }

    fn join_pending(self, group: &mut Group, env: &mut Env<'_>) {
        if self.request.group_instance_id.is_some() {
            // Only dynamic members get pending ids, so this is a protocol violation.
            self.reject(env, &self.request.member_id, ErrorCode::UnknownServerError);
        } else {
            let member_id: Arc<str> = self.request.member_id.as_str().into();
            self.add(group, env, &member_id);
        }
    }

    fn join_known(self, group: &mut Group, env: &mut Env<'_>) {
        let member_id = self.request.member_id.as_str();
        let instance_id = self.request.group_instance_id.as_deref();
        if let Err(error) = group.validate_member(member_id, instance_id) {
            return self.reject(env, member_id, error);
        }
        let is_unchanged = group.member(member_id).is_some_and(|member| member.protocols == self.protocols);
        let (cause, reason) = match group.state() {
            State::Empty => return self.reject(env, member_id, ErrorCode::UnknownMemberId),
            // A rebalance is in progress, so this trigger is never used.
            State::PreparingRebalance => (RebalanceCause::Rejoined, String::new()),
            // The previous JoinGroup response may have been lost, and the generation is still current.
            State::CompletingRebalance if is_unchanged => return self.repeat(group, env),
            // A follower may also rejoin because it has noticed a new partition.
            State::Stable if is_unchanged && !group.is_leader(member_id) => {
                let Some(trigger) = group.check_rejoin(&env.config.catalog) else {
                    return self.repeat(group, env);
                };
                (trigger.cause, trigger.reason)
            }
            State::Stable if group.is_leader(member_id) => {
                (RebalanceCause::Rejoined, format!("leader {member_id} joined again"))
            }
            State::CompletingRebalance | State::Stable => {
                (RebalanceCause::Subscription, format!("member {member_id} changed its metadata"))
            }
        };
        let trigger = self.trigger(cause, reason);
        let member_id = member_id.to_owned();
        self.update(group, env, &member_id);
        group.rebalance_or_complete(env, &trigger);
    }

    /// Resends the `JoinGroup` response of the current generation.
    fn repeat(&self, group: &Group, env: &mut Env<'_>) {
        let waiter = self.context.waiter();
        let response = versioned_join_response(waiter, group.join_response(&self.request.member_id));
        env.reply_after(group.creation_write, waiter, response);
    }

    /// Adds a new member.
    fn add(self, group: &mut Group, env: &mut Env<'_>, member_id: &Arc<str>) {
        let request = self.request;
        let instance = request.group_instance_id.as_deref();
        let reason = match instance {
            Some(instance) => format!("static member {member_id} of instance {instance} joined"),
            None => format!("member {member_id} joined"),
        };
        let trigger = self.trigger(RebalanceCause::Joined, reason);
        if group.member_count() == 0 {
            group.protocol_type = Some(request.protocol_type.clone());
        }
        group.record_new_member();
        group.add(Member {
            id: Arc::clone(member_id),
            instance_id: instance.map(Arc::from),
            client_id: self.context.client_id.clone(),
            client_host: self.context.client_host.clone(),
            rebalance_timeout_ms: self.rebalance_timeout_ms(),
            session_timeout_ms: request.session_timeout_ms,
            assignment: Bytes::new(),
            awaiting_join: Some(self.context.waiter()),
            awaiting_sync: None,
            is_new: true,
            has_contacted: true,
            protocols: self.protocols,
        });
        let deadline = env.now.monotonic.plus_ms(NEW_MEMBER_JOIN_TIMEOUT_MS);
        env.timers.schedule(group.session_timer(member_id), deadline);
        group.rebalance_or_complete(env, &trigger);
    }

    /// Replaces the static member that has the same instance id.
    fn replace(self, group: &mut Group, env: &mut Env<'_>, old_id: &str, new_id: &Arc<str>) {
        let instance = self.request.group_instance_id.as_deref().unwrap_or_default();
        tracing::info!(group = %group.id, instance, old = old_id, new = %new_id, "a static member rejoined with a new member id");
        let leader = group.leader.as_deref().unwrap_or_default().to_owned();
        let Some(before) = group.replace_static(env, old_id, new_id) else { return };
        group.refresh_session(env, new_id);
        let reason = format!("static member {new_id} of instance {instance} joined");
        let trigger = self.trigger(RebalanceCause::Joined, reason);
        self.update(group, env, new_id);
        match group.state() {
            State::Stable if group.select_protocol() == group.protocol_name => {
                if let Some(trigger) = group.check_restart(&env.config.catalog, &before, new_id) {
                    group.prepare_rebalance(env, &trigger);
                    return;
                }
                let record = group_metadata_record(group, &group.assignments());
                let change = Change::Replaced {
                    group: Arc::clone(&group.id),
                    generation: group.generation,
                    new_id: Arc::clone(new_id),
                    before: Box::new(before),
                    leader,
                };
                env.write(vec![record], vec![change]);
            }
            State::Stable | State::CompletingRebalance => {
                group.prepare_rebalance(env, &trigger);
            }
            State::PreparingRebalance | State::Empty => {
                group.maybe_complete_join_phase(env);
            }
        }
    }

    /// Updates a member from the request, and parks the request.
    fn update(self, group: &mut Group, env: &mut Env<'_>, member_id: &str) {
        let rebalance_timeout_ms = self.rebalance_timeout_ms();
        if let Some(member) = group.member_mut(member_id) {
            member.protocols = self.protocols;
            member.rebalance_timeout_ms = rebalance_timeout_ms;
            member.session_timeout_ms = self.request.session_timeout_ms;
        }
        group.await_join(env, member_id, self.context.waiter());
    }

    /// Version 0 has no rebalance timeout, and uses the session timeout instead.
    fn rebalance_timeout_ms(&self) -> i32 {
        if self.context.api_version == 0 {
            self.request.session_timeout_ms
        } else {
            self.request.rebalance_timeout_ms
        }
    }

    /// Builds a rebalance trigger that includes the client's own reason (KIP-800).
    fn trigger(&self, cause: RebalanceCause, reason: String) -> Trigger {
        Trigger { cause, reason, client_reason: client_reason(self.request.reason.as_deref()) }
    }

    fn reject(&self, env: &mut Env<'_>, member_id: &str, error: ErrorCode) {
        complete_join(env.fx, self.context.waiter(), join_error(member_id, error));
    }
}
