//! Tests of the `remote` check, and of the summary of the nodes' reports.

use serde_json::json;

use super::{cluster, disk, sentences};
use crate::overview::Overview;
use crate::remote_status::{BucketState, BucketStatus, NodeUploads, RemoteError, RemoteReport, RemoteStatus};
use crate::snapshot::{Retention, Snapshot};

fn healthy(node: i32) -> RemoteReport {
    RemoteReport {
        bucket: BucketStatus {
            location: Some("s3://backup".to_owned()),
            state: BucketState::Claimed,
            has_checkpoint: true,
            checkpoint_age_ms: 10_000,
            checkpoint_interval_ms: 30_000,
            ..BucketStatus::default()
        },
        node: NodeUploads { node, is_writable: true, ..NodeUploads::default() },
        ..RemoteReport::default()
    }
}

fn error(node: i32, age_ms: u64) -> RemoteError {
    RemoteError { node, age_ms, message: Some("Cannot upload orders-0: denied".to_owned()) }
}

fn with_reports(reports: Vec<RemoteReport>) -> Snapshot {
    let mut snapshot = cluster(&[1, 2, 3], &[]);
    snapshot.set_remote(Some(RemoteStatus::new(reports, Vec::new())));
    snapshot
}

/// The findings after a change to the report of node 1.
fn findings(change: impl FnOnce(&mut RemoteReport)) -> Vec<String> {
    let mut report = healthy(1);
    change(&mut report);
    sentences(&with_reports(vec![report]))
}

#[test]
fn lag_of_a_quiet_partition_and_an_old_error_are_no_findings() {
    let found = findings(|it| {
        (it.node.upload_lag_bytes, it.node.upload_lag_ms, it.node.upload_overdue_ms) = (500, 600_000, 900);
        it.node.last_error = Some(error(1, 20_000));
    });
    assert_eq!(found, [""; 0]);
}

#[test]
fn failing_and_slow_uploads_are_told_apart() {
    let run = |overdue_ms, last_error| {
        findings(|it| (it.node.upload_overdue_ms, it.node.last_error) = (overdue_ms, last_error))
    };
    assert_eq!(
        run(120_000, Some(error(1, 40_000))),
        ["uploads of node 1 are failing, and 2 minutes overdue: Cannot upload orders-0: denied"]
    );
    assert_eq!(run(120_000, Some(error(1, 130_000))), ["uploads of node 1 are 2 minutes overdue"]);
    assert_eq!(
        run(0, Some(RemoteError { message: None, ..error(1, 1_000) })),
        ["remote storage is failing on node 1: see its log"]
    );
}

#[test]
fn checkpoint_is_too_old_after_four_intervals_and_a_minute() {
    let run = |age_ms, interval_ms| {
        findings(|it| (it.bucket.checkpoint_age_ms, it.bucket.checkpoint_interval_ms) = (age_ms, interval_ms))
    };
    assert_eq!([run(120_000, 30_000), run(60_000, 200)], [[""; 0]; 2]);
    assert_eq!(
        run(180_000, 30_000),
        ["the newest checkpoint is 3 minutes old: later records cannot be restored or evicted"]
    );
}

#[test]
fn node_that_cannot_write_is_reported_once_with_its_cause() {
    let run = |state, without: &[i32], other: &[i32]| {
        findings(|it| {
            (it.node.is_writable, it.node.upload_overdue_ms, it.bucket.state) = (false, 900_000, state);
            (it.bucket.nodes_without_url, it.bucket.nodes_with_other_url) =
                (without.to_vec(), other.to_vec());
        })
    };
    assert_eq!(
        run(BucketState::Upgrading, &[1, 2, 3], &[]),
        ["nothing is uploaded until the data format supports remote storage"]
    );
    assert_eq!(
        run(BucketState::Unclaimed, &[2, 3], &[]),
        ["nodes 2, 3 have no remote storage URL: nothing is uploaded"]
    );
    assert_eq!(
        run(BucketState::Unclaimed, &[], &[]),
        ["the cluster has not claimed the bucket: nothing is uploaded"]
    );
    assert_eq!(
        run(BucketState::Claimed, &[], &[1]),
        ["node 1 has a different remote storage URL: the partitions led there are not uploaded"]
    );
    assert_eq!(
        run(BucketState::Claimed, &[], &[]),
        ["node 1 uploads nothing, because it has not verified that this cluster owns the bucket"]
    );
    assert_eq!(
        run(BucketState::RolledBack, &[], &[]),
        ["uploads are suspended: after a forced quorum recovery, the bucket may be newer than the metadata"]
    );
}

