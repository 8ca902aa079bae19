//! Checkpoints and journals on a disk that stays full.

use std::sync::Arc;

use crate::common::*;
use chronik_disk::{Crash, Disk};
use chronik_log::{Log, LogConfig};
use chronik_types::{LeaderEpoch, Offset, TopicPartition};

/// A leader is elected while the disk is full, so its epoch is not written. The disk stays full for about 80 minutes.
#[test]
fn checkpoints_that_fail_on_a_full_disk_do_not_accumulate_journals() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    node.manager.maintain(now_at(100_000));
    node.disk.set_capacity_bytes(Some(node.disk.used_bytes()));
    log.begin_epoch(LeaderEpoch(1)).unwrap();
    for pass in 1..=1_000 {
        node.manager.maintain(now_at(100_000 + pass * 5_000));
    }
    let listed = node.disk.read_dir(&dir()).unwrap();
    let journal_count = listed.iter().filter(|entry| entry.name.starts_with("chronik-journal")).count();
    assert!(journal_count < 5, "{journal_count}");
    node.disk.set_capacity_bytes(None);
    node.manager.maintain(now_at(10_000_000));
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!(node.log().latest_epoch(), None, "an epoch without records");
}

/// Appends until the disk is full.
fn fill(log: &Log, sequence: &mut i32) {
    while append(log, idempotent(9, 0, *sequence, &[b"x"])).is_ok() {
        *sequence += 1;
    }
}

/// The journal reserves space for the entry that precedes a truncation, which a follower must always be able to do.
#[test]
fn truncation_works_after_the_disk_was_full_for_a_long_time() {
    for checkpoint_count in [1, 10, 200] {
        let node = Node::new(LogConfig::default());
        let log = node.log();
        // Enough producers for a checkpoint of several kilobytes.
        for producer in 100..600 {
            append(&log, idempotent(producer, 0, 0, &[b"a"])).unwrap();
        }
        let mut sequence = 0;
        node.manager.maintain(now_at(100_000));
        node.disk.set_capacity_bytes(Some(node.disk.used_bytes()));
        for pass in 1..=checkpoint_count {
            fill(&log, &mut sequence);
            node.manager.maintain(now_at(100_000 + pass * 5_000));
        }
        fill(&log, &mut sequence);
        let truncated = log.truncate_to(now_at(10_000_000), Offset(log.log_end_offset().get() - 1));
        assert!(truncated.is_ok(), "after {checkpoint_count} checkpoints: {truncated:?}");
        drop(log);
        let node = node.restart(Crash::PowerLoss { seed: checkpoint_count }, "boot-2");
        assert!(node.manager.failed().is_empty());
    }
}

/// Ten partitions with 1,000 producers each make the checkpoint larger than the journal's reservation.
#[test]
fn an_oversized_checkpoint_does_not_consume_the_journals_reservation() {
    let node = Node::new(LogConfig::default());
    let open = |at| {
        let partition = TopicPartition::new("orders", at);
        node.manager.get_or_create(&partition, TOPIC_ID, Arc::clone(&node.config)).unwrap()
    };
    let logs: Vec<_> = (0..10).map(open).collect();
    for log in &logs {
        for producer in 0..1_000 {
            for sequence in 0..5 {
                append(log, idempotent(producer, 0, sequence, &[b"a"])).unwrap();
            }
        }
    }
    node.manager.maintain(now_at(100_000));
    append(&logs[0], idempotent(1, 0, 5, &[b"a"])).unwrap();
    node.disk.set_capacity_bytes(Some(node.disk.used_bytes()));
    node.manager.maintain(now_at(200_000));
    let end = logs[1].log_end_offset().get();
    logs[1].truncate_to(now_at(200_001), Offset(end - 1)).unwrap();
}

/// Old journals stay until the next checkpoint, but release their reserved space.
#[test]
fn restarts_without_a_checkpoint_do_not_fill_the_disk() {
    let mut node = Node::new(LogConfig::default());
    append(&node.log(), idempotent(1, 0, 0, &[b"a"])).unwrap();
    let before = node.disk.used_bytes();
    for _ in 0..20 {
        node = node.restart(Crash::Process, "boot-1");
    }
    let more = node.disk.used_bytes() - before;
    assert!(more < 2 << 20, "{more}");
}
