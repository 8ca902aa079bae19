//! Recovery after a power loss has dropped parts of a log.

use crate::common::*;
use chronik_disk::{Crash, Disk, Fault, FaultRule, OpenMode, Operation, SimDisk};
use chronik_log::{AppendOrigin, LogConfig, LogFormat, ManagerOptions, read_set_aside_batches};
use chronik_protocol::records::BatchIter;
use chronik_types::{LeaderEpoch, Offset, TopicId, TopicPartition};

/// Before the first checkpoint, only the later segments show that a log's first segment is missing.
#[test]
fn a_log_that_lost_its_first_segment_reports_its_former_start() {
    let started = |damage: &dyn Fn(&SimDisk, &chronik_log::Log, &[i64])| {
        let node = Node::new(small_segments());
        let log = node.log();
        append_values(&log, 40);
        log.set_high_watermark(log.log_end_offset());
        log.sync().unwrap();
        let bases = bases(&node.disk);
        damage(&node.disk, &log, &bases);
        drop(log);
        (node, bases)
    };
    let lose_first = |disk: &SimDisk, _: &chronik_log::Log, _: &[i64]| {
        disk.remove_file(&segment(0, "log")).unwrap();
        disk.sync_dir(&partition_dir()).unwrap();
    };
    let (node, bases) = started(&lose_first);
    let mut node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
    for boot in ["boot-2", "boot-3"] {
        let log = node.log();
        let range = (log.log_start_offset(), log.log_end_offset());
        assert_eq!((log.hole(), range), (Some(Offset(0)), (Offset(bases[1]), Offset(40))), "{boot}");
        node.manager.maintain(now_at(20_000));
        drop(log);
        node = node.restart(Crash::Process, boot);
    }
    assert!(node.log().truncate_to(now_at(30_000), Offset(0)).unwrap());
    let node = node.restart(Crash::Process, "boot-3");
    let log = node.log();
    assert_eq!((log.hole(), log.log_start_offset(), log.log_end_offset()), (None, Offset(0), Offset(0)));

    // A replica that becomes leader accepts the log as complete.
    let (node, bases) = started(&lose_first);
    let node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
    node.log().accept_gaps(&node.log().gaps(), Offset::ZERO).unwrap();
    node.manager.maintain(now_at(20_000));
    let node = node.restart(Crash::Process, "boot-3");
    let log = node.log();
    assert_eq!(
        (log.hole(), log.log_start_offset()),
        (None, Offset(bases[1])),
        "the checkpoint has its start"
    );

    // Deleted records do not count as lost.
    let (node, bases) = started(&|_, log, bases| {
        log.delete_records(Offset(bases[2])).unwrap();
    });
    let node = node.restart(Crash::Process, "boot-2");
    let log = node.log();
    assert_eq!((log.hole(), log.log_start_offset()), (None, Offset(bases[2])));
}

fn delete_journals(node: &Node) {
    for entry in node.disk.read_dir(&dir()).unwrap().iter().filter(|it| it.name.contains("journal")) {
        node.disk.remove_file(&dir().join(&entry.name)).unwrap();
    }
}

#[test]
fn records_that_were_fetched_again_outlast_the_deletion_of_the_journal() {
    let node = Node::new(LogConfig::default());
    append_values(&node.log(), 3);
    node.manager.shutdown(now_at(0)).unwrap();
    node.disk.remove_file(&segment(0, "log")).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    node.manager.shutdown(now_at(0)).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    node.log().truncate_to(now_at(0), Offset(0)).unwrap();
    append_values(&node.log(), 3);
    delete_journals(&node);
    let log = node.restart(Crash::Process, "boot-1").log();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(0), Offset(3)));
}

#[test]
fn records_before_the_checkpointed_start_outlast_the_deletion_of_the_journal() {
    let node = Node::new(LogConfig::default());
    node.log().truncate_fully_and_start_at(now_at(0), Offset(9)).unwrap();
    node.manager.shutdown(now_at(0)).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    node.log().truncate_to(now_at(0), Offset(0)).unwrap();
    append_values(&node.log(), 3);
    delete_journals(&node);
    let log = node.restart(Crash::Process, "boot-1").log();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(0), Offset(3)));
}

