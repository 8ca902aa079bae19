//! Planted bugs, which verify that the checkers detect violations.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use chronik_metadata::{CommandBatch, Delta, PartitionImage};
use chronik_raft::inspect::{MessageKind, summarize_message};
use chronik_types::{LogIndex, NodeId, PartitionEpoch};

use crate::checkers::Checkers;
use crate::random::Random;

/// The offset of the batch in a forwarded proposal's frame: after the version, kind, receiver, sender and batch length.
const FORWARD_HEAD_BYTES: usize = 22;

/// A deliberately planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlantedBug {
    None,
    /// Votes that were refused arrive as granted.
    ForgedVotes,
    /// A byte of an entry's data changes in transit.
    ChangedEntries,
    /// Syncs succeed and do nothing.
    LyingDisk,
    /// A forwarded proposal arrives a second time, under another id.
    ForgedRequests,
    /// Barrier replies carry index 0.
    EarlyBarriers,
    /// One node never receives anything.
    DeafNode,
    /// A change keeps the partition's epoch.
    KeptEpoch,
    /// An ISR has a member that is not a replica.
    ForeignIsr,
    /// A partition moves to other replicas.
    MovedPartition,
}

impl PlantedBug {
    /// Applies the bug to a message in transit.
    pub(crate) fn corrupt(self, bytes: Bytes, random: &mut Random) -> Bytes {
        let mut corrupted = bytes.to_vec();
        match self {
            Self::ForgedVotes => {
                let summary = summarize_message(bytes.clone()).unwrap();
                let is_vote =
                    matches!(summary.kind, MessageKind::VoteResponse | MessageKind::PreVoteResponse);
                if !is_vote || !summary.reject {
                    return bytes;
                }
                // The flag comes after version, type and eight numbers.
                corrupted[66] = 0;
                assert!(!summarize_message(corrupted.clone().into()).unwrap().reject);
            }
            Self::ChangedEntries => {
                let summary = summarize_message(bytes.clone()).unwrap();
                let name = b"topic-";
                let place = corrupted.windows(name.len()).position(|window| window == name);
                let Some(place) = place.filter(|_| summary.kind == MessageKind::Append) else { return bytes };
                if random.below(10) != 0 {
                    return bytes;
                }
                corrupted[place] = b'T';
            }
            Self::EarlyBarriers => {
                if summarize_message(bytes.clone()).unwrap().kind != MessageKind::BarrierReply {
                    return bytes;
                }
                let index = corrupted.len() - 8;
                corrupted[index..].fill(0);
            }
            Self::None
            | Self::LyingDisk
            | Self::ForgedRequests
            | Self::DeafNode
            | Self::KeptEpoch
            | Self::ForeignIsr
            | Self::MovedPartition => return bytes,
        }
        corrupted.into()
    }

    /// A forged duplicate to deliver after this message.
    pub(crate) fn extra_copy(self, bytes: &Bytes) -> Option<Bytes> {
        let is_forward = || summarize_message(bytes.clone()).unwrap().kind == MessageKind::Forward;
        if self != Self::ForgedRequests || !is_forward() {
            return None;
        }
        let mut batch = CommandBatch::decode_entry(LogIndex(0), &bytes[FORWARD_HEAD_BYTES..]).unwrap();
        let id = batch.request_id.as_mut().unwrap();
        id.sequence += 1_000;
        let batch = prost::Message::encode_to_vec(&batch);
        let mut forged = BytesMut::from(&bytes[..FORWARD_HEAD_BYTES - 4]);
        forged.put_u32(u32::try_from(batch.len()).unwrap());
        forged.put_slice(&batch);
        Some(forged.freeze())
    }

    /// Passes a checker a change that the state machine would never make.
    pub(crate) fn inject_partition_change(self, node: NodeId, delta: &Delta, checkers: &mut Checkers) {
        for change in &delta.partitions_changed {
            let Some(old) = &change.old else { continue };
            let mut new = PartitionImage::clone(&change.new);
            match self {
                Self::KeptEpoch => {
                    new.leader = None;
                    new.partition_epoch = PartitionEpoch(old.partition_epoch.get());
                }
                Self::ForeignIsr => new.isr = [NodeId(77)].into(),
                Self::MovedPartition => new.replicas = [NodeId(77)].into(),
                Self::None
                | Self::ForgedVotes
                | Self::ChangedEntries
                | Self::LyingDisk
                | Self::ForgedRequests
                | Self::EarlyBarriers
                | Self::DeafNode => return,
            }
            checkers.partition(node, change.topic_id, Some(old), &Arc::new(new));
        }
    }
}
