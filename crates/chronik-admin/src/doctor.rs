//! `doctor`: all checks at once, seen from where the trouble is.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{Bootstrap, Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};
use serde::Serialize;

use crate::checks::{Finding, Level, examine, examine_machines};
use crate::error::AdminError;
use crate::groups::{Gathered, gather_groups};
use crate::layout::Layout;
use crate::offsets::{Offsets, Place, offsets_at};
use crate::snapshot::Snapshot;

/// Between two looks at what should move. A little longer than consumers take between two commits by default.
const BETWEEN_LOOKS: Duration = Duration::from_millis(5_500);

/// How long an HTTP port may take: it is closed where others may not reach it.
const MACHINES_MAX: Duration = Duration::from_secs(2);

/// Every check, by the name that findings have.
pub const CHECKS: [&str; 13] = [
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
];

/// Checks that ask the HTTP ports of Chronik's nodes.
const OF_MACHINES: [&str; 2] = ["limits", "clocks"];

/// Checks that need a second look.
const SLOW: [&str; 2] = ["retention", "groups"];

/// What the checks have found.
#[derive(Clone, Debug, Serialize)]
pub struct Examination {
    /// Whether no finding is an error.
    pub is_well: bool,
    /// The findings, the worst first.
    pub findings: Vec<Finding>,
    /// Checks that found nothing.
    pub passed: Vec<&'static str>,
    /// Why some checks could not look at every node, in sentences.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
}

/// What a second look has seen, some seconds after the first.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecondLook {
    pub(crate) ends: Offsets,
    pub(crate) newest: Offsets,
    pub(crate) groups: Gathered,
    /// When the first look began.
    pub(crate) began: TimestampMs,
}

impl SecondLook {
    fn take(
        client: &Client,
        snapshot: &Snapshot,
        began: TimestampMs,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        // Topics may have been deleted since the first look.
        let layout = Layout::of_all(client, deadline)?;
        let ids = || layout.ids();
        let ends = offsets_at(client, &layout, ids(), Place::End, deadline)?;
        // Only where something was written meanwhile does the time of the youngest record matter.
        let is_written = |id: &TopicPartition| {
            let end = |ends: &Offsets| ends.get(id).map(|found| found.offset);
            end(&snapshot.ends) < end(&ends)
        };
        let written: Vec<TopicPartition> = ids().filter(is_written).collect();
        // Brokers before Kafka 3.0 do not know such a place.
        let newest = offsets_at(client, &layout, written, Place::Newest, deadline).unwrap_or_default();
        Ok(Self { ends, newest, groups: gather_groups(client, deadline), began })
    }

    /// Commits of a group, by partition.
    pub(crate) fn commits(&self, group: &str) -> Option<&BTreeMap<TopicPartition, i64>> {
        self.groups.groups.iter().find(|other| other.id == group)?.commits.as_ref()
    }
}

/// Runs some checks, or all. `now` tells the time when it is asked, as some seconds pass.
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
    let second = if SLOW.iter().any(|check| is_wanted(check)) {
        Deadline::after(Duration::MAX).pause(BETWEEN_LOOKS);
        Some(SecondLook::take(client, &snapshot, began, Deadline::after(limit))?)
    } else {
        None
    };
    let mut findings = examine(client, bootstrap, &snapshot, second.as_ref(), Deadline::after(limit));
    let mut skipped = Vec::new();
    if OF_MACHINES.iter().any(|check| is_wanted(check)) {
        let (found, obstacle) = examine_machines(client, &now, Deadline::after(limit.min(MACHINES_MAX)));
        findings.extend(found);
        skipped.extend(obstacle.map(|obstacle| format!("{}: {obstacle}", OF_MACHINES.join(", "))));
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
