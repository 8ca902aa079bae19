//! The heartbeats of the consumer protocol (KIP-848) and of streams groups (KIP-1071).

use chronik_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use chronik_protocol::messages::streams_group_heartbeat_request::{
    Subtopology, TaskIds, TopicInfo, Topology,
};
use chronik_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
};
use chronik_types::TopicId;

use super::{HeartbeatMember, JOIN_EPOCH, TOPIC};
use crate::cluster::clients::{Context, SESSION_TIMEOUT_MS};
use crate::cluster::network::Response;

const CONSUMER_VERSION: i16 = 1;
const STREAMS_VERSION: i16 = 0;
const SUBTOPOLOGY: &str = "0";

/// The type of a member's group.
#[derive(Clone, Copy)]
pub(in crate::cluster) enum Protocol {
    Consumer,
    Streams,
}

/// The response to either heartbeat.
pub(super) struct Heartbeat {
    pub(super) error_code: i16,
    pub(super) epoch: i32,
    /// The partitions or active tasks, unless they are unchanged.
    pub(super) assigned: Option<Vec<i32>>,
}

impl Protocol {
    pub(in crate::cluster) fn group(self) -> &'static str {
        match self {
            Self::Consumer => "consumers",
            Self::Streams => "streams",
        }
    }
}

/// A topology with one state store, whose changelog the coordinator has to create.
fn topology() -> Topology {
    let subtopology = Subtopology {
        subtopology_id: SUBTOPOLOGY.to_owned(),
        source_topics: vec![TOPIC.to_owned()],
        state_changelog_topics: vec![TopicInfo {
            name: "streams-changelog".to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    };
    Topology { epoch: 0, subtopologies: vec![subtopology] }
}

impl HeartbeatMember {
    /// Sends a heartbeat that lists the member's partitions.
    pub(super) fn send_heartbeat(&self, context: &mut Context<'_>, node: usize, member_epoch: i32) {
        let (group_id, member_id) = (self.protocol.group().to_owned(), self.id());
        let owned = (!self.owned.is_empty()).then(|| self.owned.keys().copied().collect()).into_iter();
        match self.protocol {
            Protocol::Consumer => {
                let request = ConsumerGroupHeartbeatRequest {
                    group_id,
                    member_id,
                    member_epoch,
                    rebalance_timeout_ms: SESSION_TIMEOUT_MS,
                    subscribed_topic_names: Some(vec![TOPIC.to_owned()]),
                    topic_partitions: Some(
                        owned
                            .map(|partitions| TopicPartitions { topic_id: self.topic_id, partitions })
                            .collect(),
                    ),
                    ..Default::default()
                };
                context.call(node, CONSUMER_VERSION, &request, self.token);
            }
            Protocol::Streams => {
                let tasks =
                    owned.map(|partitions| TaskIds { subtopology_id: SUBTOPOLOGY.to_owned(), partitions });
                let request = StreamsGroupHeartbeatRequest {
                    group_id,
                    member_id,
                    member_epoch,
                    rebalance_timeout_ms: SESSION_TIMEOUT_MS,
                    process_id: Some(self.id()),
                    topology: (member_epoch == JOIN_EPOCH).then(topology),
                    active_tasks: Some(tasks.collect()),
                    standby_tasks: Some(Vec::new()),
                    warmup_tasks: Some(Vec::new()),
                    ..Default::default()
                };
                context.call(node, STREAMS_VERSION, &request, self.token);
            }
        }
    }

    pub(super) fn read_heartbeat(
        &mut self,
        context: &mut Context<'_>,
        received: Option<&Response>,
    ) -> Option<Heartbeat> {
        Some(match self.protocol {
            Protocol::Consumer => {
                let response: ConsumerGroupHeartbeatResponse = context.read(received, CONSUMER_VERSION)?;
                let assigned = response.assignment.map(|it| {
                    self.topic_id = it.topic_partitions.first().map_or(TopicId::ZERO, |topic| topic.topic_id);
                    it.topic_partitions.into_iter().flat_map(|topic| topic.partitions).collect()
                });
                Heartbeat { error_code: response.error_code, epoch: response.member_epoch, assigned }
            }
            Protocol::Streams => {
                let response: StreamsGroupHeartbeatResponse = context.read(received, STREAMS_VERSION)?;
                let assigned = response
                    .active_tasks
                    .map(|tasks| tasks.into_iter().flat_map(|it| it.partitions).collect());
                Heartbeat { error_code: response.error_code, epoch: response.member_epoch, assigned }
            }
        })
    }
}
