"""Helpers for the tests of record validation."""

from __future__ import annotations

import time

from checks import expect
from data import topic_name
from wire import PRODUCE, Connection, create_topic, fetch, produce_body, record

CODECS = {"none": 0, "gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}
# Two valid records.
GOOD = record(0, b"a") + record(1, b"b")


def produce_v8(connection: Connection, topic: str, records: bytes) -> tuple[int, list[int], bool]:
    """Return the error code, the indexes of the invalid records, and whether there is an error message."""
    reader = connection.request(PRODUCE, 8, produce_body(topic, records))
    reader.i32(), reader.string(), reader.i32(), reader.i32()
    code = reader.i16()
    reader.i64(), reader.i64(), reader.i64()
    indexes = []
    for _ in range(reader.i32()):
        indexes.append(reader.i32())
        reader.string()
    return code, indexes, reader.string() is not None


def topic_with(connection: Connection, **configs: str) -> str:
    """Create a topic with one partition and wait until it has a leader."""
    topic = topic_name("raw-records")
    settings = {name.replace("_", "."): value for name, value in configs.items()}
    expect("create", create_topic(connection, topic, configs=settings), 0)
    deadline = time.monotonic() + 30
    while fetch(connection, topic)[0] != 0:
        if time.monotonic() > deadline:
            raise AssertionError(f"{topic} has no leader")
        time.sleep(0.02)
    return topic
