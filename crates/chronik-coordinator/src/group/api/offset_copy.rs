//! Stores the offsets that a link has copied from its source.
//!
//! A copy never replaces an offset that a client has committed here, so a consumer that has moved is never rewound.

use std::sync::Arc;

use chronik_protocol::messages::OffsetCommitResponse;
use chronik_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use chronik_types::{ErrorCode, Now, TopicId};

use crate::group::classic::State;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::offsets::{CommittedOffset, OffsetKey, Value};
use crate::group::response::Response;
use crate::runtime::{BATCH_BYTES_MAX, RequestContext};

/// The leader epoch that marks a stored offset as a copy. Clients cannot commit it, and see −1.
const COPIED_EPOCH: i32 = -2;
/// The age at which an unchanged copy is written again, so that it does not expire.
const RENEWAL_MS: i64 = 10 * 60 * 1000;

/// An offset of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedOffset {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The id of its mirror.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: i32,
    /// The offset.
    pub offset: i64,
    /// The metadata that was committed with it.
    pub metadata: String,
}

impl GroupCoordinator {
    /// Stores the offsets that have changed. The first error in the `OffsetCommit` response is the result. It is
    /// `NON_EMPTY_GROUP` if some were skipped because the group is in use here.
    pub fn copy_offsets(
        &mut self,
        now: Now,
        context: &RequestContext,
        id: &str,
        copies: Vec<CopiedOffset>,
    ) -> Effects {
        let mut fx = Effects::default();
        let mut result = self.check_writing().and_then(|()| self.admit_simple_group(now, id, -1));
        let has_members = self.groups.get(id).is_some_and(|group| !group.is(State::Empty))
            || self.modern.get(id).is_some_and(|group| !group.is_empty())
            || self.modern.share.contains_key(id);
        let (group, mut staged, mut growth_bytes, mut has_skipped) =
            (Arc::<str>::from(id), Vec::new(), 0, false);
        for CopiedOffset { topic, topic_id, partition, offset, metadata } in
            copies.into_iter().filter(|_| result.is_ok())
        {
            let stored = self.offsets.committed(id, &topic, partition);
            let stored = stored.filter(|stored| [topic_id, TopicId::ZERO].contains(&stored.topic_id));
            let is_same =
                stored.is_some_and(|stored| stored.offset == offset && *stored.metadata == metadata);
            let is_fresh = stored
                .is_some_and(|it| now.wall.get().saturating_sub(it.commit_timestamp.get()) < RENEWAL_MS);
            if has_members || stored.is_some_and(|stored| stored.leader_epoch != COPIED_EPOCH) {
                has_skipped |= !is_same;
            } else if self.offsets.is_unstable(id, &topic, partition) {
                has_skipped = true;
            } else if !(is_same && is_fresh) {
                let key = OffsetKey { group: Arc::clone(&group), topic, partition };
                growth_bytes += self.offsets.growth_bytes(&key, &metadata);
                let copy = CommittedOffset {
                    offset,
                    leader_epoch: COPIED_EPOCH,
                    metadata: metadata.into(),
                    commit_timestamp: now.wall,
                    expire_timestamp: None,
                    topic_id,
                };
                staged.push((key, Value::Plain(Some(copy))));
            }
        }
        if 0 < growth_bytes {
            result = self.config.limits.admit_offsets(now.monotonic, &group, growth_bytes);
        }
        staged.retain(|_| result.is_ok());
        let write = self.write_offsets(now, None, staged, Vec::new(), BATCH_BYTES_MAX, &mut fx);
        let error =
            result.err().unwrap_or(if has_skipped { ErrorCode::NonEmptyGroup } else { ErrorCode::None });
        // A failed write replaces only a result without an error.
        let partitions = [ErrorCode::None, error]
            .map(|it| OffsetCommitResponsePartition { partition_index: 0, error_code: it.code() });
        let topics = vec![OffsetCommitResponseTopic { partitions: partitions.into(), ..Default::default() }];
        let response = Response::OffsetCommit(OffsetCommitResponse { topics, ..Default::default() });
        env!(self, now, fx).reply_after(write, context.waiter(), response);
        fx
    }
}
