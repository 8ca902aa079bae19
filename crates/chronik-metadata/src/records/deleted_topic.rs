//! The deleted topics that can be undeleted (ADR 57).
//!
//! The cleanup keeps a topic's objects while it is listed here. The metadata log orders an undeletion and the expiry, so
//! they cannot race.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use chronik_types::{PartitionIndex, TopicId};
use prost::Message;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::{
    MirrorImage, MirrorState, PartitionKey, RaiseLeaderEpoch, Record, RemoteHead, RestoreHead, SavedGroup,
    SealedLog, Section, TopicIdMessage,
};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// A partition at the deletion of its topic.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DeletedPartition {
    /// Its leader epoch.
    #[prost(int32, tag = "1")]
    pub leader_epoch: i32,
    /// Its head.
    #[prost(message, optional, tag = "2")]
    pub head: Option<RemoteHead>,
    /// Its log, unless no leader has reported it.
    #[prost(message, optional, tag = "3")]
    pub log: Option<SealedLog>,
}

impl DeletedPartition {
    /// The offsets that an undeletion returns.
    pub fn offsets(&self) -> Range<i64> {
        let (start, end) = self.head.as_ref().map_or((0, 0), |head| (head.start_offset, head.end_offset()));
        let start = start.max(self.log.map_or(0, |log| log.start_offset));
        start..end.max(start)
    }

    /// The head of the undeleted partition, unless it never had a record.
    fn next_head(&self, deleted_id: TopicIdMessage, generation: u64) -> Option<RemoteHead> {
        let offsets = self.offsets();
        let mut head = self.head.clone().or_else(|| (0 < offsets.start).then(RemoteHead::default))?;
        head.storage_topic_id.get_or_insert(deleted_id);
        // With a new commit, the objects of an upload that the deletion has interrupted become garbage.
        (head.generation, head.version) = (generation, head.version.saturating_add(1));
        head.start_offset = offsets.start;
        if offsets.is_empty() {
            (head.contents, head.cleared_version, head.checkpointed_end_offset) = (None, head.version, 0);
        }
        Some(head)
    }
}

/// A topic at its deletion.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DeletedTopic {
    /// Its id.
    #[prost(message, required, tag = "1")]
    pub topic_id: TopicIdMessage,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Its config overrides.
    #[prost(btree_map = "string, string", tag = "3")]
    pub configs: BTreeMap<String, String>,
    /// The number of replicas that its partitions should have.
    #[prost(int32, tag = "4")]
    pub replication_factor: i32,
    /// Its partitions, in order.
    #[prost(message, repeated, tag = "5")]
    pub partitions: Vec<DeletedPartition>,
    /// Its mirror, if a link had created it.
    #[prost(message, optional, tag = "6")]
    pub mirror: Option<MirrorImage>,
    /// Its groups, by id. After the undeletion, those whose offsets are not restored yet.
    #[prost(btree_map = "string, message", tag = "7")]
    pub groups: BTreeMap<String, SavedGroup>,
    /// Whether it may have had more groups.
    #[prost(bool, tag = "8")]
    pub lacks_groups: bool,
    /// When it was deleted, in milliseconds since the epoch.
    #[prost(int64, tag = "9")]
    pub deleted_at_ms: i64,
    /// From when on it cannot be undeleted.
    #[prost(int64, tag = "10")]
    pub expires_at_ms: i64,
    /// The generation in which it was deleted.
    #[prost(uint64, tag = "11")]
    pub generation: u64,
    /// The metadata index of the deletion, within that generation.
    #[prost(uint64, tag = "12")]
    pub index: u64,
    /// The topic that has taken over its objects.
    #[prost(message, optional, tag = "13")]
    pub undeleted_as: Option<TopicIdMessage>,
    /// The number of groups whose coordinators have rejected their offsets.
    #[prost(uint32, tag = "14")]
    pub rejected_group_count: u32,
    /// The location of its objects, while the cluster uses another one or none. It cannot be undeleted meanwhile.
    #[prost(string, optional, tag = "15")]
    pub former_location: Option<String>,
}

