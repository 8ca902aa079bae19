//! Tests for a sole voter, as in a standalone broker, with crashes and disk faults.

use std::path::PathBuf;
use std::sync::atomic::AtomicU64;

use chronik_disk::{Crash, Fault, FaultRule, OpenMode, Operation, SimDisk};
use chronik_metadata::{Applied, Command, CreateTopic, DeleteTopic};
use chronik_types::{LogIndex, TopicId};

use super::*;
use crate::store::StoreError;
use crate::transport::NoPeers;

const DIR: &str = "/data/__raft";
const NODE: NodeId = NodeId(0);

fn config() -> RaftConfig {
    RaftConfig::new(NODE, vec![NODE], 0)
}

/// Snapshots after every few entries, so that short runs see many.
fn config_with_snapshots() -> RaftConfig {
    RaftConfig { snapshot_entries_max: 3, ..config() }
}

/// For tests that count entries and syncs: the node writes no entry to raise the format.
fn of_first_format(config: RaftConfig) -> RaftConfig {
    RaftConfig { format_version_max: 1, ..config }
}

fn disk() -> SimDisk {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new("/data")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    disk
}

/// Starts a process with a new incarnation.
fn open(disk: &SimDisk, mut config: RaftConfig) -> Result<RaftDriver, Arc<RaftError>> {
    static STARTED_COUNT: AtomicU64 = AtomicU64::new(0);
    config.incarnation = STARTED_COUNT.fetch_add(1, Ordering::Relaxed);
    let mut driver = RaftDriver::open(config, Arc::new(disk.clone()), Path::new(DIR), Box::new(NoPeers))
        .map_err(Arc::new)?;
    driver.poll(MonotonicMs(0))?;
    Ok(driver)
}

type ResultSlot = Arc<Mutex<Option<Result<Applied, ProposeError>>>>;

fn submit(handle: &RaftHandle, batch: CommandBatch) -> ResultSlot {
    let result = ResultSlot::default();
    let slot = Arc::clone(&result);
    handle.propose(
        batch,
        Box::new(move |outcome| assert!(slot.lock().replace(outcome).is_none(), "completed twice")),
    );
    result
}

fn create(number: u32) -> Command {
    CreateTopic::new(format!("topic-{number}"), TopicId(u128::from(number) + 1), 1, 1).into()
}

/// Proposes one topic and returns the result.
fn create_topic(driver: &mut RaftDriver, number: u32) -> Result<Applied, ProposeError> {
    let result = submit(&driver.handle(), CommandBatch::new(vec![create(number)]));
    drop(driver.poll(MonotonicMs(0)));
    let result = result.lock().take();
    result.unwrap_or(Err(ProposeError::Stopped { reason: "no result".to_owned() }))
}

fn has_topic(driver: &RaftDriver, number: u32) -> bool {
    driver.handle().image().topic(&format!("topic-{number}")).is_some()
}

fn wal_path(disk: &SimDisk) -> PathBuf {
    let names = disk.read_dir(Path::new(DIR)).unwrap();
    let wal = names.into_iter().map(|entry| entry.name).find(|name| name.starts_with("wal-"));
    Path::new(DIR).join(wal.expect("there is a log"))
}

#[test]
fn a_sole_voter_leads_immediately_after_three_syncs() {
    let disk = disk();
    let before = disk.sync_count();
    let mut driver = open(&disk, of_first_format(config())).unwrap();
    let handle = driver.handle();
    // The parent directory, the log file, and the log's directory.
    assert_eq!(disk.sync_count() - before, 3);
    assert!(handle.is_leader());
    let quorum = handle.quorum();
    assert_eq!((quorum.leader, quorum.term.get(), quorum.voters), (Some(NODE), 1, vec![NODE]));
    assert_eq!(handle.image().applied_index(), LogIndex(2));
    assert_eq!(driver.poll(MonotonicMs(10)).unwrap(), None, "a sole voter needs no ticks");

    let before = disk.sync_count();
    let results: Vec<ResultSlot> =
        (0..100).map(|number| submit(&handle, CommandBatch::new(vec![create(number)]))).collect();
    driver.poll(MonotonicMs(20)).unwrap();
    assert_eq!(disk.sync_count() - before, 1, "a hundred proposals share one sync");
    for (result, index) in results.iter().zip(3..) {
        assert_eq!(result.lock().take().unwrap().unwrap().index, LogIndex(index));
    }
    assert_eq!(handle.image().topic_count(), 100);
}

