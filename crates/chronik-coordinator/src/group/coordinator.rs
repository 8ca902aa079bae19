//! The coordinator of all groups of one partition of `__consumer_offsets`: loading, commits and timers. The request
//! handlers are in [`api`](crate::group::api).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_protocol::messages::JoinGroupResponse;
use chronik_protocol::records::{ControlType, EndTxnMarker};
use chronik_types::log_event::RebalanceCause;
use chronik_types::{ErrorCode, MonotonicMs, Now, Offset, ProducerEpoch, ProducerId};

use crate::group::classic::{Group, State, complete_join};
use crate::group::config::{GroupConfig, PENDING_WRITES_MAX};
use crate::group::disconnects::MemberConnections;
use crate::group::env::{Change, Changes, Effects, Env, PendingWrite};
use crate::group::member_id::MemberIds;
use crate::group::modern::writes::GroupWrites;
use crate::group::modern::{GroupType, ModernGroups};
use crate::group::offsets::{CommittedOffset, OffsetKey, Offsets, Value};
use crate::group::rebalance::Trigger;
use crate::group::records::{ReplayError, Replayed, read_record};
use crate::group::response::Response;
use crate::group::share::state_changes::{StateChange, StateChanges};
use crate::group::timers::Timer;
use crate::restored::RestoredEnds;
use crate::runtime::{Coordinator, Phase, Producer, Record, Timers, Waiter, WriteId, Writes, append_error};

/// The coordinator of all groups of one partition of `__consumer_offsets`. See the [crate] for how it is
/// driven.
#[derive(Clone, Debug)]
pub struct GroupCoordinator {
    phase: Phase,
    pub(crate) config: GroupConfig,
    /// The classic groups. A group id is in this map or in `modern`, never in both.
    pub(crate) groups: BTreeMap<Arc<str>, Group>,
    pub(crate) modern: ModernGroups,
    pub(crate) group_writes: BTreeMap<Arc<str>, GroupWrites>,
    pub(crate) share_state: StateChanges,
    pub(crate) offsets: Offsets,
    pub(crate) timers: Timers<Timer>,
    pub(crate) writes: Writes<Changes, Response>,
    pub(crate) member_ids: MemberIds,
    /// The newest epoch and connection of each producer that has committed offsets here.
    pub(crate) producers: BTreeMap<ProducerId, (ProducerEpoch, u64)>,
    pub(crate) connections: MemberConnections,
    pub(crate) restored_ends: RestoredEnds,
}

/// Borrows everything except the groups and offsets, so that the caller can borrow those separately.
macro_rules! env {
    ($coordinator:expr, $now:expr, $fx:expr) => {
        crate::group::env::Env {
            now: $now,
            config: &$coordinator.config,
            timers: &mut $coordinator.timers,
            writes: &mut $coordinator.writes,
            fx: &mut $fx,
        }
    };
}
pub(crate) use env;

impl Coordinator for GroupCoordinator {
    const TOPIC: &'static str = "__consumer_offsets";
    const KIND: &'static str = "groups";
    const STATE: &'static str = "groups and offsets";
    type Config = GroupConfig;
    type Response = Response;
    type ReplayError = ReplayError;
    type ExternalAction = StateChange;

    /// `seed` seeds the generator of member ids.
    fn new(config: GroupConfig, seed: u64) -> Self {
        Self {
            phase: Phase::Loading,
            groups: BTreeMap::new(),
            modern: ModernGroups::default(),
            share_state: StateChanges::new(seed),
            group_writes: BTreeMap::new(),
            offsets: Offsets::counted_toward(&config.limits.offsets),
            config,
            timers: Timers::default(),
            writes: Writes::default(),
            member_ids: MemberIds::new(seed),
            producers: BTreeMap::new(),
            connections: MemberConnections::new(),
            restored_ends: RestoredEnds::default(),
        }
    }

