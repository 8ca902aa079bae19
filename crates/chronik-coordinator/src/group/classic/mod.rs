//! The state machine of one group under the classic protocol: its membership and rebalance state.
//!
//! | From | On | To |
//! |---|---|---|
//! | Empty | the first member joins | `PreparingRebalance`, for the initial delay |
//! | `PreparingRebalance` | all members have rejoined, or the rebalance timeout expires | `CompletingRebalance`, generation + 1; parked `JoinGroup`s complete |
//! | `PreparingRebalance` | the same, with no member left | Empty, generation + 1; the group's metadata is written |
//! | `CompletingRebalance` | the leader's assignment is committed | Stable; parked `SyncGroup`s complete |
//! | `CompletingRebalance` | a member joins, leaves, fails or does not sync in time; the assignment cannot be written | `PreparingRebalance`; parked `SyncGroup`s get `REBALANCE_IN_PROGRESS` |
//! | Stable | a member joins, leaves, fails or does not sync in time; the leader rejoins; a member changes its metadata; a new or dropped partition is unassigned | `PreparingRebalance` |
//! | Stable | a static member rejoins with a new id, and needs no other protocol or assignment | Stable; the metadata is written |
//! | (none) | replay of metadata with members, or without | Stable, or Empty |
//! | any | the shard is unloaded | (removed); parked requests get `NOT_COORDINATOR` |
//! | Empty | `DeleteGroups`, or all offsets have expired | (removed), once the tombstone is committed |
//!
//! Kafka's Dead state corresponds to a group that does not exist.
//!
//! Some state exists only in memory: generations that never became Stable, pending member ids and parked requests. A
//! failover loses it. The new coordinator starts from the last metadata record, and clients rejoin.

mod departures;
mod join_phase;
mod member;
mod subscription;
mod unassigned;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::join_group_response::JoinGroupResponseMember;
use chronik_protocol::messages::{JoinGroupResponse, SyncGroupResponse};
use chronik_types::{ErrorCode, MonotonicMs, TimestampMs};

use departures::Departures;
pub(crate) use member::{Member, Protocol};
pub(crate) use subscription::CONSUMER_PROTOCOL_TYPE;
use unassigned::{Offered, TopicWatch};
use usage::GroupUsage;
pub(crate) use usage::{ACTIVE_GROUP_BYTES, member_bytes, protocols_bytes};

use crate::group::config::QUIESCENT_AFTER_MS;
use crate::group::coordinator::join_error;
use crate::group::env::{Effects, Env};
use crate::group::response::Response;
use crate::group::timers::Timer;
use crate::runtime::{Waiter, WriteId};

/// The state of a group; see the table above.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    Stable,
}

impl State {
    /// Kafka's name for it, as the tools print it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The progress of the initial rebalance delay.
#[derive(Clone, Copy, Debug)]
struct InitialDelay {
    /// The length of the current round of the delay.
    delay_ms: u64,
    /// The maximum time by which the delay can still be extended.
    remaining_ms: u64,
}

/// One group.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) id: Arc<str>,
    state: State,
    previous_state: State,
    /// When the group entered this state. `None` for a group that has only ever committed offsets.
    pub(crate) state_timestamp: Option<TimestampMs>,
    /// The same time on this coordinator's monotonic clock, or the load time if the state was loaded from the log.
    state_since: MonotonicMs,
    pub(crate) protocol_type: Option<String>,
    pub(crate) protocol_name: Option<String>,
    pub(crate) generation: i32,
    pub(crate) leader: Option<Arc<str>>,
    members: BTreeMap<Arc<str>, Member>,
    /// The current member id of each group instance id.
    static_members: BTreeMap<Arc<str>, Arc<str>>,
    /// Member ids that were assigned but not yet used to join (KIP-394).
    pending_members: BTreeSet<Arc<str>>,
    /// Members of this generation that have not synced yet.
    pending_sync: BTreeSet<Arc<str>>,
    /// The topics that the members subscribe to. Known once a generation of consumers has started.
    subscribed_topics: Option<BTreeMap<String, Offered>>,
    topic_watch: TopicWatch,
    awaiting_join_count: usize,
    initial_delay: Option<InitialDelay>,
    new_member_added: bool,
    departures: Departures,
    usage: GroupUsage,
    /// The uncommitted write that creates the group. The group is not listed until it commits.
    pub(crate) creation_write: Option<WriteId>,
    /// The write of the leader's assignment in this generation.
    pub(crate) assignment_write: Option<WriteId>,
    /// The uncommitted write that deletes the group, unless the group is used again first.
    pub(crate) tombstone_write: Option<WriteId>,
}

