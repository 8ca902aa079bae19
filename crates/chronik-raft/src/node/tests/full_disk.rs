//! The metadata log on a full disk.

use std::io;
use std::path::Path;

use chronik_disk::{DiskFile, DiskLayer, FileLayer, OpenMode};
use chronik_metadata::SetConfig;

use super::*;

/// On the full disk, entries fit into the reserved space but the due snapshot does not.
#[test]
fn a_snapshot_that_does_not_fit_is_not_retried_on_every_step() {
    let mut cluster = Cluster::with_config(|config| {
        config.snapshot_entries_max = 10;
        config.retained_entries_max = 0;
    })
    .elect_first();
    for number in 0..5 {
        cluster.create(0, number);
    }
    let count = |cluster: &Cluster| cluster.disks[1].operation_count();
    let before = count(&cluster);
    cluster.pass_ms(10_000);
    assert_eq!(count(&cluster), before, "an idle follower writes nothing");
    for disk in &cluster.disks {
        disk.set_capacity_bytes(Some(disk.used_bytes()));
    }
    for number in 5..30 {
        cluster.create(0, number);
    }
    let before = count(&cluster);
    cluster.pass_ms(10_000);
    let tried = count(&cluster) - before;
    assert!(tried < 100, "{tried} operations on the full disk of an idle follower in 10 s");
}

fn set(number: usize) -> CommandBatch {
    let value = format!("{number:020000}");
    CommandBatch::new(vec![
        SetConfig {
            resource_type: 2,
            resource_name: "topic-0".to_owned(),
            key: "retention.ms".to_owned(),
            value: Some(value),
            expected: None,
        }
        .into(),
    ])
}

/// A 20 kB snapshot replaces the whole log and frees its space.
#[test]
fn the_log_survives_a_full_disk_while_a_snapshot_fits_in_the_reserved_space() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    for disk in &cluster.disks {
        disk.set_capacity_bytes(Some(disk.used_bytes()));
    }
    for number in 0..500 {
        let result = cluster.submit(0, set(number));
        cluster.settle();
        let completed = result.lock().take();
        assert!(matches!(completed, Some(Ok(_))), "after {number} changes of 20 kB: {completed:?}");
    }
}

/// A disk that reports an exceeded quota when the underlying disk is full.
struct Quota(SimDisk);

struct QuotaFile(Arc<dyn DiskFile>);

const EDQUOT: i32 = 122;

fn as_quota(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::StorageFull { io::Error::from_raw_os_error(EDQUOT) } else { error }
}

impl DiskLayer for Quota {
    fn inner(&self) -> &dyn Disk {
        &self.0
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(QuotaFile(self.0.open(path, mode)?)))
    }
}

impl FileLayer for QuotaFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.0
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset_bytes).map_err(as_quota)
    }
}

/// Partition logs also treat an exceeded quota as a full disk (`is_disk_full`).
#[test]
fn an_exceeded_quota_counts_as_a_full_disk() {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new("/data")).unwrap();
    let config = RaftConfig::new(node(0), vec![node(0)], 1);
    let wire = Wire { from: 0, wires: Wires::default(), full_queues: Arc::default() };
    let below: Arc<dyn Disk> = Arc::new(Quota(disk.clone()));
    let mut alone = RaftNode::open(config, below, Path::new(DIR), Box::new(wire), Box::new(Ignored)).unwrap();
    alone.advance(MonotonicMs(0)).unwrap();
    disk.disable_reservations();
    disk.set_capacity_bytes(Some(disk.used_bytes()));
    alone.propose(MonotonicMs(0), topic(0), None, Box::new(|_| {}));
    alone.advance(MonotonicMs(0)).expect("it waits for disk space instead of stopping");
    assert!(alone.is_stalled());
}

/// A disk on which a partition's log takes all free space whenever a file is synced.
struct Contested(SimDisk);

struct ContestedFile {
    below: Arc<dyn DiskFile>,
    disk: SimDisk,
}

impl DiskLayer for Contested {
    fn inner(&self) -> &dyn Disk {
        &self.0
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ContestedFile { below: self.0.open(path, mode)?, disk: self.0.clone() }))
    }
}

