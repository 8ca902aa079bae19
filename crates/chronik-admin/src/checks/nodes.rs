//! The `nodes` check: every node must be active, reachable and in good standing.

use std::collections::BTreeSet;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::DescribeQuorumRequest;
use chronik_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use chronik_types::TimestampMs;

use super::{Finding, Subject};
use crate::snapshot::Snapshot;
use crate::standings::DEGRADED;
use crate::text::abbreviated_list;
use crate::time::iso_time;

const CHECK: &str = "nodes";

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let offline: Vec<i32> = snapshot.offline_nodes().into_iter().collect();
    let mut findings = Vec::new();
    match offline.as_slice() {
        [] => {}
        [one] => {
            findings.push(Finding::error(CHECK, format!("node {one} is offline")).about(Subject::Node(*one)));
        }
        several => {
            findings.push(Finding::error(CHECK, format!("nodes {} are offline", abbreviated_list(several))));
        }
    }
    for (id, disks) in &snapshot.disks {
        if let Err(failure) = disks {
            findings.push(Finding::error(CHECK, failure.clone()).about(Subject::Node(*id)));
        }
    }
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

/// Appends the time of the node's last metadata fetch to the finding about an offline node, if the quorum leader knows
/// it.
pub(super) fn add_last_fetch_time(
    client: &Client,
    snapshot: &Snapshot,
    findings: &mut [Finding],
    deadline: Deadline,
) {
    let Some(node) = snapshot.offline_nodes().pop_first() else { return };
    let is_about_node = |it: &&mut Finding| it.check == CHECK && it.about == Some(Subject::Node(node));
    let Some(finding) = findings.iter_mut().find(is_about_node) else { return };
    let partitions = vec![PartitionData { partition_index: 0 }];
    let topics = vec![TopicData { topic_name: "__cluster_metadata".to_owned(), partitions }];
    let Ok(response) = client.any(&DescribeQuorumRequest { topics }, deadline) else { return };
    let logs = response.topics.iter().flat_map(|topic| &topic.partitions);
    let mut replicas = logs.flat_map(|log| log.current_voters.iter().chain(&log.observers));
    let replica = replicas.find(|replica| replica.replica_id == node && replica.last_fetch_timestamp > 0);
    if let Some(time) = replica.and_then(|replica| iso_time(TimestampMs(replica.last_fetch_timestamp))) {
        finding.sentence = format!("{} since {time}", finding.sentence);
    }
}

impl Snapshot {
    /// Returns the nodes that are registered or host replicas but are not active.
    pub fn offline_nodes(&self) -> BTreeSet<i32> {
        let replicas = self.layout.partitions().flat_map(|(_, partition)| partition.replicas.iter().copied());
        let mut known: BTreeSet<i32> = replicas.chain(self.fenced.keys().copied()).collect();
        for node in &self.layout.nodes {
            known.remove(&node.id);
        }
        known
    }
}
