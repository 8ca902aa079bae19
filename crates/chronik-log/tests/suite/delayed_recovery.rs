//! Logs whose recovery waits for disk space, and is retried while other operations continue.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use crate::common::*;
use chronik_disk::{
    Crash, Disk, DiskFile, DiskLayer, Fault, FaultRule, FileLayer, OpenMode, Operation, SimDisk,
};
use chronik_log::{LogConfig, LogError};
use chronik_types::{LeaderEpoch, Offset, TopicId, TopicPartition};
use parking_lot::{Condvar, Mutex};

/// A timeout that no non-blocking operation reaches on any machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Blocks the reads of the log under test, or the writes of the journal.
#[derive(Default)]
struct Gate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Default)]
struct GateState {
    is_shut: bool,
    waiting_count: usize,
    read_count: usize,
}

impl Gate {
    fn shut(&self) {
        self.state.lock().is_shut = true;
    }

    fn open(&self) {
        self.state.lock().is_shut = false;
        self.changed.notify_all();
    }

    fn pass(&self) {
        let mut state = self.state.lock();
        state.read_count += 1;
        state.waiting_count += 1;
        self.changed.notify_all();
        while state.is_shut {
            self.changed.wait(&mut state);
        }
        state.waiting_count -= 1;
    }

    /// Waits until a thread is blocked at the gate.
    fn wait_for_reader(&self) {
        let mut state = self.state.lock();
        while state.waiting_count == 0 {
            assert!(!self.changed.wait_for(&mut state, TIMEOUT).timed_out(), "no thread reached the gate");
        }
    }

    fn read_count(&self) -> usize {
        self.state.lock().read_count
    }
}

/// A disk on which reads of the segments of [`partition()`] go through a gate, and writes of the journal through
/// another.
struct GatedDisk {
    inner: SimDisk,
    gate: Arc<Gate>,
    journal_gate: Arc<Gate>,
}

struct GatedFile {
    inner: Arc<dyn DiskFile>,
    read_gate: Option<Arc<Gate>>,
    write_gate: Option<Arc<Gate>>,
}

impl DiskLayer for GatedDisk {
    fn inner(&self) -> &dyn Disk {
        &self.inner
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let inner = self.inner.open(path, mode)?;
        let is_segment = path.starts_with(partition_dir()) && path.extension().is_some_and(|it| it == "log");
        let is_journal = path.to_string_lossy().contains("chronik-journal");
        Ok(Arc::new(GatedFile {
            inner,
            read_gate: is_segment.then(|| Arc::clone(&self.gate)),
            write_gate: is_journal.then(|| Arc::clone(&self.journal_gate)),
        }))
    }
}

impl FileLayer for GatedFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.inner
    }

    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        self.read_gate.iter().for_each(|gate| gate.pass());
        self.inner.read_at(buffer, offset_bytes)
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.write_gate.iter().for_each(|gate| gate.pass());
        self.inner.write_all_at(bytes, offset_bytes)
    }
}

fn other(index: i32) -> TopicPartition {
    TopicPartition::new("other", index)
}

/// A node with a log of 40 records whose recovery is waiting for disk space, and another log that is not. The disk has
/// space again. Also returns the gate for the waiting log's reads.
fn waiting() -> (Node, Arc<Gate>) {
    waiting_after(false)
}

fn waiting_after(is_synced: bool) -> (Node, Arc<Gate>) {
    let node = Node::new(LogConfig { segment_bytes: 1_000, ..LogConfig::default() });
    append_values(&node.log(), 40);
    node.manager.get_or_create(&other(0), TopicId(9), Arc::clone(&node.config)).unwrap();
    if is_synced {
        node.log().sync().unwrap();
        node.manager.maintain(now_at(10_000));
        node.disk.remove_file(&segment(0, "timeindex")).unwrap();
    }
    let Node { disk, config, manager } = node;
    disk.crash(Crash::Process);
    drop(manager);
    disk.remove_file(&partition_dir().join("leader-epoch-checkpoint")).unwrap();
    disk.disable_reservations();
    disk.set_capacity_bytes(Some(disk.used_bytes()));
    let gate = Arc::new(Gate::default());
    let gated: Arc<dyn Disk> =
        Arc::new(GatedDisk { inner: disk.clone(), gate: Arc::clone(&gate), journal_gate: Arc::default() });
    let manager = open_manager(&gated, &dir(), options("boot-1"), &config, now_at(0)).unwrap();
    disk.set_capacity_bytes(None);
    assert!(manager.is_waiting_for_space() && manager.get(&other(0)).is_some());
    (Node { disk, manager, config }, gate)
}

