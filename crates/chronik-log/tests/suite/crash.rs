//! Simulates a process crash or a power loss at every disk operation.

use std::collections::BTreeMap;

use crate::common::*;
use chronik_disk::{Crash, Disk, SimDisk};
use chronik_log::{AppendOrigin, LogConfig, ManagerOptions, UNKNOWN_OFFSET};
use chronik_types::{LeaderEpoch, Offset};

fn config() -> LogConfig {
    LogConfig { segment_bytes: 700, index_interval_bytes: 100, ..LogConfig::default() }
}

/// The guarantees that the log has given to clients.
#[derive(Default)]
struct Guarantees {
    /// Acknowledged records by offset.
    acknowledged: BTreeMap<i64, Vec<u8>>,
    /// Records below this were acknowledged as synced.
    synced: i64,
    /// The log start offset that `DeleteRecords` returned.
    start: i64,
    /// The offset of a truncation in progress. Records from here on may be gone.
    truncation: Option<i64>,
}

/// Appends, rolls, syncs, checkpoints, deletes and truncates until an operation fails.
fn work(node: &Node, guarantees: &mut Guarantees) -> Option<()> {
    let log = node.manager.get_or_create(&partition(), TOPIC_ID, std::sync::Arc::clone(&node.config)).ok()?;
    let mut now_ms = 0;
    for round in 0..24_i32 {
        now_ms += 2_000;
        let now = now_at(now_ms);
        let value = format!("value {round}");
        let batch = idempotent(7, 0, round * 2, &[value.as_bytes(), b"second"]);
        let epoch = LeaderEpoch(round / 10);
        let appended = log.append(now, batch, AppendOrigin::Client, epoch).ok()?;
        let first = appended.first_offset.get();
        guarantees.acknowledged.insert(first, value.into_bytes());
        guarantees.acknowledged.insert(first + 1, b"second".to_vec());
        log.set_high_watermark(log.log_end_offset());
        match round {
            5 | 11 | 20 => guarantees.synced = log.sync().ok()?.get(),
            8 => {
                // Either log start offset is correct until the call returns.
                guarantees.start = guarantees.start.max(0);
                guarantees.start = log.delete_records(Offset(5)).ok()?.get();
            }
            15 => {
                let truncation = log.log_end_offset().get() - 4;
                guarantees.truncation = Some(truncation);
                guarantees.synced = guarantees.synced.min(truncation);
                log.truncate_to(now, Offset(truncation)).ok()?;
                guarantees.acknowledged.retain(|&offset, _| offset < truncation);
                guarantees.truncation = None;
                resend_truncated_batches(&log, now, guarantees)?;
            }
            _ => {}
        }
        node.manager.maintain(now);
        node.manager.flush_queue().sync_batch();
    }
    node.manager.shutdown(now_at(now_ms)).ok()?;
    guarantees.synced = log.log_end_offset().get();
    Some(())
}

/// Resends the producer's last batches, which the truncation removed.
fn resend_truncated_batches(
    log: &chronik_log::Log,
    now: chronik_types::Now,
    guarantees: &mut Guarantees,
) -> Option<()> {
    for round in 14..16_i32 {
        let value = format!("again {round}");
        let batch = idempotent(7, 0, round * 2, &[value.as_bytes(), b"second"]);
        let appended = log.append(now, batch, AppendOrigin::Client, LeaderEpoch(1)).ok()?;
        let first = appended.first_offset.get();
        guarantees.acknowledged.insert(first, value.into_bytes());
        guarantees.acknowledged.insert(first + 1, b"second".to_vec());
    }
    Some(())
}

fn fresh(disk: &SimDisk) -> Node {
    let options = ManagerOptions { checkpoint_interval_ms: 5_000, ..options("boot-1") };
    Node::with_options(disk.clone(), config(), options)
}

