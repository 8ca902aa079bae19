//! Recovery must not lose acknowledged records. These tests cover how it determines the log start offset, the leader
//! epochs and the holes if one of their sources is corrupt, stale or missing.

use std::sync::Arc;

use crate::common::*;
use chronik_disk::{Crash, Disk, Fault, FaultRule, OpenMode, Operation, SimDisk};
use chronik_log::{AppendOrigin, CleanupPolicy, Log, LogConfig};
use chronik_protocol::records::BatchIter;
use chronik_types::{LeaderEpoch, Offset, TopicId, TopicPartition};

/// A time by which retention is due, regardless of earlier runs.
const RETENTION_MS: u64 = 700_000;

/// Appends records under a leader epoch until the log ends at `end`.
fn append_up_to(log: &Log, end: i64, epoch: i32) {
    while log.log_end_offset().get() < end {
        let at = i32::try_from(log.log_end_offset().get()).unwrap();
        let batch = idempotent(5, 0, at, &[format!("value {at}").as_bytes()]);
        log.append(now_at(0), batch, AppendOrigin::Client, LeaderEpoch(epoch)).unwrap();
    }
}

const EPOCHS: &str = "leader-epoch-checkpoint";

/// Returns a synced, checkpointed log of several segments in epoch 3, and its end offset. Its epoch 4 was truncated
/// after the checkpoint, which rewrote the leader epoch file.
fn truncated_since_checkpoint() -> (Node, i64) {
    let node = Node::new(small_segments());
    let log = node.log();
    while log.segment_count() < 4 {
        append_up_to(&log, log.log_end_offset().get() + 1, 3);
    }
    let end = log.log_end_offset().get() + 2;
    append_up_to(&log, end, 3);
    append_up_to(&log, end + 2, 4);
    log.set_high_watermark(Offset(end));
    log.sync().unwrap();
    node.manager.maintain(now_at(10_000));
    assert!(log.truncate_to(now_at(11_000), Offset(end)).unwrap());
    assert_eq!(node.disk.read_file(&file(EPOCHS)).unwrap(), b"0\n1\n3 0\n");
    (node, end)
}

/// Verifies that the log has all records from 0 to `end`, before and after retention runs.
fn check_complete(node: &Node, end: i64, what: &str) {
    for phase in ["before", "after"] {
        let log = node.log();
        let range = (log.log_start_offset(), log.log_end_offset(), log.hole());
        assert_eq!(range, (Offset(0), Offset(end), None), "{what}, {phase} retention");
        let found = all_records(&log, 0, 500).into_iter().map(|(offset, _)| offset);
        assert!(found.eq(0..end), "{what}, {phase} retention");
        log.set_high_watermark(Offset(end));
        node.manager.maintain(now_at(RETENTION_MS));
    }
}

/// LOG-3. A replica that led an epoch without records drops that epoch when it follows a leader with a different
/// history. The checkpoint predates that.
#[test]
fn a_checkpointed_empty_epoch_causes_no_loss_of_records() {
    let crashes = (0..50).map(|seed| Crash::PowerLoss { seed });
    for crash in crashes.chain([Crash::Process]) {
        for is_truncated in [false, true] {
            let node = Node::new(LogConfig::default());
            let log = node.log();
            let follow_up_to = |end: i64| {
                while log.log_end_offset().get() < end {
                    let records = copied(batch(BASE_MS, &[b"value"]), log.log_end_offset().get(), 0);
                    log.append_as_follower(now_at(0), records, LeaderEpoch(2)).unwrap();
                }
            };
            follow_up_to(10);
            log.sync().unwrap();
            log.begin_epoch(LeaderEpoch(1)).unwrap();
            node.manager.maintain(now_at(60_000));
            if is_truncated {
                assert!(!log.truncate_to(now_at(61_000), Offset(10)).unwrap());
            }
            follow_up_to(20);
            log.sync().unwrap();
            let what = format!("{crash:?}, truncated: {is_truncated}");
            drop(log);
            let boot_id = if matches!(crash, Crash::Process) { "boot-1" } else { "boot-2" };
            let node = node.restart(crash, boot_id);
            assert!(!node.manager.has_lost_records(), "{what}");
            check_complete(&node, 20, &what);
        }
    }
}

/// The leader epoch file has no checksum and is not synced on truncation. So its contents after a power loss must not
/// determine the log start offset.
#[test]
fn records_before_a_truncation_survive_any_state_of_the_epoch_file() {
    let damages: [(&str, Option<&[u8]>); 6] = [
        ("gone", None),
        ("empty", Some(b"")),
        ("torn", Some(b"0\n1\n3 ")),
        ("unreadable", Some(b"\xff\xff\n")),
        ("another start", Some(b"0\n1\n3 20\n")),
        ("from before the truncation", Some(b"0\n2\n3 0\n4 42\n")),
    ];
    for (what, contents) in damages {
        for is_killed_before in [false, true] {
            let what = format!("{what}, killed before {is_killed_before}");
            let (mut node, end) = truncated_since_checkpoint();
            match contents {
                Some(contents) => node.disk.replace_file(&file(EPOCHS), contents).unwrap(),
                None => node.disk.remove_file(&file(EPOCHS)).unwrap(),
            }
            node.disk.sync_dir(&partition_dir()).unwrap();
            if is_killed_before {
                node = node.restart(Crash::Process, "boot-1");
                node.log().sync().unwrap();
                node.manager.maintain(now_at(20_000));
            }
            let node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
            check_complete(&node, end, &what);
            let log = node.log();
            assert_eq!(log.epoch_before(Offset(1)), Some(LeaderEpoch(3)), "{what}");
            assert_eq!(log.end_offset_for_epoch(LeaderEpoch(3)).unwrap().end_offset, Offset(end), "{what}");
            assert_eq!(log.latest_epoch(), Some(LeaderEpoch(3)), "{what}");
            if !is_killed_before {
                assert_eq!(node.disk.read_file(&file(EPOCHS)).unwrap(), b"0\n1\n3 0\n", "{what}");
            }
        }
    }
}

