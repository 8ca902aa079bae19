//! Rebalancing: the join and sync phases that take a group from one generation to the next.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::SyncGroupResponse;
use chronik_types::ErrorCode;
use chronik_types::log_event::RebalanceCause;

use super::{Group, InitialDelay, Member, State, complete_sync_error, versioned_join_response};
use crate::group::config::EMPTY_METADATA_RETRY_MS;
use crate::group::env::{Change, Env};
use crate::group::rebalance::Trigger;
use crate::group::records::group_metadata_record;
use crate::group::response::Response;
use crate::group::timers::Timer;
use crate::runtime::WriteId;

impl Group {
    /// Starts a rebalance if none is in progress. Otherwise completes the join phase if possible.
    pub(crate) fn rebalance_or_complete(&mut self, env: &mut Env<'_>, trigger: &Trigger) -> Option<WriteId> {
        if self.is(State::PreparingRebalance) {
            self.maybe_complete_join_phase(env)
        } else {
            self.prepare_rebalance(env, trigger)
        }
    }

    /// Starts the join phase. An empty group waits for the initial delay, so that members that start together join the
    /// same generation. Any other group proceeds as soon as all of its members have rejoined.
    pub(crate) fn prepare_rebalance(&mut self, env: &mut Env<'_>, trigger: &Trigger) -> Option<WriteId> {
        if self.is(State::CompletingRebalance) {
            self.abandon_assignment(env, ErrorCode::RebalanceInProgress);
        }
        self.pending_sync.clear();
        env.timers.cancel(&self.sync_timer());
        let from = self.state;
        self.transition(env, State::PreparingRebalance);
        trigger.announce(env, &self.id, from.name(), self.generation, self.members.len());
        if from == State::Empty {
            let delay_ms = env.config.group_initial_rebalance_delay_ms;
            let remaining_ms = self.rebalance_timeout_ms().saturating_sub(delay_ms);
            self.initial_delay = Some(InitialDelay { delay_ms, remaining_ms });
            self.new_member_added = false;
            env.timers.schedule(self.join_timer(), env.now.monotonic.plus_ms(delay_ms));
            None
        } else if self.has_all_joined() {
            self.complete_join_phase(env)
        } else {
            let deadline = env.now.monotonic.plus_ms(self.rebalance_timeout_ms());
            env.timers.schedule(self.join_timer(), deadline);
            None
        }
    }

    /// Completes the join phase if all members have joined. A group that was empty still waits out its initial delay.
    pub(crate) fn maybe_complete_join_phase(&mut self, env: &mut Env<'_>) -> Option<WriteId> {
        let complete = self.is(State::PreparingRebalance)
            && self.previous_state != State::Empty
            && self.has_all_joined();
        if complete { self.complete_join_phase(env) } else { None }
    }

    /// Records a new member, which extends the initial delay if that is running.
    pub(crate) fn record_new_member(&mut self) {
        if self.is(State::PreparingRebalance) && self.previous_state == State::Empty {
            self.new_member_added = true;
        }
    }

    /// Handles the expiry of the join timer.
    pub(crate) fn join_timeout(&mut self, env: &mut Env<'_>) {
        if !self.is(State::PreparingRebalance) {
            return;
        }
        if let Some(delay) = self.initial_delay
            && self.new_member_added
            && delay.remaining_ms > 0
        {
            self.new_member_added = false;
            let delay_ms = env.config.group_initial_rebalance_delay_ms.min(delay.remaining_ms);
            let remaining_ms = delay.remaining_ms.saturating_sub(delay.delay_ms);
            self.initial_delay = Some(InitialDelay { delay_ms, remaining_ms });
            env.timers.schedule(self.join_timer(), env.now.monotonic.plus_ms(delay_ms));
            return;
        }
        self.complete_join_phase(env);
    }

    /// Completes the join phase: evicts the dynamic members that did not rejoin, starts the next generation and
    /// responds to all joins. Static members stay until their sessions expire.
    fn complete_join_phase(&mut self, env: &mut Env<'_>) -> Option<WriteId> {
        env.timers.cancel(&self.join_timer());
        let absent = |member: &&Member| member.awaiting_join.is_none() && member.instance_id.is_none();
        let absent: Vec<Arc<str>> =
            self.members().filter(absent).map(|member| Arc::clone(&member.id)).collect();
        for id in &absent {
            self.remove(env, id, ErrorCode::UnknownMemberId);
        }
        if !absent.is_empty() {
            tracing::info!(group = %self.id, members = ?absent, "removed members that did not rejoin in time");
        }
        if !self.members.is_empty() && !self.elect_joined_leader() {
            // Only static members remain, and none of them has rejoined.
            let deadline = env.now.monotonic.plus_ms(self.rebalance_timeout_ms().max(1));
            env.timers.schedule(self.join_timer(), deadline);
            return None;
        }
        self.initial_delay = None;
        self.new_member_added = false;
        self.assignment_write = None;
        // On overflow the generation restarts at 1, like that of a new group.
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol_name = self.select_protocol();
        self.update_subscribed_topics(&env.config.catalog);
        self.pending_sync.clear();
        if self.members.is_empty() {
            self.transition(env, State::Empty);
            tracing::info!(group = %self.id, generation = self.generation, "group is empty");
            return Some(self.write_empty_metadata(env));
        }
        self.transition(env, State::CompletingRebalance);
        tracing::info!(
            group = %self.id, generation = self.generation, members = self.members.len(),
            protocol = self.protocol_name.as_deref(), "all members have joined"
        );
        self.complete_joins(env);
        let deadline = env.now.monotonic.plus_ms(self.rebalance_timeout_ms());
        env.timers.schedule(self.sync_timer(), deadline);
        None
    }

