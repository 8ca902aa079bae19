//! Appends, deletions and truncations on a full disk, including while a log that waits for disk space blocks
//! checkpoints.

use std::sync::Arc;

use crate::common::*;
use chronik_disk::{Crash, Disk, Fault, FaultRule, Operation, SimDisk};
use chronik_log::{AppendError, Log, LogConfig, LogError, LogManager};
use chronik_types::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId, TopicPartition};

const OTHER: TopicId = TopicId(9);
/// Enough space for a few records, but too little to recover the waiting log.
const LITTLE_BYTES: u64 = 100_000;

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 1_000,
        index_interval_bytes: 150,
        retention_ms: Some(1_000),
        ..LogConfig::default()
    }
}

fn other() -> TopicPartition {
    TopicPartition::new("other", 0)
}

/// A node with one log that cannot be recovered because the disk is full, and another log with 40 records.
fn with_log_waiting_for_space() -> Node {
    let node = Node::new(LogConfig { retention_ms: None, ..config() });
    let waiting = node.log();
    append(&waiting, batch(BASE_MS, &[b"waits"])).unwrap();
    let log = node.manager.get_or_create(&other(), OTHER, Arc::clone(&node.config)).unwrap();
    for at in 0..40 {
        append(&log, batch(BASE_MS, &[format!("value {at}").as_bytes()])).unwrap();
    }
    log.set_high_watermark(log.log_end_offset());
    node.manager.maintain(now_at(10_000));
    node.disk.crash(Crash::Process);
    let disk = node.disk.clone();
    drop((waiting, log, node));
    disk.remove_file(&partition_dir().join("partition.metadata")).unwrap();
    full(&disk);
    let node = Node::on(disk, config(), "boot-1");
    assert!(node.manager.is_waiting_for_space());
    node
}

fn full(disk: &SimDisk) {
    disk.set_capacity_bytes(Some(disk.used_bytes()));
}

fn free_some_space(disk: &SimDisk) {
    disk.set_capacity_bytes(Some(disk.used_bytes() + LITTLE_BYTES));
}

#[test]
fn a_creation_that_a_full_disk_interrupts_leaves_no_directory() {
    let node = Node::new(config());
    node.disk.inject(FaultRule::once(Operation::Write, "partition.metadata", Fault::NoSpace));
    let open = || node.manager.get_or_create(&other(), OTHER, Arc::clone(&node.config));
    assert!(matches!(open(), Err(LogError::DiskFull { .. })));
    let path = partition_dir().with_file_name(other().to_string());
    assert!(!node.disk.exists(&path).unwrap());
    append(&open().unwrap(), batch(BASE_MS, &[b"first"])).unwrap();
    assert!(node.disk.exists(&path).unwrap());
}

/// A log's deletion must be journaled before another log with its name exists.
#[test]
fn a_deletion_on_a_full_disk_is_journaled_before_the_name_is_reused() {
    for is_recreated in [true, false] {
        let node = with_log_waiting_for_space();
        assert!(node.manager.delete(now_at(20_000), &other()).unwrap());
        let recreated = TopicId(10);
        let open = || node.manager.get_or_create(&other(), recreated, Arc::clone(&node.config));
        if is_recreated {
            assert!(matches!(open(), Err(LogError::DiskFull { .. })), "the deletion is not journaled yet");
        }
        free_some_space(&node.disk);
        if is_recreated {
            append(&open().unwrap(), batch(BASE_MS, &[b"new"])).unwrap();
        } else {
            node.manager.maintain(now_at(30_000));
        }
        assert!(node.manager.is_waiting_for_space(), "so that there is no checkpoint");
        let node = node.restart(Crash::Process, "boot-1");
        let log = node.manager.get(&other());
        assert_eq!(log.as_ref().map(|log| log.topic_id()), is_recreated.then_some(recreated));
        if let Some(log) = log {
            assert_eq!(log.log_end_offset(), Offset(1));
        }
        node.disk.set_capacity_bytes(None);
        node.manager.maintain(now_at(60_000));
        assert!(!node.manager.is_waiting_for_space() && !node.manager.has_lost_records(), "{is_recreated}");
    }
}

