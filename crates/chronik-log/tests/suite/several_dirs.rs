//! Several log directories: placement, and disks that fail, are replaced or return.

use std::path::Path;
use std::sync::Arc;

use chronik_disk::{Crash, Disk, Fault, FaultRule, Operation, SimDisk};
use chronik_log::{DirRules, Impairment, LogError, LogManager, MoveError, Scrubber};
use chronik_types::{ErrorCode, NodeId, TopicId, TopicPartition, checked_text};

use crate::common::dirs::*;
use crate::common::scrubbing::{pass, scrubbing};
use crate::common::*;

fn other() -> TopicPartition {
    TopicPartition::new("orders", 1)
}

/// A stopped machine with [`partition`] in `B` and [`other`] in `A`.
fn used_machine() -> Machine {
    let mut machine = Machine::new(small_segments());
    let manager = machine.start();
    machine.create(&manager, &partition(), B, 30);
    machine.create(&manager, &other(), A, 10);
    manager.shutdown(now_at(0)).unwrap();
    machine.crash(Crash::Process);
    machine
}

fn counts(manager: &LogManager) -> Vec<usize> {
    manager.describe_dirs().iter().map(|dir| dir.partitions.len()).collect()
}

fn assert_unavailable(machine: &Machine, manager: &LogManager, impairment: Impairment) {
    assert_eq!(manager.impaired(), [(partition(), TOPIC_ID, impairment)]);
    assert!(manager.is_failed(&partition()) && !manager.dirs().has_failed());
    let error = machine.open(manager, &partition()).and_then(|log| log.check_usable()).unwrap_err();
    assert_eq!(error.error_code(), ErrorCode::KafkaStorageError);
    assert_eq!(machine.names(A), ["orders-1"]);
    let healthy = machine.open(manager, &other()).unwrap();
    append_values(&healthy, 20);
    assert_values(&healthy, 20);
}

#[test]
fn one_directory_stores_nothing_new() {
    let mut machine = Machine::new(small_segments());
    machine.log_dirs = vec![A];
    let manager = machine.start();
    append_values(&machine.open(&manager, &partition()).unwrap(), 3);
    manager.shutdown(now_at(0)).unwrap();
    assert!(machine.disks[META].read_dir(Path::new(META)).unwrap().is_empty());
    assert!(!machine.disks[A].exists(Path::new("/a/chronik-log-dir")).unwrap());
}

/// KAFKA-8465.
#[test]
fn partitions_of_one_topic_spread_over_all_disks() {
    let machine = Machine::new(small_segments());
    let manager = machine.start();
    for index in 0..10 {
        machine.create(&manager, &TopicPartition::new("small", index), A, 0);
    }
    for index in 0..5 {
        machine.open(&manager, &TopicPartition::new("large", index)).unwrap();
    }
    assert_eq!(counts(&manager), [12, 3]);
}

#[test]
fn new_logs_avoid_cordoned_full_and_nearly_full_directories() {
    let machine = Machine::new(small_segments());
    let (manager, mut next) = (machine.start(), 0..);
    let mut place_four = || {
        let mut place = || machine.open(&manager, &TopicPartition::new("t", next.next().unwrap())).unwrap();
        std::collections::BTreeSet::from([(); 4].map(|()| place().log_dir().to_str().unwrap().to_owned()))
    };
    manager.dirs().set_rules(DirRules { is_first_only: true, cordoned: Vec::new() });
    assert_eq!(place_four(), [A.to_owned()].into());
    assert_eq!(
        manager.request_move(&TopicPartition::new("t", 0), Path::new(B)),
        Err(MoveError::NotFinalized)
    );
    manager.dirs().set_rules(DirRules { is_first_only: false, cordoned: vec!["/b/".to_owned()] });
    assert_eq!(place_four(), [A.to_owned()].into());
    assert_eq!(manager.request_move(&TopicPartition::new("t", 0), Path::new(B)), Err(MoveError::Cordoned));
    assert!(!manager.dirs().is_cordoned());
    manager.dirs().set_rules(DirRules::default());
    manager.dirs().set_full(Path::new(B), true);
    assert_eq!((place_four(), manager.dirs().is_full()), ([A.to_owned()].into(), false));
    manager.dirs().set_full(Path::new(B), false);
    machine.disks[B].set_capacity_bytes(Some(machine.disks[B].used_bytes() * 21 / 20));
    assert_eq!(place_four(), [A.to_owned()].into());
    machine.disks[B].set_capacity_bytes(None);
    assert_eq!(place_four(), [B.to_owned()].into());
}

