//! The remote head of a partition: a small pointer to everything that the bucket holds of it.
//!
//! A command that is outdated has no effect and is not an error, so that one batch can serve many partitions. The
//! proposer reads the outcome from the image.
//!
//! A leader's commands may be committed in any order. So one that depends on whether the topic is tiered is checked
//! against the topic's config when it is applied.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_types::{LeaderEpoch, PartitionIndex, TopicId};
use prost::Message;

use super::{ConfigResource, GUARANTEE_FORMAT, Record, TopicIdMessage, join, split};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;

/// The maximum number of leader epochs in a head. Older ones are dropped, and then seem to end where the first kept one
/// starts.
pub const EPOCHS_MAX: usize = 32;

/// The topic config that turns tiering on.
pub(super) const TIERING_CONFIG: &str = "remote.storage.enable";

/// Identifies a partition independently of its topic's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionKey {
    /// The topic's id.
    pub topic_id: TopicId,
    /// The partition index.
    pub index: PartitionIndex,
}

/// The stored form of a [`PartitionKey`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PartitionMessage {
    #[prost(fixed64, tag = "1")]
    topic_id_high: u64,
    #[prost(fixed64, tag = "2")]
    topic_id_low: u64,
    #[prost(int32, tag = "3")]
    index: i32,
}

impl From<PartitionKey> for PartitionMessage {
    fn from(key: PartitionKey) -> Self {
        let (topic_id_high, topic_id_low) = split(key.topic_id.0);
        Self { topic_id_high, topic_id_low, index: key.index.get() }
    }
}

impl PartitionMessage {
    /// The partition.
    pub fn key(self) -> PartitionKey {
        let topic_id = TopicId(join(self.topic_id_high, self.topic_id_low));
        PartitionKey { topic_id, index: PartitionIndex(self.index) }
    }
}

/// The first offset of a leader epoch.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct EpochStart {
    /// The epoch.
    #[prost(int32, tag = "1")]
    pub epoch: i32,
    /// The offset.
    #[prost(int64, tag = "2")]
    pub start_offset: i64,
}

/// The totals of the objects that have records at or above an offset.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RemoteSize {
    /// That offset. The totals are too large while it is below the head's start offset.
    #[prost(int64, tag = "1")]
    pub from_offset: i64,
    /// The size of their batches.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// The time from which `retention.ms` counts for the first object.
    #[prost(int64, tag = "3")]
    pub first_retention_ms: i64,
    /// The latest such time of all objects.
    #[prost(int64, tag = "4")]
    pub last_retention_ms: i64,
    /// The largest timestamp of their records, or −1.
    #[prost(int64, tag = "5")]
    pub max_timestamp: i64,
}

/// The uploaded records of a partition.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RemoteContents {
    /// The name of the manifest, within the partition's prefix.
    #[prost(string, tag = "1")]
    pub manifest: String,
    /// The offset after the last uploaded batch.
    #[prost(int64, tag = "2")]
    pub end_offset: i64,
    /// The leader epochs of the batches, in order; at most [`EPOCHS_MAX`].
    #[prost(message, repeated, tag = "3")]
    pub epochs: Vec<EpochStart>,
    /// The totals.
    #[prost(message, required, tag = "4")]
    pub size: RemoteSize,
    /// When the partition was last uploaded from its start, in milliseconds since the epoch.
    #[prost(int64, tag = "5")]
    pub full_upload_ms: i64,
}

impl RemoteContents {
    /// The leader epoch of the last uploaded batch.
    pub fn last_epoch(&self) -> LeaderEpoch {
        self.epochs.last().map_or(LeaderEpoch::NONE, |last| LeaderEpoch(last.epoch))
    }

    /// The leader epoch of an uploaded offset, if it is still known.
    pub fn epoch_at(&self, offset: i64) -> Option<LeaderEpoch> {
        self.epochs.iter().rfind(|it| it.start_offset <= offset).map(|it| LeaderEpoch(it.epoch))
    }
}