/// Runs `callback` while the log's recovery is blocked in a read.
fn while_recovering(node: &Node, gate: &Arc<Gate>, callback: impl FnOnce(&Node) + Send + 'static) {
    gate.shut();
    let maintained = Arc::clone(&node.manager);
    let maintenance = thread::spawn(move || maintained.maintain(now_at(10_000)));
    gate.wait_for_reader();
    let (sender, done) = mpsc::channel();
    let seen = Node {
        disk: node.disk.clone(),
        manager: Arc::clone(&node.manager),
        config: Arc::clone(&node.config),
    };
    let caller = thread::spawn(move || {
        callback(&seen);
        sender.send(()).unwrap();
    });
    let is_done = done.recv_timeout(TIMEOUT);
    gate.open();
    maintenance.join().unwrap();
    assert_ne!(is_done, Err(mpsc::RecvTimeoutError::Timeout), "the callback blocked on the recovery");
    caller.join().unwrap();
}

fn names(node: &Node) -> Vec<String> {
    node.disk.read_dir(&dir()).unwrap().into_iter().map(|entry| entry.name).collect()
}

/// The metadata thread deletes and opens logs, and must stay free to vote and append.
#[test]
fn a_recovery_does_not_block_operations_on_other_logs() {
    let (node, gate) = waiting();
    while_recovering(&node, &gate, |node| {
        assert!(node.manager.delete(now_at(10_000), &other(0)).unwrap());
        let open = |partition: &TopicPartition| {
            node.manager.get_or_create(partition, TOPIC_ID, Arc::clone(&node.config))
        };
        open(&other(1)).unwrap();
        assert!(matches!(open(&partition()), Err(LogError::DiskFull { .. })));
        assert!(node.manager.get(&partition()).is_none() && node.manager.is_waiting_for_space());
    });
    assert!(node.manager.failed().is_empty());
    assert_eq!(node.log().log_end_offset(), Offset(40));
    assert_eq!(all_records(&node.log(), 0, 1_000).len(), 40);
}

/// Opening the log must not read it either.
#[test]
fn a_log_that_waits_for_space_is_recovered_only_by_maintenance() {
    let (node, gate) = waiting();
    let read_count = gate.read_count();
    let open = || node.manager.get_or_create(&partition(), TOPIC_ID, Arc::clone(&node.config));
    assert!(matches!(open(), Err(LogError::DiskFull { .. })));
    assert_eq!(gate.read_count(), read_count);
    node.manager.maintain(now_at(1_000));
    assert_eq!(open().unwrap().log_end_offset(), Offset(40));
}

/// A deletion must not wait for the recovery, and the next topic with the same name gets a new directory.
#[test]
fn a_log_deleted_during_its_recovery_is_removed_afterwards() {
    for fails in [false, true] {
        let (node, gate) = waiting();
        if fails {
            let fault = FaultRule::always(Operation::Open, "leader-epoch-checkpoint", Fault::NoSpace);
            node.disk.inject(fault);
        }
        while_recovering(&node, &gate, |node| {
            for _ in 0..2 {
                assert!(node.manager.delete(now_at(10_000), &partition()).unwrap());
            }
            // The next topic with the same name must wait for the directory.
            let next = node.manager.get_or_create(&partition(), TopicId(8), Arc::clone(&node.config));
            assert!(matches!(next, Err(LogError::DiskFull { .. })));
            assert!(matches!(
                node.manager.retire_stray(now_at(10_000), &partition()),
                Err(LogError::DiskFull { .. })
            ));
            assert!(node.disk.exists(&partition_dir()).unwrap(), "the recovery still uses the directory");
        });
        assert!(node.manager.get(&partition()).is_none(), "{fails}");
        assert!(node.manager.failed().is_empty() && !node.manager.has_lost_records(), "{fails}");
        node.manager.maintain(now_at(11_000));
        assert!(!names(&node).iter().any(|name| name.starts_with("orders-0")), "{:?}", names(&node));
        node.disk.clear_faults();
        let next = node.manager.get_or_create(&partition(), TopicId(8), Arc::clone(&node.config)).unwrap();
        assert_eq!((next.topic_id(), next.log_end_offset()), (TopicId(8), Offset(0)));
    }
}

/// Renaming the directory may fail temporarily.
#[test]
fn a_deleted_log_that_cannot_be_renamed_is_not_served_and_is_removed_later() {
    let (node, gate) = waiting();
    while_recovering(&node, &gate, |node| {
        assert!(node.manager.delete(now_at(10_000), &partition()).unwrap());
        node.disk.inject(FaultRule::always(Operation::Rename, "orders-0", Fault::NoSpace));
    });
    assert!(node.manager.get(&partition()).is_none());
    let next = || node.manager.get_or_create(&partition(), TopicId(8), Arc::clone(&node.config));
    assert!(next().is_err());
    node.disk.clear_faults();
    let read_count = gate.read_count();
    node.manager.maintain(now_at(11_000));
    assert_eq!(gate.read_count(), read_count, "the deleted log is not recovered again");
    assert_eq!(next().unwrap().log_end_offset(), Offset(0));
}

