//! Records that are set aside before a truncation.

use std::ops::Range;
use std::sync::Arc;

use chronik_disk::{Crash, Fault, FaultRule, Operation};
use chronik_log::{
    Absence, CleanupPolicy, Dropped, LogConfig, LogError, RemoteBounds, read_set_aside_batches,
};
use chronik_types::{LeaderEpoch, LogIndex, Offset, TopicId};

use crate::common::compaction::all_batches;
use crate::common::observed::observed;
use crate::common::*;

/// A node with 40 synced records in four segments.
fn written() -> Node {
    let node = Node::new(small_segments());
    append_values(&node.log(), 40);
    node.log().sync_up_to(Offset(40)).unwrap();
    node
}

fn truncate(node: &Node, offset: i64) -> Result<bool, LogError> {
    let log = node.log();
    let dropped =
        Dropped { from: Offset(offset), kept: Offset(offset)..Offset(40), evidence: None, may_copy: true };
    log.set_aside(now_at(0), &dropped, || log.truncate_to(now_at(0), Offset(offset)))
}

#[track_caller]
fn assert_set_aside(node: &Node, offsets: Range<i64>) {
    let batches = read_set_aside_batches(&node.disk, &dir(), TOPIC_ID, partition().partition).unwrap();
    let expected: Vec<_> = offsets.map(|at| (at, format!("value {at}").into_bytes())).collect();
    assert_eq!(records_of(&batches), expected);
}

fn settle(node: &Node, is_caught_up: bool) {
    settle_with(node, is_caught_up, |_| true);
}

fn settle_with(node: &Node, is_caught_up: bool, is_lost: impl Fn(Absence) -> bool) {
    for file in node.manager.set_aside_files().iter().filter(|file| file.is_pending) {
        node.manager
            .settle_set_aside(file, &node.log(), || is_caught_up, &|_, _, absence| is_lost(absence))
            .unwrap();
    }
}

#[test]
fn a_crash_at_any_step_loses_no_record_and_a_repetition_adds_none() {
    for offset in [0, 5, 13] {
        for step in 0.. {
            let node = written();
            node.disk.stop_after(step / 2);
            let is_done = truncate(&node, offset).is_ok();
            let node = match step % 2 {
                0 => node.restart(Crash::Process, "boot-1"),
                _ => node.restart(Crash::PowerLoss { seed: step }, "boot-2"),
            };
            truncate(&node, offset).unwrap();
            settle(&node, true);
            assert_set_aside(&node, offset..40);
            if is_done && step % 2 == 1 {
                break;
            }
        }
    }
}

#[test]
fn a_full_disk_prevents_the_truncation_unless_only_whole_segments_go() {
    let node = written();
    node.disk.inject(FaultRule::always(Operation::Write, "set-aside", Fault::NoSpace));
    assert!(matches!(truncate(&node, 5), Err(LogError::DiskFull { .. })));
    assert_eq!(all_records(&node.log(), 0, 1000).len(), 40);
    truncate(&node, 0).unwrap();
    assert_set_aside(&node, 0..40);
}

#[test]
fn only_the_records_that_do_not_come_back_stay() {
    for end in [5, 20, 40] {
        let node = written();
        truncate(&node, 5).unwrap();
        settle(&node, false);
        assert!(node.manager.set_aside_files().iter().all(|file| file.is_pending));
        append_values(&node.log(), end);
        append_in(&node.log(), 1, batch(BASE_MS, &[b"other"])).unwrap();
        settle(&node, true);
        let node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
        assert!(Offset(end.into()) <= node.log().log_end_offset());
        assert!(node.manager.set_aside_files().iter().all(|file| !file.is_pending));
        assert_set_aside(&node, end.into()..40);
    }
}

#[test]
fn recovery_does_not_empty_a_deleted_segment_that_is_set_aside() {
    let node = written();
    truncate(&node, 5).unwrap();
    append_values(&node.log(), 40);
    node.manager.maintain(now_at(10_000));
    assert_set_aside(&node.restart(Crash::Process, "boot-1"), 5..40);
}

