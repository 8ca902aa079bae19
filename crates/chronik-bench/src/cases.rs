//! The cases: what is done to a broker or to three, and what is noted.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use clap::ValueEnum;

use crate::alone::{Access, Alone};
use crate::client::{Connection, Layout};
use crate::load::{self, Moved, Volume};
use crate::secured_lead::{self, Client};
use crate::stats::{self, Figures};
use crate::systems::System;
use crate::{acls, builds, replicated};

pub(crate) const TOPIC: &str = "bench";
/// How long a broker is left alone before its idle memory is read.
const SETTLE: Duration = Duration::from_secs(2);
/// Partitions of the topic that throughput is measured on.
pub(crate) const PARTITIONS: i32 = 6;

/// Records of 100 bytes in batches of 16 KiB.
pub(crate) const SMALL: (usize, usize) = (100, 16 << 10);
/// Records of 1 KiB in batches of 256 KiB.
pub(crate) const LARGE: (usize, usize) = (1 << 10, 256 << 10);

/// One thing to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Case {
    /// From an empty directory to the first answer, and memory with nothing to do.
    Start,
    /// Produce with acks=all, then consume, records of 100 bytes in batches of 16 KiB.
    Small,
    /// The same with records of 1 KiB in batches of 256 KiB.
    Large,
    /// As small, without and with TLS, a log-in by SCRAM and an authorizer, and how much of the lead over the peer is kept.
    SecuredSmall,
    /// The same as large.
    SecuredLarge,
    /// The same by franz-go, with records of 100 bytes.
    FranzGoSmall,
    /// The same with records of 1 KiB.
    FranzGoLarge,
    /// Processor time of small requests with 1,000 ACLs, against one ACL.
    Acls,
    /// Processor time against the peer's, both loaded at the same time: for --beside.
    Builds,
    /// Many idle partitions: their memory, and the start after kill -9.
    Idle,
    /// Three nodes, three replicas, two of which must be in sync: as small.
    ReplicatedSmall,
    /// The same as large.
    ReplicatedLarge,
    /// Latency on three nodes at a fixed rate, from producer to consumer, records of 100 bytes.
    EndToEnd,
    /// A partition's leader is killed, several times: how long until the next one acknowledges a record.
    Failover,
    /// A node of three comes back while a fixed rate goes on, and has missed all of --megabytes.
    CatchUp,
    /// Transactions on three nodes: how many a second, and how soon a consumer reads what is committed.
    Transactions,
}

impl Case {
    /// All that can be run with a peer, or without one. `Builds` has no warm-up for a JVM, and runs by its name only.
    pub(crate) fn all(has_peer: bool) -> Vec<Self> {
        let needs_peer = |case: &Self| {
            matches!(case, Self::SecuredSmall | Self::SecuredLarge | Self::FranzGoSmall | Self::FranzGoLarge)
        };
        Self::value_variants()
            .iter()
            .copied()
            .filter(|case| *case != Self::Builds && (has_peer || !needs_peer(case)))
            .collect()
    }
}

/// What cases are told.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    pub(crate) rounds: usize,
    pub(crate) megabytes: u64,
    /// The size of batches where throughput is measured, in place of the case's own.
    pub(crate) batch_bytes: Option<usize>,
    pub(crate) partitions: i32,
    /// Records a second where latency is measured.
    pub(crate) rate: u32,
    /// How long a system is loaded before anything counts.
    pub(crate) warm_up: Duration,
    /// How long latency is measured.
    pub(crate) duration: Duration,
}

impl Options {
    fn sized(&self, (record_bytes, batch_bytes): (usize, usize)) -> (usize, usize) {
        (record_bytes, self.batch_bytes.unwrap_or(batch_bytes))
    }
}

