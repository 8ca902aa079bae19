//! Measures the throughput and latency of any Kafka-compatible cluster, and verifies the records that it reads (ADR 116).
//!
//! Each producer and each consumer is a thread that polls its own connections. The calling thread sets their schedule and
//! takes the measurements. The rate search, the measurement, the batching and the verifier take time as an argument, and
//! do no IO. The crate prints nothing. Scripts depend on the JSON fields, so they are never renamed or removed.

mod batches;
mod commits;
mod connections;
mod consumer;
mod disk_guard;
mod fetch_session;
mod latency;
mod leaders;
mod ledger;
mod measure;
mod payload;
mod plan;
mod producer;
mod schedule;
mod search;
mod shared;
mod threads;
mod topic;

use chronik_admin::AdminError;
use chronik_client::Client;
use chronik_types::TimestampMs;
use serde::Serialize;

pub use latency::{Latency, Percentiles};
pub use ledger::Verification;
pub use measure::{Interval, Measurement, Phase};
pub use payload::RECORD_BYTES_MIN;
pub use plan::{CLIENTS_MAX, Destination, PARTITIONS_MAX, Plan, RATE_MAX, RECORD_BYTES_MAX};
pub use search::Trial;
pub use threads::{Observer, Progress};
pub use topic::Topic;

/// The results of a run, as far as it has come.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// The rates that the search has tried, in order.
    pub search: Vec<Trial>,
    /// The measurement, or `None` if the run ended before it.
    pub measurement: Option<Measurement>,
    /// What became of the acknowledged records of all phases.
    pub verification: Verification,
    /// The number of batches that had to be sent again.
    pub retry_count: u64,
    /// The number of offset commits.
    pub commit_count: u64,
}

/// Runs the load on a topic. Returns the results, and the error that ended the run early, if any. `now` is the timestamp
/// of the first records.
pub fn run(
    client: &Client,
    plan: &Plan,
    topic: &Topic,
    now: TimestampMs,
    observer: &mut dyn Observer,
) -> (Report, Option<AdminError>) {
    threads::with_load(client, plan, topic, now, observer, |load| match plan.rate {
        Some(rate) => (Vec::new(), measure::measure(load, plan.window(rate), None)),
        None => search::highest_rate(load, plan),
    })
}