/// Earlier versions could omit the first epochs from both the file and the checkpoint.
#[test]
fn missing_leading_epochs_are_read_from_the_batches() {
    for is_in_checkpoint in [false, true] {
        let node = Node::new(small_segments());
        let log = node.log();
        for (epoch, end) in [(0, 15), (2, 30), (3, 40)] {
            append_up_to(&log, end, epoch);
        }
        log.set_high_watermark(Offset(40));
        log.sync().unwrap();
        node.manager.maintain(now_at(10_000));
        drop(log);
        let disk = node.disk.clone();
        drop(node);
        disk.crash(Crash::Process);
        disk.replace_file(&file(EPOCHS), b"0\n1\n3 30\n").unwrap();
        let checkpoint = dir().join("chronik-checkpoint");
        if is_in_checkpoint {
            let contents = disk.read_file(&checkpoint).unwrap();
            disk.replace_file(&checkpoint, &with_epochs(&contents, &[(0, 0), (2, 15), (3, 30)], &[(3, 30)]))
                .unwrap();
        } else {
            disk.remove_file(&checkpoint).unwrap();
        }
        for boot in ["boot-1", "boot-2"] {
            let node = Node::on(disk.clone(), small_segments(), boot);
            check_complete(&node, 40, &format!("{is_in_checkpoint}, {boot}"));
            for (epoch, end) in [(0, 15), (1, 15), (2, 30), (3, 40)] {
                let found = node.log().end_offset_for_epoch(LeaderEpoch(epoch)).unwrap();
                assert_eq!(found.end_offset, Offset(end), "{is_in_checkpoint}, {boot}, epoch {epoch}");
            }
            drop(node);
            disk.crash(Crash::Process);
        }
    }
}

/// Replaces the leader epochs in a checkpoint.
fn with_epochs(checkpoint: &[u8], from: &[(i32, i64)], to: &[(i32, i64)]) -> Vec<u8> {
    let encode = |epochs: &[(i32, i64)]| {
        let mut bytes = u32::try_from(epochs.len()).unwrap().to_be_bytes().to_vec();
        for (epoch, start) in epochs {
            bytes.extend(epoch.to_be_bytes());
            bytes.extend(start.to_be_bytes());
        }
        bytes
    };
    let (from, to) = (encode(from), encode(to));
    let at = checkpoint
        .windows(from.len())
        .position(|window| window == from)
        .expect("the checkpoint has these epochs");
    let mut changed = [&checkpoint[..at], &to, &checkpoint[at + from.len()..checkpoint.len() - 4]].concat();
    changed.extend(chronik_types::crc32c(&changed).to_be_bytes());
    changed
}

/// Appends the leader's batch at `offset`, as a follower.
fn follow(log: &Log, offset: i64) {
    let records = batch(BASE_MS, &[format!("value {offset}").as_bytes()]);
    log.append_as_follower(now_at(0), copied(records, offset, 0), LeaderEpoch(0)).unwrap();
}

/// The offsets of the records from `from` on. They may have gaps.
fn offsets_of(log: &Log, from: i64) -> Vec<i64> {
    let mut found: Vec<i64> = Vec::new();
    let mut next = from;
    while next < log.log_end_offset().get() {
        let result = read_from(log, next, 500);
        found.extend(records_of(&bytes_of(&result)).into_iter().map(|(offset, _)| offset));
        assert!(next < result.next_offset.get(), "no progress at {next}");
        next = result.next_offset.get();
    }
    found
}

/// Simulates kernel writeback: all data becomes durable without the log knowing.
fn simulate_writeback(disk: &SimDisk) {
    for entry in disk.read_dir(&partition_dir()).unwrap() {
        disk.open(&file(&entry.name), OpenMode::ReadWrite).unwrap().sync_data().unwrap();
    }
    disk.sync_dir(&partition_dir()).unwrap();
    disk.sync_dir(&dir()).unwrap();
}

