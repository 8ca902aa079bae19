//! `OffsetCommit` (8), versions 2–10.
//!
//! A member commits in its current generation. A request without a generation (−1) or member id comes from an admin
//! tool or a consumer with manual assignment. It is accepted while the group has no members, and creates the group if
//! needed (a "simple" group). Version 10 names topics by id.

use std::sync::Arc;

use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use chronik_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};
use chronik_types::{ErrorCode, Now, TimestampMs, TopicId};

use crate::group::classic::{Group, State};
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Effects, Env};
use crate::group::limits::GroupLimits;
use crate::group::modern::ModernGroup;
use crate::group::offsets::{CommittedOffset, OffsetKey, Offsets, Value};
use crate::group::response::Response;
use crate::group::topics::Topics;
use crate::runtime::{BATCH_BYTES_MAX, Producer, RequestContext, WriteId};

/// The first version that names topics by id.
const TOPIC_ID_VERSION: i16 = 10;
/// The first version that can return `GROUP_ID_NOT_FOUND`.
const GROUP_NOT_FOUND_VERSION: i16 = 9;

impl GroupCoordinator {
    /// Handles an `OffsetCommit`.
    pub fn offset_commit(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &OffsetCommitRequest,
        topics: &dyn Topics,
    ) -> Effects {
        let mut fx = Effects::default();
        let group = self.groups.get(request.group_id.as_str());
        let checked = self
            .check_writing()
            .and_then(|()| {
                self.admit_simple_group(now, &request.group_id, request.generation_id_or_member_epoch)
            })
            .and_then(|()| match self.modern.get(request.group_id.as_str()) {
                Some(group) => group.check_commit(request, Some(context.api_version), topics),
                None => check_commit(group, context, request),
            });
        let by_id = context.api_version >= TOPIC_ID_VERSION;
        let (response, write) = self.commit_offsets(now, request, checked, None, by_id, topics, &mut fx);
        env!(self, now, fx).reply_after(write, context.waiter(), Response::OffsetCommit(response));
        fx
    }

    /// Checks the limits if a commit would create its group.
    pub(super) fn admit_simple_group(&self, now: Now, id: &str, generation: i32) -> Result<(), ErrorCode> {
        let is_new = generation < 0 && !self.has_group(id) && !self.offsets.has_any(id);
        if is_new { self.config.limits.admit_group(now.monotonic, id) } else { Ok(()) }
    }

    /// Writes the offsets if `checked` is `Ok`. Transactional offsets stay pending until their transaction ends.
    #[expect(clippy::too_many_arguments, reason = "shared by OffsetCommit and TxnOffsetCommit")]
    pub(super) fn commit_offsets(
        &mut self,
        now: Now,
        request: &OffsetCommitRequest,
        checked: Result<(), ErrorCode>,
        producer: Option<Producer>,
        by_id: bool,
        topics: &dyn Topics,
        fx: &mut Effects,
    ) -> (OffsetCommitResponse, Option<WriteId>) {
        let mut staged = Vec::new();
        let mut env = env!(self, now, *fx);
        if checked.is_ok()
            && let Some(group) = self.groups.get_mut(request.group_id.as_str())
        {
            refresh_committer(group, &mut env, request);
        }
        let mut commit = Commit {
            group: (self.groups.get(request.group_id.as_str()).map(|group| &group.id))
                .or_else(|| self.modern.get(&request.group_id).map(ModernGroup::id))
                .map_or_else(|| request.group_id.as_str().into(), Arc::clone),
            now,
            expire_timestamp: expire_timestamp(now, request.retention_time_ms),
            metadata_max: env.config.offset_metadata_max_bytes,
            by_id,
            topics,
            offsets: &self.offsets,
            limits: &self.config.limits,
            growth_bytes: 0,
        };
        let topic_result = |topic| match (commit.name_of(topic), checked) {
            (Err(error), _) => topic_error(topic, |_| error),
            (Ok(name), Err(error)) => {
                // As in Kafka, the error of an unknown partition precedes that of the group.
                let known = 0..topics.partition_count(&name);
                topic_error(topic, |index| {
                    if known.contains(&index) { error } else { ErrorCode::UnknownTopicOrPartition }
                })
            }
            (Ok(name), Ok(())) => commit.topic(&name, topic, &mut staged),
        };
        let response = OffsetCommitResponse {
            topics: request.topics.iter().map(topic_result).collect(),
            ..Default::default()
        };
        let value = |value| match producer {
            Some(producer) => Value::Open(producer.id, value),
            None => Value::Plain(Some(value)),
        };
        let offsets = staged.into_iter().map(|(key, committed)| (key, value(committed)));
        let write = self.write_offsets(now, producer, offsets, Vec::new(), BATCH_BYTES_MAX, fx);
        (response, write)
    }
}

