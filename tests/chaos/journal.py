"""The journals in which clients record acknowledged and consumed records, one file per partition.

The format is compact, because a run has millions of records. A producer's values consist of its letter, a colon and a
sequence number. Those of Kafka's VerifiableProducer are only the number. Each value is stored as one integer, its code.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

# Offset, code, and time in milliseconds of the monotonic clock.
ENTRY = struct.Struct("<qqq")
NUMBER_BITS = 48
# A run that has to replace a producer more often than this is not worth checking.
REPLACEMENTS_MAX = 7
# The code of a value that no producer sends.
NO_CODE = -1
# The offset of a record that was acknowledged without one.
NO_OFFSET = -1


def code_of(value: bytes) -> int:
    """Return the code of a value, or `NO_CODE`."""
    letter, digits = (value[0], value[2:]) if value[1:2] == b":" else (0, value)
    # Accept only the exact form that producers send, so no leading zeros.
    if not digits.isdigit() or (digits[0] == 0x30 and len(digits) > 1) or len(digits) > 14:
        return NO_CODE
    return letter << NUMBER_BITS | int(digits)


def producer_letters(letter: str) -> list[str]:
    """Return a producer's letter, and the letters of the producers that replace it after fatal errors.

    A replacement continues the sequence numbers. A request of the old producer may arrive after those of the new one,
    so order is checked per letter.
    """
    return [chr(ord(letter) + count) for count in range(REPLACEMENTS_MAX + 1)]


def code(letter: str, number: int) -> int:
    """Return the code of a producer's sequence number."""
    return (ord(letter) if letter else 0) << NUMBER_BITS | number


def number_of(value_code: int) -> int:
    """Return the sequence number in a code."""
    return value_code & ((1 << NUMBER_BITS) - 1)


def consumer_name(topic: str, consumer: str = "reader") -> str:
    """Return the name of a consumer's journal for a topic."""
    return f"{consumer}-of-{topic}"


def path(directory: Path, name: str, partition: int) -> Path:
    """Return the path of a client's journal file for a partition."""
    return directory / f"{name}-{partition}.journal"


def count(directory: Path, name: str, partitions: int) -> int:
    """Return the number of entries in a client's journal."""
    paths = (path(directory, name, index) for index in range(partitions))
    return sum(file_path.stat().st_size // ENTRY.size for file_path in paths if file_path.exists())


class Journal:
    """The journal files of one client."""

    def __init__(self, directory: Path, name: str, partitions: int) -> None:
        self.files: list[BinaryIO] = [path(directory, name, index).open("wb") for index in range(partitions)]

    @classmethod
    def resume(cls, directory: Path, name: str, partitions: int) -> tuple[Journal, list[int]]:
        """Open a journal for appending, creating it if needed. Also return the next offset of each partition."""
        journal, offsets = cls(directory, name, 0), []
        for file_path in (path(directory, name, index) for index in range(partitions)):
            file = file_path.open("a+b")
            journal.files.append(file)
            # Drop a partial last entry. Its record is consumed again.
            complete_bytes = file.tell() // ENTRY.size * ENTRY.size
            file.truncate(complete_bytes)
            file.seek(max(complete_bytes - ENTRY.size, 0))
            last = file.read(ENTRY.size)
            offsets.append(ENTRY.unpack(last)[0] + 1 if last else 0)
        return journal, offsets

    def write(self, partition: int, offset: int | None, value_code: int, at_ms: int) -> None:
        """Append an entry. The offset is `None` if the broker recognized a duplicate but no longer knew its offset."""
        self.files[partition].write(ENTRY.pack(NO_OFFSET if offset is None else offset, value_code, at_ms))

    def close(self) -> None:
        """Flush and close the files."""
        for file in self.files:
            file.close()


def read(file_path: Path) -> Iterator[tuple[int, int, int]]:
    """Yield the offset, code and time of each entry. A partial last entry is ignored."""
    if not file_path.exists():
        return
    with file_path.open("rb") as file:
        while data := file.read(ENTRY.size * 65_536):
            yield from ENTRY.iter_unpack(data[: len(data) // ENTRY.size * ENTRY.size])
