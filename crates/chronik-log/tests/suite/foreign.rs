//! Data that Chronik did not write itself: old message formats, gaps from a compacted leader, and unrelated directories
//! that are named like partitions.

use std::collections::BTreeMap;
use std::path::Path;

use chronik_disk::{Crash, Disk, SimDisk};
use chronik_log::{LogConfig, LogError};
use chronik_types::{LeaderEpoch, Offset, TopicPartition};

use crate::common::*;

/// A message with key `k` and value `value` at offset 0, in the formats 0 and 1, made with another implementation of
/// CRC-32.
const OLD_MESSAGES: [&str; 2] = [
    "0000000000000000000000148faa55880000000000016b0000000576616c7565",
    "00000000000000000000001c817899cb01000000018bcfe56800000000016b0000000576616c7565",
];

fn from_hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> =
        text.chars().map(|digit| u8::try_from(digit.to_digit(16).unwrap()).unwrap()).collect();
    let (pairs, _) = digits.as_chunks::<2>();
    pairs.iter().map(|[high, low]| high * 16 + low).collect()
}

/// The names and contents of a directory's files.
fn contents(disk: &SimDisk, path: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = disk.read_dir(path).unwrap();
    entries
        .into_iter()
        .map(|entry| (entry.name.clone(), disk.read_file(&path.join(entry.name)).unwrap()))
        .collect()
}

fn write(disk: &SimDisk, path: &Path, contents: &[u8]) {
    disk.create_dir_all(path.parent().unwrap()).unwrap();
    disk.replace_file(path, contents).unwrap();
}

/// The contents of a segment with single-record batches at these offsets.
fn batches_at(offsets: &[i64]) -> Vec<u8> {
    offsets.iter().flat_map(|&offset| copied(batch(BASE_MS, &[b"some value"]), offset, 0).to_vec()).collect()
}

#[test]
fn old_format_records_are_never_truncated() {
    for (magic, message) in OLD_MESSAGES.iter().enumerate() {
        let message = from_hex(message);
        for is_written_by_kafka in [false, true] {
            // The old message comes before v2 batches in the same segment, after them, or alone.
            for (before, after) in [(&[][..], &[1, 2][..]), (&[0, 1], &[]), (&[], &[])] {
                let disk = SimDisk::new();
                let position = batches_at(before).len() as u64;
                write(
                    &disk,
                    &segment(0, "log"),
                    &[batches_at(before), message.clone(), batches_at(after)].concat(),
                );
                write(&disk, &segment(0, "index"), &[0; 8]);
                write(&disk, &file("00000000000000000000.log.deleted"), b"old");
                if is_written_by_kafka {
                    write(&disk, &dir().join("meta.properties"), b"version=1\nnode.id=1\n");
                }
                let found = contents(&disk, &partition_dir());
                let node = Node::on(disk, LogConfig::default(), "boot-1");
                let opened =
                    node.manager.get_or_create(&partition(), TOPIC_ID, node.config.clone()).map(|_| ());
                let Err(LogError::OldFormat { position: at, magic: found_magic, .. }) = opened else {
                    panic!("{magic}: {opened:?}")
                };
                assert_eq!((at, usize::try_from(found_magic).unwrap()), (position, magic));
                let log = segment(0, "log");
                assert_eq!(node.disk.read_file(&log).unwrap(), found["00000000000000000000.log"]);
                if before.is_empty() {
                    assert_eq!(contents(&node.disk, &partition_dir()), found, "nothing is touched");
                }
                node.manager.shutdown(now_at(1)).unwrap_or_default();
                assert_eq!(node.disk.read_file(&log).unwrap(), found["00000000000000000000.log"]);
            }
        }
    }
}

/// A bit flip in the magic must not make a batch look like an old-format message.
#[test]
fn a_corrupt_batch_is_not_mistaken_for_an_old_format() {
    let mut bytes = batches_at(&[0, 1, 2]);
    let second = bytes.len() / 3;
    bytes[second + 16] = 0;
    let disk = SimDisk::new();
    write(&disk, &segment(0, "log"), &bytes);
    let node = Node::on(disk, LogConfig::default(), "boot-1");
    assert_eq!(node.log().log_end_offset(), Offset(1));
}