/// Runs one case, and prints its figures.
pub(crate) fn run(case: Case, systems: &[System], options: Options) -> Result<()> {
    println!("\n{case:?}");
    let pair = || match systems {
        [ours, peer] => Ok([ours, peer]),
        _ => Err(anyhow!("this case compares two systems: name the peer with --kafka-libs or --beside")),
    };
    let lead = |client, sizes| {
        let (figures, kept) = secured_lead::compare(pair()?, client, options.sized(sizes), options)?;
        stats::print(systems, &figures);
        kept.print();
        Ok(())
    };
    let each = |one: &dyn Fn(&System) -> Result<Figures>| in_turn(systems, options.rounds, one);
    match case {
        Case::Start => each(&start),
        Case::Small => each(&|system| throughput(system, options.sized(SMALL), options)),
        Case::Large => each(&|system| throughput(system, options.sized(LARGE), options)),
        Case::SecuredSmall => lead(Client::Own, SMALL),
        Case::SecuredLarge => lead(Client::Own, LARGE),
        Case::FranzGoSmall => lead(Client::FranzGo, SMALL),
        Case::FranzGoLarge => lead(Client::FranzGo, LARGE),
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

/// Has one system after the other do the same, each time from an empty directory.
fn in_turn(systems: &[System], rounds: usize, one: &dyn Fn(&System) -> Result<Figures>) -> Result<()> {
    let mut results = vec![Vec::new(); systems.len()];
    for round in 0..rounds {
        let mut order: Vec<_> = systems.iter().zip(&mut results).collect();
        // A B, then B A: whatever drifts with time falls on both alike.
        if round % 2 == 1 {
            order.reverse();
        }
        for (system, figures) in order {
            figures.push(one(system)?);
        }
    }
    stats::print(systems, &results);
    Ok(())
}

fn start(system: &System) -> Result<Figures> {
    let Alone { running, start_ms, .. } = &Alone::start(system, Access::Open)?;
    let mut figures = Figures::default();
    figures.note("start_ms", *start_ms);
    sleep(SETTLE);
    figures.note("idle_mb", running.resident_mb()?);
    let before = running.cpu_seconds()?;
    sleep(SETTLE);
    let percent = (running.cpu_seconds()? - before) / SETTLE.as_secs_f64() * 100.0;
    figures.note("idle_cpu_percent", percent);
    Ok(figures)
}

fn throughput(
    system: &System,
    (record_bytes, batch_bytes): (usize, usize),
    options: Options,
) -> Result<Figures> {
    let broker = Alone::start(system, Access::Open)?;
    let running = &broker.running;
    let volume = Volume::new(record_bytes, batch_bytes, options.megabytes * 1_000_000);
    let targets = broker.create_topic(TOPIC, &volume)?;
    broker.warm_up(volume, options.warm_up)?;
    let before = running.cpu_seconds()?;
    let produced = load::produce(&targets, TOPIC, volume)?;
    let between = running.cpu_seconds()?;
    let consumed = load::consume(&targets, TOPIC)?;
    let mut figures = Figures::default();
    note_moved(&mut figures, Direction::Produce, produced, between - before);
    note_moved(&mut figures, Direction::Consume, consumed, running.cpu_seconds()? - between);
    figures.note("loaded_mb", running.resident_mb()?);
    Ok(figures)
}

fn idle(system: &System, options: Options) -> Result<Figures> {
    let Alone { running, node, _directory, .. } = Alone::start(system, Access::Open)?;
    let mut figures = Figures::default();
    let mut connection = Connection::open(running.port)?;
    let before = running.resident_mb()?;
    let began = Instant::now();
    connection.create_topic("idle", &Layout::alone(options.partitions))?;
    figures.note("create_ms", began.elapsed().as_secs_f64() * 1_000.0);
    sleep(SETTLE);
    figures.note("partitions_mb", running.resident_mb()? - before);
    running.kill()?;
    let mut again = system.spawn(node.first().context("one node")?, &node)?;
    figures.note("restart_ms", again.answers(None)?);
    sleep(SETTLE);
    figures.note("restarted_mb", again.resident_mb()?);
    Ok(figures)
}

/// Which way records went.
#[derive(Clone, Copy)]
pub(crate) enum Direction {
    Produce,
    Consume,
}

impl Direction {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Produce => "produce",
            Self::Consume => "consume",
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "figures for people")]
pub(crate) fn note_moved(figures: &mut Figures, what: Direction, moved: Moved, cpu_seconds: f64) {
    let (bytes, records) = (moved.bytes as f64, moved.records as f64);
    let names = match what {
        Direction::Produce => ["produce_mb_s", "produce_records_s", "produce_cpu_s_gb"],
        Direction::Consume => ["consume_mb_s", "consume_records_s", "consume_cpu_s_gb"],
    };
    let values = [bytes / 1e6 / moved.seconds, records / moved.seconds, cpu_seconds / (bytes / 1e9)];
    for (name, value) in names.into_iter().zip(values) {
        figures.note(name, value);
    }
}
