//! Part of the `loss` check: finds partitions whose replicas span fewer racks than they could.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_types::TopicPartition;

use super::loss::CHECK;
use super::{Finding, Subject};
use crate::snapshot::Snapshot;
use crate::text::{abbreviated_list, counted};

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let nodes = &snapshot.layout.nodes;
    let racks: BTreeMap<i32, &str> =
        nodes.iter().filter_map(|node| Some((node.id, node.rack.as_deref()?))).collect();
    let Some(any_node) = racks.keys().next() else { return Vec::new() };
    let without_rack: Vec<i32> =
        nodes.iter().map(|node| node.id).filter(|id| !racks.contains_key(id)).collect();
    if let Some(first) = without_rack.first() {
        let sentence = format!(
            "replicas are not spread over racks, because no rack is set on node {}",
            abbreviated_list(&without_rack)
        );
        let advice = "set CHRONIK_RACK (broker.rack) on every node";
        return vec![Finding::warning(CHECK, sentence).advise(advice).about(Subject::Node(*first))];
    }
    let rack_count = distinct_count(racks.values().copied());
    let (mut confined, mut uneven) = (Vec::new(), Vec::new());
    for (topic, partition) in snapshot.layout.partitions() {
        // The rack of an offline node is unknown.
        let used: Option<Vec<&str>> = partition.replicas.iter().map(|id| racks.get(id).copied()).collect();
        let Some(used) = used else { continue };
        let used_count = distinct_count(used.into_iter());
        if used_count < partition.replicas.len().min(rack_count) {
            let list = if used_count == 1 { &mut confined } else { &mut uneven };
            list.push(TopicPartition::new(Arc::clone(topic), partition.index));
        }
    }
    let advice = format!(
        "to spread them: chronik config set cluster.nodes.joining={any_node}; on Kafka, use kafka-reassign-partitions.sh"
    );
    let finding = |partitions: &[TopicPartition], state: &str| {
        let topic = partitions.first()?.topic.to_string();
        let sentence =
            format!("{} {state}: {}", counted(partitions.len(), "partition"), abbreviated_list(partitions));
        Some(Finding::warning(CHECK, sentence).advise(&advice).about(Subject::Topic(topic)))
    };
    let confined = finding(&confined, "with all replicas in one rack");
    confined.into_iter().chain(finding(&uneven, "in fewer racks than possible")).collect()
}

fn distinct_count<'a>(racks: impl Iterator<Item = &'a str>) -> usize {
    let racks: BTreeSet<&str> = racks.collect();
    racks.len()
}
