//! Replication and leader epoch changes on a full disk, and recovery afterwards.

use std::sync::Arc;

use crate::common::*;
use chronik_disk::{Crash, Disk, Fault, FaultRule, Operation};
use chronik_log::LogConfig;
use chronik_protocol::records::patch_append;
use chronik_types::{LeaderEpoch, Offset};

/// A checkpoint is written while the replica leads an empty epoch. The replica then follows and appends a batch of an
/// earlier epoch.
#[test]
fn a_checkpointed_empty_epoch_does_not_invalidate_records_of_an_earlier_epoch() {
    for is_full in [false, true] {
        for crash in [Crash::Process, Crash::PowerLoss { seed: 1 }] {
            let node = Node::new(small_segments());
            let log = node.log();
            append_in(&log, 1, batch(BASE_MS, &[b"a"])).unwrap();
            if is_full {
                node.disk.inject(FaultRule::always(Operation::Write, "leader-epoch", Fault::NoSpace));
            }
            log.begin_epoch(LeaderEpoch(5)).unwrap();
            node.manager.maintain(now_at(100_000));
            node.disk.clear_faults();
            let mut records = batch(BASE_MS, &[b"b"]);
            patch_append(&mut records, Offset(1), LeaderEpoch(2));
            log.append_as_follower(now_at(100_001), records.freeze(), LeaderEpoch(6)).unwrap();
            log.sync().unwrap();
            drop(log);
            let boot = if crash == Crash::Process { "boot-1" } else { "boot-2" };
            let node = node.restart(crash, boot);
            let log = node.log();
            let outcome = (log.log_end_offset(), log.latest_epoch(), node.manager.has_lost_records());
            assert_eq!(outcome, (Offset(2), Some(LeaderEpoch(2)), false), "{is_full} {crash:?}");
            let file = node.disk.read_file(&file("leader-epoch-checkpoint")).unwrap();
            assert_eq!(file, b"0\n2\n1 0\n2 1\n", "{is_full} {crash:?}");
        }
    }
}

/// With `flush.messages=1`, a follower's next fetch acknowledges its whole log as durable. Batches appended before the
/// disk filled up are in the log, but the failed call requests no sync for them.
#[test]
fn batches_appended_before_a_disk_full_error_are_synced_if_flush_messages_is_set() {
    let node = Node::new(LogConfig { flush_messages: Some(1), ..LogConfig::default() });
    let log = node.log();
    append_in(&log, 1, batch(BASE_MS, &[b"a"])).unwrap();
    log.sync().unwrap();
    let stamped = |offset, epoch| {
        let mut records = batch(BASE_MS, &[b"b"]);
        patch_append(&mut records, Offset(offset), LeaderEpoch(epoch));
        records
    };
    let first = stamped(1, 1);
    node.disk.set_capacity_bytes(Some(node.disk.used_bytes() + first.len() as u64));
    let records = [first, stamped(2, 2)].concat().into();
    let outcome = log.append_as_follower(now_at(1), records, LeaderEpoch(2));
    assert!(outcome.is_err(), "the leader epoch file does not fit");
    node.manager.flush_queue().sync_batch();
    assert_eq!(
        log.recovery_point(),
        log.log_end_offset(),
        "the next fetch acknowledges only durable records"
    );
}

/// Replicas whose disks fill up at different points have different log end offsets, so some must truncate to match the
/// leader.
#[test]
fn truncation_works_on_a_full_disk() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    append_values(&log, 2);
    node.manager.maintain(now_at(100_000));
    node.disk.set_capacity_bytes(Some(node.disk.used_bytes()));
    assert!(log.truncate_to(now_at(100_001), Offset(1)).unwrap());
}

/// Truncates a log back into epoch 1, writes a checkpoint, restarts, and appends as a follower. With `is_full`, the
/// leader epoch file cannot be written before the restart.
fn truncated_before_checkpoint(is_full: bool) -> Node {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    append_in(&log, 1, batch(BASE_MS, &[b"a"])).unwrap();
    append_in(&log, 3, batch(BASE_MS, &[b"b"])).unwrap();
    if is_full {
        node.disk.inject(FaultRule::always(Operation::Write, "leader-epoch", Fault::NoSpace));
    }
    assert!(log.truncate_to(now_at(1), Offset(1)).unwrap());
    node.manager.maintain(now_at(100_000));
    drop(log);
    node.disk.clear_faults();
    let node = node.restart(Crash::Process, "boot-1");
    let copy = copied(batch(BASE_MS, &[b"c"]), 1, 1);
    node.log().append_as_follower(now_at(2), copy, LeaderEpoch(4)).unwrap();
    node
}

/// Kafka reads the file after a shutdown, and so does a recovery without a checkpoint.
#[test]
fn an_epoch_file_that_was_stale_at_a_checkpoint_is_rewritten_after_a_restart() {
    let node = truncated_before_checkpoint(true);
    node.manager.shutdown(now_at(3)).unwrap();
    assert_eq!(node.disk.read_file(&file("leader-epoch-checkpoint")).unwrap(), b"0\n1\n1 0\n");
}

/// The disk may stay full for days.
#[test]
fn deferred_epoch_files_are_not_retried_for_every_log_at_every_checkpoint() {
    let node = Node::new(LogConfig::default());
    let logs: Vec<_> = (0..100)
        .map(|at| {
            let partition = chronik_types::TopicPartition::new("orders", at);
            node.manager.get_or_create(&partition, TOPIC_ID, Arc::clone(&node.config)).unwrap()
        })
        .collect();
    node.manager.maintain(now_at(100_000));
    node.disk.set_capacity_bytes(Some(node.disk.used_bytes()));
    for log in &logs {
        log.begin_epoch(LeaderEpoch(1)).unwrap();
    }
    let before = node.disk.operation_count();
    for pass in 1..=10 {
        node.manager.maintain(now_at(100_000 + pass * 5_000));
    }
    let tried = node.disk.operation_count() - before;
    assert!(tried < 500, "{tried} operations in 50 s, and a warning for each log every 5 s");
}

/// The second process is killed too, and its checkpoint is lost.
#[test]
fn an_epoch_file_that_was_stale_at_a_checkpoint_loses_no_records() {
    for is_full in [false, true] {
        check_recovery_without_checkpoint(is_full);
    }
}

fn check_recovery_without_checkpoint(is_full: bool) {
    let node = truncated_before_checkpoint(is_full);
    let log = node.log();
    log.sync().unwrap();
    node.manager.maintain(now_at(100_000));
    drop(log);
    node.disk.remove_file(&dir().join("chronik-checkpoint")).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!((node.log().log_end_offset(), node.log().hole()), (Offset(2), None), "{is_full}");
    assert!(node.manager.has_lost_records(), "nothing proves the log's length");
}
