//! Fuzzes the decoder of every message version (WIRE-2).
//!
//! Decoding must not panic or exceed its memory budget, which a counting allocator checks. Every accepted message must
//! round-trip (WIRE-1). All cases are seeded and bounded.

mod support;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use chronik_protocol::wire::{BUDGET_FLOOR_BYTES, BUDGET_FRAME_MULTIPLE, DecodeError, Reader};
use support::{Decoded, Golden, MessageType, SplitMix64, golden, message_types};

/// The memory allowed in addition to the budget: the boxed message itself and the frame's reference count.
const OVERHEAD_BYTES: isize = 4_096;

thread_local! {
    static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
}

struct CountingAllocator;

fn count(bytes: isize) {
    // Ignore memory that is freed during thread shutdown.
    let _ended = LIVE_BYTES.try_with(|live| {
        live.set(live.get() + bytes);
        PEAK_BYTES.with(|peak| peak.set(peak.get().max(live.get())));
    });
}

#[expect(
    unsafe_code,
    reason = "the trait is unsafe; every call is forwarded unchanged to the system allocator"
)]
// SAFETY: every call is forwarded to the system allocator, and counting does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count(new_size.cast_signed() - layout.size().cast_signed());
        // SAFETY: the caller upholds the contract of `realloc`.
        unsafe { System.realloc(pointer, layout, new_size) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

type Outcome = Result<Box<dyn Decoded>, DecodeError>;

/// Decodes `frame` and asserts that peak memory use stays within the budget.
fn decode_within(message_type: &MessageType, frame: &Bytes, version: i16, budget_bytes: usize) -> Outcome {
    let before = LIVE_BYTES.get();
    PEAK_BYTES.set(before);
    let outcome = (message_type.decode)(&mut Reader::with_budget(frame, budget_bytes), version);
    let held = PEAK_BYTES.get() - before;
    let name = message_type.name;
    assert!(
        held <= budget_bytes.cast_signed() + OVERHEAD_BYTES,
        "{name} v{version}: {held} bytes held with a budget of {budget_bytes}, for {frame:02x?}"
    );
    outcome
}

/// The budget of [`Reader::new`].
fn default_budget(frame: &Bytes) -> usize {
    BUDGET_FLOOR_BYTES + BUDGET_FRAME_MULTIPLE * frame.len()
}

/// Decodes `frame`, and asserts that an accepted message round-trips.
fn check(
    message_type: &MessageType,
    frame: &Bytes,
    version: i16,
    budget_bytes: usize,
) -> Result<(), DecodeError> {
    let message = decode_within(message_type, frame, version, budget_bytes)?;
    let name = message_type.name;
    let again = message
        .encode(version)
        .unwrap_or_else(|error| panic!("{name} v{version}: {error}: decoded from {frame:02x?}"));
    let decoded = decode_within(message_type, &again, version, default_budget(&again))
        .unwrap_or_else(|error| panic!("{name} v{version}: {error}: re-encoded from {frame:02x?}"));
    assert_eq!(decoded.debug(), message.debug(), "{name} v{version}: changed by re-encoding {frame:02x?}");
    Ok(())
}

fn by_name() -> BTreeMap<&'static str, MessageType> {
    message_types().into_iter().map(|message_type| (message_type.name, message_type)).collect()
}

/// The golden lines of one kind, with their bytes.
fn samples(kind: &str) -> impl Iterator<Item = (Golden, Bytes)> {
    golden()
        .filter(move |line| line.kind == kind)
        .filter_map(|line| line.bytes.clone().map(|bytes| (line, bytes)))
}

fn overwritten(frame: &Bytes, position: usize, pattern: &[u8]) -> Bytes {
    let mut bytes = BytesMut::from(frame.as_ref());
    for (place, byte) in bytes.iter_mut().skip(position).zip(pattern) {
        *place = *byte;
    }
    bytes.freeze()
}

#[test]
fn every_truncation_is_an_error() {
    let message_types = by_name();
    for kind in ["high", "random"] {
        for (line, frame) in samples(kind) {
            let message_type = &message_types[line.message];
            for end in 0..frame.len() {
                let cut = frame.slice(..end);
                let outcome = decode_within(message_type, &cut, line.version, default_budget(&cut));
                assert!(
                    outcome.is_err(),
                    "{} v{}: truncated at {end} of {frame:02x?}",
                    line.message,
                    line.version
                );
            }
        }
    }
}

#[test]
fn trailing_byte_is_an_error() {
    let message_types = by_name();
    for (line, frame) in samples("high") {
        let mut longer = BytesMut::from(frame.as_ref());
        longer.extend_from_slice(&[0]);
        let longer = longer.freeze();
        let outcome =
            decode_within(&message_types[line.message], &longer, line.version, default_budget(&longer));
        let error = outcome.err();
        assert_eq!(
            error,
            Some(DecodeError::Trailing { remaining_bytes: 1 }),
            "{} v{}",
            line.message,
            line.version
        );
    }
}

