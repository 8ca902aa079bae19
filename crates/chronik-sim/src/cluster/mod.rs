//! Simulates whole clusters: brokers, their logs, the metadata quorum and clients, in one thread and in virtual time.
//!
//! The nodes are assembled from the same crates as the server, with a simulated network, disks and clocks. A history
//! creates topics, runs clients while injecting faults, and then ends all faults. The cluster must then converge, with
//! no acknowledged record missing.

#![expect(
    clippy::struct_excessive_bools,
    clippy::wildcard_enum_match_arm,
    reason = "a plan has many independent flags, and a client handles only a few error codes"
)]
#![expect(
    clippy::needless_pass_by_value,
    clippy::option_option,
    reason = "a response is received, failed or still pending, and its recipient consumes it"
)]
#![expect(
    clippy::case_sensitive_file_extension_comparisons,
    reason = "the broker creates these files itself, on a simulated disk"
)]

mod addresses;
mod broken_disk;
mod budget;
mod checkers;
mod clients;
mod convergence;
mod corruption;
mod counts;
mod direct;
mod disks;
mod effects;
mod event;
#[cfg(test)]
mod failover;
mod faults;
mod features;
mod final_reads;
mod jobs;
mod link;
mod liveness;
mod messages;
mod missing_files;
mod network;
mod network_partitions;
mod node;
mod old;
#[cfg(test)]
mod outages;
mod partial_failures;
mod pipelining;
mod plan;
mod planted_bugs;
mod probe;
mod quorum;
mod registry;
mod remote;
mod removal;
#[cfg(test)]
mod round_trips;
mod sessions;
mod shares;
mod slow_disks;
mod tables;
mod watched_disk;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

pub use budget::BudgetCounts;
pub use checkers::{Finding, Rule};
pub use counts::{Counts, FaultCounts, MessageCounts, RemoteCounts, ShareCounts};
pub use disks::DiskCounts;
pub use features::FeatureCounts;
pub use jobs::JobCounts;
pub use missing_files::MissingFileCounts;
pub use plan::Fault;
pub use planted_bugs::PlantedBug;
pub use registry::RegistryCounts;
pub use remote::OperatorCounts;
pub use tables::TableCounts;

use crate::log_lines::LogLines;
use plan::Plan;
use world::World;

/// Overrides and settings for a history.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The number of nodes. By default, the seed chooses 3 or 5.
    pub nodes: Option<usize>,
    /// The kinds of fault to inject. If empty, the seed chooses them.
    pub faults: Vec<Fault>,
    /// Whether the seed chooses more features, in addition to those that are set here.
    pub mixed: bool,
    /// Whether the seed chooses nothing that exceeds the fault budget. The other options still do.
    pub within_budget: bool,
    /// Whether to compact the logs even if the seed does not choose to.
    pub compacted: bool,
    /// Whether to add transactional producers.
    pub transactions: bool,
    /// Whether to add a share group.
    pub shares: bool,
    /// Whether to add a group with the consumer protocol (KIP-848).
    pub consumer_protocol: bool,
    /// Whether to add a streams group (KIP-1071).
    pub streams: bool,
    /// Whether to add a bucket, and to tier or back up the topics.
    pub remote: bool,
    /// Whether to add a bucket, lose all disks, and restore the cluster.
    pub restore: bool,
    /// Whether to add a bucket, and an operator's mistake with it.
    pub mistakes: bool,
    /// Whether to add a bucket, and to undelete a topic.
    pub undelete: bool,
    /// Whether to add a bucket, and the topic of an external schema registry.
    pub schemas: bool,
    /// Whether to add a bucket, and Iceberg tables of the topics.
    pub tables: bool,
    /// Whether to enable the schema registry, and to add its clients.
    pub registry: bool,
    /// Whether to link the cluster to a second one, and to promote its topics there.
    pub link: bool,
    /// Whether to add a link whose destination has a bucket.
    pub destination_remote: bool,
    /// Whether to add a link whose source loses committed records.
    pub truncation: bool,
    /// Whether nodes restart at new addresses.
    pub new_addresses: bool,
    /// Whether to reassign partitions in every history, and cancel many reassignments in progress.
    pub cancels: bool,
    /// Whether nodes have several disks.
    pub disks: bool,
    /// Whether the cluster starts old.
    pub old: bool,
    /// Whether to delete, shorten and corrupt any files.
    pub missing_files: bool,
    /// Whether any number of machines lose power, and the topics are not flushed.
    pub power_cuts: bool,
    /// Whether disks are slow, and sometimes stall.
    pub slow_disks: bool,
    /// Whether nodes, paths, ports, racks and name lookups fail partly, for seconds.
    pub partial_failures: bool,
    /// Whether to store and end console sessions, with frequent metadata snapshots.
    pub sessions: bool,
    /// Whether a producer pipelines its first batches, and disks are sometimes nearly full.
    pub pipelining: bool,
    /// Whether to add the applications of the liveness check.
    pub liveness: bool,
    /// The bug to plant.
    pub bug: Option<PlantedBug>,
    /// If set, only violations of this rule are reported, and the history continues after any others.
    pub only: Option<Rule>,
    /// Whether to record a trace.
    pub is_traced: bool,
}

/// The result of a history.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The first violation, if there was one.
    pub finding: Option<Finding>,
    /// The hash of all events. Two runs of a seed have the same hash.
    pub hash: u64,
    /// The statistics.
    pub counts: Counts,
    /// The trace, or nothing if tracing was off.
    pub lines: Vec<String>,
}

/// Runs the history of `seed`.
pub fn run(seed: u64, options: Options) -> Outcome {
    let (plan, rng) = Plan::of_seed(seed, options.clone());
    let mut world = World::new(seed, plan, rng, options.bug, options.is_traced);
    world.trace.record(format_args!("{:?}", world.plan));
    world.checkers.only = options.only;
    world.configure_checkers();
    world.counts.features = FeatureCounts::of(&world.plan);
    world.counts.budget = BudgetCounts::of(&world.plan);
    world.add_link(options.is_traced);
    let logged = options.is_traced.then(LogLines::default);
    world.logged.clone_from(&logged);
    let mut history = || {
        world.run();
        world.finish_link();
        world.restore();
    };
    let run = AssertUnwindSafe(|| match logged {
        Some(logged) => tracing::subscriber::with_default(logged, history),
        None => history(),
    });
    let result = catch_unwind(run);
    if let Err(panic) = result {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
        world.checkers.report(Rule::Panic, format!("panic: {text}"));
    }
    if options.is_traced && !world.checkers.is_ok() {
        world.trace_state();
    }
    world.collect_counts();
    Outcome {
        finding: world.checkers.finding().cloned(),
        hash: world.hash,
        counts: world.counts,
        lines: world.trace.lines().to_vec(),
    }
}