fn workload_operation_count() -> u64 {
    let disk = SimDisk::new();
    let node = fresh(&disk);
    let mut guarantees = Guarantees::default();
    work(&node, &mut guarantees).expect("the workload succeeds without faults");
    assert!(node.disk.operation_count() > 150);
    disk.operation_count()
}

/// Verifies that the restarted log has all guaranteed records and accepts appends.
fn check(node: &Node, guarantees: &Guarantees, guaranteed_below: i64, at: &str) {
    let log = node.log();
    let (start, end) = (log.log_start_offset().get(), log.log_end_offset().get());
    assert!(guarantees.start <= start && start <= 48, "{at}: start {start}");
    let guaranteed_below =
        guarantees.truncation.map_or(guaranteed_below, |truncation| guaranteed_below.min(truncation));
    let last =
        guarantees.acknowledged.range(..guaranteed_below).next_back().map_or(0, |(offset, _)| offset + 1);
    assert!(last <= end, "{at}: the log ends at {end} and {last} was promised");
    let found = all_records(&log, start, 300);
    assert_eq!(i64::try_from(found.len()).unwrap(), end - start, "{at}: a gap");
    for offset in guarantees.acknowledged.range(start..guaranteed_below.max(start)).map(|(offset, _)| offset)
    {
        assert!(found.iter().any(|(at, _)| at == offset), "{at}: offset {offset} is missing");
    }
    for (offset, value) in &found {
        if *offset < guaranteed_below
            && let Some(expected) = guarantees.acknowledged.get(offset)
        {
            assert_eq!(value, expected, "{at}: offset {offset}");
        }
    }
    let epoch = log.latest_epoch().unwrap_or(LeaderEpoch(0));
    let after = batch(BASE_MS, &[b"after"]);
    let appended = log.append(now_at(0), after, AppendOrigin::Client, epoch).unwrap();
    assert_eq!(appended.first_offset.get(), end, "{at}");
}

#[test]
fn a_process_crash_at_any_point_loses_no_acknowledged_records() {
    let operations = workload_operation_count();
    for stop in 0..operations {
        let disk = SimDisk::new();
        let mut guarantees = Guarantees::default();
        disk.stop_after(stop);
        let as_disk: std::sync::Arc<dyn Disk> = std::sync::Arc::new(disk.clone());
        let config_arc = std::sync::Arc::new(config());
        // The crash may happen during startup.
        if let Ok(manager) = open_manager(&as_disk, &dir(), options("boot-1"), &config_arc, now_at(0)) {
            let node = Node { disk: disk.clone(), manager, config: config_arc };
            work(&node, &mut guarantees);
        }
        disk.crash(Crash::Process);
        let node = fresh(&disk);
        check(&node, &guarantees, i64::MAX, &format!("stopped after {stop} operations"));
        // Otherwise a killed broker would have to catch up as if it had lost its disk (KIP-966).
        assert!(!node.manager.has_lost_records(), "stopped after {stop} operations");
        // A second restart gives the same result.
        let end = node.log().log_end_offset();
        let node = node.restart(Crash::Process, "boot-1");
        assert!(!node.manager.has_lost_records(), "stopped after {stop} operations, started twice");
        assert_eq!(node.log().log_end_offset(), end, "stopped after {stop} operations, started twice");
    }
}

#[test]
fn a_power_loss_at_any_point_loses_no_synced_records() {
    let operations = workload_operation_count();
    for stop in 0..operations {
        let disk = SimDisk::new();
        let mut guarantees = Guarantees::default();
        disk.stop_after(stop);
        let as_disk: std::sync::Arc<dyn Disk> = std::sync::Arc::new(disk.clone());
        let config_arc = std::sync::Arc::new(config());
        if let Ok(manager) = open_manager(&as_disk, &dir(), options("boot-1"), &config_arc, now_at(0)) {
            let node = Node { disk: disk.clone(), manager, config: config_arc };
            work(&node, &mut guarantees);
        }
        disk.crash(Crash::PowerLoss { seed: stop });
        // `DeleteRecords` is not synced; its records may come back after a power loss, as in Kafka.
        guarantees.start = 0;
        let synced = guarantees.synced;
        let node = Node::on(disk, config(), "boot-2");
        check(&node, &guarantees, synced, &format!("power lost after {stop} operations"));
    }
}

