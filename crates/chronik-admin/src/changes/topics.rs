//! Creates, expands, deletes and trims topics.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use chronik_protocol::messages::delete_topics_response::DeletableTopicResult;
use chronik_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
};
use chronik_types::{ErrorCode, TopicPartition};
use serde::Serialize;

use super::{send_to_controller, timeout_ms};
use crate::configs::{ignored_warnings, topic_warnings};
use crate::error::{AdminError, reason, to_error};
use crate::layout::Layout;

/// A topic that was created, or would be in a dry run.
#[derive(Clone, Debug, Serialize)]
pub struct NewTopic {
    /// The topic name.
    pub topic: String,
    /// The partition count, or `None` if the broker is too old to report it.
    pub partition_count: Option<i32>,
    /// The replication factor.
    pub replica_count: Option<i16>,
    /// The warnings about configs that have no effect.
    #[serde(skip)]
    pub warnings: Vec<String>,
}

/// The result of creating one topic.
#[derive(Debug)]
pub enum Creation {
    /// The topic was created, or would be in a dry run.
    Created(NewTopic),
    /// The named topic already exists.
    Exists(String, AdminError),
    /// The named topic was rejected for another reason.
    Failed(String, AdminError),
}

/// Creates topics that share a partition count, replication factor and configs. `None` selects the cluster default.
/// With `validate_only`, nothing is created.
pub fn create_topics(
    client: &Client,
    names: &[String],
    partition_count: Option<i32>,
    replica_count: Option<i16>,
    configs: &[(String, Option<String>)],
    validate_only: bool,
    deadline: Deadline,
) -> Result<Vec<NewTopic>, AdminError> {
    let results =
        create_each_topic(client, names, partition_count, replica_count, configs, validate_only, deadline)?;
    let created = results.into_iter().map(|result| match result {
        Creation::Created(topic) => Ok(topic),
        Creation::Exists(_, error) | Creation::Failed(_, error) => Err(error),
    });
    created.collect()
}

/// Like [`create_topics`], with a result for each topic, in the order of `names`.
pub fn create_each_topic(
    client: &Client,
    names: &[String],
    partition_count: Option<i32>,
    replica_count: Option<i16>,
    configs: &[(String, Option<String>)],
    validate_only: bool,
    deadline: Deadline,
) -> Result<Vec<Creation>, AdminError> {
    let ignored = ignored_warnings(client, configs, deadline);
    let requested =
        configs.iter().map(|(name, value)| CreatableTopicConfig { name: name.clone(), value: value.clone() });
    let requested: Vec<_> = requested.collect();
    let topic = |name: &String| CreatableTopic {
        name: name.clone(),
        num_partitions: partition_count.unwrap_or(-1),
        replication_factor: replica_count.unwrap_or(-1),
        assignments: Vec::new(),
        configs: requested.clone(),
    };
    let request = CreateTopicsRequest {
        topics: names.iter().map(topic).collect(),
        timeout_ms: timeout_ms(deadline),
        validate_only,
    };
    let mut response = send_to_controller(client, &request, deadline)?;
    response.topics.sort_by_cached_key(|topic| names.iter().position(|name| *name == topic.name));
    let created = response.topics.into_iter().map(|topic| {
        if let Some(code) = to_error(topic.error_code) {
            let operation = format!("cannot create {}", topic.name);
            let error = AdminError::rejected(operation, topic.error_code, topic.error_message.as_deref());
            let result =
                if code == ErrorCode::TopicAlreadyExists { Creation::Exists } else { Creation::Failed };
            return result(topic.name, error);
        }
        let effective = topic.configs.iter().flatten();
        let effective = effective.filter_map(|it| Some((it.name.as_str(), it.value.as_deref()?)));
        let mut warnings = topic_warnings(&topic.name, configs, effective);
        warnings.extend_from_slice(&ignored);
        Creation::Created(NewTopic {
            warnings,
            topic: topic.name,
            partition_count: Some(topic.num_partitions).filter(|count| *count > 0),
            replica_count: Some(topic.replication_factor).filter(|count| *count > 0),
        })
    });
    Ok(created.collect())
}