    /// Running timers keep their deadlines, except the offset expiry check, which is rescheduled with the new interval.
    fn set_config(&mut self, now: Now, config: GroupConfig) {
        let before = self.config.offsets_retention_check_interval_ms;
        let is_rescheduled = before != config.offsets_retention_check_interval_ms;
        self.config = config;
        if is_rescheduled && self.phase == Phase::Active {
            self.schedule_expiry(now);
        }
    }

    fn set_restored_ends(&mut self, end_offsets: &[i64]) {
        self.restored_ends = RestoredEnds(end_offsets.to_vec());
    }

    /// Records of unsupported types are skipped.
    fn replay(
        &mut self,
        offset: Offset,
        producer: Option<Producer>,
        record: &Record,
    ) -> Result<(), ReplayError> {
        match read_record(&record.key, record.value.as_ref())? {
            Replayed::Offset(key, committed) => {
                let committed = committed.and_then(|committed| self.limit_restored(offset, &key, committed));
                if committed.is_some() {
                    self.ensure_group(&key.group);
                }
                let value = match (producer, committed) {
                    (Some(producer), Some(committed)) => Value::Open(producer.id, committed),
                    (_, committed) => Value::Plain(committed),
                };
                self.offsets.replay(&key, offset, value);
            }
            Replayed::Group(mut group) => {
                group.update_usage(&self.config.limits);
                self.supersede_modern_group(&group.id);
                self.groups.insert(Arc::clone(&group.id), *group);
            }
            Replayed::GroupTombstone(id) => {
                self.groups.remove(&*id);
            }
            Replayed::Modern(id, key) => self.replay_modern(&id, &key, record.value.as_ref())?,
            Replayed::Other(key_type) => {
                tracing::debug!(
                    key_type,
                    "skipped a record of __consumer_offsets that belongs to an unsupported type of group"
                );
            }
        }
        Ok(())
    }

    fn replay_marker(&mut self, _offset: Offset, producer: Producer, marker: EndTxnMarker) {
        self.offsets.end_transaction(producer.id, marker.control_type == ControlType::Commit);
    }

    /// Starts the session timer of every loaded member.
    fn loaded(&mut self, now: Now) -> Effects {
        let mut fx = Effects::default();
        self.phase = Phase::Active;
        self.schedule_expiry(now);
        for id in self.offsets.group_ids() {
            self.ensure_group(&id);
            self.track_subscriptions(now, &id);
        }
        let mut env = env!(self, now, fx);
        for group in self.groups.values_mut() {
            group.record_load(now.monotonic);
            let ids: Vec<Arc<str>> = group.members().map(|member| Arc::clone(&member.id)).collect();
            for id in ids {
                group.start_session(&mut env, &id);
            }
            if group.member_count() > env.config.group_max_size {
                let reason = format!("the loaded group has more than {} members", env.config.group_max_size);
                group.prepare_rebalance(&mut env, &Trigger::new(RebalanceCause::Other, reason));
            }
        }
        for group in self.modern.iter_mut() {
            group.unwritten_mut().timed_out_at = group.assignment_timestamp().filter(|_| group.is_empty());
            group.start(&mut env);
        }
        for id in self.group_writes.keys().cloned().collect::<Vec<_>>() {
            self.write_changes(now, &id, &mut fx);
        }
        for id in self.modern.share.keys().cloned().collect::<Vec<_>>() {
            self.start_state_change(now, &id, &mut fx);
        }
        fx
    }

    fn unload(&mut self) -> Effects {
        let mut fx = Effects::default();
        let mut env = env!(self, Now::default(), fx);
        for mut pending in std::mem::take(&mut env.writes.pending).into_values() {
            env.fail_held(&mut pending, ErrorCode::NotCoordinator);
        }
        for group in self.groups.values_mut() {
            group.fail_waiters(env.fx, ErrorCode::NotCoordinator);
        }
        self.phase = Phase::Unloaded;
        self.groups.clear();
        self.modern = ModernGroups::default();
        self.share_state.abandon(&mut fx);
        self.group_writes.clear();
        self.offsets.clear();
        self.connections.clear();
        self.timers.clear();
        fx
    }

