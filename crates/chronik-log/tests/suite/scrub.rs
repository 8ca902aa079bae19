//! The scrubber finds corruption on disk, and another replica's batches repair it.

use std::path::Path;

use crate::common::scrubbing::{pass, scrubbing};
use crate::common::{Node, append, append_values, bases, bytes_of, idempotent, now_at, read_from, segment};
use chronik_disk::{Crash, Disk, Fault, FaultRule, Operation, SimDisk};
use chronik_log::{
    Corruption, LogConfig, LogError, ManagerOptions, OffsetQuery, ReadRequest, Repair, Scrubber,
    ScrubberOptions,
};
use chronik_protocol::records::BatchIter;
use chronik_types::{ErrorCode, Offset, TimestampMs};

/// Enough batches for several segments.
const BATCH_COUNT: i32 = 40;

/// A log of small batches that are all committed.
fn replica() -> Node {
    let config = LogConfig { segment_bytes: 1_000, ..LogConfig::default() };
    // Without a tail ring, all reads come from the disk.
    let options = ManagerOptions { tail_ring_bytes_max: 0, ..crate::common::options("boot-1") };
    let node = Node::with_options(SimDisk::new(), config, options);
    for at in 0..BATCH_COUNT {
        append(&node.log(), idempotent(1, 0, at, &[format!("value {at}").as_bytes()])).unwrap();
    }
    node.log().set_high_watermark(node.log().log_end_offset());
    node
}

/// The batches from an offset on, as another replica returns them.
fn theirs(other: &Node, offset: Offset) -> Vec<u8> {
    bytes_of(&read_from(&other.log(), offset.get(), 2_000))
}

/// The positions of a segment's batches, followed by its length.
fn starts(node: &Node, path: &Path) -> Vec<u64> {
    let bytes = node.disk.read_file(path).unwrap();
    let mut starts = vec![0];
    let mut batches = BatchIter::new(&bytes);
    while batches.next().is_some() {
        starts.push(batches.position() as u64);
    }
    starts
}

/// Corruption in any byte of a batch is found at that batch and repaired from another replica.
#[test]
fn every_byte_of_a_batch_is_repaired() {
    let (node, other) = (replica(), replica());
    node.log().sync().unwrap();
    let path = segment(bases(&node.disk)[1], "log");
    let starts = starts(&node, &path);
    let before = node.disk.read_file(&path).unwrap();
    let offset = bases(&node.disk)[1] + 2;
    let mut scrubber = Scrubber::new(node.manager.clone(), scrubbing());
    let mut now_ms = 0;
    assert!(pass(&mut scrubber, &mut now_ms).is_empty());
    for position in starts[2]..starts[3] {
        node.disk.corrupt_reversibly(&path, position, 0x10).unwrap();
        assert_ne!(node.disk.read_file(&path).unwrap(), before);
        let found = pass(&mut scrubber, &mut now_ms);
        let at = position - starts[2];
        let damage = found.first().unwrap_or_else(|| panic!("corruption of byte {at} was not found"));
        assert_eq!(damage.offset, Offset(offset), "byte {at}: {}", damage.reason);
        assert!(
            (1..).zip(&found[1..]).all(|(attempt, again)| again.attempt == attempt),
            "the corruption is reported until it is repaired"
        );
        let repaired = node.log().repair(damage, &theirs(&other, damage.offset)).unwrap();
        assert_eq!(repaired, Repair::Done { len_bytes: starts[3] - starts[2] }, "byte {at}");
        assert_eq!(node.disk.read_file(&path).unwrap(), before, "byte {at}");
        assert!(!node.disk.has_reversible_corruption());
        assert!(pass(&mut scrubber, &mut now_ms).is_empty(), "byte {at}");
    }
    let synced = node.disk.durable_copy();
    assert_eq!(synced.read_file(&path).unwrap(), before, "the repair is durable");
}

/// A sector holds several batches, or the end of one and the start of the next.
#[test]
fn adjacent_corrupt_batches_are_repaired_together() {
    for (first, last) in [(0, 1), (1, 3), (0, usize::MAX)] {
        let (node, other) = (replica(), replica());
        let path = segment(bases(&node.disk)[1], "log");
        let starts = starts(&node, &path);
        let before = node.disk.read_file(&path).unwrap();
        let last = last.min(starts.len() - 2);
        for start in &starts[first..=last] {
            for position in [*start + 9, *start + 40] {
                node.disk.corrupt_reversibly(&path, position, 0xff).unwrap();
            }
        }
        let mut scrubber = Scrubber::new(node.manager.clone(), scrubbing());
        let found = pass(&mut scrubber, &mut 0);
        assert_eq!(found[0].offset, Offset(bases(&node.disk)[1] + i64::try_from(first).unwrap()));
        let repaired = node.log().repair(&found[0], &theirs(&other, found[0].offset)).unwrap();
        assert_eq!(repaired, Repair::Done { len_bytes: starts[last + 1] - starts[first] });
        assert_eq!(node.disk.read_file(&path).unwrap(), before);
    }
}