/// A full disk does not block `DeleteRecords`. The journal entry is written once there is space.
#[test]
fn records_deleted_on_a_full_disk_do_not_reappear() {
    let node = with_log_waiting_for_space();
    let log = node.manager.get(&other()).unwrap();
    log.set_high_watermark(log.log_end_offset());
    assert_eq!(log.delete_records(Offset(30)).unwrap(), Offset(30));
    free_some_space(&node.disk);
    node.manager.maintain(now_at(20_000));
    assert!(node.manager.is_waiting_for_space(), "so that there is no checkpoint");
    drop(log);
    let node = node.restart(Crash::Process, "boot-1");
    assert!(Offset(30) <= node.manager.get(&other()).unwrap().log_start_offset());
}

/// Retention frees space on a full disk. After a crash, the deleted segments must not count as lost.
#[test]
fn segments_deleted_by_retention_on_a_full_disk_are_not_reported_as_lost() {
    let node = with_log_waiting_for_space();
    let log = node.manager.get(&other()).unwrap();
    log.set_high_watermark(log.log_end_offset());
    // Retention runs every five minutes, and files are removed a minute later.
    let mut now_ms = 400_000;
    node.manager.maintain(now_at(now_ms));
    assert!(Offset(0) < log.log_start_offset(), "old segments are deleted");
    let used_bytes = node.disk.used_bytes();
    for _ in 0..3 {
        now_ms += 61_000;
        node.manager.maintain(now_at(now_ms));
    }
    assert!(node.disk.used_bytes() < used_bytes, "and their files are gone");
    assert!(node.manager.is_waiting_for_space(), "so that there is no checkpoint");
    let start = log.log_start_offset();
    drop(log);
    let node = node.restart(Crash::Process, "boot-1");
    assert!(!node.manager.has_lost_records());
    let log = node.manager.get(&other()).unwrap();
    assert_eq!((log.log_start_offset(), log.hole()), (start, None));
}

const EPOCHS: &str = "leader-epoch-checkpoint";

/// A log of two batches of a producer, each under a leader epoch of its own.
fn two_epochs() -> (Node, Arc<Log>) {
    let node = Node::new(small_segments());
    let log = node.log();
    append_in(&log, 1, idempotent(5, 0, 0, &[b"a"])).unwrap();
    append_in(&log, 2, idempotent(5, 0, 1, &[b"b"])).unwrap();
    (node, log)
}

/// Truncation needs no disk space. Afterwards the truncated epoch is gone, and a retry of the truncated batch is
/// appended again and survives a restart.
#[test]
fn truncation_on_a_full_disk_discards_the_epoch_and_the_producer_state() {
    for (has_checkpoint, epoch) in [(true, 1), (false, 1), (true, 3), (false, 3)] {
        let what = format!("checkpoint {has_checkpoint}, epoch {epoch}");
        let (node, log) = two_epochs();
        if has_checkpoint {
            node.manager.maintain(now_at(10_000));
        }
        node.disk.inject(FaultRule::always(Operation::Write, EPOCHS, Fault::NoSpace));
        assert!(log.truncate_to(now_at(1), Offset(1)).unwrap(), "{what}");
        let state =
            (log.log_end_offset(), log.latest_epoch(), log.knows_producer(ProducerId(5), ProducerEpoch(0)));
        assert_eq!(state, (Offset(1), Some(LeaderEpoch(1)), true), "{what}");
        assert!(!log.truncate_to(now_at(1), Offset(1)).unwrap(), "{what}");
        let again = || append_in(&log, epoch, idempotent(5, 0, 1, &[b"b"]));
        assert!(again().is_err(), "{what}: an epoch is in its file before a record of it is in the log");
        node.disk.clear_faults();
        let appended = again().unwrap();
        assert_eq!((appended.first_offset, appended.is_duplicate), (Offset(1), false), "{what}");
        drop(log);
        let node = node.restart(Crash::Process, "boot-1");
        let log = node.log();
        assert_eq!(all_records(&log, 0, 1_000).len(), 2, "{what}");
        assert_eq!(log.latest_epoch(), Some(LeaderEpoch(epoch)), "{what}");
        assert!(!node.manager.has_lost_records(), "{what}");
    }
}