#[test]
fn the_records_count_as_disk_usage_outlive_their_log_and_go_with_their_topic() {
    let node = written();
    let before = node.manager.describe_dirs().remove(0).partitions;
    truncate(&node, 5).unwrap();
    assert_eq!(node.manager.describe_dirs()[0].partitions, before);
    node.manager.delete(now_at(0), &partition()).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    node.manager.maintain(now_at(100_000));
    node.manager.discard_set_aside_of(TopicId(1));
    assert_set_aside(&node, 5..40);
    node.manager.discard_set_aside_of(TOPIC_ID);
    assert_set_aside(&node, 0..0);
}

#[test]
fn a_read_skips_and_counts_a_corrupt_batch() {
    let node = written();
    truncate(&node, 5).unwrap();
    let file = node.manager.set_aside_files().remove(0);
    node.disk.corrupt(&file.path(), 70, 1).unwrap();
    let chunk = node.manager.read_set_aside(&file, 0).unwrap();
    assert_eq!(chunk.corrupt_bytes + chunk.batches.len() as u64, file.size_bytes);
    assert_set_aside(&node, 6..40);
    for position in [file.size_bytes - 1, file.size_bytes, u64::MAX] {
        assert!(node.manager.read_set_aside(&file, position).unwrap().batches.is_empty());
    }
}

#[test]
fn a_read_finds_the_batches_after_a_broken_header() {
    // The length becomes negative, too long for the file, longer or shorter. Then the magic byte changes.
    for (at, mask) in [(8, 0x80), (9, 1), (10, 1), (11, 1), (16, 1)] {
        let node = written();
        truncate(&node, 5).unwrap();
        let file = node.manager.set_aside_files().remove(0);
        node.disk.corrupt(&file.path(), at, mask).unwrap();
        assert_set_aside(&node, 6..40);
        let chunk = node.manager.read_set_aside(&file, 0).unwrap();
        assert_eq!(chunk.corrupt_bytes + chunk.batches.len() as u64, file.size_bytes);
    }
}

#[test]
fn a_corrupt_length_does_not_size_a_read() {
    let (node, observer) = observed(LogConfig::default());
    for _ in 0..40 {
        append(&node.log(), batch(BASE_MS, &[&vec![7; 250_000]])).unwrap();
    }
    truncate(&node, 0).unwrap();
    let file = node.manager.set_aside_files().remove(0);
    node.disk.corrupt(&file.path(), 9, 0x80).unwrap();
    let chunk = node.manager.read_set_aside(&file, 0).unwrap();
    assert!(observer.largest_read_bytes() <= 1 << 20, "{}", observer.largest_read_bytes());
    assert_eq!(records_of(&chunk.batches)[0].0, 1);
}

#[test]
fn a_batch_of_many_megabytes_is_read() {
    let node = Node::new(LogConfig { max_message_bytes: 8 << 20, ..LogConfig::default() });
    append(&node.log(), batch(BASE_MS, &[&vec![7; 5 << 20]])).unwrap();
    truncate(&node, 0).unwrap();
    let file = node.manager.set_aside_files().remove(0);
    assert_eq!(node.manager.read_set_aside(&file, 0).unwrap().batches.len() as u64, file.size_bytes);
}

/// Sets the offsets from 5 on aside, and fetches them again, except for those that the leader has `lost`.
fn fetched_again(config: LogConfig, lost: Range<i64>) -> Node {
    fetched_again_from(5, config, lost)
}

fn fetched_again_from(from: i64, config: LogConfig, lost: Range<i64>) -> Node {
    let node = Node { config: Arc::new(config), ..written() };
    let log = node.log();
    let batches = all_batches(&log, 1_000);
    truncate(&node, from).unwrap();
    for (_, batch) in (0..).zip(batches).filter(|(offset, _)| from <= *offset && !lost.contains(offset)) {
        log.append_as_follower(now_at(0), batch.into(), LeaderEpoch(0)).unwrap();
    }
    log.set_high_watermark(Offset(40));
    node
}

