//! The `data` check: the data directory must be on a durable, local file system.

use super::scrape::labelled;
use super::{Finding, Subject};

const CHECK: &str = "data";

pub(super) fn check(scrapes: &[(i32, &str)]) -> Vec<Finding> {
    let findings = scrapes.iter().filter_map(|(node, text)| {
        let (file_system, _) = labelled(text, "chronik_data_dir_info").next()?;
        let location = match file_system {
            "overlay" | "aufs" | "fuse.fuse-overlayfs" => {
                "in the container's writable layer and is lost when the container is removed"
            }
            "tmpfs" | "ramfs" => "in memory and is lost on reboot",
            "nfs" | "nfs4" | "cifs" | "smb3" => {
                "on a network file system, so locks and fsync may be unreliable"
            }
            _ => return None,
        };
        let finding = Finding::warning(
            CHECK,
            format!("the data directory of node {node} is {location} ({file_system})"),
        );
        Some(finding.advise("put CHRONIK_DATA_DIR on a volume or a local disk").about(Subject::Node(*node)))
    });
    findings.collect()
}
