//! Fuzzes the record batch readers. No input may make them panic, loop forever or exceed their memory limit.
#![expect(clippy::unwrap_used, reason = "test helpers panic on errors")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use chronik_protocol::records::{
    BATCH_HEADER_BYTES, BatchBuilder, BatchError, BatchHeader, BatchIter, BatchOptions, ClientBatchLimits,
    Compression, Header, RecordIter, RecordRules, check_client_batch, decompress, inspect_records,
};
use chronik_types::TimestampMs;

const INFLATED_BYTES_MAX: usize = 256 * 1024;
/// The peak memory allowed for a reader: twice its limit while the buffer grows, plus the decoder's tables and two LZ4
/// blocks of maximum size.
const HELD_BYTES_MAX: usize = 2 * INFLATED_BYTES_MAX + (10 << 20);
const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// An allocator that tracks each thread's current and peak memory use.
struct CountingAllocator;

thread_local! {
    static HELD: Cell<usize> = const { Cell::new(0) };
    static PEAK: Cell<usize> = const { Cell::new(0) };
}

#[expect(unsafe_code, reason = "the trait is unsafe; this allocator only counts and forwards calls")]
// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let held = HELD.get().saturating_add(layout.size());
        HELD.set(held);
        PEAK.set(PEAK.get().max(held));
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        HELD.set(HELD.get().saturating_sub(layout.size()));
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Runs `work` and returns its result and peak memory use.
fn peak_of<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = HELD.get();
    PEAK.set(before);
    let result = work();
    (result, PEAK.get().saturating_sub(before))
}

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % limit
    }

    fn byte(&mut self) -> u8 {
        u8::try_from(self.below(256)).unwrap()
    }
}

fn batch(compression: Compression) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions { compression, ..BatchOptions::default() });
    for index in 0..8_u8 {
        let headers = [Header { key: b"h", value: Some(&[index]) }, Header { key: b"", value: None }];
        let value = vec![index; usize::from(index) * 40];
        builder.append(TimestampMs(index.into()), Some(&[index]), Some(&value), &headers).unwrap();
    }
    builder.finish().unwrap().to_vec()
}

/// Runs every batch reader on arbitrary bytes, and returns the number of records read.
fn read_all(bytes: &[u8]) -> Result<usize, BatchError> {
    let mut batches = 0;
    for batch in BatchIter::new(bytes) {
        batches += 1;
        let Ok(batch) = batch else { break };
        assert!(batch.bytes.len() >= BATCH_HEADER_BYTES);
    }
    assert!(batches <= bytes.len() / BATCH_HEADER_BYTES + 1);
    let limits = ClientBatchLimits { batch_bytes_max: bytes.len(), produce_version: 13 };
    if let Ok(header) = check_client_batch(bytes, limits) {
        assert_eq!(header.size_bytes, bytes.len());
    }
    let inspected = BatchHeader::parse(bytes).and_then(|header| {
        inspect_records(bytes, &header, &RecordRules::NONE, INFLATED_BYTES_MAX).map(|_| header)
    });
    let all = read_records(bytes);
    if let Ok(header) = inspected
        && i64::from(header.last_offset_delta) + 1 == i64::from(header.record_count)
    {
        // Consumers must be able to read every batch that passes validation.
        assert_eq!(all.map(i32::try_from), Ok(Ok(header.record_count)));
    }
    all
}

fn read_records(bytes: &[u8]) -> Result<usize, BatchError> {
    let mut records = RecordIter::new(bytes, INFLATED_BYTES_MAX)?;
    let mut count = 0;
    while let Some(record) = records.next_record()? {
        assert_eq!(record.headers.iter().count(), record.headers.len());
        count += 1;
    }
    Ok(count)
}

fn check(bytes: &[u8]) -> Result<usize, BatchError> {
    let (result, peak) = peak_of(|| read_all(bytes));
    assert!(peak <= HELD_BYTES_MAX, "{peak} bytes were held for {} bytes of input", bytes.len());
    result
}

/// Whether the batch passes the broker's record validation.
fn is_accepted(bytes: &[u8]) -> bool {
    let header = BatchHeader::parse(bytes);
    header.and_then(|header| inspect_records(bytes, &header, &RecordRules::NONE, INFLATED_BYTES_MAX)).is_ok()
}

/// Asserts that the readers reject an incomplete batch. A stored lz4 frame is exempt, because it is read only up to the
/// last record that the header counts.
fn assert_rejected(bytes: &[u8], codec: Compression, case: usize) {
    assert!(!is_accepted(bytes), "{codec:?} {case}");
    assert!(check(bytes).is_err() || codec == Compression::Lz4, "{codec:?} {case}");
}

/// Checks only for panics and memory use, and ignores the result.
fn assert_no_panic(bytes: &[u8]) {
    let _records = check(bytes);
}

