//! Remote storage records that concern the whole cluster: the nodes' bucket locations, the cluster's claim on the
//! bucket, and checkpoints. `remote_head` has those of single partitions.

use std::sync::Arc;

use chronik_types::{NodeId, PartitionIndex, TopicId};
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::remote_head::{PartitionKey, PartitionMessage, RemoteHead};
use super::{Record, ReportFlush, RestoreSource, Section, SetRestoredEnds};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::{SnapshotError, inconsistent};

/// The first format with remote storage.
pub const REMOTE_FORMAT: u32 = 7;

/// The cluster's claim on a bucket. Partitions are uploaded only while there is one.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RemoteState {
    /// The bucket's URL, without credentials.
    #[prost(string, tag = "1")]
    pub location: String,
    /// The number of the bucket's owner object that names this cluster, from 1.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// When the newest checkpoint was taken, in milliseconds since the epoch, or 0.
    #[prost(int64, tag = "3")]
    pub checkpointed_at_ms: i64,
    /// The metadata index of that checkpoint.
    #[prost(uint64, tag = "4")]
    pub checkpointed_index: u64,
    /// Whether the heads may be older than those in the bucket, after a forced quorum recovery. Nothing is uploaded, and
    /// a missing range of offsets is an error.
    #[prost(bool, tag = "5")]
    pub is_rolled_back: bool,
    /// Set while a restore is in progress. No node serves clients, and nothing is uploaded.
    #[prost(message, optional, tag = "6")]
    pub restore: Option<RestoreSource>,
    /// The ids of topics that only the bucket knew after a rollback, big-endian and sorted. The cleanup leaves them to
    /// the operator.
    #[prost(bytes = "vec", repeated, tag = "7")]
    pub kept_topics: Vec<Vec<u8>>,
    /// A digest of the heads after a flush that left no record out, unless records have arrived since.
    #[prost(fixed32, optional, tag = "8")]
    pub flushed_digest: Option<u32>,
    /// Whether a running copy of the cluster has caused `is_rolled_back`. Only an operator knows which is the original.
    #[prost(bool, tag = "9")]
    pub is_contested: bool,
    /// Whether new leaders wait, because the controller is deciding whether to adopt the bucket's newer heads.
    #[prost(bool, tag = "10")]
    pub is_undecided: bool,
}

impl RemoteState {
    /// Whether a topic is in [`kept_topics`](Self::kept_topics).
    pub fn keeps(&self, topic_id: TopicId) -> bool {
        self.kept_topics.binary_search_by(|kept| kept.as_slice().cmp(&topic_id.0.to_be_bytes())).is_ok()
    }
}

/// Records the bucket that a node is configured with.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetRemoteLocation {
    /// The node's id.
    #[prost(int32, tag = "1")]
    pub node_id: i32,
    /// The bucket's URL without credentials, or empty if the node has none.
    #[prost(string, tag = "2")]
    pub location: String,
}

impl Record for SetRemoteLocation {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let locations = &mut draft.next.sections.remote.locations;
        if self.location.is_empty() {
            locations.remove_mut(&NodeId(self.node_id));
        } else {
            locations.insert_mut(NodeId(self.node_id), self.location.as_str().into());
        }
        Ok(CommandOutput::Done)
    }
}

/// Replaces the cluster's claim, if its generation is the expected one. Otherwise it has no effect.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetRemoteState {
    /// The current generation, or 0 if there is no claim.
    #[prost(uint64, tag = "1")]
    pub expected_generation: u64,
    /// The new claim. `None` ends the use of remote storage, and removes all heads.
    #[prost(message, optional, tag = "2")]
    pub state: Option<RemoteState>,
}

impl Record for SetRemoteState {
    fn format_version(&self, first: u32) -> u32 {
        if self.state.as_ref().is_some_and(|state| state.is_contested || state.is_undecided) {
            super::REMOTE_TRUST_FORMAT
        } else {
            first
        }
    }

    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        if draft.next.remote_generation() == self.expected_generation {
            if let Some(new) = &self.state {
                draft.next.sections.deleted_topics.replace_former_location(Some(&new.location), None);
            } else {
                let location = draft.next.remote_state().map(|old| old.location.clone());
                draft.next.sections.deleted_topics.replace_former_location(None, location.as_deref());
                draft.touched.heads.extend(draft.next.remote_heads().map(|(key, _)| key));
                draft.next.sections.remote.heads = RedBlackTreeMapSync::new_sync();
            }
            draft.next.sections.remote.state = self.state.clone().map(Arc::new);
        }
        Ok(CommandOutput::Done)
    }
}

/// Records that the bucket holds a checkpoint. It has no effect in another generation, or if a newer one is recorded.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct NoteCheckpoint {
    /// The checkpoint's generation.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// The metadata index of its image.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// When it was taken, in milliseconds since the epoch.
    #[prost(int64, tag = "3")]
    pub taken_at_ms: i64,
}

impl Record for NoteCheckpoint {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        if let Some(state) = &mut draft.next.sections.remote.state
            && state.generation == self.generation
            && state.checkpointed_index <= self.index
        {
            let state = Arc::make_mut(state);
            (state.checkpointed_index, state.checkpointed_at_ms) = (self.index, self.taken_at_ms);
        }
        Ok(CommandOutput::Done)
    }
}

