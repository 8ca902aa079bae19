"""Checks that a partition's replicas are byte-identical, and that their batches are intact."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass, field, fields
from pathlib import Path

from crc32c import crc32c

HEADER_BYTES = 61
# A batch's checksum covers everything after the checksum field.
CRC_AT, CRC_FROM = 17, 21
COMPRESSION_MASK, CONTROL_BIT = 0x07, 0x20
MESSAGES_MAX = 20


@dataclass
class Verdict:
    """The number of violations of each kind, and the messages of the first few."""

    corrupt: int = 0
    different_bytes: int = 0
    record_count: int = 0
    byte_count: int = 0
    messages: list[str] = field(default_factory=list)

    def report(self, kind: str, message: str, count: int = 1) -> None:
        """Count a violation, and keep its message if it is among the first."""
        setattr(self, kind, getattr(self, kind) + count)
        if len(self.messages) < MESSAGES_MAX:
            self.messages.append(f"{kind}: {message}")

    def add(self, other: Verdict) -> None:
        """Merge the verdict of another partition."""
        for part in fields(self):
            if part.name != "messages":
                setattr(self, part.name, getattr(self, part.name) + getattr(other, part.name))
        self.messages += other.messages

    def is_valid(self) -> bool:
        """Whether there are no violations."""
        return self.corrupt == 0 and self.different_bytes == 0


def varint(data: bytes, at: int) -> tuple[int, int]:
    """Decode a zigzag varint, and return it and the position after it."""
    shift = result = 0
    while True:
        byte = data[at]
        at += 1
        result |= (byte & 0x7F) << shift
        if byte < 0x80:
            return (result >> 1) ^ -(result & 1), at
        shift += 7


def batches(data: bytes) -> Iterator[tuple[int, int, int]]:
    """Yield the start, end and base offset of each batch. Stops at bytes that are not a batch."""
    at, size = 0, len(data)
    while at + HEADER_BYTES <= size:
        base_offset, length = struct.unpack_from(">qi", data, at)
        end = at + 12 + length
        if length < HEADER_BYTES - 12 or end > size:
            return
        yield at, end, base_offset
        at = end


def values(data: bytes, at: int, end: int) -> Iterator[bytes]:
    """Yield the value of each record in an uncompressed batch."""
    position = at + HEADER_BYTES
    while position < end:
        size, position = varint(data, position)
        following = position + size
        # The attributes are followed by the timestamp delta, the offset delta, the key and the value.
        _, position = varint(data, position + 1)
        _, position = varint(data, position)
        key_size, position = varint(data, position)
        position += max(key_size, 0)
        value_size, position = varint(data, position)
        yield data[position : position + max(value_size, 0)]
        position = following


def check_batches(data: bytes, verdict: Verdict, label: str) -> None:
    """Check the batches of a log, and count its records."""
    covered = newest_epoch = next_offset = 0
    for at, end, base_offset in batches(data):
        if base_offset != next_offset:
            verdict.report("corrupt", f"{label}: a batch begins at {base_offset} instead of {next_offset}")
        epoch, attributes, last_delta, count = struct.unpack_from(">i5xhi30xi", data, at + 12)
        if struct.unpack_from(">I", data, at + CRC_AT)[0] != crc32c(data[at + CRC_FROM : end]):
            verdict.report("corrupt", f"{label}: the batch at {base_offset} fails its checksum")
        if epoch < newest_epoch:
            verdict.report("corrupt", f"{label}: the batch at {base_offset} has epoch {epoch}, after {newest_epoch}")
        if attributes & (COMPRESSION_MASK | CONTROL_BIT):
            verdict.report("corrupt", f"{label}: the batch at {base_offset} has attributes {attributes:#x}")
        if count != last_delta + 1:
            verdict.report("corrupt", f"{label}: {count} records in the batch at {base_offset}, not {last_delta + 1}")
        covered, newest_epoch, next_offset = end, max(newest_epoch, epoch), base_offset + last_delta + 1
        verdict.record_count += count
    if covered != len(data):
        verdict.report("corrupt", f"{label}: {len(data) - covered} bytes at the end are not a batch")


def compare(replicas: dict[str, bytes], verdict: Verdict, label: str) -> None:
    """Check that all replicas of a partition are identical."""
    names = sorted(replicas)
    first = replicas[names[0]]
    for name in names[1:]:
        other = replicas[name]
        if other == first:
            continue
        common = min(len(first), len(other))
        positions = [at for at, pair in enumerate(zip(first, other, strict=False)) if pair[0] != pair[1]]
        differing = len(positions) + max(len(first), len(other)) - common
        begin = positions[0] if positions else common
        message = f"{label}: {differing} bytes of {name} ({len(other)}) differ from {names[0]} ({len(first)})"
        verdict.report("different_bytes", f"{message}, the first at {begin}", differing)


def segments(directory: Path) -> bytes:
    """Return the contents of a partition's segment files."""
    return b"".join(path.read_bytes() for path in sorted(directory.glob("*.log")))
