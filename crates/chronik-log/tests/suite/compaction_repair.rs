//! Repairs of compacted logs. Replicas are compacted independently, so the batches that one offers for a repair may be
//! ones that the other has already removed.

use crate::common::compaction::*;
use crate::common::scrubbing::{pass, scrubbing};
use crate::common::*;
use chronik_disk::Disk;
use chronik_log::{AppendOrigin, CleanupPolicy, Log, LogConfig, Repair, Scrubber, ScrubberOptions};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{LeaderEpoch, Offset, TimestampMs};

fn compacted() -> LogConfig {
    LogConfig {
        segment_bytes: 1_000,
        cleanup_policy: CleanupPolicy::COMPACT,
        min_cleanable_dirty_ratio: 0.0,
        retention_ms: None,
        message_timestamp_after_max_ms: None,
        ..LogConfig::default()
    }
}

fn keyed(log: &Log, key: &str, value: &str) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(TimestampMs(BASE_MS), Some(key.as_bytes()), Some(value.as_bytes()), &[]).unwrap();
    let batch = builder.finish().unwrap();
    log.append(now_at(0), batch, AppendOrigin::Client, LeaderEpoch(0)).unwrap();
}

/// A key is set to on, off and on within a millisecond, at offsets 8, 9 and 10, and compaction keeps the last. The
/// record after it is corrupt. Another replica still has offset 8, which has the same contents as 10 and an offset that
/// differs in one bit.
#[test]
fn an_older_identical_record_does_not_overwrite_a_valid_one() {
    let (node, other) = (file_backed(compacted()), file_backed(compacted()));
    for node in [&node, &other] {
        let log = node.log();
        for at in 0..32_u8 {
            let key = if (8..11).contains(&at) { "k".to_owned() } else { char::from(b'A' + at).to_string() };
            keyed(&log, &key, if at == 9 { "of" } else { "on" });
        }
        log.set_high_watermark(log.log_end_offset());
    }
    clean(&mut worker(&node.manager, small_steps()), now_at(1_000));
    let offsets = || all_consumed(&node.log(), 1_000).iter().map(|(offset, _)| *offset).collect::<Vec<_>>();
    let before = offsets();
    assert_eq!(before.get(7..10), Some(&[7, 10, 11][..]));
    let batch_bytes = u64::try_from(all_batches(&node.log(), 1_000)[0].len()).unwrap();
    node.disk.corrupt_reversibly(&segment(0, "log"), batch_bytes * 9 + 68, 1).unwrap();
    let found = pass(&mut Scrubber::new(node.manager.clone(), scrubbing()), &mut 0);
    let theirs = bytes_of(&read_from(&other.log(), found[0].offset.get(), 1 << 20));
    assert_eq!(node.log().repair(&found[0], &theirs).unwrap(), Repair::Mismatch);
    node.disk.revert_corruption();
    assert_eq!(offsets(), before);
}

/// The flipped bit makes a key's latest value seem older than its previous one, or the reverse.
#[test]
fn a_flipped_base_offset_stops_the_compaction_and_is_repaired() {
    for (offset, mask) in [(9, 8), (2, 8), (2, 0x80)] {
        let (node, other) = (file_backed(compacted()), file_backed(compacted()));
        for log in [node.log(), other.log()] {
            for at in 0..20_u8 {
                let key = if [2, 9].contains(&at) { 'k' } else { char::from(b'A' + at) };
                keyed(&log, &key.to_string(), if at == 9 { "b" } else { "a" });
            }
            log.set_high_watermark(log.log_end_offset());
        }
        let options = ScrubberOptions { interval_ms: 1 << 40, ..scrubbing() };
        let (mut scrubber, mut now_ms) = (Scrubber::new(node.manager.clone(), options), 0);
        assert!(pass(&mut scrubber, &mut now_ms).is_empty());
        let batch_bytes = all_batches(&node.log(), 1_000)[0].len() as u64;
        node.disk.corrupt(&segment(0, "log"), batch_bytes * offset + 7, mask).unwrap();
        clean(&mut worker(&node.manager, small_steps()), now_at(1_000));
        let found = pass(&mut scrubber, &mut now_ms);
        assert_eq!(found.first().map(|it| it.offset), Some(Offset(offset.cast_signed())));
        let theirs = bytes_of(&read_from(&other.log(), found[0].offset.get(), 1 << 20));
        assert_ne!(node.log().repair(&found[0], &theirs).unwrap(), Repair::Mismatch);
        assert_eq!(all_consumed(&node.log(), 1_000), all_consumed(&other.log(), 1_000));
    }
}

