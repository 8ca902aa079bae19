"""Batches with a valid header and invalid records, in every codec, and record checks that depend on topic configs.

The compressed streams are built by hand from uncompressed blocks, which gives exact control over the invalid bytes.
"""

from __future__ import annotations

import gzip
import struct
import time
from dataclasses import replace

import pytest
from record_helpers import CODECS, GOOD, produce_v8, topic_with

from checks import expect
from wire import (
    FETCH,
    LIST_OFFSETS,
    PRODUCE,
    Batch,
    Connection,
    array,
    batch,
    fetch,
    i8,
    i16,
    i32,
    i64,
    produce,
    produce_body,
    record,
    string,
    varint,
)

pytestmark = [pytest.mark.suite("raw"), pytest.mark.full]

UNKNOWN_SERVER_ERROR, MESSAGE_TOO_LARGE, INVALID_TIMESTAMP, INVALID_RECORD = -1, 10, 32, 87


def _xxh32(data: bytes) -> int:
    """xxHash of fewer than 16 bytes: enough for an LZ4 frame header."""
    mask, p2, p3, p5 = 0xFFFFFFFF, 2246822519, 3266489917, 374761393
    value = (p5 + len(data)) & mask
    for byte in data:
        value = (value + byte * p5) & mask
        value = ((value << 11 | value >> 21) & mask) * 2654435761 & mask
    value = (value ^ value >> 15) * p2 & mask
    value = (value ^ value >> 13) * p3 & mask
    return value ^ value >> 16


def stored(codec: str, data: bytes) -> bytes:
    """Compress bytes with a codec."""
    if codec == "gzip":
        return gzip.compress(data, 1)
    if codec == "snappy":
        # The total length and then one literal, in a stream as snappy-java writes it.
        length, literal = b"", len(data)
        while literal >= 0x80:
            length += bytes([literal & 0x7F | 0x80])
            literal >>= 7
        block = length + bytes([literal])
        if data:
            block += bytes([62 << 2]) + struct.pack("<I", len(data) - 1)[:3] + data
        return b"\x82SNAPPY\x00" + struct.pack(">iii", 1, 1, len(block)) + block
    if codec == "lz4":
        descriptor = bytes([0x60, 0x70])
        check = bytes([_xxh32(descriptor) >> 8 & 0xFF])
        block = struct.pack("<I", len(data) | 0x80000000) + data
        return b"\x04\x22\x4d\x18" + descriptor + check + block + bytes(4)
    if codec == "zstd":
        # A single segment with its size in four bytes, then one raw block, the last.
        block = struct.pack("<I", len(data) << 3 | 1)[:3] + data
        return b"\x28\xb5\x2f\xfd\xa0" + struct.pack("<I", len(data)) + block
    return data


def packed(codec: str, records: bytes, count: int, **fields: int) -> bytes:
    """A batch of these records in this codec."""
    now_ms = int(time.time() * 1000)
    settings = {"base_timestamp_ms": now_ms, "max_timestamp_ms": now_ms, "attributes": CODECS[codec], **fields}
    return Batch(stored(codec, records), count, **settings).encode()


def body(delta: int = 0, key: bytes | None = b"k", value: bytes = b"v", stamp: int = 0, tail: bytes = b"\x00") -> bytes:
    """The fields of a record; the tail is its headers with their count."""
    fields = i8(0) + varint(stamp) + varint(delta)
    fields += varint(-1) if key is None else varint(len(key)) + key
    return fields + varint(len(value)) + value + tail


def sized(fields: bytes) -> bytes:
    return varint(len(fields)) + fields


def assert_rejected(connection: Connection, topic: str, label: str, records: bytes, code: int) -> None:
    """Assert that a produce fails with this code, names no record and appends nothing."""
    before = fetch(connection, topic)[1]
    expect(label, produce_v8(connection, topic, records)[:2], (code, []))
    expect(f"{label}: high watermark", fetch(connection, topic)[1], before)


