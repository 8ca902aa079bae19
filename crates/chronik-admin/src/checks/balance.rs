//! The `balance` check: finds oversized partitions, nodes with too many leaders, replicas or busy topics, and
//! preferred racks that cannot lead.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::TopicPartition;

use super::{Finding, Subject};
use crate::disks::replica_bytes;
use crate::layout::Partition;
use crate::snapshot::Snapshot;
use crate::text::{abbreviated_list, counted, shell_quote};

const CHECK: &str = "balance";
/// A partition this many times larger than the others suggests a hot key.
const TIMES_MIN: u64 = 5;
/// Partitions below this size are never reported.
const BYTES_MIN: u64 = 100_000_000;
/// A node is reported if it has more than this percentage of an even share, and at least `COUNT_MIN` leaders or
/// replicas.
const SHARE_PERCENT_MAX: usize = 150;
const COUNT_MIN: usize = 10;
/// A topic is reported if a node leads one and a half times its share of the partitions, and at least this many more.
const TOPIC_EXCESS_MIN: usize = 3;
/// A node that leads less data than this is never reported.
const LED_BYTES_MIN: u64 = 2_000_000;
/// The units into which one leadership is divided. It is divisible by all replication factors up to 8.
const SHARE_UNITS: usize = 840;

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings: Vec<Finding> =
        snapshot.layout.topics.keys().filter_map(|name| oversized_partition(snapshot, name)).collect();
    let partitions = || snapshot.layout.partitions().map(|(_, partition)| partition);
    // Standings and `leader.racks` concentrate leaderships on purpose.
    let is_unexplained = |(node, ..): &(i32, usize, usize)| {
        !snapshot.ranking.has_preferences()
            || leader_shares(snapshot, snapshot.layout.partitions())
                .get(node)
                .is_some_and(|(count, share)| count * 100 > share * SHARE_PERCENT_MAX)
    };
    if let Some((node, count, share)) =
        busiest(snapshot, partitions().filter_map(|it| it.leader)).filter(is_unexplained)
    {
        let sentence = format!("node {node} leads {count} partitions; an even share is {share}");
        findings.push(Finding::warning(CHECK, sentence).advise(format!("chronik node describe {node}")));
    }
    if let Some((node, count, share)) =
        busiest(snapshot, partitions().flat_map(|it| it.replicas.iter().copied()))
    {
        let sentence = format!("node {node} hosts {count} replicas; an even share is {share}");
        findings.push(Finding::warning(CHECK, sentence).advise(format!("chronik node describe {node}")));
    }
    findings.extend(snapshot.layout.topics.keys().filter_map(|name| uneven_leaders(snapshot, name)));
    // The other findings would explain it.
    findings.extend(findings.is_empty().then(|| uneven_data(snapshot)).flatten());
    findings.extend(unusable_racks(snapshot));
    findings
}

/// Returns how many of the partitions each node leads, and its share, rounded up. The in-sync replicas with the best
/// standing and rack share a leadership equally. A partition whose leader is not among them does not count.
fn leader_shares<'a>(
    snapshot: &Snapshot,
    partitions: impl Iterator<Item = (&'a Arc<str>, &'a Partition)>,
) -> BTreeMap<i32, (usize, usize)> {
    let mut nodes = BTreeMap::<i32, (usize, usize)>::new();
    for (topic, partition) in partitions {
        let rank = |node: &i32| snapshot.ranking.rank(topic, *node);
        let best = partition.in_sync.iter().map(rank).min();
        let sharing = || partition.in_sync.iter().filter(|node| Some(rank(node)) == best);
        if !sharing().any(|node| partition.leader == Some(*node)) {
            continue;
        }
        for node in sharing() {
            let (count, units) = nodes.entry(*node).or_default();
            *count += usize::from(partition.leader == Some(*node));
            *units += SHARE_UNITS / sharing().count();
        }
    }
    nodes.into_iter().map(|(node, (count, units))| (node, (count, units.div_ceil(SHARE_UNITS)))).collect()
}

