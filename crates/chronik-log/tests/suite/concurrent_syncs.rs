//! Syncs and log creation on an executor.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use chronik_disk::{Crash, Disk, Fault, FaultRule, Operation};
use chronik_log::{AppendError, Log, LogConfig, LogError, SyncClass, SyncExecutor, SyncJob};
use chronik_types::{LeaderEpoch, Offset, TopicId};

use crate::common::jobs::Manual;
use crate::common::observed::{Observer, TIMEOUT, observed};
use crate::common::*;

struct ThreadPerJob;

impl SyncExecutor for ThreadPerJob {
    fn execute(&self, _class: SyncClass, _topic: &Arc<str>, job: SyncJob) -> bool {
        std::thread::spawn(job);
        true
    }
}

/// Drops background jobs, which would race with the test.
struct WithoutBackground;

impl SyncExecutor for WithoutBackground {
    fn execute(&self, class: SyncClass, topic: &Arc<str>, job: SyncJob) -> bool {
        class == SyncClass::Background || ThreadPerJob.execute(class, topic, job)
    }
}

fn manual(config: LogConfig) -> (Node, Arc<Manual>) {
    let (node, jobs) = (Node::new(config), Arc::<Manual>::default());
    node.manager.set_sync_executor(Arc::clone(&jobs) as Arc<dyn SyncExecutor>);
    jobs.run(SyncClass::Background);
    (node, jobs)
}

fn threaded() -> (Node, Arc<Observer>) {
    let (node, observer) = observed(LogConfig::default());
    append(&node.log(), batch(BASE_MS, &[b"a"])).unwrap();
    node.manager.set_sync_executor(Arc::new(ThreadPerJob));
    (node, observer)
}

/// Appends a record to each log and requests its sync. Each outcome comes with its position in `logs`.
fn produce(node: &Node, logs: &[Arc<Log>]) -> Receiver<(usize, bool)> {
    let (sender, outcomes) = channel();
    for (at, log) in logs.iter().enumerate() {
        append(log, batch(BASE_MS, &[b"a"])).unwrap();
        let sender = sender.clone();
        let done =
            move |outcome: Result<Offset, LogError>| sender.send((at, outcome.is_ok())).unwrap_or_default();
        node.manager.flush_queue().request(log, log.log_end_offset(), Some(Box::new(done)));
    }
    outcomes
}

fn sync_ids(node: &Node, logs: &[Arc<Log>]) -> Receiver<(usize, bool)> {
    let (sender, outcomes) = channel();
    for (at, log) in logs.iter().enumerate() {
        let sender = sender.clone();
        let done =
            move |outcome: Result<(), LogError>| sender.send((at, outcome.is_ok())).unwrap_or_default();
        node.manager.flush_queue().sync_topic_id(log, Box::new(done));
    }
    outcomes
}

fn success_count(outcomes: &Receiver<(usize, bool)>, count: usize) -> usize {
    (0..count).filter(|_| outcomes.recv_timeout(TIMEOUT).unwrap().1).count()
}

/// Checks that the requests of 50 logs wait for `sync_count` concurrent syncs, and for no later one.
fn assert_one_sync_time(observer: &Observer, outcomes: &Receiver<(usize, bool)>, sync_count: usize) {
    observer.await_held(sync_count);
    assert_eq!(outcomes.try_iter().count(), 0, "completed before its sync");
    observer.release();
    assert_eq!(success_count(outcomes, 50), 50);
}

#[test]
fn fifty_logs_take_two_sync_times_when_new_and_then_one() {
    let (node, observer) = threaded();
    observer.hold("/data");
    let logs = node.logs("wide", 50);
    assert_one_sync_time(&observer, &sync_ids(&node, &logs), 100);
    assert_one_sync_time(&observer, &produce(&node, &logs), 250);
    assert_one_sync_time(&observer, &produce(&node, &logs), 50);
    let node = Node::on(node.disk.durable_copy(), LogConfig::default(), "boot-2");
    assert!(node.logs("wide", 50).iter().all(|log| log.log_end_offset() == Offset(2)));
}

