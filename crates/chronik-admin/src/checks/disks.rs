//! `disks`: does every log directory work, and is there room?

use super::{Finding, Subject};
use crate::snapshot::Snapshot;

const CHECK: &str = "disks";
/// Below this share of free space, in percent, a disk is worth a look.
const FREE_PERCENT_MIN: u64 = 10;

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (id, disks) in &snapshot.disks {
        let Ok(disks) = disks else { continue };
        for failed in &disks.failed {
            let sentence = format!("node {id} has given up a log directory: {failed}");
            findings.push(Finding::error(CHECK, sentence).about(Subject::Node(*id)));
        }
        if let Some(percent) = disks.free_percent()
            && percent < FREE_PERCENT_MIN
        {
            let sentence = format!("the disk of node {id} has {percent} % left");
            let finding = Finding::warning(CHECK, sentence).advise("chronik topic list --sort size");
            findings.push(finding.about(Subject::Node(*id)));
        }
    }
    findings
}

impl crate::disks::NodeDisks {
    /// The share of the disk that is free, in percent.
    pub fn free_percent(&self) -> Option<u64> {
        let total = self.total_bytes.filter(|total| *total > 0)?;
        Some(self.free_bytes?.saturating_mul(100) / total)
    }
}
