//! The timers of members, and the removal of members that leave or time out.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_protocol::messages::{StreamsGroupHeartbeatRequestV1, StreamsGroupHeartbeatResponseV1};
use chronik_types::Now;
use chronik_types::log_event::RebalanceCause;

use super::StreamsGroup;
use super::heartbeat::Outcome;
use super::member::{Current, Held, Member};
use crate::group::consumer::member::{JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Effects, Env};
use crate::group::modern::timing::GroupTiming;
use crate::group::modern::{GroupType, ModernGroup as _};
use crate::group::rebalance::Trigger;
use crate::group::timers::Timer;

impl GroupCoordinator {
    /// Applies a heartbeat with a negative epoch.
    pub(crate) fn end_streams_membership(
        &mut self,
        now: Now,
        request: &StreamsGroupHeartbeatRequestV1,
        fx: &mut Effects,
    ) -> Outcome {
        let Some(group) = self.modern.streams.get_mut(request.group_id.as_str()) else {
            return Err(self.not_found(GroupType::Streams, &request.group_id));
        };
        let member_id = Arc::clone(group.find(&request.member_id, request.instance_id.as_deref())?.0);
        let mut env = env!(self, now, *fx);
        if request.shutdown_application {
            group.request_shutdown(&member_id);
        }
        if request.member_epoch == STATIC_LEAVE_EPOCH {
            group.suspend(&mut env, &member_id);
        } else {
            let trigger = Trigger::new(RebalanceCause::Left, format!("members left: {member_id}"));
            group.evict(&mut env, &member_id, &trigger);
        }
        let response = StreamsGroupHeartbeatResponseV1 {
            member_id: request.member_id.clone(),
            member_epoch: request.member_epoch,
            status: Some(Vec::new()),
            ..Default::default()
        };
        let id = Arc::clone(&group.id);
        Ok((response, self.write_changes(now, &id, fx)))
    }

    /// Removes a member whose timer has fired. `reason` continues "member X".
    pub(crate) fn expire_streams_member(
        &mut self,
        now: Now,
        id: &Arc<str>,
        member_id: &Arc<str>,
        reason: &str,
        fx: &mut Effects,
    ) {
        let Some(group) = self.modern.streams.get_mut(id) else { return };
        let trigger = Trigger::new(RebalanceCause::Timeout, format!("member {member_id} {reason}"));
        group.evict(&mut env!(self, now, *fx), member_id, &trigger);
        self.write_changes(now, id, fx);
    }
}

impl StreamsGroup {
    /// Whether the group has this member, and it has no instance id.
    pub(crate) fn is_dynamic_member(&self, id: &str) -> bool {
        self.members.get(id).is_some_and(|member| member.metadata.instance_id.is_none())
    }

    /// Tells all members to shut down, until the group is empty.
    pub(super) fn request_shutdown(&mut self, id: &Arc<str>) {
        if self.shutdown_requester.is_none() {
            tracing::warn!(group = %self.id, member = %id, "a member requested a shutdown of its streams application");
            self.shutdown_requester = Some(Arc::clone(id));
        }
    }

    /// Keeps the tasks of a static member that has left, for its successor.
    fn suspend(&mut self, env: &mut Env<'_>, id: &Arc<str>) {
        let Some(Member { current, .. }) = self.members.get(id) else { return };
        // The successor starts at epoch 0, and may commit for these tasks at once.
        let assigned =
            current.roles().map(|(task, role)| (task.clone(), Held::new(role, JOIN_EPOCH))).collect();
        let left = Current { epoch: STATIC_LEAVE_EPOCH, assigned, revoking: BTreeMap::new(), ..*current };
        self.set_current(id, left);
        env.timers.cancel(&self.rebalance_timer(id));
    }

    /// Removes a member, and starts a rebalance.
    fn evict(&mut self, env: &mut Env<'_>, id: &Arc<str>, trigger: &Trigger) {
        if self.remove_member(env, id).is_some() {
            self.raise_epoch(env, trigger);
        }
        if self.is_empty() {
            self.shutdown_requester = None;
        }
    }

    /// Removes a member and cancels its timers.
    pub(super) fn remove_member(&mut self, env: &mut Env<'_>, id: &Arc<str>) -> Option<Member> {
        env.timers.cancel(&self.session_timer(id));
        env.timers.cancel(&self.rebalance_timer(id));
        self.take_member(id)
    }

    /// Starts or restarts a member's session timer.
    pub(super) fn start_session(&self, env: &mut Env<'_>, timing: &GroupTiming, id: &Arc<str>) {
        env.timers.schedule(self.session_timer(id), env.now.monotonic.plus_ms(timing.session_timeout_ms));
    }

    /// Gives a member its rebalance timeout to confirm a revocation.
    pub(super) fn start_rebalance_timer(&self, env: &mut Env<'_>, id: &Arc<str>) {
        let timeout_ms = self.members.get(id).map_or(0, |member| member.metadata.rebalance_timeout_ms);
        let deadline = env.now.monotonic.plus_ms(u64::try_from(timeout_ms).unwrap_or(0));
        env.timers.schedule(self.rebalance_timer(id), deadline);
    }

    fn session_timer(&self, id: &Arc<str>) -> Timer {
        Timer::Session { group: Arc::clone(&self.id), member: Arc::clone(id) }
    }

    pub(super) fn rebalance_timer(&self, id: &Arc<str>) -> Timer {
        Timer::Rebalance { group: Arc::clone(&self.id), member: Arc::clone(id) }
    }
}
