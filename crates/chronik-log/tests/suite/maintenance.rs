//! Maintenance keeps up: a slow disk delays no other, and the removal of files delays no checkpoint.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use chronik_disk::{Disk, DiskLayer, SimDisk};
use chronik_log::{Log, LogConfig, LogManager, ManagerOptions, SyncClass, SyncExecutor};
use chronik_types::TopicPartition;

use crate::common::dirs::{A, B, Machine};
use crate::common::jobs::Manual;
use crate::common::observed::{ObservedDisk, Observer};
use crate::common::*;

fn with_jobs(manager: &LogManager) -> Arc<Manual> {
    let jobs = Arc::<Manual>::default();
    manager.set_sync_executor(Arc::clone(&jobs) as Arc<dyn SyncExecutor>);
    jobs.run(SyncClass::Background);
    jobs
}

#[test]
fn a_disk_that_hangs_in_a_checkpoint_does_not_delay_those_of_another() {
    let observer = Arc::<Observer>::default();
    let disk = Arc::new(ObservedDisk(SimDisk::new(), Arc::clone(&observer)));
    let config = Arc::new(|_: &str| Arc::default());
    let starting = LogManager::open(disk, vec![A.into(), B.into()], options("boot-1"), config, now_at(0));
    let manager = starting.unwrap().finish(now_at(0));
    let [_, fast] = [0, 1].map(|at| {
        manager.get_or_create(&TopicPartition::new("orders", at), TOPIC_ID, Arc::default()).unwrap()
    });
    assert_eq!(fast.log_dir(), Path::new(B));
    let jobs = with_jobs(&manager);
    observer.hold("/a/chronik-checkpoint");
    let (own_manager, own_jobs) = (Arc::clone(&manager), Arc::clone(&jobs));
    let slow = std::thread::spawn(move || {
        own_manager.maintain(now_at(5_000));
        for job in own_jobs.take(SyncClass::Maintenance).into_iter().rev() {
            job();
        }
    });
    observer.await_held(1);
    for count in 1..5 {
        assert_eq!(manager.stats().checkpoint_count, count);
        append(&fast, batch(BASE_MS, &[b"value"])).unwrap();
        manager.maintain(now_at((count + 1) * 5_000));
        assert_eq!(jobs.run(SyncClass::Maintenance), 1, "the slow disk gets no second job");
    }
    observer.release();
    slow.join().unwrap();
    manager.maintain(now_at(26_000));
    assert_eq!(jobs.run(SyncClass::Maintenance), 2);
}

#[test]
fn a_job_wakes_maintenance_only_for_a_new_deadline() {
    let machine = Machine::new(LogConfig { flush_ms: Some(100), ..LogConfig::default() });
    let manager = machine.start();
    let log = machine.create(&manager, &partition(), B, 1);
    let (jobs, wake_count) = (with_jobs(&manager), Arc::new(AtomicU64::new(0)));
    let own = Arc::clone(&wake_count);
    manager.set_maintenance_waker(Box::new(move || _ = own.fetch_add(1, Ordering::Relaxed)));
    // Returns the time of the next run, and whether a job has asked for one at once.
    let run = |times_ms: &[u64]| {
        let next = times_ms.iter().map(|&now_ms| manager.maintain(now_at(now_ms)).0).min().unwrap();
        assert_eq!(jobs.run(SyncClass::Maintenance), 2);
        jobs.run(SyncClass::NewLog);
        jobs.run(SyncClass::Flush);
        (next, 0 < wake_count.swap(0, Ordering::Relaxed))
    };
    assert_eq!([run(&[10]), run(&[11]), run(&[100])], [(1_010, true), (100, false), (1_011, false)]);
    assert_eq!(log.recovery_point(), log.log_end_offset());
    assert_eq!([run(&[1_100, 1_101]), run(&[1_102])], [(2_100, false), (2_101, false)]);
}

/// Producers append 10 kB during each removal of a file.
struct SlowRemovals(SimDisk, Arc<OnceLock<Arc<Log>>>);

impl DiskLayer for SlowRemovals {
    fn inner(&self) -> &dyn Disk {
        &self.0
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        if let Some(log) = self.1.get().filter(|_| path.extension().is_some_and(|it| it == "deleted")) {
            append(log, batch(BASE_MS, &[&[7; 10_000]])).unwrap();
        }
        Disk::remove_file(&self.0, path)
    }
}

#[test]
fn checkpoints_continue_while_many_files_are_removed() {
    let (disk, busy) = (SimDisk::new(), Arc::new(OnceLock::new()));
    let layer: Arc<dyn Disk> = Arc::new(SlowRemovals(disk.clone(), Arc::clone(&busy)));
    let config = Arc::new(LogConfig { file_delete_delay_ms: 0, ..small_segments() });
    let options = ManagerOptions { checkpoint_bytes_max: 100_000, ..options("boot-1") };
    let manager = open_manager(&layer, &dir(), options, &config, now_at(0)).unwrap();
    let open = |partition, config| manager.get_or_create(&partition, TOPIC_ID, config).unwrap();
    let old = open(partition(), config);
    let busy = busy.get_or_init(|| open(TopicPartition::new("busy", 0), Arc::default()));
    append_values(&old, 600);
    old.set_high_watermark(old.log_end_offset());
    old.delete_records(old.log_end_offset()).unwrap();
    for now_ms in 0..10 {
        assert_eq!(manager.maintain(now_at(now_ms)).0, now_ms + 1, "{} removals", busy.log_end_offset());
        let counts = (busy.log_end_offset().get().unsigned_abs(), manager.stats().checkpoint_count);
        assert_eq!(counts, (10 * (now_ms + 1), now_ms + 1));
    }
    (10..40).for_each(|now_ms| _ = manager.maintain(now_at(now_ms)));
    assert!(disk.read_dir(&partition_dir()).unwrap().iter().all(|it| !it.name.ends_with(".deleted")));
}