/// A follower of a compacted log has gaps in its active segment. If the topic may be compacted, recovery accepts them:
/// offsets 0, 5 and 9 are then all the records below 10.
#[test]
fn gaps_between_batches_are_accepted_if_the_log_may_be_compacted() {
    let offsets = [0, 5, 9];
    let check = |is_written_by_kafka: bool, is_topic_unknown: bool, expected_end: i64| {
        let disk = SimDisk::new();
        write(&disk, &segment(0, "log"), &batches_at(&offsets));
        if is_written_by_kafka {
            write(&disk, &dir().join("meta.properties"), b"version=1\nnode.id=1\n");
        }
        let node = Node::on(disk, LogConfig { is_topic_unknown, ..LogConfig::default() }, "boot-1");
        let what = format!("Kafka's {is_written_by_kafka}, unknown {is_topic_unknown}");
        assert_eq!(node.log().log_end_offset(), Offset(expected_end), "{what}");
        if expected_end == 10 {
            let found: Vec<i64> =
                all_records(&node.log(), 0, 1).into_iter().map(|(offset, _)| offset).collect();
            assert_eq!(found, offsets, "{what}");
        }
    };
    check(true, false, 10);
    check(false, true, 10);
    // A log that Chronik wrote with `cleanup.policy=delete` has no gaps, so this is data loss.
    check(false, false, 1);
}

/// A node has lost its metadata, so it does not know the cleanup policy of its logs.
#[test]
fn a_replicated_log_with_gaps_survives_the_loss_of_the_metadata() {
    let node =
        Node::new(LogConfig { cleanup_policy: chronik_log::CleanupPolicy::COMPACT, ..LogConfig::default() });
    for offset in [0, 5, 9] {
        let records = copied(batch(BASE_MS, &[b"some value"]), offset, 0);
        node.log().append_as_follower(now_at(0), records, LeaderEpoch(0)).unwrap();
    }
    let disk = node.disk.clone();
    drop(node);
    disk.crash(Crash::Process);
    let node = Node::on(disk, LogConfig { is_topic_unknown: true, ..LogConfig::default() }, "boot-1");
    assert_eq!((node.log().log_end_offset(), node.manager.has_lost_records()), (Offset(10), false));
    assert_eq!(node.log().hole(), None, "the journal confirms the last base offset");
}

#[test]
fn an_unrelated_directory_named_like_a_partition_is_left_unchanged() {
    let disk = SimDisk::new();
    let backup = dir().join("backup-2024");
    for name in ["all.tar", "notes.tmp", "old.deleted"] {
        write(&disk, &backup.join(name), b"precious");
    }
    let found = contents(&disk, &backup);
    let node = Node::on(disk, LogConfig::default(), "boot-1");
    let name = TopicPartition::new("backup", 2024);
    assert!(node.manager.get(&name).is_none() && !node.manager.is_failed(&name));
    assert!(!node.manager.has_lost_records());
    let made = node.manager.get_or_create(&name, TOPIC_ID, node.config.clone()).map(|_| ());
    assert!(matches!(made, Err(LogError::NotAPartition(_))), "{made:?}");
    assert!(!node.manager.delete(now_at(1), &name).unwrap());
    assert!(!node.manager.retire_stray(now_at(1), &name).unwrap());
    node.manager.maintain(now_at(100_000));
    node.manager.shutdown(now_at(200_000)).unwrap();
    assert_eq!(contents(&node.disk, &backup), found);
}

/// The retention settings of an unclaimed log are unknown.
#[test]
fn retention_skips_an_unclaimed_log() {
    let node = Node::new(LogConfig { retention_ms: Some(1_000), ..small_segments() });
    let log = node.log();
    append_values(&log, 40);
    log.set_high_watermark(Offset(40));
    assert!(log.mark_unclaimed() && !log.mark_unclaimed());
    node.manager.maintain(now_at(10_000_000));
    assert_eq!(log.log_start_offset(), Offset(0));
    // The log's topic claims it after all.
    assert!(!node.log().is_unclaimed());
    node.manager.maintain(now_at(20_000_000));
    assert_eq!(log.log_start_offset(), Offset(40));
}