/// Validates the committer, by Kafka's rules.
fn check_commit(
    group: Option<&Group>,
    context: &RequestContext,
    request: &OffsetCommitRequest,
) -> Result<(), ErrorCode> {
    let generation = request.generation_id_or_member_epoch;
    let Some(group) = group else {
        return if generation < 0 {
            tracing::info!(group = request.group_id, "creating a simple group for an offset commit");
            Ok(())
        } else if context.api_version >= GROUP_NOT_FOUND_VERSION {
            Err(ErrorCode::GroupIdNotFound)
        } else {
            Err(ErrorCode::IllegalGeneration)
        };
    };
    if generation < 0 && group.is(State::Empty) {
        return Ok(());
    }
    if generation >= 0 || !request.member_id.is_empty() || request.group_instance_id.is_some() {
        group.validate_member(&request.member_id, request.group_instance_id.as_deref())?;
        if generation != group.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
    } else if !group.is(State::Empty) {
        return Err(ErrorCode::UnknownMemberId);
    }
    if group.is(State::CompletingRebalance) {
        // The member knows the new generation, but has no assignment in it yet.
        return Err(ErrorCode::RebalanceInProgress);
    }
    Ok(())
}

/// A commit counts as a heartbeat.
fn refresh_committer(group: &mut Group, env: &mut Env<'_>, request: &OffsetCommitRequest) {
    if matches!(group.state(), State::Stable | State::PreparingRebalance) {
        group.refresh_session(env, &request.member_id);
    }
}

fn expire_timestamp(now: Now, retention_time_ms: i64) -> Option<TimestampMs> {
    (retention_time_ms != -1).then(|| TimestampMs(now.wall.get().saturating_add(retention_time_ms)))
}

fn topic_error(
    topic: &OffsetCommitRequestTopic,
    error_of: impl Fn(i32) -> ErrorCode,
) -> OffsetCommitResponseTopic {
    let partition = |partition: &OffsetCommitRequestPartition| OffsetCommitResponsePartition {
        partition_index: partition.partition_index,
        error_code: error_of(partition.partition_index).code(),
    };
    OffsetCommitResponseTopic {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(partition).collect(),
    }
}

/// The state of one `OffsetCommit` while its partitions are validated.
struct Commit<'a> {
    group: Arc<str>,
    now: Now,
    expire_timestamp: Option<TimestampMs>,
    metadata_max: usize,
    by_id: bool,
    topics: &'a dyn Topics,
    offsets: &'a Offsets,
    limits: &'a GroupLimits,
    /// The additional memory of the offsets that have been accepted so far.
    growth_bytes: u64,
}

impl Commit<'_> {
    /// Resolves a topic's name and checks authorization. A topic given by name need not exist.
    fn name_of(&self, topic: &OffsetCommitRequestTopic) -> Result<Arc<str>, ErrorCode> {
        let name: Arc<str> = if self.by_id {
            self.topics.name_of(topic.topic_id).ok_or(ErrorCode::UnknownTopicId)?
        } else {
            topic.name.as_str().into()
        };
        if self.topics.is_allowed(&name) { Ok(name) } else { Err(ErrorCode::TopicAuthorizationFailed) }
    }

    fn topic(
        &mut self,
        name: &Arc<str>,
        topic: &OffsetCommitRequestTopic,
        staged: &mut Vec<(OffsetKey, CommittedOffset)>,
    ) -> OffsetCommitResponseTopic {
        let partition_count = self.topics.partition_count(name);
        let partition = |partition: &OffsetCommitRequestPartition| {
            let error = if !(0..partition_count).contains(&partition.partition_index) {
                ErrorCode::UnknownTopicOrPartition
            } else if self.is_too_long(partition.committed_metadata.as_deref()) {
                ErrorCode::OffsetMetadataTooLarge
            } else {
                let (key, committed) = self.offset(name, topic, partition);
                match self.admit(&key, &committed) {
                    Ok(()) => {
                        staged.push((key, committed));
                        ErrorCode::None
                    }
                    Err(error) => error,
                }
            };
            OffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: error.code(),
            }
        };
        OffsetCommitResponseTopic {
            partitions: topic.partitions.iter().map(partition).collect(),
            topic_id: topic.topic_id,
            name: topic.name.clone(),
        }
    }

    /// Checks the limit on offsets. An offset that needs no more memory than the one it replaces is always accepted.
    fn admit(&mut self, key: &OffsetKey, committed: &CommittedOffset) -> Result<(), ErrorCode> {
        let bytes = self.offsets.growth_bytes(key, &committed.metadata);
        if bytes != 0 {
            self.limits.admit_offsets(self.now.monotonic, &self.group, self.growth_bytes + bytes)?;
            self.growth_bytes += bytes;
        }
        Ok(())
    }

    fn is_too_long(&self, metadata: Option<&str>) -> bool {
        metadata.is_some_and(|metadata| metadata.encode_utf16().count() > self.metadata_max)
    }

    fn offset(
        &self,
        name: &Arc<str>,
        topic: &OffsetCommitRequestTopic,
        partition: &OffsetCommitRequestPartition,
    ) -> (OffsetKey, CommittedOffset) {
        let key = OffsetKey {
            group: Arc::clone(&self.group),
            topic: Arc::clone(name),
            partition: partition.partition_index,
        };
        let committed = CommittedOffset {
            offset: partition.committed_offset,
            // Any negative epoch means that there is none.
            leader_epoch: partition.committed_leader_epoch.max(-1),
            metadata: partition.committed_metadata.as_deref().unwrap_or_default().into(),
            commit_timestamp: self.now.wall,
            expire_timestamp: self.expire_timestamp,
            topic_id: if self.by_id {
                topic.topic_id
            } else {
                self.topics.id_of(name).unwrap_or(TopicId::ZERO)
            },
        };
        (key, committed)
    }
}
