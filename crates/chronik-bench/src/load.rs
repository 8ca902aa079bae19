//! The load generator. It builds batches once, produces them repeatedly, and consumes them.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use bytes::{Bytes, BytesMut};
use chronik_client::Security;
use chronik_protocol::frame;
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{FetchRequest, FetchResponse, ProduceRequest, ProduceResponse};
use chronik_protocol::records::{BatchBuilder, BatchOptions};

use chronik_types::TimestampMs;

use crate::client::Connection;

/// The maximum number of in-flight Produce requests per connection, as in the clients' default.
const IN_FLIGHT_MAX: u64 = 5;
/// The version of Produce and Fetch requests: the last one that uses topic names.
const VERSION: i16 = 12;

/// The retry limit and backoff for producing to a partition of a new topic.
const WARM_UP_TRIES_MAX: u32 = 500;
const WARM_UP_PAUSE: Duration = Duration::from_millis(10);

/// The broker and partitions of one load connection.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) port: u16,
    /// The partitions of each Produce request, with one batch per partition. The connection cycles through these
    /// requests.
    pub(crate) requests: Vec<Vec<i32>>,
    /// The client's security settings, if the broker is secured.
    pub(crate) security: Option<Security>,
}

impl Target {
    /// Divides one broker's partitions among `connection_count` connections. Each request has one partition.
    pub(crate) fn shared(
        port: u16,
        security: Option<&Security>,
        partition_count: i32,
        connection_count: i32,
    ) -> Vec<Self> {
        let requests = |number| {
            (0..partition_count).filter(|at| at % connection_count == number).map(|at| vec![at]).collect()
        };
        (0..connection_count)
            .map(|number| Self { port, requests: requests(number), security: security.cloned() })
            .collect()
    }

    fn connect(&self) -> Result<Connection> {
        Connection::open_with(self.port, self.security.as_ref())
    }

    fn partitions(&self) -> impl Iterator<Item = i32> {
        self.requests.iter().flatten().copied()
    }
}

/// The size of a throughput run.
#[derive(Clone, Copy)]
pub(crate) struct Volume {
    pub(crate) record_bytes: usize,
    pub(crate) batch_bytes: usize,
    pub(crate) total_bytes: u64,
    /// The run stops after this time, even if it has not reached `total_bytes`.
    pub(crate) time_max: Duration,
}

impl Volume {
    /// Creates a volume without a time limit.
    pub(crate) const fn new(record_bytes: usize, batch_bytes: usize, total_bytes: u64) -> Self {
        Self { record_bytes, batch_bytes, total_bytes, time_max: Duration::MAX }
    }
}

/// The duration and totals of a throughput run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Throughput {
    pub(crate) seconds: f64,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

/// Returns the current wall-clock time.
pub(crate) fn wall_clock() -> Result<TimestampMs> {
    Ok(TimestampMs(i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?))
}

/// Waits until the kernel has written all produced data to disk.
pub(crate) fn write_back() -> Result<()> {
    Command::new("sync").status().context("cannot run sync")?;
    Ok(())
}

fn batch(volume: &Volume) -> Result<(Bytes, u64)> {
    // Kafka's Java producer counts per-record overhead towards the batch size, so its batches hold about this many
    // records.
    let count = (volume.batch_bytes / (volume.record_bytes + 8)).max(1);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    // Brokers reject timestamps that are far from their clock.
    let now = wall_clock()?;
    for position in 0..count {
        let value: Vec<u8> = (0..volume.record_bytes)
            .map(|at| u8::try_from((at * 31 + position * 7) % 251).unwrap_or(0))
            .collect();
        builder.append(now, None, Some(&value), &[])?;
    }
    Ok((builder.finish()?.freeze(), count as u64))
}

/// Encodes an `acks=all` Produce request from `(partition, batch)` pairs.
pub(crate) fn produce_frame(topic: &str, batches: &[(i32, Bytes)]) -> Result<Bytes> {
    let partition_data = batches
        .iter()
        .map(|(partition, records)| PartitionProduceData {
            index: *partition,
            records: Some(records.clone()),
        })
        .collect();
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData { name: topic.to_owned(), partition_data, ..Default::default() }],
        ..Default::default()
    };
    Ok(frame::encode_request(1, Some("chronik-bench"), &request, VERSION)?)
}