/// KAFKA-16234.
#[test]
fn partitions_of_a_failed_disk_are_not_recreated_empty() {
    let machine = used_machine();
    let manager = machine.start();
    let version = manager.impaired_version();
    machine.fail(B);
    manager.dirs().check(Path::new(B), None);
    assert_ne!(manager.impaired_version(), version);
    assert_unavailable(&machine, &manager, Impairment::Offline);
    manager.shutdown(now_at(0)).unwrap();
}

/// KAFKA-6697 and KAFKA-17310.
#[test]
fn unreadable_or_locked_directory_does_not_prevent_the_start() {
    for is_locked in [false, true] {
        let mut machine = used_machine();
        let _lock = is_locked.then(|| machine.disks[B].lock(Path::new("/b/.lock")).unwrap());
        if !is_locked {
            machine.fail(B);
        }
        let manager = machine.start();
        assert_eq!(manager.dirs().offline().len(), 1);
        assert_unavailable(&machine, &manager, Impairment::Offline);
        machine.crash(Crash::Process);
        assert_values(&machine.start().get(&partition()).unwrap(), 30);
    }
}

#[test]
fn first_record_survives_as_a_placement_even_after_a_power_loss() {
    for seed in 0..10 {
        let mut machine = Machine::new(small_segments());
        machine.create(&machine.start(), &partition(), B, 1);
        machine.crash(Crash::PowerLoss { seed });
        machine.disks.insert(B, SimDisk::new());
        assert_eq!(machine.start().impaired(), [(partition(), TOPIC_ID, Impairment::Lost)]);
    }
}

#[test]
fn replicas_of_an_emptied_or_removed_directory_are_lost_until_released() {
    for is_removed in [false, true] {
        let mut machine = used_machine();
        let old = machine.disks.insert(B, SimDisk::new()).unwrap();
        machine.log_dirs.truncate(if is_removed { 1 } else { 2 });
        let manager = machine.start();
        assert_unavailable(&machine, &manager, Impairment::Lost);
        assert_eq!(manager.dirs().removed(), is_removed.then(|| B.into()).into_iter().collect());
        manager.release(now_at(0), &partition(), TOPIC_ID);
        assert!(manager.dirs().removed().is_empty());
        append_values(&machine.create(&manager, &partition(), A, 0), 3);

        machine.crash(Crash::Process);
        machine.disks.insert(B, old);
        machine.log_dirs = vec![B, A];
        assert_values(&machine.start().get(&partition()).unwrap(), 3);
        assert!(matches!(machine.names(B).as_slice(), [name] if name.ends_with("-stray")));
    }
}

/// KAFKA-16157.
#[test]
fn topic_that_is_recreated_while_its_disk_is_offline_gets_no_old_records() {
    let mut machine = used_machine();
    machine.fail(B);
    let manager = machine.start();
    let create = || manager.get_or_create(&partition(), TopicId(7), Arc::clone(&machine.config));
    assert!(matches!(create(), Err(LogError::InconsistentTopicId { found: TOPIC_ID, .. })));
    assert!(manager.delete(now_at(0), &partition()).unwrap());
    append_values(&create().unwrap(), 2);
    machine.crash(Crash::Process);
    let log = machine.start().get(&partition()).unwrap();
    assert_eq!(log.topic_id(), TopicId(7));
    assert_values(&log, 2);
}