#[test]
fn a_discarded_checkpoint_still_shows_that_the_first_segment_is_missing() {
    let node = Node::new(small_segments());
    append_values(&node.log(), 40);
    node.manager.shutdown(now_at(0)).unwrap();
    let bases = bases(&node.disk);
    node.disk.remove_file(&segment(0, "log")).unwrap();
    // The split of a corrupt segment leaves a file that the checkpoint does not list.
    let bytes = node.disk.read_file(&segment(bases[1], "log")).unwrap();
    let first = BatchIter::new(&bytes).next().unwrap().unwrap().bytes.len();
    node.disk.replace_file(&segment(bases[1], "log"), &bytes[..first]).unwrap();
    node.disk.replace_file(&segment(bases[1] + 1, "log"), &bytes[first..]).unwrap();
    assert_eq!(node.restart(Crash::Process, "boot-1").log().hole(), Some(Offset::ZERO));
}

#[test]
fn a_missing_first_segment_is_found_without_the_journal() {
    for has_checkpoint in [false, true] {
        let mut node = Node::new(small_segments());
        drop(node.log());
        if has_checkpoint {
            node.manager.shutdown(now_at(0)).unwrap();
            node = node.restart(Crash::Process, "boot-1");
        }
        append_values(&node.log(), 40);
        delete_journals(&node);
        node.disk.remove_file(&segment(0, "log")).unwrap();
        assert_eq!(
            node.restart(Crash::Process, "boot-1").log().hole(),
            Some(Offset::ZERO),
            "{has_checkpoint}"
        );
    }
}

#[test]
fn a_missing_segment_that_follows_the_checkpoint_is_found_without_the_journal() {
    for (is_checkpointed, is_topic_unknown) in [(true, false), (false, false), (false, true)] {
        let node = Node::new(LogConfig { is_topic_unknown, ..small_segments() });
        if is_checkpointed {
            append_values(&node.log(), 1);
        }
        node.manager.shutdown(now_at(0)).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        append_values(&node.log(), 100);
        let missing = node.log().segments_from(now_at(0), Offset::ZERO)[1].base_offset;
        delete_journals(&node);
        for extension in ["log", "index", "timeindex"] {
            drop(node.disk.remove_file(&segment(missing.get(), extension)));
        }
        let hole = node.restart(Crash::Process, "boot-1").log().hole();
        assert_eq!(hole, Some(missing), "{is_checkpointed}, {is_topic_unknown}");
    }
}

/// A full disk may leave the files for Kafka without the first checkpoint.
#[test]
fn a_missing_first_segment_is_found_with_only_kafkas_checkpoints() {
    let node = Node::new(small_segments());
    append_values(&node.log(), 40);
    node.manager.shutdown(now_at(0)).unwrap();
    for entry in node.disk.read_dir(&dir()).unwrap().iter().filter(|it| it.name.starts_with("chronik-")) {
        node.disk.remove_file(&dir().join(&entry.name)).unwrap();
    }
    node.disk.remove_file(&segment(0, "log")).unwrap();
    assert_eq!(node.restart(Crash::Process, "boot-1").log().hole(), Some(Offset::ZERO));
}

#[test]
fn hole_outlasts_the_deletion_of_its_file() {
    let node = Node::new(small_segments());
    append_values(&node.log(), 40);
    node.manager.shutdown(now_at(0)).unwrap();
    let hole = bases(&node.disk)[1];
    node.disk.remove_file(&segment(hole, "log")).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    node.manager.shutdown(now_at(0)).unwrap();
    // A node that has lost its metadata does not know the format at its start.
    let options = ManagerOptions { format: LogFormat::Initial, ..options("boot-1") };
    let node = Node::with_options(node.disk.clone(), small_segments(), options);
    node.manager.shutdown(now_at(0)).unwrap();
    node.disk.remove_file(&partition_dir().join("hole")).unwrap();
    assert_eq!(node.restart(Crash::Process, "boot-1").log().hole(), Some(Offset(hole)));
}

