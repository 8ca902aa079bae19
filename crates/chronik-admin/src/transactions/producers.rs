//! Describes the idempotent and transactional producers that partition leaders track.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::DescribeProducersRequest;
use chronik_protocol::messages::describe_producers_request::TopicRequest;
use chronik_types::{TimestampMs, TopicPartition};
use serde::Serialize;

use crate::error::{AdminError, to_error};
use crate::layout::Layout;
use crate::time::iso_time;

/// A producer's state in one partition.
#[derive(Clone, Debug, Serialize)]
pub struct ActiveProducer {
    /// The topic.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The producer id.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i32,
    /// The sequence number of the last record, if any.
    pub last_sequence: Option<i32>,
    /// The timestamp of the last write, if any.
    pub last_time: Option<String>,
    /// The same time as a timestamp.
    #[serde(skip)]
    pub last_timestamp: TimestampMs,
    /// The coordinator epoch of the last marker, if any.
    pub coordinator_epoch: Option<i32>,
    /// The first offset of the open transaction, if there is one.
    pub transaction_start_offset: Option<i64>,
}

/// Returns the producers of the partitions, sorted by partition and producer id.
pub fn describe_producers(
    client: &Client,
    layout: &Layout,
    ids: &[TopicPartition],
    deadline: Deadline,
) -> Result<Vec<ActiveProducer>, AdminError> {
    let mut requests: BTreeMap<i32, DescribeProducersRequest> = BTreeMap::new();
    for id in ids {
        let topics =
            &mut requests.entry(leader(layout, id, "describe the producers of")?).or_default().topics;
        match topics.last_mut().filter(|topic| *topic.name == *id.topic) {
            Some(topic) => topic.partition_indexes.push(id.partition.0),
            None => topics
                .push(TopicRequest { name: id.topic.to_string(), partition_indexes: vec![id.partition.0] }),
        }
    }
    let mut producers = Vec::new();
    for response in client.each(requests, deadline).into_values() {
        for topic in response?.topics {
            for partition in topic.partitions {
                let index = partition.partition_index;
                if to_error(partition.error_code).is_some() {
                    let operation = format!("cannot describe the producers of {}-{index}", topic.name);
                    let message = partition.error_message.as_deref();
                    return Err(AdminError::rejected(operation, partition.error_code, message));
                }
                producers.extend(partition.active_producers.iter().map(|state| ActiveProducer {
                    topic: topic.name.clone(),
                    partition: index,
                    producer_id: state.producer_id,
                    producer_epoch: state.producer_epoch,
                    last_sequence: Some(state.last_sequence).filter(|sequence| *sequence >= 0),
                    last_time: iso_time(TimestampMs(state.last_timestamp)),
                    last_timestamp: TimestampMs(state.last_timestamp),
                    coordinator_epoch: Some(state.coordinator_epoch).filter(|epoch| *epoch >= 0),
                    transaction_start_offset:
                        Some(state.current_txn_start_offset).filter(|offset| *offset >= 0),
                }));
            }
        }
    }
    producers.sort_by_cached_key(|it| (it.topic.clone(), it.partition, it.producer_id));
    Ok(producers)
}

/// Returns a partition's leader. `action` completes "cannot … PARTITION" in the error.
pub(crate) fn leader(layout: &Layout, id: &TopicPartition, action: &str) -> Result<i32, AdminError> {
    layout.partition(id).and_then(|partition| partition.leader).ok_or_else(|| AdminError::Unavailable {
        operation: format!("cannot {action} {id}"),
        reason: "the partition has no leader; run 'chronik status' for details".to_owned(),
    })
}
