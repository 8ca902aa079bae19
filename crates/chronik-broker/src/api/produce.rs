//! Produce (key 0, versions 3–13): appends record batches to partitions.
//!
//! Records stay in the request buffer: the log validates the batch header, sets the offset and leader epoch in place,
//! and writes the bytes. Requests identify topics by name up to version 12 and by id in version 13 (KIP-516).
//!
//! As on Kafka, only the last batch of a duplicate partition is written.
//!
//! A missing topic returns `UNKNOWN_TOPIC_OR_PARTITION`, as on Kafka. If auto-creation is enabled, the request also
//! starts to create the topic, so that the client's retry finds it. A recently deleted topic is not recreated (ADR 4).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_controller::{ApiError, TopicOperation, allows, precedes_leadership, promotion_error};
use chronik_log::{
    AppendError, AppendOrigin, Appended, PendingBatch, ProducerUser, RejectedRecords, UNKNOWN_OFFSET,
    ValidatedBatch,
};
use chronik_metadata::MetadataImage;
use chronik_protocol::messages;
use chronik_protocol::produce::{
    NodeEndpoint, ProducePartition, ProducePartitionResponse, ProduceResponse, ProduceTopic,
    ProduceTopicResponse, RecordError, TopicRef,
};
use chronik_protocol::records::{BatchHeader, parse_client_batch};
use chronik_replication::WriteTerms;
use chronik_security::Resource as AclResource;
use chronik_types::{ErrorCode, MonotonicMs, NodeId, Now, Offset, PartitionIndex, validate_topic_name};
use smallvec::SmallVec;

use crate::admission::{Batch, RequestKind, Sender, Transaction, Unverified};
use crate::api::entry::{Api, Operation, Quota, RequiredAcl, Resource};
use crate::authorization::TopicPermissions;
use crate::broker::Broker;
use crate::cluster::UsedId;
use crate::config::SchemaRules;
use crate::context::RequestContext;
use crate::controller::CreationTrigger;
use crate::first_batches::Sequence;
use crate::partition::{Confirmation, Partition, Proof, Terms};
use crate::peer::CLIENT_ID;
use crate::reply::Response;
use crate::schema_validation;
use crate::shares::{accepts_dead_letters, restamp_dead_letters};

use super::leader_hints::LeaderHints;
use super::metadata::may_create_topic;
use super::outcomes::Outcomes;
use super::repeats::may_repeat;

/// The maximum number of invalid records per batch that get their own error message. The rest get only an index, and
/// the client reports the batch's message for them.
const DESCRIBED_RECORDS_MAX: usize = 20;
/// The client id under which Kafka's own tools may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";
/// `acks=all`.
const ACKS_ALL: i16 = -1;
/// How long a batch with `acks=0` waits for a handover. Kafka ignores the timeout of such a request, so it may be 0.
const ACKS_0_TIMEOUT_MS: u64 = 30_000;

/// A batch that passed [`validate`].
struct Accepted {
    partition: Arc<Partition>,
    records: BytesMut,
    /// Set if the producer is idempotent.
    sequence: Option<Sequence>,
    rules: Option<Arc<SchemaRules>>,
}

/// The result of [`validate`].
struct Validated {
    /// The batches to append.
    accepted: SmallVec<Accepted, 4>,
    /// For each accepted batch, the positions of its topic and its partition in `topics`.
    slots: SmallVec<(usize, usize), 2>,
    /// The response: final for rejected batches, `REQUEST_TIMED_OUT` for accepted ones.
    topics: Vec<ProduceTopicResponse>,
}

/// An accepted batch that is being appended, and the slot for its outcome.
struct PendingAppend {
    outcomes: Outcomes<ProducePartitionResponse>,
    position: usize,
    partition: Arc<Partition>,
    sequence: Option<Sequence>,
    /// The size before any recompression.
    received_bytes: u64,
    confirmation: Confirmation,
    deadline: MonotonicMs,
}

/// The handler of this API.
pub(super) struct Produce;

