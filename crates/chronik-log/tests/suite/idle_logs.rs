//! Periodic tasks and listeners see only the logs that have changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_disk::{Disk, Fault, FaultRule, Operation};
use chronik_log::{CleanerOptions, CleanupPolicy, LogConfig};
use chronik_types::Offset;

use crate::common::compaction::{append_keyed, clean, roll_segment, worker};
use crate::common::*;

#[test]
fn visits_do_not_depend_on_the_number_of_idle_logs() {
    let visits_beside = |idle_count| {
        let cleanup_policy = CleanupPolicy::COMPACT_AND_DELETE;
        let node = Node::new(LogConfig { cleanup_policy, flush_ms: Some(500), ..LogConfig::default() });
        let mut cleaner = worker(&node.manager, CleanerOptions::default());
        for log in node.logs("idle", idle_count) {
            append_keyed(&log, None, &["key"], Some("value"));
        }
        let mut run = |seconds: std::ops::Range<u64>| {
            let before = node.manager.visit_count();
            for second in seconds {
                node.manager.maintain(now_at(second * 1_000));
                node.manager.flush_queue().sync_batch();
                cleaner.step(now_at(second * 1_000));
            }
            node.manager.visit_count() - before
        };
        run(0..60);
        assert_eq!(run(60..1_000), 0);
        for _ in 0..100 {
            append_keyed(&node.log(), None, &["key"], Some("value"));
        }
        run(1_000..2_000)
    };
    let count = visits_beside(1);
    assert!((1..10).contains(&count), "{count}");
    assert_eq!(visits_beside(500), count);
}

#[test]
fn retention_reaches_an_idle_log_by_time_and_by_a_changed_setting() {
    let node = Node::new(LogConfig { retention_ms: Some(1_000_000), ..LogConfig::default() });
    let logs = node.logs("idle", 2);
    for log in &logs {
        append_keyed(log, None, &["key"], Some("value"));
    }
    let starts_at = |ms| {
        node.manager.maintain(now_at(ms));
        [logs[0].log_start_offset().get(), logs[1].log_start_offset().get()]
    };
    assert_eq!(starts_at(30_000), [0, 0]);
    logs[1].update_config(Arc::new(LogConfig { retention_ms: Some(1), ..LogConfig::default() }));
    assert_eq!([starts_at(400_000), starts_at(1_100_000)], [[0, 1], [1, 1]]);
}

#[test]
fn cleaning_many_logs_visits_each_a_few_times_and_writes_one_checkpoint() {
    let node = Node::new(LogConfig { cleanup_policy: CleanupPolicy::COMPACT, ..small_segments() });
    for log in node.logs("wide", 40) {
        append_keyed(&log, None, &["key"; 5], Some("value"));
        roll_segment(&log);
    }
    node.disk.inject(FaultRule::always(Operation::Rename, "cleaner-offset", Fault::Io).after(1));
    clean(&mut worker(&node.manager, CleanerOptions::default()), now_at(0));
    assert_eq!(node.manager.visit_count(), 3 * 40);
    assert!(node.disk.read_file(&dir().join("cleaner-offset-checkpoint")).unwrap().starts_with(b"0\n40\n"));
}

#[test]
fn the_listener_sees_start_offsets_deletion_and_failure_but_no_appends() {
    let node = Node::new(LogConfig::default());
    let (logs, count) = (node.logs("orders", 3), Arc::new(AtomicUsize::new(0)));
    for log in &logs {
        let count = Arc::clone(&count);
        log.set_change_listener(Box::new(move || {
            count.fetch_add(1, Ordering::Relaxed);
        }));
        append_keyed(log, None, &["key"], Some("value"));
    }
    let calls = || count.swap(0, Ordering::Relaxed);
    assert_eq!(calls(), 0);
    logs[0].delete_records(Offset(1)).unwrap();
    logs[0].truncate_fully_and_start_at(now_at(0), Offset(5)).unwrap();
    node.manager.delete(now_at(0), &partition()).unwrap();
    assert_eq!(calls(), 3);
    node.disk.inject(FaultRule::once(Operation::Sync, ".log", Fault::Io));
    logs[1].sync().unwrap_err();
    assert_eq!(calls(), 2);
}
