//! Background syncs, and the recovery that resumes within a segment.

use std::ops::Range;
use std::sync::Arc;

use chronik_disk::{Crash, Disk, Fault, FaultRule, OpenMode, Operation, SimDisk};
use chronik_log::{AppendOrigin, CleanupPolicy, Log, LogConfig, LogManager, ManagerOptions};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

use crate::common::compaction::{all_batches, control_batch, small_steps, worker};
use crate::common::dirs::{A, B, Machine, move_to};
use crate::common::observed::observed_on;
use crate::common::*;

/// Appends batches of an idempotent and three transactional producers, most of whose transactions are aborted.
fn write(log: &Log, epoch: i32, count: usize, value_bytes: usize) -> Option<()> {
    for _ in 0..count {
        let offset = log.log_end_offset().get();
        let producer = (offset + i64::from(epoch)) % 4;
        let options = BatchOptions {
            producer_id: ProducerId(producer),
            producer_epoch: ProducerEpoch(0),
            is_transactional: producer < 3,
            ..BatchOptions::default()
        };
        let timestamp = BASE_MS + offset - offset % 7 * 3;
        let batch = if options.is_transactional && offset % 3 == 2 && 4 <= offset {
            control_batch(options, timestamp, offset % 5 == 0)
        } else {
            let base_sequence = i32::try_from(offset / 4).unwrap();
            let mut builder = BatchBuilder::new(BatchOptions { base_sequence, ..options });
            let key = (offset % 11).to_be_bytes();
            builder.append(TimestampMs(timestamp), Some(&key), Some(&vec![7; value_bytes]), &[]).unwrap();
            builder.finish().unwrap()
        };
        log.append(now_at(0), batch, AppendOrigin::Coordinator, LeaderEpoch(epoch)).ok()?;
    }
    log.set_high_watermark(log.log_end_offset());
    Some(())
}

fn run(manager: &Arc<LogManager>, seconds: Range<u64>) {
    for second in seconds {
        manager.maintain(now_at(second * 1_000));
        manager.flush_queue().sync_batch();
    }
}

/// The bytes that recovery reads after a power loss that drops all unsynced data, and the log end offset.
fn reboot(node: &Node) -> (u64, i64) {
    let (node, observer) = observed_on(node.disk.durable_copy(), (*node.config).clone(), "boot-2");
    (observer.read_bytes(), node.log().log_end_offset().get())
}

fn snapshot_count(node: &Node) -> usize {
    node.disk.read_dir(&partition_dir()).unwrap().iter().filter(|it| it.name.ends_with(".snapshot")).count()
}

#[test]
fn recovery_reads_about_the_last_minute_of_a_busy_log() {
    for flush_ms in [None, Some(1)] {
        let node = Node::new(LogConfig { flush_ms, ..LogConfig::default() });
        for second in 0..600 {
            write(&node.log(), i32::try_from(second / 100).unwrap(), 1, 8_000).unwrap();
            run(&node.manager, second..second + 1);
        }
        let minute_bytes = node.log().size_bytes() / 10;
        assert!(reboot(&node).0 < 2 * minute_bytes, "{:?}", reboot(&node));
        // The kernel has written the remaining records, but not their index entries.
        node.disk.open(&segment(0, "log"), OpenMode::ReadWrite).unwrap().sync_data().unwrap();
        let (read_bytes, end) = reboot(&node);
        assert!(read_bytes < 2 * minute_bytes, "{read_bytes} of {minute_bytes} per minute");
        assert_eq!((end, snapshot_count(&node)), (600, 1));
    }
}

#[test]
fn a_quiet_log_is_synced_once_even_after_a_kill_or_a_full_disk() {
    for fault in ["none", "kill", "full"] {
        let mut node = Node::new(LogConfig::default());
        write(&node.log(), 0, 200, 8_000).unwrap();
        run(&node.manager, 0..20);
        assert_eq!(node.log().recovery_point(), Offset(0));
        match fault {
            "kill" => node = node.restart(Crash::Process, "boot-1"),
            "full" => node.disk.inject(FaultRule::once(Operation::Write, ".snapshot", Fault::NoSpace)),
            _ => {}
        }
        run(&node.manager, 20..130);
        let (read_bytes, end) = reboot(&node);
        assert!(read_bytes < 40_000 && end == 200, "{fault}: {read_bytes} bytes, end {end}");
        let operation_count = node.disk.operation_count();
        run(&node.manager, 130..400);
        assert_eq!(node.disk.operation_count(), operation_count, "{fault}");
    }
}

