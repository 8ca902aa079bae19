//! A batch that is treated as a duplicate is acknowledged, so it must really be in the log, after any crash or
//! truncation.

use crate::common::compaction::*;
use crate::common::*;
use chronik_disk::{Crash, Disk};
use chronik_log::{Scrubber, ScrubberOptions};
use chronik_types::{LeaderEpoch, Offset};

/// Removes a segment's file after a crash (`from_last` is 1 for the last segment). The producer then retries a batch
/// from that segment.
fn check_retry_after_segment_loss(from_last: usize, crash: Crash, boot_id: &str) {
    let node = Node::new(small_segments());
    append_values(&node.log(), 40);
    node.log().sync().unwrap();
    node.manager.maintain(now_at(10_000));
    let bases = bases(&node.disk);
    let lost_base = bases[bases.len() - from_last];
    let disk = node.disk.clone();
    disk.crash(crash);
    drop(node);
    disk.remove_file(&segment(lost_base, "log")).unwrap();
    let node = Node::on(disk, small_segments(), boot_id);
    let present: Vec<i64> = all_consumed(&node.log(), 1_000).iter().map(|(offset, _)| *offset).collect();
    assert!(!present.contains(&lost_base));
    let at = i32::try_from(lost_base).unwrap();
    let again = append(&node.log(), idempotent(5, 0, at, &[format!("value {at}").as_bytes()]));
    assert!(
        !again.as_ref().is_ok_and(|appended| appended.is_duplicate),
        "offset {lost_base} is acknowledged, and the log has {present:?}: {again:?}"
    );
}

#[test]
fn a_batch_lost_with_the_last_segment_is_not_a_duplicate() {
    check_retry_after_segment_loss(1, Crash::Process, "boot-1");
}

#[test]
fn a_batch_lost_with_an_earlier_segment_is_not_an_old_duplicate() {
    check_retry_after_segment_loss(2, Crash::Process, "boot-1");
}

#[test]
fn a_batch_lost_with_an_earlier_segment_is_not_an_old_duplicate_after_a_power_loss() {
    check_retry_after_segment_loss(2, Crash::PowerLoss { seed: 1 }, "boot-2");
}

/// Runs random operations on a disk that never loses synced data. Every batch reported as a duplicate must be in the
/// log.
#[test]
fn duplicates_are_in_the_log() {
    let (mut duplicates, mut old_duplicates) = (0, 0);
    for seed in (0..1_000).step_by(sample_step(11)) {
        let mut rng = Rng(seed);
        let mut node = file_backed_on(chronik_disk::SimDisk::new(), small_segments(), "boot 0");
        let mut now_ms = 0;
        let (mut boot, mut epoch) = (0, 0);
        let mut sent = [0_i32; 3];
        let mut epochs = [0_i16; 3];
        let mut trace = Vec::new();
        for step in 0..120 {
            now_ms += rng.below(3_000);
            let log = node.log();
            match rng.below(40) {
                0 => {
                    let end = log.log_end_offset().get().max(1);
                    let truncation_offset = i64::try_from(rng.below(u64::try_from(end).unwrap())).unwrap();
                    let truncation_offset =
                        if rng.one_in(2) { truncation_offset.max(end - 15) } else { truncation_offset };
                    log.truncate_to(now_at(now_ms), Offset(truncation_offset)).unwrap();
                    trace.push(format!("truncated to {truncation_offset}"));
                }
                1 => {
                    let start = log.log_end_offset().get() + i64::from(rng.one_in(2));
                    log.truncate_fully_and_start_at(now_at(now_ms), Offset(start)).unwrap();
                    trace.push(format!("restarted at {start}"));
                }
                2 | 3 => {
                    node.manager.maintain(now_at(now_ms));
                    trace.push("checkpoint".to_owned());
                }
                4 => drop(log.sync().unwrap()),
                7 | 8 => {
                    epoch += i32::from(rng.one_in(2));
                    log.begin_epoch(LeaderEpoch(epoch)).unwrap();
                    log.set_high_watermark(log.log_end_offset());
                    if rng.one_in(3) {
                        let end = u64::try_from(log.log_end_offset().get()).unwrap();
                        let start = i64::try_from(end - rng.below(end.clamp(1, 12))).unwrap();
                        let deleted = rng.one_in(4).then(|| log.delete_records(Offset(start)).unwrap());
                        trace.push(format!("begins at {deleted:?}"));
                    }
                    let options =
                        ScrubberOptions { max_bytes_per_second: Some(f64::MAX), interval_ms: 1 << 40 };
                    let mut scrubber = Scrubber::new(node.manager.clone(), options);
                    for _ in 0..60 {
                        let damage = scrubber.step(now_at(now_ms)).corruption;
                        let finding = damage.map(|damage| (damage.offset, damage.reason));
                        assert_eq!(finding, None, "seed {seed} step {step}: nothing is corrupt: {trace:#?}");
                    }
                }
                5 | 6 => {
                    drop(log);
                    let power = rng.one_in(2);
                    let crash = if power { Crash::PowerLoss { seed: rng.next() } } else { Crash::Process };
                    boot += u64::from(power);
                    // A restarted broker leads in a new epoch.
                    epoch += 1;
                    if rng.one_in(4) {
                        node.manager.shutdown(now_at(now_ms)).unwrap();
                    }
                    node = restart(node, crash, &format!("boot {boot}"));
                    trace.push(format!("{crash:?}"));
                    let failed = node.manager.failed();
                    assert!(failed.is_empty(), "seed {seed} step {step}: {failed:?} {trace:#?}");
                    trace.push(format!("ends at {}", node.log().log_end_offset()));
                }
                _ => {
                    let at = rng.index(3);
                    if rng.one_in(60) {
                        epochs[at] += 1;
                        sent[at] = 0;
                    }
                    let back = if rng.one_in(2) { 0 } else { i32::try_from(rng.below(20)).unwrap() };
                    let first = (sent[at] - back).max(0);
                    let end = first + 1 + i32::try_from(rng.below(3)).unwrap();
                    let value = |sequence: i32| format!("{at} {} {sequence}", epochs[at]).into_bytes();
                    let values: Vec<Vec<u8>> = (first..end).map(value).collect();
                    let slices: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
                    let producer = i64::try_from(at).unwrap();
                    let appended = append_in(&log, epoch, idempotent(producer, epochs[at], first, &slices));
                    let Ok(appended) = appended else { continue };
                    sent[at] = sent[at].max(end);
                    trace.push(format!("{at}: {first}..{end} dup {}", appended.is_duplicate));
                    if appended.is_duplicate {
                        duplicates += 1;
                        old_duplicates += usize::from(appended.first_offset == chronik_log::UNKNOWN_OFFSET);
                        let present: Vec<_> =
                            all_consumed(&log, 1_000).into_iter().map(|(_, seen)| seen.value).collect();
                        let is_present = log.log_start_offset() > Offset(0)
                            || values.iter().all(|value| present.contains(&Some(value.clone())));
                        assert!(is_present, "seed {seed} step {step}: {first}..{end} of {at}: {trace:#?}");
                    }
                }
            }
        }
    }
    let share = sample_step(11);
    assert!(
        duplicates > 500 / share && old_duplicates > 100 / share,
        "{duplicates} duplicates, {old_duplicates} old ones"
    );
}

