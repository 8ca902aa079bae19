//! `DescribeTopicPartitions` (key 75, version 0): returns topics and their partitions, with pagination (KIP-966).
//!
//! Topics are sorted by name, starting at the cursor. A page ends at the lower of the client's and the broker's
//! partition limit, and returns the cursor of the next page. An empty topic list requests all topics.

use crate::cluster::is_reachable;
use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{is_internal_topic, is_listed_topic};
use chronik_metadata::{MetadataImage, PartitionImage, PartitionKey, TopicImage};
use chronik_protocol::messages::describe_topic_partitions_request::Cursor;
use chronik_protocol::messages::describe_topic_partitions_response::{
    Cursor as NextCursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use chronik_protocol::messages::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
use chronik_security::Resource as AclResource;
use chronik_types::{ErrorCode, NodeId, PartitionIndex, TopicId, validate_topic_name};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::Permissions;
use crate::broker::Broker;
use crate::connection::Connection;
use crate::context::RequestContext;

use super::authorized_operations::TOPIC_OPERATIONS;

/// The handler of this API.
pub(super) struct DescribeTopicPartitions;

impl Api for DescribeTopicPartitions {
    type Request = DescribeTopicPartitionsRequest;
    type Response = DescribeTopicPartitionsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Topic });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeTopicPartitionsRequest) {
        let image = broker.cluster.metadata.image();
        let limit = request
            .response_partition_limit
            .min(broker.cluster.config.max_request_partition_size_limit)
            .max(1);
        let limit = usize::try_from(limit).unwrap_or(1);
        let cursor = request.cursor.as_ref();
        let start_name = cursor.map_or("", |cursor| cursor.topic_name.as_str());
        let wants_all = request.topics.is_empty();
        let is_legal = cursor.is_none_or(|cursor| {
            let names_its_topic =
                wants_all || request.topics.iter().any(|topic| topic.name == cursor.topic_name);
            0 <= cursor.partition_index && names_its_topic
        });
        if !is_legal {
            let topics = request.topics.iter().map(|topic| refused(&topic.name)).collect();
            context.reply(&DescribeTopicPartitionsResponse { topics, ..Default::default() });
            return;
        }
        let permissions = broker.access_control.permissions(&context);
        let connection = Arc::clone(&context.connection);
        let mut page = Page {
            broker,
            connection: &connection,
            image: &image,
            permissions: &permissions,
            cursor,
            remaining_count: limit,
            response: DescribeTopicPartitionsResponse::default(),
        };
        if wants_all {
            let is_shown = |name: &str| permissions.is_visible(Operation::Describe, AclResource::topic(name));
            let listed = image.topics().filter(|topic| is_listed_topic(&topic.name) && is_shown(&topic.name));
            for topic in listed.filter(|topic| start_name <= &*topic.name) {
                if !page.add(&topic.name) {
                    break;
                }
            }
        } else {
            let names: BTreeSet<&str> = request.topics.iter().map(|topic| topic.name.as_str()).collect();
            let may_see = |name: &&&str| permissions.authorize(Operation::Describe, AclResource::topic(name));
            let (allowed, denied): (Vec<&str>, Vec<&str>) = names.range(start_name..).partition(may_see);
            for name in allowed {
                if !page.add(name) {
                    break;
                }
            }
            page.response.topics.extend(denied.into_iter().map(denial));
        }
        context.reply(&page.response);
    }
}

/// A response under construction.
struct Page<'a> {
    broker: &'a Broker,
    connection: &'a Connection,
    image: &'a MetadataImage,
    permissions: &'a Permissions<'a>,
    cursor: Option<&'a Cursor>,
    /// How many more partitions fit in the page.
    remaining_count: usize,
    response: DescribeTopicPartitionsResponse,
}

