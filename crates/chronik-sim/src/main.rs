//! The `chronik-sim` command. It runs a range of seeds, and reports the first history that violates an invariant.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_sim::{cluster, consumer_groups, groups, identity, transactions};
use clap::{Parser, ValueEnum};

/// The number of lines shown from the end of a failed history's trace.
const LINES_SHOWN_MAX: usize = 400;

/// Seeds that are multiples of this number run twice, to check that they are deterministic.
const RERUN_INTERVAL: u64 = 50;

/// The simulation to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum World {
    /// The group coordinator and its classic clients.
    Groups,
    /// The group coordinator and clients of both the consumer and the classic protocol.
    ConsumerGroups,
    /// The transaction coordinator and its clients.
    Transactions,
    /// Whole clusters and their clients.
    Cluster,
    /// Nodes that are wiped, copied and moved to new addresses.
    Identity,
}

/// Run deterministic simulations of Chronik. A seed always produces the same history.
#[derive(Parser)]
#[expect(clippy::struct_excessive_bools, reason = "each is a command-line flag")]
struct Arguments {
    world: World,
    /// Run these seeds: FIRST..END (END is excluded) or a single seed.
    #[arg(long, default_value = "0..2000", value_parser = seeds)]
    seeds: Range<u64>,
    /// Print the full trace, even if there is no violation.
    #[arg(long)]
    trace: bool,
    /// Run this many seeds in parallel [default: the number of cores].
    #[arg(long)]
    threads: Option<usize>,
    /// Use this many nodes in each cluster, 3 to 5 [default: chosen by the seed].
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..=5))]
    nodes: Option<u8>,
    /// Inject only these comma-separated kinds of fault [default: chosen by the seed].
    #[arg(long, value_delimiter = ',', value_parser = fault)]
    faults: Vec<cluster::Fault>,
    /// Add only the features that are given as flags [default: the seed chooses more].
    #[arg(long)]
    plain: bool,
    /// Let the seed choose nothing that exceeds the fault budget.
    #[arg(long)]
    within_budget: bool,
    /// Compact the logs in every cluster, even if the seed does not choose to.
    #[arg(long)]
    compacted: bool,
    /// Add transactional producers to each cluster.
    #[arg(long)]
    transactions: bool,
    /// Add a share group and its consumers to each cluster.
    #[arg(long)]
    shares: bool,
    /// Add a group with the consumer protocol to each cluster.
    #[arg(long)]
    consumer_protocol: bool,
    /// Add a streams group to each cluster.
    #[arg(long)]
    streams: bool,
    /// Add a faulty bucket to each cluster, tier or back up its topics, and sometimes restore it.
    #[arg(long)]
    remote: bool,
    /// Add a bucket to each cluster, lose all disks, and restore the cluster.
    #[arg(long)]
    restore: bool,
    /// Add a bucket to each cluster, and an operator who makes a mistake with it.
    #[arg(long)]
    mistakes: bool,
    /// Add a bucket to each cluster, and delete and undelete a topic.
    #[arg(long, conflicts_with_all = ["link", "destination_remote", "truncation"])]
    undelete: bool,
    /// Add a bucket and the topic of an external schema registry to each cluster.
    #[arg(long, conflicts_with_all = ["link", "destination_remote", "truncation"])]
    schemas: bool,
    /// Add a bucket and Iceberg tables to each cluster.
    #[arg(long)]
    tables: bool,
    /// Enable the schema registry in each cluster, and add its clients.
    #[arg(long, conflicts_with = "schemas")]
    registry: bool,
    /// Link each cluster to a second one, and promote its topics there.
    #[arg(long, conflicts_with = "new_addresses")]
    link: bool,
    /// Link each cluster to a second one that has a bucket.
    #[arg(long, conflicts_with = "new_addresses")]
    destination_remote: bool,
    /// Link each cluster to a second one, and let the first lose committed records.
    #[arg(long, conflicts_with_all = ["new_addresses", "shares", "compacted"])]
    truncation: bool,
    /// Kill cluster nodes and restart them at new addresses.
    #[arg(long)]
    new_addresses: bool,
    /// Reassign partitions in each cluster, and cancel many reassignments in progress.
    #[arg(long)]
    cancels: bool,
    /// Give each node several disks, move logs between them, and fill, fail or replace one.
    #[arg(long)]
    disks: bool,
    /// Start each cluster old, with counters just below their limits and clocks years ahead.
    #[arg(long)]
    old: bool,
    /// Delete, shorten and corrupt any files, on stopped and running nodes.
    #[arg(long, conflicts_with = "truncation")]
    missing_files: bool,
    /// Cut the power of any number of machines, with topics that are not flushed.
    #[arg(long, conflicts_with_all = [
        "missing_files", "shares", "link", "truncation", "destination_remote", "remote", "restore", "mistakes", "undelete",
        "schemas", "tables",
    ])]
    power_cuts: bool,
    /// Delay metadata writes and log syncs, and stall them for up to four seconds.
    #[arg(long)]
    slow_disks: bool,
    /// Slow down nodes and name lookups, cut single paths, ports and racks, and check that writes resume meanwhile.
    #[arg(long)]
    partial_failures: bool,
    /// Pipeline the first batches of new producers, on disks that are sometimes nearly full.
    #[arg(long)]
    pipelining: bool,
    /// Add applications that pause, change subscriptions and use old timestamps, and check that none stalls.
    #[arg(long)]
    liveness: bool,
    /// Store and end console sessions, and take frequent metadata snapshots.
    #[arg(long)]
    sessions: bool,
    /// Continue after a violation, and print each failing seed.
    #[arg(long)]
    keep_going: bool,
    /// Print each history's hash, to compare the behaviour of two builds.
    #[arg(long)]
    hashes: bool,
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let number = |text: &str| text.parse::<u64>().map_err(|error| format!("'{text}': {error}"));
    if let Some((first, end)) = text.split_once("..") {
        return Ok(number(first)?..number(end)?);
    }
    let seed = number(text)?;
    Ok(seed..seed.saturating_add(1))
}

