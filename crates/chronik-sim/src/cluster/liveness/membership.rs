//! A consumer's membership in a classic group or in one with the consumer protocol. A classic member may be static.

use std::collections::BTreeMap;

use chronik_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use chronik_protocol::messages::consumer_protocol_assignment::TopicPartition;
use chronik_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use chronik_protocol::messages::join_group_response::JoinGroupResponseMember;
use chronik_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use chronik_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, ConsumerProtocolAssignment,
    ConsumerProtocolSubscription, FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest,
    HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, OffsetCommitRequest, SyncGroupRequest,
    SyncGroupResponse,
};
use chronik_types::ErrorCode;

use super::consumer::Partition;
use super::{Application, GROUPS, TOPICS, topic_named};
use crate::cluster::clients::SESSION_TIMEOUT_MS;
use crate::cluster::planted_bugs::PlantedBug;
use crate::embedded::{decode, encode};

/// The request timeout of `JoinGroup` and `SyncGroup`.
const JOIN_TIMEOUT_MS: u64 = 3_500;

pub(super) struct Membership {
    pub(super) group: &'static str,
    pub(super) coordinator: Option<usize>,
    pub(super) owned: Vec<Partition>,
    instance_id: Option<String>,
    /// Whether a leader watches the other members' topics too. Java's does, and librdkafka's does not.
    watches_all: bool,
    topics: Vec<&'static str>,
    id: String,
    /// The generation or the member epoch.
    epoch: i32,
    /// The partition counts on which a classic member's assignment is based, or `None` if it has to join.
    watched: Option<BTreeMap<&'static str, usize>>,
    /// The assignment in the consumer protocol.
    assigned: Vec<TopicPartitions>,
}

impl Membership {
    pub(super) fn new(app: &mut Application, group: &'static str, number: usize) -> Self {
        Self {
            group,
            coordinator: None,
            owned: Vec::new(),
            instance_id: (group == GROUPS[0] && app.rng.chance(50)).then(|| format!("instance-{number}")),
            watches_all: app.rng.chance(50),
            topics: Vec::new(),
            id: String::new(),
            epoch: 0,
            watched: None,
            assigned: Vec::new(),
        }
    }

    pub(super) fn subscribe(&mut self, topics: Vec<&'static str>) {
        (self.topics, self.watched) = (topics, None);
    }

    /// Continues as a new process, without leaving the group.
    pub(super) fn restart(&mut self) {
        (self.id, self.epoch, self.watched, self.owned, self.assigned) = Default::default();
    }

    pub(super) fn commit_request(&self) -> OffsetCommitRequest {
        OffsetCommitRequest {
            group_id: self.group.to_owned(),
            generation_id_or_member_epoch: self.epoch,
            member_id: self.id.clone(),
            group_instance_id: self.instance_id.clone(),
            ..Default::default()
        }
    }

