//! Producers. Like the Java client, an idempotent producer retries each batch until it is acknowledged, keeps the order
//! within a partition, and has a few batches in flight. The other kind sends each batch once, with `acks=1`.
//!
//! A pipelining producer is like librdkafka: it does not wait for its first batch, and takes a batch's acknowledgement
//! for all earlier ones. It sends bursts, each with a new producer id.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use chronik_history::{Delivery, Operation, Outcome};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{
    InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{ErrorCode, ProducerEpoch, ProducerId, TimestampMs, TopicId};

use super::Context;
use super::routing::Routing;
use crate::cluster::checkers::{PartitionKey, Rule, Value};
use crate::cluster::network::Response;
use crate::cluster::node::START_MS;
use crate::cluster::plan::Plan;
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::remote::{KEYS_TOPIC, key_of};

/// This version identifies topics by id, so that a record never reaches a recreated topic with the same name.
const VERSION: i16 = 13;
const INIT_VERSION: i16 = 4;
/// The tokens of requests other than `Produce`.
const ROUTING: u64 = 0;
const INIT: u64 = 1;
const FIRST_BATCH: u64 = 2;
/// The record counts of the batches in a burst. Only the small ones fit on a nearly full disk.
const BURST: [u64; 5] = [4, 1, 1, 1, 1];

struct Batch {
    values: Vec<Value>,
    base_sequence: i32,
    created_at_ms: u64,
    /// The token of its request, if it is in flight.
    sent: Option<u64>,
    /// With `acks=1`, only a planted bug repeats a batch, and it does so without the client's knowledge.
    was_sent: bool,
}

/// The unacknowledged batches of one partition.
#[derive(Default)]
struct PartitionQueue {
    batches: VecDeque<Batch>,
    next_sequence: i32,
    /// Whether the broker knows this producer. Like Kafka, it accepts any first sequence number from an unknown
    /// producer.
    is_known: bool,
    /// Whether the first batch last failed with `LEADER_NOT_AVAILABLE`: the leader is waiting for earlier batches, or
    /// there is no leader.
    is_blocked: bool,
    /// Whether a batch was rejected for its sequence number, so that the later ones may be too.
    is_broken: bool,
}

pub(in crate::cluster) struct Producer {
    pub(in crate::cluster) number: u32,
    is_idempotent: bool,
    /// Whether the producer uses `acks=all` and retries until each record is acknowledged.
    is_strict: bool,
    is_pipelining: bool,
    /// Whether a request has had no response. It may still arrive, so the producer keeps its id.
    has_lost_request: bool,
    in_flight_max: usize,
    pause_ms: u64,
    partition_count: i32,
    names: Vec<String>,
    id: Option<(i64, i16)>,
    is_requesting_id: bool,
    routing: Routing,
    queues: BTreeMap<(TopicId, i32), PartitionQueue>,
    /// The partition of each request in flight.
    sent: BTreeMap<u64, (TopicId, i32)>,
    next_token: u64,
    next_value: u64,
    next_at_ms: u64,
    retry_at_ms: u64,
    wakes_at_ms: u64,
    is_finishing: bool,
}

impl Producer {
    pub(super) fn new(number: usize, plan: &Plan, is_idempotent: bool, bug: Option<PlantedBug>) -> Self {
        let names: Vec<String> = (0..plan.topic_count).map(|topic| format!("t{topic}")).collect();
        let is_pipelining = plan.has_pipelining && is_idempotent && number == 0;
        Self {
            number: u32::try_from(number).unwrap_or(0),
            is_idempotent: is_idempotent && bug != Some(PlantedBug::DisableIdempotence),
            is_strict: is_idempotent,
            is_pipelining,
            has_lost_request: false,
            in_flight_max: if is_pipelining {
                BURST.len()
            } else if is_idempotent {
                3
            } else {
                1
            },
            pause_ms: plan.produce_pause_ms * if is_pipelining { 3 } else { 1 },
            partition_count: plan.partition_count,
            routing: Routing::new(names.clone()),
            names,
            id: None,
            is_requesting_id: false,
            queues: BTreeMap::new(),
            sent: BTreeMap::new(),
            next_token: FIRST_BATCH,
            // The values of a restored cluster follow those of the lost one.
            next_value: (plan.start_ms() - plan.age_ms) * 1_000,
            next_at_ms: 0,
            retry_at_ms: 0,
            wakes_at_ms: 0,
            is_finishing: false,
        }
    }

    /// The idempotent producer that writes and deletes keys.
    pub(super) fn of_keys(plan: &Plan) -> Self {
        let names = vec![KEYS_TOPIC.to_owned()];
        Self {
            routing: Routing::new(names.clone()),
            names,
            partition_count: 1,
            is_pipelining: false,
            ..Self::new(0, plan, true, None)
        }
    }

