//! Kafka's own tool reads every file that is written, and finds nothing wrong.
//!
//! These tests are ignored by default: they need `KAFKA_LIBS`, the directory of the jars of Apache Kafka 4.4.0.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use crate::common::compaction::control_batch;
use crate::common::*;
use chronik_disk::{Disk, OpenMode, RealDisk};
use chronik_log::{AppendOrigin, LogConfig};
use chronik_protocol::records::{BatchOptions, Compression, TimestampType};
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicPartition};

/// The strings that indicate a fault in the tool's output. It reports non-consecutive offsets with "is followed by". It
/// also prints that for the first record of every segment, with −1 as the predecessor, even for Kafka's own segments.
const FAULTS: [&str; 9] = [
    "Mismatches",
    "is followed by",
    "not found",
    "out of order",
    "Found timestamp mismatch",
    "Exception",
    "isvalid: false",
    "corrupt",
    "Corrupt",
];

/// The faults that the tool finds in the files of some directories.
fn faults(libs: &str, dirs: &[PathBuf], extra: &[&str]) -> Vec<String> {
    let suffixes = [".log", ".index", ".timeindex", ".snapshot"];
    let mut files = Vec::new();
    for dir in dirs {
        for entry in RealDisk.read_dir(dir).unwrap() {
            if suffixes.iter().any(|suffix| entry.name.ends_with(suffix)) {
                files.push(dir.join(entry.name).display().to_string());
            }
        }
    }
    assert!(suffixes.iter().all(|suffix| files.iter().any(|name| name.ends_with(suffix))), "{files:?}");
    let output = Command::new("java")
        .args(["-cp", &format!("{libs}/*"), "org.apache.kafka.tools.DumpLogSegments", "--files"])
        .arg(files.join(","))
        .args(extra)
        .output()
        .unwrap();
    let (said, failed) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(said.lines().filter(|line| line.starts_with("Dumping")).count() > files.len() / 2);
    let is_fault = |line: &&str| {
        FAULTS.iter().any(|fault| line.contains(fault)) && !line.contains("  -1 is followed by")
    };
    said.lines().chain(failed.lines()).filter(is_fault).map(str::to_owned).collect()
}

#[test]
#[ignore = "needs Kafka's jars in KAFKA_LIBS; scripts/test --clients runs it"]
fn kafkas_tool_finds_nothing_wrong() {
    let libs = std::env::var("KAFKA_LIBS").expect("set KAFKA_LIBS to the directory of Apache Kafka's jars");
    let temp = tempfile::tempdir().unwrap();
    let dirs = ["plain-0", "zstd-0", "stamped-0"].map(|name| temp.path().join(name));
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let topics = [
        ("plain", TimestampType::CreateTime, Compression::None),
        ("zstd", TimestampType::CreateTime, Compression::Zstd),
        ("stamped", TimestampType::LogAppendTime, Compression::Lz4),
    ];
    let config = |timestamp_type| {
        Arc::new(LogConfig {
            segment_bytes: 20_000,
            message_timestamp_type: timestamp_type,
            ..LogConfig::default()
        })
    };
    // The first round ends with a kill, the second with a checkpoint and a kill, and the third with a clean shutdown.
    for round in 0..3_u64 {
        let manager =
            open_manager(&disk, temp.path(), options("boot"), &config(TimestampType::CreateTime), now_at(0))
                .unwrap();
        for (topic, timestamp_type, codec) in topics {
            let partition = TopicPartition::new(topic, 0);
            let log = manager.get_or_create(&partition, TOPIC_ID, config(timestamp_type)).unwrap();
            for at in 0..400_i32 {
                let timestamp = BASE_MS + i64::from((at * 7919) % 1000);
                let value = vec![b'v'; usize::try_from(at % 300).unwrap()];
                let producer = i64::from(at) + i64::try_from(round).unwrap() * 1000;
                let batch = if at % 2 == 0 {
                    compressed(codec, timestamp, &[&value, b"second"])
                } else {
                    idempotent(producer, 0, at * 2, &[&value, b"second"])
                };
                let now = now_at(round * 1_000 + u64::try_from(at).unwrap());
                let epoch = LeaderEpoch(i32::try_from(round).unwrap() * 3 + at / 150);
                log.append(now, batch, AppendOrigin::Client, epoch).unwrap();
            }
            log.set_high_watermark(log.log_end_offset());
            if round == 1 {
                log.truncate_to(now_at(5_000), Offset(log.log_end_offset().get() - 31)).unwrap();
                log.delete_records(Offset(100)).unwrap();
            }
        }
        if round > 0 {
            manager.maintain(now_at(10_000));
        }
        if round == 2 {
            manager.shutdown(now_at(20_000)).unwrap();
        }
        drop(manager);
        for extra in ["--deep-iteration", "--index-sanity-check", "--verify-index-only"] {
            assert_eq!(faults(&libs, &dirs, &[extra]), Vec::<String>::new(), "{extra} in round {round}");
        }
    }
    // Check that the tool does report a real fault.
    let index = dirs[0].join("00000000000000000000.index");
    RealDisk.open(&index, OpenMode::ReadWrite).unwrap().write_all_at(&[0, 0, 0, 9], 0).unwrap();
    assert_ne!(faults(&libs, &dirs, &["--verify-index-only"]), Vec::<String>::new());
}

/// The index of aborted transactions, as Kafka's own code reads it.
#[test]
#[ignore = "needs Kafka's jars in KAFKA_LIBS; scripts/test --clients runs it"]
fn kafkas_tool_reads_the_index_of_aborted_transactions() {
    let libs = std::env::var("KAFKA_LIBS").expect("set KAFKA_LIBS to the directory of Apache Kafka's jars");
    let temp = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let config = Arc::new(LogConfig::default());
    let manager = open_manager(&disk, temp.path(), options("boot"), &config, now_at(0)).unwrap();
    let log = manager.get_or_create(&TopicPartition::new("plain", 0), TOPIC_ID, config).unwrap();
    let of = |producer| BatchOptions {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(0),
        is_transactional: true,
        ..BatchOptions::default()
    };
    for producer in [7, 8, 9] {
        let data = batch_with(of(producer), BASE_MS, &[b"a", b"b"]);
        log.append(now_at(0), data, AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
    }
    for (producer, is_committed) in [(8, false), (9, true), (7, false)] {
        let marker = control_batch(of(producer), BASE_MS, is_committed);
        log.append(now_at(0), marker, AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
    }
    manager.shutdown(now_at(1_000)).unwrap();
    let index = temp.path().join("plain-0/00000000000000000000.txnindex");
    let output = Command::new("java")
        .args(["-cp", &format!("{libs}/*"), "org.apache.kafka.tools.DumpLogSegments", "--files"])
        .arg(index)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    let lines: Vec<&str> = said.lines().filter(|line| line.starts_with("version")).collect();
    let expected = [
        "version: 0 producerId: 8 firstOffset: 2 lastOffset: 6 lastStableOffset: 0",
        "version: 0 producerId: 7 firstOffset: 0 lastOffset: 8 lastStableOffset: 9",
    ];
    assert_eq!(lines, expected, "{said}{}", String::from_utf8_lossy(&output.stderr));
}
