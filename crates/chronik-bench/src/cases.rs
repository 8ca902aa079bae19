//! The benchmark cases and their dispatch, and the simple single-broker cases.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use clap::ValueEnum;

use crate::client::{Connection, Layout};
use crate::load::{self, Throughput, Volume};
use crate::single_broker::{Access, SingleBroker};
use crate::stats::{self, Measurements};
use crate::systems::System;
use crate::{acls, builds, replicated};

pub(crate) const TOPIC: &str = "bench";
/// How long a broker idles before its memory use is read.
const SETTLE: Duration = Duration::from_secs(2);
/// The partition count of the throughput topic.
pub(crate) const PARTITIONS: i32 = 6;

/// Records of 100 bytes in batches of 16 KiB.
pub(crate) const SMALL: (usize, usize) = (100, 16 << 10);
/// Records of 1 KiB in batches of 256 KiB.
pub(crate) const LARGE: (usize, usize) = (1 << 10, 256 << 10);

/// A benchmark case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Case {
    /// Measure startup time from an empty directory, and idle memory use.
    Start,
    /// Produce with acks=all and then consume 100-byte records in 16 KiB batches.
    Small,
    /// Produce with acks=all and then consume 1 KiB records in 256 KiB batches.
    Large,
    /// Compare the CPU time of small requests with 1,000 ACLs and with one ACL.
    Acls,
    /// Compare the CPU time of two builds under concurrent load (use with --beside).
    Builds,
    /// Measure the memory use of many idle partitions, and the restart time after kill -9.
    Idle,
    /// Produce the small workload to three nodes with replication factor 3 and min.insync.replicas=2.
    ReplicatedSmall,
    /// Produce the large workload to three nodes with replication factor 3 and min.insync.replicas=2.
    ReplicatedLarge,
    /// Measure producer-to-consumer latency on three nodes, at a fixed rate of 100-byte records.
    EndToEnd,
    /// Kill a partition leader several times, and measure the time until the new leader acknowledges a record.
    Failover,
    /// Measure how one of three nodes catches up on --megabytes of missed data under a fixed-rate load.
    CatchUp,
    /// Measure transactions per second on three nodes, and the latency from commit to consumer.
    Transactions,
}

impl Case {
    /// Returns the default cases. `Builds` has no JVM warm-up, so it runs only if requested by name.
    pub(crate) fn all() -> Vec<Self> {
        Self::value_variants().iter().copied().filter(|case| *case != Self::Builds).collect()
    }
}

/// The command-line options that the cases use.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    pub(crate) rounds: usize,
    pub(crate) megabytes: u64,
    /// Overrides the batch size of the throughput cases.
    pub(crate) batch_bytes: Option<usize>,
    pub(crate) partitions: i32,
    /// Records per second in the latency cases.
    pub(crate) rate: u32,
    /// How long a system is loaded before measurement starts.
    pub(crate) warm_up: Duration,
    /// How long latency is measured.
    pub(crate) duration: Duration,
}

impl Options {
    fn sized(&self, (record_bytes, batch_bytes): (usize, usize)) -> (usize, usize) {
        (record_bytes, self.batch_bytes.unwrap_or(batch_bytes))
    }
}

/// Runs one case and prints its results.
pub(crate) fn run(case: Case, systems: &[System], options: Options) -> Result<()> {
    println!("\n{case:?}");
    let pair = || match systems {
        [ours, baseline] => Ok([ours, baseline]),
        _ => {
            Err(anyhow!("this case compares two systems; specify the baseline with --kafka-libs or --beside"))
        }
    };
    let each = |one: &dyn Fn(&System) -> Result<Measurements>| in_turn(systems, options.rounds, one);
    match case {
        Case::Start => each(&start),
        Case::Small => each(&|system| throughput(system, options.sized(SMALL), options)),
        Case::Large => each(&|system| throughput(system, options.sized(LARGE), options)),
        Case::Acls => each(&|system| acls::cost(system, options)),
        Case::Builds => builds::compare(pair()?, options.rounds).map(|ratios| ratios.print()),
        Case::Idle => each(&|system| idle(system, options)),
        Case::ReplicatedSmall => {
            each(&|system| replicated::throughput(system, options.sized(SMALL), options))
        }
        Case::ReplicatedLarge => {
            each(&|system| replicated::throughput(system, options.sized(LARGE), options))
        }
        Case::EndToEnd => each(&|system| replicated::end_to_end(system, options)),
        Case::Failover => each(&replicated::failover),
        Case::CatchUp => each(&|system| replicated::catch_up(system, options)),
        Case::Transactions => each(&|system| replicated::transactions(system, options)),
    }
}