impl Api for Produce {
    type Request = messages::ProduceRequest;
    type Response = messages::ProduceResponse;

    const VERSIONS: (i16, i16) = (0, 13);
    const RUNS_CONCURRENTLY: bool = true;
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Write, resource: Resource::Topic });
    const QUOTA: Quota = Quota::Produce;

    #[cfg(test)]
    fn sample() -> messages::ProduceRequest {
        messages::ProduceRequest { acks: 1, ..Default::default() }
    }

    fn run(broker: &Arc<Broker>, context: RequestContext, body: Bytes) {
        // The body is the frame's only owner, so this does not copy. The fallback exists only to satisfy the type.
        let body = body.try_into_mut().unwrap_or_else(|shared| BytesMut::from(shared.as_ref()));
        let Some((context, request)) = context.decode_produce(body) else { return };
        let image = broker.cluster.metadata.image();
        let timeout_ms = u64::try_from(request.timeout_ms).unwrap_or(0);
        let acks = request.acks;
        let topics = keep_last(request.topics);
        match authorize(broker, &context, request.transactional_id, &topics) {
            Ok((transactional_id, topic_permissions)) => {
                let validated = validate(broker, &context, &image, topic_permissions, topics, acks);
                append(broker, context, validated, transactional_id.as_ref(), acks, timeout_ms);
            }
            Err(code) => reject_all(broker, context, topics, acks, code),
        }
    }
}

/// Authorizes the request as a whole. Returns its transactional id, if it has transactional batches, and the
/// topics that the client may write to, which [`validate`] checks one by one.
fn authorize<'a>(
    broker: &'a Broker,
    context: &RequestContext,
    transactional_id: Option<String>,
    topics: &[ProduceTopic],
) -> Result<(Option<Arc<str>>, TopicPermissions<'a>), ErrorCode> {
    let transactional_id = transaction_of(transactional_id, topics)?;
    let topic_permissions = broker.access_control.topics(context, Operation::Write);
    if let Some(id) = &transactional_id
        && !topic_permissions.permissions_if_enabled().is_none_or(|permissions| {
            permissions.authorize(Operation::Write, AclResource::transactional_id(id))
        })
    {
        return Err(ErrorCode::TransactionalIdAuthorizationFailed);
    }
    Ok((transactional_id, topic_permissions))
}

