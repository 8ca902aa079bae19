//! Reads, resets and deletes the start offsets of a share group (KIP-932).

use std::collections::{BTreeMap, BTreeSet};

use chronik_client::{Client, ClientError, Deadline};
use chronik_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use chronik_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use chronik_protocol::messages::{AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest};
use chronik_types::{ErrorCode, TopicPartition};

use super::group_offsets::{by_topic, should_retry};
use super::groups::coordinator;
use crate::error::{AdminError, to_error};
use crate::groups::share_offsets_request;

/// An error code in a response, with the topic that it concerns and the broker's message.
type Outcome<'a> = (Option<&'a str>, i16, Option<&'a str>);

/// Returns the partitions for which a share group has state, with their start offsets if they have one. Returns no
/// partitions if there is no such share group.
pub fn share_start_offsets(
    client: &Client,
    group: &str,
    deadline: Deadline,
) -> Result<BTreeMap<TopicPartition, Option<i64>>, AdminError> {
    let request = share_offsets_request(vec![group.to_owned()]);
    loop {
        let response = match client.node(coordinator(client, group, deadline)?, &request, deadline) {
            Err(ClientError::Unsupported { .. }) => return Ok(BTreeMap::new()),
            response => response?,
        };
        let described = response.groups.into_iter().next().unwrap_or_default();
        if let Some(ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion) =
            to_error(described.error_code)
        {
            return Ok(BTreeMap::new());
        }
        let partitions = || {
            described
                .topics
                .iter()
                .flat_map(|topic| topic.partitions.iter().map(move |it| (&*topic.topic_name, it)))
        };
        let outcomes =
            partitions().map(|(topic, it)| (Some(topic), it.error_code, it.error_message.as_deref()));
        let overall = (None, described.error_code, described.error_message.as_deref());
        if is_done("read", group, [overall].into_iter().chain(outcomes), deadline)? {
            let offsets = partitions().map(|(topic, it)| {
                (
                    TopicPartition::new(topic, it.partition_index),
                    (it.start_offset >= 0).then_some(it.start_offset),
                )
            });
            return Ok(offsets.collect());
        }
    }
}

/// Fails if the cluster has no share groups.
pub(super) fn require_share_groups(
    client: &Client,
    group: &str,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let unsupported = ErrorCode::UnsupportedVersion.code();
    let response = client.any(&share_offsets_request(vec![group.to_owned()]), deadline)?;
    if response.groups.iter().any(|it| it.error_code == unsupported) {
        is_done("reset", group, std::iter::once((None, unsupported, None)), deadline)?;
    }
    Ok(())
}

/// Sets start offsets of an empty share group, creating the group if it does not exist. The partitions lose their
/// delivery counts and acknowledgements.
pub fn reset_share_offsets(
    client: &Client,
    group: &str,
    offsets: &BTreeMap<TopicPartition, i64>,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let partitions = offsets.iter().map(|(id, offset)| {
        (
            id,
            AlterShareGroupOffsetsRequestPartition { partition_index: id.partition.0, start_offset: *offset },
        )
    });
    let topics = by_topic(partitions)
        .map(|(topic_name, partitions)| AlterShareGroupOffsetsRequestTopic { topic_name, partitions });
    let request = AlterShareGroupOffsetsRequest { group_id: group.to_owned(), topics: topics.collect() };
    loop {
        let response = client.node(coordinator(client, group, deadline)?, &request, deadline)?;
        let outcomes = response.responses.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|it| (Some(&*topic.topic_name), it.error_code, it.error_message.as_deref()))
        });
        let overall = (None, response.error_code, response.error_message.as_deref());
        if is_done("reset", group, [overall].into_iter().chain(outcomes), deadline)? {
            return Ok(());
        }
    }
}

/// Deletes the state that an empty share group has for whole topics.
pub fn delete_share_offsets(
    client: &Client,
    group: &str,
    topics: &BTreeSet<&str>,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let mut pending: Vec<_> = topics
        .iter()
        .map(|name| DeleteShareGroupOffsetsRequestTopic { topic_name: (*name).to_owned() })
        .collect();
    loop {
        let request = DeleteShareGroupOffsetsRequest { group_id: group.to_owned(), topics: pending.clone() };
        let response = client.node(coordinator(client, group, deadline)?, &request, deadline)?;
        let outcomes = response
            .responses
            .iter()
            .map(|it| (Some(&*it.topic_name), it.error_code, it.error_message.as_deref()));
        let overall = (None, response.error_code, response.error_message.as_deref());
        if is_done("delete", group, [overall].into_iter().chain(outcomes), deadline)? {
            return Ok(());
        }
        // Deleting a topic's state a second time is an error.
        let deleted = || response.responses.iter().filter(|it| to_error(it.error_code).is_none());
        pending.retain(|topic| deleted().all(|it| it.topic_name != topic.topic_name));
    }
}

/// Returns whether a request succeeded. Returns false, after a pause, if it should be sent again.
fn is_done<'a>(
    verb: &str,
    group: &str,
    mut outcomes: impl Iterator<Item = Outcome<'a>>,
    deadline: Deadline,
) -> Result<bool, AdminError> {
    let Some((topic, code, message)) = outcomes.find(|(_, code, _)| to_error(*code).is_some()) else {
        return Ok(true);
    };
    if should_retry(code, deadline) {
        return Ok(false);
    }
    let message = match to_error(code) {
        Some(ErrorCode::NonEmptyGroup) => Some("the group has members; stop its consumers first"),
        Some(ErrorCode::UnsupportedVersion) => Some("share groups are not enabled on this cluster"),
        Some(_) | None => message,
    };
    let topic = topic.map_or_default(|topic| format!(" for {topic}"));
    Err(AdminError::rejected(format!("cannot {verb} the start offsets of {group}{topic}"), code, message))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn first_error_is_reported_with_its_topic_and_remedy() {
        let run = |overall: ErrorCode, of_topic: ErrorCode| {
            let outcomes = [(None, overall.code(), None), (Some("jobs"), of_topic.code(), None)];
            let deadline = Deadline::after(Duration::ZERO);
            is_done("reset", "g", outcomes.into_iter(), deadline).map_err(|error| error.to_string())
        };
        assert_eq!(run(ErrorCode::None, ErrorCode::None), Ok(true));
        assert_eq!(
            run(ErrorCode::NonEmptyGroup, ErrorCode::None).unwrap_err(),
            "cannot reset the start offsets of g: the group has members; stop its consumers first (NON_EMPTY_GROUP)"
        );
        assert_eq!(
            run(ErrorCode::None, ErrorCode::TopicAuthorizationFailed).unwrap_err(),
            "cannot reset the start offsets of g for jobs: TOPIC_AUTHORIZATION_FAILED"
        );
    }
}
