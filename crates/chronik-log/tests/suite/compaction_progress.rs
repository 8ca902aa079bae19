//! Compaction keeps making progress: with large transactions, a small dedupe buffer, retention, and after errors.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::common::compaction::*;
use crate::common::*;
use chronik_disk::{Crash, Disk as _, OpenMode};
use chronik_log::{Cleaner, CleanerOptions, CleanupPolicy, Log, LogConfig};
use chronik_types::Offset;

/// The dedupe buffer of these tests holds 18 keys.
fn small_buffer() -> CleanerOptions {
    CleanerOptions { dedupe_buffer_bytes: 24 * 20, ..small_steps() }
}

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 2_000,
        cleanup_policy: CleanupPolicy::COMPACT,
        min_cleanable_dirty_ratio: 0.0,
        retention_ms: None,
        ..LogConfig::default()
    }
}

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|key| format!("key {key}")).collect()
}

/// The values in the log, by key. Markers and filler records are left out.
fn values(log: &Log) -> BTreeMap<String, Vec<String>> {
    let mut values = BTreeMap::<String, Vec<String>>::new();
    for (_, record) in all_consumed(log, 4_000) {
        if let (Some(key), Some(value)) = (record.key.filter(|key| key.starts_with(b"key")), record.value) {
            values
                .entry(String::from_utf8(key).unwrap())
                .or_default()
                .push(String::from_utf8(value).unwrap());
        }
    }
    values
}

fn assert_only(log: &Log, keys: &[String], value: &str) {
    let expected = keys.iter().map(|key| (key.clone(), vec![value.to_owned()])).collect();
    assert_eq!(values(log), expected);
}

#[test]
fn a_transaction_with_many_updates_of_few_keys_is_compacted_in_one_pass() {
    let node = file_backed(config());
    let (log, keys) = (node.log(), keys(10));
    for round in 0..100 {
        append_keyed(&log, Some(7), &keys, Some(&round.to_string()));
    }
    append_marker(&log, 7, true);
    roll_segment(&log);
    clean(&mut worker(&node.manager, small_buffer()), now_at(1_000));
    assert_only(&log, &keys, "99");
    assert_eq!(node.manager.stats().clean_count, 1);
}

#[test]
fn a_transaction_with_more_keys_than_the_buffer_holds_is_compacted() {
    for (commits, expected) in [(true, "second"), (false, "before")] {
        let node = file_backed(config());
        let (log, keys) = (node.log(), keys(60));
        append_keyed(&log, None, &keys, Some("before"));
        append_keyed(&log, Some(7), &keys, Some("first"));
        append_keyed(&log, Some(7), &keys, Some("second"));
        append_marker(&log, 7, commits);
        roll_segment(&log);
        clean(&mut worker(&node.manager, small_buffer()), now_at(1_000));
        assert_only(&log, &keys, expected);
    }
}

#[test]
fn a_transaction_whose_marker_is_in_the_active_segment_is_compacted_and_survives_power_loss() {
    for (commits, expected) in [(true, "update"), (false, "before")] {
        let node = file_backed(config());
        let (log, keys) = (node.log(), keys(10));
        append_keyed(&log, None, &keys, Some("before"));
        append_keyed(&log, Some(7), &keys, Some("update"));
        roll_segment(&log);
        log.sync_up_to(log.log_end_offset()).unwrap();
        append_marker(&log, 7, commits);
        clean(&mut worker(&node.manager, small_buffer()), now_at(1_000));
        assert_only(&log, &keys, expected);
        drop(log);
        let node = restart(node, Crash::PowerLoss { seed: 1 }, "boot-2");
        assert_eq!(node.log().open_transactions(), [], "the marker that the cleaner relied on is durable");
    }
}

/// After a partial pass the segment counts as both clean and dirty, so its dirty ratio never exceeds the default of
/// 0.5.
#[test]
fn a_batch_with_more_keys_than_the_buffer_holds_is_compacted_at_the_default_dirty_ratio() {
    let node = file_backed(LogConfig { min_cleanable_dirty_ratio: 0.5, segment_bytes: 3_000, ..config() });
    let (log, keys) = (node.log(), keys(50));
    append_keyed(&log, None, &keys, Some("old"));
    append_keyed(&log, None, &keys, Some("new"));
    roll_segment(&log);
    clean(&mut worker(&node.manager, small_buffer()), now_at(1_000));
    assert_only(&log, &keys, "new");
}

