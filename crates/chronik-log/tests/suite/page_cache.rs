//! The page cache advice given during the initial sync of a replica.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use chronik_disk::{Disk, DiskFile, DiskLayer, FileLayer, OpenMode, SimDisk};
use chronik_log::{FileRegion, Log, LogConfig, ReadData, ReadRequest, ReadSource};
use chronik_types::{Offset, TopicId};
use parking_lot::Mutex;

use crate::common::*;

const MIB: u64 = 1 << 20;

/// The evicted ranges of all files.
type AdviceLog = Arc<Mutex<Vec<Range<u64>>>>;

struct RecordingDisk(SimDisk, AdviceLog);

struct RecordingFile(Arc<dyn DiskFile>, AdviceLog);

impl DiskLayer for RecordingDisk {
    fn inner(&self) -> &dyn Disk {
        &self.0
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RecordingFile(Disk::open(&self.0, path, mode)?, Arc::clone(&self.1))))
    }
}

impl FileLayer for RecordingFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.0
    }

    fn evict_from_cache(&self, offset_bytes: u64, len_bytes: u64) {
        self.1.lock().push(offset_bytes..offset_bytes + len_bytes);
    }
}

fn recorded_log() -> (Arc<Log>, AdviceLog) {
    let advice = AdviceLog::default();
    let disk: Arc<dyn Disk> = Arc::new(RecordingDisk(SimDisk::new(), Arc::clone(&advice)));
    let config = Arc::new(LogConfig::default());
    let manager = open_manager(&disk, &dir(), options("boot"), &config, now_at(0)).unwrap();
    (manager.get_or_create(&partition(), TopicId(1), config).unwrap(), advice)
}

#[test]
fn a_region_that_is_held_for_a_response_passes_on_its_advice() {
    let (log, advice) = recorded_log();
    append(&log, batch(0, &[b"a"])).unwrap();
    let request = ReadRequest {
        start_offset: Offset(0),
        max_bytes: 1_000,
        at_least_one_batch: true,
        upper_bound_offset: Offset(1),
    };
    let ReadData::File(mut region) = log.read_from(request, ReadSource::File).unwrap().data else { panic!() };
    log.hold_for_response(&mut region);
    region.file.evict_from_cache(0, 1);
    assert_eq!(advice.lock().len(), 1);
}

#[test]
fn the_last_page_stays_cached_until_the_next_eviction() {
    let (log, advice) = recorded_log();
    let piece = batch(0, &[&vec![0; 900_000]]);
    let piece_bytes = piece.len() as u64;
    for _ in 0..4 {
        append(&log, piece.clone()).unwrap();
    }
    log.evict_tail_from_cache(piece_bytes, 0);
    log.evict_tail_from_cache(piece_bytes, piece_bytes);
    // A page is at most 2 MiB. The second call keeps a piece that is not on the disk yet.
    assert_eq!(*advice.lock(), [3 * piece_bytes - 2 * MIB - 1..4 * piece_bytes - 1, 0..3 * piece_bytes]);
}

#[test]
fn a_sequential_read_evicts_behind() {
    let advice = AdviceLog::default();
    let disk = RecordingDisk(SimDisk::new(), Arc::clone(&advice));
    let file = Disk::open(&disk, Path::new("/segment"), OpenMode::Create).unwrap();
    let after = |position: u64| {
        FileRegion::new(Arc::clone(&file), position, MIB).evict_preceding_from_cache();
        std::mem::take(&mut *advice.lock())
    };
    assert_eq!(
        [0, 20, 21, 22, 23].map(|mib| after(mib * MIB)).concat(),
        [5 * MIB..21 * MIB, 7 * MIB..23 * MIB]
    );
}