    fn committed(&mut self, now: Now, write: WriteId, first_offset: Offset) -> Effects {
        let mut fx = Effects::default();
        if let Some(pending) = self.writes.pending.remove(&write) {
            self.commit(now, write, first_offset, pending, &mut fx);
        }
        fx
    }

    fn failed(&mut self, now: Now, write: WriteId, error: ErrorCode) -> Effects {
        let mut fx = Effects::default();
        let Some(mut pending) = self.writes.pending.remove(&write) else { return fx };
        self.timers.cancel(&Timer::Write(write));
        let client_error = append_error(error);
        if !pending.changes.groups.is_empty() {
            // A failed offset commit is not logged here, because its client retries for as long as the disk is full.
            tracing::warn!(write = write.0, %error, "cannot write group metadata");
        }
        for key in &pending.changes.offsets {
            self.offsets.revert(key, write);
        }
        // A deposed coordinator will not retry the write, so the member must send its `LeaveGroup` to the next one.
        if has_departed(&pending) && client_error != ErrorCode::NotCoordinator {
            fx.completions.append(&mut pending.held);
        }
        for change in std::mem::take(&mut pending.changes.groups) {
            let group = Arc::clone(change.group());
            self.roll_back(now, write, change, client_error, &mut fx);
            self.update_usage(&group);
        }
        if let Some(last) = pending.changes.last_part {
            self.fail_responses(now, last, client_error, &mut fx);
        }
        if let Some(group) = pending.changes.modern_group.take() {
            self.changes_failed(now, group, write, error, &mut fx);
        }
        env!(self, now, fx).fail_held(&mut pending, client_error);
        fx
    }

    fn topics_deleted(&mut self, now: Now, names: &BTreeSet<String>) -> Effects {
        let mut fx = Effects::default();
        if self.check_serving().is_ok() {
            self.delete_offsets_of_topics(now, names, &mut fx);
            self.drop_deleted_share_topics(now, &mut fx);
        }
        fx
    }

    fn next_deadline(&self) -> Option<MonotonicMs> {
        self.timers.next_deadline()
    }

    fn poll(&mut self, now: Now) -> Effects {
        let mut fx = Effects::default();
        while let Some(timer) = self.timers.pop_due(now.monotonic) {
            self.fire(now, timer, &mut fx);
        }
        fx
    }

    fn take_external_actions(&mut self) -> Vec<StateChange> {
        self.share_state.take_started()
    }
}

impl GroupCoordinator {
    /// Limits a replayed offset to the records that restores have kept. One of a topic that was not restored is dropped.
    fn limit_restored(
        &self,
        at: Offset,
        key: &OffsetKey,
        committed: CommittedOffset,
    ) -> Option<CommittedOffset> {
        if !self.restored_ends.precedes_restore(at) {
            return Some(committed);
        }
        let catalog = &self.config.catalog;
        let (topic_id, _) = catalog.topic(&key.topic)?;
        Some(match self.restored_ends.limit(catalog, at, topic_id, key.partition) {
            Some(offset) if offset < committed.offset => {
                CommittedOffset { offset, leader_epoch: -1, ..committed }
            }
            Some(_) | None => committed,
        })
    }

    /// Whether another coordinator can take over without disturbing any client: no group is rebalancing or about to, and
    /// the log has no members that have left an empty group.
    pub fn is_quiescent(&self, now: Now) -> bool {
        let is_written = |group: &Group| {
            !group.is(State::Empty)
                || self.timers.deadline(&Timer::EmptyMetadata { group: Arc::clone(&group.id) }).is_none()
        };
        self.phase == Phase::Active
            && self.groups.values().all(|group| group.is_quiescent(now.monotonic) && is_written(group))
            && self.modern.iter().all(|group| group.is_quiescent(now.monotonic))
    }

    /// Fails if requests cannot be served now.
    pub(crate) fn check_serving(&self) -> Result<(), ErrorCode> {
        self.phase.check_serving()
    }

