//! A process that dies, and a machine that stops, at every operation of the disk while logs are cleaned.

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

/// The first offsets are 0, and the times of the rounds are far apart, so that tombstones of one round are due in the
/// next.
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

/// What was done before everything stopped.
#[derive(Default)]
struct Done {
    history: History,
    /// Appends below this were told to be durable.
    synced: i64,
    /// Whether a step of the cleaner has not come to its end.
    is_cleaning: bool,
}

fn open(disk: &SimDisk, boot_id: &str, now_ms: u64) -> Option<Node> {
    let as_disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = Arc::new(config());
    let options = ManagerOptions { tail_ring_bytes_max: 0, ..options(boot_id) };
    let manager = open_manager(&as_disk, &dir(), options, &config, now_at(now_ms)).ok()?;
    Some(Node { disk: disk.clone(), manager, config })
}

/// Appends, cleans, deletes old files and writes checkpoints until something fails. `checkpoints` says whether between
/// the rounds a checkpoint is written, or only one that is not synced, or none.
fn work(node: &Node, done: &mut Done, rounds: std::ops::Range<u64>) -> Option<()> {
    let log = node.manager.get_or_create(&partition(), TOPIC_ID, Arc::clone(&node.config)).ok()?;
    for round in rounds {
        let mut rng = Rng(round);
        for at in 0..16 {
            let now = now_at(round * ROUND_MS + at);
            let epoch = LeaderEpoch(i32::try_from(round).unwrap());
            done.history.append(&log, &mut rng, SHAPE, now, epoch)?;
        }
        log.set_high_watermark(log.log_end_offset());
        done.synced = log.sync().ok()?.get();
        // Not before each round, so that the restart finds checkpoints of different ages.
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
            done.is_cleaning = true;
            let next = worker.step(now);
            // The disk has stopped.
            node.disk.exists(&dir()).ok()?;
            done.is_cleaning = false;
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

fn check(node: &Node, done: &Done, promised_below: i64, at: &str) {
    let log = node.log();
    let end = log.log_end_offset().get();
    assert!(promised_below <= end, "{at}: the log ends at {end}");
    // What was not promised may be gone, from the end.
    let mut history = done.history.clone();
    history.records.retain(|&offset, _| offset < end);
    let found = all_seen(&log, 700);
    history.check_true(&found, at);
    let cleaned_up_to = log.cleaned_up_to().map_or(0, Offset::get);
    // What the log says to be clean is.
    history.check_clean_below(&found, cleaned_up_to, at);
}

/// A restart leaves no file of a clean that did not come to its end.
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

/// What follows goes on as if nothing had happened.
fn go_on(node: &Node, done: &mut Done, at: &str) {
    let end = node.log().log_end_offset().get();
    done.history.records.retain(|&offset, _| offset < end);
    // The producers begin anew, as whoever waits for an answer does that never comes.
    done.history.resume_producers(&node.log());
    work(node, done, ROUNDS..ROUNDS + 1).unwrap_or_else(|| panic!("{at}: the log does not go on"));
    check(node, done, node.log().log_end_offset().get(), &format!("{at}, then went on"));
    assert!(node.log().cleaned_up_to().is_some(), "{at}: no clean after the restart");
}

fn operations() -> u64 {
    let disk = SimDisk::new();
    let node = open(&disk, "boot-1", 0).unwrap();
    let mut done = Done::default();
    work(&node, &mut done, 0..ROUNDS).expect("without faults the work is done");
    check(&node, &done, done.synced, "without faults");
    assert!(node.manager.stats().clean_count >= ROUNDS, "{:?}", node.manager.stats());
    disk.operation_count()
}

fn run_until(stop: u64) -> (SimDisk, Done) {
    let disk = SimDisk::new();
    let mut done = Done::default();
    disk.stop_after(stop);
    if let Some(node) = open(&disk, "boot-1", 0) {
        work(&node, &mut done, 0..ROUNDS);
    }
    (disk, done)
}

#[test]
fn a_process_that_dies_anywhere_in_a_clean_leaves_what_must_be_readable() {
    let operations = operations();
    for stop in (0..operations).step_by(each(13)) {
        let (disk, mut done) = run_until(stop);
        let at = format!("stopped after {stop} operations");
        disk.crash(Crash::Process);
        let node = open(&disk, "boot-1", ROUNDS * ROUND_MS).unwrap();
        assert!(!node.manager.has_lost_records(), "{at}");
        check(&node, &done, done.history.acknowledged, &at);
        check_files(&node, &at);
        let (found, producers) = (all_batches(&node.log(), 700), node.log().active_producers());
        let node = restart(node, Crash::Process, "boot-1");
        assert_eq!(all_batches(&node.log(), 700), found, "{at}, started twice");
        assert_eq!(node.log().active_producers(), producers, "{at}, started twice");
        if stop % 4 == 0 {
            go_on(&node, &mut done, &at);
        }
    }
}

#[test]
fn a_machine_that_stops_anywhere_in_a_clean_leaves_what_must_be_readable() {
    let operations = operations();
    for stop in (0..operations).step_by(each(13)) {
        for seed in 0..2 {
            let (disk, mut done) = run_until(stop);
            let at = format!("power lost after {stop} operations, seed {seed}");
            disk.crash(Crash::PowerLoss { seed: stop * 2 + seed });
            if !disk.exists(&dir().join("chronik-checkpoint")).unwrap() {
                // Before the first checkpoint a hole in what was never synced is not told from one that compaction left.
                continue;
            }
            let node = open(&disk, "boot-2", ROUNDS * ROUND_MS).unwrap();
            check(&node, &done, done.synced, &at);
            check_files(&node, &at);
            let found = all_batches(&node.log(), 700);
            let node = restart(node, Crash::PowerLoss { seed: stop }, "boot-3");
            assert_eq!(all_batches(&node.log(), 700), found, "{at}, started twice");
            if (stop + seed) % 8 == 0 {
                go_on(&node, &mut done, &at);
            }
        }
    }
}

/// The disk loses a whole segment with the power, at any time after or between cleans. The log says that it lacks records, and
/// where: who follows a leader fetches them again.
#[test]
fn a_segment_that_is_gone_is_missed_whether_it_was_cleaned_or_not() {
    let operations = operations();
    let (mut cleaned_count, mut whole_count) = (0, 0);
    for stop in (0..operations).step_by(3) {
        let (whole, done) = run_until(stop);
        let stopped = |disk: &SimDisk| disk.crash(Crash::PowerLoss { seed: stop });
        stopped(&whole);
        // While segments are replaced nobody can tell which of them should be there.
        if done.is_cleaning || !whole.exists(&dir().join("chronik-checkpoint")).unwrap() {
            continue;
        }
        let at = |base: i64| format!("power lost after {stop} operations, and the segment {base}");
        let log_bases = bases(&whole);
        let found = {
            let node = open(&whole, "boot-2", ROUNDS * ROUND_MS).unwrap();
            assert_eq!(node.log().hole(), None, "power lost after {stop} operations");
            all_seen(&node.log(), 700)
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
            let is_told =
                log.log_end_offset() <= Offset(base) || log.hole().is_some_and(|hole| hole <= Offset(base));
            assert!(is_told, "{}: {:?}, ends at {}", at(base), log.hole(), log.log_end_offset());
            if log.cleaned_up_to().is_some_and(|end| Offset(base) < end) {
                cleaned_count += 1;
            } else {
                whole_count += 1;
            }
        }
    }
    assert!(cleaned_count > 0 && whole_count > 0, "{cleaned_count}, {whole_count}");
}

/// A follower is cut to its high watermark, which is where its cleaned segments end, and appends to the last of them. The checkpoint
/// knows that segment as it was before the clean, with `known_count` batches.
fn cut_behind_a_clean(known_count: u64, appended_count: u64, next_epoch: i32) -> Node {
    let node = filed(config());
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
fn a_process_that_dies_after_a_cut_to_a_cleaned_segment_keeps_all_records() {
    for (known_count, appended_count) in (1..12).flat_map(|known| [0, 1, 2, 9].map(|more| (known, more))) {
        let at = format!("{known_count} batches in the checkpoint, {appended_count} after the cut");
        let node = cut_behind_a_clean(known_count, appended_count, 1);
        let found = all_seen(&node.log(), 700);
        let node = restart(node, Crash::Process, "boot-1");
        assert!(!node.manager.has_lost_records(), "{at}");
        assert_eq!(all_seen(&node.log(), 700), found, "{at}");
    }
}

/// The gaps that compaction has left in the last segment are no damage, whatever the topic's policy is by now.
#[test]
fn a_cleaned_segment_that_is_the_last_one_is_read_whole_when_compaction_is_off() {
    for known_count in 1..40 {
        let node = cut_behind_a_clean(known_count, 1, 1);
        let found = all_seen(&node.log(), 700);
        // The process dies before the cleaner has written down how far it is.
        node.disk.remove_file_if_there(&dir().join("cleaner-offset-checkpoint")).unwrap();
        let config = Arc::new(LogConfig { cleanup_policy: CleanupPolicy::DELETE, ..config() });
        let node = restart(Node { config, ..node }, Crash::Process, "boot-1");
        assert_eq!(all_seen(&node.log(), 700), found, "{known_count} batches in the checkpoint");
    }
}

/// What was appended to the cleaned segment was never synced, so its last batches do not vouch for those before them.
#[test]
fn a_batch_that_the_power_tears_in_a_cleaned_segment_is_found() {
    let mut torn_count = 0;
    for known_count in 1..40 {
        let cut = cut_behind_a_clean(known_count, 0, 0);
        let base = *bases(&cut.disk).last().unwrap();
        let cleaned_bytes = cut.disk.read_file(&segment(base, "log")).unwrap().len();
        let kept = all_seen(&cut.log(), 700);
        let node = cut_behind_a_clean(known_count, 9, 0);
        node.log().sync().unwrap();
        let mut bytes = node.disk.read_file(&segment(base, "log")).unwrap();
        // The first record of the first batch after the cut.
        let Some(byte) = bytes.get_mut(cleaned_bytes + 62) else { continue };
        *byte ^= 0xff;
        node.disk.replace_file(&segment(base, "log"), &bytes).unwrap();
        torn_count += 1;
        let node = restart(node, Crash::PowerLoss { seed: known_count }, "boot-2");
        let at = format!("{known_count} batches in the checkpoint");
        assert_eq!(node.disk.read_file(&segment(base, "log")).unwrap().len(), cleaned_bytes, "{at}");
        assert!(all_seen(&node.log(), 700).starts_with(&kept), "{at}");
    }
    assert!(0 < torn_count);
}

/// Appends records of an epoch until the log ends at `end`. Only offsets 0 and 1 have the same key, so that a clean replaces a segment.
fn append_keys(log: &Log, end: i64, epoch: i32) {
    for offset in log.log_end_offset().get()..end {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        let key = format!("key {}", offset.max(1));
        batch.append(now_at(0).wall, Some(key.as_bytes()), Some(b"a value of some length"), &[]).unwrap();
        append_in(log, epoch, batch.finish().unwrap()).unwrap();
    }
}

/// Offsets 4 to 14 were synced before the cut, and are not when they have come again.
#[test]
fn what_the_power_takes_behind_a_cut_is_no_gap_of_compaction() {
    for seed in 0..100 {
        let node = filed(config());
        let log = node.log();
        append_keys(&log, 15, 0);
        log.sync().unwrap();
        node.manager.maintain(now_at(ROUND_MS));
        assert!(log.truncate_to(now_at(ROUND_MS + 1), Offset(4)).unwrap());
        append_keys(&log, 15, 1);
        let node = restart(node, Crash::PowerLoss { seed }, "boot-2");
        let offsets: Vec<i64> = all_seen(&node.log(), 700).iter().map(|(offset, _)| *offset).collect();
        assert_eq!(offsets, (0..node.log().log_end_offset().get()).collect::<Vec<_>>(), "seed {seed}");
    }
}

#[test]
fn an_epoch_that_began_between_the_checkpoint_and_a_cut_is_known_after_a_clean() {
    let node = filed(config());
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
