"""Share groups on logs that are not a plain sequence of records: transactions, compaction and deleted records."""

from __future__ import annotations

import itertools
import time

import pytest
from brokers import LATEST, Brokers, Error, Topic, await_value
from confluent_kafka import Producer
from share_group import RESET, ShareGroup, dead_offsets, new_dlq
from share_session import ACCEPT, GAP, REJECT, RELEASE, Session, deliveries

import wire
from cluster import eventually
from data import topic_name

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
]

HOUR_MS = 3_600_000


def consume_through(session: Session, value: bytes) -> list[bytes | None]:
    """Accept records as a client does, until one has this value. Return their values."""
    values: list[bytes | None] = []
    while value not in values:
        acquired = session.acquire()
        records = session.fetched[0].records
        values += [record.value for record in records.values()]
        assert set(acquired.values()) == {1}
        assert session.acknowledge(*[(at, at, ACCEPT if at in records else GAP) for at in acquired]) == Error.NONE
    return values


def begin_transaction(topic: Topic, *values: bytes) -> Producer:
    """Return a producer whose open transaction has written these values."""
    settings = {"bootstrap.servers": topic.brokers.bootstrap, "transactional.id": topic_name("producer")}
    producer = Producer(settings | {"transaction.timeout.ms": 600_000})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.list_topics(topic.name, 60)
    for value in values:
        producer.produce(topic.name, value, partition=0)
    assert producer.flush(60) == 0
    return producer


def end_transaction(topic: Topic, producer: Producer, is_committed: bool) -> None:
    """Commit or abort, and wait for the marker."""
    end = topic.offset(LATEST)
    (producer.commit_transaction if is_committed else producer.abort_transaction)(60)
    await_value("the end offset", lambda: topic.offset(LATEST), end + 1)


def test_read_committed_skips_aborted_records_and_waits_for_open_transactions(group: ShareGroup, topic: Topic) -> None:
    dlq = new_dlq(group.brokers)
    configs: dict[str, object] = {
        "share.isolation.level": "read_committed",
        "errors.deadletterqueue.topic.name": dlq.name,
    }
    session = group.start(configs).session()
    end_transaction(topic, begin_transaction(topic, b"aborted", b"aborted"), is_committed=False)
    end_transaction(topic, begin_transaction(topic, b"committed"), is_committed=True)
    aborting, committing = begin_transaction(topic, b"aborted later"), begin_transaction(topic, b"committed later")
    topic.append(wire.batch(b"plain"))
    assert consume_through(session, b"committed") == [b"committed"]
    assert not session.fetch().records

    end_transaction(topic, committing, is_committed=True)
    assert not session.fetch().records
    end_transaction(topic, aborting, is_committed=False)
    topic.append(wire.batch(b"last"))
    assert consume_through(session, b"last") == [b"committed later", b"plain", b"last"]

    # Aborted records are archived, but are no dead letters.
    rejected = topic.produce(1)
    assert session.acquire() == {rejected: 1}
    assert session.acknowledge((rejected, rejected, REJECT)) == Error.NONE
    await_value("dead letters", lambda: dead_offsets(dlq), [rejected])


def test_read_uncommitted_delivers_aborted_and_open_records(group: ShareGroup, topic: Topic) -> None:
    session = group.start().session()
    end_transaction(topic, begin_transaction(topic, b"aborted"), is_committed=False)
    producer = begin_transaction(topic, b"open")
    assert consume_through(session, b"open") == [b"aborted", b"open"]
    end_transaction(topic, producer, is_committed=True)
    topic.append(wire.batch(b"last"))
    assert consume_through(session, b"last") == [b"last"]
    assert group.lag() == 0


def keyed(*keys: bytes) -> wire.Batch:
    """Return a batch whose records have these keys, also as their values."""
    batch = wire.batch(*keys)
    batch.records = b"".join(wire.record(delta, key, key) for delta, key in enumerate(keys))
    return batch


