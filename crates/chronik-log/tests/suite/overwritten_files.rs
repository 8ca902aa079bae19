//! Segments whose names remain while another program empties, overwrites or replaces them.

use std::sync::Arc;

use crate::common::compaction::control_batch;
use crate::common::scrubbing::{pass, scrubbing};
use crate::common::*;
use chronik_disk::{Crash, Disk, DiskFile, Fault, FaultRule, OpenMode, Operation, SimDisk};
use chronik_log::{AppendOrigin, LogConfig, ManagerOptions, ReadRequest, Scrubber, ScrubberOptions};
use chronik_protocol::records::BatchOptions;
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

const VALUE: &[u8] = &[7; 60_000];

/// The position of a segment's batch.
fn position(batch_count: u64) -> u64 {
    batch_count * batch(BASE_MS, &[VALUE]).len() as u64
}

/// A log with 50 batches per segment, whose regular scrub is not due.
struct Running {
    node: Node,
    scrubber: Scrubber,
    now_ms: u64,
}

impl Running {
    fn with_records(count: i64) -> Self {
        let config = LogConfig { segment_bytes: position(50), ..LogConfig::default() };
        let options = ManagerOptions { tail_ring_bytes_max: 0, ..options("boot-1") };
        let node = Node::with_options(SimDisk::new(), config, options);
        let scrubber =
            Scrubber::new(Arc::clone(&node.manager), ScrubberOptions { interval_ms: 1 << 40, ..scrubbing() });
        let mut running = Self { node, scrubber, now_ms: 0 };
        running.run(1);
        running.produce_up_to(count);
        running.run(6);
        running
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.node.manager.maintain(now_at(self.now_ms));
            pass(&mut self.scrubber, &mut self.now_ms);
        }
    }

    /// Retries each batch once.
    fn produce_up_to(&mut self, end: i64) {
        let log = self.node.log();
        let append =
            |ms| log.append(now_at(ms), batch(BASE_MS, &[VALUE]), AppendOrigin::Client, LeaderEpoch(0));
        for _ in log.log_end_offset().get()..end {
            if append(self.now_ms).is_err() {
                self.run(1);
                append(self.now_ms).unwrap();
            }
        }
        log.set_high_watermark(Offset(end));
    }

    fn first_segment(&self) -> Arc<dyn DiskFile> {
        self.node.disk.open(&segment(0, "log"), OpenMode::ReadWrite).unwrap()
    }

    fn fill(&self, start: u64, end: u64, byte: u8) {
        self.first_segment().write_all_at(&vec![byte; usize::try_from(end - start).unwrap()], start).unwrap();
    }

    fn try_to_read(&self, offset: i64, max_bytes: usize) {
        let (start_offset, upper_bound_offset) = (Offset(offset), Offset(i64::MAX));
        drop(self.node.log().read(ReadRequest {
            start_offset,
            max_bytes,
            at_least_one_batch: true,
            upper_bound_offset,
        }));
    }

    /// Verifies that the log gets these gaps, keeps them after a kill, and has all other records.
    fn check_gaps(mut self, expected: &[(i64, i64)]) {
        self.run(70);
        let expected: Vec<_> = expected.iter().map(|(start, end)| Offset(*start)..Offset(*end)).collect();
        assert_eq!(self.node.log().gaps(), expected);
        let end = self.node.log().log_end_offset().get() + 1;
        self.produce_up_to(end);
        drop(self.scrubber);
        let node = self.node.restart(Crash::Process, "boot-1");
        let log = node.log();
        log.guard_gaps(Offset::ZERO);
        assert_eq!(log.gaps(), expected);
        log.accept_gaps(&expected, Offset::ZERO).unwrap();
        let found: Vec<_> =
            all_records(&log, log.log_start_offset().get(), 1).iter().map(|it| it.0).collect();
        let kept = (0..end).filter(|offset| !expected.iter().any(|gap| gap.contains(&Offset(*offset))));
        assert_eq!(found, kept.collect::<Vec<_>>());
    }
}

