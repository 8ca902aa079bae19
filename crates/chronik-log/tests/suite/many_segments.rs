//! The cost of a roll, and of a search for aborted transactions, does not grow with the number of segments.

use crate::common::compaction::control_batch;
use crate::common::*;
use chronik_disk::{Crash, Disk};
use chronik_log::{AppendOrigin, LogConfig, ReadRequest};
use chronik_protocol::records::BatchOptions;
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

/// A segment holds two small batches.
fn tiny_segments() -> Node {
    Node::new(LogConfig { segment_bytes: 170, ..LogConfig::default() })
}

fn snapshots(node: &Node) -> Vec<i64> {
    let entries = node.disk.read_dir(&partition_dir()).unwrap();
    entries.iter().filter_map(|entry| entry.name.strip_suffix(".snapshot")?.parse().ok()).collect()
}

#[test]
fn a_roll_examines_one_snapshot_however_many_segments_there_are() {
    let node = tiny_segments();
    append_values(&node.log(), 400);
    let before = node.manager.stats();
    append_values(&node.log(), 420);
    let after = node.manager.stats();
    assert_eq!(after.rolled_segment_count - before.rolled_segment_count, 10);
    assert_eq!(after.examined_file_count - before.examined_file_count, 10);
    assert_eq!(snapshots(&node), bases(&node.disk)[1..]);
}

#[test]
fn a_roll_removes_the_snapshots_within_segments_after_a_restart_and_after_a_truncation() {
    let node = tiny_segments();
    append_values(&node.log(), 9);
    node.manager.shutdown(now_at(0)).unwrap();
    assert_eq!(snapshots(&node), [2, 4, 6, 8, 9]);
    // A crash has kept the snapshot of an earlier shutdown.
    node.disk.rename(&segment(2, "snapshot"), &segment(3, "snapshot")).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    append_values(&node.log(), 13);
    assert_eq!(snapshots(&node), [4, 6, 8, 10, 12]);
    node.log().truncate_to(now_at(0), Offset(5)).unwrap();
    append_values(&node.log(), 9);
    assert_eq!(snapshots(&node), [4, 6, 8]);
}

#[test]
fn a_committed_read_examines_only_the_transaction_indexes_that_can_overlap_it() {
    let node = tiny_segments();
    let log = node.log();
    let options = |producer| BatchOptions {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(0),
        is_transactional: true,
        ..BatchOptions::default()
    };
    let put = |batch| log.append(now_at(0), batch, AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
    for producer in 0..100 {
        put(batch_with(options(producer), BASE_MS, &[b"v"]));
        put(control_batch(options(producer), BASE_MS, false));
    }
    assert_eq!(log.segment_count(), 100);
    let before = node.manager.stats().examined_file_count;
    let request = ReadRequest {
        start_offset: Offset(2),
        max_bytes: 1,
        at_least_one_batch: true,
        upper_bound_offset: log.log_end_offset(),
    };
    let aborted = log.read_committed(request).unwrap().1;
    assert_eq!(aborted.iter().map(|it| it.producer_id).collect::<Vec<_>>(), [ProducerId(1)]);
    assert_eq!(node.manager.stats().examined_file_count - before, 1);
}