/// Accepts or rejects the batch of each partition, and starts the automatic creation of missing topics.
fn validate(
    broker: &Broker,
    context: &RequestContext,
    image: &MetadataImage,
    topic_permissions: TopicPermissions<'_>,
    requested_topics: Vec<ProduceTopic>,
    acks: i16,
) -> Validated {
    let count = requested_topics.iter().map(|topic| topic.partitions.len()).sum();
    let (mut accepted, mut slots) = (SmallVec::with_capacity(count), SmallVec::with_capacity(count));
    let mut missing = BTreeSet::new();
    let mut topics = Vec::with_capacity(requested_topics.len());
    for (topic_at, topic) in requested_topics.into_iter().enumerate() {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        if !(may_write(image, &topic_permissions, &topic.topic)
            && may_node_write(broker, context, image, &topic.topic))
        {
            let rejected = |wanted: &ProducePartition| {
                ProducePartitionResponse::error(wanted.index, ErrorCode::TopicAuthorizationFailed)
            };
            partitions.extend(topic.partitions.iter().map(rejected));
            topics.push(ProduceTopicResponse { topic: topic.topic, partitions });
            continue;
        }
        for (partition_at, wanted) in topic.partitions.into_iter().enumerate() {
            let request = PartitionRequest { topic: &topic.topic, index: wanted.index, acks };
            let sequence = wanted.records.as_ref().and_then(|records| sequence_of(records));
            let check_issued = |id| broker.cluster.check_issued(image, id, context.connection.peer);
            if let Some(sequence) = sequence {
                check_issued(UsedId::Producer(sequence.producer));
            }
            match check(broker, context, image, &request, wanted.records) {
                Ok((partition, mut records)) => {
                    // A client that uses this id gains nothing: it can choose any timestamp itself.
                    if context.header.client_id.as_deref() == Some(CLIENT_ID)
                        && accepts_dead_letters(image, &partition.topic)
                    {
                        restamp_dead_letters(context.now, &mut records);
                    }
                    let rules = broker.admissions.rules.get(image, &partition);
                    accepted.push(Accepted { partition, records, sequence, rules });
                    slots.push((topic_at, partition_at));
                    // If no outcome arrives in time, the records are in the leader's log and may still be
                    // committed.
                    partitions
                        .push(ProducePartitionResponse::error(wanted.index, ErrorCode::RequestTimedOut));
                }
                Err(ApiError { code, message }) => {
                    broker.partitions.record_rejected_batch(
                        image,
                        &topic.topic,
                        wanted.index,
                        sequence,
                        code,
                    );
                    if let TopicRef::Id(id) = topic.topic {
                        check_issued(UsedId::Topic(id));
                    }
                    if let (ErrorCode::UnknownTopicOrPartition, TopicRef::Name(name)) = (code, &topic.topic)
                        && may_auto_create(broker, context, image, &topic_permissions, name)
                    {
                        missing.insert(name.clone());
                    }
                    let mut rejected = ProducePartitionResponse::error(wanted.index, code);
                    rejected.error_message = Some(message).filter(|message| !message.is_empty());
                    partitions.push(rejected);
                }
            }
        }
        topics.push(ProduceTopicResponse { topic: topic.topic, partitions });
    }
    drop(topic_permissions);
    if !missing.is_empty() {
        broker.controller.auto_create_topics(
            missing,
            CreationTrigger::Produce,
            Some(context.requester()),
            Box::new(|_| ()),
        );
    }
    Validated { accepted, slots, topics }
}

/// Returns whether `name` is a missing topic that this client's request may create automatically.
fn may_auto_create(
    broker: &Broker,
    context: &RequestContext,
    image: &MetadataImage,
    topic_permissions: &TopicPermissions<'_>,
    name: &str,
) -> bool {
    broker.cluster.config.auto_create_topics_enable
        && image.topic(name).is_none()
        && validate_topic_name(name).is_ok()
        && allows(image, name, TopicOperation::AutoCreate)
        && !broker.partitions.deleted_topics.may_include(image, name, context.now.monotonic)
        && topic_permissions.permissions_if_enabled().is_none_or(|permissions| {
            may_create_topic(permissions, name)
                || permissions.deny(Operation::Create, chronik_security::Resource::topic(name))
        })
}

