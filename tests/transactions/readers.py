"""Reads a partition once all of its transactions have ended, and checks that each record is there exactly once."""

from __future__ import annotations

import time
from collections import Counter
from contextlib import closing

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

from checks import expect
from data import topic_name

TIMEOUT_S = 240.0
COMMITTED, UNCOMMITTED = "read_committed", "read_uncommitted"


def consumer_of(bootstrap: str, isolation: str) -> Consumer:
    """Return a consumer that commits no offsets and reports the end of a partition."""
    return Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": topic_name("readers"),
            "isolation.level": isolation,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "log_level": 0,
        }
    )


def end_of(bootstrap: str, topic: str, partition: int, isolation: str) -> int:
    """Return the last stable offset with `COMMITTED`, or the high watermark with `UNCOMMITTED`."""
    with closing(consumer_of(bootstrap, isolation)) as consumer:
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                return int(consumer.get_watermark_offsets(TopicPartition(topic, partition), timeout=TIMEOUT_S)[1])
            except KafkaException:
                # The partition may be changing its leader.
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.2)


def values_of(bootstrap: str, topic: str, partition: int, isolation: str = COMMITTED) -> list[bytes]:
    """Return the values up to the high watermark. With `COMMITTED`, a transaction that stays open is an error."""
    end = end_of(bootstrap, topic, partition, UNCOMMITTED)
    values = []
    deadline = time.monotonic() + TIMEOUT_S
    with closing(consumer_of(bootstrap, isolation)) as consumer:
        consumer.assign([TopicPartition(topic, partition, 0)])
        while time.monotonic() < deadline:
            for message in consumer.consume(500, timeout=0.2):
                error = message.error()
                if error is None:
                    values.append(message.value() or b"")
                elif error.code() != KafkaError._PARTITION_EOF:
                    raise KafkaException(error)
                elif (message.offset() or 0) >= end:
                    return values
    raise AssertionError(f"{topic}-{partition} is not read up to {end}: a transaction is open")


def expect_once(label: str, found: list[bytes], wanted: list[bytes]) -> None:
    """Check that each wanted value is found once and in order, and no other value."""
    counts = Counter(found)
    expect(f"duplicated in {label}", [value for value, count in counts.items() if count > 1], [])
    expect(f"missing in {label}", [value for value in wanted if value not in counts], [])
    expect(f"never sent to {label}", sorted(set(found) - set(wanted)), [])
    expect(f"out of order in {label}", [got for got, want in zip(found, wanted, strict=True) if got != want], [])
