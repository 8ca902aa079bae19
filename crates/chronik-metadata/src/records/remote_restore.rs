//! The records with which a restore separates a new cluster's history from that of the lost one.

use std::sync::Arc;

use chronik_types::LeaderEpoch;
use prost::Message;

use super::Record;
use super::remote_head::{PartitionKey, PartitionMessage};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;

/// The checkpoints that a restore in progress imports.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RestoreSource {
    /// The generation of both checkpoints.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// The index of the one with the topics and settings.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The index of the one with the groups' offsets.
    #[prost(uint64, tag = "3")]
    pub offsets_index: u64,
}

/// Begins a new leader epoch of a partition, without changing its leader.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RaiseLeaderEpoch {
    /// The partition.
    #[prost(message, required, tag = "1")]
    pub partition: PartitionMessage,
    /// The new epoch is at least this.
    #[prost(int32, tag = "2")]
    pub leader_epoch: i32,
}

impl Record for RaiseLeaderEpoch {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let PartitionKey { topic_id, index } = self.partition.key();
        draft.change_partition(topic_id, index, None, |topic, partition| {
            let exhausted = || CommandError::EpochExhausted { topic: topic.to_owned(), partition: index };
            let next = partition.leader_epoch.get().checked_add(1).ok_or_else(exhausted)?;
            partition.leader_epoch = LeaderEpoch(next.max(self.leader_epoch));
            partition.dropped = Arc::default();
            Ok(true)
        })
    }
}

/// Skips producer ids.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RaiseProducerId {
    /// The next block begins at least here.
    #[prost(int64, tag = "1")]
    pub next_producer_id: i64,
}

impl Record for RaiseProducerId {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let next = &mut draft.next.sections.producer_ids.next;
        *next = self.next_producer_id.max(*next);
        Ok(CommandOutput::Done)
    }
}

/// Sets the offsets at which restores have ended the log of an existing partition. They outlast the use of the bucket.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetRestoredEnds {
    /// The partition.
    #[prost(message, required, tag = "1")]
    pub partition: PartitionMessage,
    /// See [`MetadataImage::restored_ends`].
    #[prost(int64, repeated, tag = "2")]
    pub end_offsets: Vec<i64>,
}

impl Record for SetRestoredEnds {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        if draft.leader_epoch_of(self.partition.key()).is_some() {
            draft.next.sections.remote.put_restored_ends(self);
        }
        Ok(CommandOutput::Done)
    }
}

impl MetadataImage {
    /// A partition's log end offset after each restore of the cluster, the latest first. Omitted ones are 0.
    pub fn restored_ends(&self, key: PartitionKey) -> &[i64] {
        let ends = self.sections.remote.restored_ends.get(&key.topic_id).and_then(|it| it.get(&key.index));
        ends.map_or(&[], |ends| ends)
    }

    /// The lowest log end offset that the latest `restore_count` restores gave a partition. A position that was stored
    /// before them and is greater refers to lost records.
    pub fn lowest_restored_end(&self, key: PartitionKey, restore_count: usize) -> i64 {
        let ends = self.restored_ends(key).get(..restore_count);
        ends.map_or(0, |ends| ends.iter().copied().min().unwrap_or(i64::MAX))
    }
}
