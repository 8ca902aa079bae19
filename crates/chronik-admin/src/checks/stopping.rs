//! Decides whether a node is safe to stop. Only fresh evidence counts: a node that cannot prove that it works is treated as
//! a failed one.

use super::{Finding, Level, Subject, nodes, partitions, quorum};
use crate::assessment::NodeState;
use crate::snapshot::Snapshot;
use crate::text::abbreviated_list;

/// Returns the errors that stopping `node` would cause, or why they are unknown.
pub fn check_without(snapshot: &Snapshot, node: i32) -> Vec<Finding> {
    let mut findings = if snapshot.assessment.is_quorum_lost {
        quorum::check(snapshot)
    } else {
        let then = without(snapshot, node);
        [
            quorum::check(&then),
            partitions::check_online(&then),
            partitions::check_writable(&then),
            check_in_sync_nodes(&then),
            nodes::check_paths(snapshot, Some(node), Finding::error),
            check_known_minimum(snapshot, node).into_iter().collect(),
        ]
        .concat()
    };
    findings.retain(|finding| finding.level == Level::Error);
    findings
}

/// Simulates stopping a node. Its leaderships pass to another in-sync replica, if there is one.
fn without(snapshot: &Snapshot, node: i32) -> Snapshot {
    let (now, mut layout) = (&snapshot.assessment, snapshot.layout.clone());
    let mut assessment = now.clone();
    for (id, is_active) in &mut assessment.quorum.voters {
        // A fenced voter may be starting, or about to exit.
        let is_doubtful =
            now.fenced.contains_key(id) || (now.reports.contains_key(id) && !now.is_proven(*id));
        *is_active &= *id != node && !is_doubtful;
    }
    layout.nodes.retain(|other| other.id != node);
    for partition in layout.topics.values_mut().flat_map(|topic| &mut topic.partitions) {
        partition.in_sync.retain(|other| *other != node);
        if partition.leader == Some(node) {
            partition.leader = partition.replicas.iter().copied().find(|it| partition.in_sync.contains(it));
        }
    }
    Snapshot { layout, assessment, settings: snapshot.settings.clone(), ..Snapshot::default() }
}

/// Reports the nodes on which partitions would depend, although they may have failed. An ISR loses a failed node only
/// after a timeout.
fn check_in_sync_nodes(then: &Snapshot) -> Vec<Finding> {
    let is_needed =
        |id: &i32| then.layout.partitions().any(|(_, it)| it.leader.is_some() && it.in_sync.contains(id));
    let doubtful = then.assessment.reports.keys().chain(then.assessment.fenced.keys()).copied();
    let findings = doubtful.filter(|id| !then.assessment.is_proven(*id)).filter(is_needed).map(|id| {
        let state = then.assessment.state(id, false);
        let state = if matches!(state, NodeState::Ready | NodeState::Unknown) {
            "has no proven contact with the metadata quorum".to_owned()
        } else {
            format!("is {}", state.label())
        };
        Finding::error(nodes::CHECK, format!("partitions depend on node {id}, which {state}"))
            .about(Subject::Node(id))
    });
    findings.collect()
}

/// Reports the node's topics whose `min.insync.replicas` is unknown. Without `DESCRIBE`, the verdict says what is missing.
fn check_known_minimum(snapshot: &Snapshot, node: i32) -> Option<Finding> {
    let unknown = snapshot.layout.topics.iter().filter(|(name, topic)| {
        !snapshot.settings.contains_key(*name) && topic.partitions.iter().any(|it| it.in_sync.contains(&node))
    });
    let names: Vec<_> = unknown.map(|(name, _)| name).collect();
    (snapshot.operations.may_describe() && !names.is_empty()).then(|| {
        let sentence = format!(
            "it is unknown whether enough replicas of {} stay in sync: reading min.insync.replicas requires \
             DESCRIBE_CONFIGS on the topic",
            abbreviated_list(&names)
        );
        Finding::error(partitions::CHECK, sentence)
    })
}