#[test]
fn unmounted_disk_is_offline_until_its_replacement_is_confirmed() {
    let mut machine = used_machine();
    machine.options.mount_points.insert(B.into(), B.into());
    drop(machine.start());
    machine.crash(Crash::Process);
    machine.disks.insert(B, SimDisk::new());
    machine.options.mount_points.insert(B.into(), "/".into());
    let manager = machine.start();
    assert!(manager.dirs().offline()[0].1.contains("no disk is mounted at /b"));
    assert_unavailable(&machine, &manager, Impairment::Offline);
    assert!(!machine.disks[B].exists(Path::new(B)).unwrap());

    machine.crash(Crash::Process);
    machine.disks[B].create_dir_all(Path::new(B)).unwrap();
    machine.disks[B].replace_file(Path::new("/b/new-disk"), b"").unwrap();
    assert_unavailable(&machine, &machine.start(), Impairment::Lost);
}

#[test]
fn bind_mount_of_another_directory_counts_as_an_unmounted_disk() {
    for (last, current, is_unmounted) in [
        ("/b", "/b//mnt/disk", true),
        ("/b//kafka", "/b//mnt/disk/kafka", true),
        ("/b//kafka", "/b//kafka", false),
        ("/b//mnt/disk", "/b", false),
        ("/b", "", false),
    ] {
        let mut machine = used_machine();
        machine.options.mount_points.insert(B.into(), last.into());
        drop(machine.start());
        machine.crash(Crash::Process);
        machine.disks.insert(B, SimDisk::new());
        machine.options.mount_points.insert(B.into(), current.into());
        let impairment = if is_unmounted { Impairment::Offline } else { Impairment::Lost };
        assert_eq!(machine.start().impaired(), [(partition(), TOPIC_ID, impairment)], "{last} {current}");
    }
}

#[test]
fn foreign_and_copied_directories_prevent_the_start() {
    let refusal = |machine: &Machine| machine.try_start().err().unwrap().to_string();
    let mut machine = used_machine();
    machine.options.node_id = NodeId(9);
    assert!(refusal(&machine).contains("belongs to node 0, but this is node 9"));

    let mut machine = used_machine();
    let manager = machine.start();
    manager.dirs().set_cluster_id("first");
    manager.maintain(now_at(0));
    machine.crash(Crash::Process);
    machine.options.cluster_id = Some("second".to_owned());
    assert!(refusal(&machine).contains("belongs to another cluster, first"));

    let machine = used_machine();
    let identity = machine.disks[A].read_file(Path::new("/a/chronik-log-dir")).unwrap();
    machine.disks[B].replace_file(Path::new("/b/chronik-log-dir"), &identity).unwrap();
    assert!(refusal(&machine).contains("/a and /b have the same id"));
}

#[test]
fn no_flipped_bit_gives_a_directory_the_id_of_another() {
    let machine = used_machine();
    let [a, b] = [(A, "/a"), (B, "/b")]
        .map(|(disk, dir)| machine.disks[disk].read_file(&Path::new(dir).join("chronik-log-dir")).unwrap());
    // The files of earlier formats have no checksum, so the ids themselves must differ.
    let [a, b] = [&a, &b].map(|contents| checked_text(contents).unwrap().bytes());
    assert!(1 < a.zip(b).filter(|(a, b)| a != b).count());
}

#[test]
fn no_flipped_bit_in_an_identity_takes_its_directory_offline() {
    let path = Path::new("/b/chronik-log-dir");
    let len_bytes = used_machine().disks[B].read_file(path).unwrap().len() as u64;
    for (position, mask) in (0..len_bytes).flat_map(|position| [(position, 1), (position, 2)]) {
        let machine = used_machine();
        machine.disks[B].corrupt(path, position, mask).unwrap();
        let manager = machine.start();
        assert!(manager.dirs().offline().is_empty(), "{mask} in byte {position}");
        assert_values(&manager.get(&partition()).unwrap(), 30);
    }
}

