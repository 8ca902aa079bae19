//! The coordinator's part of `DescribeShareGroupOffsets` (90), `AlterShareGroupOffsets` (91) and
//! `DeleteShareGroupOffsets` (92). The offsets themselves are at the share coordinators.

use std::sync::Arc;

use chronik_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use chronik_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use chronik_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
};
use chronik_share::NO_START_OFFSET;
use chronik_types::{ErrorCode, Now, TopicId};

use crate::group::coordinator::GroupCoordinator;
use crate::group::env::Effects;
use crate::group::modern::{GroupType, ModernGroup as _, Rejection};
use crate::group::response::{Response, bounded_message};
use crate::group::share::ShareGroup;
use crate::group::share::records::listed;
use crate::group::share::state_changes::Parked;
use crate::group::topics::Topics;
use crate::runtime::RequestContext;

const NOT_AUTHORIZED: (ErrorCode, &str) =
    (ErrorCode::TopicAuthorizationFailed, "Not authorized to read the topic.");
const UNKNOWN: (ErrorCode, &str) =
    (ErrorCode::UnknownTopicOrPartition, "The topic or partition does not exist.");

impl GroupCoordinator {
    /// The initialized partitions of a share group, by topic. An unknown group has none.
    pub fn share_group_partitions(&self, group_id: &str) -> Result<Vec<(TopicId, Vec<i32>)>, ErrorCode> {
        self.check_serving()?;
        Ok(self
            .modern
            .share
            .get(group_id)
            .into_iter()
            .flat_map(|it| listed(&it.partitions.initialized))
            .collect())
    }

    /// Handles an `AlterShareGroupOffsets`, which creates the group if it is missing.
    pub fn alter_share_group_offsets(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &AlterShareGroupOffsetsRequest,
        topics: &dyn Topics,
    ) -> Effects {
        let mut fx = Effects::default();
        match self.reset_share_offsets(now, request, topics) {
            Ok((id, response)) => {
                self.park(now, context.waiter(), Parked::AlterOffsets(response), &[id], &mut fx);
            }
            Err(Rejection(error, message)) => {
                let (error_code, error_message) = (error.code(), message.map(bounded_message));
                let response =
                    AlterShareGroupOffsetsResponse { error_code, error_message, ..Default::default() };
                fx.complete(context.waiter(), Response::AlterShareGroupOffsets(response));
            }
        }
        fx
    }

