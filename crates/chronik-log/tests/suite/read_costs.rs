//! The read calls and the memory that fetches cost.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::BytesMut;
use chronik_disk::{Disk, DiskFile, DiskLayer, FileLayer, OpenMode, RealDisk, SimDisk};
use chronik_log::{AppendOrigin, LogConfig, PendingBatch, ReadData, ReadRequest, ReadSource};
use chronik_protocol::records::BATCH_HEADER_BYTES;
use chronik_types::{LeaderEpoch, Offset};
use parking_lot::Mutex;

use crate::common::*;

const MIB: usize = 1 << 20;

/// A disk that counts reads, and stores only the batch headers of a segment.
struct HeaderDisk(SimDisk, Arc<AtomicUsize>);

struct HeaderFile {
    file: Arc<dyn DiskFile>,
    read_count: Arc<AtomicUsize>,
    is_segment: bool,
}

thread_local! {
    /// The headers of the first segment, by position.
    static HEADERS: Mutex<BTreeMap<u64, [u8; BATCH_HEADER_BYTES]>> = Mutex::default();
}

impl DiskLayer for HeaderDisk {
    fn inner(&self) -> &dyn Disk {
        &self.0
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let (file, read_count) = (Disk::open(&self.0, path, mode)?, Arc::clone(&self.1));
        Ok(Arc::new(HeaderFile { file, read_count, is_segment: path == segment(0, "log") }))
    }
}

impl FileLayer for HeaderFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.file
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.read_count.fetch_add(1, Ordering::Relaxed);
        if !self.is_segment {
            return self.file.read_at(buffer, position);
        }
        HEADERS.with(|headers| {
            for (at, header) in headers.lock().range(position..position + buffer.len() as u64) {
                let rest = &mut buffer[usize::try_from(at - position).unwrap()..];
                let len = rest.len().min(header.len());
                rest[..len].copy_from_slice(&header[..len]);
            }
            Ok(buffer.len())
        })
    }

    fn len_bytes(&self) -> io::Result<u64> {
        if self.is_segment { Ok(1 << 30) } else { self.file.len_bytes() }
    }

    fn read_cached_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        FileLayer::read_at(self, buffer, position)
    }

    fn write_all_vectored_at(&self, slices: &mut [IoSlice<'_>], mut position: u64) -> io::Result<()> {
        if !self.is_segment {
            return self.file.write_all_vectored_at(slices, position);
        }
        for batch in slices {
            HEADERS.with(|headers| headers.lock().insert(position, *batch.first_chunk().unwrap()));
            position += batch.len() as u64;
        }
        Ok(())
    }
}

fn sized(value_bytes: usize, record_count: usize) -> BytesMut {
    batch(BASE_MS, &vec![&vec![0; value_bytes][..]; record_count])
}

/// Fills a segment of 1 GiB with runs of equal batches, whose sizes are in MiB. Returns the most reads that locate
/// 1 MiB at a random offset, and the most for the following MiB.
fn most_reads(runs: &[(BytesMut, usize)]) -> [usize; 2] {
    HEADERS.with(|headers| headers.lock().clear());
    let (read_count, config) = (Arc::<AtomicUsize>::default(), Arc::new(LogConfig::default()));
    let disk: Arc<dyn Disk> = Arc::new(HeaderDisk(SimDisk::new(), Arc::clone(&read_count)));
    let manager = open_manager(&disk, &dir(), options("boot"), &config, now_at(0)).unwrap();
    let log = manager.get_or_create(&partition(), TOPIC_ID, config).unwrap();
    let mut offsets = Vec::new();
    for (batch, mib) in runs {
        for _ in 0..*mib {
            // This origin skips the validation of each record.
            let pending = |_| PendingBatch::new(batch.clone(), AppendOrigin::Coordinator);
            log.append_many(now_at(0), (0..MIB.div_ceil(batch.len())).map(pending).collect(), LeaderEpoch(0));
            offsets.extend((log.size_bytes() < 1_020 << 20).then(|| log.log_end_offset().get() - 1));
        }
    }
    assert_eq!(log.segment_count(), 2);
    let mut most = [0; 2];
    for mut offset in offsets.into_iter().rev().step_by(3) {
        for most in &mut most {
            read_count.store(0, Ordering::Relaxed);
            let read = read_from(&log, offset, MIB);
            assert!(
                read.first_offset.get() <= offset && (MIB as u64 / 2..=MIB as u64).contains(&read.len_bytes)
            );
            *most = read_count.load(Ordering::Relaxed).max(*most);
            offset = read.next_offset.get();
        }
    }
    most
}