/// What the bucket holds of one partition. It is final: a replica that disagrees adopts it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RemoteHead {
    /// For an undeleted topic, the deleted one under whose prefix all its objects are.
    #[prost(message, optional, tag = "20")]
    pub storage_topic_id: Option<TopicIdMessage>,
    /// The generation of the last change of `version`.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// Increases by one whenever `contents` is replaced or removed. An object's name has the generation and the version
    /// of the commit that it was written for.
    #[prost(uint64, tag = "2")]
    pub version: u64,
    /// The log start offset. A tiered partition commits it before it deletes records, and any other one afterwards.
    #[prost(int64, tag = "3")]
    pub start_offset: i64,
    /// `None` if no record at or above `start_offset` is uploaded.
    #[prost(message, optional, tag = "4")]
    pub contents: Option<RemoteContents>,
    /// Whether replicas may evict records, so that `start_offset` may be below their local start.
    #[prost(bool, tag = "5")]
    pub is_tiered: bool,
    /// The offset below which a checkpoint in the bucket covers the uploaded records.
    #[prost(int64, tag = "6")]
    pub checkpointed_end_offset: i64,
    /// The version at which `contents` was last removed. Checkpoints of earlier versions cover nothing.
    #[prost(uint64, tag = "7")]
    pub cleared_version: u64,
    /// Whether tiering has ended, and no leader has raised `start_offset` past the evicted records yet. They count as
    /// deleted, and tiering cannot begin again until then.
    #[prost(bool, tag = "8")]
    pub is_untiering: bool,
}

impl RemoteHead {
    /// The partition in the keys of the objects, if this is the head of `key`.
    pub fn storage_key(&self, key: PartitionKey) -> PartitionKey {
        PartitionKey { topic_id: self.storage_topic_id.map_or(key.topic_id, TopicIdMessage::get), ..key }
    }

    /// The offset from which the next upload continues.
    pub fn end_offset(&self) -> i64 {
        self.contents.as_ref().map_or(self.start_offset, |contents| contents.end_offset)
    }

    fn replace_contents(&mut self, generation: u64, contents: Option<RemoteContents>) {
        (self.generation, self.version) = (generation, self.version.saturating_add(1));
        self.contents = contents.filter(|contents| self.start_offset < contents.end_offset);
        if self.contents.is_none() {
            (self.cleared_version, self.checkpointed_end_offset) = (self.version, 0);
        }
    }
}

impl MetadataImage {
    /// The ids of the prefixes that may have objects of the existing topics.
    pub fn stored_topic_ids(&self) -> BTreeSet<TopicId> {
        let inherited = self.remote_heads().filter_map(|(_, head)| head.storage_topic_id);
        self.topics().map(|topic| topic.id).chain(inherited.map(TopicIdMessage::get)).collect()
    }
}

impl Draft<'_> {
    /// The leader epoch of a partition that exists.
    pub(super) fn leader_epoch_of(&self, key: PartitionKey) -> Option<LeaderEpoch> {
        let topic = match self.topics.get(&key.topic_id) {
            Some(changed) => changed.as_ref()?,
            None => self.base.topic_by_id(key.topic_id)?,
        };
        topic.partition(key.index).map(|partition| partition.leader_epoch)
    }

    /// Whether a command that assumes this value of `remote.storage.enable` is outdated. Earlier formats cannot tell.
    fn has_other_tiering(&self, key: PartitionKey, is_tiered: bool) -> bool {
        let topic =
            self.base.topic_by_id(key.topic_id).filter(|_| GUARANTEE_FORMAT <= self.base.format_version());
        topic.is_some_and(|topic| self.is_tiered(&topic.name) != is_tiered)
    }

    fn is_tiered(&self, topic: &Arc<str>) -> bool {
        self.next.config(&ConfigResource::Topic(Arc::clone(topic)), TIERING_CONFIG).map(str::trim)
            == Some("true")
    }

    /// Ends the tiering of a topic's heads if its config is off, so that a later config cannot undo the deletion.
    pub(super) fn follow_tiering(&mut self, topic: &Arc<str>) {
        let is_off = GUARANTEE_FORMAT <= self.base.format_version() && !self.is_tiered(topic);
        let Some(topic_id) = self.topic_id_of(topic).filter(|_| is_off) else { return };
        let heads = self.next.sections.remote.heads.get(&topic_id).cloned().unwrap_or_default();
        for (&index, head) in heads.iter().filter(|(_, head)| head.is_tiered) {
            let head = RemoteHead { is_tiered: false, is_untiering: true, ..RemoteHead::clone(head) };
            self.put_head(PartitionKey { topic_id, index }, head);
        }
    }

    fn head_of(&self, key: PartitionKey) -> RemoteHead {
        self.next.remote_head(key).map_or_default(|head| RemoteHead::clone(head))
    }

    fn put_head(&mut self, key: PartitionKey, head: RemoteHead) {
        self.next.sections.remote.put(key, head);
        self.touched.heads.insert(key);
    }
}