    /// Ensures that the leader is a member that has rejoined. Returns false if none has.
    fn elect_joined_leader(&mut self) -> bool {
        let leader = self.leader.as_deref().and_then(|id| self.members.get(id));
        if leader.is_some_and(|member| member.awaiting_join.is_some()) {
            return true;
        }
        let joined = self.members().find(|member| member.awaiting_join.is_some());
        let Some(id) = joined.map(|member| Arc::clone(&member.id)) else { return false };
        tracing::info!(group = %self.id, leader = %id, "elected a new group leader; the previous one did not rejoin");
        self.leader = Some(id);
        true
    }

    fn complete_joins(&mut self, env: &mut Env<'_>) {
        let ids: Vec<Arc<str>> = self.members.keys().cloned().collect();
        for id in ids {
            if let Some(waiter) = self.take_awaiting_join(&id) {
                // Hold the response until the group's first record is committed.
                let response = versioned_join_response(waiter, self.join_response(&id));
                env.reply_after(self.creation_write, waiter, response);
            }
            if let Some(member) = self.members.get_mut(&id) {
                member.is_new = false;
            }
            self.start_session(env, &id);
            self.pending_sync.insert(id);
        }
    }

    /// Writes the metadata of a group that has become empty.
    pub(crate) fn write_empty_metadata(&mut self, env: &mut Env<'_>) -> WriteId {
        let record = group_metadata_record(self, &BTreeMap::new());
        env.write(vec![record], vec![Change::Emptied { group: Arc::clone(&self.id) }])
    }

    /// Schedules another attempt to write the metadata of an emptied group. Without that record, the start time of
    /// offset retention would be lost in a failover.
    pub(crate) fn retry_empty_metadata(&self, env: &mut Env<'_>) {
        let deadline = env.now.monotonic.plus_ms(EMPTY_METADATA_RETRY_MS);
        env.timers.schedule(Timer::EmptyMetadata { group: Arc::clone(&self.id) }, deadline);
    }

    /// Applies the leader's committed assignment, and responds to the parked `SyncGroup` requests.
    pub(crate) fn assign(&mut self, env: &mut Env<'_>, assignments: &BTreeMap<Arc<str>, Bytes>) {
        self.assignment_write = None;
        let ids: Vec<Arc<str>> = self.members.keys().cloned().collect();
        for id in ids {
            let Some(member) = self.members.get_mut(&id) else { continue };
            member.assignment = assignments.get(&id).cloned().unwrap_or_default();
            let Some(waiter) = member.awaiting_sync.take() else { continue };
            let response = self.sync_response(&id);
            env.fx.complete(waiter, Response::SyncGroup(response));
            self.refresh_session(env, &id);
        }
        self.transition(env, State::Stable);
        tracing::info!(
            group = %self.id, generation = self.generation, members = self.members.len(),
            static_members = self.static_members.len(), "group is stable"
        );
    }

    /// The `SyncGroup` response for a member of a stable generation.
    pub(crate) fn sync_response(&self, member_id: &str) -> SyncGroupResponse {
        SyncGroupResponse {
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            assignment: self.members.get(member_id).map_or_default(|member| member.assignment.clone()),
            ..Default::default()
        }
    }

    /// Abandons this generation's assignment, and fails the parked `SyncGroup` requests with `error`.
    pub(crate) fn abandon_assignment(&mut self, env: &mut Env<'_>, error: ErrorCode) {
        self.assignment_write = None;
        let mut completed = Vec::new();
        for member in self.members.values_mut() {
            member.assignment = Bytes::new();
            if let Some(waiter) = member.awaiting_sync.take() {
                complete_sync_error(env.fx, waiter, error);
                completed.push(Arc::clone(&member.id));
            }
        }
        for id in completed {
            self.refresh_session(env, &id);
        }
    }

    /// Handles the expiry of the sync timer: evicts the members that have not synced.
    pub(crate) fn sync_timeout(&mut self, env: &mut Env<'_>) {
        let syncing = matches!(self.state, State::CompletingRebalance | State::Stable);
        if !syncing || self.has_all_synced() {
            return;
        }
        let late = self.pending_sync();
        for id in &late {
            self.remove(env, id, ErrorCode::UnknownMemberId);
        }
        let reason = format!("members {late:?} did not sync in time");
        self.prepare_rebalance(env, &Trigger::new(RebalanceCause::Timeout, reason));
    }

    /// Handles the expiry of a member's session timer.
    pub(crate) fn session_timeout(&mut self, env: &mut Env<'_>, member_id: &str) {
        if self.is_pending(member_id) {
            tracing::info!(group = %self.id, member = member_id, "a pending member expired without joining");
            self.remove(env, member_id, ErrorCode::UnknownMemberId);
            self.maybe_complete_join_phase_after_removal(env);
        } else if self.member(member_id).is_some_and(|member| !member.is_session_exempt()) {
            self.remove(env, member_id, ErrorCode::UnknownMemberId);
            if self.is(State::PreparingRebalance) {
                tracing::info!(group = %self.id, member = member_id, "a member's session expired during a rebalance");
                self.maybe_complete_join_phase_after_removal(env);
            } else {
                let reason = format!("the session of member {member_id} expired");
                self.prepare_rebalance(env, &Trigger::new(RebalanceCause::Timeout, reason));
            }
        }
    }

    /// Completes the join phase if all remaining members have joined. Unlike `LeaveGroup`, this also ends an initial
    /// delay, as in Kafka, because no known member is left to wait for.
    pub(crate) fn maybe_complete_join_phase_after_removal(&mut self, env: &mut Env<'_>) -> Option<WriteId> {
        if self.is(State::PreparingRebalance) && self.has_all_joined() {
            self.complete_join_phase(env)
        } else {
            None
        }
    }
}
