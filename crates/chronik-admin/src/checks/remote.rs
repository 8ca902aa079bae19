//! The `remote` check: finds reasons why records do not reach the bucket, or cannot be read from it.

use std::collections::BTreeMap;

use super::{Finding, Subject};
use crate::remote_status::{BucketState, BucketStatus, NodeUploads, RemoteError, RemoteSummary};
use crate::snapshot::Snapshot;
use crate::text::{abbreviated_list, counted, format_span};

pub(crate) const CHECK: &str = "remote";
/// A failure counts as current for this long. Failed work is repeated at least every 10 s.
const ERROR_AGE_MS_MAX: u64 = 15_000;
/// A checkpoint is too old after this many intervals, and at least [`CHECKPOINT_AGE_MS_MIN`].
const CHECKPOINT_INTERVALS_MAX: u64 = 4;
const CHECKPOINT_AGE_MS_MIN: u64 = 60_000;

const CHECK_ACCESS: &str = "check the bucket's availability, and the nodes' credentials and permissions";

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let Some(remote) = &snapshot.remote else { return Vec::new() };
    let Some(summary) = &remote.summary else { return Vec::new() };
    let bucket = &summary.bucket;
    let mut findings = check_holds(&remote.nodes);
    if findings.is_empty() {
        findings.extend(check_claim(summary));
    }
    findings.extend(check_urls(bucket));
    for node in &remote.nodes {
        let found =
            check_damage(node).into_iter().chain(check_adoption(node)).chain(check_uploads(bucket, node));
        findings.extend(found.map(|finding| finding.about(Subject::Node(node.node))));
    }
    if let Some(full) = summary.disk_full {
        let sentence = format!(
            "the disk of node {} will be full in about {} unless uploads catch up",
            full.node,
            format_span(full.in_ms)
        );
        let advice = "records are evicted only after their upload; add disk space, or lower retention.ms";
        findings.push(Finding::warning(CHECK, sentence).advise(advice).about(Subject::Node(full.node)));
    }
    findings
}

/// An error for each doubt that only an operator can end. The other checks cover an unavailable bucket.
fn check_holds(nodes: &[NodeUploads]) -> Vec<Finding> {
    let mut by_message = BTreeMap::<&str, Vec<i32>>::new();
    for node in nodes {
        if let Some(hold) = node.hold.as_ref().filter(|hold| hold.needs_operator) {
            by_message.entry(&hold.message).or_default().push(node.node);
        }
    }
    let finding = |(message, ids): (&str, Vec<i32>)| {
        let (cause, remedy) = message.split_once("; ").unwrap_or((message, CHECK_ACCESS));
        let (noun, names) = (if ids.len() == 1 { "node" } else { "nodes" }, abbreviated_list(&ids));
        Finding::error(
            CHECK,
            format!("eviction and the bucket's cleanup have stopped on {noun} {names}: {cause}"),
        )
        .advise(remedy)
    };
    by_message.into_iter().map(finding).collect()
}

fn check_damage(node: &NodeUploads) -> Option<Finding> {
    let details = node.first_damage.as_deref().and_then(|message| message.split_once("; "));
    let (cause, remedy) =
        details.unwrap_or(("see its log", "put the objects back, or give their records up"));
    let partitions = counted(node.damaged_count, "partition");
    let sentence = format!("the bucket has lost records of {partitions} led by node {}: {cause}", node.node);
    (0 < node.damaged_count).then(|| Finding::error(CHECK, sentence).advise(remedy))
}

fn check_urls(bucket: &BucketStatus) -> Vec<Finding> {
    let url = bucket.location.as_deref().unwrap_or("the URL of the other nodes");
    let effect = match bucket.state {
        BucketState::Upgrading => return Vec::new(),
        BucketState::Unclaimed => "nothing is uploaded",
        BucketState::RolledBack | BucketState::Claimed | BucketState::Unknown => {
            "the partitions led there are not uploaded"
        }
    };
    let problems = [(&bucket.nodes_without_url, "no"), (&bucket.nodes_with_other_url, "a different")];
    let findings = problems.into_iter().filter_map(|(nodes, which)| {
        let (first, names) = (*nodes.first()?, abbreviated_list(nodes));
        let subject =
            if nodes.len() == 1 { format!("node {names} has") } else { format!("nodes {names} have") };
        let finding = Finding::warning(CHECK, format!("{subject} {which} remote storage URL: {effect}"));
        let advice = format!("set CHRONIK_REMOTE_STORAGE_URL to {url}, and restart");
        Some(finding.advise(advice).about(Subject::Node(first)))
    });
    findings.collect()
}