#[test]
fn a_flipped_base_offset_or_epoch_does_not_make_a_log_newer() {
    for (count, position) in [(1, 4), (2, 4), (1, 14), (2, 14)] {
        let node = Node::new(LogConfig::default());
        node.manager.shutdown(now_at(0)).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        append_values(&node.log(), count);
        node.disk.corrupt(&segment(0, "log"), position, 0x40).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        assert_eq!((node.log().log_end_offset(), node.manager.has_lost_records()), (Offset(0), true));
    }
}

#[test]
fn a_flipped_last_base_offset_is_not_taken_for_compaction() {
    for flipped_bits in [2, 6] {
        let node = Node::new(LogConfig { has_gaps: true, ..LogConfig::default() });
        node.manager.shutdown(now_at(0)).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        append_values(&node.log(), 2);
        node.disk.corrupt(&segment(0, "log"), node.log().size_bytes() / 2 + 7, flipped_bits).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        assert_eq!(
            (node.log().hole_inside_segment(), node.manager.has_lost_records()),
            (Some(Offset(1)), true)
        );
    }
}

#[test]
fn an_end_from_before_a_truncation_does_not_confirm_a_flipped_base_offset() {
    let outcomes = [false, true].map(|is_checkpointed| {
        let node = Node::new(LogConfig::default());
        append_values(&node.log(), 10);
        node.manager.shutdown(now_at(0)).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        if is_checkpointed {
            append_values(&node.log(), 11);
            node.manager.maintain(now_at(10_000));
            node.log().truncate_to(now_at(0), Offset(10)).unwrap();
        }
        node.log().truncate_to(now_at(0), Offset(8)).unwrap();
        if is_checkpointed {
            node.manager.maintain(now_at(20_000));
        }
        let position = node.log().size_bytes();
        append_values(&node.log(), 9);
        node.disk.corrupt(&segment(0, "log"), position + 7, 1).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        (node.log().log_end_offset(), node.manager.has_lost_records())
    });
    assert_eq!(outcomes, [(Offset(8), true); 2]);
}

#[test]
fn an_epoch_without_records_does_not_make_later_batches_seem_flipped() {
    let node = Node::new(LogConfig::default());
    append_in(&node.log(), 4, idempotent(1, 0, 0, &[b"v"])).unwrap();
    node.log().begin_epoch(LeaderEpoch(5)).unwrap();
    // A duplicate writes the epoch to the file, but no record.
    append_in(&node.log(), 5, idempotent(1, 0, 0, &[b"v"])).unwrap();
    node.manager.shutdown(now_at(0)).unwrap();
    let epoch_file = |node: &Node| node.disk.read_file(&file("leader-epoch-checkpoint")).unwrap();
    let before = epoch_file(&node);
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!(epoch_file(&node), before, "a start on a full disk could not write it");
    node.log().append_as_follower(now_at(0), copied(batch(BASE_MS, &[b"v"]), 1, 4), LeaderEpoch(6)).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!((node.log().hole(), node.manager.has_lost_records()), (None, false));
}

#[test]
fn a_flipped_epoch_does_not_extend_the_epoch_before_it() {
    for (mask, hole) in [(0, None), (1, Some(Offset(1)))] {
        let node = Node::new(LogConfig::default());
        node.manager.shutdown(now_at(0)).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        let append = |node: &Node, offset, epoch| {
            let records = copied(batch(BASE_MS, &[b"v"]), offset, epoch);
            node.log().append_as_follower(now_at(0), records, LeaderEpoch(epoch)).unwrap();
        };
        append(&node, 0, 4);
        node.manager.shutdown(now_at(0)).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        let position = node.log().size_bytes();
        (1..3).for_each(|offset| append(&node, offset, 5));
        node.disk.corrupt(&segment(0, "log"), position + 15, mask).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        assert_eq!((node.log().hole(), node.manager.has_lost_records()), (hole, hole.is_some()));
    }
}