    /// Fails if requests that write cannot be served now.
    pub(crate) fn check_writing(&self) -> Result<(), ErrorCode> {
        self.check_serving()?;
        if self.writes.pending.len() < PENDING_WRITES_MAX {
            Ok(())
        } else {
            Err(ErrorCode::CoordinatorNotAvailable)
        }
    }

    // --- commits ----------------------------------------------------------------------------------------------

    fn commit(&mut self, now: Now, id: WriteId, at: Offset, pending: PendingWrite, fx: &mut Effects) {
        self.timers.cancel(&Timer::Write(id));
        if let Some((producer, commits)) = pending.changes.ends {
            self.offsets.end_transaction(producer, commits);
        }
        for key in &pending.changes.offsets {
            self.offsets.commit(key, id, at);
            if self.offsets.is_known(&key.group, &key.topic, key.partition) {
                self.ensure_group(&key.group);
            }
        }
        for change in pending.changes.groups {
            let group = Arc::clone(change.group());
            self.apply(now, id, change, fx);
            self.update_usage(&group);
            self.track_subscriptions(now, &group);
        }
        if let Some(group) = &pending.changes.modern_group {
            self.changes_committed(group, id);
            self.start_state_change(now, group, fx);
        }
        fx.completions.extend(pending.held);
    }

    fn apply(&mut self, now: Now, id: WriteId, change: Change, fx: &mut Effects) {
        let mut env = env!(self, now, *fx);
        match change {
            Change::Created { group, .. } => {
                if let Some(group) = self.groups.get_mut(&group)
                    && group.creation_write == Some(id)
                {
                    group.creation_write = None;
                }
            }
            Change::Emptied { .. } | Change::Departed { .. } => {}
            Change::Deleted { group } => {
                if self.groups.get(&group).is_some_and(|group| group.tombstone_write == Some(id)) {
                    self.groups.remove(&group);
                    env.timers.cancel(&Timer::EmptyMetadata { group: Arc::clone(&group) });
                    self.ensure_group_of_offsets(&group);
                } else if self
                    .modern
                    .get(&group)
                    .is_some_and(|group| group.unwritten().tombstone_write == Some(id))
                {
                    self.modern.remove(&group);
                    self.ensure_group_of_offsets(&group);
                }
            }
            Change::Assigned { group, generation, assignments } => {
                if let Some(group) = self.groups.get_mut(&group)
                    && group.is(State::CompletingRebalance)
                    && group.generation == generation
                {
                    group.assign(&mut env, &assignments);
                }
            }
            Change::Replaced { group, generation, new_id, leader, .. } => {
                if let Some(group) = self.groups.get_mut(&group)
                    && group.is(State::Stable)
                    && group.generation == generation
                    && let Some(waiter) = group.take_awaiting_join(&new_id)
                {
                    complete_replaced_join(group, &mut env, waiter, &new_id, leader);
                }
            }
        }
    }