    /// Sends a heartbeat, or joins the group.
    pub(super) async fn heartbeat(&mut self, app: &mut Application) {
        if self.coordinator.is_none() {
            self.coordinator = find_coordinator(app, self.group).await;
        }
        let Some(node) = self.coordinator else { return };
        let code = if self.group == GROUPS[1] {
            self.consumer_heartbeat(app, node).await
        } else if self.watched.as_ref().is_some_and(|it| *it == partition_counts(app, it.keys().copied())) {
            self.classic_heartbeat(app, node).await
        } else {
            self.join(app, node).await
        };
        match code.and_then(ErrorCode::from_code) {
            Some(ErrorCode::None | ErrorCode::MemberIdRequired) => {}
            Some(ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration) => self.watched = None,
            Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch | ErrorCode::FencedInstanceId) => {
                self.restart();
            }
            _ => self.coordinator = None,
        }
    }

    async fn consumer_heartbeat(&mut self, app: &mut Application, node: usize) -> Option<i16> {
        if self.epoch == 0 {
            self.id = app.rng.next_u64().to_string();
        }
        let request = ConsumerGroupHeartbeatRequest {
            group_id: self.group.to_owned(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            rebalance_timeout_ms: SESSION_TIMEOUT_MS,
            subscribed_topic_names: Some(self.topic_names()),
            topic_partitions: Some(self.assigned.clone()),
            ..Default::default()
        };
        let response: ConsumerGroupHeartbeatResponse = app.port.call(Some(node), 1, request).await?;
        if response.error_code == 0 {
            self.epoch = response.member_epoch;
        }
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            self.assigned = topics
                .map(|it| TopicPartitions { topic_id: it.topic_id, partitions: it.partitions })
                .collect();
        }
        self.owned.clear();
        for (name, topic) in &app.topics {
            let assigned = self.assigned.iter().filter(|it| it.topic_id == topic.id);
            self.owned.extend(assigned.flat_map(|it| &it.partitions).map(|index| (*name, *index)));
        }
        Some(response.error_code)
    }

    async fn classic_heartbeat(&self, app: &Application, node: usize) -> Option<i16> {
        let request = HeartbeatRequest {
            group_id: self.group.to_owned(),
            generation_id: self.epoch,
            member_id: self.id.clone(),
            group_instance_id: self.instance_id.clone(),
        };
        Some(app.port.call::<HeartbeatResponse>(Some(node), 4, request).await?.error_code)
    }

    async fn join(&mut self, app: &mut Application, node: usize) -> Option<i16> {
        (self.watched, self.owned) = Default::default();
        let mut watched = partition_counts(app, self.topics.iter().copied());
        let subscription = ConsumerProtocolSubscription { topics: self.topic_names(), ..Default::default() };
        let request = JoinGroupRequest {
            group_id: self.group.to_owned(),
            session_timeout_ms: SESSION_TIMEOUT_MS,
            rebalance_timeout_ms: SESSION_TIMEOUT_MS,
            member_id: self.id.clone(),
            group_instance_id: self.instance_id.clone(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![JoinGroupRequestProtocol {
                name: "range".to_owned(),
                metadata: encode(&subscription, 0),
            }],
            ..Default::default()
        };
        let joined: JoinGroupResponse =
            app.port.call_with_timeout(Some(node), 9, request, JOIN_TIMEOUT_MS).await?;
        if joined.error_code == 0 || joined.error_code == ErrorCode::MemberIdRequired.code() {
            (self.id, self.epoch) = (joined.member_id, joined.generation_id);
        }
        if joined.error_code != 0 {
            return Some(joined.error_code);
        }
        let mut assignments = Vec::new();
        if joined.leader == self.id && !joined.skip_assignment {
            app.refresh().await?;
            watched = partition_counts(
                app,
                TOPICS.into_iter().filter(|it| self.watches_all || self.topics.contains(it)),
            );
            assignments = assign(app, &joined.members)?;
        }
        let request = SyncGroupRequest {
            group_id: self.group.to_owned(),
            generation_id: self.epoch,
            member_id: self.id.clone(),
            group_instance_id: self.instance_id.clone(),
            assignments,
            ..Default::default()
        };
        let synced: SyncGroupResponse =
            app.port.call_with_timeout(Some(node), 3, request, JOIN_TIMEOUT_MS).await?;
        if synced.error_code == 0 {
            let assignment: ConsumerProtocolAssignment = decode(&synced.assignment).unwrap_or_default();
            for topic in assignment.assigned_partitions {
                let name = topic_named(&topic.topic).filter(|it| self.topics.contains(it));
                self.owned.extend(topic.partitions.into_iter().filter_map(|index| Some((name?, index))));
            }
            app.port.trace(format!("{} owns {:?} in generation {}", self.id, self.owned, self.epoch));
            self.watched = Some(watched);
        }
        Some(synced.error_code)
    }

    fn topic_names(&self) -> Vec<String> {
        self.topics.iter().map(|name| (*name).to_owned()).collect()
    }
}

async fn find_coordinator(app: &Application, group: &str) -> Option<usize> {
    let request = FindCoordinatorRequest { key: group.to_owned(), ..Default::default() };
    let response: FindCoordinatorResponse = app.port.call(None, 3, request).await?;
    usize::try_from(response.node_id - 1).ok().filter(|_| response.error_code == 0)
}

fn partition_counts(
    app: &Application,
    names: impl Iterator<Item = &'static str>,
) -> BTreeMap<&'static str, usize> {
    names.map(|name| (name, app.topics.get(name).map_or(0, |topic| topic.partitions.len()))).collect()
}

/// Assigns the partitions of each topic round-robin to its subscribers.
fn assign(app: &Application, members: &[JoinGroupResponseMember]) -> Option<Vec<SyncGroupRequestAssignment>> {
    let subscriptions: Vec<ConsumerProtocolSubscription> =
        members.iter().map(|member| decode(&member.metadata)).collect::<Option<_>>()?;
    let mut parts = vec![ConsumerProtocolAssignment::default(); members.len()];
    for (name, topic) in &app.topics {
        let subscribers =
            (0..members.len()).filter(|at| subscriptions[*at].topics.iter().any(|it| it == name));
        let count = if app.bug == Some(PlantedBug::IgnoreNewPartitions) { 1 } else { usize::MAX };
        for (index, at) in topic.partitions.keys().take(count).zip(subscribers.cycle()) {
            parts[at]
                .assigned_partitions
                .push(TopicPartition { topic: (*name).to_owned(), partitions: vec![*index] });
        }
    }
    let entry = |(member, part): (&JoinGroupResponseMember, _)| SyncGroupRequestAssignment {
        member_id: member.member_id.clone(),
        assignment: encode(&part, 0),
    };
    Some(members.iter().zip(parts).map(entry).collect())
}
