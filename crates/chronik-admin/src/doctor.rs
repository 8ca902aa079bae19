//! `doctor`: runs all checks from the caller's machine, so that it sees the same network as a client there.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use chronik_client::{Bootstrap, Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};
use serde::Serialize;

use crate::checks::{
    Finding, Level, REMOTE_CHECK, check_cluster_ids, is_rebalance_stalled, prioritize, run_http_checks,
    run_protocol_checks, run_sample_checks,
};
use crate::checks::{acls, client_limits, configs, identity, links, schemas, tables};
use crate::configs::BrokerSettings;
use crate::disks::{NodeDisks, disks};
use crate::error::AdminError;
use crate::events::{Event, events};
use crate::groups::{Group, GroupList, add_members, fetch_groups};
use crate::layout::Layout;
use crate::offsets::{OffsetSpec, Offsets, offsets_at};
use crate::remote_status::RemoteStatus;
use crate::snapshot::Snapshot;
use crate::upgrade::Versions;

/// The interval between the two samples. It is slightly longer than a consumer's default auto-commit interval.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5_500);

/// How long a consumer group's rebalance must stall to be reported. Members learn of a new target with their next
/// heartbeat, and `group.consumer.max.heartbeat.interval.ms` is 15 s by default.
pub(crate) const REBALANCE_STALL: Duration = Duration::from_secs(20);

/// How often groups with a stalled rebalance are described again.
const REBALANCE_POLL: Duration = Duration::from_secs(1);

/// The timeout for HTTP ports. It is short because these ports are often unreachable from other machines.
const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

/// The names of all checks, as used in findings.
pub const CHECKS: [&str; 23] = [
    "reach",
    "advertised",
    "quorum",
    "nodes",
    "partitions",
    "versions",
    "disks",
    REMOTE_CHECK,
    "loss",
    "retention",
    "groups",
    "balance",
    links::CHECK,
    schemas::CHECK,
    tables::CHECK,
    configs::CHECK,
    acls::CHECK,
    identity::CHECK,
    "limits",
    "clocks",
    "data",
    "exposed",
    "build",
];

/// The checks that need the HTTP ports of Chronik nodes.
const HTTP_CHECKS: [&str; 5] = ["limits", "clocks", "data", "exposed", "build"];

/// The checks that need a second sample.
const SAMPLED_CHECKS: [&str; 3] = ["disks", "retention", "groups"];

/// A check that returns `None` if it does not apply.
type OptionalCheck<'a> = &'a dyn Fn(Deadline) -> Option<Vec<Finding>>;

/// The result of a `doctor` run.
#[derive(Clone, Debug, Serialize)]
pub struct DoctorReport {
    /// Whether no finding is an error.
    pub is_well: bool,
    /// The findings, most severe first.
    pub findings: Vec<Finding>,
    /// The checks without findings.
    pub passed: Vec<&'static str>,
    /// The reasons why some checks could not cover every node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
    /// Whether each check that is possible on this cluster has covered every node.
    #[serde(skip)]
    pub is_complete: bool,
    /// The data format and the nodes' builds, if they are known.
    #[serde(flatten)]
    pub versions: Option<Versions>,
}

/// The cluster's state a few seconds after the first snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecondSample {
    pub(crate) ends: Offsets,
    pub(crate) newest: Offsets,
    pub(crate) groups: GroupList,
    pub(crate) disks: BTreeMap<i32, Result<NodeDisks, String>>,
    /// Recent events of Chronik nodes. Empty for Kafka.
    pub(crate) events: Vec<Event>,
    /// The consumer and streams groups whose rebalance has stalled for [`REBALANCE_STALL`], as last described.
    pub(crate) stalled: Vec<Group>,
    /// The time between the two samples.
    pub(crate) elapsed_ms: u64,
    /// The start time of the first sample.
    pub(crate) began: TimestampMs,
}

impl SecondSample {
    fn take(
        client: &Client,
        snapshot: &Snapshot,
        began: TimestampMs,
        now: TimestampMs,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        // Topics may have been deleted since the first sample.
        let layout = Layout::fetch_all(client, deadline)?;
        let ids = || layout.ids();
        let ends = offsets_at(client, &layout, ids(), OffsetSpec::End, deadline)?;
        // The largest timestamp matters only for partitions that were written to between the samples.
        let is_written = |id: &TopicPartition| {
            let end = |ends: &Offsets| ends.get(id).map(|found| found.offset);
            end(&snapshot.ends) < end(&ends)
        };
        let written: Vec<TopicPartition> = ids().filter(is_written).collect();
        // Brokers before Kafka 3.0 do not support this query.
        let newest = offsets_at(client, &layout, written, OffsetSpec::Newest, deadline).unwrap_or_default();
        let (groups, disks) = (fetch_groups(client, deadline), disks(client, &layout, None, deadline));
        Ok(Self {
            ends,
            newest,
            groups,
            disks,
            events: Vec::new(),
            stalled: Vec::new(),
            elapsed_ms: now.0.abs_diff(began.0),
            began,
        })
    }

