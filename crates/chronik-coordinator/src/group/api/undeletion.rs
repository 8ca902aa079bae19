//! Reads the offsets of topics before their deletion, and stores them again after an undeletion.
//!
//! The broker keeps a group's clients away until its offsets are stored, so the group may have members.

use std::sync::Arc;

use chronik_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use chronik_protocol::messages::{AlterShareGroupOffsetsResponse, OffsetCommitResponse};
use chronik_types::{ErrorCode, Now, TopicId};

use super::CopiedOffset;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::modern::Rejection;
use crate::group::offsets::{CommittedOffset, OffsetKey, Value};
use crate::group::response::Response;
use crate::group::share::ShareGroup;
use crate::group::share::state_changes::Parked;
use crate::runtime::{BATCH_BYTES_MAX, IntoError as _, RequestContext};

impl GroupCoordinator {
    /// The committed offsets, each with its group, in the topics for which `id_of` has an id. `None` if they are not
    /// loaded, or with `require_stable` if one is about to change.
    pub fn offsets_in_topics(
        &self,
        id_of: &dyn Fn(&str) -> Option<TopicId>,
        require_stable: bool,
    ) -> Option<Vec<(Arc<str>, CopiedOffset)>> {
        self.check_serving().ok()?;
        let mut found = Vec::new();
        for group in self.offsets.group_ids() {
            for (topic, partition, committed, is_unstable) in self.offsets.of_group(&group) {
                let Some(topic_id) = id_of(topic) else { continue };
                if is_unstable && require_stable {
                    return None;
                }
                if let Some(it) = committed.filter(|it| [topic_id, TopicId::ZERO].contains(&it.topic_id)) {
                    let (topic, offset, metadata) = (Arc::clone(topic), it.offset, it.metadata.to_string());
                    found.push((
                        Arc::clone(&group),
                        CopiedOffset { topic, topic_id, partition, offset, metadata },
                    ));
                }
            }
        }
        Some(found)
    }

    /// Stores the offsets that a group does not have yet. The `OffsetCommit` response has one partition, with the result.
    pub fn restore_offsets(
        &mut self,
        now: Now,
        context: &RequestContext,
        id: &str,
        mut offsets: Vec<CopiedOffset>,
    ) -> Effects {
        let (mut fx, group) = (Effects::default(), Arc::<str>::from(id));
        let wrong_type = self.modern.share.contains_key(id).then_some(ErrorCode::GroupIdNotFound);
        let error = self.check_writing().err().or(wrong_type);
        offsets.retain(|it| {
            let stored = self.offsets.committed(id, &it.topic, it.partition);
            error.is_none() && stored.is_none_or(|stored| stored.topic_id != it.topic_id)
        });
        let staged =
            offsets.into_iter().map(|CopiedOffset { topic, topic_id, partition, offset, metadata }| {
                let committed = CommittedOffset {
                    offset,
                    leader_epoch: -1,
                    metadata: metadata.into(),
                    commit_timestamp: now.wall,
                    expire_timestamp: None,
                    topic_id,
                };
                (OffsetKey { group: Arc::clone(&group), topic, partition }, Value::Plain(Some(committed)))
            });
        let write = self.write_offsets(now, None, staged, Vec::new(), BATCH_BYTES_MAX, &mut fx);
        let error_code = error.unwrap_or(ErrorCode::None).code();
        let partitions = vec![OffsetCommitResponsePartition { partition_index: 0, error_code }];
        let topics = vec![OffsetCommitResponseTopic { partitions, ..Default::default() }];
        let response = Response::OffsetCommit(OffsetCommitResponse { topics, ..Default::default() });
        env!(self, now, fx).reply_after(write, context.waiter(), response);
        fx
    }

    /// Sets a share group's start offsets in one topic. The `AlterShareGroupOffsets` response has only an error code.
    pub fn restore_share_offsets(
        &mut self,
        now: Now,
        context: &RequestContext,
        id: &str,
        offsets: &[CopiedOffset],
    ) -> Effects {
        let (mut fx, id) = (Effects::default(), Arc::<str>::from(id));
        let response = AlterShareGroupOffsetsResponse::default();
        match self.reset_despite_members(now, &id, offsets) {
            Ok(()) => self.park(now, context.waiter(), Parked::AlterOffsets(response), &[id], &mut fx),
            Err(Rejection(error, _)) => {
                fx.complete(context.waiter(), Response::AlterShareGroupOffsets(response).into_error(error));
            }
        }
        fx
    }

    fn reset_despite_members(
        &mut self,
        now: Now,
        id: &Arc<str>,
        offsets: &[CopiedOffset],
    ) -> Result<(), Rejection> {
        self.check_parking(id)?;
        self.admit_share_group(now, id)?;
        let new = ShareGroup::unwritten_new(Arc::clone(id));
        let state = &self.modern.share.get(id).unwrap_or(&new).partitions;
        let added = offsets.first().filter(|first| !state.has_topic(first.topic_id));
        state.check_growth(added.map(|first| (first.topic.len(), offsets.len())).into_iter())?;
        let group = self.modern.share.entry(Arc::clone(id)).or_insert(new);
        for it in offsets {
            group.reset_state(&it.topic, (it.topic_id, it.partition), it.offset);
        }
        Ok(())
    }
}