/// Produces one batch to each partition of a target, once.
pub(crate) fn produce_once(target: &Target, topic: &str, volume: &Volume) -> Result<()> {
    let (records, _) = batch(volume)?;
    let mut connection = target.connect()?;
    for partition in target.partitions() {
        connection.send(&produce_frame(topic, &[(partition, records.clone())])?)?;
        check_produced(&mut connection, &mut BytesMut::new())?;
    }
    Ok(())
}

/// Produces one batch to each partition, retrying until the leader accepts it. A new topic appears in metadata before
/// its leaders are ready.
pub(crate) fn warm_up(targets: &[Target], topic: &str, volume: &Volume) -> Result<()> {
    let (records, _) = batch(volume)?;
    let mut buffer = BytesMut::new();
    for target in targets {
        let mut connection = target.connect()?;
        for partition in target.partitions() {
            let frame = produce_frame(topic, &[(partition, records.clone())])?;
            let mut tries = 0;
            loop {
                connection.send(&frame)?;
                match check_produced(&mut connection, &mut buffer) {
                    Ok(()) => break,
                    Err(error) if tries == WARM_UP_TRIES_MAX => return Err(error),
                    Err(_) => tries += 1,
                }
                thread::sleep(WARM_UP_PAUSE);
            }
        }
    }
    Ok(())
}

/// Opens and authenticates the connections, so that this is not part of the measured time.
fn connect(targets: &[Target]) -> Result<Vec<Connection>> {
    targets.iter().map(Target::connect).collect()
}

/// Produces with `acks=all`. Each connection has its own partitions and several requests in flight.
pub(crate) fn produce(targets: &[Target], topic: &str, volume: Volume) -> Result<Throughput> {
    let (records, record_count) = batch(&volume)?;
    let batch_bytes = records.len() as u64;
    let batches_each = (volume.total_bytes / batch_bytes / targets.len() as u64).max(1);
    let connections = connect(targets)?;
    let started = Instant::now();
    let mut threads = Vec::new();
    for (target, connection) in targets.iter().zip(connections) {
        let mut frames = Vec::with_capacity(target.requests.len());
        for partitions in &target.requests {
            let batches: Vec<_> = partitions.iter().map(|partition| (*partition, records.clone())).collect();
            frames.push((produce_frame(topic, &batches)?, batches.len() as u64));
        }
        let produce = move || produce_on_one(connection, &frames, batches_each, started, volume.time_max);
        threads.push(thread::spawn(produce));
    }
    let mut batches = 0;
    for thread in threads {
        batches += thread.join().map_err(|_| anyhow::anyhow!("a producer panicked"))??;
    }
    Ok(Throughput {
        seconds: started.elapsed().as_secs_f64(),
        records: batches * record_count,
        bytes: batches * batch_bytes,
    })
}

/// Produces on one connection, and returns the number of acknowledged batches.
fn produce_on_one(
    mut connection: Connection,
    frames: &[(Bytes, u64)],
    batches_max: u64,
    started: Instant,
    time_max: Duration,
) -> Result<u64> {
    let mut buffer = BytesMut::new();
    let mut in_flight = 0;
    let mut batches = 0;
    for (frame, batch_count) in frames.iter().cycle() {
        if batches >= batches_max || started.elapsed() > time_max {
            break;
        }
        if in_flight >= IN_FLIGHT_MAX {
            check_produced(&mut connection, &mut buffer)?;
            in_flight -= 1;
        }
        connection.send(frame)?;
        in_flight += 1;
        batches += batch_count;
    }
    for _ in 0..in_flight {
        check_produced(&mut connection, &mut buffer)?;
    }
    Ok(batches)
}

/// Reads a Produce response, and fails unless every partition accepted its batch.
pub(crate) fn check_produced(connection: &mut Connection, buffer: &mut BytesMut) -> Result<()> {
    connection.receive(buffer)?;
    let (_, response) = frame::decode_response::<ProduceResponse>(&buffer.split().freeze(), VERSION)?;
    let partitions = || response.responses.iter().flat_map(|topic| &topic.partition_responses);
    if let Some(failed) = partitions().find(|partition| partition.error_code != 0) {
        bail!("Produce failed with error {}", failed.error_code);
    }
    if partitions().next().is_none() {
        bail!("the Produce response has no partitions");
    }
    Ok(())
}

