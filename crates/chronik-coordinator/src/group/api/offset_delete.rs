//! `OffsetDelete` (47), version 0 (KIP-496): deletes committed offsets of topics that the group does not consume.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use chronik_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use chronik_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};
use chronik_types::{ErrorCode, Now};

use crate::group::classic::State;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::modern::GroupType;
use crate::group::offsets::OffsetKey;
use crate::group::response::Response;
use crate::group::topics::Topics;
use crate::runtime::{BATCH_BYTES_MAX, RequestContext};

impl GroupCoordinator {
    /// Handles an `OffsetDelete`.
    pub fn offset_delete(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &OffsetDeleteRequest,
        topics: &dyn Topics,
    ) -> Effects {
        let mut fx = Effects::default();
        if let Err(error) = self.check_offset_delete(request) {
            let response = OffsetDeleteResponse { error_code: error.code(), ..Default::default() };
            fx.complete(context.waiter(), Response::OffsetDelete(response));
            return fx;
        }
        let id: Arc<str> = request.group_id.as_str().into();
        // A set, so that a partition that is named many times gets one tombstone.
        let mut deleted: BTreeSet<OffsetKey> = BTreeSet::new();
        let mut topic_result = |topic: &OffsetDeleteRequestTopic| {
            let is_allowed = topics.is_allowed(&topic.name);
            let partition_count = topics.partition_count(&topic.name);
            let is_used = self.groups.get(&id).is_some_and(|group| group.is_subscribed_to(&topic.name))
                || self.modern.get(&id).is_some_and(|group| group.is_subscribed_to(&topic.name));
            let partition = |partition: &OffsetDeleteRequestPartition| {
                let index = partition.partition_index;
                let error = if !is_allowed {
                    ErrorCode::TopicAuthorizationFailed
                } else if !(0..partition_count).contains(&index) {
                    ErrorCode::UnknownTopicOrPartition
                } else if is_used {
                    ErrorCode::GroupSubscribedToTopic
                } else {
                    if self.offsets.is_known(&id, &topic.name, index) {
                        let topic = topic.name.as_str().into();
                        deleted.insert(OffsetKey { group: Arc::clone(&id), topic, partition: index });
                    }
                    ErrorCode::None
                };
                OffsetDeleteResponsePartition { partition_index: index, error_code: error.code() }
            };
            OffsetDeleteResponseTopic {
                name: topic.name.clone(),
                partitions: topic.partitions.iter().map(partition).collect(),
            }
        };
        let topics = request.topics.iter().map(&mut topic_result).collect();
        let response = OffsetDeleteResponse { topics, ..Default::default() };
        let write =
            self.write_tombstones(now, deleted.into_iter().collect(), Vec::new(), BATCH_BYTES_MAX, &mut fx);
        env!(self, now, fx).reply_after(write, context.waiter(), Response::OffsetDelete(response));
        fx
    }

    fn check_offset_delete(&self, request: &OffsetDeleteRequest) -> Result<(), ErrorCode> {
        self.check_writing()?;
        if request.group_id.is_empty() {
            return Err(ErrorCode::InvalidGroupId);
        }
        if let Some(group) = self.modern.get(&request.group_id) {
            return if group.group_type() == GroupType::Share {
                Err(ErrorCode::GroupIdNotFound)
            } else {
                Ok(())
            };
        }
        let group = self.groups.get(request.group_id.as_str()).ok_or(ErrorCode::GroupIdNotFound)?;
        // The coordinator knows the subscribed topics only for the consumer protocol type.
        if group.is(State::Empty) || group.uses_consumer_protocol() {
            Ok(())
        } else {
            Err(ErrorCode::NonEmptyGroup)
        }
    }
}
