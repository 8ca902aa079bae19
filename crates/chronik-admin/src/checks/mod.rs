//! The health checks behind `status` and `doctor`. Each check detects one kind of problem and suggests a remedy.

mod access_settings;
pub(crate) mod acls;
mod advertised;
mod audit;
mod balance;
mod build;
pub(crate) mod client_limits;
mod clusters;
pub(crate) mod configs;
mod data;
mod dead_letters;
mod disks;
mod exposed;
mod groups;
mod host;
pub(crate) mod identity;
mod lag;
pub(crate) mod links;
mod loss;
mod lost_data;
mod nodes;
mod partitions;
mod quorum;
mod racks;
mod reach;
mod remote;
mod retention;
pub(crate) mod schemas;
mod scrape;
mod stopping;
mod streams;
pub(crate) mod tables;
mod versions;

use std::collections::BTreeMap;

use chronik_client::{Bootstrap, Client, Deadline};
use chronik_types::TimestampMs;
use serde::Serialize;

use crate::doctor::SecondSample;
use crate::http_port::{PortError, get_from_others};
use crate::snapshot::Snapshot;

pub(crate) use clusters::check as check_cluster_ids;
pub(crate) use groups::is_rebalance_stalled;
pub(crate) use quorum::remedy as quorum_remedy;
pub(crate) use remote::CHECK as REMOTE_CHECK;
pub use stopping::check_without;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Something is broken, or will break with the next failure.
    Error,
    /// Something needs attention.
    Warning,
    /// A condition that may be intended. It never affects the exit code.
    Note,
}

/// A problem that a check has detected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The name of the check, as accepted by `doctor`.
    pub check: &'static str,
    /// The severity.
    pub level: Level,
    /// A one-sentence description of the problem.
    pub sentence: String,
    /// A command or setting that helps to investigate or fix the problem.
    pub advice: Option<String>,
    /// The affected topic, group or node. If there are several, the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub about: Option<Subject>,
}

/// The resource that a finding concerns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// A topic.
    Topic(String),
    /// A group.
    Group(String),
    /// A node.
    Node(i32),
}

impl Finding {
    pub(crate) fn error(check: &'static str, sentence: impl Into<String>) -> Self {
        Self { check, level: Level::Error, sentence: sentence.into(), advice: None, about: None }
    }

    pub(crate) fn warning(check: &'static str, sentence: impl Into<String>) -> Self {
        Self { level: Level::Warning, ..Self::error(check, sentence) }
    }

    pub(crate) fn note(check: &'static str, sentence: impl Into<String>) -> Self {
        Self { level: Level::Note, ..Self::error(check, sentence) }
    }

    pub(crate) fn advise(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }

    /// Sets advice that includes a node's restart, which may stop writes.
    pub(crate) fn advise_restart(self, node: i32, advice: &str) -> Self {
        self.advise(format!("{advice}; in a cluster, first run 'chronik status --without {node}'"))
            .about(Subject::Node(node))
    }

    pub(crate) fn about(self, subject: Subject) -> Self {
        Self { about: Some(subject), ..self }
    }

    /// Returns whether the finding fails a check. One about a group also fails `groups`.
    pub(crate) fn fails(&self, check: &str) -> bool {
        self.check == check || (check == groups::CHECK && matches!(self.about, Some(Subject::Group(_))))
    }
}

/// Runs the checks that need only a snapshot. Returns the findings, most severe first.
pub fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let checks = [
        quorum::check,
        nodes::check,
        partitions::check_online,
        data::check_missing,
        data::check_set_aside,
        data::check_stray,
        partitions::check_writable,
        partitions::check_reachable,
        partitions::check_under_replicated,
        disks::check,
        remote::check,
        loss::check,
        groups::check_offsets,
        groups::check,
        streams::check,
        versions::check_finalized,
        lost_data::check,
    ];
    let mut findings: Vec<Finding> = checks.iter().flat_map(|check| check(snapshot)).collect();
    prioritize(snapshot, &mut findings);
    findings
}

