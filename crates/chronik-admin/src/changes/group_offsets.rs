//! Reads, copies and deletes a group's committed offsets.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use chronik_protocol::messages::{OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest};
use chronik_types::{ErrorCode, TopicPartition};

use super::RETRY_BACKOFF;
use super::groups::coordinator;
use crate::error::{AdminError, to_error};

/// A committed offset with the metadata that applications such as Kafka Streams store with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The offset.
    pub offset: i64,
    /// The leader epoch of the last consumed record, or -1.
    pub leader_epoch: i32,
    /// The application's metadata.
    pub metadata: Option<String>,
}

/// Returns a group's committed offsets. A group that does not exist has none.
pub fn committed_offsets(
    client: &Client,
    group: &str,
    deadline: Deadline,
) -> Result<BTreeMap<TopicPartition, CommittedOffset>, AdminError> {
    let wanted = OffsetFetchRequestGroup {
        group_id: group.to_owned(),
        member_epoch: -1,
        topics: None,
        ..Default::default()
    };
    let request = OffsetFetchRequest { groups: vec![wanted], ..Default::default() };
    loop {
        let response = client.node(coordinator(client, group, deadline)?, &request, deadline)?;
        let code = response.groups.first().map_or(response.error_code, |group| group.error_code);
        match to_error(code) {
            None | Some(ErrorCode::GroupIdNotFound) => {}
            Some(error) if error.is_retriable() && deadline.pause(RETRY_BACKOFF) => continue,
            Some(_) => {
                return Err(AdminError::rejected(format!("cannot read the offsets of {group}"), code, None));
            }
        }
        let mut offsets = BTreeMap::new();
        let mut add = |topic: &str, partition: i32, offset, leader_epoch, metadata| {
            if offset >= 0 {
                offsets.insert(
                    TopicPartition::new(topic, partition),
                    CommittedOffset { offset, leader_epoch, metadata },
                );
            }
        };
        // The topics are at the top level before version 8.
        for topic in response.topics {
            for it in topic.partitions {
                add(
                    &topic.name,
                    it.partition_index,
                    it.committed_offset,
                    it.committed_leader_epoch,
                    it.metadata,
                );
            }
        }
        for topic in response.groups.into_iter().flat_map(|group| group.topics) {
            for it in topic.partitions {
                add(
                    &topic.name,
                    it.partition_index,
                    it.committed_offset,
                    it.committed_leader_epoch,
                    it.metadata,
                );
            }
        }
        return Ok(offsets);
    }
}

/// Commits offsets with their metadata for an empty group, creating the group if it does not exist.
pub fn copy_offsets(
    client: &Client,
    group: &str,
    offsets: &BTreeMap<TopicPartition, CommittedOffset>,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let partitions = offsets.iter().map(|(id, committed)| {
        let partition = OffsetCommitRequestPartition {
            partition_index: id.partition.0,
            committed_offset: committed.offset,
            committed_leader_epoch: committed.leader_epoch,
            committed_metadata: committed.metadata.clone(),
        };
        (id, partition)
    });
    let topics = by_topic(partitions).map(|(name, partitions)| OffsetCommitRequestTopic {
        name,
        partitions,
        ..Default::default()
    });
    let request = OffsetCommitRequest {
        group_id: group.to_owned(),
        generation_id_or_member_epoch: -1,
        topics: topics.collect(),
        ..Default::default()
    };
    loop {
        let response = client.node(coordinator(client, group, deadline)?, &request, deadline)?;
        let mut results = response
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |it| (&topic.name, it.error_code)));
        let Some((topic, code)) = results.find(|(_, code)| to_error(*code).is_some()) else { return Ok(()) };
        if !should_retry(code, deadline) {
            return Err(rejection(format!("cannot copy the offsets of {topic} to {group}"), code));
        }
    }
}

/// Deletes committed offsets. The group's members must not be subscribed to these topics.
pub fn delete_offsets(
    client: &Client,
    group: &str,
    ids: &[TopicPartition],
    deadline: Deadline,
) -> Result<(), AdminError> {
    let partitions =
        ids.iter().map(|id| (id, OffsetDeleteRequestPartition { partition_index: id.partition.0 }));
    let topics = by_topic(partitions).map(|(name, partitions)| OffsetDeleteRequestTopic { name, partitions });
    let request = OffsetDeleteRequest { group_id: group.to_owned(), topics: topics.collect() };
    loop {
        let response = client.node(coordinator(client, group, deadline)?, &request, deadline)?;
        let results = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| (format!("{group} for {}", topic.name), it.error_code))
        });
        let mut results = [(group.to_owned(), response.error_code)].into_iter().chain(results);
        let Some((object, code)) = results.find(|(_, code)| to_error(*code).is_some()) else { return Ok(()) };
        if !should_retry(code, deadline) {
            return Err(rejection(format!("cannot delete the offsets of {object}"), code));
        }
    }
}

pub(crate) fn by_topic<'a, P>(
    partitions: impl Iterator<Item = (&'a TopicPartition, P)>,
) -> impl Iterator<Item = (String, Vec<P>)> {
    let mut topics: BTreeMap<String, Vec<P>> = BTreeMap::new();
    for (id, partition) in partitions {
        topics.entry(id.topic.to_string()).or_default().push(partition);
    }
    topics.into_iter()
}

pub(super) fn should_retry(code: i16, deadline: Deadline) -> bool {
    to_error(code).is_some_and(|error| error.is_retriable() && error != ErrorCode::UnknownTopicOrPartition)
        && deadline.pause(RETRY_BACKOFF)
}

fn rejection(operation: String, code: i16) -> AdminError {
    let has_members = matches!(
        to_error(code),
        Some(
            ErrorCode::GroupSubscribedToTopic
                | ErrorCode::NonEmptyGroup
                | ErrorCode::UnknownMemberId
                | ErrorCode::RebalanceInProgress
                | ErrorCode::IllegalGeneration
        )
    );
    AdminError::rejected(
        operation,
        code,
        has_members.then_some("the group has members; stop its consumers first"),
    )
}
