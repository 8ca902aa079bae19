"""Transactions with confluent-kafka (librdkafka): a consumer reads all records of a transaction or none."""

from __future__ import annotations

import random
import uuid
from collections import Counter

import pytest
from confluent_kafka import Consumer, IsolationLevel, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import OffsetSpec
from confluent_kafka_adapter import TIMEOUT_S, Confluent, translate_errors

from checks import expect
from data import topic_name

pytestmark = [pytest.mark.suite("transactions-confluent-kafka"), pytest.mark.full]

PARTITIONS = 3


def producer(bootstrap: str, transactional_id: str) -> Producer:
    """Return an initialized transactional producer."""
    made = Producer({"bootstrap.servers": bootstrap, "transactional.id": transactional_id, "linger.ms": 0})
    made.init_transactions(TIMEOUT_S)
    return made


def consumer(bootstrap: str, isolation: str, group: str | None = None) -> Consumer:
    """Return a consumer that starts at the earliest offset if the group has no commit."""
    return Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": group or topic_name("readers"),
            "isolation.level": isolation,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
        }
    )


def read_all(bootstrap: str, topic: str, isolation: str) -> Counter[bytes]:
    """Count the occurrences of each readable value."""
    reader = consumer(bootstrap, isolation)
    reader.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
    found: Counter[bytes] = Counter()
    ended: set[int] = set()
    while len(ended) < PARTITIONS:
        for message in reader.consume(500, timeout=1.0):
            error = message.error()
            if error is None:
                found[message.value()] += 1
            elif error.code() == KafkaError._PARTITION_EOF:
                ended.add(message.partition())
            else:
                raise KafkaException(error)
    reader.close()
    return found


@pytest.fixture(scope="module")
def admin(bootstrap: str) -> Confluent:
    return Confluent(bootstrap)


def new_topic(client: Confluent, purpose: str) -> str:
    """Create a topic."""
    topic = topic_name(purpose)
    client.create_topic(topic, PARTITIONS, 1, {})
    return topic


def end_offset(client: Confluent, topic: str, partition: int, isolation: IsolationLevel) -> int:
    """Return a partition's end offset for an isolation level."""
    place = TopicPartition(topic, partition)
    (reported,) = client.admin.list_offsets({place: OffsetSpec.latest()}, isolation_level=isolation).values()
    return int(translate_errors(lambda: reported.result(TIMEOUT_S)).offset)


def test_read_committed_hides_aborted_transactions(bootstrap: str, admin: Confluent) -> None:
    """Runs thirty transactions over all partitions, and aborts every third."""
    topic = new_topic(admin, "transactions")
    client = producer(bootstrap, topic)
    committed: Counter[bytes] = Counter()
    everything: Counter[bytes] = Counter()
    for number in range(30):
        values = [f"{number} {index}".encode() for index in range(2 * PARTITIONS)]
        client.begin_transaction()
        for index, value in enumerate(values):
            client.produce(topic, value, partition=index % PARTITIONS)
        everything.update(values)
        if number % 3 == 1:
            client.flush(TIMEOUT_S)
            client.abort_transaction(TIMEOUT_S)
        else:
            client.commit_transaction(TIMEOUT_S)
            committed.update(values)
    expect("read_committed", read_all(bootstrap, topic, "read_committed"), committed)
    expect("read_uncommitted", read_all(bootstrap, topic, "read_uncommitted"), everything)


def test_open_transaction_holds_back_the_last_stable_offset(bootstrap: str, admin: Confluent) -> None:
    """The last stable offset stays at the first open transaction until that transaction ends."""
    topic = new_topic(admin, "open")
    first, second = producer(bootstrap, f"{topic}-1"), producer(bootstrap, f"{topic}-2")
    for client in (first, second):
        client.begin_transaction()
        client.produce(topic, b"value", partition=0)
        expect("unsent records", client.flush(TIMEOUT_S), 0)
    ends = [
        end_offset(admin, topic, 0, level) for level in (IsolationLevel.READ_COMMITTED, IsolationLevel.READ_UNCOMMITTED)
    ]
    expect("stable and high watermark", ends, [0, 2])
    second.commit_transaction(TIMEOUT_S)
    expect("with the first one open", end_offset(admin, topic, 0, IsolationLevel.READ_COMMITTED), 0)
    first.abort_transaction(TIMEOUT_S)
    expect("read", read_all(bootstrap, topic, "read_committed"), Counter({b"value": 1}))


def test_new_producer_fences_the_old_one(bootstrap: str, admin: Confluent) -> None:
    """A producer that initializes a transactional id aborts its open transaction and fences the old producer."""
    topic = new_topic(admin, "fenced")
    older = producer(bootstrap, topic)
    older.begin_transaction()
    older.produce(topic, b"older", partition=0)
    older.flush(TIMEOUT_S)
    newer = producer(bootstrap, topic)
    try:
        older.commit_transaction(TIMEOUT_S)
    except KafkaException as error:
        expect("fatal", error.args[0].fatal(), True)
    else:
        raise AssertionError("a producer that was fenced has committed")
    newer.begin_transaction()
    newer.produce(topic, b"newer", partition=0)
    newer.commit_transaction(TIMEOUT_S)
    expect("read", read_all(bootstrap, topic, "read_committed"), Counter({b"newer": 1}))


@pytest.mark.default(normal="transactions")
def test_consume_transform_produce_is_exactly_once(bootstrap: str, admin: Confluent) -> None:
    """Each transaction copies records and commits their offsets. Every fourth transaction is aborted."""
    source, target, group = new_topic(admin, "source"), new_topic(admin, "target"), topic_name("copiers")
    values = [f"record {index}".encode() for index in range(600)]
    filler = Producer({"bootstrap.servers": bootstrap})
    for index, value in enumerate(values):
        filler.produce(source, value, partition=index % PARTITIONS)
    expect("unsent records", filler.flush(TIMEOUT_S), 0)
    chance = random.Random(7)
    client = producer(bootstrap, f"{target}-{uuid.uuid4().hex[:6]}")
    reader = consumer(bootstrap, "read_committed", group)
    reader.subscribe([source])
    copied = 0
    while copied < len(values):
        messages = [message for message in reader.consume(50, timeout=1.0) if message.error() is None]
        if not messages:
            continue
        client.begin_transaction()
        for message in messages:
            client.produce(target, message.value(), partition=message.partition())
        places = reader.position(reader.assignment())
        client.send_offsets_to_transaction(places, reader.consumer_group_metadata(), TIMEOUT_S)
        if chance.randrange(4) == 0:
            client.abort_transaction(TIMEOUT_S)
            # Rewind to the committed offsets.
            for place in reader.committed(reader.assignment(), TIMEOUT_S):
                reader.seek(TopicPartition(source, place.partition, max(place.offset, 0)))
        else:
            client.commit_transaction(TIMEOUT_S)
            copied += len(messages)
    places = reader.committed([TopicPartition(source, partition) for partition in range(PARTITIONS)], TIMEOUT_S)
    expect("offsets", [place.offset for place in places], [len(values) // PARTITIONS] * PARTITIONS)
    reader.close()
    expect("copies", read_all(bootstrap, target, "read_committed"), Counter(values))
