"""Tests that every Python client runs. Each client has an adapter that implements the operations."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Protocol, TypeVar

import pytest

from checks import expect
from data import BASE_TIMESTAMP_MS, Record, plain, topic_name, varied

ERROR_UNKNOWN_TOPIC_OR_PARTITION = 3
ERROR_MESSAGE_TOO_LARGE = 10
ERROR_INVALID_TOPIC = 17
ERROR_TOPIC_ALREADY_EXISTS = 36
ERROR_INVALID_PARTITIONS = 37
ERROR_INVALID_REPLICATION_FACTOR = 38
ERROR_INVALID_CONFIG = 40

MAX_MESSAGE_BYTES = 1_048_588
WAIT_S = 90.0
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


T = TypeVar("T")


class KafkaError(Exception):
    """A client's exception, reduced to its Kafka error code."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(f"{code}: {text}")
        self.code = code


class Adapter(Protocol):
    """One client library. A method raises `KafkaError` if the broker returns an error."""

    null_header: bool
    both_null: bool
    idempotent: bool

    def create_topic(self, topic: str, partitions: int, replication: int, configs: dict[str, str]) -> None: ...

    def delete_topic(self, topic: str) -> None: ...

    def grow_topic(self, topic: str, partitions: int) -> None: ...

    def topics(self) -> dict[str, int]:
        """Every topic with its number of partitions."""
        ...

    def topic_configs(self, topic: str) -> dict[str, str]: ...

    def delete_records(self, topic: str, partition: int, before_offset: int) -> None: ...

    def broker_count(self) -> int: ...

    def produce(
        self, topic: str, records: list[Record], compression: str = "none", acks: int = -1, idempotent: bool = False
    ) -> list[int]:
        """Return the offset of each record, or -1 if the broker returned none."""
        ...

    def consume(self, topic: str, partition: int, offset: int, count: int) -> list[tuple[int, Record]]:
        """Return `count` records from `offset` on, with their offsets. Uses no consumer group."""
        ...

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        """The earliest and the latest offset."""
        ...

    def offset_for_time(self, topic: str, partition: int, timestamp_ms: int) -> int | None: ...


def eventually(label: str, attempt: Callable[[], T], good: Callable[[T], bool]) -> T:
    """Retry until the result is good. Metadata reflects an admin call only eventually, on Kafka too."""
    deadline = time.monotonic() + WAIT_S
    while True:
        try:
            result = attempt()
            if good(result):
                return result
            seen = repr(result)
        except KafkaError as error:
            seen = repr(error)
        if time.monotonic() > deadline:
            raise AssertionError(f"{label}: still {seen} after {WAIT_S:.0f} s")
        time.sleep(0.1)


def assert_rejected(label: str, code: int, attempt: Callable[[], object]) -> None:
    """Assert that the broker returns this error code."""
    try:
        attempt()
    except KafkaError as error:
        expect(f"{label}: error code", error.code, code)
    else:
        raise AssertionError(f"{label}: accepted, want error {code}")


def create(client: Adapter, purpose: str, partitions: int = 1, **configs: str) -> str:
    """Create a topic and wait until the client sees it."""
    topic = topic_name(purpose)
    client.create_topic(topic, partitions, 1, {name.replace("_", "."): value for name, value in configs.items()})
    eventually("the new topic", client.topics, lambda topics: topics.get(topic) == partitions)
    return topic


def compare(consumed: list[tuple[int, Record]], wanted: list[Record], first_offset: int = 0) -> None:
    """Compare every field of every record, and check that the offsets have no gap."""
    expect("number of records", len(consumed), len(wanted))
    for index, ((offset, got), want) in enumerate(zip(consumed, wanted, strict=True)):
        expect("offset", offset, first_offset + index)
        expect(f"record at offset {offset}", got, want)


