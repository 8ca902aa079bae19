//! The options of `bench`, and the plan that they give together with a workload.
#![expect(clippy::doc_markdown, reason = "these doc comments are help text, printed verbatim")]

use std::num::NonZero;
use std::time::Duration;

use chronik_admin::{parse_integer, parse_rate, parse_size, with_separators};
use chronik_bench::{
    CLIENTS_MAX, Destination, PARTITIONS_MAX, Plan, RATE_MAX, RECORD_BYTES_MAX, RECORD_BYTES_MIN,
};
use chronik_protocol::records::Compression;
use clap::{Args, ValueEnum};

use crate::arguments::{integer, span};
use crate::commands::produce::codec;
use crate::error::CliError;
use crate::settings::split;

/// The longest time of any option. Longer ones could overflow the clock.
const SPAN_MAX: Duration = Duration::from_hours(365 * 24);
/// The default is one producer and one consumer for this many cores, up to `CLIENTS_DEFAULT_MAX`.
const CORES_PER_CLIENT: usize = 4;
const CLIENTS_DEFAULT_MAX: usize = 8;

/// Measure throughput and latency, and verify that no record is lost.
#[derive(Debug, Args)]
#[command(
    after_help = "Without options, the command creates a temporary topic, finds the highest rate that the cluster sustains, and \
     measures at that rate. This saturates the cluster; choose a --rate if it serves other clients. The topic and its group are \
     deleted afterwards, also after Ctrl-C.\n\nRecords are written with acks=all and retried through failovers. Latencies count \
     from each record's scheduled send. The exit code is 10 if an acknowledged record is lost, duplicated, reordered or \
     changed.\n\nExamples:\n  chronik bench --rate 1MB/s --duration 2s --warm-up 1s\n  chronik bench --workload omb-16 --scale \
     0.01 --duration 2s --warm-up 1s -z lz4 flush.messages=1"
)]
pub(crate) struct Arguments {
    /// Set these configs of the temporary topic.
    #[arg(value_name = "SETTING=VALUE")]
    configs: Vec<String>,
    /// Take the defaults from this workload of the OpenMessaging Benchmark.
    #[arg(short, long, value_enum, value_name = "NAME")]
    workload: Option<Workload>,
    /// Offer this many records per second, or bytes such as 50MB/s; 'max' finds the highest sustained rate. [default: max]
    #[arg(long, alias = "throughput", value_name = "RATE", value_parser = rate, allow_negative_numbers = true)]
    rate: Option<Rate>,
    /// Multiply the rate and the backlog by this factor.
    #[arg(long, value_name = "FACTOR", value_parser = factor)]
    scale: Option<f64>,
    /// Write values of this size, from 32 B to 8 MiB.
    #[arg(short, long, alias = "record-size", default_value = "1KiB", value_name = "SIZE", value_parser = record_size)]
    size: usize,
    /// Compress with none, gzip, snappy, lz4 or zstd. [default: compression.type of --command-config, or none]
    #[arg(short = 'z', long, aliases = ["codec", "compression-type"], value_name = "CODEC", value_parser = codec)]
    pub(super) compression: Option<Compression>,
    /// Measure for this long. [default: 20s, or 5min with --workload]
    #[arg(short, long, value_name = "TIME", value_parser = span_from::<1>)]
    duration: Option<Duration>,
    /// Offer the rate for this long before measuring. [default: 5s, or 1min with --workload]
    #[arg(long, alias = "warmup", value_name = "TIME", value_parser = span_from::<0>)]
    warm_up: Option<Duration>,
    /// Pause the consumers until this much is unread, and measure while they catch up.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    backlog: Option<u64>,
    /// Create this many partitions. [default: 16]
    #[arg(short, long, value_name = "N", value_parser = count_to::<PARTITIONS_MAX>)]
    partitions: Option<usize>,
    /// Set the replication factor. [default: 3, or the number of nodes if that is lower]
    #[arg(short, long, alias = "replication-factor", value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replicas: Option<i16>,
    /// Run this many producers. [default: one for every four cores, up to 8]
    #[arg(long, value_name = "N", value_parser = count_to::<CLIENTS_MAX>)]
    producers: Option<usize>,
    /// Run this many consumers, which share the partitions. [default: one for every four cores, up to 8]
    #[arg(long, value_name = "N", value_parser = count_to::<CLIENTS_MAX>)]
    pub(super) consumers: Option<usize>,
    /// Limit a batch to this size before compression.
    #[arg(long, default_value = "1MiB", value_name = "SIZE", value_parser = record_size)]
    batch_size: usize,
    /// Let a batch wait this long for further records.
    #[arg(long, default_value = "1ms", value_name = "TIME", value_parser = span_from::<0>)]
    linger: Duration,
    /// Give the temporary topic this name, which must not exist. [default: chronik-bench- and a random suffix]
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Write to the existing topic of --topic, and leave the records in it.
    #[arg(long, requires = "topic", conflicts_with_all = ["configs", "partitions", "replicas"])]
    use_existing: bool,
    /// Read without a group, and commit no offsets.
    #[arg(long)]
    pub(super) no_commit: bool,
    /// Fail after this long without progress.
    #[arg(long, default_value = "2min", value_name = "TIME", value_parser = span_from::<2>)]
    max_stall: Duration,
    /// Run without prompting if the profile is marked as production.
    #[arg(short, long)]
    pub(super) yes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rate {
    Highest,
    Records(u64),
    Bytes(u64),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Workload {
    #[value(name = "omb-1")]
    One,
    #[value(name = "omb-16")]
    Sixteen,
    #[value(name = "omb-100")]
    Hundred,
    #[value(name = "omb-10000")]
    TenThousand,
    #[value(name = "omb-backlog")]
    Backlog,
    #[value(name = "omb-max")]
    Highest,
}

impl Workload {
    /// Returns the partitions, the number of producers and of consumers, the rate and the backlog's bytes.
    const fn shape(self) -> (usize, usize, Rate, u64) {
        match self {
            Self::One => (1, 1, Rate::Records(50_000), 0),
            Self::Sixteen => (16, 1, Rate::Records(50_000), 0),
            Self::Hundred => (100, 4, Rate::Records(200_000), 0),
            Self::TenThousand => (10_000, 4, Rate::Records(200_000), 0),
            Self::Backlog => (100, 4, Rate::Records(200_000), 100 << 30),
            Self::Highest => (100, 1, Rate::Highest, 0),
        }
    }
}

impl Arguments {
    pub(super) fn plan(
        &self,
        compression: Compression,
        timeout: Duration,
    ) -> Result<(Plan, Destination), CliError> {
        let usage = |text: &str| Err(CliError::Usage(text.to_owned()));
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let default = (16, (cores / CORES_PER_CLIENT).clamp(1, CLIENTS_DEFAULT_MAX), Rate::Highest, 0);
        let (partitions, clients, rate, backlog_bytes) = self.workload.map_or(default, Workload::shape);
        let (warm_up_s, duration_s) = if self.workload.is_some() { (60, 300) } else { (5, 20) };
        let rate = match self.rate.unwrap_or(rate) {
            Rate::Highest => None,
            Rate::Records(count) => Some(self.scaled(count)),
            Rate::Bytes(bytes) => Some(self.scaled(bytes) / self.size as u64),
        };
        let backlog_bytes = self.scaled(self.backlog.unwrap_or(backlog_bytes));
        if rate.is_some_and(|rate| !(1..=RATE_MAX).contains(&rate)) {
            return usage(&format!(
                "the rate must be from 1 to {} records per second; change --rate or --scale",
                with_separators(RATE_MAX)
            ));
        }
        if rate.is_none() && (self.scale.is_some() || backlog_bytes > 0) {
            return usage("--scale and a backlog require a fixed rate; add one such as --rate 10000");
        }
        let (names, configs) = split(&self.configs)?;
        if let Some(name) = names.first() {
            return usage(&format!(
                "invalid setting '{name}'; expected NAME=VALUE, or name a topic with --topic"
            ));
        }
        let destination = match self.topic.clone() {
            Some(name) if self.use_existing => Destination::Existing(name),
            name => {
                let partition_count = self.partitions.unwrap_or(partitions);
                Destination::Temporary { name, partition_count, replica_count: self.replicas, configs }
            }
        };
        let plan = Plan {
            producer_count: self.producers.unwrap_or(clients),
            consumer_count: self.consumers.unwrap_or(clients),
            record_bytes: self.size,
            batch_bytes: self.batch_size,
            linger: self.linger,
            compression,
            rate,
            backlog_bytes,
            warm_up: self.warm_up.unwrap_or(Duration::from_secs(warm_up_s)),
            duration: self.duration.unwrap_or(Duration::from_secs(duration_s)),
            timeout: timeout.min(SPAN_MAX),
            stall_max: self.max_stall,
        };
        if plan.stall_max.min(plan.duration) < 5 * plan.linger {
            return usage("--linger must be at most a fifth of --duration and of --max-stall");
        }
        Ok((plan, destination))
    }

    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the factor is positive, and the cast saturates"
    )]
    fn scaled(&self, amount: u64) -> u64 {
        self.scale.map_or(amount, |factor| (amount as f64 * factor).round() as u64)
    }
}

