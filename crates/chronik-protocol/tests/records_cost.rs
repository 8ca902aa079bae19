//! The memory that a batch costs follows its real size, for each codec of each client.
//!
//! `tests/compare/record_client_batches.py` records the batches. zstd allocates in C, so its decoder has its own test.
#![expect(clippy::unwrap_used, reason = "test helpers panic on errors")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use chronik_protocol::records::{
    BATCH_HEADER_BYTES, BatchBuilder, BatchHeader, BatchOptions, Compression, RecordIter, RecordRules,
    compress, decompress, decompression_count, inspect_records,
};
use chronik_types::TimestampMs;

const CLIENTS: [&str; 5] = ["java", "librdkafka", "franz-go", "sarama", "kafka-python"];
const CODECS: [Compression; 4] =
    [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// Adds up each thread's allocations.
struct CountingAllocator;

thread_local! {
    static ALLOCATED: Cell<usize> = const { Cell::new(0) };
}

#[expect(unsafe_code, reason = "the trait is unsafe; this allocator only counts and forwards calls")]
// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.set(ALLOCATED.get().saturating_add(layout.size()));
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Returns the bytes that `work` allocates on a new thread: the first time, and once its buffers exist.
fn allocated_by(mut work: impl FnMut() + Send) -> (usize, usize) {
    let run = move |()| {
        ALLOCATED.set(0);
        work();
        ALLOCATED.get()
    };
    let [first, .., last] = std::thread::scope(|scope| scope.spawn(|| [(); 4].map(run)).join().unwrap());
    (first, last)
}

#[expect(clippy::disallowed_methods, reason = "the recorded batches are files")]
fn recorded(client: &str, codec: Compression) -> Vec<u8> {
    std::fs::read(format!("tests/golden/clients/{client}.{}.batch", codec.name())).unwrap()
}

fn json_records() -> Vec<u8> {
    decompress(Compression::Lz4, &recorded("java", Compression::Lz4)[BATCH_HEADER_BYTES..], usize::MAX)
        .unwrap()
}

#[test]
fn batches_of_all_clients_are_validated_and_read_in_reused_memory_of_their_size() {
    for (client, codec) in CLIENTS.iter().flat_map(|client| CODECS.map(|codec| (client, codec))) {
        let batch = recorded(client, codec);
        let header = BatchHeader::parse(&batch).unwrap();
        let validate = || inspect_records(&batch, &header, &RecordRules::NONE, usize::MAX).unwrap();
        let read = || {
            let mut records = RecordIter::new(&batch, usize::MAX).unwrap();
            while let Some(record) = records.next_record().unwrap() {
                assert!(record.value.unwrap().starts_with(b"{\"id\":"));
            }
        };
        for (first, later) in [allocated_by(|| drop(validate())), allocated_by(read)] {
            assert!(first < 8 * validate().records_bytes, "{client}, {codec:?}: {first} bytes at first");
            assert!(later < 1024, "{client}, {codec:?}: {later} bytes for each batch");
        }
    }
}

#[test]
fn compressing_a_batch_allocates_less_than_its_size() {
    let records = json_records();
    let mut out = Vec::with_capacity(2 * records.len());
    for codec in CODECS {
        let (_, later) = allocated_by(|| {
            out.clear();
            compress(codec, None, &records, &mut out).unwrap();
        });
        assert!(later < records.len(), "{codec:?}: {later} bytes for each batch");
    }
}

#[test]
fn reused_encoder_writes_the_same_bytes_as_a_new_one() {
    let records = json_records();
    for codec in CODECS {
        for number in 0..200 {
            let input = &records[number * 13..][..number * 7_919 % 10_000];
            let level = codec.levels().filter(|_| number % 10 == 0).map(|_| 1);
            let compressed = || {
                let mut out = Vec::new();
                compress(codec, level, input, &mut out).unwrap();
                out
            };
            let new = std::thread::scope(|scope| scope.spawn(compressed).join().unwrap());
            assert!(compressed() == new, "{codec:?}, input {number}");
            assert!(decompress(codec, &new, usize::MAX).unwrap() == input, "{codec:?}, input {number}");
        }
    }
}

#[test]
fn rewinding_decompresses_again_only_beyond_the_kept_size() {
    for compression in CODECS {
        let mut builder = BatchBuilder::new(BatchOptions { compression, ..BatchOptions::default() });
        for byte in 0..100 {
            builder.append(TimestampMs(0), None, Some(&[byte; 1_000]), &[]).unwrap();
        }
        let batch = builder.finish().unwrap();
        for (kept_bytes_max, count) in [(200_000, 1), (50_000, 2)] {
            let before = decompression_count();
            let mut records = RecordIter::rewindable(&batch, 110_000, kept_bytes_max).unwrap();
            for _ in 0..2 {
                records.rewind().unwrap();
                for byte in 0..100 {
                    assert_eq!(records.next_record().unwrap().unwrap().value.unwrap(), [byte; 1_000]);
                }
                assert_eq!(records.next_record(), Ok(None));
            }
            assert_eq!(decompression_count() - before, count, "{compression:?}");
        }
    }
}