#[test]
fn only_partitions_that_wait_for_the_bucket_make_the_cluster_unhealthy() {
    let mut report = healthy(1);
    (report.node.upload_overdue_ms, report.node.last_error) = (900_000, Some(error(1, 0)));
    assert!(Overview::new(&with_reports(vec![report.clone()])).is_well);
    report.node.adopting_count = 2;
    let overview = Overview::new(&with_reports(vec![report]));
    assert!(!overview.is_well);
    assert_eq!(
        overview.findings[0].sentence,
        "node 1 cannot lead 2 partitions until it has read from the bucket"
    );
}

#[test]
fn late_uploads_fill_the_disks_of_all_replicas_of_tiered_partitions() {
    let run = |is_tiered: bool, overdue_ms| {
        let mut snapshot = cluster(&[1, 2, 3], &["orders 1 2,1/2,1 2,3/2,3"]);
        snapshot.disks.extend(disk(3_600, &[]));
        snapshot.settings.get_mut("orders").unwrap().local_retention =
            is_tiered.then_some(Retention { ms: Some(1), bytes: None });
        // Each partition grows by 0.5 MB per second.
        let mut leader = healthy(2);
        (leader.node.upload_lag_bytes, leader.node.upload_lag_ms) = (100_000_000, 100_000);
        leader.node.upload_overdue_ms = overdue_ms;
        snapshot.set_remote(Some(RemoteStatus::new(vec![leader], Vec::new())));
        sentences(&snapshot).into_iter().find(|sentence| sentence.starts_with("the disk"))
    };
    assert_eq!(
        run(true, 100_000).unwrap(),
        "the disk of node 1 will be full in about 2 hours unless uploads catch up"
    );
    assert_eq!([run(true, 0), run(false, 100_000)], [None, None]);
}

#[test]
fn summary_has_the_total_lag_and_the_newest_checkpoint_and_error() {
    let mut reports = vec![healthy(2), healthy(1)];
    for (report, factor) in reports.iter_mut().zip(1..) {
        (report.node.upload_lag_bytes, report.node.upload_lag_ms) = (100 * factor, 1_000 * factor);
        report.node.last_error = Some(error(report.node.node, 60_000 * factor));
        report.bucket.checkpoint_age_ms = 5_000 * factor;
    }
    let remote = &json!(Overview::new(&with_reports(reports)))["remote_storage"];
    let fields = ["upload_lag_bytes", "upload_lag_ms", "checkpoint_age_ms"].map(|name| &remote[name]);
    assert_eq!(json!(fields), json!([300, 2_000, 5_000]));
    assert_eq!(remote["last_error"], json!(error(2, 60_000)));
}

#[test]
fn overview_without_remote_storage_has_no_such_field() {
    assert_eq!(json!(Overview::new(&cluster(&[1, 2, 3], &[]))).get("remote_storage"), None);
}

#[test]
fn report_without_details_has_neither_location_nor_error_text() {
    let mut report = healthy(1);
    report.node.last_error = Some(error(1, 7));
    let text = json!(report.without_details()).to_string();
    assert!(text.contains(r#""age_ms":7"#) && !text.contains("s3:") && !text.contains("orders"), "{text}");
}

#[test]
fn report_of_a_later_version_is_accepted() {
    let later = json!({ "bucket": { "state": "new" }, "node": { "node": 4, "new": 1 } });
    let report: RemoteReport = serde_json::from_value(later).unwrap();
    assert_eq!((report.bucket.state, report.node.node), (BucketState::Unknown, 4));
}
