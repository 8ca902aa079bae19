"""Checks one partition's replicas against the acknowledged and consumed records.

An acknowledged record must be in the log at its offset, exactly once, and after its producer's earlier records. The log
holds only records that were sent, all replicas are byte-identical, and the consumer saw exactly the log. A run has
millions of records, so each value is reduced to one integer (see `journal`).
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, fields
from pathlib import Path

from crc32c import crc32c
from journal import NO_CODE, NUMBER_BITS, code_of, decode, letter_of, number_of

HEADER_BYTES = 61
# A batch's checksum covers everything after the checksum field.
CRC_AT, CRC_FROM = 17, 21
COMPRESSION_MASK, CONTROL_BIT = 0x07, 0x20
MESSAGES_MAX = 20
# A gap of more offsets than this is reported, and ends the scan.
HOLE_MAX = 1_000_000
# The sequence limit of a producer that did not report how many records it sent.
ANY_NUMBER = 1 << NUMBER_BITS
# Shorter pauses between two acknowledgements of a partition are normal.
GAP_MS_MIN = 100

Entries = Iterable[tuple[int, int, int]]
"""Offset, code and time."""


@dataclass
class Verdict:
    """The number of violations of each kind, and the messages of the first few."""

    lost: int = 0
    misplaced: int = 0
    duplicated: int = 0
    reordered: int = 0
    unknown: int = 0
    corrupt: int = 0
    unseen: int = 0
    different_bytes: int = 0
    record_count: int = 0
    acknowledged_count: int = 0
    byte_count: int = 0
    seen_count: int = 0
    # Records acknowledged as duplicates, whose offset the broker no longer knew.
    without_offset_count: int = 0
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
        kinds = (self.lost, self.misplaced, self.duplicated, self.reordered, self.unknown, self.corrupt, self.unseen)
        return not any(kinds) and self.different_bytes == 0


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


def codes(data: bytes, verdict: Verdict, label: str) -> array[int]:
    """Return the codes of a partition's values, indexed by offset."""
    found = array("q")
    covered = newest_epoch = 0
    for at, end, base_offset in batches(data):
        covered = end
        if base_offset != len(found):
            verdict.report("corrupt", f"{label}: a batch begins at {base_offset} instead of {len(found)}")
            if not len(found) < base_offset <= len(found) + HOLE_MAX:
                break
            found.extend([NO_CODE] * (base_offset - len(found)))
        epoch, attributes, last_delta = struct.unpack_from(">i5xhi", data, at + 12)
        if struct.unpack_from(">I", data, at + CRC_AT)[0] != crc32c(data[at + CRC_FROM : end]):
            verdict.report("corrupt", f"{label}: the batch at {base_offset} fails its checksum")
        if epoch < newest_epoch:
            verdict.report("corrupt", f"{label}: the batch at {base_offset} has epoch {epoch}, after {newest_epoch}")
        newest_epoch = max(newest_epoch, epoch)
        if attributes & (COMPRESSION_MASK | CONTROL_BIT):
            verdict.report("corrupt", f"{label}: the batch at {base_offset} has attributes {attributes:#x}")
            found.extend([NO_CODE] * (last_delta + 1))
            continue
        batch_codes = [code_of(value) for value in values(data, at, end)]
        if len(batch_codes) != last_delta + 1:
            verdict.report(
                "corrupt", f"{label}: {len(batch_codes)} records in the batch at {base_offset}, not {last_delta + 1}"
            )
        found.extend(batch_codes)
    if covered != len(data):
        verdict.report("corrupt", f"{label}: {len(data) - covered} bytes at the end are not a batch")
    return found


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


def check_order(found: array[int], sent_below: dict[str, int], verdict: Verdict, label: str) -> None:
    """Check that each producer's values occur in order and at most once, and that there are no other values."""
    newest: dict[str, int] = {}
    verdict.record_count += len(found)
    for offset, value_code in enumerate(found):
        letter, number = ("", 0) if value_code == NO_CODE else (letter_of(value_code), number_of(value_code))
        if value_code == NO_CODE or number >= sent_below.get(letter, 0):
            verdict.report("unknown", f"{label} offset {offset} holds {decode(value_code)}, which was never sent")
            continue
        last = newest.get(letter, -1)
        if number <= last:
            kind = "duplicated" if number == last else "reordered"
            verdict.report(
                kind, f"{label} offset {offset} holds {decode(value_code)} after {decode(value_code - number + last)}"
            )
        else:
            newest[letter] = number


def check_acknowledged(found: array[int], entries: Entries, verdict: Verdict, label: str) -> list[tuple[int, int]]:
    """Check a producer's acknowledgements, and return the start and end time of each pause between them."""
    gaps: list[tuple[int, int]] = []
    present: set[int] | None = None
    without_offset: set[int] = set()
    size, last_ms = len(found), None
    for offset, value_code, at_ms in entries:
        verdict.acknowledged_count += 1
        if last_ms is not None and at_ms - last_ms >= GAP_MS_MIN:
            gaps.append((last_ms, at_ms))
        last_ms = at_ms
        if 0 <= offset < size and found[offset] == value_code:
            continue
        if offset < 0:
            without_offset.add(value_code)
            continue
        present = set(found) if present is None else present
        other = decode(found[offset]) if 0 <= offset < size else "nothing"
        kind = "misplaced" if value_code in present else "lost"
        verdict.report(kind, f"{label}: {decode(value_code)} was acknowledged at {offset}, which holds {other}")
    verdict.without_offset_count += len(without_offset)
    for value_code in without_offset.difference(found):
        verdict.report("lost", f"{label}: {decode(value_code)} was acknowledged as a duplicate, but is not in the log")
    return gaps


def check_consumed(found: array[int], entries: Entries, verdict: Verdict, label: str) -> None:
    """Check that the consumer saw exactly the final log, in order and to its end."""
    expected, size = 0, len(found)
    for offset, value_code, _ in entries:
        verdict.seen_count += 1
        if offset != expected:
            verdict.report("misplaced", f"{label}: a consumer went from {expected - 1} to {offset}")
        expected = offset + 1
        if not 0 <= offset < size or found[offset] != value_code:
            verdict.report(
                "lost", f"{label}: a consumer saw {decode(value_code)} at {offset}, which the log does not hold"
            )
    if expected < size:
        verdict.report("unseen", f"{label}: a consumer saw nothing from {expected} to {size}", size - expected)


def segments(directory: Path) -> bytes:
    """Return the contents of a partition's segment files."""
    return b"".join(path.read_bytes() for path in sorted(directory.glob("*.log")))