    /// Whether the checkers expect its records in a topic once and in order.
    pub(in crate::cluster) fn writes_in_order_to(&self, topic: &str) -> bool {
        self.is_strict && topic != KEYS_TOPIC && self.names.iter().any(|name| name == topic)
    }

    /// Continues as the producer of a partition's last batch, which has one record.
    pub(in crate::cluster) fn continue_after(&mut self, key: PartitionKey, last: &BatchOptions) {
        self.id = Some((last.producer_id.get(), last.producer_epoch.get()));
        let next_sequence = sequence_after(last.base_sequence, 1);
        let queue = PartitionQueue { next_sequence, is_known: true, ..PartitionQueue::default() };
        self.queues.insert((key.topic, key.partition), queue);
    }

    /// When the oldest batch that is not acknowledged was created.
    pub(in crate::cluster) fn waits_since_ms(&self) -> Option<u64> {
        self.queues.values().filter_map(|queue| Some(queue.batches.front()?.created_at_ms)).min()
    }

    pub(super) fn finish(&mut self) {
        self.is_finishing = true;
    }

    /// Whether no batch is waiting to be acknowledged.
    pub(in crate::cluster) fn is_idle(&self) -> bool {
        self.queues.values().all(|queue| queue.batches.is_empty())
    }

    /// Like [`Self::is_idle`], but ignores partitions whose leader is waiting for earlier batches.
    pub(in crate::cluster) fn is_idle_or_blocked(&self) -> bool {
        self.queues.values().all(|queue| queue.batches.is_empty() || queue.is_blocked)
    }

    /// After a rejection, the application completes its other batches, and starts over with a new producer.
    fn needs_new_id(&self) -> bool {
        self.queues.values().any(|queue| queue.is_broken)
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        if context.now_ms < self.wakes_at_ms {
            return;
        }
        self.routing.refresh(context, ROUTING);
        if self.is_idempotent && self.id.is_none() && !self.is_requesting_id {
            self.is_requesting_id = true;
            let node = context.any_node();
            let request = InitProducerIdRequest {
                transactional_id: None,
                transaction_timeout_ms: 60_000,
                ..InitProducerIdRequest::default()
            };
            context.call(node, INIT_VERSION, &request, INIT);
        }
        let may_begin =
            !self.is_finishing && !self.needs_new_id() && (self.id.is_some() || !self.is_idempotent);
        if may_begin && self.next_at_ms <= context.now_ms {
            self.begin_batch(context);
            self.next_at_ms = context.now_ms + 1 + context.rng.below(self.pause_ms * 2);
        }
        self.pump(context);
        self.plan_wake(context);
    }

    fn plan_wake(&mut self, context: &mut Context<'_>) {
        if self.is_finishing && self.is_idle() {
            return;
        }
        let next_ms =
            if self.is_finishing { context.now_ms + 20 } else { self.next_at_ms.min(context.now_ms + 20) };
        self.wakes_at_ms = next_ms.max(context.now_ms + 1);
        context.wake_in(self.wakes_at_ms - context.now_ms);
    }

    fn begin_batch(&mut self, context: &mut Context<'_>) {
        let name = &self.names[context.rng.index(self.names.len())];
        let Some(topic) = self.routing.topics.get(name) else { return };
        // An idle producer has no other way to learn that the topic was recreated.
        if context.checkers.is_deleted(topic.id) {
            self.routing.invalidate();
            return;
        }
        let partition =
            i32::try_from(context.rng.below(self.partition_count.unsigned_abs().into())).unwrap_or(0);
        let queue = self.queues.entry((topic.id, partition)).or_default();
        // Limit the backlog of an unavailable partition.
        if queue.batches.len() >= 10 {
            return;
        }
        let single = [1 + context.rng.below(4)];
        for &count in if self.is_pipelining { &BURST[..] } else { &single } {
            let values = (0..count)
                .map(|_| {
                    self.next_value += 1;
                    Value { producer: self.number, number: self.next_value, topic: topic.id }
                })
                .collect();
            let base_sequence = queue.next_sequence;
            queue.next_sequence = sequence_after(base_sequence, i32::try_from(count).unwrap_or(0));
            queue.batches.push_back(Batch {
                values,
                base_sequence,
                created_at_ms: context.now_ms,
                sent: None,
                was_sent: false,
            });
        }
    }

