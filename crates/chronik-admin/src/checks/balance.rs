//! The `balance` check: finds oversized partitions, and nodes with too many leaders or replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::TopicPartition;

use super::Finding;
use crate::disks::replica_bytes;
use crate::snapshot::Snapshot;

const CHECK: &str = "balance";
/// A partition this many times larger than the others suggests a hot key.
const TIMES_MIN: u64 = 5;
/// Partitions below this size are never reported.
const BYTES_MIN: u64 = 100_000_000;
/// A node is reported if it has more than this percentage of an even share, and at least `COUNT_MIN` leaders or
/// replicas.
const SHARE_PERCENT_MAX: usize = 150;
const COUNT_MIN: usize = 10;

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings: Vec<Finding> =
        snapshot.layout.topics.keys().filter_map(|name| oversized_partition(snapshot, name)).collect();
    let partitions = || snapshot.layout.partitions().map(|(_, partition)| partition);
    if let Some((node, count, share)) = busiest(snapshot, partitions().filter_map(|it| it.leader)) {
        let sentence = format!("node {node} leads {count} partitions; an even share is {share}");
        findings.push(Finding::warning(CHECK, sentence).advise(format!("chronik node describe {node}")));
    }
    if let Some((node, count, share)) =
        busiest(snapshot, partitions().flat_map(|it| it.replicas.iter().copied()))
    {
        let sentence = format!("node {node} hosts {count} replicas; an even share is {share}");
        findings.push(Finding::warning(CHECK, sentence).advise(format!("chronik node describe {node}")));
    }
    findings
}

/// Returns the most frequent node, its count and the even share, if the count is far above that share.
fn busiest(snapshot: &Snapshot, node_ids: impl Iterator<Item = i32>) -> Option<(i32, usize, usize)> {
    let mut counts: BTreeMap<i32, usize> = snapshot.layout.nodes.iter().map(|node| (node.id, 0)).collect();
    for node in node_ids {
        *counts.entry(node).or_default() += 1;
    }
    let share = counts.values().sum::<usize>() / counts.len().max(1);
    let (node, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    (count >= COUNT_MIN && count * 100 > share * SHARE_PERCENT_MAX).then_some((node, count, share))
}

/// Reports a partition that is far larger than the others of its topic.
fn oversized_partition(snapshot: &Snapshot, name: &Arc<str>) -> Option<Finding> {
    let topic = snapshot.layout.topics.get(name).filter(|topic| topic.partitions.len() > 2)?;
    let sizes = topic.partitions.iter().filter_map(|partition| {
        let id = TopicPartition::new(Arc::clone(name), partition.index);
        Some((replica_bytes(&snapshot.disks, &id, partition.leader)?, partition.index))
    });
    let sizes: Vec<(u64, i32)> = sizes.collect();
    let (largest, index) = *sizes.iter().max()?;
    let others = sizes.iter().map(|(bytes, _)| bytes).sum::<u64>().saturating_sub(largest);
    let mean = others / u64::try_from(sizes.len().saturating_sub(1)).ok()?.max(1);
    let times = largest / mean.max(1);
    (largest >= BYTES_MIN && times >= TIMES_MIN).then(|| {
        let sentence =
            format!("{name}-{index} is {times} times the size of the other partitions; check for a hot key");
        Finding::warning(CHECK, sentence).advise(format!("chronik consume {name} -p {index} -f '%k\\n'"))
    })
}