/// A replacement is rejected if it is corrupt, has other offsets, or does not end where the next batch starts.
#[test]
fn a_mismatched_replacement_is_not_written() {
    let (node, other) = (replica(), replica());
    let path = segment(bases(&node.disk)[1], "log");
    let starts = starts(&node, &path);
    node.disk.corrupt_reversibly(&path, starts[1] + 70, 1).unwrap();
    let before = node.disk.read_file(&path).unwrap();
    let found = pass(&mut Scrubber::new(node.manager.clone(), scrubbing()), &mut 0);
    let (damage, log) = (&found[0], node.log());
    let good = theirs(&other, damage.offset);
    let mut corrupt = good.clone();
    corrupt[70] ^= 1;
    let longer = {
        let config = LogConfig { segment_bytes: 1_000, ..LogConfig::default() };
        let node = Node::new(config);
        for at in 0..BATCH_COUNT {
            append(&node.log(), idempotent(1, 0, at, &[b"something longer than that"])).unwrap();
        }
        node.log().set_high_watermark(node.log().log_end_offset());
        theirs(&node, damage.offset)
    };
    let cases = [
        ("nothing", Vec::new()),
        ("also corrupt", corrupt),
        ("the next batch", theirs(&other, damage.offset.next())),
        ("the one before", theirs(&other, Offset(damage.offset.get() - 1))),
        ("half a batch", good[..50].to_vec()),
        ("batches of other lengths", longer),
    ];
    for (what, theirs) in cases {
        assert_eq!(log.repair(damage, &theirs).unwrap(), Repair::Mismatch, "{what}");
    }
    assert_eq!(node.disk.read_file(&path).unwrap(), before);
    log.truncate_to(now_at(0), Offset(35)).unwrap();
    assert_eq!(log.repair(damage, &good).unwrap(), Repair::Mismatch, "the log was truncated since");
}

/// A bit flip during a read is not corruption, and the scrubber ignores uncommitted data.
#[test]
fn transient_read_errors_and_uncommitted_data_are_not_reported() {
    let node = replica();
    let path = segment(bases(&node.disk)[1], "log");
    let mut scrubber = Scrubber::new(node.manager.clone(), scrubbing());
    let flip = Fault::FlipBit { position_bytes: 100, bit: 3 };
    node.disk.inject(FaultRule::once(Operation::Read, path.to_str().unwrap(), flip));
    assert!(pass(&mut scrubber, &mut 0).is_empty());
    node.log().set_high_watermark(Offset(3));
    node.disk.corrupt_reversibly(&path, 100, 1).unwrap();
    assert!(pass(&mut scrubber, &mut 10_000).is_empty());
}

/// Without index entries a segment is read from its start, even for a range near its end.
#[test]
fn a_segment_without_index_entries_is_scrubbed_to_its_end() {
    let config = LogConfig { index_interval_bytes: u64::MAX, ..LogConfig::default() };
    let options_of_log = ManagerOptions { tail_ring_bytes_max: 0, ..crate::common::options("boot-1") };
    let node = Node::with_options(SimDisk::new(), config, options_of_log);
    let value = vec![7; 20_000];
    for at in 0..100 {
        append(&node.log(), idempotent(1, 0, at, &[&value])).unwrap();
    }
    node.log().set_high_watermark(node.log().log_end_offset());
    let path = segment(0, "log");
    node.disk.corrupt_reversibly(&path, starts(&node, &path)[90] + 100, 1).unwrap();
    let found_by = |scrubber: &mut Scrubber| pass(scrubber, &mut 0).first().map(|damage| damage.offset);
    let mut scrubber = Scrubber::new(node.manager.clone(), scrubbing());
    assert_eq!(found_by(&mut scrubber), Some(Offset(90)));
    let mut scrubber =
        Scrubber::new(node.manager.clone(), ScrubberOptions { interval_ms: 1 << 40, ..scrubbing() });
    node.disk.revert_corruption();
    assert_eq!(found_by(&mut scrubber), None);
    node.disk.corrupt_reversibly(&path, starts(&node, &path)[90] + 100, 1).unwrap();
    node.log().report_suspected_corruption(Offset(89));
    assert_eq!(found_by(&mut scrubber), Some(Offset(90)));
    // A corrupt offset shows only at the next batch, which may be the first of the next step.
    for batch in 20..32 {
        node.disk.revert_corruption();
        node.disk.corrupt_reversibly(&path, starts(&node, &path)[batch] + 7, 32).unwrap();
        let mut scrubber = Scrubber::new(node.manager.clone(), scrubbing());
        let mut now_ms = 0;
        let found = pass(&mut scrubber, &mut now_ms);
        let is_it = |damage: &Corruption| damage.offset == Offset(i64::try_from(batch).unwrap());
        assert!(found.len() > 1 && found.iter().all(is_it), "batch {batch} is reported until it is repaired");
        node.disk.revert_corruption();
        assert!(pass(&mut scrubber, &mut now_ms).is_empty(), "batch {batch} is valid");
    }
}