/// The process may crash before the leader epoch file is rewritten, so the file still has a truncated epoch.
#[test]
fn a_stale_epoch_file_is_ignored_beyond_the_truncation_offset() {
    let (node, log) = two_epochs();
    node.disk.inject(FaultRule::always(Operation::Write, EPOCHS, Fault::NoSpace));
    assert!(log.truncate_to(now_at(1), Offset(1)).unwrap());
    drop(log);
    node.disk.clear_faults();
    let node = node.restart(Crash::Process, "boot-1");
    let log = node.log();
    assert_eq!((log.log_end_offset(), log.latest_epoch()), (Offset(1), Some(LeaderEpoch(1))));
}

#[test]
fn a_log_that_is_emptied_on_a_full_disk_has_no_epochs() {
    let (node, log) = two_epochs();
    node.disk.inject(FaultRule::once(Operation::Write, EPOCHS, Fault::NoSpace));
    log.truncate_fully_and_start_at(now_at(1), Offset(100)).unwrap();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(100), Offset(100)));
    assert_eq!((log.latest_epoch(), log.knows_producer(ProducerId(5), ProducerEpoch(0))), (None, false));
    append_in(&log, 1, idempotent(5, 0, 7, &[b"c"])).unwrap();
    assert_eq!(node.disk.read_file(&file(EPOCHS)).unwrap(), b"0\n1\n1 100\n");
}

/// A truncation that fails on a read error has either changed nothing or taken the directory offline. The producer
/// state never includes batches that the log lacks.
#[test]
fn a_truncation_that_fails_on_a_read_error_changes_nothing() {
    let mut stopped_count = 0;
    for skip_count in 0..20 {
        let (node, log) = two_epochs();
        node.disk.inject(FaultRule::once(Operation::Read, ".log", Fault::Io).after(skip_count));
        let truncated = log.truncate_to(now_at(1), Offset(1));
        node.disk.clear_faults();
        if truncated.is_err() {
            stopped_count += 1;
            if log.check_usable().is_err() {
                continue;
            }
            assert_eq!(all_records(&log, 0, 1_000).len(), 2, "{skip_count}");
            assert!(log.truncate_to(now_at(1), Offset(1)).unwrap(), "{skip_count}");
        }
        let appended = append_in(&log, 3, idempotent(5, 0, 1, &[b"b"])).unwrap();
        assert!(!appended.is_duplicate, "{skip_count}");
    }
    assert!(stopped_count > 2);
}

/// A follower retries the truncation to a hole until there is disk space, which then removes the hole.
#[test]
fn a_retried_truncation_removes_the_hole() {
    for (full_file, close_second) in [(EPOCHS, true), (EPOCHS, false), ("hole", true)] {
        let node = Node::new(small_segments());
        let log = node.log();
        for at in 0..60 {
            append_in(&log, at / 20, idempotent(5, 0, at, &[format!("value {at}").as_bytes()])).unwrap();
        }
        log.set_high_watermark(Offset(60));
        log.sync().unwrap();
        node.manager.maintain(now_at(10_000));
        let bases = bases(&node.disk);
        drop(log);
        let disk = node.disk.clone();
        drop(node);
        disk.crash(Crash::Process);
        for lost in [bases[1], bases[3]] {
            disk.remove_file(&segment(lost, "log")).unwrap();
        }
        let node = Node::on(disk, small_segments(), "boot-1");
        let log = node.log();
        let hole = Offset(if close_second { bases[3] } else { bases[1] });
        let left = close_second.then_some(Offset(bases[1]));
        assert_eq!(log.hole(), Some(Offset(bases[1])));
        node.disk.inject(FaultRule::once(Operation::Write, full_file, Fault::NoSpace));
        let first = log.truncate_to(now_at(1), hole);
        assert_eq!(first.is_err(), full_file == "hole", "{first:?}");
        log.truncate_to(now_at(2), hole).unwrap();
        assert_eq!((log.hole(), log.log_end_offset()), (left, hole), "{full_file}, {close_second}");
    }
}

