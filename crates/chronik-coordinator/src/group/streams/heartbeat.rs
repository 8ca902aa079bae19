//! Applies a valid `StreamsGroupHeartbeat` with which a member joins or continues.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_protocol::messages::streams_group_heartbeat_request_v1::TaskOffset;
use chronik_protocol::messages::{StreamsGroupHeartbeatRequestV1, StreamsGroupHeartbeatResponseV1};
use chronik_types::log_event::RebalanceCause;
use chronik_types::{ErrorCode, Now};

use super::StreamsGroup;
use super::config::Settings;
use super::layout::Layout;
use super::member::{Member, MemberState, Metadata, Role, Task, TaskOffsets, Tasks, from_lists};
use super::modern::TASK_BYTES;
use super::topology::Topology;
use crate::group::consumer::member::{JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Effects, Env};
use crate::group::modern::epochs::precedes;
use crate::group::modern::key::Key;
use crate::group::modern::{GroupType, ModernGroup as _, RECORD_BYTES_MAX, Rejection, admit_bytes};
use crate::group::rebalance::Trigger;
use crate::runtime::{RequestContext, WriteId};

/// A response, and the write that it waits for.
pub(super) type Outcome = Result<(StreamsGroupHeartbeatResponseV1, Option<WriteId>), Rejection>;

impl GroupCoordinator {
    /// Applies a heartbeat with an epoch of 0 or more.
    pub(crate) fn continue_streams_membership(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &StreamsGroupHeartbeatRequestV1,
        fx: &mut Effects,
    ) -> Outcome {
        let group_id = request.group_id.as_str();
        let topology = request.topology.as_ref().map(Topology::of_request).transpose()?;
        let heartbeat = Heartbeat::new(context, request, Settings::of(&self.config, group_id));
        let existing = self.modern.streams.get(group_id);
        if heartbeat.is_join()
            && existing.is_none_or(|it| !it.members.contains_key(request.member_id.as_str()))
        {
            self.check_adding_keys(group_id)?;
        }
        let is_new = heartbeat.is_join() && existing.is_none();
        let mut created = is_new.then(|| self.new_streams_group(now, group_id)).transpose()?;
        let Some(group) = created.as_mut().or(self.modern.streams.get_mut(group_id)) else {
            return Err(self.not_found(GroupType::Streams, group_id));
        };
        let mut env = env!(self, now, *fx);
        let response = group.heartbeat(&mut env, &heartbeat, topology)?;
        let id = Arc::clone(&group.id);
        // The group replaces a classic one only if the member is accepted.
        if let Some(mut group) = created {
            if let Some(classic) = self.groups.remove(&id) {
                classic.dissolve(&mut env);
                group.unwritten.keys.insert(Key::Classic);
            }
            self.modern.streams.insert(Arc::clone(&id), group);
        }
        Ok((response, self.write_changes(now, &id, fx)))
    }

    /// Builds the group for a first member, if the id is unused or that of an empty classic group.
    fn new_streams_group(&self, now: Now, id: &str) -> Result<StreamsGroup, Rejection> {
        match self.groups.get(id) {
            Some(classic) if classic.member_count() == 0 => {}
            _ if self.has_group(id) => return Err(self.not_found(GroupType::Streams, id)),
            _ => self.admit_group(now, id)?,
        }
        let mut group = StreamsGroup::new(id.into());
        group.unwritten.keys.extend([Key::Epoch, Key::TargetEpoch]);
        Ok(group)
    }
}

/// A request with what is derived from it.
pub(super) struct Heartbeat<'a> {
    pub(super) context: &'a RequestContext,
    pub(super) request: &'a StreamsGroupHeartbeatRequestV1,
    pub(super) settings: Settings,
    /// The tasks that the member lists, unless they are unchanged.
    owned: Option<Tasks>,
}

impl<'a> Heartbeat<'a> {
    fn new(
        context: &'a RequestContext,
        request: &'a StreamsGroupHeartbeatRequestV1,
        settings: Settings,
    ) -> Self {
        let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
        let owned = request.active_tasks.is_some().then(|| {
            let lists = lists.map(|list| list.as_deref().unwrap_or_default());
            from_lists(lists, |entry| (&entry.subtopology_id, &entry.partitions))
        });
        Self { context, request, settings, owned }
    }

    pub(super) fn is_join(&self) -> bool {
        self.request.member_epoch == JOIN_EPOCH
    }