/// A machine that has lost its placement, and has `orders-1` on both disks.
fn machine_with_a_duplicate() -> Machine {
    let machine = used_machine();
    machine.disks[META].remove_file(Path::new("/meta/placement")).unwrap();
    machine.disks[B].create_dir_all(Path::new("/b/orders-1")).unwrap();
    machine.disks[B].replace_file(Path::new("/b/orders-1/00000000000000000000.log"), b"").unwrap();
    machine
}

#[test]
fn released_duplicates_become_strays_and_make_room_for_an_empty_log() {
    let mut machine = machine_with_a_duplicate();
    let manager = machine.start();
    manager.release(now_at(0), &other(), TopicId::ZERO);
    assert_eq!(manager.impaired(), []);
    assert_values(&machine.open(&manager, &other()).unwrap(), 0);
    drop(manager);

    machine.crash(Crash::Process);
    let manager = machine.start();
    assert_values(&manager.get(&other()).unwrap(), 0);
    let strays: Vec<_> = manager.stray_dirs().into_iter().map(|stray| stray.partition).collect();
    assert_eq!(strays, [other()], "only the copy with records is listed");
}

#[test]
fn lost_placement_is_rebuilt_and_duplicates_stay_offline() {
    let mut machine = machine_with_a_duplicate();
    let manager = machine.start();
    assert_values(&manager.get(&partition()).unwrap(), 30);
    assert!(
        machine
            .open(&manager, &other())
            .err()
            .unwrap()
            .to_string()
            .contains("both /a and /b contain orders-1")
    );
    assert_eq!(manager.impaired(), [(other(), TopicId::ZERO, Impairment::Lost)]);

    machine.crash(Crash::Process);
    machine.disks[B].remove_dir_all(Path::new("/b/orders-1")).unwrap();
    assert_values(&machine.start().get(&other()).unwrap(), 10);
}

#[test]
fn batch_that_was_found_corrupt_before_a_move_is_served_after_its_repair() {
    let machine = Machine::new(small_segments());
    let manager = machine.start();
    let log = machine.create(&manager, &partition(), A, 40);
    let path = Path::new("/a/orders-0/00000000000000000000.log");
    let intact = machine.disks[A].read_file(path).unwrap();
    machine.disks[A].corrupt(path, 70, 1).unwrap();
    let mut scrubbers = [(); 2].map(|()| Scrubber::new(Arc::clone(&manager), scrubbing()));
    let mut find = |at: usize| pass(&mut scrubbers[at], &mut 0).pop().unwrap();
    find(0);
    move_to(&manager, B);
    log.repair(&find(1), &intact).unwrap();
    assert_eq!(log.missing_offset_count(), 0);
}

#[test]
fn first_segment_of_a_moved_log_is_missed_after_a_kill() {
    let mut machine = Machine::new(small_segments());
    let manager = machine.start();
    drop(machine.create(&manager, &partition(), A, 40));
    move_to(&manager, B);
    drop(manager);
    machine.crash(Crash::Process);
    machine.disks[B].remove_file(Path::new("/b/orders-0/00000000000000000000.log")).unwrap();
    assert_eq!(machine.start().get(&partition()).unwrap().hole(), Some(chronik_types::Offset::ZERO));
}

#[test]
fn copy_that_was_never_written_is_no_duplicate() {
    for files in [&[][..], &["partition.metadata"], &["partition.metadata", "leader-epoch-checkpoint"]] {
        let machine = used_machine();
        machine.disks[META].remove_file(Path::new("/meta/placement")).unwrap();
        machine.disks[B].create_dir_all(Path::new("/b/orders-1")).unwrap();
        for name in files {
            let contents = machine.disks[A].read_file(&Path::new("/a/orders-1").join(name)).unwrap();
            machine.disks[B].replace_file(&Path::new("/b/orders-1").join(name), &contents).unwrap();
        }
        let manager = machine.start();
        assert_values(&manager.get(&other()).unwrap(), 10);
        assert!(manager.has_lost_records(), "the remaining copy may be outdated");
    }
}

