//! When index entries are written, and how those that a crash has dropped come back.

use chronik_disk::{Crash, Disk, Fault, FaultRule, Operation, SimDisk};
use chronik_log::{Log, LogConfig, ManagerOptions, OffsetQuery};
use chronik_types::{Offset, TimestampMs};

use crate::common::observed::{observed_on, observed_with};
use crate::common::*;

/// A hundredth of 2,000 logs at 112 MB/s: each gets four batches of 14 kB per second, and between two checkpoints.
#[test]
fn many_logs_need_few_further_writes_and_a_start_reads_only_recent_records() {
    let options = ManagerOptions { checkpoint_bytes_max: (64 << 20) / 100, ..options("boot-1") };
    let (node, observer) = observed_with(SimDisk::new(), LogConfig::default(), options);
    let logs = node.logs("wide", 20);
    let append_to_all = |round: i64| {
        let next = batch(BASE_MS + round, &[&vec![7; 14_000]]);
        for log in &logs {
            append(log, next.clone()).unwrap();
        }
    };
    append_to_all(0);
    observer.take_extra_write_count();
    for second in 1..=70 {
        (second * 4..second * 4 + 4).for_each(append_to_all);
        node.manager.maintain(now_at(second.unsigned_abs() * 1_000));
    }
    let (write_count, stats) = (observer.take_extra_write_count(), node.manager.stats());
    assert_eq!(stats.checkpoint_count, 70);
    assert!(write_count * 10 <= stats.appended_batch_count, "{write_count} writes");

    (300..302).for_each(append_to_all);
    let round_bytes = (node.manager.stats().appended_bytes - stats.appended_bytes) / 2;
    let start = |disk, boot_id| observed_on(disk, LogConfig::default(), boot_id).1.read_bytes();
    let after_power_loss = start(node.disk.durable_copy(), "boot-2");
    node.disk.crash(Crash::Process);
    let after_kill = start(node.disk.clone(), "boot-1");
    assert!(after_kill < 2 * round_bytes * 11 / 10, "{after_kill} bytes for two rounds of {round_bytes}");
    assert!(after_power_loss < 2 * round_bytes, "{after_power_loss} bytes");
}

/// The timestamps rise and fall, so that the time index lacks some of the offset index's entries.
fn timestamp(offset: i64) -> i64 {
    BASE_MS + offset - offset % 7 * 3
}

fn append_up_to(log: &Log, end: i64) {
    for offset in log.log_end_offset().get()..end {
        append(log, batch(timestamp(offset), &[&[7; 100]])).unwrap();
    }
}

fn index_len(node: &Node) -> usize {
    node.disk.read_file(&segment(0, "index")).unwrap().len() / 8
}

/// A log of 60 batches, whose checkpoint lacks the index entries of the last 40. A segment has 100 batches.
fn with_unwritten_entries() -> Node {
    let node =
        Node::new(LogConfig { segment_bytes: 17_100, index_interval_bytes: 200, ..LogConfig::default() });
    for (end, now_ms) in [(20, 5_000), (60, 10_000)] {
        append_up_to(&node.log(), end);
        node.manager.maintain(now_at(now_ms));
    }
    assert_eq!(index_len(&node), 9);
    node
}

#[test]
fn a_kill_does_not_change_the_index_files() {
    type Step = fn(&Node);
    let steps: [(&str, Step); 6] = [
        ("nothing", |_| ()),
        ("appends", |node| append_up_to(&node.log(), 80)),
        ("a checkpoint", |node| _ = node.manager.maintain(now_at(15_000))),
        ("a roll", |node| append_up_to(&node.log(), 120)),
        ("a roll at once", |node| _ = append(&node.log(), batch(BASE_MS, &[&[7; 10_000]])).unwrap()),
        ("a truncation", |node| {
            node.log().truncate_to(now_at(0), Offset(45)).unwrap();
            append_up_to(&node.log(), 70);
            node.manager.maintain(now_at(20_000));
        }),
    ];
    for (first, second) in steps.iter().flat_map(|first| steps.iter().map(move |second| (first, second))) {
        let indexes = |kills: [bool; 3]| {
            let mut node = with_unwritten_entries();
            for (step, is_killed) in [first.1, second.1, |_: &Node| ()].into_iter().zip(kills) {
                node = if is_killed { node.restart(Crash::Process, "boot-1") } else { node };
                step(&node);
            }
            node.manager.shutdown(now_at(20_000)).unwrap();
            ["index", "timeindex"].map(|extension| node.disk.read_file(&segment(0, extension)).unwrap())
        };
        let expected = indexes([false; 3]);
        for kills in (1..8).map(|bits| [1, 2, 4].map(|bit| bits & bit != 0)) {
            assert_eq!(indexes(kills), expected, "{}, then {}; kills: {kills:?}", first.0, second.0);
        }
    }
}

#[test]
fn a_start_after_a_roll_does_not_read_the_batches_whose_entries_the_checkpoint_lacks() {
    let config = LogConfig { segment_bytes: 500_000, ..LogConfig::default() };
    let node = Node::new(config.clone());
    for (count, now_ms) in [(2, Some(5_000)), (30, Some(10_000)), (5, None)] {
        for _ in 0..count {
            let log = node.log();
            append(&log, batch(timestamp(log.log_end_offset().get()), &[&vec![7; 14_000]])).unwrap();
        }
        now_ms.inspect(|&now_ms| _ = node.manager.maintain(now_at(now_ms)));
    }
    assert_eq!(index_len(&node), 34, "the segment has rolled");
    node.disk.crash(Crash::Process);
    let read_bytes = observed_on(node.disk.clone(), config, "boot-1").1.read_bytes();
    assert!(read_bytes < 5 * 14_000 * 11 / 10, "{read_bytes} bytes");
}

fn assert_lookups(log: &Log) {
    for offset in 0..log.log_end_offset().get() {
        assert_eq!(read_from(log, offset, 1).first_offset, Offset(offset));
        let found = log.offset_for(OffsetQuery::Timestamp(TimestampMs(timestamp(offset)))).unwrap();
        let expected = (0..=offset).find(|&earlier| timestamp(offset) <= timestamp(earlier));
        assert_eq!(found.map(|found| found.offset.get()), expected);
    }
}

#[test]
fn lookups_and_rolls_work_without_the_dropped_entries() {
    let node = with_unwritten_entries().restart(Crash::Process, "boot-1");
    append_up_to(&node.log(), 80);
    assert_lookups(&node.log());
    node.disk.inject(FaultRule::always(Operation::Read, ".log", Fault::Io));
    append_up_to(&node.log(), 120);
    node.disk.clear_faults();
    assert_eq!(index_len(&node), 29, "the roll cannot restore 20 of 49 entries");
    assert_lookups(&node.log());
}

#[test]
fn a_background_sync_or_many_entries_end_the_wait() {
    let node = with_unwritten_entries();
    (11..70).for_each(|second| _ = node.manager.maintain(now_at(second * 1_000)));
    assert_eq!(index_len(&node), 29);

    let node = Node::new(LogConfig { index_interval_bytes: 0, ..LogConfig::default() });
    let lens = [(2, 5_000), (130, 10_000), (131, 15_000)].map(|(end, now_ms)| {
        append_up_to(&node.log(), end);
        node.manager.maintain(now_at(now_ms));
        index_len(&node)
    });
    assert_eq!(lens, [1, 1, 130]);
}