#[test]
fn an_active_segment_that_is_shortened_between_appends_gets_a_gap_without_a_reader() {
    for (len_bytes, first_lost) in [(0, 0), (position(3), 3), (position(3) + 14, 3), (position(3) + 900, 3)] {
        // The file is open, was closed while the log was idle, or is rolled at once.
        for (idle_seconds, end) in [(0, 35), (120, 35), (0, 55)] {
            let mut running = Running::with_records(30);
            running.run(idle_seconds);
            running.first_segment().truncate(len_bytes).unwrap();
            running.produce_up_to(end);
            running.check_gaps(&[(first_lost, 30)]);
        }
    }
}

#[test]
fn a_range_that_is_too_large_for_a_repair_becomes_a_gap() {
    for (count, byte) in [(49, 0), (60, 0), (60, 0xab)] {
        let running = Running::with_records(count);
        running.fill(position(25) + 99, position(45) + 99, byte);
        running.try_to_read(0, 2 << 20);
        running.check_gaps(&[(25, 46)]);
    }
}

#[test]
fn the_records_between_zeroed_ranges_are_kept() {
    let running = Running::with_records(20);
    for (start, end) in [(0, 2), (5, 7), (8, 20)] {
        running.fill(position(start), position(end), 0);
    }
    running.try_to_read(0, 1);
    running.check_gaps(&[(0, 2), (5, 7), (8, 20)]);
}

#[test]
fn the_bytes_of_a_corrupt_range_stay_in_a_file_that_recovery_ignores() {
    let mut running = Running::with_records(9);
    running.fill(position(2), position(3) + 900, 0);
    running.fill(position(6), position(6) + 900, 0);
    let disk = running.node.disk.clone();
    let contents = disk.read_file(&segment(0, "log")).unwrap();
    running.try_to_read(2, 1);
    running.run(5);
    running.check_gaps(&[(2, 4), (6, 7)]);
    let entries = disk.read_dir(&partition_dir()).unwrap();
    assert_eq!(entries.iter().filter(|entry| entry.name.starts_with("damaged-")).count(), 2);
    for range in [[2, 4], [6, 7]] {
        let [start, end] = range.map(|at| usize::try_from(position(at)).unwrap());
        assert!(disk.read_file(&file(&format!("damaged-0-{start}"))).unwrap() == contents[start..end]);
    }
}

#[test]
fn a_failed_sync_during_a_split_takes_the_log_directory_offline() {
    for name in ["damaged-", ".log.tmp"] {
        let mut running = Running::with_records(4);
        let log = running.node.log();
        running.fill(position(1), position(2), 0);
        running.node.disk.inject(FaultRule::once(Operation::Sync, name, Fault::Io));
        running.try_to_read(1, 1);
        running.run(5);
        assert!(log.check_usable().is_err(), "{name}");
    }
}

#[test]
fn zeroed_records_that_no_follower_has_fetched_become_a_gap() {
    let running = Running::with_records(9);
    running.node.log().set_high_watermark(Offset(3));
    running.fill(position(3), position(5), 0);
    running.try_to_read(3, 1);
    running.check_gaps(&[(3, 5)]);
}

#[test]
fn a_flipped_bit_that_is_not_repaired_costs_only_its_batch() {
    // The base offset, the length, the magic byte, the last offset and a value.
    let flips = [(0, 0x80), (7, 1), (7, 2), (7, 4), (8, 0x10), (11, 0x10), (16, 0x10), (26, 1), (900, 0x10)];
    for (at, mask) in flips {
        for offset in [0, 2, 6] {
            let running = Running::with_records(7);
            let position = position(u64::try_from(offset).unwrap()) + at;
            running.node.disk.corrupt(&segment(0, "log"), position, mask).unwrap();
            running.node.log().report_suspected_corruption(Offset(offset));
            running.check_gaps(&[(offset, offset + 1)]);
        }
    }
}

