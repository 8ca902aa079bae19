//! The steps of a deletion that can be undone (ADR 57). Once it has begun, it cannot be cancelled.
//!
//! A later step has no effect after the deletion has finished, so that one batch can serve many topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::TopicId;
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{
    ConfigMap, ConfigResource, DeleteTopic, DeletedPartition, DeletedTopic, PartitionKey, Record, RemoteHead,
    Section, TopicIdMessage,
};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// The first format in which a deletion can be undone or forbidden.
pub const DELETION_FORMAT: u32 = 9;

/// A leader's log after its last append.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SealedLog {
    /// The leader's epoch.
    #[prost(int32, tag = "1")]
    pub leader_epoch: i32,
    /// The log start offset, across both tiers.
    #[prost(int64, tag = "2")]
    pub start_offset: i64,
    /// The log end offset.
    #[prost(int64, tag = "3")]
    pub end_offset: i64,
    /// Whether the deletion has aborted a transaction.
    #[prost(bool, tag = "4")]
    pub has_aborted: bool,
}

/// A committed offset, or the start offset of a share partition.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SavedOffset {
    /// The offset.
    #[prost(int64, tag = "1")]
    pub offset: i64,
    /// The metadata that was committed with it.
    #[prost(string, tag = "2")]
    pub metadata: String,
}

/// A group's offsets in one topic.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SavedGroup {
    /// Whether it is a share group.
    #[prost(bool, tag = "1")]
    pub is_share: bool,
    /// The offsets, by partition.
    #[prost(btree_map = "int32, message", tag = "2")]
    pub offsets: BTreeMap<i32, SavedOffset>,
}

/// Begins the deletion of a topic, which accepts no more records. Repeating it has no effect.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct BeginDeletion {
    /// The topic.
    #[prost(message, required, tag = "1")]
    pub topic_id: TopicIdMessage,
}

impl Record for BeginDeletion {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let id = draft.topic_mut(self.topic_id.get())?.id;
        if draft.next.pending_deletion(id).is_none() {
            let nothing = SaveForUndelete { topic_id: self.topic_id, ..SaveForUndelete::default() };
            draft.next.sections.deletions.0.insert_mut(id, Arc::new(nothing));
        }
        Ok(CommandOutput::Done)
    }
}

/// Adds the state that one broker has of a topic to its pending deletion.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SaveForUndelete {
    /// The topic.
    #[prost(message, required, tag = "1")]
    pub topic_id: TopicIdMessage,
    /// The logs, by partition.
    #[prost(btree_map = "int32, message", tag = "2")]
    pub logs: BTreeMap<i32, SealedLog>,
    /// The groups, by id.
    #[prost(btree_map = "string, message", tag = "3")]
    pub groups: BTreeMap<String, SavedGroup>,
    /// The partitions of `__consumer_offsets` that were searched for groups.
    #[prost(int32, repeated, tag = "4")]
    pub group_shards: Vec<i32>,
    /// The partitions of `__share_group_state` that were searched.
    #[prost(int32, repeated, tag = "5")]
    pub share_shards: Vec<i32>,
    /// Whether groups were left out for their size.
    #[prost(bool, tag = "6")]
    pub lacks_groups: bool,
}

impl Record for SaveForUndelete {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let Some(saved) = draft.next.sections.deletions.0.get_mut(&self.topic_id.get()) else {
            return Ok(CommandOutput::Done);
        };
        let saved = Arc::make_mut(saved);
        for (index, log) in &self.logs {
            let known = saved.logs.entry(*index).or_insert(*log);
            let later = if known.leader_epoch <= log.leader_epoch { *log } else { *known };
            *known = SealedLog { has_aborted: known.has_aborted || log.has_aborted, ..later };
        }
        for (id, group) in &self.groups {
            let known = saved.groups.entry(id.clone()).or_default();
            known.is_share = group.is_share;
            known.offsets.extend(group.offsets.clone());
        }
        saved.group_shards.extend(&self.group_shards);
        saved.share_shards.extend(&self.share_shards);
        saved.lacks_groups |= self.lacks_groups;
        Ok(CommandOutput::Done)
    }
}

/// Replaces a topic whose deletion is pending with a [`DeletedTopic`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct FinishDeletion {
    /// The topic.
    #[prost(message, required, tag = "1")]
    pub topic_id: TopicIdMessage,
    /// See [`DeletedTopic::deleted_at_ms`].
    #[prost(int64, tag = "2")]
    pub deleted_at_ms: i64,
    /// See [`DeletedTopic::expires_at_ms`].
    #[prost(int64, tag = "3")]
    pub expires_at_ms: i64,
    /// Whether a coordinator has not saved its groups.
    #[prost(bool, tag = "4")]
    pub lacks_groups: bool,
}

impl Record for FinishDeletion {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let topic_id = self.topic_id.get();
        let Some(saved) = draft.next.pending_deletion(topic_id).cloned() else {
            return Ok(CommandOutput::Done);
        };
        let (topic, image) = (draft.topic_mut(topic_id)?.clone(), &draft.next);
        let partitions = topic.partitions().map(|(index, state)| DeletedPartition {
            leader_epoch: state.leader_epoch.get(),
            head: image.remote_head(PartitionKey { topic_id, index }).map(|head| RemoteHead::clone(head)),
            log: saved.logs.get(&index.get()).copied(),
        });
        let replica_count = topic.partitions().map(|(_, state)| topic.wanted_replica_count(state)).max();
        let configs = image.configs(&ConfigResource::Topic(Arc::clone(&topic.name)));
        let deleted = DeletedTopic {
            topic_id: self.topic_id,
            name: topic.name.to_string(),
            configs: configs.map_or_default(|configs| ConfigMap::clone(configs)),
            replication_factor: replica_count.and_then(|count| i32::try_from(count).ok()).unwrap_or(1).max(1),
            partitions: partitions.collect(),
            mirror: image.mirror(&topic).map(|mirror| (**mirror).clone()),
            groups: saved.groups.clone(),
            lacks_groups: self.lacks_groups || saved.lacks_groups,
            deleted_at_ms: self.deleted_at_ms,
            expires_at_ms: self.expires_at_ms,
            generation: image.remote_generation(),
            index: image.applied_index.get(),
            undeleted_as: None,
            rejected_group_count: 0,
            former_location: None,
        };
        if image.remote_state().is_some() {
            draft.next.sections.deleted_topics.put(deleted);
        }
        DeleteTopic::new(topic_id).apply(draft)
    }
}

/// The pending deletions, with all that was saved for each.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Deletions(pub(super) RedBlackTreeMapSync<TopicId, Arc<SaveForUndelete>>);

impl MetadataImage {
    /// The saved state of a topic, if its deletion has begun and has not finished.
    pub fn pending_deletion(&self, topic_id: TopicId) -> Option<&Arc<SaveForUndelete>> {
        self.sections.deletions.0.get(&topic_id)
    }

    /// All pending deletions.
    pub fn pending_deletions(&self) -> impl Iterator<Item = &Arc<SaveForUndelete>> {
        self.sections.deletions.0.values()
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DeletionsMessage {
    #[prost(message, repeated, tag = "50")]
    pending: Vec<SaveForUndelete>,
}

impl Section for Deletions {
    type Message = DeletionsMessage;

    fn to_message(&self) -> DeletionsMessage {
        DeletionsMessage { pending: self.0.values().map(|saved| (**saved).clone()).collect() }
    }

    fn from_message(message: DeletionsMessage) -> Result<Self, SnapshotError> {
        Ok(Self(message.pending.into_iter().map(|saved| (saved.topic_id.get(), Arc::new(saved))).collect()))
    }
}