/// A follower of a compacted log may have its first record after the log start offset, and gaps between segments. If
/// the checkpoint shows that, no data was lost.
#[test]
fn a_replica_of_a_compacted_log_keeps_its_start_after_a_power_loss() {
    let config = |cleanup_policy| LogConfig { cleanup_policy, ..small_segments() };
    for (policy, later, gap) in [
        (CleanupPolicy::COMPACT, CleanupPolicy::COMPACT, 3),
        (CleanupPolicy::COMPACT, CleanupPolicy::DELETE, 0),
    ] {
        for (start, first) in [(0, 7), (500, 507)] {
            for (count, is_synced) in [(3, false), (30, false), (3, true), (30, true)] {
                let what = format!("{later:?}, {first}, {count} batches, synced {is_synced}");
                let node = Node::new(config(policy));
                let log = node.log();
                if start > 0 {
                    log.truncate_fully_and_start_at(now_at(0), Offset(start)).unwrap();
                }
                let expected: Vec<i64> = (0..count).map(|at| first + at * (1 + gap)).collect();
                for &offset in &expected {
                    follow(&log, offset);
                }
                if is_synced {
                    log.sync().unwrap();
                }
                node.manager.maintain(now_at(10_000));
                simulate_writeback(&node.disk);
                drop(log);
                let disk = node.disk.clone();
                drop(node);
                disk.crash(Crash::PowerLoss { seed: 1 });
                for boot in ["boot-2", "boot-3"] {
                    let node = Node::on(disk.clone(), config(later), boot);
                    let log = node.log();
                    assert_eq!(offsets_of(&log, first), expected, "{what}, {boot}");
                    assert_eq!(log.hole(), None, "{what}, {boot}");
                    drop((log, node));
                    disk.crash(Crash::Process);
                }
            }
        }
    }
}

/// A follower of a compacted log may have no record at its log start offset. Even before the first checkpoint, the
/// first segment's base offset shows that nothing is missing.
#[test]
fn a_gap_at_the_log_start_is_not_a_hole_after_a_power_loss() {
    let check = |policy: CleanupPolicy, start: i64, has_checkpoint: bool| {
        let what = format!("{policy:?}, {start}, checkpoint {has_checkpoint}");
        let node = Node::new(LogConfig { cleanup_policy: policy, ..small_segments() });
        let log = node.log();
        if has_checkpoint {
            node.manager.maintain(now_at(10_000));
        }
        if start > 0 {
            log.truncate_fully_and_start_at(now_at(11_000), Offset(start)).unwrap();
        }
        for offset in start + 7..start + 37 {
            follow(&log, offset);
        }
        simulate_writeback(&node.disk);
        drop(log);
        let node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
        let log = node.log();
        let range = (log.log_start_offset(), log.log_end_offset());
        assert_eq!(range, (Offset(start), Offset(start + 37)), "{what}");
        assert_eq!(log.hole(), None, "{what}");
    };
    for policy in [CleanupPolicy::COMPACT, CleanupPolicy::DELETE] {
        for start in [0, 500] {
            for has_checkpoint in [false, true] {
                check(policy, start, has_checkpoint);
            }
        }
    }
}

/// A follower of a compacted leader has gaps between all its segments. The latest segments are not in any checkpoint.
#[test]
fn synced_batches_with_gaps_survive_a_power_loss() {
    let node = Node::new(LogConfig { cleanup_policy: CleanupPolicy::COMPACT, ..small_segments() });
    let log = node.log();
    follow(&log, 0);
    log.sync().unwrap();
    node.manager.maintain(now_at(10_000));
    let offsets: Vec<i64> = (0..30).map(|at| at * 4).collect();
    for &offset in &offsets[1..] {
        follow(&log, offset);
    }
    log.sync().unwrap();
    drop(log);
    let node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
    assert_eq!(offsets_of(&node.log(), 0), offsets);
}

/// The power fails before the first checkpoint. A gap between two segments may then come from either compaction or the
/// power loss.
#[test]
fn a_compacted_log_without_a_checkpoint_reports_a_gap_between_segments_as_a_hole() {
    for is_corrupt in [false, true] {
        let node = Node::new(LogConfig { cleanup_policy: CleanupPolicy::COMPACT, ..small_segments() });
        let log = node.log();
        for offset in 0..37 {
            follow(&log, offset);
        }
        simulate_writeback(&node.disk);
        let closed = bases(&node.disk)[1];
        let path = segment(closed, "log");
        let bytes = node.disk.read_file(&path).unwrap();
        let batches: Vec<_> = BatchIter::new(&bytes).map(Result::unwrap).collect();
        let last = batches.last().unwrap();
        if is_corrupt {
            let file = node.disk.open(&path, OpenMode::ReadWrite).unwrap();
            file.truncate((bytes.len() - last.bytes.len()) as u64).unwrap();
            file.sync_data().unwrap();
        }
        drop(log);
        let node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
        let log = node.log();
        assert_eq!(log.log_end_offset(), Offset(37));
        assert_eq!(log.hole(), is_corrupt.then_some(last.header.base_offset));
    }
}

/// The power loss also emptied the last segment. If the log kept that end offset, followers could never reach it, and
/// `min.insync.replicas` would block the writes that could take them past the gap.
#[test]
fn a_compacted_log_without_a_checkpoint_ends_after_its_last_record() {
    let node = Node::new(LogConfig { cleanup_policy: CleanupPolicy::COMPACT, ..small_segments() });
    let log = node.log();
    for offset in 0..37 {
        follow(&log, offset);
    }
    simulate_writeback(&node.disk);
    let [.., closed, last] = bases(&node.disk)[..] else { panic!("the log has several segments") };
    let bytes = node.disk.read_file(&segment(closed, "log")).unwrap();
    let lost_tail = BatchIter::new(&bytes).map(Result::unwrap).last().unwrap();
    for (base_offset, len) in [(closed, bytes.len() - lost_tail.bytes.len()), (last, 0)] {
        let file = node.disk.open(&segment(base_offset, "log"), OpenMode::ReadWrite).unwrap();
        file.truncate(len as u64).unwrap();
        file.sync_data().unwrap();
    }
    drop(log);
    let node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
    let log = node.log();
    log.accept_gaps(&log.gaps(), Offset::ZERO).unwrap();
    log.begin_epoch(LeaderEpoch(1)).unwrap();
    assert_eq!(log.log_end_offset(), lost_tail.header.base_offset, "the log ends after its last record");
}