    /// Sends waiting batches in order. A batch is never sent while an earlier one is waiting for a retry.
    fn pump(&mut self, context: &mut Context<'_>) {
        if context.now_ms < self.retry_at_ms {
            return;
        }
        let keys: Vec<(TopicId, i32)> = self.queues.keys().copied().collect();
        for key in keys {
            let (topic_id, partition) = key;
            let leader = self.routing.by_id(topic_id).and_then(|topic| topic.leader(partition).node);
            let Some(queue) = self.queues.get_mut(&key) else { continue };
            // A node with stale metadata may not know the topic. Drop unacknowledged batches only if the topic was
            // really deleted.
            if context.checkers.is_deleted(topic_id) {
                if queue.batches.iter().all(|batch| batch.sent.is_none()) {
                    self.queues.remove(&key);
                }
                continue;
            }
            let Some(leader) = leader else {
                self.routing.invalidate();
                continue;
            };
            let first_waiting = queue.batches.iter().position(|batch| batch.sent.is_none());
            let Some(first) = first_waiting else { continue };
            if queue.batches.iter().skip(first).any(|batch| batch.sent.is_some()) {
                continue;
            }
            // A burst goes over one connection, so its first batch arrives first.
            let in_flight_max =
                if queue.is_known || self.is_pipelining && first == 0 { self.in_flight_max } else { 1 };
            for position in first..queue.batches.len().min(in_flight_max) {
                // Like the Java client and librdkafka, it retries only its earliest batch.
                let Some(batch) = queue.batches.get_mut(position).filter(|it| position == 0 || !it.was_sent)
                else {
                    break;
                };
                let token = self.next_token;
                self.next_token += 1;
                batch.sent = Some(token);
                self.sent.insert(token, key);
                let producer = self.id.filter(|_| self.is_idempotent);
                let Some(records) = encode(context, batch, producer, self.names == [KEYS_TOPIC]) else {
                    return;
                };
                let is_retry = std::mem::replace(&mut batch.was_sent, true);
                if self.is_strict || !is_retry {
                    let delivery = if self.is_strict { Delivery::Idempotent } else { Delivery::Plain };
                    let size_bytes = records.len().div_ceil(batch.values.len());
                    for value in &batch.values {
                        context.attempt(
                            token,
                            Operation::Produce(value.produce(partition, delivery, size_bytes)),
                        );
                    }
                }
                let is_misdirected = context.bug == Some(PlantedBug::WriteToAnotherTopic);
                let mut others =
                    self.routing.topics.values().map(|topic| topic.id).filter(|id| *id != topic_id);
                let topic_id =
                    others.next().filter(|_| is_misdirected && context.rng.chance(20)).unwrap_or(topic_id);
                let is_forgotten = context.bug == Some(PlantedBug::ForgetRejectedBatches)
                    && batch.base_sequence == 0
                    && context.rng.chance(20);
                let topic_id = if is_forgotten { TopicId::from_bytes([7; 16]) } else { topic_id };
                let request = ProduceRequest {
                    acks: if self.is_strict { -1 } else { 1 },
                    timeout_ms: 1_000,
                    topic_data: vec![TopicProduceData {
                        topic_id,
                        partition_data: vec![PartitionProduceData {
                            index: partition,
                            records: Some(records),
                        }],
                        ..TopicProduceData::default()
                    }],
                    ..ProduceRequest::default()
                };
                context.call(leader, VERSION, &request, token);
            }
        }
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        match token {
            ROUTING => self.routing.on_response(context, received),
            INIT => {
                self.is_requesting_id = false;
                if let Some(response) = context.read::<InitProducerIdResponse>(received, INIT_VERSION)
                    && response.error_code == 0
                {
                    let is_old = context.bug == Some(PlantedBug::ReuseProducerIds);
                    let id = if is_old { 0 } else { response.producer_id };
                    context.checkers.producer_id(id, response.producer_epoch);
                    self.id = Some((id, response.producer_epoch));
                }
            }
            token => {
                let Some(key) = self.sent.remove(&token) else { return };
                let response = context.read::<ProduceResponse>(received, VERSION);
                self.has_lost_request |= response.is_none();
                self.on_produce_response(context, token, key, response);
                let wants_new_id = self.is_pipelining && !self.has_lost_request || self.needs_new_id();
                if wants_new_id && self.sent.is_empty() && self.is_idle() {
                    (self.id, self.queues) = Default::default();
                }
            }
        }
        if context.now_ms >= self.retry_at_ms {
            self.routing.refresh(context, ROUTING);
            self.pump(context);
        }
    }

