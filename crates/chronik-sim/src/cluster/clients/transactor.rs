//! A transactional producer. It fetches its position from its group's offsets. Each transaction then writes the next
//! number to several partitions, and commits the next position.
//!
//! Producers can share a transactional id and group. A later producer fences the earlier ones, so each number is
//! committed exactly once. Some producers use `transaction.version` 2 (KIP-890): partitions are added to the
//! transaction implicitly, and each `EndTxn` bumps the epoch.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use chronik_history::{Delivery, Operation, Outcome};
use chronik_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use chronik_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use chronik_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    EndTxnRequest, EndTxnResponse, FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest,
    InitProducerIdResponse, OffsetFetchRequest, OffsetFetchResponse, ProduceRequest, ProduceResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{ErrorCode, ProducerEpoch, ProducerId, TimestampMs, TopicId};

use super::routing::Routing;
use super::{Context, group_offset};
use crate::cluster::checkers::{PartitionKey, Rule, Value};
use crate::cluster::network::Response;
use crate::cluster::node::START_MS;
use crate::cluster::plan::Plan;
use crate::cluster::planted_bugs::PlantedBug;

/// The output topic, which is never deleted.
pub(in crate::cluster) const OUTPUT_TOPIC: &str = "copies";
/// The number of partitions of the output topic.
pub(super) const OUTPUT_PARTITIONS: i32 = 3;
/// The topic whose offsets are committed.
const SOURCE: &str = "kept";
const ROUTING: u64 = 0;
/// The transaction timeout. It is short enough for a long delay to exceed it.
pub(in crate::cluster) const TIMEOUT_MS: i32 = 2_000;
/// The range of attempt serials within a value's number.
const ATTEMPTS_MAX: u64 = 1 << 20;

const FIND_VERSION: i16 = 4;
const INIT_VERSION: i16 = 4;
const FETCH_VERSION: i16 = 8;
const ADD_VERSION: i16 = 3;

/// The versions of requests that depend on `transaction.version`.
#[derive(Clone, Copy, Debug)]
struct Versions {
    produce: i16,
    commit: i16,
    end: i16,
}

const TRANSACTION_V1: Versions = Versions { produce: 11, commit: 3, end: 3 };
const TRANSACTION_V2: Versions = Versions { produce: 12, commit: 5, end: 5 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    FindCoordinator,
    InitProducerId,
    FindGroup,
    FetchPosition,
    AddPartitions,
    Write(i32),
    AddOffsets,
    CommitOffsets,
    End { commits: bool },
}

/// The content that a transaction writes: a number, and the attempt to commit it.
#[derive(Clone, Copy, Debug)]
struct Attempt {
    /// The transactional id, as a number.
    id: u32,
    number: u64,
    /// Distinguishes the attempts of all producers.
    serial: u64,
}

impl Attempt {
    /// The number of its transaction in the history.
    fn transaction(self) -> u64 {
        self.number * ATTEMPTS_MAX + self.serial
    }

    fn value(self, topic: TopicId) -> Value {
        Value { producer: self.id, number: self.transaction(), topic }
    }

    /// The partitions that a number is written to.
    fn partitions(number: u64) -> impl Iterator<Item = i32> {
        (0..OUTPUT_PARTITIONS).filter(move |partition| number % 4 != u64::from(partition.unsigned_abs()))
    }
}

pub(in crate::cluster) struct Transactor {
    /// Distinguishes this producer from others with the same transactional id.
    index: u64,
    pub(in crate::cluster) id: u32,
    /// In an old cluster, the producer id whose epochs run out, until this producer receives the next one.
    pub(in crate::cluster) old_producer_id: Option<i64>,
    /// Whether each `EndTxn` bumps the epoch (`transaction.version` 2).
    bumps_epoch: bool,
    pause_ms: u64,
    routing: Routing,
    coordinator: Option<usize>,
    group_coordinator: Option<usize>,
    producer: Option<(i64, i16)>,
    /// The next sequence number in each partition.
    sequences: BTreeMap<i32, i32>,
    steps: VecDeque<Step>,
    position: u64,
    attempt: u64,
    in_flight: Option<(u64, Step)>,
    next_token: u64,
    retry_at_ms: u64,
    failures: u32,
    is_finishing: bool,
    /// Whether the producer has finished, knows its position and has no open transaction.
    is_done: bool,
}