/// On a full disk, the new log start offset may not be journaled. The `.deleted` files are then the only evidence, and
/// must stay until it is recorded elsewhere.
#[test]
fn segments_deleted_on_a_full_disk_are_never_reported_as_lost() {
    let deleted_on_a_full_disk = || {
        let node = Node::new(small_segments());
        node.disk.disable_reservations();
        append_up_to(&node.log(), 40, 0);
        node.log().set_high_watermark(Offset(40));
        node.log().sync().unwrap();
        node.manager.maintain(now_at(10_000));
        let bases = bases(&node.disk);
        node.disk.set_capacity_bytes(Some(node.disk.used_bytes()));
        node.log().delete_records(Offset(bases[2])).unwrap();
        node.manager.maintain(now_at(11_000));
        let disk = node.disk.clone();
        disk.crash(Crash::Process);
        for base in &bases[..2] {
            assert!(disk.exists(&segment(*base, "log.deleted")).unwrap());
        }
        (disk, bases[2])
    };
    let check = |node: &Node, start: i64, what: &str| {
        assert!(!node.manager.has_lost_records(), "{what}");
        let log = node.log();
        let range = (log.hole(), log.log_start_offset(), log.log_end_offset());
        assert_eq!(range, (None, Offset(start), Offset(40)), "{what}");
    };
    // The recovery itself fails on the full disk and is retried. Processes are killed before a checkpoint.
    for kill_count in [0, 1, 2] {
        let (disk, start) = deleted_on_a_full_disk();
        disk.remove_file(&file("leader-epoch-checkpoint")).unwrap();
        disk.inject(FaultRule::once(Operation::Write, "leader-epoch-checkpoint", Fault::NoSpace));
        let mut node = Node::on(disk, small_segments(), "boot-1");
        assert!(node.manager.is_waiting_for_space() && !node.manager.has_lost_records());
        if kill_count == 2 {
            node = node.restart(Crash::Process, "boot-1");
        }
        node.disk.set_capacity_bytes(None);
        node.manager.maintain(now_at(1_000));
        check(&node, start, &format!("after a failure, {kill_count} kills"));
        if kill_count >= 1 {
            node = node.restart(Crash::Process, "boot-1");
            check(&node, start, &format!("after a failure and {kill_count} kills"));
        }
    }
    for has_space in [false, true] {
        let (disk, start) = deleted_on_a_full_disk();
        if has_space {
            disk.set_capacity_bytes(None);
        }
        let before = disk.used_bytes();
        let mut node = Node::on(disk, small_segments(), "boot-1");
        assert!(node.disk.used_bytes() < before, "the deleted segments' space is freed");
        for kill in 0..3 {
            check(&node, start, &format!("space {has_space}, kill {kill}"));
            node = node.restart(Crash::Process, "boot-1");
        }
        node.disk.set_capacity_bytes(None);
        node.manager.maintain(now_at(10_000));
        node.manager.maintain(now_at(100_000));
        let node = node.restart(Crash::Process, "boot-1");
        check(&node, start, "after a checkpoint");
        let left = node.disk.read_dir(&partition_dir()).unwrap();
        assert!(!left.iter().any(|entry| entry.name.ends_with(".deleted")), "{left:?}");
    }
}

/// A node with a fully synced log of several segments, and their base offsets.
fn synced() -> (Node, Vec<i64>) {
    let node = Node::new(small_segments());
    append_up_to(&node.log(), 70, 0);
    node.log().set_high_watermark(Offset(70));
    node.log().sync().unwrap();
    node.manager.maintain(now_at(10_000));
    let bases = bases(&node.disk);
    assert!(bases.len() >= 6);
    (node, bases)
}

/// The second restart reads the checkpoint of a process that has seen the raised log start offset.
#[test]
fn a_lost_first_segment_commits_no_records() {
    let mut node = Node::new(small_segments());
    append_up_to(&node.log(), 70, 0);
    node.log().set_high_watermark(Offset(3));
    node.manager.maintain(now_at(10_000));
    let second = Offset(bases(&node.disk)[1]);
    node.disk.remove_file(&segment(0, "log")).unwrap();
    for _ in 0..2 {
        node = node.restart(Crash::Process, "boot-1");
        assert_eq!((node.log().log_start_offset(), node.log().high_watermark()), (second, second));
        node.manager.shutdown(now_at(20_000)).unwrap();
    }
    let log = node.restart(Crash::Process, "boot-1").log();
    log.guard_gaps(Offset::ZERO);
    assert_eq!((log.log_start_offset(), log.high_watermark()), (Offset::ZERO, Offset(3)));
}

