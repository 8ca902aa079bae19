//! Read-ahead, and reads that continue an earlier one, on a model of the page cache.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_disk::{Disk, DiskFile, DiskLayer, FileLayer, OpenMode, SimDisk};
use chronik_log::{
    FileRegion, Log, LogConfig, ReadData, ReadRequest, ReadSource, SyncClass, SyncExecutor, SyncJob,
};
use chronik_types::Offset;
use parking_lot::Mutex;

use crate::common::*;

const PAGE_BYTES: u64 = 4096;
const FETCH_BYTES: usize = 210_000;

/// The page cache, and an executor that keeps read-ahead jobs until the test runs them.
#[derive(Default)]
struct Machine {
    pages: Mutex<BTreeSet<(PathBuf, u64)>>,
    jobs: Mutex<VecDeque<SyncJob>>,
}

impl SyncExecutor for Machine {
    fn execute(&self, class: SyncClass, _topic: &Arc<str>, job: SyncJob) -> bool {
        self.jobs.lock().extend((class == SyncClass::ReadAhead).then_some(job));
        class == SyncClass::ReadAhead
    }
}

impl Machine {
    /// Runs jobs until none is left, and returns their number.
    fn run(&self) -> usize {
        let (next, mut count) = (|| self.jobs.lock().pop_front(), 0);
        while let Some(job) = next() {
            job();
            count += 1;
        }
        count
    }
}

struct CachingDisk(SimDisk, Arc<Machine>);

struct CachingFile(Arc<dyn DiskFile>, Arc<Machine>, PathBuf);

impl DiskLayer for CachingDisk {
    fn inner(&self) -> &dyn Disk {
        &self.0
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(CachingFile(Disk::open(&self.0, path, mode)?, Arc::clone(&self.1), path.to_owned())))
    }
}

impl CachingFile {
    fn pages(&self, position: u64, len_bytes: u64) -> impl Iterator<Item = (PathBuf, u64)> {
        (position / PAGE_BYTES..(position + len_bytes).div_ceil(PAGE_BYTES))
            .map(|page| (self.2.clone(), page))
    }
}

impl FileLayer for CachingFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.0
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        FileLayer::read_ahead(self, position, buffer.len() as u64);
        self.0.read_at(buffer, position)
    }

    fn read_cached_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        if FileLayer::is_cached(self, position, buffer.len()) {
            self.0.read_at(buffer, position)
        } else {
            Ok(0)
        }
    }

    fn is_cached(&self, position: u64, len_bytes: usize) -> bool {
        self.pages(position, len_bytes as u64).all(|page| self.1.pages.lock().contains(&page))
    }

    fn read_ahead(&self, position: u64, len_bytes: u64) {
        self.1.pages.lock().extend(self.pages(position, len_bytes));
    }
}

/// An uncached log of batches of 50 KB, 80 in each segment.
fn cold_log(batch_count: usize) -> (Arc<Log>, Arc<Machine>) {
    let machine = Arc::<Machine>::default();
    let disk: Arc<dyn Disk> = Arc::new(CachingDisk(SimDisk::new(), Arc::clone(&machine)));
    let config = Arc::new(LogConfig { segment_bytes: 4_020_000, ..LogConfig::default() });
    let options = chronik_log::ManagerOptions { tail_ring_bytes_max: 0, ..options("boot") };
    let manager = open_manager(&disk, &dir(), options, &config, now_at(0)).unwrap();
    let log = manager.get_or_create(&partition(), TOPIC_ID, config).unwrap();
    append_sized(&log, batch_count, 50_000);
    manager.set_sync_executor(Arc::clone(&machine) as Arc<dyn SyncExecutor>);
    (log, machine)
}

fn append_sized(log: &Log, count: usize, value_bytes: usize) {
    let batch = batch(BASE_MS, &[&vec![0; value_bytes]]);
    for _ in 0..count {
        append(log, batch.clone()).unwrap();
    }
}

/// Reads four batches as a fetch does.
fn fetch(log: &Arc<Log>, offset: i64, partition_count: usize) -> FileRegion {
    let request = ReadRequest {
        start_offset: Offset(offset),
        max_bytes: FETCH_BYTES,
        at_least_one_batch: true,
        upper_bound_offset: log.log_end_offset(),
    };
    let ReadData::File(mut region) = log.read_from(request, ReadSource::File).unwrap().data else {
        panic!("no region")
    };
    log.read_ahead_of(&region, partition_count);
    log.hold_for_response(&mut region);
    region
}

fn is_cached(region: &FileRegion) -> bool {
    region.file.is_cached(region.position, usize::try_from(region.len_bytes).unwrap())
}

/// Reads the whole log. Returns the fetches that were not cached, and the jobs.
fn consume(log: &Arc<Log>, machine: &Machine) -> (usize, usize) {
    (0..log.log_end_offset().get()).step_by(4).fold((0, 0), |(miss_count, job_count), offset| {
        (miss_count + usize::from(!is_cached(&fetch(log, offset, 1))), job_count + machine.run())
    })
}

