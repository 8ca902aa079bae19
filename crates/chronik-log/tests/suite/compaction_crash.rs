//! Simulates a process crash or a power loss at every disk operation during compaction.

use std::sync::Arc;

use crate::common::compaction::*;
use crate::common::*;
use chronik_disk::{Crash, Disk, SimDisk};
use chronik_log::{CleanupPolicy, Log, LogConfig, ManagerOptions};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{LeaderEpoch, Offset};

const SHAPE: Shape = Shape {
    key_count: 12,
    producer_count: 3,
    records_max: 5,
    value_bytes_max: 50,
    without_key: false,
    codec_count: 2,
};

/// The time between rounds, which is long enough for one round's tombstones to expire by the next.
const ROUND_MS: u64 = 100_000;
const ROUNDS: u64 = 2;

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 900,
        index_interval_bytes: 150,
        cleanup_policy: CleanupPolicy::COMPACT,
        min_cleanable_dirty_ratio: 0.0,
        retention_ms: None,
        delete_retention_ms: 1_000,
        message_timestamp_after_max_ms: None,
        ..LogConfig::default()
    }
}

/// The progress of the workload before the crash.
#[derive(Default)]
struct Progress {
    history: History,
    /// Appends below this offset were reported as durable.
    synced: i64,
    /// Whether the crash interrupted a cleaner step.
    is_cleaning: bool,
}

fn open(disk: &SimDisk, boot_id: &str, now_ms: u64) -> Option<Node> {
    let as_disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = Arc::new(config());
    let options = ManagerOptions { tail_ring_bytes_max: 0, ..options(boot_id) };
    let manager = open_manager(&as_disk, &dir(), options, &config, now_at(now_ms)).ok()?;
    Some(Node { disk: disk.clone(), manager, config })
}

/// Appends, cleans, removes old files and writes checkpoints until an operation fails.
fn work(node: &Node, progress: &mut Progress, rounds: std::ops::Range<u64>) -> Option<()> {
    let log = node.manager.get_or_create(&partition(), TOPIC_ID, Arc::clone(&node.config)).ok()?;
    for round in rounds {
        let mut rng = Rng(round);
        for at in 0..16 {
            let now = now_at(round * ROUND_MS + at);
            let epoch = LeaderEpoch(i32::try_from(round).unwrap());
            progress.history.append(&log, &mut rng, SHAPE, now, epoch)?;
        }
        log.set_high_watermark(log.log_end_offset());
        progress.synced = log.sync().ok()?.get();
        // Skip the first round, so that restarts find checkpoints of different ages.
        if round != 0 {
            node.manager.maintain(now_at(round * ROUND_MS + 6_000));
        }
        let options = chronik_log::CleanerOptions {
            dedupe_buffer_bytes: 24 * 9,
            io_buffer_bytes: 600,
            ..small_steps()
        };
        let mut worker = worker(&node.manager, options);
        let now = now_at(round * ROUND_MS + 10_000);
        for step in 0..100_000_u64 {
            progress.is_cleaning = true;
            let next = worker.step(now);
            // The disk has stopped.
            node.disk.exists(&dir()).ok()?;
            progress.is_cleaning = false;
            if next > now.monotonic && !worker.is_busy() {
                break;
            }
            if step % 7 == 6 {
                // Checkpoints are written between any two steps.
                node.manager.maintain(now_at(round * ROUND_MS + 10_000 + step * 1_000));
            }
        }
        node.disk.exists(&dir()).ok()?;
    }
    Some(())
}

fn check(node: &Node, progress: &Progress, guaranteed_below: i64, at: &str) {
    let log = node.log();
    let end = log.log_end_offset().get();
    assert!(guaranteed_below <= end, "{at}: the log ends at {end}");
    // Records at the end that were not guaranteed may be lost.
    let mut history = progress.history.clone();
    history.records.retain(|&offset, _| offset < end);
    let found = all_consumed(&log, 700);
    history.check_invariants(&found, at);
    let cleaned_up_to = log.cleaned_up_to().map_or(0, Offset::get);
    // The range that the log reports as clean must be clean.
    history.check_clean_below(&found, cleaned_up_to, at);
}

