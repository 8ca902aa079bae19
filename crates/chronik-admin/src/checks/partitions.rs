//! The `partitions` check: finds partitions that are offline, below `min.insync.replicas` or under-replicated.

use std::sync::Arc;

use chronik_types::TopicPartition;

use super::{Finding, Subject};
use crate::layout::Partition;
use crate::snapshot::Snapshot;
use crate::text::{abbreviated_list, shell_quote};

pub(super) const CHECK: &str = "partitions";

/// Reports partitions without a leader.
pub(super) fn check_online(snapshot: &Snapshot) -> Vec<Finding> {
    if snapshot.assessment.is_quorum_lost {
        return report_without_quorum(snapshot).into_iter().collect();
    }
    let is_lost = |partition: &Partition| {
        let is_active = |node: &i32| snapshot.layout.has_node(*node);
        match partition.in_sync.as_slice() {
            // While a broker is offline, Kafka also empties the ISR without a loss.
            [] => partition.replicas.iter().all(is_active),
            in_sync => in_sync.iter().all(|node| is_active(node) && partition.offline.contains(node)),
        }
    };
    let lost = partitions(snapshot, |_, partition| partition.leader.is_none() && is_lost(partition));
    let offline = partitions(snapshot, |_, partition| partition.leader.is_none() && !is_lost(partition));
    let (waiting, offline): (Vec<_>, Vec<_>) = offline.into_iter().partition(|name| {
        let is_online =
            |it: &Partition, node: &i32| snapshot.layout.has_node(*node) && !it.offline.contains(node);
        snapshot.layout.partition(name).is_some_and(|it| it.in_sync.iter().any(|node| is_online(it, node)))
    });
    [report_lost(snapshot, &lost), report_offline(&offline), report_waiting(&waiting)]
        .into_iter()
        .flatten()
        .collect()
}

/// Reports the partitions that have stopped with the quorum. Old metadata cannot tell whether any has lost records.
fn report_without_quorum(snapshot: &Snapshot) -> Option<Finding> {
    let offline = partitions(snapshot, |_, partition| partition.leader.is_none());
    let sentence = match offline.as_slice() {
        [] => return None,
        [one] => format!("{one} is offline, and stays so without a quorum"),
        several => format!(
            "{} partitions are offline, and stay so without a quorum: {}",
            several.len(),
            abbreviated_list(several)
        ),
    };
    Some(Finding::error(CHECK, sentence).about(first(&offline)))
}

/// Reports partitions without a leader although an in-sync replica is online.
fn report_waiting(waiting: &[TopicPartition]) -> Option<Finding> {
    let sentence = match waiting {
        [] => return None,
        [one] => format!("{one} is offline until its election ends"),
        several => format!(
            "{} partitions are offline until their elections end: {}",
            several.len(),
            abbreviated_list(several)
        ),
    };
    let advice =
        "start all replicas: after an unclean exit, an election waits up to 30 s to compare their logs";
    Some(Finding::error(CHECK, sentence).advise(advice).about(first(waiting)))
}

/// Reports partitions whose last in-sync replica runs without its log.
fn report_lost(snapshot: &Snapshot, lost: &[TopicPartition]) -> Option<Finding> {
    let (sentence, elected) = match lost {
        [] => return None,
        [one] => {
            let replica = snapshot.layout.partition(one).and_then(|partition| partition.in_sync.first());
            let node = replica.map_or_default(|node| format!(" on node {node}"));
            let sentence = format!("{one} is offline: the log of its last in-sync replica is missing{node}");
            (sentence, format!("{} -p {}", shell_quote(&one.topic), one.partition))
        }
        several => {
            let (count, names) = (several.len(), abbreviated_list(several));
            let sentence = format!(
                "{count} partitions are offline because the log of their last in-sync replica is missing: {names}"
            );
            (sentence, "TOPIC".to_owned())
        }
    };
    // An election without the offline replicas could choose the empty one, and they would truncate to match it.
    let mut replicas =
        lost.iter().filter_map(|name| snapshot.layout.partition(name)).flat_map(|it| &it.replicas);
    let otherwise = match replicas.find(|node| !snapshot.layout.has_node(**node)) {
        Some(node) => format!("start node {node}, which may have the records, before any unclean election"),
        None => format!("give up the records that only it had: chronik leader elect {elected} --unclean"),
    };
    let advice = format!(
        "put back the same directory or disk, not an older copy, and restart the node, which loses nothing; or {otherwise}"
    );
    Some(Finding::error(CHECK, sentence).advise(advice).about(first(lost)))
}

