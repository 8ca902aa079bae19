//! `balance`: does one partition or one node carry what others should share?

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::TopicPartition;

use super::Finding;
use crate::disks::copy_bytes;
use crate::snapshot::Snapshot;

const CHECK: &str = "balance";
/// So many times the bytes of the others are one key, and no chance.
const TIMES_MIN: u64 = 5;
/// Smaller partitions do no harm, however they compare.
const BYTES_MIN: u64 = 100_000_000;
/// Partitions that a node leads beyond its share before it is told, in percent; and the fewest that count at all.
const LEADS_PERCENT_MAX: usize = 150;
const LEADS_MIN: usize = 10;

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings: Vec<Finding> =
        snapshot.layout.topics.keys().filter_map(|name| heavy(snapshot, name)).collect();
    let mut leads: BTreeMap<i32, usize> = snapshot.layout.nodes.iter().map(|node| (node.id, 0)).collect();
    for leader in snapshot.layout.partitions().filter_map(|(_, partition)| partition.leader) {
        *leads.entry(leader).or_default() += 1;
    }
    let share = leads.values().sum::<usize>() / leads.len().max(1);
    let busiest = leads.into_iter().max_by_key(|(_, count)| *count);
    if let Some((node, count)) =
        busiest.filter(|(_, count)| *count >= LEADS_MIN && *count * 100 > share * LEADS_PERCENT_MAX)
    {
        let sentence = format!("node {node} leads {count} partitions, where an even share is {share}");
        findings.push(Finding::warning(CHECK, sentence));
    }
    findings
}

/// A partition that has far more bytes than the others of its topic.
fn heavy(snapshot: &Snapshot, name: &Arc<str>) -> Option<Finding> {
    let topic = snapshot.layout.topics.get(name).filter(|topic| topic.partitions.len() > 2)?;
    let sizes = topic.partitions.iter().filter_map(|partition| {
        let id = TopicPartition::new(Arc::clone(name), partition.index);
        Some((copy_bytes(&snapshot.disks, &id, partition.leader)?, partition.index))
    });
    let sizes: Vec<(u64, i32)> = sizes.collect();
    let (largest, index) = *sizes.iter().max()?;
    let others = sizes.iter().map(|(bytes, _)| bytes).sum::<u64>().saturating_sub(largest);
    let mean = others / u64::try_from(sizes.len().saturating_sub(1)).ok()?.max(1);
    let times = largest / mean.max(1);
    (largest >= BYTES_MIN && times >= TIMES_MIN).then(|| {
        let sentence = format!("{name}-{index} has {times} times the bytes of the others: one key?");
        Finding::warning(CHECK, sentence).advise(format!("chronik consume {name} -p {index} -f '%k\\n'"))
    })
}