#[test]
fn a_producers_last_five_batches_survive_a_process_crash() {
    for checkpoint in [false, true] {
        let node = Node::new(LogConfig::default());
        let log = node.log();
        for sequence in 0..8 {
            append(&log, idempotent(1, 0, sequence, &[b"x"])).unwrap();
        }
        if checkpoint {
            node.manager.maintain(now_at(10_000));
        }
        drop(log);
        let node = node.restart(Crash::Process, "boot-1");
        let log = node.log();
        for sequence in 3..8 {
            let again = append(&log, idempotent(1, 0, sequence, &[b"x"])).unwrap();
            assert!(again.is_duplicate, "sequence {sequence}");
            assert_eq!(again.first_offset, Offset(i64::from(sequence)));
        }
        let older = append(&log, idempotent(1, 0, 2, &[b"x"])).unwrap();
        assert_eq!(older.first_offset, UNKNOWN_OFFSET, "an older batch is still a duplicate (ADR 12)");
        assert!(!append(&log, idempotent(1, 0, 8, &[b"x"])).unwrap().is_duplicate);
    }
}

/// The last sequence number of the log's only producer, if it is known.
fn last_sequence(node: &Node) -> Option<i32> {
    node.log().active_producers().first().map(|producer| producer.last_sequence)
}

/// After the last checkpoint, a producer's segments are deleted and only other records remain. The checkpoint's state
/// for the producer is stale, and would reject its next batch.
#[test]
fn stale_producer_state_is_not_recovered_after_its_records_are_deleted() {
    let config = LogConfig { segment_bytes: 100, file_delete_delay_ms: 0, ..LogConfig::default() };
    let snapshot = |offset: i64| partition_dir().join(format!("{offset:020}.snapshot"));
    let deleted = |is_synced: bool| {
        let node = Node::new(config.clone());
        append(&node.log(), idempotent(1, 0, 0, &[b"v"])).unwrap();
        node.manager.maintain(now_at(10_000));
        for sequence in 1..10 {
            append(&node.log(), idempotent(1, 0, sequence, &[b"v"])).unwrap();
        }
        let old_snapshot = node.disk.read_file(&snapshot(5)).unwrap();
        for _ in 10..16 {
            append(&node.log(), batch(BASE_MS, &[b"v"])).unwrap();
        }
        node.log().set_high_watermark(Offset(16));
        node.log().delete_records(Offset(12)).unwrap();
        node.manager.maintain(now_at(10_001));
        assert_eq!(node.log().segment_count(), 4);
        if is_synced {
            node.log().sync().unwrap();
        }
        (node, old_snapshot)
    };
    let check = |node: &Node, known: Option<i32>, at: &str| {
        assert_eq!(last_sequence(node), known, "{at}");
        assert!(!append(&node.log(), idempotent(1, 0, 10, &[b"v"])).unwrap().is_duplicate, "{at}");
    };

    // The first remaining segment has a snapshot.
    check(&deleted(false).0.restart(Crash::Process, "boot-1"), Some(9), "the process died");
    for seed in 0..40 {
        let node = deleted(true).0.restart(Crash::PowerLoss { seed }, "boot-2");
        check(&node, Some(9), &format!("power lost, seed {seed}"));
    }
    // Without that snapshot the producer is unknown, and any sequence is accepted. A power loss may bring back the
    // snapshot of a deleted segment.
    for is_old_one_back in [false, true] {
        let (node, old_snapshot) = deleted(true);
        for offset in 12..16 {
            node.disk.remove_file(&snapshot(offset)).unwrap();
        }
        if is_old_one_back {
            node.disk.replace_file(&snapshot(5), &old_snapshot).unwrap();
        }
        let node = node.restart(Crash::Process, "boot-1");
        check(&node, None, &format!("no snapshot, the old one is back: {is_old_one_back}"));
    }
}