impl Transactor {
    pub(super) fn new(seed: u64, index: usize, plan: &Plan) -> Self {
        Self {
            index: index as u64,
            // The first two producers share a transactional id.
            id: u32::try_from(index.saturating_sub(1)).unwrap_or(0),
            old_producer_id: None,
            bumps_epoch: !(seed + index as u64).is_multiple_of(2),
            pause_ms: plan.produce_pause_ms,
            routing: Routing::new(vec![OUTPUT_TOPIC.to_owned()]),
            coordinator: None,
            group_coordinator: None,
            producer: None,
            sequences: BTreeMap::new(),
            steps: VecDeque::new(),
            position: 0,
            attempt: 0,
            in_flight: None,
            next_token: ROUTING + 1,
            retry_at_ms: 0,
            failures: 0,
            is_finishing: false,
            is_done: false,
        }
    }

    fn versions(&self) -> Versions {
        if self.bumps_epoch { TRANSACTION_V2 } else { TRANSACTION_V1 }
    }

    pub(in crate::cluster) fn name(&self) -> String {
        format!("copier-{}", self.id)
    }

    pub(super) fn finish(&mut self) {
        self.is_finishing = true;
    }

    pub(in crate::cluster) fn is_idle(&self) -> bool {
        self.is_done
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        self.routing.refresh(context, ROUTING);
        if self.in_flight.is_none() && self.retry_at_ms <= context.now_ms && !self.is_done {
            self.act(context);
        }
        if !self.is_done {
            let pause_ms = 2 + context.rng.below(self.pause_ms);
            context.wake_in(pause_ms);
        }
    }

    /// Starts again with `InitProducerId`, which aborts any open transaction of the transactional id.
    fn reinitialize(&mut self) {
        self.producer = None;
        self.sequences.clear();
        self.steps =
            [Step::FindCoordinator, Step::InitProducerId, Step::FindGroup, Step::FetchPosition].into();
    }

    fn plan_transaction(&mut self, context: &mut Context<'_>) {
        self.attempt += 1;
        self.steps.clear();
        if self.bumps_epoch && context.rng.chance(5) {
            // With version 2, a client cannot know whether a partition was added, so it may abort an empty transaction.
            self.steps.push_back(Step::End { commits: false });
            return;
        }
        self.steps.extend((!self.bumps_epoch).then_some(Step::AddPartitions));
        self.steps.extend(Attempt::partitions(self.position).map(Step::Write));
        self.steps.extend((!self.bumps_epoch).then_some(Step::AddOffsets));
        self.steps.push_back(Step::CommitOffsets);
        self.steps.push_back(Step::End { commits: !context.rng.chance(25) });
    }

    fn act(&mut self, context: &mut Context<'_>) {
        if self.producer.is_none() && self.steps.is_empty() {
            self.reinitialize();
        }
        if self.steps.is_empty() {
            if self.is_finishing {
                self.is_done = true;
                return;
            }
            self.plan_transaction(context);
        }
        let Some(step) = self.steps.front().copied() else { return };
        let token = self.next_token;
        if self.send(context, step, token) {
            self.next_token += 1;
            self.in_flight = Some((token, step));
        } else {
            self.retry_at_ms = context.now_ms + 20;
        }
    }

    /// The transactional id, producer id and epoch to send in requests.
    fn identity(&self, context: &Context<'_>) -> (String, i64, i16) {
        let is_planted = context.bug == Some(PlantedBug::TakeNewestEpoch);
        let taken = is_planted.then(|| context.checkers.newest_producer(&self.name())).flatten();
        let (producer_id, producer_epoch) = self.producer.max(taken).unwrap_or((-1, -1));
        (self.name(), producer_id, producer_epoch)
    }

    fn attempt(&self) -> Attempt {
        // Producers that share a transactional id use different serials.
        Attempt { id: self.id, number: self.position, serial: self.attempt * 16 + self.index }
    }

