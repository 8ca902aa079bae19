//! `data`: does the data directory lie on a file system that keeps it?

use super::scrape::labelled;
use super::{Finding, Subject};

const CHECK: &str = "data";

pub(super) fn check(scrapes: &[(i32, &str)]) -> Vec<Finding> {
    let findings = scrapes.iter().filter_map(|(node, text)| {
        let (file_system, _) = labelled(text, "chronik_data_dir_info").next()?;
        let place = match file_system {
            "overlay" | "aufs" | "fuse.fuse-overlayfs" => {
                "in the container's own layer and goes with the container"
            }
            "tmpfs" | "ramfs" => "in memory and goes when the machine restarts",
            "nfs" | "nfs4" | "cifs" | "smb3" => {
                "on a network file system, where locks and syncs may not hold"
            }
            _ => return None,
        };
        let finding =
            Finding::warning(CHECK, format!("the data of node {node} lies {place} ({file_system})"));
        Some(finding.advise("put CHRONIK_DATA_DIR on a volume or a local disk").about(Subject::Node(*node)))
    });
    findings.collect()
}