    /// Returns a group's committed offsets by partition.
    pub(crate) fn commits(&self, group: &str) -> Option<&BTreeMap<TopicPartition, i64>> {
        self.groups.get(group)?.commits.as_ref()
    }
}

/// Runs the checks named in `only`, or all if it is empty. `now` is a function because the run takes several seconds.
pub fn doctor(
    client: &Client,
    bootstrap: &Bootstrap,
    only: &[String],
    now: impl Fn() -> TimestampMs,
    limit: Duration,
) -> Result<DoctorReport, AdminError> {
    let is_wanted = |check: &str| only.is_empty() || only.iter().any(|wanted| wanted == check);
    let began = now();
    let mut snapshot = Snapshot::take(client, Deadline::after(limit))?;
    if is_wanted(REMOTE_CHECK) {
        snapshot.set_remote(RemoteStatus::fetch(
            client,
            snapshot.operations,
            None,
            None,
            Deadline::after(limit),
        ));
    }
    if is_wanted("data") || is_wanted("disks") {
        snapshot.scrape_losses(client, Deadline::after(limit));
    }
    // The other checks run during the pause.
    let pause = Deadline::after(SAMPLE_INTERVAL);
    let stall = Deadline::after(REBALANCE_STALL);
    let ports = Deadline::after(limit.min(HTTP_TIMEOUT));
    let http_checks: Vec<&str> = HTTP_CHECKS.into_iter().filter(|check| is_wanted(check)).collect();
    let mut http_gap = None;
    let (mut findings, events) = thread::scope(|scope| {
        let protocol_checks =
            scope.spawn(|| run_protocol_checks(client, bootstrap, &snapshot, Deadline::after(limit)));
        let clusters = is_wanted("reach")
            .then(|| scope.spawn(|| check_cluster_ids(bootstrap, &snapshot.layout, Deadline::after(limit))));
        let event_fetch = scope.spawn(|| is_wanted("groups").then(|| events(client, ports).ok()).flatten());
        let mut findings = Vec::new();
        if !http_checks.is_empty() {
            (findings, http_gap) = run_http_checks(client, &now, ports);
        }
        findings.splice(..0, clusters.into_iter().flat_map(join_thread).chain(join_thread(protocol_checks)));
        (findings, join_thread(event_fetch).unwrap_or_default().events)
    });
    client_limits::name_sources(&mut findings, client, &snapshot.groups, Deadline::after(limit));
    // These checks are mentioned only if they apply to the cluster and the user, or are named.
    let is_named = !only.is_empty();
    let settings = LazyCell::new(|| BrokerSettings::fetch(client, Deadline::after(limit)));
    let optional: [(&str, OptionalCheck<'_>); 6] = [
        (links::CHECK, &|deadline| links::check(client, snapshot.operations, is_named, deadline)),
        (schemas::CHECK, &|deadline| schemas::check(client, is_named, deadline)),
        (tables::CHECK, &|deadline| tables::check(client, snapshot.operations, is_named, deadline)),
        (configs::CHECK, &|deadline| {
            configs::check(client, snapshot.operations, &settings, is_named, deadline)
        }),
        (acls::CHECK, &|deadline| acls::check(client, &snapshot, is_named, deadline)),
        (identity::CHECK, &|deadline| {
            identity::check(client, snapshot.operations, &settings, is_named, deadline)
        }),
    ];
    let mut inapplicable: Vec<&str> = Vec::new();
    for (name, run) in optional.into_iter().filter(|(name, _)| is_wanted(name)) {
        match run(Deadline::after(limit)) {
            Some(found) => findings.extend(found),
            None => inapplicable.push(name),
        }
    }
    let is_wanted = |check: &str| is_wanted(check) && inapplicable.iter().all(|name| *name != check);
    if SAMPLED_CHECKS.iter().any(|check| is_wanted(check)) {
        Deadline::after(Duration::MAX).pause(pause.remaining().unwrap_or_default());
        let second = SecondSample::take(client, &snapshot, began, now(), Deadline::after(limit))?;
        let groups = if is_wanted("groups") { second.groups.groups.as_slice() } else { &[] };
        let stalled = watch_rebalances(client, &snapshot.groups, groups, stall, limit);
        findings.extend(run_sample_checks(&snapshot, &SecondSample { events, stalled, ..second }));
    }
    findings.retain(|finding| is_wanted(finding.check) || (is_wanted("groups") && finding.fails("groups")));
    prioritize(&snapshot, &mut findings);
    let (remote_gap, is_remote_checked) = match &snapshot.remote {
        Some(remote) => (remote.missing.first().map(String::as_str), remote.missing.is_empty()),
        // Unless the check is named, clusters without remote storage do not mention it.
        None if only.is_empty() || !is_wanted(REMOTE_CHECK) => (None, false),
        None if snapshot.operations.may_describe_events() => (None, true),
        None => (Some("it requires DESCRIBE and DESCRIBE_CONFIGS on the cluster"), false),
    };
    let mut gaps = snapshot_gaps(&snapshot);
    gaps.retain(|(check, _)| is_wanted(check));
    let passed = CHECKS
        .into_iter()
        .filter(|check| is_wanted(check) && findings.iter().all(|found| !found.fails(check)))
        .filter(|check| http_gap.is_none() || !HTTP_CHECKS.contains(check))
        .filter(|check| gaps.iter().all(|(incomplete, _)| incomplete != check))
        .filter(|check| is_remote_checked || *check != REMOTE_CHECK)
        .collect();
    let is_complete =
        http_gap.as_ref().is_none_or(|gap| gap.is_inherent) && remote_gap.is_none() && gaps.is_empty();
    let mut skipped =
        Vec::from_iter(http_gap.map(|gap| format!("{}: {}", http_checks.join(", "), gap.reason)));
    skipped.extend(remote_gap.map(|reason| format!("{REMOTE_CHECK}: {reason}")));
    skipped.extend(gaps.iter().map(|(check, reason)| format!("{check}: {reason}")));
    Ok(DoctorReport {
        is_well: findings.iter().all(|finding| finding.level != Level::Error),
        passed,
        findings,
        skipped,
        is_complete,
        versions: snapshot.versions.clone().filter(|_| is_wanted("versions")),
    })
}

/// Returns the checks for which the snapshot lacks data, with the reason. They have not passed.
fn snapshot_gaps(snapshot: &Snapshot) -> Vec<(&'static str, String)> {
    let cluster =
        (!snapshot.operations.may_describe()).then(|| "it requires DESCRIBE on the cluster".to_owned());
    let groups = snapshot.groups.missing.first().cloned().or_else(|| {
        let group =
            snapshot.groups.groups.iter().find(|it| it.state != "Dead" && snapshot.lag_of(it).is_none())?;
        Some(format!("the lag of {} is unknown", group.id))
    });
    let mut topics = snapshot.layout.topics.iter().filter(|(_, topic)| !topic.is_internal);
    let settings = topics.find(|(name, _)| !snapshot.settings.contains_key(*name)).map(|(name, _)| {
        format!("the configs of {name} are unknown; they require DESCRIBE_CONFIGS on the topic")
    });
    let assessment = &snapshot.assessment;
    let down = snapshot.layout.nodes.iter().find(|node| assessment.may_be_down(node.id));
    let gaps = [
        ("advertised", down.map(|node| format!("node {} seems to be down", node.id))),
        ("balance", assessment.is_quorum_lost.then(|| "it requires the metadata quorum".to_owned())),
        ("quorum", cluster.clone()),
        ("data", cluster.clone()),
        ("disks", cluster),
        ("loss", settings.clone()),
        ("retention", settings.or_else(|| groups.clone())),
        ("groups", groups),
    ];
    gaps.into_iter().filter_map(|(check, reason)| Some((check, reason?))).collect()
}

/// Returns the groups whose rebalance stalls from the first sample until `end`. Returns as soon as there are
/// none.
fn watch_rebalances(
    client: &Client,
    first: &GroupList,
    second: &[Group],
    end: Deadline,
    limit: Duration,
) -> Vec<Group> {
    let is_stalled =
        |later: &Group| first.get(&later.id).is_some_and(|first| is_rebalance_stalled(first, later));
    let mut stalled: Vec<Group> = second.iter().filter(|group| is_stalled(group)).cloned().collect();
    while !stalled.is_empty() && end.pause(REBALANCE_POLL) {
        add_members(client, &mut stalled, Deadline::after(limit));
        stalled.retain(is_stalled);
    }
    stalled
}

pub(crate) fn join_thread<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