    fn roll_back(&mut self, now: Now, write: WriteId, change: Change, error: ErrorCode, fx: &mut Effects) {
        let mut env = env!(self, now, *fx);
        match change {
            Change::Created { group: id, member_id } => {
                let Some(group) = self.groups.get_mut(&id) else { return };
                if group.creation_write == Some(write) {
                    group.creation_write = None;
                }
                if let Some(member_id) = member_id {
                    group.remove(&mut env, &member_id, error);
                }
                match group.state() {
                    State::CompletingRebalance | State::Stable => {
                        let reason = "the group's first record could not be written";
                        group.prepare_rebalance(&mut env, &Trigger::new(RebalanceCause::Other, reason));
                    }
                    State::PreparingRebalance | State::Empty => {
                        group.maybe_complete_join_phase(&mut env);
                    }
                }
                if group.is_unoccupied() && group.generation == 0 {
                    group.cancel_timers(&mut env);
                    self.groups.remove(&id);
                }
            }
            Change::Emptied { group } => {
                if let Some(group) = self.groups.get(&group)
                    && group.is(State::Empty)
                {
                    group.retry_empty_metadata(&mut env);
                }
            }
            Change::Departed { group } => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.retry_departures(&mut env);
                }
            }
            Change::Deleted { group } => {
                if let Some(group) = self.groups.get_mut(&group)
                    && group.tombstone_write == Some(write)
                {
                    group.tombstone_write = None;
                } else if let Some(group) = self.modern.get_mut(&group) {
                    group.unwritten_mut().tombstone_write.take_if(|tombstone| *tombstone == write);
                }
            }
            Change::Assigned { group, generation, .. } => {
                if let Some(group) = self.groups.get_mut(&group)
                    && group.is(State::CompletingRebalance)
                    && group.generation == generation
                {
                    fail_assignment(group, &mut env, error);
                }
            }
            Change::Replaced { group, generation, new_id, before, .. } => {
                if let Some(group) = self.groups.get_mut(&group)
                    && group.is(State::Stable)
                    && group.generation == generation
                    && let Some(waiter) = group.take_awaiting_join(&new_id)
                {
                    complete_join(env.fx, waiter, join_error("", error));
                    let old_id = Arc::clone(&before.id);
                    group.replace_static(&mut env, &new_id, &old_id);
                    group.restore(*before);
                    group.refresh_session(&mut env, &old_id);
                }
            }
        }
    }

    /// Whether a group of any type has this id.
    pub(crate) fn has_group(&self, id: &str) -> bool {
        self.groups.contains_key(id) || self.modern.get(id).is_some()
    }

    /// Creates a "simple" group, which has offsets but no members, unless the group exists.
    pub(crate) fn ensure_group(&mut self, id: &Arc<str>) {
        if !self.has_group(id) {
            self.groups.insert(Arc::clone(id), Group::new(Arc::clone(id), None));
            self.update_usage(id);
        }
    }

    /// Updates a group's usage of the limits.
    pub(crate) fn update_usage(&mut self, id: &str) {
        if let Some(group) = self.groups.get_mut(id) {
            group.update_usage(&self.config.limits);
        }
    }

    /// Offsets are expired through their group, so the group is recreated if any offsets outlive its tombstone.
    fn ensure_group_of_offsets(&mut self, id: &Arc<str>) {
        if self.offsets.has_any(id) {
            self.ensure_group(id);
        }
    }

    // --- timers -----------------------------------------------------------------------------------------------

    fn fire(&mut self, now: Now, timer: Timer, fx: &mut Effects) {
        match timer {
            Timer::Session { group, member } => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.session_timeout(&mut env!(self, now, *fx), &member);
                    group.update_usage(&self.config.limits);
                } else {
                    self.expire_member(
                        now,
                        &group,
                        member,
                        "sent no heartbeat within its session timeout",
                        fx,
                    );
                }
            }
            Timer::Disconnected { group, member } => self.remove_disconnected(now, &group, member, fx),
            Timer::Rebalance { group, member } => {
                self.expire_member(now, &group, member, "did not rebalance within its rebalance timeout", fx);
            }
            Timer::Rewrite { group } => {
                self.write_changes(now, &group, fx);
            }
            Timer::ShareState { group } => self.start_state_change(now, &group, fx),
            Timer::Parked(request_id) => self.complete_parked(now, request_id, fx),
            Timer::Join { group } => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.join_timeout(&mut env!(self, now, *fx));
                    group.update_usage(&self.config.limits);
                }
            }
            Timer::Sync { group } => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.sync_timeout(&mut env!(self, now, *fx));
                    group.update_usage(&self.config.limits);
                }
            }
            Timer::EmptyMetadata { group } => {
                if let Some(group) = self.groups.get_mut(&group)
                    && group.is(State::Empty)
                {
                    group.write_empty_metadata(&mut env!(self, now, *fx));
                }
            }
            Timer::Departures { group } => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.write_departures(&mut env!(self, now, *fx));
                }
            }
            Timer::Write(id) => self.write_timeout(now, id, fx),
            Timer::Expiry => {
                self.schedule_expiry(now);
                self.expire(now, fx);
            }
        }
    }

    /// Removes a member of a group that is not a classic group. `reason` continues "member X".
    pub(crate) fn expire_member(
        &mut self,
        now: Now,
        id: &Arc<str>,
        member: Arc<str>,
        reason: &str,
        fx: &mut Effects,
    ) {
        let Some(group) = self.modern.get_mut(id) else { return };
        group.unwritten_mut().timed_out_at = Some(now.wall);
        match group.group_type() {
            GroupType::Consumer => self.expire_consumer(now, id, member, reason, fx),
            GroupType::Share => self.expire_share_member(now, id, &member, reason, fx),
            GroupType::Streams => self.expire_streams_member(now, id, &member, reason, fx),
        }
    }

    /// Fails the responses that wait for a write whose commit has timed out. The write may still commit, so nothing is
    /// rolled back, but a group that waits for its assignment starts another rebalance.
    fn write_timeout(&mut self, now: Now, id: WriteId, fx: &mut Effects) {
        let mut env = env!(self, now, *fx);
        let Some(mut pending) = env.writes.pending.remove(&id) else { return };
        let client_error = append_error(ErrorCode::RequestTimedOut);
        if has_departed(&pending) {
            env.fx.completions.append(&mut pending.held);
        }
        env.fail_held(&mut pending, client_error);
        pending.client_error = Some(client_error);
        for change in &pending.changes.groups {
            match change {
                Change::Assigned { group, generation, .. } => {
                    if let Some(group) = self.groups.get_mut(group)
                        && group.is(State::CompletingRebalance)
                        && group.generation == *generation
                    {
                        fail_assignment(group, &mut env, client_error);
                    }
                }
                Change::Replaced { group, new_id, .. } => {
                    if let Some(group) = self.groups.get_mut(group)
                        && group.is(State::Stable)
                        && let Some(waiter) = group.take_awaiting_join(new_id)
                    {
                        complete_join(env.fx, waiter, join_error("", client_error));
                        group.refresh_session(&mut env, new_id);
                    }
                }
                Change::Created { .. }
                | Change::Emptied { .. }
                | Change::Departed { .. }
                | Change::Deleted { .. } => {}
            }
        }
        env.writes.pending.insert(id, pending);
    }
}