    /// The member's metadata after this request. A null field is unchanged, except for the endpoint in a join.
    fn metadata(&self, before: Metadata) -> Metadata {
        let request = self.request;
        let tags =
            request.client_tags.as_ref().map(|tags| tags.iter().map(|it| (it.key.clone(), it.value.clone())));
        let endpoint = request.user_endpoint.as_ref().map(|endpoint| (endpoint.host.clone(), endpoint.port));
        Metadata {
            instance_id: request.instance_id.as_deref().map(Arc::from).or(before.instance_id),
            rack_id: request.rack_id.clone().or(before.rack_id),
            client_id: self.context.client_id.clone(),
            client_host: self.context.client_host.clone(),
            rebalance_timeout_ms: match request.rebalance_timeout_ms {
                -1 => before.rebalance_timeout_ms,
                timeout_ms => timeout_ms,
            },
            topology_epoch: request.topology.as_ref().map_or(before.topology_epoch, |it| it.epoch),
            process_id: request.process_id.as_deref().map_or(before.process_id, Arc::from),
            endpoint: endpoint.or(before.endpoint.filter(|_| !self.is_join())),
            tags: tags.map_or(before.tags, |tags| Arc::new(tags.collect())),
        }
    }

    /// The member's task offsets after this request. A null list is unchanged.
    fn task_offsets(&self, before: TaskOffsets) -> TaskOffsets {
        let read = |list: &Vec<TaskOffset>| -> Arc<BTreeMap<Task, i64>> {
            let entry = |it: &TaskOffset| ((it.subtopology_id.as_str().into(), it.partition), it.offset);
            Arc::new(list.iter().map(entry).collect())
        };
        TaskOffsets {
            positions: self.request.task_offsets.as_ref().map_or(before.positions, read),
            ends: self.request.task_end_offsets.as_ref().map_or(before.ends, read),
        }
    }
}

impl StreamsGroup {
    /// Changes no record if it fails.
    fn heartbeat(
        &mut self,
        env: &mut Env<'_>,
        heartbeat: &Heartbeat<'_>,
        topology: Option<Topology>,
    ) -> Result<StreamsGroupHeartbeatResponseV1, Rejection> {
        let (request, settings) = (heartbeat.request, &heartbeat.settings);
        self.refresh_layout(&env.config.catalog);
        let known = self.identify(heartbeat)?;
        let first_topology = self.check_topology(env, topology)?;
        let before = known.map(|(_, member)| member);
        self.check_owned(heartbeat, before)?;
        let metadata = heartbeat.metadata(before.map_or_default(|it| it.metadata.clone()));
        let offsets = heartbeat.task_offsets(before.map_or_default(|it| it.offsets.clone()));
        self.admit(env, heartbeat, known, (&metadata, &offsets), first_topology.as_ref())?;

        let known = known.map(|(id, _)| Arc::clone(id));
        let same_id = known.clone().filter(|id| **id == *request.member_id);
        let id = same_id.unwrap_or_else(|| request.member_id.as_str().into());
        if let Some((topology, layout)) = first_topology {
            (self.topology, self.layout) = (Some(topology), layout);
            self.unwritten.keys.insert(Key::Topics);
        }
        if self.is_empty() {
            self.delayed_until = env.now.monotonic.plus_ms(settings.initial_rebalance_delay_ms);
        }
        let trigger = self.update_member(env, heartbeat, known.as_ref(), &id, metadata);
        self.set_task_offsets(&id, offsets);
        self.update_epoch(env, settings, trigger);
        self.update_targets(env, settings);
        let has_assignment = self.step(env, heartbeat, &id);
        self.start_session(env, &settings.timing, &id);
        if request.shutdown_application {
            self.request_shutdown(&id);
        }
        self.update_usage(&env.config.limits);
        Ok(self.response(env, heartbeat, self.find(&id, None)?, has_assignment))
    }

