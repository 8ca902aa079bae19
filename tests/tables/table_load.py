"""Writes overlapping transactions of Debezium's change events to some topics, and aborts a third of them.

Usage: table_load.py BOOTSTRAP SCHEMA_HEAD_IN_HEX TOPIC...

It exits after any error or stall. Its successor fences its producers.
"""

from __future__ import annotations

import itertools
import os
import random
import signal
import sys
import time
import traceback
from typing import Any

from confluent_kafka import Producer
from table_values import record

import wire

PARTITIONS, STALL_S = 3, 60
ENVELOPE = record(
    "Envelope",
    before=["null", record("Value", id="long", email="string")],
    after=["null", "Value"],
    source=record("Source", connector="string", table="string", lsn=["null", "long"]),
    op="string",
    ts_ms=["null", "long"],
)


def envelope(key: int, operation: str) -> bytes:
    """Encode the creation, update or deletion of a row."""

    def string(text: str) -> bytes:
        return wire.varint(len(text)) + text.encode()

    def row(exists: bool) -> bytes:
        return b"\2" + wire.varint(key) + string(f"{random.getrandbits(64):x}@example.com") if exists else b"\0"

    source = string("postgresql") + string("customers") + b"\2" + wire.varint(time.monotonic_ns())
    now = b"\2" + wire.varint(time.time_ns() // 1_000_000)
    return row(operation != "c") + row(operation != "d") + source + string(operation) + now


def new_producers(bootstrap: str) -> list[Any]:
    """Return the producers. This ends the open transactions of their predecessors."""
    settings = {
        "bootstrap.servers": bootstrap,
        "log_level": 0,
        "reconnect.backoff.max.ms": 200,
        "retry.backoff.max.ms": 200,
    }
    producers = [Producer(settings | {"transactional.id": it, "compression.type": it}) for it in ("lz4", "zstd")]
    for producer in producers:
        producer.init_transactions(STALL_S)
    return producers


def write(bootstrap: str, head: str, *topics: str) -> None:
    signal.alarm(STALL_S)
    producers = new_producers(bootstrap)
    for producer in producers:
        producer.begin_transaction()
    for ending in itertools.cycle(producers):
        signal.alarm(STALL_S)
        for producer in producers * 3:
            # Keys go out of use, so that later changes do not hide an error.
            key, operation = int(time.time() * 10 - random.expovariate(0.01)), random.choice("cuuud")
            values: list[bytes | None] = [bytes.fromhex(head) + envelope(key, operation)]
            for topic, value in itertools.product(topics, [*values, None] if operation == "d" else values):
                producer.produce(topic, value, f'{{"id":{key}}}', key % PARTITIONS)
        ending.flush()
        random.choice([ending.commit_transaction, ending.commit_transaction, ending.abort_transaction])()
        ending.begin_transaction()
        time.sleep(0.15)


if __name__ == "__main__":
    try:
        write(*sys.argv[1:])
    except Exception:
        traceback.print_exc()
        # Destroying a producer can block.
        os._exit(1)
