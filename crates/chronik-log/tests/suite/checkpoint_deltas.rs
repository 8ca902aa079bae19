//! Checkpoints that hold only changes: their size, and recovery from any prefix of them.

use std::path::PathBuf;
use std::sync::Arc;

use chronik_disk::{Crash, Disk, Fault, FaultRule, OpenMode, Operation};
use chronik_log::{Log, LogConfig};
use chronik_types::{Offset, TopicId, TopicPartition};

use crate::common::observed::observed;
use crate::common::*;

fn deltas() -> PathBuf {
    dir().join("chronik-checkpoint.delta")
}

#[test]
fn idle_producers_cost_nothing_when_idle_and_under_five_percent_under_load() {
    let (node, observer) = observed(LogConfig::default());
    let (logs, other) = (node.logs("wide", 300), node.logs("other", 1));
    for producer in 0..900 {
        let first = idempotent(producer, 0, 0, &[b"a"]);
        for log in &logs {
            append(log, first.clone()).unwrap();
        }
    }
    let mut second = 0;
    let mut run = |logs: &[Arc<Log>], producer, value_bytes, seconds| {
        let before = node.manager.stats().appended_bytes;
        for sequence in 0..seconds {
            let next = idempotent(producer, 0, sequence, &[&vec![0; value_bytes]]);
            for log in logs {
                append(log, next.clone()).unwrap();
                log.set_high_watermark(log.log_end_offset());
            }
            second += 1;
            node.manager.maintain(now_at(second * 1_000));
        }
        (observer.take_extra_bytes(), node.manager.stats().appended_bytes - before)
    };
    assert!(run(&[], 0, 0, 5).0 > 15_000_000);
    assert!(run(&[], 0, 0, 90).0 < 300 * 200, "each log's background sync is checkpointed once");
    assert_eq!(run(&[], 0, 0, 600), (0, 0));
    for (logs, producer, value_bytes, seconds) in
        [(&other, 900, 4_000, 30), (&logs, 901, 3_000, 30), (&logs, 902, 200, 120)]
    {
        let (extra_bytes, appended_bytes) = run(logs, producer, value_bytes, seconds);
        let extra_bytes = extra_bytes + run(&[], 0, 0, 90).0;
        assert!(extra_bytes * 20 < appended_bytes, "{extra_bytes} for {appended_bytes}");
        assert_eq!(run(&[], 0, 0, 100), (0, 0));
    }
    let node = node.restart(Crash::Process, "boot-1");
    for log in node.logs("wide", 300) {
        assert_eq!((log.high_watermark(), log.active_producers().len()), (Offset(1_050), 902));
    }
}

#[test]
fn sixteen_active_producers_cost_under_five_percent() {
    let (node, observer) = observed(LogConfig::default());
    let logs = node.logs("wide", 30);
    for second in 0..120 {
        for producer in 0..16 {
            let next = idempotent(producer, 0, second, &[&[0; 200]]);
            for log in &logs {
                append(log, next.clone()).unwrap();
            }
        }
        node.manager.maintain(now_at(u64::from(second.unsigned_abs() + 1) * 1_000));
    }
    let (extra_bytes, appended_bytes) = (observer.take_extra_bytes(), node.manager.stats().appended_bytes);
    assert!(extra_bytes * 20 < appended_bytes, "{extra_bytes} for {appended_bytes}");
}

/// A full checkpoint, and deltas with appends, a truncation, deleted records and a recreated topic.
fn with_deltas() -> Node {
    let node = Node::new(small_segments());
    let (log, other) = (node.log(), TopicPartition::new("other", 0));
    append_values(&node.manager.get_or_create(&other, TopicId(9), Arc::default()).unwrap(), 5);
    append_values(&log, 30);
    node.manager.maintain(now_at(5_000));
    log.truncate_to(now_at(5_000), Offset(20)).unwrap();
    append(&log, idempotent(6, 0, 0, &[b"after the truncation"])).unwrap();
    node.manager.maintain(now_at(10_000));
    node.manager.delete(now_at(10_000), &other).unwrap();
    append_values(&node.logs("other", 1).remove(0), 2);
    for sequence in 0..20 {
        append(&log, idempotent(7, 0, sequence, &[b"b"])).unwrap();
    }
    log.set_high_watermark(Offset(41));
    node.manager.maintain(now_at(15_000));
    log.delete_records(Offset(15)).unwrap();
    node.manager.maintain(now_at(20_000));
    node
}

