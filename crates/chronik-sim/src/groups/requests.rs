//! The clients' requests, each sent in a random supported version.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_coordinator::{RequestContext, Topics};
use chronik_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use chronik_protocol::messages::leave_group_request::MemberIdentity;
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use chronik_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use chronik_protocol::messages::{
    HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, OffsetCommitRequest, SyncGroupRequest,
};
use chronik_types::TopicId;

use super::world::{PARTITION_COUNT, PlantedBug, World};
use crate::harness::{Simulation as _, request_context};

/// The only topic.
const TOPIC: &str = "t0";
const TOPIC_ID: TopicId = TopicId(1);
/// The first versions that identify topics by id.
const IDS_IN_COMMIT: i16 = 10;
const IDS_IN_FETCH: i16 = 10;
/// The first version of `SyncGroup` that must name the group's protocol.
const SYNC_NAMES_PROTOCOL: i16 = 5;
/// The first version of `LeaveGroup` that names its members in a list.
const LEAVE_LISTS: i16 = 3;
/// Every member's timeouts, in milliseconds.
const SESSION_TIMEOUT_MS: i32 = 10_000;
const REBALANCE_TIMEOUT_MS: i32 = 20_000;

/// Topic metadata with a single topic.
pub(super) struct OneTopic;

impl Topics for OneTopic {
    fn name_of(&self, id: TopicId) -> Option<Arc<str>> {
        (id == TOPIC_ID).then(|| TOPIC.into())
    }

    fn id_of(&self, name: &str) -> Option<TopicId> {
        (name == TOPIC).then_some(TOPIC_ID)
    }

    fn partition_count(&self, name: &str) -> i32 {
        if name == TOPIC { i32::from(PARTITION_COUNT) } else { 0 }
    }
}

/// The details of a request that are needed to check its response.
#[derive(Clone, Debug)]
pub(super) enum RequestKind {
    Join { group: String, is_replacement: bool },
    Sync { group: String, generation: i32, member: String, owner: String },
    Commit { group: String, generation: i32, partition: i32, offset: i64, client: usize },
    Heartbeat { client: usize, generation: i32 },
    Leave,
    Delete { group: String },
}

impl World {
    /// Registers a request in a random version. For a static member, `static_from` is the first version that supports
    /// it.
    fn register_request(
        &mut self,
        versions: (i16, i16),
        static_from: Option<i16>,
        kind: RequestKind,
    ) -> RequestContext {
        let (first, last) = versions;
        let api_version = self.harness.rng.version(static_from.unwrap_or(first), last);
        let request_id = self.harness.next_request_id();
        self.harness.trace.record(format_args!("request {} v{api_version}: {kind:?}", request_id.0));
        self.requests.insert(request_id, (api_version, kind));
        request_context(request_id, api_version, 0)
    }

