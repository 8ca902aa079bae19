//! Appending and reading, on a disk without faults.

use crate::common::*;
use chronik_disk::{Crash, SimDisk};
use chronik_log::{AppendOrigin, LogConfig, LogError, ManagerOptions, ReadData, ReadRequest, ReadSource};
use chronik_types::{ErrorCode, LeaderEpoch, Offset};

#[test]
fn appended_records_are_read_back() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    for at in 0..10_i64 {
        let appended = append(&log, batch(BASE_MS, &[b"a", b"b", b"c"])).unwrap();
        assert_eq!((appended.first_offset, appended.last_offset), (Offset(at * 3), Offset(at * 3 + 2)));
    }
    assert_eq!(log.log_end_offset(), Offset(30));
    let records = all_records(&log, 0, 100);
    assert_eq!(records.len(), 30);
    assert!(records.iter().enumerate().all(|(at, (offset, _))| usize::try_from(*offset) == Ok(at)));
    assert!(matches!(read_from(&log, 0, 1000).data, ReadData::Memory(_)));
}

#[test]
fn reads_stop_at_the_upper_bound_and_at_the_end() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    for _ in 0..3 {
        append(&log, batch(BASE_MS, &[b"a", b"b"])).unwrap();
    }
    let request = |start: i64, bound: i64| ReadRequest {
        start_offset: Offset(start),
        max_bytes: 1 << 20,
        at_least_one_batch: true,
        upper_bound_offset: Offset(bound),
    };
    let read = log.read(request(0, 4)).unwrap();
    assert_eq!((read.first_offset, read.next_offset), (Offset(0), Offset(4)));
    assert_eq!(log.read(request(0, 0)).unwrap().len_bytes, 0);
    assert_eq!(log.read(request(6, 6)).unwrap().next_offset, Offset(6));
    let error = log.read(request(7, 7)).unwrap_err();
    assert!(matches!(error, LogError::OffsetOutOfRange { .. }));
    assert_eq!(error.error_code(), ErrorCode::OffsetOutOfRange);
}

#[test]
fn segments_roll_and_are_read_across_a_restart() {
    let node =
        Node::new(LogConfig { segment_bytes: 2000, index_interval_bytes: 200, ..LogConfig::default() });
    let log = node.log();
    for at in 0..200_i64 {
        append(&log, batch(BASE_MS + at, &[b"0123456789", b"x"])).unwrap();
    }
    assert!(log.segment_count() > 5);
    let before = all_records(&log, 0, 300);
    assert_eq!(before.len(), 400);
    drop(log);
    let node = node.restart(Crash::Process, "boot-1");
    let log = node.log();
    assert_eq!(log.log_end_offset(), Offset(400));
    for max_bytes in [1, 90, 300, 1 << 20] {
        assert_eq!(all_records(&log, 0, max_bytes), before);
    }
    for from in 0..400 {
        assert_eq!(all_records(&log, from, 700).len(), 400 - usize::try_from(from).unwrap());
    }
    assert!(matches!(read_from(&log, 0, 1000).data, ReadData::File(_)));
    let appended =
        log.append(now_at(0), batch(BASE_MS, &[b"after"]), AppendOrigin::Client, LeaderEpoch(1)).unwrap();
    assert_eq!(appended.first_offset, Offset(400));
}

#[test]
fn regions_beyond_the_open_files_are_reopened_until_their_segment_is_replaced() {
    let options = ManagerOptions { open_files_max: 4, ..options("boot") };
    let node =
        Node::with_options(SimDisk::new(), LogConfig { segment_bytes: 100, ..LogConfig::default() }, options);
    let log = node.log();
    let fill = |value: &[u8]| {
        for _ in 0..20 {
            append(&log, batch(BASE_MS, &[value])).unwrap();
        }
    };
    fill(b"old");
    let read_region = |offset| {
        let request = ReadRequest {
            start_offset: Offset(offset),
            max_bytes: 1_000,
            at_least_one_batch: true,
            upper_bound_offset: Offset(20),
        };
        let mut read = log.read_from(request, ReadSource::File).unwrap();
        let ReadData::File(region) = &mut read.data else { panic!("read from the tail ring") };
        log.hold_for_response(region);
        read
    };
    let held: Vec<_> = (0..20).map(read_region).collect();
    for (offset, read) in (0..).zip(&held) {
        assert_eq!(records_of(&bytes_of(read)), [(offset, b"old".to_vec())]);
    }
    let is_readable =
        |data: &ReadData| matches!(data, ReadData::File(region) if region.file.read_at(&mut [0], 0).is_ok());
    let readable_count = || held.iter().filter(|read| is_readable(&read.data)).count();
    fill(b"new");
    log.set_high_watermark(Offset(40));
    log.delete_records(Offset(20)).unwrap();
    node.manager.maintain(now_at(10_000));
    assert_eq!(readable_count(), 2, "only the pinned files");
    // The same file names now hold other records.
    log.truncate_to(now_at(10_000), Offset(0)).unwrap();
    fill(b"new");
    assert_eq!(readable_count(), 0);
}