#[test]
fn corruption_that_blocks_a_truncation_is_found_although_it_is_not_committed() {
    let node = replica();
    let (log, end) = (node.log(), i64::from(BATCH_COUNT));
    for at in BATCH_COUNT..BATCH_COUNT + 2 {
        append(&log, idempotent(1, 0, at, &[b"late"])).unwrap();
    }
    let path = segment(*bases(&node.disk).iter().rfind(|base| **base <= end).unwrap(), "log");
    let position = *starts(&node, &path).iter().nth_back(2).unwrap();
    node.disk.corrupt_reversibly(&path, position + 10, 0x10).unwrap();
    let (mut scrubber, mut now_ms) = (Scrubber::new(node.manager.clone(), scrubbing()), 0);
    assert!(log.truncate_to(now_at(0), Offset(end + 1)).is_err());
    assert_eq!(pass(&mut scrubber, &mut now_ms)[0].offset, Offset(end));
}

/// The truncation reads the whole segment to rebuild the producer state, and the scrub starts at an index entry.
#[test]
fn corruption_that_blocks_a_truncation_is_found_far_before_its_offset() {
    let node = Node::new(LogConfig { index_interval_bytes: 1, ..LogConfig::default() });
    append_values(&node.log(), BATCH_COUNT);
    let path = segment(0, "log");
    node.disk.corrupt_reversibly(&path, starts(&node, &path)[3] + 8, 0x10).unwrap();
    let (mut scrubber, mut now_ms) = (Scrubber::new(node.manager.clone(), scrubbing()), 0);
    assert!(node.log().truncate_to(now_at(0), Offset(30)).is_err());
    assert_eq!(pass(&mut scrubber, &mut now_ms).first().map(|it| it.offset), Some(Offset(3)));
}

/// A failed read triggers an early check. A reader can also report suspected corruption itself.
#[test]
fn corruption_reports_from_readers_are_checked_immediately() {
    let node = replica();
    let mut scrubber =
        Scrubber::new(node.manager.clone(), ScrubberOptions { interval_ms: 1 << 40, ..scrubbing() });
    let mut now_ms = 0;
    assert!(pass(&mut scrubber, &mut now_ms).is_empty());
    let (first, second) = (bases(&node.disk)[1], bases(&node.disk)[2]);
    // An invalid length makes a read fail, but corrupt records do not.
    node.disk.corrupt_reversibly(&segment(first, "log"), 8, 0x80).unwrap();
    node.disk.corrupt_reversibly(&segment(second, "log"), 70, 1).unwrap();
    assert!(pass(&mut scrubber, &mut now_ms).is_empty(), "no regular pass is due");
    let read = |offset: i64| {
        node.log().read(ReadRequest {
            start_offset: Offset(offset),
            max_bytes: 50,
            at_least_one_batch: true,
            upper_bound_offset: Offset(i64::from(BATCH_COUNT)),
        })
    };
    assert!(matches!(read(first), Err(LogError::Corrupt { .. })));
    let found = pass(&mut scrubber, &mut now_ms);
    assert_eq!(found[0].offset, Offset(first));
    found[0].await_replicas(true);
    read(second).unwrap();
    node.log().report_suspected_corruption(Offset(second));
    let found = pass(&mut scrubber, &mut now_ms);
    found.iter().find(|damage| damage.offset == Offset(second)).unwrap().await_replicas(true);
    assert!(matches!(read(second), Err(LogError::Corrupt { .. })), "known corruption is not served");
    // The corruption counts as new only once, however many readers report it.
    for _ in 0..5 {
        node.log().report_suspected_corruption(Offset(second));
        let found = pass(&mut scrubber, &mut now_ms);
        let again = found.iter().find(|damage| damage.offset == Offset(second)).unwrap();
        assert!(again.attempt > 0);
    }
}