/// A deferred deletion entry in a directory that is now offline must not block the other directories.
#[test]
fn a_deferred_deletion_in_an_offline_directory_does_not_block_the_name() {
    let disk = SimDisk::new();
    let as_disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = Arc::new(config());
    let source_config = Arc::clone(&config);
    let source = Arc::new(move |_: &str| Arc::clone(&source_config));
    let dirs = vec!["/data".into(), "/more".into()];
    let starting = LogManager::open(as_disk, dirs, options("boot-1"), source, now_at(0)).unwrap();
    let manager = starting.finish(now_at(0));
    let open = |partition: &TopicPartition, id| manager.get_or_create(partition, id, Arc::clone(&config));
    let first = open(&other(), OTHER).unwrap();
    let next = TopicPartition::new("next", 0);
    let second = open(&next, TopicId(8)).unwrap();
    assert_ne!(first.log_dir(), second.log_dir());
    append(&second, batch(BASE_MS, &[b"a"])).unwrap();
    full(&disk);
    assert!(manager.delete(now_at(1), &other()).unwrap());
    // The deleted log's directory fails.
    let failing = TopicPartition::new("failing", 0);
    disk.set_capacity_bytes(None);
    let of_first = first.log_dir().to_owned();
    let held_back = FaultRule::always(Operation::Write, "chronik-journal", Fault::NoSpace);
    disk.inject(held_back);
    let failing = open(&failing, TopicId(7)).unwrap();
    assert_eq!(failing.log_dir(), of_first);
    disk.clear_faults();
    disk.inject(FaultRule::once(Operation::Write, "failing-0", Fault::Io));
    assert!(append(&failing, batch(BASE_MS, &[b"a"])).is_err());
    assert_eq!(manager.dirs().offline().len(), 1);
    let journal = of_first.join("chronik-journal").to_str().unwrap().to_owned();
    disk.inject(FaultRule::always(Operation::Write, journal, Fault::Io));
    let recreated = open(&other(), TopicId(10)).unwrap();
    assert_ne!(recreated.log_dir(), of_first);
}

#[test]
fn a_full_disk_rejects_appends_until_space_is_available() {
    let node = Node::new(small_segments());
    let log = node.log();
    append(&log, idempotent(1, 0, 0, &[b"a"])).unwrap();
    node.disk.set_capacity_bytes(Some(node.disk.used_bytes() + 30));
    for _ in 0..3 {
        let error = append(&log, idempotent(1, 0, 1, &[b"b"])).unwrap_err();
        assert!(matches!(error, AppendError::Log(LogError::DiskFull { .. })), "{error}");
        assert_eq!(error.error_code(), ErrorCode::KafkaStorageError);
    }
    assert_eq!(log.log_end_offset(), Offset(1));
    assert_eq!(all_records(&log, 0, 1000).len(), 1);
    // The failed batch leaves no bytes behind. The checkpoint may fail too.
    assert_eq!(node.disk.read_file(&segment(0, "log")).unwrap().len() as u64, log.size_bytes());
    node.manager.maintain(now_at(10_000));
    node.disk.set_capacity_bytes(None);
    assert_eq!(append(&log, idempotent(1, 0, 1, &[b"b"])).unwrap().first_offset, Offset(1));
    node.manager.maintain(now_at(20_000));
    drop(log);
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!(node.log().log_end_offset(), Offset(2));
}

