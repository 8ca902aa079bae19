//! The `data` check: finds logs that have lost records, and data directories that are not on a durable, local file
//! system.

use super::scrape::labelled;
use super::{Finding, Subject};
use crate::set_aside::SetAsideFile;
use crate::snapshot::Snapshot;
use crate::text::abbreviated_list;

pub(super) const CHECK: &str = "data";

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

/// Reports the leaders that have lost records, and wait for a replica that has them.
pub(super) fn check_missing(snapshot: &Snapshot) -> Vec<Finding> {
    let findings = snapshot.disks.iter().filter_map(|(node, disks)| {
        let leads = |id| snapshot.layout.partition(id).is_some_and(|it| it.leader == Some(*node));
        let missing = disks.as_ref().ok()?.missing_offsets.iter().filter(|(id, _)| leads(id));
        let (ids, counts): (Vec<_>, Vec<u64>) = missing.unzip();
        let (first, count) = (ids.first()?, counts.into_iter().fold(0, u64::saturating_add));
        let sentence = format!(
            "node {node} has lost {count} offsets of {}, which it leads: reads of them wait for a replica that has them",
            abbreviated_list(&ids)
        );
        let advice = "start the nodes of the other replicas; if one is lost too, reassign the partition without it";
        Some(Finding::error(CHECK, sentence).advise(advice).about(Subject::Topic(first.topic.to_string())))
    });
    findings.collect()
}

/// Reports the records that are set aside, unless their replica may still get them back.
pub(super) fn check_set_aside(snapshot: &Snapshot) -> Vec<Finding> {
    let files: Vec<&SetAsideFile> = snapshot.set_aside.iter().filter(|file| !file.is_pending).collect();
    let Some(first) = files.first() else { return Vec::new() };
    let sentence = format!(
        "records that may have been committed are set aside, and consumers cannot read them: {}",
        SetAsideFile::summarize(&files)
    );
    let advice = format!(
        "save them with 'chronik set-aside print {}', and before you discard them, see \
         docs/recovery.md#recover-set-aside-records",
        first.topic
    );
    vec![Finding::error(CHECK, sentence).advise(advice).about(Subject::Topic(first.topic.clone()))]
}

/// Reports the directories with records that no replica uses. Their lost records are also set aside.
pub(super) fn check_stray(snapshot: &Snapshot) -> Vec<Finding> {
    let findings =
        snapshot.stray_directories.chunk_by(|one, other| one.node == other.node).filter_map(|dirs| {
            let (node, paths) = (dirs.first()?.node, dirs.iter().map(|it| &it.path).collect::<Vec<_>>());
            let sentence = format!(
                "node {node} has records that belong to none of its replicas: {}",
                abbreviated_list(&paths)
            );
            let advice = "delete these directories on the node, unless you need their records";
            Some(Finding::warning(CHECK, sentence).advise(advice).about(Subject::Node(node)))
        });
    findings.collect()
}
