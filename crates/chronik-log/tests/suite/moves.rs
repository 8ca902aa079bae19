//! Moves of logs between log directories.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_disk::{Crash, Disk, Fault, FaultRule, Operation};
use chronik_log::{CleanupPolicy, LogConfig, MoveError, Mover};
use chronik_types::{LeaderEpoch, Offset};

use crate::common::compaction::{
    all_consumed, append_keyed, append_marker, clean, roll_segment, small_steps, worker,
};
use crate::common::dirs::*;
use crate::common::*;

fn compacted() -> LogConfig {
    LogConfig {
        cleanup_policy: CleanupPolicy::COMPACT_AND_DELETE,
        min_cleanable_dirty_ratio: 0.01,
        ..small_segments()
    }
}

fn step(mover: &mut Mover, count: usize) {
    for _ in 0..count {
        assert!(mover.step(now_at(0), u64::MAX).is_some());
    }
}

#[test]
fn move_keeps_records_epochs_producers_transactions_and_the_start_offset() {
    let mut machine = Machine::new(small_segments());
    let manager = machine.start();
    let log = machine.create(&manager, &partition(), A, 50);
    append_keyed(&log, Some(9), &["aborted"], Some("x"));
    append_marker(&log, 9, false);
    append_keyed(&log, Some(8), &["open"], Some("x"));
    append_in(&log, 4, batch(BASE_MS, &[b"last"])).unwrap();
    log.delete_records(Offset(17)).unwrap();
    let state = |log: &chronik_log::Log| {
        let mut producers: Vec<_> = log.active_producers().iter().map(|it| format!("{it:?}")).collect();
        producers.sort();
        (
            all_records(log, 17, 300),
            log.log_start_offset(),
            log.end_offset_for_epoch(LeaderEpoch(0)),
            log.first_unstable_offset(),
            producers,
        )
    };
    let before = state(&log);
    move_to(&manager, B);
    assert_eq!((log.log_dir(), &state(&log)), (Path::new(B), &before));
    manager.maintain(now_at(120_000));
    assert_eq!((machine.names(A), machine.names(B)), (vec![], vec!["orders-0".to_owned()]));
    machine.crash(Crash::PowerLoss { seed: 1 });
    let manager = machine.start();
    assert_eq!((state(&manager.get(&partition()).unwrap()), manager.has_lost_records()), (before, false));
}

#[test]
fn moved_log_is_missed_if_it_is_deleted_after_a_kill_and_before_a_checkpoint() {
    let mut machine = Machine::new(small_segments());
    let manager = machine.start();
    machine.create(&manager, &partition(), A, 30);
    manager.maintain(now_at(120_000));
    move_to(&manager, B);
    machine.crash(Crash::Process);
    machine.options.is_same_boot = true;
    machine.disks[B].remove_dir_all(&Path::new(B).join("orders-0")).unwrap();
    assert!(machine.start().is_failed(&partition()));
}

#[test]
fn segment_of_a_moved_log_becomes_a_hole_if_it_is_deleted_after_a_kill_and_before_a_checkpoint() {
    let mut machine = Machine::new(small_segments());
    let manager = machine.start();
    let log = machine.create(&manager, &partition(), A, 50);
    let segments = log.segments_from(now_at(0), Offset::ZERO);
    assert!(2 < segments.len());
    let gone = segments[1].base_offset;
    move_to(&manager, B);
    machine.crash(Crash::Process);
    machine.options.is_same_boot = true;
    for extension in ["log", "index", "timeindex"] {
        let path = Path::new(B).join(format!("orders-0/{:020}.{extension}", gone.get()));
        machine.disks[B].remove_file(&path).unwrap();
    }
    let manager = machine.start();
    assert_eq!((manager.get(&partition()).unwrap().hole(), manager.has_lost_records()), (Some(gone), true));
}