impl FileLayer for ContestedFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.below
    }

    fn sync_data(&self) -> io::Result<()> {
        self.below.sync_data()?;
        if Disk::space(&self.disk, Path::new("/data"))?.usable_bytes < 1 << 30 {
            let log = self.disk.open(Path::new("/data/records"), OpenMode::Create)?;
            drop(log.write_all_at(&vec![1; 8 << 20], log.len_bytes()?));
        }
        Ok(())
    }
}

/// A frame that does not fit is retried on every tick, while partition logs take any freed space. The next process
/// needs about a hundred bytes of the reservation to vote.
#[test]
fn a_frame_that_does_not_fit_keeps_the_reserved_space() {
    for change_count in [1, 300] {
        starts_after(change_count);
    }
}

fn starts_after(change_count: usize) {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new("/data")).unwrap();
    let open = |incarnation| {
        let config = RaftConfig::new(node(0), vec![node(0)], incarnation);
        let wire = Wire { from: 0, wires: Wires::default(), full_queues: Arc::default() };
        let below: Arc<dyn Disk> = Arc::new(Contested(disk.clone()));
        RaftNode::open(config, below, Path::new(DIR), Box::new(wire), Box::new(Ignored)).unwrap()
    };
    let mut alone = open(1);
    alone.advance(MonotonicMs(0)).unwrap();
    disk.set_capacity_bytes(Some(disk.used_bytes()));
    // The entries of one step form one frame.
    for number in 0..change_count {
        alone.propose(MonotonicMs(0), set(number), None, Box::new(|_| {}));
    }
    alone.advance(MonotonicMs(0)).unwrap();
    drop(alone);
    let mut next = open(2);
    next.advance(MonotonicMs(0)).unwrap();
    assert!(!next.is_stalled(), "after {change_count} changes it cannot write its own term");
}

/// The disk fills soon after a log is created. The reservation is 4 MB, which is also the log size that would normally
/// trigger a snapshot.
#[test]
fn a_snapshot_is_taken_before_the_reserved_space_runs_out() {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new("/data")).unwrap();
    let config = RaftConfig::new(node(0), vec![node(0)], 1);
    let wire = Wire { from: 0, wires: Wires::default(), full_queues: Arc::default() };
    let below: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut alone = RaftNode::open(config, below, Path::new(DIR), Box::new(wire), Box::new(Ignored)).unwrap();
    alone.advance(MonotonicMs(0)).unwrap();
    disk.set_capacity_bytes(Some(disk.used_bytes()));
    for number in 0..1_500 {
        alone.propose(MonotonicMs(0), set(number), None, Box::new(|_| {}));
        alone.advance(MonotonicMs(0)).unwrap();
        assert!(!alone.is_stalled(), "it stalls after {number} changes of 20 kB");
    }
}

/// As above, with three nodes and larger images.
#[test]
fn a_larger_snapshot_is_taken_while_it_still_fits() {
    for topic_count in [10, 50, 100] {
        let mut cluster = Cluster::with_leader();
        for topic in 0..=topic_count {
            cluster.create(0, topic);
        }
        let change = |number: u32, topic: u32| {
            let config = SetConfig {
                resource_type: 2,
                resource_name: format!("topic-{topic}"),
                key: "retention.ms".to_owned(),
                value: Some(format!("{number:020000}")),
                expected: None,
            };
            CommandBatch::new(vec![config.into()])
        };
        for topic in 1..=topic_count {
            let result = cluster.submit(0, change(0, topic));
            cluster.settle();
            assert!(matches!(result.lock().take(), Some(Ok(_))));
        }
        for disk in &cluster.disks {
            disk.set_capacity_bytes(Some(disk.used_bytes()));
        }
        for number in 0..500 {
            let result = cluster.submit(0, change(number, 0));
            cluster.settle();
            let completed = result.lock().take();
            let at = format!("{number} changes of 20 kB, {topic_count} topics");
            assert!(matches!(completed, Some(Ok(_))), "after {at}: {completed:?}");
        }
    }
}