/// Appends the accepted batches, and calls [`respond`] once all of them have an outcome or the request has
/// timed out.
fn append(
    broker: &Arc<Broker>,
    context: RequestContext,
    Validated { accepted, slots, mut topics }: Validated,
    transactional_id: Option<&Arc<str>>,
    acks: i16,
    timeout_ms: u64,
) {
    let (now, version) = (context.now, context.version());
    let connection = Arc::clone(&context.connection);
    let responding = Arc::clone(broker);
    let finish = move |context, outcomes: Vec<Option<ProducePartitionResponse>>| {
        for ((topic_at, partition_at), outcome) in slots.into_iter().zip(outcomes) {
            let slot = topics.get_mut(topic_at).and_then(|topic| topic.partitions.get_mut(partition_at));
            if let (Some(slot), Some(outcome)) = (slot, outcome) {
                *slot = outcome;
            }
        }
        respond(&responding, context, topics, acks);
    };
    let frame_bytes = context.frame_bytes;
    let deadline = now.monotonic.plus_ms(if acks == 0 { ACKS_0_TIMEOUT_MS } else { timeout_ms });
    let outcomes = Outcomes::outliving_client(broker, context, accepted.len(), Box::new(finish));
    let confirmation = if acks == ACKS_ALL { Confirmation::Committed } else { Confirmation::Appended };
    let principal = connection.principal();
    let user = if principal.is_anonymous() {
        ProducerUser::default()
    } else {
        ProducerUser::named(principal.name())
    };
    let mut unverified = Unverified::default();
    // Whether a batch may still wait in memory: for its admission, or in a partition's queue.
    let mut is_waiting = false;
    for (position, Accepted { partition, records, sequence, mut rules }) in accepted.into_iter().enumerate() {
        let append = PendingAppend {
            outcomes: outcomes.clone(),
            position,
            partition: Arc::clone(&partition),
            sequence,
            received_bytes: records.len() as u64,
            confirmation,
            deadline,
        };
        let transaction = transactional_id.and_then(|id| {
            let header = transactional_header(&records)?;
            Some(Transaction { id: Arc::clone(id), kind: RequestKind::Produce(version), header })
        });
        let shares_buffer = records.len() < frame_bytes / 2;
        let pending = PendingBatch { batch: records, origin: AppendOrigin::Client, shares_buffer, user };
        let batch = Batch {
            records: Some(schema_validation::validate(
                now,
                &broker.registry,
                &partition,
                pending,
                &mut rules,
            )),
            partition: Arc::clone(&partition),
            sender: sequence.map_or(Sender::Connection(connection.id), |it| Sender::Producer(it.producer)),
            transaction,
            rules,
            origin: Ok(AppendOrigin::Client),
        };
        let is_queued =
            broker.admissions.admit(now, batch, &mut unverified, |now, batch| append.finish(now, batch));
        is_waiting |= is_queued || partition.has_queued_appends();
    }
    broker.admissions.verify(now, unverified);
    if !is_waiting {
        connection.mark_frame_released();
    }
    // The client's timeout limits the wait for replicas, but not the wait for the leader's own log. So with other
    // `acks`, the partition starts it.
    outcomes.wait_until((acks == ACKS_ALL).then_some(deadline));
}

/// Returns whether the client may write to a topic. An unknown topic id passes and is reported as unknown later, which
/// reveals no name.
fn may_write(image: &MetadataImage, permissions: &TopicPermissions<'_>, topic: &TopicRef) -> bool {
    match topic {
        _ if permissions.is_open() => true,
        TopicRef::Name(name) => image
            .topic(name)
            .map_or_else(|| permissions.authorize_name(name), |topic| permissions.authorize(topic)),
        TopicRef::Id(id) => image.topic_by_id(*id).is_none_or(|topic| permissions.authorize(topic)),
    }
}

/// Returns false if the client is a cluster node and the topic is not a dead-letter queue. ACLs do not apply to nodes.
fn may_node_write(
    broker: &Broker,
    context: &RequestContext,
    image: &MetadataImage,
    topic: &TopicRef,
) -> bool {
    match topic {
        _ if context.connection.access.node.is_none() || broker.access_control.is_off() => true,
        TopicRef::Id(id) => {
            image.topic_by_id(*id).is_none_or(|topic| accepts_dead_letters(image, &topic.name))
        }
        TopicRef::Name(_) => false,
    }
}

/// One partition of a request.
struct PartitionRequest<'a> {
    topic: &'a TopicRef,
    index: PartitionIndex,
    acks: i16,
}

/// Removes duplicate partitions. Each keeps the position of its first occurrence and the records of its last.
fn keep_last(topics: Vec<ProduceTopic>) -> Vec<ProduceTopic> {
    let repeats_partition =
        |topic: &ProduceTopic| may_repeat(&topic.partitions, |one, other| one.index == other.index);
    let is_alone = topics.iter().map(|topic| topic.partitions.len()).sum::<usize>() < 2;
    if is_alone
        || !may_repeat(&topics, |one, other| one.topic == other.topic)
            && !topics.iter().any(repeats_partition)
    {
        return topics;
    }
    let mut kept: Vec<ProduceTopic> = Vec::with_capacity(topics.len());
    let mut seen = BTreeMap::<TopicRef, (usize, BTreeMap<PartitionIndex, usize>)>::new();
    for ProduceTopic { topic, partitions } in topics {
        let (position, partitions_at) = seen.entry(topic).or_insert_with_key(|topic| {
            kept.push(ProduceTopic {
                topic: topic.clone(),
                partitions: Vec::with_capacity(partitions.len()),
            });
            (kept.len() - 1, BTreeMap::new())
        });
        let Some(topic) = kept.get_mut(*position) else { continue };
        for partition in partitions {
            let earlier = partitions_at.get(&partition.index).and_then(|&at| topic.partitions.get_mut(at));
            if let Some(earlier) = earlier {
                *earlier = partition;
            } else {
                partitions_at.insert(partition.index, topic.partitions.len());
                topic.partitions.push(partition);
            }
        }
    }
    kept
}