/// All records are deleted before any sync. The power then fails, with or without a clean shutdown first.
#[test]
fn a_log_whose_records_are_all_deleted_is_recovered_after_a_power_loss() {
    let mut failed = Vec::new();
    for is_clean_shutdown in [false, true] {
        for seed in 0..50 {
            let node = file_backed_on(chronik_disk::SimDisk::new(), small_segments(), "boot 0");
            let log = node.log();
            append_values(&log, 12);
            log.set_high_watermark(log.log_end_offset());
            log.delete_records(log.log_end_offset()).unwrap();
            drop(log);
            if is_clean_shutdown {
                node.manager.shutdown(now_at(1_000)).unwrap();
            }
            let node = restart(node, Crash::PowerLoss { seed }, "boot 1");
            if let Some((_, error)) = node.manager.failed().first() {
                failed.push(format!("clean shutdown: {is_clean_shutdown}, seed {seed}: {error}"));
            }
        }
    }
    assert!(failed.is_empty(), "{} of 100 are not recovered: {}", failed.len(), failed[0]);
}

/// A power loss drops the end of a log. Other producers append there, the log is truncated, and the process crashes
/// before its first checkpoint. The last checkpoint still describes the log before the power loss.
#[test]
fn a_checkpoint_from_before_a_power_loss_causes_no_false_duplicates() {
    for seed in 0..200 {
        let node = file_backed_on(chronik_disk::SimDisk::new(), small_segments(), "boot 0");
        append(&node.log(), idempotent(2, 0, 0, &[b"synced"])).unwrap();
        node.log().sync().unwrap();
        append(&node.log(), idempotent(1, 0, 0, &[b"a", b"b", b"c"])).unwrap();
        node.manager.maintain(now_at(100_000));
        let node = restart(node, Crash::PowerLoss { seed }, "boot 1");
        if node.log().log_end_offset().get() != 1 {
            continue;
        }
        for sequence in 0..6 {
            append_in(&node.log(), 1, idempotent(3, 0, sequence, &[b"another"])).unwrap();
        }
        node.log().truncate_to(now_at(1), Offset(5)).unwrap();
        append_in(&node.log(), 1, idempotent(1, 0, 3, &[b"d"])).unwrap();
        let node = restart(node, Crash::Process, "boot 1");
        let again = append_in(&node.log(), 2, idempotent(1, 0, 0, &[b"a", b"b", b"c"]));
        let present: Vec<_> =
            all_consumed(&node.log(), 1_000).into_iter().filter_map(|(_, seen)| seen.value).collect();
        assert!(
            present.contains(&b"a".to_vec()) || !again.as_ref().is_ok_and(|appended| appended.is_duplicate),
            "seed {seed}: acknowledged, and not in the log: {again:?}"
        );
        return;
    }
    panic!("no seed produced the required power loss");
}
