//! Builds a fetch response from header bytes and record data, without copying the records.

use std::sync::Arc;

use bytes::Bytes;
use chronik_log::{FileRegion, ReadData};
use chronik_protocol::fetch::{
    AbortedTransaction, EpochEndOffset, FetchPartitionResponse, FetchResponse, FetchTopicResponse, Payload,
    Segment, TOPIC_ID_VERSION, TopicRef,
};
use chronik_types::{ErrorCode, NodeId, Offset, PartitionIndex};

use crate::api::leader_hints::LeaderHints;
use crate::broker::Broker;
use crate::context::{FetchPurpose, RequestContext};
use crate::fetch_session::{FetchContext, SessionKey};
use crate::reply::{Response, ResponsePart};

use super::rack::Rack;
use super::read::{Outcome, Reading};
use super::{FetchPlan, known_follower, outlines};

/// The preferred read replica that tells a consumer to stay on this broker.
const NO_REPLICA: NodeId = NodeId(-1);

/// The record data of a response.
pub(super) enum RecordData {
    Memory(Bytes),
    /// Boxed, so that a vector of batches is converted in place.
    File(Box<FileRegion>),
}

impl Payload for RecordData {
    fn len_bytes(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.len(),
            Self::File(region) => usize::try_from(region.len_bytes).unwrap_or(usize::MAX),
        }
    }
}

impl From<RecordData> for ResponsePart {
    fn from(data: RecordData) -> Self {
        match data {
            RecordData::Memory(bytes) => Self::Bytes(bytes),
            RecordData::File(region) => {
                Self::File { file: region.file, position: region.position, len_bytes: region.len_bytes }
            }
        }
    }
}

/// Responds with a top-level error.
pub(super) fn error(context: RequestContext, error: ErrorCode) {
    send(context, FetchResponse { error_code: error, ..Default::default() });
}

/// Responds with the data that was read. An incremental response includes only the partitions that changed.
pub(super) fn fetched(broker: &Broker, context: RequestContext, plan: &FetchPlan, mut reading: Reading) {
    let is_consumer = plan.limits.replica.is_none();
    if is_consumer && !broker.quotas.admit_fetch(&context) {
        // The client fetches this data again after the throttle time. An existing session continues, but no new one is
        // created.
        let session_id = match &plan.session {
            FetchContext::Incremental(session) => session.lock().id(),
            FetchContext::Sessionless | FetchContext::Full => 0,
        };
        send(context, FetchResponse { session_id, ..Default::default() });
        return;
    }
    reading.withhold_empty_batches();
    if is_consumer {
        broker.quotas.charge_fetch(&context, reading.bytes);
    }
    let by_id = context.version() >= TOPIC_ID_VERSION;
    let shared_session = match &plan.session {
        FetchContext::Sessionless => None,
        FetchContext::Full => {
            let partitions = plan.targets.iter().map(|target| (target.key.clone(), target.fetch));
            let follower = plan.limits.replica.and_then(|replica| known_follower(broker, replica));
            let owner = broker.access_control.session_owner(&context.connection);
            broker.fetch_sessions.create(context.now.monotonic, follower, owner, by_id, partitions)
        }
        FetchContext::Incremental(session) => Some(Arc::clone(session)),
    };
    let mut session = shared_session.as_ref().map(|session| session.lock());
    let session_id = session.as_ref().map_or(0, |session| session.id());
    session.take_if(|session| !session.is_current(plan.session_epoch));
    let is_full_response = !matches!(plan.session, FetchContext::Incremental(_));
    let mut topics: Vec<FetchTopicResponse<RecordData>> = Vec::new();
    let mut last: Option<&SessionKey> = None;
    let image = broker.cluster.metadata.image();
    let mut hints = LeaderHints::default();
    let mut originals = (context.fetch_purpose == FetchPurpose::Outlines).then(Vec::new);
    for (target, mut outcome) in plan.targets.iter().zip(reading.outcomes) {
        if let Ok(partition) = &target.partition {
            partition.traffic.fetched(plan.limits.replica.is_some(), outcome.error, outcome.len_bytes);
            if let Some(node) = outcome.preferred_replica {
                partition.record_redirect(context.now.monotonic, node);
            }
            let offset = Offset(target.fetch.fetch_offset);
            if let (ReadData::File(region), Some(replica)) = (&outcome.data, plan.limits.replica)
                && partition.is_initial_sync_target(replica.node)
            {
                region.evict_preceding_from_cache();
            }
            if matches!(outcome.data, ReadData::File(_))
                && partition.recent_reads.record(
                    context.now.monotonic,
                    context.connection.id,
                    plan.limits.replica.is_some(),
                    offset,
                )
            {
                // A client that fetches the same offset again may have found the data corrupt.
                partition.log().report_suspected_corruption(offset);
            }
        }
        let has_changed = session.as_mut().is_none_or(|session| session.update(target, &outcome.summary()));
        if !is_full_response && !has_changed {
            continue;
        }
        let same_topic =
            last.is_some_and(|last| last.topic_id == target.key.topic_id && last.topic == target.key.topic);
        last = Some(&target.key);
        if let Some(originals) = &mut originals {
            originals.push(outlines::Original::take(target, &mut outcome));
        }
        let error = outcome.error;
        let mut partition_response = to_partition_response(target.key.partition, outcome);
        if !error.is_none() {
            let topic =
                if by_id { image.topic_by_id(target.key.topic_id) } else { image.topic(&target.key.topic) };
            let topic_partition = (topic.map(AsRef::as_ref), PartitionIndex(target.key.partition));
            let mut hint = |error| hints.hint(broker, &context.connection, &image, topic_partition, error);
            partition_response.current_leader = hint(error);
            let is_sent_back =
                matches!(error, ErrorCode::NotLeaderOrFollower | ErrorCode::OffsetNotAvailable);
            if is_sent_back
                && plan.limits.is_client()
                && let Some(leader) = hint(ErrorCode::NotLeaderOrFollower)
            {
                // A consumer with an older leader epoch moves once it has new metadata, unless it follows a rack.
                let is_stale = (0..leader.leader_epoch.get()).contains(&target.fetch.current_leader_epoch);
                if !is_stale || plan.limits.rack != Rack::Unnamed {
                    partition_response.preferred_read_replica = leader.leader_id;
                }
            }
        }
        match topics.last_mut() {
            Some(topic) if same_topic => topic.partitions.push(partition_response),
            Some(_) | None => {
                let topic = if by_id {
                    TopicRef::Id(target.key.topic_id)
                } else {
                    TopicRef::Name(target.key.topic.to_string())
                };
                topics.push(FetchTopicResponse { topic, partitions: vec![partition_response] });
            }
        }
    }
    drop(session);
    let node_endpoints = hints.endpoints();
    let mut response = FetchResponse { session_id, topics, node_endpoints, ..Default::default() };
    let Some(originals) = originals else { return send(context, response) };
    broker.partitions.logs.offload(move || {
        outlines::add(&mut response, originals);
        send(context, response);
    });
}