/// A power loss drops the checkpoint with the new log start offset, and the older one says that the log starts at 0.
#[test]
fn deleted_leading_segments_are_not_mistaken_for_lost_data() {
    let config = LogConfig { segment_bytes: 300, file_delete_delay_ms: 0, ..LogConfig::default() };
    let mut deleted_count = 0;
    // The power fails after `stop` operations of the deletion and the following checkpoint.
    for stop in (0..60).step_by(4) {
        for seed in (0..100).step_by(sample_step(7)) {
            let node = Node::new(config.clone());
            append(&node.log(), batch(BASE_MS, &[b"first"])).unwrap();
            node.manager.maintain(now_at(10_000));
            for _ in 0..20 {
                append(&node.log(), batch(BASE_MS, &[&[b'v'; 90]])).unwrap();
            }
            assert_eq!(node.log().sync().unwrap(), Offset(21));
            node.log().set_high_watermark(Offset(21));
            node.log().delete_records(Offset(10)).unwrap();
            let segment_count = node.log().segment_count();
            node.disk.stop_after(stop);
            node.manager.maintain(now_at(20_000));
            deleted_count += segment_count - node.log().segment_count();
            let node = node.restart(Crash::PowerLoss { seed }, "boot-2");
            let log = node.log();
            let at = format!("stopped after {stop}, seed {seed}");
            assert!(log.log_start_offset() <= Offset(10), "{at}: {}", log.log_start_offset());
            assert_eq!(all_records(&log, 10, 100).len(), 11, "{at}");
        }
    }
    assert!(deleted_count > 1_000 / sample_step(7));
}

/// A process that crashed before a sync was due leaves records in the page cache, which the next process acknowledges.
#[test]
fn recovery_syncs_the_log_if_flush_messages_is_set() {
    for (flush_messages, synced) in [(Some(1), 3), (Some(1_000), 3), (None, 0)] {
        let node = Node::new(LogConfig { flush_messages, ..LogConfig::default() });
        for _ in 0..3 {
            append(&node.log(), batch(BASE_MS, &[b"v"])).unwrap();
        }
        let node = node.restart(Crash::Process, "boot-1");
        assert_eq!(node.log().recovery_point(), Offset(synced), "{flush_messages:?}");
        let node = node.restart(Crash::PowerLoss { seed: 3 }, "boot-2");
        assert!(Offset(synced) <= node.log().log_end_offset());
    }
}

/// A closed, unsynced segment may lose sectors in the middle while its end is intact.
#[test]
fn closed_segments_are_scanned_if_no_checkpoint_covers_them() {
    let config = LogConfig { segment_bytes: 4_000, index_interval_bytes: 100, ..LogConfig::default() };
    for seed in (0..400).step_by(sample_step(7)) {
        let node = Node::new(config.clone());
        for at in 0..60 {
            append(&node.log(), batch(BASE_MS + at, &[&[b'v'; 90]])).unwrap();
        }
        assert!(node.log().segment_count() > 2);
        node.disk.sync_dir(&dir()).unwrap();
        node.disk.sync_dir(&partition_dir()).unwrap();
        let node = node.restart(Crash::PowerLoss { seed }, "boot-2");
        let log = node.log();
        let end = log.log_end_offset().get();
        assert_eq!(i64::try_from(all_records(&log, 0, 1_000).len()).unwrap(), end, "seed {seed}");
        // A second power loss may partly undo the removals of the first recovery.
        drop(log);
        let node = node.restart(Crash::PowerLoss { seed: !seed }, "boot-3");
        let log = node.log();
        let end = log.log_end_offset().get();
        assert_eq!(log.log_start_offset(), Offset(0), "seed {seed}");
        assert_eq!(i64::try_from(all_records(&log, 0, 1_000).len()).unwrap(), end, "seed {seed}, again");
    }
}