/// The leader has accepted a loss, or has compacted the log under an earlier policy.
#[test]
fn a_replicated_gap_survives_a_crash_whatever_the_cleanup_policy() {
    for (crash, boot) in [(Crash::Process, "boot-1"), (Crash::PowerLoss { seed: 1 }, "boot-2")] {
        let node = Node::new(LogConfig::default());
        for offset in [0, 5, 6, 9] {
            let records = copied(batch(BASE_MS, &[b"v"]), offset, 0);
            node.log().append_as_follower(now_at(0), records, LeaderEpoch(0)).unwrap();
        }
        node.log().sync().unwrap();
        let node = node.restart(crash, boot);
        let log = node.log();
        assert_eq!(
            (log.log_end_offset(), log.hole(), node.manager.has_lost_records()),
            (Offset(10), None, false)
        );
    }
}

#[test]
fn the_checkpoint_corrects_a_flipped_cleaner_offset() {
    let node =
        Node::new(LogConfig { cleanup_policy: chronik_log::CleanupPolicy::COMPACT, ..small_segments() });
    for offset in 0..40 {
        let records = copied(batch(BASE_MS, &[b"v"]), offset, 0);
        node.log().append_as_follower(now_at(0), records, LeaderEpoch(0)).unwrap();
    }
    node.manager.shutdown(now_at(0)).unwrap();
    let cleaned = format!("0\n1\n{} {} 8\n", partition().topic, partition().partition);
    node.disk.replace_file(&dir().join("cleaner-offset-checkpoint"), cleaned.as_bytes()).unwrap();
    assert_eq!(node.restart(Crash::Process, "boot-1").log().cleaned_up_to(), Some(Offset::ZERO));
}

#[test]
fn hole_outlasts_a_failed_recovery_and_the_deletion_of_its_file() {
    let node = Node::new(small_segments());
    append_values(&node.log(), 40);
    node.manager.shutdown(now_at(0)).unwrap();
    let hole = bases(&node.disk)[1];
    node.disk.remove_file(&segment(hole, "log")).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    node.manager.shutdown(now_at(0)).unwrap();
    node.disk.remove_file(&partition_dir().join("hole")).unwrap();
    node.disk.remove_file(&segment(0, "index")).unwrap();
    node.disk.inject(FaultRule::once(Operation::Open, ".log", Fault::Io));
    let node = node.restart(Crash::Process, "boot-1");
    assert!(node.manager.is_failed(&partition()));
    node.manager.shutdown(now_at(0)).unwrap();
    assert_eq!(node.restart(Crash::Process, "boot-1").log().hole(), Some(Offset(hole)));
}

#[test]
fn a_last_gap_of_an_earlier_format_is_fetched_again_but_is_no_loss() {
    let config = LogConfig { has_gaps: true, ..LogConfig::default() };
    let options = ManagerOptions { format: LogFormat::KeptEnd, ..options("boot-1") };
    let start = |disk: &SimDisk| Node::with_options(disk.clone(), config.clone(), options.clone());
    let disk = SimDisk::new();
    start(&disk).manager.shutdown(now_at(0)).unwrap();
    let node = start(&disk);
    for offset in [0, 5] {
        let records = copied(batch(BASE_MS, &[b"v"]), offset, 0);
        node.log().append_as_follower(now_at(0), records, LeaderEpoch(0)).unwrap();
    }
    drop(node);
    disk.crash(Crash::Process);
    let node = start(&disk);
    assert_eq!((node.log().hole(), node.manager.has_lost_records()), (Some(Offset(1)), false));
}

/// Nothing then tells a missing segment from offsets that compaction has removed.
#[test]
fn a_compacted_log_with_a_gap_between_segments_is_distrusted_if_its_checkpoint_is_lost() {
    for (is_segment_lost, has_later_hole) in [(false, false), (true, false), (true, true)] {
        let node = Node::new(LogConfig { has_gaps: true, ..small_segments() });
        append_values(&node.log(), 40);
        node.manager.shutdown(now_at(0)).unwrap();
        if has_later_hole {
            node.disk.replace_file(&partition_dir().join("hole"), b"39\n").unwrap();
        }
        node.disk.corrupt(&dir().join("chronik-checkpoint"), 40, 1).unwrap();
        let cleaned = format!("0\n1\n{} {} 39\n", partition().topic, partition().partition);
        node.disk.replace_file(&dir().join("cleaner-offset-checkpoint"), cleaned.as_bytes()).unwrap();
        let second = bases(&node.disk)[1];
        for extension in ["log", "index", "timeindex"].into_iter().filter(|_| is_segment_lost) {
            drop(node.disk.remove_file(&segment(second, extension)));
        }
        let node = node.restart(Crash::Process, "boot-1");
        assert_eq!((node.log().hole(), node.log().gaps()), (is_segment_lost.then_some(Offset::ZERO), vec![]));
    }
}