impl DeletedTopic {
    /// The ids of the prefixes that may have its objects.
    pub fn stored_topic_ids(&self) -> BTreeSet<TopicId> {
        let inherited = self.partitions.iter().filter_map(|it| it.head.as_ref()?.storage_topic_id);
        inherited.chain([self.topic_id]).map(TopicIdMessage::get).collect()
    }

    /// Whether it is undeleted, and some groups lack their offsets yet.
    pub fn is_restoring_groups(&self) -> bool {
        self.undeleted_as.is_some() && !self.groups.is_empty()
    }

    /// Its size in a snapshot.
    pub fn size_bytes(&self) -> usize {
        self.encoded_len()
    }
}

/// Gives the records of a deleted topic to one that this batch has created, with as many partitions. It is rejected if
/// the deleted topic has expired, is undeleted already, or is in another bucket.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct UndeleteTopic {
    /// The deleted topic.
    #[prost(message, required, tag = "1")]
    pub deleted_id: TopicIdMessage,
    /// The new topic.
    #[prost(message, required, tag = "2")]
    pub topic_id: TopicIdMessage,
}

impl Record for UndeleteTopic {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let (deleted_id, topic_id) = (self.deleted_id.get(), self.topic_id.get());
        let deleted = draft
            .next
            .deleted_topic(deleted_id)
            .filter(|it| it.undeleted_as.is_none() && it.former_location.is_none());
        let deleted =
            DeletedTopic::clone(deleted.ok_or(CommandError::UnknownTopicId { topic_id: deleted_id })?);
        let mut epochs = Vec::new();
        for (index, old) in (0..).map(PartitionIndex).zip(&deleted.partitions) {
            let partition = PartitionKey { topic_id, index }.into();
            let leader_epoch = old.leader_epoch.saturating_add(1);
            RaiseLeaderEpoch { partition, leader_epoch }.apply(draft)?;
            epochs.push(leader_epoch);
            if let Some(head) = old.next_head(self.deleted_id, draft.next.remote_generation()) {
                RestoreHead { partition, head }.apply(draft)?;
            }
        }
        let foreign = &mut draft.topic_mut(topic_id)?.foreign_epochs;
        foreign.start = epochs.iter().copied().fold(0, i32::max).min(foreign.end);
        if let Some(old) = &deleted.mirror {
            let is_promoted = old.state() == MirrorState::Promoted;
            let mirror = MirrorImage {
                topic: draft.topic_mut(topic_id)?.name.to_string(),
                topic_id: self.topic_id,
                link: String::new(),
                state: MirrorState::Promoted.into(),
                deadline_ms: 0,
                promoted_epochs: if is_promoted { old.promoted_epochs.clone() } else { epochs },
                ..old.clone()
            };
            draft.put_mirror_without_link(mirror);
        }
        let name = Arc::clone(&draft.topic_mut(topic_id)?.name);
        draft.next.sections.tables.undelete(deleted_id, topic_id, name);
        draft.next.sections.deleted_topics.put(DeletedTopic { undeleted_as: Some(self.topic_id), ..deleted });
        Ok(CommandOutput::Done)
    }
}

/// Records that coordinators have stored or rejected the offsets of an undeleted topic.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NoteGroupsRestored {
    /// The deleted topic.
    #[prost(message, required, tag = "1")]
    pub deleted_id: TopicIdMessage,
    /// Whether the offsets were stored, by group id.
    #[prost(btree_map = "string, bool", tag = "2")]
    pub groups: BTreeMap<String, bool>,
}

impl Record for NoteGroupsRestored {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        if let Some(deleted) = draft.next.deleted_topic(self.deleted_id.get()) {
            let mut deleted = DeletedTopic::clone(deleted);
            for (id, is_stored) in &self.groups {
                if deleted.groups.remove(id).is_some() && !is_stored {
                    deleted.rejected_group_count = deleted.rejected_group_count.saturating_add(1);
                }
            }
            draft.next.sections.deleted_topics.put(deleted);
        }
        Ok(CommandOutput::Done)
    }
}

/// Forgets a deleted topic, unless its groups are being restored.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ExpireDeletedTopic {
    /// The deleted topic.
    #[prost(message, required, tag = "1")]
    pub deleted_id: TopicIdMessage,
}

