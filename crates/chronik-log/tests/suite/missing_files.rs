//! Files that another program deletes or shortens, under an open log or between two processes.

use std::ops::Range;
use std::sync::Arc;

use crate::common::compaction::*;
use crate::common::scrubbing::{pass, scrubbing};
use crate::common::*;
use chronik_disk::{Crash, Disk, Fault, FaultRule, OpenMode, Operation, SimDisk};
use chronik_log::{
    AppendOrigin, CleanupPolicy, Log, LogConfig, LogError, OffsetQuery, ReadRequest, Scrubber,
};
use chronik_protocol::records::BatchOptions;
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

const END: i64 = 40;

/// A restarted log of several segments, none of which is open, and their base offsets followed by the log end offset.
fn reopened() -> (Node, Vec<i64>) {
    let node = Node::on(written(true).0, small_segments(), "boot-1");
    let bases = bases(&node.disk).into_iter().chain([END]).collect();
    (node, bases)
}

fn remove_segment(disk: &SimDisk, base_offset: i64) {
    for extension in ["log", "index", "timeindex", "txnindex", "snapshot"] {
        disk.remove_file_if_exists(&segment(base_offset, extension)).unwrap();
    }
}

fn shorten(disk: &SimDisk, base_offset: i64) {
    let file = disk.open(&segment(base_offset, "log"), OpenMode::ReadWrite).unwrap();
    file.truncate(file.len_bytes().unwrap() - 5).unwrap();
    file.sync_data().unwrap();
}

fn scrub(node: &Node) {
    assert!(pass(&mut Scrubber::new(Arc::clone(&node.manager), scrubbing()), &mut 40_000).is_empty());
}

fn request(log: &Log, offset: i64) -> ReadRequest {
    let upper_bound_offset = log.log_end_offset();
    ReadRequest {
        start_offset: Offset(offset),
        max_bytes: 1 << 20,
        at_least_one_batch: true,
        upper_bound_offset,
    }
}

fn gaps(log: &Log) -> Vec<(i64, i64)> {
    log.gaps().into_iter().map(|gap| (gap.start.get(), gap.end.get())).collect()
}

fn offsets(log: &Log) -> Vec<i64> {
    all_records(log, log.log_start_offset().get(), 500).into_iter().map(|(offset, _)| offset).collect()
}

/// Verifies that the log guards exactly this gap, also after a restart, and serves the rest once that is accepted.
fn check_guarded(mut node: Node, lost: Range<i64>, what: &str) {
    for crash in [Crash::Process, Crash::PowerLoss { seed: 1 }] {
        let log = node.log();
        log.guard_gaps(Offset::ZERO);
        let state = (gaps(&log), log.log_start_offset().get(), log.log_end_offset().get());
        assert_eq!(state, (vec![(lost.start, lost.end)], 0, END), "{what}");
        let read = log.read(request(&log, lost.start));
        assert!(matches!(read, Err(LogError::Missing { .. })), "{what}: {read:?}");
        // A lookup by time may not pass the gap either.
        let first = log.offset_for(OffsetQuery::Timestamp(TimestampMs(0))).ok().flatten().map(|it| it.offset);
        assert_eq!(first, (0 < lost.start).then_some(Offset::ZERO), "{what}");
        for query in [OffsetQuery::Timestamp(TimestampMs(i64::MAX)), OffsetQuery::MaxTimestamp] {
            assert!(matches!(log.offset_for(query), Err(LogError::Missing { .. })), "{what}");
        }
        assert_eq!(node.manager.logs_with_losses().len(), 1, "{what}");
        log.sync().unwrap();
        node.manager.maintain(now_at(100_000));
        drop(log);
        node = node.restart(crash, if matches!(crash, Crash::Process) { "boot-2" } else { "boot-3" });
    }
    let log = node.log();
    log.guard_gaps(Offset::ZERO);
    log.set_high_watermark(Offset(END));
    assert_eq!(log.accept_gaps(&log.gaps(), Offset::ZERO).unwrap(), (lost.end - lost.start).unsigned_abs());
    assert_eq!(append(&log, batch(BASE_MS, &[b"next"])).unwrap().first_offset, Offset(END), "{what}");
    let expected: Vec<i64> = (0..=END).filter(|offset| !lost.contains(offset)).collect();
    assert_eq!((offsets(&log), log.hole()), (expected, None), "{what}");
}