/// The leader's log start offset may explain a hole at the start, but not the later ones.
#[test]
fn a_log_with_a_missing_start_also_reports_later_holes() {
    let lose = |disk: &SimDisk, base: i64| disk.remove_file(&segment(base, "log")).unwrap();
    let damage = |disk: &SimDisk, base: i64| {
        disk.open(&segment(base, "log"), OpenMode::ReadWrite).unwrap().truncate(0).unwrap();
    };
    for what in ["gone", "without its contents"] {
        let lose_second =
            |disk: &SimDisk, base: i64| if what == "gone" { lose(disk, base) } else { damage(disk, base) };
        let (node, bases) = synced();
        lose(&node.disk, bases[0]);
        lose_second(&node.disk, bases[2]);
        lose(&node.disk, bases[4]);
        simulate_writeback(&node.disk);
        let mut node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
        let (second, third) = (Offset(bases[2]), Offset(bases[4]));
        for boot in ["boot-2", "boot-3"] {
            let log = node.log();
            assert_eq!(
                (log.log_start_offset(), log.log_end_offset()),
                (Offset(bases[1]), Offset(70)),
                "{what}"
            );
            assert_eq!((log.hole(), log.hole_within()), (Some(Offset(0)), Some(second)), "{what}");
            node.manager.maintain(now_at(20_000));
            drop(log);
            node = node.restart(Crash::Process, boot);
        }
        let log = node.log();
        log.clear_holes_before_start().unwrap();
        assert_eq!((log.hole(), log.hole_within()), (Some(second), Some(second)), "{what}");
        // The checkpoint has a copy of the holes.
        node.manager.maintain(now_at(30_000));
        drop(log);
        let node = node.restart(Crash::Process, "boot-3");
        let log = node.log();
        assert_eq!((log.hole(), log.hole_within()), (Some(second), Some(second)), "{what}");
        // The log start offset passes the second hole. The third remains.
        log.delete_records(Offset(bases[3])).unwrap();
        assert_eq!((log.hole(), log.hole_within()), (Some(third), Some(third)), "{what}");
        log.truncate_to(now_at(30_000), third).unwrap();
        assert_eq!(log.hole(), None, "{what}");
        assert!(!node.disk.exists(&file("hole")).unwrap(), "{what}");
    }
}

/// Truncation does not resolve earlier holes: a leader may still have those records.
#[test]
fn a_log_truncated_to_its_start_keeps_the_hole_before_it() {
    let (node, bases) = synced();
    node.disk.remove_file(&segment(bases[0], "log")).unwrap();
    simulate_writeback(&node.disk);
    let node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
    let log = node.log();
    let start = Offset(bases[1]);
    log.truncate_to(now_at(20_000), start).unwrap();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (start, start));
    assert_eq!((log.hole(), log.hole_within()), (Some(Offset(0)), None));
    drop(log);
    let node = node.restart(Crash::Process, "boot-2");
    let log = node.log();
    assert_eq!((log.hole(), log.log_end_offset()), (Some(Offset(0)), start));
    log.truncate_to(now_at(30_000), Offset(0)).unwrap();
    assert_eq!((log.hole(), log.log_start_offset(), log.log_end_offset()), (None, Offset(0), Offset(0)));
}

/// Earlier versions wrote only one offset. A corrupt file could have listed any offset.
#[test]
fn the_hole_file_is_read_in_the_old_format_and_assumed_worst_case_if_corrupt() {
    for (contents, hole, within) in [
        ("15\n", Some(15), Some(15)),
        ("3\n", Some(3), None),
        ("3\n15\n", Some(3), Some(15)),
        ("1", Some(0), Some(10)),
        ("", Some(0), Some(10)),
        ("3\nx\n", Some(0), Some(10)),
        ("90\n", None, None),
    ] {
        let node = Node::new(small_segments());
        let log = node.log();
        append_up_to(&log, 40, 0);
        log.set_high_watermark(Offset(40));
        log.delete_records(Offset(10)).unwrap();
        drop(log);
        node.manager.shutdown(now_at(10_000)).unwrap();
        node.disk.replace_file(&file("hole"), contents.as_bytes()).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        let log = node.log();
        assert_eq!((log.hole(), log.hole_within()), (hole.map(Offset), within.map(Offset)), "{contents:?}");
    }
}

/// Ways to corrupt the segment that contains the log start offset, which is after the fourth batch.
#[derive(Clone, Copy, Debug, PartialEq)]
enum SegmentFault {
    /// The file ends after the fourth batch.
    EndsAtBatch,
    /// The file ends within the fifth batch.
    EndsInBatch,
    /// A byte of the fifth batch is changed.
    Byte,
    /// The file is empty.
    Empty,
}

impl SegmentFault {
    fn inject(self, disk: &SimDisk, base: i64) {
        let path = segment(base, "log");
        let header = disk.read_file(&path).unwrap()[8..12].try_into().unwrap();
        let fourth_end = 4 * (12 + u64::from(u32::from_be_bytes(header)));
        let shorten = |len| {
            let file = disk.open(&path, OpenMode::ReadWrite).unwrap();
            file.truncate(len).unwrap();
            file.sync_data().unwrap();
        };
        match self {
            Self::EndsAtBatch => shorten(fourth_end),
            Self::EndsInBatch => shorten(fourth_end + 30),
            Self::Byte => disk.corrupt(&path, fourth_end + 65, 0xff).unwrap(),
            Self::Empty => shorten(0),
        }
    }
}