/// Runs a case on each system in turn, always starting from an empty directory.
fn in_turn(systems: &[System], rounds: usize, one: &dyn Fn(&System) -> Result<Measurements>) -> Result<()> {
    let mut results = vec![Vec::new(); systems.len()];
    for round in 0..rounds {
        let mut order: Vec<_> = systems.iter().zip(&mut results).collect();
        // Alternate the order (A B, then B A), so that drift affects both systems equally.
        if round % 2 == 1 {
            order.reverse();
        }
        for (system, measurements) in order {
            measurements.push(one(system)?);
        }
    }
    stats::print(systems, &results);
    Ok(())
}

fn start(system: &System) -> Result<Measurements> {
    let SingleBroker { running, start_ms, .. } = &SingleBroker::start(system, Access::Open)?;
    let mut measurements = Measurements::default();
    measurements.record("start_ms", *start_ms);
    sleep(SETTLE);
    measurements.record("idle_mb", running.resident_mb()?);
    let before = running.cpu_seconds()?;
    sleep(SETTLE);
    let percent = (running.cpu_seconds()? - before) / SETTLE.as_secs_f64() * 100.0;
    measurements.record("idle_cpu_percent", percent);
    Ok(measurements)
}

fn throughput(
    system: &System,
    (record_bytes, batch_bytes): (usize, usize),
    options: Options,
) -> Result<Measurements> {
    let broker = SingleBroker::start(system, Access::Open)?;
    let running = &broker.running;
    let volume = Volume::new(record_bytes, batch_bytes, options.megabytes * 1_000_000);
    let targets = broker.create_topic(TOPIC, &volume)?;
    broker.warm_up(volume, options.warm_up)?;
    let before = running.cpu_seconds()?;
    let produced = load::produce(&targets, TOPIC, volume)?;
    let between = running.cpu_seconds()?;
    let consumed = load::consume(&targets, TOPIC)?;
    let mut measurements = Measurements::default();
    record_throughput(&mut measurements, Direction::Produce, produced, between - before);
    record_throughput(&mut measurements, Direction::Consume, consumed, running.cpu_seconds()? - between);
    measurements.record("loaded_mb", running.resident_mb()?);
    Ok(measurements)
}

fn idle(system: &System, options: Options) -> Result<Measurements> {
    let SingleBroker { running, node, _directory, .. } = SingleBroker::start(system, Access::Open)?;
    let mut measurements = Measurements::default();
    let mut connection = Connection::open(running.port)?;
    let before = running.resident_mb()?;
    let started = Instant::now();
    connection.create_topic("idle", &Layout::unreplicated(options.partitions))?;
    measurements.record("create_ms", started.elapsed().as_secs_f64() * 1_000.0);
    sleep(SETTLE);
    measurements.record("partitions_mb", running.resident_mb()? - before);
    running.kill()?;
    let mut restarted = system.spawn(node.first().context("no node was created")?, &node)?;
    measurements.record("restart_ms", restarted.wait_until_ready(None)?);
    sleep(SETTLE);
    measurements.record("restarted_mb", restarted.resident_mb()?);
    Ok(measurements)
}

/// Whether a measurement is of producing or consuming.
#[derive(Clone, Copy)]
pub(crate) enum Direction {
    Produce,
    Consume,
}

#[expect(clippy::cast_precision_loss, reason = "the results are only displayed")]
pub(crate) fn record_throughput(
    measurements: &mut Measurements,
    direction: Direction,
    throughput: Throughput,
    cpu_seconds: f64,
) {
    let (bytes, records) = (throughput.bytes as f64, throughput.records as f64);
    let names = match direction {
        Direction::Produce => ["produce_mb_s", "produce_records_s", "produce_cpu_s_gb"],
        Direction::Consume => ["consume_mb_s", "consume_records_s", "consume_cpu_s_gb"],
    };
    let values =
        [bytes / 1e6 / throughput.seconds, records / throughput.seconds, cpu_seconds / (bytes / 1e9)];
    for (name, value) in names.into_iter().zip(values) {
        measurements.record(name, value);
    }
}