#[test]
fn truncated_batches_are_errors() {
    for codec in CODECS {
        let whole = batch(codec);
        assert_eq!(check(&whole), Ok(8));
        for cut in 0..whole.len() {
            assert!(check(&whole[..cut]).is_err());
            // Fix up the length field, so that the header is consistent but the records end early.
            if cut >= BATCH_HEADER_BYTES {
                let mut shorter = whole[..cut].to_vec();
                let length = u32::try_from(cut - 12).unwrap();
                shorter[8..12].copy_from_slice(&length.to_be_bytes());
                assert_rejected(&shorter, codec, cut);
            }
        }
    }
}

#[test]
fn flipped_bits_never_panic() {
    for codec in CODECS {
        let whole = batch(codec);
        for position in 0..whole.len() {
            for bit in 0..8 {
                let mut flipped = whole.clone();
                flipped[position] ^= 1 << bit;
                // A flipped bit fails the header or CRC check, even if the records still parse.
                let limits = ClientBatchLimits { batch_bytes_max: whole.len(), produce_version: 13 };
                // The exception is the leader epoch, which the broker overwrites.
                let harmless = (12..16).contains(&position);
                assert_eq!(check_client_batch(&flipped, limits).is_ok(), harmless, "{codec:?} {position}");
                assert_no_panic(&flipped);
            }
        }
    }
}

#[test]
fn wrong_record_counts_are_errors() {
    for codec in CODECS {
        for (case, count) in [-1, 0, 1, 7, 9, 1_000_000, i32::MAX, i32::MIN].into_iter().enumerate() {
            let mut other = batch(codec);
            other[57..61].copy_from_slice(&i32::to_be_bytes(count));
            assert_rejected(&other, codec, case);
        }
    }
}

#[test]
fn random_bytes_never_panic() {
    let mut random = Random(42);
    for codec in CODECS {
        let whole = batch(codec);
        for _ in 0..3_000 {
            let mut bytes = whole[..BATCH_HEADER_BYTES].to_vec();
            bytes.extend((0..random.below(300)).map(|_| random.0.wrapping_mul(31).to_le_bytes()[3]));
            for _ in 0..random.below(200) {
                bytes.push(random.byte());
            }
            let length = u32::try_from(bytes.len() - 12).unwrap();
            bytes[8..12].copy_from_slice(&length.to_be_bytes());
            assert_no_panic(&bytes);
            assert_no_panic(&bytes[random.below(bytes.len())..]);

            let mut spliced = whole.clone();
            for _ in 0..=random.below(6) {
                let position = BATCH_HEADER_BYTES + random.below(whole.len() - BATCH_HEADER_BYTES);
                spliced[position] = [0, 0x7f, 0x80, 0xff, random.byte()][random.below(5)];
            }
            assert_no_panic(&spliced);
        }
    }
}

#[test]
fn decompression_bomb_stays_within_memory_limit() {
    // 64 MiB of zeros as one record's value, in a few kilobytes.
    let zeros = vec![0; 64 << 20];
    for compression in CODECS {
        if compression == Compression::None {
            continue;
        }
        let mut builder = BatchBuilder::new(BatchOptions { compression, ..BatchOptions::default() });
        builder.append(TimestampMs(0), None, Some(b"first"), &[]).unwrap();
        builder.append(TimestampMs(0), None, Some(&zeros), &[]).unwrap();
        let bomb = builder.finish().unwrap();
        let limits = ClientBatchLimits { batch_bytes_max: bomb.len(), produce_version: 13 };
        let (result, peak) = peak_of(|| {
            let header = check_client_batch(&bomb, limits).unwrap();
            let validate = |bytes_max| inspect_records(&bomb, &header, &RecordRules::NONE, bytes_max);
            assert_eq!(
                validate(INFLATED_BYTES_MAX),
                Err(BatchError::Inflated { bytes_max: INFLATED_BYTES_MAX })
            );
            // Validation needs no more memory for a large record than for a small one.
            assert_eq!(validate(usize::MAX).unwrap().fault_count, 0);
            let mut records = RecordIter::new(&bomb, INFLATED_BYTES_MAX).unwrap();
            let first = records.next_record().unwrap().unwrap();
            assert_eq!(first.value, Some(&b"first"[..]));
            records.next_record().map(|record| record.is_some())
        });
        assert_eq!(result, Err(BatchError::Inflated { bytes_max: INFLATED_BYTES_MAX }), "{compression:?}");
        assert!(peak <= HELD_BYTES_MAX, "{compression:?} held {peak} bytes");
        let (result, peak) =
            peak_of(|| decompress(compression, &bomb[BATCH_HEADER_BYTES..], INFLATED_BYTES_MAX));
        assert!(matches!(result, Err(BatchError::Inflated { .. })));
        assert!(peak <= HELD_BYTES_MAX, "{compression:?} held {peak} bytes");
    }
}

#[test]
fn record_iter_repeats_its_error() {
    let mut bytes = batch(Compression::None);
    bytes[BATCH_HEADER_BYTES] = 0x01;
    let mut records = RecordIter::new(&bytes, 0).unwrap();
    let first = records.next_record().unwrap_err();
    assert_eq!(records.next_record(), Err(first));
}