#[test]
fn the_log_survives_the_disk_filling_up_at_any_point() {
    for free_bytes in (0..3000).step_by(37) {
        let node = Node::new(small_segments());
        let log = node.log();
        node.disk.set_capacity_bytes(Some(node.disk.used_bytes() + free_bytes));
        let mut acknowledged = 0;
        for at in 0..20 {
            match append(&log, batch(BASE_MS, &[format!("value {at}").as_bytes()])) {
                Ok(_) => acknowledged += 1,
                Err(error) => {
                    assert!(
                        matches!(error, AppendError::Log(LogError::DiskFull { .. })),
                        "{free_bytes}: {error}"
                    );
                    node.manager.maintain(now_at(10_000));
                    break;
                }
            }
        }
        assert_eq!(all_records(&log, 0, 1000).len(), acknowledged);
        // Deleting records needs no disk space.
        log.set_high_watermark(log.log_end_offset());
        assert_eq!(log.delete_records(log.log_end_offset()).unwrap(), log.log_end_offset());
        node.manager.maintain(now_at(11_000));
        node.manager.maintain(now_at(100_000));
        node.disk.set_capacity_bytes(None);
        let appended = append(&log, batch(BASE_MS, &[b"after"])).unwrap();
        assert_eq!(usize::try_from(appended.first_offset.get()).unwrap(), acknowledged);
        node.manager.maintain(now_at(200_000));
        drop(log);
        let node = node.restart(Crash::Process, "boot-1");
        assert_eq!(node.log().log_end_offset().get(), appended.first_offset.get() + 1, "{free_bytes}");
    }
}

/// A follower of a compacted log starts a segment after a gap, and the disk is too full for its first batch. The next
/// batch, from another leader or from its own producers, has a lower offset.
#[test]
fn an_empty_segment_after_a_gap_is_replaced_for_lower_offsets() {
    let node = Node::new(LogConfig { segment_bytes: 300, ..LogConfig::default() });
    let log = node.log();
    let value = vec![b'v'; 100];
    let copy = |offset, value: &[u8]| {
        let batch = copied(batch(BASE_MS, &[value]), offset, 0);
        log.append_as_follower(now_at(0), batch, LeaderEpoch(0))
    };
    while log.segment_count() < 2 {
        copy(log.log_end_offset().get(), &value).unwrap();
    }
    // The last segment is full.
    copy(log.log_end_offset().get(), &value[..60]).unwrap();
    let (end, count) = (log.log_end_offset(), log.segment_count());
    // The gap must overflow the relative offsets. After a smaller gap, the segment would start where the last one ends.
    let after_gap = end.get() + i64::from(i32::MAX) + 2;
    node.disk.inject(FaultRule::once(Operation::Write, format!("{after_gap:020}.log"), Fault::NoSpace));
    copy(after_gap, &value).unwrap_err();
    assert_eq!((log.log_end_offset(), log.segment_count()), (end, count + 1));
    // The replica becomes the leader.
    log.begin_epoch(LeaderEpoch(1)).unwrap();
    for at in 0..6 {
        append_in(&log, 1, batch(BASE_MS, &[format!("own {at}").as_bytes()])).unwrap();
    }
    log.sync().unwrap();
    let end = log.log_end_offset();
    drop(log);
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!((node.log().log_end_offset(), node.log().hole()), (end, None));
    assert!(!node.manager.has_lost_records());
    assert!(!bases(&node.disk).contains(&after_gap), "{:?}", bases(&node.disk));
}

#[test]
fn retried_appends_with_a_gap_leave_the_journal_its_space_for_truncations() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    let append_at = |offset| {
        log.append_as_follower(now_at(0), copied(batch(BASE_MS, &[&[7; 9_000]]), offset, 0), LeaderEpoch(0))
    };
    append_at(0).unwrap();
    append_at(1).unwrap();
    full(&node.disk);
    assert!((0..40_000).all(|_| append_at(5).is_err()));
    assert!(log.truncate_to(now_at(0), Offset(1)).unwrap());
}