#[test]
fn lost_first_segment_that_is_fetched_again_stays_if_the_journal_is_lost_too() {
    for is_moved in [true, false] {
        let mut machine = Machine::new(small_segments());
        let manager = machine.start();
        machine.create(&manager, &partition(), A, 50);
        manager.maintain(now_at(120_000));
        machine.crash(Crash::Process);
        machine.disks[A].remove_file(&Path::new(A).join(format!("orders-0/{:020}.log", 0))).unwrap();
        let manager = machine.start();
        if is_moved {
            move_to(&manager, B);
        } else {
            manager.maintain(now_at(120_000));
        }
        machine.crash(Crash::Process);
        let log = machine.start().get(&partition()).unwrap();
        log.truncate_fully_and_start_at(now_at(0), log.hole().unwrap()).unwrap();
        append_values(&log, 50);
        log.sync().unwrap();
        let (dir, disk) = (log.log_dir().to_owned(), machine.disks[if is_moved { B } else { A }].clone());
        machine.crash(Crash::PowerLoss { seed: 1 });
        let names = disk.read_dir(&dir).unwrap().into_iter().map(|entry| entry.name);
        let journal = names.filter(|name| name.starts_with("chronik-journal")).max().unwrap();
        disk.remove_file(&dir.join(journal)).unwrap();
        let start = machine.start().get(&partition()).unwrap().log_start_offset();
        assert_eq!(start, Offset::ZERO, "moved: {is_moved}");
    }
}

/// KAFKA-16082 and KAFKA-16297. The failure of a disk is followed by more appends, unless it takes the log offline.
#[test]
fn crash_or_disk_failure_at_each_step_leaves_one_current_replica() {
    for (dir, is_crash) in [A, B, META].into_iter().flat_map(|dir| [(dir, true), (dir, false)]) {
        for count in 0.. {
            let mut machine = Machine::new(small_segments());
            let manager = machine.start();
            let log = machine.create(&manager, &partition(), A, 30);
            log.delete_records(Offset(17)).unwrap();
            log.sync().unwrap();
            manager.maintain(now_at(0));
            manager.request_move(&partition(), Path::new(B)).unwrap();
            let first = machine.disks[dir].operation_count();
            machine.disks[dir].stop_after(count);
            finish_moves(&mut Mover::new(Arc::clone(&manager)));
            let is_last = machine.disks[dir].operation_count() < first + count;
            let more = idempotent(5, 0, 30, &[b"value 30"]);
            let end = if !is_crash && append(&log, more).is_ok() && log.sync().is_ok() { 31 } else { 30 };
            machine.crash(if count % 2 == 0 { Crash::PowerLoss { seed: count } } else { Crash::Process });

            let manager = machine.start();
            let (log, at) = (manager.get(&partition()).unwrap(), format!("{dir} after {count}"));
            assert!(end <= log.log_end_offset().get() && !manager.has_lost_records(), "{at}");
            assert_eq!(log.log_start_offset(), Offset(17), "{at}");
            finish_moves(&mut Mover::new(Arc::clone(&manager)));
            assert_values(&log, log.log_end_offset().get());
            manager.maintain(now_at(120_000));
            assert_eq!([machine.names(A), machine.names(B)].concat(), ["orders-0"], "{at}");
            if is_last {
                assert_eq!(log.log_dir(), Path::new(B));
                break;
            }
        }
    }
}

/// Until the target's first checkpoint, only its journal shows that the gaps are not a loss.
#[test]
fn crash_right_after_the_commit_keeps_a_log_with_gaps_and_transactions() {
    for config in [compacted(), small_segments()] {
        let mut machine = Machine::new(compacted());
        let manager = machine.start();
        let log = machine.create(&manager, &partition(), A, 0);
        for (producer, is_committed) in [(7, true), (8, false), (9, true)] {
            append_keyed(&log, Some(producer), &[format!("key {producer}")], Some("x"));
            append_marker(&log, producer, is_committed);
            roll_segment(&log);
        }
        clean(&mut worker(&manager, small_steps()), now_at(0));
        append_keyed(&log, Some(10), &["open"], Some("x"));
        let state =
            |log: &chronik_log::Log| (all_consumed(log, 500), log.first_unstable_offset(), log.hole());
        let before = state(&log);
        move_to(&manager, B);
        machine.crash(Crash::PowerLoss { seed: 1 });
        machine.config = Arc::new(config);
        let manager = machine.start();
        let log = manager.get(&partition()).unwrap();
        // Only a checkpoint has the high watermark.
        log.set_high_watermark(log.log_end_offset());
        assert_eq!((log.log_dir(), state(&log), manager.has_lost_records()), (Path::new(B), before, false));
    }
}

