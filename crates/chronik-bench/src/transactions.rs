//! Measures transactions per second on three nodes, with one or many producers that commit back to back.
//!
//! Like the Kafka clients, a producer that receives `CONCURRENT_TRANSACTIONS` retries after 20 ms.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::{Bytes, BytesMut};
use chronik_protocol::frame;
use chronik_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest, InitProducerIdResponse,
    ProduceRequest, ProduceResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{ErrorCode, ProducerEpoch, ProducerId};

use crate::cases::TOPIC;
use crate::client::{Connection, PartitionState};
use crate::latency::Latencies;
use crate::load::{self, Isolation};

/// The retry backoff, as in the Kafka clients.
const PAUSE: Duration = Duration::from_millis(20);
/// The maximum number of attempts for any request.
const TRIES_MAX: u32 = 3_000;
const VALUE: [u8; 100] = [b'x'; 100];

/// The `transaction.version` that a producer uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// `AddPartitionsToTxn`, a `Produce` to each leader, `EndTxn`.
    One,
    /// `Produce` adds its partitions implicitly, and each `EndTxn` bumps the epoch (KIP-890).
    Two,
}

impl Protocol {
    const fn produce_version(self) -> i16 {
        match self {
            Self::One => 11,
            Self::Two => 12,
        }
    }

    const fn end_version(self) -> i16 {
        match self {
            Self::One => 3,
            Self::Two => 5,
        }
    }
}

/// A producer with a transactional id, and its connections.
struct Producer {
    name: String,
    protocol: Protocol,
    coordinator: Connection,
    leaders: BTreeMap<u16, Connection>,
    /// Its id and epoch.
    identity: (i64, i16),
    sequences: BTreeMap<i32, i32>,
}

/// Whether a request with this error code should be retried. A fatal code is an error.
fn should_retry(code: i16) -> Result<bool> {
    let code = ErrorCode::from_code(code).context("unknown error code")?;
    if code != ErrorCode::None && !code.is_retriable() && code != ErrorCode::ConcurrentTransactions {
        return Err(anyhow!("a transaction failed with {code}"));
    }
    Ok(code != ErrorCode::None)
}

/// Retries a request until it succeeds.
fn retry<T>(mut request: impl FnMut() -> Result<(i16, T)>) -> Result<T> {
    for _ in 0..TRIES_MAX {
        let (code, value) = request()?;
        if !should_retry(code)? {
            return Ok(value);
        }
        thread::sleep(PAUSE);
    }
    bail!("a transaction made no progress after repeated retries")
}

impl Producer {
    fn begin(protocol: Protocol, name: &str, partitions: &[PartitionState]) -> Result<Self> {
        let name = format!("bench-{protocol:?}-{name}");
        let port = partitions
            .first()
            .and_then(|partition| partition.leader_port)
            .context("the partition has no leader")?;
        let mut any = Connection::open(port)?;
        let find = FindCoordinatorRequest { key: name.clone(), key_type: 1, ..Default::default() };
        let coordinator = retry(|| {
            let found: FindCoordinatorResponse = any.call(&find, 3)?;
            Ok((found.error_code, found.port))
        })?;
        let mut coordinator = Connection::open(u16::try_from(coordinator)?)?;
        let init = InitProducerIdRequest {
            transactional_id: Some(name.clone()),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        let identity = retry(|| {
            let response: InitProducerIdResponse = coordinator.call(&init, 4)?;
            Ok((response.error_code, (response.producer_id, response.producer_epoch)))
        })?;
        let mut leaders = BTreeMap::new();
        for port in partitions.iter().filter_map(|partition| partition.leader_port) {
            leaders.insert(port, Connection::open(port)?);
        }
        Ok(Self { name, protocol, coordinator, leaders, identity, sequences: BTreeMap::new() })
    }

    fn add(&mut self, partitions: &[PartitionState]) -> Result<()> {
        let add = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.name.clone(),
            v3_and_below_producer_id: self.identity.0,
            v3_and_below_producer_epoch: self.identity.1,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: TOPIC.to_owned(),
                partitions: partitions.iter().map(|partition| partition.index).collect(),
            }],
            ..Default::default()
        };
        retry(|| {
            let added: AddPartitionsToTxnResponse = self.coordinator.call(&add, 3)?;
            let results =
                added.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition);
            let mut codes = results.map(|result| result.partition_error_code);
            Ok((codes.find(|code| *code != 0).unwrap_or(0), ()))
        })
    }

    /// Begins a transaction with a record in each of these partitions.
    fn write(&mut self, partitions: &[PartitionState]) -> Result<()> {
        if self.protocol == Protocol::One {
            self.add(partitions)?;
        }
        let mut by_leader: BTreeMap<u16, Vec<i32>> = BTreeMap::new();
        for partition in partitions {
            by_leader
                .entry(partition.leader_port.context("a partition has no leader")?)
                .or_default()
                .push(partition.index);
        }
        let mut frames = Vec::new();
        for (port, indexes) in by_leader {
            frames.push((port, self.produce(&indexes)?));
        }
        for (port, frame) in &frames {
            self.leaders.get_mut(port).context("no connection to the leader")?.send(frame)?;
        }
        for (port, frame) in frames {
            let leader = self.leaders.get_mut(&port).context("no connection to the leader")?;
            let mut is_sent = true;
            retry(|| {
                if !std::mem::take(&mut is_sent) {
                    leader.send(&frame)?;
                }
                let mut buffer = BytesMut::new();
                leader.receive(&mut buffer)?;
                let (_, response): (_, ProduceResponse) =
                    frame::decode_response(&buffer.freeze(), self.protocol.produce_version())?;
                let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
                let is_duplicate = |code: &i16| *code == ErrorCode::DuplicateSequenceNumber.code();
                let mut codes = partitions.map(|partition| partition.error_code);
                Ok((codes.find(|code| *code != 0 && !is_duplicate(code)).unwrap_or(0), ()))
            })?;
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<()> {
        let end = EndTxnRequest {
            transactional_id: self.name.clone(),
            producer_id: self.identity.0,
            producer_epoch: self.identity.1,
            committed: true,
        };
        let next = retry(|| {
            let ended: EndTxnResponse = self.coordinator.call(&end, self.protocol.end_version())?;
            Ok((ended.error_code, (ended.producer_id, ended.producer_epoch)))
        })?;
        if self.protocol == Protocol::Two {
            self.identity = next;
            self.sequences.clear();
        }
        Ok(())
    }

    fn produce(&mut self, indexes: &[i32]) -> Result<Bytes> {
        let mut partition_data = Vec::new();
        for index in indexes {
            let sequence = self.sequences.entry(*index).or_default();
            let mut builder = BatchBuilder::new(BatchOptions {
                producer_id: ProducerId(self.identity.0),
                producer_epoch: ProducerEpoch(self.identity.1),
                base_sequence: *sequence,
                is_transactional: true,
                ..Default::default()
            });
            *sequence += 1;
            builder.append(load::wall_clock()?, None, Some(&VALUE), &[])?;
            let records = Some(builder.finish()?.freeze());
            partition_data.push(PartitionProduceData { index: *index, records });
        }
        let request = ProduceRequest {
            transactional_id: Some(self.name.clone()),
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: TOPIC.to_owned(),
                partition_data,
                ..Default::default()
            }],
        };
        Ok(frame::encode_request(1, Some("chronik-bench"), &request, self.protocol.produce_version())?)
    }
}