/// The log start offset may be within a segment. If the segment is corrupt before that offset, the records from there
/// on are lost too, and a leader with the same log start offset has them.
#[test]
fn corruption_before_the_log_start_is_a_hole_at_the_log_start() {
    let power_loss = Crash::PowerLoss { seed: 1 };
    for (damage, crash, has_checkpoint) in [
        (SegmentFault::EndsAtBatch, Crash::Process, true),
        (SegmentFault::EndsAtBatch, power_loss, true),
        (SegmentFault::EndsInBatch, Crash::Process, true),
        (SegmentFault::EndsInBatch, power_loss, true),
        (SegmentFault::EndsInBatch, Crash::Process, false),
        (SegmentFault::Byte, Crash::Process, false),
        (SegmentFault::Empty, Crash::Process, true),
        (SegmentFault::Empty, power_loss, true),
    ] {
        let what = format!("{damage:?}, {crash:?}, checkpoint {has_checkpoint}");
        let node = Node::new(small_segments());
        let log = node.log();
        append_up_to(&log, 60, 0);
        log.set_high_watermark(Offset(60));
        log.delete_records(Offset(6)).unwrap();
        log.sync().unwrap();
        if has_checkpoint {
            node.manager.maintain(now_at(10_000));
        }
        let next = bases(&node.disk)[1];
        drop(log);
        let disk = node.disk.clone();
        drop(node);
        damage.inject(&disk, 0);
        disk.crash(crash);
        let boot = if crash == Crash::Process { "boot-1" } else { "boot-2" };
        // A compacted log keeps the data after the corruption, regardless of the checkpoint.
        let config = LogConfig { cleanup_policy: CleanupPolicy::COMPACT, ..small_segments() };
        let node = Node::on(disk, config, boot);
        let log = node.log();
        let start = if damage == SegmentFault::Empty { next } else { 6 };
        let range = (log.log_start_offset(), log.log_end_offset());
        assert_eq!(range, (Offset(start), Offset(60)), "{what}");
        assert_eq!(log.hole(), Some(Offset(6)), "{what}");
        if damage != SegmentFault::Empty {
            // A follower does this once its leader's log start offset shows that nothing is missing at the start.
            log.clear_holes_before_start().unwrap();
            assert_eq!(log.hole_within(), Some(Offset(6)), "{what}");
        }
        log.truncate_to(now_at(1_000), Offset(6)).unwrap();
        let range = (log.hole(), log.log_start_offset(), log.log_end_offset());
        assert_eq!(range, (None, Offset(6), Offset(6)), "{what}");
    }
}

/// Deleted records do not count as lost, even if they are corrupt.
#[test]
fn corruption_in_a_fully_deleted_segment_is_not_a_hole() {
    for damage in [SegmentFault::EndsAtBatch, SegmentFault::EndsInBatch, SegmentFault::Byte] {
        let node = Node::new(small_segments());
        let log = node.log();
        append_up_to(&log, 60, 0);
        log.set_high_watermark(Offset(60));
        let start = Offset(bases(&node.disk)[1] + 2);
        log.delete_records(start).unwrap();
        drop(log);
        let disk = node.disk.clone();
        drop(node);
        damage.inject(&disk, 0);
        disk.crash(Crash::Process);
        let config = LogConfig { cleanup_policy: CleanupPolicy::COMPACT, ..small_segments() };
        let node = Node::on(disk, config, "boot-1");
        let log = node.log();
        let range = (log.hole(), log.log_start_offset(), log.log_end_offset());
        assert_eq!(range, (None, start, Offset(60)), "{damage:?}");
    }
}

/// Returns a disk whose log has led with a gap, starts at offset 5, and has grown since its checkpoint. Also returns
/// the start and end of the gap.
fn with_a_gap_and_a_start() -> (SimDisk, i64, i64) {
    let node = Node::new(small_segments());
    append_up_to(&node.log(), 60, 0);
    node.log().set_high_watermark(Offset(60));
    node.log().sync().unwrap();
    node.manager.maintain(now_at(10_000));
    let (gap, gap_end) = (bases(&node.disk)[1], bases(&node.disk)[2]);
    node.disk.crash(Crash::Process);
    let disk = node.disk.clone();
    drop(node);
    disk.remove_file(&segment(gap, "log")).unwrap();
    let node = Node::on(disk, small_segments(), "boot-1");
    let log = node.log();
    assert_eq!(log.hole(), Some(Offset(gap)));
    log.accept_gaps(&log.gaps(), Offset::ZERO).unwrap();
    append_up_to(&log, 70, 0);
    log.sync().unwrap();
    node.manager.maintain(now_at(20_000));
    log.set_high_watermark(Offset(70));
    log.delete_records(Offset(5)).unwrap();
    append_up_to(&log, 100, 0);
    log.sync().unwrap();
    let disk = node.disk.clone();
    drop((log, node));
    disk.crash(Crash::Process);
    (disk, gap, gap_end)
}