#[test]
fn a_batch_with_a_wrong_leader_epoch_stays_and_its_segment_gets_a_hole() {
    let mut running = Running::with_records(4);
    running.node.disk.corrupt(&segment(0, "log"), position(1) + 15, 0x10).unwrap();
    running.node.log().report_suspected_corruption(Offset(1));
    running.run(3);
    assert_eq!(running.node.log().hole(), Some(Offset::ZERO));
    running.check_gaps(&[]);
}

#[test]
fn an_active_segment_that_is_replaced_by_an_older_copy_is_restored_from_its_open_file() {
    for end in [8, 9, 55] {
        let mut running = Running::with_records(5);
        let copy = running.node.disk.read_file(&segment(0, "log")).unwrap();
        running.produce_up_to(8);
        running.node.disk.replace_file(&segment(0, "log"), &copy).unwrap();
        running.produce_up_to(end);
        running.check_gaps(&[]);
    }
}

#[test]
fn readers_follow_the_appends_to_an_equal_copy_of_an_idle_segment() {
    let mut running = Running::with_records(5);
    running.try_to_read(0, 1);
    running.run(120);
    let copy = running.node.disk.read_file(&segment(0, "log")).unwrap();
    running.node.disk.replace_file(&segment(0, "log"), &copy).unwrap();
    running.produce_up_to(8);
    running.try_to_read(6, 1);
    running.run(3);
    assert_eq!(all_records(&running.node.log(), 0, 1).len(), 8);
}

#[test]
fn a_transaction_that_spans_a_zeroed_range_stays_aborted() {
    let mut running = Running::with_records(0);
    let log = running.node.log();
    let options = BatchOptions {
        producer_id: ProducerId(1),
        producer_epoch: ProducerEpoch(0),
        ..BatchOptions::default()
    };
    let append = |batch| log.append(now_at(0), batch, AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
    append(batch_with(BatchOptions { is_transactional: true, ..options }, BASE_MS, &[VALUE]));
    running.produce_up_to(4);
    append(control_batch(options, BASE_MS, false));
    running.fill(position(1), position(3), 0);
    running.try_to_read(1, 1);
    running.run(5);
    let index = running.node.disk.read_file(&segment(3, "txnindex")).unwrap();
    // The producer id, the first offset and the marker's offset follow the version.
    assert_eq!(index[2..26], [1, 0, 4].map(i64::to_be_bytes).concat());
}

#[test]
fn a_queued_sync_of_a_deleted_directory_completes_after_its_restoration() {
    let mut running = Running::with_records(2);
    let (log, manager) = (running.node.log(), Arc::clone(&running.node.manager));
    running.node.disk.remove_dir_all(&partition_dir()).unwrap();
    // Like the request for `flush.ms`, it has no callback.
    manager.flush_queue().request(&log, Offset(2), None);
    manager.flush_queue().sync_batch();
    running.run(1);
    manager.flush_queue().sync_batch();
    assert_eq!(log.recovery_point(), Offset(2));
}

#[test]
fn a_follower_syncs_the_batches_before_one_that_finds_its_directory_deleted() {
    let node = Node::new(LogConfig {
        flush_messages: Some(100),
        segment_bytes: position(2),
        ..LogConfig::default()
    });
    let (log, stored) = (node.log(), |offset| copied(batch(BASE_MS, &[VALUE]), offset, 0));
    log.append_as_follower(now_at(0), stored(0), LeaderEpoch(0)).unwrap();
    node.disk.remove_dir_all(&partition_dir()).unwrap();
    log.append_as_follower(now_at(0), [1, 2].map(stored).concat().into(), LeaderEpoch(0)).unwrap_err();
    assert_eq!((log.log_end_offset(), log.recovery_point()), (Offset(2), Offset(2)));
}