/// Verifies that a restart leaves no files of an interrupted pass.
fn check_files(node: &Node, at: &str) {
    let leftovers: Vec<String> = node
        .disk
        .read_dir(&partition_dir())
        .unwrap_or_default()
        .into_iter()
        .map(|entry| entry.name)
        .filter(|name| [".swap", ".cleaned", ".deleted"].iter().any(|suffix| name.ends_with(suffix)))
        .collect();
    assert_eq!(leftovers, Vec::<String>::new(), "{at}");
}

/// Verifies that the workload continues normally after the restart.
fn check_workload_continues(node: &Node, progress: &mut Progress, at: &str) {
    let end = node.log().log_end_offset().get();
    progress.history.records.retain(|&offset, _| offset < end);
    // The producers resume from the log's state, as they would after a lost response.
    progress.history.resume_producers(&node.log());
    work(node, progress, ROUNDS..ROUNDS + 1).unwrap_or_else(|| panic!("{at}: the log does not continue"));
    check(node, progress, node.log().log_end_offset().get(), &format!("{at}, after continuing"));
    assert!(node.log().cleaned_up_to().is_some(), "{at}: no clean after the restart");
}

fn operations() -> u64 {
    let disk = SimDisk::new();
    let node = open(&disk, "boot-1", 0).unwrap();
    let mut progress = Progress::default();
    work(&node, &mut progress, 0..ROUNDS).expect("the workload succeeds without faults");
    check(&node, &progress, progress.synced, "without faults");
    assert!(node.manager.stats().clean_count >= ROUNDS, "{:?}", node.manager.stats());
    disk.operation_count()
}

fn run_until(stop: u64) -> (SimDisk, Progress) {
    let disk = SimDisk::new();
    let mut progress = Progress::default();
    disk.stop_after(stop);
    if let Some(node) = open(&disk, "boot-1", 0) {
        work(&node, &mut progress, 0..ROUNDS);
    }
    (disk, progress)
}

#[test]
fn a_process_crash_at_any_point_of_compaction_loses_no_records() {
    let operations = operations();
    for stop in (0..operations).step_by(sample_step(13)) {
        let (disk, mut progress) = run_until(stop);
        let at = format!("stopped after {stop} operations");
        disk.crash(Crash::Process);
        let node = open(&disk, "boot-1", ROUNDS * ROUND_MS).unwrap();
        assert!(!node.manager.has_lost_records(), "{at}");
        check(&node, &progress, progress.history.acknowledged, &at);
        check_files(&node, &at);
        let (found, producers) = (all_batches(&node.log(), 700), node.log().active_producers());
        let node = restart(node, Crash::Process, "boot-1");
        assert_eq!(all_batches(&node.log(), 700), found, "{at}, started twice");
        assert_eq!(node.log().active_producers(), producers, "{at}, started twice");
        if stop % 4 == 0 {
            check_workload_continues(&node, &mut progress, &at);
        }
    }
}

#[test]
fn a_power_loss_at_any_point_of_compaction_loses_no_synced_records() {
    let operations = operations();
    for stop in (0..operations).step_by(sample_step(13)) {
        for seed in 0..2 {
            let (disk, mut progress) = run_until(stop);
            let at = format!("power lost after {stop} operations, seed {seed}");
            disk.crash(Crash::PowerLoss { seed: stop * 2 + seed });
            if !disk.exists(&dir().join("chronik-checkpoint")).unwrap() {
                // Before the first checkpoint, lost unsynced data cannot be distinguished from a compaction gap.
                continue;
            }
            let node = open(&disk, "boot-2", ROUNDS * ROUND_MS).unwrap();
            check(&node, &progress, progress.synced, &at);
            check_files(&node, &at);
            let found = all_batches(&node.log(), 700);
            let node = restart(node, Crash::PowerLoss { seed: stop }, "boot-3");
            assert_eq!(all_batches(&node.log(), 700), found, "{at}, started twice");
            if (stop + seed) % 8 == 0 {
                check_workload_continues(&node, &mut progress, &at);
            }
        }
    }
}