/// Returns the request's transactional id if any batch is transactional. All such batches must have the same producer
/// id and epoch.
fn transaction_of(
    transactional_id: Option<String>,
    topics: &[ProduceTopic],
) -> Result<Option<Arc<str>>, ErrorCode> {
    let batches =
        topics.iter().flat_map(|topic| &topic.partitions).filter_map(|found| found.records.as_ref());
    let mut headers = batches.filter_map(|records| transactional_header(records));
    let Some(first) = headers.next() else { return Ok(None) };
    let transactional_id = transactional_id.ok_or(ErrorCode::TransactionalIdAuthorizationFailed)?;
    let producer = |header: &BatchHeader| (header.producer_id, header.producer_epoch);
    if headers.all(|header| producer(&header) == producer(&first)) {
        Ok(Some(transactional_id.into()))
    } else {
        Err(ErrorCode::InvalidProducerIdMapping)
    }
}

/// Returns the batch header if the batch is transactional.
fn transactional_header(records: &[u8]) -> Option<BatchHeader> {
    let header = BatchHeader::parse(records).ok()?;
    (header.producer_id.get() >= 0 && header.attributes.is_transactional()).then_some(header)
}

/// Fails all partitions of the request.
fn reject_all(
    broker: &Broker,
    context: RequestContext,
    topics: Vec<ProduceTopic>,
    acks: i16,
    code: ErrorCode,
) {
    let reject = |topic: ProduceTopic| {
        let partitions = topic.partitions.iter();
        ProduceTopicResponse {
            partitions: partitions.map(|found| ProducePartitionResponse::error(found.index, code)).collect(),
            topic: topic.topic,
        }
    };
    respond(broker, context, topics.into_iter().map(reject).collect(), acks);
}

/// Returns an error that Kafka sends without a message.
fn without_message(code: ErrorCode) -> ApiError {
    ApiError::new(code, String::new())
}

/// Resolves the partition and runs the checks that the log cannot: acks, leadership, ISR size and request version. The
/// order matches Kafka's, so that a request with several faults gets the same error.
fn check(
    broker: &Broker,
    context: &RequestContext,
    image: &MetadataImage,
    wanted: &PartitionRequest<'_>,
    records: Option<BytesMut>,
) -> Result<(Arc<Partition>, BytesMut), ApiError> {
    let topic = match wanted.topic {
        TopicRef::Name(name) => {
            image.topic(name).ok_or_else(|| without_message(ErrorCode::UnknownTopicOrPartition))?
        }
        TopicRef::Id(id) => {
            image.topic_by_id(*id).ok_or_else(|| without_message(ErrorCode::UnknownTopicId))?
        }
    };
    let state =
        topic.partition(wanted.index).ok_or_else(|| without_message(ErrorCode::UnknownTopicOrPartition))?;
    let Some(records) = records else {
        return Err(ApiError::new(ErrorCode::InvalidRecord, "the request has no records for this partition"));
    };
    parse_client_batch(&records, context.version())
        .map_err(|error| ApiError::new(error.error_code(), error.to_string()))?;
    if !(-1..=1).contains(&wanted.acks) {
        return Err(without_message(ErrorCode::InvalidRequiredAcks));
    }
    let is_admin = context.header.client_id.as_deref() == Some(ADMIN_CLIENT_ID);
    let operation = if is_admin { TopicOperation::ProduceAsAdmin } else { TopicOperation::Produce };
    let allowed = match chronik_controller::check(image, topic, operation) {
        Err(error) if precedes_leadership(&error) => return Err(error),
        allowed => allowed,
    };
    let partition = broker.partitions.partition_of(topic, wanted.index).map_err(without_message)?;
    partition.check_leader(Proof::LeaseOrReplicas).map_err(without_message)?;
    allowed?;
    // A deletion that began while the partition was being opened has found no log to seal.
    let latest = broker.cluster.metadata.image();
    if latest.applied_index() != image.applied_index()
        && let Some(topic) = latest.topic_by_id(topic.id)
    {
        chronik_controller::check(&latest, topic, operation)?;
    }
    // The partition becomes writable shortly after the image shows its promotion.
    if partition.is_mirror() {
        return Err(promotion_error(&topic.name));
    }
    if wanted.acks == ACKS_ALL {
        // If the topic has fewer replicas than `min.insync.replicas`, all of them are required.
        let min = broker.cluster.min_insync_replicas(image, &topic.name).min(state.settled_count());
        check_in_sync(min, state.isr.len(), broker.cluster.node_id())?;
    }
    Ok((partition, records))
}

