//! `nodes`: is every node in service, and does it answer?

use std::collections::BTreeSet;

use super::{Finding, Subject};
use crate::snapshot::Snapshot;
use crate::text::some_of;

const CHECK: &str = "nodes";

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let away: Vec<i32> = snapshot.away().into_iter().collect();
    let mut findings = Vec::new();
    match away.as_slice() {
        [] => {}
        [one] => {
            findings.push(Finding::error(CHECK, format!("node {one} is away")).about(Subject::Node(*one)));
        }
        several => findings.push(Finding::error(CHECK, format!("nodes {} are away", some_of(several)))),
    }
    for (id, disks) in &snapshot.disks {
        if let Err(why) = disks {
            let is_named = why.starts_with(&format!("node {id} "));
            let sentence = if is_named { why.clone() } else { format!("node {id} does not answer: {why}") };
            findings.push(Finding::error(CHECK, sentence).about(Subject::Node(*id)));
        }
    }
    findings
}

impl Snapshot {
    /// Nodes that are registered or hold replicas, and are not in service.
    pub fn away(&self) -> BTreeSet<i32> {
        let replicas = self.layout.partitions().flat_map(|(_, partition)| partition.replicas.iter().copied());
        let mut known: BTreeSet<i32> = replicas.chain(self.fenced.keys().copied()).collect();
        for node in &self.layout.nodes {
            known.remove(&node.id);
        }
        known
    }
}