fn fault(text: &str) -> Result<cluster::Fault, String> {
    // Earlier releases used these names.
    let text = match text.to_ascii_lowercase().as_str() {
        "rot" => "CorruptOnDisk",
        "deafen" => "CutOneDirection",
        _ => text,
    };
    let named = cluster::Fault::ALL.into_iter().find(|fault| format!("{fault:?}").eq_ignore_ascii_case(text));
    named.ok_or_else(|| format!("unknown fault '{text}'; expected one of {:?}", cluster::Fault::ALL))
}

/// The result of one history, with its trace if tracing was on.
struct Report {
    finding: Option<String>,
    hash: u64,
    lines: Vec<String>,
}

impl Arguments {
    /// Whether the first run of a seed needs a trace. Except in `cluster`, a history's hash is the hash of its trace.
    fn needs_trace(&self, seed: u64) -> bool {
        self.world != World::Cluster && (self.hashes || seed.is_multiple_of(RERUN_INTERVAL))
    }

    /// Reruns a sample of the seeds, and describes the violation if the hash differs.
    fn check_determinism(&self, seed: u64, hash: u64) -> Option<String> {
        if !seed.is_multiple_of(RERUN_INTERVAL) {
            return None;
        }
        let (again, _) = self.run(seed, self.needs_trace(seed));
        (again.hash != hash)
            .then(|| format!("C12: the hash was {hash:016x}, but {:016x} in a second run", again.hash))
    }

    fn run(&self, seed: u64, is_traced: bool) -> (Report, cluster::Counts) {
        match self.world {
            World::Groups | World::ConsumerGroups | World::Transactions | World::Identity => {
                let run = if self.world == World::Groups {
                    groups::run(seed, None, is_traced)
                } else if self.world == World::ConsumerGroups {
                    consumer_groups::run(seed, None, is_traced)
                } else if self.world == World::Identity {
                    identity::run(seed, None, is_traced)
                } else {
                    transactions::run(seed, None, is_traced)
                };
                let report = match run {
                    Ok((hash, lines)) => Report { finding: None, hash, lines },
                    Err(violation) => {
                        Report { finding: Some(violation.finding), hash: 0, lines: violation.lines }
                    }
                };
                (report, cluster::Counts::default())
            }
            World::Cluster => {
                let options = cluster::Options {
                    nodes: self.nodes.map(usize::from),
                    faults: self.faults.clone(),
                    compacted: self.compacted,
                    transactions: self.transactions,
                    shares: self.shares,
                    remote: self.remote,
                    link: self.link,
                    mixed: !self.plain,
                    consumer_protocol: self.consumer_protocol,
                    streams: self.streams,
                    restore: self.restore,
                    mistakes: self.mistakes,
                    undelete: self.undelete,
                    schemas: self.schemas,
                    tables: self.tables,
                    registry: self.registry,
                    destination_remote: self.destination_remote,
                    truncation: self.truncation,
                    new_addresses: self.new_addresses,
                    cancels: self.cancels,
                    disks: self.disks,
                    within_budget: self.within_budget,
                    old: self.old,
                    missing_files: self.missing_files,
                    power_cuts: self.power_cuts,
                    slow_disks: self.slow_disks,
                    partial_failures: self.partial_failures,
                    pipelining: self.pipelining,
                    liveness: self.liveness,
                    sessions: self.sessions,
                    is_traced,
                    ..Default::default()
                };
                let outcome = cluster::run(seed, options);
                let finding = outcome.finding.map(|finding| finding.to_string());
                (Report { finding, hash: outcome.hash, lines: outcome.lines }, outcome.counts)
            }
        }
    }
}

