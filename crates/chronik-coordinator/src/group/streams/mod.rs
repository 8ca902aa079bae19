//! Streams groups (KIP-1071), in which the coordinator assigns the tasks of a Kafka Streams application.
//!
//! The first member supplies the `topology`. With the cluster's topics, it determines the tasks and the internal topics
//! (`layout`). From there on the group works like a consumer group: a change raises the group epoch, the assignor
//! computes a `target`, and each member moves towards it in its heartbeats (`reconcile`).
//!
//! This module holds the state and its indexes. Every change goes through a setter here, which also marks the changed
//! record for the next write (ADR 48).

mod commits;
pub(crate) mod config;
mod heartbeat;
pub(crate) mod internal_topics;
pub(crate) mod layout;
pub(crate) mod member;
mod modern;
mod reconcile;
mod records;
pub(crate) mod response;
mod sessions;
mod target;
pub(crate) mod topology;

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::{ErrorCode, MonotonicMs, Usage};

use crate::group::modern::counts::Counts;
use crate::group::modern::key::Key;
use crate::group::modern::{FIRST_EPOCH, Rejection, Unwritten};

use internal_topics::Creation;
use layout::Layout;
use member::{Current, Member, MemberState, Metadata, Role, Task, TaskOffsets, Tasks};
use topology::Topology;

/// The validated topology epoch of a group whose topics are missing or wrongly partitioned.
const NOT_VALIDATED: i32 = -1;

/// One streams group.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamsGroup {
    id: Arc<str>,
    pub(crate) epoch: i32,
    /// The hash of the topology's topics in this epoch.
    metadata_hash: i64,
    /// The topology's epoch if its topics were ready in this group epoch, or else [`NOT_VALIDATED`].
    validated_topology_epoch: i32,
    /// The configs that affect the assignment, as of this epoch.
    assignment_configs: BTreeMap<String, String>,
    /// The group epoch for which the targets were computed.
    pub(crate) assignment_epoch: i32,
    assignment_timestamp: i64,
    /// `None` only if the log lacks its record.
    pub(crate) topology: Option<Topology>,
    members: BTreeMap<Arc<str>, Member>,

    // Indexes of the members.
    static_members: BTreeMap<Arc<str>, Arc<str>>,
    /// The members that have each task as an active task, or are revoking it.
    active_holders: Counts<Task>,
    /// How often each process has each task, in any role.
    process_holders: Counts<(Arc<str>, Task)>,
    endpoint_count: usize,
    member_bytes: u64,

    // State that is not stored.
    pub(crate) layout: Layout,
    creation: Creation,
    /// Changes with the partitions of any endpoint.
    endpoint_epoch: i32,
    /// The first member that has requested a shutdown of the application.
    shutdown_requester: Option<Arc<str>>,
    /// The end of the initial rebalance delay.
    delayed_until: MonotonicMs,
    /// When the epoch was last raised, the targets computed, a member's tasks changed, or the group loaded.
    rebalanced_at: MonotonicMs,
    /// When this coordinator last computed the targets.
    assigned_at: Option<MonotonicMs>,
    unwritten: Unwritten,
    count_usage: Usage,
    bytes_usage: Usage,
}