/// An operator may free the disk by deleting the partition's directory.
#[test]
fn a_log_whose_directory_is_removed_while_it_waits_counts_as_missing() {
    for is_synced in [true, false] {
        let (node, _gate) = waiting_after(is_synced);
        node.disk.remove_dir_all(&partition_dir()).unwrap();
        node.manager.maintain(now_at(1_000));
        assert!(node.manager.has_lost_records() && node.manager.failed().is_empty());
        assert_eq!(node.manager.dirs().missing() == [(partition(), TOPIC_ID)], is_synced);
        node.manager.release(now_at(0), &partition(), TOPIC_ID);
        assert_eq!(node.log().log_end_offset(), Offset(0));
    }
}

/// An attempt reads the whole log, which may take minutes. The backoff starts after it ends.
#[test]
fn a_recovery_that_fails_on_a_full_disk_is_retried_after_a_backoff() {
    let (node, gate) = waiting();
    node.disk.inject(FaultRule::always(Operation::Open, "leader-epoch-checkpoint", Fault::NoSpace));
    node.manager.maintain(now_at(1_000));
    assert!(node.manager.is_waiting_for_space());
    node.disk.clear_faults();
    let read_count = gate.read_count();
    for ms in [300_000, 301_000, 329_999] {
        node.manager.maintain(now_at(ms));
        assert!(node.manager.is_waiting_for_space(), "{ms}");
    }
    assert_eq!(gate.read_count(), read_count);
    node.manager.maintain(now_at(330_000));
    assert!(!node.manager.is_waiting_for_space());
    assert_eq!(node.log().log_end_offset(), Offset(40));
}

/// A log start entry is deferred on a full disk, and the log may be deleted just as it is written. The entry must not
/// apply to the next log with the same name.
#[test]
fn a_deleted_logs_deferred_entry_does_not_apply_to_its_successor() {
    let config = Arc::new(LogConfig::default());
    let disk = SimDisk::new();
    let journal_gate = Arc::new(Gate::default());
    let gated: Arc<dyn Disk> = Arc::new(GatedDisk {
        inner: disk.clone(),
        gate: Arc::default(),
        journal_gate: Arc::clone(&journal_gate),
    });
    let manager = open_manager(&gated, &dir(), options("boot-1"), &config, now_at(0)).unwrap();
    let log = manager.get_or_create(&partition(), TOPIC_ID, Arc::clone(&config)).unwrap();
    for at in 0..40 {
        append(&log, idempotent(5, 0, at, &[b"value"])).unwrap();
    }
    log.set_high_watermark(Offset(40));
    disk.set_capacity_bytes(Some(disk.used_bytes()));
    log.delete_records(Offset(30)).unwrap();
    disk.set_capacity_bytes(None);
    journal_gate.shut();
    let deleting = Arc::clone(&manager);
    let deletion = thread::spawn(move || deleting.delete(now_at(1), &partition()).unwrap());
    // The deletion is about to write its journal entry.
    journal_gate.wait_for_reader();
    let maintained = Arc::clone(&manager);
    let (sender, done) = mpsc::channel();
    let maintenance = thread::spawn(move || {
        maintained.maintain(now_at(1));
        sender.send(()).unwrap();
    });
    // Maintenance either skips the log start entry, or blocks behind the deletion.
    let _is_done = done.recv_timeout(Duration::from_millis(300));
    journal_gate.open();
    assert!(deletion.join().unwrap());
    maintenance.join().unwrap();
    let next = manager.get_or_create(&partition(), TopicId(8), Arc::clone(&config)).unwrap();
    for at in 0..10 {
        append(&next, idempotent(6, 0, at, &[b"next"])).unwrap();
    }
    drop((log, next, manager));
    disk.crash(Crash::Process);
    let node = Node::on(disk, (*config).clone(), "boot-1");
    let log = node.manager.get(&partition()).unwrap();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(0), Offset(10)));
}