impl Group {
    pub(crate) fn new(id: Arc<str>, state_timestamp: Option<TimestampMs>) -> Self {
        Self {
            id,
            state: State::Empty,
            previous_state: State::Empty,
            state_timestamp,
            state_since: MonotonicMs::default(),
            protocol_type: None,
            protocol_name: None,
            generation: 0,
            leader: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending_members: BTreeSet::new(),
            pending_sync: BTreeSet::new(),
            subscribed_topics: None,
            topic_watch: TopicWatch::default(),
            awaiting_join_count: 0,
            initial_delay: None,
            new_member_added: false,
            departures: Departures::default(),
            usage: GroupUsage::default(),
            creation_write: None,
            assignment_write: None,
            tombstone_write: None,
        }
    }

    /// Builds the group from its last metadata record.
    pub(crate) fn replayed(mut self, members: Vec<Member>) -> Self {
        for member in members {
            // No coordinator writes an instance id twice. If a record does have duplicates, the later member wins.
            self.add(member);
        }
        self.state = if self.members.is_empty() { State::Empty } else { State::Stable };
        self.previous_state = self.state;
        self.subscribed_topics = self.compute_subscribed_topics();
        self
    }

    // --- state ------------------------------------------------------------------------------------------------

    pub(crate) fn state(&self) -> State {
        self.state
    }

    pub(crate) fn is(&self, state: State) -> bool {
        self.state == state
    }

    /// Whether the group has neither members nor pending members.
    pub(crate) fn is_unoccupied(&self) -> bool {
        self.members.is_empty() && self.pending_members.is_empty()
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub(crate) fn member(&self, id: &str) -> Option<&Member> {
        self.members.get(id)
    }

    pub(crate) fn member_mut(&mut self, id: &str) -> Option<&mut Member> {
        self.members.get_mut(id)
    }

    pub(crate) fn member_count(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn awaiting_join_count(&self) -> usize {
        self.awaiting_join_count
    }

    pub(crate) fn static_member_id(&self, instance_id: &str) -> Option<&Arc<str>> {
        self.static_members.get(instance_id)
    }

    pub(crate) fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }

    pub(crate) fn is_pending(&self, member_id: &str) -> bool {
        self.pending_members.contains(member_id)
    }

    pub(crate) fn pending_member_count(&self) -> usize {
        self.pending_members.len()
    }

    /// The pending member ids.
    pub(crate) fn pending_ids(&self) -> impl Iterator<Item = &Arc<str>> {
        self.pending_members.iter()
    }

    /// Whether a failover would disturb no member: no rebalance is in progress or imminent, every member has contacted
    /// this coordinator, and the members have had time to fetch their committed offsets.
    pub(crate) fn is_quiescent(&self, now: MonotonicMs) -> bool {
        let is_settled = match self.state {
            State::PreparingRebalance | State::CompletingRebalance => false,
            State::Stable => QUIESCENT_AFTER_MS <= now.since_ms(self.state_since),
            State::Empty => true,
        };
        is_settled && self.pending_members.is_empty() && self.members().all(|member| member.has_contacted)
    }

    pub(crate) fn has_all_joined(&self) -> bool {
        self.members.len() == self.awaiting_join_count && self.pending_members.is_empty()
    }

    pub(crate) fn has_all_synced(&self) -> bool {
        self.pending_sync.is_empty()
    }

    pub(crate) fn pending_sync(&self) -> Vec<Arc<str>> {
        self.pending_sync.iter().cloned().collect()
    }

    pub(crate) fn remove_pending_sync(&mut self, member_id: &str) {
        self.pending_sync.remove(member_id);
    }

    /// The longest rebalance timeout of any member, in milliseconds.
    pub(crate) fn rebalance_timeout_ms(&self) -> u64 {
        let longest = self.members().map(|member| member.rebalance_timeout_ms).max().unwrap_or(0);
        u64::try_from(longest).unwrap_or(0)
    }

    pub(crate) fn uses_consumer_protocol(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL_TYPE)
    }

    pub(crate) fn knows_subscribed_topics(&self) -> bool {
        self.subscribed_topics.is_some()
    }