    /// Sends the request for a step. Returns false if the destination is not known yet.
    fn send(&mut self, context: &mut Context<'_>, step: Step, token: u64) -> bool {
        let (transactional_id, producer_id, producer_epoch) = self.identity(context);
        let coordinator = match step {
            Step::FetchPosition | Step::CommitOffsets => self.group_coordinator,
            Step::FindCoordinator | Step::FindGroup | Step::Write(_) => None,
            Step::InitProducerId | Step::AddPartitions | Step::AddOffsets | Step::End { .. } => {
                self.coordinator
            }
        };
        match (step, coordinator) {
            (Step::FindCoordinator | Step::FindGroup, _) => {
                let request = FindCoordinatorRequest {
                    key_type: i8::from(step == Step::FindCoordinator),
                    coordinator_keys: vec![transactional_id],
                    ..FindCoordinatorRequest::default()
                };
                let node = context.any_node();
                context.call(node, FIND_VERSION, &request, token);
            }
            (Step::Write(partition), _) => return self.write(context, partition, token),
            (_, None) => {
                // Look up the coordinator first, and then retry the step.
                let find = matches!(step, Step::FetchPosition | Step::CommitOffsets);
                self.steps.push_front(if find { Step::FindGroup } else { Step::FindCoordinator });
                return false;
            }
            (Step::InitProducerId, Some(node)) => {
                let request = InitProducerIdRequest {
                    transactional_id: Some(transactional_id),
                    transaction_timeout_ms: TIMEOUT_MS,
                    ..InitProducerIdRequest::default()
                };
                context.call_with_timeout(node, INIT_VERSION, &request, token, 2_500);
            }
            (Step::FetchPosition, Some(node)) => {
                let request = OffsetFetchRequest {
                    groups: vec![OffsetFetchRequestGroup {
                        group_id: transactional_id,
                        topics: Some(vec![OffsetFetchRequestTopics {
                            name: SOURCE.to_owned(),
                            partition_indexes: vec![0],
                            ..OffsetFetchRequestTopics::default()
                        }]),
                        ..OffsetFetchRequestGroup::default()
                    }],
                    require_stable: true,
                    ..OffsetFetchRequest::default()
                };
                context.call(node, FETCH_VERSION, &request, token);
            }
            (Step::AddPartitions, Some(node)) => {
                let request = AddPartitionsToTxnRequest {
                    v3_and_below_transactional_id: transactional_id,
                    v3_and_below_producer_id: producer_id,
                    v3_and_below_producer_epoch: producer_epoch,
                    v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                        name: OUTPUT_TOPIC.to_owned(),
                        partitions: Attempt::partitions(self.position).collect(),
                    }],
                    ..AddPartitionsToTxnRequest::default()
                };
                context.call_with_timeout(node, ADD_VERSION, &request, token, 2_500);
            }
            (Step::AddOffsets, Some(node)) => {
                let group_id = transactional_id.clone();
                let request =
                    AddOffsetsToTxnRequest { transactional_id, producer_id, producer_epoch, group_id };
                context.call_with_timeout(node, ADD_VERSION, &request, token, 2_500);
            }
            (Step::CommitOffsets, Some(node)) => {
                let committed_offset = i64::try_from(self.position + 1).unwrap_or(0);
                let offset = group_offset(&transactional_id, 0, committed_offset);
                context.attempt(token, Operation::CommitOffset(offset, Some(self.attempt().transaction())));
                let request = TxnOffsetCommitRequest {
                    group_id: transactional_id.clone(),
                    transactional_id,
                    producer_id,
                    producer_epoch,
                    topics: vec![TxnOffsetCommitRequestTopic {
                        name: SOURCE.to_owned(),
                        partitions: vec![TxnOffsetCommitRequestPartition {
                            committed_offset,
                            ..TxnOffsetCommitRequestPartition::default()
                        }],
                    }],
                    ..TxnOffsetCommitRequest::default()
                };
                context.call_with_timeout(node, self.versions().commit, &request, token, 2_500);
            }
            (Step::End { commits: committed }, Some(node)) => {
                let request = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed };
                if let Some(producer) = self.producer.filter(|_| committed) {
                    let (id, transaction) = (self.name(), self.attempt().transaction());
                    context.attempt(token, Operation::CommitTransaction { id, producer, transaction });
                }
                context.call_with_timeout(node, self.versions().end, &request, token, 2_500);
            }
        }
        true
    }

    fn write(&mut self, context: &mut Context<'_>, partition: i32, token: u64) -> bool {
        let topic = self.routing.topics.get(OUTPUT_TOPIC);
        let found = topic.and_then(|topic| Some((topic.id, topic.leader(partition).node?)));
        let Some((topic_id, leader)) = found else {
            self.routing.invalidate();
            return false;
        };
        let Some(records) = self.records(context, topic_id, partition) else { return false };
        let (attempt, size_bytes) = (self.attempt(), records.len());
        let produce = attempt.value(topic_id).produce(
            partition,
            Delivery::Transactional(attempt.transaction()),
            size_bytes,
        );
        context.attempt(token, Operation::Produce(produce));
        let request = ProduceRequest {
            transactional_id: Some(self.name()),
            acks: -1,
            timeout_ms: 1_000,
            topic_data: vec![TopicProduceData {
                name: OUTPUT_TOPIC.to_owned(),
                partition_data: vec![PartitionProduceData { index: partition, records: Some(records) }],
                ..TopicProduceData::default()
            }],
        };
        context.call(leader, self.versions().produce, &request, token);
        true
    }

    fn records(&self, context: &mut Context<'_>, topic: TopicId, partition: i32) -> Option<Bytes> {
        let (_, producer_id, producer_epoch) = self.identity(context);
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(producer_id),
            producer_epoch: ProducerEpoch(producer_epoch),
            base_sequence: self.sequences.get(&partition).copied().unwrap_or(0),
            is_transactional: true,
            ..BatchOptions::default()
        });
        let time = TimestampMs(START_MS.saturating_add_unsigned(context.now_ms));
        let value = self.attempt().value(topic);
        // Each record has a unique key, so that compaction keeps it.
        let built = builder.append(time, Some(&value.number.to_be_bytes()), Some(&value.encode()), &[]);
        match built.and_then(|()| builder.finish()) {
            Ok(records) => Some(records.freeze()),
            Err(error) => {
                context.checkers.defect(&format!("a batch cannot be encoded: {error}"));
                None
            }
        }
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        if token == ROUTING {
            self.routing.on_response(context, received);
            return;
        }
        let Some((_, step)) = self.in_flight.take_if(|(in_flight, _)| *in_flight == token) else { return };
        let error = self.apply_response(context, step, received);
        if error == ErrorCode::None {
            let is_replaced = |old: &mut i64| self.producer.is_some_and(|(id, _)| id != *old);
            context.counts.rotations += u64::from(self.old_producer_id.take_if(is_replaced).is_some());
            self.failures = 0;
            self.steps.pop_front();
            if self.steps.is_empty() {
                context.trace.record(format_args!(
                    "{} {} ({}) is at {} as {:?}",
                    context.now_ms,
                    self.name(),
                    self.index,
                    self.position,
                    self.producer
                ));
            }
            return;
        }
        context.trace.record(format_args!(
            "{} {} ({}) {step:?} of {:?}: {error}",
            context.now_ms,
            self.name(),
            self.index,
            self.attempt()
        ));
        self.on_error(context, step, error);
    }

    /// Applies the response to a step, and returns its error code.
    fn apply_response(
        &mut self,
        context: &mut Context<'_>,
        step: Step,
        received: Option<&Response>,
    ) -> ErrorCode {
        let code = match step {
            Step::FindCoordinator | Step::FindGroup => {
                let response = context.read::<FindCoordinatorResponse>(received, FIND_VERSION);
                let found = response.and_then(|response| response.coordinators.into_iter().next());
                let node = found.as_ref().and_then(|found| usize::try_from(found.node_id - 1).ok());
                let slot =
                    if step == Step::FindGroup { &mut self.group_coordinator } else { &mut self.coordinator };
                *slot = node;
                found.map(|found| found.error_code)
            }
            Step::InitProducerId => {
                let response = context.read::<InitProducerIdResponse>(received, INIT_VERSION);
                response.map(|response| {
                    if response.error_code == 0 {
                        let given = (response.producer_id, response.producer_epoch);
                        context.checkers.producer_id(given.0, given.1);
                        context.observe(Operation::InitTransactions(self.name(), given));
                        self.producer = Some(given);
                    }
                    response.error_code
                })
            }
            Step::FetchPosition => {
                let response = context.read::<OffsetFetchResponse>(received, FETCH_VERSION);
                let group = response.as_ref().and_then(|response| response.groups.first());
                group.map(|group| {
                    let part = group.topics.first().and_then(|topic| topic.partitions.first());
                    let code = part.map_or(group.error_code, |part| part.error_code);
                    if code == 0 {
                        let mut committed = part.map_or(-1, |part| part.committed_offset);
                        if context.bug == Some(PlantedBug::CountAbortedOffsets) && 0 < self.attempt {
                            committed = committed.max(self.position.cast_signed() + 1);
                        }
                        context.observe(Operation::FetchOffset(group_offset(&self.name(), 0, committed)));
                        self.position = u64::try_from(committed).unwrap_or(0);
                    }
                    code
                })
            }
            Step::AddPartitions => {
                let response = context.read::<AddPartitionsToTxnResponse>(received, ADD_VERSION);
                response.map(|response| {
                    let topics = response.results_by_topic_v3_and_below.into_iter();
                    let mut codes = topics
                        .flat_map(|topic| topic.results_by_partition)
                        .map(|result| result.partition_error_code);
                    codes.find(|code| *code != 0).unwrap_or(0)
                })
            }
            Step::AddOffsets => {
                let response = context.read::<AddOffsetsToTxnResponse>(received, ADD_VERSION);
                response.map(|response| response.error_code)
            }
            Step::Write(partition) => {
                let response = context.read::<ProduceResponse>(received, self.versions().produce);
                let part = response
                    .as_ref()
                    .and_then(|response| response.responses.first()?.partition_responses.first());
                let code = part.map(|part| part.error_code);
                let is_known = code == Some(ErrorCode::DuplicateSequenceNumber.code());
                if code == Some(0) || is_known {
                    context
                        .checkers
                        .conclude_stored(&context.request, part.map_or(-1, |part| part.base_offset));
                    *self.sequences.entry(partition).or_default() += 1;
                }
                if is_known { Some(0) } else { code }
            }
            Step::CommitOffsets => {
                let response = context.read::<TxnOffsetCommitResponse>(received, self.versions().commit);
                response.and_then(|response| Some(response.topics.first()?.partitions.first()?.error_code))
            }
            Step::End { commits } => {
                let response = context.read::<EndTxnResponse>(received, self.versions().end);
                let is_lost = context.bug == Some(PlantedBug::AcknowledgeLostCommits);
                if commits && (response.as_ref().is_some_and(|response| response.error_code == 0) || is_lost)
                {
                    context.conclude(Outcome::Success);
                    context.counts.acknowledged += 1;
                    self.position += 1;
                }
                if let Some(EndTxnResponse { error_code: 0, producer_id, producer_epoch, .. }) = response
                    && self.bumps_epoch
                {
                    context.checkers.producer_id(producer_id, producer_epoch);
                    self.producer = Some((producer_id, producer_epoch));
                    self.sequences.clear();
                }
                if is_lost { Some(0) } else { response.map(|response| response.error_code) }
            }
        };
        code.map_or(ErrorCode::NetworkException, |code| {
            ErrorCode::from_code(context.reported_error(code)).unwrap_or(ErrorCode::UnknownServerError)
        })
    }

    fn may_have_lost(&self, context: &Context<'_>, step: Step) -> bool {
        let (Step::Write(partition), Some(topic)) = (step, self.routing.topics.get(OUTPUT_TOPIC)) else {
            return false;
        };
        !context.checkers.is_guaranteed(PartitionKey { topic: topic.id, partition })
    }

    fn on_error(&mut self, context: &mut Context<'_>, step: Step, error: ErrorCode) {
        self.retry_at_ms = context.now_ms + 10 + context.rng.below(60);
        self.failures += 1;
        self.routing.invalidate();
        // As in Kafka, this is the error of a fenced producer if the fencing has used up the epochs. The first
        // fencing after a recovery of the coordinators does that too.
        let is_replaced = error == ErrorCode::InvalidProducerIdMapping
            && (self.old_producer_id.is_some()
                || self.id == 0 && context.checkers.has_recovered(chronik_controller::TRANSACTIONS_TOPIC));
        match if is_replaced { ErrorCode::ProducerFenced } else { error } {
            // Retriable errors.
            ErrorCode::NetworkException
            | ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::NotEnoughReplicasAfterAppend
            | ErrorCode::RequestTimedOut
            | ErrorCode::KafkaStorageError
            | ErrorCode::UnstableOffsetCommit
            | ErrorCode::ConcurrentTransactions => {
                if matches!(step, Step::FetchPosition | Step::CommitOffsets) {
                    self.group_coordinator = None;
                } else if !matches!(step, Step::Write(_)) {
                    self.coordinator = None;
                }
                // Applications also give up sometimes.
                if 8 < self.failures || context.rng.chance(5) {
                    self.failures = 0;
                    self.reinitialize();
                }
            }
            // Another producer has taken over the transactional id, or the transaction timed out.
            ErrorCode::ProducerFenced | ErrorCode::InvalidProducerEpoch => {
                // Without a backoff, the two producers would keep fencing each other.
                let pause_ms = if self.is_finishing { 300 } else { 1_500 };
                self.retry_at_ms = context.now_ms + context.rng.below(pause_ms);
                self.reinitialize();
            }
            // Beyond the budget, a partition may have lost the earlier batches. The application aborts.
            ErrorCode::OutOfOrderSequenceNumber if self.may_have_lost(context, step) => self.reinitialize(),
            // A real client would report any other error to the application.
            _ => {
                let text = format!("{} received {error} at {step:?}", self.name());
                context.checkers.report(Rule::Errors, text);
                self.reinitialize();
            }
        }
    }
}
