"""Compressed streams of each codec, and whether a broker must accept them: only if Kafka's consumers can read them.

Each stream is built by hand around the same two records. A broker that accepts an unreadable stream stores a batch
that blocks Java consumers permanently.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator

from record_helpers import GOOD

from wire import record, uvarint

MASK = 0xFFFFFFFF
PRIMES = 2654435761, 2246822519, 3266489917, 668265263, 374761393

Case = tuple[str, bytes, bool]


def _rotate_left(value: int, bits: int) -> int:
    return (value << bits | value >> (32 - bits)) & MASK


def xxh32(data: bytes) -> int:
    """xxHash with 32 bits and seed 0, which LZ4 frames use."""
    p1, p2, p3, p4, p5 = PRIMES
    at = len(data) // 16 * 16
    value = p5
    if at:
        lanes = [(p1 + p2) & MASK, p2, 0, -p1 & MASK]
        for start in range(0, at, 16):
            for lane, word in enumerate(struct.unpack_from("<4I", data, start)):
                lanes[lane] = _rotate_left((lanes[lane] + word * p2) & MASK, 13) * p1 & MASK
        value = sum(_rotate_left(lane, bits) for lane, bits in zip(lanes, (1, 7, 12, 18), strict=True))
    value = (value + len(data)) & MASK
    while at + 4 <= len(data):
        (word,) = struct.unpack_from("<I", data, at)
        value = _rotate_left((value + word * p3) & MASK, 17) * p4 & MASK
        at += 4
    for byte in data[at:]:
        value = _rotate_left((value + byte * p5) & MASK, 11) * p1 & MASK
    value = (value ^ value >> 15) * p2 & MASK
    value = (value ^ value >> 13) * p3 & MASK
    return value ^ value >> 16


def u32(value: int) -> bytes:
    return struct.pack("<I", value)


def plain(data: bytes, *, is_checked: bool = False) -> bytes:
    """A block of an LZ4 frame that stores its bytes."""
    return u32(len(data) | 0x80000000) + data + (u32(xxh32(data)) if is_checked else b"")


def packed(data: bytes, *, is_checked: bool = False) -> bytes:
    """A block of an LZ4 frame that is compressed: one run of literals."""
    length = len(data)
    block = bytes([min(length, 15) << 4]) + (bytes([length - 15]) if length >= 15 else b"") + data
    return u32(len(block)) + block + (u32(xxh32(block)) if is_checked else b"")


def repeating(literals: int) -> bytes:
    """A block of an LZ4 frame with a run of one value, encoded as a match, followed by `literals` literals."""
    records = record(0, b"a") + record(1, b"b" * 40)
    start = records.index(b"b" * 40) + 1
    match = len(records) - start - literals
    block = bytes([0xFF, start - 15]) + records[:start] + b"\x01\x00" + bytes([match - 19])
    if literals:
        block += bytes([literals << 4]) + records[-literals:]
    return u32(len(block)) + block


def lz4(
    blocks: bytes, flags: int = 0x60, size: int = 0x40, fields: bytes = b"", wrong: int = 0, end: bytes = bytes(4)
) -> bytes:
    """An LZ4 frame; `wrong` is added to its header checksum."""
    descriptor = bytes([flags, size]) + fields
    check = (xxh32(descriptor) >> 8) + wrong & 0xFF
    return b"\x04\x22\x4d\x18" + descriptor + bytes([check]) + blocks + end


def lz4_cases() -> Iterator[Case]:
    blocks = plain(GOOD)
    half = len(GOOD) // 2
    whole = lz4(blocks)
    yield "a stored block", whole, True
    yield "a compressed block", lz4(packed(GOOD)), True
    yield "two blocks", lz4(packed(GOOD[:half]) + plain(GOOD[half:])), True
    yield "a block for each byte", lz4(b"".join(packed(GOOD[at : at + 1]) for at in range(len(GOOD)))), True
    for size, expected in [(0x30, False), (0x40, True), (0x50, True), (0x60, True), (0x70, True)]:
        yield f"block size {size >> 4}", lz4(blocks, size=size), expected
    yield "a reserved bit after the block size", lz4(blocks, size=0x41), False
    yield "a reserved bit before the block size", lz4(blocks, size=0xC0), False
    yield "blocks that may depend on earlier blocks", lz4(blocks, flags=0x40), False
    yield "version 0", lz4(blocks, flags=0x20), False
    yield "version 2", lz4(blocks, flags=0xA0), False
    yield "a dictionary", lz4(blocks, flags=0x61, fields=u32(1)), False
    yield "a reserved flag", lz4(blocks, flags=0x62), False
    yield "a wrong checksum of the header", lz4(blocks, wrong=1), False
    # Before message format 1, Kafka's clients included the magic number in the header checksum.
    old = xxh32(whole[:6]) >> 8 & 0xFF
    yield "the old checksum of the header", whole[:6] + bytes([old]) + whole[7:], False
    yield "a content size", lz4(blocks, flags=0x68, fields=struct.pack("<Q", len(GOOD))), True
    yield "a wrong size", lz4(blocks, flags=0x68, fields=struct.pack("<Q", 7)), True
    yield "a checksum of the contents", lz4(blocks + bytes(4) + u32(xxh32(GOOD)), flags=0x64, end=b""), True
    yield "a wrong checksum of the contents", lz4(blocks + bytes(4) + u32(7), flags=0x64, end=b""), True
    yield "no checksum of the contents", lz4(blocks, flags=0x64), False
    for name, block in [("stored", plain), ("compressed", packed)]:
        checked = block(GOOD, is_checked=True)
        yield f"a checksum of a {name} block", lz4(checked, flags=0x70), True
        yield f"a wrong checksum of a {name} block", lz4(checked[:-1] + bytes([checked[-1] ^ 1]), flags=0x70), False
    yield "no checksum of a block", lz4(blocks, flags=0x70), False
    yield "a missing end", lz4(blocks, end=b""), False
    yield "half an end", lz4(blocks, end=bytes(2)), False
    yield "a stored block of no bytes as the end", lz4(blocks, end=u32(0x80000000)), True
    yield "a block that is too long", lz4(plain(GOOD + bytes(1 << 16))), False
    yield "garbage after the frame", whole + b"garbage garbage", True
    yield "one more byte after the frame", whole + b"\x04", True
    yield "a second frame", whole + lz4(plain(GOOD)), True
    yield "records in two frames", lz4(plain(GOOD[:half])) + lz4(plain(GOOD[half:])), False
    yield "an empty frame at the start", lz4(b"") + whole, False
    yield "a skippable frame at the start", b"\x50\x2a\x4d\x18" + u32(3) + b"abc" + whole, False
    yield "a compressed block of no bytes after the records", lz4(blocks + u32(1) + b"\0"), True
    yield "more bytes after that", lz4(blocks + u32(1) + b"\0" + plain(b"more")), True
    yield "a frame that is truncated in its header", whole[:6], False
    yield "no frame", b"", False
    for literals, expected in [(0, False), (3, False), (4, True), (12, True)]:
        yield f"a match and {literals} more bytes", lz4(repeating(literals)), expected


def gzip(data: bytes, flags: int = 0, fields: bytes = b"", crc: int = 0, size: int = 0) -> bytes:
    """A gzip member; `crc` and `size` are XORed into its trailer."""
    deflate = zlib.compressobj(1, zlib.DEFLATED, -15)
    body = deflate.compress(data) + deflate.flush()
    head = b"\x1f\x8b\x08" + bytes([flags]) + bytes(6) + fields
    return head + body + u32(zlib.crc32(data) ^ crc) + u32(len(data) ^ size)


def gzip_cases() -> Iterator[Case]:
    half = len(GOOD) // 2
    whole = gzip(GOOD)
    yield "one member", whole, True
    yield "records in two members", gzip(GOOD[:half]) + gzip(GOOD[half:]), True
    yield "an empty member at the start", gzip(b"") + whole, True
    yield "an empty member at the end", whole + gzip(b""), True
    yield "too many records in a second member", whole + whole, False
    yield "garbage after the member", whole + b"garbage garbage garbage garbage", True
    yield "one more byte after the member", whole + b"\x1f", True
    yield "half a member after the member", whole + gzip(b"")[:10], False
    yield "half a header after the member", whole + gzip(b"")[:9], True
    yield "most of a member after the member", whole + gzip(b"")[:19], False
    yield "a damaged member after the member", whole + gzip(b"", crc=1), False
    yield "a wrong checksum", gzip(GOOD, crc=1), False
    yield "a wrong size", gzip(GOOD, size=1), False
    yield "plain text", gzip(GOOD, flags=1), True
    yield "a name and a comment", gzip(GOOD, flags=0x18, fields=b"name\0comment\0"), True
    yield "extra fields", gzip(GOOD, flags=4, fields=b"\x03\x00abc"), True
    yield "extra fields longer than the member", gzip(GOOD, flags=4, fields=b"\xff\xff"), False
    head = gzip(GOOD, flags=2)[:10]
    check = struct.pack("<H", zlib.crc32(head) & 0xFFFF)
    yield "a checksum of the header", gzip(GOOD, flags=2, fields=check), True
    yield "a wrong checksum of the header", gzip(GOOD, flags=2, fields=b"\0\0"), False
    yield "a reserved flag", gzip(GOOD, flags=0x20), True
    yield "another method", b"\x1f\x8b\x07" + whole[3:], False
    yield "a missing end", whole[:-8], False
    yield "half an end", whole[:-3], False
    yield "no member", b"", False


SNAPPY_HEADER = b"\x82SNAPPY\x00"


def literal(data: bytes) -> bytes:
    """A raw snappy block of one literal."""
    return uvarint(len(data)) + (bytes([62 << 2]) + u32(len(data) - 1)[:3] + data if data else b"")


def chunk(block: bytes) -> bytes:
    return struct.pack(">i", len(block)) + block


def snappy(*blocks: bytes, version: int = 1, compatible: int = 1) -> bytes:
    """A stream of snappy-java."""
    return SNAPPY_HEADER + struct.pack(">ii", version, compatible) + b"".join(chunk(block) for block in blocks)


def snappy_cases() -> Iterator[Case]:
    half = len(GOOD) // 2
    whole = snappy(literal(GOOD))
    yield "one block", whole, True
    yield "two blocks", snappy(literal(GOOD[:half]), literal(GOOD[half:])), True
    yield "two streams", snappy(literal(GOOD[:half])) + snappy(literal(GOOD[half:])), True
    yield "a stream without blocks at the start", snappy() + whole, True
    yield "a stream without blocks at the end", whole + snappy(), True
    yield "a raw block", literal(GOOD), True
    yield "two raw blocks", literal(GOOD[:half]) + literal(GOOD[half:]), False
    yield "an empty block at the start", snappy(literal(b""), literal(GOOD)), True
    yield "an empty block at the end", snappy(literal(GOOD), literal(b"")), True
    yield "an empty block and more at the end", snappy(literal(GOOD), literal(b""), literal(b"more")), False
    yield "a newer version", snappy(literal(GOOD), version=9), True
    yield "a version that only newer ones read", snappy(literal(GOOD), version=9, compatible=9), True
    yield "version 0", snappy(literal(GOOD), version=0), True
    yield "version 0 at the end", whole + snappy(version=0), False
    yield "half a header at the end", whole + SNAPPY_HEADER, False
    yield "bytes that resemble a header at the end", whole + SNAPPY_HEADER[:4] + b"garbage garbage", True
    yield "one more byte at the end", whole + b"\x00", True
    yield "three more bytes at the end", whole + b"\x00\x00\x00", True
    yield "a block of length 0 at the end", whole + bytes(4), False
    yield "a block that is truncated at the end", whole + chunk(literal(b"abc"))[:-1], False
    yield "a negative length at the end", whole + b"\xff\xff\xff\xff", False
    yield "garbage at the end", whole + b"garbage garbage", False
    yield "a block longer than its declared length", snappy(uvarint(3) + literal(GOOD)[1:]), False
    yield "half a header", whole[:8], False
    yield "a header alone", whole[:16], False
    yield "no stream", b"", False


def zstd(data: bytes, check: bytes | None = None, flags: int = 0) -> bytes:
    """A zstd frame: a single segment with its size in four bytes, then one raw block."""
    head = b"\x28\xb5\x2f\xfd" + bytes([0xA0 | flags | (4 if check is not None else 0)])
    return head + u32(len(data)) + u32(len(data) << 3 | 1)[:3] + data + (check or b"")


def zstd_cases() -> Iterator[Case]:
    half = len(GOOD) // 2
    whole = zstd(GOOD)
    yield "one frame", whole, True
    yield "records in two frames", zstd(GOOD[:half]) + zstd(GOOD[half:]), True
    yield "an empty frame at the start", zstd(b"") + whole, True
    yield "an empty frame at the end", whole + zstd(b""), True
    yield "a skippable frame at the start", b"\x50\x2a\x4d\x18" + u32(3) + b"abc" + whole, True
    yield "a skippable frame at the end", whole + b"\x50\x2a\x4d\x18" + u32(3) + b"abc", True
    yield "a wrong checksum", zstd(GOOD, bytes(4)), False
    yield "no checksum", zstd(GOOD, b""), False
    yield "a reserved bit", zstd(GOOD, flags=8), False
    yield "an unused bit", zstd(GOOD, flags=16), True
    yield "garbage at the end", whole + b"garbage garbage", False
    yield "one more byte at the end", whole + b"\x28", True
    yield "half a frame at the end", whole + whole[:9], True
    yield "records in two frames of which one is truncated", zstd(GOOD[:half]) + zstd(GOOD[half:], b""), True
    yield "a missing end", whole[:-1], False
    yield "no frame", b"", False


CASES = {"gzip": gzip_cases, "snappy": snappy_cases, "lz4": lz4_cases, "zstd": zstd_cases}


if __name__ == "__main__":
    # Print the table for the tests of crates/chronik-protocol, which have long blocks of their own.
    for name, cases in CASES.items():
        for label, stream, is_accepted in [case for case in cases() if len(case[1]) < 1000]:
            print(name, "taken" if is_accepted else "refused", stream.hex() or "-", label)
