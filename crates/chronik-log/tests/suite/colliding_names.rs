//! A log never touches a directory that belongs to another topic, as on a disk that ignores case (LOG-4).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Barrier};

use chronik_disk::{Crash, DirEntry, Disk, DiskFile, DiskLock, DiskSpace, FileSystem, OpenMode, SimDisk};
use chronik_log::{
    DirOptions, Log, LogError, LogManager, ManagerOptions, Mover, SyncClass, SyncExecutor, SyncJob,
};
use chronik_types::{ErrorCode, Offset, TopicId, TopicPartition};
use parking_lot::Mutex;

use crate::common::dirs::{A, B, META, assert_values, finish_moves};
use crate::common::*;

const TWIN_ID: TopicId = TopicId(0x9999);

fn twin() -> TopicPartition {
    TopicPartition::new("Orders", 0)
}

/// Keeps the case of a name, and ignores it in lookups, like macOS.
#[derive(Clone)]
struct CaseInsensitiveDisk(SimDisk);

impl CaseInsensitiveDisk {
    fn resolve(&self, path: &Path) -> PathBuf {
        path.iter().fold(PathBuf::new(), |parent, name| {
            let entries = self.0.read_dir(&parent).unwrap_or_default();
            let found = entries.iter().find(|entry| name.eq_ignore_ascii_case(&entry.name));
            parent.join(found.map_or(name, |entry| entry.name.as_ref()))
        })
    }

    fn start(&self, dirs: &[&str]) -> Arc<LogManager> {
        let placement = DirOptions { placement_dir: Some(META.into()), ..DirOptions::default() };
        let options = ManagerOptions { dirs: placement, ..options("boot") };
        let (dirs, config) = (dirs.iter().map(PathBuf::from).collect(), |_: &str| Arc::new(small_segments()));
        self.0.create_dir_all(Path::new(META)).unwrap();
        let starting = LogManager::open(Arc::new(self.clone()), dirs, options, Arc::new(config), now_at(0));
        starting.unwrap().finish(now_at(0))
    }

    fn files(&self, dir: &Path) -> BTreeMap<String, Vec<u8>> {
        let read = |entry: DirEntry| (entry.name.clone(), self.0.read_file(&dir.join(entry.name)).unwrap());
        self.0.read_dir(dir).unwrap().into_iter().map(read).collect()
    }
}