/// The older checkpoint describes data that has since been truncated. The newer one could be lost in a power failure if
/// it were unsynced, and writing it deleted the journal with the truncation.
#[test]
fn an_older_checkpoint_is_not_trusted_for_truncated_data() {
    let (long, short) = ([b'l'; 900], [b's'; 90]);
    // The appends after the truncation fill the segment, so that it is closed and trusted by its size.
    let config = LogConfig { segment_bytes: 2_500, ..LogConfig::default() };
    for crashes_after_truncation in [false, true] {
        for seed in 0..40 {
            let node = Node::new(config.clone());
            append(&node.log(), batch(BASE_MS, &[b"stays"])).unwrap();
            append(&node.log(), batch(BASE_MS, &[&long, &long])).unwrap();
            node.log().sync().unwrap();
            node.manager.maintain(now_at(10_000));
            node.log().truncate_to(now_at(10_000), Offset(1)).unwrap();
            let node = if crashes_after_truncation { node.restart(Crash::Process, "boot-1") } else { node };
            append(&node.log(), batch(BASE_MS, &[&short])).unwrap();
            node.manager.maintain(now_at(20_000));
            for _ in 0..20 {
                append(&node.log(), batch(BASE_MS, &[&short])).unwrap();
            }
            assert_eq!(node.log().sync().unwrap(), Offset(22));
            let node = node.restart(Crash::PowerLoss { seed }, "boot-2");
            let found = all_records(&node.log(), 0, 100);
            assert_eq!(
                found.len(),
                22,
                "crashed after the truncation: {crashes_after_truncation}, seed {seed}"
            );
        }
    }
}

/// A leader epoch must be in the leader epoch file before any of its records are in the log.
#[test]
fn an_epoch_is_written_before_its_first_record() {
    for follows in [false, true] {
        for stop in 0.. {
            let node = fresh(&SimDisk::new());
            let log = node.log();
            append_values(&log, 3);
            let length = || node.disk.read_file(&segment(0, "log")).unwrap().len();
            let before = length();
            node.disk.stop_after(stop);
            let next = idempotent(5, 0, 3, &[b"of the next leader"]);
            let epoch = LeaderEpoch(1);
            let is_appended = if follows {
                log.append_as_follower(now_at(0), copied(next, 3, 1), epoch).is_ok()
            } else {
                log.append(now_at(0), next, AppendOrigin::Client, epoch).is_ok()
            };
            node.disk.crash(Crash::Process);
            let epochs = node.disk.read_file(&file("leader-epoch-checkpoint")).unwrap();
            let is_epoch_written = epochs.ends_with(b"\n1 3\n");
            assert!(is_epoch_written || length() == before, "follows: {follows}, stopped after {stop}");
            if is_appended {
                assert!(before < length() && 1 < stop, "the test also crashed between the two writes");
                break;
            }
        }
    }
}

/// After a power loss, a closed segment is trusted together with its indexes, even if all its data was synced before
/// the roll.
#[test]
fn the_indexes_of_a_segment_synced_before_its_roll_survive_a_power_loss() {
    for seed in 0..20 {
        let node = fresh(&SimDisk::new());
        let log = node.log();
        let mut end = 0;
        while !node.disk.exists(&segment(0, "index")).unwrap() {
            end += 1;
            append_values(&log, end);
            log.sync().unwrap();
        }
        let indexes =
            |disk: &SimDisk| ["index", "timeindex"].map(|it| disk.read_file(&segment(0, it)).unwrap());
        let before = indexes(&node.disk);
        assert!(before.iter().all(|bytes| !bytes.is_empty()));
        node.disk.crash(Crash::PowerLoss { seed });
        assert_eq!(indexes(&node.disk), before, "seed {seed}");
    }
}