/// Reports a topic whose leaders are much less even than its replicas.
fn uneven_leaders(snapshot: &Snapshot, name: &Arc<str>) -> Option<Finding> {
    let partitions = &snapshot.layout.topics.get(name).filter(|topic| !topic.is_internal)?.partitions;
    let shares = leader_shares(snapshot, partitions.iter().map(|partition| (name, partition)));
    let uneven =
        shares.into_iter().filter(|(_, (count, share))| share + TOPIC_EXCESS_MIN.max(share / 2) <= *count);
    let (node, (count, share)) = uneven.max_by_key(|(_, (count, _))| *count)?;
    let sentence = format!(
        "node {node} leads {count} of the {} partitions of {name}; an even share is {share}",
        partitions.len()
    );
    let advice = if partitions.iter().any(|it| snapshot.ranking.preferred_successor(name, it).is_some()) {
        format!("chronik leader elect {}", shell_quote(name))
    } else {
        format!(
            "to rebalance them: chronik config set cluster.nodes.joining={node}; on Kafka, use kafka-reassign-partitions.sh"
        )
    };
    Some(Finding::warning(CHECK, sentence).advise(advice).about(Subject::Topic(name.to_string())))
}

/// Reports a node that leads far more than its share of the data, because it has the busy ones among many small topics.
fn uneven_data(snapshot: &Snapshot) -> Option<Finding> {
    if snapshot.ranking.has_preferences() {
        return None;
    }
    let mut by_leader = BTreeMap::<i32, Vec<(u64, TopicPartition)>>::new();
    for (name, topic) in snapshot.layout.topics.iter().filter(|(_, topic)| !topic.is_internal) {
        for partition in &topic.partitions {
            // After a failover, the skew is temporary.
            let leader = partition.leader.filter(|leader| partition.replicas.first() == Some(leader))?;
            let id = TopicPartition::new(Arc::clone(name), partition.index);
            // A partition without records may have no log.
            let bytes = snapshot.disks.get(&leader)?.as_ref().ok()?.partitions.get(&id).copied().unwrap_or(0);
            by_leader.entry(leader).or_default().push((bytes, id));
        }
    }
    let sum = |led: &[(u64, TopicPartition)]| led.iter().map(|(bytes, _)| bytes).sum::<u64>();
    let total: u64 = by_leader.values().map(|led| sum(led)).sum();
    let share = total / snapshot.layout.nodes.len().max(1) as u64;
    let (node, mut led) = by_leader.into_iter().max_by_key(|(_, led)| sum(led))?;
    led.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let (bytes, largest) = (sum(&led), led.first()?.0);
    // Moving a single large partition would only move the skew.
    let is_uneven = share * SHARE_PERCENT_MAX as u64 / 100 < bytes && share < bytes - largest;
    (is_uneven && LED_BYTES_MIN <= bytes).then(|| {
        let names: Vec<_> =
            led.into_iter().filter(|(bytes, _)| largest / 10 <= *bytes).map(|(_, id)| id).collect();
        let sentence = format!(
            "node {node} leads {} % of all data, mostly in {}",
            bytes * 100 / total,
            abbreviated_list(&names)
        );
        Finding::warning(CHECK, sentence).advise(
            "give some of them another first replica with kafka-reassign-partitions.sh, or add partitions",
        )
    })
}

/// Reports the racks in `leader.racks` that have no node, or no replica of a partition.
fn unusable_racks(snapshot: &Snapshot) -> Vec<Finding> {
    let ranking = &snapshot.ranking;
    let mut lacking = BTreeMap::<&str, Vec<TopicPartition>>::new();
    for (topic, partition) in snapshot.layout.partitions().filter(|_| !ranking.nodes.is_empty()) {
        for rack in ranking.racks.get(topic).into_iter().flatten() {
            if partition.replicas.iter().all(|node| ranking.rack(*node) != Some(rack)) {
                lacking
                    .entry(rack)
                    .or_default()
                    .push(TopicPartition::new(Arc::clone(topic), partition.index));
            }
        }
    }
    let findings = lacking.into_iter().filter_map(|(rack, ids)| {
        let topic = ids.first()?.topic.to_string();
        let finding = if ranking.nodes.keys().any(|node| ranking.rack(*node) == Some(rack)) {
            let (count, names) = (counted(ids.len(), "partition"), abbreviated_list(&ids));
            let sentence =
                format!("leader.racks prefers rack {rack}, which has no replica of {count}: {names}");
            Finding::note(CHECK, sentence)
                .advise("raise the replication factor, or reassign a replica to that rack")
        } else {
            let sentence =
                format!("leader.racks of {topic} prefers rack {rack}, but no node is in that rack");
            Finding::warning(CHECK, sentence)
                .advise("correct leader.racks, or CHRONIK_RACK (broker.rack) of the nodes")
        };
        Some(finding.about(Subject::Topic(topic)))
    });
    findings.collect()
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
        Finding::warning(CHECK, sentence)
            .advise(format!("chronik consume {} -p {index} -f '%k\\n'", shell_quote(name)))
    })
}