/// Sorts findings, the most severe first. A lost quorum precedes all others, and only its advice stays: changes fail until
/// it is back, and a node that is restarted meanwhile does not return.
pub(crate) fn prioritize(snapshot: &Snapshot, findings: &mut [Finding]) {
    let can_wait = |finding: &Finding| snapshot.assessment.is_quorum_lost && finding.check != quorum::CHECK;
    findings.sort_by_key(|finding| (finding.level, can_wait(finding)));
    for finding in findings.iter_mut().filter(|finding| can_wait(finding)) {
        finding.advice = None;
    }
}

/// Runs the snapshot checks and the checks that send further Kafka requests from this machine.
pub(crate) fn run_protocol_checks(
    client: &Client,
    bootstrap: &Bootstrap,
    snapshot: &Snapshot,
    deadline: Deadline,
) -> Vec<Finding> {
    let mut findings = check(snapshot);
    nodes::add_last_fetch_time(snapshot, &mut findings);
    findings.extend(loss::check_elections(client, &snapshot.layout, deadline));
    findings.extend(loss::check_internal_replicas(snapshot));
    findings.extend(dead_letters::check(client, snapshot, deadline));
    findings.extend(racks::check(snapshot));
    findings.extend(quorum::check_racks(snapshot));
    findings.extend(reach::check(bootstrap, deadline));
    findings.extend(advertised::check(client, snapshot, deadline));
    findings.extend(versions::check(client, &snapshot.layout, deadline));
    findings.extend(snapshot.versions.as_ref().and_then(versions::check_builds));
    if !snapshot.assessment.is_quorum_lost {
        findings.extend(balance::check(snapshot));
    }
    findings.extend(retention::check_disk_space(snapshot));
    findings
}

/// Runs the checks that compare two samples.
pub(crate) fn run_sample_checks(snapshot: &Snapshot, second: &SecondSample) -> Vec<Finding> {
    let mut findings = retention::check_age(snapshot, &second.ends, &second.newest, second.began);
    findings.extend(disks::check_growth(snapshot, second));
    findings.extend(groups::check_consumers(snapshot, second));
    findings.extend(lag::check(snapshot, second));
    findings.extend(groups::check_rebalances(snapshot, second));
    findings
}

/// Why the checks that read `/metrics` do not cover every node.
pub(crate) struct HttpGap {
    /// The reason for the first such node.
    pub(crate) reason: String,
    /// Whether no node has an HTTP port, as in Apache Kafka.
    pub(crate) is_inherent: bool,
}

/// Runs the checks that read `/metrics`.
pub(crate) fn run_http_checks(
    client: &Client,
    now: impl Fn() -> TimestampMs,
    deadline: Deadline,
) -> (Vec<Finding>, Option<HttpGap>) {
    let sent_at = now();
    let responses = get_from_others(client, None, "/metrics", deadline);
    let is_inherent = responses.values().all(|response| matches!(response, Err(PortError::NoPort(_))));
    let mut responses: BTreeMap<_, _> = responses
        .into_iter()
        .map(|(node, result)| (node, result.map_err(|error| error.to_string())))
        .collect();
    for (node, response) in &mut responses {
        match response.as_ref().map(|response| response.status) {
            Ok(200) | Err(_) => {}
            Ok(401) => *response = Err(format!("node {node} requires a token: set CHRONIK_METRICS_TOKEN")),
            Ok(status) => *response = Err(format!("node {node} returned HTTP status {status} for /metrics")),
        }
    }
    let mut findings = host::check(&responses, sent_at, now());
    let scrapes =
        responses.iter().filter_map(|(node, response)| Some((*node, response.as_ref().ok()?.body.as_str())));
    let scrapes: Vec<(i32, &str)> = scrapes.collect();
    for check in [audit::check, build::check, client_limits::check, data::check, exposed::check] {
        findings.extend(check(&scrapes));
    }
    (findings, responses.into_values().find_map(Result::err).map(|reason| HttpGap { reason, is_inherent }))
}

#[cfg(test)]
mod tests;
