//! Groups of the consumer protocol (KIP-848), in which the coordinator assigns the partitions.
//!
//! A change of members, subscriptions or topics raises the group epoch. The assignor then computes a target for that
//! epoch (`target`), and each member moves towards its own target in its heartbeats (`reconcile`), without stopping the
//! others.
//!
//! This module holds the state and its indexes. Every change goes through a setter here, which also marks the changed
//! record for the next write (ADR 48).
//!
//! `convert` changes a group's type, and `classic_members` serves the classic members of a consumer group.

mod classic_members;
mod commits;
mod convert;
pub(crate) mod embedded;
mod heartbeat;
pub(crate) mod member;
mod modern;
mod reconcile;
mod records;
pub(crate) mod regexes;
mod sessions;
mod target;

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::{ErrorCode, MonotonicMs, TopicId, Usage};

use crate::group::assignor::Assignment;
use crate::group::modern::counts::Counts;
use crate::group::modern::key::Key;
use crate::group::modern::{FIRST_EPOCH, Rejection, Unwritten};

use member::{Current, Member, MemberState, Metadata, Partition};
use regexes::Resolution;

/// One consumer group.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConsumerGroup {
    pub(crate) id: Arc<str>,
    pub(crate) epoch: i32,
    /// The hash of the subscribed topics in this epoch.
    metadata_hash: i64,
    /// The group epoch for which the targets were computed.
    pub(crate) assignment_epoch: i32,
    assignment_timestamp: i64,
    members: BTreeMap<Arc<str>, Member>,
    resolutions: BTreeMap<Arc<str>, Resolution>,

    // Indexes of the members.
    static_members: BTreeMap<Arc<str>, Arc<str>>,
    named_topics: Counts<Arc<str>>,
    regexes: Counts<Arc<str>>,
    assignors: Counts<Arc<str>>,
    /// A partition has more than one holder only if the log lacks the record of a revocation.
    holders: Counts<Partition>,
    classic_count: usize,
    metadata_bytes: u64,

    // State that is not stored.
    /// The id and partition count of each subscribed topic that exists.
    topics: BTreeMap<Arc<str>, (TopicId, i32)>,
    /// The catalog version of `topics`, or `None` if a subscription has changed since.
    topics_version: Option<u64>,
    /// When the epoch was last raised, a member's partitions changed, or the group loaded.
    rebalanced_at: MonotonicMs,
    /// When this coordinator last computed the targets.
    assigned_at: Option<MonotonicMs>,
    unwritten: Unwritten,
    count_usage: Usage,
    bytes_usage: Usage,
}

impl ConsumerGroup {
    pub(crate) fn new(id: Arc<str>) -> Self {
        Self { id, epoch: FIRST_EPOCH, assignment_epoch: FIRST_EPOCH, ..Self::default() }
    }

    pub(crate) fn members(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Member)> {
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

    // --- changes ----------------------------------------------------------------------------------------------

    /// Adds a member without metadata, unless it exists.
    fn ensure_member(&mut self, id: &Arc<str>) {
        if !self.members.contains_key(id) {
            self.members.insert(Arc::clone(id), Member::default());
            self.index_metadata(id, &Metadata::default(), true);
            self.unwritten.keys.extend(Key::of_member(id));
        }
    }

    /// Replaces a member's metadata.
    fn set_metadata(&mut self, id: &Arc<str>, metadata: Metadata) {
        let Some(mut member) = self.members.remove(id) else { return };
        let is_same_subscription =
            (&member.metadata.topics, &member.metadata.regex) == (&metadata.topics, &metadata.regex);
        let topics_version = self.topics_version.filter(|_| is_same_subscription);
        self.index_metadata(id, &member.metadata, false);
        self.index_metadata(id, &metadata, true);
        self.topics_version = topics_version;
        member.metadata = metadata;
        self.members.insert(Arc::clone(id), member);
        self.unwritten.keys.insert(Key::Member(Arc::clone(id)));
    }

    fn set_target(&mut self, id: &Arc<str>, target: Assignment) {
        if let Some(member) = self.members.get_mut(id).filter(|member| member.target != target) {
            member.target = target;
            self.unwritten.keys.insert(Key::Target(Arc::clone(id)));
        }
    }

    fn set_current(&mut self, id: &Arc<str>, current: Current) {
        if let Some(member) = self.members.get_mut(id).filter(|member| member.current != current) {
            self.holders.change(true, current.assigned.keys().chain(current.revoking.keys()));
            let before = std::mem::replace(&mut member.current, current);
            self.holders.change(false, before.assigned.keys().chain(before.revoking.keys()));
            self.unwritten.keys.insert(Key::Current(Arc::clone(id)));
        }
    }

    /// Adds a member with all its parts.
    fn insert_member(&mut self, id: &Arc<str>, Member { metadata, target, current }: Member) {
        self.ensure_member(id);
        self.set_metadata(id, metadata);
        self.set_target(id, target);
        self.set_current(id, current);
    }

    /// Removes a member, which frees its partitions.
    fn take_member(&mut self, id: &Arc<str>) -> Option<Member> {
        let member = self.members.remove(id)?;
        self.index_metadata(id, &member.metadata, false);
        self.holders.change(false, member.current.assigned.keys().chain(member.current.revoking.keys()));
        self.unwritten.keys.extend(Key::of_member(id));
        Some(member)
    }

    fn index_metadata(&mut self, id: &Arc<str>, metadata: &Metadata, is_added: bool) {
        self.named_topics.change(is_added, metadata.topics.iter());
        self.regexes.change(is_added, &metadata.regex);
        self.assignors.change(is_added, &metadata.assignor);
        self.topics_version = None;
        let (classic_count, bytes) = (usize::from(metadata.classic.is_some()), metadata.memory_bytes(id));
        if is_added {
            self.classic_count += classic_count;
            self.metadata_bytes += bytes;
            self.static_members
                .extend(metadata.instance_id.clone().map(|instance| (instance, Arc::clone(id))));
        } else {
            self.classic_count -= classic_count;
            self.metadata_bytes -= bytes;
            if let Some(instance_id) = &metadata.instance_id
                && self.static_members.get(instance_id) == Some(id)
            {
                self.static_members.remove(instance_id);
            }
        }
    }
}