#[test]
fn a_fetch_from_the_densest_index_is_located_in_three_reads_and_the_next_in_two() {
    assert_eq!(most_reads(&[(sized(2_020, 2), 1_025)]), [3, 2]);
}

#[test]
fn a_fetch_among_uneven_batches_is_located_in_five_reads_and_the_next_in_two() {
    let runs = [
        (sized(100, 1), 4),
        (sized(4_100, 1), 300),
        (sized(1, 50_000), 200),
        (sized(100, 150), 350),
        (sized(1_000_000, 1), 100),
    ];
    assert_eq!(most_reads(&runs), [5, 2]);
}

#[test]
fn the_tail_ring_follows_the_lag_of_its_readers() {
    let node = Node::new(LogConfig::default());
    let log = node.log();
    // Appends 100 batches, and returns the reads that missed the ring and the batches left in it.
    let run = |lag: Option<i64>| {
        let before = node.manager.stats().read_from_file_count;
        for _ in 0..100 {
            append(&log, sized(100_000, 1)).unwrap();
            drop(lag.map(|lag| read_from(&log, log.log_end_offset().get() - lag, 1)));
        }
        (node.manager.stats().read_from_file_count - before, node.manager.tail_memory_bytes() / 100_000)
    };
    assert_eq!(run(None), (0, 0));
    assert_eq!(run(Some(1)), (1, 3));
    assert_eq!(run(Some(10)), (7, 21));
    assert_eq!(run(Some(1)), (0, 3));
    assert_eq!(run(Some(90)), (100, 0));
}

#[test]
fn the_tail_ring_copies_only_a_batch_that_shares_its_buffer() {
    for shares_buffer in [false, true] {
        let node = Node::new(LogConfig::default());
        let pending =
            PendingBatch { shares_buffer, ..PendingBatch::new(sized(10_000, 1), AppendOrigin::Client) };
        let address = pending.batch.as_ptr();
        node.log().append_many(now_at(0), vec![pending], LeaderEpoch(0));
        let ReadData::Memory(kept) = read_from(&node.log(), 0, MIB).data else { panic!("not in the ring") };
        assert_eq!(kept[0].as_ptr() != address, shares_buffer);
    }
}

#[test]
fn only_committed_regions_have_a_descriptor_and_none_is_readable_after_a_truncation() {
    let (dir, config) = (tempfile::tempdir().unwrap(), Arc::new(LogConfig::default()));
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let manager = open_manager(&disk, dir.path(), options("boot"), &config, now_at(0)).unwrap();
    let log = manager.get_or_create(&partition(), TOPIC_ID, config).unwrap();
    append_values(&log, 4);
    log.set_high_watermark(Offset(2));
    let files = [2, 3].map(|end| {
        let request = ReadRequest {
            start_offset: Offset(0),
            max_bytes: MIB,
            at_least_one_batch: true,
            upper_bound_offset: Offset(end),
        };
        let ReadData::File(mut region) = log.read_from(request, ReadSource::File).unwrap().data else {
            panic!("no region")
        };
        log.hold_for_response(&mut region);
        region.file
    });
    assert_eq!(files.each_ref().map(|file| file.raw_fd().is_some()), [true, false]);
    log.truncate_to(now_at(0), Offset(2)).unwrap();
    assert_eq!(files.each_ref().map(|file| file.read_at(&mut [0], 0).is_ok()), [true, false]);
    log.truncate_to(now_at(0), Offset(1)).unwrap();
    append_values(&log, 4);
    for file in files {
        assert!(file.raw_fd().is_none());
        assert!(file.read_at(&mut [0], 0).is_err() && file.read_cached_at(&mut [0], 0).is_err());
    }
}