/// Returns the producer id, epoch and base sequence of an idempotent producer's batch.
fn sequence_of(records: &[u8]) -> Option<Sequence> {
    let header = BatchHeader::parse(records).ok()?;
    (header.producer_id.get() >= 0).then_some(Sequence {
        producer: header.producer_id,
        epoch: header.producer_epoch,
        base: header.base_sequence,
    })
}

fn check_in_sync(min: usize, in_sync: usize, node: NodeId) -> Result<(), ApiError> {
    if in_sync >= min {
        return Ok(());
    }
    let message =
        format!("{in_sync} replicas are in sync on leader {node}, but min.insync.replicas requires {min}");
    Err(ApiError::new(ErrorCode::NotEnoughReplicas, message))
}

fn fill(
    slot: &mut ProducePartitionResponse,
    log_start_offset: Offset,
    result: Result<Appended, AppendError>,
) {
    match result {
        // The batch is a duplicate that is as durable as requested, but its offset is no longer cached. Clients treat
        // this error as success without an offset.
        Ok(appended) if appended.first_offset == UNKNOWN_OFFSET => {
            slot.error_code = ErrorCode::DuplicateSequenceNumber;
            slot.log_start_offset = appended.log_start_offset;
        }
        Ok(appended) => {
            slot.base_offset = appended.first_offset;
            slot.log_append_time = appended.log_append_time;
            slot.log_start_offset = appended.log_start_offset;
        }
        Err(error) => {
            slot.error_code = error.error_code();
            slot.error_message = Some(error.to_string());
            if includes_log_start(slot.error_code) {
                slot.log_start_offset = log_start_offset;
            }
            if let AppendError::Records(rejected) = &error {
                slot.record_errors = record_errors(rejected);
            } else if let AppendError::Schemas(violations) = &error {
                let errors = violations.0.iter().enumerate().map(|(count, (index, message))| RecordError {
                    batch_index: *index,
                    message: (count < DESCRIBED_RECORDS_MAX).then(|| message.clone()),
                });
                slot.record_errors = errors.collect();
            }
        }
    }
}

impl PendingAppend {
    /// Appends a batch that has left its admission, or reports its error.
    fn finish(self, now: Now, batch: Batch) {
        match batch.origin {
            Ok(origin) => {
                if let Some(validated) = batch.records {
                    self.enqueue(now, &batch.partition, validated.map(|records| records.with_origin(origin)));
                }
            }
            Err(ApiError { code, message }) => {
                self.partition.record_rejection(self.sequence, code);
                let mut outcome = ProducePartitionResponse::error(self.partition.index, code);
                outcome.error_message = Some(message);
                self.outcomes.set(self.position, outcome);
            }
        }
    }

