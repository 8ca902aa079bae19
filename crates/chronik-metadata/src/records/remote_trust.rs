//! The records by which a cluster recognizes its own checkpoints, and learns that its nodes see different buckets.

use std::sync::Arc;

use chronik_types::NodeId;
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// The first format with these records.
pub const REMOTE_TRUST_FORMAT: u32 = 9;
/// The number of controllers that are remembered. Earlier checkpoints count as the cluster's own.
const WRITERS_MAX: usize = 64;

/// Where in its cluster's history an image is. Both fields are 0 if that is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lineage {
    /// The token of the latest [`AddCheckpointWriter`].
    #[prost(fixed64, tag = "1")]
    pub token: u64,
    /// The index of the latest recorded checkpoint.
    #[prost(uint64, tag = "2")]
    pub checkpointed_index: u64,
}

/// Precedes a controller's first checkpoint. From here on, the history differs from that of any copy of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct AddCheckpointWriter {
    /// A random number.
    #[prost(fixed64, tag = "1")]
    pub token: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Writer {
    /// The index of its command.
    #[prost(uint64, tag = "1")]
    index: u64,
    /// The lineage at that index.
    #[prost(message, required, tag = "2")]
    first: Lineage,
}

impl Record for AddCheckpointWriter {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let first = Lineage { token: self.token, ..draft.next.lineage() };
        let index = draft.next.applied_index().get();
        let writers = Arc::make_mut(&mut draft.next.sections.remote_trust.writers);
        writers.push(Writer { index, first });
        writers.drain(..writers.len().saturating_sub(WRITERS_MAX));
        Ok(CommandOutput::Done)
    }
}

/// Replaces what a node has reported about its bucket.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReportBucket {
    /// The node's id.
    #[prost(int32, tag = "1")]
    pub node_id: i32,
    /// Whether it lacks the cluster's owner object or latest checkpoint.
    #[prost(bool, tag = "2")]
    pub is_other_bucket: bool,
    /// The node's `log.remote.backup.enable`.
    #[prost(bool, tag = "3")]
    pub backs_up: bool,
    /// The fingerprint of its data directory when it last trusted the bucket, or 0. A copy of the files has another one.
    #[prost(fixed64, tag = "4")]
    pub directory_fingerprint: u64,
}

impl Record for ReportBucket {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.next.sections.remote_trust.reports.insert_mut(NodeId(self.node_id), *self);
        Ok(CommandOutput::Done)
    }
}

impl MetadataImage {
    /// A node's latest report, or an empty one.
    pub fn bucket_report(&self, node: NodeId) -> ReportBucket {
        let empty = ReportBucket { node_id: node.get(), ..ReportBucket::default() };
        self.sections.remote_trust.reports.get(&node).copied().unwrap_or(empty)
    }

    /// This image's place in its cluster's history.
    pub fn lineage(&self) -> Lineage {
        Lineage {
            token: self.token_at(u64::MAX).unwrap_or(0),
            checkpointed_index: self.remote_state().map_or(0, |state| state.checkpointed_index),
        }
    }

    /// Whether this cluster can have had an image with a lineage at an index, in the current generation.
    pub fn has_had(&self, index: u64, lineage: Lineage) -> bool {
        let next = self.sections.remote_trust.writers.iter().find(|writer| index < writer.index);
        index <= self.applied_index().get()
            && self.token_at(index).is_none_or(|token| token == lineage.token)
            && lineage.checkpointed_index <= next.map_or(self.lineage(), |next| next.first).checkpointed_index
    }

    /// Whether this image's history includes the latest checkpoint that `other` has recorded.
    pub fn continues(&self, other: &Self) -> bool {
        let index = other.lineage().checkpointed_index;
        let lineage = |token| Lineage { token, checkpointed_index: index };
        other.token_at(index).is_none_or(|token| self.has_had(index, lineage(token)))
    }

    /// The token at an index, unless it is forgotten.
    fn token_at(&self, index: u64) -> Option<u64> {
        let writers = &self.sections.remote_trust.writers;
        let latest = writers.iter().rfind(|writer| writer.index <= index);
        latest.map(|writer| writer.first.token).or((writers.len() < WRITERS_MAX).then_some(0))
    }
}

/// This section of the image.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RemoteTrust {
    writers: Arc<Vec<Writer>>,
    reports: RedBlackTreeMapSync<NodeId, ReportBucket>,
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RemoteTrustMessage {
    #[prost(message, repeated, tag = "40")]
    writers: Vec<Writer>,
    #[prost(message, repeated, tag = "41")]
    reports: Vec<ReportBucket>,
}

impl Section for RemoteTrust {
    type Message = RemoteTrustMessage;

    fn to_message(&self) -> RemoteTrustMessage {
        RemoteTrustMessage {
            writers: self.writers.to_vec(),
            reports: self.reports.values().copied().collect(),
        }
    }

    fn from_message(message: RemoteTrustMessage) -> Result<Self, SnapshotError> {
        let reports = message.reports.into_iter().map(|report| (NodeId(report.node_id), report)).collect();
        Ok(Self { writers: Arc::new(message.writers), reports })
    }
}