    fn reset_share_offsets(
        &mut self,
        now: Now,
        request: &AlterShareGroupOffsetsRequest,
        topics: &dyn Topics,
    ) -> Result<(Arc<str>, AlterShareGroupOffsetsResponse), Rejection> {
        self.check_offsets_change(&request.group_id)?;
        self.admit_share_group(now, &request.group_id)?;
        let id: Arc<str> = request.group_id.as_str().into();
        let new = ShareGroup::unwritten_new(Arc::clone(&id));
        let ShareGroup { partitions: state, epoch, .. } = self.modern.share.get(&id).unwrap_or(&new);
        if *epoch == i32::MAX {
            let message = format!(
                "Cannot reset the offsets of group {id}: it has used all its epochs. Delete the group, and then set its \
                 offsets."
            );
            return Err(Rejection::new(ErrorCode::InvalidRequest, message));
        }
        let added = request
            .topics
            .iter()
            .filter(|it| topics.id_of(&it.topic_name).is_some_and(|id| !state.has_topic(id)));
        state.check_growth(added.map(|topic| (topic.topic_name.len(), topic.partitions.len())))?;
        let group = self.modern.share.entry(Arc::clone(&id)).or_insert(new);
        let mut responses = Vec::with_capacity(request.topics.len());
        for topic in &request.topics {
            let name = &topic.topic_name;
            let (is_allowed, partition_count) = (topics.is_allowed(name), topics.partition_count(name));
            let topic_id = topics.id_of(name).filter(|_| is_allowed).unwrap_or_default();
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let partition_index = partition.partition_index;
                let failure = if !is_allowed {
                    Some(NOT_AUTHORIZED)
                } else if !(0..partition_count).contains(&partition_index) {
                    Some(UNKNOWN)
                } else if partition.start_offset < NO_START_OFFSET {
                    Some((ErrorCode::InvalidRequest, "The start offset must not be below -1."))
                } else {
                    group.reset_state(name, (topic_id, partition_index), partition.start_offset);
                    None
                };
                let (error_code, error_message) = error_fields(failure);
                partitions.push(AlterShareGroupOffsetsResponsePartition {
                    partition_index,
                    error_code,
                    error_message,
                });
            }
            responses.push(AlterShareGroupOffsetsResponseTopic {
                topic_name: name.clone(),
                topic_id,
                partitions,
            });
        }
        Ok((id, AlterShareGroupOffsetsResponse { responses, ..Default::default() }))
    }

    /// Handles a `DeleteShareGroupOffsets`.
    pub fn delete_share_group_offsets(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &DeleteShareGroupOffsetsRequest,
        topics: &dyn Topics,
    ) -> Effects {
        let mut fx = Effects::default();
        match self.delete_share_offsets(request, topics) {
            Ok((id, response)) => {
                self.park(now, context.waiter(), Parked::DeleteOffsets(response), &[id], &mut fx);
            }
            Err(Rejection(error, message)) => {
                let (error_code, error_message) = (error.code(), message.map(bounded_message));
                let response =
                    DeleteShareGroupOffsetsResponse { error_code, error_message, ..Default::default() };
                fx.complete(context.waiter(), Response::DeleteShareGroupOffsets(response));
            }
        }
        fx
    }

    fn delete_share_offsets(
        &mut self,
        request: &DeleteShareGroupOffsetsRequest,
        topics: &dyn Topics,
    ) -> Result<(Arc<str>, DeleteShareGroupOffsetsResponse), Rejection> {
        self.check_offsets_change(&request.group_id)?;
        let Some(group) = self.modern.share.get_mut(request.group_id.as_str()) else {
            return Err(self.not_found(GroupType::Share, &request.group_id));
        };
        let mut responses = Vec::with_capacity(request.topics.len());
        for name in request.topics.iter().map(|topic| &topic.topic_name) {
            let outcome = match topics.id_of(name) {
                _ if !topics.is_allowed(name) => Err(NOT_AUTHORIZED),
                None => Err(UNKNOWN),
                Some(topic_id) if group.partitions.has_topic(topic_id) => Ok(topic_id),
                Some(_) => {
                    Err((ErrorCode::UnknownTopicOrPartition, "There is no offset information to delete."))
                }
            };
            if let Ok(topic_id) = outcome {
                group.delete_state(topic_id);
            }
            let (error_code, error_message) = error_fields(outcome.err());
            let (topic_name, topic_id) = (name.clone(), outcome.unwrap_or_default());
            responses.push(DeleteShareGroupOffsetsResponseTopic {
                topic_name,
                topic_id,
                error_code,
                error_message,
            });
        }
        Ok((Arc::clone(group.id()), DeleteShareGroupOffsetsResponse { responses, ..Default::default() }))
    }

    fn check_offsets_change(&self, id: &str) -> Result<(), Rejection> {
        if id.is_empty() {
            return Err(ErrorCode::InvalidGroupId.into());
        }
        self.check_parking(id)?;
        match self.modern.share.get(id).map_or(0, ShareGroup::member_count) {
            0 => Ok(self.check_adding_keys(id)?),
            count => {
                let message =
                    format!("Group {id} has {count} members. Stop them before changing its offsets.");
                Err(Rejection::new(ErrorCode::NonEmptyGroup, message))
            }
        }
    }
}

fn error_fields(failure: Option<(ErrorCode, &str)>) -> (i16, Option<String>) {
    failure.map_or((0, None), |(error, message)| (error.code(), Some(message.to_owned())))
}