class ClientTests:
    """A client's test module subclasses this and defines a `client` fixture that returns its `Adapter`."""

    @pytest.mark.parametrize("compression", CODECS)
    def test_records_round_trip(self, client: Adapter, compression: str) -> None:
        topic = create(client, f"codec-{compression}")
        records = varied(500, len(compression), client.null_header, client.both_null)
        expect("offsets", client.produce(topic, records, compression), list(range(len(records))))
        compare(client.consume(topic, 0, 0, len(records)), records)

    @pytest.mark.default(normal="idempotence")
    def test_idempotent_producer_writes_each_record_once(self, client: Adapter) -> None:
        if not client.idempotent:
            pytest.skip("not applicable: this client has no idempotent producer")
        topic = create(client, "idempotent", partitions=2)
        for first in (0, 1000):
            records = plain(2000)[first : first + 1000]
            for partition in (0, 1):
                placed = [Record(r.value, timestamp_ms=r.timestamp_ms, partition=partition) for r in records]
                expect(
                    "offsets", client.produce(topic, placed, "lz4", idempotent=True), list(range(first, first + 1000))
                )
        for partition in (0, 1):
            values = [record.value for _, record in client.consume(topic, partition, 0, 2000)]
            expect("values", values, [record.value for record in plain(2000)])

    def test_records_are_stored_with_every_acks_setting(self, client: Adapter) -> None:
        topic = create(client, "acks")
        records = plain(30)
        client.produce(topic, records[:10], acks=0)
        eventually("records of acks=0", lambda: client.offsets(topic, 0), lambda ends: ends == (0, 10))
        expect("offsets with acks=1", client.produce(topic, records[10:20], acks=1), list(range(10, 20)))
        expect("offsets with acks=all", client.produce(topic, records[20:], acks=-1), list(range(20, 30)))
        compare(client.consume(topic, 0, 0, 30), records)

    def test_each_of_many_partitions_keeps_its_records(self, client: Adapter) -> None:
        topic = create(client, "many", partitions=24)
        records = plain(2400)
        for index, record in enumerate(records):
            record.partition = index % 24
        client.produce(topic, records)
        for partition in range(24):
            wanted = [record for record in records if record.partition == partition]
            compare(client.consume(topic, partition, 0, 100), wanted)
            expect("start and end offsets", client.offsets(topic, partition), (0, 100))

    def test_thousands_of_records_stay_in_order(self, client: Adapter) -> None:
        topic = create(client, "thousands")
        records = plain(20_000, size_bytes=100)
        expect("offsets", client.produce(topic, records, "gzip"), list(range(20_000)))
        compare(client.consume(topic, 0, 0, 20_000), records)
        compare(client.consume(topic, 0, 12_345, 1000), records[12_345:13_345], first_offset=12_345)

    def test_record_over_the_default_size_limit_is_rejected(self, client: Adapter) -> None:
        topic = create(client, "large")
        fits = Record(value=bytes(range(256)) * 4090, key=b"large")
        expect("offsets", client.produce(topic, [fits]), [0])
        too_large = Record(value=b"x" * MAX_MESSAGE_BYTES)
        assert_rejected(
            "a record over max.message.bytes", ERROR_MESSAGE_TOO_LARGE, lambda: client.produce(topic, [too_large])
        )
        expect("offsets", client.produce(topic, [fits]), [1])
        compare(client.consume(topic, 0, 0, 2), [fits, fits])

    def test_record_over_the_topic_size_limit_is_rejected(self, client: Adapter) -> None:
        topic = create(client, "limit", max_message_bytes="2000")
        assert_rejected(
            "a record over 2000 bytes", ERROR_MESSAGE_TOO_LARGE, lambda: client.produce(topic, [Record(b"x" * 2000)])
        )
        expect("offsets", client.produce(topic, [Record(b"x" * 1800)]), [0])

    def test_offset_lookup_by_timestamp(self, client: Adapter) -> None:
        topic = create(client, "times")
        records = plain(100)
        for index, record in enumerate(records):
            record.timestamp_ms = BASE_TIMESTAMP_MS + index * 1000
        for start in range(0, 100, 10):
            client.produce(topic, records[start : start + 10])
        for moment, offset in [(0, 0), (1, 1), (41_000, 41), (41_001, 42), (99_000, 99)]:
            expect(f"offset for +{moment} ms", client.offset_for_time(topic, 0, BASE_TIMESTAMP_MS + moment), offset)
        expect("offset after the last", client.offset_for_time(topic, 0, BASE_TIMESTAMP_MS + 99_001), None)

    def test_log_append_time_replaces_producer_timestamps(self, client: Adapter) -> None:
        topic = create(client, "append-time", message_timestamp_type="LogAppendTime")
        client.produce(topic, plain(10))
        stamps = {record.timestamp_ms for _, record in client.consume(topic, 0, 0, 10)}
        if min(stamps) <= BASE_TIMESTAMP_MS + 60_000:
            raise AssertionError(f"timestamps {stamps} are the producer's, not the broker's")

    def test_produce_creates_a_missing_topic(self, client: Adapter) -> None:
        topic = topic_name("auto")
        records = plain(10)
        client.produce(topic, records)
        compare(client.consume(topic, 0, 0, 10), records)
        expect("partitions of an auto-created topic", client.topics().get(topic), 3)

    def test_recreated_topic_starts_empty(self, client: Adapter) -> None:
        topic = create(client, "again")
        client.produce(topic, plain(50))
        client.delete_topic(topic)
        eventually("the deleted topic", client.topics, lambda topics: topic not in topics)
        client.create_topic(topic, 2, 1, {})
        eventually("the recreated topic", client.topics, lambda topics: topics.get(topic) == 2)
        eventually("an empty log", lambda: client.offsets(topic, 0), lambda ends: ends == (0, 0))
        again = varied(5, 9, client.null_header, client.both_null)
        expect("offsets", client.produce(topic, again), list(range(5)))
        compare(client.consume(topic, 0, 0, 5), again)

    def test_delete_records_advances_the_log_start_offset(self, client: Adapter) -> None:
        topic = create(client, "trim")
        records = plain(100)
        client.produce(topic, records)
        client.delete_records(topic, 0, 40)
        expect("start and end offsets", client.offsets(topic, 0), (40, 100))
        compare(client.consume(topic, 0, 40, 60), records[40:], first_offset=40)

    def test_admin_client_describes_and_extends_a_topic(self, client: Adapter) -> None:
        expect("brokers", client.broker_count(), 1)
        topic = create(client, "grow", partitions=2, retention_ms="123456789", cleanup_policy="delete")
        configs = client.topic_configs(topic)
        expect("retention.ms", configs.get("retention.ms"), "123456789")
        expect("max.message.bytes", configs.get("max.message.bytes"), str(MAX_MESSAGE_BYTES))
        client.produce(topic, plain(5))
        client.grow_topic(topic, 5)
        eventually("the new partitions", client.topics, lambda topics: topics.get(topic) == 5)
        last = [Record(b"last", partition=4)]
        expect("offsets", eventually("a produce", lambda: client.produce(topic, last), lambda _: True), [0])
        compare(client.consume(topic, 4, 0, 1), last)
        compare(client.consume(topic, 0, 0, 5), plain(5))

    def test_invalid_admin_requests_are_rejected(self, client: Adapter) -> None:
        topic = create(client, "admin")
        assert_rejected("an existing topic", ERROR_TOPIC_ALREADY_EXISTS, lambda: client.create_topic(topic, 1, 1, {}))
        assert_rejected("an illegal name", ERROR_INVALID_TOPIC, lambda: client.create_topic("no spaces", 1, 1, {}))
        assert_rejected("a name of dots", ERROR_INVALID_TOPIC, lambda: client.create_topic("..", 1, 1, {}))
        assert_rejected("a name of 250 letters", ERROR_INVALID_TOPIC, lambda: client.create_topic("x" * 250, 1, 1, {}))
        assert_rejected(
            "more replicas than brokers",
            ERROR_INVALID_REPLICATION_FACTOR,
            lambda: client.create_topic(topic_name("rf"), 1, 3, {}),
        )
        assert_rejected(
            "no partitions", ERROR_INVALID_PARTITIONS, lambda: client.create_topic(topic_name("p0"), 0, 1, {})
        )
        assert_rejected(
            "an unknown config",
            ERROR_INVALID_CONFIG,
            lambda: client.create_topic(topic_name("config"), 1, 1, {"no.such.config": "1"}),
        )
        assert_rejected(
            "a wrong value",
            ERROR_INVALID_CONFIG,
            lambda: client.create_topic(topic_name("config"), 1, 1, {"retention.ms": "soon"}),
        )
        assert_rejected(
            "an unknown topic",
            ERROR_UNKNOWN_TOPIC_OR_PARTITION,
            lambda: client.delete_topic(topic_name("never-there")),
        )
        assert_rejected("fewer partitions", ERROR_INVALID_PARTITIONS, lambda: client.grow_topic(topic, 1))