/// Measures the milliseconds from each `EndTxn` until a `read_committed` consumer receives the record. The consumer has
/// a pending fetch on the first partition.
pub(crate) fn commit_to_consumer(
    protocol: Protocol,
    partitions: &[PartitionState],
    duration: Duration,
) -> Result<Latencies> {
    let read = partitions.first().context("the topic has no partitions")?;
    let mut consumer = Connection::open(read.leader_port.context("the partition has no leader")?)?;
    let mut producer = Producer::begin(protocol, "read", partitions)?;
    let (started, mut buffer, mut latencies) = (Instant::now(), BytesMut::new(), Vec::new());
    while started.elapsed() < duration {
        producer.write(partitions)?;
        let end_offsets = consumer.end_offsets(TOPIC, &[read.index])?;
        let position: Vec<_> = end_offsets.into_iter().map(|(partition, end)| (partition, end - 1)).collect();
        let fetch = load::fetch_frame(TOPIC, &position, Isolation::ReadCommitted)?;
        consumer.send(&fetch)?;
        let committed_at = Instant::now();
        producer.commit()?;
        while load::read_fetch_response(&mut consumer, &mut buffer)?
            .iter()
            .all(|found| found.records.is_empty())
        {
            consumer.send(&fetch)?;
        }
        latencies.push(committed_at.elapsed().as_secs_f64() * 1_000.0);
    }
    Ok(Latencies(latencies))
}

/// Measures transactions per second for `producer_count` producers. Each transaction writes one record to each of
/// `partitions`. The first fifth of the duration is warm-up and is not counted.
pub(crate) fn per_second(
    protocol: Protocol,
    partitions: &[PartitionState],
    producer_count: usize,
    duration: Duration,
) -> Result<f64> {
    let mut producers = Vec::new();
    for number in 0..producer_count {
        let name = format!("{producer_count}-{}-{number}", partitions.len());
        producers.push(Producer::begin(protocol, &name, partitions)?);
    }
    let (started, warm_up) = (Instant::now(), duration / 5);
    let count = AtomicU64::new(0);
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for mut producer in producers {
            let count = &count;
            threads.push(scope.spawn(move || -> Result<()> {
                while started.elapsed() < duration {
                    producer.write(partitions)?;
                    producer.commit()?;
                    if warm_up < started.elapsed() {
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                }
                Ok(())
            }));
        }
        for thread in threads {
            thread.join().map_err(|_| anyhow!("a producer panicked"))??;
        }
        Ok::<(), anyhow::Error>(())
    })?;
    #[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
    let count = count.load(Ordering::Relaxed) as f64;
    Ok(count / duration.saturating_sub(warm_up).as_secs_f64())
}