#[test]
fn a_restart_restores_the_same_image() {
    for config in [config(), config_with_snapshots()].map(of_first_format) {
        let disk = disk();
        let mut driver = open(&disk, config.clone()).unwrap();
        for number in 0..20 {
            create_topic(&mut driver, number).unwrap();
        }
        create_topic(&mut driver, 5).expect_err("it exists");
        let before = driver.handle().image();
        drop(driver);
        disk.crash(Crash::PowerLoss { seed: 1 });
        let syncs_before = disk.sync_count();
        let driver = open(&disk, config).unwrap();
        // Three syncs with nothing to write, and one for the new term's first entry.
        assert_eq!(disk.sync_count() - syncs_before, 4);
        let after = driver.handle().image();
        // The new leader's first entry advances only the index.
        assert_eq!(*after, before.skip(LogIndex(before.applied_index().get() + 1), after.applied_term()));
        assert_eq!(driver.handle().quorum().term.get(), 2);
    }
}

#[test]
fn a_listener_sees_each_change_once_before_its_proposal_completes() {
    let disk = disk();
    let mut driver = open(&disk, config()).unwrap();
    let handle = driver.handle();
    create_topic(&mut driver, 0).unwrap();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let (log, seen_by_listener) = (handle.clone(), Arc::clone(&seen));
    handle.subscribe(Box::new(move |image, delta| {
        assert_eq!(log.image().applied_index(), image.applied_index());
        seen_by_listener.lock().extend(delta.topics_created.iter().map(|topic| topic.name.to_string()));
    }));
    let (log, seen_by_callback) = (handle.clone(), Arc::clone(&seen));
    let completed = Arc::new(Mutex::new(false));
    let flag = Arc::clone(&completed);
    handle.propose(
        CommandBatch::new(vec![create(1), create(2)]),
        Box::new(move |outcome| {
            outcome.unwrap();
            assert!(log.image().topic("topic-2").is_some());
            assert_eq!(seen_by_callback.lock().len(), 3);
            *flag.lock() = true;
        }),
    );
    driver.poll(MonotonicMs(0)).unwrap();
    assert!(*completed.lock());
    assert_eq!(*seen.lock(), ["topic-0", "topic-1", "topic-2"]);
}

#[test]
fn a_replayed_deletion_is_kept_for_the_first_listener() {
    let disk = disk();
    let mut driver = open(&disk, config()).unwrap();
    driver.handle().subscribe(Box::new(|_, _| ()));
    create_topic(&mut driver, 0).unwrap();
    submit(&driver.handle(), CommandBatch::new(vec![DeleteTopic::new(TopicId(1)).into()]));
    driver.poll(MonotonicMs(0)).unwrap();
    assert!(driver.handle().take_missed_deletions().is_empty());
    drop(driver);
    assert_eq!(open(&disk, config()).unwrap().handle().take_missed_deletions(), [TopicId(1)]);
}

#[test]
fn acknowledged_proposals_survive_a_crash_at_every_disk_operation() {
    let mut stop_after = 0;
    let mut lost_nothing_count = 0;
    loop {
        let mut finished = false;
        for crash in
            [Crash::Process, Crash::PowerLoss { seed: stop_after }, Crash::PowerLoss { seed: !stop_after }]
        {
            let disk = disk();
            disk.stop_after(stop_after);
            let mut completed = Vec::new();
            let mut submitted_max = 0;
            finished = (|| {
                let Ok(mut driver) = open(&disk, config_with_snapshots()) else { return false };
                for number in 0..12 {
                    submitted_max = number + 1;
                    match create_topic(&mut driver, number) {
                        Ok(_) => completed.push(number),
                        Err(_) => return false,
                    }
                }
                true
            })();
            disk.crash(crash);
            let mut driver = open(&disk, config_with_snapshots()).unwrap_or_else(|error| {
                panic!("after {stop_after} operations and {crash:?}: {}", chain(&*error))
            });
            for number in completed {
                assert!(
                    has_topic(&driver, number),
                    "topic {number} is lost after {stop_after} and {crash:?}"
                );
                lost_nothing_count += 1;
            }
            assert!((submitted_max..20).all(|number| !has_topic(&driver, number)));
            create_topic(&mut driver, 99).unwrap();
        }
        if finished {
            break;
        }
        stop_after += 1;
    }
    assert!(60 < stop_after && 500 < lost_nothing_count, "{stop_after} steps, {lost_nothing_count} topics");
}