/// Consumes all of a topic from its beginning.
pub(crate) fn consume(targets: &[Target], topic: &str) -> Result<Throughput> {
    let connections = connect(targets)?;
    let started = Instant::now();
    let threads: Vec<_> = targets
        .iter()
        .zip(connections)
        .map(|(target, connection)| {
            let positions = target.partitions().map(|partition| (partition, 0)).collect();
            let topic = topic.to_owned();
            thread::spawn(move || consume_on_one(connection, &topic, positions))
        })
        .collect();
    let mut throughput = Throughput::default();
    for thread in threads {
        let one = thread.join().map_err(|_| anyhow::anyhow!("a consumer panicked"))??;
        throughput.records += one.records;
        throughput.bytes += one.bytes;
    }
    throughput.seconds = started.elapsed().as_secs_f64();
    Ok(throughput)
}

/// One partition's data from a Fetch response.
pub(crate) struct FetchedPartition {
    pub(crate) partition: i32,
    /// The record batches. The last one may be truncated.
    pub(crate) records: Bytes,
    high_watermark: i64,
}

/// Fetches from the `(partition, offset)` pairs in `positions`, waiting up to half a second for data.
pub(crate) fn fetch(
    connection: &mut Connection,
    topic: &str,
    positions: &[(i32, i64)],
    buffer: &mut BytesMut,
) -> Result<Vec<FetchedPartition>> {
    connection.send(&fetch_frame(topic, positions, Isolation::ReadUncommitted)?)?;
    read_fetch_response(connection, buffer)
}

/// Whether a consumer reads records of transactions that are still open.
#[derive(Clone, Copy)]
pub(crate) enum Isolation {
    ReadUncommitted = 0,
    ReadCommitted = 1,
}

/// Encodes the request that [`fetch`] sends.
pub(crate) fn fetch_frame(topic: &str, positions: &[(i32, i64)], isolation: Isolation) -> Result<Bytes> {
    let partitions = positions
        .iter()
        .map(|(partition, offset)| FetchPartition {
            partition: *partition,
            fetch_offset: *offset,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        })
        .collect();
    let request = FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: 50 << 20,
        isolation_level: isolation as i8,
        session_epoch: -1,
        topics: vec![FetchTopic { topic: topic.to_owned(), partitions, ..Default::default() }],
        ..Default::default()
    };
    Ok(frame::encode_request(1, Some("chronik-bench"), &request, VERSION)?)
}

/// Reads the response to a [`fetch_frame`] request.
pub(crate) fn read_fetch_response(
    connection: &mut Connection,
    buffer: &mut BytesMut,
) -> Result<Vec<FetchedPartition>> {
    connection.receive(buffer)?;
    let (_, response) = frame::decode_response::<FetchResponse>(&buffer.split().freeze(), VERSION)?;
    let partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
    partitions
        .map(|partition| {
            if partition.error_code != 0 {
                bail!("Fetch failed with error {}", partition.error_code);
            }
            Ok(FetchedPartition {
                partition: partition.partition_index,
                records: partition.records.unwrap_or_default(),
                high_watermark: partition.high_watermark,
            })
        })
        .collect()
}

/// Calls `each` with every complete batch in `records`, and returns the offset after the last one.
pub(crate) fn for_each_batch(
    records: &[u8],
    mut each: impl FnMut(&[u8]) -> Result<()>,
) -> Result<Option<i64>> {
    let mut rest = records;
    let mut next_offset = None;
    while let Ok(header) = chronik_protocol::records::BatchHeader::parse(rest) {
        let Some((batch, after)) = rest.split_at_checked(header.size_bytes) else { break };
        each(batch)?;
        next_offset = Some(header.last_offset().context("the batch's last offset overflows")?.get() + 1);
        rest = after;
    }
    Ok(next_offset)
}

fn consume_on_one(mut connection: Connection, topic: &str, mut open: Vec<(i32, i64)>) -> Result<Throughput> {
    let mut throughput = Throughput::default();
    let mut buffer = BytesMut::new();
    while !open.is_empty() {
        let found = fetch(&mut connection, topic, &open, &mut buffer)?;
        for FetchedPartition { partition, records, .. } in &found {
            let Some((_, offset)) = open.iter_mut().find(|(open, _)| open == partition) else {
                bail!("the Fetch response has a partition that was not requested");
            };
            let before = *offset;
            // A truncated batch is fetched again by the next request.
            let count = |batch: &[u8]| {
                throughput.bytes += batch.len() as u64;
                Ok(())
            };
            *offset = for_each_batch(records, count)?.unwrap_or(before);
            throughput.records += u64::try_from(*offset - before).unwrap_or(0);
        }
        open.retain(|(partition, offset)| {
            !found.iter().any(|found| found.partition == *partition && found.high_watermark <= *offset)
        });
    }
    Ok(throughput)
}
