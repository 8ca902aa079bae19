//! What consumer groups, share groups and streams groups have in common.
//!
//! In these groups the coordinator computes the assignment, and members learn it from their heartbeats. Each group is
//! defined by its records: a request changes it in memory and marks the changed keys, which `writes` then stores.

pub(crate) mod counts;
pub(crate) mod epochs;
#[cfg(test)]
mod golden_tests;
pub(crate) mod key;
pub(crate) mod metadata_hash;
mod replay;
pub(crate) mod timing;
pub(crate) mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::OffsetCommitRequest;
use chronik_types::{ErrorCode, MonotonicMs, Now, TimestampMs};

use crate::group::consumer::ConsumerGroup;
use crate::group::coordinator::GroupCoordinator;
use crate::group::env::Env;
use crate::group::limits::GroupLimits;
use crate::group::records::ReplayError;
use crate::group::share::ShareGroup;
use crate::group::streams::StreamsGroup;
use crate::group::topics::Topics;
use crate::runtime::{Record, WriteId};

use key::{Key, TypedKey};

/// The epoch of a new group, so that no response to a join has the epoch 0.
pub(crate) const FIRST_EPOCH: i32 = 1;
/// The maximum size of the variable part of a record, such as one member's metadata, so that it fits in a batch.
pub(crate) const RECORD_BYTES_MAX: usize = 900_000;

/// The protocol of a group that is not a classic group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupType {
    /// KIP-848.
    Consumer,
    /// KIP-932.
    Share,
    /// KIP-1071.
    Streams,
}

impl GroupType {
    /// Kafka's name for the group type, and for its protocol type.
    pub fn name(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::Streams => "streams",
        }
    }
}

/// An error with its message for the client.
#[derive(Debug)]
pub(crate) struct Rejection(pub(crate) ErrorCode, pub(crate) Option<String>);

impl Rejection {
    pub(crate) fn new(error: ErrorCode, message: impl Into<String>) -> Self {
        Self(error, Some(message.into()))
    }
}

impl From<ErrorCode> for Rejection {
    fn from(error: ErrorCode) -> Self {
        Self(error, None)
    }
}

/// How a group in memory differs from its records in the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unwritten {
    /// The records that have changed since the last write.
    pub(crate) keys: BTreeSet<Key>,
    /// The uncommitted write that deletes the group, unless the group is used again first.
    pub(crate) tombstone_write: Option<WriteId>,
    /// When a member last timed out, and may still be running. The cause of a loaded group's last rebalance is unknown, so
    /// that counts too.
    pub(crate) timed_out_at: Option<TimestampMs>,
}

/// The operations that the coordinator applies to a group without knowing its type.
pub(crate) trait ModernGroup {
    fn group_type(&self) -> GroupType;
    fn id(&self) -> &Arc<str>;
    fn member_count(&self) -> usize;
    /// Kafka's name for the group's state.
    fn state_name(&self) -> &'static str;
    /// Whether no rebalance is in progress, and the members have had time to fetch their committed offsets.
    fn is_quiescent(&self, now: MonotonicMs) -> bool;
    /// Starts the timers of a group that was loaded or converted.
    fn start(&mut self, env: &mut Env<'_>);
    /// Updates the group's usage of the node's limits. Dropping the group releases it.
    fn update_usage(&mut self, limits: &GroupLimits);

    /// Whether offsets of `topic` are in use.
    fn is_subscribed_to(&self, topic: &str) -> bool;
    /// The topics that the group consumes.
    fn topics(&self) -> Vec<&str>;
    /// When the targets were computed, or the group became empty. `None` while a change waits for new targets.
    fn assignment_timestamp(&self) -> Option<TimestampMs>;
    /// Validates a committer. `api_version` is that of `OffsetCommit`, or `None` in a transaction.
    fn check_commit(
        &self,
        request: &OffsetCommitRequest,
        api_version: Option<i16>,
        topics: &dyn Topics,
    ) -> Result<(), ErrorCode>;
    /// Validates the sender of an `OffsetFetch`. Tools name no member.
    fn check_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode>;

    fn unwritten(&self) -> &Unwritten;
    fn unwritten_mut(&mut self) -> &mut Unwritten;
    /// The keys of all records that the group may have.
    fn keys(&self) -> BTreeSet<Key>;
    /// The current value of a key, or `None` if its record is a tombstone.
    fn value_of(&self, key: &Key) -> Option<Bytes>;
    fn replay_value(&mut self, key: &Key, value: &Bytes) -> Result<(), ReplayError>;
    /// Ignores the tombstone of something unknown.
    fn replay_tombstone(&mut self, key: &Key);

    fn is_empty(&self) -> bool {
        self.member_count() == 0
    }

    /// The keys of the records that delete the group.
    fn deletion_keys(&self) -> BTreeSet<TypedKey> {
        let keys = self.keys().into_iter().chain(self.unwritten().keys.iter().cloned()).chain([Key::Topics]);
        keys.map(|key| TypedKey(self.group_type(), key)).collect()
    }

    /// The tombstones that delete the group.
    fn tombstones(&self) -> Vec<Record> {
        self.deletion_keys().iter().map(|key| Record { key: key.encode(self.id()), value: None }).collect()
    }
}

/// The groups of one coordinator, by type. An id is in at most one map.
#[derive(Clone, Debug, Default)]
pub(crate) struct ModernGroups {
    pub(crate) consumer: BTreeMap<Arc<str>, ConsumerGroup>,
    pub(crate) share: BTreeMap<Arc<str>, ShareGroup>,
    pub(crate) streams: BTreeMap<Arc<str>, StreamsGroup>,
}

impl ModernGroups {
    pub(crate) fn get(&self, id: &str) -> Option<&dyn ModernGroup> {
        let consumer = self.consumer.get(id).map(|group| group as &dyn ModernGroup);
        consumer.or_else(|| Some(self.share.get(id)?)).or_else(|| Some(self.streams.get(id)?))
    }