#[test]
fn crashes_during_restart_lose_nothing() {
    for seed in 0..60 {
        let disk = disk();
        let mut completed = Vec::new();
        for start in 0..8 {
            disk.stop_after((seed * 7 + start * 13) % 29);
            if let Ok(mut driver) = open(&disk, config_with_snapshots()) {
                for number in &completed {
                    assert!(
                        has_topic(&driver, *number),
                        "topic {number} is lost: seed {seed}, start {start}"
                    );
                }
                for number in 0..6 {
                    let number = u32::try_from(start * 10 + number).unwrap();
                    match create_topic(&mut driver, number) {
                        Ok(_) => completed.push(number),
                        Err(_) => break,
                    }
                }
            }
            disk.crash(Crash::PowerLoss { seed: seed * 100 + start });
        }
        let driver = open(&disk, config_with_snapshots()).unwrap();
        assert!(completed.iter().all(|number| has_topic(&driver, *number)), "seed {seed}");
    }
}

#[test]
fn a_failed_sync_stops_the_node_permanently() {
    let disk = disk();
    let mut driver = open(&disk, config()).unwrap();
    create_topic(&mut driver, 0).unwrap();
    disk.inject(FaultRule::once(Operation::Sync, "wal-", Fault::Io));
    let error = create_topic(&mut driver, 1).unwrap_err();
    assert!(matches!(&error, ProposeError::Stopped { reason } if reason.contains("cannot sync")), "{error}");
    assert!(!driver.handle().is_leader());
    // The next sync would succeed, but the node must not trust it.
    let error = create_topic(&mut driver, 2).unwrap_err();
    assert!(matches!(error, ProposeError::Stopped { .. }), "{error}");
    assert!(driver.poll(MonotonicMs(1)).is_err());
    assert!(has_topic(&driver, 0), "the image is still readable");
    drop(driver);
    disk.crash(Crash::PowerLoss { seed: 3 });
    let driver = open(&disk, config()).unwrap();
    assert!(has_topic(&driver, 0) && !has_topic(&driver, 1));
}

/// After a failed sync, the kernel marks the pages clean and still serves them to the next process.
#[test]
fn the_next_process_rewrites_a_frame_whose_sync_failed() {
    for seed in 0..10 {
        let disk = disk();
        let mut driver = open(&disk, config()).unwrap();
        create_topic(&mut driver, 0).unwrap();
        disk.inject(FaultRule::once(Operation::Sync, "wal-", Fault::Io));
        // Larger than the one sector that the next write would flush with it.
        let handle = driver.handle();
        let result = submit(&handle, CommandBatch::new((1..20).map(create).collect()));
        driver.poll(MonotonicMs(0)).unwrap_err();
        drop((driver, result));
        disk.crash(Crash::Process);
        let driver = open(&disk, config()).unwrap();
        assert!(has_topic(&driver, 1), "the entry may have been acknowledged");
        drop(driver);
        disk.crash(Crash::PowerLoss { seed });
        let driver = open(&disk, config()).unwrap();
        assert!((0..20).all(|number| has_topic(&driver, number)), "power loss {seed}");
    }
}

#[test]
fn a_full_disk_rejects_proposals_until_space_is_freed() {
    let disk = disk();
    let mut driver = open(&disk, config()).unwrap();
    create_topic(&mut driver, 0).unwrap();
    disk.disable_reservations();
    disk.set_capacity_bytes(Some(disk.used_bytes() + 40));
    let handle = driver.handle();
    let waiting = submit(&handle, CommandBatch::new(vec![create(1)]));
    driver.poll(MonotonicMs(0)).unwrap();
    assert!(waiting.lock().is_none(), "it is in flight");
    assert!(matches!(create_topic(&mut driver, 2), Err(ProposeError::DiskFull)));
    assert!(has_topic(&driver, 0));
    let wake_at = driver.poll(MonotonicMs(60)).unwrap();
    assert_eq!(wake_at, Some(MonotonicMs(100)), "it schedules a retry");
    disk.set_capacity_bytes(None);
    driver.poll(MonotonicMs(100)).unwrap();
    assert!(waiting.lock().take().unwrap().is_ok());
    create_topic(&mut driver, 2).unwrap();
    drop(driver);
    disk.crash(Crash::PowerLoss { seed: 0 });
    let driver = open(&disk, config()).unwrap();
    assert!((0..3).all(|number| has_topic(&driver, number)));
}