#[test]
fn a_segment_deleted_under_an_open_log_becomes_a_guarded_gap() {
    for at in 0..reopened().1.len() - 1 {
        let (node, bases) = reopened();
        remove_segment(&node.disk, bases[at]);
        scrub(&node);
        assert_eq!(node.log().missing_offset_count(), (bases[at + 1] - bases[at]).unsigned_abs());
        check_guarded(node, bases[at]..bases[at + 1], &format!("segment {at}"));
    }
}

#[test]
fn a_segment_shortened_under_an_open_log_keeps_its_complete_batches() {
    for at in 0..reopened().1.len() - 1 {
        let (node, bases) = reopened();
        shorten(&node.disk, bases[at]);
        scrub(&node);
        check_guarded(node, bases[at + 1] - 1..bases[at + 1], &format!("segment {at}"));
    }
}

#[test]
fn a_failed_read_has_the_files_checked_before_the_next_pass() {
    let (node, bases) = reopened();
    let mut scrubber = Scrubber::new(Arc::clone(&node.manager), scrubbing());
    pass(&mut scrubber, &mut 40_000);
    let log = node.log();
    // Closes the files that the pass has opened.
    node.disk.remove_file(&file("partition.metadata")).unwrap();
    log.report_missing_file();
    scrubber.step(now_at(40_999));
    remove_segment(&node.disk, 0);
    assert!(log.read(request(&log, 0)).is_err());
    scrubber.step(now_at(40_999));
    assert_eq!(gaps(&log), [(0, bases[1])]);
}

#[test]
fn a_deleted_directory_is_restored_from_the_files_that_are_still_open() {
    let node = Node::new(small_segments());
    let log = node.log();
    append_values(&log, 38);
    let active = *bases(&node.disk).last().unwrap();
    node.disk.remove_dir_all(&partition_dir()).unwrap();
    append_values(&log, 39);
    node.manager.maintain(now_at(1_000));
    assert_eq!((gaps(&log), bases(&node.disk)), (vec![(0, active)], vec![active]));
    append_values(&log, 40);
    drop(log);
    check_guarded(node.restart(Crash::Process, "boot-1"), 0..active, "directory");
}

#[test]
fn an_append_to_a_deleted_directory_fails_without_taking_the_disk_offline() {
    let (node, _) = reopened();
    let log = node.log();
    node.disk.remove_dir_all(&partition_dir()).unwrap();
    assert!(append(&log, batch(BASE_MS, &[b"refused"])).is_err());
    log.check_usable().unwrap();
    scrub(&node);
    drop(log);
    check_guarded(node, 0..END, "directory");
}

#[test]
fn no_operation_on_a_deleted_directory_takes_the_disk_offline() {
    type Operation = fn(&Node, &Log);
    let operations: [(&str, Operation); 6] = [
        ("sync", |_, log| assert!(matches!(log.sync(), Err(LogError::FileDeleted(_))))),
        ("truncate the last batch", |_, log| assert!(log.truncate_to(now_at(0), Offset(END - 1)).unwrap())),
        ("truncate segments", |_, log| assert!(log.truncate_to(now_at(0), Offset(END / 2)).unwrap())),
        ("truncate all", |_, log| assert!(log.truncate_to(now_at(0), Offset::ZERO).unwrap())),
        ("restart later", |_, log| log.truncate_fully_and_start_at(now_at(0), Offset(END + 5)).unwrap()),
        ("delete records", |node, log| {
            log.set_high_watermark(Offset(END));
            drop(log.delete_records(Offset(END / 2)));
            node.manager.maintain(now_at(600_000));
        }),
    ];
    for (name, operation) in operations {
        let node = Node::new(small_segments());
        let log = node.log();
        append_values(&log, 40);
        node.disk.remove_dir_all(&partition_dir()).unwrap();
        operation(&node, &log);
        assert!(log.check_usable().is_ok(), "{name}");
        scrub(&node);
        let end = Offset(log.log_end_offset().get() + 1);
        append(&log, batch(BASE_MS, &[b"later"])).unwrap();
        assert_eq!(log.sync().unwrap(), end, "{name}");
        drop(log);
        assert_eq!(
            node.restart(Crash::PowerLoss { seed: 1 }, "boot-2").log().log_end_offset(),
            end,
            "{name}"
        );
    }
}

