//! The membership of share groups (KIP-932).
//!
//! Several members may consume one partition, so nothing is revoked: a member gets its target in its next heartbeat.
//! A partition is assigned only after a share coordinator has initialized its state (`state_changes`). The records in
//! flight belong to the partition's leader, and are not known here.

mod membership;
pub(crate) mod records;
pub(crate) mod state_changes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::OffsetCommitRequest;
use chronik_types::{ErrorCode, Limit, MonotonicMs, TimestampMs, TopicId, Usage};

use crate::group::assignor::Assignment;
use crate::group::classic::{ACTIVE_GROUP_BYTES, member_bytes};
use crate::group::consumer::member::NAME_BYTES;
use crate::group::env::Env;
use crate::group::limits::GroupLimits;
use crate::group::modern::counts::Counts;
use crate::group::modern::key::Key;
use crate::group::modern::{FIRST_EPOCH, GroupType, ModernGroup, Unwritten};
use crate::group::records::ReplayError;
use crate::group::topics::Topics;

use state_changes::StatePartitions;

/// The memory of one partition in the group, and of its state at a share coordinator, in bytes.
const PARTITION_BYTES: usize = 400;

/// A member. Each of its three parts is one record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    pub(crate) metadata: Metadata,
    target: Assignment,
    pub(crate) current: Current,
}

/// What a member has declared about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) rack_id: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) topics: Arc<BTreeSet<Arc<str>>>,
}

impl Metadata {
    /// An upper bound on the size of its strings in a record.
    fn record_bytes(&self) -> usize {
        let strings = self.rack_id.as_deref().into_iter().chain([self.client_id.as_str()]);
        strings.chain(self.topics.iter().map(|name| &**name)).map(|text| text.len() + 3).sum()
    }

    fn memory_bytes(&self, member_id: &str) -> u64 {
        member_bytes(member_id) + (self.record_bytes() + NAME_BYTES * self.topics.len()) as u64
    }
}

/// The assignment that a member has received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Current {
    pub(crate) epoch: i32,
    previous_epoch: i32,
    pub(crate) assigned: Assignment,
}

/// One share group.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShareGroup {
    id: Arc<str>,
    pub(crate) epoch: i32,
    /// The hash of the subscribed topics in this epoch.
    metadata_hash: i64,
    /// The group epoch for which the targets were computed.
    pub(crate) assignment_epoch: i32,
    assignment_timestamp: i64,
    pub(crate) members: BTreeMap<Arc<str>, Member>,
    pub(crate) partitions: StatePartitions,

    // Indexes of the members.
    named_topics: Counts<Arc<str>>,
    metadata_bytes: u64,

    // State that is not stored.
    /// The id and partition count of each subscribed topic that exists.
    topics: BTreeMap<Arc<str>, (TopicId, i32)>,
    /// The catalog version of `topics`, or `None` if they must be looked up again.
    topics_version: Option<u64>,
    /// When this coordinator last computed the targets.
    assigned_at: Option<MonotonicMs>,
    unwritten: Unwritten,
    count_usage: Usage,
    bytes_usage: Usage,
}

impl ShareGroup {
    pub(crate) fn new(id: Arc<str>) -> Self {
        Self { id, epoch: FIRST_EPOCH, assignment_epoch: FIRST_EPOCH, ..Self::default() }
    }

    /// Whether a share coordinator may have state for the group.
    pub(crate) fn has_state(&self) -> bool {
        !self.partitions.is_empty()
    }

    /// Returns a member, which is added without metadata unless it exists.
    fn ensure_member(&mut self, id: &Arc<str>) -> &mut Member {
        if !self.members.contains_key(id) {
            self.metadata_bytes += Metadata::default().memory_bytes(id);
            self.unwritten.keys.extend(Key::of_member(id));
        }
        self.members.entry(Arc::clone(id)).or_default()
    }

    fn set_metadata(&mut self, id: &Arc<str>, metadata: Metadata) {
        let (topics, bytes) = (Arc::clone(&metadata.topics), metadata.memory_bytes(id));
        let before = std::mem::replace(&mut self.ensure_member(id).metadata, metadata);
        self.metadata_bytes = self.metadata_bytes + bytes - before.memory_bytes(id);
        if before.topics != topics {
            self.named_topics.change(true, topics.iter());
            self.named_topics.change(false, before.topics.iter());
            self.topics_version = None;
        }
        self.unwritten.keys.insert(Key::Member(Arc::clone(id)));
    }

    fn take_member(&mut self, id: &Arc<str>) -> Option<Member> {
        let member = self.members.remove(id)?;
        self.metadata_bytes -= member.metadata.memory_bytes(id);
        self.named_topics.change(false, member.metadata.topics.iter());
        self.topics_version = None;
        self.unwritten.keys.extend(Key::of_member(id));
        Some(member)
    }
}

impl ModernGroup for ShareGroup {
    fn group_type(&self) -> GroupType {
        GroupType::Share
    }

    fn id(&self) -> &Arc<str> {
        &self.id
    }

    fn member_count(&self) -> usize {
        self.members.len()
    }

    fn state_name(&self) -> &'static str {
        if self.is_empty() { "Empty" } else { "Stable" }
    }

    /// Members consume without their coordinator, and fetch no offsets from it.
    fn is_quiescent(&self, _now: MonotonicMs) -> bool {
        self.partitions.is_idle()
    }

    fn start(&mut self, env: &mut Env<'_>) {
        for id in self.members.keys() {
            self.start_session(env, id);
        }
        self.update_usage(&env.config.limits);
    }

    fn update_usage(&mut self, limits: &GroupLimits) {
        let base = if self.is_empty() { 0 } else { ACTIVE_GROUP_BYTES };
        let other = base + NAME_BYTES * self.topics.len() + PARTITION_BYTES * self.partitions.count();
        for (usage, limit, amount) in [
            (&mut self.count_usage, &limits.groups, Limit::count_of_id(&self.id)),
            (&mut self.bytes_usage, &limits.members, self.metadata_bytes + other as u64),
        ] {
            usage.attach(limit);
            usage.set(amount);
        }
    }

    fn is_subscribed_to(&self, topic: &str) -> bool {
        self.named_topics.0.contains_key(topic)
    }

    fn topics(&self) -> Vec<&str> {
        self.topics.keys().map(|name| &**name).collect()
    }

    fn assignment_timestamp(&self) -> Option<TimestampMs> {
        (self.assignment_epoch == self.epoch).then_some(TimestampMs(self.assignment_timestamp))
    }

    /// A share group has no committed offsets.
    fn check_commit(&self, _: &OffsetCommitRequest, _: Option<i16>, _: &dyn Topics) -> Result<(), ErrorCode> {
        Err(ErrorCode::GroupIdNotFound)
    }

    fn check_fetch(&self, _member_id: Option<&str>, _epoch: i32) -> Result<(), ErrorCode> {
        Ok(())
    }

    fn unwritten(&self) -> &Unwritten {
        &self.unwritten
    }

    fn unwritten_mut(&mut self) -> &mut Unwritten {
        &mut self.unwritten
    }

    fn keys(&self) -> BTreeSet<Key> {
        self.members
            .keys()
            .flat_map(Key::of_member)
            .chain([Key::TargetEpoch, Key::Topics, Key::Epoch])
            .collect()
    }

    fn value_of(&self, key: &Key) -> Option<Bytes> {
        self.encode_value(key)
    }

    fn replay_value(&mut self, key: &Key, value: &Bytes) -> Result<(), ReplayError> {
        self.apply_value(key, value)
    }

    fn replay_tombstone(&mut self, key: &Key) {
        self.apply_tombstone(key);
    }
}
