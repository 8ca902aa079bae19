//! Logs that are missing at startup, on a broker with one directory or several (LOG-4).

use std::path::Path;

use chronik_disk::{Crash, Disk};
use chronik_log::{Impairment, LogManager};
use chronik_types::{ErrorCode, Offset};

use crate::common::dirs::*;
use crate::common::*;

const LOG: &str = "/a/orders-0";
const PLACEMENT: &str = "/meta/placement";

/// A machine with one directory, and one with two.
fn machines() -> [Machine; 2] {
    [vec![A], vec![A, B]].map(|log_dirs| {
        let mut machine = Machine::new(small_segments());
        machine.log_dirs = log_dirs;
        machine
    })
}

fn stop(machine: &mut Machine, manager: &LogManager) {
    manager.shutdown(now_at(0)).unwrap();
    machine.crash(Crash::Process);
}

fn write_and_stop(machine: &mut Machine) {
    let manager = machine.start();
    machine.create(&manager, &partition(), A, 30);
    stop(machine, &manager);
}

/// Asserts that no empty log replaces the partition's, also after restarts of each kind.
fn assert_stays_lost(machine: &mut Machine) {
    for crash in [Some(Crash::PowerLoss { seed: 1 }), None, Some(Crash::Process), None] {
        let manager = machine.start();
        assert_eq!(manager.impaired(), [(partition(), TOPIC_ID, Impairment::Lost)], "{:?}", machine.log_dirs);
        let error = machine.open(&manager, &partition()).err().unwrap();
        assert_eq!((error.error_code(), manager.offline_count()), (ErrorCode::KafkaStorageError, 1));
        manager.maintain(now_at(100_000));
        match crash {
            Some(crash) => machine.crash(crash),
            None => stop(machine, &manager),
        }
    }
}

#[test]
fn removed_log_is_lost_until_it_is_put_back() {
    for mut machine in machines() {
        write_and_stop(&mut machine);
        machine.disks[A].rename(Path::new(LOG), Path::new("/a/away")).unwrap();
        machine.disks[A].sync_dir(Path::new(A)).unwrap();
        assert_stays_lost(&mut machine);
        machine.disks[A].rename(Path::new("/a/away"), Path::new(LOG)).unwrap();
        let manager = machine.start();
        assert_values(&manager.get(&partition()).unwrap(), 30);
        assert_eq!(manager.impaired(), []);
    }
}

/// As the leader, it would otherwise make the other replicas truncate their logs.
#[test]
fn older_copy_that_is_put_back_has_a_hole() {
    for mut machine in machines() {
        let (disk, log, away) = (machine.disks[A].clone(), Path::new(LOG), Path::new("/a/away"));
        write_and_stop(&mut machine);
        disk.create_dir_all(away).unwrap();
        for entry in disk.read_dir(log).unwrap() {
            disk.replace_file(&away.join(&entry.name), &disk.read_file(&log.join(&entry.name)).unwrap())
                .unwrap();
        }
        let manager = machine.start();
        append_values(&manager.get(&partition()).unwrap(), 60);
        stop(&mut machine, &manager);
        disk.remove_dir_all(log).unwrap();
        disk.sync_dir(Path::new(A)).unwrap();
        assert_stays_lost(&mut machine);
        disk.rename(away, log).unwrap();
        let log = machine.start().get(&partition()).unwrap();
        assert_eq!((log.hole(), log.log_end_offset()), (Some(Offset(30)), Offset(60)));
    }
}

#[test]
fn log_whose_files_were_all_deleted_is_lost() {
    for mut machine in machines() {
        write_and_stop(&mut machine);
        let disk = &machine.disks[A];
        for entry in disk.read_dir(Path::new(LOG)).unwrap() {
            disk.remove_file(&Path::new(LOG).join(entry.name)).unwrap();
        }
        disk.sync_dir(Path::new(LOG)).unwrap();
        assert_stays_lost(&mut machine);
    }
}

#[test]
fn log_that_is_newer_than_the_checkpoint_is_lost_after_a_kill() {
    for mut machine in machines() {
        let manager = machine.start();
        stop(&mut machine, &manager);
        machine.create(&machine.start(), &partition(), A, 30);
        machine.crash(Crash::Process);
        machine.disks[A].remove_dir_all(Path::new(LOG)).unwrap();
        machine.disks[A].sync_dir(Path::new(A)).unwrap();
        assert_stays_lost(&mut machine);
    }
}

#[test]
fn removed_log_is_lost_after_kills_before_the_first_checkpoint() {
    for (mut machine, restart_count) in (0..3).flat_map(|count| machines().map(|it| (it, count))) {
        machine.create(&machine.start(), &partition(), A, 30);
        machine.crash(Crash::Process);
        machine.options.is_same_boot = true;
        for _ in 0..restart_count {
            let _manager = machine.start();
            machine.crash(Crash::Process);
        }
        machine.disks[A].remove_dir_all(Path::new(LOG)).unwrap();
        assert_eq!(machine.start().impaired(), [(partition(), TOPIC_ID, Impairment::Lost)]);
    }
}

/// An empty log would assign its offsets again.
#[test]
fn removed_log_whose_records_have_all_expired_is_lost() {
    for mut machine in machines() {
        let manager = machine.start();
        let log = machine.create(&manager, &partition(), A, 30);
        log.truncate_fully_and_start_at(now_at(0), Offset(30)).unwrap();
        stop(&mut machine, &manager);
        machine.disks[A].remove_dir_all(Path::new(LOG)).unwrap();
        machine.disks[A].sync_dir(Path::new(A)).unwrap();
        assert_stays_lost(&mut machine);
    }
}

#[test]
fn deleted_or_unused_log_is_not_lost() {
    for (mut machine, end) in [0, 30].into_iter().flat_map(|end| machines().map(|machine| (machine, end))) {
        let manager = machine.start();
        machine.create(&manager, &partition(), A, end);
        manager.maintain(now_at(100_000));
        if end == 0 {
            machine.disks[A].remove_dir_all(Path::new(LOG)).unwrap();
        } else {
            manager.delete(now_at(0), &partition()).unwrap();
        }
        machine.crash(Crash::Process);
        let manager = machine.start();
        assert_eq!((manager.impaired(), manager.has_lost_records()), (vec![], false));
    }
}

#[test]
fn deletion_that_a_checkpoint_delta_covers_is_no_loss() {
    for mut machine in machines() {
        let manager = machine.start();
        machine.create(&manager, &partition(), A, 30);
        manager.maintain(now_at(100_000));
        manager.delete(now_at(100_000), &partition()).unwrap();
        manager.maintain(now_at(110_000));
        machine.crash(Crash::Process);
        let manager = machine.start();
        assert_eq!((manager.impaired(), manager.has_lost_records()), (vec![], false));
    }
}

#[test]
fn one_directory_stores_a_placement_only_while_a_log_is_lost() {
    let [mut machine, _] = machines();
    write_and_stop(&mut machine);
    machine.disks[A].remove_dir_all(Path::new(LOG)).unwrap();
    drop(machine.start());
    machine.crash(Crash::Process);
    let manager = machine.start();
    assert!(machine.disks[META].exists(Path::new(PLACEMENT)).unwrap() && !manager.dirs().are_several());
    manager.release(now_at(0), &partition(), TOPIC_ID);
    machine.create(&manager, &partition(), A, 3);
    machine.crash(Crash::Process);
    assert!(!machine.disks[META].exists(Path::new(PLACEMENT)).unwrap());
    assert_values(&machine.start().get(&partition()).unwrap(), 3);
}
