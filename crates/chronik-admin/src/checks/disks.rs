//! The `disks` check: finds failed log directories, and disks that are full or filling up.

use std::collections::BTreeMap;

use super::{Finding, Subject};
use crate::doctor::SecondSample;
use crate::snapshot::{Retention, Snapshot};

const CHECK: &str = "disks";
/// A disk with a smaller percentage of free space gets a warning.
const FREE_PERCENT_MIN: u64 = 10;
const HOUR_S: u64 = 3_600;
/// How far ahead log growth is projected.
const HOURS_MAX: u64 = 24;

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (id, disks) in &snapshot.disks {
        let Ok(disks) = disks else { continue };
        for failed in &disks.failed {
            let sentence = format!("node {id} has a failed log directory: {failed}");
            findings.push(Finding::error(CHECK, sentence).about(Subject::Node(*id)));
        }
        if disks.free_bytes == Some(0) {
            let sentence =
                format!("the disk of node {id} is full: the node rejects writes until space is freed");
            let finding = Finding::error(CHECK, sentence).advise("chronik topic list --sort size");
            findings.push(finding.about(Subject::Node(*id)));
        } else if let Some(percent) = disks.free_percent()
            && percent < FREE_PERCENT_MIN
        {
            let sentence = format!("the disk of node {id} has only {percent} % free space");
            let finding = Finding::warning(CHECK, sentence).advise("chronik topic list --sort size");
            findings.push(finding.about(Subject::Node(*id)));
        }
    }
    findings
}

/// Reports disks that the logs will fill within a day. Only log growth counts, up to the local retention limits.
/// Other programs' files and replicas that are catching up are ignored, because their growth is temporary.
pub(super) fn check_growth(snapshot: &Snapshot, second: &SecondSample) -> Vec<Finding> {
    let findings = second.disks.iter().filter_map(|(node, later)| {
        let (first, later) = (snapshot.disks.get(node)?.as_ref().ok()?, later.as_ref().ok()?);
        let growing = later.partitions.iter().filter_map(|(id, size)| {
            let settings = snapshot.settings.get(&id.topic).filter(|settings| !settings.is_compacted)?;
            snapshot.layout.partition(id).filter(|partition| partition.in_sync.contains(node))?;
            let grown = size.checked_sub(first.partitions.get(id).copied().unwrap_or(0))?;
            let rate = grown.saturating_mul(1_000).checked_div(second.elapsed_ms)?;
            let total = Retention { ms: settings.retention_ms, bytes: settings.retention_bytes };
            let retention = settings.local_retention.unwrap_or(total);
            let by_age = retention.ms.map(|ms| rate.saturating_mul(ms.unsigned_abs() / 1_000));
            let size_max = by_age.into_iter().chain(retention.bytes).min().unwrap_or(u64::MAX);
            Some((&*id.topic, rate, size_max.saturating_sub(*size)))
        });
        let growing: Vec<(&str, u64, u64)> = growing.collect();
        let free = later.free_bytes?;
        (1..=HOURS_MAX).find_map(|hours| {
            let mut topics: BTreeMap<&str, u128> = BTreeMap::new();
            for (topic, rate, headroom) in &growing {
                *topics.entry(topic).or_default() +=
                    u128::from(rate.saturating_mul(hours * HOUR_S).min(*headroom));
            }
            let (topic, _) = topics.iter().max_by_key(|(_, bytes)| **bytes)?;
            (topics.values().sum::<u128>() > u128::from(free)).then(|| {
                let sentence = format!(
                    "the disk of node {node} will be full within {hours} h at the current rate; {topic} is \
                     growing fastest"
                );
                Finding::warning(CHECK, sentence)
                    .advise("chronik topic list --sort size")
                    .about(Subject::Node(*node))
            })
        })
    });
    findings.collect()
}

impl crate::disks::NodeDisks {
    /// Returns the percentage of disk space that is free.
    pub fn free_percent(&self) -> Option<u64> {
        let total = self.total_bytes.filter(|total| *total > 0)?;
        Some(self.free_bytes?.saturating_mul(100) / total)
    }
}
