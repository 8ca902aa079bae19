//! Transactions per second on three nodes: of one producer that begins the next as soon as one is committed, and of many at once.
//!
//! A producer that hears `CONCURRENT_TRANSACTIONS` tries again after 20 ms, as clients do.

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

/// How long clients wait before they ask again for the next transaction.
const PAUSE: Duration = Duration::from_millis(20);
/// How long anything may be asked for again.
const TRIES_MAX: u32 = 3_000;
const VALUE: [u8; 100] = [b'x'; 100];

/// The `transaction.version` that a producer speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// `AddPartitionsToTxn`, a `Produce` to each leader, `EndTxn`.
    One,
    /// A `Produce` adds its partitions, and each `EndTxn` raises the epoch (KIP-890).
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

/// Whether the answer is to be asked for again.
fn again(code: i16) -> Result<bool> {
    let code = ErrorCode::from_code(code).context("an error that Kafka knows")?;
    if code != ErrorCode::None && !code.is_retriable() && code != ErrorCode::ConcurrentTransactions {
        return Err(anyhow!("a transaction is refused with {code}"));
    }
    Ok(code != ErrorCode::None)
}

/// Asks until there is an answer.
fn until_done<T>(mut ask: impl FnMut() -> Result<(i16, T)>) -> Result<T> {
    for _ in 0..TRIES_MAX {
        let (code, told) = ask()?;
        if !again(code)? {
            return Ok(told);
        }
        thread::sleep(PAUSE);
    }
    bail!("a transaction does not go on")
}

impl Producer {
    fn begin(protocol: Protocol, name: &str, partitions: &[PartitionState]) -> Result<Self> {
        let name = format!("bench-{protocol:?}-{name}");
        let port = partitions.first().and_then(|partition| partition.leader_port).context("a leader")?;
        let mut any = Connection::open(port)?;
        let find = FindCoordinatorRequest { key: name.clone(), key_type: 1, ..Default::default() };
        let coordinator = until_done(|| {
            let found: FindCoordinatorResponse = any.call(&find, 3)?;
            Ok((found.error_code, found.port))
        })?;
        let mut coordinator = Connection::open(u16::try_from(coordinator)?)?;
        let init = InitProducerIdRequest {
            transactional_id: Some(name.clone()),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        let identity = until_done(|| {
            let given: InitProducerIdResponse = coordinator.call(&init, 4)?;
            Ok((given.error_code, (given.producer_id, given.producer_epoch)))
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
        until_done(|| {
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
            by_leader.entry(partition.leader_port.context("a leader")?).or_default().push(partition.index);
        }
        let mut frames = Vec::new();
        for (port, indexes) in by_leader {
            frames.push((port, self.produce(&indexes)?));
        }
        for (port, frame) in &frames {
            self.leaders.get_mut(port).context("a connection")?.send(frame)?;
        }
        for (port, frame) in frames {
            let leader = self.leaders.get_mut(&port).context("a connection")?;
            let mut is_sent = true;
            until_done(|| {
                if !std::mem::take(&mut is_sent) {
                    leader.send(&frame)?;
                }
                let mut buffer = BytesMut::new();
                leader.receive(&mut buffer)?;
                let (_, answer): (_, ProduceResponse) =
                    frame::decode_response(&buffer.freeze(), self.protocol.produce_version())?;
                let partitions = answer.responses.iter().flat_map(|topic| &topic.partition_responses);
                let is_known = |code: &i16| *code == ErrorCode::DuplicateSequenceNumber.code();
                let mut codes = partitions.map(|partition| partition.error_code);
                Ok((codes.find(|code| *code != 0 && !is_known(code)).unwrap_or(0), ()))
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
        let next = until_done(|| {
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

/// Milliseconds from each `EndTxn` until a `read_committed` consumer, whose fetch waits at the first partition, has the record.
pub(crate) fn commit_to_consumer(
    protocol: Protocol,
    partitions: &[PartitionState],
    duration: Duration,
) -> Result<Latencies> {
    let read = partitions.first().context("a partition")?;
    let mut consumer = Connection::open(read.leader_port.context("a leader")?)?;
    let mut producer = Producer::begin(protocol, "read", partitions)?;
    let (began, mut buffer, mut latencies) = (Instant::now(), BytesMut::new(), Vec::new());
    while began.elapsed() < duration {
        producer.write(partitions)?;
        let ends = consumer.ends(TOPIC, &[read.index])?;
        let position: Vec<_> = ends.into_iter().map(|(partition, end)| (partition, end - 1)).collect();
        let fetch = load::fetch_frame(TOPIC, &position, Isolation::ReadCommitted)?;
        consumer.send(&fetch)?;
        let committed_at = Instant::now();
        producer.commit()?;
        while load::fetched(&mut consumer, &mut buffer)?.iter().all(|found| found.records.is_empty()) {
            consumer.send(&fetch)?;
        }
        latencies.push(committed_at.elapsed().as_secs_f64() * 1_000.0);
    }
    Ok(Latencies(latencies))
}

/// Transactions per second of so many producers, each with a record in each of these partitions. The first fifth of the time does not
/// count.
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
    let (began, run_up) = (Instant::now(), duration / 5);
    let count = AtomicU64::new(0);
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for mut producer in producers {
            let count = &count;
            threads.push(scope.spawn(move || -> Result<()> {
                while began.elapsed() < duration {
                    producer.write(partitions)?;
                    producer.commit()?;
                    if run_up < began.elapsed() {
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                }
                Ok(())
            }));
        }
        for thread in threads {
            thread.join().map_err(|_| anyhow!("a producer has panicked"))??;
        }
        Ok::<(), anyhow::Error>(())
    })?;
    #[expect(clippy::cast_precision_loss, reason = "a figure for people")]
    let count = count.load(Ordering::Relaxed) as f64;
    Ok(count / duration.saturating_sub(run_up).as_secs_f64())
}