fn main() -> std::io::Result<ExitCode> {
    let arguments = Arguments::parse();
    let count = arguments.seeds.end.saturating_sub(arguments.seeds.start);
    let next = AtomicU64::new(arguments.seeds.start);
    let progress = progress::Progress::new(count);
    // Report the lowest failing seed, so that the result does not depend on thread scheduling.
    let first_failed = AtomicU64::new(u64::MAX);
    let hashes = Mutex::new(BTreeMap::new());
    let threads = arguments.threads.or_else(|| std::thread::available_parallelism().ok().map(usize::from));
    std::thread::scope(|scope| {
        for _ in 0..threads.unwrap_or(1).max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let is_over = !arguments.keep_going && first_failed.load(Ordering::Relaxed) < seed;
                    if arguments.seeds.end <= seed || is_over {
                        return;
                    }
                    let (report, counts) = arguments.run(seed, arguments.needs_trace(seed));
                    if arguments.hashes
                        && let Ok(mut hashes) = hashes.lock()
                    {
                        hashes.insert(seed, report.hash);
                    }
                    let finding = report.finding.or_else(|| arguments.check_determinism(seed, report.hash));
                    if let Some(finding) = finding {
                        first_failed.fetch_min(seed, Ordering::Relaxed);
                        if arguments.keep_going {
                            progress::Progress::line(&format!("seed {seed}: {finding}"));
                        }
                    }
                    let is_idle = arguments.world == World::Cluster && counts.acknowledged == 0;
                    progress.record(&counts, is_idle.then_some(seed));
                }
            });
        }
    });
    let mut out = std::io::stdout().lock();
    for (seed, hash) in hashes.into_inner().unwrap_or_default() {
        writeln!(out, "{seed} {hash:016x}")?;
    }
    writeln!(out, "{}", progress.summary())?;
    let failed = first_failed.into_inner();
    if failed == u64::MAX && !arguments.trace {
        writeln!(out, "{count} seeds, no violation")?;
        return Ok(ExitCode::SUCCESS);
    }
    let seed = if failed == u64::MAX { arguments.seeds.start } else { failed };
    let (outcome, _) = arguments.run(seed, true);
    let shown = if arguments.trace { 0 } else { outcome.lines.len().saturating_sub(LINES_SHOWN_MAX) };
    for line in outcome.lines.iter().skip(shown) {
        writeln!(out, "{line}")?;
    }
    match &outcome.finding {
        None => writeln!(out, "seed {seed}: no violation, trace hash {:016x}", outcome.hash)?,
        Some(finding) => writeln!(out, "seed {seed}: {finding}")?,
    }
    Ok(if failed == u64::MAX { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Periodic progress reports and the final summary.
mod progress {
    use std::io::Write as _;
    use std::time::{Duration, Instant};

    use chronik_sim::cluster::Counts;

    /// The interval between progress reports.
    const REPORT_INTERVAL: Duration = Duration::from_secs(5);

    struct State {
        completed_count: u64,
        counts: Counts,
        /// The seeds in which no record was acknowledged. These histories check very little.
        idle_seeds: Vec<u64>,
        reported_at: Instant,
    }

    pub(crate) struct Progress {
        seed_count: u64,
        started_at: Instant,
        state: std::sync::Mutex<State>,
    }

    impl Progress {
        #[expect(
            clippy::disallowed_methods,
            reason = "the command reports its own speed, which does not affect any history"
        )]
        pub(crate) fn new(seed_count: u64) -> Self {
            let now = Instant::now();
            let state = State {
                completed_count: 0,
                counts: Counts::default(),
                idle_seeds: Vec::new(),
                reported_at: now,
            };
            Self { seed_count, started_at: now, state: std::sync::Mutex::new(state) }
        }

        /// Records a completed history.
        pub(crate) fn record(&self, counts: &Counts, idle_seed: Option<u64>) {
            let Ok(mut state) = self.state.lock() else { return };
            state.idle_seeds.extend(idle_seed);
            state.completed_count += 1;
            state.counts += *counts;
            if state.reported_at.elapsed() < REPORT_INTERVAL {
                return;
            }
            let since = state.reported_at.elapsed();
            state.reported_at += since;
            let per_second = Self::per_second(state.completed_count, self.started_at.elapsed());
            let left = self.seed_count.saturating_sub(state.completed_count);
            let left_s = left.saturating_mul(self.started_at.elapsed().as_secs()) / state.completed_count;
            let line = format!(
                "{}/{} seeds, {per_second} seeds/s, {left_s} s left",
                state.completed_count, self.seed_count
            );
            drop(state);
            Self::line(&line);
        }

        fn per_second(count: u64, elapsed: Duration) -> u64 {
            let ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).max(1);
            count.saturating_mul(1_000).checked_div(ms).unwrap_or(0)
        }

        /// Prints a line to stderr, ignoring errors.
        pub(crate) fn line(line: &str) {
            drop(writeln!(std::io::stderr().lock(), "{line}"));
        }

        /// Formats the totals of all histories.
        pub(crate) fn summary(&self) -> String {
            let elapsed = self.started_at.elapsed();
            let Ok(state) = self.state.lock() else { return String::new() };
            let counts = state.counts;
            let report = format!(
                "{} seeds in {} s ({}/s): {} events, {} faults, {} process exits, {} records \
                 acknowledged, {} read",
                state.completed_count,
                elapsed.as_secs(),
                Self::per_second(state.completed_count, elapsed),
                counts.events,
                counts.faults.total(),
                counts.exits,
                counts.acknowledged,
                counts.read
            );
            let report = if counts.faults.total() == 0 {
                report
            } else {
                format!(
                    "{report}\nfaults: {}\nmessages: {}; topics deleted: {}; reassignments: {}; cancelled: {}; new \
                     addresses: {}; nodes removed: {}; logs cleaned: {}",
                    counts.faults,
                    counts.messages,
                    counts.topics_deleted,
                    counts.partitions_moved,
                    counts.moves_cancelled,
                    counts.addresses_changed,
                    counts.nodes_removed,
                    counts.logs_cleaned
                )
            };
            let report = if counts.shares.deliveries == 0 {
                report
            } else {
                format!("{report}\nshare group: {}", counts.shares)
            };
            let report = if counts.remote.puts == 0 {
                report
            } else {
                format!(
                    "{report}\nbucket: {}, {} restored offsets\noperator: {}",
                    counts.remote, counts.restored_offsets, counts.operator
                )
            };
            let report = if counts.disks == chronik_sim::cluster::DiskCounts::default() {
                report
            } else {
                format!("{report}\ndisks: {}", counts.disks)
            };
            let report = if counts.missing_files == chronik_sim::cluster::MissingFileCounts::default() {
                report
            } else {
                format!("{report}\ndamaged: {}", counts.missing_files)
            };
            let report = if counts.rotations == 0 {
                report
            } else {
                format!("{report}\nproducer ids that ran out of epochs: {}", counts.rotations)
            };
            let report = if counts.promoted == 0 {
                report
            } else {
                format!(
                    "{report}\nlinks: {} batches promoted, {} truncations",
                    counts.promoted, counts.truncated
                )
            };
            let report = if counts.tables.commits == 0 {
                report
            } else {
                format!("{report}\ntables: {}", counts.tables)
            };
            let report = if counts.registry.registered == 0 {
                report
            } else {
                format!("{report}\nschema registry: {}", counts.registry)
            };
            let report = if counts.events == 0 {
                report
            } else {
                format!(
                    "{report}\ndeferred jobs: {}\nseeds per feature: {}\nfault budget: {}",
                    counts.jobs, counts.features, counts.budget
                )
            };
            let idle = &state.idle_seeds;
            if idle.is_empty() {
                report
            } else {
                format!("{report}\nnothing was acknowledged in seeds {idle:?}")
            }
        }
    }
}