fn rate(text: &str) -> Result<Rate, String> {
    // `kafka-producer-perf-test` uses -1 for no limit.
    if ["max", "-1"].contains(&text) {
        return Ok(Rate::Highest);
    }
    let records = parse_integer(text.strip_suffix("/s").unwrap_or(text)).map(Rate::Records);
    let expected =
        |_| "expected records per second such as 50000, bytes such as 50MB/s or 50MiB/s, or max".to_owned();
    records.map_or_else(|| parse_rate(text).map(Rate::Bytes).map_err(expected), Ok)
}

fn factor(text: &str) -> Result<f64, String> {
    let factor = text.parse().ok().filter(|factor: &f64| factor.is_finite() && *factor > 0.0);
    factor.ok_or_else(|| "expected a positive number such as 0.1".to_owned())
}

/// Parses a size, which is in bytes if it has no unit.
fn size(text: &str) -> Result<u64, String> {
    parse_integer(text).map_or_else(|| parse_size(text), Ok)
}

fn record_size(text: &str) -> Result<usize, String> {
    let bytes = usize::try_from(size(text)?)
        .ok()
        .filter(|bytes| (RECORD_BYTES_MIN..=RECORD_BYTES_MAX).contains(bytes));
    bytes.ok_or_else(|| format!("expected {RECORD_BYTES_MIN} B to {} MiB", RECORD_BYTES_MAX >> 20))
}