    /// Queues a validated batch in its partition, or reports its error.
    fn enqueue(self, now: Now, partition: &Arc<Partition>, validated: Result<ValidatedBatch, AppendError>) {
        let (validated, confirmation) = ((validated, self.received_bytes), self.confirmation);
        let timeout = (confirmation == Confirmation::Appended).then(|| self.outcomes.timeout(self.deadline));
        let terms =
            Terms { write: WriteTerms { confirmation, only_in: None }, sequence: self.sequence, timeout };
        let done = move |_: Now, result: Result<Appended, AppendError>| {
            let mut outcome = ProducePartitionResponse::error(self.partition.index, ErrorCode::None);
            // Check `min.insync.replicas` again. If the ISR has shrunk, the records may or may not be committed.
            if confirmation == Confirmation::Committed
                && result.is_ok()
                && self.partition.has_enough_in_sync() == Some(false)
            {
                outcome.error_code = ErrorCode::NotEnoughReplicasAfterAppend;
            } else {
                fill(&mut outcome, self.partition.log().retained_start_offset(), result);
            }
            self.outcomes.set(self.position, outcome);
        };
        partition.enqueue(now, validated, terms, Box::new(done));
    }
}

/// Returns whether Kafka includes the log start offset with this error.
fn includes_log_start(code: ErrorCode) -> bool {
    !matches!(
        code,
        ErrorCode::UnknownTopicOrPartition
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::CorruptMessage
            | ErrorCode::KafkaStorageError
    )
}

fn record_errors(rejected: &RejectedRecords) -> Vec<RecordError> {
    let errors = rejected.faults.iter().enumerate().map(|(count, fault)| RecordError {
        batch_index: fault.index,
        message: (count < DESCRIBED_RECORDS_MAX).then(|| rejected.describe(fault)),
    });
    errors.collect()
}

/// Adds the current leader to partitions that this broker does not lead (KIP-951). It reads the image at response time,
/// so even a parked request sees the image that deposed this broker, or a later one.
fn hint_leaders(
    broker: &Broker,
    context: &RequestContext,
    topics: &mut [ProduceTopicResponse],
) -> Vec<NodeEndpoint> {
    let mut hints = LeaderHints::default();
    if topics.iter().flat_map(|topic| &topic.partitions).all(|partition| partition.error_code.is_none()) {
        return hints.endpoints();
    }
    let image = broker.cluster.metadata.image();
    for topic in topics {
        let named = match &topic.topic {
            TopicRef::Name(name) => image.topic(name),
            TopicRef::Id(id) => image.topic_by_id(*id),
        };
        for partition in &mut topic.partitions {
            let topic_partition = (named.map(AsRef::as_ref), partition.index);
            let code = partition.error_code;
            partition.current_leader = hints.hint(broker, &context.connection, &image, topic_partition, code);
        }
    }
    hints.endpoints()
}

/// Sends the response, or none with `acks=0`.
fn respond(broker: &Broker, context: RequestContext, mut topics: Vec<ProduceTopicResponse>, acks: i16) {
    let errors = topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
    if acks != 0 || errors.clone().any(|error| !error.is_none()) {
        context.count_errors(errors);
    }
    if acks == 0 {
        // The client reads no response. Closing the connection signals a failure and makes it refresh its metadata.
        let failed = topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .find(|partition| !partition.error_code.is_none());
        match failed {
            None => context.nothing(),
            Some(partition) => {
                let reason = format!(
                    "a produce with acks=0 failed: {}; its records are lost, and only with acks=1 or all does the producer \
                     get the error",
                    partition.error_code
                );
                context.close_because(reason);
            }
        }
        return;
    }
    let node_endpoints = hint_leaders(broker, &context, &mut topics);
    let response = ProduceResponse { topics, throttle_time_ms: context.throttle_ms(), node_endpoints };
    match response.encode_frame(context.header.correlation_id, context.version()) {
        Ok(frame) => context.send(Response::from(frame)),
        Err(error) => context.close(&error),
    }
}