/// The remote storage section of the image.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Remote {
    pub(super) state: Option<Arc<RemoteState>>,
    locations: RedBlackTreeMapSync<NodeId, Arc<str>>,
    pub(super) heads: RedBlackTreeMapSync<TopicId, RedBlackTreeMapSync<PartitionIndex, Arc<RemoteHead>>>,
    pub(super) restored_ends: RedBlackTreeMapSync<TopicId, RedBlackTreeMapSync<PartitionIndex, Arc<[i64]>>>,
    pub(super) flush_reports: RedBlackTreeMapSync<NodeId, Arc<ReportFlush>>,
}

impl Remote {
    pub(super) fn put_restored_ends(&mut self, ends: &SetRestoredEnds) {
        let key = ends.partition.key();
        let of_topic = self.restored_ends.get(&key.topic_id).cloned().unwrap_or_default();
        self.restored_ends.insert_mut(key.topic_id, of_topic.insert(key.index, ends.end_offsets[..].into()));
    }

    pub(super) fn put(&mut self, key: PartitionKey, head: RemoteHead) {
        let of_topic = self.heads.get(&key.topic_id).cloned().unwrap_or_default();
        self.heads.insert_mut(key.topic_id, of_topic.insert(key.index, Arc::new(head)));
    }

    fn heads(&self) -> impl Iterator<Item = (PartitionKey, &Arc<RemoteHead>)> {
        self.heads.iter().flat_map(|(&topic_id, of_topic)| {
            of_topic.iter().map(move |(&index, head)| (PartitionKey { topic_id, index }, head))
        })
    }
}

impl MetadataImage {
    /// The cluster's claim on a bucket, if it uses remote storage.
    pub fn remote_state(&self) -> Option<&Arc<RemoteState>> {
        self.sections.remote.state.as_ref()
    }

    /// The generation of that claim, or 0.
    pub fn remote_generation(&self) -> u64 {
        self.remote_state().map_or(0, |state| state.generation)
    }

    /// See [`RemoteState::is_undecided`].
    pub fn is_adoption_undecided(&self) -> bool {
        self.remote_state().is_some_and(|state| state.is_undecided)
    }

    /// The bucket that a node last reported.
    pub fn remote_location_of(&self, node: NodeId) -> Option<&str> {
        self.sections.remote.locations.get(&node).map(|location| &**location)
    }

    /// A partition's remote head, once it has one.
    pub fn remote_head(&self, key: PartitionKey) -> Option<&Arc<RemoteHead>> {
        self.sections.remote.heads.get(&key.topic_id)?.get(&key.index)
    }

    /// All remote heads, sorted by partition.
    pub fn remote_heads(&self) -> impl Iterator<Item = (PartitionKey, &Arc<RemoteHead>)> {
        self.sections.remote.heads()
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RemoteMessage {
    #[prost(message, optional, tag = "20")]
    state: Option<RemoteState>,
    #[prost(message, repeated, tag = "21")]
    locations: Vec<SetRemoteLocation>,
    #[prost(message, repeated, tag = "22")]
    heads: Vec<HeadMessage>,
    #[prost(message, repeated, tag = "23")]
    restored_ends: Vec<SetRestoredEnds>,
    #[prost(message, repeated, tag = "24")]
    flush_reports: Vec<ReportFlush>,
}

#[derive(Clone, PartialEq, Message)]
struct HeadMessage {
    #[prost(message, required, tag = "1")]
    partition: PartitionMessage,
    #[prost(message, required, tag = "2")]
    head: RemoteHead,
}

impl Section for Remote {
    type Message = RemoteMessage;

    fn to_message(&self) -> RemoteMessage {
        let location = |(node, location): (&NodeId, &Arc<str>)| SetRemoteLocation {
            node_id: node.get(),
            location: location.to_string(),
        };
        let head = |(key, head): (PartitionKey, &Arc<RemoteHead>)| HeadMessage {
            partition: key.into(),
            head: RemoteHead::clone(head),
        };
        let restored_ends = self.restored_ends.iter().flat_map(|(&topic_id, of_topic)| {
            of_topic.iter().map(move |(&index, ends)| SetRestoredEnds {
                partition: PartitionKey { topic_id, index }.into(),
                end_offsets: ends.to_vec(),
            })
        });
        RemoteMessage {
            restored_ends: restored_ends.collect(),
            flush_reports: self.flush_reports.values().map(|report| ReportFlush::clone(report)).collect(),
            state: self.state.as_deref().cloned(),
            locations: self.locations.iter().map(location).collect(),
            heads: self.heads().map(head).collect(),
        }
    }

    fn from_message(message: RemoteMessage) -> Result<Self, SnapshotError> {
        let locations = message.locations.into_iter().map(|it| (NodeId(it.node_id), it.location.into()));
        let mut remote =
            Self { state: message.state.map(Arc::new), locations: locations.collect(), ..Self::default() };
        for HeadMessage { partition, head } in message.heads {
            if head.start_offset < 0 {
                return Err(inconsistent("a remote head has a negative start offset".to_owned()));
            }
            remote.put(partition.key(), head);
        }
        for ends in &message.restored_ends {
            remote.put_restored_ends(ends);
        }
        remote.flush_reports =
            message.flush_reports.into_iter().map(|it| (NodeId(it.node_id), Arc::new(it))).collect();
        Ok(remote)
    }
}