#[test]
fn restart_repeats_an_unfinished_move() {
    let mut machine = Machine::new(small_segments());
    let manager = machine.start();
    machine.create(&manager, &partition(), A, 50);
    manager.request_move(&partition(), Path::new(B)).unwrap();
    step(&mut Mover::new(Arc::clone(&manager)), 5);
    let future = &manager.describe_dirs()[1].futures[0];
    assert!(0 < future.size_bytes && (1..50).contains(&future.offset_lag), "{future:?}");
    machine.crash(Crash::Process);
    let manager = machine.start();
    finish_moves(&mut Mover::new(Arc::clone(&manager)));
    assert_eq!(machine.names(B), ["orders-0"]);
    assert_values(&manager.get(&partition()).unwrap(), 50);
}

#[test]
fn truncation_retention_and_appends_at_any_step_reach_the_copy() {
    for count in 1..16 {
        let mut machine = Machine::new(small_segments());
        let manager = machine.start();
        let (log, mut mover) =
            (machine.create(&manager, &partition(), A, 70), Mover::new(Arc::clone(&manager)));
        manager.request_move(&partition(), Path::new(B)).unwrap();
        step(&mut mover, count);
        if count % 2 == 0 {
            log.truncate_to(now_at(0), Offset(5)).unwrap();
            append_in(&log, 1, batch(BASE_MS, &[b"after the election"])).unwrap();
        } else {
            log.delete_records(Offset(40)).unwrap();
            manager.maintain(now_at(0));
            append_values(&log, 90);
        }
        let (start, expected) =
            (log.log_start_offset().get(), all_records(&log, log.log_start_offset().get(), 300));
        finish_moves(&mut mover);
        machine.crash(Crash::PowerLoss { seed: 3 });
        let log = machine.start().get(&partition()).unwrap();
        assert_eq!(
            (log.log_dir(), log.log_start_offset().get(), all_records(&log, start, 300)),
            (Path::new(B), start, expected)
        );
    }
}

/// KAFKA-15082, KAFKA-19458, KAFKA-16709 and KAFKA-8362.
#[test]
fn compaction_and_retention_continue_after_moves_end_in_any_way() {
    let mut machine = Machine::new(compacted());
    let manager = machine.start();
    let log = machine.create(&manager, &partition(), A, 0);
    let (mut mover, mut cleaner) = (Mover::new(Arc::clone(&manager)), worker(&manager, small_steps()));
    // A move, one that is cancelled, and the way back.
    for (first, last, now_ms) in [(B, B, 100_000), (A, B, 200_000), (A, A, 300_000)] {
        for value in 0..30 {
            append_keyed(&log, None, &["key"], Some(&value.to_string()));
        }
        roll_segment(&log);
        cleaner.step(now_at(0));
        manager.request_move(&partition(), Path::new(first)).unwrap();
        step(&mut mover, 200);
        assert!(cleaner.is_busy() && log.log_dir() != Path::new(first), "a move waits for a running pass");
        clean(&mut cleaner, now_at(0));
        step(&mut mover, 2);
        append_keyed(&log, None, &["key"], Some("last"));
        roll_segment(&log);
        manager.request_move(&partition(), Path::new(last)).unwrap();
        finish_moves(&mut mover);
        clean(&mut cleaner, now_at(0));
        assert_eq!(
            all_consumed(&log, 500).iter().filter(|(_, it)| it.key.as_deref() == Some(b"key")).count(),
            1
        );
        manager.maintain(now_at(now_ms));
        let has_offset = |dir: &str| {
            let file =
                machine.disks[dir].read_file(&Path::new(dir).join("cleaner-offset-checkpoint")).unwrap();
            String::from_utf8(file).unwrap().contains("orders")
        };
        assert_eq!((log.log_dir(), has_offset(A), has_offset(B)), (Path::new(last), last == A, last == B));
    }
    let cleaned_up_to = log.cleaned_up_to();
    log.update_config(Arc::new(LogConfig { retention_ms: Some(1), ..compacted() }));
    machine.crash(Crash::Process);
    let manager = machine.start();
    let log = manager.get(&partition()).unwrap();
    assert_eq!(log.cleaned_up_to(), cleaned_up_to);
    move_to(&manager, B);
    log.set_high_watermark(log.log_end_offset());
    manager.maintain(now_at(30 * 86_400_000));
    assert_eq!(log.log_start_offset(), log.log_end_offset());
}