/// Startup on a full disk skips the partitions whose recovery must write. They are recovered once there is space,
/// without another restart.
#[test]
fn a_recovery_that_failed_on_a_full_disk_succeeds_once_there_is_space() {
    let node = Node::new(small_segments());
    append_values(&node.log(), 40);
    let records = all_records(&node.log(), 0, 1_000);
    let disk = node.disk.clone();
    disk.crash(Crash::Process);
    drop(node);
    disk.remove_file(&partition_dir().join("leader-epoch-checkpoint")).unwrap();
    disk.disable_reservations();
    disk.set_capacity_bytes(Some(disk.used_bytes()));
    let node = Node::on(disk, small_segments(), "boot-1");
    let open = || node.manager.get_or_create(&partition(), TOPIC_ID, Arc::clone(&node.config));
    for _ in 0..2 {
        assert!(matches!(open(), Err(LogError::DiskFull { .. })));
        assert_eq!(node.manager.failed().len(), 1);
        assert!(
            node.manager.is_waiting_for_space() && !node.manager.has_lost_records(),
            "any data loss is still unknown"
        );
    }
    node.disk.set_capacity_bytes(None);
    node.manager.maintain(now_at(1_000));
    let log = open().unwrap();
    assert!(node.manager.failed().is_empty());
    assert_eq!(all_records(&log, 0, 1_000), records);
    assert!(append(&log, idempotent(5, 0, 39, &[b"value 39"])).unwrap().is_duplicate);
    append(&log, idempotent(5, 0, 40, &[b"value 40"])).unwrap();
    drop(log);
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!(node.log().log_end_offset(), Offset(41));
}

/// Every log that was never written, such as that of `__meta`, has a leader with an empty epoch.
#[test]
fn an_empty_epoch_does_not_block_recovery_on_a_full_disk() {
    for record_count in [0, 40] {
        let node = Node::new(small_segments());
        append_values(&node.log(), record_count);
        node.log().begin_epoch(LeaderEpoch(3)).unwrap();
        node.disk.set_capacity_bytes(Some(node.disk.used_bytes()));
        node.log().begin_epoch(LeaderEpoch(4)).expect("a full disk does not prevent becoming leader");
        let node = node.restart(Crash::Process, "boot-1").restart(Crash::Process, "boot-1");
        assert!(node.manager.failed().is_empty(), "{:?}", node.manager.failed());
        let log = node.log();
        let end = log.log_end_offset();
        assert_eq!(log.latest_epoch(), (record_count > 0).then_some(LeaderEpoch(0)));
        node.disk.set_capacity_bytes(None);
        append_in(&log, 5, batch(BASE_MS, &[b"more"])).unwrap();
        let epochs = node.disk.read_file(&file("leader-epoch-checkpoint")).unwrap();
        assert!(epochs.ends_with(format!("5 {end}\n").as_bytes()), "{epochs:?}");
    }
}

/// Data loss is known only once the log is recovered. The evidence must survive processes that lacked the space to
/// recover it, even if they had enough for everything else.
#[test]
fn a_delayed_recovery_reports_data_loss_if_and_only_if_there_was_any() {
    for is_corrupt in [false, true] {
        let (disk, records) = written(false);
        disk.remove_file(&file("partition.metadata")).unwrap();
        if is_corrupt {
            disk.remove_file(&segment(0, "log")).unwrap();
        }
        let mut node = None;
        disk.disable_reservations();
        for run in 0..3 {
            disk.set_capacity_bytes(Some(disk.used_bytes()));
            let waiting = Node::on(disk.clone(), small_segments(), "boot-1");
            assert_eq!(
                (waiting.manager.is_waiting_for_space(), waiting.manager.has_lost_records()),
                (true, false),
                "run {run}, {is_corrupt}: {:?}",
                waiting.manager.failed()
            );
            // Free enough space for other logs, but not for this recovery.
            disk.set_capacity_bytes(Some(disk.used_bytes() + 100_000));
            let other = TopicPartition::new("other", 0);
            let log = waiting.manager.get_or_create(&other, TopicId(9), Arc::clone(&waiting.config)).unwrap();
            append(&log, batch(BASE_MS, &[b"more"])).unwrap();
            waiting.manager.maintain(now_at(40_000 + run * 20_000));
            assert!(waiting.manager.is_waiting_for_space(), "run {run}");
            if run == 1 {
                assert!(matches!(waiting.manager.shutdown(now_at(70_000)), Err(LogError::DiskFull { .. })));
            }
            if run < 2 {
                disk.crash(Crash::Process);
            }
            node = Some(waiting);
        }
        let node = node.unwrap();
        disk.set_capacity_bytes(None);
        node.manager.maintain(now_at(120_000));
        assert!(!node.manager.is_waiting_for_space());
        assert_eq!(node.manager.has_lost_records(), is_corrupt);
        let log = node.log();
        assert_eq!(log.hole().is_some(), is_corrupt);
        if !is_corrupt {
            assert_eq!(all_records(&log, 0, 1_000), records);
        }
    }
}
