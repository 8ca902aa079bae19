//! Transactions per second on three nodes: of one producer that begins the next as soon as one is committed, and of many at once.
//!
//! What each producer sends is what clients with `transaction.version` 1 send: `AddPartitionsToTxn`, a `Produce` to each leader, `EndTxn`.
//! A producer that hears `CONCURRENT_TRANSACTIONS` tries again after 20 ms, as those clients do.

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
use chronik_types::{ErrorCode, ProducerEpoch, ProducerId, TimestampMs};

use crate::client::{Connection, PartitionState};

/// How long clients wait before they ask again for the next transaction.
const PAUSE: Duration = Duration::from_millis(20);
/// How long anything may be asked for again.
const TRIES_MAX: u32 = 3_000;
const VALUE: [u8; 100] = [b'x'; 100];

/// A producer with a transactional id, and its connections.
struct Producer {
    name: String,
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
    fn begin(name: String, port: u16, partitions: &[PartitionState]) -> Result<Self> {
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
        Ok(Self { name, coordinator, leaders, identity, sequences: BTreeMap::new() })
    }

    /// One transaction with a record in each of these partitions.
    fn transact(&mut self, topic: &str, partitions: &[PartitionState]) -> Result<()> {
        let add = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.name.clone(),
            v3_and_below_producer_id: self.identity.0,
            v3_and_below_producer_epoch: self.identity.1,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: topic.to_owned(),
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
        })?;
        let mut by_leader: BTreeMap<u16, Vec<i32>> = BTreeMap::new();
        for partition in partitions {
            by_leader.entry(partition.leader_port.context("a leader")?).or_default().push(partition.index);
        }
        let mut frames = Vec::new();
        for (port, indexes) in by_leader {
            frames.push((port, self.produce(topic, &indexes)?));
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
                let (_, answer): (_, ProduceResponse) = frame::decode_response(&buffer.freeze(), 11)?;
                let partitions = answer.responses.iter().flat_map(|topic| &topic.partition_responses);
                let is_known = |code: &i16| *code == ErrorCode::DuplicateSequenceNumber.code();
                let mut codes = partitions.map(|partition| partition.error_code);
                Ok((codes.find(|code| *code != 0 && !is_known(code)).unwrap_or(0), ()))
            })?;
        }
        let end = EndTxnRequest {
            transactional_id: self.name.clone(),
            producer_id: self.identity.0,
            producer_epoch: self.identity.1,
            committed: true,
        };
        until_done(|| {
            let ended: EndTxnResponse = self.coordinator.call(&end, 3)?;
            Ok((ended.error_code, ()))
        })
    }

    fn produce(&mut self, topic: &str, indexes: &[i32]) -> Result<Bytes> {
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
            builder.append(now(), None, Some(&VALUE), &[])?;
            let records = Some(builder.finish()?.freeze());
            partition_data.push(PartitionProduceData { index: *index, records });
        }
        let request = ProduceRequest {
            transactional_id: Some(self.name.clone()),
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: topic.to_owned(),
                partition_data,
                ..Default::default()
            }],
        };
        Ok(frame::encode_request(1, Some("chronik-bench"), &request, 11)?)
    }
}

fn now() -> TimestampMs {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    TimestampMs(i64::try_from(since.as_millis()).unwrap_or(0))
}

/// Transactions per second of so many producers, each with a record in each of these partitions. The first fifth of the time does not
/// count.
pub(crate) fn per_second(
    port: u16,
    topic: &str,
    partitions: &[PartitionState],
    producer_count: usize,
    duration: Duration,
) -> Result<f64> {
    let mut producers = Vec::new();
    for number in 0..producer_count {
        let name = format!("bench-{producer_count}-{}-{number}", partitions.len());
        producers.push(Producer::begin(name, port, partitions)?);
    }
    let (began, run_up) = (Instant::now(), duration / 5);
    let count = AtomicU64::new(0);
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for mut producer in producers {
            let count = &count;
            threads.push(scope.spawn(move || -> Result<()> {
                while began.elapsed() < duration {
                    producer.transact(topic, partitions)?;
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