/// Replaces a partition's contents, if the generation and the leader epoch are current and the version is the next.
/// This fences deposed leaders.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CommitRemote {
    /// The partition.
    #[prost(message, required, tag = "1")]
    pub partition: PartitionMessage,
    /// The proposer's leader epoch.
    #[prost(int32, tag = "2")]
    pub leader_epoch: i32,
    /// The generation in which the objects were written.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// The new version.
    #[prost(uint64, tag = "4")]
    pub version: u64,
    /// The log start offset is at least this.
    #[prost(int64, tag = "5")]
    pub start_offset: i64,
    /// The new contents. `None` abandons the uploaded records, unless the topic is tiered.
    #[prost(message, optional, tag = "6")]
    pub contents: Option<RemoteContents>,
}

impl Record for CommitRemote {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let key = self.partition.key();
        let mut head = draft.head_of(key);
        if draft.leader_epoch_of(key) == Some(LeaderEpoch(self.leader_epoch))
            && draft.next.remote_state().is_some_and(|state| state.generation == self.generation)
            && head.version.checked_add(1) == Some(self.version)
            && (self.contents.is_some() || !draft.has_other_tiering(key, false))
        {
            head.start_offset = head.start_offset.max(self.start_offset);
            head.replace_contents(self.generation, self.contents.clone());
            draft.put_head(key, head);
        }
        Ok(CommandOutput::Done)
    }
}

/// Raises a partition's log start offset and sets whether it is tiered, if the leader epoch is current. It needs no
/// access to the bucket.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SetLogStart {
    /// The partition.
    #[prost(message, required, tag = "1")]
    pub partition: PartitionMessage,
    /// The proposer's leader epoch.
    #[prost(int32, tag = "2")]
    pub leader_epoch: i32,
    /// The log start offset is at least this.
    #[prost(int64, tag = "3")]
    pub start_offset: i64,
    /// See [`RemoteHead::is_tiered`]. It is ignored if the topic's config differs. Only `false` ends
    /// [`RemoteHead::is_untiering`].
    #[prost(bool, tag = "4")]
    pub is_tiered: bool,
    /// The new totals, if the proposer has read the manifest.
    #[prost(message, optional, tag = "5")]
    pub size: Option<RemoteSize>,
    /// The version of that manifest. The totals are ignored if the head has another one.
    #[prost(uint64, tag = "6")]
    pub size_version: u64,
}

impl Record for SetLogStart {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let key = self.partition.key();
        if draft.leader_epoch_of(key) != Some(LeaderEpoch(self.leader_epoch)) {
            return Ok(CommandOutput::Done);
        }
        let mut head = draft.head_of(key);
        let is_raised = head.start_offset < self.start_offset;
        head.start_offset = head.start_offset.max(self.start_offset);
        if head.is_untiering {
            head.is_untiering = self.is_tiered;
        } else if !draft.has_other_tiering(key, self.is_tiered) {
            head.is_tiered = self.is_tiered;
        }
        if is_raised && head.end_offset() <= head.start_offset {
            // A new version lets the cleanup remove the leftovers of failed uploads too.
            head.replace_contents(draft.next.remote_generation(), None);
        }
        if let (Some(contents), Some(size)) = (&mut head.contents, self.size)
            && self.size_version == head.version
        {
            contents.size = size;
        }
        draft.put_head(key, head);
        Ok(CommandOutput::Done)
    }
}

/// Records that a checkpoint in the bucket has a version of a partition's head, so that replicas may evict its records.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct MarkCheckpointed {
    /// The partition.
    #[prost(message, required, tag = "1")]
    pub partition: PartitionMessage,
    /// The checkpoint's generation.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// The head's version in the checkpoint.
    #[prost(uint64, tag = "3")]
    pub version: u64,
    /// The end offset of that version.
    #[prost(int64, tag = "4")]
    pub end_offset: i64,
}

impl Record for MarkCheckpointed {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let key = self.partition.key();
        let mut head = draft.head_of(key);
        if draft.next.remote_generation() == self.generation
            && head.contents.is_some()
            && head.cleared_version < self.version
        {
            head.checkpointed_end_offset =
                head.checkpointed_end_offset.max(self.end_offset.min(head.end_offset()));
            draft.put_head(key, head);
        }
        Ok(CommandOutput::Done)
    }
}

/// Sets the head of an existing partition to one from a checkpoint.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoreHead {
    /// The partition.
    #[prost(message, required, tag = "1")]
    pub partition: PartitionMessage,
    /// The head.
    #[prost(message, required, tag = "2")]
    pub head: RemoteHead,
}

impl Record for RestoreHead {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let key = self.partition.key();
        if draft.leader_epoch_of(key).is_some() && 0 <= self.head.start_offset {
            draft.put_head(key, self.head.clone());
        }
        Ok(CommandOutput::Done)
    }
}