fn contents(node: &Node) -> Vec<String> {
    let describe = |log: &Arc<Log>| {
        let records = all_records(log, log.log_start_offset().get(), 1_000);
        format!("{:?}", (log.topic_id(), records, log.active_producers(), log.segment_count()))
    };
    node.manager.logs().iter().map(describe).collect()
}

/// A length of zero is what a release without deltas sees.
#[test]
fn torn_or_corrupt_deltas_lose_nothing() {
    let node = with_deltas();
    let (expected, len) = (contents(&node), node.disk.read_file(&deltas()).unwrap().len() as u64);
    for at in (0..len).step_by(sample_step(23)) {
        for is_torn in [true, false] {
            let node = with_deltas();
            if is_torn {
                node.disk.open(&deltas(), OpenMode::ReadWrite).unwrap().truncate(at).unwrap();
            } else {
                node.disk.corrupt(&deltas(), at, 0x80).unwrap();
            }
            let node = node.restart(Crash::Process, "boot-1");
            assert_eq!(contents(&node), expected, "at {at}");
            assert!(!node.manager.has_lost_records(), "at {at}");
        }
    }
}

#[test]
fn a_restart_reads_no_segment_that_the_deltas_cover() {
    let node = with_deltas();
    let expected = contents(&node);
    node.disk.crash(Crash::Process);
    node.disk.inject(FaultRule::always(Operation::Read, ".log", Fault::Io));
    let node = Node::on(node.disk.clone(), small_segments(), "boot-1");
    node.disk.clear_faults();
    assert_eq!(contents(&node), expected);
    assert_eq!(node.log().high_watermark(), Offset(41));
}

#[test]
fn a_shutdown_removes_the_deltas_and_stale_ones_are_ignored() {
    let node = with_deltas();
    let stale = node.disk.read_file(&deltas()).unwrap();
    node.log().truncate_to(now_at(20_000), Offset(30)).unwrap();
    let expected = contents(&node);
    node.manager.shutdown(now_at(20_000)).unwrap();
    assert!(!node.disk.exists(&deltas()).unwrap());
    node.disk.replace_file(&deltas(), &stale).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!(contents(&node), expected);
    assert!(!node.manager.has_lost_records());
}

#[test]
fn a_failed_delta_is_followed_by_a_full_checkpoint() {
    let node = with_deltas();
    node.log().set_high_watermark(Offset(33));
    node.disk.inject(FaultRule::once(Operation::Write, ".delta", Fault::Torn { written_bytes: 40 }));
    node.manager.maintain(now_at(25_000));
    node.manager.maintain(now_at(30_000));
    assert_eq!(node.restart(Crash::Process, "boot-1").log().high_watermark(), Offset(33));
}

#[test]
fn expired_producers_stay_expired_after_a_restart() {
    let node = with_deltas();
    node.manager.maintain(now_at(30_000));
    node.manager.maintain(now_at(100_000_000));
    assert_eq!(node.restart(Crash::Process, "boot-1").log().active_producers().len(), 0);
}

#[test]
fn the_deltas_are_bounded() {
    let node = Node::new(LogConfig::default());
    let logs = node.logs("wide", 10);
    for pass in 1..=1_000 {
        for log in &logs {
            append_values(log, 1);
            log.set_high_watermark(Offset(pass % 2));
        }
        node.manager.maintain(now_at(pass.unsigned_abs() * 5_000));
    }
    assert!(node.disk.read_file(&deltas()).unwrap().len() < 1_100_000);
}