/// A follower would take the offsets that the batch has passed for a gap, and never fetch them.
#[test]
fn a_read_does_not_start_with_a_batch_whose_base_offset_has_grown() {
    for batches_after in [0, 1] {
        let node = replica();
        let mut scrubber =
            Scrubber::new(node.manager.clone(), ScrubberOptions { interval_ms: 1 << 40, ..scrubbing() });
        let mut now_ms = 0;
        assert!(pass(&mut scrubber, &mut now_ms).is_empty());
        let (path, offset) = (segment(0, "log"), bases(&node.disk)[1] - 1 - batches_after);
        let position = starts(&node, &path)[usize::try_from(offset).unwrap()];
        let lowest_clear_bit = u8::try_from(!offset & (offset + 1)).unwrap();
        node.disk.corrupt_reversibly(&path, position + 7, lowest_clear_bit).unwrap();
        assert!(read_from(&node.log(), offset, 1).is_held_back, "{offset}");
        assert_eq!(pass(&mut scrubber, &mut now_ms)[0].offset, Offset(offset));
    }
}

/// An upload or a coordinator would continue after that batch, and skip the records in between.
#[test]
fn a_read_does_not_end_after_a_base_offset_that_has_grown() {
    for batch_count in [2, 3] {
        let (node, path) = (replica(), segment(0, "log"));
        let starts = starts(&node, &path);
        node.disk.corrupt_reversibly(&path, starts[2] + 7, 4).unwrap();
        let read = read_from(&node.log(), 0, usize::try_from(starts[batch_count]).unwrap());
        assert_eq!((read.len_bytes, read.next_offset), (starts[2], Offset(2)), "{batch_count}");
    }
}

#[test]
fn a_failed_read_ends_the_backoff_of_corruption_that_is_gone() {
    let node = replica();
    let mut scrubber =
        Scrubber::new(node.manager.clone(), ScrubberOptions { interval_ms: 1 << 40, ..scrubbing() });
    node.disk.corrupt_reversibly(&segment(0, "log"), 70, 1).unwrap();
    let mut run = |now_ms| (0..100).filter_map(|_| scrubber.step(now_at(now_ms)).corruption).count();
    assert_eq!((0..5).map(&mut run).sum::<usize>(), 1);
    node.disk.revert_corruption();
    let upper_bound_offset = Offset(1);
    let request = ReadRequest {
        start_offset: Offset::ZERO,
        max_bytes: 1,
        at_least_one_batch: true,
        upper_bound_offset,
    };
    node.log().read(request).unwrap_err();
    assert_eq!((5..20).map(run).sum::<usize>(), 0);
    node.log().read(request).unwrap();
}

#[test]
fn a_lookup_by_timestamp_has_a_corrupt_batch_repaired() {
    let node = replica();
    let mut scrubber =
        Scrubber::new(node.manager.clone(), ScrubberOptions { interval_ms: 1 << 40, ..scrubbing() });
    let mut now_ms = 0;
    assert!(pass(&mut scrubber, &mut now_ms).is_empty());
    node.disk.corrupt_reversibly(&segment(0, "log"), 70, 1).unwrap();
    let error = node.log().offset_for(OffsetQuery::Timestamp(TimestampMs(0))).unwrap_err();
    assert_eq!(pass(&mut scrubber, &mut now_ms).first().map(|it| it.offset), Some(Offset::ZERO));
    assert_eq!(error.error_code(), ErrorCode::KafkaStorageError);
}