/// A failed recovery is retried with the same prior state: by this process once there is space, or by the next one,
/// however many checkpoints were written in between.
#[test]
fn a_retried_recovery_gives_the_same_result_as_an_immediate_one() {
    for (fault, retried_here, is_shut_down) in [
        (Fault::NoSpace, true, false),
        (Fault::NoSpace, false, false),
        (Fault::Io, false, false),
        (Fault::Io, false, true),
    ] {
        for run_count in if retried_here { 1..=1 } else { 1..=2 } {
            let what = format!("{fault:?}, here {retried_here}, shut down {is_shut_down}, {run_count} runs");
            let (disk, gap, gap_end) = with_a_gap_and_a_start();
            let mut node = None;
            for _ in 0..run_count {
                let operation = if fault == Fault::Io { Operation::Open } else { Operation::Write };
                let path = if fault == Fault::Io { ".log" } else { ".index" };
                disk.inject(FaultRule::once(operation, path, fault));
                let failing = Node::on(disk.clone(), small_segments(), "boot-1");
                assert!(failing.manager.is_failed(&partition()), "{what}");
                assert!(!failing.manager.is_waiting_for_space(), "{what}");
                let other = TopicPartition::new("other", 0);
                let other = failing.manager.get_or_create(&other, TopicId(9), Arc::clone(&failing.config));
                append(&other.unwrap(), batch(BASE_MS, &[b"goes on"])).unwrap();
                for ms in [1_000, 10_000, 20_000] {
                    failing.manager.maintain(now_at(ms));
                }
                if retried_here {
                    failing.manager.maintain(now_at(40_000));
                } else {
                    assert!(failing.manager.is_failed(&partition()), "{what}");
                    if is_shut_down {
                        failing.manager.shutdown(now_at(30_000)).unwrap();
                    }
                }
                if retried_here {
                    node = Some(failing);
                } else {
                    disk.crash(Crash::Process);
                }
            }
            let node = node.unwrap_or_else(|| Node::on(disk, small_segments(), "boot-1"));
            let log = node.log();
            let range = (log.log_start_offset(), log.log_end_offset(), log.hole());
            assert_eq!(range, (Offset(5), Offset(100), None), "{what}");
            let expected: Vec<i64> = (5..gap).chain(gap_end..100).collect();
            assert_eq!(offsets_of(&log, 5), expected, "{what}");
        }
    }
}

/// A process fails to recover a log after a reboot, and exits. The next process on the same boot must still know about
/// the reboot.
#[test]
fn a_log_that_failed_to_recover_after_a_power_loss_is_not_trusted_by_the_next_process() {
    let config = || LogConfig { flush_messages: None, ..small_segments() };
    for is_shut_down in [false, true] {
        let node = Node::new(config());
        let log = node.log();
        append_up_to(&log, 40, 0);
        log.sync().unwrap();
        let synced = log.recovery_point();
        append_up_to(&log, 70, 0);
        node.manager.maintain(now_at(10_000));
        let bases = bases(&node.disk);
        drop(log);
        let disk = node.disk.clone();
        drop(node);
        simulate_writeback(&disk);
        disk.crash(Crash::PowerLoss { seed: 1 });
        // Unsynced data is corrupt, but has the same length.
        let lost = bases.iter().copied().find(|&base| synced.get() < base).unwrap();
        disk.corrupt(&segment(lost, "log"), 100, 0xff).unwrap();
        disk.inject(FaultRule::once(Operation::Open, ".log", Fault::Io));
        let node = Node::on(disk.clone(), config(), "boot-2");
        assert!(node.manager.is_failed(&partition()));
        let other = TopicPartition::new("other", 0);
        let other = node.manager.get_or_create(&other, TopicId(9), Arc::clone(&node.config)).unwrap();
        append(&other, batch(BASE_MS, &[b"goes on"])).unwrap();
        node.manager.maintain(now_at(10_000));
        if is_shut_down {
            node.manager.shutdown(now_at(20_000)).unwrap();
        }
        drop(node);
        disk.crash(Crash::Process);
        let node = Node::on(disk, config(), "boot-2");
        let log = node.log();
        let end = log.log_end_offset();
        assert!(synced <= end && end.get() < lost + 5, "{is_shut_down}: it ends at {end}");
        assert_eq!(all_records(&log, 0, 500).len(), usize::try_from(end.get()).unwrap(), "{is_shut_down}");
    }
}

/// A recovery truncates a corrupt segment and is then interrupted. To the next recovery, that segment looks valid.
#[test]
fn an_interrupted_recovery_keeps_the_hole_that_it_created() {
    let config = LogConfig { cleanup_policy: CleanupPolicy::COMPACT, ..small_segments() };
    for base_at in [0, 1] {
        let mut stop = 0;
        loop {
            let node = Node::new(small_segments());
            append_up_to(&node.log(), 60, 0);
            let base = bases(&node.disk)[base_at];
            let disk = node.disk.clone();
            drop(node);
            SegmentFault::Byte.inject(&disk, base);
            disk.crash(Crash::Process);
            disk.stop_after(stop);
            let source_config = Arc::new(config.clone());
            let as_disk: Arc<dyn Disk> = Arc::new(disk.clone());
            let first = open_manager(&as_disk, &dir(), options("boot-1"), &source_config, now_at(0));
            let is_complete = first.is_ok_and(|manager| manager.failed().is_empty());
            disk.crash(Crash::Process);
            let node = Node::on(disk, config.clone(), "boot-1");
            let log = node.log();
            let range = (log.hole(), log.log_end_offset());
            assert_eq!(range, (Some(Offset(base + 4)), Offset(60)), "{base}, stopped after {stop}");
            if is_complete {
                break;
            }
            stop += 1;
        }
        assert!(stop > 3, "the recovery was interrupted at several points");
    }
}

