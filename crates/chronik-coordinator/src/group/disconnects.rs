//! Removes a dynamic member shortly after its last connection has closed, if `group.disconnected.member.timeout.ms` is
//! set. Kafka waits for the session timeout, so a killed consumer blocks its successor for 45 s.
//!
//! A member's connections are those on which it has joined, synced or sent a heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_types::log_event::RebalanceCause;
use chronik_types::{ErrorCode, Now};

use crate::group::classic::State;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::rebalance::Trigger;
use crate::group::timers::Timer;
use crate::runtime::RequestContext;

/// Continues "member X".
const REASON: &str = "closed its last connection";

/// The group ids and member ids that each open connection has used. At most one of a connection's entries was not a
/// member when the last was added, so the limits on members also bound this map.
pub(crate) type MemberConnections = BTreeMap<u64, BTreeSet<(Arc<str>, Arc<str>)>>;

impl GroupCoordinator {
    /// Records that a request's connection belongs to a member.
    pub(crate) fn record_connection(&mut self, context: &RequestContext, group_id: &str, member_id: &str) {
        if self.config.disconnected_member_timeout_ms().is_none() || member_id.is_empty() {
            return;
        }
        let mut members = self.connections.remove(&context.connection).unwrap_or_default();
        let key: (Arc<str>, Arc<str>) = (group_id.into(), member_id.into());
        if !members.contains(&key) {
            members.retain(|(group, member)| self.is_dynamic_member(group, member));
            members.insert(key);
        }
        self.connections.insert(context.connection, members);
    }

    /// Starts the timers of the members that have used a connection which is now closed.
    pub fn connection_closed(&mut self, now: Now, connection: u64) {
        let members = self.connections.remove(&connection).unwrap_or_default();
        let Some(timeout_ms) = self.config.disconnected_member_timeout_ms() else { return };
        for (group, member) in members {
            self.timers.schedule(Timer::Disconnected { group, member }, now.monotonic.plus_ms(timeout_ms));
        }
    }

    /// Removes a member unless it is static, or has another connection.
    pub(crate) fn remove_disconnected(
        &mut self,
        now: Now,
        id: &Arc<str>,
        member: Arc<str>,
        fx: &mut Effects,
    ) {
        let key = (Arc::clone(id), Arc::clone(&member));
        if !self.is_dynamic_member(id, &member)
            || self.connections.values().any(|members| members.contains(&key))
        {
            return;
        }
        let Some(group) = self.groups.get_mut(id) else {
            return self.expire_member(now, id, member, REASON, fx);
        };
        let mut env = env!(self, now, *fx);
        group.remove(&mut env, &member, ErrorCode::UnknownMemberId);
        if group.is(State::PreparingRebalance) {
            tracing::info!(group = %id, %member, "a member {REASON} during a rebalance");
            group.maybe_complete_join_phase_after_removal(&mut env);
        } else {
            let trigger = Trigger::new(RebalanceCause::Timeout, format!("member {member} {REASON}"));
            group.prepare_rebalance(&mut env, &trigger);
        }
        self.update_usage(id);
    }

    fn is_dynamic_member(&self, id: &str, member_id: &str) -> bool {
        let classic = self.groups.get(id).and_then(|group| group.member(member_id));
        classic.is_some_and(|member| member.instance_id.is_none())
            || self.modern.consumer.get(id).is_some_and(|group| group.is_dynamic_member(member_id))
            || self.modern.streams.get(id).is_some_and(|group| group.is_dynamic_member(member_id))
            || self.modern.share.get(id).is_some_and(|group| group.members.contains_key(member_id))
    }
}