/// A process that cannot write its own term never learns what it may delete, and each restart fills the disk a little
/// more.
#[test]
fn a_node_that_starts_on_a_full_disk_leads_and_commits() {
    for seed in 0..20 {
        let disk = disk();
        drop(open(&disk, config()).unwrap());
        disk.set_capacity_bytes(Some(disk.used_bytes()));
        for number in 0..50 {
            disk.crash(if number % 2 == 0 { Crash::Process } else { Crash::PowerLoss { seed } });
            let mut driver = open(&disk, config()).unwrap();
            create_topic(&mut driver, number).unwrap();
        }
    }
}

#[test]
fn a_stalled_proposal_times_out() {
    let disk = disk();
    let mut driver = open(&disk, config()).unwrap();
    disk.disable_reservations();
    disk.set_capacity_bytes(Some(disk.used_bytes()));
    let waiting = submit(&driver.handle(), CommandBatch::new(vec![create(1)]));
    driver.poll(MonotonicMs(0)).unwrap();
    driver.poll(MonotonicMs(4_999)).unwrap();
    assert!(waiting.lock().is_none());
    driver.poll(MonotonicMs(5_000)).unwrap();
    let result = waiting.lock().take().unwrap();
    assert!(matches!(result, Err(ProposeError::TimedOut { timeout_ms: 5_000 })), "{result:?}");
}

#[test]
fn every_flipped_byte_is_reported_with_its_file() {
    let disk = disk();
    let mut driver = open(&disk, config()).unwrap();
    for number in 0..4 {
        create_topic(&mut driver, number).unwrap();
    }
    drop(driver);
    disk.crash(Crash::Process);
    let path = wal_path(&disk);
    let contents = disk.read_file(&path).unwrap();
    for position in 0..contents.len() {
        disk.corrupt(&path, position as u64, 0x40).unwrap();
        match open(&disk, config()).map_err(|error| chain(&*error)) {
            Ok(_) => panic!("byte {position} was not detected"),
            Err(text) => {
                let named = text.contains("wal-0000000001");
                assert!(named && (text.contains("corrupt at byte") || text.contains("version")), "{text}");
            }
        }
        disk.corrupt(&path, position as u64, 0x40).unwrap();
    }
    assert!(open(&disk, config()).is_ok());
}

#[test]
fn a_frame_torn_at_any_byte_is_dropped_and_earlier_ones_stay() {
    let disk = disk();
    let mut driver = open(&disk, config()).unwrap();
    create_topic(&mut driver, 0).unwrap();
    let path = wal_path(&disk);
    let whole_bytes = disk.read_file(&path).unwrap().len();
    create_topic(&mut driver, 1).unwrap();
    drop(driver);
    disk.crash(Crash::Process);
    let contents = disk.read_file(&path).unwrap();
    for len in whole_bytes..contents.len() {
        let file = disk.open(&path, OpenMode::ReadWrite).unwrap();
        file.truncate(0).unwrap();
        file.write_all_at(&contents[..len], 0).unwrap();
        let driver = open(&disk, config()).unwrap_or_else(|error| panic!("{len}: {}", chain(&*error)));
        assert!(has_topic(&driver, 0) && !has_topic(&driver, 1));
        drop(driver);
        // Zeroed sectors at the end are a torn write too.
        file.truncate(0).unwrap();
        file.write_all_at(&contents[..len], 0).unwrap();
        file.truncate((len + 4096) as u64).unwrap();
        let driver = open(&disk, config()).unwrap_or_else(|error| panic!("{len}: {}", chain(&*error)));
        assert!(has_topic(&driver, 0));
    }
}

#[test]
fn corrupt_and_missing_snapshots_are_reported_with_their_file() {
    let disk = disk();
    let mut driver = open(&disk, config_with_snapshots()).unwrap();
    for number in 0..8 {
        create_topic(&mut driver, number).unwrap();
    }
    drop(driver);
    let names: Vec<String> =
        disk.read_dir(Path::new(DIR)).unwrap().into_iter().map(|entry| entry.name).collect();
    assert_eq!(names.len(), 2, "one log and one snapshot: {names:?}");
    let snapshot = Path::new(DIR).join(&names[0]);
    for position in [0, 9, 15, 30, 40, 60, 100] {
        disk.corrupt(&snapshot, position, 1).unwrap();
        let text = open(&disk, config()).map_err(|error| chain(&*error)).err().expect("it is corrupt");
        assert!(text.contains(&names[0]), "{text}");
        disk.corrupt(&snapshot, position, 1).unwrap();
    }
    let contents = disk.read_file(&snapshot).unwrap();
    disk.remove_file(&snapshot).unwrap();
    let text = open(&disk, config()).map_err(|error| chain(&*error)).err().expect("it is gone");
    assert!(text.contains(&names[0]), "{text}");
    disk.replace_file(&snapshot, &contents).unwrap();
    disk.remove_file(&wal_path(&disk)).unwrap();
    let error = open(&disk, config()).err().expect("the log is gone");
    assert!(matches!(&*error, RaftError::Store(StoreError::LogMissing { .. })), "{error}");
}

