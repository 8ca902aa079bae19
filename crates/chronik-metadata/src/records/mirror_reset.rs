//! The changes of a mirror's log other than appends, which each replica makes for itself (ADR 105).
//!
//! A reset begins a leader epoch, and removes only records of earlier epochs. So a log's newest epoch shows which resets
//! it has missed, and a replica stores nothing else about them.

use chronik_types::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::link::changed;
use super::{BeginLeaderEpoch, PartitionKey, PartitionMessage, Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// The most resets that are kept for a partition. A replica that has missed more truncates as a follower.
const RESETS_MAX: usize = 16;

/// One change of a mirror's log.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct MirrorReset {
    /// The leader epoch that begins with it.
    #[prost(int32, tag = "1")]
    pub leader_epoch: i32,
    /// The offset at which the log then ends.
    #[prost(int64, tag = "2")]
    pub offset: i64,
    /// Whether it also removes the records below that offset, so that the log starts there.
    #[prost(bool, tag = "3")]
    pub empties: bool,
}

/// The resets of a partition, in order, from the last one that has emptied it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MirrorResets {
    #[prost(message, required, tag = "1")]
    partition: PartitionMessage,
    #[prost(message, repeated, tag = "2")]
    resets: Vec<MirrorReset>,
}

impl MirrorResets {
    /// The change that a log with this newest leader epoch and end offset still needs.
    pub fn missed_by(&self, latest_epoch: Option<LeaderEpoch>, end: Offset) -> Option<MirrorReset> {
        let missed =
            self.resets.iter().copied().filter(|it| latest_epoch < Some(LeaderEpoch(it.leader_epoch)));
        let reset = missed.reduce(|earlier, later| MirrorReset {
            offset: earlier.offset.min(later.offset),
            empties: earlier.empties,
            ..later
        })?;
        let is_needed = match latest_epoch {
            Some(_) => reset.empties || reset.offset < end.get(),
            // An empty log may have restarted at a later leader's start offset, so it never moves back.
            None => reset.empties && end.get() < reset.offset,
        };
        is_needed.then_some(reset)
    }
}

/// Resets a partition of a mirror, and begins the reset's leader epoch with the same leader. It is rejected if that
/// epoch has begun, if the mirror is promoted, or if it would remove uploaded records, which are final (TIER-2).
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ResetMirror {
    /// The partition.
    #[prost(message, required, tag = "1")]
    pub partition: PartitionMessage,
    /// The reset.
    #[prost(message, required, tag = "2")]
    pub reset: MirrorReset,
}

impl Record for ResetMirror {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let (Self { partition, reset }, key) = (*self, self.partition.key());
        BeginLeaderEpoch { partition, leader_epoch: reset.leader_epoch }.apply(draft)?;
        let topic = draft.topic_mut(key.topic_id)?.clone();
        let uploaded_end = draft.next.remote_head(key).map_or(0, |head| head.end_offset());
        if draft.next.read_only_mirror(&topic).is_none() || reset.offset < uploaded_end {
            return Err(changed("mirror", &topic.name));
        }
        let earlier =
            draft.next.mirror_resets(key).filter(|_| !reset.empties).map_or(&[][..], |it| &it.resets);
        let dropped_count = earlier.len().saturating_sub(RESETS_MAX - 1);
        let resets = earlier.iter().copied().skip(dropped_count).chain([reset]).collect();
        draft.next.sections.mirror_resets.0.insert_mut(key, MirrorResets { partition, resets });
        Ok(CommandOutput::Done)
    }
}

/// The section of the image with the resets. They outlast a promotion, because a replica may make them later.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ResetSection(RedBlackTreeMapSync<PartitionKey, MirrorResets>);

impl ResetSection {
    pub(super) fn remove_topic(&mut self, topic_id: TopicId) {
        let [first, last] =
            [0, i32::MAX].map(|index| PartitionKey { topic_id, index: PartitionIndex(index) });
        for key in self.0.range(first..=last).map(|(key, _)| *key).collect::<Vec<_>>() {
            self.0.remove_mut(&key);
        }
    }
}

impl MetadataImage {
    /// The resets of a partition that is or was a mirror.
    pub fn mirror_resets(&self, key: PartitionKey) -> Option<&MirrorResets> {
        self.sections.mirror_resets.0.get(&key)
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ResetsMessage {
    #[prost(message, repeated, tag = "110")]
    partitions: Vec<MirrorResets>,
}

impl Section for ResetSection {
    type Message = ResetsMessage;

    fn to_message(&self) -> ResetsMessage {
        ResetsMessage { partitions: self.0.values().cloned().collect() }
    }

    fn from_message(message: ResetsMessage) -> Result<Self, SnapshotError> {
        Ok(Self(message.partitions.into_iter().map(|it| (it.partition.key(), it)).collect()))
    }
}
