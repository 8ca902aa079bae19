//! How the scrubber schedules and throttles its regular pass, rechecks and readers' reports.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::scrubbing::{pass, scrubbing};
use crate::common::*;
use chronik_config::DEFAULTS;
use chronik_disk::{Disk, SimDisk};
use chronik_log::{LogConfig, ManagerOptions, Scrubber, ScrubberOptions};
use chronik_types::Offset;

/// The batches are larger than a scrubber step.
#[test]
fn a_large_corrupt_batch_counts_as_new_only_once() {
    let manager_options = ManagerOptions { tail_ring_bytes_max: 0, ..options("boot-1") };
    let node = Node::with_options(SimDisk::new(), LogConfig::default(), manager_options);
    let value = vec![7; 300_000];
    for at in 0..10 {
        append(&node.log(), idempotent(1, 0, at * 2, &[&value, &value])).unwrap();
    }
    node.log().set_high_watermark(node.log().log_end_offset());
    let path = segment(0, "log");
    let len = node.disk.read_file(&path).unwrap().len() as u64 / 10;
    node.disk.corrupt_reversibly(&path, len * 5 + 100, 1).unwrap();
    let mut scrubber =
        Scrubber::new(node.manager.clone(), ScrubberOptions { interval_ms: 1 << 40, ..scrubbing() });
    let mut now_ms = 0;
    let mut attempts = Vec::new();
    for _ in 0..10 {
        attempts
            .extend(pass(&mut scrubber, &mut now_ms).iter().map(|damage| (damage.offset, damage.attempt)));
    }
    let new_count = attempts.iter().filter(|(_, attempt)| *attempt == 0).count();
    assert_eq!(attempts[0], (Offset(10), 0));
    assert_eq!(new_count, 1, "of {} reports within ten seconds, exactly one is new", attempts.len());
}

/// A log of 20 MB in one segment, with a corrupt batch at offset 5.
fn corrupt_node() -> Node {
    let manager_options = ManagerOptions { tail_ring_bytes_max: 0, ..options("boot-1") };
    let node = Node::with_options(SimDisk::new(), LogConfig::default(), manager_options);
    let value = vec![7; 100_000];
    for at in 0..200 {
        append(&node.log(), idempotent(1, 0, at, &[&value])).unwrap();
    }
    node.log().set_high_watermark(node.log().log_end_offset());
    let path = segment(0, "log");
    let len = node.disk.read_file(&path).unwrap().len() as u64 / 200;
    node.disk.corrupt_reversibly(&path, len * 5 + 100, 1).unwrap();
    node
}

/// Runs a minute of steps at 16 MB/s, with a false report before each, as when two consumers read the same old records
/// one after the other. Returns the time and attempt of each finding.
fn run_minute_with_false_reports(node: &Node, scrubber: &mut Scrubber, mut now_ms: u64) -> Vec<(u64, u32)> {
    let mut findings = Vec::new();
    for at in 0..60_000 / 31 {
        node.log().report_suspected_corruption(Offset(20 + at % 150));
        let step = scrubber.step(now_at(now_ms));
        findings.extend(step.corruption.map(|damage| (now_ms, damage.attempt)));
        now_ms += 31;
    }
    findings
}

#[test]
fn the_regular_pass_progresses_despite_constant_reports() {
    let node = corrupt_node();
    let mut scrubber = Scrubber::new(node.manager.clone(), scrubbing());
    assert!(
        !run_minute_with_false_reports(&node, &mut scrubber, 0).is_empty(),
        "20 MB were not scrubbed in a minute"
    );
}

#[test]
fn corruption_is_rechecked_despite_constant_reports() {
    let node = corrupt_node();
    let mut scrubber =
        Scrubber::new(node.manager.clone(), ScrubberOptions { interval_ms: 1 << 40, ..scrubbing() });
    let mut now_ms = 0;
    pass(&mut scrubber, &mut now_ms)[0].await_replicas(true);
    // The first replica could not help. The next one is tried only when the corruption is reported again.
    let findings = run_minute_with_false_reports(&node, &mut scrubber, now_ms);
    assert!(findings.len() > 1, "reported only {} times in a minute", findings.len());
}