fn to_partition_response(index: i32, outcome: Outcome) -> FetchPartitionResponse<RecordData> {
    let mut partition_response = FetchPartitionResponse::error(PartitionIndex(index), outcome.error);
    partition_response.high_watermark = Offset(outcome.high_watermark);
    partition_response.last_stable_offset = Offset(outcome.last_stable_offset);
    partition_response.log_start_offset = Offset(outcome.log_start_offset);
    partition_response.diverging_epoch = outcome
        .diverging_epoch
        .map(|end| EpochEndOffset { epoch: end.leader_epoch, end_offset: end.end_offset });
    partition_response.preferred_read_replica = outcome.preferred_replica.unwrap_or(NO_REPLICA);
    partition_response.aborted_transactions = outcome.aborted.map(|aborted| {
        let transactions = aborted.iter().map(|found| AbortedTransaction {
            producer_id: found.producer_id,
            first_offset: found.first_offset,
        });
        transactions.collect()
    });
    partition_response.records = match outcome.data {
        ReadData::Empty => Vec::new(),
        ReadData::Memory(mut batches) => {
            if let Some(lease) = outcome.lease {
                lease.attach(&mut batches);
            }
            batches.into_iter().map(RecordData::Memory).collect()
        }
        ReadData::File(region) if outcome.selection.regions.is_empty() => {
            vec![RecordData::File(Box::new(region))]
        }
        ReadData::File(_) => {
            outcome.selection.regions.into_iter().map(Box::new).map(RecordData::File).collect()
        }
    };
    partition_response
}

fn send(context: RequestContext, mut response: FetchResponse<RecordData>) {
    response.throttle_time_ms = context.throttle_ms();
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    context.count_errors(partitions.map(|partition| partition.error_code).chain([response.error_code]));
    match response.into_segments(context.header.correlation_id, context.version()) {
        Ok(segments) => {
            let parts = segments
                .into_iter()
                .map(|segment| match segment {
                    Segment::Bytes(bytes) => ResponsePart::Bytes(bytes),
                    Segment::Payload(data) => ResponsePart::from(data),
                })
                .collect();
            context.send(Response { parts });
        }
        Err(error) => context.close(&error),
    }
}
