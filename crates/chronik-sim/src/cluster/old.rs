//! Clusters that start old: the clocks are years ahead, and counters reach their limits during the history.
//!
//! No history is long enough to count that far. So once the topics exist, their logs get the state that years of traffic
//! would have left, and all nodes restart from it. The other clients start only then.

use std::sync::Arc;

use bytes::BytesMut;
use chronik_broker::Clock as _;
use chronik_controller::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use chronik_coordinator::partition_for;
use chronik_history::{Delivery, Operation, Outcome, Produce};
use chronik_log::{AppendOrigin, Log};
use chronik_metadata::{AllocateProducerIds, CommandBatch, MetadataLog as _, PartitionImage, TopicImage};
use chronik_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use chronik_protocol::messages::{DeleteRecordsRequest, FindCoordinatorRequest};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{Offset, PartitionIndex, ProducerEpoch, ProducerId, TimestampMs, TopicPartition};

use super::checkers::{PartitionKey, Rule, Value};
use super::clients::{Client, OUTPUT_TOPIC, TIMEOUT_MS};
use super::convergence::SET_UP_MS_MAX;
use super::effects::position;
use super::event::Event;
use super::node::START_MS;
use super::remote::KEYS_TOPIC;
use super::world::World;
use crate::rng::Rng;
use crate::transactions::old_transactional_id;

/// The ids of the old idempotent producers start here, and those of the old transactional ids after them.
const FIRST_PRODUCER_ID: i64 = 1_000_000;
const FIRST_TRANSACTIONAL_PRODUCER_ID: i64 = 2_000_000;
/// The first producer id that the old cluster assigns.
const NEXT_PRODUCER_ID: i64 = (1 << 31) - 2;
/// The correlation ids of clients start here, and soon turn negative.
pub(super) const FIRST_OLD_CORRELATION_ID: i32 = i32::MAX - 20;
/// How far offsets and sequence numbers start below their limits, at most.
const DISTANCE_MAX: u64 = 40;
/// A clock reaches its limit within this time.
const CLOCK_DISTANCE_MS_MAX: u64 = 10_000;

/// The monotonic time at which an old history starts. Soon afterwards, either the low 31 bits of that clock wrap, or the
/// wall clock passes 2^31 seconds, in January 2038.
pub(super) fn draw_age_ms(seed: u64) -> u64 {
    let mut rng = Rng::new(seed ^ 0x01d_c10c);
    let until_2038_ms = (1_000 << 31) - START_MS.unsigned_abs();
    let limit_ms = if rng.chance(30) { until_2038_ms } else { (30 + rng.below(200)) << 31 };
    limit_ms - rng.below(CLOCK_DISTANCE_MS_MAX)
}

