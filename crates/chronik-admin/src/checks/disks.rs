//! The `disks` check: finds failed and removed log directories, lost logs, and disks that are full or filling up.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::TopicPartition;

use super::{Finding, Subject};
use crate::disks::{LogDirUsage, NodeDisks};
use crate::doctor::SecondSample;
use crate::snapshot::{Retention, Snapshot};

pub(super) const CHECK: &str = "disks";
/// A disk with a smaller percentage of free space gets a warning.
const FREE_PERCENT_MIN: u64 = 10;
const HOUR_S: u64 = 3_600;
/// How far ahead log growth is projected.
const HOURS_MAX: u64 = 24;

/// A node's only disk, or that of one of its log directories. Free space on another does not help it.
struct Disk<'a> {
    name: String,
    free_bytes: Option<u64>,
    total_bytes: Option<u64>,
    /// `None` for all of the node's partitions.
    partitions: Option<&'a BTreeSet<TopicPartition>>,
}

impl<'a> Disk<'a> {
    fn all(node: i32, disks: &'a NodeDisks) -> Vec<Self> {
        if disks.dirs.len() < 2 {
            let (free_bytes, total_bytes) = (disks.free_bytes, disks.total_bytes);
            return vec![Self {
                name: format!("the disk of node {node}"),
                free_bytes,
                total_bytes,
                partitions: None,
            }];
        }
        let of_dir = |dir: &'a LogDirUsage| Self {
            name: format!("the disk of {} on node {node}", dir.path),
            free_bytes: dir.disk_free_bytes,
            total_bytes: dir.disk_bytes,
            partitions: Some(&dir.partitions),
        };
        disks.dirs.iter().map(of_dir).collect()
    }
}

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (id, disks) in &snapshot.disks {
        let Ok(disks) = disks else { continue };
        for failed in &disks.failed {
            let sentence = format!("node {id} has a failed log directory: {failed}");
            let sentence = if 1 < disks.dirs.len() {
                format!(
                    "{sentence}; its replicas are offline until the disk is repaired or replaced, and the node is restarted"
                )
            } else {
                sentence
            };
            findings.push(Finding::error(CHECK, sentence).about(Subject::Node(*id)));
        }
        for (path, remedy) in disks.dirs.iter().filter_map(|dir| Some((&dir.path, dir.remedy()?))) {
            let sentence =
                format!("node {id} has offline replicas in {path}, which was removed from log.dirs");
            findings.push(Finding::error(CHECK, sentence).advise_restart(*id, &remedy));
        }
        for disk in Disk::all(*id, disks) {
            let Disk { name, free_bytes, total_bytes, .. } = &disk;
            let percent = free_bytes
                .zip(*total_bytes)
                .and_then(|(free, total)| free.saturating_mul(100).checked_div(total));
            let finding = if *free_bytes == Some(0) {
                let effect =
                    if disk.partitions.is_some() { "its replicas reject" } else { "the node rejects" };
                Finding::error(CHECK, format!("{name} is full: {effect} writes until space is freed"))
            } else if let Some(percent) = percent.filter(|percent| *percent < FREE_PERCENT_MIN) {
                Finding::warning(CHECK, format!("{name} has only {percent} % free space"))
            } else {
                continue;
            };
            findings.push(finding.advise("chronik topic list --sort size").about(Subject::Node(*id)));
        }
    }
    findings
}

/// Reports disks that the logs will fill within a day. Only log growth counts, up to the local retention limits.
/// Other programs' files and replicas that are catching up are ignored, because their growth is temporary.
pub(super) fn check_growth(snapshot: &Snapshot, second: &SecondSample) -> Vec<Finding> {
    let nodes = second.disks.iter().filter_map(|(node, later)| Some((node, later.as_ref().ok()?)));
    let disks = nodes
        .flat_map(|(node, later)| Disk::all(*node, later).into_iter().map(move |disk| (node, later, disk)));
    let findings = disks.filter_map(|(node, later, disk)| {
        let first = snapshot.disks.get(node)?.as_ref().ok()?;
        let held =
            later.partitions.iter().filter(|(id, _)| disk.partitions.is_none_or(|held| held.contains(id)));
        let growing = held.filter_map(|(id, size)| {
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
        let (name, free) = (&disk.name, disk.free_bytes?);
        (1..=HOURS_MAX).find_map(|hours| {
            let mut topics: BTreeMap<&str, u128> = BTreeMap::new();
            for (topic, rate, headroom) in &growing {
                *topics.entry(topic).or_default() +=
                    u128::from(rate.saturating_mul(hours * HOUR_S).min(*headroom));
            }
            let (topic, _) = topics.iter().max_by_key(|(_, bytes)| **bytes)?;
            (topics.values().sum::<u128>() > u128::from(free)).then(|| {
                let sentence = format!(
                    "{name} will be full within {hours} h at the current rate; {topic} is \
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