/// A replica starts with an empty segment if its first batch follows a gap.
#[test]
fn a_compacted_log_that_has_lost_its_checkpoint_and_all_its_batches_has_a_gap() {
    let node = Node::new(LogConfig { has_gaps: true, ..small_segments() });
    append_values(&node.log(), 40);
    node.manager.shutdown(now_at(0)).unwrap();
    node.disk.corrupt(&dir().join("chronik-checkpoint"), 40, 1).unwrap();
    let cleaned = format!("0\n1\n{} {} 40\n", partition().topic, partition().partition);
    node.disk.replace_file(&dir().join("cleaner-offset-checkpoint"), cleaned.as_bytes()).unwrap();
    for base_offset in bases(&node.disk) {
        for extension in ["log", "index", "timeindex"] {
            drop(node.disk.remove_file(&segment(base_offset, extension)));
        }
    }
    for base_offset in [0, 40] {
        node.disk.replace_file(&segment(base_offset, "log"), b"").unwrap();
    }
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!(node.log().hole_from(Offset::ZERO), Some(Offset(0)..Offset(40)));
}

#[test]
fn only_a_flipped_epoch_costs_the_last_synced_batch_after_a_reboot() {
    for (mask, end) in [(0, 1), (0x40, 0)] {
        let node = Node::new(LogConfig::default());
        append_values(&node.log(), 1);
        node.log().sync().unwrap();
        node.disk.corrupt(&segment(0, "log"), 14, mask).unwrap();
        let node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
        assert_eq!(node.log().log_end_offset(), Offset(end));
    }
}

#[test]
fn the_checkpoint_contradicts_a_flipped_epoch_if_the_epoch_file_is_lost() {
    let node = Node::new(LogConfig::default());
    append_values(&node.log(), 3);
    node.manager.shutdown(now_at(0)).unwrap();
    let path = segment(0, "log");
    let batch_bytes = node.disk.read_file(&path).unwrap().len() as u64 / 3;
    node.disk.corrupt(&path, batch_bytes + 14, 0x40).unwrap();
    node.disk.open(&path, OpenMode::ReadWrite).unwrap().truncate(2 * batch_bytes).unwrap();
    node.disk.remove_file(&partition_dir().join("leader-epoch-checkpoint")).unwrap();
    assert_eq!(node.restart(Crash::Process, "boot-1").log().hole(), Some(Offset(1)));
}

#[test]
fn an_epoch_that_the_file_starts_inside_a_batch_does_not_survive_the_recovery() {
    let node = Node::new(LogConfig::default());
    for _ in 0..3 {
        append(&node.log(), batch(BASE_MS, &[b"one", b"two"])).unwrap();
    }
    node.disk.replace_file(&partition_dir().join("leader-epoch-checkpoint"), b"0\n2\n0 0\n7 3\n").unwrap();
    let log = node.restart(Crash::Process, "boot-1").log();
    assert_eq!((log.log_end_offset(), log.latest_epoch()), (Offset(2), Some(LeaderEpoch(0))));
}

#[test]
fn last_batch_whose_epoch_is_not_confirmed_is_set_aside() {
    let node = Node::new(LogConfig::default());
    append_values(&node.log(), 1);
    node.log().sync().unwrap();
    let disk = node.disk.clone();
    disk.corrupt(&segment(0, "log"), 14, 0x40).unwrap();
    disk.crash(Crash::PowerLoss { seed: 1 });
    drop(node);
    let node = Node::with_options(disk, LogConfig::default(), options("boot-2"));
    assert_eq!(node.log().log_end_offset(), Offset(0));
    let batches = read_set_aside_batches(&node.disk, &dir(), TOPIC_ID, partition().partition).unwrap();
    assert_eq!(records_of(&batches), [(0, b"value 0".to_vec())]);
}

