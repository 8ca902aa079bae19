//! `DescribeProducers` (key 61, version 0): returns the active producers of partitions (KIP-664).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_log::ProducerSummary;
use chronik_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use chronik_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse};
use chronik_security::{Resource as AclResource, ResourceType};
use chronik_types::{ErrorCode, Offset, validate_topic_name};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::{Permissions, rejection};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct DescribeProducers;

impl Api for DescribeProducers {
    type Request = DescribeProducersRequest;
    type Response = DescribeProducersResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Topic });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeProducersRequest) {
        let permissions = broker.access_control.permissions(&context);
        // Skip duplicate partitions, also across duplicate topics, because each description can be large.
        let mut described_by_topic: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
        let topics = request
            .topics
            .into_iter()
            .map(|topic| {
                let topic_error = topic_error(broker, &permissions, &topic.name);
                let described = described_by_topic.entry(topic.name.clone()).or_default();
                let partitions = topic
                    .partition_indexes
                    .iter()
                    .filter(|index| described.insert(**index))
                    .map(|index| match &topic_error {
                        Some(ApiError { code, message }) => PartitionResponse {
                            partition_index: *index,
                            error_code: code.code(),
                            error_message: Some(message.clone()),
                            ..Default::default()
                        },
                        None => partition(broker, &topic.name, *index),
                    })
                    .collect();
                TopicResponse { name: topic.name, partitions }
            })
            .collect();
        context.reply(&DescribeProducersResponse { topics, ..Default::default() });
    }
}

fn topic_error(broker: &Broker, permissions: &Permissions<'_>, name: &str) -> Option<ApiError> {
    if let Err(error) = validate_topic_name(name) {
        return Some(ApiError::new(
            ErrorCode::InvalidTopicException,
            format!("Topic name is invalid: {error}"),
        ));
    }
    if !permissions.authorize(Operation::Read, AclResource::topic(name)) {
        let (error, text) = rejection(ResourceType::Topic);
        return Some(ApiError::new(error, text.to_owned()));
    }
    match broker.cluster.metadata.image().topic(name) {
        Some(_) => None,
        None => Some(ApiError::new(
            ErrorCode::UnknownTopicOrPartition,
            "This server does not host this topic-partition.".to_owned(),
        )),
    }
}

fn partition(broker: &Broker, topic: &str, index: i32) -> PartitionResponse {
    let response = PartitionResponse { partition_index: index, ..Default::default() };
    // Followers respond too: `kafka-transactions.sh --broker-id` queries all replicas of one broker.
    match broker.partitions.partition_by_name(topic, index) {
        Ok(partition) => PartitionResponse {
            active_producers: partition.log().active_producers().iter().map(producer).collect(),
            ..response
        },
        Err(error) => PartitionResponse { error_code: error.code(), ..response },
    }
}

fn producer(summary: &ProducerSummary) -> ProducerState {
    ProducerState {
        producer_id: summary.producer_id.get(),
        producer_epoch: i32::from(summary.producer_epoch.get()),
        last_sequence: summary.last_sequence,
        last_timestamp: summary.last_timestamp.get(),
        coordinator_epoch: summary.coordinator_epoch,
        current_txn_start_offset: summary.current_txn_start_offset.map_or(-1, Offset::get),
    }
}