fn count_to<const MAX: usize>(text: &str) -> Result<usize, String> {
    let count = integer(text).ok().filter(|count| (1..=MAX).contains(count));
    count.ok_or_else(|| format!("expected a number from 1 to {}", with_separators(MAX as u64)))
}

fn span_from<const MIN_S: u64>(text: &str) -> Result<Duration, String> {
    let span = Some(span(text)?).filter(|span| (Duration::from_secs(MIN_S)..=SPAN_MAX).contains(span));
    span.ok_or_else(|| format!("expected {MIN_S}s to 1y"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::{Arguments as CommandLine, Command};

    fn plan(options: &str) -> Result<(Plan, Destination), String> {
        let words: Vec<_> =
            ["chronik", "bench"].into_iter().chain(options.split_whitespace()).map(Into::into).collect();
        let command = CommandLine::parse_command_line(&words).map_err(|error| error.to_string())?.command;
        let Command::Bench(arguments) = command else { panic!("{command:?}") };
        arguments.plan(Compression::None, Duration::ZERO).map_err(|error| error.to_string())
    }

    #[test]
    fn options_override_and_scale_a_workload() {
        let (plan, destination) = plan("-w omb-backlog --scale 0.01 --consumers 2 -d 1min").unwrap();
        assert_eq!((plan.rate, plan.backlog_bytes, plan.record_bytes), (Some(2_000), 1 << 30, 1024));
        assert_eq!((plan.producer_count, plan.consumer_count), (4, 2));
        assert_eq!((plan.warm_up.as_secs(), plan.duration.as_secs()), (60, 60));
        assert!(matches!(destination, Destination::Temporary { name: None, partition_count: 100, .. }));
    }

    #[test]
    fn a_rate_is_in_records_or_in_bytes() {
        for (options, rate) in [
            ("", None),
            ("-w omb-16 --rate max", None),
            ("--throughput -1", None),
            ("--rate 50,000", Some(50_000)),
            ("--rate 70/s", Some(70)),
            ("--rate 1MB/s --size 100", Some(10_000)),
        ] {
            assert_eq!(plan(options).unwrap().0.rate, rate, "{options}");
        }
    }

    #[test]
    fn invalid_and_ineffective_options_are_refused() {
        for (options, expected) in [
            ("--rate 50k", "records per second such as"),
            ("--rate 0", "from 1 to"),
            ("--rate 10B/s", "from 1 to"),
            ("--rate 10 --scale 1e300", "from 1 to"),
            ("--rate 10 --scale NaN", "positive number"),
            ("--scale 2", "require a fixed rate"),
            ("-w omb-backlog --rate max", "require a fixed rate"),
            ("--size 31", "32 B to 8 MiB"),
            ("--duration 0s", "1s to 1y"),
            ("--linger 3s --duration 3s", "a fifth of"),
            ("--linger 1s --max-stall 2s", "a fifth of"),
            ("--producers 0", "from 1 to 64"),
            ("orders", "--topic"),
            ("--use-existing", "--topic"),
            ("--topic orders --use-existing retention=1h", "cannot be used with"),
        ] {
            let error = plan(options).unwrap_err();
            assert!(error.contains(expected), "{options}: {error}");
        }
    }
}