impl Page<'_> {
    /// Adds a topic. If the page is full, sets the next cursor and returns false.
    fn add(&mut self, name: &str) -> bool {
        if self.remaining_count == 0 {
            self.response.next_cursor = Some(NextCursor { topic_name: name.to_owned(), partition_index: 0 });
            return false;
        }
        let Some(topic) = self.image.topic(name) else {
            self.response.topics.push(self.unknown(name));
            return true;
        };
        let first =
            self.cursor.filter(|cursor| cursor.topic_name == name).map_or(0, |cursor| cursor.partition_index);
        let count = topic.next_partition().get();
        let end = first.saturating_add(i32::try_from(self.remaining_count).unwrap_or(i32::MAX)).min(count);
        let partitions: Vec<_> = (first..end)
            .map(PartitionIndex)
            .filter_map(|index| topic.partition(index).map(|found| self.describe(topic.id, index, found)))
            .collect();
        self.remaining_count = self.remaining_count.saturating_sub(partitions.len());
        self.response.topics.push(self.described(topic, partitions));
        if end < count {
            self.response.next_cursor =
                Some(NextCursor { topic_name: name.to_owned(), partition_index: end });
            return false;
        }
        true
    }

    fn describe(
        &self,
        topic_id: TopicId,
        index: PartitionIndex,
        partition: &PartitionImage,
    ) -> DescribeTopicPartitionsResponsePartition {
        // Without a quorum the metadata may be stale, so report only the brokers that this one can reach.
        let is_in_sight = |node: &NodeId| !self.broker.cluster.is_unreachable_without_quorum(*node);
        let is_live = |node: NodeId| {
            let registered = self.image.broker(node).filter(|found| !found.fenced);
            // Like Kafka, treat a broker without the client's listener as offline, whether it is leader or follower.
            registered.is_some_and(|found| is_reachable(found, self.connection)) && is_in_sight(&node)
        };
        let isr: Vec<NodeId> = partition.isr.iter().copied().filter(is_in_sight).collect();
        let leader = self.broker.partitions.leader_for_clients(PartitionKey { topic_id, index }, partition);
        let leader = leader.filter(|leader| is_live(*leader));
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.get()).collect();
        DescribeTopicPartitionsResponsePartition {
            error_code: ErrorCode::None.code(),
            partition_index: index.get(),
            leader_id: leader.map_or(-1, NodeId::get),
            leader_epoch: partition.leader_epoch.get(),
            replica_nodes: ids(&partition.replicas),
            isr_nodes: ids(&isr),
            eligible_leader_replicas: Some(ids(&partition.elr)),
            last_known_elr: Some(Vec::new()),
            offline_replicas: partition
                .replicas
                .iter()
                .filter(|node| !is_live(**node) || self.image.is_replica_offline(**node, topic_id, index))
                .map(|node| node.get())
                .collect(),
        }
    }

    fn described(
        &self,
        topic: &TopicImage,
        partitions: Vec<DescribeTopicPartitionsResponsePartition>,
    ) -> DescribeTopicPartitionsResponseTopic {
        DescribeTopicPartitionsResponseTopic {
            error_code: ErrorCode::None.code(),
            name: Some(topic.name.to_string()),
            topic_id: topic.id,
            is_internal: is_internal_topic(&topic.name),
            partitions,
            topic_authorized_operations: self.operations(&topic.name),
        }
    }

    fn unknown(&self, name: &str) -> DescribeTopicPartitionsResponseTopic {
        let error = match validate_topic_name(name) {
            Ok(()) => ErrorCode::UnknownTopicOrPartition,
            Err(_) => ErrorCode::InvalidTopicException,
        };
        DescribeTopicPartitionsResponseTopic {
            error_code: error.code(),
            name: Some(name.to_owned()),
            is_internal: is_internal_topic(name),
            topic_authorized_operations: self.operations(name),
            ..Default::default()
        }
    }

    fn operations(&self, name: &str) -> i32 {
        self.permissions.operations(AclResource::topic(name), TOPIC_OPERATIONS)
    }
}

/// Returns the result for a topic that the client may not describe, whether or not it exists.
fn denial(name: &str) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic {
        error_code: ErrorCode::TopicAuthorizationFailed.code(),
        name: Some(name.to_owned()),
        ..Default::default()
    }
}

/// Returns the result for each topic of a request with an invalid cursor.
fn refused(name: &str) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic {
        error_code: ErrorCode::InvalidRequest.code(),
        name: Some(name.to_owned()),
        ..Default::default()
    }
}
