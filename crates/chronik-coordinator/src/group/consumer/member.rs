//! One member of a consumer group. Each of its three parts is one record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_types::TopicId;

use crate::group::assignor::Assignment;
use crate::group::classic::{Protocol, member_bytes, protocols_bytes};

/// The member epoch with which a member joins.
pub(crate) const JOIN_EPOCH: i32 = 0;
/// The member epoch with which a member leaves.
pub(crate) const LEAVE_EPOCH: i32 = -1;
/// The member epoch with which a static member leaves, keeping its partitions until its session expires.
pub(crate) const STATIC_LEAVE_EPOCH: i32 = -2;

/// The memory of a topic name in a set, excluding the name, in bytes.
pub(crate) const NAME_BYTES: usize = 64;

/// A partition of a topic.
pub(crate) type Partition = (TopicId, i32);
/// Partitions, each with the epoch in which the member received it (KIP-1251).
pub(super) type Held = BTreeMap<Partition, i32>;

/// A member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    pub(crate) metadata: Metadata,
    /// The partitions that the assignor wants it to have.
    pub(crate) target: Assignment,
    pub(crate) current: Current,
}

/// What a member has declared about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) instance_id: Option<Arc<str>>,
    pub(crate) rack_id: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) topics: Arc<BTreeSet<Arc<str>>>,
    pub(crate) regex: Option<Arc<str>>,
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) assignor: Option<Arc<str>>,
    /// Set if the member uses `JoinGroup` and `SyncGroup`.
    pub(crate) classic: Option<ClassicMetadata>,
}

/// The additional metadata of a member that uses the classic protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClassicMetadata {
    pub(crate) session_timeout_ms: i32,
    pub(crate) protocols: Vec<Protocol>,
}

impl Metadata {
    /// An upper bound on the size of its strings and bytes in a record.
    pub(super) fn record_bytes(&self) -> usize {
        let strings = [self.instance_id.as_deref(), self.rack_id.as_deref(), self.regex.as_deref()];
        let strings = strings.into_iter().flatten().chain([self.client_id.as_str()]);
        let protocols = self.classic.as_ref().map_or(0, |classic| protocols_bytes(&classic.protocols));
        let names: usize = strings.chain(self.topics.iter().map(|name| &**name)).map(|it| it.len() + 3).sum();
        names.saturating_add(usize::try_from(protocols).unwrap_or(usize::MAX))
    }

    /// The memory of a member without its partitions, in bytes.
    pub(super) fn memory_bytes(&self, member_id: &str) -> u64 {
        member_bytes(member_id) + (self.record_bytes() + NAME_BYTES * self.topics.len()) as u64
    }
}

/// A member's progress towards its target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Current {
    pub(crate) epoch: i32,
    pub(crate) previous_epoch: i32,
    pub(crate) state: MemberState,
    /// The partitions that it may consume.
    pub(crate) assigned: Held,
    /// The partitions that it must give up. No other member gets them until it confirms that.
    pub(crate) revoking: Held,
}

impl Current {
    /// The partitions that no other member may get.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = Partition> {
        self.assigned.keys().chain(self.revoking.keys()).copied()
    }
}

/// What a member waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum MemberState {
    /// It has the target of its epoch.
    #[default]
    Stable,
    /// It must confirm a revocation.
    Unrevoked,
    /// Other members still hold partitions of its target.
    Unreleased,
    /// A state that a later version has written.
    Unknown,
}

/// Groups partitions by topic.
pub(crate) fn by_topic(partitions: impl IntoIterator<Item = Partition>) -> Assignment {
    let mut assignment = Assignment::new();
    for (topic_id, index) in partitions {
        assignment.entry(topic_id).or_default().insert(index);
    }
    assignment
}

/// The partitions of an assignment, in order.
pub(crate) fn partitions_of(assignment: &Assignment) -> impl Iterator<Item = Partition> {
    assignment.iter().flat_map(|(topic_id, indexes)| indexes.iter().map(|index| (*topic_id, *index)))
}