fn report_offline(offline: &[TopicPartition]) -> Option<Finding> {
    let sentence = match offline {
        [] => return None,
        [one] => format!("{one} is offline: no in-sync replica is available"),
        several => format!(
            "{} partitions are offline because no in-sync replica is available: {}",
            several.len(),
            abbreviated_list(several)
        ),
    };
    Some(Finding::error(CHECK, sentence).about(first(offline)))
}

/// Reports partitions whose leader rejects `acks=all`.
pub(super) fn check_writable(snapshot: &Snapshot) -> Vec<Finding> {
    let needed = |topic: &Arc<str>, partition: &Partition| {
        snapshot.required_in_sync(topic, partition.replicas.len()).filter(|_| partition.leader.is_some())
    };
    let rejecting = partitions(snapshot, |topic, partition| {
        needed(topic, partition).is_some_and(|needed| partition.in_sync.len() < needed)
    });
    let sentence = match rejecting.as_slice() {
        [] => return Vec::new(),
        [one] => {
            let partition = snapshot.layout.partition(one);
            let in_sync_count = partition.map_or(0, |partition| partition.in_sync.len());
            let needed = partition.and_then(|partition| needed(&one.topic, partition)).unwrap_or(0);
            format!("{one} rejects acks=all: {in_sync_count} of {needed} required replicas in sync")
        }
        several => {
            format!(
                "{} partitions reject acks=all because fewer than min.insync.replicas are in sync: {}",
                several.len(),
                abbreviated_list(several)
            )
        }
    };
    vec![Finding::error(CHECK, sentence).about(first(&rejecting))]
}

/// Reports the partitions whose leader waits for an in-sync replica that cannot reach it.
pub(super) fn check_reachable(snapshot: &Snapshot) -> Vec<Finding> {
    let broken: Vec<_> = snapshot.assessment.broken_paths().collect();
    let stalled = partitions(snapshot, |_, partition| {
        broken.iter().any(|(from, to)| partition.leader == Some(*to) && partition.in_sync.contains(from))
    });
    if stalled.is_empty() {
        return Vec::new();
    }
    let sentence = format!(
        "{}: acks=all may stall, because an in-sync replica cannot reach the leader",
        abbreviated_list(&stalled)
    );
    vec![Finding::error(CHECK, sentence).about(first(&stalled))]
}

/// Reports under-replicated partitions.
pub(super) fn check_under_replicated(snapshot: &Snapshot) -> Vec<Finding> {
    let under_replicated =
        partitions(snapshot, |_, partition| partition.leader.is_some() && partition.is_under_replicated());
    let sentence = match under_replicated.as_slice() {
        [] => return Vec::new(),
        [one] => format!("{one} is under-replicated"),
        several => {
            format!("{} partitions are under-replicated: {}", several.len(), abbreviated_list(several))
        }
    };
    vec![Finding::error(CHECK, sentence).about(first(&under_replicated))]
}

/// Returns the first partition's topic as the subject.
fn first(partitions: &[TopicPartition]) -> Subject {
    Subject::Topic(partitions.first().map_or_default(|id| id.topic.to_string()))
}

fn partitions(snapshot: &Snapshot, is_found: impl Fn(&Arc<str>, &Partition) -> bool) -> Vec<TopicPartition> {
    let found = snapshot.layout.partitions().filter(|(topic, partition)| is_found(topic, partition));
    found.map(|(topic, partition)| TopicPartition::new(Arc::clone(topic), partition.index)).collect()
}