/// Two followers catch up at 100 MB/s from disk, and each fetches the data that the other just got. The scrubber's
/// thread runs when it is woken and at the time that it requested.
#[test]
fn reads_for_reports_count_toward_the_rate_limit() {
    let node = corrupt_node();
    node.disk.revert_corruption();
    let woken = Arc::new(AtomicBool::new(false));
    let wakes = Arc::clone(&woken);
    node.manager.set_scrub_waker(Box::new(move || wakes.store(true, Ordering::SeqCst)));
    let options = ScrubberOptions { max_bytes_per_second: Some(16_777_216.0), interval_ms: 1 << 40 };
    let mut scrubber = Scrubber::new(node.manager.clone(), options);
    let mut next = 0;
    for now_ms in 0..10_000_u64 {
        if now_ms % 10 == 0 {
            node.log().report_suspected_corruption(Offset(i64::try_from(now_ms / 10 % 190).unwrap()));
        }
        if woken.swap(false, Ordering::SeqCst) || next <= now_ms {
            next = scrubber.step(now_at(now_ms)).next.0;
        }
    }
    let per_second = node.manager.stats().scrubbed_bytes / 10;
    assert!(per_second < 20 << 20, "{} MB/s are read, and 16 are allowed", per_second >> 20);
}

#[test]
fn the_pass_yields_after_startup_and_to_fetches_until_it_is_overdue() {
    let node = corrupt_node();
    node.disk.revert_corruption();
    // A step reads six batches.
    let options = ScrubberOptions { max_bytes_per_second: Some(600_000.0), interval_ms: 1_000_000 };
    let mut scrubber = Scrubber::new(node.manager.clone(), options);
    let steps = [(0, false), (290, false), (300, false), (310, true), (320, false), (1_000, true)];
    let pauses = steps.map(|(second, has_fetch)| {
        if has_fetch {
            read_from(&node.log(), 0, 1);
        }
        scrubber.step(now_at(second * 1_000)).next.0 / 1_000 - second
    });
    assert_eq!(pauses, [8, 8, 1, 8, 1, 1]);
}

/// Steps a scrubber from `from_ms` to `to_ms`, and calls `before` first each time. Returns the bytes that it has read.
fn scrub(node: &Node, scrubber: &mut Scrubber, (from_ms, to_ms): (u64, u64), before: impl Fn()) -> u64 {
    let (mut now_ms, scrubbed_bytes) = (from_ms, node.manager.stats().scrubbed_bytes);
    while now_ms < to_ms {
        before();
        now_ms = scrubber.step(now_at(now_ms)).next.0.max(now_ms + 1);
    }
    node.manager.stats().scrubbed_bytes - scrubbed_bytes
}

/// 40 MB in a second are as much as 3.5 TB in a day.
#[test]
fn by_default_each_interval_has_a_whole_pass_despite_constant_fetches() {
    let node = corrupt_node();
    node.disk.revert_corruption();
    for log in node.logs("wide", 4) {
        (0..50).for_each(|_| _ = append(&log, batch(BASE_MS, &[&vec![7; 100_000]])).unwrap());
        log.set_high_watermark(log.log_end_offset());
    }
    let size_bytes: u64 = node.manager.logs().iter().map(|log| log.size_bytes()).sum();
    let options = ScrubberOptions { interval_ms: 1_000, ..ScrubberOptions::from(&*DEFAULTS) };
    let mut scrubber = Scrubber::new(node.manager.clone(), options);
    // The first pass is slowed by the startup. Two steps that read nothing end it.
    scrubber.step(now_at(0));
    let mut second = 400;
    while node.manager.stats().scrubbed_bytes < size_bytes {
        scrubber.step(now_at(second * 1_000));
        second += 1;
    }
    (second..second + 2).for_each(|second| _ = scrubber.step(now_at(second * 1_000)));
    let passes = [900_000, 901_000, 902_000].map(|start_ms| {
        scrub(&node, &mut scrubber, (start_ms, start_ms + 1_000), || drop(read_from(&node.log(), 0, 1)))
    });
    assert_eq!(passes, [size_bytes; 3]);
}

#[test]
fn a_log_that_grows_faster_than_the_scrub_does_not_hold_up_the_pass() {
    let node = corrupt_node();
    let busy = node.logs("busy", 1).remove(0);
    let mut scrubber = Scrubber::new(node.manager.clone(), scrubbing());
    let is_found = (0..10).any(|now_ms| {
        (0..2).for_each(|_| _ = append(&busy, batch(BASE_MS, &[&vec![7; 600_000]])).unwrap());
        busy.set_high_watermark(busy.log_end_offset());
        scrubber.step(now_at(now_ms)).corruption.is_some()
    });
    assert!(is_found, "the pass has not reached the next log");
}
