//! `retention`: are records deleted before the consumers have read them, or the disks full before the records are deleted?

use std::sync::Arc;

use chronik_types::{TimestampMs, TopicPartition};

use super::Finding;
use crate::disks::copy_bytes;
use crate::offsets::Offsets;
use crate::snapshot::Snapshot;
use crate::text::counted;

const CHECK: &str = "retention";

/// Topics that are written to with timestamps older than their retention: what arrives goes at the next look of the cleaner.
/// `later` are the ends of partitions some seconds after those of the snapshot, and `newest` the youngest records. Ages count up to
/// `began`, before the snapshot: a record that has outlived a short retention between the looks did not arrive old.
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
        // The youngest counts: a partition may hold a few old ones among others.
        if let Some(age_ms) = ages.min().filter(|age_ms| *age_ms > retention_ms) {
            let sentence = format!(
                "{name}: records arrive {} old and go at once, since retention.ms is {}",
                span(age_ms),
                span(retention_ms)
            );
            let advice = format!("chronik topic alter {name} message.timestamp.type=LogAppendTime");
            findings.push(Finding::error(CHECK, sentence).advise(advice));
        }
    }
    findings
}

/// Topics whose `retention.bytes`, which holds for each partition, is more than their nodes have room for.
pub(super) fn check_room(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, topic) in &snapshot.layout.topics {
        let Some(limit) = snapshot.settings.get(name).and_then(|settings| settings.retention_bytes) else {
            continue;
        };
        for (node, disks) in &snapshot.disks {
            let Some(free) = disks.as_ref().ok().and_then(|disks| disks.free_bytes) else { continue };
            let held = topic.partitions.iter().filter(|partition| partition.replicas.contains(node));
            let growth = held.map(|partition| {
                let id = TopicPartition::new(Arc::clone(name), partition.index);
                limit.saturating_sub(copy_bytes(&snapshot.disks, &id, Some(*node)).unwrap_or(0))
            });
            let growth: u64 = growth.fold(0, u64::saturating_add);
            if growth > free {
                let sentence = format!(
                    "{name}: retention.bytes holds per partition, and lets it grow by {} GB on node {node}, where {} GB are free",
                    growth / 1_000_000_000,
                    free / 1_000_000_000
                );
                findings.push(Finding::warning(CHECK, sentence).advise("lower retention.bytes"));
                break;
            }
        }
    }
    findings
}

/// A time span in its largest unit, rounded: `12 days`.
fn span(ms: i64) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute"), (1_000, "second")];
    let (unit_ms, unit) = units.into_iter().find(|(unit_ms, _)| ms >= *unit_ms).unwrap_or((1, "millisecond"));
    counted(ms.saturating_add(unit_ms / 2) / unit_ms, unit)
}
