//! Measures latency at a fixed rate. Each record carries its scheduled send time, so a broker stall counts against
//! every record that it delays (no coordinated omission).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bytes::{Bytes, BytesMut};
use chronik_protocol::records::{BatchBuilder, BatchOptions, RecordIter};

use crate::client::Connection;
use crate::load::{self, Target};
use crate::stats::Measurements;

/// A decompression limit far above any batch in these runs.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The size of the timestamp at the start of each record's value.
const TIME_BYTES: usize = 8;

/// The load of a latency run.
#[derive(Clone, Copy)]
pub(crate) struct Rate {
    pub(crate) records_per_second: u32,
    pub(crate) record_bytes: usize,
}

/// Per-record latencies, in milliseconds.
#[derive(Default)]
pub(crate) struct Latencies(pub(crate) Vec<f64>);

impl Latencies {
    /// Returns the nearest-rank percentile for `share` between 0 and 1, or 0 if there are no values. The values must be
    /// sorted.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "an index computed from a fraction between 0 and 1"
    )]
    fn percentile(&self, share: f64) -> f64 {
        let rank = (self.0.len() as f64 * share).ceil() as usize;
        self.0.get(rank.saturating_sub(1)).copied().unwrap_or(0.0)
    }

    /// Records p50, p99, p99.9 and the maximum under the four given names.
    pub(crate) fn record(&mut self, measurements: &mut Measurements, names: [&str; 4]) {
        self.0.sort_by(f64::total_cmp);
        for (name, share) in names.into_iter().zip([0.5, 0.99, 0.999, 1.0]) {
            measurements.record(name, self.percentile(share));
        }
    }
}

/// The results of a latency run.
#[derive(Default)]
pub(crate) struct LatencyResults {
    /// From each record's scheduled time until the producer received its `acks=all` acknowledgement.
    pub(crate) produce: Latencies,
    /// From each record's scheduled time until a consumer received it.
    pub(crate) end_to_end: Latencies,
}

/// Produces at a fixed rate with `acks=all` and one record per request, while consumers tail the log. Each target has
/// one producer and one consumer connection. Runs until `should_continue` returns `false`.
pub(crate) fn run(
    targets: &[Target],
    topic: &str,
    rate: Rate,
    mut should_continue: impl FnMut(Duration) -> Result<bool>,
) -> Result<LatencyResults> {
    let started = Instant::now();
    let is_over = std::sync::Arc::new(AtomicBool::new(false));
    let mut consumers = Vec::new();
    let mut acknowledgements = Vec::new();
    let mut producers = Vec::new();
    for target in targets {
        let partitions: Vec<i32> = target.requests.iter().flatten().copied().collect();
        let consumer = Consumer::at_log_end(target.port, topic, &partitions)?;
        let over = std::sync::Arc::clone(&is_over);
        consumers.push(thread::spawn(move || consumer.follow(started, &over)));
        let [connection, other_end] = Connection::open_shared(target.port)?;
        let (sent, waiting) = channel();
        acknowledgements.push(thread::spawn(move || collect_acks(other_end, &waiting, started)));
        producers.push((connection, sent, partitions));
    }
    let sent = send(&mut producers, topic, rate, started, &mut should_continue);
    drop(producers);
    // The consumers stop after they have read every acknowledged record.
    let produce = join_all(acknowledgements);
    is_over.store(true, Ordering::SeqCst);
    let end_to_end = join_all(consumers)?;
    sent?;
    Ok(LatencyResults { produce: produce?, end_to_end })
}

fn join_all(threads: Vec<JoinHandle<Result<Vec<f64>>>>) -> Result<Latencies> {
    let mut all = Latencies::default();
    for thread in threads {
        all.0.extend(thread.join().map_err(|_| anyhow::anyhow!("a client panicked"))??);
    }
    Ok(all)
}

type ProducerSlot = (Connection, Sender<Duration>, Vec<i32>);