/// A power loss destroys a whole segment, after or between passes. The log must report where records are missing, so
/// that a follower fetches them again.
#[test]
fn a_lost_segment_is_detected_whether_or_not_it_was_cleaned() {
    let operations = operations();
    let (mut cleaned_count, mut intact_count) = (0, 0);
    for stop in (0..operations).step_by(3) {
        let (intact, progress) = run_until(stop);
        let stopped = |disk: &SimDisk| disk.crash(Crash::PowerLoss { seed: stop });
        stopped(&intact);
        // During a swap, recovery cannot know which segments to expect.
        if progress.is_cleaning || !intact.exists(&dir().join("chronik-checkpoint")).unwrap() {
            continue;
        }
        let at = |base: i64| format!("power lost after {stop} operations, and the segment {base}");
        let log_bases = bases(&intact);
        let found = {
            let node = open(&intact, "boot-2", ROUNDS * ROUND_MS).unwrap();
            assert_eq!(node.log().hole(), None, "power lost after {stop} operations");
            all_consumed(&node.log(), 700)
        };
        for (index, &base) in log_bases.iter().enumerate() {
            let Some(&next_base) = log_bases.get(index + 1) else { break };
            if !found.iter().any(|(offset, _)| (base..next_base).contains(offset)) {
                continue;
            }
            let (disk, _) = run_until(stop);
            stopped(&disk);
            disk.remove_file(&segment(base, "log")).unwrap();
            disk.sync_dir(&partition_dir()).unwrap();
            let node = open(&disk, "boot-2", ROUNDS * ROUND_MS).unwrap();
            let log = node.log();
            let is_reported =
                log.log_end_offset() <= Offset(base) || log.hole().is_some_and(|hole| hole <= Offset(base));
            assert!(is_reported, "{}: {:?}, ends at {}", at(base), log.hole(), log.log_end_offset());
            if log.cleaned_up_to().is_some_and(|end| Offset(base) < end) {
                cleaned_count += 1;
            } else {
                intact_count += 1;
            }
        }
    }
    assert!(cleaned_count > 0 && intact_count > 0, "{cleaned_count}, {intact_count}");
}

/// A follower truncates to its high watermark, which is the end of its cleaned segments, and appends to the last of
/// them. The checkpoint describes that segment before compaction, with `known_count` batches.
fn truncated_after_compaction(known_count: u64, appended_count: u64, next_epoch: i32) -> Node {
    let node = file_backed(config());
    let (log, mut history, mut rng) = (node.log(), History::default(), Rng(known_count));
    let mut fill = |count: u64, epoch: i32| {
        history.resume_producers(&log);
        for at in 0..count {
            history.append(&log, &mut rng, SHAPE, now_at(at), LeaderEpoch(epoch)).unwrap();
        }
    };
    fill(known_count, 0);
    node.manager.maintain(now_at(ROUND_MS));
    fill(8, 0);
    log.set_high_watermark(log.log_end_offset());
    clean(&mut worker(&node.manager, small_steps()), now_at(ROUND_MS + 1));
    let cleaned_end = log.cleaned_up_to().expect("closed segments are cleaned");
    assert!(log.truncate_to(now_at(ROUND_MS + 2), cleaned_end).unwrap());
    fill(appended_count, next_epoch);
    node
}

#[test]
fn a_crash_after_truncating_into_a_cleaned_segment_keeps_all_records() {
    for (known_count, appended_count) in (1..12).flat_map(|known| [0, 1, 2, 9].map(|more| (known, more))) {
        let at = format!("{known_count} batches in the checkpoint, {appended_count} after the truncation");
        let node = truncated_after_compaction(known_count, appended_count, 1);
        let found = all_consumed(&node.log(), 700);
        let node = restart(node, Crash::Process, "boot-1");
        assert!(!node.manager.has_lost_records(), "{at}");
        assert_eq!(all_consumed(&node.log(), 700), found, "{at}");
    }
}

