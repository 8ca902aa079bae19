//! The `data` check: finds logs that have lost records, and data directories that are not on a durable, local file
//! system.

use std::time::Duration;

use chronik_client::{Client, Deadline};

use super::disks::check_recreated;
use super::scrape::{labelled, metric};
use super::{Finding, Subject};
use crate::http_port::get_from_others;
use crate::set_aside::SetAsideFile;
use crate::snapshot::Snapshot;
use crate::text::abbreviated_list;

const CHECK: &str = "data";
/// How long `status` waits for HTTP ports, which a firewall may block.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(2);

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

impl Snapshot {
    /// Reads the permanent losses from the metrics of the nodes that serve them promptly. `doctor` reports the others.
    pub fn find_losses(&mut self, client: &Client, deadline: Deadline) {
        if !self.operations.may_describe_events() {
            return;
        }
        let responses = get_from_others(client, None, "/metrics", deadline.at_most(SCRAPE_TIMEOUT));
        let scrapes =
            responses.iter().filter_map(|(node, it)| Some((*node, it.as_ref().ok()?.body.as_str())));
        let scrapes: Vec<(i32, &str)> = scrapes.collect();
        self.losses = [check_lost(&scrapes), check_recreated(&scrapes), check_unissued(&scrapes)].concat();
    }
}

/// Reports the records that a node has lost since its start, and that no other replica had.
pub(super) fn check_lost(scrapes: &[(i32, &str)]) -> Vec<Finding> {
    let findings = scrapes.iter().filter_map(|(node, text)| {
        let lost = labelled(text, "chronik_log_lost_offsets").filter_map(|(labels, count)| {
            let (topic, partition) = labels.split_once("\",partition=\"")?;
            Some((format!("{topic}-{partition}"), count.trim().parse::<u64>().ok()?))
        });
        let (names, counts): (Vec<String>, Vec<u64>) = lost.unzip();
        let count = counts.into_iter().reduce(u64::saturating_add)?;
        let sentence = format!(
            "node {node} has lost {count} offsets of {}, and no other replica had them: consumers miss their records",
            abbreviated_list(&names)
        );
        let advice =
            "find the offsets in the node's log, and produce them again; a restart clears this error";
        Some(Finding::error(CHECK, sentence).advise_restart(*node, advice))
    });
    findings.collect()
}

/// Reports the nodes whose clients remember data that the cluster lacks.
pub(super) fn check_unissued(scrapes: &[(i32, &str)]) -> Vec<Finding> {
    let findings = scrapes.iter().filter_map(|(node, text)| {
        metric(text, "chronik_unissued_id_seen").filter(|value| 0.0 < *value)?;
        let sentence = format!(
            "a client of node {node} uses an id that this cluster has never issued: the cluster may have started without \
             its volume, or on an older copy of its data"
        );
        let advice = "check the data directory, and find the client in the node's log; a restart clears this warning";
        Some(Finding::warning(CHECK, sentence).advise_restart(*node, advice))
    });
    findings.collect()
}
