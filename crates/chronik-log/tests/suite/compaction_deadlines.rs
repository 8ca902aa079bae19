//! The times at which compaction must and must not run.

use crate::common::compaction::*;
use crate::common::*;
use chronik_disk::Crash;
use chronik_log::{AppendOrigin, CleanupPolicy, Log, LogConfig};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{LeaderEpoch, TimestampMs};

const SHIFTS_MS: [i64; 3] = [-86_400_000, 0, 86_400_000];

fn config() -> LogConfig {
    LogConfig {
        cleanup_policy: CleanupPolicy::COMPACT,
        max_compaction_lag_ms: Some(1_000),
        delete_retention_ms: 10_000,
        min_cleanable_dirty_ratio: 1.0,
        message_timestamp_after_max_ms: None,
        ..LogConfig::default()
    }
}

fn put(log: &Log, at_ms: u64, timestamp: i64, key: &str, value: Option<&str>) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(TimestampMs(timestamp), Some(key.as_bytes()), value.map(str::as_bytes), &[]).unwrap();
    log.append(now_at(at_ms), builder.finish().unwrap(), AppendOrigin::Client, LeaderEpoch(0)).unwrap();
    log.set_high_watermark(log.log_end_offset());
}

/// The offsets that remain after the cleaner has run at each time.
fn remaining<const N: usize>(node: &Node, times_ms: [u64; N]) -> [Vec<i64>; N] {
    let mut worker = worker(&node.manager, small_steps());
    times_ms.map(|ms| {
        clean(&mut worker, now_at(ms));
        all_consumed(&node.log(), 900).into_iter().map(|(offset, _)| offset).collect()
    })
}

fn with_tombstone() -> Node {
    let node = file_backed(config());
    for (key, value) in [("k", Some("v")), ("a", Some("v")), ("k", None)] {
        put(&node.log(), 0, BASE_MS, key, value);
    }
    node
}

#[test]
fn a_quiet_log_loses_its_tombstone_at_the_delete_horizon_and_is_then_left_alone() {
    let node = with_tombstone();
    let times_ms = [2_000, 11_999, 12_000, 99_000];
    assert_eq!(remaining(&node, times_ms), [vec![1, 2], vec![1, 2], vec![1], vec![1]]);
    assert_eq!(node.manager.stats().clean_count, 2);
}

#[test]
fn the_delete_horizon_is_found_again_after_a_restart() {
    let node = with_tombstone();
    assert_eq!(remaining(&node, [2_000]), [[1, 2]]);
    let node = restart(node, Crash::Process, "boot-1");
    node.log().set_high_watermark(node.log().log_end_offset());
    assert_eq!(remaining(&node, [3_000, 11_999, 12_000]), [vec![1, 2], vec![1, 2], vec![1]]);
}

#[test]
fn a_future_or_missing_timestamp_does_not_extend_the_maximum_lag() {
    for timestamp in [-1, BASE_MS + 5_000, BASE_MS + 86_400_000] {
        let node = file_backed(config());
        put(&node.log(), 5_000, timestamp, "k", Some("1"));
        put(&node.log(), 5_500, timestamp, "k", Some("2"));
        assert_eq!(remaining(&node, [6_000, 6_001]), [vec![0, 1], vec![1]], "{timestamp}");
    }
}

#[test]
fn the_minimum_lag_counts_from_the_append() {
    for shift_ms in SHIFTS_MS {
        let node = file_backed(LogConfig {
            min_compaction_lag_ms: 5_000,
            max_compaction_lag_ms: Some(5_000),
            ..config()
        });
        put(&node.log(), 0, BASE_MS + shift_ms, "k", Some("1"));
        put(&node.log(), 2_000, BASE_MS + shift_ms, "k", Some("2"));
        assert_eq!(remaining(&node, [6_999, 7_000]), [vec![0, 1], vec![1]], "{shift_ms}");
    }
}