def test_malformed_records_are_rejected(bootstrap: str) -> None:
    invalid_batches = [
        ("a record count that is too high", GOOD, 3),
        ("a record count that is too low", GOOD, 1),
        ("bytes after the last record", GOOD + b"xx", 2),
        ("a negative length", varint(-5) + GOOD, 2),
        ("a record longer than its fields", sized(body() + b"zz"), 1),
        ("a record shorter than its fields", sized(body()[:-3]), 1),
        ("a negative number of headers", sized(body(tail=varint(-1))), 1),
        ("a header without a key", sized(body(tail=varint(1) + varint(-1) + varint(-1))), 1),
        ("missing headers", sized(body(tail=varint(5))), 1),
        ("a key longer than the record", sized(i8(0) + varint(0) + varint(0) + varint(100) + b"k"), 1),
        ("a record of no bytes", b"\x00", 1),
        ("no records with a count of 1", b"", 1),
    ]
    with Connection(bootstrap) as connection:
        topic = topic_with(connection)
        for codec in CODECS:
            expect(f"{codec}: good", produce_v8(connection, topic, packed(codec, GOOD, 2)), (0, [], False))
            for label, records, count in invalid_batches:
                assert_rejected(connection, topic, f"{codec}: {label}", packed(codec, records, count), INVALID_RECORD)
            for deltas in [(1,), (0, 0), (0, 2)]:
                # Kafka accepts these in uncompressed batches.
                if codec != "none":
                    invalid = b"".join(sized(body(delta)) for delta in deltas)
                    code, indexes, _ = produce_v8(connection, topic, packed(codec, invalid, len(deltas)))
                    expect(f"{codec}: offsets {deltas}", (code != 0, indexes), (True, []))