fn kept_offsets(node: &Node) -> Vec<i64> {
    node.manager
        .set_aside_files()
        .iter()
        .flat_map(|it| it.offsets.start.get()..it.offsets.end.get())
        .collect()
}

#[test]
fn a_gap_in_a_compacted_log_is_not_a_divergence() {
    for lost in [0..0, 7..10] {
        let config = LogConfig { cleanup_policy: CleanupPolicy::COMPACT, ..small_segments() };
        let node = fetched_again(config, lost.clone());
        settle_with(&node, true, |absence| absence == Absence::Skipped);
        assert_set_aside(&node, lost);
    }
}

#[test]
fn the_records_after_a_broken_header_are_compared_too() {
    for (lost, kept) in [(0..0, 0..0), (7..10, 7..10)] {
        let node = fetched_again(small_segments(), lost);
        node.disk.corrupt(&node.manager.set_aside_files()[0].path(), 16, 1).unwrap();
        settle(&node, true);
        assert_eq!(kept_offsets(&node), kept.collect::<Vec<_>>());
    }
}

#[test]
fn a_zeroed_base_offset_after_corrupt_bytes_is_no_loss() {
    let node = fetched_again_from(0, small_segments(), 0..0);
    let (path, second) = (node.manager.set_aside_files()[0].path(), all_batches(&node.log(), 1_000)[0].len());
    node.disk.corrupt(&path, 70, 1).unwrap();
    node.disk.corrupt(&path, second as u64 + 7, 1).unwrap();
    settle(&node, true);
    assert_eq!(kept_offsets(&node), [0; 0]);
}

/// The log's base offset or epoch has flipped, where the file's copy is corrupt too.
#[test]
fn a_flipped_header_in_the_log_proves_no_loss() {
    for position in [5, 14] {
        let node = fetched_again_from(0, small_segments(), 0..0);
        let file = node.manager.set_aside_files().remove(0);
        node.disk.corrupt(&file.path(), 70, 1).unwrap();
        node.disk.corrupt_reversibly(&segment(0, "log"), position, 1).unwrap();
        node.manager.settle_set_aside(&file, &node.log(), || true, &|_, _, _| true).unwrap_err();
        node.disk.revert_corruption();
        settle(&node, true);
        assert_eq!(kept_offsets(&node), [0; 0]);
    }
}

fn tiered() -> LogConfig {
    LogConfig { is_tiered: true, retention_bytes: Some(0), ..small_segments() }
}

fn upload(node: &Node, end: i64) {
    let log = node.log();
    let (tiered_start, evictable_below) = (Some(Offset::ZERO), Offset(end));
    log.set_remote_bounds(
        RemoteBounds { tiered_start, evictable_below, uploaded_end: Some(Offset(end)) },
        LogIndex(1),
    );
}

#[test]
fn records_are_compared_before_they_are_evicted() {
    let node = fetched_again(tiered(), 0..0);
    upload(&node, 40);
    let log = node.log();
    assert_eq!(log.evictable_end(now_at(0), false), None);
    assert!(log.evictable_end(now_at(0), true).is_some(), "a full disk must not wait");
    settle(&node, false);
    assert_eq!((log.evictable_end(now_at(0), false), kept_offsets(&node)), (Some(Offset(40)), vec![]));
}

#[test]
fn a_file_is_found_by_its_path_until_it_is_discarded() {
    let node = written();
    truncate(&node, 5).unwrap();
    for file in node.manager.set_aside_files() {
        assert_eq!(node.manager.set_aside_file(&file.path()).as_ref(), Some(&file));
        node.manager.discard_set_aside(&file).unwrap();
        assert_eq!(node.manager.set_aside_file(&file.path()), None);
        assert!(node.manager.discard_set_aside(&file).is_err());
    }
    assert_eq!(node.manager.set_aside_file(&segment(0, "log")), None);
}