#[test]
fn a_deletion_is_synced_together_with_the_topic_ids_of_new_logs() {
    let (node, observer) = observed(LogConfig::default());
    append(&node.log(), batch(BASE_MS, &[b"a"])).unwrap();
    node.manager.set_sync_executor(Arc::new(WithoutBackground));
    assert!(node.manager.delete(now_at(0), &partition()).unwrap());
    observer.hold("/data");
    // The deletion adds the journal and the log directory.
    assert_one_sync_time(&observer, &sync_ids(&node, &node.logs("wide", 50)), 102);
}

#[test]
fn a_producer_snapshot_is_synced_once() {
    let node = Node::new(small_segments());
    append_values(&node.log(), 30);
    node.log().sync().unwrap();
    let (segment_count, before) = (node.log().segment_count(), node.disk.sync_count());
    append(&node.log(), batch(BASE_MS, &[b"a"])).unwrap();
    node.log().sync().unwrap();
    assert!(1 < segment_count && segment_count == node.log().segment_count());
    assert_eq!(node.disk.sync_count() - before, 1);
}

#[test]
fn three_hundred_new_logs_sync_at_once_and_delay_no_other_log() {
    let (node, observer) = threaded();
    observer.hold("wide");
    let outcomes = sync_ids(&node, &node.logs("wide", 300));
    observer.await_held(600);
    assert_eq!(success_count(&produce(&node, &[node.log()]), 1), 1);
    observer.release();
    assert_eq!(success_count(&outcomes, 300), 300);
}

#[test]
fn requests_during_a_sync_share_the_next_one_and_complete_in_order() {
    let (node, observer) = threaded();
    observer.hold(".log");
    let first = produce(&node, &[node.log()]);
    observer.await_held(1);
    let later = produce(&node, &vec![node.log(); 20]);
    observer.release();
    observer.await_held(1);
    assert_eq!((first.try_iter().count(), later.try_iter().count()), (1, 0));
    observer.release();
    assert!((0..20).all(|at| later.recv_timeout(TIMEOUT) == Ok((at, true))));
}

/// LOG-3.
#[test]
fn a_failure_of_any_concurrent_sync_fails_the_request() {
    for (operation, name) in
        [(Operation::Sync, ".log"), (Operation::Sync, "leader-epoch"), (Operation::SyncDir, "orders")]
    {
        let (node, _) = threaded();
        let log = node.log();
        node.disk.inject(FaultRule::once(operation, name, Fault::Io));
        assert_eq!(success_count(&produce(&node, &[node.log()]), 1), 0);
        assert!(matches!(log.sync(), Err(LogError::Offline { .. } | LogError::Io { .. })));
        assert_eq!(log.recovery_point(), Offset(0));
    }
}

#[test]
fn rolled_segments_sync_in_the_background_and_a_request_overtakes_them() {
    let (node, jobs) = manual(small_segments());
    let logs = node.logs("orders", 2);
    produce(&node, &logs);
    jobs.run(SyncClass::NewLog);
    for log in &logs {
        append_values(log, 30);
    }
    node.manager.maintain(now_at(0));
    let outcomes = produce(&node, &vec![node.log(); 10]);
    assert_eq!(jobs.run(SyncClass::Flush), 1, "ten requests need one job");
    assert_eq!((success_count(&outcomes, 10), logs[1].recovery_point()), (10, Offset(1)));
    jobs.run(SyncClass::Background);
    assert_eq!(logs[1].recovery_point(), Offset(30));
}

#[test]
fn opening_a_new_log_does_no_io_on_the_calling_thread() {
    let (node, jobs) = manual(LogConfig::default());
    let before = node.disk.operation_count();
    node.log().begin_epoch(LeaderEpoch(1)).unwrap();
    assert_eq!(read_from(&node.log(), 0, 100).len_bytes, 0);
    assert_eq!(node.disk.operation_count(), before);
    jobs.run(SyncClass::NewLog);
    assert!(node.disk.exists(&file("partition.metadata")).unwrap());
}