fn check_claim(summary: &RemoteSummary) -> Option<Finding> {
    let bucket = &summary.bucket;
    let have_same_url = bucket.nodes_without_url.is_empty() && bucket.nodes_with_other_url.is_empty();
    let age_ms_max = bucket.checkpoint_interval_ms.saturating_mul(CHECKPOINT_INTERVALS_MAX);
    let (sentence, advice) = match bucket.state {
        BucketState::Upgrading => (
            "nothing is uploaded until the data format supports remote storage".to_owned(),
            "upgrade all nodes and run 'chronik upgrade finalize'",
        ),
        BucketState::Unclaimed if have_same_url => {
            ("the cluster has not claimed the bucket: nothing is uploaded".to_owned(), CHECK_ACCESS)
        }
        BucketState::RolledBack => (
            "uploads are suspended: after a forced quorum recovery, the bucket may be newer than the metadata"
                .to_owned(),
            "read the controller's log; it needs the bucket's newest checkpoint to resume",
        ),
        BucketState::Claimed if age_ms_max.max(CHECKPOINT_AGE_MS_MIN) < bucket.checkpoint_age_ms => {
            let span = format_span(bucket.checkpoint_age_ms);
            let sentence = if bucket.has_checkpoint {
                format!("the newest checkpoint is {span} old: later records cannot be restored or evicted")
            } else {
                "the bucket has no checkpoint: nothing can be restored or evicted".to_owned()
            };
            (sentence, "the controller writes checkpoints; read its log, and check its access to the bucket")
        }
        BucketState::Unclaimed | BucketState::Claimed | BucketState::Unknown => return None,
    };
    Some(Finding::warning(CHECK, sentence).advise(advice))
}

fn check_adoption(node: &NodeUploads) -> Option<Finding> {
    let sentence = format!(
        "node {} cannot lead {} until it has read from the bucket",
        node.node,
        counted(node.adopting_count, "partition")
    );
    let advice = if current_error(node).is_some() { CHECK_ACCESS } else { "chronik status --wait 10m" };
    (0 < node.adopting_count).then(|| Finding::error(CHECK, sentence).advise(advice))
}

fn check_uploads(bucket: &BucketStatus, node: &NodeUploads) -> Option<Finding> {
    let (id, overdue) = (node.node, format_span(node.upload_overdue_ms));
    let has_url = !bucket.nodes_without_url.contains(&id) && !bucket.nodes_with_other_url.contains(&id);
    let failure = node.last_error.as_ref().filter(|_| node.is_failing()).or_else(|| current_error(node));
    let cause = failure.map(|error| format!(": {}", error.message.as_deref().unwrap_or("see its log")));
    let is_explained = node.hold.as_ref().is_some_and(|hold| hold.needs_operator);
    let (problem, advice) = if !node.is_writable
        && bucket.state == BucketState::Claimed
        && has_url
        && !is_explained
    {
        (
            format!(
                "node {id} uploads nothing, because it has not verified that this cluster owns the bucket"
            ),
            "all nodes need access to the same bucket, a file:// directory must be shared, and no other cluster may be \
             restored from it",
        )
    } else if node.is_writable && node.is_failing() {
        (format!("uploads of node {id} are failing, and {overdue} overdue"), CHECK_ACCESS)
    } else if cause.is_some() {
        (format!("remote storage is failing on node {id}"), CHECK_ACCESS)
    } else if node.is_writable && node.is_late() {
        (
            format!("uploads of node {id} are {overdue} overdue"),
            "check the bandwidth to the bucket, and remote.log.manager.copy.max.bytes.per.second",
        )
    } else {
        return None;
    };
    Some(Finding::warning(CHECK, problem + &cause.unwrap_or_default()).advise(advice))
}

fn current_error(node: &NodeUploads) -> Option<&RemoteError> {
    node.last_error.as_ref().filter(|error| error.age_ms <= ERROR_AGE_MS_MAX)
}