def test_invalid_compressed_streams_are_rejected(bootstrap: str) -> None:
    now_ms = int(time.time() * 1000)
    with Connection(bootstrap) as connection:
        topic = topic_with(connection)
        for codec in [codec for codec in CODECS if codec != "none"]:
            stream = stored(codec, GOOD)
            half = stream[: len(stream) // 2]
            for label, data in [("garbage", b"garbage garbage"), ("cut", stream[:-3]), ("half", half)]:
                good = Batch(data, 2, CODECS[codec], base_timestamp_ms=now_ms, max_timestamp_ms=now_ms)
                assert_rejected(connection, topic, f"{codec}: {label}", good.encode(), UNKNOWN_SERVER_ERROR)
        for number in (5, 7):
            unknown = replace(batch(b"a"), attributes=number).encode()
            assert_rejected(connection, topic, f"codec {number}", unknown, UNKNOWN_SERVER_ERROR)


def test_wrong_max_timestamp_is_corrected(bootstrap: str) -> None:
    with Connection(bootstrap) as connection:
        topic = topic_with(connection)
        now_ms = int(time.time() * 1000)
        for offset, codec in enumerate(CODECS):
            # The broker corrects the header's max timestamp: lookups by time rely on it.
            invalid = packed(codec, record(0, b"a"), 1, base_timestamp_ms=now_ms + offset, max_timestamp_ms=1)
            expect(f"{codec}: produce", produce(connection, topic, invalid), (0, offset))
            requested = i32(-1) + array(string(topic) + array(i32(0) + i64(now_ms + offset)))
            reader = connection.request(LIST_OFFSETS, 1, requested)
            reader.i32(), reader.string(), reader.i32(), reader.i32()
            expect(f"{codec}: lookup", (reader.i16(), reader.i64(), reader.i64()), (0, now_ms + offset, offset))


def test_each_record_timestamp_is_validated(bootstrap: str) -> None:
    now_ms = int(time.time() * 1000)
    week_ms = 7 * 86_400_000
    with Connection(bootstrap) as connection:
        topic = topic_with(connection, message_timestamp_before_max_ms=str(week_ms))
        late = sized(body()) + sized(body(1, stamp=week_ms)) + sized(body(2)) + sized(body(3, stamp=-2 * week_ms))
        for codec, number in CODECS.items():
            response = produce_v8(connection, topic, packed(codec, late, 4))
            expect(f"{codec}: next week and the week before last", response, (INVALID_TIMESTAMP, [1, 3], True))
            response = produce_v8(connection, topic, packed(codec, GOOD, 2, base_timestamp_ms=-1, max_timestamp_ms=-1))
            expect(f"{codec}: no timestamps", response, (0, [], False))
            response = produce_v8(connection, topic, packed(codec, GOOD, 2, attributes=number | 8))
            expect(f"{codec}: the broker's type", response, (0, [], False))
        topic = topic_with(connection, message_timestamp_type="LogAppendTime", message_timestamp_before_max_ms="1")
        for codec, number in CODECS.items():
            old = packed(codec, GOOD, 2, base_timestamp_ms=5, max_timestamp_ms=5)
            reader = connection.request(PRODUCE, 7, produce_body(topic, old))
            reader.i32(), reader.string(), reader.i32(), reader.i32()
            code, _, stamp = reader.i16(), reader.i64(), reader.i64()
            expect(f"{codec}: log append time", (code, now_ms - 5000 <= stamp), (0, True))
            response = produce_v8(connection, topic, packed(codec, GOOD, 2, attributes=number | 8))
            expect(f"{codec}: log append time of the producer", response, (INVALID_TIMESTAMP, [0, 1], True))


def test_compacted_topic_rejects_records_without_keys(bootstrap: str) -> None:
    mixed = sized(body()) + sized(body(1, key=None)) + sized(body(2, key=b"")) + sized(body(3, key=None))
    with Connection(bootstrap) as connection:
        for policy in ("compact", "compact,delete"):
            topic = topic_with(connection, cleanup_policy=policy)
            for codec in CODECS:
                response = produce_v8(connection, topic, packed(codec, mixed, 4))
                expect(f"{policy}, {codec}: no key", response, (INVALID_RECORD, [1, 3], True))
                expect(f"{policy}, {codec}: keys", produce(connection, topic, packed(codec, GOOD, 2))[0], 0)
            expect(f"{policy}: high watermark", fetch(connection, topic)[1], 2 * len(CODECS))


def test_batches_are_stored_in_the_topic_codec(bootstrap: str) -> None:
    with Connection(bootstrap) as connection:
        for name, number in {**CODECS, "producer": -1}.items():
            topic = topic_with(connection, compression_type="uncompressed" if name == "none" else name)
            for offset, codec in enumerate(CODECS):
                sent = packed(codec, GOOD, 2)
                expect(f"{codec} to {name}", produce(connection, topic, sent), (0, 2 * offset))
                code, _, kept = fetch(connection, topic, offset=2 * offset)
                expect(f"{codec} to {name}: fetch", code, 0)
                codec_kept = struct.unpack_from(">h", kept, 21)[0] & 7
                expect(f"{codec} to {name}: codec", codec_kept, CODECS[codec] if number < 0 else number)
                if codec_kept == CODECS[codec]:
                    expect(f"{codec} to {name}: stored unchanged", kept[16:], sent[16:])
                elif codec_kept == 0:
                    expect(f"{codec} to {name}: records", kept[61:], GOOD)


def test_size_limit_applies_before_and_after_recompression(bootstrap: str) -> None:
    large = sized(body(value=b"x" * 50_000))
    tight = gzip.compress(large)
    with Connection(bootstrap) as connection:
        for compression, code in [("producer", 0), ("gzip", 0), ("uncompressed", MESSAGE_TOO_LARGE)]:
            topic = topic_with(connection, compression_type=compression, max_message_bytes="20000")
            now_ms = int(time.time() * 1000)
            small = Batch(tight, 1, 1, base_timestamp_ms=now_ms, max_timestamp_ms=now_ms).encode()
            expect(f"{compression}: compressed", produce(connection, topic, small)[0], code)
            response = produce(connection, topic, packed("none", large, 1))[0]
            expect(f"{compression}: not compressed", response, MESSAGE_TOO_LARGE)


def test_last_entry_wins_if_a_request_repeats_a_partition(bootstrap: str) -> None:
    def entry(topic: str, *places: bytes) -> bytes:
        return string(topic) + array(*places)

    def records(data: bytes) -> bytes:
        return i32(0) + i32(len(data)) + data

    def place(offset: int) -> bytes:
        return i32(0) + i32(-1) + i64(offset) + i64(0) + i32(1 << 20)

    first, last = packed("none", GOOD, 2), batch(b"the last one").encode()
    with Connection(bootstrap) as connection:
        one, other = topic_with(connection), topic_with(connection)
        for topics, end in [
            ([entry(one, records(first), records(last))], 1),
            ([entry(one, records(first)), entry(other, records(first)), entry(one, records(last))], 2),
        ]:
            reader = connection.request(PRODUCE, 7, string(None) + i16(-1) + i32(10_000) + array(*topics))
            returned = 0
            for _ in range(reader.i32()):
                reader.string()
                for _ in range(reader.i32()):
                    expect("index and error", (reader.i32(), reader.i16()), (0, 0))
                    reader.take(24)
                    returned += 1
            expect("number of responses", returned, min(len(topics), 2))
            code, high_watermark, kept = fetch(connection, one)
            expect("stored records", (code, high_watermark, kept.count(b"the last one")), (0, end, end))
        head = i32(-1) + i32(0) + i32(1) + i32(1 << 20) + i8(0) + i32(0) + i32(-1)
        requested = array(entry(one, place(0), place(1)), entry(one, place(2)))
        reader = connection.request(FETCH, 10, head + requested + array())
        reader.i32(), reader.i16(), reader.i32()
        expect("topics of a fetch", (reader.i32(), reader.string(), reader.i32()), (1, one, 1))
        reader.take(4 + 2 + 8 + 8 + 8 + 4)
        expect("bytes from the last offset", reader.i32(), 0)