fn send(
    producers: &mut [ProducerSlot],
    topic: &str,
    rate: Rate,
    started: Instant,
    should_continue: &mut impl FnMut(Duration) -> Result<bool>,
) -> Result<()> {
    let pause = Duration::from_secs(1) / rate.records_per_second;
    let mut due = started.elapsed();
    let mut number = 0_usize;
    let producer_count = producers.len();
    while should_continue(due)? {
        if let Some(early) = due.checked_sub(started.elapsed()) {
            sleep(early);
        }
        // Distribute records round-robin over the brokers, and over each broker's partitions.
        let (connection, sent, partitions) =
            producers.get_mut(number % producer_count).context("no broker to produce to")?;
        let partition = partitions
            .get(number / producer_count % partitions.len())
            .copied()
            .context("the broker leads no partitions")?;
        let frame = load::produce_frame(topic, &[(partition, timestamped_batch(due, rate.record_bytes)?)])?;
        // Notify the acknowledgement thread before the response can arrive.
        if sent.send(due).is_err() {
            // That thread has failed, and reports its error when it is joined.
            return Ok(());
        }
        connection.send(&frame)?;
        due += pause;
        number += 1;
    }
    Ok(())
}

/// Builds a single-record batch whose value starts with `due` in nanoseconds.
fn timestamped_batch(due: Duration, record_bytes: usize) -> Result<Bytes> {
    let mut value = u64::try_from(due.as_nanos())?.to_be_bytes().to_vec();
    value.resize(record_bytes.max(TIME_BYTES), b'.');
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(load::wall_clock()?, None, Some(&value), &[])?;
    Ok(builder.finish()?.freeze())
}

fn collect_acks(
    mut connection: Connection,
    waiting: &Receiver<Duration>,
    started: Instant,
) -> Result<Vec<f64>> {
    let mut buffer = BytesMut::new();
    let mut latencies = Vec::new();
    for due in waiting {
        load::check_produced(&mut connection, &mut buffer)?;
        latencies.push(milliseconds_since(started, due));
    }
    Ok(latencies)
}

fn milliseconds_since(started: Instant, due: Duration) -> f64 {
    started.elapsed().saturating_sub(due).as_secs_f64() * 1_000.0
}

struct Consumer {
    connection: Connection,
    topic: String,
    /// The next offset to fetch for each partition.
    positions: BTreeMap<i32, i64>,
}

impl Consumer {
    fn at_log_end(port: u16, topic: &str, partitions: &[i32]) -> Result<Self> {
        let mut connection = Connection::open(port)?;
        let positions = connection.end_offsets(topic, partitions)?.into_iter().collect();
        Ok(Self { connection, topic: topic.to_owned(), positions })
    }

    /// Tails the partitions until `is_over` is set and no new records arrive.
    fn follow(mut self, started: Instant, is_over: &AtomicBool) -> Result<Vec<f64>> {
        let mut buffer = BytesMut::new();
        let mut latencies = Vec::new();
        loop {
            // Read the flag before fetching, so that the final records are not missed.
            let last = is_over.load(Ordering::SeqCst);
            let positions: Vec<(i32, i64)> =
                self.positions.iter().map(|(at, offset)| (*at, *offset)).collect();
            let found = load::fetch(&mut self.connection, &self.topic, &positions, &mut buffer)?;
            let before = latencies.len();
            for found in found {
                let next = load::for_each_batch(&found.records, |batch| {
                    let mut records = RecordIter::new(batch, BATCH_BYTES_MAX)?;
                    while let Some(record) = records.next_record()? {
                        let time = record.value.and_then(|value| value.first_chunk().copied());
                        let due = Duration::from_nanos(u64::from_be_bytes(
                            time.context("a record has no send time")?,
                        ));
                        latencies.push(milliseconds_since(started, due));
                    }
                    Ok(())
                })?;
                if let Some(next) = next {
                    self.positions.insert(found.partition, next);
                }
            }
            if last && latencies.len() == before {
                return Ok(latencies);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let latencies = Latencies((1..=1_000).map(f64::from).collect());
        let at = |share: f64| latencies.percentile(share);
        let expected = [500.0, 990.0, 999.0, 1_000.0];
        for (share, expected) in [0.5, 0.99, 0.999, 1.0].into_iter().zip(expected) {
            assert!((at(share) - expected).abs() < f64::EPSILON, "{share}: {}", at(share));
        }
        assert!(Latencies::default().percentile(0.5).abs() < f64::EPSILON);
    }
}