/// A segment is created, but the disk is too full for its first batch. When the next process syncs data in it, it must
/// sync the directory entry too.
#[test]
fn a_segment_created_by_the_previous_process_gets_its_directory_entry_synced() {
    let node = Node::new(small_segments());
    append_up_to(&node.log(), 40, 0);
    let third = bases(&node.disk)[2];
    for is_shut_down in [false, true] {
        for seed in 0..20 {
            let what = format!("shut down {is_shut_down}, seed {seed}");
            let node = Node::new(small_segments());
            let log = node.log();
            append_up_to(&log, third, 0);
            log.sync().unwrap();
            let name = segment(third, "log").to_str().unwrap().to_owned();
            node.disk.inject(FaultRule::once(Operation::Write, name, Fault::NoSpace));
            append(&log, batch(BASE_MS, &[b"no room"])).unwrap_err();
            assert_eq!(log.segment_count(), 3);
            node.manager.maintain(now_at(10_000));
            if is_shut_down {
                node.manager.shutdown(now_at(11_000)).unwrap();
            }
            drop(log);
            let node = node.restart(Crash::Process, "boot-1");
            let log = node.log();
            append_up_to(&log, third + 1, 0);
            log.sync().unwrap();
            drop(log);
            let node = node.restart(Crash::PowerLoss { seed }, "boot-2");
            assert_eq!(node.log().log_end_offset(), Offset(third + 1), "{what}");
        }
    }
}

#[test]
fn a_lost_tail_is_reported_if_a_later_epoch_has_its_offsets_but_not_if_they_were_compacted() {
    for (next_offset, lost) in [(15, Some(Offset(15)..Offset(20))), (25, None)] {
        let node = Node::new(LogConfig::default());
        let log = node.log();
        append_up_to(&log, 20, 3);
        log.set_high_watermark(Offset(20));
        log.sync().unwrap();
        node.manager.maintain(now_at(10_000));
        let len_bytes = node.disk.read_file(&segment(0, "log")).unwrap().len() as u64;
        node.disk.open(&segment(0, "log"), OpenMode::ReadWrite).unwrap().truncate(len_bytes / 2).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        let log = node.log();
        assert_eq!(log.lost_tail().map(|tail| tail.end), Some(Offset(20)));
        let records = copied(batch(BASE_MS, &[b"of the next leader"]), next_offset, 4);
        log.append_as_follower(now_at(0), records, LeaderEpoch(4)).unwrap();
        assert_eq!((log.settle_lost_tail(None), log.lost_tail()), (lost, None));
    }
}

/// The checkpoint's size for the segment no longer applies, however long the file grows again.
#[test]
fn a_segment_found_shorter_is_not_trusted_by_its_checkpointed_size() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    append_up_to(&log, 20, 3);
    log.set_high_watermark(Offset(20));
    log.sync().unwrap();
    node.manager.maintain(now_at(10_000));
    let len_bytes = node.disk.read_file(&segment(0, "log")).unwrap().len() as u64;
    node.disk.open(&segment(0, "log"), OpenMode::ReadWrite).unwrap().truncate(len_bytes / 2).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    let log = node.log();
    let lost_tail = log.log_end_offset().get();
    assert!(node.manager.has_lost_records() && 0 < lost_tail && lost_tail < 20);
    // Use a different batch size, so that no batch starts at the checkpointed end of the segment.
    while log.log_end_offset().get() < 40 {
        let another = batch(BASE_MS, &[b"another value"]);
        log.append(now_at(0), another, AppendOrigin::Client, LeaderEpoch(3)).unwrap();
    }
    let node = node.restart(Crash::Process, "boot-1");
    let log = node.log();
    let found: Vec<i64> = all_records(&log, 0, 500).into_iter().map(|(offset, _)| offset).collect();
    assert!(found.iter().copied().eq(0..40), "{found:?}");
}

/// The log's only segment is lost after a kill. It ended at 16, after a checkpoint at 12, and may have been truncated
/// in between. Later appends are acknowledged and synced, and must survive the next kill.
#[test]
fn a_log_that_lost_its_only_segment_does_not_reuse_checkpointed_offsets() {
    for (truncation_offset, expected) in [(None, 12), (Some(16), 12), (Some(5), 5)] {
        let node = Node::new(LogConfig::default());
        let log = node.log();
        append_up_to(&log, 12, 0);
        node.manager.maintain(now_at(100_000));
        if let Some(truncation_offset) = truncation_offset {
            append_up_to(&log, 20, 0);
            log.truncate_to(now_at(100_001), Offset(truncation_offset)).unwrap();
        }
        append_up_to(&log, 16, 0);
        drop(log);
        let Node { disk, config, manager } = node;
        disk.crash(Crash::Process);
        drop(manager);
        disk.remove_file(&segment(0, "log")).unwrap();
        let node = Node::on(disk, (*config).clone(), "boot-1");
        let log = node.log();
        assert_eq!(log.log_end_offset(), Offset(expected), "truncated to {truncation_offset:?}");
        append_up_to(&log, 50, 0);
        log.sync().unwrap();
        drop(log);
        let node = node.restart(Crash::Process, "boot-1");
        assert!(
            node.manager.failed().is_empty(),
            "truncated to {truncation_offset:?}: {:?}",
            node.manager.failed()
        );
        assert_eq!(node.log().log_end_offset(), Offset(50), "truncated to {truncation_offset:?}");
    }
}