    /// Reconciles the member, unless it has missed a response. Returns whether to send its assignment.
    fn step(&mut self, env: &mut Env<'_>, heartbeat: &Heartbeat<'_>, id: &Arc<str>) -> bool {
        let Some(member) = self.members.get(id) else { return false };
        let (owned, has_endpoint) = (heartbeat.owned.as_ref(), member.metadata.endpoint.is_some());
        // A member lists its tasks after any failed heartbeat. If they differ from its assignment, it may still be
        // applying that. If they still differ in its next heartbeat, the assignment is sent again.
        let is_in_sync = owned.map_or(member.knows_assignment, |owned| {
            owned.iter().map(|(task, role)| (task, *role)).eq(member.current.roles())
        });
        let is_repeated = !is_in_sync && !member.knows_assignment;
        // Another step could take it two epochs ahead, or wait for it to revoke a task that it never received.
        let is_behind = !heartbeat.is_join()
            && (heartbeat.request.member_epoch != member.current.epoch || is_repeated && owned.is_none());
        let is_changed = !is_behind && self.reconcile(env, id, owned);
        if is_changed && has_endpoint {
            self.raise_endpoint_epoch();
        }
        let has_assignment = is_changed || is_behind || is_repeated || heartbeat.is_join();
        if let Some(member) = self.members.get_mut(id) {
            member.knows_assignment = is_in_sync || has_assignment;
            member.connection = heartbeat.context.connection;
        }
        has_assignment
    }

    /// Returns the member that the request continues or replaces, or `None` for a new member.
    fn identify(&self, heartbeat: &Heartbeat<'_>) -> Result<Option<(&Arc<str>, &Member)>, Rejection> {
        let Heartbeat { request, context, owned, .. } = heartbeat;
        let (member_id, instance_id) = (request.member_id.as_str(), request.instance_id.as_deref());
        // The member has given up on this request, so its list of tasks is outdated and it will not see the response.
        if self.members.get(member_id).is_some_and(|member| context.connection < member.connection) {
            return Err(Rejection::new(
                ErrorCode::NotCoordinator,
                "The member has moved to a newer connection.",
            ));
        }
        if heartbeat.is_join() {
            return self.predecessor(member_id, instance_id);
        }
        let (id, member) = self.find(member_id, instance_id)?;
        let (epoch, current) = (request.member_epoch, &member.current);
        let is_held = |(task, role): (&Task, &Role)| {
            current.entries(task).any(|held| held.role == Role::Active || *role != Role::Active)
        };
        // Example: the response with epoch 8 was lost, and the member retries with 7.
        let is_retry = epoch == current.previous_epoch
            && precedes(epoch, current.epoch)
            && owned.iter().flatten().all(is_held);
        let is_in_unknown_state =
            current.state == MemberState::Unknown && owned.as_ref().is_none_or(|it| !it.is_empty());
        if epoch != current.epoch && !is_retry || is_in_unknown_state {
            let message = format!(
                "The member sent epoch {epoch}, but is at epoch {}. It must give up its tasks and rejoin.",
                current.epoch
            );
            return Err(Rejection::new(ErrorCode::FencedMemberEpoch, message));
        }
        Ok(Some((id, member)))
    }