/// Compaction gaps in the last segment are not corruption, whatever the topic's current policy is.
#[test]
fn a_cleaned_active_segment_is_fully_recovered_after_compaction_is_disabled() {
    for known_count in 1..40 {
        let node = truncated_after_compaction(known_count, 1, 1);
        let found = all_consumed(&node.log(), 700);
        // The process crashes before the cleaner writes its checkpoint.
        node.disk.remove_file_if_exists(&dir().join("cleaner-offset-checkpoint")).unwrap();
        let config = Arc::new(LogConfig { cleanup_policy: CleanupPolicy::DELETE, ..config() });
        let node = restart(Node { config, ..node }, Crash::Process, "boot-1");
        assert_eq!(all_consumed(&node.log(), 700), found, "{known_count} batches in the checkpoint");
    }
}

/// The appends to the cleaned segment were never synced, so a valid tail does not prove that earlier batches are
/// intact.
#[test]
fn a_torn_batch_in_a_cleaned_segment_is_detected_after_a_power_loss() {
    let mut torn_count = 0;
    for known_count in 1..40 {
        let truncated = truncated_after_compaction(known_count, 0, 0);
        let base = *bases(&truncated.disk).last().unwrap();
        let cleaned_bytes = truncated.disk.read_file(&segment(base, "log")).unwrap().len();
        let kept = all_consumed(&truncated.log(), 700);
        let node = truncated_after_compaction(known_count, 9, 0);
        node.log().sync().unwrap();
        let mut bytes = node.disk.read_file(&segment(base, "log")).unwrap();
        // Corrupt the first record of the first batch after the truncation.
        let Some(byte) = bytes.get_mut(cleaned_bytes + 62) else { continue };
        *byte ^= 0xff;
        node.disk.replace_file(&segment(base, "log"), &bytes).unwrap();
        torn_count += 1;
        let node = restart(node, Crash::PowerLoss { seed: known_count }, "boot-2");
        let at = format!("{known_count} batches in the checkpoint");
        assert_eq!(node.disk.read_file(&segment(base, "log")).unwrap().len(), cleaned_bytes, "{at}");
        assert!(all_consumed(&node.log(), 700).starts_with(&kept), "{at}");
    }
    assert!(0 < torn_count);
}

/// Appends records of an epoch until the log ends at `end`. Only offsets 0 and 1 have the same key, so that a pass
/// replaces a segment.
fn append_keys(log: &Log, end: i64, epoch: i32) {
    for offset in log.log_end_offset().get()..end {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        let key = format!("key {}", offset.max(1));
        batch.append(now_at(0).wall, Some(key.as_bytes()), Some(b"a value of some length"), &[]).unwrap();
        append_in(log, epoch, batch.finish().unwrap()).unwrap();
    }
}

/// Offsets 4 to 14 were synced before the truncation, but are unsynced once they are appended again.
#[test]
fn data_lost_after_a_truncation_is_not_mistaken_for_a_compaction_gap() {
    for seed in 0..100 {
        let node = file_backed(config());
        let log = node.log();
        append_keys(&log, 15, 0);
        log.sync().unwrap();
        node.manager.maintain(now_at(ROUND_MS));
        assert!(log.truncate_to(now_at(ROUND_MS + 1), Offset(4)).unwrap());
        append_keys(&log, 15, 1);
        let node = restart(node, Crash::PowerLoss { seed }, "boot-2");
        let offsets: Vec<i64> = all_consumed(&node.log(), 700).iter().map(|(offset, _)| *offset).collect();
        assert_eq!(offsets, (0..node.log().log_end_offset().get()).collect::<Vec<_>>(), "seed {seed}");
    }
}

#[test]
fn an_epoch_that_started_between_a_checkpoint_and_a_truncation_survives_compaction() {
    let node = file_backed(config());
    let log = node.log();
    append_keys(&log, 3, 0);
    node.manager.maintain(now_at(ROUND_MS));
    append_keys(&log, 7, 1);
    assert!(log.truncate_to(now_at(ROUND_MS + 1), Offset(6)).unwrap());
    append_keys(&log, 26, 2);
    log.set_high_watermark(log.log_end_offset());
    clean(&mut worker(&node.manager, small_steps()), now_at(ROUND_MS + 2));
    let ends = |log: &Log| [0, 1, 2].map(|epoch| log.end_offset_for_epoch(LeaderEpoch(epoch)));
    let before = ends(&log);
    let node = restart(node, Crash::Process, "boot-1");
    assert_eq!(ends(&node.log()), before);
}
