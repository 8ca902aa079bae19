//! The `retention` check: finds topics whose records expire on arrival, or whose size limit exceeds the free disk
//! space.

use std::sync::Arc;

use chronik_types::{TimestampMs, TopicPartition};

use super::Finding;
use crate::disks::replica_bytes;
use crate::offsets::Offsets;
use crate::snapshot::Snapshot;
use crate::text::{format_duration, shell_quote};

pub(super) const CHECK: &str = "retention";

/// Reports topics that receive records with timestamps older than their retention time, which the next retention check
/// deletes.
///
/// `later` holds the end offsets a few seconds after the snapshot, and `newest` the records with the largest
/// timestamps. Ages are measured at `began`, before the snapshot, so that a record that expires between the two samples
/// does not count as having arrived old.
pub(super) fn check_age(
    snapshot: &Snapshot,
    later: &Offsets,
    newest: &Offsets,
    began: TimestampMs,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, topic) in &snapshot.layout.topics {
        let Some(retention_ms) = snapshot.settings.get(name).and_then(|settings| settings.retention_ms)
        else {
            continue;
        };
        let ages = topic.partitions.iter().filter_map(|partition| {
            let id = TopicPartition::new(Arc::clone(name), partition.index);
            let is_written = snapshot.ends.get(&id)?.offset < later.get(&id)?.offset;
            let newest = newest.get(&id)?.timestamp;
            (is_written && newest.0 > 0).then(|| began.0.saturating_sub(newest.0))
        });
        // Use the newest record, because a few old timestamps among recent ones are harmless.
        if let Some(age_ms) = ages.min().filter(|age_ms| *age_ms > retention_ms) {
            let sentence = format!(
                "{name}: records are {} old on arrival and expire immediately, because retention.ms is {}",
                format_duration(age_ms),
                format_duration(retention_ms)
            );
            let advice =
                format!("chronik topic alter {} message.timestamp.type=LogAppendTime", shell_quote(name));
            findings.push(Finding::error(CHECK, sentence).advise(advice));
        }
    }
    findings
}

/// Reports topics whose `retention.bytes`, which applies per partition, exceeds a node's free disk space. For tiered
/// topics, that is `local.retention.bytes`.
pub(super) fn check_disk_space(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, topic) in &snapshot.layout.topics {
        let Some(settings) = snapshot.settings.get(name) else { continue };
        // A local time limit usually ends the growth long before the total size limit does.
        let (setting, limit) = match settings.local_retention {
            Some(local) if local.ms != settings.retention_ms && local.bytes == settings.retention_bytes => {
                continue;
            }
            Some(local) => ("local.retention.bytes", local.bytes),
            None => ("retention.bytes", settings.retention_bytes),
        };
        let Some(limit) = limit else { continue };
        for (node, disks) in &snapshot.disks {
            let Some(free) = disks.as_ref().ok().and_then(|disks| disks.free_bytes) else { continue };
            let hosted = topic.partitions.iter().filter(|partition| partition.replicas.contains(node));
            let growth = hosted.map(|partition| {
                let id = TopicPartition::new(Arc::clone(name), partition.index);
                limit.saturating_sub(replica_bytes(&snapshot.disks, &id, Some(*node)).unwrap_or(0))
            });
            let growth: u64 = growth.fold(0, u64::saturating_add);
            if growth > free {
                let sentence = format!(
                    "{name}: {setting} applies per partition, so the topic can grow by {} GB on node \
                     {node}, which has {} GB free",
                    growth / 1_000_000_000,
                    free / 1_000_000_000
                );
                findings.push(Finding::warning(CHECK, sentence).advise(format!("lower {setting}")));
                break;
            }
        }
    }
    findings
}
