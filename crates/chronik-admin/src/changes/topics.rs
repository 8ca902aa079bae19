//! Creates, expands, deletes and trims topics.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use chronik_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
};
use chronik_types::TopicPartition;
use serde::Serialize;

use super::{send_to_controller, timeout_ms};
use crate::error::{AdminError, to_error};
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
    let configs =
        configs.iter().map(|(name, value)| CreatableTopicConfig { name: name.clone(), value: value.clone() });
    let configs: Vec<_> = configs.collect();
    let topic = |name: &String| CreatableTopic {
        name: name.clone(),
        num_partitions: partition_count.unwrap_or(-1),
        replication_factor: replica_count.unwrap_or(-1),
        assignments: Vec::new(),
        configs: configs.clone(),
    };
    let request = CreateTopicsRequest {
        topics: names.iter().map(topic).collect(),
        timeout_ms: timeout_ms(deadline),
        validate_only,
    };
    let response = send_to_controller(client, &request, deadline)?;
    let created = response.topics.into_iter().map(|topic| {
        if to_error(topic.error_code).is_some() {
            let operation = format!("cannot create {}", topic.name);
            return Err(AdminError::rejected(operation, topic.error_code, topic.error_message.as_deref()));
        }
        Ok(NewTopic {
            topic: topic.name,
            partition_count: Some(topic.num_partitions).filter(|count| *count > 0),
            replica_count: Some(topic.replication_factor).filter(|count| *count > 0),
        })
    });
    created.collect()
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

/// Deletes topics and their records.
pub fn delete_topics(client: &Client, names: &[String], deadline: Deadline) -> Result<(), AdminError> {
    let request = DeleteTopicsRequest {
        topic_names: names.to_vec(),
        timeout_ms: timeout_ms(deadline),
        ..DeleteTopicsRequest::default()
    };
    let response = send_to_controller(client, &request, deadline)?;
    let failed = response.responses.iter().find(|response| to_error(response.error_code).is_some());
    failed.map_or(Ok(()), |failed| {
        let operation = format!("cannot delete {}", failed.name.as_deref().unwrap_or_default());
        Err(AdminError::rejected(operation, failed.error_code, failed.error_message.as_deref()))
    })
}

/// Deletes the records before the given offset in each partition.
pub fn trim(
    client: &Client,
    layout: &Layout,
    offsets: &BTreeMap<TopicPartition, i64>,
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
                if to_error(partition.error_code).is_some() {
                    let operation = format!("cannot trim {}-{}", topic.name, partition.partition_index);
                    return Err(AdminError::rejected(operation, partition.error_code, None));
                }
            }
        }
    }
    Ok(())
}