impl Record for ExpireDeletedTopic {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.next.sections.deleted_topics.expire(self.deleted_id.get());
        Ok(CommandOutput::Done)
    }
}

/// Adds a deleted topic from a checkpoint.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoreDeletedTopic {
    /// The deleted topic.
    #[prost(message, optional, boxed, tag = "1")]
    pub deleted: Option<Box<DeletedTopic>>,
}

impl Record for RestoreDeletedTopic {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        if let Some(deleted) = &self.deleted {
            draft.next.sections.deleted_topics.put(DeletedTopic::clone(deleted));
        }
        Ok(CommandOutput::Done)
    }
}

/// The section of the image with the deleted topics.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DeletedTopics {
    by_id: RedBlackTreeMapSync<TopicId, Arc<DeletedTopic>>,
    /// Those that are [restoring groups](DeletedTopic::is_restoring_groups).
    restoring: RedBlackTreeSetSync<TopicId>,
}

impl DeletedTopics {
    pub(super) fn put(&mut self, deleted: DeletedTopic) {
        let id = deleted.topic_id.get();
        if deleted.is_restoring_groups() {
            self.restoring.insert_mut(id);
        } else {
            self.restoring.remove_mut(&id);
        }
        self.by_id.insert_mut(id, Arc::new(deleted));
    }

    fn expire(&mut self, id: TopicId) {
        if !self.restoring.contains(&id) {
            self.by_id.remove_mut(&id);
        }
    }

    /// Replaces one value of [`DeletedTopic::former_location`], when the cluster leaves a bucket or returns to it.
    pub(super) fn replace_former_location(&mut self, old: Option<&str>, new: Option<&str>) {
        for deleted in self.by_id.clone().values().filter(|it| it.former_location.as_deref() == old) {
            self.put(DeletedTopic {
                former_location: new.map(str::to_owned),
                ..DeletedTopic::clone(deleted)
            });
        }
    }
}

impl MetadataImage {
    /// The deleted topic of this id, until it is expired.
    pub fn deleted_topic(&self, topic_id: TopicId) -> Option<&Arc<DeletedTopic>> {
        self.sections.deleted_topics.by_id.get(&topic_id)
    }

    /// All such topics, by id.
    pub fn deleted_topics(&self) -> impl Iterator<Item = &Arc<DeletedTopic>> {
        self.sections.deleted_topics.by_id.values()
    }

    /// The deleted topics that are [restoring groups](DeletedTopic::is_restoring_groups).
    pub fn pending_undeletions(&self) -> impl Iterator<Item = &Arc<DeletedTopic>> {
        self.sections.deleted_topics.restoring.iter().filter_map(|id| self.deleted_topic(*id))
    }

    /// Whether a group lacks its offsets in an undeleted topic yet.
    pub fn awaits_undeleted_offsets(&self, group_id: &str) -> bool {
        !self.sections.deleted_topics.restoring.is_empty()
            && self.pending_undeletions().any(|deleted| deleted.groups.contains_key(group_id))
    }

    /// The commands that give a restored cluster the topics that this image can undelete.
    pub fn deleted_topics_to_restore(&self) -> impl Iterator<Item = RestoreDeletedTopic> {
        let left = self.deleted_topics().filter(|deleted| deleted.undeleted_as.is_none());
        left.map(|deleted| RestoreDeletedTopic { deleted: Some(Box::new(DeletedTopic::clone(deleted))) })
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DeletedTopicsMessage {
    #[prost(message, repeated, tag = "51")]
    topics: Vec<DeletedTopic>,
}

impl Section for DeletedTopics {
    type Message = DeletedTopicsMessage;

    fn to_message(&self) -> DeletedTopicsMessage {
        DeletedTopicsMessage { topics: self.by_id.values().map(|it| DeletedTopic::clone(it)).collect() }
    }

    fn from_message(message: DeletedTopicsMessage) -> Result<Self, SnapshotError> {
        let mut all = Self::default();
        for deleted in message.topics {
            all.put(deleted);
        }
        Ok(all)
    }
}
