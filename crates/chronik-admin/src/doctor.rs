//! `doctor`: runs all checks from the caller's machine, so that it sees the same network as a client there.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use chronik_client::{Bootstrap, Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};
use serde::Serialize;

use crate::checks::{Finding, Level, examine, examine_changes, examine_clusters, examine_machines};
use crate::disks::{NodeDisks, disks};
use crate::error::AdminError;
use crate::events::{Event, events};
use crate::groups::{Gathered, gather_groups};
use crate::layout::Layout;
use crate::offsets::{Offsets, Place, offsets_at};
use crate::snapshot::Snapshot;

/// The interval between the two samples. It is slightly longer than a consumer's default auto-commit interval.
const BETWEEN_LOOKS: Duration = Duration::from_millis(5_500);

/// The timeout for HTTP ports. It is short because these ports are often unreachable from other machines.
const MACHINES_MAX: Duration = Duration::from_secs(2);

/// The names of all checks, as used in findings.
pub const CHECKS: [&str; 15] = [
    "reach",
    "advertised",
    "quorum",
    "nodes",
    "partitions",
    "versions",
    "disks",
    "loss",
    "retention",
    "groups",
    "balance",
    "limits",
    "clocks",
    "data",
    "exposed",
];

/// The checks that need the HTTP ports of Chronik nodes.
const OF_MACHINES: [&str; 4] = ["limits", "clocks", "data", "exposed"];

/// The checks that need a second sample.
const SLOW: [&str; 3] = ["disks", "retention", "groups"];

/// The result of a `doctor` run.
#[derive(Clone, Debug, Serialize)]
pub struct Examination {
    /// Whether no finding is an error.
    pub is_well: bool,
    /// The findings, most severe first.
    pub findings: Vec<Finding>,
    /// The checks without findings.
    pub passed: Vec<&'static str>,
    /// The reasons why some checks could not cover every node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
}

/// The cluster's state a few seconds after the first snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecondLook {
    pub(crate) ends: Offsets,
    pub(crate) newest: Offsets,
    pub(crate) groups: Gathered,
    pub(crate) disks: BTreeMap<i32, Result<NodeDisks, String>>,
    /// Recent events of Chronik nodes. Empty for Kafka.
    pub(crate) events: Vec<Event>,
    /// The time between the two samples.
    pub(crate) elapsed_ms: u64,
    /// The start time of the first sample.
    pub(crate) began: TimestampMs,
}

impl SecondLook {
    fn take(
        client: &Client,
        snapshot: &Snapshot,
        began: TimestampMs,
        now: TimestampMs,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        // Topics may have been deleted since the first sample.
        let layout = Layout::of_all(client, deadline)?;
        let ids = || layout.ids();
        let ends = offsets_at(client, &layout, ids(), Place::End, deadline)?;
        // The largest timestamp matters only for partitions that were written to between the samples.
        let is_written = |id: &TopicPartition| {
            let end = |ends: &Offsets| ends.get(id).map(|found| found.offset);
            end(&snapshot.ends) < end(&ends)
        };
        let written: Vec<TopicPartition> = ids().filter(is_written).collect();
        // Brokers before Kafka 3.0 do not support this query.
        let newest = offsets_at(client, &layout, written, Place::Newest, deadline).unwrap_or_default();
        let (groups, disks) = (gather_groups(client, deadline), disks(client, &layout, None, deadline));
        Ok(Self {
            ends,
            newest,
            groups,
            disks,
            events: Vec::new(),
            elapsed_ms: now.0.abs_diff(began.0),
            began,
        })
    }

    /// Returns a group's committed offsets by partition.
    pub(crate) fn commits(&self, group: &str) -> Option<&BTreeMap<TopicPartition, i64>> {
        self.groups.groups.iter().find(|other| other.id == group)?.commits.as_ref()
    }
}

/// Runs the checks named in `only`, or all if it is empty. `now` is a function because the run takes several seconds.
pub fn doctor(
    client: &Client,
    bootstrap: &Bootstrap,
    only: &[String],
    now: impl Fn() -> TimestampMs,
    limit: Duration,
) -> Result<Examination, AdminError> {
    let is_wanted = |check: &str| only.is_empty() || only.iter().any(|wanted| wanted == check);
    let began = now();
    let snapshot = Snapshot::take(client, Deadline::after(limit))?;
    // The other checks run during the pause.
    let pause = Deadline::after(BETWEEN_LOOKS);
    let ports = Deadline::after(limit.min(MACHINES_MAX));
    let of_machines: Vec<&str> = OF_MACHINES.into_iter().filter(|check| is_wanted(check)).collect();
    let mut skipped = Vec::new();
    let (mut findings, events) = thread::scope(|scope| {
        let by_kafka = scope.spawn(|| examine(client, bootstrap, &snapshot, Deadline::after(limit)));
        let clusters = is_wanted("reach")
            .then(|| scope.spawn(|| examine_clusters(bootstrap, &snapshot.layout, Deadline::after(limit))));
        let told = scope.spawn(|| is_wanted("groups").then(|| events(client, ports).ok()).flatten());
        let mut findings = Vec::new();
        if !of_machines.is_empty() || is_wanted("versions") {
            let (found, obstacle) = examine_machines(client, &now, ports);
            findings = found;
            let obstacle = obstacle.filter(|_| !of_machines.is_empty());
            skipped.extend(obstacle.map(|obstacle| format!("{}: {obstacle}", of_machines.join(", "))));
        }
        findings.splice(..0, clusters.into_iter().flat_map(joined).chain(joined(by_kafka)));
        (findings, joined(told).unwrap_or_default().events)
    });
    if SLOW.iter().any(|check| is_wanted(check)) {
        Deadline::after(Duration::MAX).pause(pause.remaining().unwrap_or_default());
        let second = SecondLook::take(client, &snapshot, began, now(), Deadline::after(limit))?;
        findings.extend(examine_changes(&snapshot, &SecondLook { events, ..second }));
    }
    findings.retain(|finding| is_wanted(finding.check));
    findings.sort_by_key(|finding| finding.level);
    let passed = CHECKS
        .into_iter()
        .filter(|check| is_wanted(check) && findings.iter().all(|found| found.check != *check))
        .filter(|check| skipped.is_empty() || !OF_MACHINES.contains(check));
    Ok(Examination {
        is_well: findings.iter().all(|finding| finding.level != Level::Error),
        passed: passed.collect(),
        findings,
        skipped,
    })
}

pub(crate) fn joined<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
