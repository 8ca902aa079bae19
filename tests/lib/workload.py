"""librdkafka producers and consumers that run in the background of a cluster test, and checks of their records."""

from __future__ import annotations

import contextlib
import threading
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any

import confluent_kafka
from consumers import NO_REBOOTSTRAP, close_consumer, closing_consumer

from checks import expect
from cluster import Cluster, Node, eventually

PARTITIONS = 6
PAUSE_S = 0.002


class Producer:
    """A librdkafka producer on its own thread, and its delivery reports."""

    def __init__(self, bootstrap: str, topic: str, idempotent: bool) -> None:
        self.topic, self.idempotent = topic, idempotent
        self.partitions = PARTITIONS
        # Pause between two records, in addition to the time spent polling for delivery reports.
        self.rest_s = 0.0
        self.settings = {
            "bootstrap.servers": bootstrap,
            "acks": "all",
            "enable.idempotence": idempotent,
            "linger.ms": 0,
            "error_cb": self.on_error,
        }
        self.acknowledged: dict[tuple[int, int], int] = {}
        self.errors: list[str] = []
        # The send time and the acknowledgement time of each acknowledged record.
        self.spans_s: list[tuple[float, float]] = []
        self.sent_count = 0
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def on_error(self, error: Any) -> None:
        """Record only fatal errors: an application need not handle closed connections."""
        if error.fatal():
            self.errors.append(str(error))

    def run(self) -> None:
        """Send records continuously, without waiting for acknowledgements."""
        producer = confluent_kafka.Producer(self.settings)
        while not self.stopping.is_set():
            number, began = self.sent_count, time.monotonic()
            self.sent_count += 1

            def on_delivery(error: Any, message: Any, number: int = number, began: float = began) -> None:
                if error is not None:
                    self.errors.append(str(error))
                    return
                self.spans_s.append((began, time.monotonic()))
                self.acknowledged[message.partition(), message.offset()] = number

            producer.produce(
                self.topic, f"{number}".encode(), partition=number % self.partitions, on_delivery=on_delivery
            )
            producer.poll(PAUSE_S)
            time.sleep(self.rest_s)
        left = producer.flush(60)
        if left:
            self.errors.append(f"{left} records have no delivery report")

    def has_delivered(self, first: int) -> bool:
        """Return whether each partition has acknowledged a record with this number or a higher one."""
        acknowledged = self.acknowledged.copy().items()
        return len({partition for (partition, _), number in acknowledged if number >= first}) == self.partitions

    def await_writes(self, label: str) -> None:
        """Wait until each partition has acknowledged a record that is sent from now on."""
        first = self.sent_count
        eventually(f"each partition accepts writes {label}", lambda: self.has_delivered(first))

    def took_s(self) -> list[float]:
        """Return the latency of each record."""
        return [acknowledged - sent for sent, acknowledged in self.spans_s]

    def missing_from(self, found: dict[tuple[int, int], bytes]) -> dict[tuple[int, int], int]:
        """Return up to five acknowledged records that are not at their offsets."""
        values = set(found.values())

        def is_stored(position: tuple[int, int], value: bytes) -> bool:
            # librdkafka reports no offset for a batch that only the response to a later one has acknowledged.
            return found.get(position) == value or (None in position and value in values)

        wrong = [it for it, number in self.acknowledged.items() if not is_stored(it, f"{number}".encode())]
        return {position: self.acknowledged[position] for position in wrong[:5]}


class Member:
    """A member of a consumer group on its own thread."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self.consumer = confluent_kafka.Consumer(
            {
                "bootstrap.servers": cluster.bootstrap,
                "group.id": f"readers-of-{topic}",
                "auto.offset.reset": "earliest",
                "auto.commit.interval.ms": 200,
                **NO_REBOOTSTRAP,
            }
        )
        self.consumer.subscribe([topic])
        self.seen: Counter[int] = Counter()
        self.errors: list[str] = []
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def run(self) -> None:
        """Read until stopped."""
        while not self.stopping.is_set():
            message = self.consumer.poll(0.2)
            if message is None:
                continue
            if message.error() is not None:
                self.errors.append(str(message.error()))
                continue
            self.seen[int(message.value())] += 1
        close_consumer(self.consumer)


def read_all(
    bootstrap: str, topic: str, partitions: int = PARTITIONS, settings: dict[str, Any] | None = None
) -> dict[tuple[int, int], bytes]:
    """Return the values of all records of a topic, by partition and offset."""
    own = {"bootstrap.servers": bootstrap, "group.id": "unused", "enable.partition.eof": True}
    consumer = confluent_kafka.Consumer(own | (settings or {}))
    consumer.assign([confluent_kafka.TopicPartition(topic, index, 0) for index in range(partitions)])
    found: dict[tuple[int, int], bytes] = {}
    ended: set[int] = set()
    deadline = time.monotonic() + 60
    while len(ended) < partitions:
        if time.monotonic() > deadline:
            raise AssertionError(f"only {len(found)} records of {topic} could be read back")
        message = consumer.poll(0.5)
        if message is None:
            continue
        if message.error() is not None:
            # Other errors are transient, or end in the timeout.
            if message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF:
                ended.add(message.partition())
            continue
        found[message.partition(), message.offset()] = message.value()
    consumer.close()
    return found


@contextlib.contextmanager
def verified_producer(bootstrap: str, topic: str, partitions: int = PARTITIONS) -> Iterator[Producer]:
    """Run a light, idempotent producer with default timeouts. Then check that each record is stored exactly once."""
    producer = Producer(bootstrap, topic, idempotent=True)
    producer.partitions, producer.rest_s = partitions, 0.02
    producer.settings["log_level"] = 0
    producer.thread.start()
    try:
        producer.await_writes("at first")
        yield producer
    finally:
        producer.stopping.set()
    producer.thread.join()
    expect("the producer's errors", producer.errors[:5], [])
    found = read_all(bootstrap, topic, partitions, {"log_level": 0})
    expect("missing records", producer.missing_from(found), {})
    expect("stored records", len(found), producer.sent_count)


def await_group_commits(producer: Producer, group: str) -> None:
    """Let a new member of a group read all that a producer has written so far, and check the offsets it commits."""
    ends = {index: offset + 1 for index, offset in sorted(producer.acknowledged.copy())}
    settings = {"group.id": group, "auto.offset.reset": "earliest", "auto.commit.interval.ms": 100, "log_level": 0}
    consumer = confluent_kafka.Consumer({"bootstrap.servers": producer.settings["bootstrap.servers"], **settings})

    def has_committed() -> bool:
        consumer.consume(1000, 0.2)
        assigned = consumer.assignment()
        return bool(assigned) and all(it.offset >= ends[it.partition] for it in consumer.committed(assigned, 60))

    with closing_consumer(consumer):
        consumer.subscribe([producer.topic])
        eventually(f"the group {group} commits {ends}", has_committed)


def all_in_sync(cluster: Cluster, topics: list[str]) -> None:
    """Wait until every node reports all replicas of all partitions as in sync."""
    for node in cluster.running():

        def is_in_sync(node: Node = node) -> bool:
            result = node.metadata(topics).topics
            return all(len(partition.isr) == 3 for topic in topics for partition in result[topic])

        eventually(f"node {node.node_id} reports all replicas in sync", is_in_sync)


def led_by(cluster: Cluster, topics: list[str]) -> Counter[int]:
    """Return the number of partitions that each node leads."""
    result = next(cluster.running()).metadata(topics).topics
    return Counter(partition.leader for topic in topics for partition in result[topic])