impl StreamsGroup {
    pub(crate) fn new(id: Arc<str>) -> Self {
        Self {
            id,
            epoch: FIRST_EPOCH,
            assignment_epoch: FIRST_EPOCH,
            validated_topology_epoch: NOT_VALIDATED,
            ..Self::default()
        }
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = (&Arc<str>, &Member)> {
        self.members.iter()
    }

    /// Whether every member has its target for the group epoch.
    fn is_settled(&self) -> bool {
        let mut currents = self.members.values().map(|member| &member.current);
        currents.all(|current| current.state == MemberState::Stable && current.epoch == self.epoch)
    }

    /// Finds the member that a request names. With an instance id, the member must hold that id.
    fn find(&self, member_id: &str, instance_id: Option<&str>) -> Result<(&Arc<str>, &Member), Rejection> {
        let unknown = || {
            let message = format!("Member {member_id} is not a member of group {}.", self.id);
            Rejection::new(ErrorCode::UnknownMemberId, message)
        };
        if let Some(instance_id) = instance_id {
            let holder = self.static_members.get(instance_id).ok_or_else(unknown)?;
            if **holder != *member_id {
                let message = format!("Member {holder} has taken over the instance id {instance_id}.");
                return Err(Rejection::new(ErrorCode::FencedInstanceId, message));
            }
        }
        self.members.get_key_value(member_id).ok_or_else(unknown)
    }

    /// How often a process has a task, in any role.
    fn count_in_process(&self, process_id: &Arc<str>, task: &Task) -> usize {
        self.process_holders.0.get(&(Arc::clone(process_id), task.clone())).copied().unwrap_or(0)
    }

    // --- changes ----------------------------------------------------------------------------------------------

    fn set_metadata(&mut self, id: &Arc<str>, metadata: Metadata) {
        self.change_member(id, |member| member.metadata = metadata);
        self.unwritten.keys.insert(Key::Member(Arc::clone(id)));
    }

    fn set_target(&mut self, id: &Arc<str>, target: Tasks) {
        if let Some(member) = self.members.get_mut(id).filter(|member| member.target != target) {
            member.target = target;
            self.unwritten.keys.insert(Key::Target(Arc::clone(id)));
        }
    }

    fn set_current(&mut self, id: &Arc<str>, current: Current) {
        if self.members.get(id).is_some_and(|member| member.current != current) {
            self.change_member(id, |member| member.current = current);
            self.unwritten.keys.insert(Key::Current(Arc::clone(id)));
        }
    }

    fn set_task_offsets(&mut self, id: &Arc<str>, offsets: TaskOffsets) {
        if let Some(member) = self.members.get_mut(id) {
            self.member_bytes = self.member_bytes + offsets.memory_bytes() - member.offsets.memory_bytes();
            member.offsets = offsets;
        }
    }

    /// Adds a member without metadata, unless it exists.
    fn ensure_member(&mut self, id: &Arc<str>) {
        if !self.members.contains_key(id) {
            self.insert_member(id, Member::default());
        }
    }

    /// Adds a member with all its parts, under an unused id.
    fn insert_member(&mut self, id: &Arc<str>, member: Member) {
        self.index(id, &member, true);
        self.members.insert(Arc::clone(id), member);
        self.unwritten.keys.extend(Key::of_member(id));
    }

    /// Removes a member, which frees its tasks.
    fn take_member(&mut self, id: &Arc<str>) -> Option<Member> {
        let member = self.members.remove(id)?;
        self.index(id, &member, false);
        self.unwritten.keys.extend(Key::of_member(id));
        if member.metadata.endpoint.is_some() {
            self.raise_endpoint_epoch();
        }
        Some(member)
    }

    fn change_member(&mut self, id: &Arc<str>, change: impl FnOnce(&mut Member)) {
        let Some((id, mut member)) = self.members.remove_entry(id) else { return };
        self.index(&id, &member, false);
        change(&mut member);
        self.index(&id, &member, true);
        self.members.insert(id, member);
    }

    /// Adds a member to all indexes, or removes it.
    fn index(&mut self, id: &Arc<str>, member: &Member, is_added: bool) {
        let metadata = &member.metadata;
        for (task, held) in member.current.assigned.iter().chain(&member.current.revoking) {
            self.active_holders.change(is_added, (held.role == Role::Active).then_some(task));
            self.process_holders.change(is_added, [&(Arc::clone(&metadata.process_id), task.clone())]);
        }
        let endpoint_count = usize::from(metadata.endpoint.is_some());
        let bytes = metadata.memory_bytes(id) + member.offsets.memory_bytes();
        if is_added {
            self.endpoint_count += endpoint_count;
            self.member_bytes += bytes;
            self.static_members
                .extend(metadata.instance_id.clone().map(|instance| (instance, Arc::clone(id))));
        } else {
            self.endpoint_count -= endpoint_count;
            self.member_bytes -= bytes;
            if let Some(instance_id) = &metadata.instance_id
                && self.static_members.get(instance_id) == Some(id)
            {
                self.static_members.remove(instance_id);
            }
        }
    }

    /// Members only compare this epoch for equality, so it may wrap.
    fn raise_endpoint_epoch(&mut self) {
        self.endpoint_epoch = self.endpoint_epoch.checked_add(1).unwrap_or(1);
    }
}