#[test]
fn a_segment_that_rolled_after_the_checkpoint_is_not_read_again() {
    let node = Node::new(LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() });
    write(&node.log(), 0, 165, 8_000).unwrap();
    run(&node.manager, 0..70);
    assert_eq!(node.log().segment_count(), 1);
    write(&node.log(), 0, 15, 8_000).unwrap();
    node.log().sync().unwrap();
    let (read_bytes, end) = reboot(&node);
    assert_eq!((node.log().segment_count(), end), (2, 180));
    assert!(read_bytes < 150_000, "{read_bytes}");
    write(&node.log(), 0, 60, 8_000).unwrap();
    run(&node.manager, 70..140);
    assert_eq!(snapshot_count(&node), 2, "one at the base offset, and one at the end");
}

#[test]
fn a_roll_replaces_a_snapshot_that_a_kill_has_left_empty() {
    let node = Node::new(LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() });
    write(&node.log(), 0, 100, 8_000).unwrap();
    run(&node.manager, 0..70);
    let snapshot = segment(100, "snapshot");
    node.disk.open(&snapshot, OpenMode::ReadWrite).unwrap().truncate(0).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    write(&node.log(), 0, 1, 900_000).unwrap();
    assert_eq!(node.log().segment_count(), 2);
    assert!(!node.disk.read_file(&snapshot).unwrap().is_empty());
}

#[test]
fn syncs_of_many_logs_are_paced_and_the_largest_goes_first() {
    let node = Node::new(LogConfig::default());
    let logs = node.logs("wide", 200);
    for log in &logs {
        write(log, 0, 1, 10).unwrap();
    }
    write(&logs[150], 0, 1, 1_000).unwrap();
    run(&node.manager, 0..60);
    for second in 60..75 {
        let before = node.disk.sync_count();
        for tenth in 0..9 {
            node.manager.maintain(now_at(second * 1_000 + tenth * 100));
        }
        assert!(node.disk.sync_count() - before <= 100, "second {second}");
        assert_eq!(logs[150].recovery_point(), Offset(2));
    }
    assert!(logs.iter().all(|log| log.recovery_point() == log.log_end_offset()));
}

#[test]
fn a_failed_background_sync_takes_the_directory_offline_and_is_not_retried() {
    for name in [".log", ".index", ".timeindex", ".txnindex", ".snapshot"] {
        let node = Node::new(LogConfig::default());
        let log = node.log();
        write(&log, 0, 60, 8_000).unwrap();
        node.disk.inject(FaultRule::always(Operation::Sync, name, Fault::Io));
        run(&node.manager, 0..200);
        assert!(log.check_usable().is_err() && node.disk.failed_sync_count() == 1, "{name}");
        node.disk.clear_faults();
        let node = node.restart(Crash::Process, "boot-1");
        run(&node.manager, 0..70);
        assert_eq!(reboot(&node).1, 60, "{name}");
        assert_resuming_equals_rescanning(&node.disk, &node.config, name);
    }
}

#[test]
fn a_log_that_moves_while_it_waits_is_synced_in_its_new_directory() {
    let mut machine = Machine::new(LogConfig::default());
    let manager = machine.start();
    let log = machine.create(&manager, &partition(), A, 0);
    write(&log, 0, 60, 8_000).unwrap();
    run(&manager, 0..70);
    write(&log, 0, 60, 8_000).unwrap();
    run(&manager, 70..80);
    move_to(&manager, B);
    run(&manager, 80..150);
    let producers = log.active_producers();
    machine.crash(Crash::PowerLoss { seed: 1 });
    machine.disks[B].inject(FaultRule::always(Operation::Read, ".log", Fault::Io).after(10));
    let log = machine.open(&machine.start(), &partition()).unwrap();
    assert_eq!((log.log_end_offset(), log.active_producers()), (Offset(120), producers));
}

/// Starts a node that syncs every 3 s. With a limit of `u64::MAX`, it scans every segment from the start.
fn start(disk: SimDisk, config: &LogConfig, boot_id: &str, rescan_bytes_max: u64) -> Node {
    let options = ManagerOptions {
        background_sync_interval_ms: 3_000,
        checkpoint_interval_ms: 1_000,
        rescan_bytes_max,
        ..options(boot_id)
    };
    Node::with_options(disk, config.clone(), options)
}

/// Compares the batches, producers, epochs and indexes with those of a recovery that has no snapshot within a segment.
fn assert_resuming_equals_rescanning(disk: &SimDisk, config: &LogConfig, at: &str) {
    let [resumed, rescanned] = [0, u64::MAX].map(|rescan_bytes_max| {
        let disk = disk.durable_copy();
        let segments = bases(&disk);
        for entry in disk.read_dir(&partition_dir()).unwrap() {
            let offset = entry.name.strip_suffix(".snapshot").map(|it| it.parse().unwrap());
            if 0 < rescan_bytes_max && offset.is_some_and(|it| !segments.contains(&it)) {
                disk.remove_file(&file(&entry.name)).unwrap();
            }
        }
        let node = start(disk, config, "another-boot", rescan_bytes_max);
        let log = node.log();
        let epochs: Vec<_> = (0..5).map(|epoch| log.end_offset_for_epoch(LeaderEpoch(epoch))).collect();
        let state = (log.log_end_offset(), log.active_producers(), epochs);
        let batches = all_batches(&log, 1 << 20);
        node.manager.shutdown(now_at(0)).unwrap();
        let read = |base_offset| {
            ["index", "timeindex", "txnindex"]
                .map(|it| node.disk.read_file(&segment(base_offset, it)).unwrap_or_default())
        };
        (state, bases(&node.disk).into_iter().map(read).collect::<Vec<_>>(), batches)
    });
    assert_eq!(resumed.0, rescanned.0, "{at}");
    assert_eq!(resumed.1, rescanned.1, "{at}");
    assert!(resumed.2 == rescanned.2, "{at}: the batches differ");
}