/// Increases a topic's partition count to `count`.
pub fn add_partitions(
    client: &Client,
    topic: &str,
    count: i32,
    validate_only: bool,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let request = CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic { name: topic.to_owned(), count, assignments: None }],
        timeout_ms: timeout_ms(deadline),
        validate_only,
    };
    let response = send_to_controller(client, &request, deadline)?;
    let failed = response.results.iter().find(|result| to_error(result.error_code).is_some());
    failed.map_or(Ok(()), |failed| {
        let operation = format!("cannot increase the partition count of {topic} to {count}");
        Err(AdminError::rejected(operation, failed.error_code, failed.error_message.as_deref()))
    })
}

/// Deletes topics and their records. If only some are deleted, the error names both groups.
pub fn delete_topics(client: &Client, names: &[String], deadline: Deadline) -> Result<(), AdminError> {
    let request = DeleteTopicsRequest {
        topic_names: names.to_vec(),
        timeout_ms: timeout_ms(deadline),
        ..DeleteTopicsRequest::default()
    };
    let response = send_to_controller(client, &request, deadline)?;
    let (failed, deleted): (Vec<_>, Vec<_>) =
        response.responses.iter().partition(|response| to_error(response.error_code).is_some());
    let Some(first) = failed.first() else { return Ok(()) };
    let names = |responses: &[&DeletableTopicResult]| {
        responses.iter().filter_map(|response| response.name.as_deref()).collect::<Vec<_>>().join(", ")
    };
    let others = if deleted.is_empty() { String::new() } else { format!("; deleted {}", names(&deleted)) };
    let reason = reason(first.error_code, first.error_message.as_deref()) + &others;
    Err(AdminError::of_code(format!("cannot delete {}", names(&failed)), first.error_code, reason))
}

/// Deletes the records before the given offset in each partition.
pub fn trim(
    client: &Client,
    layout: &Layout,
    offsets: &BTreeMap<TopicPartition, i64>,
    deadline: Deadline,
) -> Result<(), AdminError> {
    delete_records(client, layout, offsets, None, deadline)
}

/// Fails if [`trim`] would, and deletes nothing.
pub fn validate_trim(
    client: &Client,
    layout: &Layout,
    offsets: &BTreeMap<TopicPartition, i64>,
    deadline: Deadline,
) -> Result<(), AdminError> {
    // The API cannot validate, but a broker checks the offset last. Only -1 has a meaning below 0.
    let invalid = offsets.keys().map(|id| (id.clone(), -2)).collect();
    delete_records(client, layout, &invalid, Some(ErrorCode::OffsetOutOfRange), deadline)
}

/// The error `expected` counts as a success.
fn delete_records(
    client: &Client,
    layout: &Layout,
    offsets: &BTreeMap<TopicPartition, i64>,
    expected: Option<ErrorCode>,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let mut requests: BTreeMap<i32, DeleteRecordsRequest> = BTreeMap::new();
    for (id, offset) in offsets {
        let leader = layout.partition(id).and_then(|partition| partition.leader).ok_or_else(|| {
            AdminError::Unavailable {
                operation: format!("cannot trim {id}"),
                reason: "the partition has no leader; run 'chronik status' for details".to_owned(),
            }
        })?;
        let request = requests
            .entry(leader)
            .or_insert_with(|| DeleteRecordsRequest { timeout_ms: timeout_ms(deadline), topics: Vec::new() });
        if request.topics.last().is_none_or(|topic| *topic.name != *id.topic) {
            request.topics.push(DeleteRecordsTopic { name: id.topic.to_string(), partitions: Vec::new() });
        }
        if let Some(topic) = request.topics.last_mut() {
            topic
                .partitions
                .push(DeleteRecordsPartition { partition_index: id.partition.0, offset: *offset });
        }
    }
    for response in client.each(requests, deadline).into_values() {
        for topic in response?.topics {
            for partition in topic.partitions {
                if let Some(error) = to_error(partition.error_code).filter(|it| Some(*it) != expected) {
                    let operation = format!("cannot trim {}-{}", topic.name, partition.partition_index);
                    // The response has no message.
                    let cause = (error == ErrorCode::PolicyViolation).then_some(
                        "the topic lacks 'delete' in cleanup.policy, is a read-only mirror, or belongs to the schema \
                         registry",
                    );
                    return Err(AdminError::rejected(operation, partition.error_code, cause));
                }
            }
        }
    }
    Ok(())
}