    pub(super) fn send_join(&mut self, index: usize) -> Result<(), String> {
        let client = self.clients[index].clone();
        let protocol = |name: &str| JoinGroupRequestProtocol {
            name: name.to_owned(),
            metadata: Bytes::copy_from_slice(&[client.metadata]),
        };
        let request = JoinGroupRequest {
            group_id: client.group.clone(),
            session_timeout_ms: SESSION_TIMEOUT_MS,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            member_id: client.member_id.clone(),
            group_instance_id: client.instance.clone(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![protocol("range"), protocol("sticky")],
            reason: None,
        };
        let is_replacement = client.instance.is_some() && client.member_id.is_empty();
        let kind = RequestKind::Join { group: client.group, is_replacement };
        let context = self.register_request((0, 9), client.instance.map(|_| 5), kind);
        self.clients[index].stage = super::client::Stage::Joining(context.request_id);
        let effects = self.harness.coordinator.join_group(self.harness.clock.now(), &context, &request);
        self.apply_effects(effects)
    }

    pub(super) fn send_sync(
        &mut self,
        index: usize,
        members: &[String],
        assigns: bool,
    ) -> Result<(), String> {
        let client = self.clients[index].clone();
        let mut parts: BTreeMap<&str, Vec<u8>> = BTreeMap::new();
        if assigns && !members.is_empty() {
            for (partition, owner) in (0..PARTITION_COUNT).zip(members.iter().cycle()) {
                parts.entry(owner).or_default().push(partition);
            }
            if self.bug == Some(PlantedBug::AssignTwice) {
                for member in members {
                    parts.entry(member).or_default().push(0);
                }
            }
        }
        let kind = RequestKind::Sync {
            group: client.group.clone(),
            generation: client.generation,
            owner: client.instance.clone().unwrap_or_else(|| client.member_id.clone()),
            member: client.member_id.clone(),
        };
        let context = self.register_request((0, 5), client.instance.as_ref().map(|_| 3), kind);
        let names_protocol = context.api_version >= SYNC_NAMES_PROTOCOL;
        let assignment = |(member, part): (&str, Vec<u8>)| SyncGroupRequestAssignment {
            member_id: member.to_owned(),
            assignment: part.into(),
        };
        let request = SyncGroupRequest {
            group_id: client.group,
            generation_id: client.generation,
            member_id: client.member_id,
            group_instance_id: client.instance,
            protocol_type: names_protocol.then(|| "consumer".to_owned()),
            protocol_name: client.protocol_name.filter(|_| names_protocol),
            assignments: parts.into_iter().map(assignment).collect(),
        };
        self.clients[index].stage = super::client::Stage::Syncing(context.request_id);
        let effects = self.harness.coordinator.sync_group(self.harness.clock.now(), &context, &request);
        self.apply_effects(effects)
    }

    pub(super) fn send_heartbeat(&mut self, index: usize) -> Result<(), String> {
        let client = &self.clients[index];
        let request = HeartbeatRequest {
            group_id: client.group.clone(),
            generation_id: client.generation,
            member_id: client.member_id.clone(),
            group_instance_id: client.instance.clone(),
        };
        let kind = RequestKind::Heartbeat { client: index, generation: client.generation };
        let static_from = client.instance.as_ref().map(|_| 3);
        let context = self.register_request((0, 4), static_from, kind);
        let effects = self.harness.coordinator.heartbeat(self.harness.clock.now(), &context, &request);
        self.apply_effects(effects)
    }

    /// Advances the position in one partition and commits it. Fetches the committed offset first, if it is unknown.
    pub(super) fn send_commit(&mut self, index: usize) -> Result<(), String> {
        let owned: Vec<i32> = self.clients[index].positions.keys().copied().collect();
        if owned.is_empty() {
            return self.send_heartbeat(index);
        }
        let partition = owned[self.harness.rng.index(owned.len())];
        let client = self.clients[index].clone();
        let known = client.positions.get(&partition).copied().flatten();
        let position = match known.or_else(|| self.fetch(&client.group, partition)) {
            Some(position) => position.max(0),
            // Another commit is pending. Retry later.
            None => return Ok(()),
        };
        let offset = position.saturating_add_unsigned(self.harness.rng.below(5));
        self.clients[index].positions.insert(partition, Some(offset));
        let kind = RequestKind::Commit {
            group: client.group.clone(),
            generation: client.generation,
            partition,
            offset,
            client: index,
        };
        let context = self.register_request((2, 10), client.instance.as_ref().map(|_| 7), kind);
        let by_id = context.api_version >= IDS_IN_COMMIT;
        let request = OffsetCommitRequest {
            group_id: client.group,
            generation_id_or_member_epoch: client.generation,
            member_id: client.member_id,
            group_instance_id: client.instance,
            retention_time_ms: -1,
            topics: vec![OffsetCommitRequestTopic {
                name: if by_id { String::new() } else { TOPIC.to_owned() },
                topic_id: if by_id { TOPIC_ID } else { TopicId::ZERO },
                partitions: vec![OffsetCommitRequestPartition {
                    partition_index: partition,
                    committed_offset: offset,
                    committed_metadata: Some(String::new()),
                    ..Default::default()
                }],
            }],
        };
        let effects =
            self.harness.coordinator.offset_commit(self.harness.clock.now(), &context, &request, &OneTopic);
        self.apply_effects(effects)
    }

    pub(super) fn send_leave(&mut self, index: usize) -> Result<(), String> {
        let client = self.clients[index].clone();
        let context =
            self.register_request((0, 5), client.instance.as_ref().map(|_| LEAVE_LISTS), RequestKind::Leave);
        let mut request = LeaveGroupRequest { group_id: client.group, ..Default::default() };
        if context.api_version < LEAVE_LISTS {
            request.member_id = client.member_id;
        } else {
            // An operator removes a static member by its instance id alone.
            let by_instance = client.instance.is_some() && self.harness.rng.chance(50);
            request.members = vec![MemberIdentity {
                member_id: if by_instance { String::new() } else { client.member_id },
                group_instance_id: client.instance,
                reason: None,
            }];
        }
        self.clients[index].reset();
        let effects = self.harness.coordinator.leave_group(self.harness.clock.now(), &context, &request);
        self.apply_effects(effects)
    }

    pub(super) fn delete_a_group(&mut self) -> Result<(), String> {
        let group = format!("g{}", self.harness.rng.below(2));
        let context = self.register_request((0, 2), None, RequestKind::Delete { group: group.clone() });
        // If the deletion is accepted, the offsets disappear, either now or when the tombstones survive a failover.
        if self.harness.coordinator.describe_group(5, &group).group_state == "Empty" {
            self.fetched.forget(&group);
        }
        let effects = self.harness.coordinator.delete_groups(self.harness.clock.now(), &context, &[group]);
        self.apply_effects(effects)
    }

    /// Fetches a partition's stable offset, which is -1 if there is none. Returns `None` while a commit is pending.
    fn fetch(&mut self, group: &str, partition: i32) -> Option<i64> {
        let api_version = self.harness.rng.version(7, 10);
        let by_id = api_version >= IDS_IN_FETCH;
        let request = OffsetFetchRequestGroup {
            group_id: group.to_owned(),
            topics: Some(vec![OffsetFetchRequestTopics {
                name: if by_id { String::new() } else { TOPIC.to_owned() },
                topic_id: if by_id { TOPIC_ID } else { TopicId::ZERO },
                partition_indexes: vec![partition],
            }]),
            ..Default::default()
        };
        let response = self.harness.coordinator.offset_fetch(api_version, &request, true, &OneTopic);
        let partition = &response.topics[0].partitions[0];
        (partition.error_code == 0).then_some(partition.committed_offset)
    }
}
