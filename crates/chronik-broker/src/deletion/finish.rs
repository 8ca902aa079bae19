//! Decides when a pending deletion has waited long enough.

use std::collections::BTreeMap;

use chronik_controller::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use chronik_metadata::{
    Command, FinishDeletion, MetadataImage, PartitionImage, PartitionKey, SaveForUndelete,
};
use chronik_remote::restore::retention::checkpoint_retention_ms;
use chronik_types::{MonotonicMs, Now, TopicId};

use super::save::sealed_log;
use super::{Deletions, Pending, TOPICS_PER_ROUND_MAX};

/// How long a deletion waits while no upload for any deletion completes.
const STALL_MS_MAX: u64 = 5_000;
/// How long it waits in all.
const WAIT_MS_MAX: u64 = 60_000;

/// The partitions of the coordinators' topics whose groups are not saved.
fn unsaved_shards<'a>(
    image: &'a MetadataImage,
    saved: &'a SaveForUndelete,
) -> impl Iterator<Item = &'a PartitionImage> {
    let topics = [(OFFSETS_TOPIC, &saved.group_shards), (SHARE_STATE_TOPIC, &saved.share_shards)];
    topics.into_iter().flat_map(|(name, indexes)| {
        let all = image.topic(name).into_iter().flat_map(|topic| topic.partitions());
        all.filter(|(index, _)| !indexes.contains(&index.get())).map(|(_, state)| &**state)
    })
}

impl Deletions {
    /// The commands that finish the deletions that have nothing to wait for, or no time left. A new controller waits
    /// again, because nothing could be committed before its election.
    pub(super) fn finish(
        &self,
        now: Now,
        image: &MetadataImage,
        pending: &BTreeMap<TopicId, Pending>,
        elected_at: MonotonicMs,
    ) -> Vec<Command> {
        let uploaded_at = (*self.uploaded_at.lock()).max(elected_at);
        let due = pending.iter().filter_map(|(id, own)| {
            let deadline =
                own.since.max(uploaded_at).plus_ms(STALL_MS_MAX).min(own.since.plus_ms(WAIT_MS_MAX));
            image
                .pending_deletion(*id)
                .filter(|saved| deadline <= now.monotonic || !self.expects_more(image, saved))
        });
        let retention_ms = checkpoint_retention_ms(image, self.cluster.config.remote_checkpoint_retention_ms);
        let commands = due.take(TOPICS_PER_ROUND_MAX).map(|saved| FinishDeletion {
            topic_id: saved.topic_id,
            deleted_at_ms: now.wall.get(),
            expires_at_ms: now.wall.get().saturating_add_unsigned(retention_ms),
            lacks_groups: unsaved_shards(image, saved).next().is_some(),
        });
        commands.map(Command::from).collect()
    }

    /// Whether a leader has yet to save or upload something. Partitions without a leader are not awaited.
    fn expects_more(&self, image: &MetadataImage, saved: &SaveForUndelete) -> bool {
        let Some(topic) = image.topic_by_id(saved.topic_id.get()) else { return false };
        let is_incomplete =
            topic.partitions().filter(|(_, state)| state.leader.is_some()).any(|(index, state)| {
                let head = image.remote_head(PartitionKey { topic_id: topic.id, index });
                sealed_log(saved, index, state).is_none_or(|log| {
                    head.map_or(0, |head| head.end_offset()).max(log.start_offset) < log.end_offset
                        && !self.remote.settings(image, &topic.name).is_copy_disabled
                })
            });
        is_incomplete || unsaved_shards(image, saved).any(|state| state.leader.is_some())
    }
}