/// KAFKA-16711.
#[test]
fn moved_tiered_log_still_evicts() {
    let machine = Machine::new(LogConfig { is_tiered: true, retention_bytes: Some(1), ..small_segments() });
    let manager = machine.start();
    let log = machine.create(&manager, &partition(), A, 50);
    let bounds = chronik_log::RemoteBounds { evictable_below: Offset(50), ..Default::default() };
    log.set_remote_bounds(bounds, chronik_types::LogIndex(1));
    move_to(&manager, B);
    let size_bytes = log.size_bytes();
    log.evict(now_at(0), log.evictable_end(now_at(0), false).unwrap()).unwrap();
    manager.maintain(now_at(0));
    assert!(log.size_bytes() < size_bytes / 2);
}

/// Strimzi issue 9015.
#[test]
fn appends_reads_and_syncs_that_race_moves_take_no_directory_offline() {
    let machine = Machine::new(small_segments());
    let manager = machine.start();
    let (log, is_done) = (machine.create(&manager, &partition(), A, 20), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for end in (21..300).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                append_values(&log, end);
                log.sync().unwrap();
            }
        });
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                assert_eq!(records_of(&bytes_of(&read_from(&log, 3, 1)))[0].0, 3);
                manager.maintain(now_at(0));
            }
        });
        [B, A].repeat(15).into_iter().for_each(|dir| move_to(&manager, dir));
        is_done.store(true, Ordering::Relaxed);
    });
    assert_eq!((manager.dirs().offline(), log.log_dir()), (vec![], Path::new(A)));
    assert_values(&log, log.log_end_offset().get());
}

#[test]
fn move_relieves_a_full_disk_and_gives_up_on_one() {
    let machine = Machine::new(small_segments());
    let manager = machine.start();
    let log = machine.create(&manager, &partition(), A, 50);
    machine.disks[A].inject(FaultRule::always(Operation::Write, "", Fault::NoSpace));
    machine.disks[A].inject(FaultRule::always(Operation::Rename, "", Fault::NoSpace));
    move_to(&manager, B);
    assert_eq!((log.log_dir(), machine.names(A)), (Path::new(B), vec![]));
    move_to(&manager, A);
    manager.maintain(now_at(0));
    assert_eq!((log.log_dir(), machine.names(A), manager.dirs().offline()), (Path::new(B), vec![], vec![]));
    machine.disks[A].set_capacity_bytes(Some(0));
    assert_eq!(manager.request_move(&partition(), Path::new(A)), Err(MoveError::NoSpace));
    append_values(&log, 60);
    assert_values(&log, 60);
}

#[test]
fn move_keeps_to_its_rate_and_ends_with_its_log() {
    let machine = Machine::new(small_segments());
    let manager = machine.start();
    let (log, mut mover, mut now_ms) =
        (machine.create(&manager, &partition(), A, 100), Mover::new(Arc::clone(&manager)), 0);
    manager.request_move(&partition(), Path::new(B)).unwrap();
    while let Some(next) = mover.step(now_at(now_ms), 1_000) {
        now_ms = next.0;
    }
    assert!(
        (log.size_bytes()..log.size_bytes() * 3 / 2).contains(&now_ms),
        "{now_ms} ms for {} B",
        log.size_bytes()
    );
    manager.request_move(&partition(), Path::new(A)).unwrap();
    step(&mut mover, 4);
    manager.delete(now_at(0), &partition()).unwrap();
    finish_moves(&mut mover);
    manager.maintain(now_at(200_000));
    assert_eq!((machine.names(A), machine.names(B)), (vec![], vec![]));
}

/// The broker must report that the replica may rejoin its ISR.
#[test]
fn move_off_a_full_disk_wakes_the_listener() {
    let machine = Machine::new(small_segments());
    let manager = machine.start();
    machine.create(&manager, &partition(), A, 10);
    manager.dirs().set_full(Path::new(A), true);
    let (woken, wakes) = std::sync::mpsc::channel();
    manager.dirs().set_waker(Box::new(move || woken.send(()).unwrap()));
    assert_eq!(manager.impaired().len(), 1);
    move_to(&manager, B);
    assert_eq!((wakes.try_recv(), manager.impaired()), (Ok(()), vec![]));
}

#[test]
fn move_keeps_an_active_segment_that_is_deleted_but_still_open() {
    let mut machine = Machine::new(LogConfig::default());
    let manager = machine.start();
    let log = machine.create(&manager, &partition(), A, 5);
    machine.disks[A].remove_file(&log.path().join("00000000000000000000.log")).unwrap();
    move_to(&manager, B);
    machine.crash(Crash::Process);
    assert_eq!(all_records(&machine.start().get(&partition()).unwrap(), 0, 300).len(), 5);
}
