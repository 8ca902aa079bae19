//! What a `read_committed` consumer gets after a log has lost transaction markers or a transaction index.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use crate::common::compaction::*;
use crate::common::scrubbing::{pass, scrubbing};
use crate::common::*;
use chronik_disk::{Crash, Disk, OpenMode};
use chronik_log::{Log, LogConfig, LogError, ReadRequest, Scrubber};
use chronik_protocol::records::{BatchIter, ControlType, RecordIter};
use chronik_types::Offset;

/// Reads like Kafka's consumer, and returns the offsets of the batches that it delivers.
fn consume(log: &Log) -> Result<Vec<i64>, LogError> {
    let (mut start_offset, mut delivered) = (log.log_start_offset(), Vec::new());
    let upper_bound_offset = log.last_stable_offset(log.high_watermark());
    loop {
        let request =
            ReadRequest { start_offset, max_bytes: 1 << 20, at_least_one_batch: true, upper_bound_offset };
        let (read, mut aborted) = log.read_committed(request)?;
        if read.len_bytes == 0 {
            return Ok(delivered);
        }
        let mut skipped = BTreeSet::new();
        for batch in BatchIter::new(&bytes_of(&read)).map(Result::unwrap) {
            let header = batch.header;
            let begun = aborted.extract_if(.., |it| it.first_offset <= header.base_offset);
            skipped.extend(begun.map(|it| it.producer_id));
            if header.attributes.is_control() {
                let mut records = RecordIter::new(batch.bytes, 1 << 20).unwrap();
                let key = records.next_record().unwrap().unwrap().key.unwrap();
                if ControlType::from_key(key).unwrap() == ControlType::Abort {
                    skipped.remove(&header.producer_id);
                }
            } else if !skipped.contains(&header.producer_id) {
                delivered.push(header.base_offset.get());
            }
        }
        start_offset = read.next_offset;
    }
}

/// Appends a batch per character: `t` within a transaction, `C` and `A` to commit and abort it, `.` outside of it, and
/// `|` to fill a segment. Returns the segment and the bytes that are between brackets.
fn write(node: &Node, script: &str) -> (i64, Range<u64>) {
    let (log, mut range) = (node.log(), 0..0);
    let active = || bases(&node.disk).last().copied().unwrap_or(0);
    let size = || node.disk.read_file(&segment(active(), "log")).map_or(0, |it| it.len() as u64);
    let mut base_offset = 0;
    for step in script.chars() {
        match step {
            't' => append_keyed(&log, Some(1), &["key"], Some("value")),
            'C' | 'A' => append_marker(&log, 1, step == 'C'),
            '|' => roll_segment(&log),
            '[' => (base_offset, range.start) = (active(), size()),
            ']' if base_offset < active() => (base_offset, range) = (active(), 0..size()),
            ']' => range.end = size(),
            _ => append_keyed(&log, None, &["key"], Some("value")),
        }
    }
    (base_offset, range)
}

/// The offsets of a script's committed batches, except those between brackets.
fn committed(script: &str) -> Vec<i64> {
    let (mut offsets, mut open, mut offset, mut is_lost) = (Vec::new(), Vec::new(), 0, false);
    for step in script.chars() {
        match step {
            '[' | ']' => is_lost = step == '[',
            'C' => offsets.append(&mut open),
            'A' => open.clear(),
            _ if is_lost => {}
            't' => open.push(offset),
            _ => offsets.push(offset),
        }
        offset += i64::from(!"[]".contains(step));
    }
    offsets.sort_unstable();
    offsets
}

fn scrub(node: &Node) {
    let (mut scrubber, mut now_ms) = (Scrubber::new(Arc::clone(&node.manager), scrubbing()), 20_000);
    for _ in 0..4 {
        pass(&mut scrubber, &mut now_ms);
    }
}

/// `K` kills the process, `R` reboots, `S` shuts down gracefully, `c` syncs and writes a checkpoint, and `a` accepts
/// the gaps.
fn run(mut node: Node, events: &str) -> Node {
    for event in events.chars() {
        let now = now_at(node.disk.operation_count() * 10_000);
        let log = node.log();
        log.set_high_watermark(log.log_end_offset());
        match event {
            'a' => {
                log.guard_gaps(Offset::ZERO);
                log.accept_gaps(&log.gaps(), Offset::ZERO).unwrap();
            }
            'c' => drop((log.sync().unwrap(), node.manager.maintain(now))),
            'S' => node.manager.shutdown(now).unwrap(),
            _ => {}
        }
        if event.is_uppercase() {
            node = restart(node, Crash::Process, if event == 'R' { "boot-2" } else { "boot-1" });
        }
    }
    node
}