#[test]
fn invalid_lengths_at_every_position_do_not_panic() {
    let patterns: [&[u8]; 8] = [
        &i32::MAX.to_be_bytes(),
        &(-2_i32).to_be_bytes(),
        &i32::MIN.to_be_bytes(),
        &i16::MAX.to_be_bytes(),
        &(-2_i16).to_be_bytes(),
        &[0xff, 0xff, 0xff, 0xff, 0x0f],
        &[0xff, 0xff, 0xff, 0xff, 0x7f],
        &[0x80, 0x80, 0x80, 0x80, 0x80],
    ];
    let message_types = by_name();
    let mut rejected: BTreeMap<&str, u32> = BTreeMap::new();
    for (line, frame) in samples("high") {
        for position in 0..frame.len() {
            // Apply two patterns per position, rotating with the version, so that every pattern reaches every field.
            let turn = position + usize::from(line.version.cast_unsigned());
            for pattern in patterns.iter().cycle().skip(turn * 2 % patterns.len()).take(2) {
                let hostile = overwritten(&frame, position, pattern);
                let budget_bytes = default_budget(&hostile);
                if let Err(error) = check(&message_types[line.message], &hostile, line.version, budget_bytes)
                {
                    *rejected.entry(kind_of(&error)).or_default() += 1;
                }
            }
        }
    }
    for kind in ["truncated", "length", "count", "null", "utf-8", "varint"] {
        assert!(rejected.get(kind).is_some_and(|&count| count > 100), "{kind} is too rare: {rejected:?}");
    }
}

fn kind_of(error: &DecodeError) -> &'static str {
    match error {
        DecodeError::Truncated { .. } => "truncated",
        DecodeError::Length { .. } => "length",
        DecodeError::Count { .. } => "count",
        DecodeError::Null { .. } => "null",
        DecodeError::Varint { .. } => "varint",
        DecodeError::Utf8 { .. } => "utf-8",
        DecodeError::Budget { .. } => "budget",
        DecodeError::TagSize { .. } => "tag size",
        DecodeError::Trailing { .. } => "trailing",
        DecodeError::Version { .. } => "version",
    }
}

#[test]
fn flipped_bits_do_not_panic() {
    let message_types = by_name();
    let mut random = SplitMix64(1);
    let mut accepted = 0_usize;
    for (line, frame) in samples("random") {
        for _ in 0..40 {
            let mut flipped = BytesMut::from(frame.as_ref());
            for _ in 0..=random.below(3) {
                let position = random.below(frame.len());
                if let Some(byte) = flipped.get_mut(position) {
                    *byte ^= 1 << random.below(8);
                }
            }
            let flipped = flipped.freeze();
            let outcome =
                check(&message_types[line.message], &flipped, line.version, default_budget(&flipped));
            accepted += usize::from(outcome.is_ok());
        }
    }
    assert!(accepted > 1_000, "only {accepted} inputs were accepted: too few to test round trips");
}

#[test]
fn random_bytes_do_not_panic() {
    // Favor bytes that are meaningful at the start of a value.
    const COMMON_BYTES: [u8; 8] = [0, 0, 0, 1, 2, 3, 0x7f, 0xff];
    let mut random = SplitMix64(2);
    let mut accepted = 0_usize;
    for message_type in message_types() {
        for version in message_type.min_version..=message_type.max_version {
            for _ in 0..150 {
                let frame: Bytes = (0..random.below(80))
                    .map(|_| match random.below(3) {
                        0 => random.next().to_le_bytes()[0],
                        _ => COMMON_BYTES[random.below(COMMON_BYTES.len())],
                    })
                    .collect();
                let mut outcome = check(&message_type, &frame, version, default_budget(&frame));
                if let Err(DecodeError::Trailing { remaining_bytes }) = outcome {
                    // A prefix of the frame is a valid message, so check that prefix on its own.
                    let front = frame.slice(..frame.len() - remaining_bytes);
                    outcome = check(&message_type, &front, version, default_budget(&front));
                }
                accepted += usize::from(outcome.is_ok());
            }
        }
    }
    assert!(accepted > 1_000, "only {accepted} inputs were accepted: too few to test round trips");
}

#[test]
fn large_frames_of_small_elements_stay_within_the_budget() {
    const FRAME_BYTES: usize = 16 << 10;
    let fills: [&[u8]; 6] = [&[0], &[1], &[2], &[0, 0, 0x40, 0], &[0, 0, 0, 1], &[0xff, 0xff, 1]];
    let mut rejected: BTreeMap<&str, u32> = BTreeMap::new();
    for message_type in message_types() {
        for version in message_type.min_version..=message_type.max_version {
            for fill in fills {
                // Use a count that fits in the frame, and elements of minimum size.
                for count in [&[0x80, 0x20][..], &[0, 0, 0x10, 0]] {
                    let body = fill.iter().copied().cycle();
                    let frame: Bytes = count.iter().copied().chain(body).take(FRAME_BYTES).collect();
                    for budget_bytes in [2_048, FRAME_BYTES] {
                        if let Err(error) = decode_within(&message_type, &frame, version, budget_bytes) {
                            *rejected.entry(kind_of(&error)).or_default() += 1;
                        }
                    }
                }
            }
        }
    }
    assert!(
        rejected.get("budget").is_some_and(|&count| count > 100),
        "too few inputs exceeded the budget: {rejected:?}"
    );
}

#[test]
fn unsupported_versions_are_errors() {
    for message_type in message_types() {
        for version in [i16::MIN, -1, message_type.min_version - 1, message_type.max_version + 1, i16::MAX] {
            let frame = Bytes::from_static(&[0; 64]);
            let error = decode_within(&message_type, &frame, version, 0).err();
            assert_eq!(error, Some(DecodeError::Version { message: message_type.kafka_name, version }));
            assert!((message_type.default)().encode(version).is_err(), "{} v{version}", message_type.name);
        }
    }
}