/// Whether the write records departures. The members have left even if it fails, so their responses are not turned into
/// errors, which would make them retry.
fn has_departed(pending: &PendingWrite) -> bool {
    pending.changes.groups.iter().any(|change| matches!(change, Change::Departed { .. }))
}

/// A `JoinGroup` error response. Kafka includes the member id in most of them.
pub(crate) fn join_error(member_id: &str, error: ErrorCode) -> JoinGroupResponse {
    JoinGroupResponse { error_code: error.code(), member_id: member_id.to_owned(), ..Default::default() }
}

/// Ends a generation without an assignment, and starts the next rebalance.
pub(crate) fn fail_assignment(group: &mut Group, env: &mut Env<'_>, error: ErrorCode) {
    group.abandon_assignment(env, error);
    let reason = format!("{error} while storing the group's assignment");
    group.prepare_rebalance(env, &Trigger::new(RebalanceCause::Other, reason));
}

/// Responds to a static member that has replaced its previous incarnation. From version 9, a leader is instructed to
/// skip the assignment (KIP-814). An older client receives the previous leader id, so that it does not consider itself
/// the leader and assigns nothing either.
fn complete_replaced_join(
    group: &mut Group,
    env: &mut Env<'_>,
    waiter: Waiter,
    id: &str,
    last_leader: String,
) {
    let mut response = group.join_response(id);
    if waiter.api_version >= 9 {
        response.skip_assignment = group.is_leader(id);
    } else {
        response.leader = last_leader;
        response.members.clear();
    }
    complete_join(env.fx, waiter, response);
    group.refresh_session(env, id);
}