    /// The member whose place a joining member takes: the holder of its instance id, or itself.
    fn predecessor(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<Option<(&Arc<str>, &Member)>, Rejection> {
        let Some(holder) = instance_id.and_then(|instance_id| self.static_members.get(instance_id)) else {
            return Ok(self.members.get_key_value(member_id));
        };
        if self.members.contains_key(member_id) {
            return self.find(member_id, instance_id).map(Some);
        }
        let (holder, member) = self.find(holder, None)?;
        if member.current.epoch == STATIC_LEAVE_EPOCH {
            return Ok(Some((holder, member)));
        }
        let message = format!(
            "Member {holder} still holds the instance id {}. Give each instance its own group.instance.id, or wait \
             until that member's session has expired.",
            instance_id.unwrap_or_default()
        );
        Err(Rejection::new(ErrorCode::UnreleasedInstanceId, message))
    }

    /// Compares a joining member's topology with the group's. Returns it with its layout if the group has none.
    fn check_topology(
        &self,
        env: &Env<'_>,
        sent: Option<Topology>,
    ) -> Result<Option<(Topology, Layout)>, Rejection> {
        match (&self.topology, sent) {
            (None, Some(sent)) => {
                let mut layout = Layout::default();
                layout.refresh(&sent, &env.config.catalog);
                Ok(Some((sent, layout)))
            }
            (None, None) => {
                let message = "The group has no topology. The member must rejoin with its own.";
                Err(Rejection::new(ErrorCode::FencedMemberEpoch, message))
            }
            (Some(own), Some(sent)) if own.record.epoch <= sent.record.epoch && own.record != sent.record => {
                let message = format!(
                    "The topology differs from that of group {}, and topology updates are not supported. Use a new \
                     application.id, or stop all members and delete the group, which also deletes its offsets.",
                    self.id
                );
                Err(Rejection::new(ErrorCode::InvalidRequest, message))
            }
            (Some(_), _) => Ok(None),
        }
    }

    /// Checks that the listed tasks exist. One that the member was given may have vanished with its topic.
    fn check_owned(&self, heartbeat: &Heartbeat<'_>, member: Option<&Member>) -> Result<(), Rejection> {
        let is_valid = |task: &Task| {
            self.layout.tasks.get(&task.0).is_some_and(|set| (0..set.count).contains(&task.1))
                || member.is_some_and(|member| member.current.entries(task).next().is_some())
        };
        let mut owned = heartbeat.owned.iter().filter(|_| self.layout.is_ready()).flat_map(Tasks::keys);
        owned.find(|task| !is_valid(task)).map_or(Ok(()), |(subtopology, partition)| {
            let message =
                format!("The member lists the task {subtopology}_{partition}, which the topology lacks.");
            Err(Rejection::new(ErrorCode::InvalidRequest, message))
        })
    }

    /// Checks the limits for a member that is new, or that continues or replaces `known`.
    fn admit(
        &self,
        env: &Env<'_>,
        heartbeat: &Heartbeat<'_>,
        known: Option<(&Arc<str>, &Member)>,
        (metadata, offsets): (&Metadata, &TaskOffsets),
        first_topology: Option<&(Topology, Layout)>,
    ) -> Result<(), Rejection> {
        let (group, max_size) = (&self.id, env.config.group_streams_max_size);
        if known.is_none() && max_size <= self.members.len() {
            let message = format!(
                "Group {group} has reached its maximum of {max_size} members (group.streams.max.size)."
            );
            return Err(Rejection::new(ErrorCode::GroupMaxSizeReached, message));
        } else if RECORD_BYTES_MAX < metadata.record_bytes() {
            let message =
                format!("The member's metadata exceeds {RECORD_BYTES_MAX} bytes. Use shorter client tags.");
            return Err(Rejection::new(ErrorCode::PolicyViolation, message));
        }
        let before = known.map_or(0, |(id, it)| it.metadata.memory_bytes(id) + it.offsets.memory_bytes());
        let after = metadata.memory_bytes(&heartbeat.request.member_id) + offsets.memory_bytes();
        let (topology_bytes, layout) =
            first_topology.map_or((0, &self.layout), |(topology, layout)| (topology.memory_bytes(), layout));
        // The first member needs memory for all tasks.
        let task_count =
            if self.is_empty() { layout.task_count(heartbeat.settings.standby_replicas) } else { 0 };
        let group_bytes = task_count.saturating_mul(TASK_BYTES).saturating_add(topology_bytes);
        admit_bytes(env, group, after.saturating_sub(before).saturating_add(group_bytes as u64))
    }

    /// Adds or updates a member, which inherits the tasks of `known`. Returns the reason to rebalance, if any.
    fn update_member(
        &mut self,
        env: &mut Env<'_>,
        heartbeat: &Heartbeat<'_>,
        known: Option<&Arc<str>>,
        id: &Arc<str>,
        metadata: Metadata,
    ) -> Option<Trigger> {
        if let Some(old_id) = known.filter(|old_id| *old_id != id)
            && let Some(mut member) = self.remove_member(env, old_id)
        {
            tracing::info!(group = %self.id, old = %old_id, new = %id, "a static member rejoined with a new member id");
            (member.current.epoch, member.current.previous_epoch) = (JOIN_EPOCH, JOIN_EPOCH);
            self.insert_member(id, member);
        }
        self.ensure_member(id);
        let Member { metadata: before, current, .. } = self.members.get(id)?;
        let change = if known.is_none() {
            Some((RebalanceCause::Joined, "joined"))
        } else if *before == metadata {
            return None;
        } else {
            let is_relevant = metadata.instance_id.is_none() || before.differs_for_assignor(&metadata);
            is_relevant.then_some((RebalanceCause::Subscription, "changed its metadata"))
        };
        let has_moved = heartbeat.is_join() && before.process_id != metadata.process_id;
        let has_new_endpoint =
            before.endpoint != metadata.endpoint || has_moved && metadata.endpoint.is_some();
        if has_moved {
            // It runs nothing yet, and must not inherit a task that its new process already has.
            let mut current = current.clone();
            current.assigned.retain(|task, _| self.count_in_process(&metadata.process_id, task) == 0);
            current.state = MemberState::Unreleased;
            self.set_current(id, current);
        }
        if has_new_endpoint {
            self.raise_endpoint_epoch();
        }
        self.set_metadata(id, metadata);
        change.map(|(cause, change)| Trigger::new(cause, format!("member {id} {change}")))
    }
}
