//! Benchmarks Chronik against a baseline on one machine with the same load, and prints ratios. The baseline is Apache
//! Kafka or another Chronik build.
//!
//! Absolute results drift with the machine, but ratios between alternating runs (A B B A …) are stable. Every case
//! reports the broker process's own resource use: CPU seconds per GB, and resident memory. This process generates the
//! load. It builds its requests once and sends the same bytes to both systems, so the client overhead is equal.
#![expect(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "a benchmark reads clocks and files, and prints its results"
)]

mod acls;
mod builds;
mod cases;
mod client;
mod latency;
mod load;
mod process;
mod replicated;
mod secured;
mod single_broker;
mod stats;
mod stream;
mod systems;
mod transactions;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Parser;

use cases::Case;
use systems::System;

/// Benchmark Chronik against Apache Kafka or another Chronik build on this machine.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// Path to the Chronik binary.
    #[arg(long, default_value = "target/release/chronik-server")]
    chronik: PathBuf,
    /// Compare with this Chronik binary, such as an older build.
    #[arg(long, conflicts_with = "kafka_libs")]
    beside: Option<PathBuf>,
    /// Compare with the Apache Kafka jars in this directory; without this option or --beside, only Chronik runs.
    #[arg(long, env = "KAFKA_LIBS")]
    kafka_libs: Option<PathBuf>,
    /// Heap size of Kafka's JVM.
    #[arg(long, default_value = "1g")]
    kafka_heap: String,
    /// Cases to run; by default all cases except builds.
    #[arg(value_enum)]
    cases: Vec<Case>,
    /// Number of times that each system runs each case.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Megabytes of records per run of a throughput case.
    #[arg(long, default_value_t = 1_000)]
    megabytes: u64,
    /// Override the batch size of the throughput cases, in bytes.
    #[arg(long)]
    batch_bytes: Option<usize>,
    /// Pin the broker to this CPU core, leaving the others to the load generator.
    #[arg(long)]
    broker_core: Option<usize>,
    /// Number of partitions in the idle case.
    #[arg(long, default_value_t = 10_000)]
    partitions: i32,
    /// Records per second in the latency cases.
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// Warm-up time before measurement starts, in seconds.
    #[arg(long, default_value_t = 20)]
    warm_up_seconds: u64,
    /// Duration of latency measurements and time limit of three-node throughput runs, in seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let mut systems = vec![System::chronik("chronik", &arguments.chronik, arguments.broker_core)];
    if let Some(binary) = &arguments.beside {
        systems.push(System::chronik("beside", binary, arguments.broker_core));
    }
    if let Some(libs) = &arguments.kafka_libs {
        systems.push(System::kafka(libs, &arguments.kafka_heap, arguments.broker_core));
    }
    let cases = if arguments.cases.is_empty() { Case::all() } else { arguments.cases.clone() };
    let options = cases::Options {
        rounds: arguments.rounds,
        megabytes: arguments.megabytes,
        batch_bytes: arguments.batch_bytes,
        partitions: arguments.partitions,
        rate: arguments.rate,
        warm_up: Duration::from_secs(arguments.warm_up_seconds),
        duration: Duration::from_secs(arguments.seconds),
    };
    cases.into_iter().try_for_each(|case| cases::run(case, &systems, options))
}