#[test]
fn a_corrupt_segment_whose_index_must_be_rebuilt_is_scanned() {
    let node = Node::new(small_segments());
    append_values(&node.log(), 40);
    node.manager.shutdown(now_at(0)).unwrap();
    let base_offset = bases(&node.disk)[1];
    node.disk.corrupt(&segment(base_offset, "log"), 9, 0x40).unwrap();
    node.disk.remove_file(&segment(base_offset, "timeindex")).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    assert!(node.manager.failed().is_empty() && node.manager.has_lost_records());
    assert_eq!(node.log().hole(), Some(Offset(base_offset)));
}

#[test]
fn batches_after_lost_data_are_set_aside() {
    for is_deleted in [true, false] {
        let node = Node::new(small_segments());
        append_values(&node.log(), 40);
        node.log().sync().unwrap();
        let (bases, disk) = (bases(&node.disk), node.disk.clone());
        let path = segment(bases[1], "log");
        if is_deleted { disk.remove_file(&path) } else { disk.corrupt(&path, 65, 1) }.unwrap();
        disk.sync_dir(&partition_dir()).unwrap();
        disk.crash(Crash::PowerLoss { seed: 1 });
        drop(node);
        let node = Node::with_options(disk, small_segments(), options("boot-2"));
        assert_eq!(node.log().log_end_offset(), Offset(bases[1]));
        let batches = read_set_aside_batches(&node.disk, &dir(), TOPIC_ID, partition().partition).unwrap();
        let offsets: Vec<_> =
            BatchIter::new(&batches).map(|it| it.unwrap().header.base_offset.get()).collect();
        let first = if is_deleted { bases[2] } else { bases[1] + 1 };
        assert_eq!(offsets, (first..40).collect::<Vec<_>>());
    }
}

/// After a power loss drops synced records, new appends at those offsets are not covered by the checkpoint's recovery
/// point. This also holds if the log was truncated at a later offset.
#[test]
fn a_log_that_ended_below_its_recovery_point_is_rescanned_after_the_next_power_loss() {
    for was_truncated in [false, true] {
        let node = Node::new(small_segments());
        let log = node.log();
        append_values(&log, 40);
        log.set_high_watermark(log.log_end_offset());
        log.sync().unwrap();
        node.manager.maintain(now_at(10_000));
        let bases = bases(&node.disk);
        if was_truncated {
            log.truncate_to(now_at(11_000), Offset(bases[2] + 1)).unwrap();
        }
        drop(log);
        for base in &bases[1..] {
            if node.disk.exists(&segment(*base, "log")).unwrap() {
                node.disk.remove_file(&segment(*base, "log")).unwrap();
            }
        }
        node.disk.sync_dir(&partition_dir()).unwrap();
        let node = node.restart(Crash::PowerLoss { seed: 1 }, "boot-2");
        assert!(node.manager.has_lost_records(), "truncated {was_truncated}");
        let log = node.log();
        assert_eq!(log.log_end_offset(), Offset(bases[1]), "truncated {was_truncated}");
        for at in bases[1]..40 {
            append(&log, idempotent(6, 0, i32::try_from(at).unwrap(), &[format!("other {at}").as_bytes()]))
                .unwrap();
        }
        drop(log);
        node.disk.crash(Crash::Process);
        node.disk.corrupt(&segment(bases[1], "log"), 70, 1).unwrap();
        let node = node.restart(Crash::Process, "boot-3");
        assert_eq!(
            node.log().log_end_offset(),
            Offset(bases[1]),
            "the new data was never synced, truncated {was_truncated}"
        );
    }
}