    pub(crate) fn get_mut(&mut self, id: &str) -> Option<&mut dyn ModernGroup> {
        let consumer = self.consumer.get_mut(id).map(|group| group as &mut dyn ModernGroup);
        consumer.or_else(|| Some(self.share.get_mut(id)?)).or_else(|| Some(self.streams.get_mut(id)?))
    }

    /// The group with this id, if it has this type.
    fn of_type(&self, group_type: GroupType, id: &str) -> Option<&dyn ModernGroup> {
        self.get(id).filter(|group| group.group_type() == group_type)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &dyn ModernGroup> {
        let consumer = self.consumer.values().map(|group| group as &dyn ModernGroup);
        let share = self.share.values().map(|group| group as &dyn ModernGroup);
        consumer.chain(share).chain(self.streams.values().map(|group| group as &dyn ModernGroup))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut dyn ModernGroup> {
        let consumer = self.consumer.values_mut().map(|group| group as &mut dyn ModernGroup);
        let share = self.share.values_mut().map(|group| group as &mut dyn ModernGroup);
        consumer.chain(share).chain(self.streams.values_mut().map(|group| group as &mut dyn ModernGroup))
    }

    pub(crate) fn remove(&mut self, id: &str) {
        self.consumer.remove(id);
        self.share.remove(id);
        self.streams.remove(id);
    }

    /// Adds an empty group for an unused id.
    fn create(&mut self, group_type: GroupType, id: &Arc<str>) {
        match group_type {
            GroupType::Consumer => {
                drop(self.consumer.insert(Arc::clone(id), ConsumerGroup::new(Arc::clone(id))));
            }
            GroupType::Share => drop(self.share.insert(Arc::clone(id), ShareGroup::new(Arc::clone(id)))),
            GroupType::Streams => {
                drop(self.streams.insert(Arc::clone(id), StreamsGroup::new(Arc::clone(id))));
            }
        }
    }
}

impl GroupCoordinator {
    /// The error for a group that is missing or has another type. Kafka's tools match on the second message.
    pub(crate) fn not_found(&self, group_type: GroupType, id: &str) -> Rejection {
        let message = if self.has_group(id) {
            format!("Group {id} is not a {} group.", group_type.name())
        } else {
            format!("Group {id} not found.")
        };
        Rejection::new(ErrorCode::GroupIdNotFound, message)
    }

    /// Checks that the node's limits allow a new group.
    pub(crate) fn admit_group(&self, now: Now, id: &str) -> Result<(), Rejection> {
        self.config.limits.admit_group(now.monotonic, id).map_err(|error| {
            Rejection::new(
                error,
                "The broker has reached a limit on groups. Its log names the setting to raise.",
            )
        })
    }
}

/// Checks that the node's limits allow a group's members to use `bytes` more.
pub(crate) fn admit_bytes(env: &Env<'_>, group_id: &str, bytes: u64) -> Result<(), Rejection> {
    env.config.limits.admit_members(env.now.monotonic, group_id, bytes).map_err(|error| {
        Rejection::new(
            error,
            "The broker has no memory left for group members. Raise max.group.members.bytes.",
        )
    })
}
