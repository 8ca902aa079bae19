//! Serves members of the classic protocol in a consumer group.
//!
//! `JoinGroup` acts as the member's heartbeat and returns its epoch as the generation. `SyncGroup` returns its
//! partitions. Heartbeat makes it rejoin when it has something to give up or to receive. No member is the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_config::MigrationPolicy;
use chronik_protocol::messages::leave_group_request::MemberIdentity;
use chronik_protocol::messages::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use chronik_types::log_event::RebalanceCause;
use chronik_types::{ErrorCode, Now};

use super::ConsumerGroup;
use super::embedded::{Subscription, read_subscription, write_assignment};
use super::member::{ClassicMetadata, Member, MemberState, Metadata, partitions_of};
use crate::group::classic::{CONSUMER_PROTOCOL_TYPE, Protocol};
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Effects, Env};
use crate::group::modern::Rejection;
use crate::group::modern::epochs::precedes;
use crate::group::rebalance::Trigger;
use crate::runtime::{RequestContext, WriteId};

impl GroupCoordinator {
    /// Handles a `JoinGroup`. `member_id` is new if the request has none, and `must_repeat` if the client must then
    /// join again with it.
    pub(crate) fn join_consumer_group(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &JoinGroupRequest,
        (member_id, must_repeat): (&Arc<str>, bool),
        fx: &mut Effects,
    ) -> Result<(JoinGroupResponse, Option<WriteId>), ErrorCode> {
        self.check_new_keys(&request.group_id, member_id, None)?;
        let group =
            self.modern.consumer.get_mut(request.group_id.as_str()).ok_or(ErrorCode::UnknownMemberId)?;
        let id = Arc::clone(&group.id);
        let generation_id = group
            .join(&mut env!(self, now, *fx), context, request, member_id, must_repeat)
            .map_err(|Rejection(error, _)| error)?;
        let mut protocol_name = request.protocols.first().map(|protocol| protocol.name.clone());
        // A static member may have replaced the last member of the consumer protocol.
        if self.downgrade(now, &id, None, fx) {
            protocol_name = self.groups.get(&id).and_then(|classic| classic.protocol_name.clone());
        }
        let response = JoinGroupResponse {
            generation_id,
            protocol_type: Some(CONSUMER_PROTOCOL_TYPE.to_owned()),
            protocol_name,
            member_id: member_id.to_string(),
            ..Default::default()
        };
        Ok((response, self.write_changes(now, &id, fx)))
    }

    /// Handles a `SyncGroup`.
    pub(crate) fn sync_consumer_group(
        &mut self,
        now: Now,
        request: &SyncGroupRequest,
        fx: &mut Effects,
    ) -> Result<(SyncGroupResponse, Option<WriteId>), ErrorCode> {
        let group = self.modern.consumer.get(request.group_id.as_str()).ok_or(ErrorCode::UnknownMemberId)?;
        let instance_id = request.group_instance_id.as_deref();
        let (member_id, member, protocol) =
            group.find_classic(&request.member_id, instance_id, request.generation_id)?;
        if request.protocol_type.as_ref().is_some_and(|name| name != CONSUMER_PROTOCOL_TYPE)
            || request.protocol_name.as_ref().is_some_and(|name| *name != protocol.name)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let mut env = env!(self, now, *fx);
        if precedes(member.current.epoch, group.assignment_epoch)
            && member.current.state != MemberState::Unrevoked
        {
            return Err(group.require_rejoin(&mut env, member_id));
        }
        env.timers.cancel(&group.rebalance_timer(member_id));
        group.start_session(&mut env, member_id);
        let response = SyncGroupResponse {
            protocol_type: request.protocol_type.clone(),
            protocol_name: request.protocol_name.clone(),
            assignment: write_assignment(
                &env.config.catalog,
                &protocol.metadata,
                member.current.assigned.keys().copied(),
            ),
            ..Default::default()
        };
        let id = Arc::clone(&group.id);
        Ok((response, self.write_changes(now, &id, fx)))
    }

    /// Handles a Heartbeat.
    pub(crate) fn heartbeat_in_consumer_group(
        &mut self,
        now: Now,
        request: &HeartbeatRequest,
        fx: &mut Effects,
    ) -> Result<(), ErrorCode> {
        let group =
            self.modern.consumer.get_mut(request.group_id.as_str()).ok_or(ErrorCode::UnknownMemberId)?;
        let mut env = env!(self, now, *fx);
        let instance_id = request.group_instance_id.as_deref();
        group.find_classic(&request.member_id, instance_id, request.generation_id)?;
        if group.classic_count == group.members.len() {
            // Otherwise the heartbeats of the other members do this.
            group.update_epoch(&mut env, None);
            group.update_targets(&env);
        }
        let (member_id, member, _) =
            group.find_classic(&request.member_id, instance_id, request.generation_id)?;
        group.start_session(&mut env, member_id);
        let outcome =
            if group.must_rejoin(member) { Err(group.require_rejoin(&mut env, member_id)) } else { Ok(()) };
        if !group.unwritten.keys.is_empty() {
            let id = Arc::clone(&group.id);
            self.write_changes(now, &id, fx);
        }
        outcome
    }