#[test]
fn transactions_keep_their_outcomes_if_a_zeroed_range_had_their_markers() {
    // The second part is written after the restarts.
    let scripts = [
        ("t[C.]tA.", ""),
        ("t[A.]tC.", ""),
        ("t[Ct]A.", ""),
        ("t[C.]A.", ""),
        ("t[C.]t", "A."),
        ("t[C.].", "tA."),
        ("t[A.].", "tC."),
        ("t[A.]", "tC."),
        ("t[..]tA", "tC"),
        ("t[..]t", "A."),
        ("t[..]t", "C."),
        ("t[..]t|A", "."),
        ("t|[A.]tC", "."),
        ("t|[C.]tA", "."),
        ("t[C.]|tA", "."),
    ];
    let mut wrong = Vec::new();
    for (before, after) in scripts {
        for (is_checkpointed, events) in [false, true]
            .into_iter()
            .flat_map(|it| ["", "K", "KK", "S", "cK", "cR", "KcR", "acR", "aS"].map(|events| (it, events)))
        {
            let node = run(file_backed(small_segments()), "c");
            let (base_offset, range) = write(&node, before);
            let node = run(node, if is_checkpointed { "c" } else { "" });
            let file = node.disk.open(&segment(base_offset, "log"), OpenMode::ReadWrite).unwrap();
            file.write_all_at(&vec![0; usize::try_from(range.end - range.start).unwrap()], range.start)
                .unwrap();
            scrub(&node);
            assert_eq!(node.log().gaps().len(), 1, "{before}");
            let node = run(run(node, events), "a");
            write(&node, after);
            let found = consume(&node.log()).unwrap();
            let later = consume(&run(node, "cRa").log()).unwrap();
            let expected = committed(&format!("{before}{after}"));
            if found != expected || later != expected {
                wrong.push(format!("{before} {after} {is_checkpointed} {events}: {found:?}, then {later:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn records_before_an_uploaded_gap_are_left_to_the_bucket_which_knows_their_outcome() {
    let node = run(file_backed(small_segments()), "c");
    let (base_offset, _) = write(&node, "t|[A]|.|.");
    let node = run(node, "c");
    for extension in ["log", "txnindex"] {
        node.disk.remove_file(&segment(base_offset, extension)).unwrap();
    }
    let log = run(node, "K").log();
    log.guard_gaps(Offset::ZERO);
    log.accept_gaps(&log.gaps(), log.log_end_offset()).unwrap();
    let request = ReadRequest {
        start_offset: Offset::ZERO,
        max_bytes: 1,
        at_least_one_batch: true,
        upper_bound_offset: log.log_end_offset(),
    };
    assert!(matches!(log.read_committed(request), Err(LogError::Missing { .. })));
    assert_eq!(log.read(request).unwrap().next_offset, Offset(1));
}

#[test]
fn transactions_keep_their_outcomes_if_a_marker_has_a_flipped_bit_and_is_not_repaired() {
    for script in ["t[C]tA.", "t[A]tC.", "t|[A]tC", "t[C]|tA"] {
        for at in [7, 11, 22, 69] {
            let node = run(file_backed(small_segments()), "c");
            let (base_offset, marker) = write(&node, script);
            node.disk.corrupt(&segment(base_offset, "log"), marker.start + at, 0x20).unwrap();
            scrub(&node);
            assert_eq!(node.log().gaps().len(), 1, "{script}, byte {at}");
            assert_eq!(consume(&run(node, "aKa").log()).unwrap(), committed(script), "{script}, byte {at}");
        }
    }
}

#[test]
fn an_abort_outlives_its_marker_if_only_the_segment_is_shortened_or_deleted() {
    for script in ["t[A]|tC", "t|[A.]|tC", "t[A]"] {
        for is_running in [true, false] {
            let node = file_backed(small_segments());
            let (base_offset, range) = write(&node, script);
            let mut node = run(node, "S");
            if !is_running {
                node.manager.shutdown(now_at(0)).unwrap();
            }
            let path = segment(base_offset, "log");
            match range.start {
                0 => node.disk.remove_file(&path).unwrap(),
                len => node.disk.open(&path, OpenMode::ReadWrite).unwrap().truncate(len).unwrap(),
            }
            if is_running {
                scrub(&node);
            } else {
                node = restart(node, Crash::Process, "boot-1");
            }
            let node = run(node, "aS");
            write(&node, "tC");
            assert_eq!(
                consume(&node.log()).unwrap(),
                committed(&format!("{script}tC")),
                "{script} {is_running}"
            );
        }
    }
}

#[test]
fn a_damaged_transaction_index_is_rebuilt_and_never_read_as_complete() {
    type Damage = fn(&mut Vec<u8>, Vec<u8>);
    let damages: [(&str, Damage); 7] = [
        ("zeroed", |bytes, _| bytes.fill(0)),
        ("zeroed at the start", |bytes, _| bytes[..34].fill(0)),
        ("emptied", |bytes, _| bytes.clear()),
        ("shortened", |bytes, _| bytes.truncate(bytes.len() - 34)),
        ("garbage", |bytes, _| bytes.fill(0xab)),
        ("replaced", |bytes, other| *bytes = other),
        ("another producer", |bytes, _| bytes[9] = 2),
    ];
    let mut wrong = Vec::new();
    for (script, other) in [("tA.|tAtA", 4), ("tAtCtA|tAtA", 7)] {
        for (base_offset, other) in [(0, other), (other, 0)] {
            for ((name, damage), event) in
                damages.iter().flat_map(|it| ["", "K", "R"].map(|event| (it, event)))
            {
                let node = file_backed(small_segments());
                write(&node, script);
                let node = run(node, "S");
                let read = |node: &Node, base_offset| {
                    node.disk.read_file(&segment(base_offset, "txnindex")).unwrap()
                };
                let (intact, mut bytes) = (read(&node, base_offset), read(&node, base_offset));
                damage(&mut bytes, read(&node, other));
                node.disk.replace_file(&segment(base_offset, "txnindex"), &bytes).unwrap();
                let node = run(node, event);
                let first = consume(&node.log()).ok();
                scrub(&node);
                if first.map_or(!event.is_empty(), |it| it != committed(script))
                    || consume(&node.log()).ok() != Some(committed(script))
                    || read(&run(node, "c"), base_offset) != intact
                {
                    wrong.push(format!("{script}: {base_offset} {name} {event}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_large_transaction_index_is_verified_in_every_part_also_after_a_truncation() {
    let node = file_backed(LogConfig::default());
    write(&node, &"tA".repeat(2_200));
    let node = run(node, "c");
    let log = node.log();
    log.truncate_to(now_at(0), Offset(4_200)).unwrap();
    write(&node, "tAtC");
    let node = run(node, "c");
    let aborted_at = |offset| {
        let (start_offset, upper_bound_offset) = (Offset(offset), log.log_end_offset());
        let request =
            ReadRequest { start_offset, max_bytes: 1, at_least_one_batch: true, upper_bound_offset };
        log.read_committed(request).ok().map(|(_, aborted)| aborted.len())
    };
    for offset in [0, 2_046, 2_048, 4_198, 4_200] {
        assert_eq!(aborted_at(offset), Some(1), "{offset}");
        let index = node.disk.open(&segment(0, "txnindex"), OpenMode::ReadWrite).unwrap();
        index.write_all_at(&[0; 34], offset.unsigned_abs() / 2 * 34).unwrap();
        assert_eq!(aborted_at(offset), None, "{offset}");
        Scrubber::new(Arc::clone(&node.manager), scrubbing()).step(now_at(0));
        assert_eq!(aborted_at(offset), Some(1), "{offset}");
    }
}

#[test]
fn a_commit_marker_with_a_flipped_bit_still_ends_its_transaction_after_a_truncation() {
    // The control flag, the producer id, its epoch, and the record's length, type and header count.
    for (at, mask) in [(22, 0x20), (50, 0x10), (52, 0x10), (61, 0x10), (69, 0x01), (77, 0x10)] {
        let node = Node::new(LogConfig::default());
        let (base_offset, marker) = write(&node, "t[C]..");
        let flip = || node.disk.corrupt(&segment(base_offset, "log"), marker.start + at, mask).unwrap();
        flip();
        node.log().truncate_to(now_at(0), Offset(3)).unwrap();
        // Another replica repairs it.
        flip();
        write(&node, "tA");
        let log = node.log();
        log.set_high_watermark(log.log_end_offset());
        assert_eq!(consume(&log).unwrap(), [0, 2], "byte {at}");
    }
}