/// A missing segment counts as lost, even if an earlier segment with the same base offset was truncated.
#[test]
fn a_truncated_segments_files_do_not_hide_the_loss_of_its_successor() {
    let node = Node::new(small_segments());
    let write = |node: &Node, producer: i64| {
        let log = node.log();
        for at in log.log_end_offset().get()..40 {
            append(&log, idempotent(producer, 0, i32::try_from(at).unwrap(), &[b"some value"])).unwrap();
        }
        log.set_high_watermark(log.log_end_offset());
    };
    write(&node, 5);
    let bases = bases(&node.disk);
    node.log().truncate_to(now_at(1_000), Offset(bases[1])).unwrap();
    write(&node, 6);
    node.log().sync().unwrap();
    node.manager.maintain(now_at(10_000));
    let waits = |entry: &chronik_disk::DirEntry| entry.name.ends_with(".replaced.tmp");
    assert!(node.disk.read_dir(&partition_dir()).unwrap().iter().any(waits));
    node.disk.remove_file(&segment(bases[2], "log")).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!(node.log().hole(), Some(Offset(bases[2])));
    assert!(node.manager.has_lost_records());
}

/// Deleting records drops their leader epochs, and a power loss may bring back the records but not the epochs. Without
/// the epochs, a follower that diverges there would not truncate.
#[test]
fn deleted_records_restored_by_a_power_loss_get_their_leader_epochs_back() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    for (epoch, at) in [(0, 0), (0, 1), (1, 2), (1, 3), (1, 4)] {
        let batch = idempotent(5, 0, at, &[b"v"]);
        log.append(now_at(0), batch, AppendOrigin::Client, LeaderEpoch(epoch)).unwrap();
    }
    log.set_high_watermark(log.log_end_offset());
    log.sync().unwrap();
    drop(log);
    // The leader epoch file survives, but the record of the log start offset 3 is lost.
    let disk = node.disk.clone();
    disk.replace_file(&file("leader-epoch-checkpoint"), b"0\n1\n1 3\n").unwrap();
    drop(node);
    disk.crash(Crash::Process);
    for entry in disk.read_dir(&dir()).unwrap().iter().filter(|entry| entry.name.starts_with("chronik-")) {
        disk.remove_file(&dir().join(&entry.name)).unwrap();
    }
    let node = Node::on(disk, LogConfig::default(), "boot-2");
    let log = node.log();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(0), Offset(5)));
    assert_eq!(log.end_offset_for_epoch(LeaderEpoch(0)).unwrap().end_offset, Offset(2));
    assert_eq!(log.epoch_before(Offset(5)), Some(LeaderEpoch(1)));
}

/// If a power loss drops the start of the data written since the last checkpoint, all of that data is discarded.
#[test]
fn a_log_does_not_start_after_a_segment_emptied_by_a_power_loss() {
    let node = Node::new(small_segments());
    let log = node.log();
    append_values(&log, 40);
    assert!(log.segment_count() > 3);
    drop(log);
    node.disk.open(&segment(0, "log"), OpenMode::ReadWrite).unwrap().truncate(0).unwrap();
    let node = node.restart(Crash::Process, "boot-2");
    let log = node.log();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(0), Offset(0)));
    assert_eq!(append(&log, batch(BASE_MS, &[b"again"])).unwrap().first_offset, Offset(0));
}

/// A power loss must not bring back a producer snapshot from before a truncation.
#[test]
fn producer_state_from_before_a_truncation_is_discarded_permanently() {
    let mut intact_count = 0;
    for seed in (0..300).step_by(sample_step(7)) {
        let node = Node::new(LogConfig::default());
        let log = node.log();
        for at in 0..10 {
            append(&log, idempotent(5, 0, at, &[b"old"])).unwrap();
        }
        drop(log);
        node.manager.shutdown(now_at(5)).unwrap();
        node.disk.sync_dir(&partition_dir()).unwrap();
        node.disk.open(&segment(10, "snapshot"), OpenMode::ReadWrite).unwrap().sync_data().unwrap();
        let node = node.restart(Crash::Process, "boot-2");
        let log = node.log();
        // The records from 5 on were never committed. The leader has another producer's records there.
        if seed % 2 == 0 {
            log.truncate_fully_and_start_at(now_at(10), Offset(5)).unwrap();
        } else {
            log.truncate_to(now_at(10), Offset(5)).unwrap();
        }
        for at in 5..12 {
            let batch = copied(idempotent(6, 0, at - 5, &[b"new"]), at.into(), 1);
            log.append_as_follower(now_at(11), batch, LeaderEpoch(1)).unwrap();
        }
        drop(log);
        let node = node.restart(Crash::PowerLoss { seed }, "boot-3");
        let log = node.log();
        if log.log_end_offset() < Offset(10) {
            continue;
        }
        intact_count += 1;
        // The replica becomes leader, and the first producer retries an unacknowledged batch.
        let again =
            log.append(now_at(0), idempotent(5, 0, 9, &[b"old"]), AppendOrigin::Client, LeaderEpoch(2));
        assert!(!again.is_ok_and(|sent| sent.is_duplicate), "seed {seed}");
    }
    assert!(intact_count > 30 / sample_step(7), "{intact_count}");
}

