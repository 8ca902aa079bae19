//! A member of a consumer group, with the classic group protocol.

mod assignor;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bytes::Bytes;
use chronik_client::{Ask, Client, Deadline};
use chronik_protocol::messages::consumer_protocol_assignment::TopicPartition as AssignedTopic;
use chronik_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use chronik_protocol::messages::leave_group_request::MemberIdentity;
use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use chronik_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use chronik_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, Message, OffsetFetchRequest, SyncGroupRequest,
};
use chronik_protocol::wire::{Reader, Writer};
use chronik_types::{ErrorCode, TopicPartition};

use self::assignor::{ASSIGNORS, assign};
use crate::changes::{commit_request, coordinator};
use crate::error::{AdminError, reason, to_error};
use crate::groups::assigned;
use crate::layout::Layout;

/// The Java consumer's default `session.timeout.ms`.
const SESSION_TIMEOUT_MS: i32 = 45_000;
/// How long a rebalance waits for this member.
const REBALANCE_TIMEOUT_MS: i32 = 60_000;
/// How long a join waits for the others: longer than the Java consumer's default `max.poll.interval.ms`.
const JOIN_TIMEOUT: Duration = Duration::from_mins(6);
/// How often a waiting join checks whether it is cancelled.
const CANCEL_POLL: Duration = Duration::from_millis(100);
/// How often the group leader checks for new partitions.
const METADATA_AGE_MAX: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// The version of subscriptions and assignments. Groups with the `consumer` protocol accept it too.
const PROTOCOL_VERSION: i16 = 3;

/// What a member has to do after a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heartbeat {
    /// Keep consuming.
    Stable,
    /// Commit, and join again.
    Rebalance,
}

/// A consumer group member. It has no background thread: the caller sends the heartbeats.
#[derive(Debug)]
pub struct GroupMember {
    client: Client,
    group: String,
    topics: Vec<String>,
    /// The timeout of requests that do not wait for other members.
    timeout: Duration,
    coordinator: Option<i32>,
    member_id: String,
    generation: i32,
    /// For the group leader, the partition counts that it assigned, and when to check them next.
    assigned_counts: Option<(BTreeMap<String, usize>, Deadline)>,
}

impl GroupMember {
    /// Creates a member that has not joined yet.
    pub fn new(client: Client, group: &str, topics: Vec<String>, timeout: Duration) -> Self {
        let (group, member_id) = (group.to_owned(), String::new());
        Self {
            client,
            group,
            topics,
            timeout,
            coordinator: None,
            member_id,
            generation: -1,
            assigned_counts: None,
        }
    }

