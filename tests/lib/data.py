"""Seeded test records that every client must produce and consume unchanged."""

from __future__ import annotations

import random
import time
import uuid
from dataclasses import dataclass, field

Headers = list[tuple[str, bytes | None]]

# One hour ago. A broker may reject timestamps that are far from the present.
BASE_TIMESTAMP_MS = int(time.time() * 1000) - 3_600_000

NOT_UTF8 = b"\xff\xfe\x00\x80"


@dataclass
class Record:
    """A record, independent of any client library."""

    value: bytes | None
    key: bytes | None = None
    headers: Headers = field(default_factory=list)
    timestamp_ms: int = BASE_TIMESTAMP_MS
    partition: int = 0


def topic_name(purpose: str) -> str:
    """Return a unique topic name."""
    return f"{purpose}-{uuid.uuid4().hex[:10]}"


def varied(count: int, seed: int, null_header: bool = True, both_null: bool = True) -> list[Record]:
    """Return records with null, empty, compressible and random values, and with duplicate header keys."""
    noise = random.Random(seed)
    keys: list[bytes | None] = [None, b"", b"key", "ключ".encode(), NOT_UTF8]
    headers: list[Headers] = [
        [],
        [("trace", b"1")],
        [("twice", b"first"), ("twice", b"second"), ("between", b""), ("twice", b"first")],
        [("binary", NOT_UTF8), ("ünicode", b"\x00")],
    ]
    if null_header:
        headers.append([("null", None), ("null", b"")])
    records = []
    for index in range(count):
        values: list[bytes | None] = [
            f"value {index}".encode(),
            None,
            b"",
            b"abc" * noise.randrange(1, 400),
            noise.randbytes(noise.randrange(1, 600)),
        ]
        key = keys[index % len(keys)]
        value = values[noise.randrange(len(values))]
        if key is None and value is None and not both_null:
            value = b"not null"
        records.append(
            Record(
                value=value,
                key=key,
                headers=list(headers[index // len(keys) % len(headers)]),
                timestamp_ms=BASE_TIMESTAMP_MS + index,
            )
        )
    return records


def plain(count: int, size_bytes: int = 20) -> list[Record]:
    """Return small numbered records, for checking order and count."""
    return [
        Record(value=f"{index:0{size_bytes}d}".encode(), timestamp_ms=BASE_TIMESTAMP_MS + index)
        for index in range(count)
    ]