    /// Handles a `LeaveGroup`, with which tools also remove members of the consumer protocol. Returns each one's error.
    pub(crate) fn leave_consumer_group(
        &mut self,
        now: Now,
        id: &Arc<str>,
        leaving: &[MemberIdentity],
        fx: &mut Effects,
    ) -> (Vec<ErrorCode>, Option<WriteId>) {
        let find = |member: &MemberIdentity| {
            let group = self.modern.consumer.get(id).ok_or(ErrorCode::UnknownMemberId)?;
            let instance_id = member.group_instance_id.as_deref();
            let holder = instance_id
                .filter(|_| member.member_id.is_empty())
                .and_then(|it| group.static_members.get(it));
            let found = group.find(holder.map_or(&member.member_id, |holder| holder), instance_id);
            found.map(|(member_id, _)| Arc::clone(member_id)).map_err(|Rejection(error, _)| error)
        };
        let found: Vec<_> = leaving.iter().map(find).collect();
        // A request may name a member many times.
        let mut seen = BTreeSet::new();
        let member_ids: Vec<_> =
            found.iter().flatten().filter(|id| seen.insert(Arc::as_ptr(id).addr())).cloned().collect();
        let write = if member_ids.is_empty() {
            None
        } else {
            let trigger =
                Trigger::new(RebalanceCause::Left, format!("members left: {}", member_ids.join(", ")));
            self.remove_members(now, id, &member_ids, trigger, fx)
        };
        (found.into_iter().map(|found| found.err().unwrap_or(ErrorCode::None)).collect(), write)
    }
}

impl ConsumerGroup {
    /// Returns the member's epoch. Changes nothing if it fails.
    fn join(
        &mut self,
        env: &mut Env<'_>,
        context: &RequestContext,
        request: &JoinGroupRequest,
        id: &Arc<str>,
        must_repeat: bool,
    ) -> Result<i32, Rejection> {
        let protocols = Protocol::from_request(&request.protocols);
        let is_compatible = env.config.group_consumer_migration_policy != MigrationPolicy::Disabled
            && request.protocol_type == CONSUMER_PROTOCOL_TYPE
            && protocols.iter().any(|protocol| self.all_classic_members_support(&protocol.name));
        let subscription = (protocols.first().filter(|_| is_compatible))
            // As in Kafka, a request that only obtains a member id needs no subscription.
            .and_then(|protocol| {
                read_subscription(&env.config.catalog, &protocol.metadata)
                    .or_else(|| must_repeat.then(Subscription::default))
            })
            .ok_or(ErrorCode::InconsistentGroupProtocol)?;
        let instance_id = request.group_instance_id.as_deref();
        let before = match instance_id {
            Some(_) if !request.member_id.is_empty() => Some(self.find(id, instance_id)?),
            Some(_) | None => self.predecessor(id, instance_id)?,
        };
        let metadata = Metadata {
            instance_id: instance_id.map(Arc::from).or_else(|| before?.1.metadata.instance_id.clone()),
            rack_id: subscription.rack_id,
            client_id: context.client_id.clone(),
            client_host: context.client_host.clone(),
            topics: subscription.topics,
            regex: None,
            // Version 0 has no rebalance timeout.
            rebalance_timeout_ms: match context.api_version {
                0 => request.session_timeout_ms,
                _ => request.rebalance_timeout_ms,
            },
            assignor: before.and_then(|(_, member)| member.metadata.assignor.clone()),
            classic: Some(ClassicMetadata { session_timeout_ms: request.session_timeout_ms, protocols }),
        };
        let known = before.map(|(id, _)| Arc::clone(id));
        self.admit_member(env, known.as_ref(), id, &metadata)?;
        if must_repeat {
            return Err(ErrorCode::MemberIdRequired.into());
        }
        let trigger = self.update_member(env, known.as_ref(), id, metadata);
        let has_new_subscription = trigger.is_some();
        self.update_epoch(env, trigger);
        self.update_targets(env);
        self.reconcile(env, id, Some(&subscription.owned), has_new_subscription);
        self.start_session(env, id);
        self.start_rebalance_timer(env, id);
        Ok(self.find(id, None)?.1.current.epoch)
    }

    fn all_classic_members_support(&self, name: &str) -> bool {
        let mut classic = self.members.values().filter_map(|member| member.metadata.classic.as_ref());
        classic.all(|classic| classic.protocols.iter().any(|protocol| protocol.name == name))
    }

    /// Finds a classic member in its current generation, and the protocol that its `JoinGroup` response has named.
    fn find_classic(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> Result<(&Arc<str>, &Member, &Protocol), ErrorCode> {
        let (id, member) = self.find(member_id, instance_id).map_err(|Rejection(error, _)| error)?;
        let protocol = member.metadata.classic.as_ref().and_then(|classic| classic.protocols.first());
        let protocol = protocol.ok_or(ErrorCode::UnknownMemberId)?;
        if member.current.epoch == generation {
            Ok((id, member, protocol))
        } else {
            Err(ErrorCode::IllegalGeneration)
        }
    }

    /// Whether a `JoinGroup` would change the member's epoch or partitions.
    fn must_rejoin(&self, member: &Member) -> bool {
        let is_blocked = |partition| {
            !member.current.assigned.contains_key(&partition) && self.is_held_by_other(member, partition)
        };
        match member.current.state {
            _ if precedes(member.current.epoch, self.assignment_epoch) => true,
            MemberState::Stable => false,
            MemberState::Unreleased => !partitions_of(&member.target).any(is_blocked),
            MemberState::Unrevoked | MemberState::Unknown => true,
        }
    }

    /// Starts the time within which a member must rejoin, unless it is running.
    fn require_rejoin(&self, env: &mut Env<'_>, id: &Arc<str>) -> ErrorCode {
        if env.timers.deadline(&self.rebalance_timer(id)).is_none() {
            self.start_rebalance_timer(env, id);
        }
        ErrorCode::RebalanceInProgress
    }
}