#[test]
fn batches_count_as_from_the_disk_after_a_miss_and_after_a_start() {
    let (log, machine) = cold_log(160);
    let is_from_disk = |log: &Arc<Log>, offset| fetch(log, offset, 1).is_from_disk;
    for offset in (0..160).step_by(4) {
        assert!(is_from_disk(&log, offset), "{offset}");
        machine.run();
    }
    assert!(is_from_disk(&log, 0), "the cached pages are the disk's too");
    append_sized(&log, 4, 50_000);
    let cache_last_segment = || {
        let path = dir().join(format!("{}/{:020}.log", partition(), 160));
        machine.pages.lock().extend((0..200).map(|page| (path.clone(), page)));
    };
    cache_last_segment();
    assert!(!is_from_disk(&log, 160));

    let disk = SimDisk::new();
    let open = || {
        let disk: Arc<dyn Disk> = Arc::new(CachingDisk(disk.clone(), Arc::clone(&machine)));
        let config = Arc::new(LogConfig::default());
        let manager = open_manager(&disk, &dir(), options("boot"), &config, now_at(0)).unwrap();
        manager.get_or_create(&partition(), TOPIC_ID, config).unwrap()
    };
    append_sized(&open(), 4, 50_000);
    let log = open();
    append_sized(&log, 4, 50_000);
    assert_eq!([0, 4].map(|offset| is_from_disk(&log, offset)), [true, false]);
}

#[test]
fn a_backlog_of_three_segments_misses_once_and_needs_no_job_while_it_is_cached() {
    let (log, machine) = cold_log(240);
    for _ in 0..2 {
        let (miss_count, job_count) = consume(&log, &machine);
        assert_eq!(miss_count, 1);
        assert!(job_count <= 52, "{job_count} jobs for 48 pieces");
        assert_eq!(consume(&log, &machine), (0, 0));
        machine.pages.lock().clear();
    }
}

#[test]
fn read_ahead_stops_at_cached_data() {
    let (log, machine) = cold_log(160);
    consume(&log, &machine);
    machine.pages.lock().remove(&(segment(0, "log"), 0));
    assert_eq!(consume(&log, &machine), (0, 6));
}

#[test]
fn a_reader_that_overtakes_its_jobs_does_not_repeat_them() {
    let (log, machine) = cold_log(80);
    assert!((0..80).step_by(4).all(|offset| fetch(&log, offset, 1).is_cold || offset == 76));
    assert_eq!(machine.run(), 16);
}

#[test]
fn the_partitions_of_a_fetch_share_its_budget() {
    let job_counts = [1, 100, 10_000].map(|partition_count| {
        let (log, machine) = cold_log(80);
        fetch(&log, 0, partition_count);
        machine.run()
    });
    assert_eq!(job_counts, [6, 3, 1]);
}

#[test]
fn an_offset_is_located_and_loaded_on_the_executor() {
    let (log, machine) = cold_log(50);
    machine.pages.lock().clear();
    assert_eq!(log.read_ahead_from(Offset(40), 1 << 20), log.size_bytes() / 5);
    assert_eq!([-1, 50, i64::MAX].map(|offset| log.read_ahead_from(Offset(offset), 1 << 20)), [0; 3]);
    assert!(machine.pages.lock().is_empty());
    machine.run();
    let region = fetch(&log, 40, 1);
    assert!(!region.is_cold && is_cached(&region));
}

#[test]
fn a_response_can_load_a_region_whose_headers_were_cached() {
    let (log, machine) = cold_log(4);
    read_from(&log, 0, FETCH_BYTES);
    let region = fetch(&log, 0, 1);
    assert_eq!(machine.run(), 0);
    region.file.read_ahead(region.position, region.len_bytes);
    assert_eq!((is_cached(&region), machine.run(), is_cached(&region)), (false, 1, true));
}

#[test]
fn queued_jobs_are_bounded_and_skip_a_deleted_segment() {
    let (log, machine) = cold_log(1);
    for _ in 0..40_000 {
        log.read_ahead_from(Offset(0), 1 << 20);
    }
    log.truncate_fully_and_start_at(now_at(0), Offset(0)).unwrap();
    append_sized(&log, 1, 10);
    assert_eq!(machine.run(), 32_768);
    log.read_ahead_from(Offset(0), 1 << 20);
    assert_eq!(machine.run(), 2, "the budget is free again");
}

#[test]
fn continued_reads_return_the_right_batches_also_after_a_truncation() {
    let (log, machine) = cold_log(20);
    consume(&log, &machine);
    read_from(&log, 0, FETCH_BYTES);
    log.truncate_to(now_at(0), Offset(2)).unwrap();
    for value_bytes in [10, 30_000, 700, 4_000] {
        append_sized(&log, 20, value_bytes);
    }
    for max_bytes in [100_000, 9_000, 300] {
        let mut offset = 4;
        while offset < log.log_end_offset().get() {
            let read = read_from(&log, offset, max_bytes);
            let offsets: Vec<_> =
                records_of(&bytes_of(&read)).into_iter().map(|(offset, _)| offset).collect();
            assert_eq!(offsets, (offset..read.next_offset.get()).collect::<Vec<_>>());
            offset = read.next_offset.get();
        }
    }
}