impl Disk for CaseInsensitiveDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(&self.resolve(path), mode)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(&self.resolve(path))
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.read_dir(&self.resolve(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(&self.resolve(from), &self.resolve(to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(&self.resolve(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir_all(&self.resolve(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(&self.resolve(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.sync_dir(&self.resolve(path))
    }

    fn file_system(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        self.0.file_system(&self.resolve(path))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.0.space(&self.resolve(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.0.lock(&self.resolve(path))
    }
}

/// Keeps the jobs of new logs, so that a log gets its directory with its first change.
#[derive(Default)]
struct LateCreation(Mutex<Vec<SyncJob>>);

impl SyncExecutor for LateCreation {
    fn execute(&self, class: SyncClass, _topic: &Arc<str>, job: SyncJob) -> bool {
        self.0.lock().extend((class == SyncClass::NewLog).then_some(job));
        class == SyncClass::NewLog
    }
}

fn open(manager: &LogManager, name: &TopicPartition) -> Result<Arc<Log>, LogError> {
    let topic_id = if *name == twin() { TWIN_ID } else { TOPIC_ID };
    manager.get_or_create(name, topic_id, Arc::new(small_segments()))
}

/// A disk on which `orders` has 100 records, and a manager that creates directories late.
fn with_orders() -> (CaseInsensitiveDisk, Arc<LogManager>) {
    let disk = CaseInsensitiveDisk(SimDisk::new());
    let manager = disk.start(&[A]);
    append_values(&open(&manager, &partition()).unwrap(), 100);
    manager.set_sync_executor(Arc::<LateCreation>::default());
    (disk, manager)
}

#[test]
fn topic_whose_name_differs_only_in_case_changes_no_file_of_the_other() {
    let (disk, manager) = with_orders();
    let path = Path::new(A).join("orders-0");
    let (before, log) = (disk.files(&path), open(&manager, &twin()).unwrap());
    for _ in 0..2 {
        let error = append_in(&log, 3, batch(BASE_MS, &[b"twin"])).unwrap_err();
        assert_eq!(error.error_code(), ErrorCode::KafkaStorageError);
        assert!(error.to_string().contains("belongs to another topic"), "{error}");
        log.truncate_fully_and_start_at(now_at(0), Offset(7)).unwrap_err();
        assert!(!log.truncate_to(now_at(0), Offset(0)).unwrap());
        log.sync().unwrap();
    }
    assert!(manager.delete(now_at(0), &twin()).unwrap());
    open(&manager, &twin()).unwrap();
    assert!(manager.retire_stray(now_at(0), &twin()).unwrap());
    assert_eq!(disk.files(&path), before);
    manager.maintain(now_at(600_000));
    append_values(&manager.get(&partition()).unwrap(), 101);
    assert_values(&manager.get(&partition()).unwrap(), 101);
}

#[test]
fn refused_topic_stays_refused_after_a_restart_until_the_other_is_deleted() {
    for is_graceful in [true, false] {
        let (disk, manager) = with_orders();
        drop(append(&open(&manager, &twin()).unwrap(), batch(BASE_MS, &[b"twin"])));
        if is_graceful {
            manager.shutdown(now_at(0)).unwrap();
        }
        disk.0.crash(Crash::Process);
        let manager = disk.start(&[A]);
        assert!(open(&manager, &twin()).is_err());
        assert_values(&open(&manager, &partition()).unwrap(), 100);
        assert!(!manager.has_lost_records());
        manager.delete(now_at(0), &partition()).unwrap();
        append_values(&open(&manager, &twin()).unwrap(), 10);
    }
}

/// A broker repeats the sync until the topic id is durable or has failed.
#[test]
fn refused_topic_reports_the_failed_sync_of_its_topic_id() {
    let disk = CaseInsensitiveDisk(SimDisk::new());
    let (manager, jobs) = (disk.start(&[A]), Arc::<LateCreation>::default());
    manager.set_sync_executor(Arc::clone(&jobs) as Arc<dyn SyncExecutor>);
    let (log, refused) = (open(&manager, &partition()).unwrap(), open(&manager, &twin()).unwrap());
    append_values(&log, 1);
    manager.flush_queue().sync_topic_id(&refused, Box::new(|outcome| assert!(outcome.is_err())));
    let sync = jobs.0.lock().pop().unwrap();
    sync();
    assert!(refused.is_topic_id_durable());
    append(&refused, batch(BASE_MS, &[b"twin"])).unwrap_err();
}

#[test]
fn only_one_of_two_topics_that_are_created_at_once_gets_the_directory() {
    for _ in 0..50 {
        let manager = CaseInsensitiveDisk(SimDisk::new()).start(&[A]);
        manager.set_sync_executor(Arc::<LateCreation>::default());
        let (logs, start) = ([partition(), twin()].map(|it| open(&manager, &it).unwrap()), Barrier::new(2));
        let write = |log: &Log| {
            start.wait();
            append(log, batch(BASE_MS, &[b"first"])).is_ok()
        };
        let written = std::thread::scope(|scope| {
            let other = scope.spawn(|| write(&logs[1]));
            (write(&logs[0]), other.join().unwrap())
        });
        assert_ne!(written.0, written.1);
    }
}

#[test]
fn directory_is_not_adopted_if_either_its_name_or_its_topic_id_is_another() {
    let disk = CaseInsensitiveDisk(SimDisk::new());
    let (manager, path) = (disk.start(&[A]), Path::new(A).join("orders-0"));
    disk.create_dir_all(&path).unwrap();
    assert!(open(&manager, &twin()).is_err());
    let metadata = format!("version: 0\ntopic_id: {TWIN_ID}\n");
    disk.replace_file(&path.join("partition.metadata"), metadata.as_bytes()).unwrap();
    assert!(open(&manager, &partition()).is_err());
    assert_eq!(disk.files(&path), BTreeMap::from([("partition.metadata".to_owned(), metadata.into_bytes())]));
}

#[test]
fn move_to_the_log_directory_of_a_colliding_topic_is_given_up() {
    let disk = CaseInsensitiveDisk(SimDisk::new());
    let manager = disk.start(&[A, B]);
    let logs = [(partition(), A, 100), (twin(), B, 10)];
    for (name, dir, end) in &logs {
        manager.request_move(name, Path::new(dir)).unwrap_err();
        append_values(&open(&manager, name).unwrap(), *end);
    }
    manager.request_move(&twin(), Path::new(A)).unwrap();
    finish_moves(&mut Mover::new(Arc::clone(&manager)));
    manager.maintain(now_at(600_000));
    disk.0.crash(Crash::Process);
    let manager = disk.start(&[A, B]);
    for (name, dir, end) in &logs {
        let log = manager.get(name).unwrap();
        assert_eq!(log.log_dir(), Path::new(dir));
        assert_values(&log, (*end).into());
    }
}