/// Records are deleted up to the middle of a batch on all replicas. Clients still read the rest of that batch.
#[test]
fn a_batch_that_contains_the_log_start_offset_can_be_fetched_for_repair() {
    let replica = || {
        let manager_options = ManagerOptions { tail_ring_bytes_max: 0, ..crate::common::options("boot-1") };
        let node = Node::with_options(SimDisk::new(), LogConfig::default(), manager_options);
        for at in 0..10 {
            append(&node.log(), idempotent(1, 0, at * 5, &[b"v1", b"v2", b"v3", b"v4", b"v5"])).unwrap();
        }
        node.log().set_high_watermark(node.log().log_end_offset());
        node.log().delete_records(Offset(12)).unwrap();
        node
    };
    let (node, other) = (replica(), replica());
    let path = segment(0, "log");
    let len = node.disk.read_file(&path).unwrap().len() as u64 / 10;
    node.disk.corrupt_reversibly(&path, len * 2 + 70, 1).unwrap();
    let found = pass(&mut Scrubber::new(node.manager.clone(), scrubbing()), &mut 0);
    let request = ReadRequest {
        start_offset: found[0].fetch_offset(),
        max_bytes: 1 << 20,
        at_least_one_batch: true,
        upper_bound_offset: Offset(i64::MAX),
    };
    let theirs = other.log().read(request);
    assert!(theirs.is_ok(), "clients can read records 12 to 14, but no replica can provide them: {theirs:?}");
}

/// One segment has two corrupt batches: one below the log start offset, and one that clients read.
#[test]
fn corruption_in_deleted_records_does_not_hide_later_corruption() {
    let manager_options = ManagerOptions { tail_ring_bytes_max: 0, ..crate::common::options("boot-1") };
    let node = Node::with_options(SimDisk::new(), LogConfig::default(), manager_options);
    for at in 0..100 {
        append(&node.log(), idempotent(1, 0, at, &[b"value"])).unwrap();
    }
    node.log().set_high_watermark(node.log().log_end_offset());
    node.log().delete_records(Offset(12)).unwrap();
    let path = segment(0, "log");
    let len = node.disk.read_file(&path).unwrap().len() as u64 / 100;
    node.disk.corrupt_reversibly(&path, len * 5 + 65, 1).unwrap();
    node.disk.corrupt_reversibly(&path, len * 50 + 65, 1).unwrap();
    let mut scrubber = Scrubber::new(node.manager.clone(), scrubbing());
    let mut found = Vec::new();
    for round in 0..20 {
        found.extend(pass(&mut scrubber, &mut (round * 1_000)).iter().map(|damage| damage.offset));
    }
    // No replica has offset 5 any more.
    assert!(found.contains(&Offset(50)), "twenty passes reported only {:?}, {} times", found[0], found.len());
}

/// A corrupt header may claim all following offsets. If its batch is deleted it cannot be repaired, but the following
/// batches must stay readable.
#[test]
fn a_header_that_overstates_its_offsets_does_not_hide_later_batches() {
    // The base offset, and the offset of the last record.
    for position_bytes in [2, 23] {
        for (corrupt, start) in [(0, 1), (2, 0), (2, 2)] {
            let node = Node::new(LogConfig::default());
            append_values(&node.log(), 6);
            node.log().set_high_watermark(Offset(6));
            node.log().delete_records(Offset(start)).unwrap();
            let node = node.restart(Crash::Process, "boot-1");
            let bytes = node.disk.read_file(&segment(0, "log")).unwrap();
            let sizes = BatchIter::new(&bytes).map(|batch| batch.unwrap().bytes.len() as u64);
            let position = sizes.take(corrupt).sum::<u64>() + position_bytes;
            node.disk.corrupt_reversibly(&segment(0, "log"), position, 1).unwrap();
            for offset in i64::try_from(corrupt).unwrap() + 1..6 {
                let read = read_from(&node.log(), offset, 1);
                let found = (read.first_offset, read.next_offset, read.is_held_back);
                let what = format!("byte {position_bytes} of batch {corrupt}, from {start}");
                assert_eq!(found, (Offset(offset), Offset(offset + 1), false), "{what}");
            }
        }
    }
}

/// A corrupt header may claim to end before its batch starts. A read of that batch waits for the repair. It must
/// neither return it at other offsets, nor skip it as if it had been compacted.
#[test]
fn a_header_that_understates_its_offsets_is_not_skipped() {
    let node = Node::new(LogConfig::default());
    append_values(&node.log(), 6);
    node.log().set_high_watermark(Offset(6));
    let node = node.restart(Crash::Process, "boot-1");
    // Offset 2 becomes 0.
    let position = starts(&node, &segment(0, "log"))[2] + 7;
    node.disk.corrupt_reversibly(&segment(0, "log"), position, 2).unwrap();
    let read = read_from(&node.log(), 2, 1);
    assert_eq!((read.len_bytes, read.next_offset, read.is_held_back), (0, Offset(2), true));
    let mut scrubber = Scrubber::new(node.manager.clone(), scrubbing());
    assert_eq!(pass(&mut scrubber, &mut 0).first().map(|it| it.offset), Some(Offset(2)));
}