    /// The subscribed topics, as far as they are known.
    pub(crate) fn topics(&self) -> Vec<&str> {
        self.subscribed_topics.iter().flatten().map(|(name, _)| name.as_str()).collect()
    }

    /// Whether offsets of `topic` are in use. If the consumers' subscriptions are unreadable, all topics count as in
    /// use.
    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.subscribed_topics {
            Some(topics) => topics.contains_key(topic),
            None => self.uses_consumer_protocol(),
        }
    }

    /// Whether the group is listed and described: not while the write that creates it is in flight.
    pub(crate) fn is_visible(&self) -> bool {
        self.creation_write.is_none()
    }

    /// Checks that `member_id` is a member and, if `instance_id` is given, the current member of that instance.
    pub(crate) fn validate_member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), ErrorCode> {
        if let Some(instance_id) = instance_id {
            match self.static_members.get(instance_id) {
                None => return Err(ErrorCode::UnknownMemberId),
                Some(current) if &**current != member_id => {
                    tracing::info!(
                        group = %self.id, member = member_id, instance = instance_id, current = %current,
                        "fenced a member whose group instance id was taken over by another member"
                    );
                    return Err(ErrorCode::FencedInstanceId);
                }
                Some(_) => {}
            }
        }
        if self.members.contains_key(member_id) { Ok(()) } else { Err(ErrorCode::UnknownMemberId) }
    }

    // --- protocols --------------------------------------------------------------------------------------------

    /// Whether every member supports the protocol `name`.
    fn all_support(&self, name: &str) -> bool {
        self.members().all(|member| member.protocols.iter().any(|protocol| protocol.name == name))
    }

    /// Whether a member with these protocols is compatible with the group.
    pub(crate) fn supports(&self, protocol_type: &str, protocols: &[Protocol]) -> bool {
        if self.is(State::Empty) {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|protocol| self.all_support(&protocol.name))
    }

    /// Selects the protocol with the most votes, among those that all members support. Ties go to the first name in
    /// alphabetical order, so that the choice is deterministic.
    pub(crate) fn select_protocol(&self) -> Option<String> {
        let first = self.members.values().next()?;
        let names = first.protocols.iter().map(|protocol| protocol.name.as_str());
        let candidates: BTreeSet<&str> = names.filter(|name| self.all_support(name)).collect();
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for vote in self.members().filter_map(|member| member.vote(&candidates)) {
            *votes.entry(vote).or_default() += 1;
        }
        let most = votes.values().copied().max()?;
        votes.into_iter().find(|(_, count)| *count == most).map(|(name, _)| name.to_owned())
    }

    fn compute_subscribed_topics(&self) -> Option<BTreeMap<String, Offered>> {
        if !self.uses_consumer_protocol() {
            return None;
        }
        let mut topics = BTreeSet::new();
        for member in self.members() {
            subscription::read_topics(&member.metadata(self.protocol_name.as_deref()?), &mut topics)?;
        }
        Some(topics.into_iter().map(|name| (name, None)).collect())
    }

    // --- membership -------------------------------------------------------------------------------------------

    /// Adds a member. The first member becomes the leader.
    pub(crate) fn add(&mut self, member: Member) {
        if let Some(instance_id) = &member.instance_id {
            self.static_members.insert(Arc::clone(instance_id), Arc::clone(&member.id));
        }
        if self.leader.is_none() {
            self.leader = Some(Arc::clone(&member.id));
        }
        self.remove_pending(&member.id);
        self.awaiting_join_count += usize::from(member.awaiting_join.is_some());
        if let Some(previous) = self.members.insert(Arc::clone(&member.id), member) {
            self.awaiting_join_count -= usize::from(previous.awaiting_join.is_some());
        }
    }

    /// Removes a member or pending member, fails its parked requests with `error`, and cancels its session timer.
    pub(crate) fn remove(&mut self, env: &mut Env<'_>, member_id: &str, error: ErrorCode) {
        env.timers.cancel(&self.session_timer(member_id));
        self.remove_pending(member_id);
        self.pending_sync.remove(member_id);
        let Some(mut member) = self.members.remove(member_id) else { return };
        self.awaiting_join_count -= usize::from(member.awaiting_join.is_some());
        if let Some(waiter) = member.awaiting_join.take() {
            complete_join(
                env.fx,
                waiter,
                JoinGroupResponse { error_code: error.code(), ..Default::default() },
            );
        }
        if let Some(waiter) = member.awaiting_sync.take() {
            complete_sync_error(env.fx, waiter, error);
        }
        if let Some(instance_id) = &member.instance_id
            && self.static_members.get(instance_id).is_some_and(|current| **current == *member_id)
        {
            self.static_members.remove(instance_id);
        }
        if self.is_leader(member_id) {
            self.leader = self.members.keys().next().cloned();
        }
        self.record_departure(env, member);
    }

    /// Gives a static member a new id, and fences requests parked under the old one. Returns the member's previous
    /// state.
    pub(crate) fn replace_static(
        &mut self,
        env: &mut Env<'_>,
        old_id: &str,
        new_id: &Arc<str>,
    ) -> Option<Member> {
        let mut member = self.members.remove(old_id)?;
        env.timers.cancel(&self.session_timer(old_id));
        let before = Member { awaiting_join: None, awaiting_sync: None, ..member.clone() };
        if let Some(waiter) = member.awaiting_join.take() {
            self.awaiting_join_count -= 1;
            let fenced = JoinGroupResponse {
                member_id: old_id.to_owned(),
                error_code: ErrorCode::FencedInstanceId.code(),
                ..Default::default()
            };
            complete_join(env.fx, waiter, fenced);
        }
        if let Some(waiter) = member.awaiting_sync.take() {
            complete_sync_error(env.fx, waiter, ErrorCode::FencedInstanceId);
        }
        if self.is_leader(old_id) {
            self.leader = Some(Arc::clone(new_id));
        }
        if let Some(instance_id) = &member.instance_id {
            self.static_members.insert(Arc::clone(instance_id), Arc::clone(new_id));
        }
        // If the old member had yet to sync, the new one must.
        if self.pending_sync.remove(old_id) {
            self.pending_sync.insert(Arc::clone(new_id));
        }
        member.id = Arc::clone(new_id);
        member.is_new = false;
        self.members.insert(Arc::clone(new_id), member);
        Some(before)
    }

    /// Parks a `JoinGroup`. An earlier parked request of the same member gets a retriable error: its sender has
    /// abandoned it, and it would block later responses on its connection.
    pub(crate) fn await_join(&mut self, env: &mut Env<'_>, member_id: &str, waiter: Waiter) {
        let Some(member) = self.members.get_mut(member_id) else { return };
        member.has_contacted = true;
        match member.awaiting_join.replace(waiter) {
            None => self.awaiting_join_count += 1,
            Some(previous) => {
                let again = JoinGroupResponse {
                    member_id: member_id.to_owned(),
                    error_code: ErrorCode::RebalanceInProgress.code(),
                    ..Default::default()
                };
                complete_join(env.fx, previous, again);
            }
        }
    }

    /// Takes the parked `JoinGroup` of a member.
    pub(crate) fn take_awaiting_join(&mut self, member_id: &str) -> Option<Waiter> {
        let waiter = self.members.get_mut(member_id)?.awaiting_join.take()?;
        self.awaiting_join_count -= 1;
        Some(waiter)
    }

    /// Fails each member's parked `JoinGroup` and `SyncGroup`.
    pub(crate) fn fail_waiters(&mut self, fx: &mut Effects, error: ErrorCode) {
        self.awaiting_join_count = 0;
        for member in self.members.values_mut() {
            if let Some(waiter) = member.awaiting_join.take() {
                complete_join(fx, waiter, join_error(&member.id, error));
            }
            if let Some(waiter) = member.awaiting_sync.take() {
                complete_sync_error(fx, waiter, error);
            }
        }
    }

    /// Ends a group that becomes a consumer group. Its waiting members join that one.
    pub(crate) fn dissolve(mut self, env: &mut Env<'_>) {
        self.fail_waiters(env.fx, ErrorCode::RebalanceInProgress);
        for id in self.members.keys().chain(&self.pending_members) {
            env.timers.cancel(&self.session_timer(id));
        }
        self.cancel_timers(env);
    }

    /// Restores the previous state of a static member. Its id must be that of a current member.
    pub(crate) fn restore(&mut self, before: Member) {
        if let Some(member) = self.members.get_mut(&before.id) {
            *member = before;
        }
    }

    // --- responses and timers ---------------------------------------------------------------------------------

    /// The member list in the leader's `JoinGroup` response.
    pub(crate) fn members_for_leader(&self) -> Vec<JoinGroupResponseMember> {
        let protocol_name = self.protocol_name.as_deref().unwrap_or_default();
        let member = |member: &Member| JoinGroupResponseMember {
            member_id: member.id.to_string(),
            group_instance_id: member.instance_id.as_deref().map(str::to_owned),
            metadata: member.metadata(protocol_name),
        };
        self.members().map(member).collect()
    }

    /// The `JoinGroup` response for a member of the current generation. The leader also gets the member list.
    pub(crate) fn join_response(&self, member_id: &str) -> JoinGroupResponse {
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.as_deref().unwrap_or_default().to_owned(),
            member_id: member_id.to_owned(),
            members: if self.is_leader(member_id) { self.members_for_leader() } else { Vec::new() },
            ..Default::default()
        }
    }

    /// Every member's current assignment.
    pub(crate) fn assignments(&self) -> BTreeMap<Arc<str>, Bytes> {
        self.members().map(|member| (Arc::clone(&member.id), member.assignment.clone())).collect()
    }

    pub(crate) fn session_timer(&self, member_id: &str) -> Timer {
        Timer::Session { group: Arc::clone(&self.id), member: member_id.into() }
    }

    /// Cancels the group's own timers. A member's timer is cancelled when the member is removed.
    pub(crate) fn cancel_timers(&self, env: &mut Env<'_>) {
        env.timers.cancel(&self.join_timer());
        env.timers.cancel(&self.sync_timer());
        env.timers.cancel(&Timer::EmptyMetadata { group: Arc::clone(&self.id) });
        env.timers.cancel(&self.departures_timer());
    }

    fn join_timer(&self) -> Timer {
        Timer::Join { group: Arc::clone(&self.id) }
    }

    fn sync_timer(&self) -> Timer {
        Timer::Sync { group: Arc::clone(&self.id) }
    }

    /// Records a request from a member, and restarts its session timer.
    pub(crate) fn refresh_session(&mut self, env: &mut Env<'_>, member_id: &str) {
        let Some(member) = self.members.get_mut(member_id) else { return };
        member.has_contacted = true;
        self.start_session(env, member_id);
    }

    /// Starts a member's session timer.
    pub(crate) fn start_session(&self, env: &mut Env<'_>, member_id: &str) {
        let Some(member) = self.members.get(member_id) else { return };
        let timeout_ms = u64::try_from(member.session_timeout_ms).unwrap_or(0);
        env.timers.schedule(self.session_timer(member_id), env.now.monotonic.plus_ms(timeout_ms));
    }

    /// Cancels the sync timer if all members have synced.
    pub(crate) fn cancel_sync_timer_if_done(&self, env: &mut Env<'_>) {
        if self.has_all_synced() {
            env.timers.cancel(&self.sync_timer());
        }
    }

    fn transition(&mut self, env: &Env<'_>, to: State) {
        let legal = match to {
            State::PreparingRebalance => self.state != State::PreparingRebalance,
            State::CompletingRebalance | State::Empty => self.state == State::PreparingRebalance,
            State::Stable => self.state == State::CompletingRebalance,
        };
        assert!(legal, "group {}: invalid transition from {} to {to}", self.id, self.state);
        if matches!(to, State::Stable | State::Empty) {
            self.clear_departures();
        }
        self.previous_state = self.state;
        self.state = to;
        self.state_timestamp = Some(env.now.wall);
        self.state_since = env.now.monotonic;
    }

    /// Records the load time as the start of the state, because the stored timestamp comes from another machine's
    /// clock.
    pub(crate) fn record_load(&mut self, now: MonotonicMs) {
        self.state_since = now;
    }
}

/// Adapts a `JoinGroup` response to its version: a missing protocol name is null from version 7, and empty before
/// (KIP-559).
pub(crate) fn versioned_join_response(waiter: Waiter, mut response: JoinGroupResponse) -> Response {
    let name = response.protocol_name.take().filter(|name| !name.is_empty());
    response.protocol_name = if waiter.api_version < 7 { Some(name.unwrap_or_default()) } else { name };
    Response::JoinGroup(response)
}

/// Responds to a `JoinGroup`.
pub(crate) fn complete_join(fx: &mut Effects, waiter: Waiter, response: JoinGroupResponse) {
    fx.complete(waiter, versioned_join_response(waiter, response));
}

/// Responds to a `SyncGroup` with an error.
pub(crate) fn complete_sync_error(fx: &mut Effects, waiter: Waiter, error: ErrorCode) {
    let response = SyncGroupResponse { error_code: error.code(), ..Default::default() };
    fx.complete(waiter, Response::SyncGroup(response));
}