/// Appends, flushes, truncates, rolls and compacts until an operation fails. `synced` follows the recovery point.
fn work(node: &Node, log: &Arc<Log>, synced: &mut Offset) -> Option<()> {
    let mut cleaner = worker(&node.manager, small_steps());
    let mut epoch = 0;
    for second in 0..24 {
        write(log, epoch, 12, 10)?;
        match second {
            // One truncation is above the last snapshot, and one below it.
            5 | 12 => {
                let offset = Offset(log.log_end_offset().get() - 17);
                *synced = offset.min(*synced);
                log.truncate_to(now_at(second * 1_000), offset).ok()?;
                epoch += 1;
            }
            6 | 14 | 17 => _ = log.sync().ok()?,
            21 => (0..200).for_each(|_| _ = cleaner.step(now_at(second * 1_000))),
            _ => {}
        }
        run(&node.manager, second..second + 1);
        *synced = log.recovery_point();
    }
    log.check_usable().ok()
}

#[test]
fn a_power_loss_at_any_operation_gives_the_same_log_as_a_full_scan() {
    let config =
        LogConfig { segment_bytes: 15_000, cleanup_policy: CleanupPolicy::COMPACT, ..small_segments() };
    for stop in (0..).step_by(sample_step(7)) {
        let node = start(SimDisk::new(), &config, "boot-1", 0);
        let log = node.log();
        write(&log, 0, 1, 10).unwrap();
        let mut synced = log.sync().unwrap();
        node.disk.stop_after(stop);
        let is_complete = work(&node, &log, &mut synced).is_some();
        node.disk.crash(Crash::PowerLoss { seed: stop });
        assert_resuming_equals_rescanning(&node.disk, &config, &format!("operation {stop}"));
        // The power fails again before the files that recovery has changed are synced.
        let next = start(node.disk.clone(), &config, "boot-2", 0);
        assert!(synced <= next.log().log_end_offset(), "operation {stop}");
        write(&next.log(), 3, 12, 20).unwrap();
        run(&next.manager, 0..stop % 5);
        node.disk.crash(Crash::PowerLoss { seed: stop + 1 });
        assert_resuming_equals_rescanning(&node.disk, &config, &format!("operation {stop}, twice"));
        if is_complete {
            assert!(400 < stop && node.manager.stats().clean_count == 1, "{stop}");
            break;
        }
    }
}

/// A roll, a shutdown or an earlier release can leave a snapshot whose indexes were never synced.
#[test]
fn index_entries_that_are_missing_below_the_snapshot_are_rebuilt() {
    let config = LogConfig { index_interval_bytes: 150, ..LogConfig::default() };
    let node = start(SimDisk::new(), &config, "boot-1", 0);
    write(&node.log(), 0, 600, 10).unwrap();
    run(&node.manager, 0..10);
    for extension in ["index", "timeindex", "txnindex"] {
        for (position, is_truncated) in [(0, true), (700, true), (0, false), (512, false), (1_024, false)] {
            let disk = node.disk.durable_copy();
            let index = disk.open(&segment(0, extension), OpenMode::ReadWrite).unwrap();
            let damaged =
                if is_truncated { index.truncate(position) } else { index.write_all_at(&[0; 512], position) };
            damaged.and_then(|()| index.sync_data()).unwrap();
            assert_resuming_equals_rescanning(&disk, &config, &format!("{extension} at {position}"));
        }
    }
}

#[test]
fn a_changed_transaction_index_entry_below_the_snapshot_is_rebuilt() {
    let config = LogConfig { index_interval_bytes: 150, ..LogConfig::default() };
    let node = start(SimDisk::new(), &config, "boot-1", 0);
    write(&node.log(), 0, 600, 10).unwrap();
    run(&node.manager, 0..70);
    let disk = node.disk.durable_copy();
    let index = disk.open(&segment(0, "txnindex"), OpenMode::ReadWrite).unwrap();
    // The last byte of the first producer id.
    index.write_all_at(&[7], 9).and_then(|()| index.sync_data()).unwrap();
    assert_resuming_equals_rescanning(&disk, &config, "another producer");
}