#[test]
fn nothing_is_written_in_the_place_of_a_deleted_log_directory() {
    let (node, _) = reopened();
    let log = node.log();
    node.disk.remove_dir_all(&dir()).unwrap();
    scrub(&node);
    assert!(append(&log, batch(BASE_MS, &[b"refused"])).is_err() && log.check_usable().is_err());
    assert!(!node.disk.exists(&dir()).unwrap());
}

#[test]
fn deleted_auxiliary_files_are_rebuilt_with_the_same_contents() {
    let node = Node::new(small_segments());
    for producer in (0..12).map(ProducerId) {
        let options = BatchOptions {
            producer_id: producer,
            producer_epoch: ProducerEpoch(0),
            ..BatchOptions::default()
        };
        let records = batch_with(BatchOptions { is_transactional: true, ..options }, BASE_MS, &[b"value"]);
        for batch in [records, control_batch(options, BASE_MS, false)] {
            node.log().append(now_at(0), batch, AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
        }
    }
    node.log().set_high_watermark(Offset(24));
    node.manager.shutdown(now_at(1_000)).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    let names = node.disk.read_dir(&partition_dir()).unwrap().into_iter().filter(|entry| 0 < entry.len_bytes);
    let paths = names.map(|entry| file(&entry.name));
    let paths: Vec<_> =
        paths.filter(|path| path.extension().is_none_or(|it| it != "log" && it != "snapshot")).collect();
    assert!(paths.iter().any(|path| path.extension().is_some_and(|it| it == "txnindex")));
    for path in paths {
        let contents = node.disk.read_file(&path).unwrap();
        node.disk.remove_file(&path).unwrap();
        scrub(&node);
        assert_eq!((node.disk.read_file(&path).unwrap(), node.log().hole()), (contents, None), "{path:?}");
    }
}

#[test]
fn overwritten_auxiliary_files_are_rebuilt_with_the_same_contents() {
    let other_topic = b"version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAAAQ\n".as_slice();
    let mut wrong = Vec::new();
    for (path, other) in [
        (segment(0, "index"), [1; 400].as_slice()),
        (segment(0, "timeindex"), &[1; 400]),
        (file("leader-epoch-checkpoint"), b"0\n1\n3 0\n"),
        (file("partition.metadata"), other_topic),
    ] {
        let contents = reopened().0.disk.read_file(&path).unwrap();
        for damaged in [&vec![0; contents.len()], &contents[..3], &[], other] {
            for is_running in [true, false] {
                let (mut node, _) = reopened();
                node.disk.replace_file(&path, damaged).unwrap();
                if !is_running {
                    node = node.restart(Crash::Process, "boot-1");
                }
                scrub(&node);
                if node.disk.read_file(&path).unwrap() != contents || node.log().hole().is_some() {
                    wrong.push(format!("{}: {} bytes, running: {is_running}", path.display(), damaged.len()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_truncation_does_not_take_its_largest_timestamp_from_a_zeroed_index() {
    let node = Node::new(small_segments());
    let log = node.log();
    for at in 0..30 {
        append(&log, batch(BASE_MS - at, &[b"value"])).unwrap();
    }
    let path = segment(0, "timeindex");
    node.disk.replace_file(&path, &vec![0; node.disk.read_file(&path).unwrap().len()]).unwrap();
    log.truncate_to(now_at(0), Offset(10)).unwrap();
    assert_eq!(log.segments_from(now_at(0), Offset::ZERO)[0].retention_ms, BASE_MS);
}

#[test]
fn a_truncation_survives_a_flipped_position_in_the_offset_index() {
    for end in 5..25 {
        let node = Node::new(LogConfig { index_interval_bytes: 1, ..LogConfig::default() });
        append_values(&node.log(), 30);
        node.manager.shutdown(now_at(0)).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        let log = node.log();
        // Each entry has 8 bytes, and the first batch has none.
        node.disk.corrupt(&segment(0, "index"), (end - 1) * 8 - 1, 1).unwrap();
        log.truncate_to(now_at(0), Offset(end.cast_signed())).unwrap();
        append(&log, batch(BASE_MS, &[b"value"])).unwrap();
    }
}

#[test]
fn a_compacted_segment_that_is_replaced_by_its_uncompacted_copy_is_read_again() {
    // With equal batches, the former size is a batch boundary of the copy.
    for (is_open, first_value, is_merged) in
        [(false, "value", false), (false, "v", false), (true, "v", false), (false, "v", true)]
    {
        let config = LogConfig { cleanup_policy: CleanupPolicy::COMPACT, ..small_segments() };
        let node = file_backed(config.clone());
        let log = node.log();
        append_keyed(&log, None, &["key"], Some(first_value));
        for _ in 1..if is_merged { 20 } else { 10 } {
            append_keyed(&log, None, &["key"], Some("value"));
        }
        roll_segment(&log);
        let (copy, copy_end) = (node.disk.read_file(&segment(0, "log")).unwrap(), bases(&node.disk)[1]);
        log.update_config(Arc::new(LogConfig { segment_bytes: 5_000, ..config }));
        clean(&mut worker(&node.manager, small_steps()), now_at(1_000));
        let end = log.log_end_offset().get();
        if is_open {
            assert_eq!(offsets(&log), [end - 2, end - 1]);
        }
        node.disk.replace_file(&segment(0, "log"), &copy).unwrap();
        let read = log.read(request(&log, 5));
        assert!(read.map_or(true, |it| it.first_offset.get() <= end - 2), "the key's last record is skipped");
        scrub(&node);
        if is_merged {
            assert_eq!(gaps(&log), [(copy_end, end - 1)]);
            continue;
        }
        let expected: Vec<_> = (if is_open { end - 2 } else { 0 }..end).collect();
        assert_eq!((offsets(&log), log.hole()), (expected.clone(), None));
        let node = restart(node, Crash::Process, "boot-1");
        assert_eq!((offsets(&node.log()), node.log().hole()), (expected, None));
    }
}

#[test]
fn a_failed_sync_of_a_segment_that_is_copied_back_takes_the_log_directory_offline() {
    for (operation, name) in [(Operation::Sync, ".log.tmp"), (Operation::SyncDir, "orders-0")] {
        let node = Node::new(small_segments());
        let log = node.log();
        append_values(&log, 5);
        node.disk.remove_file(&segment(0, "log")).unwrap();
        node.disk.inject(FaultRule::once(operation, name, Fault::Io));
        scrub(&node);
        assert!(log.check_usable().is_err() && log.hole().is_none(), "{operation:?}");
        assert!(node.disk.exists(&dir().join(".chronik_sync_failed")).unwrap(), "{operation:?}");
    }
}

#[test]
fn a_segment_lost_after_a_clean_shutdown_becomes_a_gap_also_across_a_reboot() {
    let bases = reopened().1;
    for at in 0..bases.len() - 1 {
        for is_deleted in [false, true] {
            let (disk, _) = written(true);
            let start = if is_deleted { bases[at] } else { bases[at + 1] - 1 };
            if is_deleted {
                remove_segment(&disk, bases[at]);
            } else {
                shorten(&disk, bases[at]);
            }
            let node = Node::on(disk, small_segments(), "boot-2");
            check_guarded(node, start..bases[at + 1], &format!("segment {at}, deleted: {is_deleted}"));
        }
    }
}

#[test]
fn a_segment_that_no_checkpoint_lists_is_missed_after_a_kill() {
    for at in 0..2 {
        let node = Node::new(small_segments());
        let log = node.log();
        node.manager.maintain(now_at(10_000));
        append_values(&log, 40);
        drop(log);
        let bases = bases(&node.disk);
        remove_segment(&node.disk, bases[at]);
        check_guarded(
            node.restart(Crash::Process, "boot-1"),
            bases[at]..bases[at + 1],
            &format!("segment {at}"),
        );
    }
}

#[test]
fn a_segment_written_again_after_a_truncation_is_missed_after_a_kill() {
    let (node, known) = reopened();
    let log = node.log();
    assert!(log.truncate_to(now_at(0), Offset(known[1])).unwrap());
    append_values(&log, 40);
    drop(log);
    let bases = bases(&node.disk);
    remove_segment(&node.disk, bases[1]);
    check_guarded(node.restart(Crash::Process, "boot-1"), bases[1]..bases[2], "after a truncation");
}

#[test]
fn a_segment_lost_after_a_kill_before_the_first_checkpoint_is_reported() {
    // After a reboot, the controller assumes a loss anyway.
    for is_same_boot in [true, false] {
        let node = Node::new(small_segments());
        append_values(&node.log(), 40);
        remove_segment(&node.disk, bases(&node.disk)[1]);
        let disk = node.disk.clone();
        disk.crash(Crash::Process);
        drop(node);
        let mut options = options(if is_same_boot { "boot-1" } else { "boot-2" });
        options.dirs.is_same_boot = is_same_boot;
        let node = Node::with_options(disk, small_segments(), options);
        assert_eq!(node.manager.has_lost_records(), is_same_boot);
    }
}

#[test]
fn read_committed_waits_before_a_gap_that_may_have_had_markers() {
    let (node, bases) = reopened();
    remove_segment(&node.disk, bases[1]);
    scrub(&node);
    let log = node.log();
    assert!(log.read(request(&log, 0)).is_ok() && log.read_committed(request(&log, bases[2])).is_ok());
    assert!(matches!(log.read_committed(request(&log, 0)), Err(LogError::Missing { .. })));
}

#[test]
fn deleting_records_shrinks_a_gap_and_then_ends_it() {
    let (node, bases) = reopened();
    remove_segment(&node.disk, bases[1]);
    scrub(&node);
    let log = node.log();
    log.delete_records(Offset(bases[1] + 1)).unwrap();
    assert_eq!((gaps(&log), log.hole_within()), (vec![(bases[1] + 1, bases[2])], Some(Offset(bases[1] + 1))));
    log.delete_records(Offset(bases[2])).unwrap();
    assert!(log.hole().is_none() && !log.is_awaiting_repair() && !node.disk.exists(&file("hole")).unwrap());
}

#[test]
fn retention_passes_a_gap_only_together_with_a_later_segment() {
    let (node, bases) = reopened();
    remove_segment(&node.disk, bases[1]);
    scrub(&node);
    let log = node.log();
    for (now_ms, excess_bytes, start) in [(700_000, 1_000, 0), (1_400_000, 2_000, bases[3])] {
        let retention_bytes = Some(log.size_bytes().saturating_sub(excess_bytes).max(1));
        log.update_config(Arc::new(LogConfig { retention_bytes, ..small_segments() }));
        node.manager.maintain(now_at(now_ms));
        assert_eq!((log.log_start_offset(), log.is_awaiting_repair()), (Offset(start), start == 0));
    }
}

#[test]
fn a_deleted_index_of_the_active_segment_is_not_continued_after_zeros() {
    let [intact, damaged] = [false, true].map(|is_deleted| {
        let node = Node::new(small_segments());
        append_values(&node.log(), 7);
        node.manager.maintain(now_at(10_000));
        if is_deleted {
            node.disk.remove_file(&segment(0, "index")).unwrap();
        }
        append_values(&node.log(), 12);
        // The background sync writes the new entries.
        node.manager.maintain(now_at(70_000));
        scrub(&node);
        node.disk.read_file(&segment(0, "index")).unwrap()
    });
    assert_eq!(damaged, intact);
}

#[test]
fn a_deleted_active_segment_is_copied_back_before_a_roll_or_a_shutdown() {
    for is_full in [false, true] {
        let node = Node::new(small_segments());
        append_values(&node.log(), 13);
        remove_segment(&node.disk, 0);
        if is_full {
            assert!(append(&node.log(), batch(BASE_MS, &[b"refused"])).is_err());
        }
        node.manager.shutdown(now_at(1_000)).unwrap();
        assert_eq!(offsets(&node.restart(Crash::Process, "boot-1").log()), (0..13).collect::<Vec<_>>());
    }
}

#[test]
fn a_log_whose_directory_is_gone_can_be_deleted() {
    let (node, _) = reopened();
    node.disk.remove_dir_all(&partition_dir()).unwrap();
    node.manager.delete(now_at(40_000), &partition()).unwrap();
    assert!(node.manager.logs().is_empty() && !node.manager.dirs().has_failed());
}

#[test]
fn an_index_without_the_newest_segments_is_reported_as_a_loss_after_a_kill() {
    let node = Node::new(small_segments());
    let log = node.log();
    node.manager.maintain(now_at(10_000));
    append_values(&log, 40);
    drop(log);
    for base_offset in bases(&node.disk).split_off(2) {
        node.disk.remove_file(&segment(base_offset, "log")).unwrap();
    }
    assert!(node.restart(Crash::Process, "boot-1").manager.has_lost_records());
}