    /// Joins the group and returns the assigned partitions, or `None` as soon as `is_cancelled` returns true.
    pub fn join(
        &mut self,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Option<Vec<TopicPartition>>, AdminError> {
        let subscription = ConsumerProtocolSubscription { topics: self.topics.clone(), ..Default::default() };
        let metadata = encode(&subscription)?;
        let protocols = ASSIGNORS
            .map(|name| JoinGroupRequestProtocol { name: name.to_owned(), metadata: metadata.clone() });
        let mut retries = Deadline::after(self.timeout);
        loop {
            let request = JoinGroupRequest {
                group_id: self.group.clone(),
                session_timeout_ms: SESSION_TIMEOUT_MS,
                rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
                member_id: self.member_id.clone(),
                protocol_type: "consumer".to_owned(),
                protocols: protocols.to_vec(),
                ..JoinGroupRequest::default()
            };
            let Some(joined) = self.send_and_wait(request, is_cancelled)? else { return Ok(None) };
            let mut code = joined.error_code;
            if to_error(code) == Some(ErrorCode::MemberIdRequired) {
                self.member_id = joined.member_id;
                continue;
            }
            if to_error(code).is_none() {
                (self.member_id, self.generation) = (joined.member_id.clone(), joined.generation_id);
                let request = SyncGroupRequest {
                    group_id: self.group.clone(),
                    generation_id: self.generation,
                    member_id: self.member_id.clone(),
                    assignments: self.assignments(&joined)?,
                    protocol_type: joined.protocol_type,
                    protocol_name: joined.protocol_name,
                    group_instance_id: None,
                };
                let Some(synced) = self.send_and_wait(request, is_cancelled)? else { return Ok(None) };
                code = synced.error_code;
                if to_error(code).is_none() {
                    return Ok(Some(assigned(&synced.assignment)));
                }
            }
            match self.check("join", code) {
                Ok(_) => retries = Deadline::after(self.timeout),
                Err(error) if error.is_unavailable() && retries.pause(RETRY_BACKOFF) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the assignment of every member if this member is the group leader, and nothing otherwise.
    fn assignments(
        &mut self,
        joined: &JoinGroupResponse,
    ) -> Result<Vec<SyncGroupRequestAssignment>, AdminError> {
        self.assigned_counts = None;
        if joined.leader != joined.member_id {
            return Ok(Vec::new());
        }
        // Static members are ordered by instance id, so that they keep their partitions when they restart.
        let mut members: Vec<_> = joined.members.iter().collect();
        members.sort_by_key(|it| (it.group_instance_id.is_none(), &it.group_instance_id, &it.member_id));
        let subscriptions: Vec<_> =
            members.iter().map(|it| subscription(&it.metadata).unwrap_or_default()).collect();
        let counts = self.partition_counts(subscriptions.iter().flat_map(|it| &it.topics).collect())?;
        let shares = assign(joined.protocol_name.as_deref().unwrap_or_default(), &subscriptions, &counts);
        self.assigned_counts = Some((counts, Deadline::after(METADATA_AGE_MAX)));
        let assignments = members.into_iter().zip(shares).map(|(member, share)| {
            let topics = share.chunk_by(|one, other| one.topic == other.topic).map(|ids| AssignedTopic {
                topic: ids[0].topic.to_string(),
                partitions: ids.iter().map(|id| id.partition.0).collect(),
            });
            let assignment =
                ConsumerProtocolAssignment { assigned_partitions: topics.collect(), user_data: None };
            Ok(SyncGroupRequestAssignment {
                member_id: member.member_id.clone(),
                assignment: encode(&assignment)?,
            })
        });
        assignments.collect()
    }

    fn partition_counts(&self, topics: BTreeSet<&String>) -> Result<BTreeMap<String, usize>, AdminError> {
        let layout =
            Layout::fetch_existing(&self.client, topics.iter().copied(), Deadline::after(self.timeout))?;
        let count = |name: &str| layout.topics.get(name).map_or(0, |topic| topic.partitions.len());
        Ok(topics.into_iter().map(|name| (name.clone(), count(name))).collect())
    }

    /// Sends a heartbeat. The group leader also starts a rebalance if a subscribed topic has new partitions.
    pub fn heartbeat(&mut self) -> Result<Heartbeat, AdminError> {
        let request = HeartbeatRequest {
            group_id: self.group.clone(),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            group_instance_id: None,
        };
        let code = self.send(&request)?.error_code;
        let state = self.check("send a heartbeat to", code)?;
        if let Some((counts, due)) = &self.assigned_counts
            && due.remaining().is_none()
        {
            let current = self.partition_counts(counts.keys().collect())?;
            if current != *counts {
                return Ok(Heartbeat::Rebalance);
            }
            self.assigned_counts = Some((current, Deadline::after(METADATA_AGE_MAX)));
        }
        Ok(state)
    }

    /// Returns the group's committed offsets, after pending transactional commits have completed.
    pub fn committed(&mut self) -> Result<BTreeMap<TopicPartition, i64>, AdminError> {
        let group =
            OffsetFetchRequestGroup { group_id: self.group.clone(), topics: None, ..Default::default() };
        let request = OffsetFetchRequest { groups: vec![group], require_stable: true, ..Default::default() };
        self.retry(|member| {
            let response = member.send(&request)?;
            member.check("read the offsets of", response.error_code)?;
            let mut found = Vec::new();
            for topic in &response.topics {
                let partitions = topic.partitions.iter();
                found.extend(
                    partitions
                        .map(|it| (&topic.name, it.partition_index, it.committed_offset, it.error_code)),
                );
            }
            for group in &response.groups {
                member.check("read the offsets of", group.error_code)?;
                for topic in &group.topics {
                    let partitions = topic.partitions.iter();
                    found.extend(
                        partitions
                            .map(|it| (&topic.name, it.partition_index, it.committed_offset, it.error_code)),
                    );
                }
            }
            let mut offsets = BTreeMap::new();
            for (topic, partition, offset, code) in found {
                if member.topics.contains(topic) {
                    member.check("read the offsets of", code)?;
                    offsets.extend(
                        (offset >= 0).then(|| (TopicPartition::new(topic.as_str(), partition), offset)),
                    );
                }
            }
            Ok(offsets)
        })
    }

    /// Commits offsets. Returns false if the group has rebalanced, so that the commit was rejected.
    pub fn commit(&mut self, offsets: &BTreeMap<TopicPartition, i64>) -> Result<bool, AdminError> {
        let mut request = commit_request(&self.group, offsets);
        (request.member_id, request.generation_id_or_member_epoch) =
            (self.member_id.clone(), self.generation);
        self.retry(|member| {
            let response = member.send(&request)?;
            let mut codes =
                response.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code);
            let code = codes.find(|code| to_error(*code).is_some()).unwrap_or(0);
            Ok(member.check("commit the offsets of", code)? == Heartbeat::Stable)
        })
    }

    /// Leaves the group, so that the other members take over without waiting for the session timeout.
    pub fn leave(mut self) -> Result<(), AdminError> {
        if self.member_id.is_empty() {
            return Ok(());
        }
        let member = MemberIdentity { member_id: self.member_id.clone(), ..MemberIdentity::default() };
        let request =
            LeaveGroupRequest { group_id: self.group.clone(), members: vec![member], ..Default::default() };
        let code = self.send(&request)?.error_code;
        self.check("leave", code).map(drop)
    }

    /// Interprets the coordinator's error code.
    fn check(&mut self, action: &str, code: i16) -> Result<Heartbeat, AdminError> {
        let operation = || format!("cannot {action} group {}", self.group);
        match to_error(code) {
            None => Ok(Heartbeat::Stable),
            Some(ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration) => Ok(Heartbeat::Rebalance),
            Some(ErrorCode::UnknownMemberId) => {
                self.member_id.clear();
                Ok(Heartbeat::Rebalance)
            }
            Some(ErrorCode::InconsistentGroupProtocol) => {
                let message = format!("its members support none of the assignors {}", ASSIGNORS.join(", "));
                Err(AdminError::rejected(operation(), code, Some(&message)))
            }
            Some(error) if error.is_retriable() => {
                self.coordinator = None;
                Err(AdminError::Unavailable { operation: operation(), reason: reason(code, None) })
            }
            Some(_) => Err(AdminError::rejected(operation(), code, None)),
        }
    }

    /// Repeats an operation while the coordinator is unavailable, until the timeout.
    fn retry<T>(&mut self, operation: impl Fn(&mut Self) -> Result<T, AdminError>) -> Result<T, AdminError> {
        let deadline = Deadline::after(self.timeout);
        loop {
            match operation(self) {
                Err(error) if error.is_unavailable() && deadline.pause(RETRY_BACKOFF) => {}
                result => return result,
            }
        }
    }

    /// Takes the cached coordinator, or finds it. The caller caches it again if it responds.
    fn take_coordinator(&mut self) -> Result<i32, AdminError> {
        let find = || coordinator(&self.client, &self.group, Deadline::after(self.timeout));
        self.coordinator.take().map_or_else(find, Ok)
    }

    fn send<Q: Ask>(&mut self, request: &Q) -> Result<Q::Answer, AdminError> {
        let node = self.take_coordinator()?;
        let response = self.client.node(node, request, Deadline::after(self.timeout))?;
        self.coordinator = Some(node);
        Ok(response)
    }

    /// Sends a request that waits for the other members. Returns `None` if it is cancelled.
    fn send_and_wait<Q: Ask>(
        &mut self,
        request: Q,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Option<Q::Answer>, AdminError> {
        let (node, client) = (self.take_coordinator()?, self.client.clone());
        let (sender, receiver) = mpsc::sync_channel(1);
        let send = move || drop(sender.send(client.node(node, &request, Deadline::after(JOIN_TIMEOUT))));
        let failed =
            |reason| AdminError::Rejected { operation: format!("cannot join group {}", self.group), reason };
        std::thread::Builder::new()
            .name("join".to_owned())
            .spawn(send)
            .map_err(|error| failed(error.to_string()))?;
        loop {
            match receiver.recv_timeout(CANCEL_POLL) {
                Ok(response) => {
                    self.coordinator = response.is_ok().then_some(node);
                    return Ok(Some(response?));
                }
                Err(RecvTimeoutError::Timeout) if is_cancelled() => return Ok(None),
                Err(RecvTimeoutError::Timeout) => {}
                Err(error @ RecvTimeoutError::Disconnected) => return Err(failed(error.to_string())),
            }
        }
    }
}

/// Encodes a subscription or an assignment, preceded by its version.
fn encode(message: &impl Message) -> Result<Bytes, AdminError> {
    let mut writer = Writer::new();
    writer.i16(PROTOCOL_VERSION);
    let failed = |error| AdminError::Invalid(format!("cannot encode the consumer protocol: {error}"));
    message.encode(&mut writer, PROTOCOL_VERSION).map_err(failed)?;
    Ok(writer.into_bytes())
}

fn subscription(metadata: &Bytes) -> Option<ConsumerProtocolSubscription> {
    let mut reader = Reader::new(metadata);
    let version = reader.i16().ok()?.min(ConsumerProtocolSubscription::MAX_VERSION);
    ConsumerProtocolSubscription::read_fields(&mut reader, version).ok()
}
