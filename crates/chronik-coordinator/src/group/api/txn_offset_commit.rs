//! `TxnOffsetCommit` (28), versions 0–6: offsets committed as part of a transaction (KIP-98, KIP-447), and the markers
//! that end the transaction.
//!
//! The broker has already verified with the transaction coordinator that the group's partition is in the transaction.

use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::txn_offset_commit_response_v6::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use chronik_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, TxnOffsetCommitRequestV6, TxnOffsetCommitResponseV6,
};
use chronik_protocol::records::{ControlType, EndTxnMarker};
use chronik_types::{ErrorCode, Now, ProducerEpoch, ProducerId};

use crate::group::classic::{Group, State};
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Changes, Effects};
use crate::group::response::Response;
use crate::group::topics::Topics;
use crate::runtime::{Batch, Producer, RequestContext, RequestId, Waiter};

/// The first version whose clients bump the epoch with each transaction, so that the epoch identifies late requests.
const BUMPS_EPOCH_FROM: i16 = 5;
/// The first version that names topics by id, and can return `GROUP_ID_NOT_FOUND` and `STALE_MEMBER_EPOCH` (KIP-1319).
const TOPIC_ID_VERSION: i16 = 6;
/// The maximum number of producers whose connections are tracked. Late requests of older producers are not detected.
const PRODUCERS_MAX: usize = 10_000;

impl GroupCoordinator {
    /// Handles a `TxnOffsetCommit`.
    pub fn txn_offset_commit(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &TxnOffsetCommitRequestV6,
        topics: &dyn Topics,
    ) -> Effects {
        let mut fx = Effects::default();
        let producer =
            Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        if context.api_version < BUMPS_EPOCH_FROM && self.is_superseded(producer, context.connection) {
            fx.complete(context.waiter(), Response::Superseded);
            return fx;
        }
        let group = self.groups.get(request.group_id.as_str());
        let (plain, by_id) = (plain(request), TOPIC_ID_VERSION <= context.api_version);
        let checked = self
            .check_writing()
            .and_then(|()| {
                self.admit_simple_group(now, &request.group_id, request.generation_id_or_member_epoch)
            })
            .and_then(|()| match self.modern.get(request.group_id.as_str()) {
                Some(group) => group.check_commit(&plain, None, topics),
                None => check_commit(group, request),
            })
            .map_err(|error| {
                let is_new_error = matches!(error, ErrorCode::GroupIdNotFound | ErrorCode::StaleMemberEpoch);
                if is_new_error && !by_id { ErrorCode::IllegalGeneration } else { error }
            });
        let (response, write) =
            self.commit_offsets(now, &plain, checked, Some(producer), by_id, topics, &mut fx);
        let response = Response::TxnOffsetCommit(in_transaction(response));
        env!(self, now, fx).reply_after(write, context.waiter(), response);
        fx
    }

    /// Whether the producer has already sent a request over a newer connection.
    ///
    /// Example: a commit of offset 10 is delayed on connection 3. The client commits 10 and then 20 over connection 4,
    /// in two transactions with the same epoch. Accepting the delayed request would rewind the group.
    fn is_superseded(&mut self, producer: Producer, connection: u64) -> bool {
        let newest = self.producers.entry(producer.id).or_insert((producer.epoch, connection));
        if newest.0 < producer.epoch {
            *newest = (producer.epoch, connection);
        }
        let is_superseded = newest.0 == producer.epoch && connection < newest.1;
        newest.1 = newest.1.max(connection);
        while PRODUCERS_MAX < self.producers.len() {
            // Producer ids are allocated in ascending order, so the first is the oldest.
            self.producers.pop_first();
        }
        is_superseded
    }

    /// Ends a producer's transaction in this partition. The response is sent when the marker is committed.
    pub fn end_transaction(
        &mut self,
        now: Now,
        request_id: RequestId,
        producer: Producer,
        marker: EndTxnMarker,
    ) -> Effects {
        let mut fx = Effects::default();
        let checked = self.check_writing();
        let mut env = env!(self, now, fx);
        let write = checked.is_ok().then(|| {
            let ends = Some((producer.id, marker.control_type == ControlType::Commit));
            env.write(Batch::Marker { producer, marker }, Changes { ends, ..Changes::default() })
        });
        let response = Response::Ended(checked.err().unwrap_or(ErrorCode::None));
        env.reply_after(write, Waiter { request_id, api_version: 0 }, response);
        fx
    }
}

/// Validates the committer, by Kafka's rules. A producer that names no member may commit regardless of the group's
/// membership. One that names a member may also commit while the group waits for its assignment.
fn check_commit(group: Option<&Group>, request: &TxnOffsetCommitRequestV6) -> Result<(), ErrorCode> {
    let generation = request.generation_id_or_member_epoch;
    let Some(group) = group else {
        return if generation < 0 { Ok(()) } else { Err(ErrorCode::GroupIdNotFound) };
    };
    let names_member =
        generation >= 0 || !request.member_id.is_empty() || request.group_instance_id.is_some();
    if !names_member || (generation < 0 && group.is(State::Empty)) {
        return Ok(());
    }
    group.validate_member(&request.member_id, request.group_instance_id.as_deref())?;
    if generation == group.generation { Ok(()) } else { Err(ErrorCode::IllegalGeneration) }
}

/// Converts the request to an `OffsetCommit` with the same offsets.
fn plain(request: &TxnOffsetCommitRequestV6) -> OffsetCommitRequest {
    let topics = request.topics.iter().map(|topic| OffsetCommitRequestTopic {
        name: topic.name.clone(),
        partitions: topic
            .partitions
            .iter()
            .map(|partition| OffsetCommitRequestPartition {
                partition_index: partition.partition_index,
                committed_offset: partition.committed_offset,
                committed_leader_epoch: partition.committed_leader_epoch,
                committed_metadata: partition.committed_metadata.clone(),
            })
            .collect(),
        topic_id: topic.topic_id,
    });
    OffsetCommitRequest {
        group_id: request.group_id.clone(),
        generation_id_or_member_epoch: request.generation_id_or_member_epoch,
        member_id: request.member_id.clone(),
        group_instance_id: request.group_instance_id.clone(),
        retention_time_ms: -1,
        topics: topics.collect(),
    }
}

fn in_transaction(response: OffsetCommitResponse) -> TxnOffsetCommitResponseV6 {
    let topics = response.topics.into_iter().map(|topic| TxnOffsetCommitResponseTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: topic
            .partitions
            .into_iter()
            .map(|partition| TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: partition.error_code,
            })
            .collect(),
    });
    TxnOffsetCommitResponseV6 { topics: topics.collect(), ..Default::default() }
}