#[test]
fn a_log_deleted_before_its_creation_does_not_touch_its_successor() {
    let (node, jobs) = manual(LogConfig::default());
    node.manager.get_or_create(&partition(), TopicId(9), Arc::default()).unwrap();
    node.manager.maintain(now_at(10_000));
    assert!(node.manager.delete(now_at(10_000), &partition()).unwrap());
    append_values(&node.log(), 3);
    jobs.run(SyncClass::NewLog);
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!(node.log().log_end_offset(), Offset(3));
}

#[test]
fn a_creation_on_a_full_disk_fails_one_append_and_is_retried() {
    let (node, jobs) = manual(LogConfig::default());
    node.disk.inject(FaultRule::always(Operation::Write, "partition.metadata", Fault::NoSpace));
    let log = node.log();
    let attempt = || {
        assert!(!log.is_topic_id_durable());
        sync_ids(&node, &[node.log()]);
        jobs.run(SyncClass::NewLog);
        assert!(log.is_topic_id_durable(), "the caller would request the sync forever");
        node.disk.clear_faults();
        append(&log, batch(BASE_MS, &[b"a"]))
    };
    assert!(matches!(attempt(), Err(AppendError::Log(LogError::DiskFull { .. }))));
    attempt().unwrap();
}

#[test]
fn a_shutdown_does_not_sync_the_indexes_of_flushed_logs_one_by_one() {
    let node = Node::new(LogConfig::default());
    produce(&node, &node.logs("wide", 100));
    node.manager.flush_queue().sync_batch();
    let before = node.disk.sync_count();
    node.manager.shutdown(now_at(0)).unwrap();
    let count = node.disk.sync_count() - before;
    assert!(count < 30, "{count}");
}

/// A node whose background sync is held at the first path that contains `pattern`.
fn with_held_background_sync(pattern: &'static str) -> (Node, Arc<Observer>, std::thread::JoinHandle<usize>) {
    let ((node, observer), jobs) = (observed(LogConfig::default()), Arc::<Manual>::default());
    for sequence in 0..3 {
        append(&node.log(), idempotent(1, 0, sequence, &[&vec![7; 100_000]])).unwrap();
    }
    node.manager.set_sync_executor(Arc::clone(&jobs) as Arc<dyn SyncExecutor>);
    jobs.run(SyncClass::Background);
    for minute in 0..5 {
        append(&node.log(), batch(BASE_MS, &[b"a"])).unwrap();
        node.manager.maintain(now_at(minute * 60_000));
    }
    assert_eq!(jobs.0.lock().len(), 1, "one round is in flight at a time");
    observer.hold(pattern);
    let syncing = std::thread::spawn(move || jobs.run(SyncClass::Background));
    observer.await_held(1);
    (node, observer, syncing)
}

#[test]
fn appends_checkpoints_and_a_new_follower_do_not_wait_for_a_background_sync() {
    for pattern in [".log", ".index", ".snapshot"] {
        let (node, observer, syncing) = with_held_background_sync(pattern);
        append(&node.log(), batch(BASE_MS, &[b"a"])).unwrap();
        assert!(!node.log().truncate_to(now_at(0), Offset(9)).unwrap());
        node.manager.maintain(now_at(300_000));
        observer.release();
        syncing.join().unwrap();
        assert!(node.disk.exists(&segment(8, "snapshot")).unwrap(), "{pattern}");
    }
}

#[test]
fn a_truncation_during_a_background_sync_discards_its_snapshot() {
    for pattern in [".index", ".snapshot"] {
        let (node, observer, syncing) = with_held_background_sync(pattern);
        // The truncation syncs the index too.
        observer.hold("no other file");
        node.log().truncate_to(now_at(0), Offset(2)).unwrap();
        observer.release();
        syncing.join().unwrap();
        assert!(!node.disk.exists(&segment(8, "snapshot")).unwrap(), "{pattern}");
    }
}