#[test]
fn another_nodes_directory_is_refused() {
    let disk = disk();
    drop(open(&disk, config()).unwrap());
    let other = RaftConfig::new(NodeId(7), vec![NodeId(7)], 0);
    let text = open(&disk, other).map_err(|error| chain(&*error)).err().expect("it is node 0's");
    assert!(text.contains("belongs to node 0, but this is node 7"), "{text}");
}

#[test]
fn a_batch_beyond_the_limits_is_refused() {
    let disk = disk();
    let mut driver = open(&disk, config()).unwrap();
    let delete = Command::from(DeleteTopic::new(TopicId(1)));
    let result = submit(&driver.handle(), CommandBatch::new(vec![delete; 100_001]));
    driver.poll(MonotonicMs(0)).unwrap();
    let result = result.lock().take().unwrap();
    assert!(matches!(result, Err(ProposeError::TooLarge { command_count: 100_001, .. })));
    let result = submit(&driver.handle(), CommandBatch::new(vec![Command { kind: None }]));
    driver.poll(MonotonicMs(0)).unwrap();
    let result = result.lock().take().unwrap();
    assert!(
        matches!(result, Err(ProposeError::UnknownFormat { unknown_command: Some(0), .. })),
        "{result:?}"
    );
    create_topic(&mut driver, 1).expect("the node keeps running");
}

#[test]
fn queued_proposals_are_bounded_and_always_complete() {
    let disk = disk();
    let driver = open(&disk, config()).unwrap();
    let handle = driver.handle();
    let results: Vec<ResultSlot> =
        (0..=PROPOSALS_WAITING_MAX).map(|_| submit(&handle, CommandBatch::new(Vec::new()))).collect();
    assert!(matches!(results.last().unwrap().lock().take(), Some(Err(ProposeError::Busy))));
    drop(driver);
    for result in &results[..PROPOSALS_WAITING_MAX] {
        assert!(matches!(result.lock().take(), Some(Err(ProposeError::Stopped { .. }))));
    }
    let late = submit(&handle, CommandBatch::new(Vec::new()));
    assert!(matches!(late.lock().take(), Some(Err(ProposeError::Stopped { .. }))));
}

#[test]
fn a_wake_that_comes_before_the_wait_is_not_lost() {
    let disk = disk();
    let driver = open(&disk, config()).unwrap();
    let handle = driver.handle();
    handle.wake();
    // Without the wake, this would block forever.
    handle.wait(None);
    let waiting = handle.clone();
    let thread = std::thread::spawn(move || waiting.wait(None));
    handle.wake();
    thread.join().unwrap();
    drop(submit(&handle, CommandBatch::new(Vec::new())));
    handle.wait(None);
}

/// Every `done` callback must be called, including those queued behind a message that stops the node.
#[test]
fn requests_queued_behind_a_fatal_message_complete() {
    let disk = disk();
    let voters = vec![NODE, NodeId(1), NodeId(2)];
    let mut driver = open(&disk, RaftConfig::new(NODE, voters, 0)).unwrap();
    let handle = driver.handle();
    // On learning that the cluster already exists, a new node persists its rejoin state, and that write fails.
    let mut message = raft::eraftpb::Message { from: 2, to: 1, term: 2, commit: 5, ..Default::default() };
    message.set_msg_type(raft::eraftpb::MessageType::MsgAppend);
    handle.receive(NodeId(1), crate::wire::encode_message(&message));
    let result = submit(&handle, CommandBatch::new(vec![create(0)]));
    let is_completed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_completed);
    handle.barrier(Box::new(move |_| flag.store(true, Ordering::Relaxed)));
    disk.stop_after(0);
    driver.poll(MonotonicMs(0)).expect_err("its disk has failed");
    drop(driver);
    let is_proposal_completed = result.lock().is_some();
    assert_eq!((is_proposal_completed, is_completed.load(Ordering::Relaxed)), (true, true));
}
