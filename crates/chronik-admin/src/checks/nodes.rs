//! The `nodes` check: every node must be active, ready, reachable and in good standing.

use std::collections::BTreeSet;

use chronik_types::TimestampMs;

use super::{Finding, Subject};
use crate::assessment::{NodeState, Report};
use crate::snapshot::Snapshot;
use crate::standings::DEGRADED;
use crate::text::abbreviated_list;
use crate::time::iso_time;

pub(super) const CHECK: &str = "nodes";
const REPLACEMENT_RUNBOOK: &str = "docs/replace-node.md";

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let offline: Vec<i32> = snapshot.offline_nodes().into_iter().collect();
    let mut findings = Vec::new();
    match offline.as_slice() {
        [] => {}
        [one] => {
            let finding = Finding::error(CHECK, format!("node {one} is offline"));
            let advice = format!("start it; if it is lost permanently, see {REPLACEMENT_RUNBOOK}");
            findings.push(finding.advise(advice).about(Subject::Node(*one)));
        }
        several => {
            let finding = Finding::error(CHECK, format!("nodes {} are offline", abbreviated_list(several)));
            findings.push(
                finding.advise(format!("start them; if one is lost permanently, see {REPLACEMENT_RUNBOOK}")),
            );
        }
    }
    for id in snapshot.layout.nodes.iter().map(|node| node.id) {
        findings.extend(problem(snapshot, id).map(|it| Finding::error(CHECK, it).about(Subject::Node(id))));
    }
    findings.extend(check_paths(snapshot, None, Finding::warning));
    for (id, node) in &snapshot.ranking.nodes {
        if let Some(evidence) = &node.impairment {
            let finding = if node.standing == DEGRADED { Finding::error } else { Finding::warning };
            let advice = format!("check its log, CPU, disk and network, and run 'chronik events {id}'");
            findings.push(finding(CHECK, evidence).advise(advice).about(Subject::Node(*id)));
        }
        if node.is_demoted {
            let sentence = format!("node {id} is demoted: it leads only if no better replica is in sync");
            let advice = format!("chronik node reinstate {id}");
            findings.push(Finding::note(CHECK, sentence).advise(advice).about(Subject::Node(*id)));
        }
    }
    findings
}

/// Describes why an active broker does not work, unless another check does.
fn problem(snapshot: &Snapshot, id: i32) -> Option<String> {
    let assessment = &snapshot.assessment;
    let health = assessment.health_of(id);
    if let Some(Report::Unreachable(failure)) = assessment.reports.get(&id) {
        return Some(failure.clone());
    }
    // The `disks` check has the details of a full or failed disk.
    let is_explained =
        snapshot.operations.may_describe() && assessment.state(id, false) != NodeState::NotReady;
    let reason = health.and_then(|it| it.unready_message.as_ref().or(it.unready_reason.as_ref()));
    if let Some(reason) = reason.filter(|_| !is_explained) {
        return Some(format!("node {id} is not ready: {reason}"));
    }
    let is_cut_off =
        health.is_some_and(|it| !it.has_quorum_lease) || assessment.quorum.is_active(id) == Some(false);
    if is_cut_off && !assessment.is_quorum_lost {
        return Some(format!("node {id} has no contact with the metadata quorum"));
    }
    snapshot.disks.get(&id)?.as_ref().err().cloned()
}

/// Reports the running nodes that cannot reach each other, apart from the node `ignored`.
pub(super) fn check_paths(
    snapshot: &Snapshot,
    ignored: Option<i32>,
    finding: fn(&'static str, String) -> Finding,
) -> Vec<Finding> {
    let paths =
        snapshot.assessment.broken_paths().filter(|(from, to)| ![Some(*from), Some(*to)].contains(&ignored));
    let paths: Vec<String> = paths.map(|(from, to)| format!("node {from} cannot reach node {to}")).collect();
    if paths.is_empty() {
        return Vec::new();
    }
    let advice = "check the network and the firewalls between the nodes, for their Kafka and Raft ports";
    vec![finding(CHECK, abbreviated_list(&paths)).advise(advice)]
}

/// Appends the time of the node's last metadata fetch to the finding about an offline node, if the quorum leader knows
/// it.
pub(super) fn add_last_fetch_time(snapshot: &Snapshot, findings: &mut [Finding]) {
    let Some(node) = snapshot.offline_nodes().pop_first() else { return };
    let is_about_node = |it: &&mut Finding| it.check == CHECK && it.about == Some(Subject::Node(node));
    let Some(finding) = findings.iter_mut().find(is_about_node) else { return };
    let last_contact = snapshot.assessment.quorum.last_contacts.get(&node).filter(|at| 0 < **at);
    if let Some(time) = last_contact.and_then(|at| iso_time(TimestampMs(*at))) {
        finding.sentence = format!("{} since {time}", finding.sentence);
    }
}

impl Snapshot {
    /// Returns the nodes that are registered, host replicas or have yet to start as voters, but are not active.
    pub fn offline_nodes(&self) -> BTreeSet<i32> {
        let replicas = self.layout.partitions().flat_map(|(_, partition)| partition.replicas.iter().copied());
        let mut known: BTreeSet<i32> = replicas.chain(self.assessment.fenced.keys().copied()).collect();
        known.extend(self.assessment.unstarted_voters());
        for node in &self.layout.nodes {
            known.remove(&node.id);
        }
        known
    }
}
