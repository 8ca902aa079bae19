//! `DescribeQuorum` (key 55, versions 0–2): returns the state of the metadata quorum (KIP-595, KIP-836, KIP-853).
//!
//! Only the Raft leader knows the progress of the other nodes, so a follower forwards the request to it, as Kafka's
//! brokers do. Offsets refer to the metadata log, and the high watermark is the first uncommitted offset.

use std::sync::Arc;

use chronik_metadata::{METADATA_LOG_TOPIC, QuorumState};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use chronik_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use chronik_types::{DiskId, ErrorCode, LogIndex, MonotonicMs, NodeId, Now, TopicId};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::forwarded_client_id;
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::reply::Response;

/// The first version with error messages, directory ids and node endpoints.
const NODES_FROM: i16 = 2;
/// The value for an unknown offset or timestamp.
const UNKNOWN: i64 = -1;

/// The handler of this API.
pub(super) struct DescribeQuorum;

impl Api for DescribeQuorum {
    type Request = DescribeQuorumRequest;
    type Response = DescribeQuorumResponse;

    const VERSIONS: (i16, i16) = (0, 2);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Cluster });

    fn rejected(
        _request: DescribeQuorumRequest,
        error: ErrorCode,
        text: &str,
    ) -> Option<DescribeQuorumResponse> {
        let error_message = Some(text.to_owned());
        Some(DescribeQuorumResponse { error_code: error.code(), error_message, ..Default::default() })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeQuorumRequest) {
        if !is_metadata_log_request(&request) {
            context.reply(&unknown_partitions(&request));
            return;
        }
        let quorum = broker.cluster.metadata.quorum();
        if quorum.is_leader {
            let response = describe(broker, context.now, context.version(), &quorum);
            context.reply(&response);
            return;
        }
        let Some((channel, leader)) = broker.cluster.controller_channel.get().zip(quorum.leader) else {
            context.reply(&no_leader());
            return;
        };
        let header = &context.header;
        let client_id = forwarded_client_id(&broker.access_control, &context);
        let frame = encode_request(header.correlation_id, Some(&client_id), &request, header.api_version);
        match frame {
            Ok(frame) => channel.forward(
                leader,
                frame.slice(FRAME_LENGTH_BYTES..),
                Box::new(move |response| match response {
                    Some(frame) => context.send(Response::from(frame)),
                    None => context.reply(&no_leader()),
                }),
            ),
            Err(error) => context.close(&error),
        }
    }
}

fn is_metadata_log_request(request: &DescribeQuorumRequest) -> bool {
    let [topic] = request.topics.as_slice() else { return false };
    let [partition] = topic.partitions.as_slice() else { return false };
    topic.topic_name == METADATA_LOG_TOPIC && partition.partition_index == 0
}

/// Returns a retriable error. The client may retry on any broker.
fn no_leader() -> DescribeQuorumResponse {
    DescribeQuorumResponse { error_code: ErrorCode::NotLeaderOrFollower.code(), ..Default::default() }
}

fn unknown_partitions(request: &DescribeQuorumRequest) -> DescribeQuorumResponse {
    let topics = request
        .topics
        .iter()
        .map(|topic| TopicData {
            topic_name: topic.topic_name.clone(),
            partitions: topic
                .partitions
                .iter()
                .map(|partition| PartitionData {
                    partition_index: partition.partition_index,
                    error_code: ErrorCode::UnknownTopicOrPartition.code(),
                    ..Default::default()
                })
                .collect(),
        })
        .collect();
    DescribeQuorumResponse { topics, ..Default::default() }
}

fn describe(broker: &Broker, now: Now, version: i16, quorum: &QuorumState) -> DescribeQuorumResponse {
    let image = broker.cluster.metadata.image();
    let replicas = |nodes: &[NodeId]| {
        let replica = |node: &NodeId| {
            let member = image.member(*node).filter(|_| NODES_FROM <= version);
            let disk_id = member.map_or(DiskId::UNKNOWN, |member| member.disk_id);
            ReplicaState { replica_directory_id: TopicId(disk_id.0), ..replica(now, quorum, *node) }
        };
        nodes.iter().map(replica).collect()
    };
    let partition = PartitionData {
        partition_index: 0,
        error_code: ErrorCode::None.code(),
        leader_id: quorum.leader.map_or(-1, NodeId::get),
        leader_epoch: i32::try_from(quorum.term.get()).unwrap_or(i32::MAX),
        high_watermark: end_offset(quorum.commit_index),
        current_voters: replicas(&quorum.voters),
        observers: replicas(&quorum.learners),
        ..Default::default()
    };
    let topic = TopicData { topic_name: METADATA_LOG_TOPIC.to_owned(), partitions: vec![partition] };
    let nodes = if NODES_FROM <= version { nodes(broker) } else { Vec::new() };
    DescribeQuorumResponse { topics: vec![topic], nodes, ..Default::default() }
}

fn replica(now: Now, quorum: &QuorumState, node: NodeId) -> ReplicaState {
    let state = quorum.replicas.iter().find(|replica| replica.node == node);
    let is_leader = quorum.leader == Some(node);
    let wall = |at: Option<MonotonicMs>| {
        let ago_ms = at.map(|at| i64::try_from(now.monotonic.since_ms(at)).unwrap_or(i64::MAX));
        ago_ms.map_or(UNKNOWN, |ago_ms| now.wall.0.saturating_sub(ago_ms))
    };
    ReplicaState {
        replica_id: node.get(),
        log_end_offset: state.map_or(UNKNOWN, |state| end_offset(state.log_end_index)),
        // For the leader, Kafka reports the current time.
        last_fetch_timestamp: if is_leader {
            now.wall.0
        } else {
            wall(state.and_then(|state| state.last_fetch))
        },
        last_caught_up_timestamp: if is_leader {
            now.wall.0
        } else {
            wall(state.and_then(|state| state.last_caught_up))
        },
        ..Default::default()
    }
}

/// Returns the Raft address of each node.
pub(super) fn nodes(broker: &Broker) -> Vec<Node> {
    let node = |(id, host, port): (NodeId, &str, u16)| Node {
        node_id: id.get(),
        listeners: vec![Listener {
            name: broker.cluster.config.controller_listener.clone(),
            host: host.to_owned(),
            port,
        }],
    };
    let image = broker.cluster.metadata.image();
    if image.members().len() != 0 {
        return image.members().map(|member| node((member.id, &member.host, member.raft_port))).collect();
    }
    let known = broker.cluster.config.cluster_nodes.iter();
    known.map(|known| node((known.id, &known.host, known.raft_port))).collect()
}

/// Returns the offset after an entry.
fn end_offset(index: LogIndex) -> i64 {
    i64::try_from(index.get()).unwrap_or(i64::MAX).saturating_add(1)
}
