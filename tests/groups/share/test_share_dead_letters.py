"""The dead-letter queues of share groups (KIP-1191)."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from brokers import TOPIC_RESOURCE, Brokers, Error, Record, Topic, await_value
from confluent_kafka import Producer
from share_group import (
    ARCHIVED,
    ARCHIVING,
    DELIVERY_LIMIT,
    DLQ_NAME,
    DLQ_OPT_IN,
    LOCK_DURATION,
    LOCK_MS,
    SHORT_LOCK_MS,
    ShareGroup,
    context_of,
    dead_offsets,
    new_dlq,
)
from share_session import ACCEPT, GAP, REJECT, RELEASE, deliveries

import wire
from data import topic_name

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
]

COPY = "errors.deadletterqueue.copy.record.enable"
REJECTED = "Offset rejected by client."
EXHAUSTED = "Offset delivery count exceeded the threshold."


@pytest.fixture
def dlq(brokers: Brokers) -> Topic:
    return new_dlq(brokers)


def await_letters(dlq: Topic, offsets: list[int], partition: int = 0) -> list[Record]:
    """Wait for the dead letters of exactly these offsets, and return them in the order of those."""
    await_value("offsets of the dead letters", lambda: dead_offsets(dlq, partition), offsets)
    return sorted(dlq.read(partition).values(), key=lambda letter: int(context_of(letter)["offset"]))


def reject_and_await(group: ShareGroup, state: int) -> None:
    """Reject offset 1, and wait for its stored state. Offset 0 stays acquired, which keeps 1 in the stored state."""
    group.topic.produce(2)
    session = group.session()
    assert session.acquire() == deliveries(0, 1)
    assert session.acknowledge((1, 1, REJECT)) == Error.NONE
    await_value("the stored state", lambda: group.stored(1), state)
    assert session.available() == {}


@pytest.mark.default(normal="dead-letters")
@pytest.mark.needs_only()
def test_only_rejected_records_become_dead_letters(group: ShareGroup, topic: Topic, dlq: Topic) -> None:
    topic.produce(6)
    session = group.start({DLQ_NAME: dlq.name}).session()
    assert session.acquire() == deliveries(0, 5)
    assert session.acknowledge((0, 3, [ACCEPT, REJECT, GAP, RELEASE]), (4, 5, REJECT)) == Error.NONE
    assert session.acquire() == {3: 2}
    assert session.acknowledge((3, 3, REJECT)) == Error.NONE
    letters = await_letters(dlq, [1, 3, 4, 5])
    source = {"topic": topic.name, "partition": "0", "group": group.name, "message": REJECTED}
    assert [context_of(letter) for letter in letters] == [
        source | {"offset": offset, "delivery.count": count} for offset, count in ("11", "32", "41", "51")
    ]
    assert {(letter.key, letter.value, len(letter.headers)) for letter in letters} == {(None, None, 6)}
    await_value("the stored state of the last record", lambda: group.stored(5) in (ARCHIVED, None), True)
    assert session.available() == {}
    await_value("lag", group.lag, 0)


@pytest.mark.parametrize("cause", ["release", "expiry", "close"])
def test_record_at_the_delivery_limit_becomes_a_dead_letter(
    group: ShareGroup, topic: Topic, dlq: Topic, cause: str
) -> None:
    topic.produce(1)
    group.start({DLQ_NAME: dlq.name, DELIVERY_LIMIT: 2} | ({LOCK_DURATION: SHORT_LOCK_MS} if cause == "expiry" else {}))
    for count in (1, 2):
        session = group.session(f"m{count}")
        assert session.acquire() == {0: count}
        if cause == "release":
            assert session.acknowledge((0, 0, RELEASE)) == Error.NONE
        elif cause == "close":
            assert session.close() == Error.NONE
    (letter,) = await_letters(dlq, [0])
    assert [context_of(letter)[name] for name in ("delivery.count", "message")] == ["2", EXHAUSTED]
    # `available` must accept its own record before the lock expires.
    group.configure({LOCK_DURATION: LOCK_MS})
    assert group.session().available() == {}


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_copying_adds_the_key_and_value(group: ShareGroup, topic: Topic, dlq: Topic, codec: str) -> None:
    contents = [(b"key", b"value" * 100), (b"accepted", b"value"), (None, b""), (b"deleted", None)]
    producer = Producer({"bootstrap.servers": group.brokers.bootstrap, "compression.type": codec, "linger.ms": 1_000})
    producer.list_topics(topic.name, 60)
    for key, value in contents:
        producer.produce(topic.name, value, key, partition=0, headers=[("trace", b"1")])
    assert producer.flush(60) == 0
    session = group.start({DLQ_NAME: dlq.name, COPY: "true"}).session()
    assert session.acquire_through(3) == deliveries(0, 3)
    assert session.acknowledge((0, 3, [REJECT, ACCEPT, REJECT, REJECT])) == Error.NONE
    letters = await_letters(dlq, [0, 2, 3])
    assert [(letter.key, letter.value) for letter in letters] == [contents[0], *contents[2:]]
    assert [[key for key, _ in letter.headers if not key.startswith("__dlq.")] for letter in letters] == [[]] * 3


@pytest.mark.chronik_only
@pytest.mark.needs_only()
def test_letter_without_a_copy_is_replayed_from_its_record(
    binary: Path, group: ShareGroup, topic: Topic, dlq: Topic
) -> None:
    topic.produce(1)
    session = group.start({DLQ_NAME: dlq.name}).session()
    assert session.acquire() == {0: 1}
    assert session.acknowledge((0, 0, REJECT)) == Error.NONE
    await_letters(dlq, [0])
    subprocess.run([binary, "replay", dlq.name, "--yes", "-b", group.brokers.bootstrap], check=True, timeout=120)
    assert list(topic.read().values()) == [Record(b"k", b"value", [])] * 2


@pytest.mark.default(failure="dead-letters")
@pytest.mark.needs_only()
def test_record_that_is_too_large_to_copy_becomes_a_dead_letter_without_its_value(
    group: ShareGroup, topic: Topic, dlq: Topic
) -> None:
    session = group.start({DLQ_NAME: dlq.name, COPY: "true"}).session()
    group.brokers.configure(TOPIC_RESOURCE, dlq.name, {"max.message.bytes": 2_000})
    large = topic.append(wire.batch(bytes(5_000)))
    assert session.acquire() == {large: 1}
    assert session.acknowledge((large, large, REJECT)) == Error.NONE
    (letter,) = await_letters(dlq, [large])
    assert letter.value is None


def test_partition_of_a_dead_letter_is_the_source_partition_modulo_the_count(group: ShareGroup, topic: Topic) -> None:
    topic.grow(3)
    dlq = new_dlq(group.brokers, 2)
    group.start({DLQ_NAME: dlq.name})
    for partition in topic.partitions:
        topic.produce(1, partition=partition)
        session = group.session(f"m{partition}", [partition])
        assert session.acquire() == {0: 1}
        assert session.acknowledge((0, 0, REJECT)) == Error.NONE
    letters = [await_letters(dlq, [0, 0], 0), await_letters(dlq, [0], 1)]
    assert [sorted(context_of(letter)["partition"] for letter in found) for found in letters] == [["0", "2"], ["1"]]


@pytest.mark.parametrize(
    ("name", "configs"), [("dlq.closed", {}), ("unprefixed", DLQ_OPT_IN)], ids=["no-opt-in", "wrong-prefix"]
)
def test_topic_needs_the_opt_in_and_the_prefix(
    group: ShareGroup, name: str, configs: dict[str, str], is_kafka: bool
) -> None:
    """Detects this bug: a group config sends dead letters to a topic that does not allow them.

    The broker writes as itself, so these checks are the only access control. Kafka drops the dead letter.
    """
    target = Topic.create(group.brokers, 1, topic_name(name), configs)
    reject_and_await(group.start({DLQ_NAME: target.name}), ARCHIVED if is_kafka else ARCHIVING)
    assert target.read() == {}


@pytest.mark.chronik_only
def test_dead_letter_waits_while_its_queue_validates_schemas(group: ShareGroup, brokers: Brokers, dlq: Topic) -> None:
    """The broker appends its own dead letters without the checks of a Produce request."""
    validation = "confluent.value.schema.validation"
    # Another registry's topic is enough to allow the config.
    schemas = Topic.create(brokers, 1, "_schemas", {"cleanup.policy": "compact"})
    brokers.configure(TOPIC_RESOURCE, dlq.name, {validation: "true"})
    reject_and_await(group.start({DLQ_NAME: dlq.name, COPY: "true"}), ARCHIVING)
    assert dlq.read() == {}
    brokers.configure(TOPIC_RESOURCE, dlq.name, {validation: "false"})
    await_letters(dlq, [1])
    schemas.delete()


def test_missing_topic_is_created_with_the_opt_in(group: ShareGroup, brokers: Brokers) -> None:
    name = topic_name("dlq.created")
    reject_and_await(group.start({DLQ_NAME: name}), ARCHIVED)
    await_letters(Topic(brokers, name), [1])
    assert DLQ_OPT_IN.items() <= brokers.configs(TOPIC_RESOURCE, name).items()


def test_missing_topic_without_the_prefix_is_not_created(group: ShareGroup, brokers: Brokers, is_kafka: bool) -> None:
    """Detects this bug: a group config sends dead letters to a topic that does not allow them."""
    name = topic_name("unprefixed")
    reject_and_await(group.start({DLQ_NAME: name}), ARCHIVED if is_kafka else ARCHIVING)
    assert brokers.metadata(name)["Topics"][0]["ErrorCode"] == Error.UNKNOWN_TOPIC_OR_PARTITION


def test_leader_resumes_records_that_were_stored_as_archiving(group: ShareGroup, topic: Topic, dlq: Topic) -> None:
    """This is the state that a leader leaves if it dies before it has written the dead letter."""
    topic.produce(4)
    group.start({DLQ_NAME: dlq.name})
    assert group.write_state(0, (1, 2, ARCHIVING, 1)) == Error.NONE
    assert group.session().available() == {0: 1, 3: 1}
    await_letters(dlq, [1, 2])
    await_value("the stored states", lambda: [group.stored(1), group.stored(2)], [ARCHIVED] * 2)
