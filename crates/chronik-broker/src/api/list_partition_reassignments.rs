//! `ListPartitionReassignments` (key 46, version 0): lists the reassignments in progress (KIP-455).
//!
//! Like Kafka, the broker omits requested partitions that do not exist or are not being reassigned.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_metadata::{MetadataImage, PartitionImage, TopicImage};
use chronik_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsTopics;
use chronik_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use chronik_protocol::messages::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};
use chronik_types::{ErrorCode, NodeId, PartitionIndex};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

use super::outcomes::Outcomes;

/// How long to wait for the newest metadata before using the local image, in milliseconds. The console's timeout for
/// this request is 700 ms.
const BARRIER_MS_MAX: i32 = 400;

/// The handler of this API.
pub(super) struct ListPartitionReassignments;

impl Api for ListPartitionReassignments {
    type Request = ListPartitionReassignmentsRequest;
    type Response = ListPartitionReassignmentsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Cluster });

    fn rejected(
        _request: ListPartitionReassignmentsRequest,
        error: ErrorCode,
        text: &str,
    ) -> Option<ListPartitionReassignmentsResponse> {
        let error_message = Some(text.to_owned());
        Some(ListPartitionReassignmentsResponse {
            error_code: error.code(),
            error_message,
            ..Default::default()
        })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ListPartitionReassignmentsRequest) {
        // Kafka serves this from the controller, so `--list` must show what `--execute` just started through another
        // node.
        let cluster = Arc::clone(&broker.cluster);
        let respond = move |context: RequestContext, _| {
            context.reply(&ListPartitionReassignmentsResponse {
                error_message: None,
                topics: by_topic(&cluster.metadata.image(), request.topics.as_deref()),
                ..Default::default()
            });
        };
        let barrier = Outcomes::new(broker, context, 1, Box::new(respond));
        barrier.wait(BARRIER_MS_MAX);
        broker.cluster.with_fresh_image(move |_| barrier.set(0, ()));
    }
}

fn by_topic(
    image: &MetadataImage,
    named: Option<&[ListPartitionReassignmentsTopics]>,
) -> Vec<OngoingTopicReassignment> {
    let mut by_topic = BTreeMap::<Arc<str>, Vec<OngoingPartitionReassignment>>::new();
    for (topic, index, state) in wanted(image, named) {
        by_topic.entry(Arc::clone(&topic.name)).or_default().extend(ongoing(index, state));
    }
    by_topic.retain(|_, partitions| !partitions.is_empty());
    let topic =
        |(name, partitions): (Arc<str>, _)| OngoingTopicReassignment { name: name.to_string(), partitions };
    by_topic.into_iter().map(topic).collect()
}

/// Returns the requested partitions that exist, or all partitions being reassigned if the request names none.
fn wanted<'a>(
    image: &'a MetadataImage,
    named: Option<&'a [ListPartitionReassignmentsTopics]>,
) -> Box<dyn Iterator<Item = (&'a Arc<TopicImage>, PartitionIndex, &'a Arc<PartitionImage>)> + 'a> {
    let Some(named) = named else { return Box::new(image.moving()) };
    Box::new(named.iter().filter_map(|wanted| Some((image.topic(&wanted.name)?, wanted))).flat_map(
        |(topic, wanted)| {
            let indexes = wanted.partition_indexes.iter().copied().map(PartitionIndex);
            indexes.filter_map(move |index| Some((topic, index, topic.partition(index)?)))
        },
    ))
}

fn ongoing(index: PartitionIndex, state: &PartitionImage) -> Option<OngoingPartitionReassignment> {
    let moving = state.moving.as_ref()?;
    let ids = |nodes: &[NodeId], others: &[NodeId]| -> Vec<i32> {
        nodes.iter().filter(|node| !others.contains(node)).map(|node| node.get()).collect()
    };
    Some(OngoingPartitionReassignment {
        partition_index: index.get(),
        replicas: ids(&state.replicas, &[]),
        adding_replicas: ids(&moving.target, &moving.origin),
        removing_replicas: ids(&state.replicas, &moving.target),
    })
}