/// KAFKA-13773.
#[test]
fn disk_that_fills_during_recovery_is_not_marked_clean() {
    let mut machine = used_machine();
    append_values(&machine.start().get(&partition()).unwrap(), 60);
    machine.crash(Crash::Process);
    for entry in machine.disks[B]
        .read_dir(Path::new("/b/orders-0"))
        .unwrap()
        .iter()
        .filter(|it| it.name.contains("index"))
    {
        machine.disks[B].remove_file(&Path::new("/b/orders-0").join(&entry.name)).unwrap();
    }
    machine.disks[B].set_capacity_bytes(Some(0));
    let manager = machine.start();
    assert!(manager.is_waiting_for_space());
    assert_eq!(manager.impaired(), [(partition(), TOPIC_ID, Impairment::Offline)]);
    assert!(manager.shutdown(now_at(0)).is_err());
    let is_clean =
        |dir: &str| machine.disks[dir].exists(&Path::new(dir).join(".kafka_cleanshutdown")).unwrap();
    assert_eq!((is_clean(A), is_clean(B)), (true, false));
    machine.disks[B].set_capacity_bytes(None);
    machine.crash(Crash::Process);
    assert_values(&machine.start().get(&partition()).unwrap(), 60);
}

#[test]
fn failed_sync_of_the_placement_rejects_the_first_record_and_fails_the_broker() {
    let machine = Machine::new(small_segments());
    let manager = machine.start();
    machine.disks[META].inject(FaultRule::once(Operation::Sync, "placement", Fault::Io));
    let log = machine.open(&manager, &partition()).unwrap();
    assert!(
        append(&log, batch(BASE_MS, &[b"first"])).is_err()
            && append(&log, batch(BASE_MS, &[b"again"])).is_err()
    );
    assert!(manager.dirs().has_failed());
}

#[test]
fn placement_file_stays_bounded_and_survives_a_torn_end() {
    let (mut machine, path) = (used_machine(), Path::new("/meta/placement"));
    let manager = machine.start();
    for _ in 0..30 {
        for name in (0..20).map(|index| TopicPartition::new("long".repeat(60), index)) {
            machine.open(&manager, &name).unwrap();
            manager.delete(now_at(0), &name).unwrap();
        }
        manager.maintain(now_at(100_000));
    }
    let mut contents = machine.disks[META].read_file(path).unwrap();
    assert!(contents.len() < 300_000, "{}", contents.len());
    contents.extend(b"0badc0de\tlog\torde");
    machine.crash(Crash::Process);
    machine.disks[META].replace_file(path, &contents).unwrap();
    machine.create(&machine.start(), &TopicPartition::new("later", 0), B, 1);
    machine.crash(Crash::Process);
    machine.log_dirs = vec![A];
    assert_eq!(machine.start().impaired().len(), 2);
}

#[test]
fn removals_on_a_failed_disk_do_not_keep_maintenance_busy() {
    let machine = used_machine();
    let manager = machine.start();
    manager.delete(now_at(0), &partition()).unwrap();
    machine.fail(B);
    manager.dirs().check(Path::new(B), None);
    assert_eq!(manager.maintain(now_at(100_000)), now_at(101_000).monotonic);
}

#[test]
fn older_copy_of_a_disk_is_offline_until_it_is_confirmed() {
    let mut machine = used_machine();
    let copy = machine.disks[B].durable_copy();
    append_values(&machine.start().get(&partition()).unwrap(), 40);
    machine.crash(Crash::Process);
    machine.disks.insert(B, copy);
    let manager = machine.start();
    assert!(manager.dirs().offline()[0].1.contains("an older copy"));
    assert_unavailable(&machine, &manager, Impairment::Offline);

    machine.crash(Crash::Process);
    machine.disks[B].replace_file(Path::new("/b/new-disk"), b"").unwrap();
    assert!(machine.start().has_lost_records());
    machine.crash(Crash::Process);
    assert_values(&machine.start().get(&partition()).unwrap(), 30);
}