@pytest.mark.parametrize("is_in_flight", [False, True], ids=["before-delivery", "after-release"])
def test_offsets_that_compaction_removed_do_not_hold_the_start_offset(
    group: ShareGroup, brokers: Brokers, is_in_flight: bool
) -> None:
    configs = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
    topic = group.topic = Topic.create(brokers, configs=configs)
    session = group.start().session()
    # The first and the third batch disappear, and the second loses its middle record.
    for keys in ((b"a", b"b"), (b"c", b"d", b"e"), (b"f", b"g")):
        topic.append(keyed(*keys))
    if is_in_flight:
        assert session.acquire_through(6) == deliveries(0, 6)
        assert session.acknowledge((0, 6, RELEASE)) == Error.NONE
    topic.append(keyed(b"a", b"b", b"d", b"f", b"g"))
    numbers = itertools.count()

    def is_compacted() -> bool:
        # The active segment is never compacted.
        topic.append(keyed(f"filler {next(numbers)}".encode()))
        time.sleep(0.1)
        return [offset for offset in topic.read() if offset < 7] == [2, 4]

    eventually("the log is compacted", is_compacted)
    last = topic.append(keyed(b"last"))
    delivered: list[int] = []
    while last not in delivered:
        acquired = session.acquire()
        records = session.fetched[0].records
        delivered += records
        assert session.acknowledge(*[(at, at, ACCEPT if at in records else GAP) for at in acquired]) == Error.NONE
    assert sorted(delivered) == [2, 4, *range(7, last + 1)]
    assert session.available() == {}
    assert group.lag() == 0


@pytest.mark.parametrize(
    ("reset", "first"), [("earliest", 1), ("by_duration:PT90M", 4), ("by_duration:P1DT2H", 1), ("latest", 8), (None, 8)]
)
def test_reset_policy_selects_the_first_record(group: ShareGroup, topic: Topic, reset: str | None, first: int) -> None:
    for hours in (3, 2, 1, 0):
        then_ms = int(time.time() * 1000) - hours * HOUR_MS
        topic.append(wire.batch(b"a", b"b", base_timestamp_ms=then_ms, max_timestamp_ms=then_ms))
    topic.delete_records(1)
    if reset:
        group.configure({RESET: reset})
    group.initialize()
    assert group.offsets() == {0: (-1, -1)}
    session = group.session()
    acquired: dict[int, int] = {}

    def has_new_record() -> bool:
        # The leader chooses the start offset some time after the first fetch has arrived.
        acquired.update(session.fetch(MaxWaitMs=500).acquired)
        end = topic.produce(1)
        acquired.update(session.fetch(MaxWaitMs=500).acquired)
        return end in acquired

    eventually("a new record is delivered", has_new_record)
    assert acquired == deliveries(min(acquired), max(acquired))
    assert min(acquired) == first or min(acquired) > first == 8


def test_reset_policy_does_not_apply_once_a_start_offset_is_stored(group: ShareGroup, topic: Topic) -> None:
    topic.produce(4)
    session = group.start().session()
    assert session.acquire() == deliveries(0, 3)
    assert session.acknowledge((0, 1, ACCEPT), (2, 3, RELEASE)) == Error.NONE
    session.disconnect()
    group.configure({RESET: "latest"})
    group.initialize()
    assert group.session("b").acquire_through(3) == deliveries(2, 3, 2)


@pytest.mark.parametrize("log_start", [7, 10], ids=["inside-a-batch", "between-batches"])
def test_delivery_continues_at_the_log_start_offset(group: ShareGroup, topic: Topic, log_start: int) -> None:
    topic.produce(5)
    session = group.start().session()
    assert session.acquire() == deliveries(0, 4)
    assert session.acknowledge((0, 4, ACCEPT)) == Error.NONE
    topic.produce(5, 5)
    topic.delete_records(log_start)
    assert session.acquire_through(14) == deliveries(log_start, 14)
    assert session.acknowledge((log_start, 14, ACCEPT)) == Error.NONE
    assert group.lag() == 0


def test_release_does_not_bring_back_deleted_records(group: ShareGroup, topic: Topic) -> None:
    """The log start offset passes records while a member holds them."""
    topic.produce(4, 4)
    session = group.start().session()
    assert session.acquire_through(7) == deliveries(0, 7)
    topic.delete_records(6)
    assert session.acknowledge((0, 0, ACCEPT), (1, 7, RELEASE)) == Error.NONE
    assert session.available() == deliveries(6, 7, 2)
    assert session.acknowledge((6, 7, ACCEPT)) == Error.NONE
    assert group.lag() == 0
    assert group.offsets()[0][0] >= 6