#[test]
fn a_pass_completes_while_retention_deletes_segments() {
    for steps in 1..40 {
        let policy = CleanupPolicy { compact: true, delete: true };
        let node = file_backed(LogConfig { cleanup_policy: policy, ..config() });
        let (log, keys) = (node.log(), keys(10));
        for round in 0..40 {
            append_keyed(&log, None, &keys, Some(&round.to_string()));
        }
        roll_segment(&log);
        let second_segment = bases(&node.disk)[1];
        let mut worker = worker(&node.manager, small_buffer());
        for _ in 0..steps {
            worker.step(now_at(1_000));
        }
        assert!(worker.is_busy());
        log.delete_records(Offset(second_segment)).unwrap();
        node.manager.maintain(now_at(1_000_000));
        assert_eq!(bases(&node.disk)[0], second_segment);
        while worker.is_busy() {
            worker.step(now_at(1_000_000));
        }
        assert_only(&log, &keys, "39");
    }
}

#[test]
fn compaction_resumes_after_a_corrupt_batch_is_repaired() {
    let node = file_backed(config());
    let (log, keys) = (node.log(), keys(10));
    for round in 0..20 {
        append_keyed(&log, None, &keys, Some(&round.to_string()));
    }
    roll_segment(&log);
    let flip = || node.disk.corrupt(&segment(0, "log"), 100, 0x10).unwrap();
    flip();
    let cleaner = Cleaner::new(Arc::clone(&node.manager), small_buffer());
    let mut worker = cleaner.worker();
    for now_ms in [1_000, 100_000] {
        clean(&mut worker, now_at(now_ms));
        assert_eq!((cleaner.uncleanable(), node.manager.stats().uncleanable_count), (vec![partition()], 1));
    }
    flip();
    clean(&mut worker, now_at(200_000));
    assert_eq!(cleaner.uncleanable(), []);
    assert_only(&log, &keys, "19");
}

#[test]
fn an_abort_that_the_transaction_index_misses_replaces_no_committed_value() {
    let node = file_backed(config());
    let (log, keys) = (node.log(), keys(1));
    append_keyed(&log, None, &keys, Some("committed"));
    append_keyed(&log, Some(7), &keys, Some("aborted"));
    append_marker(&log, 7, false);
    roll_segment(&log);
    // The last byte of the entry's producer id.
    let index = node.disk.open(&segment(0, "txnindex"), OpenMode::ReadWrite).unwrap();
    index.write_all_at(&[6], 9).unwrap();
    let cleaner = Cleaner::new(Arc::clone(&node.manager), small_buffer());
    clean(&mut cleaner.worker(), now_at(1_000));
    assert_eq!(values(&log)["key 0"], ["committed", "aborted"]);
    assert_eq!(cleaner.uncleanable(), [partition()]);
}

/// A fetch below the log end offset that returns nothing stalls consumers, and keeps followers out of the ISR.
#[test]
fn every_offset_of_a_truncated_compacted_log_is_followed_by_a_batch() {
    let shape = Shape {
        key_count: 12,
        producer_count: 1,
        records_max: 3,
        value_bytes_max: 150,
        without_key: false,
        codec_count: 1,
    };
    for seed in (0..200).step_by(sample_step(5)) {
        let mut rng = Rng(seed);
        let mut node = file_backed(LogConfig { segment_bytes: 700, index_interval_bytes: 100, ..config() });
        let mut history = History::default();
        for round in 0..4 {
            let log = node.log();
            history.resume_producers(&log);
            for _ in 0..rng.below(40) {
                history.append(&log, &mut rng, shape, now_at(0), chronik_types::LeaderEpoch(0)).unwrap();
            }
            log.set_high_watermark(log.log_end_offset());
            clean(&mut worker(&node.manager, small_steps()), now_at(1_000));
            let offset = rng.below(log.log_end_offset().get().unsigned_abs() + 1);
            log.truncate_to(now_at(1_000), Offset(offset.try_into().unwrap())).unwrap();
            drop(log);
            if rng.one_in(2) {
                let crash = if rng.one_in(2) { Crash::Process } else { Crash::PowerLoss { seed } };
                node = restart(node, crash, &format!("boot {round}"));
            }
            let log = node.log();
            let end = log.log_end_offset().get();
            for offset in log.log_start_offset().get()..end {
                let read = read_from(&log, offset, 1);
                assert!(read.len_bytes > 0, "seed {seed} round {round}: nothing from {offset}, below {end}");
            }
        }
    }
}