/// The journal entries of a log that failed to recover are carried across checkpoints, and made durable once more when
/// it recovers.
#[test]
fn the_truncation_of_a_log_with_a_delayed_recovery_survives_a_power_loss() {
    for seed in (0..400).step_by(sample_step(11)) {
        let node = Node::new(LogConfig::default());
        let log = node.log();
        for _ in 0..60 {
            append(&log, batch(BASE_MS, &[&[b'v'; 300]])).unwrap();
        }
        log.set_high_watermark(Offset(40));
        log.sync().unwrap();
        node.manager.maintain(now_at(10_000));
        log.truncate_to(now_at(10_001), Offset(40)).unwrap();
        drop(log);
        for operation in [Operation::Write, Operation::Truncate] {
            node.disk.inject(FaultRule::always(operation, "orders-0", Fault::NoSpace));
        }
        let node = node.restart(Crash::Process, "boot-1");
        assert!(node.manager.is_failed(&partition()));
        let other = TopicPartition::new("other", 0);
        let other = node.manager.get_or_create(&other, TopicId(3), node.config.clone()).unwrap();
        append(&other, batch(BASE_MS, &[b"v"])).unwrap();
        node.manager.maintain(now_at(10_000));
        node.disk.clear_faults();
        for second in [11, 40, 41, 45] {
            node.manager.maintain(now_at(second * 1_000));
        }
        let log = node.log();
        assert_eq!(log.log_end_offset(), Offset(40));
        for _ in 0..20 {
            append(&log, batch(BASE_MS, &[&[b'w'; 300]])).unwrap();
        }
        node.manager.maintain(now_at(50_000));
        drop((log, other));
        let node = node.restart(Crash::PowerLoss { seed }, "boot-2");
        // Reading verifies each batch's CRC.
        let log = node.log();
        let records = all_records(&log, 0, 500);
        assert_eq!(Offset(i64::try_from(records.len()).unwrap()), log.log_end_offset(), "seed {seed}");
    }
}

#[test]
fn new_epoch_needs_no_rename_and_matches_the_batches_after_a_power_loss() {
    for seed in 0..50 {
        let node = Node::new(LogConfig::default());
        let log = node.log();
        let append_in = |epoch| {
            let batch = idempotent(1, 0, epoch, &[b"a"]);
            log.append(now_at(0), batch, AppendOrigin::Client, LeaderEpoch(epoch)).unwrap();
        };
        append_in(0);
        log.sync().unwrap();
        node.disk.inject(FaultRule::always(Operation::Rename, "leader-epoch-checkpoint", Fault::Io));
        (1..12).for_each(append_in);
        assert!(
            node.disk.read_file(&file("leader-epoch-checkpoint")).unwrap().starts_with(b"0\n12\n0 0\n1 1\n")
        );
        node.disk.clear_faults();
        drop(log);
        let node = node.restart(Crash::PowerLoss { seed }, "boot-2");
        let log = node.log();
        for epoch in 0..i32::try_from(log.log_end_offset().get()).unwrap() {
            assert_eq!(
                log.epoch_before(Offset(i64::from(epoch) + 1)),
                Some(LeaderEpoch(epoch)),
                "seed {seed}"
            );
        }
    }
}