/// One replica has compacted its log and the other has not. All batches have one record of the same size.
/// `corrupt_index` is the index of the batch to corrupt in the compacted log.
fn check_repair_from_uncompacted_replica(corrupt_index: u64) {
    let (node, other) = (file_backed(compacted()), file_backed(compacted()));
    for node in [&node, &other] {
        let log = node.log();
        keyed(&log, "a", "a0");
        for at in 1..4 {
            keyed(&log, "k", &format!("k{at}"));
        }
        for at in 4..40 {
            keyed(&log, &format!("{}", char::from(u8::try_from(at).unwrap() + 60)), "xx");
        }
        log.set_high_watermark(log.log_end_offset());
    }
    clean(&mut worker(&node.manager, small_steps()), now_at(1_000));
    let before = all_consumed(&node.log(), 1_000);
    let offsets: Vec<i64> = before.iter().map(|(offset, _)| *offset).take(3).collect();
    assert_eq!(offsets, [0, 3, 4], "1 and 2 are superseded by 3");
    let path = segment(0, "log");
    let first_len = u64::try_from(all_batches(&node.log(), 1_000)[0].len()).unwrap();
    node.disk.corrupt_reversibly(&path, first_len * corrupt_index + 70, 1).unwrap();
    let found = pass(&mut Scrubber::new(node.manager.clone(), scrubbing()), &mut 0);
    let theirs = bytes_of(&read_from(&other.log(), found[0].offset.get(), 1 << 20));
    let repaired = node.log().repair(&found[0], &theirs).unwrap();
    if repaired != Repair::Mismatch {
        let after: Vec<i64> = all_consumed(&node.log(), 1_000).iter().map(|(offset, _)| *offset).collect();
        let before: Vec<i64> = before.iter().map(|(offset, _)| *offset).collect();
        assert_eq!(
            after, before,
            "{repaired:?}: the repair replaced acknowledged records with superseded ones"
        );
    }
}

#[test]
fn a_superseded_record_does_not_overwrite_the_latest_one() {
    check_repair_from_uncompacted_replica(1);
}

#[test]
fn superseded_records_do_not_overwrite_a_valid_one() {
    check_repair_from_uncompacted_replica(2);
}

/// Two replicas are compacted at different times. After any repair, a consumer must still get the appended values.
#[test]
fn repairs_of_compacted_logs_lose_nothing() {
    let (mut done, mut mismatched) = (0, 0);
    for seed in (0..1_500).step_by(sample_step(11)) {
        let config = LogConfig {
            segment_bytes: 1_500,
            index_interval_bytes: 200,
            cleanup_policy: CleanupPolicy::COMPACT,
            min_cleanable_dirty_ratio: 0.0,
            retention_ms: None,
            message_timestamp_after_max_ms: None,
            delete_retention_ms: 1 << 40,
            ..LogConfig::default()
        };
        // Use few distinct lengths, so that wrong batches often fit by chance.
        let shape = Shape {
            key_count: 8,
            producer_count: 2,
            records_max: 1 + seed % 2,
            value_bytes_max: 1 + seed % 3,
            without_key: false,
            codec_count: 1,
        };
        let nodes = [file_backed(config.clone()), file_backed(config)];
        let mut histories = [History::default(), History::default()];
        let mut rng = Rng(seed);
        let cleaned_at = [20 + rng.below(60), 20 + rng.below(60)];
        for ((node, history), cleaned_at) in nodes.iter().zip(&mut histories).zip(cleaned_at) {
            let mut rng = Rng(seed + 1_000_000);
            let log = node.log();
            for at in 0..80 {
                let epoch = LeaderEpoch(i32::try_from(at / 9).unwrap());
                history.append(&log, &mut rng, shape, now_at(at), epoch).unwrap();
                log.set_high_watermark(log.log_end_offset());
                if at == cleaned_at {
                    clean(&mut worker(&node.manager, small_steps()), now_at(at));
                }
            }
        }
        let [node, other] = &nodes;
        assert!(
            pass(&mut Scrubber::new(node.manager.clone(), scrubbing()), &mut 0).is_empty(),
            "seed {seed}: nothing is corrupt yet"
        );
        let bases = bases(&node.disk);
        let path = segment(bases[rng.index(bases.len())], "log");
        let len = node.disk.read_file(&path).unwrap().len() as u64;
        if len == 0 {
            continue;
        }
        let before: Vec<i64> = all_consumed(&node.log(), 1_000).iter().map(|(offset, _)| *offset).collect();
        node.disk.corrupt_reversibly(&path, rng.below(len), 1 << rng.below(8)).unwrap();
        let found = pass(&mut Scrubber::new(node.manager.clone(), scrubbing()), &mut 0);
        let Some(damage) = found.first() else { continue };
        let theirs = bytes_of(&read_from(&other.log(), damage.offset.get(), 1 << 20));
        match node.log().repair(damage, &theirs).unwrap() {
            Repair::Mismatch => mismatched += 1,
            Repair::Done { .. } => {
                done += 1;
                if pass(&mut Scrubber::new(node.manager.clone(), scrubbing()), &mut 0).is_empty() {
                    let at = format!(
                        "seed {seed}, cleaned at {cleaned_at:?}, offset {} of {before:?}",
                        damage.offset
                    );
                    let after = all_consumed(&node.log(), 1_000);
                    histories[0].check_invariants(&after, &at);
                    let uncleaned =
                        before.iter().filter(|offset| node.log().cleaned_up_to().unwrap().get() <= **offset);
                    for offset in uncleaned {
                        assert!(
                            after.iter().any(|(present, _)| present == offset),
                            "{at}: {offset} is missing"
                        );
                    }
                }
            }
        }
    }
    assert!(done > 100 / sample_step(11), "{done} repaired, {mismatched} not");
}
