//! The limit on files that logs keep open, and the behaviour when file descriptors run out.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_disk::{Crash, Disk, DiskFile, DiskLayer, FileLayer, OpenMode, SimDisk};
use chronik_log::{Log, LogConfig, LogManager, ManagerOptions};
use chronik_types::{Offset, TopicId, TopicPartition};

use crate::common::*;

/// The error of a process that has too many files open.
const EMFILE: i32 = 24;

/// A disk that limits the number of open files.
struct FewFiles {
    disk: SimDisk,
    open_count: Arc<AtomicUsize>,
    open_max: AtomicUsize,
}

struct OpenFile {
    file: Arc<dyn DiskFile>,
    open_count: Arc<AtomicUsize>,
}

impl DiskLayer for FewFiles {
    fn inner(&self) -> &dyn Disk {
        &self.disk
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if self.open_max.load(Ordering::SeqCst) <= self.open_count.load(Ordering::SeqCst) {
            return Err(io::Error::from_raw_os_error(EMFILE));
        }
        let file = Disk::open(&self.disk, path, mode)?;
        self.open_count.fetch_add(1, Ordering::SeqCst);
        Ok(Arc::new(OpenFile { file, open_count: Arc::clone(&self.open_count) }))
    }
}

impl FileLayer for OpenFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.file
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.open_count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A hundred partitions on such a disk.
fn hundred_logs(options: ManagerOptions) -> (Arc<FewFiles>, Arc<LogManager>, Vec<Arc<Log>>) {
    let (open_count, open_max) = (Arc::default(), AtomicUsize::new(usize::MAX));
    let disk = Arc::new(FewFiles { disk: SimDisk::new(), open_count, open_max });
    let config = Arc::new(LogConfig::default());
    let as_disk = Arc::clone(&disk) as Arc<dyn Disk>;
    let manager = open_manager(&as_disk, &dir(), options, &config, now_at(0)).unwrap();
    let log = |index| {
        let name = TopicPartition::new("orders", index);
        manager.get_or_create(&name, TopicId(1), Arc::clone(&config)).unwrap()
    };
    let logs = (0..100).map(log).collect();
    (disk, manager, logs)
}

#[test]
fn more_logs_are_written_to_than_files_are_kept_open() {
    let options = ManagerOptions { active_files_max: 10, ..options("boot") };
    let idle_ms = options.tail_idle_ms;
    let (disk, manager, logs) = hundred_logs(options);
    let before = disk.open_count.load(Ordering::SeqCst);
    for at in 0..3 {
        for log in &logs {
            append(log, batch(BASE_MS, &[b"a"])).unwrap();
        }
        assert_eq!(logs[99].log_end_offset(), Offset(at + 1));
        assert!(disk.open_count.load(Ordering::SeqCst) <= before + 11, "ten, and the journal");
    }
    for log in &logs {
        assert_eq!(log.sync().unwrap(), Offset(3));
        assert_eq!(all_records(log, 0, 1 << 20).len(), 3);
    }
    // Idle logs close their files when they free their tail rings.
    manager.maintain(now_at(2 * idle_ms));
    assert!(disk.open_count.load(Ordering::SeqCst) <= before + 1);
}

/// If a sync cannot open a file, it syncs the file system, which is already open.
#[test]
fn a_sync_without_free_descriptors_syncs_the_file_system() {
    let (disk, manager, logs) = hundred_logs(ManagerOptions { active_files_max: 0, ..options("boot") });
    let log = &logs[0];
    append(log, batch(BASE_MS, &[b"a"])).unwrap();
    disk.open_max.store(0, Ordering::SeqCst);
    assert_eq!(log.sync().unwrap(), Offset(1));
    assert!(append(log, batch(BASE_MS, &[b"b"])).is_err());
    disk.open_max.store(usize::MAX, Ordering::SeqCst);
    assert!(manager.dirs().offline().is_empty());
    assert_eq!(append(log, batch(BASE_MS, &[b"c"])).unwrap().first_offset, Offset(1));
    assert_eq!(log.sync().unwrap(), Offset(2));
    // The synced records survive a power loss.
    drop((manager, logs));
    disk.disk.crash(Crash::PowerLoss { seed: 1 });
    let node = Node::on(disk.disk.clone(), LogConfig::default(), "boot-2");
    let name = TopicPartition::new("orders", 0);
    assert_eq!(node.manager.get(&name).unwrap().log_end_offset(), Offset(2));
}
