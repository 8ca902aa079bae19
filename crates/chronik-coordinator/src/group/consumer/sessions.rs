//! The timers of members, and the removal of members that leave or time out.

use std::sync::Arc;

use chronik_types::Now;
use chronik_types::log_event::RebalanceCause;

use super::ConsumerGroup;
use super::member::Member;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Effects, Env};
use crate::group::modern::GroupType;
use crate::group::rebalance::Trigger;
use crate::group::timers::Timer;
use crate::runtime::WriteId;

impl GroupCoordinator {
    /// Removes members, and converts the group if only classic members remain. Returns the write to wait for.
    pub(super) fn remove_members(
        &mut self,
        now: Now,
        id: &Arc<str>,
        member_ids: &[Arc<str>],
        trigger: Trigger,
        fx: &mut Effects,
    ) -> Option<WriteId> {
        let mut env = env!(self, now, *fx);
        let group = self.modern.consumer.get_mut(id)?;
        for member_id in member_ids {
            group.remove_member(&mut env, member_id);
        }
        if !self.downgrade(now, id, Some(&trigger), fx)
            && let Some(group) = self.modern.consumer.get_mut(id)
        {
            group.update_epoch(&mut env!(self, now, *fx), Some(trigger));
        }
        self.write_changes(now, id, fx)
    }

    /// Removes a member whose timer has fired. `reason` continues "member X".
    pub(crate) fn expire_consumer(
        &mut self,
        now: Now,
        id: &Arc<str>,
        member_id: Arc<str>,
        reason: &str,
        fx: &mut Effects,
    ) {
        if self.modern.consumer.get(id).is_some_and(|group| group.members.contains_key(&member_id)) {
            let trigger = Trigger::new(RebalanceCause::Timeout, format!("member {member_id} {reason}"));
            self.remove_members(now, id, &[member_id], trigger, fx);
        }
    }
}

impl ConsumerGroup {
    /// Whether the group has this member, and it has no instance id.
    pub(crate) fn is_dynamic_member(&self, id: &str) -> bool {
        self.members.get(id).is_some_and(|member| member.metadata.instance_id.is_none())
    }

    /// Starts or restarts a member's session timer.
    pub(super) fn start_session(&self, env: &mut Env<'_>, id: &Arc<str>) {
        let classic = self.members.get(id).and_then(|member| member.metadata.classic.as_ref());
        let timeout_ms = classic.map_or_else(
            || env.config.timing_of(GroupType::Consumer, &self.id).session_timeout_ms,
            |classic| u64::try_from(classic.session_timeout_ms).unwrap_or(0),
        );
        env.timers.schedule(self.session_timer(id), env.now.monotonic.plus_ms(timeout_ms));
    }

    /// Gives a member its rebalance timeout to confirm a revocation or, in the classic protocol, to join or sync.
    pub(super) fn start_rebalance_timer(&self, env: &mut Env<'_>, id: &Arc<str>) {
        let timeout_ms = self.members.get(id).map_or(0, |member| member.metadata.rebalance_timeout_ms);
        env.timers.schedule(
            self.rebalance_timer(id),
            env.now.monotonic.plus_ms(u64::try_from(timeout_ms).unwrap_or(0)),
        );
    }

    /// Removes a member and cancels its timers.
    pub(super) fn remove_member(&mut self, env: &mut Env<'_>, id: &Arc<str>) -> Option<Member> {
        self.cancel_timers(env, id);
        self.take_member(id)
    }

    pub(super) fn cancel_timers(&self, env: &mut Env<'_>, id: &Arc<str>) {
        env.timers.cancel(&self.session_timer(id));
        env.timers.cancel(&self.rebalance_timer(id));
    }

    fn session_timer(&self, id: &Arc<str>) -> Timer {
        Timer::Session { group: Arc::clone(&self.id), member: Arc::clone(id) }
    }

    pub(super) fn rebalance_timer(&self, id: &Arc<str>) -> Timer {
        Timer::Rebalance { group: Arc::clone(&self.id), member: Arc::clone(id) }
    }
}
