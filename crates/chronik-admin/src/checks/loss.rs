//! `loss`: would one lost disk lose what was acknowledged, or one stopped node stop writes?

use std::sync::Arc;

use super::{Finding, Subject};
use crate::snapshot::Snapshot;
use crate::text::some_of;

const CHECK: &str = "loss";
/// The most topics for which `doctor` prints the command that mends them, so that its output stays short.
const ADVISED_MAX: usize = 5;

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    // With one node there is nothing to choose.
    if snapshot.layout.nodes.len() < 2 {
        return Vec::new();
    }
    let topics = |is_found: fn(usize, usize) -> bool| -> Vec<&Arc<str>> {
        let topics = snapshot.layout.topics.iter().filter(|(name, topic)| {
            let min = snapshot.settings.get(*name).map(|settings| settings.min_in_sync);
            !topic.is_internal && min.is_some_and(|min| is_found(topic.replica_count(), min))
        });
        topics.map(|(name, _)| name).collect()
    };
    let first =
        |topics: &[&Arc<str>]| Subject::Topic(topics.first().map(ToString::to_string).unwrap_or_default());
    let mut findings = Vec::new();
    let single = topics(|replicas, _| replicas == 1);
    if !single.is_empty() {
        let sentence = format!("{}: there is one copy, which goes with its node", some_of(&single));
        findings.push(Finding::warning(CHECK, sentence).about(first(&single)));
    }
    let loose = topics(|replicas, min| replicas > 1 && min == 1);
    if !loose.is_empty() {
        let sentence =
            format!("{}: min.insync.replicas is 1, so acks=all may mean one copy", some_of(&loose));
        let names: Vec<&str> = loose.iter().map(|name| &***name).collect();
        let advice = format!("chronik topic alter {} min.insync.replicas=2", names.join(" "));
        let finding = Finding::warning(CHECK, sentence).about(first(&loose));
        findings.push(if names.len() <= ADVISED_MAX { finding.advise(advice) } else { finding });
    }
    let tight = topics(|replicas, min| replicas > 1 && min >= replicas);
    if !tight.is_empty() {
        let sentence = format!(
            "{}: min.insync.replicas equals the replicas, so one stopped node stops all writes",
            some_of(&tight)
        );
        findings.push(Finding::warning(CHECK, sentence).about(first(&tight)));
    }
    findings
}