fn batch(
    options: BatchOptions,
    time: TimestampMs,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<BytesMut, String> {
    let mut builder = BatchBuilder::new(options);
    builder
        .append(time, Some(key), value, &[])
        .and_then(|()| builder.finish())
        .map_err(|error| error.to_string())
}

impl World {
    /// Ages a cluster that has just created its topics, and starts its clients. Returns whether the history should continue.
    pub(super) fn grow_old(&mut self) -> bool {
        if let Err(text) = self.retry(Self::prepare_aging).and_then(|()| self.age_logs()) {
            self.checkers.defect(&format!("the cluster cannot be aged: {text}"));
            return false;
        }
        (0..self.plan.bootstrap_count).for_each(|node| self.shut_down(node));
        if !self.wait_until(SET_UP_MS_MAX, "the old cluster did not start", Self::not_replicating) {
            return false;
        }
        if let Err(text) = self.retry(Self::raise_tiered_starts) {
            self.checkers.report(Rule::Convergence, text);
            return false;
        }
        self.trace.record(format_args!("{} the cluster is OLD", self.now_ms));
        for client in 0..self.clients.len() {
            match &mut self.clients[client] {
                Client::Admin(admin) => admin.is_waiting = false,
                _ => self.at(self.now_ms, Event::Wake { client }),
            }
        }
        true
    }

    /// Deletes the offsets before the first record of a tiered partition, whose start offset is in the metadata.
    fn raise_tiered_starts(&mut self) -> Result<(), String> {
        let (image, mut result) = (self.newest_image().ok_or("no node is running")?, Ok(()));
        for (key, offset) in self.checkers.first_offsets.clone() {
            let is_behind =
                image.remote_head(key.into()).is_some_and(|it| it.is_tiered && it.start_offset < offset);
            let Some(topic) = image.topic_by_id(key.topic).filter(|_| is_behind) else { continue };
            let partitions = vec![DeleteRecordsPartition { partition_index: key.partition, offset }];
            let topics = vec![DeleteRecordsTopic { name: topic.name.to_string(), partitions }];
            let leader = topic.partition(PartitionIndex(key.partition)).and_then(|state| state.leader);
            self.submit(leader.map(position), 2, &DeleteRecordsRequest { topics, timeout_ms: 1_000 });
            result = Err(format!("{key} does not start at {offset}"));
        }
        result
    }

    fn not_replicating(&self) -> Option<String> {
        self.not_started().or_else(|| {
            let image = self.newest_image()?;
            let mut states = image.topics().flat_map(|topic| topic.partitions());
            let (_, state) =
                states.find(|(_, it)| it.leader.is_none() || it.isr.len() < it.replicas.len())?;
            Some(format!("a partition is {state:?}"))
        })
    }

    /// Creates the coordinators' topics, and uses up producer ids. Succeeds once all nodes have applied that.
    fn prepare_aging(&mut self) -> Result<(), String> {
        let image = self.newest_image().ok_or("no node is running")?;
        for (key_type, name) in [(0, OFFSETS_TOPIC), (1, TRANSACTIONS_TOPIC)] {
            if image.topic(name).is_none() {
                let lookup = FindCoordinatorRequest { key: "any".to_owned(), key_type, ..Default::default() };
                self.submit(None, 1, &lookup);
                return Err(format!("{name} does not exist"));
            }
        }
        if let Ok(count @ 1..) = i32::try_from(NEXT_PRODUCER_ID - image.next_producer_id().get()) {
            let (leader, broker) =
                self.leader().zip(image.brokers().next()).ok_or("there is no controller")?;
            let allocation = AllocateProducerIds::new(broker.id, broker.epoch, count);
            leader.handle.propose(CommandBatch::new(vec![allocation.into()]), Box::new(drop));
            return Err("the producer ids are not used up".to_owned());
        }
        let mut processes = self.nodes.iter().filter_map(|node| node.serving());
        if processes.any(|process| process.handle.image().applied_index() < image.applied_index()) {
            return Err("the metadata log is not applied everywhere".to_owned());
        }
        self.not_replicating().map_or(Ok(()), Err)
    }

    fn age_logs(&mut self) -> Result<(), String> {
        let mut rng = Rng::new(self.seed ^ 0x01d_1065);
        let image = self.newest_image().ok_or("no node is running")?;
        for topic in image.topics() {
            let others = [OUTPUT_TOPIC, KEYS_TOPIC, OFFSETS_TOPIC, TRANSACTIONS_TOPIC];
            if topic.name.starts_with('t') || others.contains(&&*topic.name) {
                for (index, state) in topic.partitions() {
                    self.age_partition(topic, index, state, &mut rng)?;
                }
            }
        }
        Ok(())
    }

    /// Restarts all replicas of an empty partition at a high offset, with the same first batches.
    fn age_partition(
        &mut self,
        topic: &TopicImage,
        index: PartitionIndex,
        state: &PartitionImage,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
        let key = PartitionKey { topic: topic.id, partition: index.get() };
        let first = Offset((1 << (31 + rng.below(2))) - 1 - rng.below(DISTANCE_MAX).cast_signed());
        let batches = self.old_batches(topic, key, first, rng)?;
        for id in state.replicas.iter() {
            let node = &self.nodes[position(*id)];
            let logs = &node.process.as_ref().ok_or("a replica is not running")?.logs;
            let now = node.clock.now();
            let rewrite = |log: Arc<Log>| -> Result<(), Box<dyn std::error::Error>> {
                log.truncate_fully_and_start_at(now, first)?;
                for (batch, origin) in &batches {
                    log.append(now, batch.clone(), *origin, state.leader_epoch)?;
                }
                log.set_high_watermark(log.sync()?);
                Ok(())
            };
            let log = logs.get(&name).map_or_else(|| logs.get_or_create(&name, topic.id, Arc::default()), Ok);
            log.map_err(Into::into).and_then(rewrite).map_err(|error| format!("{name}: {error}"))?;
        }
        self.trace.record(format_args!("{} {name} starts at {first}", self.now_ms));
        self.checkers.first_offsets.insert(key, first.get());
        for client in &mut self.clients {
            if let Client::ReadCommittedConsumer(reader) = client
                && &*topic.name == OUTPUT_TOPIC
            {
                reader.seek(key.partition, first.get());
            }
        }
        Ok(())
    }

    /// The last batch of each idempotent producer, or the state of each transactional id. The clients continue from these.
    fn old_batches(
        &mut self,
        topic: &TopicImage,
        key: PartitionKey,
        first: Offset,
        rng: &mut Rng,
    ) -> Result<Vec<(BytesMut, AppendOrigin)>, String> {
        let (time, mut batches) = (self.nodes[0].clock.now().wall, Vec::new());
        let partition_count = i32::try_from(topic.partitions().count()).unwrap_or(1);
        for client in &mut self.clients {
            match client {
                Client::Producer(producer) if producer.writes_in_order_to(&topic.name) => {
                    let value = Value { producer: producer.number, number: 0, topic: topic.id };
                    let options = BatchOptions {
                        producer_id: ProducerId(FIRST_PRODUCER_ID + i64::from(producer.number)),
                        producer_epoch: ProducerEpoch(0),
                        base_sequence: i32::MAX - i32::try_from(rng.below(DISTANCE_MAX)).unwrap_or(0),
                        ..BatchOptions::default()
                    };
                    producer.continue_after(key, &options);
                    let offset = first.get() + i64::try_from(batches.len()).unwrap_or(0);
                    let batch = batch(options, time, &[value.key()], Some(&value.encode()))?;
                    let produce = value.produce(key.partition, Delivery::Idempotent, batch.len());
                    let operation = Operation::Produce(Produce { offset: Some(offset), ..produce });
                    self.checkers.record(self.now_ms, Outcome::Success, operation);
                    self.checkers.acknowledged(key, offset, &[value]);
                    batches.push((batch, AppendOrigin::Client));
                }
                Client::Transactor(transactor)
                    if &*topic.name == TRANSACTIONS_TOPIC
                        && partition_for(&transactor.name(), partition_count) == Some(key.partition) =>
                {
                    let id = FIRST_TRANSACTIONAL_PRODUCER_ID + i64::from(transactor.id);
                    transactor.old_producer_id = Some(id);
                    let record = old_transactional_id(&transactor.name(), id, TIMEOUT_MS, time, rng);
                    let batch = batch(BatchOptions::default(), time, &record.key, record.value.as_deref())?;
                    batches.push((batch, AppendOrigin::Coordinator));
                }
                _ => {}
            }
        }
        Ok(batches)
    }
}