    fn on_produce_response(
        &mut self,
        context: &mut Context<'_>,
        token: u64,
        key: (TopicId, i32),
        response: Option<ProduceResponse>,
    ) {
        let is_strict = self.is_strict;
        let part =
            response.as_ref().and_then(|response| response.responses.first()?.partition_responses.first());
        let outcome = part.map(|part| {
            let outcome = (part.error_code, part.base_offset);
            let outcome = context.bug.map_or(outcome, |bug| bug.reported_outcome(outcome, context.rng));
            (ErrorCode::from_code(outcome.0), outcome.1)
        });
        let Some(queue) = self.queues.get_mut(&key) else { return };
        let Some(position) = queue.batches.iter().position(|batch| batch.sent == Some(token)) else { return };
        let error = match outcome {
            Some((Some(error), _)) => error,
            Some((None, _)) => ErrorCode::UnknownServerError,
            None => ErrorCode::NetworkException,
        };
        if position == 0 {
            queue.is_blocked = error == ErrorCode::LeaderNotAvailable;
        }
        let is_rejected = matches!(error, ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId)
            && position == 0;
        let is_hidden = !is_strict && context.bug == Some(PlantedBug::ReportStoredAsRefused);
        // After other errors, such as a change of the leader, the batch may be in the log.
        if is_hidden
            || matches!(
                error,
                ErrorCode::NotEnoughReplicas
                    | ErrorCode::OutOfOrderSequenceNumber
                    | ErrorCode::UnknownProducerId
            )
        {
            context.conclude(Outcome::Refusal);
        }
        if is_rejected && !std::mem::replace(&mut queue.is_broken, true) {
            context.checkers.conclude_out_of_sequence(&context.request);
        }
        match error {
            ErrorCode::None | ErrorCode::DuplicateSequenceNumber => {
                queue.is_known = true;
                let Some(batch) = queue.batches.remove(position) else { return };
                let offset = outcome.map_or(-1, |(_, offset)| offset);
                // A duplicate batch counts as acknowledged, although the broker does not return its offset.
                if is_strict {
                    let key = PartitionKey { topic: key.0, partition: key.1 };
                    context.counts.acknowledged += batch.values.len() as u64;
                    context.trace.record(format_args!(
                        "{} acknowledged {key} offset {offset}: {} values from {}",
                        context.now_ms,
                        batch.values.len(),
                        batch.values.first().map_or(0, |value| value.number)
                    ));
                    context.checkers.conclude_stored(&context.request, offset);
                    context.checkers.acknowledged(key, offset, &batch.values);
                }
                if self.is_pipelining {
                    for earlier in queue.batches.drain(..position) {
                        context.counts.acknowledged += earlier.values.len() as u64;
                        for value in earlier.values {
                            context.observe(Operation::Produce(value.produce(
                                key.1,
                                Delivery::Idempotent,
                                0,
                            )));
                        }
                    }
                }
                return;
            }
            // The leader has lost earlier batches, or forgotten this one. The application sees an unknown outcome.
            _ if is_rejected => {
                queue.batches.remove(position);
                return;
            }
            // Retriable errors. The first two clear once the earlier batches are retried.
            ErrorCode::OutOfOrderSequenceNumber
            | ErrorCode::UnknownProducerId
            | ErrorCode::NetworkException
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::NotEnoughReplicasAfterAppend
            | ErrorCode::RequestTimedOut
            | ErrorCode::KafkaStorageError => {}
            // A real client would report any other error to the application.
            _ => {
                let text = format!("producer {} received {error}", self.number);
                context.checkers.report(Rule::Errors, text);
            }
        }
        if is_strict || context.bug == Some(PlantedBug::SendTwice) {
            queue.batches[position].sent = None;
        } else {
            queue.batches.remove(position);
        }
        context
            .trace
            .record(format_args!("{} producer {}: {error} in {}", context.now_ms, self.number, key.1));
        self.routing.invalidate();
        self.retry_at_ms = context.now_ms + 10 + context.rng.below(60);
    }
}

/// Sequence numbers wrap from `i32::MAX` to 0.
fn sequence_after(sequence: i32, count: i32) -> i32 {
    sequence.wrapping_add(count) & i32::MAX
}

fn encode(
    context: &mut Context<'_>,
    batch: &Batch,
    producer: Option<(i64, i16)>,
    deletes_keys: bool,
) -> Option<Bytes> {
    let (producer_id, producer_epoch, base_sequence) =
        producer.map_or((-1, -1, -1), |(id, epoch)| (id, epoch, batch.base_sequence));
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: ProducerId(producer_id),
        producer_epoch: ProducerEpoch(producer_epoch),
        base_sequence,
        ..BatchOptions::default()
    });
    let time = START_MS.saturating_add_unsigned(context.now_ms);
    for value in &batch.values {
        let (number, is_tombstone) = key_of(*value);
        let key = if deletes_keys { &number.to_be_bytes()[..] } else { &[value.key()] };
        let bytes = (!deletes_keys || !is_tombstone).then(|| value.encode());
        if let Err(error) = builder.append(TimestampMs(time), Some(key), bytes.as_deref(), &[]) {
            context.checkers.defect(&format!("a record cannot be encoded: {error}"));
            return None;
        }
    }
    match builder.finish() {
        Ok(bytes) => Some(bytes.freeze()),
        Err(error) => {
            context.checkers.defect(&format!("a batch cannot be encoded: {error}"));
            None
        }
    }
}
