//! Resets and deletes consumer groups through their coordinators.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::{DeleteGroupsRequest, OffsetCommitRequest};
use chronik_types::{ErrorCode, TopicPartition};

use super::RETRY_BACKOFF;
use crate::error::{AdminError, to_error};
use crate::layout::Layout;

/// Builds a commit from outside the group, which generation -1 and an empty member id indicate.
pub fn commit_request(group: &str, offsets: &BTreeMap<TopicPartition, i64>) -> OffsetCommitRequest {
    let mut topics: Vec<OffsetCommitRequestTopic> = Vec::new();
    for (id, offset) in offsets {
        if topics.last().is_none_or(|topic| *topic.name != *id.topic) {
            let name = id.topic.to_string();
            topics.push(OffsetCommitRequestTopic { name, ..OffsetCommitRequestTopic::default() });
        }
        if let Some(topic) = topics.last_mut() {
            topic.partitions.push(OffsetCommitRequestPartition {
                partition_index: id.partition.0,
                committed_offset: *offset,
                committed_leader_epoch: -1,
                committed_metadata: Some(String::new()),
            });
        }
    }
    OffsetCommitRequest {
        group_id: group.to_owned(),
        generation_id_or_member_epoch: -1,
        topics,
        ..OffsetCommitRequest::default()
    }
}

/// Commits offsets for an empty group, creating the group if it does not exist.
pub fn commit_offsets(
    client: &Client,
    group: &str,
    offsets: &BTreeMap<TopicPartition, i64>,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let request = commit_request(group, offsets);
    let operation = || format!("cannot reset {group}");
    loop {
        let response = client.node(coordinator(client, group, deadline)?, &request, deadline)?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let Some(failed) = partitions.find(|partition| to_error(partition.error_code).is_some()) else {
            return Ok(());
        };
        match to_error(failed.error_code) {
            Some(
                ErrorCode::UnknownMemberId | ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration,
            ) => {
                let message = "a member has joined the group; stop its consumers first";
                return Err(AdminError::rejected(operation(), failed.error_code, Some(message)));
            }
            Some(error) if error.is_retriable() && deadline.pause(RETRY_BACKOFF) => {}
            Some(_) | None => return Err(AdminError::rejected(operation(), failed.error_code, None)),
        }
    }
}

/// Deletes an empty group and its committed offsets.
pub fn delete_group(client: &Client, group: &str, deadline: Deadline) -> Result<(), AdminError> {
    let request = DeleteGroupsRequest { groups_names: vec![group.to_owned()] };
    loop {
        let response = client.node(coordinator(client, group, deadline)?, &request, deadline)?;
        let code = response.results.first().map_or(0, |result| result.error_code);
        match to_error(code) {
            None => return Ok(()),
            Some(error) if error.is_retriable() && deadline.pause(RETRY_BACKOFF) => {}
            Some(error) => {
                let message = (error == ErrorCode::NonEmptyGroup)
                    .then_some("the group has members; stop its consumers first");
                return Err(AdminError::rejected(format!("cannot delete group {group}"), code, message));
            }
        }
    }
}

/// Finds a group's coordinator. Retries, because the first lookup in a cluster creates `__consumer_offsets`.
pub fn coordinator(client: &Client, group: &str, deadline: Deadline) -> Result<i32, AdminError> {
    loop {
        let response = client.coordinator(group, deadline)?;
        match to_error(response.error_code) {
            None => {
                // Refresh the metadata if the client does not know that node's address.
                if !client.nodes().iter().any(|node| node.id == response.node_id) {
                    Layout::fetch(client, [""; 0], deadline)?;
                }
                return Ok(response.node_id);
            }
            Some(error) if error.is_retriable() && deadline.pause(RETRY_BACKOFF) => {}
            Some(_) => {
                let operation = format!("cannot find the coordinator of {group}");
                return Err(AdminError::rejected(
                    operation,
                    response.error_code,
                    response.error_message.as_deref(),
                ));
            }
        }
    }
}
